//! Validation of writes to counter tables, and of their batches.

use crate::error::{PlanResult, invalid};
use crate::name::Quoted;
use crate::statement::{UsingOptions, WriteAction, WriteStatement};
use dunlin_types::mutation::BatchKind;
use dunlin_types::{Durability, TableDef};

/// Checks a write to a counter table.
pub(super) fn check_write(statement: &WriteStatement) -> PlanResult<()> {
    if matches!(statement.action, WriteAction::Insert { .. } | WriteAction::InsertJson { .. }) {
        return Err(invalid("INSERT cannot be used with counters: use UPDATE with c = c + n"));
    }
    if statement.condition.is_some() {
        return Err(invalid("IF cannot be used with counters: use a bigint column, to which IF can add"));
    }
    check_options(&statement.using)
}

/// Checks the options of a write to a counter table, or of a batch of them.
pub(super) fn check_options(using: &UsingOptions) -> PlanResult<()> {
    let (wrong, reason) = if using.ttl_s.is_some() {
        ("TTL", "they do not expire")
    } else if using.timestamp_us.is_some() {
        ("TIMESTAMP", "a write gets its timestamp when it is decided")
    } else if using.durability == Some(Durability::Buffered) {
        ("DURABILITY buffered", "they are always synced")
    } else {
        return Ok(());
    };
    Err(invalid(format!("{wrong} cannot be used with counters: {reason}")))
}

/// Checks that a batch can write to `table`. `has_counters` tells whether its first statement writes counters.
pub(super) fn check_in_batch(table: &TableDef, kind: BatchKind, has_counters: bool) -> PlanResult<()> {
    let problem = match (kind, table.has_counters()) {
        (BatchKind::Logged, true) => "has counters, which need a COUNTER or UNLOGGED batch",
        (BatchKind::Counter, false) => "has no counters, so it cannot be in a COUNTER batch",
        (_, is_counter) if is_counter != has_counters => {
            "needs another batch: counters cannot be mixed with other writes"
        }
        _ => return Ok(()),
    };
    Err(invalid(format!("table {} {problem}", Quoted(&table.name))))
}
