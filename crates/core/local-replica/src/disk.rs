//! Disk space monitoring, and rejection of writes when the disk is nearly full.
//!
//! Client writes may fill the disk up to a threshold. The space above it is for deletions and replica repair, and
//! for the flushes and compactions that free space again. What the memtables hold counts as on the disk already.
//! Because other programs may use the same disk, a reserve file also holds some space, which is released when
//! no other space is left.

use dunlin_peers::disk_space::{is_full, is_nearly_full, margin_bytes};
use dunlin_peers::readiness::Readiness;
use dunlin_peers::store::{ClientWrite, StoreError};
use dunlin_storage::fs::{Fs, OpenMode, Space};
use dunlin_storage::{Engine, EngineError};
use dunlin_types::NotReadyReason;
use parking_lot::Mutex;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};

/// Message for the threshold at which client writes are rejected.
const FULL: &str = "nearly full: client writes other than deletions are rejected";
/// Name of the placeholder file that holds disk space in reserve and is deleted when the disk fills up.
const RESERVE: &str = "reserve";
/// The file that reserves emergency disk space takes at most `1 / RESERVE_SHARE` of the disk.
const RESERVE_SHARE: u64 = 100;
/// Number of refreshes between two flushes while the disk is full: about ten seconds on an idle node.
const REFRESHES_PER_FLUSH: u32 = 50;

/// Disk space monitor of a node, shared by all writers.
pub struct Disk {
    pub(super) fs: Arc<dyn Fs>,
    /// Readiness state, updated when this replica cannot accept writes.
    pub(super) readiness: Arc<Readiness>,
    reserve_bytes_max: u64,
    reserve: Mutex<Reserve>,
    /// Whether disk usage is above the threshold for client writes.
    full: AtomicBool,
    /// Position of the commit log from which client writes are rejected, because that threshold may have been reached
    /// since the last refresh. Zero while the disk is full.
    full_at: AtomicU64,
    /// Number of refreshes that have found the disk full.
    full_refreshes: AtomicU32,
    /// Result of the last query of the file system. Never locked during disk I/O.
    pub(super) space: Mutex<Option<Space>>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Reserve {
    Absent,
    Allocated,
    /// The file that reserves emergency disk space could not be created, and creation is not retried.
    Failed,
}

impl Disk {
    /// Creates the disk monitor at node startup, deleting the file that reserves emergency space if the disk
    /// has no other free space. That file takes at most `reserve_bytes_max` and at most 1 % of the disk.
    pub fn open(fs: Arc<dyn Fs>, readiness: Arc<Readiness>, reserve_bytes_max: u64) -> Disk {
        let held = fs.open(RESERVE, OpenMode::Read).is_ok();
        let reserve = Mutex::new(if held { Reserve::Allocated } else { Reserve::Absent });
        let space = fs.space().ok();
        let disk = Disk {
            fs,
            readiness,
            reserve_bytes_max,
            reserve,
            full: AtomicBool::new(false),
            full_at: AtomicU64::new(u64::MAX),
            full_refreshes: AtomicU32::new(0),
            space: Mutex::new(space),
        };
        if let Some(space) = space {
            disk.release_reserve(&mut disk.reserve.lock(), space, false);
        }
        disk
    }

    /// Checks that a client write can be accepted, given the commit log state and disk usage.
    pub(super) fn check_write(&self, engine: &Engine, write: ClientWrite) -> Result<(), StoreError> {
        if let Some(reason) = engine.failure() {
            return Err(reason.into());
        }
        if write == ClientWrite::Value && engine.written().0 >= self.full_at.load(Ordering::Relaxed) {
            Err(StoreError::DiskFull(format!("it is {FULL}")))
        } else {
            Ok(())
        }
    }

