//! SSTables: immutable, block-based files of entries in (token, key) order.
//!
//! Opening reads only the footer, which contains the statistics, and the directory of secondary indexes.
//! The index and Bloom filter are loaded on first use and stay in memory.
//!
//! Every part is verified when it is read from disk. Corruption does not
//! prevent the engine from starting; a read that depends on corrupt data fails with an error that names the
//! file and offset.

mod block;
mod cache;
mod code_source;
mod cursor;
mod filter;
mod footer;
#[cfg(feature = "testing")]
pub mod fuzzing;
mod index;
mod pack;
mod page;
mod part;
mod partition_filter;
mod posting_cursor;
mod read;
mod search;
mod segment;
mod segment_read;
mod segment_writer;
mod statistics;
#[cfg(test)]
mod tests;
pub(crate) mod verify;
pub(crate) mod writer;

pub(crate) use cache::BlockCache;
pub use cursor::UnreadableSstRanges;
pub(crate) use cursor::{BlockReadMode, SstCursor};
pub(crate) use footer::FOOTER_BYTES;
pub use index::PartitionSize;
pub use page::{BlockPage, BlockPageBuilder};
pub(crate) use posting_cursor::SstPostingCursor;
pub(crate) use statistics::SstStatistics;

use crate::cursor::SeekPosition;
use crate::error::EngineError;
use crate::fs::{Advice, Fs, FsFile, OpenMode, if_found};
use crate::options::ReadMode;
use cache::{Pins, ThreadCounter};
use dunlin_types::{TableId, Token, TokenRange};
use footer::{BlockHandle, Footer};
use index::Index;
use parking_lot::Mutex;
use part::SstPart;
use partition_filter::PartitionFilter;
use segment::{StoredIndex, decode_directory};
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

/// Block cache, counters and settings shared by all SSTables of an engine.
pub(crate) struct SstShared {
    pub(crate) cache: BlockCache,
    /// Number of lookups that a Bloom filter or token range ruled out.
    pub(crate) filtered: ThreadCounter,
    /// Number of lookups that passed the Bloom filter.
    pub(crate) passed: ThreadCounter,
    /// Number of file locations that failed verification.
    pub(crate) corrupt: AtomicU64,
    /// Number of SSTables and index segments opened so far; the source of the file ids in [`cache::BlockId`].
    pub(crate) opened: AtomicU64,
    /// Whether blocks are read with direct I/O once the SSTables no longer fit into the block cache.
    pub(crate) direct_reads: bool,
    /// Secret of the Bloom filters of new SSTables.
    pub(crate) filter_secret: [u8; 16],
    pub(crate) cache_bytes: u64,
    /// Total size of all open SSTables, in bytes.
    pub(crate) file_bytes: AtomicU64,
}

impl SstShared {
    pub(crate) fn new(cache_bytes: u64, block_bytes: usize) -> SstShared {
        SstShared {
            cache: BlockCache::new(cache_bytes, block_bytes),
            filtered: ThreadCounter::default(),
            passed: ThreadCounter::default(),
            corrupt: AtomicU64::new(0),
            opened: AtomicU64::new(0),
            direct_reads: false,
            filter_secret: [0; 16],
            cache_bytes,
            file_bytes: AtomicU64::new(0),
        }
    }

    /// Returns whether the SSTables exceed the block cache. Until they do, most misses are for new files that
    /// are still in the page cache.
    fn outgrows_cache(&self) -> bool {
        self.file_bytes.load(Ordering::Relaxed) > self.cache_bytes
    }
}

/// Lazily loaded index, Bloom filter and pointers to the cached blocks of an SSTable.
struct IndexAndFilter {
    /// Block index; `None` if it is corrupt, in which case no key can be read.
    index: Option<Index>,
    /// Bloom filter; `None` if it is corrupt, in which case every key is assumed to be present.
    filter: Option<PartitionFilter>,
    pins: Arc<Pins>,
}

pub(crate) struct SsTable {
    pub(crate) path: String,
    file: Arc<dyn FsFile>,
    /// Direct I/O handle for single-block reads; `None` if disabled or unsupported.
    direct: Option<Arc<dyn FsFile>>,
    pub(crate) file_bytes: u64,
    pub(crate) sequence: u64,
    /// Footer; `None` if it is corrupt, in which case nothing can be read.
    footer: Option<Footer>,
    /// Checksum of the footer; `None` if that is corrupt.
    pub(crate) fingerprint: Option<u64>,
    /// If the footer is corrupt, they cover all tokens.
    pub(crate) statistics: SstStatistics,
    id: u64,
    parts: OnceLock<IndexAndFilter>,
    secondary: Vec<StoredIndex>,
    secondary_corrupt: AtomicBool,
    /// Locked while the index and filter are being loaded.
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
        let file = if_found(fs.open(path, OpenMode::Read)).map_err(io)?;
        let file = file.ok_or_else(|| EngineError::corrupt(path, 0, "SSTable is missing"))?;
        // The kernel's readahead would double the cost of point reads. Cursors read ahead by themselves.
        file.advise(Advice::Random);

