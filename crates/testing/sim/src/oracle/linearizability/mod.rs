//! Checks a [`SerialHistory`] of conditional statements, locks and counters.
//!
//! This module has the sequential specifications. The search for a linearization is that of `porcupine-rs`, a port
//! of Porcupine (Wing, Gong 1993; Lowe 2017). It is apart from `dunlin-check` so that no product binary depends on
//! `porcupine-rs`.

mod counters;
pub mod history;
mod register_model;
mod registers;
mod search;

use self::history::SerialHistory;
use dunlin_check::oracle::{CheckAssumptions, KeyId, Violation};
use std::collections::BTreeMap;

/// Returns the first violation of each partition and counter.
///
/// The result is deterministic: the search is limited by a number of steps, and exceeding it is a violation.
pub fn check_serial(history: &SerialHistory, assumptions: CheckAssumptions) -> Vec<Violation> {
    let mut violations = check_each(
        "partition",
        history.registers.iter().map(|operation| (operation.partition, operation)),
        |operations| registers::check(operations, assumptions.clocks_apart),
    );
    violations.extend(check_each(
        "counter",
        history.counters.iter().map(|operation| (operation.counter, *operation)),
        |operations| counters::check(operations, assumptions),
    ));
    violations
}

/// Groups operations by key, and checks each group.
fn check_each<T>(
    kind: &str,
    operations: impl Iterator<Item = (KeyId, T)>,
    check: impl Fn(&[T]) -> Result<(), Violation>,
) -> Vec<Violation> {
    let mut groups: BTreeMap<KeyId, Vec<T>> = BTreeMap::new();
    for (key, operation) in operations {
        groups.entry(key).or_default().push(operation);
    }
    let violation_of = |(key, group): (KeyId, Vec<T>)| {
        let Violation { rule, message } = check(&group).err()?;
        Some(Violation { rule, message: format!("{kind} {key}: {message}") })
    };
    groups.into_iter().filter_map(violation_of).collect()
}
