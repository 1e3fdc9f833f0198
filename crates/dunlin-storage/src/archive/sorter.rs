//! Records of chunks, which are in the order of time, as SSTables: those can be joined with a backup's in one pass.

use super::chunk::{Chunk, read_record};
use crate::entry::join_into;
use crate::error::EngineError;
use crate::fs::{Fs, create_dirs};
use crate::manifest::sstable_path;
use crate::snapshot::SstFile;
use crate::sstable::writer::SstWriter;
use dunlin_types::codec::Reader;
use dunlin_types::schema::Compression;
use dunlin_types::{TableId, Token};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

/// They are read from front to end.
const BLOCK_BYTES: usize = 16 << 10;
/// About what an entry takes of memory beside its bytes.
const ENTRY_BYTES: usize = 128;
/// Stands in errors where a file would.
const SOURCE: &str = "a chunk of the archive";

/// An external sort, up to its runs.
pub struct Sorter<'a> {
    fs: &'a dyn Fs,
    dir: &'a str,
    held: BTreeMap<TableId, BTreeMap<(Token, Vec<u8>), Vec<u8>>>,
    bytes: usize,
    bytes_max: usize,
    files: Vec<SstFile>,
}

impl<'a> Sorter<'a> {
    /// Writes into that folder whenever it holds about so much.
    pub fn new(fs: &'a dyn Fs, dir: &'a str, bytes_max: usize) -> Sorter<'a> {
        Sorter { fs, dir, held: BTreeMap::new(), bytes: 0, bytes_max, files: Vec::new() }
    }

    /// Takes the records of the tables that are wanted.
    pub fn add(&mut self, chunk: &Chunk, wanted: impl Fn(TableId) -> bool) -> Result<(), EngineError> {
        let (mut records, mut scratch) = (Reader::of_slice(&chunk.records), Vec::new());
        while records.remaining() > 0 {
            let (table, token, key, record) = read_record(&mut records)
                .map_err(|e| EngineError::damaged(SOURCE, e.offset as u64, e.what))?;
            if !wanted(table) {
                continue;
            }
            match self.held.entry(table).or_default().entry((token, key.to_vec())) {
                Entry::Vacant(free) => {
                    self.bytes += ENTRY_BYTES + key.len() + free.insert(record.to_vec()).len()
                }
                Entry::Occupied(mut held) => {
                    let before = held.get().len();
                    join_into(held.get_mut(), record, &mut scratch, SOURCE)?;
                    self.bytes += held.get().len().saturating_sub(before);
                }
            }
        }
        if self.bytes >= self.bytes_max { self.spill() } else { Ok(()) }
    }

    /// The SSTables that hold all that was added.
    pub fn finish(mut self) -> Result<Vec<SstFile>, EngineError> {
        self.spill()?;
        Ok(self.files)
    }

    fn spill(&mut self) -> Result<(), EngineError> {
        create_dirs(self.fs, self.dir).map_err(|e| EngineError::io(format!("create {}", self.dir), &e))?;
        for (table, entries) in std::mem::take(&mut self.held) {
            let sequence = self.files.len() as u64 + 1;
            let path = sstable_path(self.dir, table, sequence);
            let mut writer =
                SstWriter::create(self.fs, path.clone(), table, sequence, Compression::Lz4, BLOCK_BYTES)?;
            for ((token, key), record) in entries {
                writer.push(token, &key, &record)?;
            }
            writer.finish()?;
            self.files.push(SstFile { path, table, sequence });
        }
        self.bytes = 0;
        Ok(())
    }
}
