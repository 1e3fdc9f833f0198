//! How full the disk is, and what follows from that for writes.
//!
//! Clients may fill it to a mark. What lies behind that is for deletions and for what heals copies; and because others may
//! use the disk as well, a file keeps some room back, which is given up when nothing else is left.

use super::store_error;
use dunlin_replication::door::Door;
use dunlin_replication::store::{ClientWrite, StoreError};
use dunlin_storage::fs::{Fs, OpenMode, Space};
use dunlin_storage::{Engine, EngineError};
use dunlin_types::Obstacle;
use parking_lot::Mutex;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Why client writes stop before the disk has no room at all.
const FULL: &str = "95 % full: only deletions are taken from clients";
/// The file that keeps room back.
const RESERVE: &str = "reserve";
/// One part in so many of the disk is the most that it keeps.
const RESERVE_SHARE: u64 = 100;

/// What is known of the disk of a node. Shared by those who write to it.
pub struct Disk {
    fs: Arc<dyn Fs>,
    /// Where it is said that this copy takes no writes.
    door: Arc<Door>,
    reserve_bytes_max: u64,
    reserve: Mutex<Reserve>,
    /// Fuller than clients may make it.
    full: AtomicBool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Reserve {
    Absent,
    Held,
    /// The file system does not let it be made: not tried again.
    Refused,
}

impl Disk {
    /// The disk under a node that is about to start, which finds the reserve given up if there is no other room. It is at
    /// most so many bytes, and at most a hundredth of the disk.
    pub fn open(fs: Arc<dyn Fs>, door: Arc<Door>, reserve_bytes_max: u64) -> Disk {
        let held = fs.open(RESERVE, OpenMode::Read).is_ok();
        let reserve = Mutex::new(if held { Reserve::Held } else { Reserve::Absent });
        let disk = Disk { fs, door, reserve_bytes_max, reserve, full: AtomicBool::new(false) };
        if let Ok(space) = disk.fs.space() {
            disk.give_up_reserve(&mut disk.reserve.lock(), space, false);
        }
        disk
    }

    /// Whether a client's write may be taken now.
    pub(super) fn takes(&self, engine: &Engine, write: ClientWrite) -> Result<(), StoreError> {
        if !engine.takes_writes()
            && let Some(reason) = engine.failure()
        {
            return Err(store_error(reason));
        }
        match write == ClientWrite::Value && self.full.load(Ordering::Relaxed) {
            true => Err(StoreError::DiskFull(format!("it is {FULL}"))),
            false => Ok(()),
        }
    }

    /// Notes how full the disk is and whether the log takes writes, closes or opens the door accordingly, and sees to
    /// the reserve.
    pub(super) fn look(&self, engine: &Engine) {
        let failure = engine.failure();
        // One at a time: who looked last has the last word.
        let mut reserve = self.reserve.lock();
        if let Ok(space) = self.fs.space() {
            self.note_full(space);
            self.give_up_reserve(&mut reserve, space, matches!(failure, Some(EngineError::DiskFull(_))));
            if *reserve == Reserve::Absent && failure.is_none() && space.free_bytes >= space.total_bytes / 10
            {
                *reserve = self.keep_reserve(space);
            }
        }
        let (mut closed, mut full) = (None, None);
        match failure {
            Some(reason @ EngineError::DiskFull(_)) => {
                full = Some(format!("{reason}; make room, and it goes on by itself"));
            }
            Some(reason) if reason.is_shortage() => {
                closed = Some(format!("{reason}; it goes on by itself when there are some again"));
            }
            Some(reason) => {
                closed = Some(format!("{reason}; see that the disk is sound, and start this node again"));
            }
            None if self.full.load(Ordering::Relaxed) => {
                full = Some(format!("the disk is {FULL}; make room, and everything is taken again"));
            }
            None => {}
        }
        for (obstacle, why) in [(Obstacle::LogClosed, closed), (Obstacle::DiskFull, full)] {
            match why {
                Some(why) => self.door.close(obstacle, why),
                None => self.door.open(obstacle),
            }
        }
    }

    /// Full is over a little below the mark, so that files that come and go do not make it begin and end all the time.
    fn note_full(&self, Space { total_bytes, free_bytes }: Space) {
        let was_full = self.full.load(Ordering::Relaxed);
        let full = free_bytes < total_bytes / if was_full { 16 } else { 20 };
        if full != was_full {
            self.full.store(full, Ordering::Relaxed);
            match full {
                true => tracing::error!(free_bytes, "the disk is {FULL}"),
                false => tracing::info!(free_bytes, "the disk has room again"),
            }
        }
    }

    fn reserve_bytes(&self, space: Space) -> u64 {
        self.reserve_bytes_max.min(space.total_bytes / RESERVE_SHARE)
    }

    /// If there is no other room. `short`: somebody has just met with that.
    fn give_up_reserve(&self, reserve: &mut Reserve, space: Space, short: bool) {
        if *reserve != Reserve::Held || !(short || space.free_bytes < self.reserve_bytes(space) / 2) {
            return;
        }
        match self.fs.remove(RESERVE) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                tracing::debug!(%error, "the reserve cannot be given up");
            }
            _ => {
                *reserve = Reserve::Absent;
                let free_bytes = space.free_bytes;
                tracing::warn!(free_bytes, "the disk has no more room: what was kept back is used up now");
            }
        }
    }

    fn keep_reserve(&self, space: Space) -> Reserve {
        let attempt = || {
            let file = self.fs.open(RESERVE, OpenMode::Truncate)?;
            file.allocate(self.reserve_bytes(space))?;
            file.sync()
        };
        match attempt() {
            Ok(()) => Reserve::Held,
            Err(error) => {
                tracing::info!(%error, "no room is kept back on this disk");
                let _ = self.fs.remove(RESERVE);
                Reserve::Refused
            }
        }
    }
}
