//! Which of this replica's data can be trusted.
//!
//! - A range is *lost* if the replica lacks fsynced data there, because a corrupt SSTable was scrubbed or the data
//!   directory was rolled back, if it has old data from an earlier ownership, or if it was absent when it gained the
//!   range. It may then lack tombstones whose values it still has. It serves no reads, counts only as a witness (invariant L9) and is sent to no peer until it has
//!   been resynchronised (`docs/reference/semantics.md`, "Durability"). It still accepts writes.
//! - A range is *unverified* while the node finds out whether it has old data there. It is not served meanwhile, but
//!   is neither saved nor resynchronised.
//! - A range is *incomplete* if this incarnation has deleted or lost data there. Its counter in a version vector
//!   covers all its earlier writes, which assumes that the local replica has them. That holds again only once the
//!   range has been repaired with every other owner; until then, a write gets a standalone dot.

use super::files::{LostRanges, RangesByTable, RestoreTimes, SaveStatus};
use super::horizon::{CommonRestores, PurgeTime};
use dunlin_types::{TableId, TokenRange, TokenRanges};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Maximum number of separate incomplete ranges per table. Beyond it, the whole table counts as incomplete.
const INCOMPLETE_RANGES_MAX: usize = 1024;
/// Maximum number of separate lost ranges per table. Beyond it, the whole table counts as lost. Regained vnodes never
/// reach it, so they do not affect the ranges that the node has always owned.
pub(super) const LOST_RANGES_MAX: usize = 1 << 16;
/// Maximum number of times in the [`CommonRestores`] of a table. The earliest are forgotten.
pub(super) const COMMON_RESTORES_MAX: usize = 256;

/// The incomplete ranges of each table.
pub type IncompleteRanges = BTreeMap<TableId, Arc<TokenRanges>>;

/// The lost ranges of a table at one moment. A resynchronisation clears them only if its mark is still current.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct LostMark {
    /// The lost ranges.
    pub ranges: TokenRanges,
    number: u64,
}

impl LostMark {
    /// Returns the mark of the same loss for those of its ranges that are in `ranges`.
    #[must_use]
    pub fn part(&self, ranges: &TokenRanges) -> LostMark {
        LostMark { ranges: self.ranges.intersection(ranges), number: self.number }
    }

    /// Returns whether this mark is `earlier`, or what is left of it, so that nothing was lost in between.
    pub fn is_part_of(&self, earlier: &LostMark) -> bool {
        self.number == earlier.number && self.ranges.without(&earlier.ranges).is_empty()
    }
}

/// The data that must not be served.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct UntrustedRanges {
    /// Whether that is all data, including that of tables which the node does not know yet. This holds after a
    /// rollback, until the node has the current schema and has saved each table as lost.
    pub is_everything: bool,
    /// The lost and the unverified ranges.
    pub ranges: RangesByTable,
}

impl UntrustedRanges {
    /// Returns whether all data may be served.
    pub fn is_empty(&self) -> bool {
        !self.is_everything && self.ranges.is_empty()
    }

    /// Returns whether all of `range` may be served.
    pub fn may_serve(&self, table: TableId, range: TokenRange) -> bool {
        !self.is_everything && !self.ranges.get(&table).is_some_and(|ranges| ranges.overlaps(range))
    }
}

/// The reason why ranges count as lost.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LostRangeCause {
    /// They may lack data that this replica has stored.
    MissingData,
    /// The node has gained them with old data, or without streaming.
    Gained,
}

/// The lost ranges of one table.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
struct Loss {
    mark: LostMark,
    /// Those that lack nothing which this replica has stored, because it has only gained them. A restart forgets that.
    gained: TokenRanges,
    /// Those that have been resynchronised. They stay lost until the file no longer lists them.
    resynced: TokenRanges,
    /// Whether the file lists exactly the others.
    status: SaveStatus,
}

impl Loss {
    fn new(mark: LostMark, status: SaveStatus) -> Loss {
        Loss { mark, gained: TokenRanges::default(), resynced: TokenRanges::default(), status }
    }

    fn is_unrecorded(&self) -> bool {
        self.resynced.is_empty() && self.status != SaveStatus::Saved
    }

    fn needs_resync(&self) -> bool {
        self.resynced.is_empty() && self.status == SaveStatus::Saved
    }
}

/// Progress of the recovery from a rollback.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum Rollback {
    /// The schema was rolled back too, so the node may not know all tables.
    SchemaOutdated,
    /// All tables of the current schema are lost. The marker file is still there.
    TablesLost,
}

