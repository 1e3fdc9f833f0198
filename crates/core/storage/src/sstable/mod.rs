//! SSTables: immutable, block-based files of entries in (token, key) order.
//!
//! Opening reads only the footer, which contains the statistics, and the directory of secondary indexes.
//! The top-level index is loaded on first use and stays in memory. The partitions of the index and Bloom filter are
//! cached like data blocks.
//!
//! Every part is verified when it is read from disk. Corruption does not
//! prevent the engine from starting; a read that depends on corrupt data fails with an error that names the
//! file and offset.

mod block;
mod boundaries;
mod cache;
mod code_source;
mod counter;
mod cursor;
mod file;
mod filter;
mod footer;
#[cfg(feature = "testing")]
pub mod fuzzing;
mod index;
mod index_read;
mod index_writer;
mod largest;
mod pack;
mod page;
mod part;
mod partition_filter;
mod posting_cursor;
mod read;
mod read_ahead;
mod search;
mod segment;
mod segment_read;
mod segment_writer;
mod statistics;
#[cfg(test)]
mod tests;
pub(crate) mod verify;
pub(crate) mod writer;

pub use cursor::UnreadableSstRanges;
pub(crate) use cursor::{BlockReadMode, SstCursor};
pub(crate) use file::FileCache;
pub(crate) use footer::FOOTER_BYTES;
pub use largest::PartitionSize;
pub use page::{BlockPage, BlockPageBuilder};
pub(crate) use posting_cursor::SstPostingCursor;
pub(crate) use statistics::SstStatistics;

use crate::error::EngineError;
use crate::fs::{Fs, if_found};
use crate::options::ReadMode;
use cache::Cache;
use counter::ThreadCounter;
use dunlin_types::{TableId, TokenRange};
use file::{Descriptors, SstHandle};
use footer::BlockHandle;
pub(crate) use footer::Footer;
use index::{Index, IndexPartition};
use parking_lot::Mutex;
use part::SstPart;
use segment::{StoredIndex, decode_directory};
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

/// Block cache, counters and settings shared by all SSTables of an engine.
pub(crate) struct SstShared {
    /// The block cache, with the counters of data blocks and term blocks.
    pub(crate) cache: Arc<Cache>,
    /// The same cache, with the counters of index partitions.
    pub(crate) index_cache: Arc<Cache>,
    /// Limit on the open descriptors; `None` if all files stay open.
    pub(crate) files: Option<Arc<FileCache>>,
    /// Number of lookups that a Bloom filter or token range ruled out.
    pub(crate) filtered: ThreadCounter,
    /// Number of lookups that passed the Bloom filter.
    pub(crate) passed: ThreadCounter,
    /// Number of file locations that failed verification.
    pub(crate) corrupt: AtomicU64,
    /// Whether blocks are read with direct I/O once the SSTables no longer fit into the block cache.
    pub(crate) direct_reads: bool,
    /// Secret of the Bloom filters of new SSTables.
    pub(crate) filter_secret: [u8; 16],
    /// Total size of all open SSTables, in bytes.
    pub(crate) file_bytes: AtomicU64,
}

impl SstShared {
    pub(crate) fn new(cache_bytes: u64, block_bytes: usize) -> SstShared {
        let cache = Cache::new(cache_bytes, block_bytes);
        SstShared {
            index_cache: cache.with_own_counters(),
            cache,
            files: None,
            filtered: ThreadCounter::default(),
            passed: ThreadCounter::default(),
            corrupt: AtomicU64::new(0),
            direct_reads: false,
            filter_secret: [0; 16],
            file_bytes: AtomicU64::new(0),
        }
    }

    /// Returns whether the SSTables exceed the block cache. Until they do, most misses are for new files that
    /// are still in the page cache.
    fn outgrows_cache(&self) -> bool {
        self.file_bytes.load(Ordering::Relaxed) > self.cache.capacity()
    }
}

