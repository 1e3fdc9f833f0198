//! Table of the calls to one peer: a slot for each, with its deadline and later its outcome. Performs no I/O.
//!
//! The large calls of [`Lane::Request`] have a limit of their own, so that they never displace small ones. Beyond it
//! they wait for their turn, for as long as their callers, which account for their memory, wait for them.

use super::frame::LANE_BODY_MAX;
use crate::batch::Lane;
use crate::response::{CallOutcome, TaggedObserver, TransportError};
use bytes::Bytes;
use slab::Slab;
use std::collections::VecDeque;
use std::task::{Poll, Waker};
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

/// Index of the load of the large calls of [`Lane::Request`], after those of the lanes.
const LARGE_REQUESTS: usize = 3;

/// Returns the index of the load that a call counts towards.
fn load_index(lane: Lane, bytes: usize) -> usize {
    if lane == Lane::Request && bytes > LANE_BODY_MAX { LARGE_REQUESTS } else { lane as usize }
}

/// A call that needs a stream of its own, and has none yet.
pub(super) struct LargeRequest {
    pub id: u64,
    pub lane: Lane,
    pub deadline: Instant,
    pub body: Bytes,
}

/// Outgoing call that is waiting for its response.
#[derive(Clone, Copy)]
pub(super) struct PendingCall {
    pub lane: Lane,
    pub bytes: usize,
    pub deadline: Instant,
}

/// A call, from its start until it has ended and its caller has taken the outcome or abandoned it.
struct Slot {
    id: u64,
    call: PendingCall,
    state: SlotState,
}

enum SlotState {
    /// The call is in flight. Holds the task to wake, once the caller has polled.
    Awaited(Option<Waker>),
    /// The call is in flight, but its caller no longer waits for it.
    Abandoned(Option<TaggedObserver>),
    Ended(CallOutcome),
}

impl Slot {
    fn is_in_flight(&self) -> bool {
        !matches!(self.state, SlotState::Ended(_))
    }
}

/// Calls that have just ended. Their callers are notified once the table's lock is released.
#[derive(Default)]
pub(super) struct EndedCalls {
    pub count: usize,
    wakers: Vec<Waker>,
    abandoned: Vec<(Option<TaggedObserver>, CallOutcome)>,
}

impl EndedCalls {
    /// Wakes the callers, or passes the outcomes to their observers. Leaves no call behind.
    pub fn notify(&mut self) {
        self.count = 0;
        for waker in self.wakers.drain(..) {
            waker.wake();
        }
        for (observer, outcome) in self.abandoned.drain(..) {
            if let Some((observer, tag)) = observer {
                observer.call_ended(tag, outcome);
            }
        }
    }
}

#[derive(Clone, Copy, Default)]
struct LaneLoad {
    calls: usize,
    bytes: usize,
}

/// Slab of calls. The id of a call is a sequence number in the upper half, and its index in the lower. An
/// index is reused with another sequence number, so a late response matches no call.
#[derive(Default)]
pub(super) struct CallTable {
    slots: Slab<Slot>,
    /// Sequence number of the latest call.
    sequence: u32,
    load: [LaneLoad; 4],
    /// The large calls of [`Lane::Request`] that wait for their turn, and their size. They count as in flight.
    queued: VecDeque<LargeRequest>,
    queued_bytes: usize,
    /// Lower bound on the deadlines of all calls in flight.
    earliest: Option<Instant>,
}

impl CallTable {
    /// Returns whether the calls and bytes in flight on `lane` are below their limits, so that it can accept
    /// a call of `bytes`.
    pub fn has_capacity(&self, lane: Lane, bytes: usize) -> bool {
        let index = load_index(lane, bytes);
        let load = self.load[index];
        load.calls < CALLS_MAX && (load.bytes < bytes_max(lane) || index == LARGE_REQUESTS)
    }

