//! Converts records in any order, such as those of archive chunks, to SSTables that can be merged in one pass.

use super::chunk::{ArchiveChunk, read_record};
use crate::LogPosition;
use crate::cursor::{Cursor, SeekPosition};
use crate::entry::malformed_record;
use crate::error::EngineError;
use crate::fs::{Fs, create_dirs};
use crate::manifest::sstable_path;
use crate::memtable::{ChunkPool, Memtable, MemtableCursor};
use crate::snapshot::{SstFile, visit_with};
use crate::sstable::writer::SstWriter;
use dunlin_types::codec::{ByteReader, DecodeError};
use dunlin_types::schema::Compression;
use dunlin_types::{CheckedRecord, KeyRef, TableId, Token};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Block size of the output SSTables. It is large because they are only read sequentially.
const BLOCK_BYTES: usize = 16 << 10;
/// Name used in place of a file path in error messages.
const SOURCE: &str = "a commit log archive chunk";

/// Run-generation phase of an external sort: buffers records and spills them as SSTables.
pub struct RecordSorter<'a> {
    fs: &'a dyn Fs,
    dir: &'a str,
    buffered: BTreeMap<TableId, Memtable>,
    bytes: u64,
    bytes_max: usize,
    files: Vec<SstFile>,
}

impl<'a> RecordSorter<'a> {
    /// Creates a sorter that spills to `dir` whenever it has buffered about `bytes_max` bytes.
    pub fn new(fs: &'a dyn Fs, dir: &'a str, bytes_max: usize) -> RecordSorter<'a> {
        RecordSorter { fs, dir, buffered: BTreeMap::new(), bytes: 0, bytes_max, files: Vec::new() }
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
                self.push(KeyRef { table, token, key }, record)?;
            }
        }
        Ok(())
    }

    /// Adds an encoded record. A bundle is split into its members.
    ///
    /// # Errors
    ///
    /// Fails if the record is malformed or an SSTable cannot be written.
    pub fn push(&mut self, at: KeyRef<'_>, record: &[u8]) -> Result<(), EngineError> {
        let record = &CheckedRecord::parse(record).map_err(malformed_record)?;
        let empty = || Memtable::new(&Arc::new(ChunkPool::new(0)));
        let memtable = self.buffered.entry(at.table).or_insert_with(empty);
        self.bytes += memtable.merge(at.token, at.key, record, LogPosition(0), LogPosition(0), |_, _| {})?;
        if self.bytes >= self.bytes_max as u64 { self.spill() } else { Ok(()) }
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

    /// Returns the records of one table. Unlike [`RecordSorter::finish`], it leaves the remaining ones in memory.
    pub fn into_records(mut self, table: TableId) -> SortedRecords {
        self.files.retain(|file| file.table == table);
        SortedRecords { files: self.files, unwritten: self.buffered.remove(&table) }
    }

    fn spill(&mut self) -> Result<(), EngineError> {
        create_dirs(self.fs, self.dir).map_err(|e| EngineError::io(format!("create {}", self.dir), &e))?;

        for (table, memtable) in std::mem::take(&mut self.buffered).into_iter().filter(|(_, m)| !m.is_empty())
        {
            let sequence = self.files.len() as u64 + 1;
            let path = sstable_path(self.dir, table, sequence);
            let mut writer =
                SstWriter::create(self.fs, path.clone(), table, sequence, Compression::Lz4, BLOCK_BYTES)?
                    .with_single_sync();

            let from = SeekPosition::start_of(Token(0));
            let mut cursor = MemtableCursor::new(Arc::new(memtable), from, Token(u64::MAX), usize::MAX);
            while cursor.advance()? {
                writer.push(cursor.token(), cursor.key(), cursor.record(), LogPosition(0))?;
            }
            writer.finish()?;
            self.files.push(SstFile { path, table, sequence, ranges: dunlin_types::TokenRange::ALL.into() });
        }

        self.bytes = 0;
        Ok(())
    }
}

