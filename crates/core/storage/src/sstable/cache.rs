//! Block cache of decompressed blocks, shared by all SSTables of an engine.
//!
//! The `quick_cache` crate handles eviction and the size limit. In addition, each SSTable has one pin per
//! block: a direct pointer to the cached block that lets a lookup skip hashing, searching and reference
//! counting. Invariant: an evicted block is not pinned.

use parking_lot::RwLock;
use quick_cache::sync::Cache;
use quick_cache::{Lifecycle, OptionsBuilder, Weighter};
use std::hash::{BuildHasherDefault, Hasher};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

/// Block cache key: the SSTable's id within this engine instance, and the block number.
pub(crate) type BlockId = (u64, u32);

/// One in this many hits that bypass the cache's hash table (see [`Pins`]) is reported to its eviction
/// policy.
const HIT_SAMPLE_INTERVAL: u64 = 16;

/// Direct pointers to the cached blocks of one SSTable, indexed by block number.
pub(crate) struct Pins(Box<[RwLock<Option<Arc<[u8]>>>]>);

impl Pins {
    pub(crate) fn new(blocks: usize) -> Pins {
        Pins(std::iter::repeat_with(RwLock::default).take(blocks).collect())
    }

    pub(crate) fn bytes(&self) -> u64 {
        size_of_val(&*self.0) as u64
    }

    /// Returns a block if it is pinned, without telling the cache of the access.
    pub(crate) fn get(&self, number: u32) -> Option<Arc<[u8]>> {
        self.0.get(number as usize)?.try_read()?.clone()
    }

    fn set(&self, number: u32, block: Option<Arc<[u8]>>) {
        if let Some(pin) = self.0.get(number as usize) {
            *pin.write() = block;
        }
    }
}

/// Cached block, with a reference to its SSTable's direct block pointers ([`Pins`]), so that eviction can
/// clear its pointer.
#[derive(Clone)]
struct CachedBlock {
    bytes: Arc<[u8]>,
    pins: Weak<Pins>,
}

/// Eviction hook that clears the direct pointer ([`Pins`]) to an evicted block, after the cache has released
/// its own locks.
#[derive(Clone)]
struct Unpin;

#[derive(Default)]
struct EvictedBlocks(Vec<(BlockId, Weak<Pins>)>);

impl Lifecycle<BlockId, CachedBlock> for Unpin {
    type RequestState = EvictedBlocks;

    fn on_evict(&self, state: &mut EvictedBlocks, id: BlockId, cached: CachedBlock) {
        state.0.push((id, cached.pins));
    }
}

impl Drop for EvictedBlocks {
    fn drop(&mut self) {
        for (id, pins) in self.0.drain(..) {
            if let Some(pins) = pins.upgrade() {
                pins.set(id.1, None);
            }
        }
    }
}

/// Unseeded hasher, which makes eviction a deterministic function of the reads.
#[derive(Default)]
struct FixedHash(u64);

impl Hasher for FixedHash {
    fn finish(&self) -> u64 {
        let z = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z ^ (z >> 29)
    }
    fn write(&mut self, bytes: &[u8]) {
        for &byte in bytes {
            self.write_u64(u64::from(byte));
        }
    }
    fn write_u32(&mut self, n: u32) {
        self.write_u64(u64::from(n));
    }
    fn write_u64(&mut self, n: u64) {
        self.0 = (self.0.rotate_left(5) ^ n).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }
}

/// Memory overhead per cached block: reference counts, cache entry and hash table slot.
const OVERHEAD_BYTES: u64 = 96;

#[derive(Clone)]
struct ByBytes;

impl Weighter<BlockId, CachedBlock> for ByBytes {
    fn weight(&self, _: &BlockId, cached: &CachedBlock) -> u64 {
        cached.bytes.len() as u64 + OVERHEAD_BYTES
    }
}

pub(crate) struct BlockCache {
    cache: Cache<BlockId, CachedBlock, ByBytes, BuildHasherDefault<FixedHash>, Unpin>,
    pub(crate) hits: ThreadCounter,
    pub(crate) misses: ThreadCounter,
}

impl BlockCache {
    /// Creates a cache with a capacity of `bytes`, for blocks of about `block_bytes`.
    #[expect(clippy::cast_possible_truncation, reason = "usize has 64 bits")]
    pub(crate) fn new(bytes: u64, block_bytes: usize) -> BlockCache {
        let options = OptionsBuilder::new()
            .shards(16)
            .weight_capacity(bytes)
            .estimated_items_capacity((bytes / block_bytes.max(1) as u64) as usize)
            .build()
            .expect("both capacities are set");
        let cache = Cache::with_options(options, ByBytes, BuildHasherDefault::new(), Unpin);
        BlockCache { cache, hits: ThreadCounter::default(), misses: ThreadCounter::default() }
    }

    /// Calls `visitor` with a block if `pins` has a direct pointer to it; otherwise returns `visitor` as the
    /// error. The block cannot be evicted during the call, so `visitor` must not read from the engine.
    #[inline]
    pub(crate) fn with_pinned<R, F: FnOnce(&Arc<[u8]>) -> R>(
        &self,
        pins: &Pins,
        id: BlockId,
        visitor: F,
    ) -> Result<R, F> {
        let Some(pin) = pins.0.get(id.1 as usize).and_then(|pin| pin.try_read()) else { return Err(visitor) };
        let Some(block) = &*pin else { return Err(visitor) };
        let result = visitor(block);
        drop(pin);
        // Pinned hits bypass the cache, so report a sample of them to keep hot blocks from being evicted.
        if self.hits.add().is_multiple_of(HIT_SAMPLE_INTERVAL) {
            self.cache.get(&id);
        }
        Ok(result)
    }