    /// Checks disk usage and commit log health, updates the node's readiness accordingly, and creates or
    /// deletes the file that reserves emergency space.
    pub(super) fn refresh(&self, engine: &Engine) {
        let failure = engine.failure();
        // The lock serialises refreshes, so that the latest one determines the readiness state.
        let mut reserve = self.reserve.lock();
        if let Ok(space) = engine.space() {
            *self.space.lock() = Some(space);
            self.update_full(engine, space);
            self.release_reserve(&mut reserve, space, matches!(failure, Some(EngineError::DiskFull(_))));
            if *reserve == Reserve::Absent && failure.is_none() && space.free_bytes >= 2 * margin_bytes(space)
            {
                *reserve = self.allocate_reserve(space);
            }
        }

        let mut closed = None;
        let mut full = None;
        match failure {
            Some(reason @ EngineError::DiskFull(_)) => {
                full = Some(format!("{reason}; free disk space, and writes resume automatically"));
            }
            Some(reason) if reason.is_resource_exhausted() => {
                closed = Some(format!(
                    "{reason}; writes resume automatically once the resource is available again"
                ));
            }
            Some(reason) => {
                closed = Some(format!("{reason}; check the disk for faults, then restart this node"));
            }
            None if self.full.load(Ordering::Relaxed) => {
                full =
                    Some(format!("the disk is {FULL}; free disk space, and all writes are accepted again"));
            }
            None => {}
        }

        for (reason, why) in [(NotReadyReason::LogClosed, closed), (NotReadyReason::DiskFull, full)] {
            match why {
                Some(why) => self.readiness.set_not_ready(reason, why),
                None => self.readiness.clear(reason),
            }
        }
    }

    /// Updates the disk-full flag. It clears only somewhat below the threshold, so that temporary files do
    /// not make it flap.
    fn update_full(&self, engine: &Engine, space: Space) {
        // On a small disk, compaction needs more than the margin.
        let margin = margin_bytes(space);
        let claimed = engine.unflushed_bytes().max(engine.reclaiming_bytes().saturating_sub(margin));
        let left = Space { free_bytes: space.free_bytes.saturating_sub(claimed), ..space };
        let was_full = self.full.load(Ordering::Relaxed);
        let full = if was_full { is_nearly_full(left) } else { is_full(left) };

        // A write takes its space twice: in the commit log, and in an SSTable.
        let full_at = if full { 0 } else { engine.written().0 + (left.free_bytes - margin) / 2 + 1 };
        self.full_at.store(full_at, Ordering::Relaxed);
        // No further writes would fill the memtables that hold the deletions.
        if full && self.full_refreshes.fetch_add(1, Ordering::Relaxed).is_multiple_of(REFRESHES_PER_FLUSH) {
            engine.flush_to_free_space();
        }

        if full != was_full {
            self.full.store(full, Ordering::Relaxed);
            let free_bytes = space.free_bytes;
            if full {
                tracing::error!(free_bytes, "the disk is {FULL}")
            } else {
                tracing::info!(free_bytes, "the disk has enough free space again")
            }
        }
    }

    fn reserve_bytes(&self, space: Space) -> u64 {
        self.reserve_bytes_max.min(space.total_bytes / RESERVE_SHARE)
    }

    /// Deletes the file that reserves emergency space if the disk has almost no other free space, or if a
    /// write has just failed for lack of space (`out_of_space`).
    fn release_reserve(&self, reserve: &mut Reserve, space: Space, out_of_space: bool) {
        if *reserve != Reserve::Allocated
            || !(out_of_space || space.free_bytes < self.reserve_bytes(space) / 2)
        {
            return;
        }
        match self.fs.remove(RESERVE) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                tracing::debug!(%error, "cannot delete the file that reserves emergency disk space");
            }
            _ => {
                *reserve = Reserve::Absent;
                let free_bytes = space.free_bytes;
                tracing::warn!(free_bytes, "the disk is full: released the reserved space");
            }
        }
    }

    fn allocate_reserve(&self, space: Space) -> Reserve {
        let attempt = || {
            let file = self.fs.open(RESERVE, OpenMode::Truncate)?;
            file.allocate(self.reserve_bytes(space))?;
            file.sync()
        };
        match attempt() {
            Ok(()) => Reserve::Allocated,
            Err(error) => {
                tracing::info!(
                    %error,
                    "cannot allocate the file that reserves emergency disk space; continuing without it"
                );
                let _ = self.fs.remove(RESERVE);
                Reserve::Failed
            }
        }
    }
}
