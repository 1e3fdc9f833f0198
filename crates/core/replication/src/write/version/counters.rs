//! Versions of writes to the counters of a `siblings` table (`design/decisions/available-counters.md`).
//!
//! Increments take a dot of the replica's usual actor, and deletions a detached one. A write with both has two dots.

use super::Versioner;
use super::author::{Author, PriorRow};
use crate::quorum::errors::{counter_overflow, not_applied};
use dunlin_peers::message::SiblingWrite;
use dunlin_peers::message::rows::{PerRow, RowWrite};
use dunlin_types::codec::DecodeError;
use dunlin_types::record::row::Row;
use dunlin_types::record::{IncrementError, Origin, SiblingSet};
use dunlin_types::{ClusterError, Dot, DotInterval, ErrorCode, Hlc, Record, RecordValue};
use std::sync::atomic::Ordering;

impl Versioner<'_> {
    /// Like [`Versioner::add_sibling`], for a table of counters. Every row covers the dot that is returned.
    ///
    /// # Errors
    ///
    /// Fails with INVALID if a counter would overflow, and with UNAVAILABLE if `author` may not increment.
    pub(super) fn change_counters(
        &self,
        write: &SiblingWrite,
        priors: PerRow<PriorRow<'_>>,
        author: Author<'_>,
        written: Hlc,
    ) -> Result<(Record, Dot), Box<ClusterError>> {
        let changes = write.rows.iter().map(CounterChanges::of).collect::<Result<PerRow<_>, _>>();
        let changes = changes.map_err(|error| corrupt(write, &error))?;
        let has_increments = changes.iter().any(CounterChanges::increments);
        // Invariant V18: a total that lacks an earlier increment of its run would replace it on the other replicas.
        if has_increments && !matches!(author, Author::Replica { range, .. } if range.is_complete()) {
            let message = "an increment needs a replica that has all its own earlier writes, and those that respond \
                           are still receiving the key's range or have lost a part of it: retry later, or run \
                           `nodetool repair`";
            return Err(not_applied(ErrorCode::Unavailable, message, write.consistency));
        }

        let mut sets: PerRow<SiblingSet> = priors.into_iter().map(|prior| prior.set.into_owned()).collect();
        let dot = if has_increments {
            if changes.iter().any(CounterChanges::deletes) {
                self.delete_in_rows(write, &changes, &mut sets, written)?;
            }
            self.increment_in_rows(write, &changes, &mut sets, written)?
        } else {
            self.delete_in_rows(write, &changes, &mut sets, written)?
        };
        for set in &mut sets {
            self.close_incarnations(set, author);
        }
        Ok((write.join(sets), dot))
    }

    fn delete_in_rows(
        &self,
        write: &SiblingWrite,
        changes: &[CounterChanges],
        sets: &mut [SiblingSet],
        written: Hlc,
    ) -> Result<Dot, Box<ClusterError>> {
        // Invariant V19: this replica may purge its offsets while another still needs them. A version vector entry
        // would then remove them there.
        let keys = write.rows.iter().map(|row| &row.key);
        let (dot, intervals) = self.detached_dots.next(self.actor.non_replica_actor(), keys);

        for ((changes, set), interval) in changes.iter().zip(sets).zip(intervals) {
            if changes.deletes() {
                let is_deleted =
                    |column| changes.0.as_ref().is_none_or(|row| row.find(column, &[]).is_some());
                set.delete_counters(self.table, (dot, written), is_deleted)
                    .map_err(|error| corrupt(write, &error))?;
            }
            set.cover(interval);
        }
        Ok(dot)
    }

    fn increment_in_rows(
        &self,
        write: &SiblingWrite,
        changes: &[CounterChanges],
        sets: &mut [SiblingSet],
        written: Hlc,
    ) -> Result<Dot, Box<ClusterError>> {
        // Invariant V1: the counter is taken under the token's mutex.
        let dot = Dot { actor: self.actor, counter: self.dots.fetch_add(1, Ordering::Relaxed) + 1 };

        for (changes, set) in changes.iter().zip(sets) {
            if let Some(row) = changes.0.as_ref().filter(|_| changes.increments()) {
                set.increment(self.table, (dot, written), row).map_err(|error| match error {
                    IncrementError::Overflow(column) => {
                        counter_overflow(self.table, column, write.consistency)
                    }
                    IncrementError::Malformed(error) => corrupt(write, &error),
                })?;
            }
            set.cover(DotInterval { first: 1, ..dot.into() });
        }
        Ok(dot)
    }
}

/// The increments and deletions of one row; `None` deletes all its counters.
struct CounterChanges(Option<Row>);

impl CounterChanges {
    fn of(write: &RowWrite) -> Result<CounterChanges, DecodeError> {
        let value = RecordValue { written: Hlc::default(), expires: None, data: write.value.clone() };
        value.data.is_some().then(|| Row::decode(Origin::Client, &value)).transpose().map(CounterChanges)
    }

    fn increments(&self) -> bool {
        self.0.iter().flat_map(Row::cells).any(|cell| cell.value.data.is_some())
    }

    fn deletes(&self) -> bool {
        self.0.as_ref().is_none_or(|row| row.cells().iter().any(|cell| cell.path.is_empty()))
    }
}

fn corrupt(write: &SiblingWrite, error: &DecodeError) -> Box<ClusterError> {
    let message = format!("corrupt record: cannot decode the counters that the write changes: {error}");
    not_applied(ErrorCode::WriteFailure, message, write.consistency)
}
