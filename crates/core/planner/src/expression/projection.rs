//! The `SELECT` clause: names the columns of a result, and turns the rows of a table into its rows.

use crate::error::{PlanError, PlanResult};
use crate::expression::cost;
use crate::expression::function::aggregate::Accumulator;
use crate::expression::inputs::{RowInput, column_value};
use crate::expression::json::{JsonNumbers, object_key, to_json};
use crate::expression::tree::{AggregateCall, Evaluation, ExpressionNode, check_computed_size};
use crate::expression::typer::address;
use crate::expression::{Environment, FunctionSources, Typer};
use crate::meter::Meter;
use crate::result::{CellFormat, ResultCells, ResultColumn};
use dunlin_cql::syntax::literal::Literal;
use dunlin_cql::syntax::name::TableName;
use dunlin_cql::syntax::term::{Selector, Term};
use dunlin_cql::syntax::type_name::TypeName;
use dunlin_types::display::listed;
use dunlin_types::schema::{ColumnDef, ColumnKind, ColumnType};
use dunlin_types::{BoundValue, ColumnSpec};
use std::sync::Arc;

pub use crate::expression::inputs::RowSource;

/// Type-checked `SELECT` clause. Cloning is cheap.
#[derive(Debug, Clone, PartialEq)]
pub struct Projection {
    clause: Arc<SelectClause>,
    /// Inputs of the current execution, if the clause needs any.
    bound: Option<Arc<(Vec<BoundValue>, Option<FunctionSources>)>>,
}

#[derive(Debug, PartialEq)]
struct SelectClause {
    items: Vec<ExpressionNode>,
    /// Name and type of each item.
    specs: Vec<ColumnSpec>,
    /// The only result column of `SELECT JSON`.
    json: Option<ColumnSpec>,
    /// The columns that all results share.
    result_columns: Arc<[ResultColumn]>,
    selected: Vec<ColumnDef>,
    aggregates: Vec<AggregateCall>,
    shows_context: bool,
    shows_static_context: bool,
    shows_deletions: bool,
    needs_environment: bool,
}

