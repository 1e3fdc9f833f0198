//! Lost ranges: token ranges in which this node lost fsynced data because a corrupt SSTable was scrubbed, a
//! corrupt commit log was truncated, or the data directory was restored from a snapshot.
//!
//! The local replica of these ranges must not serve client reads or count toward a quorum until it has been
//! repaired against every other replica (`docs/semantics.md`, "Durability"). Writes and repair continue. The
//! ranges are stored in `system/lost`, and each change is durable before the call returns. Changes block on disk
//! I/O; queries never wait for them.
//!
//! A range is *unverified* while the node finds out whether it must be recorded as lost. It counts as lost
//! meanwhile, but is neither stored nor resynchronised.

use super::atomic::{AtomicBool, Ordering};
use super::{Mutex, RwLock};
use crate::replica::store::StoreError;
use dunlin_storage::fs::Fs;
use dunlin_storage::system_file;
use dunlin_types::{TableId, Token, TokenRange, TokenRanges};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

const FILE: &str = "system/lost";
const HEAD: &str = "dunlin lost 1\n";
/// Maximum number of separate lost ranges per table. Beyond it, the whole table counts as lost.
pub(crate) const RANGES_MAX: usize = 1024;

/// Token ranges in which this node lost data, by table.
type LostByTable = BTreeMap<TableId, TokenRanges>;

/// On-disk form of the lost ranges: the first and last token of each range, by table.
type Pairs = BTreeMap<TableId, Vec<(Token, Token)>>;

/// Snapshot of the token ranges in which a table lost data on this node, with a counter that reveals whether
/// ranges were added since.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LostMark {
    /// Token ranges with lost data at the time of the snapshot.
    pub ranges: TokenRanges,
    additions: u64,
}

/// Token ranges with lost data, and a count of the additions per table. One lock guards both, so that a
/// [`LostMark`] is taken and checked atomically.
struct LostState {
    ranges: LostByTable,
    unverified: LostByTable,
    /// Number of times since startup that ranges of each table were marked as having lost data.
    additions: BTreeMap<TableId, u64>,
    /// Tables whose ranges must stay lost, because data is still being dropped from them.
    kept: BTreeSet<TableId>,
}

impl LostState {
    fn has_ranges(&self) -> bool {
        !self.ranges.is_empty() || !self.unverified.is_empty()
    }

    fn additions_to(&self, table: TableId) -> u64 {
        self.additions.get(&table).copied().unwrap_or_default()
    }
}

/// Persistent set of the token ranges in which this node lost data that it must refetch from other replicas.
pub struct LostRanges {
    fs: Arc<dyn Fs>,
    /// Never held during disk I/O, because requests take it.
    state: RwLock<LostState>,
    /// Held while the file is changed. Lock order: before `state`.
    changing: Mutex<()>,
    /// Whether any range is lost or unverified.
    any: AtomicBool,
    /// Whether all data counts as lost and must be refetched, including that of tables not yet in this node's
    /// schema.
    everything: AtomicBool,
}

impl LostRanges {
    /// Loads the lost ranges from `system/lost`. A missing file means that none are lost.
    ///
    /// # Errors
    ///
    /// Fails if the file is unreadable or corrupt.
    pub fn open(fs: Arc<dyn Fs>) -> io::Result<LostRanges> {
        let pairs = match system_file::read(&*fs, FILE, HEAD)? {
            Some(bytes) => serde_json::from_slice(&bytes)
                .map_err(|e| io::Error::new(io::ErrorKind::InvalidData, format!("{FILE} is corrupt: {e}")))?,
            None => Pairs::new(),
        };
        let range = |(first, last)| TokenRange { first, last };
        let lost: LostByTable = pairs
            .into_iter()
            .map(|(table, ranges)| (table, ranges.into_iter().map(range).collect()))
            .collect();
        let any = AtomicBool::new(!lost.is_empty());
        Ok(LostRanges {
            fs,
            state: RwLock::new(LostState {
                ranges: lost,
                unverified: BTreeMap::new(),
                additions: BTreeMap::new(),
                kept: BTreeSet::new(),
            }),
            changing: Mutex::new(()),
            any,
            everything: AtomicBool::new(false),
        })
    }

    /// Durably records that this node lost data in these token ranges of a table.
    ///
    /// # Errors
    ///
    /// Fails if `system/lost` cannot be written.
    pub fn add(&self, table: TableId, ranges: &[TokenRange]) -> io::Result<()> {
        if ranges.is_empty() {
            return Ok(());
        }
        self.change(&[table], |lost, _| {
            let mine = lost.entry(table).or_default();
            *mine = mine.iter().chain(ranges).copied().collect();
            if mine.len() > RANGES_MAX {
                *mine = TokenRange::ALL.into();
            }
            true
        })
    }

    /// Runs `work`, which drops data from lost ranges of a table. No resynchronisation that began before its end
    /// clears them, because it may have counted on that data. Calls for one table must not overlap.
    pub fn keep_during<T>(&self, table: TableId, work: impl FnOnce() -> T) -> T {
        self.state.write().kept.insert(table);
        let result = work();
        let mut state = self.state.write();
        state.kept.remove(&table);
        *state.additions.entry(table).or_default() += 1;
        result
    }