pub(crate) struct SsTable {
    pub(crate) path: String,
    file: SstHandle,
    pub(crate) file_bytes: u64,
    pub(crate) sequence: u64,
    /// Number that the SSTables of a sorted run in level 0 share: the sequence number of the first that was written.
    pub(crate) run: u64,
    /// Footer; `None` if it is corrupt, in which case nothing can be read.
    footer: Option<Footer>,
    /// Checksum of the footer; `None` if that is corrupt.
    pub(crate) fingerprint: Option<u64>,
    /// If the footer is corrupt, they cover all tokens.
    pub(crate) statistics: SstStatistics,
    /// Top-level index, once it was read; `None` if it is corrupt, in which case no key can be read.
    index: OnceLock<Option<Index>>,
    secondary: Vec<StoredIndex>,
    secondary_corrupt: AtomicBool,
    /// Locked while the top-level index is being loaded.
    loading: Mutex<()>,
    /// Number and bytes of the block that a background lookup read last. Garbage collection looks keys up in
    /// order, and would otherwise read a block once for each of its keys.
    last_background_block: Mutex<Option<(usize, Arc<[u8]>)>>,
    shared: Arc<SstShared>,
    corrupt: AtomicBool,
    /// File offsets at which corruption was found.
    corruptions: Mutex<BTreeSet<u64>>,
}

impl SsTable {
    /// Opens an SSTable listed in a manifest. A corrupt footer only marks the SSTable as corrupt; a missing
    /// file or an unsupported version is an error.
    pub(crate) fn open(
        fs: &dyn Fs,
        path: &str,
        table: TableId,
        sequence: u64,
        shared: &Arc<SstShared>,
    ) -> Result<SsTable, EngineError> {
        let io = |e: std::io::Error| EngineError::io(format!("open {path}"), &e);
        let file = if_found(Descriptors::open(fs, path, shared.direct_reads)).map_err(io)?;
        let file = file.ok_or_else(|| EngineError::corrupt(path, 0, "SSTable is missing"))?;

        let file_bytes = file.buffered.length().map_err(io)?;
        let footer_at = file_bytes.saturating_sub(FOOTER_BYTES as u64);
        let mut bytes = [0; FOOTER_BYTES];
        let footer = match file.buffered.read_at(footer_at, &mut bytes) {
            Ok(_) => match Footer::decode(&bytes, path, footer_at) {
                Ok(footer) => Some(footer).filter(|f| f.table == table && f.sequence == sequence),
                Err(e @ EngineError::Version { .. }) => return Err(e),
                Err(_) => None,
            },
            Err(error) => {
                tracing::error!(file = %path, offset = footer_at, %error, "cannot read SSTable footer");
                None
            }
        };

        shared.file_bytes.fetch_add(file_bytes, Ordering::Relaxed);
        let mut opened = SsTable {
            path: path.to_owned(),
            file: SstHandle::new(file, shared.files.as_ref()),
            file_bytes,
            sequence,
            run: sequence,
            statistics: footer.map_or_else(SstStatistics::unknown, |footer| footer.statistics),
            footer,
            fingerprint: footer.and(crate::checksum::u64_at(&bytes, 0)),
            index: OnceLock::new(),
            secondary: Vec::new(),
            secondary_corrupt: AtomicBool::new(false),
            loading: Mutex::new(()),
            last_background_block: Mutex::default(),
            shared: shared.clone(),
            corrupt: AtomicBool::new(false),
            corruptions: Mutex::default(),
        };

        if footer.is_none() {
            opened.report_corruption(footer_at, FOOTER);
        }
        match opened.read_directory() {
            Ok(directory) => opened.secondary = directory,
            Err(error @ EngineError::OutOfFileDescriptors(_)) => return Err(error),
            Err(_) => drop(opened.disable_secondary(footer_at)),
        }
        Ok(opened)
    }

    /// Returns the range from the first to the last token; all tokens if the footer is corrupt.
    #[inline]
    pub(crate) fn tokens(&self) -> TokenRange {
        TokenRange { first: self.statistics.first, last: self.statistics.last }
    }

    /// Returns the memory of the top-level indexes that are loaded, which the block cache cannot evict.
    pub(crate) fn pinned_bytes(&self) -> u64 {
        let index = self.index.get().and_then(Option::as_ref).map_or(0, |index| index.reservation.weight);
        index + self.secondary.iter().map(StoredIndex::pinned_bytes).sum::<u64>()
    }

    /// Opens the file if it is closed. No read has to open it until the result is dropped.
    pub(crate) fn hold_open(&self) -> Result<Arc<Descriptors>, EngineError> {
        self.file.descriptors(&self.path, ReadMode::Blocking)
    }

    /// Deletes the file of an SSTable that has left its table. Returns `false`, and does nothing, if a read may be in
    /// progress for which the file cannot be kept open. A failed deletion is only logged.
    pub(crate) fn try_remove(self: &Arc<Self>, fs: &dyn Fs) -> bool {
        if Arc::strong_count(self) > 1 && !self.file.keep_open(&self.path) {
            return false;
        }
        if let Err(error) = fs.remove(&self.path) {
            tracing::warn!(path = self.path, %error, "failed to remove a compacted SSTable; it will be removed at the next startup");
        }
        true
    }

