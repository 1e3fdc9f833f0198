//! The files in which the state of the ranges is saved (`design/formats.md`). Every function blocks on disk I/O.

use super::horizon::CommonRestores;
use dunlin_storage::fs::Fs;
use dunlin_storage::snapshot::{RESTORED, restore_times};
use dunlin_storage::state_file::StateFile;
use dunlin_types::{HostId, Micros, TableId, Token, TokenRange, TokenRanges};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io;

const HORIZONS: StateFile<RepairRecords> = StateFile::json("system/repaired", 1).with_digest();
const LOST: StateFile<LostRanges> = StateFile::json("system/lost", 1).with_digest();
const HELD: StateFile<HeldRanges> = StateFile::json("system/held", 1).with_digest();

/// Paths of the files. A start must treat the node as rolled back if one of them does not match its digest.
pub const RANGE_FILES: [&str; 3] = [HORIZONS.path(), LOST.path(), HELD.path()];
/// Path of the file with the purge horizons.
pub const HORIZONS_FILE: &str = HORIZONS.path();

/// Token ranges, by table.
pub type RangesByTable = BTreeMap<TableId, TokenRanges>;

/// The ranges that must be resynchronised, and the times of the restores, as they are saved.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default, Serialize, Deserialize)]
pub struct LostRanges {
    /// The lost ranges of each table.
    pub ranges: RangesByTable,
    /// The times of the restores.
    pub restores: RestoreTimes,
}

/// Times at which this node's data was put back to an older state.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default, Serialize, Deserialize)]
pub struct RestoreTimes {
    /// Time of the last restore of a snapshot or loss of the purge horizons; zero if there was none.
    pub node: Micros,
    /// For each table whose files were replaced, the time of the start that found them.
    pub tables: BTreeMap<TableId, Micros>,
    /// For each table, the restores of all owners of a range.
    pub common: BTreeMap<TableId, CommonRestores>,
    /// Time at which the restored snapshot was taken, until its data has been resynchronised.
    pub snapshot: Option<Micros>,
    /// For each table in that snapshot, the time before which it may lack tombstones.
    pub snapshot_horizons: BTreeMap<TableId, Micros>,
}

/// The ranges that the node has owned without interruption, as they are saved.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default, Serialize, Deserialize)]
pub struct HeldRanges {
    /// The ranges of each table.
    pub ranges: RangesByTable,
    /// Digests of the active layouts at the time up to which the ranges were owned.
    pub layouts: Vec<[u8; 32]>,
}

/// Repair records of all tracked vnodes, by table.
pub type RepairRecords = BTreeMap<TableId, Vec<VnodeRepairRecord>>;

/// Repair times and purge horizon of a vnode, or of a run of vnodes, as they are saved.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct VnodeRepairRecord {
    /// Token range of the vnode.
    pub range: TokenRange,
    /// Number of vnodes that follow it without a gap, and have the same width and the same values.
    #[serde(default, skip_serializing_if = "is_default")]
    pub more: u16,
    /// Repair time with each peer. Saved only at a clean shutdown.
    pub with: Vec<(HostId, Micros)>,
    /// Purge horizon: tombstones written before it may have been purged.
    pub horizon: Micros,
    /// Highest horizon that a reset has lowered; normally zero.
    #[serde(default, skip_serializing_if = "is_default")]
    pub before_reset: Micros,
}

impl VnodeRepairRecord {
    /// Merges the records of single vnodes into runs.
    pub(super) fn merge(records: impl Iterator<Item = VnodeRepairRecord>) -> Vec<VnodeRepairRecord> {
        let mut runs: Vec<VnodeRepairRecord> = Vec::new();
        let mut expected = None;
        for record in records {
            let next = record.following();
            match runs.last_mut() {
                Some(run) if run.more < u16::MAX && expected.as_ref() == Some(&record) => run.more += 1,
                _ => runs.push(record),
            }
            expected = next;
        }
        runs
    }

    /// Returns a record for each vnode of the run.
    pub(super) fn split(self) -> impl Iterator<Item = VnodeRepairRecord> {
        let count = usize::from(self.more) + 1;
        let first = VnodeRepairRecord { more: 0, ..self };
        std::iter::successors(Some(first), VnodeRepairRecord::following).take(count)
    }

    /// Returns the same record for the next vnode, unless the ring ends.
    fn following(&self) -> Option<VnodeRepairRecord> {
        let first = self.range.last.0.checked_add(1)?;
        let last = first.checked_add(self.range.last.0.checked_sub(self.range.first.0)?)?;
        let range = TokenRange { first: Token(first), last: Token(last) };
        Some(VnodeRepairRecord { range, ..self.clone() })
    }
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// One of the files. They may be written in any order, but only one at a time.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum RangeFile {
    /// `system/repaired`: the purge horizons.
    Horizons,
    /// `system/lost`: the ranges that must be resynchronised.
    Lost,
    /// `system/held`: the ranges that the node has owned without interruption.
    Held,
    /// `restored`: the marker of a rollback. Saving it means removing it.
    Restored,
}

