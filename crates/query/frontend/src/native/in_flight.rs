//! The in-flight requests of a native connection.
//!
//! A started request always runs to completion, so no admission permit depends on the client reading its
//! response. Two kinds of request are queued here, without a permit: those behind an earlier statement on the
//! same key ([`super::order`]), and reads beyond the limit on concurrent reads, which exists because their
//! responses can be large.

use super::order::{AccessedKeys, KeyOrder};
use super::reply::{ResponseEnvelope, failure};
use crate::future_set::FutureSet;
use dunlin_native::response::NativeErrorKind;
use dunlin_query::limits::budget::BudgetReservation;
use dunlin_types::MonoTime;
use dunlin_types::runtime::BoxFuture;
use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::task::{Context, Poll};

pub(super) struct InFlightRequests {
    /// The requests that have started, each with its stream id and keys.
    running: FutureSet<(i16, AccessedKeys), ResponseEnvelope>,
    /// Requests behind an earlier statement on one of their keys.
    order: KeyOrder<QueuedRequest>,
    unblocked: UnblockedRequests,
}

/// Requests that no longer wait for an earlier statement on their keys but have not started yet.
struct UnblockedRequests {
    reads: VecDeque<QueuedRequest>,
    writes: Vec<QueuedRequest>,
    /// Number of additional reads that may start.
    reads_left: usize,
}

/// A request that does nothing until its future is polled.
pub(super) struct InFlightRequest {
    pub stream: i16,
    /// The keys that it reads or writes.
    pub access: AccessedKeys,
    pub response: BoxFuture<'static, ResponseEnvelope>,
}

/// A request that has not started.
struct QueuedRequest {
    request: InFlightRequest,
    /// The request is rejected if it cannot start by this time.
    deadline: MonoTime,
    _memory: BudgetReservation,
}

impl UnblockedRequests {
    fn push(&mut self, waiting: QueuedRequest) {
        if waiting.request.access.is_read() {
            self.reads.push_back(waiting);
        } else {
            self.writes.push(waiting);
        }
    }

    /// Removes a request that can start.
    fn pop(&mut self) -> Option<QueuedRequest> {
        self.writes.pop().or_else(|| self.reads.pop_front_if(|_| self.reads_left > 0))
    }
}

impl InFlightRequests {
    pub fn new(reads_max: usize) -> InFlightRequests {
        InFlightRequests {
            running: FutureSet::default(),
            order: KeyOrder::new(),
            unblocked: UnblockedRequests {
                reads: VecDeque::new(),
                writes: Vec::new(),
                reads_left: reads_max,
            },
        }
    }

    pub fn len(&self) -> usize {
        self.running.len() + self.order.len() + self.unblocked.reads.len() + self.unblocked.writes.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns whether a request has started and has no response yet.
    pub fn is_running(&self) -> bool {
        !self.running.is_empty()
    }

    /// Returns whether a request must go through [`InFlightRequests::queue`] rather than
    /// [`InFlightRequests::begin`].
    pub fn has_to_wait(&self, access: &AccessedKeys) -> bool {
        // A new read must not bypass reads that are already queued.
        let reads_are_full = self.unblocked.reads_left == 0 || !self.unblocked.reads.is_empty();
        access.is_read() && reads_are_full || self.order.blocks(access)
    }

    /// Starts a request that does not have to wait.
    pub fn begin(&mut self, request: InFlightRequest) {
        let waits_on = self.order.acquire(&request.access);
        debug_assert_eq!(waits_on, 0, "invariant V14: an earlier statement on the key has not finished");
        self.start(request);
    }

    #[inline]
    fn start(&mut self, InFlightRequest { stream, access, response }: InFlightRequest) {
        debug_assert!(self.unblocked.reads_left > 0 || !access.is_read(), "too many reads are running");
        self.unblocked.reads_left -= usize::from(access.is_read());
        self.running.push((stream, access), response);
    }

    /// Queues a request until it may start. `memory` is its reservation from the budget for queued requests,
    /// held in the meantime.
    pub fn queue(&mut self, request: InFlightRequest, deadline: MonoTime, memory: BudgetReservation) {
        let access = request.access.clone();
        if let Some(waiting) =
            self.order.arrive(&access, QueuedRequest { request, deadline, _memory: memory })
        {
            self.unblocked.push(waiting);
        }
    }

    /// Returns whether a queued request can start.
    pub fn can_advance(&self) -> bool {
        let UnblockedRequests { reads, writes, reads_left } = &self.unblocked;
        !writes.is_empty() || *reads_left > 0 && !reads.is_empty()
    }

    /// Starts the queued requests that can run, and rejects those past their deadline.
    pub fn advance(&mut self, now: MonoTime) {
        while let Some(QueuedRequest { mut request, deadline, .. }) = self.unblocked.pop() {
            if now > deadline {
                let message = "statement timed out waiting behind other statements on its connection: send fewer at a \
                     time";
                // The rejection still runs as a request, so that `poll` releases its keys and unblocks
                // the requests behind it.
                request.response =
                    Box::pin(std::future::ready(failure(NativeErrorKind::Overloaded, message)));
            }
            self.start(request);
        }
    }

    /// Polls the running requests as [`FutureSet::poll`] does, and passes each response and its stream id to `respond`.
    pub fn poll(
        &mut self,
        context: &Context<'_>,
        mut respond: impl FnMut(i16, &ResponseEnvelope) -> ControlFlow<()>,
    ) -> Poll<()> {
        self.running.poll(context, |(stream, access), response| {
            self.unblocked.reads_left += usize::from(access.is_read());
            self.order.finish(access, |waiting| self.unblocked.push(waiting));
            respond(*stream, &response)
        })
    }

    /// Frees memory that an idle connection does not need.
    pub fn shrink(&mut self) {
        self.running.shrink();
        self.order.shrink();
        self.unblocked.reads.shrink_to_fit();
        self.unblocked.writes.shrink_to_fit();
    }
}
