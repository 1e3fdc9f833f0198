//! The `IF` clause of a write: typed once, and bound to values at each execution.

use super::operand::{missing_value, required};
use super::planner::column;
use crate::error::{PlanError, PlanResult, field_position, invalid};
use crate::expression::condition::{ColumnCondition, RowCondition, TestedPart, items};
use crate::expression::{Environment, Expression, Typer};
use crate::operation::CasOperation;
use crate::value::document::named_members;
use bytes::Bytes;
use dunlin_cql::syntax::name::Quoted;
use dunlin_cql::syntax::statement::{
    Bindable, ColumnPart, Comparison, IfClause, IfCondition, IfPredicate, Predicate,
};
use dunlin_cql::syntax::term::Term;
use dunlin_cql::value::ordered::compare;
use dunlin_types::filter::ValueTest;
use dunlin_types::limits::KEYS_PER_STATEMENT_MAX;
use dunlin_types::partition::key::STATICS;
use dunlin_types::schema::{ColumnDef, ColumnKind, ColumnType};
use dunlin_types::{BoundValue, TableDef};
use std::sync::Arc;

/// A typed `IF` clause that lacks only its bound values.
#[derive(Debug)]
pub(super) enum PreparedIf {
    NotExists,
    Exists,
    /// Conditions on regular columns, and then those on static columns. That is the order of the result.
    Columns(Vec<PreparedCondition>),
    Context {
        /// Kind of the column in `CONTEXT(column)`, if there is one.
        of: Option<ColumnKind>,
        token: Expression,
    },
}

#[derive(Debug)]
pub(super) struct PreparedCondition {
    column: ColumnDef,
    part: PreparedPart,
    /// Type of the part.
    ty: ColumnType,
    operator: IfOperator,
    /// The right-hand side: one expression, except for [`IfOperator::In`].
    operands: Vec<Expression>,
}

#[derive(Debug)]
enum PreparedPart {
    Whole,
    ListIndex(Expression),
    MapKey(Expression),
    Field(usize),
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum IfOperator {
    Equal,
    NotEqual,
    /// `<`, `<=`, `>` or `>=`.
    Order(Comparison),
    In,
    /// `IN ?`.
    InBound,
    Contains,
    ContainsKey,
}

impl PreparedIf {
    pub fn new(table: &TableDef, typer: &mut Typer<'_>, clause: &IfClause) -> PlanResult<PreparedIf> {
        Ok(match clause {
            IfClause::NotExists => PreparedIf::NotExists,
            IfClause::Exists => PreparedIf::Exists,
            IfClause::Context { column: name, token } => {
                let named = name
                    .as_ref()
                    .map(|name| named_members(table, name).map_or_else(|| column(table, name), Ok))
                    .transpose()?;
                PreparedIf::context(typer, named.map(|column| column.kind), token)?
            }
            IfClause::Columns(conditions) => {
                if let Some(token) = context_operand(table, conditions)? {
                    return PreparedIf::context(typer, None, token);
                }
                let typed =
                    conditions.iter().map(|condition| PreparedCondition::new(table, typer, condition));
                let mut typed = typed.collect::<PlanResult<Vec<_>>>()?;
                typed.sort_by_key(PreparedCondition::is_static);
                PreparedIf::Columns(typed)
            }
        })
    }

    fn context(typer: &mut Typer<'_>, of: Option<ColumnKind>, token: &Term) -> PlanResult<PreparedIf> {
        Ok(PreparedIf::Context { of, token: typer.value(token, "[context]", &ColumnType::Text)? })
    }

    pub fn tests_regular_column(&self) -> bool {
        match self {
            PreparedIf::NotExists | PreparedIf::Exists => false,
            PreparedIf::Columns(all) => !all.iter().all(PreparedCondition::is_static),
            PreparedIf::Context { of, .. } => of.is_some_and(|kind| kind != ColumnKind::Static),
        }
    }