/// The lost, unverified and incomplete ranges.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct Trust {
    lost: BTreeMap<TableId, Loss>,
    /// Number of the latest mark.
    marks: u64,
    /// Tables from which a scrub is dropping data.
    scrubbing: BTreeSet<TableId>,
    /// Ranges that a cleanup is deleting. The node may have gained them again since it began.
    pub(super) deleting: RangesByTable,
    /// One entry for each time that ranges were gained, because each has a check of its own.
    unverified: Vec<(TableId, TokenRanges)>,
    pub(super) incomplete: IncompleteRanges,
    /// Whether any range has been incomplete, including those of dropped tables.
    pub(super) was_incomplete: bool,
    pub(super) rollback: Option<Rollback>,
    /// Saved with the loss that each restore causes.
    pub(super) restores: RestoreTimes,
    /// Whether the changes of `restores` that came without a loss are saved.
    pub(super) restores_status: SaveStatus,
}

impl Trust {
    pub(super) fn new(LostRanges { ranges: lost, restores }: LostRanges, is_rolled_back: bool) -> Trust {
        let loss = |ranges| Loss::new(LostMark { ranges, number: 0 }, SaveStatus::Saved);
        Trust {
            lost: lost.into_iter().map(|(table, ranges)| (table, loss(ranges))).collect(),
            rollback: is_rolled_back.then_some(Rollback::SchemaOutdated),
            restores,
            ..Trust::default()
        }
    }

    /// Adds lost ranges, and returns all lost ranges of the table.
    pub(super) fn add_lost(
        &mut self,
        table: TableId,
        added: &[TokenRange],
        cause: LostRangeCause,
    ) -> TokenRanges {
        let mut missing = TokenRanges::from(self.lost(table).to_vec()).without(&self.gained(table));
        if cause == LostRangeCause::MissingData {
            missing = union(&missing, added, LOST_RANGES_MAX);
        }
        let ranges = union(self.lost(table), added, LOST_RANGES_MAX);
        let gained = ranges.without(&missing);
        self.marks += 1;
        let mark = LostMark { ranges: ranges.clone(), number: self.marks };
        self.lost.insert(table, Loss { gained, ..Loss::new(mark, SaveStatus::Unsaved) });
        ranges
    }

    /// Adds restores of all owners. One that is dated in the future is forgotten: it would discard later writes.
    pub(super) fn add_common_restores(
        &mut self,
        table: TableId,
        added: &CommonRestores,
        time: Option<PurgeTime>,
    ) {
        let known = self.restores.common.get(&table).cloned().unwrap_or_default();
        let mut all = known.clone();
        for (at, ranges) in added.iter().filter(|(_, ranges)| !ranges.is_empty()) {
            let merged = all.entry(*at).or_default();
            *merged = merged.iter().chain(ranges.iter()).copied().collect();
        }
        all.retain(|at, _| !time.is_some_and(|time| time.is_future(*at)));
        while all.len() > COMMON_RESTORES_MAX {
            all.pop_first();
        }
        if all != known {
            self.restores.common.insert(table, all);
            self.restores_status = SaveStatus::Unsaved;
        }
    }

    pub(super) fn add_incomplete(&mut self, table: TableId, ranges: &[TokenRange]) {
        let incomplete = self.incomplete.entry(table).or_default();
        *incomplete = Arc::new(union(incomplete, ranges, INCOMPLETE_RANGES_MAX));
        self.was_incomplete = true;
    }

    /// Forgets the incomplete ranges of a dropped table, and returns whether it had any. A table with lost ranges keeps
    /// them: it may only lack its definition, and return with the same id.
    pub(super) fn remove_incomplete(&mut self, table: TableId) -> bool {
        !self.lost.contains_key(&table) && self.incomplete.remove(&table).is_some()
    }

    pub(super) fn add_unverified(&mut self, table: TableId, ranges: TokenRanges) {
        self.unverified.push((table, ranges));
    }

    pub(super) fn remove_unverified(&mut self, table: TableId, ranges: &TokenRanges) {
        let found = self.unverified.iter().position(|entry| entry.0 == table && entry.1 == *ranges);
        debug_assert!(found.is_some(), "invariant R3: each gain is verified once");
        if let Some(index) = found {
            self.unverified.remove(index);
        }
    }

    pub(super) fn start_scrub(&mut self, table: TableId) {
        let is_first = self.scrubbing.insert(table);
        debug_assert!(is_first, "invariant R7: scrubs of one table must not overlap");
    }

    /// Invariant R7: a resynchronisation that began before now may have counted on data that the scrub dropped.
    pub(super) fn end_scrub(&mut self, table: TableId) {
        let was_running = self.scrubbing.remove(&table);
        debug_assert!(was_running, "invariant R7: a scrub must be announced before it drops data");
        if let Some(loss) = self.lost.get_mut(&table) {
            self.marks += 1;
            loss.mark.number = self.marks;
        }
    }

