//! The cache of blocks and index partitions that all SSTables of an engine share, and that of their descriptors.
//!
//! A cached value is in a *slot* of the index that lists it, so a lookup needs no hashing and no search. The
//! `quick_cache` crate knows only the weights, and decides which slot to empty. Invariant: it has an entry only for a
//! slot that is full.

use super::counter::ThreadCounter;
use crate::options::ReadMode;
use parking_lot::{MappedRwLockReadGuard, RwLock, RwLockReadGuard};
use quick_cache::{Lifecycle, OptionsBuilder, Weighter};
use std::hash::{BuildHasherDefault, Hasher};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

/// One in this many hits is reported to the eviction policy.
const HIT_SAMPLE_INTERVAL: u64 = 16;
/// Memory of a cached value besides its content, in bytes: reference counts, cache entry and hash table slot.
pub(super) const OVERHEAD_BYTES: u64 = 96;
/// Number of steps in which reservations take capacity from the cached values.
const RESERVATION_STEPS: u64 = 64;
/// Number of these steps that they may take. Reads are slow if no index partition stays in the cache.
const RESERVATION_STEPS_MAX: u64 = 48;

/// The id of some [`CacheSlots`], and the number of one of them.
type SlotId = (u64, usize);

trait Evict: Send + Sync {
    fn evict(&self, number: usize);
}

#[derive(Clone)]
struct CacheEntry {
    weight: u64,
    slots: Weak<dyn Evict>,
}

#[derive(Clone)]
struct ByWeight;

impl Weighter<SlotId, CacheEntry> for ByWeight {
    fn weight(&self, _: &SlotId, entry: &CacheEntry) -> u64 {
        entry.weight
    }
}

/// Eviction hook that empties the slots after the policy has released its own locks.
#[derive(Clone)]
struct EmptySlots;

#[derive(Default)]
struct EvictedSlots(Vec<(usize, Weak<dyn Evict>)>);

impl Lifecycle<SlotId, CacheEntry> for EmptySlots {
    type RequestState = EvictedSlots;

    fn on_evict(&self, state: &mut EvictedSlots, (_, number): SlotId, entry: CacheEntry) {
        state.0.push((number, entry.slots));
    }
}

