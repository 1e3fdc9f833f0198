//! Converts register operations to CQL, and replies to the responses of a history.

use crate::oracle::linearizability::history::{
    RegisterCondition, RegisterOperation, RegisterResponse, RegisterRow,
};
use anyhow::Context;
use dunlin_check::real::CheckRun;
use dunlin_client::StatementReply;
use dunlin_types::time::SECOND;
use std::str::FromStr;

/// Number of rows in the partition of a register.
pub(super) const ROWS: u8 = 2;

/// Creates the tables of the registers, locks and counters in the keyspace of `check`.
///
/// # Errors
///
/// Fails if a table cannot be created.
pub async fn create_serial_tables(check: &CheckRun) -> anyhow::Result<()> {
    let keyspace = check.keyspace();
    let conflicts = check.options.mode.name();
    let columns = "(k int, c int, v bigint, PRIMARY KEY (k, c))";
    for statement in [
        format!("CREATE TABLE {keyspace}.registers {columns} WITH conflicts = '{conflicts}'"),
        format!("CREATE TABLE {keyspace}.counters (k int PRIMARY KEY, n counter)"),
    ] {
        check.nodes.at_most_once.execute(&statement).await.with_context(|| statement.clone())?;
    }
    Ok(())
}

/// Returns the statement, or the batch, of an operation that has one condition for each write.
pub(super) fn conditional(keyspace: &str, operation: &RegisterOperation, options: &str) -> String {
    let table = format!("{keyspace}.registers");
    let k = operation.partition;
    let is_batch = operation.writes.len() > 1;
    let using = match operation.ttl {
        _ if is_batch => String::new(),
        Some(ttl) => format!(" USING TTL {} AND {options}", ttl / SECOND),
        None => format!(" USING {options}"),
    };
    let statements =
        operation.conditions.iter().zip(&operation.writes).map(|((c, condition), (_, value))| {
            let rest = match condition {
                RegisterCondition::Equals(expected) => format!("WHERE k = {k} AND c = {c} IF v = {expected}"),
                _ => format!("WHERE k = {k} AND c = {c} IF EXISTS"),
            };
            match value {
                Some(v) if *condition == RegisterCondition::Absent => {
                    format!("INSERT INTO {table} (k, c, v) VALUES ({k}, {c}, {v}) IF NOT EXISTS{using}")
                }
                Some(v) => format!("UPDATE {table}{using} SET v = {v} {rest}"),
                None => format!("DELETE FROM {table}{using} {rest}"),
            }
        });
    let statements = statements.collect::<Vec<_>>().join("; ");
    if is_batch { format!("BEGIN BATCH USING {options} {statements}; APPLY BATCH") } else { statements }
}

/// Interprets the reply to [`conditional`].
pub(super) fn conditional_response(
    operation: &RegisterOperation,
    reply: &StatementReply,
) -> RegisterResponse {
    if cell(reply, 0, "[applied]") == Some(true) {
        return RegisterResponse::Applied(reply.field("writetime").and_then(|time| time.parse().ok()));
    }
    RegisterResponse::NotApplied(match operation.conditions[..] {
        [(row, _)] => vec![(row, cell(reply, 0, "v"))],
        _ => all_rows(reply),
    })
}

/// Returns the rows of a reply that covers a whole partition, and then the absent ones.
pub(super) fn all_rows(reply: &StatementReply) -> Vec<RegisterRow> {
    let row = |index| Some((cell(reply, index, "c")?, cell(reply, index, "v")));
    let present: Vec<RegisterRow> = (0..reply.rows.len()).filter_map(row).collect();
    let absent = (0..ROWS).filter(|c| present.iter().all(|(row, _)| row != c));
    present.iter().copied().chain(absent.map(|c| (c, None))).collect()
}

/// Returns a value of the reply; `None` if it is null or missing.
pub(super) fn cell<T: FromStr>(reply: &StatementReply, row: usize, column: &str) -> Option<T> {
    reply.rows.get(row)?.get(reply.column(column)?)?.as_deref()?.parse().ok()
}
