//! Access to a snapshot's SSTables as standalone files, in the snapshot directory or in a backup.

use super::SnapshotTable;
use crate::checksum::u64_at;
use crate::cursor::{ConcatCursor, Cursor, SeekPosition};
use crate::entry::MergingCursor;
use crate::error::EngineError;
use crate::fs::{Fs, OpenMode, read_exact_at};
use crate::manifest;
use crate::memtable::MemtableCursor;
use crate::range_filter::RangeFilter;
use crate::sstable::verify::SstVerifier;
use crate::sstable::{
    BlockReadMode, FOOTER_BYTES, Footer, SsTable, SstCursor, SstShared, UnreadableSstRanges,
};
use dunlin_types::{TableId, Token, TokenRange, TokenRanges};
use std::io;
use std::sync::Arc;

/// Nominal block size for readers that have no block cache.
const BLOCK_BYTES: usize = 4096;

/// Location and identity of an SSTable file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SstFile {
    /// Path of the file.
    pub path: String,
    /// Table that the SSTable belongs to.
    pub table: TableId,
    /// Sequence number of the SSTable within its table.
    pub sequence: u64,
    /// Token ranges that [`visit`] reads from the file.
    pub ranges: TokenRanges,
}

/// What the footer of an SSTable says about it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SstOutline {
    /// The range from its first to its last token.
    pub tokens: TokenRange,
    /// Size of the file in bytes.
    pub bytes: u64,
    /// BLAKE3 hash of the footer, which neither the file's name nor a backup's catalog reveals.
    pub footer_hash: [u8; 32],
}

impl SnapshotTable {
    /// Returns the table's SSTable files under the given snapshot directory, with their sizes in bytes.
    pub fn files(&self, directory: &str) -> Vec<(SstFile, u64)> {
        let dir = manifest::join_path(directory, &self.dir);
        let file = |&(sequence, bytes): &(u64, u64)| {
            let path = manifest::sstable_path(&dir, self.table, sequence);
            (SstFile { path, table: self.table, sequence, ranges: TokenRange::ALL.into() }, bytes)
        };
        self.sstables.iter().map(file).collect()
    }
}

impl SstFile {
    fn open(&self, fs: &dyn Fs, shared: &Arc<SstShared>) -> Result<SsTable, EngineError> {
        SsTable::open(fs, &self.path, self.table, self.sequence, shared)
    }

    /// Returns the checksum of the footer, which covers the table id, sequence number, lengths and
    /// statistics. Together with the file size it identifies the SSTable on a node, even if a restore has
    /// reused its sequence number.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be opened or read.
    pub fn fingerprint(&self, fs: &dyn Fs) -> io::Result<u64> {
        let file = fs.open(&self.path, OpenMode::Read)?;
        let footer_at = file.length()?.saturating_sub(FOOTER_BYTES as u64);
        let bytes = read_exact_at(&*file, footer_at, 8)?;
        u64_at(&bytes, 0).ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
    }

    /// Reads the footer, and nothing else.
    ///
    /// # Errors
    ///
    /// Fails if the file is missing, unreadable or of an unsupported version, or its footer is corrupt or of another SSTable.
    pub fn outline(&self, fs: &dyn Fs) -> Result<SstOutline, EngineError> {
        let read = || {
            let file = fs.open(&self.path, OpenMode::Read)?;
            let footer_at = file.length()?.saturating_sub(FOOTER_BYTES as u64);
            Ok((read_exact_at(&*file, footer_at, FOOTER_BYTES)?, footer_at))
        };
        let (bytes, at) =
            read().map_err(|e: io::Error| EngineError::io(format!("read {}", self.path), &e))?;
        let Footer { table, sequence, statistics, .. } = Footer::decode(&bytes, &self.path, at)?;
        if (table, sequence) != (self.table, self.sequence) {
            return Err(EngineError::corrupt(&self.path, at, "the footer of another SSTable"));
        }
        let tokens = TokenRange { first: statistics.first, last: statistics.last };
        Ok(SstOutline { tokens, bytes: at + FOOTER_BYTES as u64, footer_hash: blake3::hash(&bytes).into() })
    }

    /// Reads the whole SSTable, verifying every checksum and that its size is `bytes`.
    ///
    /// # Errors
    ///
    /// Fails if the file is missing, unreadable, corrupt, of an unsupported version or of a different size.
    pub fn check(&self, fs: &dyn Fs, bytes: u64) -> Result<(), EngineError> {
        let sstable = self.open(fs, &Arc::new(SstShared::new(0, BLOCK_BYTES)))?;
        if sstable.file_bytes != bytes {
            let what = format!("file size is {} bytes, expected {bytes}", sstable.file_bytes);
            return Err(EngineError::corrupt(&self.path, 0, what));
        }
        let mut verifier = SstVerifier::new(Arc::new(sstable));
        while verifier.step(1 << 20) > 0 {}
        match verifier.corruptions.first() {
            Some(corruption) => Err(EngineError::corrupt(&self.path, corruption.offset, &corruption.what)),
            None => Ok(()),
        }
    }
}

/// An open SSTable, with the token ranges to read from it.
type SstSelection = (Arc<SsTable>, TokenRanges);

