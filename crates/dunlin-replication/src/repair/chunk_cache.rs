//! Cached hash sums of the *chunks* of wide partitions.
//!
//! A Merkle tree leaf is a token range, so it contains whole partitions. The sum of a wide partition is therefore
//! kept in chunks of consecutive keys, and a write removes only the chunks that it touches. A chunk ends at a key
//! whose keyed hash ends in enough zero bits, so replicas choose the same boundaries without coordination.
//!
//! Invariant: a cached chunk equals the result of reading its keys now. Chunks are not saved in checkpoints.

use super::leaf::LeafRead;
use bytes::Bytes;
use dunlin_types::codec::DecodeError;
use dunlin_types::partition::{RangeTombstones, RawBundle, key};
use dunlin_types::runtime::Runtime;
use dunlin_types::{Key, KeyRef, Micros, Record, TableId, Token, TokenRange};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

/// Number of leading token bits that select the lock of a partition.
const STRIPE_BITS: u32 = 6;
/// Approximate memory of a cached chunk without its key, in bytes.
const CHUNK_BYTES: usize = 256;
/// Number of average chunks from which a partition is wide.
const WIDE_CHUNKS: u64 = 4;
/// Maximum number of chunks that one lookup examines.
const LOOKUP_MAX: usize = 1024;
/// Base-2 logarithm of the largest average number of records per chunk.
const CHUNK_BITS_MAX: u32 = 24;

/// Returns the number of records from which a partition is kept in chunks of about `2^bits` records.
pub(super) fn wide_records(bits: u32) -> u64 {
    WIDE_CHUNKS << bits
}

/// Consecutive records of one token. It starts after the last key of the previous chunk.
#[derive(Clone, Debug)]
pub(super) struct Chunk {
    /// Inclusive upper bound of the keys; `None` for the token's last chunk.
    pub(super) last: Option<Key>,
    /// Number of zero bits in which the hash of `last` ends.
    pub(super) zeros: u32,
    pub(super) read: LeafRead,
}

impl Chunk {
    fn reaches(&self, key: &[u8]) -> bool {
        self.last.as_ref().is_none_or(|last| last.as_bytes() >= key)
    }

    fn bytes(&self) -> usize {
        CHUNK_BYTES + self.last.as_ref().map_or(0, |last| last.as_bytes().len())
    }
}

/// Keys of a token that are not cached. While it exists, the cache notes writes that its reader may have missed.
pub(super) struct ChunkGap {
    /// Key after which the next cached chunk starts; `None` if there is none.
    pub(super) upto: Option<Key>,
    id: Arc<()>,
}

/// The cache's side of a [`ChunkGap`].
struct GapReader {
    id: Weak<()>,
    /// Key after which the reader's next chunk starts.
    after: Bytes,
    /// Start of the lowest write that reached beyond `after` since the gap was opened.
    first_written: Option<Vec<u8>>,
}

#[derive(Default)]
struct PartitionChunks {
    /// Disjoint chunks by their exclusive lower bound, which is empty for the first.
    chunks: BTreeMap<Bytes, Chunk>,
    readers: Vec<GapReader>,
    bytes: usize,
}

impl PartitionChunks {
    /// Removes the chunks that overlap the inclusive range from `first` to `last`, or to the end.
    fn remove(&mut self, first: &[u8], last: Option<&[u8]>) {
        let before_end = (Unbounded, last.map_or(Unbounded, Excluded));
        while let Some((after, chunk)) = self.chunks.range::<[u8], _>(before_end).next_back()
            && chunk.reaches(first)
        {
            let after = after.clone();
            self.bytes -= chunk.bytes();
            self.chunks.remove(&after);
        }
    }

    fn invalidate(&mut self, first: &[u8], last: Option<&[u8]>) {
        self.remove(first, last);
        self.readers.retain(|reader| reader.id.strong_count() > 0);
        for GapReader { after, first_written, .. } in &mut self.readers {
            if last.is_none_or(|last| *after < last) && first_written.as_deref().is_none_or(|key| first < key)
            {
                *first_written = Some(first.to_vec());
            }
        }
    }

