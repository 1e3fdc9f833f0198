//! Builds the [index](super::index) and Bloom filter while an SSTable is written. Only one partition and the top-level
//! index are in memory.

use super::boundaries::Boundaries;
use super::footer::BlockHandle;
use super::index::IndexPartitionHandle;
use super::largest::LargestPartitions;
use super::part::PartBuffer;
use super::partition_filter::PartitionFilterBuilder;
use bytes::Bytes;
use dunlin_types::codec::stable;
use dunlin_types::{Hlc, Token};

/// Number of data blocks below which a partition is not full, so that long keys cannot inflate the top-level index.
const PARTITION_BLOCKS_MIN: usize = 16;

/// The partition that is being built.
struct OpenPartition {
    boundaries: Boundaries,
    lengths: Vec<u32>,
    filter: PartitionFilterBuilder,
    /// Token of the first entry; `None` while there is none.
    first: Option<Token>,
}

impl OpenPartition {
    fn new(filter_secret: [u8; 16]) -> OpenPartition {
        let (boundaries, lengths, first) = Default::default();
        OpenPartition { boundaries, lengths, filter: PartitionFilterBuilder::new(filter_secret), first }
    }
}

pub(super) struct IndexWriter {
    filter_secret: [u8; 16],
    open: OpenPartition,
    boundaries: Boundaries,
    handles: Vec<IndexPartitionHandle>,
    largest: LargestPartitions,
    blocks: usize,
}

impl IndexWriter {
    pub(super) fn new(filter_secret: [u8; 16]) -> IndexWriter {
        let (boundaries, handles, largest, blocks) = Default::default();
        let open = OpenPartition::new(filter_secret);
        IndexWriter { filter_secret, open, boundaries, handles, largest, blocks }
    }

    /// Returns the number of data blocks that have been added.
    pub(super) fn blocks(&self) -> usize {
        self.blocks
    }

    /// Notes that the next block continues the last token of the one before, with the keys from `separator` on.
    pub(super) fn continue_token(&mut self, separator: &[u8]) {
        self.open.boundaries.continue_token(separator);
        if self.open.first.is_none() {
            self.boundaries.continue_token(separator);
        }
    }

    /// Adds an entry of the next block, whose first token is `block_first`.
    #[inline]
    pub(super) fn add_entry(
        &mut self,
        token: Token,
        key: &[u8],
        record: &[u8],
        written: Hlc,
        block_first: Token,
    ) {
        self.open.filter.add(token, key, record);
        self.largest.add(token, key, record);
        if token == block_first {
            self.open.boundaries.add_write(written);
            if token == *self.open.first.get_or_insert(token) {
                self.boundaries.add_write(written);
            }
        }
    }

    /// Adds the block of the entries since the last call, with its first token and stored length.
    pub(super) fn add_block(&mut self, first: Token, bytes: u64) {
        self.open.boundaries.push(first);
        self.open.lengths.push(u32::try_from(bytes).expect("a block must be smaller than 4 GiB"));
        self.blocks += 1;
    }

    /// Returns whether the open partition has about `bytes` when it is stored.
    pub(super) fn is_partition_full(&self, bytes: usize) -> bool {
        let OpenPartition { boundaries, lengths, filter, .. } = &self.open;
        lengths.len() >= PARTITION_BLOCKS_MIN
            && boundaries.bytes() + size_of_val(&lengths[..]) + filter.bytes() >= bytes
    }

    /// Adds the entry that follows the open partition to its filter. A lookup of a smaller key with the same partition
    /// key consults this filter, and must not rule the SSTable out.
    pub(super) fn add_successor(&mut self, token: Token, key: &[u8], record: &[u8]) {
        self.open.filter.add(token, key, record);
    }

    /// Appends the open partition, if it has blocks. They must be the last parts of `out`.
    pub(super) fn finish_partition(&mut self, out: &mut PartBuffer) {
        let open = std::mem::replace(&mut self.open, OpenPartition::new(self.filter_secret));
        let Some(first) = open.first else { return };
        let data_bytes = open.lengths.iter().copied().map(u64::from).sum();
        let filter = Bytes::from(open.filter.build(data_bytes).encode());
        let part = out.append_plain(&stable::encode(&(&open.boundaries, &open.lengths, filter)));

        let end_block = u32::try_from(self.blocks).expect("an SSTable has fewer than 2^32 blocks");
        self.boundaries.push(first);
        self.handles.push(IndexPartitionHandle { end_block, data_offset: part.offset - data_bytes, part });
    }

    /// Appends the top-level index. The last partition must be finished.
    pub(super) fn finish(&mut self, out: &mut PartBuffer) -> BlockHandle {
        out.append_plain(&stable::encode(&(&self.boundaries, &self.handles, self.largest.finish())))
    }
}
