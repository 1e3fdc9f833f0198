//! The ranges that this node has *held*, that is, owned without interruption, and what it stores outside them.
//!
//! Data in a range that the node does not own goes stale: its rows may be deleted elsewhere, and the tombstones
//! purged. Such data is therefore cleaned up, and is not trusted if the node owns the range again before that. The
//! held ranges are saved, so that this also works across restarts.

use super::files::{RangesByTable, SaveStatus};
use dunlin_types::{TableId, TokenRange, TokenRanges};
use std::collections::BTreeMap;
use std::sync::Arc;

/// What a table has outside its held ranges.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum UnownedData {
    Possible,
    /// A cleanup is running, and nothing has been released or written there since it started.
    Cleaning,
    None,
}

impl UnownedData {
    pub(super) fn after_cleanup(self) -> UnownedData {
        if self == UnownedData::Cleaning { UnownedData::None } else { self }
    }
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
struct TableOwnership {
    /// The tables of one keyspace share one `Arc`.
    held: Arc<TokenRanges>,
    status: SaveStatus,
    /// Held ranges in the last write of the file, if the table was in it.
    written: Option<Arc<TokenRanges>>,
    unowned: UnownedData,
}

/// The held ranges of each table.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct Ownership(BTreeMap<TableId, TableOwnership>);

impl Ownership {
    pub(super) fn new(held: RangesByTable) -> Ownership {
        let saved = |(table, held)| {
            let held = Arc::new(held);
            let written = Some(Arc::clone(&held));
            (
                table,
                TableOwnership { held, status: SaveStatus::Saved, written, unowned: UnownedData::Possible },
            )
        };
        Ownership(held.into_iter().map(saved).collect())
    }

    /// Sets the ranges that the node owns now. Returns those that it has gained and that may contain old data.
    pub(super) fn own(
        &mut self,
        table: TableId,
        owned: &Arc<TokenRanges>,
        may_have_data: &dyn Fn(TokenRange) -> bool,
    ) -> TokenRanges {
        // A table without an entry is new, so all its owned ranges are held.
        let entry = self.0.entry(table).or_insert_with(|| TableOwnership {
            held: Arc::clone(owned),
            status: SaveStatus::Unsaved,
            written: None,
            unowned: UnownedData::Possible,
        });
        let before = std::mem::replace(&mut entry.held, Arc::clone(owned));
        let was_empty = entry.unowned == UnownedData::None;
        if before != *owned {
            entry.status = SaveStatus::Unsaved;
        }
        if !before.without(owned).is_empty() {
            entry.unowned = UnownedData::Possible;
        }
        // A node that owns and stores nothing has no old data in any range that it may gain.
        if owned.is_empty() && !may_have_data(TokenRange::ALL) {
            entry.unowned = UnownedData::None;
        }
        owned.without(&before).into_iter().filter(|range| !was_empty && may_have_data(*range)).collect()
    }

    /// Stops counting `ranges` as held.
    pub(super) fn release(&mut self, table: TableId, ranges: &TokenRanges) {
        let Some(entry) = self.0.get_mut(&table) else { return };
        let held = entry.held.without(ranges);
        if held != *entry.held {
            entry.held = Arc::new(held);
            entry.status = SaveStatus::Unsaved;
            entry.unowned = UnownedData::Possible;
        }
    }

    pub(super) fn remove(&mut self, table: TableId) {
        self.0.remove(&table);
    }

    /// Changes what is known about the table's data outside the held ranges.
    pub(super) fn update_unowned(&mut self, table: TableId, update: impl FnOnce(UnownedData) -> UnownedData) {
        if let Some(entry) = self.0.get_mut(&table) {
            entry.unowned = update(entry.unowned);
        }
    }

    /// Returns the held ranges to write. A table keeps its previous entry unless `may_update` it.
    pub(super) fn begin_save(&mut self, may_update: impl Fn(TableId) -> bool) -> RangesByTable {
        for (_, entry) in self.0.iter_mut().filter(|(table, _)| may_update(**table)) {
            entry.status.begin();
            entry.written = Some(Arc::clone(&entry.held));
        }
        let written =
            |(table, entry): (&TableId, &TableOwnership)| Some((*table, entry.written.as_deref()?.clone()));
        self.0.iter().filter_map(written).collect()
    }

    pub(super) fn end_save(&mut self) {
        for entry in self.0.values_mut() {
            entry.status.end();
            debug_assert!(
                entry.status != SaveStatus::Saved || entry.written.as_ref() == Some(&entry.held),
                "invariant R3: held ranges count as saved only if the file has them"
            );
        }
    }

    /// Returns the tables whose held ranges are not on disk.
    pub(super) fn unsaved(&self) -> impl Iterator<Item = TableId> {
        self.0.iter().filter(|(_, entry)| entry.status != SaveStatus::Saved).map(|(table, _)| *table)
    }

    /// Returns whether the table may have data outside its held ranges, and those ranges are on disk. Otherwise a
    /// half deleted range could count as held after a crash.
    pub(super) fn is_cleanup_due(&self, table: TableId) -> bool {
        self.0
            .get(&table)
            .is_some_and(|entry| entry.unowned != UnownedData::None && entry.status == SaveStatus::Saved)
    }

    pub(super) fn held(&self) -> BTreeMap<TableId, Arc<TokenRanges>> {
        self.0.iter().map(|(table, entry)| (*table, Arc::clone(&entry.held))).collect()
    }
}
