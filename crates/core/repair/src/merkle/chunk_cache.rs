//! Cached hash sums of the *chunks* of wide partitions.
//!
//! A Merkle tree leaf is a token range, so it contains whole partitions. The sum of a wide partition is therefore
//! kept in chunks of consecutive keys, and a write removes only the chunks that it touches. A chunk ends at a key
//! whose keyed hash ends in enough zero bits, so replicas choose the same boundaries without coordination.
//!
//! Invariant R10: a cached chunk equals the result of reading its keys now. Checkpoints save it with the leaves.

use super::cached_chunks::{Chunk, ChunkGap, PartitionChunks};
use dunlin_types::codec::{ByteReader, DecodeError};
use dunlin_types::runtime::Runtime;
use dunlin_types::{CheckedRecord, Key, KeyRef, Micros, TableId, Token, TokenRange};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};

/// First byte of the parts of a checkpoint that hold chunks.
pub const CHUNKS_PART: u8 = 0xff;
/// Number of leading token bits that select the lock of a partition or of a tree.
pub const STRIPE_BITS: u32 = 6;
/// Number of average chunks from which a partition is wide.
const WIDE_CHUNKS: u64 = 4;
/// Base-2 logarithm of the largest average number of records per chunk.
const CHUNK_BITS_MAX: u32 = 24;

/// Returns the number of records from which a partition is kept in chunks of about `2^bits` records.
pub(crate) fn wide_records(bits: u32) -> u64 {
    WIDE_CHUNKS << bits
}

#[derive(Default)]
#[repr(align(128))]
struct ChunkStripe(Mutex<BTreeMap<(TableId, Token), PartitionChunks>>);

/// Size-bounded cache of the chunks of wide partitions. When it is full, the size of a chunk doubles.
pub struct ChunkCache {
    stripes: Box<[ChunkStripe]>,
    bytes: AtomicUsize,
    bytes_max: usize,
    /// Lower bound of [`ChunkCache::bits`], which rises whenever the cache is full.
    bits_min: AtomicU32,
}

impl ChunkCache {
    /// Creates a cache that takes about `bytes_max` bytes at most.
    pub fn new(bytes_max: usize) -> ChunkCache {
        let stripes = (0..1 << STRIPE_BITS).map(|_| ChunkStripe::default()).collect();
        ChunkCache { stripes, bytes: AtomicUsize::new(0), bytes_max, bits_min: AtomicU32::new(0) }
    }

    /// Returns the approximate memory of the cached chunks, in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Removes the chunks whose records a write may have changed. Reads must already see the write.
    pub fn written(&self, at: KeyRef<'_>, record: &CheckedRecord<'_>) {
        if let Some(partition) = self.stripes[stripe_of(at.token)].0.lock().get_mut(&(at.table, at.token)) {
            self.change(partition, |partition| {
                if partition.written(at.key, record).is_err() {
                    partition.invalidate(&[], None);
                }
            });
        }
    }

    /// Removes the chunks of a range, including those that are being read.
    pub fn evict(&self, table: TableId, range: TokenRange) {
        for token in self.wide_tokens(table, range) {
            let removed = self.stripes[stripe_of(token)].0.lock().remove(&(table, token));
            self.bytes.fetch_sub(removed.map_or(0, |partition| partition.bytes), Ordering::Relaxed);
        }
    }

    /// Passes one part for each of a table's wide partitions to `part`; see [`dunlin_storage::TableObserver::save`].
    pub fn save(&self, table: TableId, whole: bool, part: &mut dyn FnMut(&[u8])) {
        for token in self.wide_tokens(table, TokenRange::ALL) {
            let mut bytes = [&[CHUNKS_PART][..], &token.0.to_le_bytes()].concat();
            if let Some(partition) = self.stripes[stripe_of(token)].0.lock().get_mut(&(table, token)) {
                partition.encode(whole, &mut bytes);
            }
            part(&bytes);
        }
    }

