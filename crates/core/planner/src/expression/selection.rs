//! Type checking of the terms that refer to a table: columns, their metadata, `token()` and aggregates.
//!
//! The times of a multi-cell column are read as a value of the same shape, such as a map from its keys to their
//! times. The selections that pick elements from the column then pick their times from that value.

use super::function::NativeFunction as Function;
use super::function::aggregate::AggregateFunction;
use super::function::collection::{Accessor, CollectionFunction};
use super::inputs::{CellTime, RowInput};
use super::tree::{AggregateCall, Expression, ExpressionNode, TokenCall};
use super::typer::{Typed, Typer, apply, argument_name};
use super::types::is_number;
use crate::error::{PlanError, PlanResult, invalid, unknown_column};
use crate::value::document;
use dunlin_cql::syntax::literal::Literal;
use dunlin_cql::syntax::name::Quoted;
use dunlin_cql::syntax::term::Term;
use dunlin_types::display::listed;
use dunlin_types::schema::{ColumnDef, ColumnKind, ColumnType};

impl<'a> Typer<'a> {
    /// Checks the arguments of `token(...)` against the partition key. Returns `None` for any other term.
    ///
    /// # Errors
    ///
    /// Fails if the arguments differ from the partition key in number or type.
    pub fn token_arguments(&mut self, term: &Term) -> Result<Option<Vec<Expression>>, PlanError> {
        match term {
            Term::Call { name, arguments } if name == "token" => {
                Ok(Some(self.key_arguments(arguments)?.into_iter().map(Expression).collect()))
            }
            _ => Ok(None),
        }
    }