    /// Adds the conditions to `cas`. `row` is the key suffix of the row that the statement names, if any.
    pub fn bind(
        &self,
        row: Option<Bytes>,
        environment: &Environment<'_>,
        cas: &mut CasOperation,
    ) -> PlanResult<()> {
        let statics = Bytes::from_static(&[STATICS]);
        let row = row.unwrap_or_else(|| statics.clone());
        match self {
            PreparedIf::NotExists => cas.require(row, RowCondition::NotExists),
            PreparedIf::Exists => cas.require(row, RowCondition::Exists),
            PreparedIf::Context { of, token } => {
                let token = match token.evaluate(environment)? {
                    BoundValue::Value(text) => String::from_utf8_lossy(&text).into_owned(),
                    BoundValue::Null | BoundValue::Unset => String::new(),
                };
                let row = if *of == Some(ColumnKind::Static) { statics } else { row };
                cas.require(row, RowCondition::Context(token))
            }
            PreparedIf::Columns(conditions) => conditions.iter().try_for_each(|condition| {
                cas.tested.push(condition.column.id);
                if !condition.is_deterministic() {
                    cas.generated.insert(condition.column.id);
                }
                let row = if condition.is_static() { &statics } else { &row };
                cas.require(row.clone(), RowCondition::Columns(vec![condition.bind(environment)?]))
            }),
        }
    }
}

/// Returns the token if the conditions are `CONTEXT = token`. As in Cassandra, that tests a column if the table has one
/// named `context`.
fn context_operand<'a>(table: &TableDef, conditions: &'a [IfCondition]) -> PlanResult<Option<&'a Term>> {
    if conditions.iter().all(|condition| condition.column != "context") || table.column("context").is_some() {
        return Ok(None);
    }
    if let [IfCondition { part: None, predicate, .. }] = conditions
        && let IfPredicate::Value(Predicate::Compare(Comparison::Equal, token)) = predicate
    {
        return Ok(Some(token));
    }
    Err(invalid("IF CONTEXT tests the whole row: compare it with =, and add no other condition"))
}

impl PreparedCondition {
    /// Types a condition. Markers are named as in Cassandra.
    fn new(
        table: &TableDef,
        typer: &mut Typer<'_>,
        condition: &IfCondition,
    ) -> PlanResult<PreparedCondition> {
        let column = column(table, &condition.column)?;
        if column.kind.is_key() {
            return Err(rejected(column, "it is part of the primary key, so restrict it in WHERE"));
        }

        let (part, name, ty) = PreparedPart::new(typer, column, condition.part.as_ref())?;
        let mut one =
            |term: &Term, name: &str, ty: &ColumnType| typer.value(term, name, ty).map(|one| vec![one]);

        let (operator, operands) = match (&condition.predicate, ty) {
            (IfPredicate::NotEqual(term), _) => (IfOperator::NotEqual, one(term, &name, ty)),
            (IfPredicate::Value(Predicate::Compare(Comparison::Equal, term)), _) => {
                (IfOperator::Equal, one(term, &name, ty))
            }
            (IfPredicate::Value(Predicate::Compare(..)), _) if ty.has_duration() => {
                return Err(rejected(column, "durations have no order, so use =, != or IN"));
            }
            (IfPredicate::Value(Predicate::Compare(comparison, term)), _) => {
                (IfOperator::Order(*comparison), one(term, &name, ty))
            }
            (IfPredicate::Value(Predicate::In(Bindable::Given(terms))), _) => {
                (IfOperator::In, terms.iter().map(|term| typer.value(term, &name, ty)).collect())
            }
            (IfPredicate::Value(Predicate::In(Bindable::Marker(marker))), _) => {
                let list = ColumnType::List(Arc::new(ty.clone()));
                (IfOperator::InBound, one(&Term::Marker(marker.clone()), &format!("in({name})"), &list))
            }
            (IfPredicate::Value(Predicate::NotIn(_)), _) => {
                return Err(rejected(column, "NOT IN applies only to WHERE"));
            }
            (IfPredicate::Contains(term), ColumnType::List(element) | ColumnType::Set(element)) => {
                (IfOperator::Contains, one(term, &format!("value({name})"), element))
            }
            (IfPredicate::Contains(term), ColumnType::Map(entry)) => {
                (IfOperator::Contains, one(term, &format!("value({name})"), &entry.1))
            }
            (IfPredicate::ContainsKey(term), ColumnType::Map(entry)) => {
                (IfOperator::ContainsKey, one(term, &format!("key({name})"), &entry.0))
            }
            (IfPredicate::Contains(_), _) => {
                return Err(rejected(column, "CONTAINS requires a list, set or map"));
            }
            (IfPredicate::ContainsKey(_), _) => return Err(rejected(column, "CONTAINS KEY requires a map")),
        };

        Ok(PreparedCondition { column: column.clone(), part, ty: ty.clone(), operator, operands: operands? })
    }

    fn is_static(&self) -> bool {
        self.column.kind == ColumnKind::Static
    }

    fn is_deterministic(&self) -> bool {
        let key = match &self.part {
            PreparedPart::ListIndex(key) | PreparedPart::MapKey(key) => Some(key),
            PreparedPart::Whole | PreparedPart::Field(_) => None,
        };
        self.operands.iter().chain(key).all(Expression::is_deterministic)
    }