/// The records of one table that a [`RecordSorter`] has taken.
pub struct SortedRecords {
    files: Vec<SstFile>,
    unwritten: Option<Memtable>,
}

impl SortedRecords {
    /// Visits the merged records from the token `from`, as [`crate::snapshot::visit`] does. `fs` must be the sorter's.
    ///
    /// # Errors
    ///
    /// Fails if `visitor` fails, or an SSTable cannot be read.
    pub fn visit(
        self,
        fs: &dyn Fs,
        from: Token,
        visitor: &mut dyn FnMut(Token, &[u8], &[u8]) -> Result<(), EngineError>,
    ) -> Result<(), EngineError> {
        let from = SeekPosition::start_of(from);
        let cursor = |memtable: Memtable| {
            MemtableCursor::new(Arc::new(memtable), from.clone(), Token(u64::MAX), usize::MAX)
        };
        visit_with(fs, &self.files, self.unwritten.map(cursor), &from, None, visitor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::archive::chunk::put_record;
    use crate::checksum::checksum;
    use crate::commit_log::frame::LogRecordRef;
    use crate::fs::memory::{FsOperationKind, MemFs};
    use dunlin_types::record::LwwRecord;
    use dunlin_types::{HostId, Micros, Record, RecordValue};

    /// Sorts one incompressible value of `count` * 8 bytes and returns the number of syncs.
    fn syncs(count: u64) -> u64 {
        let data: Vec<u8> = (0..count).flat_map(|n| checksum(0, &n.to_le_bytes()).to_le_bytes()).collect();
        let value = RecordValue { written: Micros(1), expires: None, data: Some(data.into()) };
        let record = Record::Latest(LwwRecord::new(HostId([1; 16]), value)).to_bytes();
        let logged =
            LogRecordRef { position: 0, table: TableId(1), token: Token(1), key: b"k", record: &record };
        let (fs, mut records) = (MemFs::new(), Vec::new());
        put_record(&mut records, &logged);
        let (since, until, position) = (Micros(0), Micros(1), LogPosition(0));
        let mut sorter = RecordSorter::new(&fs, "sorted", usize::MAX);
        sorter
            .add(&ArchiveChunk { since, until, wall: until, metadata: Vec::new(), position, records }, |_| {
                true
            })
            .unwrap();
        assert_eq!(sorter.finish().unwrap().len(), 1);
        fs.statistics().operations[&FsOperationKind::Sync]
    }

    #[test]
    fn unwritten_records_are_merged_with_spilled_ones() {
        let record = |time: u64| {
            Record::Latest(LwwRecord::new(HostId([1; 16]), RecordValue::tombstone(Micros(time)))).to_bytes()
        };
        let (fs, table) = (MemFs::new(), TableId(1));
        let mut sorter = RecordSorter::new(&fs, "sorted", usize::MAX);
        for (token, time) in [(1, 1), (3, 2), (4, 1), (5, 1)] {
            sorter.push(KeyRef::new(table, Token(token), "k"), &record(time)).unwrap();
        }
        sorter.spill().unwrap();
        for (token, time) in [(4, 2), (3, 1), (2, 1), (0, 1)] {
            sorter.push(KeyRef::new(table, Token(token), "k"), &record(time)).unwrap();
        }
        let mut seen = Vec::new();
        let visited = sorter.into_records(table).visit(&fs, Token(2), &mut |token, _, bytes| {
            seen.push((token.0, bytes.to_vec()));
            Ok(())
        });
        visited.unwrap();
        assert_eq!(
            seen,
            [(2, 1), (3, 2), (4, 2), (5, 1)].map(|(token, time)| (token, record(time).to_vec()))
        );
    }

    #[test]
    fn a_large_sstable_is_synced_only_when_complete() {
        assert_eq!(syncs(300_000), syncs(1));
    }
}
