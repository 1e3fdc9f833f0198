//! The ranges that this node has *held*, that is, owned without interruption, and what it stores outside them.
//!
//! Data in a range that the node does not own goes stale: its rows may be deleted elsewhere, and the tombstones
//! purged. Such data is therefore cleaned up, and is not trusted if the node owns the range again before that. The
//! held ranges are saved, so that this also works across restarts.

use super::files::{HeldRanges, SaveStatus};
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
    /// Part of `held` that the file may list. It shrinks at once, and grows only in [`Ownership::begin_save`].
    listed: Arc<TokenRanges>,
    unowned: UnownedData,
}

impl TableOwnership {
    fn new(held: Arc<TokenRanges>, status: SaveStatus) -> TableOwnership {
        TableOwnership { listed: Arc::clone(&held), held, status, unowned: UnownedData::Possible }
    }

    /// Takes note of a change of `held`, and marks the `file` as unsaved if it lists a range that is no longer held.
    fn note_change(&mut self, file: &mut SaveStatus) {
        self.status = SaveStatus::Unsaved;
        let released = self.listed.without(&self.held);
        if !released.is_empty() {
            self.listed = Arc::new(self.listed.without(&released));
            *file = SaveStatus::Unsaved;
        }
    }
}

/// The held ranges of each table.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct Ownership {
    tables: BTreeMap<TableId, TableOwnership>,
    /// Digests of the layouts of the last view.
    pub(super) layouts: Vec<[u8; 32]>,
    /// Whether the file has `layouts`, an entry for every table, and no range that was released.
    pub(super) status: SaveStatus,
}

impl Ownership {
    pub(super) fn new(HeldRanges { ranges, layouts }: HeldRanges) -> Ownership {
        let saved = |(table, held)| (table, TableOwnership::new(Arc::new(held), SaveStatus::Saved));
        Ownership { tables: ranges.into_iter().map(saved).collect(), layouts, status: SaveStatus::Saved }
    }

    pub(super) fn set_layouts(&mut self, layouts: Vec<[u8; 32]>) {
        if layouts != self.layouts {
            (self.layouts, self.status) = (layouts, SaveStatus::Unsaved);
        }
    }

    /// Sets the ranges that the node owns now. Returns those that it has gained and that may contain old data.
    pub(super) fn own(
        &mut self,
        table: TableId,
        owned: &Arc<TokenRanges>,
        may_have_data: &dyn Fn(TokenRange) -> bool,
    ) -> TokenRanges {
        // A table without an entry is new, so all its owned ranges are held.
        let entry = self.tables.entry(table).or_insert_with(|| {
            self.status = SaveStatus::Unsaved;
            TableOwnership::new(Arc::clone(owned), SaveStatus::Unsaved)
        });
        let before = std::mem::replace(&mut entry.held, Arc::clone(owned));
        let was_empty = entry.unowned == UnownedData::None;
        if before != *owned {
            entry.note_change(&mut self.status);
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
        let Some(entry) = self.tables.get_mut(&table) else { return };
        let held = entry.held.without(ranges);
        if held != *entry.held {
            entry.held = Arc::new(held);
            entry.note_change(&mut self.status);
            entry.unowned = UnownedData::Possible;
        }
    }

    pub(super) fn remove(&mut self, table: TableId) {
        self.tables.remove(&table);
    }

    /// Changes what is known about the table's data outside the held ranges.
    pub(super) fn update_unowned(&mut self, table: TableId, update: impl FnOnce(UnownedData) -> UnownedData) {
        if let Some(entry) = self.tables.get_mut(&table) {
            entry.unowned = update(entry.unowned);
        }
    }

    /// Returns the held ranges to write. Those that a table has gained are left out unless `may_update` it.
    pub(super) fn begin_save(&mut self, may_update: impl Fn(TableId) -> bool) -> HeldRanges {
        self.status.begin();
        for (_, entry) in self.tables.iter_mut().filter(|(table, _)| may_update(**table)) {
            entry.status.begin();
            entry.listed = Arc::clone(&entry.held);
        }
        let ranges = self.tables.iter().map(|(table, entry)| (*table, (*entry.listed).clone())).collect();
        HeldRanges { ranges, layouts: self.layouts.clone() }
    }

    pub(super) fn end_save(&mut self) {
        self.status.end();
        for entry in self.tables.values_mut() {
            entry.status.end();
            debug_assert!(
                entry.status != SaveStatus::Saved || entry.listed == entry.held,
                "invariant R3: held ranges count as saved only if the file has them"
            );
        }
    }

    /// Returns the tables whose held ranges are not on disk.
    pub(super) fn unsaved(&self) -> impl Iterator<Item = TableId> {
        self.tables.iter().filter(|(_, entry)| entry.status != SaveStatus::Saved).map(|(table, _)| *table)
    }

    /// Returns whether the table may have data outside its held ranges, and those ranges are on disk. Otherwise a
    /// half deleted range could count as held after a crash.
    pub(super) fn is_cleanup_due(&self, table: TableId) -> bool {
        self.tables
            .get(&table)
            .is_some_and(|entry| entry.unowned != UnownedData::None && entry.status == SaveStatus::Saved)
    }

    pub(super) fn held(&self) -> BTreeMap<TableId, Arc<TokenRanges>> {
        self.tables.iter().map(|(table, entry)| (*table, Arc::clone(&entry.held))).collect()
    }
}
