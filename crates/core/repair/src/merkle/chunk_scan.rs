//! Iteration over the chunks of a wide partition, which reads only those that are not cached.

use super::cached_chunks::{Chunk, ChunkGap};
use super::leaf::LeafRead;
use super::read::{RepairReader, SlicePages};
use super::tree::RecordHasher;
use dunlin_peers::message::repair::{KeySlice, TokenTail};
use dunlin_peers::store::StoreError;
use dunlin_types::{Key, ScannedRecord, TableId};

/// Number of chunks after which a scan yields to other tasks.
const CHUNKS_PER_YIELD: u64 = 512;

/// The consecutive chunks of one token. They include every write applied before the scan was created.
pub(crate) struct ChunkScan<'a> {
    reader: &'a RepairReader,
    hasher: &'a RecordHasher,
    table: TableId,
    rest: TokenTail,
    gap: Option<GapScan<'a>>,
    chunks: u64,
    /// Number of records that were read from the store.
    pub(crate) records: u64,
}

struct GapScan<'a> {
    gap: ChunkGap,
    pages: SlicePages<'a>,
    page: std::vec::IntoIter<ScannedRecord>,
}

impl<'a> ChunkScan<'a> {
    pub(crate) fn new(
        reader: &'a RepairReader,
        hasher: &'a RecordHasher,
        table: TableId,
        rest: TokenTail,
    ) -> Self {
        ChunkScan { reader, hasher, table, rest, gap: None, chunks: 0, records: 0 }
    }

    /// Returns the next chunk. Must not be called after one without an upper bound.
    pub(crate) async fn next(&mut self) -> Result<Chunk, StoreError> {
        let TokenTail { token, horizon, .. } = self.rest;
        let cache = self.reader.trees.chunks();
        let chunk = match self.gap.take() {
            Some(scan) => self.read(scan).await?,
            None => match cache.lookup((self.table, token), self.rest.after.as_ref(), horizon) {
                Ok(cached) => cached,
                Err(gap) => {
                    let slice = KeySlice::of_token(self.rest.clone(), gap.upto.clone());
                    // Not paced: a partition is hashed within one request, and the pauses would take most of its time.
                    let pages = self.reader.pages(self.table, slice);
                    self.read(GapScan { gap, pages, page: Default::default() }).await?
                }
            },
        };
        debug_assert!(
            chunk.read.from <= horizon && horizon <= chunk.read.upto,
            "invariant R10: a chunk must be valid for the horizon of the exchange"
        );

        self.rest.after.clone_from(&chunk.last);
        self.chunks += 1;
        if self.chunks.is_multiple_of(CHUNKS_PER_YIELD) {
            self.reader.runtime.yield_now().await;
        }
        Ok(chunk)
    }

    /// Returns the sum of all remaining chunks.
    pub(crate) async fn sum(&mut self) -> Result<LeafRead, StoreError> {
        let mut sum = LeafRead::default();
        loop {
            let chunk = self.next().await?;
            sum = sum.join(chunk.read);
            if chunk.last.is_none() {
                return Ok(sum);
            }
        }
    }

    /// Reads and caches the next chunk of a gap.
    async fn read(&mut self, mut scan: GapScan<'a>) -> Result<Chunk, StoreError> {
        let cache = self.reader.trees.chunks();
        let bits = cache.bits(self.reader.config.chunk_bits);
        let mut read = LeafRead::default();
        let last: Option<Key> = loop {
            if let Some(entry) = scan.page.next() {
                read.add_stored(&entry, self.hasher, self.rest.horizon)?;
                if self.hasher.boundary_zeros(&entry.key) >= bits {
                    break Some(entry.key.detached());
                }
            } else if let Some(page) = scan.pages.next().await? {
                self.records += page.len() as u64;
                scan.page = page.into_iter();
            } else {
                break scan.gap.upto.clone();
            }
        };

        let chunk = Chunk {
            zeros: last.as_ref().map_or(0, |key| self.hasher.boundary_zeros(key)),
            last,
            read,
            is_saved: false,
        };
        if cache.store((self.table, self.rest.token), &scan.gap, &chunk) && chunk.last != scan.gap.upto {
            self.gap = Some(scan);
        }

        cache.make_space(&*self.reader.runtime, self.reader.config.chunk_bits).await;
        Ok(chunk)
    }
}