    /// Queues a large call of [`Lane::Request`] that was just inserted.
    pub fn queue(&mut self, large: LargeRequest) {
        self.queued_bytes += large.body.len();
        self.queued.push_back(large);
    }

    /// Removes the oldest queued call, if it may be sent now.
    pub fn next_queued(&mut self) -> Option<LargeRequest> {
        let sent_bytes = self.load[LARGE_REQUESTS].bytes - self.queued_bytes;
        let large = self.queued.pop_front_if(|_| sent_bytes < bytes_max(Lane::Request))?;
        self.queued_bytes -= large.body.len();
        Some(large)
    }

    /// Adds a call and returns its id. The caller must later take its outcome or abandon it.
    pub fn insert(&mut self, call: PendingCall) -> u64 {
        let load = &mut self.load[load_index(call.lane, call.bytes)];
        load.calls += 1;
        load.bytes += call.bytes;
        self.earliest = Some(self.earliest.map_or(call.deadline, |earliest| earliest.min(call.deadline)));

        self.sequence = self.sequence.wrapping_add(1);
        let id = u64::from(self.sequence) << 32 | self.slots.vacant_key() as u64;
        let index = self.slots.insert(Slot { id, call, state: SlotState::Awaited(None) });
        debug_assert_eq!(index_of(id), index, "the response to a call finds it by its id");
        id
    }

    /// Ends the call with the given id, if it is still in flight.
    pub fn end(&mut self, id: u64, outcome: CallOutcome, ended: &mut EndedCalls) {
        let Some(slot) = self.slots.get_mut(index_of(id)).filter(|slot| slot.id == id && slot.is_in_flight())
        else {
            return;
        };
        let index = load_index(slot.call.lane, slot.call.bytes);
        self.load[index].calls -= 1;
        self.load[index].bytes -= slot.call.bytes;
        if index == LARGE_REQUESTS
            && let Some(at) = self.queued.iter().position(|large| large.id == id)
        {
            self.queued.remove(at);
            self.queued_bytes -= slot.call.bytes;
        }

        ended.count += 1;
        if let SlotState::Abandoned(observer) = &mut slot.state {
            ended.abandoned.push((observer.take(), outcome));
            self.slots.remove(index_of(id));
        } else if let SlotState::Awaited(Some(waker)) =
            std::mem::replace(&mut slot.state, SlotState::Ended(outcome))
        {
            ended.wakers.push(waker);
        }
    }

    /// Frees the slot of a call that has ended, and returns its outcome. Otherwise keeps `waker` for its end.
    pub fn poll(&mut self, id: u64, waker: &Waker) -> Poll<CallOutcome> {
        match &mut self.slot_of_caller(id).state {
            SlotState::Awaited(Some(known)) => known.clone_from(waker),
            SlotState::Awaited(unknown) => *unknown = Some(waker.clone()),
            SlotState::Abandoned(_) => unreachable!("an abandoned call has no caller"),
            SlotState::Ended(outcome) => {
                let outcome = std::mem::replace(outcome, Err(TransportError::Broken));
                self.slots.remove(index_of(id));
                return Poll::Ready(outcome);
            }
        }
        Poll::Pending
    }

    /// Has the slot of a call freed as soon as the call has ended. Until then, it counts as in flight. A call that
    /// is still queued ends now, so that those for a slow peer do not pile up.
    pub fn abandon(&mut self, id: u64, observer: Option<TaggedObserver>, ended: &mut EndedCalls) {
        if self.queued.iter().any(|large| large.id == id) {
            self.end(id, Err(TransportError::Overloaded), ended);
        }
        let slot = self.slot_of_caller(id);
        if slot.is_in_flight() {
            slot.state = SlotState::Abandoned(observer);
        } else if let SlotState::Ended(outcome) = self.slots.remove(index_of(id)).state {
            ended.abandoned.push((observer, outcome));
        }
    }