impl Typer<'_> {
    /// Checks a `SELECT` clause. No selectors mean `*`.
    ///
    /// # Errors
    ///
    /// Fails if a selector names an unknown column or function, or has a type error.
    pub fn projection(&mut self, selectors: &[Selector], json: bool) -> Result<Projection, PlanError> {
        self.selection = Some(Default::default());
        let items = self.select_items(selectors);
        // Taken before an error is returned, so that the typer does not stay within the selection.
        let inputs = self.selection.take().unwrap_or_default();
        let (items, specs) = items?;

        let any = |test: fn(&ExpressionNode) -> bool| {
            let arguments = inputs.aggregates.iter().flat_map(|call| &call.argument);
            items.iter().chain(arguments).any(|item| item.contains(&test))
        };

        let json = json.then(|| ColumnSpec { name: "[json]".to_owned(), ty: ColumnType::Text });
        let result_columns = match &json {
            Some(json) => Arc::from([ResultColumn::new(&json.name, json.ty.clone())]),
            None => items.iter().zip(&specs).map(|(item, spec)| result_column(item, spec)).collect(),
        };

        let clause = SelectClause {
            shows_context: any(
                |node| matches!(node, ExpressionNode::Row(input) if matches!(**input, RowInput::Context(_))),
            ),
            shows_static_context: any(|node| {
                let ExpressionNode::Row(input) = node else { return false };
                matches!(&**input, RowInput::Context(column) if column.kind == ColumnKind::Static)
            }),
            shows_deletions: any(
                |node| matches!(node, ExpressionNode::Row(input) if **input == RowInput::Deleted),
            ),
            needs_environment: any(|node| {
                node.is_generator() || node.is_unfolded_math() || matches!(node, ExpressionNode::Marker(..))
            }),
            json,
            result_columns,
            selected: if selectors.is_empty() { self.columns.to_vec() } else { inputs.columns },
            aggregates: inputs.aggregates,
            items,
            specs,
        };
        Ok(Projection { clause: Arc::new(clause), bound: None })
    }

    fn select_items(&mut self, selectors: &[Selector]) -> PlanResult<(Vec<ExpressionNode>, Vec<ColumnSpec>)> {
        let named = |(node, ty), name| (node, ColumnSpec { name, ty });
        if selectors.is_empty() {
            return Ok(self
                .columns
                .iter()
                .enumerate()
                .map(|(at, column)| named(self.column_at(at), column.name.clone()))
                .unzip());
        }
        let item = |Selector { term, alias }: &Selector| {
            Ok(named(self.infer_selected(term)?, alias.clone().unwrap_or_else(|| self.heading(term))))
        };
        selectors.iter().map(item).collect()
    }

    /// Returns the name that Cassandra gives the result column of a valid term.
    fn heading(&self, term: &Term) -> String {
        let list = |terms: &[Term]| listed(terms.iter().map(|term| self.heading(term)));
        match term {
            Term::Column(name) => name.clone(),
            Term::Literal(Literal::Null) => "NULL".to_owned(),
            Term::Literal(Literal::Text(text)) => format!("'{text}'"),
            Term::Literal(_) => term.to_string(),
            Term::Marker(_) => "?".to_owned(),
            Term::CountRows => "count".to_owned(),
            Term::Call { name, arguments } => match name.as_str() {
                "count_rows" => "count".to_owned(),
                "ttl" | "writetime" | "maxwritetime" | "context" | "deleted" | "row_ttl" => {
                    format!("{name}({})", list(arguments))
                }
                _ => format!("system.{name}({})", list(arguments)),
            },
            Term::Cast(term, _) if self.uncast.contains(&address(term)) => self.heading(term),
            Term::Cast(term, ty) => format!("cast({} as {ty})", self.heading(term)),
            Term::Hint(ty, term) => format!("({}){}", self.qualified(ty, false), self.heading(term)),
            Term::Negation(term) => format!("-{}", self.heading(term)),
            Term::Arithmetic(left, operator, right) => {
                format!("{} {operator} {}", self.heading(left), self.heading(right))
            }
            Term::Tuple(terms) => format!("({})", list(terms)),
            Term::List(terms) => format!("[{}]", list(terms)),
            Term::Set(terms) => format!("{{{}}}", list(terms)),
            Term::Map(entries) => {
                self.entries_heading(entries.iter().map(|(key, value)| (self.heading(key), value)))
            }
            Term::Fields(fields) => {
                self.entries_heading(fields.iter().map(|(name, value)| (name.clone(), value)))
            }
            Term::Element(term, key) => format!("{}[{}]", self.heading(term), self.key_heading(key)),
            Term::Slice(term, first, last) => {
                let [first, last] = [first, last]
                    .map(|bound| bound.as_ref().map(|bound| self.key_heading(bound)).unwrap_or_default());
                format!("{}[{first}..{last}]", self.heading(term))
            }
            Term::Field(term, name) => format!("{}.{name}", self.heading(term)),
        }
    }

    fn entries_heading<'t>(&self, entries: impl Iterator<Item = (String, &'t Term)>) -> String {
        format!("{{{}}}", listed(entries.map(|(key, value)| format!("{key}: {}", self.heading(value)))))
    }

    /// Between brackets, functions are named without their keyspace.
    fn key_heading(&self, key: &Term) -> String {
        let Term::Call { name, arguments } = key else { return self.heading(key) };
        format!("{name}({})", listed(arguments.iter().map(|term| self.key_heading(term))))
    }

    /// Returns a type with the keyspaces of its user-defined types, and with `frozen` wherever an enclosing type
    /// implies it.
    fn qualified(&self, ty: &TypeName, is_frozen: bool) -> TypeName {
        let inner = |ty| Box::new(self.qualified(ty, is_frozen));
        let name = match ty {
            TypeName::Scalar(_) => ty.clone(),
            TypeName::Frozen(ty) => return self.qualified(ty, true),
            TypeName::List(element) => TypeName::List(inner(element)),
            TypeName::Set(element) => TypeName::Set(inner(element)),
            TypeName::Map(key, value) => TypeName::Map(inner(key), inner(value)),
            TypeName::Tuple(fields) => {
                TypeName::Tuple(fields.iter().map(|ty| self.qualified(ty, true)).collect())
            }
            TypeName::Vector(element, dimension) => {
                TypeName::Vector(self.qualified(element, false).into(), *dimension)
            }
            TypeName::User(name) => TypeName::User(TableName {
                keyspace: self.table.map(|table| table.keyspace.clone()),
                table: name.table.clone(),
            }),
        };
        if is_frozen && name.is_multi_cell() { TypeName::Frozen(Box::new(name)) } else { name }
    }
}

impl Projection {
    /// Returns the projection for one execution, with its bound values and its clock.
    ///
    /// # Errors
    ///
    /// Fails if a value that is bound in the clause is invalid or unset.
    #[inline]
    pub fn bind(&self, environment: &Environment<'_>) -> Result<Projection, PlanError> {
        if self.clause.needs_environment { self.with_environment(environment) } else { Ok(self.clone()) }
    }

    fn with_environment(&self, environment: &Environment<'_>) -> PlanResult<Projection> {
        // Evaluating without a row reports a wrong value even if the result is empty.
        let evaluation = Evaluation { environment, row: None, aggregates: &[] };
        self.clause.items.iter().try_for_each(|item| item.evaluate(&evaluation).map(drop))?;
        let bound = (environment.values.to_vec(), environment.sources.cloned());
        Ok(Projection { clause: Arc::clone(&self.clause), bound: Some(Arc::new(bound)) })
    }

