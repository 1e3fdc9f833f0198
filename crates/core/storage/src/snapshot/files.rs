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
use crate::sstable::{BlockReadMode, FOOTER_BYTES, SsTable, SstCursor, SstShared, UnreadableSstRanges};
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

    let open = |(sstable, ranges): SstSelection| {
        ranges.into_iter().map(move |TokenRange { first, last }| {
            let start = if first == from.token { from.clone() } else { SeekPosition::start_of(first) };
            let cursor = SstCursor::new(Arc::clone(&sstable), start, last, BlockReadMode::Streamed);
            if let Some(lost) = lost { cursor.skip_corruption(lost) } else { cursor }
        })
    };
    // Only one SSTable of each run has its index, filter and blocks in memory at a time.
    let cursor = |run: Vec<SstSelection>| {
        Box::new(ConcatCursor::new(run.into_iter().flat_map(open))) as Box<dyn Cursor>
    };
    let mut cursors: Vec<Box<dyn Cursor + '_>> = runs(sstables).into_iter().map(cursor).collect();
    if let Some(unwritten) = unwritten {
        cursors.push(Box::new(unwritten));
    }

    let mut merge = MergingCursor::new(cursors)?;
    // A restore must not write a covered row and rely on its tombstone, which may be purged before the row arrives.
    let mut filter = RangeFilter::default();
    while merge.advance()? {
        if let Some(record) = filter.apply(merge.key(), merge.record())? {
            visitor(merge.token(), merge.key(), record)?;
        }
    }
    Ok(())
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
