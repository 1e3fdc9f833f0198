//! Incremental verification of a whole SSTable.

use super::block::Block;
use super::cache::Cache;
use super::footer::{FOOTER_BYTES, Footer};
use super::index::{Index, IndexPartition};
use super::part::SstPart;
use super::segment::{CODES_TERM, IndexSegment, Posting, StoredIndex, for_each_posting, term_hash};
use super::{FOOTER, INDEX, SECONDARY_INDEX, SsTable, SstStatistics, unpacked};
use crate::checksum::checksum;
use crate::codes::CodeBlock;
use crate::error::EngineError;
use crate::options::ReadMode;
use crate::terms::{TermExtractor, TermExtractors};
use dunlin_types::TokenRange;
use smallvec::SmallVec;
use std::num::Wrapping;
use std::sync::Arc;

/// Maximum number of corruptions reported per SSTable. A file with more cannot be repaired by hand anyway.
const CORRUPTIONS_MAX: usize = 1000;

/// Corruption found in an SSTable by verification.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FileCorruption {
    /// Path of the file, relative to the data directory.
    pub file: String,
    /// Byte offset of the corruption in the file.
    pub offset: u64,
    /// Name of the corrupt part of the file.
    pub what: String,
    /// Token range whose entries are unreadable, if the corruption is confined to one.
    pub range: Option<TokenRange>,
}

impl SsTable {
    /// Reads all partitions of the indexes into the block cache. Fails if one of them, a top-level index or the footer
    /// is corrupt.
    pub(crate) fn verify_metadata(&self) -> Result<(), EngineError> {
        let mode = ReadMode::Background;
        for number in 0..self.index(mode)?.handles.len() {
            self.partition(number, mode)?;
        }
        self.read_directory()?;
        for segment in self.secondary.iter().flat_map(|index| &index.segments) {
            let summary = self.load_segment(segment, mode)?;
            for number in 0..summary.partitions.len() {
                self.summary_partition(summary, number, mode)?;
            }
        }
        Ok(())
    }
}

/// Verifier that rereads an SSTable's footer, index, filter and blocks from disk. It checks checksums,
/// ordering, and that the index, filter, statistics and secondary indexes match the entries.
pub(crate) struct SstVerifier {
    table: Arc<SsTable>,
    index: Option<Index>,
    /// The index partition of the previous block.
    partition: Option<IndexPartition>,
    extractors: TermExtractors,
    secondary: Vec<SegmentVerifier>,
    started: bool,
    next: usize,
    /// Statistics recomputed from the entries read so far.
    statistics: SstStatistics,
    /// The corruptions found so far, in the order they were read.
    pub(crate) corruptions: Vec<FileCorruption>,
}

impl SstVerifier {
    pub(crate) fn new(table: Arc<SsTable>) -> SstVerifier {
        SstVerifier {
            table,
            index: None,
            partition: None,
            extractors: Arc::default(),
            secondary: Vec::new(),
            started: false,
            next: 0,
            statistics: SstStatistics::new(),
            corruptions: Vec::new(),
        }
    }

    /// Makes a new verifier compare these secondary indexes with the data, if the SSTable has them.
    pub(crate) fn with_indexes(self, extractors: TermExtractors) -> SstVerifier {
        SstVerifier { extractors, ..self }
    }

    /// Verifies about `bytes` more bytes. Returns the number of bytes read, which is zero at the end.
    pub(crate) fn step(&mut self, bytes: u64) -> u64 {
        let mut done = 0;
        if !self.started {
            self.started = true;
            done += self.check_parts();
        }

        let blocks = self.index.as_ref().map_or(0, Index::blocks);
        while done < bytes.max(1) && self.next < blocks {
            done += self.check_next();
            if self.next == blocks && self.corruptions.is_empty() && self.statistics != self.table.statistics
            {
                self.add(self.footer_at(), "SSTable statistics", None);
            }
        }

        // Secondary indexes come last, because they are compared with what the data blocks contained.
        while done < bytes.max(1)
            && let Some(index) = self.secondary.last_mut()
        {
            if let Some(segment) = index.unchecked.pop() {
                done += segment.summary.offset - segment.offset + segment.summary.bytes;
                if index.check_segment(&self.table, &segment).is_none() {
                    self.add_secondary(segment.offset);
                }
            } else if self.secondary.pop().is_some_and(|index| !index.matches_data())
                && self.corruptions.is_empty()
            {
                self.add_secondary(self.footer_at());
            }
        }
        done
    }

