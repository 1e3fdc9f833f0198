//! Benchmark hook for measuring a single SSTable (`examples/sstable.rs`); not part of the public API.

use super::writer::SstWriter;
use super::{BlockReadMode, FilterHash, SsTable, SstCursor, SstShared};
use crate::LogPosition;
use crate::cursor::{Cursor, SeekPosition};
use crate::error::EngineError;
use crate::fs::Fs;
use crate::read_mode::ReadMode;
use dunlin_types::schema::Compression;
use dunlin_types::{TableId, Token};
use std::sync::Arc;

/// A single SSTable with its own block cache, for benchmarks.
pub struct Probe(Arc<SsTable>);

impl Probe {
    /// Writes the entries, which must be sorted, to an SSTable and opens it.
    ///
    /// # Errors
    ///
    /// Fails if a record is malformed or the file cannot be written.
    pub fn build(
        fs: &dyn Fs,
        entries: impl Iterator<Item = (Token, Vec<u8>, Vec<u8>)>,
        compression: Compression,
        block_bytes: usize,
        cache_bytes: u64,
    ) -> Result<Probe, EngineError> {
        let mut writer =
            SstWriter::create(fs, "probe.sst".to_owned(), TableId(1), 1, compression, block_bytes)?;
        for (token, key, record) in entries {
            writer.push(token, &key, &record, LogPosition::default())?;
        }
        writer.finish()?;
        let shared = Arc::new(SstShared::new(cache_bytes, block_bytes));
        let table =
            SsTable::open(fs, "probe.sst", TableId(1), 1, &shared).expect("the SSTable was just written");
        Ok(Probe(Arc::new(table)))
    }

    /// Looks up a key and returns the length of its record.
    ///
    /// # Errors
    ///
    /// Fails if the SSTable is corrupt or unreadable.
    pub fn get(&self, token: Token, key: &[u8]) -> Result<Option<usize>, EngineError> {
        if !self.0.may_contain(token, FilterHash::new(token), ReadMode::Blocking) {
            return Ok(None);
        }
        self.0.get_with(token, key, ReadMode::Blocking, <[u8]>::len)
    }

    /// Reads up to `limit` entries starting at a token, and returns their total size in bytes.
    ///
    /// # Errors
    ///
    /// Fails if the SSTable is corrupt or unreadable.
    pub fn scan(&self, from: Token, limit: usize) -> Result<usize, EngineError> {
        let from = SeekPosition::start_of(from);
        let mut cursor =
            SstCursor::new(self.0.clone(), from, Token(u64::MAX), BlockReadMode::Cached(ReadMode::Blocking));
        let mut bytes = 0;
        for _ in 0..limit {
            if !cursor.advance()? {
                break;
            }
            bytes += cursor.key().len() + cursor.record().len();
        }
        Ok(bytes)
    }

    /// Reads all entries the way a compaction does, and returns their total size in bytes.
    ///
    /// # Errors
    ///
    /// Fails if the SSTable is corrupt or unreadable.
    pub fn read_all(&self) -> Result<usize, EngineError> {
        let from = SeekPosition::start_of(Token(0));
        let mut cursor = SstCursor::new(self.0.clone(), from, Token(u64::MAX), BlockReadMode::Streamed);
        let mut bytes = 0;
        while cursor.advance()? {
            bytes += cursor.key().len() + cursor.record().len();
        }
        Ok(bytes)
    }

    /// Returns the file size in bytes.
    pub fn file_bytes(&self) -> u64 {
        self.0.file_bytes()
    }
}