impl RangeFile {
    /// All files, each after those that it may have to wait for, so that one pass saves everything.
    pub const ALL: [RangeFile; 4] =
        [RangeFile::Horizons, RangeFile::Lost, RangeFile::Held, RangeFile::Restored];
}

/// New content of the [`RangeFile`] with the same name.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum FileContent {
    /// The purge horizons.
    Horizons(RepairRecords),
    /// The ranges that must be resynchronised.
    Lost(LostRanges),
    /// The ranges that the node has owned without interruption.
    Held(HeldRanges),
    /// No marker.
    Restored,
}

impl FileContent {
    /// Replaces the file atomically and durably.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be written. It then has either its old or its new content.
    pub fn write(&self, fs: &dyn Fs) -> io::Result<()> {
        match self {
            FileContent::Horizons(records) => HORIZONS.save(fs, records),
            FileContent::Lost(ranges) => LOST.save(fs, ranges),
            FileContent::Held(ranges) => HELD.save(fs, ranges),
            FileContent::Restored => match fs.remove(RESTORED) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
                _ => fs.sync_dir(""),
            },
        }
    }
}

/// How the previous run of the node ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LastRun {
    /// It shut down cleanly and had lost no data.
    Clean,
    /// It crashed or lost data, or there was none.
    Unclean,
    /// The data directory has since been rolled back, and has the `restored` marker.
    RolledBack,
}

/// Content of the files at a start.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct StoredRanges {
    /// Purge horizons, and the repair times that are still valid.
    pub horizons: RepairRecords,
    /// Ranges that must be resynchronised.
    pub lost: LostRanges,
    /// Ranges that the node has owned without interruption.
    pub held: HeldRanges,
    /// Whether the data directory was rolled back.
    pub is_rolled_back: bool,
}

impl StoredRanges {
    /// Reads the files. A missing or corrupt one counts as empty: unless it was never written, it does not match its
    /// digest, so the node is rolled back ([`RANGE_FILES`]).
    ///
    /// # Errors
    ///
    /// Fails if a file cannot be read.
    pub fn load(fs: &dyn Fs, last_run: LastRun) -> io::Result<StoredRanges> {
        let mut lost = load_or_default(fs, &LOST)?;
        if last_run == LastRun::RolledBack {
            let (taken, restored) = restore_times(fs)?;
            if lost.restores.snapshot != taken {
                lost.restores.snapshot_horizons.clear();
            }
            lost.restores.snapshot = taken;
            lost.restores.node = restored.unwrap_or(lost.restores.node);
        }
        Ok(StoredRanges {
            lost,
            horizons: load_horizons(fs, last_run)?,
            held: load_or_default(fs, &HELD)?,
            is_rolled_back: last_run == LastRun::RolledBack,
        })
    }
}

fn load_or_default<T: Default>(fs: &dyn Fs, file: &StateFile<T>) -> io::Result<T> {
    match file.load(fs) {
        Err(error) if error.kind() == io::ErrorKind::InvalidData => Ok(T::default()),
        loaded => loaded.map(Option::unwrap_or_default),
    }
}

fn load_horizons(fs: &dyn Fs, last_run: LastRun) -> io::Result<RepairRecords> {
    let with_times = load_or_default(fs, &HORIZONS)?;
    let mut without_times = with_times.clone();
    without_times.values_mut().flatten().for_each(|record| record.with.clear());
    // Invariant R8: a late tombstone lowers repair times in memory only. They are therefore used only after a clean
    // shutdown, and only if they can be erased from the file, so that no later start uses them again.
    let are_times_valid = last_run == LastRun::Clean && HORIZONS.save(fs, &without_times).is_ok();
    Ok(if are_times_valid { with_times } else { without_times })
}

/// Whether a change is on disk. A write that failed stays `Saving`, because it may or may not have taken effect.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(super) enum SaveStatus {
    #[default]
    Saved,
    Unsaved,
    Saving,
}

impl SaveStatus {
    /// Records that a write with the current value has begun.
    pub(super) fn begin(&mut self) {
        if *self == SaveStatus::Unsaved {
            *self = SaveStatus::Saving;
        }
    }

    /// Records that the last write has succeeded. A change during that write stays unsaved.
    pub(super) fn end(&mut self) {
        if *self == SaveStatus::Saving {
            *self = SaveStatus::Saved;
        }
    }
}