    pub(crate) fn get(&self, pins: &Arc<Pins>, id: BlockId) -> Option<Arc<[u8]>> {
        let pinned = pins.get(id.1);
        if pinned.is_some() {
            if self.hits.add().is_multiple_of(HIT_SAMPLE_INTERVAL) {
                self.cache.get(&id);
            }
            return pinned;
        }
        let cached = self.cache.get(&id)?;
        self.hits.add();
        pins.set(id.1, Some(cached.bytes.clone()));
        if !self.cache.contains_key(&id) {
            // The block was evicted before it was pinned.
            pins.set(id.1, None);
        }
        Some(cached.bytes)
    }

    /// Inserts a block into the cache.
    ///
    /// The miss is counted here, because a read that may not wait is repeated and so misses twice.
    pub(crate) fn insert(&self, pins: &Arc<Pins>, id: BlockId, bytes: Arc<[u8]>) {
        self.misses.add();
        // Pin before inserting, so that any eviction comes after the pin and clears it.
        pins.set(id.1, Some(bytes.clone()));
        self.cache.insert(id, CachedBlock { bytes, pins: Arc::downgrade(pins) });
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.cache.weight()
    }
}

const STRIPES: usize = 128;

#[derive(Default)]
#[repr(align(64))]
struct Stripe(AtomicU64);

/// Counter with one stripe per thread, so that counting a read on the fast path needs no locked instruction.
/// A stripe is never reused. Later threads, such as those that replace idle read threads, share the last one, and do
/// use such an instruction.
pub(crate) struct ThreadCounter([Stripe; STRIPES]);

impl Default for ThreadCounter {
    fn default() -> ThreadCounter {
        ThreadCounter(std::array::from_fn(|_| Stripe::default()))
    }
}

impl ThreadCounter {
    /// Increments the counter and returns the new value of the calling thread's stripe.
    #[inline]
    pub(crate) fn add(&self) -> u64 {
        static THREADS: AtomicUsize = AtomicUsize::new(0);
        thread_local!(static STRIPE: usize = THREADS.fetch_add(1, Ordering::Relaxed));
        let stripe = STRIPE.with(|stripe| *stripe);
        if stripe >= STRIPES - 1 {
            return self.0[STRIPES - 1].0.fetch_add(1, Ordering::Relaxed) + 1;
        }
        let part = &self.0[stripe].0;
        // A separate load and store, not `fetch_add`, to avoid a locked instruction.
        let count = part.load(Ordering::Relaxed) + 1;
        part.store(count, Ordering::Relaxed);
        count
    }

    /// Returns the sum of all stripes.
    pub(crate) fn get(&self) -> u64 {
        self.0.iter().map(|stripe| stripe.0.load(Ordering::Relaxed)).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn block(bytes: usize) -> Arc<[u8]> {
        vec![0; bytes].into()
    }

    #[test]
    fn cache_respects_capacity_and_unpins_evicted_blocks() {
        let cache = BlockCache::new(1 << 20, 4096);
        let (pins, block) = (Arc::new(Pins::new(2000)), block(4000));
        for n in 0..2000 {
            cache.insert(&pins, (1, n), block.clone());
            assert!(cache.bytes() <= 1 << 20);
        }
        let pinned = pins.0.iter().filter(|pin| pin.read().is_some()).count() as u64;
        let kept = (0..2000).filter(|&n| cache.get(&pins, (1, n)).is_some()).count() as u64;
        assert_eq!(cache.bytes(), kept * (block.len() as u64 + OVERHEAD_BYTES));
        assert!(kept > 200 && pinned == kept, "{kept} kept, {pinned} pinned");
        assert_eq!((cache.hits.get(), cache.misses.get()), (kept, 2000));
    }

    #[test]
    fn oversized_block_is_not_pinned() {
        let cache = BlockCache::new(1 << 16, 4096);
        let pins = Arc::new(Pins::new(1));
        cache.insert(&pins, (1, 0), block(1 << 17));
        assert!(cache.get(&pins, (1, 0)).is_none() && cache.bytes() == 0);
    }

    /// No pin outlives its block while threads concurrently read and evict blocks.
    #[test]
    fn evicted_blocks_are_unpinned_under_contention() {
        let cache = BlockCache::new(1 << 18, 4096);
        let (pins, block) = (Arc::new(Pins::new(300)), block(4000));
        std::thread::scope(|scope| {
            for thread in 0..3u32 {
                let (cache, pins, block) = (&cache, &pins, &block);
                scope.spawn(move || {
                    for n in 0..4000u32 {
                        let id = (1, n.wrapping_mul(2_654_435_761).wrapping_add(thread) % 300);
                        if cache.get(pins, id).is_none() {
                            cache.insert(pins, id, block.clone());
                        }
                        let _ = cache.with_pinned(pins, id, |bytes| assert_eq!(bytes.len(), block.len()));
                    }
                });
            }
        });
        for n in 0..300 {
            let pinned = pins.0[n].read().is_some();
            assert!(!pinned || cache.cache.contains_key(&(1, n as u32)), "block {n}");
        }
    }
}
