//! The effect of a write on the siblings of one row: what it supersedes, and which cells it inherits.

use crate::message::SiblingWrite;
use crate::message::rows::RowWrite;
use crate::quorum::errors::row_too_large;
use crate::write::large_siblings::{LargeSiblingSets, SiblingSetSize};
use dunlin_types::error::WriteApplied;
use dunlin_types::limits::{ROW_BYTES_MAX, SIBLINGS_BYTES_MAX, SIBLINGS_MAX};
use dunlin_types::record::fold::fold_new_sibling;
use dunlin_types::record::row::{RawRow, Row, sibling_rows};
use dunlin_types::record::{RawValue, SiblingSet};
use dunlin_types::{ClusterError, Context, Dot, ErrorCode, Hlc, Micros, RecordValue, TableDef};

/// State of a row on other replicas, as read before a write.
pub(crate) enum PriorState {
    /// The other replicas were not queried, or do not have the row.
    Nothing,
    /// The other replicas were not queried, on the assumption that this one has seen the write's context.
    Deferred,
    /// Versions and write times of the siblings on the other replicas, without their values. A write without
    /// a causal context supersedes these versions.
    Versions(SiblingSet),
    /// Full rows of the other replicas, from which the write inherits the cells that it does not set.
    Rows(SiblingSet),
}

impl PriorState {
    /// Returns the size of the values that were read, in bytes.
    pub fn size(&self) -> usize {
        let (PriorState::Versions(set) | PriorState::Rows(set)) = self else { return 0 };
        set.values().iter().flat_map(|(_, value)| &value.data).map(|data| data.len()).sum()
    }

    /// Merges the rows that were read into the local siblings. Returns the latest write time on any replica.
    pub fn merge_into(&self, set: &mut SiblingSet) -> Hlc {
        match self {
            PriorState::Nothing | PriorState::Deferred => {}
            PriorState::Versions(versions) => return set.written_max().max(versions.written_max()),
            PriorState::Rows(rows) => set.merge(rows),
        }
        set.written_max()
    }
}

/// A new version of a row.
pub(crate) struct RowUpdate {
    /// Versions that it replaces.
    pub supersedes: Context,
    dot: Dot,
    value: RecordValue,
}

impl RowUpdate {
    /// Returns the version that `write` adds to `set`. `written` must be later than every sibling: write times
    /// distinguish a row's own cells from inherited ones, and order deletions after the cells they remove.
    /// Elements that were dead before `folded` are not inherited.
    pub fn new(
        table: &TableDef,
        write: &RowWrite,
        set: &SiblingSet,
        dot: Dot,
        written: Hlc,
        folded: Option<Micros>,
    ) -> RowUpdate {
        let supersedes = write.context.as_ref().unwrap_or(set.seen()).clone();
        let value = RecordValue { written, expires: write.expires, data: write.value.clone() };
        if value.data.is_none() || write.replaces_row(set, table) {
            return RowUpdate { supersedes, dot, value };
        }
        let value = Row::decode(dot.actor.host, &value).map_or(value, |mut row| {
            let (earlier, is_read) = inherited_cells(table, set, &supersedes, written);
            let is_multi_cell = |id| table.column_by_id(id).is_some_and(|column| column.is_multi_cell);
            row.inherit(earlier, dot.actor.host, is_read, is_multi_cell);
            if let Some(before) = folded {
                fold_new_sibling(&mut row, set, before);
            }
            row.to_value(written, dot.actor.host)
        });
        RowUpdate { supersedes, dot, value }
    }

    /// Returns the size of the siblings in `set` that survive the update of `row`, and reports the row's new
    /// size to `large`. Fails with TOO_MANY_SIBLINGS if it would exceed the limit on count or total size,
    /// and with TOO_LARGE if it adds elements to a row that is too large.
    pub fn check_limits(
        &self,
        table: &TableDef,
        write: &SiblingWrite,
        row: &RowWrite,
        set: &SiblingSet,
        large: &LargeSiblingSets,
    ) -> Result<SiblingSetSize, Box<ClusterError>> {
        let size = |value: &RecordValue| value.data.as_ref().map_or(0, |data| data.len());
        if size(&self.value) > ROW_BYTES_MAX {
            let own = RawValue {
                data: row.value.as_deref(),
                ..RawValue::new(self.dot.actor.host.into(), &self.value)
            };
            let stored: usize = set.values().iter().map(|(_, value)| size(value)).sum();
            let limit = RawRow::open(own).ok().and_then(RawRow::size_limit);
            if limit.is_some_and(|limit| stored.min(size(&self.value)) >= limit) {
                return Err(row_too_large(table, write.consistency));
            }
        }
        let surviving = set.values().iter().filter(|(dot, _)| !self.supersedes.covers(*dot));
        let (siblings, bytes) = surviving.fold((0, 0), |(n, sum), (_, left)| (n + 1, sum + size(left)));
        let all = SiblingSetSize { siblings: siblings + 1, bytes: bytes + size(&self.value) };
        large.record(write.table, &row.key, all);
        // Only surviving siblings count, so a write that supersedes them all is always accepted and can
        // resolve a key that has reached the limits.
        if siblings >= SIBLINGS_MAX || (siblings > 0 && all.bytes > SIBLINGS_BYTES_MAX) {
            let mut error = too_many_siblings(set);
            // Contexts in responses belong to the last row. That of another row would supersede unread versions.
            error.context = write.rows.last().filter(|last| last.key == row.key).map(|_| set.seen().clone());
            return Err(error);
        }
        Ok(SiblingSetSize { siblings, bytes })
    }

    /// Adds the version to the local siblings of the replica that is its actor; see [`SiblingSet::write`].
    pub fn apply(self, set: &mut SiblingSet) {
        set.write(&self.supersedes, self.dot.actor, self.dot.counter, self.value);
    }

    /// Returns the version without its siblings; see [`SiblingSet::detached`].
    pub fn detached(self) -> SiblingSet {
        SiblingSet::detached(&self.supersedes, self.dot, self.value)
    }
}

/// Returns the cells that complete a partial write: those of the siblings covered by `seen`, or of all current
/// siblings if the covered ones have since been replaced. The flag is set in the first case.
fn inherited_cells(table: &TableDef, set: &SiblingSet, seen: &Context, now: Hlc) -> (Row, bool) {
    let has_seen_sibling = set.values().iter().any(|(dot, _)| seen.covers(*dot));
    let siblings = set.values().iter().zip(sibling_rows(set, now));
    let sources = siblings.filter(|((dot, _), _)| !has_seen_sibling || seen.covers(*dot));
    let mut before = Row::combine(sources.map(|(_, row)| row), now);
    // A column that this node does not know is kept: it was added more recently.
    before.retain(|cell| !table.columns.is_dropped(cell.column));
    (before, has_seen_sibling)
}

fn too_many_siblings(set: &SiblingSet) -> Box<ClusterError> {
    let message = format!(
        "the key has {} siblings, too many or too large to add another; read the key, merge the siblings, \
         and write the result with the returned context",
        set.values().len()
    );
    let mut error = ClusterError::new(ErrorCode::TooManySiblings, message);
    error.applied = Some(WriteApplied::No);
    Box::new(error)
}