    /// Records a resynchronisation, unless more data was lost since its mark was taken. Returns whether it did.
    pub(super) fn resync(&mut self, table: TableId, mark: &LostMark) -> bool {
        let is_current = |loss: &&mut Loss| {
            !mark.ranges.is_empty() && mark.is_part_of(&loss.mark) && !self.scrubbing.contains(&table)
        };
        let Some(loss) = self.lost.get_mut(&table).filter(is_current) else { return false };
        assert!(!loss.is_unrecorded(), "invariant R2: a loss is on disk before it is resynchronised");
        loss.resynced = loss.resynced.iter().chain(mark.ranges.iter()).copied().collect();
        loss.status = SaveStatus::Unsaved;
        true
    }

    /// Returns the lost ranges to write. Resynchronised ones stay in the file until `may_clear` their table.
    pub(super) fn begin_save(&mut self, may_clear: impl Fn(TableId) -> bool) -> LostRanges {
        let mut listed = RangesByTable::new();
        for (table, loss) in &mut self.lost {
            let ranges = if loss.resynced.is_empty() || may_clear(*table) {
                loss.status.begin();
                loss.mark.ranges.without(&loss.resynced)
            } else {
                // An earlier write that left them out may have failed.
                loss.status = SaveStatus::Unsaved;
                loss.mark.ranges.clone()
            };
            listed.extend((!ranges.is_empty()).then_some((*table, ranges)));
        }
        self.restores_status.begin();
        let snapshot = self.restores.snapshot.filter(|_| !listed.is_empty());
        LostRanges { ranges: listed, restores: RestoreTimes { snapshot, ..self.restores.clone() } }
    }

    pub(super) fn end_save(&mut self) {
        self.restores_status.end();
        self.lost.retain(|_, loss| {
            loss.status.end();
            if loss.status == SaveStatus::Saved {
                loss.mark.ranges = loss.mark.ranges.without(&std::mem::take(&mut loss.resynced));
            }
            !loss.mark.ranges.is_empty()
        });
        if self.lost.is_empty() && self.rollback.is_none() {
            self.restores.snapshot = None;
        }
    }

    pub(super) fn is_saved(&self) -> bool {
        self.restores_status == SaveStatus::Saved
            && self.lost.values().all(|loss| loss.status == SaveStatus::Saved)
    }

    /// Returns whether the table has ranges that must not be served, although the file may not list them.
    pub(super) fn has_unrecorded(&self, table: TableId) -> bool {
        self.lost.get(&table).is_some_and(Loss::is_unrecorded)
            || self.unverified.iter().any(|(unverified, _)| *unverified == table)
    }

    /// Returns whether the lost ranges on disk make the marker of a rollback unnecessary.
    pub(super) fn may_remove_marker(&self) -> bool {
        self.rollback == Some(Rollback::TablesLost) && !self.lost.values().any(Loss::is_unrecorded)
    }

    pub(super) fn marks(&self) -> BTreeMap<TableId, LostMark> {
        let due = self.lost.iter().filter(|(_, loss)| loss.needs_resync() && self.rollback.is_none());
        // Invariant R3: a resynchronisation fetches no record that the replica has, even if it is about to be deleted.
        let marks = due.map(|(table, loss)| match self.deleting.get(table) {
            Some(deleting) => (*table, loss.mark.part(&deleting.complement())),
            None => (*table, loss.mark.clone()),
        });
        marks.filter(|(_, mark)| !mark.ranges.is_empty()).collect()
    }

    pub(super) fn lost(&self, table: TableId) -> &[TokenRange] {
        self.lost.get(&table).map_or(&[], |loss| &loss.mark.ranges)
    }

    pub(super) fn gained(&self, table: TableId) -> TokenRanges {
        self.lost.get(&table).map(|loss| loss.gained.intersection(&loss.mark.ranges)).unwrap_or_default()
    }

    pub(super) fn untrusted(&self) -> UntrustedRanges {
        let mut all: RangesByTable =
            self.lost.iter().map(|(table, loss)| (*table, loss.mark.ranges.clone())).collect();
        for (table, unverified) in &self.unverified {
            let ranges = all.entry(*table).or_default();
            *ranges = ranges.iter().chain(unverified.iter()).copied().collect();
        }
        UntrustedRanges { is_everything: self.rollback.is_some(), ranges: all }
    }
}

fn union(ranges: &[TokenRange], added: &[TokenRange], max: usize) -> TokenRanges {
    let all: TokenRanges = ranges.iter().chain(added).copied().collect();
    if all.len() > max { TokenRange::ALL.into() } else { all }
}