    /// Returns whether the result depends only on the rows, and not on bound values, the clock or chance.
    pub fn is_pure(&self) -> bool {
        !self.clause.needs_environment
    }

    /// Returns the names and types of the result columns.
    pub fn columns(&self) -> &[ColumnSpec] {
        self.clause.json.as_ref().map_or(&self.clause.specs, std::slice::from_ref)
    }

    /// Returns the same columns in the form that a result has.
    pub fn result_columns(&self) -> &Arc<[ResultColumn]> {
        &self.clause.result_columns
    }

    /// Returns the table's columns that the clause reads, each once.
    pub fn selected(&self) -> &[ColumnDef] {
        &self.clause.selected
    }

    /// Returns whether the clause reads a causal context.
    pub fn shows_context(&self) -> bool {
        self.clause.shows_context
    }

    /// Returns whether the clause reads the causal context of the static columns.
    pub fn shows_static_context(&self) -> bool {
        self.clause.shows_static_context
    }

    /// Returns whether the clause has `DELETED(column)`, so that a deletion is a row of the result.
    pub fn shows_deletions(&self) -> bool {
        self.clause.shows_deletions
    }

    /// Returns whether the clause asks about the versions of a row, so that the result must have all its siblings.
    pub fn shows_versions(&self) -> bool {
        self.shows_context() || self.shows_deletions()
    }

    /// Returns whether the clause is `CONTEXT(column)` and nothing else.
    pub fn is_only_context(&self) -> bool {
        self.shows_context()
            && self.clause.json.is_none()
            && matches!(self.clause.items[..], [ExpressionNode::Row(_)])
    }

    /// Returns whether the clause has an aggregate function. Its result then comes from [`Projection::aggregation`].
    pub fn is_aggregate(&self) -> bool {
        !self.clause.aggregates.is_empty()
    }

    /// Returns whether every item is `COUNT(*)`, so that the result depends only on the number of rows.
    pub fn counts_only(&self) -> bool {
        self.clause.items.iter().all(|item| matches!(item, ExpressionNode::Aggregate(_)))
            && self.clause.aggregates.iter().all(|call| call.argument.is_none())
    }

    /// Starts an aggregation over no rows.
    pub fn aggregation(&self) -> Aggregation<'_> {
        let accumulators =
            self.clause.aggregates.iter().map(|call| Accumulator::new(call.function, &call.result));
        Aggregation {
            projection: self,
            accumulators: accumulators.collect(),
            items: Vec::new(),
            first_bytes: 0,
        }
    }

    /// Appends the result row for a row of the table to `out`.
    ///
    /// # Errors
    ///
    /// Fails if a function fails, the computed values are too large, or the meter is exhausted. `out` may then end in a
    /// part of the row.
    #[inline]
    pub fn put_row(
        &self,
        row: &impl RowSource,
        meter: &Meter<'_>,
        out: &mut ResultCells,
    ) -> Result<(), PlanError> {
        let evaluation =
            Evaluation { environment: &self.environment(meter), row: Some(row), aggregates: &[] };
        if self.clause.json.is_some() {
            return self.put_json(&self.clause.items, &evaluation, out);
        }

        let mut computed_bytes = 0;
        for item in &self.clause.items {
            if let ExpressionNode::Row(input) = item
                && let RowInput::Value(column, position) = &**input
                && !column.is_multi_cell
            {
                let value = column_value(row, column, *position);
                match value.and_then(|value| row.share(value)) {
                    Some(shared) => {
                        meter.hold_cell(ResultCells::size_of_cell(shared.len()))?;
                        out.push_shared(shared);
                    }
                    None => put_cell(value, meter, out)?,
                }
            } else {
                put_computed(item, &evaluation, &mut computed_bytes, out)?;
            }
        }
        Ok(())
    }

    #[inline]
    fn environment<'a>(&'a self, meter: &'a Meter<'a>) -> Environment<'a> {
        match self.bound.as_deref() {
            Some((values, sources)) => Environment::new(values, sources.as_ref(), meter),
            None => Environment::new(&[], None, meter),
        }
    }

    fn put_json(
        &self,
        items: &[ExpressionNode],
        evaluation: &Evaluation<'_>,
        out: &mut ResultCells,
    ) -> PlanResult<()> {
        let meter = evaluation.environment.meter;
        let mut object = "{".to_owned();
        for (at, (item, spec)) in items.iter().zip(&self.clause.specs).enumerate() {
            let value = item.evaluate(evaluation)?;
            let bytes = spec.name.len() + value.as_ref().map_or(0, |value| value.len());
            meter.charge(cost::CALL + cost::JSON_PER_BYTE * bytes as u64)?;
            let value = to_json(&spec.ty, value.as_ref(), JsonNumbers::Cassandra)?;
            object.extend([if at == 0 { "" } else { ", " }, &object_key(&spec.name), ": ", &value]);
            check_computed_size(object.len())?;
        }
        put_cell(Some((object + "}").as_bytes()), meter, out)
    }
}

