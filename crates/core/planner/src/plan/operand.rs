//! The right-hand side of a relation: typed once, and evaluated to key values at each execution.

use crate::error::{PlanError, PlanResult, invalid};
use crate::expression::{Environment, Expression, Typer};
use crate::value::key::KeyValues;
use bytes::Bytes;
use dunlin_cql::syntax::name::Quoted;
use dunlin_cql::syntax::statement::{Bindable, Comparison, Predicate};
use dunlin_cql::syntax::term::Term;
use dunlin_cql::value::elements;
use dunlin_types::BoundValue;
use dunlin_types::limits::KEYS_PER_STATEMENT_MAX;
use dunlin_types::schema::{ColumnDef, ColumnType};
use std::sync::Arc;

/// Values for one column, or for several consecutive ones.
#[derive(Debug)]
pub(super) enum Operand {
    Single(Expression),
    /// One expression for each column.
    Tuple(Vec<Expression>),
    /// A bind marker for a whole tuple of this type.
    BoundTuple(Expression, ColumnType),
}

/// A typed predicate.
#[derive(Debug)]
pub(super) enum Constraint {
    Compare(Comparison, Operand),
    In(Vec<Operand>),
    /// `IN ?`, with the type of the list and, in a relation on a tuple of columns, that of its elements.
    InBound(Expression, ColumnType, Option<ColumnType>),
    /// `NOT IN`, with the `IN` that it negates.
    NotIn(Box<Constraint>),
    /// `LIKE` on the column by which rows are sliced. Any other `LIKE` is a filter.
    Like(Operand),
}

impl Constraint {
    /// Types a predicate on `columns`, which is a single column unless `is_tuple`.
    pub fn new(
        typer: &mut Typer<'_>,
        columns: &[ColumnDef],
        is_tuple: bool,
        predicate: &Predicate,
    ) -> PlanResult<Constraint> {
        let mut operand = |term| Operand::new(typer, columns, is_tuple, term);
        Ok(match predicate {
            Predicate::Compare(comparison, term) => Constraint::Compare(*comparison, operand(term)?),
            Predicate::In(Bindable::Given(terms)) => match &terms[..] {
                // As in Cassandra, this counts as `=` in the rules for `ORDER BY`.
                [term] => Constraint::Compare(Comparison::Equal, operand(term)?),
                _ => Constraint::In(terms.iter().map(operand).collect::<PlanResult<_>>()?),
            },
            Predicate::In(Bindable::Marker(marker)) => {
                let tuple = is_tuple.then(|| tuple_type(columns));
                let list = ColumnType::List(Arc::new(tuple.clone().unwrap_or_else(|| columns[0].ty.clone())));
                let name = format!("in{}", tuple_name(columns));
                Constraint::InBound(typer.value(&Term::Marker(marker.clone()), &name, &list)?, list, tuple)
            }
            Predicate::NotIn(values) => {
                let negated = Constraint::new(typer, columns, is_tuple, &Predicate::In(values.clone()))?;
                Constraint::NotIn(Box::new(negated))
            }
        })
    }

    /// Returns whether this is `=` or `IN`.
    pub fn is_equality(&self) -> bool {
        matches!(
            self,
            Constraint::Compare(Comparison::Equal, _) | Constraint::In(_) | Constraint::InBound(..)
        )
    }

    /// Returns the operator if it is `<`, `<=`, `>` or `>=`.
    pub fn order(&self) -> Option<Comparison> {
        match self {
            Constraint::Compare(comparison, _) if *comparison != Comparison::Equal => Some(*comparison),
            _ => None,
        }
    }

    /// Returns the right-hand side of `=`.
    pub fn equal_to(&self) -> Option<&Operand> {
        match self {
            Constraint::Compare(Comparison::Equal, operand) => Some(operand),
            _ => None,
        }
    }

    /// Returns the operands that are written in the statement.
    pub fn operands(&self) -> &[Operand] {
        match self {
            Constraint::Compare(_, operand) | Constraint::Like(operand) => std::slice::from_ref(operand),
            Constraint::In(operands) => operands,
            Constraint::InBound(..) => &[],
            Constraint::NotIn(negated) => negated.operands(),
        }
    }