    /// Notes that the SSTable's table is dropped, and the file about to be deleted.
    pub(crate) fn mark_dropped(&self, table: TableId) {
        self.file.mark_dropped(table);
    }

    /// Returns whether the statistics, and therefore the token range, could be read.
    pub(crate) fn has_known_range(&self) -> bool {
        self.statistics != SstStatistics::unknown()
    }

    /// Returns whether any block, part of the index, or the footer has failed verification since the file
    /// was opened.
    pub(crate) fn is_corrupt(&self) -> bool {
        self.corrupt.load(Ordering::Relaxed)
    }

    /// Reads and decodes a part that is stored uncompressed, such as the index. Returns `None` if it is corrupt.
    fn decode_part<T>(
        &self,
        handle: BlockHandle,
        mode: ReadMode,
        decode: impl FnOnce(&[u8]) -> Option<T>,
    ) -> Result<Option<T>, EngineError> {
        let Ok(length) = usize::try_from(handle.bytes) else { return Ok(None) };
        self.check_file_access(length, mode)?;
        let mut bytes = vec![0; length];
        self.read_in_mode(handle.offset, &mut bytes, mode)?;
        Ok(SstPart::check(&bytes, self.salt(), handle.offset).and_then(|part| part.plain()).and_then(decode))
    }

    /// Reads the directory of secondary indexes from the file; it is empty if the SSTable has none.
    fn read_directory(&self) -> Result<Vec<StoredIndex>, EngineError> {
        let Some(footer) = self.footer.filter(|footer| footer.directory.bytes > 0) else {
            return Ok(Vec::new());
        };
        self.decode_part(footer.directory, ReadMode::Blocking, |raw| {
            decode_directory(raw, footer.index.offset)
        })?
        .ok_or_else(|| self.disable_secondary(footer.directory.offset))
    }

    fn salt(&self) -> u64 {
        self.footer.map_or(0, |footer| footer.salt)
    }

    /// Fills `bytes` from the file. A short read counts as corruption.
    fn read_at(&self, offset: u64, bytes: &mut [u8]) -> Result<(), EngineError> {
        match self.hold_open()?.buffered.read_at(offset, bytes) {
            Ok(read) if read == bytes.len() => Ok(()),
            Ok(read) => Err(self.report_corruption(offset + read as u64, "unexpected end of file")),
            Err(e) => Err(EngineError::io(format!("read {} at byte {offset}", self.path), &e)),
        }
    }

    fn corrupt_block(&self, partition: &IndexPartition, block: usize) -> EngineError {
        self.report_corruption(partition.offset(block), "SSTable block")
    }

    /// Marks the SSTable as corrupt and returns the error. Each offset is counted and logged only once.
    #[cold]
    fn report_corruption(&self, offset: u64, what: &'static str) -> EngineError {
        self.corrupt.store(true, Ordering::Relaxed);
        if self.corruptions.lock().insert(offset) {
            self.shared.corrupt.fetch_add(1, Ordering::Relaxed);
            tracing::error!(file = %self.path, offset, what, "SSTable is corrupt");
        }
        EngineError::corrupt(&self.path, offset, what)
    }

    /// Stops the use of all secondary indexes because of corruption at `offset`, and returns the error.
    #[cold]
    fn disable_secondary(&self, offset: u64) -> EngineError {
        if !self.secondary_corrupt.swap(true, Ordering::Relaxed) {
            self.shared.corrupt.fetch_add(1, Ordering::Relaxed);
            tracing::warn!(file = %self.path, offset, "secondary index is corrupt; queries scan this SSTable until it is rewritten");
        }
        EngineError::corrupt(&self.path, offset, SECONDARY_INDEX)
    }
}

impl Drop for SsTable {
    fn drop(&mut self) {
        self.shared.file_bytes.fetch_sub(self.file_bytes, Ordering::Relaxed);
    }
}

/// Returns the uncompressed bytes of a stored block, or `None` if it is malformed.
fn unpacked(part: &SstPart<'_>) -> Option<Arc<[u8]>> {
    let mut bytes: Arc<[u8]> = std::iter::repeat_n(0, part.raw_bytes()).collect();
    part.unpack(Arc::get_mut(&mut bytes)?)?;
    Some(bytes)
}

const FOOTER: &str = "SSTable footer";
const INDEX: &str = "SSTable index";
const SECONDARY_INDEX: &str = "SSTable secondary index";
