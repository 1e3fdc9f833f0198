//! Limits on the siblings of a row.
//!
//! Only a client can merge live siblings, so a write that would add too many is rejected. Dead siblings, which are
//! deleted or expired, have no values to merge. A write supersedes the oldest of them, as if its client had read them.

use super::Versioner;
use crate::quorum::errors::row_too_large;
use dunlin_peers::message::SiblingWrite;
use dunlin_peers::message::rows::RowWrite;
use dunlin_peers::node::large_siblings::SiblingSetSize;
use dunlin_types::error::WriteApplied;
use dunlin_types::limits::{ROW_BYTES_MAX, SIBLINGS_BYTES_MAX, SIBLINGS_MAX};
use dunlin_types::record::row::{RawRow, Row, is_single_cell};
use dunlin_types::record::{Origin, RawValue, SiblingSet};
use dunlin_types::{ClusterError, Context, Dot, ErrorCode, Micros, RecordValue};
use std::cmp::Reverse;

/// Maximum number of dead siblings that survive a write.
const DEAD_SIBLINGS_MAX: usize = 8;
/// Maximum total size of the dead siblings that survive a write, in bytes.
const DEAD_BYTES_MAX: usize = 1 << 20;

impl Versioner<'_> {
    /// Returns the time by which siblings count as expired. Invariant T2: a clock that has stepped forward must not make
    /// a write supersede live values.
    pub(super) fn steady_time(&self) -> Micros {
        self.time.and_then(|time| time.steady()).unwrap_or_default().cutoff()
    }

    /// Returns what remains of `set` after a whole write with `context`, and the [dead writes](Self::excess_dead) that
    /// it must also supersede; `None` if the context covers all.
    pub(super) fn unseen(&self, set: &SiblingSet, context: &Context) -> Option<(SiblingSet, Vec<Dot>)> {
        let has_seen_map = !set.has_cell_map() || context.covers_all(set.seen());
        if has_seen_map && set.values().iter().all(|(dot, _)| context.covers(*dot)) {
            return None;
        }
        let excess = self.excess_dead(set, context);
        let mut unseen = set.clone();
        unseen.supersede(|dot| context.covers(dot) || excess.contains(&dot));
        (unseen.has_cell_map() || !unseen.values().is_empty() || !excess.is_empty())
            .then_some((unseen, excess))
    }

    /// Returns the dead writes beyond the limits, among those with a value that `context` does not cover.
    pub(super) fn excess_dead(&self, set: &SiblingSet, context: &Context) -> Vec<Dot> {
        let mut dead: Vec<_> = set.values().iter().filter(|(dot, _)| !context.covers(*dot)).collect();
        if dead.is_empty() {
            return Vec::new();
        }
        let now = self.steady_time();
        let has_live_cell = |value: &RecordValue, data: &[u8]| {
            is_single_cell(data)
                || value.is_stamp()
                || Row::decode(Origin::Client, value).is_ok_and(|row| row.exists_in(self.table, now))
        };
        dead.retain(|(_, value)| !value.visible(now).is_some_and(|data| has_live_cell(value, data)));
        dead.sort_by_key(|(_, value)| Reverse(value.written));

        let mut kept = SiblingSetSize::default();
        dead.retain(|(_, value)| {
            let is_excess =
                kept.siblings == DEAD_SIBLINGS_MAX || kept.bytes + value.data_bytes() > DEAD_BYTES_MAX;
            if !is_excess {
                kept = kept.with(value);
            }
            is_excess
        });
        dead.into_iter().map(|(dot, _)| *dot).collect()
    }

    /// Fails if a write adds elements to a row that has reached the size limit for that. The sizes are those of the row
    /// before and after it, in bytes.
    pub(super) fn check_row_size(
        &self,
        write: &SiblingWrite,
        row: &RowWrite,
        [before, after]: [usize; 2],
    ) -> Result<(), Box<ClusterError>> {
        if after > ROW_BYTES_MAX {
            let own = RawValue {
                origin: Origin::Client,
                written: Micros(0),
                expires: None,
                data: row.value.as_deref(),
            };
            let limit = RawRow::open(own).ok().and_then(RawRow::size_limit);
            if limit.is_some_and(|limit| before.min(after) >= limit) {
                return Err(row_too_large(self.table, write.consistency));
            }
        }
        Ok(())
    }

    /// Fails if a write leaves too many live siblings `after` it, of which `live` are not its own, and notes whether the
    /// row is now large. A deletion always passes, and so does a write that supersedes them all. `read` covers the row.
    pub(super) fn check_siblings(
        &self,
        write: &SiblingWrite,
        row: &RowWrite,
        (live, after): (SiblingSetSize, SiblingSetSize),
        read: &Context,
    ) -> Result<(), Box<ClusterError>> {
        self.large_siblings.record(write.table, &row.key, after);
        let fits = after.siblings <= SIBLINGS_MAX && after.bytes <= SIBLINGS_BYTES_MAX;
        if fits || row.value.is_none() || live.siblings == 0 {
            return Ok(());
        }

        let message = format!(
            "the key has {} siblings, too many or too large to add another; read the key, merge the siblings, \
             and write the result with the context of that read",
            live.siblings
        );
        // Contexts in responses belong to the last row. That of another row would supersede unread versions.
        let context = write.rows.last().filter(|last| last.key == row.key).map(|_| read.clone());
        let error = ClusterError::new(ErrorCode::TooManySiblings, message);
        Err(Box::new(ClusterError { applied: Some(WriteApplied::No), context, ..error }))
    }
}
