//! The operations that wait for a node's proposers.
//!
//! All workers share the queues, so that they do not preempt each other. A register has a queue exactly while
//! it has a proposer, which runs on the worker that created the queue. Every method takes one lock once.

use dunlin_peers::message::paxos::{ProposeRequest, ProposeResult};
use dunlin_peers::trace::RequestTrace;
use dunlin_types::paxos::RegisterKey;
use dunlin_types::striped::Striped;
use dunlin_types::{MonoTime, TableId, Token};
use parking_lot::{Mutex, MutexGuard};
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::sync::oneshot;

/// Maximum number of operations in the queue of one register.
pub(super) const QUEUED_MAX: usize = 4096;

/// Identifies a register among those of all tables.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct RegisterId {
    pub token: Token,
    /// Base table.
    pub table: TableId,
    pub key: RegisterKey,
}

/// An operation, shared by its proposer and the request that waits for it.
pub(super) struct Submission {
    pub request: Arc<ProposeRequest>,
    pub deadline: MonoTime,
    pub trace: Option<Arc<RequestTrace>>,
    state: Mutex<SubmissionState>,
}

struct SubmissionState {
    /// `None` once the operation is completed or withdrawn.
    responder: Option<oneshot::Sender<ProposeResult>>,
    /// Whether a proposal may contain the operation.
    is_proposed: bool,
}

impl Submission {
    /// Creates a submission, and the receiver of its result.
    pub fn new(
        request: Arc<ProposeRequest>,
        deadline: MonoTime,
        trace: Option<Arc<RequestTrace>>,
    ) -> (Arc<Submission>, oneshot::Receiver<ProposeResult>) {
        let (responder, result) = oneshot::channel();
        let state = Mutex::new(SubmissionState { responder: Some(responder), is_proposed: false });
        (Arc::new(Submission { request, deadline, trace, state }), result)
    }

    /// Returns whether a request still waits for the result.
    pub fn is_awaited(&self, now: MonoTime) -> bool {
        now < self.deadline && self.state.lock().responder.as_ref().is_some_and(|to| !to.is_closed())
    }

    /// Records that the operation is added to a proposal. Returns `false` if it was withdrawn, and must not be.
    pub fn mark_proposed(&self) -> bool {
        let mut state = self.state.lock();
        let is_open = state.responder.is_some();
        state.is_proposed |= is_open;
        is_open
    }

    /// Keeps the operation out of all further proposals, and returns whether an earlier one may contain it.
    pub fn withdraw(&self) -> bool {
        let mut state = self.state.lock();
        state.responder = None;
        state.is_proposed
    }

    /// Sends the result, unless the request has stopped waiting.
    pub fn complete(&self, result: ProposeResult) {
        let mut state = self.state.lock();
        let responder = state.responder.take();
        assert!(
            state.is_proposed
                || responder.is_none()
                || result.is_err()
                || self.request.operation.write().is_none(),
            "invariant P4: a write has a result only if a proposal contains it"
        );
        drop(state);
        drop(responder.map(|responder| responder.send(result)));
    }
}

/// Result of adding an operation to a queue.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Enqueued {
    /// The register has no proposer; the caller must start one.
    First,
    /// The register's proposer will take the operation.
    Contended,
    /// The queue is full, and the operation was not added.
    Full,
}

type RegisterQueues = BTreeMap<RegisterId, VecDeque<Arc<Submission>>>;

/// The queue of each register that has a proposer on this node.
#[derive(Default)]
pub(super) struct ProposalQueues {
    queues: Striped<Mutex<RegisterQueues>>,
    /// Number of queues.
    running: AtomicUsize,
}

impl ProposalQueues {
    fn lock(&self, register: RegisterId) -> MutexGuard<'_, RegisterQueues> {
        self.queues.get(register.token.0.to_le_bytes()[0].into()).lock()
    }

    /// Returns the number of registers that have a proposer on this node.
    pub fn running(&self) -> usize {
        self.running.load(Ordering::Relaxed)
    }

    pub fn push(&self, register: RegisterId, submission: Arc<Submission>) -> Enqueued {
        match self.lock(register).entry(register) {
            Entry::Vacant(entry) => {
                entry.insert([submission].into());
                self.running.fetch_add(1, Ordering::Relaxed);
                Enqueued::First
            }
            Entry::Occupied(queue) if queue.get().len() >= QUEUED_MAX => Enqueued::Full,
            Entry::Occupied(mut queue) => {
                queue.get_mut().push_back(submission);
                Enqueued::Contended
            }
        }
    }

    /// Moves the oldest operations of a queue to the end of `taken`, until that has `limit`.
    pub fn take(&self, register: RegisterId, taken: &mut VecDeque<Arc<Submission>>, limit: usize) {
        let mut queues = self.lock(register);
        debug_assert!(
            queues.contains_key(&register),
            "invariant S1: a register has a queue while it has a proposer"
        );
        if let Some(queue) = queues.get_mut(&register) {
            taken.extend(queue.drain(..limit.saturating_sub(taken.len()).min(queue.len())));
        }
    }

    /// Removes a queue if it is empty, and returns whether it did. Its proposer must then stop.
    pub fn remove_if_empty(&self, register: RegisterId) -> bool {
        let mut queues = self.lock(register);
        let is_empty = queues.get(&register).is_none_or(VecDeque::is_empty);
        if is_empty && queues.remove(&register).is_some() {
            self.running.fetch_sub(1, Ordering::Relaxed);
        }
        is_empty
    }
}