        let file_bytes = file.length().map_err(io)?;
        let footer_at = file_bytes.saturating_sub(FOOTER_BYTES as u64);
        let mut bytes = [0; FOOTER_BYTES];
        let footer = match file.read_at(footer_at, &mut bytes) {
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

        // If the direct handle cannot be opened, the buffered one is used instead.
        let direct = shared.direct_reads.then(|| fs.open(path, OpenMode::ReadDirect).ok()).flatten();
        shared.file_bytes.fetch_add(file_bytes, Ordering::Relaxed);
        let mut opened = SsTable {
            path: path.to_owned(),
            file,
            direct: direct.filter(|file| file.block_bytes() > 0),
            file_bytes,
            sequence,
            statistics: footer.map_or_else(SstStatistics::unknown, |footer| footer.statistics),
            footer,
            fingerprint: footer.and(crate::checksum::u64_at(&bytes, 0)),
            id: shared.opened.fetch_add(1, Ordering::Relaxed),
            parts: OnceLock::new(),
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
            Err(_) => drop(opened.disable_secondary(footer_at)),
        }
        Ok(opened)
    }

    /// Returns the range from the first to the last token; all tokens if the footer is corrupt.
    #[inline]
    pub(crate) fn tokens(&self) -> TokenRange {
        TokenRange { first: self.statistics.first, last: self.statistics.last }
    }

    /// Returns the memory used by the index, filter and segment summaries, which stay resident once loaded.
    pub(crate) fn pinned_bytes(&self) -> u64 {
        let Some(parts) = self.parts.get() else { return 0 };
        let index = parts.index.as_ref().map_or(0, Index::bytes);
        let secondary: u64 = self.secondary.iter().map(StoredIndex::pinned_bytes).sum();
        index + secondary + parts.filter.as_ref().map_or(0, PartitionFilter::bytes) + parts.pins.bytes()
    }

    /// Returns whether the statistics, and therefore the token range, could be read.
    pub(crate) fn has_known_range(&self) -> bool {
        self.statistics != SstStatistics::unknown()
    }

    /// Returns whether any block, the index, the filter or the footer has failed verification since the file
    /// was opened.
    pub(crate) fn is_corrupt(&self) -> bool {
        self.corrupt.load(Ordering::Relaxed)
    }

    /// Returns whether the token range and Bloom filter allow an entry with this token, and in the partition of `key` if
    /// that is given. Also `true` if they are unreadable in this mode, in which case [`SsTable::get_with`] reports any
    /// error.
    #[inline]
    pub(crate) fn may_contain(&self, token: Token, key: Option<&[u8]>, mode: ReadMode) -> bool {
        let may = self.tokens().contains(token)
            && self.filter(mode).is_none_or(|filter| filter.may_contain(token, key));
        let counter = if may { &self.shared.passed } else { &self.shared.filtered };
        counter.add();
        may
    }

    #[inline]
    fn parts(&self, mode: ReadMode) -> Result<&IndexAndFilter, EngineError> {
        match self.parts.get() {
            Some(parts) => Ok(parts),
            None if mode.waits() => self.load(),
            // Invariant E3: the read fails instead of skipping the SSTable. They are not even loaded from the page
            // cache: they can have megabytes, and another thread may be loading them.
            None => Err(EngineError::WouldBlock),
        }
    }

    #[inline]
    fn filter(&self, mode: ReadMode) -> Option<&PartitionFilter> {
        self.parts(mode).ok()?.filter.as_ref()
    }

    #[inline]
    fn index(&self, mode: ReadMode) -> Result<&Index, EngineError> {
        self.index_of(self.parts(mode)?)
    }

