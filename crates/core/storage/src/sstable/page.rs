//! Pages of data blocks: the form in which sorted records travel from one table's SSTables to another's.
//!
//! A page is a sequence of parts, each preceded by its length. A block keeps its stored bytes on the way. Only its
//! checksum is replaced, after it was verified, because that binds a part to its file and offset.

use super::SsTable;
use super::block::{Block, BlockBuilder};
use super::footer::BlockHandle;
use super::part::{PartBuffer, SstPart};
use crate::LogPosition;
use crate::cursor::SeekPosition;
use crate::error::EngineError;
use crate::members::check_key;
use crate::options::ReadMode;
use bytes::Bytes;
use dunlin_types::record::raw;
use dunlin_types::schema::Compression;
use dunlin_types::{Position, Record, Token, TokenRange};
use serde::{Deserialize, Deserializer, Serialize};
use std::ops::Range;

/// Salt of the checksums in every page.
pub(super) const PAGE_SALT: u64 = u64::from_le_bytes(*b"DBLKPAGE");
/// Size of the length that precedes each part.
const LENGTH_BYTES: usize = size_of::<u32>();

/// Records of one table in (token, key) order, as compressed SSTable blocks.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct BlockPage {
    /// The blocks with their checksums; empty if there is no record.
    #[serde(deserialize_with = "copy_borrowed")]
    pub blocks: Bytes,
    /// Position after which the next page starts, if the exported range has more records.
    pub resume: Option<Position>,
}

/// Deserialises bytes without zeroing their buffer first.
fn copy_borrowed<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Bytes, D::Error> {
    <&[u8]>::deserialize(deserializer).map(Bytes::copy_from_slice)
}

impl BlockPage {
    /// Verifies and decodes the page, and calls `visitor` with each token, key and canonical record.
    ///
    /// # Errors
    ///
    /// Fails with the first error of `visitor`, or if the page is corrupt. Some records may have been visited by then.
    pub fn visit(
        &self,
        visitor: &mut dyn FnMut(Token, &[u8], &[u8]) -> Result<(), EngineError>,
    ) -> Result<(), EngineError> {
        let mut buffer = Vec::new();
        self.for_each_part(|part| visit_block(part, &mut buffer, &mut *visitor))
    }

    /// Calls `visitor` with each stored block, once its checksum has been verified.
    pub(super) fn for_each_part(
        &self,
        mut visitor: impl FnMut(&SstPart<'_>) -> Result<(), EngineError>,
    ) -> Result<(), EngineError> {
        let mut rest = &self.blocks[..];
        while !rest.is_empty() {
            let offset = (self.blocks.len() - rest.len() + LENGTH_BYTES) as u64;
            let corrupt = || corrupt_page(offset, "wrong length or checksum of a block");
            let (length, after) = rest.split_first_chunk::<LENGTH_BYTES>().ok_or_else(corrupt)?;
            let length = u32::from_le_bytes(*length) as usize;
            let (stored, after) = after.split_at_checked(length).ok_or_else(corrupt)?;
            visitor(&SstPart::check(stored, PAGE_SALT, offset).ok_or_else(corrupt)?)?;
            rest = after;
        }
        Ok(())
    }
}

pub(super) fn corrupt_page(offset: u64, what: &str) -> EngineError {
    EngineError::corrupt("a page of SSTable blocks", offset, what)
}

/// Decompresses a data block into `buffer`, and calls `visitor` with each token, key and record. Fails unless the
/// entries are in order and may be stored.
pub(super) fn visit_block(
    part: &SstPart<'_>,
    buffer: &mut Vec<u8>,
    mut visitor: impl FnMut(Token, &[u8], &[u8]) -> Result<(), EngineError>,
) -> Result<(), EngineError> {
    let malformed = || corrupt_page(0, "a block is malformed");
    buffer.resize(part.raw_bytes(), 0);
    part.unpack(buffer).ok_or_else(malformed)?;
    let block = Block::check(buffer).ok_or_else(malformed)?;
    let mut key = Vec::new();
    for i in 0..block.count() {
        let (token, record) = block.read_entry(i, &mut key).ok_or_else(malformed)?;
        if record.first() == Some(&Record::BUNDLE) {
            return Err(EngineError::Malformed { what: "a block must not contain a bundle", offset: 0 });
        }
        check_key(&key, record)?;
        raw::check(record).map_err(|e| EngineError::Malformed { what: e.what, offset: e.offset })?;
        visitor(token, &key, record)?;
    }
    Ok(())
}

/// Builder of a [`BlockPage`]. It needs no engine.
pub struct BlockPageBuilder {
    block_bytes: usize,
    block: BlockBuilder,
    buffer: Vec<u8>,
    out: PartBuffer,
}

impl BlockPageBuilder {
    /// Creates a builder whose blocks have about `block_bytes` bytes before compression.
    pub fn new(compression: Compression, block_bytes: usize) -> BlockPageBuilder {
        let out = PartBuffer::new(compression, PAGE_SALT);
        BlockPageBuilder { block_bytes, block: BlockBuilder::default(), buffer: Vec::new(), out }
    }