    /// Reports a corrupt secondary index. The data is intact, so the SSTable is not marked as corrupt.
    fn add_secondary(&mut self, offset: u64) {
        self.table.disable_secondary(offset);
        self.record(offset, SECONDARY_INDEX, None);
    }

    fn footer_at(&self) -> u64 {
        self.table.file_bytes.saturating_sub(FOOTER_BYTES as u64)
    }

    fn add(&mut self, offset: u64, what: &'static str, range: Option<TokenRange>) {
        self.table.report_corruption(offset, what);
        self.record(offset, what, range);
    }

    fn record(&mut self, offset: u64, what: &str, range: Option<TokenRange>) {
        if self.corruptions.len() < CORRUPTIONS_MAX {
            let file = self.table.path.clone();
            self.corruptions.push(FileCorruption { file, offset, what: what.to_owned(), range });
        }
    }

    fn check_parts(&mut self) -> u64 {
        let table = self.table.clone();
        let all = table.tokens();
        let mut bytes = [0; FOOTER_BYTES];
        let read = table.read_at(self.footer_at(), &mut bytes).ok();
        let footer = read.and_then(|()| Footer::decode(&bytes, &table.path, self.footer_at()).ok());
        if footer.is_none() || footer != table.footer {
            self.add(self.footer_at(), FOOTER, table.footer.is_none().then_some(all));
        }

        // Continue with the footer that was read at open, which is still valid.
        let Some(footer) = table.footer else { return FOOTER_BYTES as u64 };
        self.index = table.read_index(&Cache::new(0, 1)).unwrap_or_default();
        if self.index.is_none() {
            self.add(footer.index.offset, INDEX, Some(all));
        }

        match table.read_directory() {
            Ok(all) => self
                .secondary
                .extend(all.into_iter().map(|index| SegmentVerifier::new(index, &self.extractors))),
            Err(_) => self.add_secondary(footer.directory.offset),
        }
        FOOTER_BYTES as u64 + footer.index.bytes + footer.directory.bytes
    }

    /// Verifies the next block, or first its index partition. Returns the number of bytes read.
    fn check_next(&mut self) -> u64 {
        let Some(index) = &self.index else { return 0 };
        let number = self.next;
        let Some(partition) = self.partition.take().filter(|partition| partition.blocks.contains(&number))
        else {
            let number = index.partition_of(number);
            let part = index.handles[number].part;
            self.partition = self.table.read_partition(index, number, ReadMode::Background).ok();
            if self.partition.is_none() {
                self.next = index.blocks_of(number).end;
                self.add(part.offset, INDEX, Some(index.tokens_of(number, self.table.tokens())));
            }
            return part.bytes;
        };

        let range = self.table.block_range(index, &partition, number);
        let (offset, length) = partition.location(number..number + 1);
        let mut bytes = vec![0; length];
        let read = self.table.read_at(offset, &mut bytes).ok();
        let raw = read.and_then(|()| unpacked(&SstPart::check(&bytes, self.table.salt(), offset)?));
        if raw.and_then(|raw| self.check_entries(&partition, number, &raw)).is_none() {
            self.add(offset, "SSTable block", Some(range));
        }
        self.partition = Some(partition);
        self.next += 1;
        length as u64
    }