    /// Evaluates every alternative that is listed, in statement order. Each has a value for every column.
    pub fn alternatives(
        &self,
        columns: &[ColumnDef],
        environment: &Environment<'_>,
    ) -> PlanResult<Vec<KeyValues>> {
        if let Constraint::NotIn(negated) = self {
            return negated.alternatives(columns, environment);
        }
        let Constraint::InBound(expression, list_type, tuple_type) = self else {
            return self.operands().iter().map(|operand| operand.values(columns, environment)).collect();
        };

        let list = required(expression, &columns[0], environment)?;
        if list
            .first_chunk()
            .is_some_and(|count| u32::from_be_bytes(*count) as usize > KEYS_PER_STATEMENT_MAX)
        {
            return Err(invalid(format!("the list bound to IN has more than {KEYS_PER_STATEMENT_MAX} keys")));
        }
        let list =
            elements(list_type, &list).ok_or_else(|| invalid("the value bound to IN is not a valid list"))?;

        let alternative = |element: Option<Bytes>| {
            let element = element.ok_or_else(|| missing_value(&columns[0]))?;
            match tuple_type {
                Some(ty) => fields(ty, &element, columns),
                None => Ok(KeyValues::from_iter([element])),
            }
        };
        list.into_iter().map(alternative).collect()
    }
}

impl Operand {
    fn new(typer: &mut Typer<'_>, columns: &[ColumnDef], is_tuple: bool, term: &Term) -> PlanResult<Operand> {
        match term {
            _ if !is_tuple => typer.value(term, &columns[0].name, &columns[0].ty).map(Operand::Single),
            Term::Tuple(terms) if terms.len() != columns.len() => Err(invalid(format!(
                "{} needs {} values, found {}",
                tuple_name(columns),
                columns.len(),
                terms.len()
            ))),
            Term::Tuple(terms) => {
                let typed = terms
                    .iter()
                    .zip(columns)
                    .map(|(term, column)| typer.value(term, &column.name, &column.ty));
                typed.collect::<PlanResult<_>>().map(Operand::Tuple)
            }
            _ => {
                let ty = tuple_type(columns);
                Ok(Operand::BoundTuple(typer.value(term, &tuple_name(columns), &ty)?, ty))
            }
        }
    }

    pub fn expressions(&self) -> &[Expression] {
        match self {
            Operand::Single(expression) | Operand::BoundTuple(expression, _) => {
                std::slice::from_ref(expression)
            }
            Operand::Tuple(expressions) => expressions,
        }
    }

    /// Returns a value for each of `columns`.
    pub fn values(&self, columns: &[ColumnDef], environment: &Environment<'_>) -> PlanResult<KeyValues> {
        let mut values = KeyValues::new();
        self.append_values(columns, environment, &mut values).map(|()| values)
    }

    #[inline]
    pub fn append_values(
        &self,
        columns: &[ColumnDef],
        environment: &Environment<'_>,
        values: &mut KeyValues,
    ) -> PlanResult<()> {
        if let Operand::BoundTuple(expression, ty) = self {
            values.extend(fields(ty, &required(expression, &columns[0], environment)?, columns)?);
            return Ok(());
        }
        for (expression, column) in self.expressions().iter().zip(columns) {
            values.push(required(expression, column, environment)?);
        }
        Ok(())
    }
}

#[inline]
pub(super) fn required(
    expression: &Expression,
    column: &ColumnDef,
    environment: &Environment<'_>,
) -> PlanResult<Bytes> {
    match expression.evaluate(environment)? {
        BoundValue::Value(value) => Ok(value),
        BoundValue::Null | BoundValue::Unset => Err(missing_value(column)),
    }
}

fn fields(ty: &ColumnType, tuple: &Bytes, columns: &[ColumnDef]) -> PlanResult<KeyValues> {
    let fields = elements(ty, tuple)
        .ok_or_else(|| invalid(format!("the value bound to {} is not a valid {ty}", tuple_name(columns))))?;
    // A bound tuple may be shorter than its type; the missing fields are null.
    fields
        .into_iter()
        .chain(std::iter::repeat(None))
        .zip(columns)
        .map(|(field, column)| field.ok_or_else(|| missing_value(column)))
        .collect()
}

#[cold]
pub(super) fn missing_value(column: &ColumnDef) -> PlanError {
    let kind = if column.kind.is_key() { "key column" } else { "the condition on column" };
    invalid(format!("{kind} {} needs a value: it cannot be null or unset", Quoted(&column.name)))
}

pub(super) fn tuple_type(columns: &[ColumnDef]) -> ColumnType {
    ColumnType::Tuple(Arc::new(columns.iter().map(|column| column.ty.clone()).collect()))
}

/// Returns `(a,b)`, as in the names of Cassandra's bind markers.
fn tuple_name(columns: &[ColumnDef]) -> String {
    format!("({})", columns.iter().map(|column| column.name.as_str()).collect::<Vec<_>>().join(","))
}