    fn bind(&self, environment: &Environment<'_>) -> PlanResult<ColumnCondition> {
        let column = &self.column;
        let element = || required(&self.operands[0], column, environment);
        let (test, accepts_null) = match self.operator {
            IfOperator::Contains => (ValueTest::Contains(element()?), false),
            IfOperator::ContainsKey => (ValueTest::ContainsKey(element()?), false),
            IfOperator::Order(comparison) => match self.values(environment)?.pop().flatten() {
                Some(bound) => (ValueTest::Compare(comparison, bound), false),
                None => return Err(rejected(column, "null has no order, so use =, != or IN")),
            },
            IfOperator::Equal | IfOperator::NotEqual | IfOperator::In | IfOperator::InBound => {
                let values = self.values(environment)?;
                let has_null = values.contains(&None);
                let mut values: Vec<_> = values.into_iter().flatten().collect();
                values.sort_by(|a, b| compare(&self.ty, a, b));
                (ValueTest::In(values), has_null)
            }
        };
        let part = self.part.bind(column, environment)?;
        let is_negated = self.operator == IfOperator::NotEqual;
        Ok(ColumnCondition { column: column.id, part, test, accepts_null, is_negated })
    }

    /// Returns the values that the part is compared with. `None` is null, as is an empty collection that is not frozen.
    fn values(&self, environment: &Environment<'_>) -> PlanResult<Vec<Option<Bytes>>> {
        let mut values = Vec::new();
        for operand in &self.operands {
            match (operand.evaluate(environment)?, self.operator) {
                (BoundValue::Value(list), IfOperator::InBound) => {
                    values.extend(
                        items(&list).take(KEYS_PER_STATEMENT_MAX + 1).map(|item| Some(list.slice_ref(item))),
                    );
                }
                (_, IfOperator::InBound) => return Err(missing_value(&self.column)),
                (BoundValue::Value(value), _) => values.push(Some(value)),
                (BoundValue::Null, _) => values.push(None),
                (BoundValue::Unset, IfOperator::In) => {}
                (BoundValue::Unset, _) => return Err(rejected(&self.column, "the bound value is unset")),
            }
        }

        if values.len() > KEYS_PER_STATEMENT_MAX {
            return Err(rejected(&self.column, &format!("IN has more than {KEYS_PER_STATEMENT_MAX} values")));
        }

        if self.column.is_multi_cell
            && matches!(self.part, PreparedPart::Whole)
            && !matches!(self.ty, ColumnType::User(_))
        {
            for value in &mut values {
                value.take_if(|collection| items(collection).next().is_none());
            }
        }
        Ok(values)
    }
}

impl PreparedPart {
    /// Returns the part, the name of a marker for its value, and its type.
    fn new<'a>(
        typer: &mut Typer<'_>,
        column: &'a ColumnDef,
        part: Option<&ColumnPart>,
    ) -> PlanResult<(PreparedPart, String, &'a ColumnType)> {
        let name = &column.name;
        Ok(match (part, &column.ty) {
            (None, ty) => (PreparedPart::Whole, name.clone(), ty),
            (Some(ColumnPart::Element(index)), ColumnType::List(element)) => {
                let index = typer.value(index, &format!("idx({name})"), &ColumnType::Int)?;
                (PreparedPart::ListIndex(index), format!("value({name})"), &**element)
            }
            (Some(ColumnPart::Element(key)), ColumnType::Map(entry)) => {
                let key = typer.value(key, &format!("key({name})"), &entry.0)?;
                (PreparedPart::MapKey(key), format!("value({name})"), &entry.1)
            }
            (Some(ColumnPart::Field(field)), ColumnType::User(user)) => {
                let at = field_position(user, field)?;
                (PreparedPart::Field(at), format!("{name}.{field}"), &user.fields[at].ty)
            }
            (Some(ColumnPart::Element(_)), _) => return Err(rejected(column, "[] requires a list or a map")),
            (Some(ColumnPart::Field(_)), _) => {
                return Err(rejected(column, "only a user-defined type has fields"));
            }
        })
    }

    fn bind(&self, column: &ColumnDef, environment: &Environment<'_>) -> PlanResult<TestedPart> {
        Ok(match self {
            PreparedPart::Whole => TestedPart::Whole,
            PreparedPart::Field(at) => TestedPart::Field(*at),
            PreparedPart::MapKey(key) => TestedPart::MapKey(required(key, column, environment)?),
            PreparedPart::ListIndex(index) => {
                let index = required(index, column, environment)?;
                let at =
                    index.first_chunk().and_then(|bytes| usize::try_from(i32::from_be_bytes(*bytes)).ok());
                TestedPart::ListIndex(at.ok_or_else(|| rejected(column, "a list index must be at least 0"))?)
            }
        })
    }
}

fn rejected(column: &ColumnDef, reason: &str) -> PlanError {
    invalid(format!("invalid condition on column {} of type {}: {reason}", Quoted(&column.name), column.ty))
}
