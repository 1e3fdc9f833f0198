//! Statement text for operations on registers, and interpretation of the replies.
//!
//! Row 0 of a partition is the static column `s`, and row `n` is the column `v` of the row with `c = 'cn'`. A table
//! without a clustering column has only row 1.

use crate::oracle::linearizability::history::{
    RegisterCondition, RegisterOperation, RegisterResponse, RegisterRow,
};
use crate::table_options::{REGISTERS_TABLE, SimConditions};
use crate::workload::KEYSPACE;
use crate::workload::rows::SimRow;
use crate::workload::statement::write_outcome;
use dunlin_check::oracle::WriteOutcome;
use dunlin_cql::{Body, CqlReply, ReplyCell};
use dunlin_types::schema::SortOrder;
use std::collections::BTreeSet;

const STATIC_ROW: u8 = 0;
/// Writes with which an operation begins if it deletes the range of all rows.
pub(super) const RANGE_DELETION: [RegisterRow; 3] = [(1, None), (2, None), (3, None)];

/// Returns the numbers of the rows of a partition.
pub(super) fn rows_of(table: SimConditions) -> &'static [u8] {
    if table.is_clustered { &[STATIC_ROW, 1, 2, 3] } else { &[1] }
}

/// Returns the text of an operation. One without writes reads the whole partition.
pub(super) fn text(table: SimConditions, operation: &RegisterOperation, using: &str) -> String {
    let partition = format!("{KEYSPACE}.{REGISTERS_TABLE} WHERE k = 'p{}'", operation.partition);
    match &operation.writes[..] {
        [] => format!("SELECT * FROM {partition} {using};"),
        [write] => write_text(table, operation, *write, &format!(" {using}")),
        writes => {
            let rest = writes.strip_prefix(&RANGE_DELETION);
            let range = rest.map(|_| format!("DELETE FROM {partition} AND c >= 'c1';"));
            let rows = rest.unwrap_or(writes).iter().map(|write| write_text(table, operation, *write, ""));
            format!("BEGIN BATCH {using} {} APPLY BATCH;", rows.chain(range).collect::<Vec<_>>().join(" "))
        }
    }
}

fn write_text(
    table: SimConditions,
    operation: &RegisterOperation,
    (number, value): RegisterRow,
    using: &str,
) -> String {
    let (name, key) = (format!("{KEYSPACE}.{REGISTERS_TABLE}"), format!("p{}", operation.partition));
    let row = match number {
        STATIC_ROW => SimRow::Static(key),
        _ if table.is_clustered => SimRow::Clustered(key, format!("c{number}"), SortOrder::Ascending),
        _ => SimRow::Unclustered(key),
    };
    let (column, relations) = (row.value_column(), row.relations());
    let (condition, inserts) = match operation.conditions.iter().find(|(tested, _)| *tested == number) {
        None => (String::new(), true),
        Some((STATIC_ROW, RegisterCondition::Absent)) => (" IF s = null".to_owned(), false),
        Some((STATIC_ROW, RegisterCondition::Exists)) => (" IF s != null".to_owned(), false),
        Some((_, RegisterCondition::Absent)) => (" IF NOT EXISTS".to_owned(), true),
        Some((_, RegisterCondition::Exists)) => (" IF EXISTS".to_owned(), false),
        Some((_, RegisterCondition::Equals(value))) => (format!(" IF {column} = 'w{value}'"), false),
    };
    match value.map(|value| format!("'w{value}'")) {
        Some(value) if inserts => {
            format!("INSERT INTO {name} {}{condition}{using};", row.insertion(column, &value))
        }
        Some(value) => format!("UPDATE {name}{using} SET {column} = {value} WHERE {relations}{condition};"),
        None if row.is_static() => format!("DELETE s FROM {name}{using} WHERE {relations}{condition};"),
        None => format!("DELETE FROM {name}{using} WHERE {relations}{condition};"),
    }
}

/// Interprets the reply to an operation; `None` if it is invalid.
pub(super) fn response(
    table: SimConditions,
    operation: &RegisterOperation,
    reply: &CqlReply,
) -> Option<RegisterResponse> {
    let tested: Vec<u8> = operation.conditions.iter().map(|(row, _)| *row).collect();
    Some(match (&reply.body, write_outcome(reply, 0)) {
        (Body::Rows { columns, rows, .. }, _) if operation.writes.is_empty() => {
            RegisterResponse::Read(shown(columns, rows, rows_of(table))?)
        }
        (Body::Rows { columns, rows, .. }, WriteOutcome::NotApplied) => {
            RegisterResponse::NotApplied(shown(columns, rows, &tested)?)
        }
        (Body::Rows { .. }, WriteOutcome::Acknowledged(_)) => {
            RegisterResponse::Applied(reply.field("writetime").map(str::parse).transpose().ok()?)
        }
        (Body::Ok(_), _) if tested.is_empty() => RegisterResponse::Applied(None),
        (Body::Ok(_) | Body::Rows { .. }, _) => return None,
        (_, WriteOutcome::NotApplied) => RegisterResponse::Rejected,
        _ => RegisterResponse::Unknown,
    })
}

/// Returns the state of the `covered` rows in a result, with an entry for each sibling; `None` if a cell is
/// malformed.
fn shown(columns: &[String], rows: &[Vec<ReplyCell>], covered: &[u8]) -> Option<Vec<RegisterRow>> {
    let mut values = BTreeSet::new();
    for row in rows {
        let cell = |name: &str| row.get(columns.iter().position(|column| column == name)?)?.to_text();
        let number = match cell("c") {
            Some(text) => text.strip_prefix('c')?.parse().ok()?,
            None => *covered.iter().max()?,
        };
        for (number, text) in [(STATIC_ROW, cell("s")), (number, cell("v"))] {
            let Some(text) = text else { continue };
            values.insert((number, Some(text.strip_prefix('w')?.parse().ok()?)));
        }
    }
    let absent = covered.iter().filter(|row| values.iter().all(|(present, _)| present != *row));
    Some(absent.map(|row| (*row, None)).chain(values.iter().copied()).collect())
}
