//! Relations that the primary key cannot serve, so that every row must be tested.

use super::operand::{Constraint, Operand, missing_value, required, tuple_type};
use super::pattern::like_test;
use crate::error::{PlanResult, invalid};
use crate::expression::condition::tested_value;
use crate::expression::{Environment, Expression, Typer};
use bytes::Bytes;
use dunlin_cql::syntax::name::Quoted;
use dunlin_cql::syntax::statement::{Comparison, PartPredicate};
use dunlin_cql::value::ordered::compare;
use dunlin_types::BoundValue;
use dunlin_types::filter::{ColumnFilter, ValueTest};
use dunlin_types::schema::{ColumnDef, ColumnType, IndexTarget};

/// A typed filter that lacks only its bound values.
#[derive(Debug)]
pub(super) struct PreparedFilter {
    /// One column, unless the relation is on a tuple of columns.
    pub columns: Vec<ColumnDef>,
    condition: FilterCondition,
}

#[derive(Debug)]
enum FilterCondition {
    Value(Constraint),
    Part(PartPredicate<Expression>),
}

impl PreparedFilter {
    /// Creates a filter on the whole values of `columns`.
    pub fn on_values(columns: &[ColumnDef], constraint: Constraint) -> PlanResult<PreparedFilter> {
        let column = &columns[0];
        let name = Quoted(&columns[0].name);
        if column.is_multi_cell && column.ty != ColumnType::Counter {
            let hint = if matches!(column.ty, ColumnType::User(_)) { "" } else { ": use CONTAINS" };
            return Err(invalid(format!("column {name} is not frozen, so it cannot be compared{hint}")));
        }
        if constraint.order().is_some() && column.ty.has_duration() {
            return Err(invalid(format!(
                "column {name} accepts only =, IN and NOT IN, because durations have no order"
            )));
        }
        Ok(PreparedFilter { columns: columns.to_vec(), condition: FilterCondition::Value(constraint) })
    }

    /// Creates a filter on the elements of a collection, or on a part of a text.
    pub fn on_part(
        typer: &mut Typer<'_>,
        column: &ColumnDef,
        predicate: &PartPredicate,
    ) -> PlanResult<PreparedFilter> {
        use PartPredicate::{Contains, ContainsKey, Entry, Like};
        let mut typed = |term, part, ty| typer.value(term, &format!("{part}({})", column.name), ty);
        let needs = |what| Err(invalid(format!("{what}, which column {} is not", Quoted(&column.name))));

        let part = match (predicate, &column.ty) {
            (Contains(value), ColumnType::List(ty) | ColumnType::Set(ty)) => {
                Contains(typed(value, "value", &**ty)?)
            }
            (Contains(value), ColumnType::Map(types)) => Contains(typed(value, "value", &types.1)?),
            (Contains(_), _) => return needs("CONTAINS requires a list, set or map"),
            (ContainsKey(key), ColumnType::Map(types)) => ContainsKey(typed(key, "key", &types.0)?),
            (ContainsKey(_), _) => return needs("CONTAINS KEY requires a map"),
            (Entry(key, value), ColumnType::Map(types)) if column.is_multi_cell => {
                Entry(typed(key, "key", &types.0)?, typed(value, "value", &types.1)?)
            }
            (Entry(..), _) => return needs("a condition on an entry requires a non-frozen map"),
            (Like(pattern), ColumnType::Text | ColumnType::Ascii) => {
                Like(typer.value(pattern, &column.name, &column.ty)?)
            }
            (Like(_), _) => return needs("LIKE requires text"),
        };
        Ok(PreparedFilter { columns: vec![column.clone()], condition: FilterCondition::Part(part) })
    }

    /// Returns the constraint, unless the filter is on elements or is a `LIKE`.
    pub fn constraint(&self) -> Option<&Constraint> {
        if let FilterCondition::Value(constraint) = &self.condition { Some(constraint) } else { None }
    }

    /// Returns the pattern if the filter is a `LIKE` on `column`.
    pub fn pattern_of(&self, column: &ColumnDef) -> Option<&Expression> {
        match &self.condition {
            FilterCondition::Part(PartPredicate::Like(pattern)) if self.columns[0].id == column.id => {
                Some(pattern)
            }
            _ => None,
        }
    }

