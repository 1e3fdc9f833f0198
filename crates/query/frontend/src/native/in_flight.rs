//! The in-flight requests of a native connection.
//!
//! A started request always runs to completion, so no admission permit depends on the client reading its
//! response. Two kinds of request are queued here, without a permit: those behind an earlier statement on the
//! same key ([`super::order`]), and reads beyond the limit on concurrent reads, which exists because their
//! responses can be large.

use super::order::{AccessedKeys, KeyOrder};
use super::reply::{ResponseEnvelope, failure};
use dunlin_native::response::NativeErrorKind;
use dunlin_query::limits::budget::BudgetReservation;
use dunlin_types::MonoTime;
use dunlin_types::runtime::Tagged;
use futures::FutureExt;
use futures::stream::{FuturesUnordered, StreamExt};
use std::collections::VecDeque;
use std::task::{Context, Poll};

pub(super) struct InFlightRequests {
    /// One running request, kept outside the `FuturesUnordered` of the others and polled directly. A
    /// `FuturesUnordered` that has polled all its futures wakes its task once more, which would double the
    /// polls of a connection with one request at a time.
    first: Option<InFlightRequest>,
    others: FuturesUnordered<InFlightRequest>,
    /// Requests behind an earlier statement on one of their keys.
    order: KeyOrder<QueuedRequest>,
    /// Reads (and, in `writes`, writes) that no longer wait for an earlier statement on their keys but have
    /// not started yet.
    reads: VecDeque<QueuedRequest>,
    writes: Vec<QueuedRequest>,
    /// Number of additional reads that may start.
    reads_left: usize,
}

/// A request's future, tagged with its stream id and the keys that it reads or writes. It does nothing until
/// polled.
pub(super) type InFlightRequest = Tagged<(i16, AccessedKeys), ResponseEnvelope>;

/// A request that has not started.
struct QueuedRequest {
    request: InFlightRequest,
    /// The request is rejected if it cannot start by this time.
    deadline: MonoTime,
    _memory: BudgetReservation,
}

fn access_of(request: &InFlightRequest) -> &AccessedKeys {
    &request.tag.1
}

impl InFlightRequests {
    pub fn new(reads_max: usize) -> InFlightRequests {
        InFlightRequests {
            first: None,
            others: FuturesUnordered::new(),
            order: KeyOrder::new(),
            reads: VecDeque::new(),
            writes: Vec::new(),
            reads_left: reads_max,
        }
    }

    pub fn len(&self) -> usize {
        let waiting = self.order.len() + self.reads.len() + self.writes.len();
        usize::from(self.first.is_some()) + self.others.len() + waiting
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns whether a request must go through [`InFlightRequests::queue`] rather than
    /// [`InFlightRequests::begin`].
    pub fn has_to_wait(&self, access: &AccessedKeys) -> bool {
        // A new read must not bypass reads that are already queued.
        let reads_are_full = self.reads_left == 0 || !self.reads.is_empty();
        access.is_read() && reads_are_full || self.order.blocks(access)
    }

    /// Starts a request that does not have to wait.
    pub fn begin(&mut self, request: InFlightRequest) {
        let waits_on = self.order.acquire(access_of(&request));
        debug_assert_eq!(waits_on, 0, "invariant V14: an earlier statement on the key has not finished");
        self.start(request);
    }

    fn start(&mut self, request: InFlightRequest) {
        debug_assert!(self.reads_left > 0 || !access_of(&request).is_read(), "too many reads are running");
        self.reads_left -= usize::from(access_of(&request).is_read());
        if self.first.is_none() && self.others.is_empty() {
            self.first = Some(request);
        } else {
            self.others.push(request);
        }
    }

    /// Queues a request until it may start. `memory` is its reservation from the budget for queued requests,
    /// held in the meantime.
    pub fn queue(&mut self, request: InFlightRequest, deadline: MonoTime, memory: BudgetReservation) {
        let access = access_of(&request).clone();
        if let Some(waiting) =
            self.order.arrive(&access, QueuedRequest { request, deadline, _memory: memory })
        {
            self.unblock(waiting);
        }
    }

    fn unblock(&mut self, waiting: QueuedRequest) {
        if access_of(&waiting.request).is_read() {
            self.reads.push_back(waiting);
        } else {
            self.writes.push(waiting);
        }
    }

    /// Returns whether a queued request can start.
    pub fn can_advance(&self) -> bool {
        !self.writes.is_empty() || self.reads_left > 0 && !self.reads.is_empty()
    }

    /// Starts the queued requests that can run, and rejects those past their deadline.
    pub fn advance(&mut self, now: MonoTime) {
        while let Some(QueuedRequest { mut request, deadline, .. }) =
            self.writes.pop().or_else(|| self.reads.pop_front_if(|_| self.reads_left > 0))
        {
            if now > deadline {
                let message = "statement timed out waiting behind other statements on its connection: send fewer at a \
                     time";
                // The rejection still runs as a request, so that `poll_next` releases its keys and unblocks
                // the requests behind it.
                request.future = Box::pin(std::future::ready(failure(NativeErrorKind::Overloaded, message)));
            }
            self.start(request);
        }
    }

    /// Polls for the next response and its stream id. Returns `None` if no request is running.
    pub fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<(i16, ResponseEnvelope)>> {
        let done = match self.first.as_mut().map(|first| first.poll_unpin(context)) {
            Some(Poll::Ready(done)) => {
                self.first = None;
                Some(done)
            }
            _ if !self.others.is_empty() => std::task::ready!(self.others.poll_next_unpin(context)),
            Some(Poll::Pending) => return Poll::Pending,
            None => None,
        };
        Poll::Ready(done.map(|((stream, access), response)| {
            self.reads_left += usize::from(access.is_read());
            for waiting in self.order.finish(&access) {
                self.unblock(waiting);
            }
            (stream, response)
        }))
    }

    /// Frees memory that an idle connection does not need.
    pub fn shrink(&mut self) {
        self.reads.shrink_to_fit();
        self.writes.shrink_to_fit();
    }
}
