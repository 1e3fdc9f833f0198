//! Table of the calls in flight to one peer, indexed by id, with their deadlines. Performs no I/O.

use crate::interface::Lane;
use slab::Slab;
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

#[derive(Clone, Copy, Default)]
struct LaneLoad {
    calls: usize,
    bytes: usize,
}

/// Slab of in-flight calls. The id of a call is a sequence number in the upper half, and its index in the lower. An
/// index is reused with another sequence number, so a late response matches no call.
pub(super) struct CallTable<T> {
    /// The calls with their ids.
    calls: Slab<(u64, PendingCall<T>)>,
    /// Sequence number of the latest call.
    sequence: u32,
    load: [LaneLoad; 3],
    /// Lower bound on the deadlines of all calls in the slab.
    earliest: Option<Instant>,
}

impl<T> CallTable<T> {
    pub fn new() -> Self {
        CallTable { calls: Slab::new(), sequence: 0, load: [LaneLoad::default(); 3], earliest: None }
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
        self.sequence = self.sequence.wrapping_add(1);
        let id = u64::from(self.sequence) << 32 | self.calls.vacant_key() as u64;
        let index = self.calls.insert((id, call));
        debug_assert_eq!(index_of(id), index, "the response to a call finds it by its id");
        id
    }

    /// Removes and returns the call with the given id, if it is still pending.
    pub fn take(&mut self, id: u64) -> Option<PendingCall<T>> {
        self.calls.get(index_of(id)).filter(|(pending, _)| *pending == id)?;
        let (_, call) = self.calls.remove(index_of(id));
        let load = &mut self.load[call.lane as usize];
        load.calls -= 1;
        load.bytes -= call.bytes;
        debug_assert_eq!(self.len(), self.calls.len(), "the load of the lanes counts every pending call");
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
        self.earliest = self.calls.iter().map(|(_, (_, call))| call.deadline).min();
        expired
    }

    /// Lets all pending calls expire at `deadline` at the latest.
    pub fn limit_deadlines(&mut self, deadline: Instant) {
        for (_, (_, call)) in &mut self.calls {
            call.deadline = call.deadline.min(deadline);
        }
        self.earliest = self.earliest.map(|earliest| earliest.min(deadline));
    }

    /// Removes and returns all calls.
    pub fn take_all(&mut self) -> Vec<PendingCall<T>> {
        self.earliest = None;
        self.take_where(|_| true)
    }

    fn take_where(&mut self, wanted: impl Fn(&PendingCall<T>) -> bool) -> Vec<PendingCall<T>> {
        let ids: Vec<u64> =
            self.calls.iter().filter_map(|(_, (id, call))| wanted(call).then_some(*id)).collect();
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

#[expect(clippy::cast_possible_truncation, reason = "the result is an index")]
fn index_of(id: u64) -> usize {
    (id & u64::from(u32::MAX)) as usize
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
        assert!(expired(&mut calls, 9).is_empty());
        assert_eq!(expired(&mut calls, 20), [10, 20]);
        assert!(expired(&mut calls, 29).is_empty());
        assert_eq!(expired(&mut calls, 30), [30]);
        assert!(expired(&mut calls, 1000).is_empty());
    }

    #[test]
    fn limit_on_deadlines_applies_only_to_pending_calls() {
        let now = Instant::now();
        let limit = now + Duration::from_millis(10);
        let mut calls = CallTable::new();
        calls.insert(call(now, 1000, 1));
        calls.limit_deadlines(limit);
        calls.insert(call(now, 1000, 2));
        assert_eq!(calls.take_expired(limit).iter().map(|call| call.responder).collect::<Vec<_>>(), [1]);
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