    /// Appends a canonical record that is not a bundle. Its token and key must sort after the previous ones.
    pub fn push(&mut self, token: Token, key: &[u8], record: &[u8]) {
        debug_assert!((self.block.last(), self.block.last_key()) < (Some(token), key), "entries must ascend");
        if self.block.is_full(self.block_bytes, token, key) {
            self.end_block();
        }
        self.block.push(token, key, record, LogPosition(0));
    }

    /// Returns the size of the page so far, in bytes. The last block counts as uncompressed.
    pub fn bytes(&self) -> usize {
        self.out.bytes.len() + if self.block.count() > 0 { self.block.bytes() } else { 0 }
    }

    /// Returns the page, without a position to resume at.
    pub fn finish(mut self) -> BlockPage {
        self.end_block();
        BlockPage { blocks: self.out.bytes.into(), resume: None }
    }

    /// Appends the first of an SSTable's `blocks`, and as many more as fit into `bytes`, as they are stored. Returns
    /// the token and key of the last entry.
    pub(crate) fn copy(
        &mut self,
        sstable: &SsTable,
        mut blocks: Range<usize>,
        mut bytes: usize,
    ) -> Result<(Token, Vec<u8>), EngineError> {
        self.end_block();
        let mut stored = Vec::new();
        loop {
            let partition = sstable.partition_of(blocks.start, ReadMode::Background)?;
            let run = partition.run(blocks.clone(), bytes);
            let (start, length) = partition.location(run.clone());
            stored.resize(length, 0);
            sstable.read_at(start, &mut stored)?;
            blocks.start = run.end;
            bytes = bytes.saturating_sub(length);
            let is_last_run = blocks.is_empty() || bytes == 0 || run.end < partition.blocks.end;

            // Includes room for the lengths, and for the merged blocks that usually end a page.
            self.out.bytes.reserve(length + length / 64 + 4 * self.block_bytes);
            let mut rest = &stored[..];
            for number in run.clone() {
                let corrupt = || sstable.corrupt_block(&partition, number);
                let (offset, length) = partition.location(number..number + 1);
                let part =
                    rest.split_off(..length).and_then(|part| SstPart::check(part, sstable.salt(), offset));
                let part = part.ok_or_else(corrupt)?;
                self.append_part(|out| out.append_stored(&part));
                if is_last_run && number + 1 == run.end {
                    return self.last_entry(&part).map_err(|_| corrupt());
                }
            }
        }
    }

    /// Returns the token and key of a stored block's last entry.
    fn last_entry(&mut self, part: &SstPart<'_>) -> Result<(Token, Vec<u8>), EngineError> {
        let mut last = (Token(0), Vec::new());
        visit_block(part, &mut self.buffer, |token, key, _| {
            last.0 = token;
            key.clone_into(&mut last.1);
            Ok(())
        })?;
        Ok(last)
    }

    fn end_block(&mut self) {
        if self.block.count() > 0 {
            let mut buffer = std::mem::take(&mut self.buffer);
            self.block.take(&mut buffer);
            self.append_part(|out| out.append_block(&buffer));
            self.buffer = buffer;
        }
    }

    fn append_part(&mut self, append: impl FnOnce(&mut PartBuffer) -> BlockHandle) {
        let at = self.out.bytes.len();
        self.out.bytes.extend_from_slice(&[0; LENGTH_BYTES]);
        let length = u32::try_from(append(&mut self.out).bytes).expect("a block must be smaller than 4 GiB");
        self.out.bytes[at..at + LENGTH_BYTES].copy_from_slice(&length.to_le_bytes());
    }
}

impl SsTable {
    /// Returns the number and the start of the first block that starts after `from`.
    pub(crate) fn block_after(
        &self,
        from: &SeekPosition,
    ) -> Result<Option<(usize, SeekPosition)>, EngineError> {
        let found = self.find_block(from.token, Some(&from.key), ReadMode::Background)?;
        let number = found.map_or(0, |(_, number)| number + 1);
        let partition = self.partition_of(number, ReadMode::Background)?;
        Ok(partition.start(number).map(|(token, separator)| (number, SeekPosition::at(token, separator))))
    }

    /// Returns the number of leading blocks that the index shows to have only tokens before `bound`.
    pub(crate) fn blocks_before(&self, bound: Option<Token>) -> Result<usize, EngineError> {
        let Some(bound) = bound.filter(|bound| *bound <= self.statistics.last) else {
            return Ok(self.index(ReadMode::Background)?.blocks());
        };
        Ok(self.find_block(bound, Some(&[]), ReadMode::Background)?.map_or(0, |(_, number)| number))
    }

    /// Returns the blocks that may have a token of `range`.
    pub(crate) fn blocks_in(&self, range: TokenRange) -> Result<Range<usize>, EngineError> {
        let last = self.find_block(range.last, None, ReadMode::Background)?;
        Ok(self.blocks_before(Some(range.first))?..last.map_or(0, |(_, last)| last + 1))
    }

    /// Returns the length of the part of the file that has `blocks`.
    pub(crate) fn span_bytes(&self, blocks: &Range<usize>) -> Result<u64, EngineError> {
        let Some(last) = blocks.clone().next_back() else { return Ok(0) };
        let start = self.partition_of(blocks.start, ReadMode::Background)?.offset(blocks.start);
        Ok(self.partition_of(last, ReadMode::Background)?.offset(blocks.end) - start)
    }
}