    /// Replaces the unverified ranges, which count as lost until they are replaced again or the node restarts.
    pub fn set_unverified(&self, unverified: BTreeMap<TableId, TokenRanges>) {
        let mut state = self.state.write();
        state.unverified = unverified;
        self.any.store(state.has_ranges(), Ordering::Release);
    }

    /// Sets whether the data of every table counts as lost, including tables that this node does not know
    /// yet. The flag is not persisted: a node restored from a snapshot sets it at startup, and clears it once
    /// it has the current schema and has marked each table as lost.
    pub fn set_all_lost(&self, is_lost: bool) {
        self.everything.store(is_lost, Ordering::Release);
    }

    /// Returns whether every table counts as lost; see [`LostRanges::set_all_lost`].
    pub fn is_everything(&self) -> bool {
        self.everything.load(Ordering::Acquire)
    }

    /// Durably marks the given tables as entirely lost, in one write.
    ///
    /// # Errors
    ///
    /// Fails if `system/lost` cannot be written.
    pub fn add_tables(&self, tables: impl IntoIterator<Item = TableId>) -> io::Result<()> {
        let tables: Vec<TableId> = tables.into_iter().collect();
        self.change(&tables, |lost, _| {
            lost.extend(tables.iter().map(|table| (*table, TokenRange::ALL.into())));
            true
        })
    }

    /// Returns whether no ranges are lost.
    pub fn is_empty(&self) -> bool {
        // In this order: the tables are marked as lost before the flag for everything is cleared.
        !self.is_everything() && !self.any.load(Ordering::Acquire)
    }

    /// Returns a snapshot of each table's lost ranges, to pass to [`LostRanges::remove`] once their data has
    /// been refetched from other replicas.
    pub fn marks(&self) -> BTreeMap<TableId, LostMark> {
        let state = self.state.read();
        let mark = |(table, ranges): (&TableId, &TokenRanges)| {
            (*table, LostMark { ranges: ranges.clone(), additions: state.additions_to(*table) })
        };
        state.ranges.iter().map(mark).collect()
    }

    /// Clears a table's lost ranges after those in `mark` were refetched from other replicas or the table was
    /// dropped. Does nothing if any range, even the same one, was marked lost after `mark` was taken; see also
    /// [`LostRanges::keep_during`].
    ///
    /// # Errors
    ///
    /// Fails if `system/lost` cannot be written.
    pub fn remove(&self, table: TableId, mark: &LostMark) -> io::Result<()> {
        self.change(&[], |lost, state| {
            !state.kept.contains(&table)
                && state.additions_to(table) == mark.additions
                && lost.remove(&table).is_some()
        })
    }

    /// Applies `change` to a copy of the ranges and, if it returns `true`, stores that copy. `added` lists the
    /// tables to which it adds ranges.
    fn change(
        &self,
        added: &[TableId],
        change: impl FnOnce(&mut LostByTable, &LostState) -> bool,
    ) -> io::Result<()> {
        let _changing = self.changing.lock();
        let mut changed = self.state.read().ranges.clone();
        if !change(&mut changed, &self.state.read()) {
            return Ok(());
        }
        let pair = |range: &TokenRange| (range.first, range.last);
        let pairs: Pairs =
            changed.iter().map(|(table, ranges)| (*table, ranges.iter().map(pair).collect())).collect();
        let bytes = serde_json::to_vec(&pairs).expect("token ranges always serialise to JSON");
        // Persist first, so that a failed write leaves the ranges in memory unchanged.
        let written = system_file::write(&*self.fs, FILE, HEAD, &bytes);
        // The ranges and their counters change together, so that no mark has the new counter and the old ranges.
        let mut state = self.state.write();
        added.iter().for_each(|table| *state.additions.entry(*table).or_default() += 1);
        if written.is_ok() {
            state.ranges = changed;
            self.any.store(state.has_ranges(), Ordering::Release);
        }
        written
    }

    /// Returns the lost and unverified ranges of every table.
    pub fn all(&self) -> BTreeMap<TableId, TokenRanges> {
        let state = self.state.read();
        let mut all = state.ranges.clone();
        for (table, unverified) in &state.unverified {
            let ranges = all.entry(*table).or_default();
            *ranges = ranges.iter().chain(unverified.iter()).copied().collect();
        }
        all
    }

    /// Checks that this node has no lost data in `range` that it must still refetch from other replicas.
    ///
    /// # Errors
    ///
    /// Returns [`StoreError::Corrupt`] if any part of the range has lost data.
    pub fn check(&self, table: TableId, range: TokenRange) -> Result<(), StoreError> {
        if self.is_empty() {
            return Ok(());
        }
        let state = self.state.read();
        let overlaps = |lost: &LostByTable| lost.get(&table).is_some_and(|ranges| ranges.overlaps(range));
        match self.is_everything() || overlaps(&state.ranges) || overlaps(&state.unverified) {
            true => Err(StoreError::Corrupt(
                "this replica lost data and has not been resynchronised from the other replicas yet".into(),
            )),
            false => Ok(()),
        }
    }
}
