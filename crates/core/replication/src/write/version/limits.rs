//! Limits on the siblings of a row.
//!
//! Only a client can merge live siblings, so a write that would add too many is rejected. Dead siblings, which are
//! deleted or expired, have no values to merge. A write supersedes the oldest of them, as if its client had read them.

use super::Versioner;
use crate::message::SiblingWrite;
use crate::message::rows::RowWrite;
use crate::quorum::errors::row_too_large;
use crate::write::large_siblings::SiblingSetSize;
use dunlin_types::error::WriteApplied;
use dunlin_types::limits::{ROW_BYTES_MAX, SIBLINGS_BYTES_MAX, SIBLINGS_MAX};
use dunlin_types::record::row::{RawRow, sibling_rows};
use dunlin_types::record::{RawValue, SiblingSet};
use dunlin_types::{ClusterError, Context, Dot, ErrorCode, RecordValue};
use std::cmp::Reverse;

/// Maximum number of dead siblings that survive a write.
const DEAD_SIBLINGS_MAX: usize = 8;
/// Maximum total size of the dead siblings that survive a write, in bytes.
const DEAD_BYTES_MAX: usize = 1 << 20;

/// The siblings of a row that the context of a write does not cover.
#[derive(Default)]
pub(super) struct UnreadSiblings {
    /// Those that a read shows.
    pub live: SiblingSetSize,
    /// The live ones, and the dead ones that stay.
    pub all: SiblingSetSize,
    /// The dead ones beyond the limits, which the write must supersede.
    pub excess_dead: Vec<Dot>,
}

impl Versioner<'_> {
    /// Divides the siblings that `context` does not cover into live and dead ones.
    pub(super) fn survivors(&self, set: &SiblingSet, context: &Context) -> UnreadSiblings {
        let mut survivors = UnreadSiblings::default();
        if set.values().iter().all(|(dot, _)| context.covers(*dot)) {
            return survivors;
        }

        // Invariant T2: a clock that has stepped forward must not make a write supersede live values.
        let now = self.time.and_then(|time| time.steady()).unwrap_or_default().cutoff();
        let mut siblings: Vec<_> = set.values().iter().zip(sibling_rows(set, now)).collect();
        siblings.retain(|((dot, _), _)| !context.covers(*dot));
        siblings.sort_by_key(|((_, value), _)| Reverse(value.written));

        let mut dead = SiblingSetSize::default();
        for ((dot, value), row) in siblings {
            if row.exists_in(self.table, now) {
                survivors.live = survivors.live.with(value);
            } else {
                if dead.siblings == DEAD_SIBLINGS_MAX || dead.bytes + value.data_bytes() > DEAD_BYTES_MAX {
                    survivors.excess_dead.push(*dot);
                    continue;
                }
                dead = dead.with(value);
            }
            survivors.all = survivors.all.with(value);
        }
        survivors
    }

    /// Fails if the new version of a row adds elements to one that has reached the size limit for that.
    pub(super) fn check_row_size(
        &self,
        write: &SiblingWrite,
        row: &RowWrite,
        (dot, value): (Dot, &RecordValue),
        set: &SiblingSet,
    ) -> Result<(), Box<ClusterError>> {
        let size = value.data_bytes();
        if size > ROW_BYTES_MAX {
            let own = RawValue { data: row.value.as_deref(), ..RawValue::new(dot.actor.host.into(), value) };
            let limit = RawRow::open(own).ok().and_then(RawRow::size_limit);
            if limit.is_some_and(|limit| set.data_bytes().min(size) >= limit) {
                return Err(row_too_large(self.table, write.consistency));
            }
        }
        Ok(())
    }

    /// Fails if there is no room for `value` beside the `live` siblings of `set` that survive it, and notes whether the
    /// row is now large. A deletion always passes, and so does a write that supersedes them all.
    pub(super) fn check_siblings(
        &self,
        write: &SiblingWrite,
        row: &RowWrite,
        value: &RecordValue,
        live: SiblingSetSize,
        set: &SiblingSet,
    ) -> Result<(), Box<ClusterError>> {
        let is_deletion = value.data.is_none();
        let after = if is_deletion { live } else { live.with(value) };
        self.large_siblings.record(write.table, &row.key, after);
        let fits = after.siblings <= SIBLINGS_MAX && after.bytes <= SIBLINGS_BYTES_MAX;
        if fits || is_deletion || live.siblings == 0 {
            return Ok(());
        }

        let message = format!(
            "the key has {} siblings, too many or too large to add another; read the key, merge the siblings, \
             and write the result with the context of that read",
            live.siblings
        );
        // Contexts in responses belong to the last row. That of another row would supersede unread versions.
        let context = write.rows.last().filter(|last| last.key == row.key).map(|_| set.seen().clone());
        let error = ClusterError::new(ErrorCode::TooManySiblings, message);
        Err(Box::new(ClusterError { applied: Some(WriteApplied::No), context, ..error }))
    }
}