    /// Returns `None` if the block is malformed or inconsistent with the index or the filter.
    fn check_entries(&mut self, partition: &IndexPartition, number: usize, raw: &[u8]) -> Option<()> {
        let block = Block::check(raw)?;
        let top = &self.index.as_ref()?.boundaries;
        let mut key = Vec::new();
        for i in 0..block.count() {
            let (token, record) = block.read_entry(i, &mut key)?;
            // The index is ordered, so this also checks the order of entries in different blocks.
            let is_indexed = top.find(token, Some(&key)) == Some(partition.number)
                && partition.find(token, Some(&key)) == number
                && (i > 0 || partition.start(number)?.0 == token)
                && partition.filter.may_contain(token, Some(&key));

            let written = self.statistics.add(token, &key, record, self.table.position_of(&block, i)).ok()?;
            for index in &mut self.secondary {
                index.add_entry(&key, record, number, i);
            }
            let bounds = [partition.written_max(number, token), top.written_max(partition.number, token)];
            if !is_indexed || bounds.into_iter().flatten().any(|at| at < written) {
                return None;
            }
        }
        Some(())
    }
}

/// Verifier of one secondary index. The postings in the file and those derived from the data blocks are compared by
/// the sums of their hashes, which needs no sorting. A code counts as a posting of [`CODES_TERM`].
struct SegmentVerifier {
    /// `None` if the index's definition is unknown. Only checksums and order are then verified.
    extractor: Option<Arc<dyn TermExtractor>>,
    unchecked: Vec<IndexSegment>,
    /// Sum of the hashes of the derived postings, less that of the stored ones.
    difference: Wrapping<u64>,
}

fn posting_hash(term: &[u8], block: usize, entry: usize) -> u64 {
    checksum((block as u64) << u16::BITS | entry as u64, term)
}

impl SegmentVerifier {
    fn new(index: StoredIndex, extractors: &[Arc<dyn TermExtractor>]) -> SegmentVerifier {
        let extractor = extractors.iter().find(|extractor| extractor.id() == index.id).cloned();
        SegmentVerifier { extractor, unchecked: index.segments, difference: Wrapping(0) }
    }

    /// Adds an entry of a data block.
    fn add_entry(&mut self, key: &[u8], record: &[u8], block: usize, entry: usize) {
        let Some(extractor) = &self.extractor else { return };
        let mut hashes = SmallVec::<u64, 4>::new();
        extractor.terms(key, record, &mut |term| hashes.push(posting_hash(term, block, entry)));
        hashes.sort_unstable();
        hashes.dedup();
        if extractor.similarity().is_some() {
            hashes.fill(posting_hash(CODES_TERM, block, entry));
        }
        for hash in hashes {
            self.difference += hash;
        }
    }

    /// Reads a segment from the file. Returns `None` if it is corrupt or unreadable.
    fn check_segment(&mut self, table: &SsTable, segment: &IndexSegment) -> Option<()> {
        let summary = table.read_summary(segment).ok()?;
        let mut previous_term = Vec::new();
        let mut previous = None;
        let mut is_valid = true;
        let hash_of = |term: &[u8], Posting { block, entry }: Posting| {
            posting_hash(term, segment.data_blocks.start.saturating_add(block.into()), entry.into())
        };

        for number in 0..summary.partitions.len() {
            let partition = table.read_summary_partition(&summary, number, ReadMode::Background).ok()?;
            for block in &partition.blocks {
                let mut start = Some(block.start());
                let bytes = table.read_term_block(block.handle, ReadMode::Background).ok()?;
                if *block.term == *CODES_TERM {
                    for posting in
                        CodeBlock::parse(&bytes)?.rows().map(|row| Posting::decode(row.to_le_bytes()))
                    {
                        is_valid &= start.take().is_none_or(|start| start.1 == posting);
                        self.difference -= hash_of(CODES_TERM, posting);
                    }
                    continue;
                }

                for_each_posting(&bytes, &[], None, |term, posting| {
                    is_valid &= start.take().is_none_or(|start| start == (term, posting))
                        && (&previous_term[..], previous) < (term, Some(posting))
                        && partition.filter.may_contain(term_hash(term));
                    term.clone_into(&mut previous_term);
                    previous = Some(posting);
                    self.difference -= hash_of(term, posting);
                })?;
            }
        }
        is_valid.then_some(())
    }

    /// Returns, once all entries and segments have been read, whether the index agrees with the data.
    fn matches_data(&self) -> bool {
        self.extractor.is_none() || self.difference.0 == 0
    }
}
