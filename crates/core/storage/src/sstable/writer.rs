//! SSTable writer, which takes entries in (token, key) order.

use super::block::{BlockBuilder, fills_block};
use super::boundaries::separator;
use super::footer::{BlockHandle, Footer};
use super::index_writer::IndexWriter;
use super::page::{BlockPage, corrupt_page, visit_block};
use super::part::PartBuffer;
use super::segment::{Posting, SEGMENT_BLOCKS_MAX};
use super::segment_writer::SegmentWriter;
use super::statistics::SstStatistics;
use crate::LogPosition;
use crate::checksum::checksum;
use crate::error::EngineError;
use crate::fs::{Fs, FsFile, OpenMode};
use crate::terms::TermExtractor;
use dunlin_types::schema::Compression;
use dunlin_types::{TableId, Token, TokenRange};
use std::sync::Arc;

/// Size at which the write buffer is written to the file.
const BUFFER_BYTES: usize = 256 << 10;
/// Number of bytes between incremental fsyncs. Syncing a whole file at once would stall the commit log's disk
/// access.
const SYNC_EVERY_BYTES: u64 = 2 << 20;
/// Maximum block size with secondary indexes, whose postings have 16 bits for the entry.
const INDEXED_BLOCK_BYTES_MAX: usize = 256 << 10;
/// Number of secondary indexes beyond which they share their memory for sorting.
const SORT_BUFFERS_MAX: usize = 4;

pub(crate) struct SstWriter {
    path: String,
    file: Arc<dyn FsFile>,
    table: TableId,
    sequence: u64,
    block_bytes: usize,
    block: BlockBuilder,
    raw: Vec<u8>,
    /// Last key of the finished blocks.
    last_stored_key: Vec<u8>,
    has_one_position: bool,
    index: IndexWriter,
    statistics: SstStatistics,
    secondary: Vec<SegmentWriter>,
    /// First data block of the segments that `secondary` is collecting.
    segment_start: usize,
    /// Total size of the buffered postings at which these segments are written, in bytes.
    segment_bytes: u64,
    out: PartBuffer,
    /// Number of bytes between incremental fsyncs.
    sync_bytes: u64,
}

impl SstWriter {
    /// Creates the SSTable file. It is not live until a manifest lists it.
    pub(crate) fn create(
        fs: &dyn Fs,
        path: String,
        table: TableId,
        sequence: u64,
        compression: Compression,
        block_bytes: usize,
    ) -> Result<SstWriter, EngineError> {
        let file =
            fs.open(&path, OpenMode::Truncate).map_err(|e| EngineError::io(format!("create {path}"), &e))?;
        let salt = checksum(table.0, &sequence.to_le_bytes());

        Ok(SstWriter {
            path,
            file,
            table,
            sequence,
            block_bytes,
            block: BlockBuilder::default(),
            raw: Vec::new(),
            last_stored_key: Vec::new(),
            has_one_position: false,
            index: IndexWriter::new([0; 16]),
            statistics: SstStatistics::new(),
            secondary: Vec::new(),
            segment_start: 0,
            segment_bytes: u64::MAX,
            out: PartBuffer::new(compression, salt),
            sync_bytes: SYNC_EVERY_BYTES,
        })
    }

    /// Makes a new writer build secondary indexes, for each of which it sorts about `sort_bytes` at a time.
    pub(crate) fn with_indexes(mut self, indexes: &[Arc<dyn TermExtractor>], sort_bytes: u64) -> SstWriter {
        if !indexes.is_empty() {
            self.secondary = indexes.iter().cloned().map(SegmentWriter::new).collect();
            self.segment_bytes = sort_bytes.saturating_mul(indexes.len().min(SORT_BUFFERS_MAX) as u64);
            self.block_bytes = self.block_bytes.min(INDEXED_BLOCK_BYTES_MAX);
        }
        self
    }

    /// Makes a new writer hash with this secret in the Bloom filter.
    pub(crate) fn with_filter_secret(self, secret: [u8; 16]) -> SstWriter {
        SstWriter { index: IndexWriter::new(secret), ..self }
    }