    fn slot_of_caller(&mut self, id: u64) -> &mut Slot {
        let slot = self.slots.get_mut(index_of(id)).filter(|slot| slot.id == id);
        slot.expect("a slot is kept until its caller has taken or abandoned it")
    }

    /// Fails all calls whose deadline has passed.
    pub fn fail_expired(&mut self, now: Instant) -> EndedCalls {
        // Avoids a scan on most sweeps. `end` does not raise `earliest`, which at worst costs one needless scan.
        if self.earliest.is_none_or(|earliest| now < earliest) {
            return EndedCalls::default();
        }
        self.fail_where(|call| call.deadline <= now, &TransportError::Timeout)
    }

    /// Fails all calls in flight.
    pub fn fail_all(&mut self, error: &TransportError) -> EndedCalls {
        self.fail_where(|_| true, error)
    }

    fn fail_where(&mut self, fails: impl Fn(&PendingCall) -> bool, error: &TransportError) -> EndedCalls {
        let ids: Vec<u64> = self.in_flight().filter(|slot| fails(&slot.call)).map(|slot| slot.id).collect();
        let mut ended = EndedCalls::default();
        for id in ids {
            self.end(id, Err(error.clone()), &mut ended);
        }
        self.earliest = self.in_flight().map(|slot| slot.call.deadline).min();
        debug_assert_eq!(self.len(), self.in_flight().count(), "the load of the lanes counts every call");
        ended
    }

    fn in_flight(&self) -> impl Iterator<Item = &Slot> {
        self.slots.iter().map(|(_, slot)| slot).filter(|slot| slot.is_in_flight())
    }