    fn written(&mut self, at: &[u8], record: &[u8]) -> Result<(), DecodeError> {
        match record.first() {
            Some(&Record::BUNDLE) => {
                let mut members = RawBundle::parse(record)?.members.into_iter();
                return members.try_for_each(|(suffix, member)| self.written(&[at, suffix].concat(), member));
            }
            Some(&Record::RANGE_TOMBSTONES) => {
                let (prefix, _) = key::split(at).ok_or(DecodeError { what: "storage key", offset: 0 })?;
                for (range, _) in RangeTombstones::decode(record)?.intervals() {
                    self.invalidate(&[prefix, &range.start].concat(), Some(&[prefix, &range.end].concat()));
                }
            }
            _ => {}
        }
        self.invalidate(at, Some(at));
        Ok(())
    }

    fn store(&mut self, gap: &ChunkGap, chunk: &Chunk) -> Option<()> {
        let reader = self.readers.iter_mut().find(|reader| reader.id.as_ptr() == Arc::as_ptr(&gap.id))?;
        if reader.first_written.as_ref().is_some_and(|written| chunk.reaches(written)) {
            return None;
        }
        let last = chunk.last.as_ref().map(Key::bytes);
        let after = std::mem::replace(&mut reader.after, last.cloned().unwrap_or_default());
        self.remove(&key::successor(&after), last.map(|last| &last[..]));
        self.bytes += chunk.bytes();
        self.chunks.insert(after, chunk.clone());
        Some(())
    }

    /// Joins adjacent chunks whose boundary has fewer than `bits` zero bits. Returns the number of records.
    fn coarsen(&mut self, bits: u32) -> u64 {
        let mut chunks: Vec<(Bytes, Chunk)> = std::mem::take(&mut self.chunks).into_iter().collect();
        chunks.dedup_by(|(after, next), (_, chunk)| {
            let joins = chunk.zeros < bits && chunk.last.as_ref().is_some_and(|last| last.bytes() == after);
            if joins {
                *chunk = Chunk { read: chunk.read.join(next.read), ..next.clone() };
            }
            joins
        });
        self.chunks = chunks.into_iter().collect();
        self.bytes = self.chunks.values().map(Chunk::bytes).sum();
        self.chunks.values().map(|chunk| u64::from(chunk.read.records)).sum()
    }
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
    pub fn written(&self, at: KeyRef<'_>, record: &[u8]) {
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

    /// Returns the base-2 logarithm of the average number of records in a new chunk.
    pub(super) fn bits(&self, configured: u32) -> u32 {
        configured.max(self.bits_min.load(Ordering::Relaxed)).min(CHUNK_BITS_MAX)
    }

    /// Returns the tokens of a range that are kept in chunks, in ascending order.
    pub(super) fn wide_tokens(&self, table: TableId, range: TokenRange) -> Vec<Token> {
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
    pub(super) fn lookup(
        &self,
        (table, token): (TableId, Token),
        after: Option<&Key>,
        horizon: Micros,
    ) -> Result<Chunk, ChunkGap> {
        let after = after.map(Key::bytes).cloned().unwrap_or_default();
        let mut stripe = self.stripes[stripe_of(token)].0.lock();
        let partition = stripe.entry((table, token)).or_default();
        let mut later = partition.chunks.range::<Bytes, _>((Included(&after), Unbounded)).zip(0..);
        let is_valid = |chunk: &Chunk| (chunk.read.from..=chunk.read.upto).contains(&horizon);
        let upto = match later.find(|((_, chunk), examined)| is_valid(chunk) || *examined == LOOKUP_MAX) {
            Some(((start, chunk), _)) if *start == after => return Ok(chunk.clone()),
            next => next.and_then(|((start, _), _)| Key::new(start.clone()).ok()),
        };
        let id = Arc::new(());
        partition.readers.retain(|reader| reader.id.strong_count() > 0);
        partition.readers.push(GapReader { id: Arc::downgrade(&id), after, first_written: None });
        Err(ChunkGap { upto, id })
    }

    /// Caches the next chunk of a gap. Returns `false` if its records may have changed since the gap was opened;
    /// the gap and what was read ahead in it must then be dropped.
    pub(super) fn store(&self, (table, token): (TableId, Token), gap: &ChunkGap, chunk: &Chunk) -> bool {
        let mut stripe = self.stripes[stripe_of(token)].0.lock();
        let partition = stripe.get_mut(&(table, token));
        partition
            .and_then(|partition| self.change(partition, |partition| partition.store(gap, chunk)))
            .is_some()
    }

    /// If the cache is full, doubles the size of the chunks, and drops the partitions that are then not wide.
    pub(super) async fn make_space(&self, runtime: &dyn Runtime, configured_bits: u32) {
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

fn stripe_of(token: Token) -> usize {
    (token.0 >> (u64::BITS - STRIPE_BITS)) as usize
}