fn result_column(item: &ExpressionNode, spec: &ColumnSpec) -> ResultColumn {
    let format = match item {
        ExpressionNode::Row(input) if matches!(**input, RowInput::WriteTime(_)) => CellFormat::WriteTime,
        ExpressionNode::Row(input) if matches!(**input, RowInput::Context(_)) => CellFormat::Text,
        _ => CellFormat::Value,
    };
    ResultColumn { name: spec.name.clone(), ty: spec.ty.clone(), format }
}

/// Reserves memory for a cell, and then copies its value to `out`.
#[inline]
fn put_cell(value: Option<&[u8]>, meter: &Meter<'_>, out: &mut ResultCells) -> PlanResult<()> {
    meter.hold_cell(ResultCells::size_of_cell(value.map_or(0, <[u8]>::len)))?;
    out.push(value);
    Ok(())
}

/// Appends the value of an item to `out`, and adds its size to `row_bytes`.
fn put_computed(
    item: &ExpressionNode,
    evaluation: &Evaluation<'_>,
    row_bytes: &mut usize,
    out: &mut ResultCells,
) -> PlanResult<()> {
    let value = item.evaluate(evaluation)?;
    *row_bytes += value.as_ref().map_or(0, |value| value.len());
    check_computed_size(*row_bytes)?;
    put_cell(value.as_deref(), evaluation.environment.meter, out)
}

/// State of one result row that is computed from a group of rows. Columns outside the aggregate functions show the
/// first row, or null if there is none.
#[derive(Debug)]
pub struct Aggregation<'a> {
    projection: &'a Projection,
    accumulators: Vec<Accumulator>,
    /// The items with the values of the first row filled in; empty before that row.
    items: Vec<ExpressionNode>,
    /// Size of `items`, with their values.
    first_bytes: usize,
}

impl Aggregation<'_> {
    /// Adds a row.
    ///
    /// # Errors
    ///
    /// Fails if a function fails, the computed values are too large, or the meter is exhausted.
    pub fn add(&mut self, row: &impl RowSource, meter: &Meter<'_>) -> Result<(), PlanError> {
        let clause = &self.projection.clause;
        let evaluation =
            Evaluation { environment: &self.projection.environment(meter), row: Some(row), aggregates: &[] };

        // Whatever is selected beside the aggregates takes its value from the first row.
        if self.items.is_empty() {
            let mut held_bytes = 0;
            self.items = clause
                .items
                .iter()
                .map(|item| item.evaluate_partially(&evaluation, &mut held_bytes))
                .collect::<PlanResult<_>>()?;
            self.first_bytes = size_of_val(&self.items[..]) + held_bytes;
            meter.hold(self.first_bytes)?;
        }

        meter.charge(cost::NODE * self.accumulators.len() as u64)?;
        let mut bytes = 0;
        for (accumulator, call) in self.accumulators.iter_mut().zip(&clause.aggregates) {
            match &call.argument {
                Some(argument) => accumulator.add(argument.evaluate(&evaluation)?.as_ref(), meter)?,
                None => accumulator.add_count(1),
            }
            bytes += accumulator.held_bytes();
            check_computed_size(bytes)?;
        }
        Ok(())
    }

    /// Returns the memory that the aggregation keeps between rows.
    pub fn held_bytes(&self) -> usize {
        self.first_bytes + self.accumulators.iter().map(Accumulator::held_bytes).sum::<usize>()
    }

    /// Adds rows without their values. Requires [`Projection::counts_only`].
    pub fn add_count(&mut self, rows: u64) {
        for accumulator in &mut self.accumulators {
            accumulator.add_count(rows);
        }
    }

    /// Appends the result row to `out`.
    ///
    /// # Errors
    ///
    /// Fails if a function fails, the computed values are too large, or the meter is exhausted.
    pub fn finish(self, meter: &Meter<'_>, out: &mut ResultCells) -> Result<(), PlanError> {
        let clause = &self.projection.clause;
        let items = if self.items.is_empty() { &clause.items } else { &self.items };
        let aggregates =
            &self.accumulators.into_iter().map(Accumulator::finish).collect::<PlanResult<Vec<_>>>()?;
        let evaluation =
            Evaluation { environment: &self.projection.environment(meter), row: None, aggregates };
        if clause.json.is_some() {
            return self.projection.put_json(items, &evaluation, out);
        }
        let mut computed_bytes = 0;
        items.iter().try_for_each(|item| put_computed(item, &evaluation, &mut computed_bytes, out))
    }
}