    /// Lets all calls in flight expire at `deadline` at the latest.
    pub fn limit_deadlines(&mut self, deadline: Instant) {
        for (_, Slot { call, .. }) in &mut self.slots {
            call.deadline = call.deadline.min(deadline);
        }
        self.earliest = self.earliest.map(|earliest| earliest.min(deadline));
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

    const TIMED_OUT: Poll<CallOutcome> = Poll::Ready(Err(TransportError::Timeout));

    fn call(now: Instant, ms: u64) -> PendingCall {
        PendingCall { lane: Lane::Request, bytes: 100, deadline: now + Duration::from_millis(ms) }
    }

    /// Passes on a response, and returns the numbers of calls that it has ended and of tasks to wake.
    fn respond(calls: &mut CallTable, id: u64, body: &'static str) -> (usize, usize) {
        let mut ended = EndedCalls::default();
        calls.end(id, Ok(Bytes::from(body)), &mut ended);
        (ended.count, ended.wakers.len())
    }

    #[test]
    fn late_or_repeated_response_matches_no_call() {
        let now = Instant::now();
        let mut calls = CallTable::default();
        let first = calls.insert(call(now, 10));
        assert_eq!(respond(&mut calls, first, "first"), (1, 0));
        assert_eq!(respond(&mut calls, first, "repeated"), (0, 0));
        assert_eq!(calls.poll(first, Waker::noop()), Poll::Ready(Ok("first".into())));

        let second = calls.insert(call(now, 10));
        assert_eq!(calls.poll(second, Waker::noop()), Poll::Pending);
        assert_eq!(respond(&mut calls, first, "late"), (0, 0));
        assert_eq!(respond(&mut calls, 99, "unknown"), (0, 0));
        assert_eq!(respond(&mut calls, second, "second"), (1, 1));
        assert_eq!(calls.poll(second, Waker::noop()), Poll::Ready(Ok("second".into())));
        assert_eq!((calls.len(), calls.bytes(), calls.slots.len()), (0, 0, 0));
    }

    #[test]
    fn abandoned_call_is_in_flight_until_it_ends_and_then_frees_its_slot() {
        let now = Instant::now();
        let mut calls = CallTable::default();
        let [before_end, after_end] = [(); 2].map(|()| calls.insert(call(now, 10)));
        calls.abandon(before_end, None, &mut EndedCalls::default());
        assert_eq!(calls.len(), 2);

        assert_eq!(respond(&mut calls, before_end, ""), (1, 0));
        assert_eq!(respond(&mut calls, after_end, ""), (1, 0));
        assert_eq!((calls.len(), calls.slots.len()), (0, 1));
        calls.abandon(after_end, None, &mut EndedCalls::default());
        assert!(calls.slots.is_empty());
    }

    #[test]
    fn deadlines_expire_once() {
        let now = Instant::now();
        let mut calls = CallTable::default();
        let ids = [30, 10, 20].map(|ms| calls.insert(call(now, ms)));
        let mut expired = |ms| calls.fail_expired(now + Duration::from_millis(ms)).count;
        assert_eq!([9, 20, 29].map(&mut expired), [0, 2, 0]);
        assert_eq!(ids.map(|id| calls.poll(id, Waker::noop())), [Poll::Pending, TIMED_OUT, TIMED_OUT]);

        let mut expired = |ms| calls.fail_expired(now + Duration::from_millis(ms)).count;
        assert_eq!([30, 1000].map(&mut expired), [1, 0]);
        assert_eq!(calls.poll(ids[0], Waker::noop()), TIMED_OUT);
    }

    #[test]
    fn limit_on_deadlines_applies_only_to_pending_calls() {
        let now = Instant::now();
        let limit = now + Duration::from_millis(10);
        let mut calls = CallTable::default();
        let earlier = calls.insert(call(now, 1000));
        calls.limit_deadlines(limit);
        let later = calls.insert(call(now, 1000));
        calls.fail_expired(limit);
        assert_eq!([earlier, later].map(|id| calls.poll(id, Waker::noop())), [TIMED_OUT, Poll::Pending]);
    }

    #[test]
    fn large_requests_take_turns_unless_they_are_abandoned_or_expire() {
        let now = Instant::now();
        let mut calls = CallTable::default();
        let body = Bytes::from(vec![0; bytes_max(Lane::Request)]);
        let [first, abandoned, expired, last] = [30, 30, 10, 30].map(|ms| {
            let call = PendingCall { bytes: body.len(), ..call(now, ms) };
            let id = calls.insert(call);
            calls.queue(LargeRequest { id, lane: call.lane, deadline: call.deadline, body: body.clone() });
            id
        });
        let next = |calls: &mut CallTable| calls.next_queued().map(|large| large.id);
        assert_eq!([next(&mut calls), next(&mut calls)], [Some(first), None]);

        let mut ended = EndedCalls::default();
        calls.abandon(abandoned, None, &mut ended);
        assert_eq!((ended.count, &ended.abandoned[0].1), (1, &Err(TransportError::Overloaded)));
        calls.fail_expired(now + Duration::from_millis(10));
        assert_eq!(calls.poll(expired, Waker::noop()), TIMED_OUT);
        respond(&mut calls, first, "");
        assert_eq!([next(&mut calls), next(&mut calls)], [Some(last), None]);
    }

    #[test]
    fn lanes_are_bounded_by_count_and_bytes() {
        let now = Instant::now();
        let mut calls = CallTable::default();
        for _ in 0..CALLS_MAX {
            assert!(calls.has_capacity(Lane::Request, 100));
            calls.insert(call(now, 1));
        }
        assert!(!calls.has_capacity(Lane::Request, 100));
        assert!(calls.has_capacity(Lane::Gossip, 100));
        calls.insert(PendingCall { bytes: 64 << 20, lane: Lane::Bulk, ..call(now, 1) });
        assert!(!calls.has_capacity(Lane::Bulk, 100));
        assert_eq!(calls.fail_all(&TransportError::Broken).count, CALLS_MAX + 1);
        assert!(calls.has_capacity(Lane::Request, 100) && calls.has_capacity(Lane::Bulk, 100));
    }
}
