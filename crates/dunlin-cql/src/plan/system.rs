//! Planning of `SELECT` on tables of the `system` keyspace.

use super::in_memory::check_system_options;
use super::using::limit;
use crate::error::{PlanResult, hint, invalid};
use crate::literal::Literal;
use crate::name::Quoted;
use crate::operation::SystemSelect;
use crate::statement::{Bindable, Comparison, Predicate, Relation, SelectStatement};
use crate::system::SystemTable;
use crate::term::{Selector, Term};

pub(super) fn select(statement: &SelectStatement) -> PlanResult<SystemSelect> {
    let name = &statement.table.table;
    let table = SystemTable::from_name(name).ok_or_else(|| {
        let names = SystemTable::ALL.into_iter().map(SystemTable::name);
        invalid(format!("table {} does not exist in keyspace system{}", Quoted(name), hint(name, names)))
    })?;
    check_system_options(statement)?;
    if statement.distinct || !statement.order.is_empty() || statement.per_partition_limit.is_some() {
        return Err(invalid("DISTINCT, ORDER BY and PER PARTITION LIMIT are not supported on system tables"));
    }
    let columns = match &statement.items[..] {
        _ if statement.json => return Err(invalid("SELECT JSON is not supported on system tables")),
        [] => Some((0..table.columns().len()).collect()),
        [Selector { term: Term::CountRows, alias: None }] => None,
        items => Some(items.iter().map(|item| item_column(table, item)).collect::<PlanResult<_>>()?),
    };
    let filter = match &statement.relations[..] {
        [] => None,
        [Relation::Column(column, Predicate::Compare(Comparison::Equal, value))] => {
            Some((column_index(table, column)?, vec![text(value)?]))
        }
        [Relation::Column(column, Predicate::In(Bindable::Given(values)))] => {
            Some((column_index(table, column)?, values.iter().map(text).collect::<PlanResult<_>>()?))
        }
        _ => return Err(invalid("this system table supports only one WHERE condition: = or IN on a column")),
    };
    Ok(SystemSelect { table, columns, filter, limit: limit(statement.limit.as_ref(), "LIMIT", &[])? })
}

fn item_column(table: SystemTable, item: &Selector) -> PlanResult<usize> {
    match (&item.term, &item.alias) {
        (Term::Column(name), None) => column_index(table, name),
        (Term::CountRows, None) => Err(invalid("COUNT(*) cannot be combined with other select items")),
        _ => Err(invalid("only columns and COUNT(*) can be selected from system tables")),
    }
}

fn column_index(table: SystemTable, name: &str) -> PlanResult<usize> {
    table.columns().iter().position(|column| *column == name).ok_or_else(|| {
        invalid(format!(
            "system.{} has no column {}; its columns are {}",
            table.name(),
            Quoted(name),
            table.columns().join(", ")
        ))
    })
}

fn text(value: &Term) -> PlanResult<String> {
    match value {
        Term::Literal(Literal::Text(text)) => Ok(text.clone()),
        Term::Literal(other) => Ok(other.to_string()),
        _ => Err(invalid("columns of system tables can be compared only with constants")),
    }
}
