//! Table of the calls in flight to one peer, indexed by id, with their deadlines. Performs no I/O.

use crate::interface::Lane;
use tokio::time::Instant;

/// Maximum number of calls in flight per peer and traffic class ([`Lane`]).
pub(super) const CALLS_MAX: usize = 4096;

/// Returns the number of in-flight bytes per peer at which a traffic class ([`Lane`]) stops accepting calls.
/// The last accepted message may exceed the limit.
fn bytes_max(lane: Lane) -> usize {
    match lane {
        Lane::Gossip => 4 << 20,
        Lane::Request => 16 << 20,
        Lane::Bulk => 8 << 20,
    }
}

/// Outgoing call that is waiting for its response.
pub(super) struct PendingCall<T> {
    pub lane: Lane,
    pub bytes: usize,
    pub deadline: Instant,
    pub responder: T,
}

struct CallSlot<T> {
    generation: u32,
    call: Option<PendingCall<T>>,
}

#[derive(Clone, Copy, Default)]
struct LaneLoad {
    calls: usize,
    bytes: usize,
}

/// Slab of in-flight calls. Invariant: call ids are not reused. A slot's generation is incremented when its
/// call is removed, so a late response matches no call.
pub(super) struct CallTable<T> {
    slots: Vec<CallSlot<T>>,
    free: Vec<u32>,
    load: [LaneLoad; 3],
    /// Lower bound on the deadlines of all calls in the slab.
    earliest: Option<Instant>,
}

impl<T> CallTable<T> {
    pub fn new() -> Self {
        CallTable { slots: Vec::new(), free: Vec::new(), load: [LaneLoad::default(); 3], earliest: None }
    }

    /// Returns whether the calls and bytes in flight on `lane` are below their limits, so that it can accept
    /// another call.
    pub fn has_capacity(&self, lane: Lane) -> bool {
        let load = self.load[lane as usize];
        load.calls < CALLS_MAX && load.bytes < bytes_max(lane)
    }

    /// Adds a call and returns its id.
    pub fn insert(&mut self, call: PendingCall<T>) -> u64 {
        let load = &mut self.load[call.lane as usize];
        load.calls += 1;
        load.bytes += call.bytes;
        self.earliest = Some(self.earliest.map_or(call.deadline, |earliest| earliest.min(call.deadline)));
        let index = match self.free.pop() {
            Some(index) => index,
            None => {
                self.slots.push(CallSlot { generation: 0, call: None });
                (self.slots.len() - 1) as u32
            }
        };
        let slot = &mut self.slots[index as usize];
        debug_assert!(
            slot.call.is_none(),
            "a free slot holds no call, whose response would go to the new one"
        );
        slot.call = Some(call);
        u64::from(slot.generation) << 32 | u64::from(index)
    }

    /// Removes and returns the call with the given id, if it is still pending.
    pub fn take(&mut self, id: u64) -> Option<PendingCall<T>> {
        let index = id as u32;
        let slot = self.slots.get_mut(index as usize)?;
        if slot.generation != (id >> 32) as u32 {
            return None;
        }
        let call = slot.call.take()?;
        slot.generation = slot.generation.wrapping_add(1);
        self.free.push(index);
        let load = &mut self.load[call.lane as usize];
        load.calls -= 1;
        load.bytes -= call.bytes;
        debug_assert_eq!(
            self.len() + self.free.len(),
            self.slots.len(),
            "the load of the lanes counts every pending call"
        );
        Some(call)
    }

    /// Removes and returns all calls whose deadline has passed.
    pub fn take_expired(&mut self, now: Instant) -> Vec<PendingCall<T>> {
        // Avoids a scan on most sweeps. `take` does not raise `earliest`, which at worst costs one needless
        // scan.
        if self.earliest.is_none_or(|earliest| now < earliest) {
            return Vec::new();
        }
        let expired = self.take_where(|call| call.deadline <= now);
        self.earliest =
            self.slots.iter().filter_map(|slot| slot.call.as_ref()).map(|call| call.deadline).min();
        expired
    }

    /// Removes and returns all calls.
    pub fn take_all(&mut self) -> Vec<PendingCall<T>> {
        self.earliest = None;
        self.take_where(|_| true)
    }

    fn take_where(&mut self, wanted: impl Fn(&PendingCall<T>) -> bool) -> Vec<PendingCall<T>> {
        let ids: Vec<u64> = (0..)
            .zip(&self.slots)
            .filter(|(_, slot)| slot.call.as_ref().is_some_and(&wanted))
            .map(|(index, slot): (u64, _)| u64::from(slot.generation) << 32 | index)
            .collect();
        ids.into_iter().filter_map(|id| self.take(id)).collect()
    }

    /// Returns the number of calls in flight on all lanes.
    pub fn len(&self) -> usize {
        self.load.iter().map(|load| load.calls).sum()
    }

    /// Returns the number of request bytes in flight on all lanes.
    pub fn bytes(&self) -> usize {
        self.load.iter().map(|load| load.bytes).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    fn call(now: Instant, ms: u64, responder: u32) -> PendingCall<u32> {
        PendingCall { lane: Lane::Request, bytes: 100, deadline: now + Duration::from_millis(ms), responder }
    }

    #[test]
    fn late_response_matches_no_call() {
        let now = Instant::now();
        let mut calls = CallTable::new();
        let first = calls.insert(call(now, 10, 1));
        assert_eq!(calls.take(first).map(|c| c.responder), Some(1));
        let second = calls.insert(call(now, 10, 2));
        assert_ne!(first, second);
        assert!(calls.take(first).is_none());
        assert!(calls.take(99).is_none());
        assert_eq!(calls.take(second).map(|c| c.responder), Some(2));
        assert_eq!((calls.len(), calls.bytes()), (0, 0));
    }

    #[test]
    fn deadlines_expire_once() {
        let now = Instant::now();
        let mut calls = CallTable::new();
        for ms in [30, 10, 20] {
            calls.insert(call(now, ms, ms as u32));
        }
        let expired = |calls: &mut CallTable<u32>, ms| {
            let mut all: Vec<u32> = calls
                .take_expired(now + Duration::from_millis(ms))
                .into_iter()
                .map(|c| c.responder)
                .collect();
            all.sort_unstable();
            all
        };
        assert_eq!(expired(&mut calls, 9), []);
        assert_eq!(expired(&mut calls, 20), [10, 20]);
        assert_eq!(expired(&mut calls, 29), []);
        assert_eq!(expired(&mut calls, 30), [30]);
        assert_eq!(expired(&mut calls, 1000), []);
    }

    #[test]
    fn lanes_are_bounded_by_count_and_bytes() {
        let now = Instant::now();
        let mut calls = CallTable::new();
        for _ in 0..CALLS_MAX {
            assert!(calls.has_capacity(Lane::Request));
            calls.insert(call(now, 1, 0));
        }
        assert!(!calls.has_capacity(Lane::Request));
        assert!(calls.has_capacity(Lane::Gossip));
        calls.insert(PendingCall { bytes: 64 << 20, lane: Lane::Bulk, ..call(now, 1, 0) });
        assert!(!calls.has_capacity(Lane::Bulk));
        assert_eq!(calls.take_all().len(), CALLS_MAX + 1);
        assert!(calls.has_capacity(Lane::Request) && calls.has_capacity(Lane::Bulk));
    }
}