impl Drop for EvictedSlots {
    fn drop(&mut self) {
        for (number, slots) in self.0.drain(..) {
            if let Some(slots) = slots.upgrade() {
                slots.evict(number);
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
    fn write_usize(&mut self, n: usize) {
        self.write_u64(n as u64);
    }
    fn write_u64(&mut self, n: u64) {
        self.0 = (self.0.rotate_left(5) ^ n).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }
}

struct EvictionPolicy {
    entries:
        quick_cache::sync::Cache<SlotId, CacheEntry, ByWeight, BuildHasherDefault<FixedHash>, EmptySlots>,
    capacity: u64,
    next_id: AtomicU64,
    /// Weight of what cannot be evicted.
    reserved: AtomicU64,
    /// Highest number of steps that were ever reserved. They are not given back, because `quick_cache` rounds its
    /// limits down at every change of its capacity.
    reserved_steps: parking_lot::Mutex<u64>,
}

/// Limit on the total weight of the values in some [`CacheSlots`], with counters of their use.
pub(crate) struct Cache {
    policy: Arc<EvictionPolicy>,
    pub(crate) hits: ThreadCounter,
    pub(crate) misses: ThreadCounter,
}

impl Cache {
    /// Creates a cache for values that weigh about `typical_weight` each.
    #[expect(clippy::cast_possible_truncation, reason = "usize has 64 bits")]
    pub(crate) fn new(capacity: u64, typical_weight: usize) -> Arc<Cache> {
        let options = OptionsBuilder::new()
            .shards(16)
            .weight_capacity(capacity)
            .estimated_items_capacity((capacity / typical_weight.max(1) as u64) as usize)
            .build()
            .expect("both capacities are set");
        let entries =
            quick_cache::sync::Cache::with_options(options, ByWeight, BuildHasherDefault::new(), EmptySlots);
        let (next_id, reserved, reserved_steps) = Default::default();
        Cache::with_policy(Arc::new(EvictionPolicy { entries, capacity, next_id, reserved, reserved_steps }))
    }

    /// Returns a cache that shares the capacity of this one.
    pub(crate) fn with_own_counters(&self) -> Arc<Cache> {
        Cache::with_policy(self.policy.clone())
    }

    fn with_policy(policy: Arc<EvictionPolicy>) -> Arc<Cache> {
        Arc::new(Cache { policy, hits: ThreadCounter::default(), misses: ThreadCounter::default() })
    }

    pub(crate) fn capacity(&self) -> u64 {
        self.policy.capacity
    }

    /// Returns the weight of the cached values and of the reservations.
    pub(crate) fn weight(&self) -> u64 {
        self.policy.entries.weight() + self.policy.reserved.load(Ordering::Relaxed)
    }

    /// Counts `weight` against the capacity until the result is dropped, and evicts values to make room.
    pub(super) fn reserve(&self, weight: u64) -> CacheReservation {
        let policy = self.policy.clone();
        let reserved = policy.reserved.fetch_add(weight, Ordering::Relaxed) + weight;
        let step = policy.capacity / RESERVATION_STEPS;
        let steps = reserved.div_ceil(step.max(1)).min(RESERVATION_STEPS_MAX);

        let mut highest = policy.reserved_steps.lock();
        if steps > *highest {
            *highest = steps;
            policy.entries.set_capacity(policy.capacity - steps * step);
        }
        drop(highest);
        CacheReservation { policy, weight }
    }
}

/// Capacity of a cache that is taken by something that cannot be evicted.
pub(super) struct CacheReservation {
    policy: Arc<EvictionPolicy>,
    pub(super) weight: u64,
}

impl Drop for CacheReservation {
    fn drop(&mut self) {
        self.policy.reserved.fetch_sub(self.weight, Ordering::Relaxed);
    }
}

/// Numbered places for cached values. Dropping them removes the values from the cache.
pub(super) struct CacheSlots<T: ?Sized> {
    cache: Arc<Cache>,
    id: u64,
    slots: Box<[RwLock<Option<Arc<T>>>]>,
}

impl<T: ?Sized + Send + Sync + 'static> CacheSlots<T> {
    pub(super) fn new(cache: &Arc<Cache>, count: usize) -> Arc<CacheSlots<T>> {
        Arc::new(CacheSlots {
            cache: cache.clone(),
            id: cache.policy.next_id.fetch_add(1, Ordering::Relaxed),
            slots: std::iter::repeat_with(RwLock::default).take(count).collect(),
        })
    }

    /// Returns the memory of the slots without their values, in bytes.
    pub(super) fn bytes(&self) -> u64 {
        (size_of_val(self) + size_of_val(&*self.slots)) as u64
    }

    /// Returns a value if it is cached, and counts the hit unless the read is a background read. Evictions wait for
    /// the guard, so its holder must insert nothing into the cache.
    #[inline]
    pub(super) fn borrow(&self, number: usize, mode: ReadMode) -> Option<MappedRwLockReadGuard<'_, Arc<T>>> {
        let value = RwLockReadGuard::try_map(self.slots.get(number)?.read(), Option::as_ref).ok()?;
        if mode != ReadMode::Background && self.cache.hits.add().is_multiple_of(HIT_SAMPLE_INTERVAL) {
            self.cache.policy.entries.get(&(self.id, number));
        }
        Some(value)
    }

    /// Like [`CacheSlots::borrow`], for a value that may be kept after its eviction.
    #[inline]
    pub(super) fn get(&self, number: usize, mode: ReadMode) -> Option<Arc<T>> {
        self.borrow(number, mode).map(|value| value.clone())
    }

    /// Puts a value into its slot, unless another thread has. It may be evicted at once.
    ///
    /// The miss is counted here, because a read that may not wait is repeated and so misses twice.
    pub(super) fn insert(self: &Arc<Self>, number: usize, value: Arc<T>, weight: u64) {
        self.cache.misses.add();
        // The slot is filled first, so that any eviction comes later and empties it.
        match &mut *self.slots[number].write() {
            Some(_) => return,
            empty => *empty = Some(value),
        }
        let slots = Arc::downgrade(self);
        self.cache.policy.entries.insert((self.id, number), CacheEntry { weight, slots });
    }
}

impl<T: ?Sized + Send + Sync> Evict for CacheSlots<T> {
    fn evict(&self, number: usize) {
        // The value is dropped after the lock is released.
        let _value = self.slots[number].write().take();
    }
}

impl<T: ?Sized> Drop for CacheSlots<T> {
    fn drop(&mut self) {
        for (number, slot) in self.slots.iter_mut().enumerate() {
            if slot.get_mut().is_some() {
                self.cache.policy.entries.remove(&(self.id, number));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn full(slots: &CacheSlots<u8>) -> u64 {
        slots.slots.iter().filter(|slot| slot.read().is_some()).count() as u64
    }

    #[test]
    fn values_and_reservations_stay_within_the_capacity() {
        let cache = Cache::new(1 << 20, 4096);
        let slots = CacheSlots::new(&cache, 2000);
        for number in 0..2000 {
            slots.insert(number, Arc::new(0), 4000);
            assert!(cache.weight() <= 1 << 20);
        }
        let kept = (0..2000).filter(|&number| slots.get(number, ReadMode::Memory).is_some()).count() as u64;
        assert!(kept > 200 && cache.weight() == kept * 4000, "{kept} kept");
        assert_eq!((cache.hits.get(), cache.misses.get()), (kept, 2000));

        let reservation = cache.reserve(500_000);
        assert!(full(&slots) > 100 && cache.weight() <= 1 << 20);
        assert_eq!(cache.weight(), full(&slots) * 4000 + 500_000);
        drop((slots, reservation));
        assert_eq!(cache.weight(), 0);
    }

    #[test]
    fn oversized_value_is_not_kept() {
        let cache = Cache::new(1 << 16, 4096);
        let slots = CacheSlots::new(&cache, 1);
        slots.insert(0, Arc::new(0), 1 << 17);
        assert_eq!((full(&slots), cache.weight()), (0, 0));
    }

    #[test]
    fn every_value_is_counted_under_contention() {
        let cache = Cache::new(1 << 18, 4096);
        let slots = CacheSlots::new(&cache, 300);
        std::thread::scope(|scope| {
            for thread in 0..3 {
                let slots = &slots;
                scope.spawn(move || {
                    for number in (0..4000usize).map(|n| (n * 2_654_435_761 + thread) % 300) {
                        if slots.get(number, ReadMode::Blocking).is_none() {
                            slots.insert(number, Arc::new(0), 4000);
                        }
                    }
                });
            }
        });
        assert_eq!(cache.weight(), full(&slots) * 4000);
    }
}
