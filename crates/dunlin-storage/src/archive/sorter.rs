//! Converts time-ordered archive chunks to SSTables, which can be merged with a backup's SSTables in one
//! pass.

use super::chunk::{ArchiveChunk, read_record};
use crate::LogPosition;
use crate::entry::merge_into;
use crate::error::EngineError;
use crate::fs::{Fs, create_dirs};
use crate::manifest::sstable_path;
use crate::members::for_each_stored;
use crate::snapshot::SstFile;
use crate::sstable::writer::SstWriter;
use dunlin_types::codec::{ByteReader, DecodeError};
use dunlin_types::schema::Compression;
use dunlin_types::{TableId, Token};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

/// Block size of the output SSTables. It is large because they are only read sequentially.
const BLOCK_BYTES: usize = 16 << 10;
/// Approximate memory overhead of a buffered entry, in bytes.
const ENTRY_BYTES: usize = 128;
/// Name used in place of a file path in error messages.
const SOURCE: &str = "a commit log archive chunk";

/// Run-generation phase of an external sort: buffers archived records and spills them as SSTables.
pub struct ArchiveSorter<'a> {
    fs: &'a dyn Fs,
    dir: &'a str,
    buffered: BTreeMap<TableId, BTreeMap<(Token, Vec<u8>), Vec<u8>>>,
    bytes: usize,
    bytes_max: usize,
    files: Vec<SstFile>,
}

impl<'a> ArchiveSorter<'a> {
    /// Creates a sorter that spills to `dir` whenever it has buffered about `bytes_max` bytes.
    pub fn new(fs: &'a dyn Fs, dir: &'a str, bytes_max: usize) -> ArchiveSorter<'a> {
        ArchiveSorter { fs, dir, buffered: BTreeMap::new(), bytes: 0, bytes_max, files: Vec::new() }
    }

    /// Adds the chunk's records of the tables selected by `wanted`. A bundle is split into its members.
    ///
    /// # Errors
    ///
    /// Fails if a record is corrupt or an SSTable cannot be written.
    pub fn add(&mut self, chunk: &ArchiveChunk, wanted: impl Fn(TableId) -> bool) -> Result<(), EngineError> {
        let corrupt = |e: DecodeError| EngineError::corrupt(SOURCE, e.offset as u64, e.what);
        let mut records = ByteReader::from_slice(&chunk.records);
        while records.remaining() > 0 {
            let (table, token, key, record) = read_record(&mut records).map_err(corrupt)?;
            if wanted(table) {
                for_each_stored(key, record, |key, record| {
                    self.buffer(table, (token, key.to_vec()), record)
                })?;
            }
        }
        if self.bytes >= self.bytes_max { self.spill() } else { Ok(()) }
    }

    fn buffer(&mut self, table: TableId, at: (Token, Vec<u8>), record: &[u8]) -> Result<(), EngineError> {
        match self.buffered.entry(table).or_default().entry(at) {
            Entry::Vacant(free) => {
                self.bytes += ENTRY_BYTES + free.key().1.len() + free.insert(record.to_vec()).len()
            }
            Entry::Occupied(mut existing) => {
                let before = existing.get().len();
                merge_into(existing.get_mut(), record, &mut Vec::new(), SOURCE)?;
                self.bytes += existing.get().len().saturating_sub(before);
            }
        }
        Ok(())
    }

    /// Spills the remaining records and returns all SSTables that were written.
    ///
    /// # Errors
    ///
    /// Fails if an SSTable cannot be written.
    pub fn finish(mut self) -> Result<Vec<SstFile>, EngineError> {
        self.spill()?;
        Ok(self.files)
    }

    fn spill(&mut self) -> Result<(), EngineError> {
        create_dirs(self.fs, self.dir).map_err(|e| EngineError::io(format!("create {}", self.dir), &e))?;
        for (table, entries) in std::mem::take(&mut self.buffered) {
            let sequence = self.files.len() as u64 + 1;
            let path = sstable_path(self.dir, table, sequence);
            let mut writer =
                SstWriter::create(self.fs, path.clone(), table, sequence, Compression::Lz4, BLOCK_BYTES)?;
            for ((token, key), record) in entries {
                writer.push(token, &key, &record, LogPosition::default())?;
            }
            writer.finish()?;
            self.files.push(SstFile { path, table, sequence });
        }
        self.bytes = 0;
        Ok(())
    }
}
