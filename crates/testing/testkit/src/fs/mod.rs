//! In-memory simulated disk that loses unsynced data in a crash, like a real one.
//!
//! It tracks which file contents and directory entries are durable. A crash's seed decides what else
//! survives, within what POSIX allows and Linux does (Pillai et al. 2014, Rebello et al. 2020). Of the
//! unsynced writes, it keeps none, all, a prefix torn at a sector boundary, or any subset of sectors with
//! zero-filled holes; of the unsynced directory changes, a prefix. The behaviour is a deterministic function
//! of the calls and seeds.

mod content;
mod faults;
mod file;
mod names;
mod operations;

pub(crate) use faults::CrashRng;
pub use faults::{FsFault, FsFaultHook, FsOperation, FsOperationKind, MemFsStatistics};

use dunlin_storage::fs::{Fs, create_dirs, parent, read_file, replace_file};
use names::MemFsNamespace;
use parking_lot::Mutex;
use rustix::io::Errno;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

/// Simulated disk of one node. Clones share the same disk, which outlives the engines opened on it.
#[derive(Clone, Default)]
pub struct MemFs {
    state: Arc<Mutex<MemFsState>>,
}

#[derive(Default)]
struct MemFsState {
    names: MemFsNamespace,
    /// Incremented when the process using the disk exits, which invalidates older handles and locks.
    epoch: u64,
    locks: BTreeMap<String, u64>,
    lock_next: u64,
    stopped: bool,
    operation_count: u64,
    hook: Option<FsFaultHook>,
    planned: BTreeMap<u64, FsFault>,
    capacity_bytes: Option<u64>,
    /// Whether direct I/O is disabled.
    cached_only: bool,
    /// Percentage of the reads from the page cache that miss, and the generator that picks them; `None` if
    /// none does.
    page_cache_misses: Option<(u64, CrashRng)>,
    statistics: MemFsStatistics,
}

/// Capacity reported for a disk without a size limit.
const DEFAULT_CAPACITY_BYTES: u64 = 1 << 40;

impl MemFs {
    /// Creates an empty disk.
    pub fn new() -> MemFs {
        MemFs::default()
    }

    /// Simulates a power failure: `seed` decides which unsynced changes survive. Existing handles and locks
    /// become invalid; the fault hook and scheduled faults remain.
    pub fn crash(&self, seed: u64) {
        let mut state = self.state.lock();
        let state = &mut *state;
        state.end_process();
        let mut rng = CrashRng::new(seed);
        state.statistics.crashes += 1;
        state.statistics.names_lost += state.names.crash(&mut rng);
        for (_, inode) in state.names.files() {
            state.statistics.changes_lost += inode.lock().crash(&mut rng);
        }
    }

    /// Simulates a process crash while the OS keeps running: no written data is lost. Existing handles and
    /// locks become invalid.
    pub fn kill(&self) {
        self.state.lock().end_process();
    }

    /// Evicts clean pages from the simulated page cache, exposing data that a failed fsync did not write.
    pub fn drop_caches(&self) {
        for (_, inode) in self.state.lock().names.files() {
            inode.lock().drop_cache();
        }
    }

    /// Erases the disk, as if it had been replaced by an empty one.
    pub fn wipe(&self) {
        let mut state = self.state.lock();
        state.end_process();
        state.names = MemFsNamespace::default();
    }

    /// Returns an independent copy of the disk, including its unsynced state but not the fault hook or
    /// scheduled faults.
    pub fn fork(&self) -> MemFs {
        let state = self.state.lock();
        let copy = MemFsState {
            names: state.names.fork(),
            operation_count: state.operation_count,
            capacity_bytes: state.capacity_bytes,
            cached_only: state.cached_only,
            ..MemFsState::default()
        };
        MemFs { state: Arc::new(Mutex::new(copy)) }
    }

    /// Replaces this disk's content with a copy of another's, like restoring a volume snapshot.
    pub fn restore(&self, from: &MemFs) {
        let names = from.state.lock().names.fork();
        let mut state = self.state.lock();
        state.end_process();
        state.names = names;
    }

    /// Durably replaces the file or the directory at `path` with a copy from another disk, which may have none. No
    /// injected fault applies.
    ///
    /// # Errors
    ///
    /// Fails if `from` cannot be read.
    pub fn restore_path(&self, from: &MemFs, path: &str) -> io::Result<()> {
        let files = |fs: &MemFs| {
            let is_under = |file: &String| file == path || file.starts_with(&format!("{path}/"));
            fs.files().into_iter().map(|(file, _)| file).filter(is_under).collect::<Vec<_>>()
        };
        let copy = self.fork();
        copy.set_capacity(None);
        for file in files(&copy) {
            copy.remove(&file)?;
            copy.sync_dir(parent(&file))?;
        }
        for file in files(from) {
            create_dirs(&copy, parent(&file))?;
            replace_file(&copy, &file, &read_file(from, &file)?)?;
        }
        self.restore(&copy);
        Ok(())
    }

