//! The SSTables of a snapshot as files that may lie anywhere: where they were linked, or in a backup.

use super::SnapshotTable;
use crate::checksum::u64_at;
use crate::entry::{Cursor, Merge};
use crate::error::{EngineError, OpenError};
use crate::fs::{Fs, OpenMode, read_exact_at};
use crate::manifest;
use crate::memtable::Place;
use crate::sstable::verify::SstVerifier;
use crate::sstable::{Blocks, FOOTER_BYTES, SsTable, SstCursor, SstShared};
use dunlin_types::{TableId, Token, TokenRange};
use parking_lot::Mutex;
use std::io;
use std::sync::Arc;

/// For readers that keep no blocks.
const BLOCK_BYTES: usize = 4096;

/// An SSTable.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SstFile {
    /// Where it lies.
    pub path: String,
    /// Of which table.
    pub table: TableId,
    /// Its number among the table's.
    pub sequence: u64,
}

impl SnapshotTable {
    /// Its SSTables below the snapshot's folder, and their lengths.
    pub fn files(&self, folder: &str) -> Vec<(SstFile, u64)> {
        let dir = manifest::below(folder, &self.dir);
        let file = |&(sequence, bytes): &(u64, u64)| {
            let path = manifest::sstable_path(&dir, self.table, sequence);
            (SstFile { path, table: self.table, sequence }, bytes)
        };
        self.sstables.iter().map(file).collect()
    }
}

impl SstFile {
    fn open(&self, fs: &dyn Fs, shared: &Arc<SstShared>) -> Result<SsTable, OpenError> {
        SsTable::open(fs, &self.path, self.table, self.sequence, shared)
    }

    /// The checksum of its footer, which has its table, number, lengths and statistics: with the length, what tells it
    /// from any other SSTable of a node, also from one that got the same number after a restore.
    pub fn mark(&self, fs: &dyn Fs) -> io::Result<u64> {
        let file = fs.open(&self.path, OpenMode::Read)?;
        let footer_at = file.length()?.saturating_sub(FOOTER_BYTES as u64);
        let bytes = read_exact_at(&*file, footer_at, 8)?;
        u64_at(&bytes, 0).ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
    }

    /// Reads all of it and checks every checksum, and that it is as long as it was.
    pub fn check(&self, fs: &dyn Fs, bytes: u64) -> Result<(), OpenError> {
        let sstable = self.open(fs, &Arc::new(SstShared::new(0, BLOCK_BYTES)))?;
        if sstable.file_bytes() != bytes {
            let what = format!("it has {} bytes, not {bytes}", sstable.file_bytes());
            return Err(EngineError::damaged(&self.path, 0, what).into());
        }
        let mut verifier = SstVerifier::new(Arc::new(sstable));
        while verifier.step(1 << 20) > 0 {}
        match verifier.damages().first() {
            Some(damage) => Err(EngineError::damaged(&self.path, damage.offset, damage.what).into()),
            None => Ok(()),
        }
    }
}

/// What could not be read: SSTables, by their paths, and their tokens.
pub type Lost = Arc<Mutex<Vec<(String, TokenRange)>>>;

/// Shows what SSTables hold together: each key once, with its canonical record joined, in (token, key) order from a token
/// on, until `show` fails. All are open from the beginning, so they may be removed meanwhile; memory is taken for as many as
/// there are over one token. Damage is an error, or is left out and noted in `lost`.
pub fn visit(
    fs: &dyn Fs,
    files: &[SstFile],
    from: Token,
    lost: Option<&Lost>,
    show: &mut dyn FnMut(Token, &[u8], &[u8]) -> Result<(), EngineError>,
) -> Result<(), OpenError> {
    let shared = Arc::new(SstShared::new(0, BLOCK_BYTES));
    let mut sstables = Vec::new();
    for file in files {
        match (file.open(fs, &shared), lost) {
            (Ok(sstable), _) => sstables.push(Arc::new(sstable)),
            (Err(OpenError::Engine(_)), Some(lost)) => lost.lock().push((file.path.clone(), TokenRange::ALL)),
            (Err(error), _) => return Err(error),
        }
    }
    let cursor = |run: Vec<Arc<SsTable>>| -> Box<dyn Cursor> {
        Box::new(RunCursor { rest: run.into_iter(), from, open: None, lost: lost.cloned() })
    };
    let mut merge = Merge::new(runs(sstables).into_iter().map(cursor).collect())?;
    while merge.advance()? {
        show(merge.token(), merge.key(), merge.record())?;
    }
    Ok(())
}

/// Puts SSTables behind one another that share no token.
fn runs(mut sstables: Vec<Arc<SsTable>>) -> Vec<Vec<Arc<SsTable>>> {
    sstables.sort_by_key(|sstable| sstable.statistics().first);
    let mut runs: Vec<Vec<Arc<SsTable>>> = Vec::new();
    for sstable in sstables {
        let first = sstable.statistics().first;
        let ends_before =
            |run: &&mut Vec<Arc<SsTable>>| run.last().is_some_and(|last| last.statistics().last < first);
        match runs.iter_mut().find(ends_before) {
            Some(run) => run.push(sstable),
            None => runs.push(vec![sstable]),
        }
    }
    runs
}

/// Reads a run: of one SSTable at a time index, filter and blocks are in memory.
struct RunCursor {
    rest: std::vec::IntoIter<Arc<SsTable>>,
    from: Token,
    open: Option<SstCursor>,
    lost: Option<Lost>,
}

impl RunCursor {
    fn opened(&self) -> &SstCursor {
        self.open.as_ref().expect("asked only after advance gave true")
    }
}

impl Cursor for RunCursor {
    fn advance(&mut self) -> Result<bool, EngineError> {
        loop {
            if let Some(open) = &mut self.open {
                if open.advance()? {
                    return Ok(true);
                }
                if let Some(lost) = &self.lost {
                    lost.lock().extend(open.lost().iter().map(|range| (open.path().to_owned(), *range)));
                }
                self.open = None;
            }
            let Some(sstable) = self.rest.next() else { return Ok(false) };
            let place = Place { token: self.from, after: None };
            let cursor = SstCursor::new(sstable, place, Token(u64::MAX), Blocks::Streamed);
            self.open = Some(if self.lost.is_some() { cursor.past_damage() } else { cursor });
        }
    }

    fn token(&self) -> Token {
        self.opened().token()
    }

    fn key(&self) -> &[u8] {
        self.opened().key()
    }

    fn record(&self) -> &[u8] {
        self.opened().record()
    }
}