/// Merges SSTables and calls `visitor` once per key with its merged canonical record, in (token, key) order
/// starting at `from`. What range tombstones cover is left out.
///
/// All files are opened up front, so they may be deleted during the call. Memory use is proportional to the
/// maximum number of SSTables that overlap at one token. If `lost` is given, corrupt data is skipped and
/// recorded there.
///
/// # Errors
///
/// Fails if `visitor` fails, a file has an unsupported version, or a file is corrupt or unreadable and `lost`
/// is `None`.
pub fn visit(
    fs: &dyn Fs,
    files: &[SstFile],
    from: Token,
    lost: Option<&UnreadableSstRanges>,
    visitor: &mut dyn FnMut(Token, &[u8], &[u8]) -> Result<(), EngineError>,
) -> Result<(), EngineError> {
    visit_with(fs, files, None, &SeekPosition::start_of(from), lost, visitor)
}

/// Like [`visit`], but may start within a partition. Its range tombstones before `from` are then not applied. Also
/// merges the records of `unwritten`, which must start at `from`.
pub(crate) fn visit_with(
    fs: &dyn Fs,
    files: &[SstFile],
    unwritten: Option<MemtableCursor>,
    from: &SeekPosition,
    lost: Option<&UnreadableSstRanges>,
    visitor: &mut dyn FnMut(Token, &[u8], &[u8]) -> Result<(), EngineError>,
) -> Result<(), EngineError> {
    let mut merge = SstMerge::open_with(fs, files, unwritten, from, lost)?;
    merge.visit_while(&mut |token, key, record| visitor(token, key, record).map(|()| true))
}

/// A visitor of tokens, keys and records that returns whether it wants another.
type PausingVisitor<'a> = dyn FnMut(Token, &[u8], &[u8]) -> Result<bool, EngineError> + 'a;

/// A [`visit`] that can be paused.
pub struct SstMerge {
    merge: MergingCursor,
    /// A restore must not write a covered row and rely on its tombstone, which may be purged before the row arrives.
    filter: RangeFilter,
}

impl SstMerge {
    /// Opens the files, with the parameters of [`visit`].
    ///
    /// # Errors
    ///
    /// Fails if a file has an unsupported version, or is corrupt or unreadable and `lost` is `None`.
    pub fn open(
        fs: &dyn Fs,
        files: &[SstFile],
        from: Token,
        lost: Option<&UnreadableSstRanges>,
    ) -> Result<SstMerge, EngineError> {
        SstMerge::open_with(fs, files, None, &SeekPosition::start_of(from), lost)
    }

    fn open_with(
        fs: &dyn Fs,
        files: &[SstFile],
        unwritten: Option<MemtableCursor>,
        from: &SeekPosition,
        lost: Option<&UnreadableSstRanges>,
    ) -> Result<SstMerge, EngineError> {
        let shared = Arc::new(SstShared::new(0, BLOCK_BYTES));
        let mut sstables = Vec::new();
        for file in files {
            match (file.open(fs, &shared), lost) {
                (Ok(sstable), _) => {
                    let (first, last) = (sstable.statistics.first.max(from.token), sstable.statistics.last);
                    if first <= last {
                        sstables.push((Arc::new(sstable), file.ranges.within(TokenRange { first, last })));
                    }
                }
                (Err(error @ EngineError::Version { .. }), _) | (Err(error), None) => return Err(error),
                (Err(_), Some(lost)) => lost.lock().push((file.path.clone(), TokenRange::ALL)),
            }
        }

        let (from, lost) = (from.clone(), lost.cloned());
        let open = move |(sstable, ranges): SstSelection| {
            let (from, lost) = (from.clone(), lost.clone());
            ranges.into_iter().map(move |TokenRange { first, last }| {
                let start = if first == from.token { from.clone() } else { SeekPosition::start_of(first) };
                let cursor = SstCursor::new(Arc::clone(&sstable), start, last, BlockReadMode::Streamed);
                if let Some(lost) = &lost { cursor.skip_corruption(lost) } else { cursor }
            })
        };
        // Only one SSTable of each run has its index, filter and blocks in memory at a time.
        let cursor = |run: Vec<SstSelection>| {
            Box::new(ConcatCursor::new(run.into_iter().flat_map(open.clone()))) as Box<dyn Cursor>
        };
        let mut cursors: Vec<Box<dyn Cursor>> = runs(sstables).into_iter().map(cursor).collect();
        if let Some(unwritten) = unwritten {
            cursors.push(Box::new(unwritten));
        }

        Ok(SstMerge { merge: MergingCursor::new(cursors)?, filter: RangeFilter::default() })
    }

    /// Calls `visitor` with the next records, until it returns `false` or there are no more.
    ///
    /// # Errors
    ///
    /// Fails if `visitor` fails, or on corrupt or unreadable data that is not skipped.
    pub fn visit_while(&mut self, visitor: &mut PausingVisitor<'_>) -> Result<(), EngineError> {
        let SstMerge { merge, filter } = self;
        while merge.advance()? {
            if let Some(record) = filter.apply(merge.key(), merge.record())?
                && !visitor(merge.token(), merge.key(), record)?
            {
                break;
            }
        }
        Ok(())
    }
}

/// Groups SSTables into sorted runs, each consisting of non-overlapping SSTables in token order.
fn runs(mut sstables: Vec<SstSelection>) -> Vec<Vec<SstSelection>> {
    sstables.sort_by_key(|(sstable, _)| sstable.statistics.first);
    let mut runs: Vec<Vec<SstSelection>> = Vec::new();
    for sstable in sstables {
        let first = sstable.0.statistics.first;
        let ends_before =
            |run: &&mut Vec<SstSelection>| run.last().is_some_and(|(last, _)| last.statistics.last < first);
        match runs.iter_mut().find(ends_before) {
            Some(run) => run.push(sstable),
            None => runs.push(vec![sstable]),
        }
    }
    runs
}
