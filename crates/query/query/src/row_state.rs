//! The state of a row besides its values: a digest for `IF CONTEXT`, and whether a sibling is a deletion.
//!
//! A causal context cannot tell whether a row has changed. It stays the same when a cell expires, it changes when
//! tombstones are purged or incarnations are closed, and `last_write_wins` rows have none. The digest therefore covers
//! only what a read shows, which neither repair nor compaction changes.

use dunlin_planner::value::document::members_column;
use dunlin_types::codec::DecodeError;
use dunlin_types::record::row::{Row, RowCell, counter};
use dunlin_types::record::{RemainingCells, SiblingSet};
use dunlin_types::{Dot, Micros, Record, TableDef};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Hash of the live versions of a row. The default is that of a row which is absent, deleted or expired.
///
/// Clients keep it in context tokens, so the way in which it is computed must not change.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct RowDigest(pub u64);

impl RowDigest {
    fn add(&mut self, bytes: &[u8]) {
        self.0 = xxh3_64_with_seed(bytes, self.0);
    }

    fn add_dot(&mut self, Dot { actor, counter }: Dot) {
        self.add(&actor.host.0);
        self.add([actor.generation.0, counter].map(u64::to_le_bytes).as_flattened());
    }

    /// Adds a cell without its data.
    fn add_cell(&mut self, RowCell { column, path, value, .. }: &RowCell) {
        let numbers = [u64::from(*column), value.written.0, value.expires.unwrap_or_default().0];
        self.add(numbers.map(u64::to_le_bytes).as_flattened());
        self.add(path);
    }
}

/// The state of a row at one time.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct RowState {
    pub digest: RowDigest,
    /// Whether the row has a deletion that no write has superseded. Never set in a `last_write_wins` table.
    pub has_deletion: bool,
}

impl RowState {
    /// Returns the state of the row in `record`. Fails if it is malformed.
    pub fn of_record(table: &TableDef, record: &Record, now: Micros) -> Result<RowState, DecodeError> {
        if let Record::Siblings(set) = record {
            return Ok(RowState::of_siblings(table, set, &set.cells(now)?, now));
        }

        let row = record.combined_row(now)?;
        let mut state = RowState::default();
        if row.exists_in(table, now) {
            for cell in live_cells(table, &row, now) {
                state.digest.add_cell(cell);
                // Clients can write different values with one timestamp.
                state.digest.add(cell.value.data.as_deref().unwrap_or_default());
            }
        }
        Ok(state)
    }

    /// Returns the state of `set`, given its [cells](SiblingSet::cells).
    pub fn of_siblings(table: &TableDef, set: &SiblingSet, cells: &RemainingCells, now: Micros) -> RowState {
        let mut digest = RowDigest::default();
        let mut deleted = None;
        let mut oldest = None::<Micros>;

        for ((dot, value), (_, row)) in set.values().iter().zip(&cells.whole) {
            // An expired sibling keeps a payload even when it is trimmed.
            if value.data.is_none() {
                deleted = deleted.max(Some(value.written));
            } else if row.exists_in(table, now) {
                digest.add_dot(*dot);
                let mut written = Micros(0);
                for cell in live_cells(table, row, now) {
                    digest.add_cell(cell);
                    written = written.max(cell.value.written);
                }
                oldest = Some(oldest.map_or(written, |oldest| oldest.min(written)));
            }
        }

        // A write is later than the cells that it replaces, so their times tell them apart.
        for (_, cell) in cells.mapped.iter().filter(|(_, cell)| is_live(table, cell, now)) {
            digest.add_cell(cell);
            oldest = Some(oldest.map_or(cell.value.written, |oldest| oldest.min(cell.value.written)));
        }
        // A deletion can lower a counter by an offset alone.
        if oldest.is_some() && table.has_counters() {
            let offsets = cells
                .mapped
                .iter()
                .map(|(_, cell)| cell)
                .filter(|cell| counter::is_offset(&cell.path) && !table.columns.is_dropped(cell.column));
            offsets.for_each(|cell| digest.add_cell(cell));
        }

        let Some((deleted, oldest)) = deleted.zip(oldest) else {
            return RowState { digest, has_deletion: deleted.is_some() };
        };

        // Replicas purge at different times. After the grace period, a write may find no tombstone to supersede, and
        // then meet it on another replica. The two were not concurrent.
        let is_concurrent = oldest.0.saturating_sub(deleted.0) <= u64::from(table.gc_grace_s) * 1_000_000;
        // The members of a document that survive its deletion are in no conflict with it.
        let has_deletion = is_concurrent && members_column(table).is_none();
        if has_deletion {
            digest.add(b"deleted");
        }
        RowState { digest, has_deletion }
    }
}

fn live_cells<'a>(table: &TableDef, row: &'a Row, now: Micros) -> impl Iterator<Item = &'a RowCell> {
    row.cells().iter().filter(move |cell| is_live(table, cell, now))
}

/// Returns whether a cell is live, and not of a dropped column, which compaction may remove at any time.
fn is_live(table: &TableDef, cell: &RowCell, now: Micros) -> bool {
    cell.value.visible(now).is_some() && !table.columns.is_dropped(cell.column)
}
