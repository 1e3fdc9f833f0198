//! The proposer's side of Paxos.
//!
//! An operation starts in `statements`, on the node that received it. `route` sends it to a replica, which
//! puts it in the `queue` of its partition. That queue's proposer (`partition`) alternates between a `round` of votes and
//! the `evaluation` of the operations for which the round has read. `closing` sends the last proposal of each ballot.
//! All proposers of a worker share one task.

mod closing;
mod evaluation;
mod partition;
mod queue;
mod read_plan;
mod round;
mod route;
mod statements;
mod voters;

use crate::request::CasEvaluator;
use closing::ClosingQueues;
use dunlin_peers::core::ReplicationCore;
use dunlin_replication::coordinator::Coordinator;
use dunlin_replication::shared_task::SharedTask;
use dunlin_ring::LayoutStamp;
use dunlin_types::MonoTime;
use parking_lot::Mutex;
use queue::ProposalQueues;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

/// Executes the conditional statements and serial reads of one worker, and those that other nodes forward to it.
#[repr(align(128))]
pub struct Proposer {
    pub(crate) core: Arc<ReplicationCore>,
    coordinator: Coordinator,
    evaluator: Arc<dyn CasEvaluator>,
    /// Shared by all workers, so that they do not preempt each other.
    queues: Arc<ProposalQueues>,
    task: Arc<SharedTask>,
    closing: Arc<ClosingQueues>,
    /// The last ring layout under which this worker has used a new local shard, and when it first did.
    new_shards: Mutex<(LayoutStamp, MonoTime)>,
    /// Counters of this worker.
    pub stats: PaxosStats,
}

impl Proposer {
    /// Creates the proposer of a node's main worker.
    pub fn new(coordinator: Coordinator, evaluator: Arc<dyn CasEvaluator>) -> Arc<Proposer> {
        Proposer::with_queues(coordinator, evaluator, Arc::default())
    }

    /// Creates the proposer of another worker of the same node, which has this coordinator.
    pub fn for_worker(&self, coordinator: Coordinator) -> Arc<Proposer> {
        Proposer::with_queues(coordinator, self.evaluator.clone(), self.queues.clone())
    }

    fn with_queues(
        coordinator: Coordinator,
        evaluator: Arc<dyn CasEvaluator>,
        queues: Arc<ProposalQueues>,
    ) -> Arc<Proposer> {
        Arc::new(Proposer {
            core: coordinator.core().clone(),
            task: SharedTask::new("paxos-proposer", coordinator.core().runtime.clone()),
            closing: ClosingQueues::new(Arc::clone(&coordinator.background_calls)),
            coordinator,
            evaluator,
            queues,
            new_shards: Mutex::default(),
            stats: PaxosStats::default(),
        })
    }
}

/// Counters of the Paxos requests that this node received from clients, and of its proposers.
#[derive(Debug, Default)]
pub struct PaxosStats {
    /// Conditional statements and counter updates that were applied.
    pub applied: AtomicU64,
    /// Those whose condition did not hold.
    pub not_applied: AtomicU64,
    /// Those that failed with `applied=maybe`.
    pub unknown_outcomes: AtomicU64,
    /// Reads at SERIAL or LOCAL_SERIAL.
    pub serial_reads: AtomicU64,
    /// Those of them that needed no proposer.
    pub quick_reads: AtomicU64,
    /// Requests that were sent to another proposer, because the first one failed or did not respond.
    pub failovers: AtomicU64,
    /// Prepare and Accept rounds of this node's proposers.
    pub rounds: AtomicU64,
    /// Ballots that were preempted by a higher one.
    pub preemptions: AtomicU64,
    /// Requests that found their partition's proposer busy, and joined its queue.
    pub contended: AtomicU64,
    /// Statements whose result was taken from the receipt of an earlier attempt.
    pub duplicates: AtomicU64,
    /// Ballots that found unfinished changes of an earlier one.
    pub recoveries: AtomicU64,
}
