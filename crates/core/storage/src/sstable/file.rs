//! The descriptors of SSTables. An engine keeps a limited number of them open, like RocksDB's table cache, and a read
//! opens its file again if necessary.

use super::cache::{Cache, CacheSlots};
use crate::error::EngineError;
use crate::fs::{Advice, Fs, FsFile, OpenMode};
use crate::options::ReadMode;
use dunlin_types::TableId;
use parking_lot::Mutex;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};

/// Number of deleted files that may stay open for their readers, if the limit of open files is lower.
const DELETED_OPEN_MIN: u64 = 256;

/// The open descriptors of one SSTable.
pub(crate) struct Descriptors {
    pub(super) buffered: Arc<dyn FsFile>,
    /// Handle for direct reads of single blocks; `None` if they are disabled or unsupported.
    pub(super) direct: Option<Arc<dyn FsFile>>,
}

impl Descriptors {
    pub(super) fn open(fs: &dyn Fs, path: &str, direct_reads: bool) -> io::Result<Descriptors> {
        let buffered = fs.open(path, OpenMode::Read)?;
        // The kernel's readahead would double the cost of point reads. Cursors read ahead by themselves.
        buffered.advise(Advice::Random);
        // If the direct handle cannot be opened, the buffered one is used instead.
        let direct = direct_reads.then(|| fs.open(path, OpenMode::ReadDirect).ok()).flatten();
        Ok(Descriptors { buffered, direct: direct.filter(|file| file.block_bytes() > 0) })
    }
}

/// Limit on the open descriptors of an engine's SSTables.
pub(crate) struct FileCache {
    fs: Arc<dyn Fs>,
    pub(crate) cache: Arc<Cache>,
    /// Number of deleted files that are kept open.
    deleted: AtomicU64,
}

impl FileCache {
    pub(crate) fn new(fs: Arc<dyn Fs>, descriptors_max: u64) -> Arc<FileCache> {
        Arc::new(FileCache { fs, cache: Cache::new(descriptors_max, 1), deleted: AtomicU64::new(0) })
    }
}

/// The file of an SSTable.
pub(super) enum SstHandle {
    /// The file stays open.
    Open(Arc<Descriptors>),
    Cached(CachedFile),
}

/// A file that is closed when its descriptors are evicted and nothing else holds them.
pub(super) struct CachedFile {
    files: Arc<FileCache>,
    slot: Arc<CacheSlots<Descriptors>>,
    has_direct: bool,
    /// The descriptors for as long as anything holds them.
    latest: Mutex<Weak<Descriptors>>,
    /// The descriptors of a deleted file, which cannot be opened again.
    kept: OnceLock<Arc<Descriptors>>,
    /// The file's table, once that is dropped.
    dropped: OnceLock<TableId>,
}

impl SstHandle {
    /// Takes over an open file. Without `files`, it is never closed.
    pub(super) fn new(descriptors: Descriptors, files: Option<&Arc<FileCache>>) -> SstHandle {
        let Some(files) = files else { return SstHandle::Open(Arc::new(descriptors)) };
        let (latest, kept, dropped) = Default::default();
        let slot = CacheSlots::new(&files.cache, 1);
        let has_direct = descriptors.direct.is_some();
        let file = CachedFile { files: files.clone(), slot, has_direct, latest, kept, dropped };
        file.insert(Arc::new(descriptors));
        SstHandle::Cached(file)
    }

    /// Returns whether the file supports direct reads, and they are enabled.
    pub(super) fn has_direct(&self) -> bool {
        match self {
            SstHandle::Open(descriptors) => descriptors.direct.is_some(),
            SstHandle::Cached(file) => file.has_direct,
        }
    }

    /// Returns the descriptors, which stay open while the caller holds them. A closed file is opened at `path`, if the
    /// mode waits.
    pub(super) fn descriptors(&self, path: &str, mode: ReadMode) -> Result<Arc<Descriptors>, EngineError> {
        match self {
            SstHandle::Open(descriptors) => Ok(descriptors.clone()),
            // Background reads count as uses too, so that the inputs of a compaction stay open.
            SstHandle::Cached(file) => match file.slot.get(0, ReadMode::Blocking) {
                Some(descriptors) => Ok(descriptors),
                None => file.reopen(path, mode),
            },
        }
    }

    /// Keeps the file open for the reads in progress, so that it can be deleted. Returns `false` if it cannot be
    /// opened, or too many files are kept open.
    pub(super) fn keep_open(&self, path: &str) -> bool {
        let SstHandle::Cached(file) = self else { return true };
        let FileCache { cache, deleted, .. } = &*file.files;
        if deleted.load(Ordering::Relaxed) < cache.capacity().max(DELETED_OPEN_MIN)
            && let Ok(descriptors) = self.descriptors(path, ReadMode::Blocking)
            && file.kept.set(descriptors).is_ok()
        {
            deleted.fetch_add(1, Ordering::Relaxed);
        }
        file.kept.get().is_some()
    }

    /// Makes reads that find the file deleted report that `table` does not exist.
    pub(super) fn mark_dropped(&self, table: TableId) {
        if let SstHandle::Cached(file) = self {
            file.dropped.get_or_init(|| table);
        }
    }
}

impl CachedFile {
    /// Caches the descriptors of the file and returns them. They are `opened`, unless another thread was faster.
    fn insert(&self, opened: Arc<Descriptors>) -> Arc<Descriptors> {
        let mut latest = self.latest.lock();
        let descriptors = latest.upgrade().unwrap_or_else(|| opened.clone());
        *latest = Arc::downgrade(&descriptors);
        drop(latest);
        self.slot.insert(0, descriptors.clone(), 1 + u64::from(descriptors.direct.is_some()));
        descriptors
    }

    #[cold]
    fn reopen(&self, path: &str, mode: ReadMode) -> Result<Arc<Descriptors>, EngineError> {
        if let Some(descriptors) = self.kept.get() {
            return Ok(descriptors.clone());
        }
        if !mode.waits() {
            return Err(EngineError::WouldBlock);
        }

        let held = self.latest.lock().upgrade();
        match held.map_or_else(|| Descriptors::open(&*self.files.fs, path, self.has_direct).map(Arc::new), Ok)
        {
            Ok(descriptors) => Ok(self.insert(descriptors)),
            // The file may have been deleted since the check above.
            Err(error) => self.kept.get().cloned().ok_or_else(|| match self.dropped.get() {
                Some(table) => EngineError::UnknownTable(*table),
                None => EngineError::io(format!("open {path}"), &error),
            }),
        }
    }
}

impl Drop for CachedFile {
    fn drop(&mut self) {
        if self.kept.get().is_some() {
            self.files.deleted.fetch_sub(1, Ordering::Relaxed);
        }
    }
}