    /// Sets the fault hook that is called for every operation; `None` removes it.
    pub fn set_hook(&self, hook: Option<FsFaultHook>) {
        self.state.lock().hook = hook;
    }

    /// Schedules a fault for the mutating operation with the given number, as counted by
    /// [`MemFs::operations`].
    pub fn fail_at(&self, number: u64, fault: FsFault) {
        self.state.lock().planned.insert(number, fault);
    }

    /// Cancels all scheduled faults.
    pub fn clear_faults(&self) {
        self.state.lock().planned.clear();
    }

    /// Returns the number of mutating operations so far, including failed ones.
    pub fn operations(&self) -> u64 {
        self.state.lock().operation_count
    }

    /// Returns whether an [`FsFault::Stop`] has occurred since the last crash or kill.
    pub fn is_stopped(&self) -> bool {
        self.state.lock().stopped
    }

    /// Limits the total size of all files. A write beyond the limit is partially applied and fails with
    /// `StorageFull`.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.state.lock().capacity_bytes = bytes;
    }

    /// Enables (the default) or disables direct I/O for files opened from now on.
    pub fn set_direct(&self, enabled: bool) {
        self.state.lock().cached_only = !enabled;
    }

    /// Makes about `percent` of the reads from the page cache miss, as drawn from `seed`. By default all of
    /// them hit.
    pub fn set_page_cache_misses(&self, percent: u64, seed: u64) {
        self.state.lock().page_cache_misses = Some((percent, CrashRng::new(seed)));
    }

    /// Flips one bit of a stored file, simulating bit rot. Returns `false` if the file or offset does not
    /// exist.
    pub fn flip_bit(&self, path: &str, offset: u64, bit: u8) -> bool {
        let state = self.state.lock();
        state.names.file(path).is_ok_and(|inode| inode.lock().flip_bit(offset as usize, bit))
    }

    /// Returns the path and size of every file.
    pub fn files(&self) -> Vec<(String, u64)> {
        let state = self.state.lock();
        state
            .names
            .files()
            .map(|(path, inode)| (path.to_owned(), inode.lock().bytes().len() as u64))
            .collect()
    }

    /// Returns whether the file has unsynced content that a crash could lose.
    pub fn is_dirty(&self, path: &str) -> bool {
        self.state.lock().names.file(path).is_ok_and(|inode| inode.lock().is_dirty())
    }

    /// Returns the disk's counters.
    pub fn statistics(&self) -> MemFsStatistics {
        self.state.lock().statistics.clone()
    }
}

impl MemFsState {
    fn end_process(&mut self) {
        self.epoch += 1;
        self.locks.clear();
        self.stopped = false;
    }

    /// Counts an operation and applies fault injection. `Ok(Some(kind))` means that the caller must perform
    /// part of the operation and then fail with `kind`.
    fn begin(&mut self, kind: FsOperationKind, path: &str, bytes: u64) -> io::Result<Option<io::ErrorKind>> {
        if self.stopped {
            return Err(power_is_off());
        }
        if kind.is_mutating() {
            self.operation_count += 1;
        }
        *self.statistics.operations.entry(kind).or_default() += 1;
        let operation = FsOperation { number: self.operation_count, kind, path, bytes };
        let planned = if kind.is_mutating() { self.planned.remove(&self.operation_count) } else { None };
        let fault = planned.or_else(|| self.hook.as_mut().and_then(|hook| hook(&operation)));
        self.statistics.faults += u64::from(fault.is_some());
        match fault {
            None => Ok(None),
            Some(FsFault::Error(error)) => Ok(Some(error)),
            Some(FsFault::OutOfFileDescriptors) => Err(Errno::MFILE.into()),
            Some(FsFault::Stop) => {
                self.stopped = true;
                Err(power_is_off())
            }
        }
    }

    /// Like [`MemFsState::begin`], for operations that have no effect when they fail.
    fn begin_atomic(&mut self, kind: FsOperationKind, path: &str) -> io::Result<()> {
        match self.begin(kind, path, 0)? {
            Some(error) => Err(io::Error::new(error, format!("injected fault: {kind:?} of {path:?}"))),
            None => Ok(()),
        }
    }

    /// Returns the total size of all files, counting a hard-linked file once.
    fn used_bytes(&self) -> u64 {
        let files: BTreeMap<_, _> = self
            .names
            .files()
            .map(|(_, inode)| (Arc::as_ptr(inode), inode.lock().bytes().len() as u64))
            .collect();
        files.values().sum()
    }

    /// Returns the length, at most `wanted`, to which a file of `length` bytes can grow within the disk's
    /// capacity.
    fn allowed_length(&self, length: u64, wanted: u64) -> u64 {
        match self.capacity_bytes {
            Some(capacity) if wanted > length => {
                wanted.min(length + capacity.saturating_sub(self.used_bytes()))
            }
            _ => wanted,
        }
    }
}

fn power_is_off() -> io::Error {
    io::Error::other("simulated power failure")
}
