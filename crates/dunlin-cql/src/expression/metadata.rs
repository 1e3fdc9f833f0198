//! Type checking of `WRITETIME`, `MAXWRITETIME`, `TTL` and `CONTEXT`.
//!
//! The times of a multi-cell column are read as a value of the same shape, such as a map from its keys to their
//! times. The selections that pick elements from the column then pick their times from that value.

use super::function::NativeFunction as Function;
use super::function::aggregate::AggregateFunction;
use super::function::collection::{Accessor, CollectionFunction};
use super::row::{CellTime, RowInput};
use super::tree::ExpressionNode;
use super::typer::{Typed, Typer, apply};
use crate::error::{PlanError, PlanResult, invalid};
use crate::syntax::name::Quoted;
use crate::syntax::term::Term;
use dunlin_types::ConflictMode;
use dunlin_types::schema::{ColumnDef, ColumnKind, ColumnType as Type};

impl Typer<'_> {
    /// Checks a call of `context`.
    pub(super) fn context(&mut self, arguments: &[Term]) -> PlanResult<Typed> {
        let [Term::Column(name)] = arguments else { return Err(not_a_column("context")) };
        let column = self.columns[self.select_column(name)?].clone();
        if self.table.is_none_or(|table| table.conflicts != ConflictMode::Siblings) {
            let table = self.table.map_or("this table".to_owned(), |table| Quoted(&table.name).to_string());
            return Err(invalid(format!(
                "CONTEXT requires a siblings table, but {table} uses last_write_wins"
            )));
        }
        Ok((ExpressionNode::Row(Box::new(RowInput::Context(column))), Type::Text))
    }

    /// Checks a call of `ttl`, `writetime` or `maxwritetime`.
    pub(super) fn cell_times(&mut self, function: &str, arguments: &[Term]) -> PlanResult<Typed> {
        let [term] = arguments else { return Err(not_a_column(function)) };
        let kind = if function == "ttl" { CellTime::Ttl } else { CellTime::WriteTime };
        let times = times(function, kind, &self.infer_selected(term)?.0)?;
        let (reduction, result) = match function {
            _ if times.1.is_scalar() => return Ok(times),
            "maxwritetime" => (CollectionFunction::Aggregate(AggregateFunction::Max), kind.ty()),
            _ => (CollectionFunction::Values, Type::list(kind.ty())),
        };
        Ok(apply(Function::Collection(reduction), vec![times], result))
    }
}

/// Returns the expression for the times of the cells that `selected` reads.
fn times(function: &str, kind: CellTime, selected: &ExpressionNode) -> PlanResult<Typed> {
    match selected {
        ExpressionNode::Row(input) => match &**input {
            RowInput::Value(column, _) => column_times(function, kind, column.clone()),
            _ => Err(not_a_column(function)),
        },
        ExpressionNode::Call(overload, arguments) => {
            let Function::Access(accessor) = overload.function else { return Err(not_a_column(function)) };
            let whole = times(function, kind, &arguments[0])?;
            let is_slice = matches!(accessor, Accessor::Slice { .. });
            if whole.1.is_scalar() {
                let arguments = vec![(selected.clone(), overload.result.clone()), whole];
                return Ok(apply(Function::TimeOfPart { is_slice }, arguments, kind.ty()));
            }
            let result = if is_slice { whole.1.clone() } else { kind.ty() };
            let keys = arguments.iter().cloned().zip(overload.parameters.iter().cloned()).skip(1);
            Ok(apply(overload.function, [whole].into_iter().chain(keys).collect(), result))
        }
        _ => Err(not_a_column(function)),
    }
}

fn column_times(function: &str, kind: CellTime, column: ColumnDef) -> PlanResult<Typed> {
    if !matches!(column.kind, ColumnKind::Static | ColumnKind::Regular) {
        return Err(invalid(format!(
            "{function}() does not apply to the primary key column {}",
            Quoted(&column.name)
        )));
    }
    let ty = match &column.ty {
        ty if ty.is_scalar() || !column.is_multi_cell => kind.ty(),
        Type::Set(element) => Type::map((**element).clone(), kind.ty()),
        Type::Map(entry) => Type::map(entry.0.clone(), kind.ty()),
        _ => Type::list(kind.ty()),
    };
    let input = match kind {
        _ if !ty.is_scalar() => RowInput::ElementTimes(column, kind, ty.clone()),
        CellTime::WriteTime => RowInput::WriteTime(column),
        CellTime::Ttl => RowInput::Ttl(column),
    };
    Ok((ExpressionNode::Row(Box::new(input)), ty))
}

fn not_a_column(function: &str) -> PlanError {
    invalid(format!("{function}() takes the name of a column"))
}
