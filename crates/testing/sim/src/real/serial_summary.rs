//! Operation counts and the worst latency of the register, lock and counter workloads.

use crate::oracle::linearizability::history::{CounterAction, RegisterResponse, SerialHistory};
use dunlin_check::oracle::WriteOutcome;
use dunlin_types::time::{Nanos, SECOND};
use std::fmt;

/// Totals of a [`SerialHistory`]. A statement and its retries count as one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct SerialSummary {
    /// Number of conditional statements that were applied.
    pub applied: u64,
    /// Number of conditional statements whose condition failed.
    pub not_applied: u64,
    /// Number of acknowledged counter updates.
    pub increments: u64,
    /// Number of successful reads of registers, locks and counters.
    pub reads: u64,
    /// Number of writes that were rejected, or whose outcome stayed unknown.
    pub failed: u64,
    /// Longest time from a statement's first attempt to its first successful response.
    pub longest: Nanos,
}

impl SerialSummary {
    /// Counts the operations of `history`.
    pub fn of(history: &SerialHistory) -> SerialSummary {
        let mut summary = SerialSummary::default();
        for operation in &history.registers {
            let success = operation.responses.iter().find(|(_, response)| {
                !matches!(response, RegisterResponse::Rejected | RegisterResponse::Unknown)
            });
            let Some((at, response)) = success else {
                summary.failed += 1;
                continue;
            };
            match response {
                RegisterResponse::Applied(_) => summary.applied += 1,
                RegisterResponse::NotApplied(_) => summary.not_applied += 1,
                _ => summary.reads += 1,
            }
            summary.longest = summary.longest.max(at.saturating_sub(operation.invoked));
        }
        for operation in &history.counters {
            let WriteOutcome::Acknowledged(at) = operation.outcome else {
                summary.failed += 1;
                continue;
            };
            match operation.action {
                CounterAction::Read(_) | CounterAction::FinalRead(_) => summary.reads += 1,
                _ => summary.increments += 1,
            }
            summary.longest = summary.longest.max(at.saturating_sub(operation.invoked));
        }
        summary
    }
}

impl fmt::Display for SerialSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let SerialSummary { applied, not_applied, increments, reads, failed, longest } = self;
        write!(
            f,
            "serial: {applied} applied, {not_applied} not applied, {increments} increments, {reads} reads, \
             {failed} failed; longest statement {:.3} s",
            *longest as f64 / SECOND as f64
        )
    }
}