    /// Makes the writer sync only the finished file, as object storage requires: there, a sync ends the upload.
    pub(crate) fn with_single_sync(mut self) -> SstWriter {
        self.sync_bytes = u64::MAX;
        self
    }

    /// Returns the stored size of the blocks finished so far.
    pub(crate) fn stored_bytes(&self) -> u64 {
        self.out.offset()
    }

    pub(crate) fn entries(&self) -> u64 {
        self.statistics.entries
    }

    /// Appends an entry, which must sort after the previous one, and returns its approximate size. Fails if
    /// its token is out of order, the record is malformed or the file cannot be written.
    pub(crate) fn push(
        &mut self,
        token: Token,
        key: &[u8],
        record: &[u8],
        changed: LogPosition,
    ) -> Result<u64, EngineError> {
        // Readers search by token, and a compaction passes on the order that it finds on disk.
        let last = (self.entries() > 0).then_some(self.statistics.last);
        if last > Some(token) {
            return Err(EngineError::corrupt(&self.path, 0, "an input of this file is not in token order"));
        }
        debug_assert!(last < Some(token) || self.block.last_key() < key, "{}: keys must ascend", self.path);

        if self.block.is_full(self.block_bytes, token, key) {
            self.finish_block(&[])?;
        }
        if self.block.count() == 0 {
            self.start_block(token, key, record);
        }

        let place = (self.block.first().unwrap_or(token), self.block.count());
        self.note_entry(token, key, record, changed, place)?;
        if fills_block(self.block_bytes, key, record) {
            self.block.push(token, key, &[], changed);
            self.finish_block(record)?;
        } else {
            self.block.push(token, key, record, changed);
        }
        Ok((key.len() + record.len() + 16) as u64)
    }

    /// Verifies the blocks of a page and appends them as they are stored. Their entries must sort after the previous
    /// ones. Returns the range from their first to their last token. A writer takes either pages or single entries.
    pub(crate) fn push_page(
        &mut self,
        page: &BlockPage,
        pace: &mut dyn FnMut(usize),
    ) -> Result<Option<TokenRange>, EngineError> {
        debug_assert_eq!(self.block.count(), 0, "{}: pages must not follow single entries", self.path);

        let mut buffer = Vec::new();
        let mut page_first = None;
        page.for_each_part(|part| {
            let mut first = Token(0);
            let mut entry = 0;
            visit_block(part, &mut buffer, |token, key, record| {
                if entry == 0 {
                    first = token;
                    self.check_stored_block(token, key)?;
                    self.start_block(token, key, record);
                }
                if entry > usize::from(u16::MAX) && !self.secondary.is_empty() {
                    return Err(corrupt_page(0, "a block has too many entries for a secondary index"));
                }
                self.note_entry(token, key, record, LogPosition(0), (first, entry))?;
                key.clone_into(&mut self.last_stored_key);
                entry += 1;
                Ok(())
            })?;

            page_first = page_first.or(Some(first));
            pace(buffer.len());
            let handle = self.out.append_stored(part);
            self.note_block(first, handle)
        })?;
        Ok(page_first.map(|first| TokenRange { first, last: self.statistics.last }))
    }

    /// Checks that the first entry of a stored block follows the previous block, whose token it may continue.
    fn check_stored_block(&self, token: Token, key: &[u8]) -> Result<(), EngineError> {
        if self.entries() > 0 && (token, key) <= (self.statistics.last, &self.last_stored_key[..]) {
            return Err(corrupt_page(0, "a block does not follow the one before it"));
        }
        Ok(())
    }

    /// Begins a block with this entry. First appends the index partition and the segments that are due, which
    /// must not come between the blocks of a partition.
    fn start_block(&mut self, token: Token, key: &[u8], record: &[u8]) {
        let continues_token = self.entries() > 0 && token == self.statistics.last;
        let buffered: usize = self.secondary.iter().map(SegmentWriter::bytes).sum();
        let are_segments_due = buffered as u64 >= self.segment_bytes
            || self.index.blocks() - self.segment_start == SEGMENT_BLOCKS_MAX;

        if are_segments_due || self.index.is_partition_full(self.block_bytes) {
            if continues_token {
                self.index.add_successor(token, key, record);
            }
            self.index.finish_partition(&mut self.out);
        }
        if are_segments_due {
            self.finish_segments();
        }
        if continues_token {
            self.index.continue_token(separator(&self.last_stored_key, key));
        }
    }