    /// Restores a table's chunks from consecutive checkpoints, ignoring their other parts.
    ///
    /// # Errors
    ///
    /// Fails without restoring anything if a part cannot be decoded.
    pub fn restore(&self, table: TableId, checkpoints: &[Vec<&[u8]>]) -> Result<(), DecodeError> {
        let mut partitions: BTreeMap<Token, PartitionChunks> = BTreeMap::new();
        for parts in checkpoints {
            let mut previous = std::mem::take(&mut partitions);
            for part in parts.iter().filter_map(|part| part.strip_prefix(&[CHUNKS_PART])) {
                let mut reader = ByteReader::from_slice(part);
                let token = Token(u64::from_le_bytes(reader.array("token")?));
                partitions.insert(token, previous.remove(&token).unwrap_or_default().updated(&mut reader)?);
            }
        }
        for (token, restored) in partitions {
            let mut stripe = self.stripes[stripe_of(token)].0.lock();
            self.change(stripe.entry((table, token)).or_default(), |partition| *partition = restored);
        }
        Ok(())
    }

    /// Returns the base-2 logarithm of the average number of records in a new chunk.
    pub(crate) fn bits(&self, configured: u32) -> u32 {
        configured.max(self.bits_min.load(Ordering::Relaxed)).min(CHUNK_BITS_MAX)
    }

    /// Returns the tokens of a range that are kept in chunks, in ascending order.
    pub(crate) fn wide_tokens(&self, table: TableId, range: TokenRange) -> Vec<Token> {
        let mut tokens = Vec::new();
        if range.first <= range.last {
            for stripe in &self.stripes[stripe_of(range.first)..=stripe_of(range.last)] {
                let inside = (table, range.first)..=(table, range.last);
                tokens.extend(stripe.0.lock().range(inside).map(|((_, token), _)| *token));
            }
        }
        tokens
    }

    /// Returns the chunk that starts after the key `after` and is valid for the purge horizon `horizon`, or else
    /// the gap that must be read from the store after this call.
    pub(crate) fn lookup(
        &self,
        (table, token): (TableId, Token),
        after: Option<&Key>,
        horizon: Micros,
    ) -> Result<Chunk, ChunkGap> {
        let mut stripe = self.stripes[stripe_of(token)].0.lock();
        stripe
            .entry((table, token))
            .or_default()
            .lookup(after.map(Key::bytes).cloned().unwrap_or_default(), horizon)
    }

    /// Caches the next chunk of a gap. Returns `false` if its records may have changed since the gap was opened;
    /// the gap and what was read ahead in it must then be dropped.
    pub(crate) fn store(&self, (table, token): (TableId, Token), gap: &ChunkGap, chunk: &Chunk) -> bool {
        let mut stripe = self.stripes[stripe_of(token)].0.lock();
        let partition = stripe.get_mut(&(table, token));
        partition
            .and_then(|partition| self.change(partition, |partition| partition.store(gap, chunk)))
            .is_some()
    }

    /// If the cache is full, doubles the size of the chunks, and drops the partitions that are then not wide.
    pub(crate) async fn make_space(&self, runtime: &dyn Runtime, configured_bits: u32) {
        if self.bytes() <= self.bytes_max {
            return;
        }
        let bits = self.bits(configured_bits) + 1;
        for stripe in &self.stripes {
            stripe.0.lock().retain(|_, partition| {
                let is_wide =
                    self.change(partition, |partition| partition.coarsen(bits)) >= wide_records(bits);
                self.bytes.fetch_sub(if is_wide { 0 } else { partition.bytes }, Ordering::Relaxed);
                is_wide
            });
            runtime.yield_now().await;
        }
        // Raised last, so that concurrent calls double the size only once.
        self.bits_min.fetch_max(bits, Ordering::Relaxed);
    }

    /// Changes a partition, and accounts for its new size.
    fn change<T>(
        &self,
        partition: &mut PartitionChunks,
        change: impl FnOnce(&mut PartitionChunks) -> T,
    ) -> T {
        let before = partition.bytes;
        let result = change(partition);
        if partition.bytes != before {
            self.bytes.fetch_add(partition.bytes.wrapping_sub(before), Ordering::Relaxed);
        }
        result
    }
}

/// Returns the index of the lock that covers `token`, which is below `2^STRIPE_BITS`.
pub fn stripe_of(token: Token) -> usize {
    (token.0 >> (u64::BITS - STRIPE_BITS)) as usize
}