    /// Returns the part of the column that is tested.
    pub fn target(&self) -> IndexTarget {
        match self.condition {
            FilterCondition::Value(_) | FilterCondition::Part(PartPredicate::Like(_)) => IndexTarget::Full,
            FilterCondition::Part(PartPredicate::Contains(_)) => IndexTarget::Values,
            FilterCondition::Part(PartPredicate::ContainsKey(_)) => IndexTarget::Keys,
            FilterCondition::Part(PartPredicate::Entry(..)) => IndexTarget::Entries,
        }
    }

    /// Checks that the filter is a test of each column by itself, as [`Self::bind`] requires.
    pub fn check_separable(&self) -> PlanResult<()> {
        let is_separable = match self.constraint() {
            None
            | Some(Constraint::Compare(Comparison::Equal, _) | Constraint::Compare(_, Operand::Single(_))) => {
                true
            }
            Some(Constraint::Compare(..)) => false,
            Some(
                Constraint::In(_) | Constraint::InBound(..) | Constraint::NotIn(_) | Constraint::Like(_),
            ) => self.columns.len() == 1,
        };
        if !is_separable {
            return Err(invalid(format!(
                "a tuple that starts at {} accepts only =, unless all clustering columns before it are \
                 restricted with = or IN",
                Quoted(&self.columns[0].name)
            )));
        }
        Ok(())
    }

    /// Appends a filter for each column.
    pub fn bind(&self, environment: &Environment<'_>, filters: &mut Vec<ColumnFilter>) -> PlanResult<()> {
        let Some(operand) = self.constraint().and_then(Constraint::equal_to) else {
            filters.push(ColumnFilter { column: self.columns[0].id, test: self.test(environment)? });
            return Ok(());
        };
        for (column, value) in self.columns.iter().zip(operand.values(&self.columns, environment)?) {
            filters
                .push(ColumnFilter { column: column.id, test: ValueTest::Compare(Comparison::Equal, value) });
        }
        Ok(())
    }

    /// Returns the type of the tested value: that of the column, or a tuple of the columns.
    pub fn tested_type(&self) -> ColumnType {
        if let [column] = &self.columns[..] { column.ty.clone() } else { tuple_type(&self.columns) }
    }

    /// Returns the test for values of [`Self::tested_type`].
    pub fn test(&self, environment: &Environment<'_>) -> PlanResult<ValueTest> {
        let ty = self.tested_type();
        let value = |expression| required(expression, &self.columns[0], environment);
        Ok(match &self.condition {
            FilterCondition::Part(predicate) => match predicate {
                PartPredicate::Like(pattern) => like_test(&value(pattern)?)?,
                PartPredicate::Contains(element) => ValueTest::Contains(value(element)?),
                PartPredicate::ContainsKey(key) => ValueTest::ContainsKey(value(key)?),
                PartPredicate::Entry(key, element) => ValueTest::Entry(value(key)?, value(element)?),
            },
            FilterCondition::Value(Constraint::Compare(comparison, operand)) => ValueTest::Compare(
                *comparison,
                tested_value(&ty, &operand.values(&self.columns, environment)?),
            ),
            FilterCondition::Value(constraint) => {
                let mut values = self.listed_values(constraint, &ty, environment)?;
                values.sort_by(|a, b| compare(&ty, a, b));
                values.dedup();
                if constraint.is_equality() { ValueTest::In(values) } else { ValueTest::NotIn(values) }
            }
        })
    }

    /// Evaluates the values of `IN` or `NOT IN`. A null among those of `IN` on a single column matches nothing.
    fn listed_values(
        &self,
        constraint: &Constraint,
        ty: &ColumnType,
        environment: &Environment<'_>,
    ) -> PlanResult<Vec<Bytes>> {
        let (true, operands @ [Operand::Single(_), ..]) = (constraint.is_equality(), constraint.operands())
        else {
            let alternatives = constraint.alternatives(&self.columns, environment)?;
            return Ok(alternatives.iter().map(|values| tested_value(ty, values)).collect());
        };
        let mut values = Vec::new();
        for expression in operands.iter().flat_map(Operand::expressions) {
            match expression.evaluate(environment)? {
                BoundValue::Value(value) => values.push(value),
                BoundValue::Null => {}
                BoundValue::Unset => return Err(missing_value(&self.columns[0])),
            }
        }
        Ok(values)
    }
}
