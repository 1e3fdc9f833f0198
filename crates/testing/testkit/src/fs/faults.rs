//! Fault injection and counters for the simulated disk.

use std::collections::BTreeMap;
use std::io;

/// Kind of a file system operation.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum FsOperationKind {
    /// Opens an existing file.
    Open,
    /// Creates or truncates a file.
    Create,
    /// Reads a file.
    Read,
    /// Writes a file.
    Write,
    /// Truncates or extends a file.
    SetLength,
    /// Syncs a file.
    Sync,
    /// Renames a file.
    Rename,
    /// Creates a hard link.
    HardLink,
    /// Removes a file.
    Remove,
    /// Removes a directory.
    RemoveDir,
    /// Creates a directory.
    CreateDir,
    /// Lists a directory.
    List,
    /// Syncs a directory.
    SyncDir,
    /// Takes a lock.
    Lock,
    /// Queries the free space.
    Space,
}

impl FsOperationKind {
    /// Returns whether the operation can change the state that survives a crash.
    pub fn is_mutating(self) -> bool {
        !matches!(
            self,
            FsOperationKind::Open
                | FsOperationKind::Read
                | FsOperationKind::List
                | FsOperationKind::Lock
                | FsOperationKind::Space
        )
    }
}

/// File system operation that is about to run, as passed to the fault hook.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FsOperation<'a> {
    /// Number of mutating operations on this disk so far, including this one if it is mutating.
    pub number: u64,
    /// Kind of the operation.
    pub kind: FsOperationKind,
    /// Path of the target file or directory.
    pub path: &'a str,
    /// Bytes to read or write.
    pub bytes: u64,
}

/// Fault injected in place of a file system operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FsFault {
    /// The operation fails with this error. A failed write or length change may be partially applied.
    ///
    /// A failed fsync has Linux semantics: an unknown part of the unsynced writes reached the disk and the
    /// rest never will, reads return all of it until the cache is dropped, and the next fsync reports
    /// success. A synced direct write counts as a write and an fsync; if either fails, reads return what
    /// reached the disk.
    Error(io::ErrorKind),
    /// The operation fails without effect because the process is out of file descriptors.
    OutOfFileDescriptors,
    /// Power fails before the operation: it and all later operations fail until [`super::MemFs::crash`] or
    /// [`super::MemFs::kill`].
    Stop,
}

/// Callback that chooses a fault for each operation, or `None` to let it run. It is called under the disk's
/// lock and must not access the disk.
pub type FsFaultHook = Box<dyn FnMut(&FsOperation<'_>) -> Option<FsFault> + Send>;

/// Lifetime counters of a simulated disk.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct MemFsStatistics {
    /// Operations by kind, failed ones included.
    pub operations: BTreeMap<FsOperationKind, u64>,
    /// Bytes read.
    pub bytes_read: u64,
    /// Bytes written.
    pub bytes_written: u64,
    /// Number of injected faults.
    pub faults: u64,
    /// Number of simulated power failures.
    pub crashes: u64,
    /// Number of unsynced content changes lost, fully or partly, to a crash or a failed fsync.
    pub changes_lost: u64,
    /// Number of unsynced directory changes lost to a crash.
    pub names_lost: u64,
}

/// SplitMix64 generator (Steele, Lea, Flood 2014), which makes the outcome of a crash depend only on its
/// seed.
#[derive(Clone, Debug)]
pub(crate) struct CrashRng(u64);

impl CrashRng {
    pub(crate) fn new(seed: u64) -> CrashRng {
        CrashRng(seed)
    }

    pub(crate) fn random(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// Returns a uniform value in `0..bound`, or 0 if `bound` is 0.
    pub(crate) fn below(&mut self, bound: u64) -> u64 {
        ((u128::from(self.random()) * u128::from(bound)) >> 64) as u64
    }

    pub(crate) fn coin(&mut self) -> bool {
        self.random() & 1 == 1
    }
}
