//! Builds the [segments](super::segment) of one secondary index while an SSTable is written.

use super::block::BlockBuilder;
use super::filter::{Filter, FilterHash};
use super::footer::BlockHandle;
use super::part::PartBuffer;
use super::segment::{
    CODES_TERM, IndexSegment, Posting, SUMMARY_PARTITION_BLOCKS, SegmentSummary, StoredIndex,
    SummaryPartition, TERM_TOKEN, TermBlock, term_hash,
};
use crate::LogPosition;
use crate::codes::CodeWriter;
use crate::terms::{TermExtractor, term_prefix};
use std::ops::Range;
use std::sync::{Arc, OnceLock};

/// A posting that awaits sorting.
struct BufferedPosting {
    prefix: u128,
    /// Offset and length of the term in [`SegmentWriter::terms`].
    offset: usize,
    length: u8,
    posting: Posting,
}

impl BufferedPosting {
    fn term<'a>(&self, terms: &'a [u8]) -> &'a [u8] {
        &terms[self.offset..][..usize::from(self.length)]
    }

    /// Compares the terms, and reads them only if their prefixes do not decide.
    #[inline]
    fn compare(&self, other: &BufferedPosting, terms: &[u8]) -> std::cmp::Ordering {
        self.prefix.cmp(&other.prefix).then_with(|| match usize::from(self.length.min(other.length)) {
            0..=16 => self.length.cmp(&other.length),
            _ => self.term(terms).cmp(other.term(terms)),
        })
    }
}

/// Builder of the summary of one segment.
#[derive(Default)]
struct SummaryWriter {
    partitions: Vec<TermBlock>,
    /// The blocks of the open partition, and the hashes of their terms.
    open: Vec<TermBlock>,
    hashes: Vec<FilterHash>,
    blocks: usize,
}

impl SummaryWriter {
    /// Adds the block that was just appended to `out`.
    fn push(&mut self, block: TermBlock, out: &mut PartBuffer) {
        self.open.push(block);
        self.blocks += 1;
        if self.open.len() == SUMMARY_PARTITION_BLOCKS {
            self.finish_partition(out);
        }
    }

    fn finish_partition(&mut self, out: &mut PartBuffer) {
        if self.open.is_empty() {
            return;
        }
        // A lookup probes every segment of a table, so the filter gets the most bits per term.
        let filter = Filter::build(&self.hashes, u64::MAX);
        let handle = out.append_plain(&SummaryPartition::encode(&self.open, &filter));
        self.partitions.push(TermBlock { handle, ..self.open.swap_remove(0) });
        self.open.clear();
        self.hashes.clear();
    }

    /// Appends the rest of the summary, unless it has no block.
    fn finish(mut self, out: &mut PartBuffer) -> Option<BlockHandle> {
        self.finish_partition(out);
        (self.blocks > 0).then(|| out.append_plain(&SegmentSummary::encode(&self.partitions, self.blocks)))
    }
}

pub(super) struct SegmentWriter {
    extractor: Arc<dyn TermExtractor>,
    terms: Vec<u8>,
    postings: Vec<BufferedPosting>,
    codes: CodeWriter,
    code_bytes: usize,
    /// The segments written so far.
    pub(super) index: StoredIndex,
}

impl SegmentWriter {
    pub(super) fn new(extractor: Arc<dyn TermExtractor>) -> SegmentWriter {
        let index = StoredIndex { id: extractor.id(), segments: Vec::new() };
        let (terms, postings, codes, code_bytes) = Default::default();
        SegmentWriter { extractor, terms, postings, codes, code_bytes, index }
    }

    /// Returns the size of the buffered terms, postings and codes in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.terms.len() + size_of_val(&*self.postings) + self.code_bytes
    }

    pub(super) fn push(&mut self, key: &[u8], record: &[u8], posting: Posting) {
        if self.extractor.similarity().is_some() {
            let row = u32::from_le_bytes(posting.encode());
            self.code_bytes += self.codes.push(&*self.extractor, (key, record), row, |_| true).unwrap_or(0);
            return;
        }
        self.extractor.terms(key, record, &mut |term| {
            let length = u8::try_from(term.len()).expect("a term must have at most 255 bytes");
            self.postings.push(BufferedPosting {
                prefix: term_prefix(term),
                offset: self.terms.len(),
                length,
                posting,
            });
            self.terms.extend_from_slice(term);
        });
    }

    /// Writes the buffered postings or codes, if there are any, as the segment of `data_blocks`.
    pub(super) fn finish_segment(
        &mut self,
        data_blocks: Range<usize>,
        block_bytes: usize,
        out: &mut PartBuffer,
    ) {
        let offset = out.offset();
        let mut summary = SummaryWriter::default();
        let postings = match self.extractor.similarity() {
            Some(_) => self.write_codes(out, &mut summary),
            None => self.write_terms(block_bytes, out, &mut summary),
        };
        let Some(summary) = summary.finish(out) else { return };
        self.index.segments.push(IndexSegment {
            data_blocks,
            postings: postings as u64,
            offset,
            summary,
            loaded: OnceLock::new(),
        });
    }

    /// Writes the blocks of codes, and returns the number of codes.
    fn write_codes(&mut self, out: &mut PartBuffer, summary: &mut SummaryWriter) -> usize {
        let mut count = 0;
        self.code_bytes = 0;
        for block in std::mem::take(&mut self.codes.blocks) {
            count += block.count;
            let posting = Posting::decode(block.first_row.to_le_bytes());
            let handle = out.append_plain(&block.bytes);
            summary.push(TermBlock { term: CODES_TERM.into(), posting, handle }, out);
        }
        count
    }

    /// Sorts and writes the postings, and returns their number.
    fn write_terms(
        &mut self,
        block_bytes: usize,
        out: &mut PartBuffer,
        summary: &mut SummaryWriter,
    ) -> usize {
        let terms = &std::mem::take(&mut self.terms);
        let mut postings = std::mem::take(&mut self.postings);
        // The sort is stable, so the postings of a term stay in order.
        postings.sort_by(|a, b| a.compare(b, terms));
        postings.dedup_by(|a, b| a.posting == b.posting && a.compare(b, terms).is_eq());

        let mut rest = &postings[..];
        let mut builder = BlockBuilder::default();
        let mut raw = Vec::new();
        while let Some(first) = rest.first() {
            while let Some(next) = rest.first() {
                let room = block_bytes.saturating_sub(builder.bytes()) / size_of::<Posting>() + 1;
                let count =
                    rest.iter().take(room).take_while(|other| other.compare(next, terms).is_eq()).count();
                raw.clear();
                raw.extend(rest[..count].iter().flat_map(|buffered| buffered.posting.encode()));
                builder.push(TERM_TOKEN, next.term(terms), &raw, LogPosition(0));
                summary.hashes.push(term_hash(next.term(terms)));
                rest = &rest[count..];
                if builder.bytes() >= block_bytes {
                    break;
                }
            }

            builder.take(&mut raw);
            let handle = out.append_block(&raw);
            summary.push(TermBlock { term: first.term(terms).into(), posting: first.posting, handle }, out);
        }
        postings.len()
    }
}