    fn partition_key(&self) -> &'a [ColumnDef] {
        &self.columns
            [..self.columns.iter().take_while(|column| column.kind == ColumnKind::PartitionKey).count()]
    }

    fn key_arguments(&mut self, arguments: &[Term]) -> PlanResult<Vec<ExpressionNode>> {
        let key = self.partition_key();
        if key.len() != arguments.len() {
            let names = listed(key.iter().map(|column| Quoted(&column.name)));
            return Err(invalid(format!(
                "token() takes one argument for each partition key column: {names}"
            )));
        }
        (0..key.len())
            .map(|at| self.check(&arguments[at], &argument_name(at, "token"), &key[at].ty))
            .collect()
    }

    pub(super) fn token(&mut self, arguments: &[Term]) -> PlanResult<Typed> {
        let arguments = self.key_arguments(arguments)?;
        if self.selection.is_none() || arguments.iter().any(ExpressionNode::is_aggregate) {
            return Err(invalid(
                "token() is supported only on the rows of a SELECT and as a bound of a token range",
            ));
        }
        let call = TokenCall { partition_key: self.partition_key().to_vec(), arguments };
        Ok((ExpressionNode::Token(Box::new(call)), ColumnType::Bigint))
    }

    /// Returns the index of a column, and records that it is read.
    pub(super) fn select_column(&mut self, name: &str) -> PlanResult<usize> {
        let name = self.named_members(name).map_or(name, |members| &members.name);
        let at = self.columns.iter().position(|column| column.name == name);
        let at = at.ok_or_else(|| unknown_column(self.table, self.columns, name))?;
        let Some(selection) = &mut self.selection else {
            return Err(invalid(format!("a value cannot refer to column {}", Quoted(name))));
        };
        if selection.columns.iter().all(|column| column.name != name) {
            selection.columns.push(self.columns[at].clone());
        }
        Ok(at)
    }

    /// Returns the map that `name` stands for, if that is the pseudo-column of a table of documents.
    pub(super) fn named_members(&self, name: &str) -> Option<&'a ColumnDef> {
        document::named_members(self.table?, name)
    }

    pub(super) fn column_value(&mut self, name: &str) -> PlanResult<Typed> {
        if self.named_members(name).is_some() {
            return self.document_member(name, &Literal::Text(String::new()).into());
        }
        let at = self.select_column(name)?;
        Ok(self.column_at(at))
    }

    /// Checks `document[pointer]`.
    pub(super) fn document_member(&mut self, name: &str, pointer: &Term) -> PlanResult<Typed> {
        let at = self.select_column(name)?;
        // As for the key of a map, the rules for values apply.
        let selection = self.selection.take();
        let pointer = self.check(pointer, &format!("key({name})"), &ColumnType::Text);
        self.selection = selection;
        Ok(apply(
            Function::Document,
            vec![self.column_at(at), (pointer?, ColumnType::Text)],
            ColumnType::Text,
        ))
    }

    /// Returns the expression for the value of the column with index `at`.
    pub(crate) fn column_at(&self, at: usize) -> Typed {
        let column = &self.columns[at];
        let position = at.checked_sub(self.partition_key().len()).unwrap_or(at);
        (ExpressionNode::Row(Box::new(RowInput::Value(column.clone(), position))), column.ty.clone())
    }

    /// Checks a call of an aggregate function other than `COUNT(*)`.
    pub(super) fn aggregate(
        &mut self,
        name: &str,
        function: AggregateFunction,
        arguments: &[Term],
    ) -> PlanResult<Typed> {
        let [term] = arguments else { return Err(invalid(format!("{name}() takes one argument"))) };
        let counts = function == AggregateFunction::Count;
        // `count` takes any type, so it needs none for these.
        let is_untyped = counts && matches!(term, Term::Literal(Literal::Null) | Term::Marker(_));
        let (argument, ty) =
            self.infer(term, &argument_name(0, name), is_untyped.then_some(&ColumnType::Blob))?;
        if argument.is_aggregate() {
            return Err(invalid(format!("the argument of {name}() must not contain another aggregate")));
        }
        if matches!(function, AggregateFunction::Sum | AggregateFunction::Avg) && !is_number(&ty) {
            return Err(invalid(format!("{name}() takes a number, not a value of type {ty}")));
        }
        self.add_aggregate(AggregateCall {
            function,
            argument: Some(argument),
            result: if counts { ColumnType::Bigint } else { ty },
        })
    }

    pub(super) fn count_rows(&mut self) -> PlanResult<Typed> {
        self.add_aggregate(AggregateCall {
            function: AggregateFunction::Count,
            argument: None,
            result: ColumnType::Bigint,
        })
    }

    fn add_aggregate(&mut self, call: AggregateCall) -> PlanResult<Typed> {
        let selection = self
            .selection
            .as_mut()
            .ok_or_else(|| invalid("aggregates are allowed only in a SELECT clause"))?;
        let typed = (ExpressionNode::Aggregate(selection.aggregates.len()), call.result.clone());
        selection.aggregates.push(call);
        Ok(typed)
    }

    /// Checks a call of `context`.
    pub(super) fn context(&mut self, arguments: &[Term]) -> PlanResult<Typed> {
        let [Term::Column(name)] = arguments else { return Err(not_a_column("context")) };
        let column = self.columns[self.select_column(name)?].clone();
        if self.table.is_none() {
            return Err(invalid("CONTEXT does not apply to system tables"));
        }
        Ok((ExpressionNode::Row(Box::new(RowInput::Context(column))), ColumnType::Text))
    }

    /// Checks the argument of a function of a whole row, which is any column that is not static.
    fn select_row_column(&mut self, function: &str, arguments: &[Term]) -> PlanResult<()> {
        let [Term::Column(name)] = arguments else { return Err(not_a_column(function)) };
        if self.columns[self.select_column(name)?].kind == ColumnKind::Static {
            return Err(invalid(format!(
                "{function}() does not apply to the static column {}",
                Quoted(name)
            )));
        }
        Ok(())
    }

    /// Checks a call of `deleted`.
    pub(super) fn deleted(&mut self, arguments: &[Term]) -> PlanResult<Typed> {
        self.select_row_column("deleted", arguments)?;
        Ok((ExpressionNode::Row(Box::new(RowInput::Deleted)), ColumnType::Boolean))
    }

    /// Checks a call of `row_ttl`.
    pub(super) fn row_ttl(&mut self, arguments: &[Term]) -> PlanResult<Typed> {
        self.select_row_column("row_ttl", arguments)?;
        let regulars = self.columns.iter().filter(|column| column.kind == ColumnKind::Regular);
        Ok((ExpressionNode::Row(Box::new(RowInput::RowTtl(regulars.cloned().collect()))), ColumnType::Int))
    }

    /// Checks a call of `ttl`, `writetime` or `maxwritetime`.
    pub(super) fn cell_times(&mut self, function: &str, arguments: &[Term]) -> PlanResult<Typed> {
        let [term] = arguments else { return Err(not_a_column(function)) };
        let kind = if function == "ttl" { CellTime::Ttl } else { CellTime::WriteTime };
        // A document lives as long as its last member, and was written with its latest.
        if let Term::Column(name) = term
            && let Some(members) = self.named_members(name)
        {
            return match kind {
                CellTime::Ttl => self.row_ttl(arguments),
                CellTime::WriteTime => self.cell_times("maxwritetime", &[Term::Column(members.name.clone())]),
            };
        }
        let times = times(function, kind, &self.infer_selected(term)?.0)?;
        let (reduction, result) = match function {
            _ if times.1.is_scalar() => return Ok(times),
            "maxwritetime" => (CollectionFunction::Aggregate(AggregateFunction::Max), kind.ty()),
            _ => (CollectionFunction::Values, ColumnType::list(kind.ty())),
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
        ColumnType::Set(element) => ColumnType::map((**element).clone(), kind.ty()),
        ColumnType::Map(entry) => ColumnType::map(entry.0.clone(), kind.ty()),
        _ => ColumnType::list(kind.ty()),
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
