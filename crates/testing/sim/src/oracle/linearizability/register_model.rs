//! Sequential specification of a partition: rows with conditions, TTLs and write times.
//!
//! A value may expire within an interval. The model lets it expire only when an operation requires that, which
//! keeps it deterministic.
//!
//! An `INSERT` also writes a row marker with its TTL, which an `UPDATE` does not renew. If the time goes back between
//! the two, the updated value expires first, and the row exists without a value until the marker expires.

use super::history::{RegisterCondition, RegisterOperation, RegisterResponse, RegisterRow};
use super::search::SequentialOperation;
use dunlin_check::oracle::Rule;
use dunlin_types::time::{Nanos, SECOND};
use std::collections::BTreeMap;
use std::fmt;

/// State of a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct RegisterModel {
    rows: BTreeMap<u8, ModelValue>,
    /// The row markers that may outlive their row's value, with their latest time of expiry.
    markers: BTreeMap<u8, Nanos>,
    /// The last write time that a response showed.
    written: u64,
    /// The latest invocation so far.
    invoked: Nanos,
    /// The time that the expiries so far imply.
    expired: Nanos,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct ModelValue {
    value: u64,
    /// Earliest and latest time of expiry.
    expires: Option<(Nanos, Nanos)>,
    /// Whether it was written together with the row marker.
    is_inserted: bool,
}

/// An operation that took effect or may have.
#[derive(Clone, Copy)]
pub(super) struct RegisterStep<'a> {
    pub operation: &'a RegisterOperation,
    /// The first response that is not an error, with its time.
    pub result: Option<&'a (Nanos, RegisterResponse)>,
    pub clocks_apart: Nanos,
    /// A rule to leave out, in order to find which one a history violates.
    pub ignored: Option<Rule>,
}

impl fmt::Debug for RegisterStep<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.operation.fmt(f)
    }
}

impl RegisterModel {
    fn value(&self, row: u8) -> Option<u64> {
        self.rows.get(&row).map(|stored| stored.value)
    }

    fn exists(&self, row: u8) -> bool {
        self.rows.contains_key(&row) || self.markers.contains_key(&row)
    }

    fn satisfies(&self, conditions: &[(u8, RegisterCondition)]) -> bool {
        conditions.iter().all(|&(row, condition)| match condition {
            RegisterCondition::Absent => !self.exists(row),
            RegisterCondition::Exists => self.exists(row),
            RegisterCondition::Equals(value) => self.value(row) == Some(value),
        })
    }

    /// Lets the value of a row expire, if it has a TTL.
    fn expire(&mut self, row: u8) {
        if let Some((earliest, _)) = self.rows.get(&row).and_then(|stored| stored.expires) {
            self.expired = self.expired.max(earliest);
            self.rows.remove(&row);
        }
    }
}

impl RegisterStep<'_> {
    /// Returns the rows that the result shows.
    pub fn shown(&self) -> &[RegisterRow] {
        match self.result {
            Some((_, RegisterResponse::NotApplied(rows) | RegisterResponse::Read(rows))) => rows,
            _ => &[],
        }
    }

    pub fn condition_failed(&self) -> bool {
        matches!(self.result, Some((_, RegisterResponse::NotApplied(_))))
    }

    fn checks(&self, rule: Rule) -> bool {
        self.ignored != Some(rule)
    }

    fn completed(&self) -> Nanos {
        self.result.map_or(Nanos::MAX, |(at, _)| *at)
    }

    fn expiry(&self) -> Option<(Nanos, Nanos)> {
        let ttl = self.operation.ttl?;
        // Expiry times are whole seconds.
        let error = if self.checks(Rule::LEASE_DURATION) {
            self.clocks_apart.saturating_add(SECOND)
        } else {
            Nanos::MAX
        };
        let [earliest, latest] = [self.operation.invoked, self.completed()].map(|at| at.saturating_add(ttl));
        Some((earliest.saturating_sub(error), latest.saturating_add(error)))
    }

    /// Removes the rows that must have expired, by the time or for this operation to get its result.
    fn expire_rows(&self, state: &mut RegisterModel) {
        let RegisterOperation { invoked, conditions, .. } = self.operation;
        state.rows.retain(|_, stored| stored.expires.is_none_or(|(_, latest)| *invoked <= latest));
        state.markers.retain(|_, latest| *invoked <= *latest);
        for (row, _) in self.shown().iter().filter(|(_, value)| value.is_none()) {
            state.expire(*row);
        }
        for &(row, condition) in conditions {
            let must_be_absent = if self.condition_failed() {
                state.satisfies(conditions)
            } else {
                condition == RegisterCondition::Absent
            };
            if must_be_absent {
                state.expire(row);
                // A failed `IF v = ?` says nothing about the marker.
                if condition == RegisterCondition::Exists || !self.condition_failed() {
                    state.markers.remove(&row);
                }
            }
        }
    }

    /// Writes the value of a row, or deletes the row.
    fn write(&self, state: &mut RegisterModel, (row, value): RegisterRow) {
        let RegisterOperation { invoked, conditions, ttl, .. } = self.operation;
        let replaced = state.rows.remove(&row);
        let Some(value) = value else {
            state.markers.remove(&row);
            return;
        };
        let is_inserted = conditions.contains(&(row, RegisterCondition::Absent));
        state.rows.insert(row, ModelValue { value, expires: self.expiry(), is_inserted });
        let marker = replaced.filter(|old| old.is_inserted && !is_inserted).and_then(|old| old.expires);
        // Both expiry times are rounded alike, so the second that `latest` has for rounding does not count.
        let expires = ttl.map_or(Nanos::MAX, |ttl| invoked.saturating_add(ttl).saturating_add(SECOND));
        state.markers.extend(marker.filter(|(_, latest)| expires < *latest).map(|(_, latest)| (row, latest)));
    }
}

impl SequentialOperation for RegisterStep<'_> {
    type State = RegisterModel;

    fn interval(&self) -> (Nanos, Option<Nanos>) {
        (self.operation.invoked, self.result.map(|(at, _)| *at))
    }

    fn apply(&self, before: &RegisterModel) -> Option<RegisterModel> {
        let (operation, mut state) = (self.operation, before.clone());
        self.expire_rows(&mut state);
        let is_late = self.result.is_none() && operation.abandoned.is_some_and(|at| at < before.invoked);
        if (is_late && self.checks(Rule::APPLIED_LATE))
            || self.completed() < state.expired
            || state.satisfies(&operation.conditions) == self.condition_failed()
            || self.shown().iter().any(|(row, value)| state.value(*row) != *value)
        {
            return None;
        }
        if !self.checks(Rule::LEASE_REVIVED) {
            state.rows.clone_from(&before.rows);
        }
        if let Some(&(_, RegisterResponse::Applied(Some(written)))) = self.result {
            if written <= state.written && self.checks(Rule::FENCING_TOKEN_ORDER) {
                return None;
            }
            state.written = written;
        }
        for &write in operation.writes.iter().filter(|_| !self.condition_failed()) {
            self.write(&mut state, write);
        }
        state.invoked = state.invoked.max(operation.invoked);
        Some(state)
    }
}