    #[inline]
    fn index_of<'a>(&self, parts: &'a IndexAndFilter) -> Result<&'a Index, EngineError> {
        parts.index.as_ref().ok_or_else(|| match &self.footer {
            Some(footer) => self.report_corruption(footer.index.offset, INDEX),
            None => self.report_corruption(self.file_bytes.saturating_sub(FOOTER_BYTES as u64), FOOTER),
        })
    }

    /// Loads the index and filter. Fails if the read fails; a part that fails verification is recorded as
    /// corrupt instead.
    #[cold]
    fn load(&self) -> Result<&IndexAndFilter, EngineError> {
        let _guard = self.loading.lock();
        // Another thread may have loaded them while this one waited for the lock.
        if let Some(parts) = self.parts.get() {
            return Ok(parts);
        }

        let mut index = None;
        let mut filter = None;
        if let Some(footer) = &self.footer {
            index = self.decode_part(footer.index, |raw| Index::decode(raw, footer.index.offset))?;
            if index.is_none() {
                self.report_corruption(footer.index.offset, INDEX);
            }
            filter = self.decode_part(footer.filter, PartitionFilter::decode)?;
            if filter.is_none() {
                self.report_corruption(footer.filter.offset, FILTER);
            }
        }

        let pins = Arc::new(Pins::new(index.as_ref().map_or(0, Index::blocks)));
        Ok(self.parts.get_or_init(|| IndexAndFilter { index, filter, pins }))
    }

    /// Reads and decodes a part that is stored uncompressed, such as the index. Returns `None` if it is corrupt.
    fn decode_part<T>(
        &self,
        handle: BlockHandle,
        decode: impl FnOnce(&[u8]) -> Option<T>,
    ) -> Result<Option<T>, EngineError> {
        let Ok(length) = usize::try_from(handle.bytes) else { return Ok(None) };
        let mut bytes = vec![0; length];
        self.read_at(handle.offset, &mut bytes)?;
        Ok(SstPart::check(&bytes, self.salt(), handle.offset).and_then(|part| part.plain()).and_then(decode))
    }

    /// Reads the directory of secondary indexes from the file; it is empty if the SSTable has none.
    fn read_directory(&self) -> Result<Vec<StoredIndex>, EngineError> {
        let Some(footer) = self.footer.filter(|footer| footer.directory.bytes > 0) else {
            return Ok(Vec::new());
        };
        self.decode_part(footer.directory, |raw| decode_directory(raw, footer.index.offset))?
            .ok_or_else(|| self.disable_secondary(footer.directory.offset))
    }

    fn salt(&self) -> u64 {
        self.footer.map_or(0, |footer| footer.salt)
    }

    /// Fills `bytes` from the file. A short read counts as corruption.
    fn read_at(&self, offset: u64, bytes: &mut [u8]) -> Result<(), EngineError> {
        match self.file.read_at(offset, bytes) {
            Ok(read) if read == bytes.len() => Ok(()),
            Ok(read) => Err(self.report_corruption(offset + read as u64, "unexpected end of file")),
            Err(e) => Err(EngineError::io(format!("read {} at byte {offset}", self.path), &e)),
        }
    }

    /// Returns the start and the last token of the block that lies `fraction` / 2^64 of the way through the
    /// blocks' bytes.
    pub(crate) fn block_at(&self, fraction: u64) -> Result<(SeekPosition, Token), EngineError> {
        let index = self.index(ReadMode::Blocking)?;
        let number = index.block_at(fraction);
        let tokens = self.block_range(number);
        Ok((SeekPosition::at(tokens.first, index.separator(number)), tokens.last))
    }

    /// Returns the largest partitions with more than one record, largest first.
    pub(crate) fn largest_partitions(&self, mode: ReadMode) -> Result<&[PartitionSize], EngineError> {
        Ok(&self.index(mode)?.largest)
    }

    /// Returns the token range that a block is responsible for.
    fn block_range(&self, number: usize) -> TokenRange {
        let SstStatistics { first, last, .. } = self.statistics;
        let Ok(index) = self.index(ReadMode::Blocking) else { return TokenRange { first, last } };
        // A token that continues in the next block belongs to both.
        let gap = u64::from(index.separator(number + 1).is_empty());
        let next = index.first(number + 1).and_then(|next| next.0.checked_sub(gap));
        TokenRange { first: index.first(number).unwrap_or(first), last: next.map_or(last, Token) }
    }

    fn corrupt_block(&self, number: usize) -> EngineError {
        let place = self.parts.get().and_then(|parts| parts.index.as_ref()?.location(number));
        self.report_corruption(place.map_or(0, |(offset, _)| offset), "SSTable block")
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
const FILTER: &str = "SSTable filter";
const SECONDARY_INDEX: &str = "SSTable secondary index";