    /// Gives all entries the same change position, whatever their blocks say. No entry may follow.
    pub(crate) fn set_position(&mut self, position: LogPosition) {
        self.statistics.changed_max = position;
        self.has_one_position = true;
    }

    /// Adds an entry of the next block to the filter, the statistics and the indexes. `first` is the first token of
    /// that block, and `entry` the number of the entry in it.
    #[inline]
    fn note_entry(
        &mut self,
        token: Token,
        key: &[u8],
        record: &[u8],
        changed: LogPosition,
        (first, entry): (Token, usize),
    ) -> Result<(), EngineError> {
        let written = self.statistics.add(token, key, record, changed)?;
        self.index.add_entry(token, key, record, written, first);
        for index in &mut self.secondary {
            let narrow =
                |number| u16::try_from(number).expect("the sizes of segments and blocks are limited");
            let block = narrow(self.index.blocks() - self.segment_start);
            index.push(key, record, Posting { block, entry: narrow(entry) });
        }
        Ok(())
    }

    /// Writes the last block, the rest of the index and the footer, fsyncs the file and returns its size. The directory
    /// entry is not synced. At least one entry must have been added.
    pub(crate) fn finish(&mut self) -> Result<u64, EngineError> {
        debug_assert!(self.entries() > 0, "an empty SSTable would be read as corrupt");
        self.finish_block(&[])?;
        self.index.finish_partition(&mut self.out);
        self.finish_segments();

        let index = self.index.finish(&mut self.out);
        let mut directory = Vec::new();
        for writer in &self.secondary {
            writer.index.encode(&mut directory);
        }
        let directory = if directory.is_empty() {
            BlockHandle { offset: self.stored_bytes(), bytes: 0 }
        } else {
            self.out.append_plain(&directory)
        };

        let SstWriter { table, sequence, statistics, has_one_position, .. } = *self;
        let footer =
            Footer { table, sequence, salt: self.out.salt, index, directory, statistics, has_one_position };

        self.out.bytes.extend_from_slice(&footer.encode());
        self.write_out()?;
        self.sync()?;
        Ok(self.out.written)
    }

    /// Appends the current block, if it has entries. `record` completes the last of them.
    fn finish_block(&mut self, record: &[u8]) -> Result<(), EngineError> {
        let Some(first) = self.block.first() else { return Ok(()) };
        self.block.last_key().clone_into(&mut self.last_stored_key);
        self.block.take_with(record, &mut self.raw);
        let handle = self.out.append_block(&self.raw);
        self.note_block(first, handle)
    }

    /// Adds the block that was just appended to the index, and writes the buffer if it is full.
    fn note_block(&mut self, first: Token, handle: BlockHandle) -> Result<(), EngineError> {
        self.index.add_block(first, handle.bytes);
        if self.out.bytes.len() >= BUFFER_BYTES {
            let before = self.out.written;
            self.write_out()?;
            if self.out.written / self.sync_bytes > before / self.sync_bytes {
                self.sync()?;
            }
        }
        Ok(())
    }

    /// Appends each secondary index's segment for the data blocks since the last call.
    fn finish_segments(&mut self) {
        let data_blocks = self.segment_start..self.index.blocks();
        self.segment_start = data_blocks.end;
        for index in &mut self.secondary {
            index.finish_segment(data_blocks.clone(), self.block_bytes, &mut self.out);
        }
    }

    fn sync(&self) -> Result<(), EngineError> {
        self.file.sync().map_err(|e| EngineError::io(format!("sync {}", self.path), &e))
    }

    fn write_out(&mut self) -> Result<(), EngineError> {
        self.file
            .write_at(self.out.written, &self.out.bytes)
            .map_err(|e| EngineError::io(format!("write {}", self.path), &e))?;
        self.out.written += self.out.bytes.len() as u64;
        self.out.bytes.clear();
        Ok(())
    }
}
