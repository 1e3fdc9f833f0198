//! [`SimRuntime`]: a node's runtime traits, implemented on the simulated world.

use crate::bug::Bug;
use crate::executor::{MachineId, SimWorld, SpawnedTask};
use dunlin_types::runtime::{BoxFuture, Clock, Rng, Runtime, TaskControl, TaskHandle};
use dunlin_types::{Micros, MonoTime};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Name of the node task that [`Bug::TaskLeaked`] leaves running.
const LEAKED: &str = "hints";
/// Names of the node events whose arguments the simulator keeps, for the check of repair cost.
const RECORDED: [&str; 1] = ["repair_exchange"];
/// Name under which the trace counts the updates that a worker applied after a later one of the same token.
pub(crate) const UPDATE_REORDERED: &str = "update reordered";

/// Names of all buggify points (hooks that force rare paths) in the production code, so that a report can
/// list those that never triggered. A name is hashed with the seed to decide whether its point is active, so
/// renaming a point changes the runs of the regression seeds.
pub const BUGGIFY_POINTS: [&str; 28] = [
    // Delays acknowledging a new ring layout.
    "acknowledge_late",
    // Replaces the dots of logged batches with a version vector entry although there are few.
    "batch_dots_replaced_early",
    // Replays a logged batch without waiting for its coordinator to remove it.
    "batch_replayed_early",
    // Responds to a digest read with a digest even if the record is small.
    "digest_of_short",
    // Forwards a write although this node is a replica.
    "forward_although_replica",
    // Gives up a Paxos ballot between two rounds.
    "paxos_ballot_abandoned",
    // Tries the next proposer while the first one is still working.
    "paxos_early_failover",
    // Prefers the last proposer of a partition instead of the first.
    "paxos_last_proposer",
    // Sends a Paxos request to a quorum only, as a busy node does.
    "paxos_thrifty_round",
    // Proposes a new ring layout although a member is down or has not received the change, as earlier builds do.
    "propose_early",
    // Delays proposing a new ring layout.
    "propose_late",
    // Sends the speculative read immediately.
    "read_early_speculation",
    // Reverses the order in which replicas are read.
    "read_order_reversed",
    // Limits a step of a scan to three records.
    "scan_short_step",
    // Merges a step of a scan on the coordinator without comparing digests first.
    "scan_unfiltered",
    // Limits a gossip digest to four nodes.
    "small_digests",
    // Delays broadcasting a ring change.
    "spread_late",
    // Delays handling the remaining replica responses of a write.
    "spread_linger_delay",
    // Slows a commit log fsync.
    "store_slow_sync",
    // Stalls a commit log fsync.
    "store_stuck_sync",
    // Finds a table's changes by a scan although its index of changes has them.
    "store_scans_changes",
    // Delays an update after its record was read from disk.
    "store_slow_pin",
    // Treats the record of an update as not in memory.
    "store_update_misses",
    // Streams one record per page.
    "stream_by_record",
    // Streams a range that a Merkle exchange would otherwise transfer.
    "stream_small",
    // Delays reporting that streaming has finished.
    "synced_late",
    // Reads only two changes from each replica in a round of a poll.
    "watch_short_page",
    // Stores and sends a write without the other siblings, however small they are.
    "write_alone",
];

/// Runtime of one worker of a simulated process. After the process has ended, it spawns no tasks, runs no
/// blocking work, its sleeps never complete, and its events are ignored.
pub struct SimRuntime {
    world: Arc<SimWorld>,
    host: MachineId,
    process: u32,
    worker: usize,
    /// Number of the last update that this worker applied, by token. Updates are numbered as they begin.
    last_updates: Mutex<BTreeMap<u64, u64>>,
}

impl SimRuntime {
    /// Creates the runtime of the main worker of a process started by [`SimWorld::start_process`].
    pub fn new(world: Arc<SimWorld>, host: MachineId, process: u32) -> Arc<SimRuntime> {
        Arc::new(SimRuntime { world, host, process, worker: 0, last_updates: Mutex::default() })
    }

    /// Returns the runtime of a worker of the same process.
    pub fn of_worker(&self, worker: usize) -> Arc<SimRuntime> {
        Arc::new(SimRuntime { world: self.world.clone(), worker, last_updates: Mutex::default(), ..*self })
    }

    fn check_update_order(&self, token: u64, number: u64) {
        let last = self.last_updates.lock().insert(token, number);
        if last.is_some_and(|last| last > number) {
            tracing::info!(machine = self.host.0, worker = self.worker, token, "update applied out of order");
            self.world.trace_event(UPDATE_REORDERED, &[]);
        }
    }

    fn is_running(&self) -> bool {
        self.world.is_running(self.host, self.process)
    }
}

impl Clock for SimRuntime {
    fn mono(&self) -> MonoTime {
        MonoTime(self.world.mono(self.host))
    }

    fn wall(&self) -> Micros {
        Micros(self.world.wall_micros(self.host))
    }
}

impl Rng for SimRuntime {
    fn random(&self) -> u64 {
        self.world.random(self.host)
    }
}

impl Runtime for SimRuntime {
    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        let nanos = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
        Box::pin(self.world.sleep_on(self.host, nanos))
    }

    fn spawn(&self, name: &'static str, future: BoxFuture<'static, ()>) -> TaskHandle {
        let task =
            self.is_running().then(|| self.world.spawn_on_worker(self.host, self.worker, name, future));
        let is_leaked = name == LEAKED && self.world.planted() == Some(Bug::TaskLeaked);
        Box::new(SimTask { world: self.world.clone(), task, is_leaked })
    }

    fn yield_now(&self) -> BoxFuture<'static, ()> {
        dunlin_types::runtime::yield_once()
    }

    fn run_blocking(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'static, ()> {
        match self.is_running() {
            true => self.world.run_blocking(self.host, work),
            // A task of the process is dropped before it can continue; a simulated operator continues.
            false => self.yield_now(),
        }
    }

    fn preemption_point(&self, point: &'static str) {
        if self.is_running() {
            self.world.preempt(self.host, point);
        }
    }

    fn abort_process(&self, reason: &str) {
        if self.is_running() {
            self.world.trace_event("process aborted", &[u64::from(self.host.0)]);
            self.world.request_exit(self.host, reason);
        }
    }

    fn abort_process_after(&self, reason: &str, last_work: &dyn Fn()) {
        self.world.exempt(last_work);
        self.abort_process(reason);
    }

    fn event(&self, kind: &'static str, a: u64, b: u64) {
        if self.is_running() {
            self.world.trace_event(kind, &[u64::from(self.host.0), a, b]);
            if RECORDED.contains(&kind) {
                self.world.record(kind, a, b);
            }
            if kind == "update_applied" {
                self.check_update_order(a, b);
            }
        }
    }

    fn buggify(&self, point: &'static str) -> bool {
        self.world.buggify(point)
    }
}

struct SimTask {
    world: Arc<SimWorld>,
    task: Option<SpawnedTask>,
    is_leaked: bool,
}

impl TaskControl for SimTask {
    fn abort(&self) {
        if let Some(task) = self.task.filter(|_| !self.is_leaked) {
            self.world.abort(task);
        }
    }

    fn is_finished(&self) -> bool {
        self.task.is_none_or(|task| self.world.is_finished(task))
    }
}
