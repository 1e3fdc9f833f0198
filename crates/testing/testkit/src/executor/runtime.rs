//! [`SimRuntime`]: a node's runtime traits, implemented on the simulated world.

use super::step::MachineId;
use super::{SimWorld, SpawnedTask};
use dunlin_types::runtime::{BoxFuture, Clock, Rng, Runtime, TaskControl, TaskHandle};
use dunlin_types::{Micros, MonoTime};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Names of the node events whose arguments the simulator keeps, for the check of repair cost.
const RECORDED: [&str; 1] = ["repair_exchange"];
/// Name under which the trace counts the updates that a worker applied after a later one of the same partition.
pub const UPDATE_REORDERED: &str = "update reordered";

/// Runtime of one worker of a simulated process. After the process has ended, it spawns no tasks, runs no
/// blocking work, its sleeps never complete, and its events are ignored.
pub struct SimRuntime {
    world: Arc<SimWorld>,
    host: MachineId,
    process: u32,
    worker: usize,
    /// Number of the last update that this worker applied, by partition key.
    last_updates: Mutex<BTreeMap<Vec<u8>, u64>>,
}

impl SimRuntime {
    /// Creates the runtime of the main worker of a process started by [`SimWorld::start_process`].
    pub fn new(world: Arc<SimWorld>, host: MachineId, process: u32) -> Arc<SimRuntime> {
        Arc::new(SimRuntime { world, host, process, worker: 0, last_updates: Mutex::default() })
    }

    /// Adds a machine to `world`, starts a process on it, and returns the runtime of its main worker.
    pub fn start(world: &Arc<SimWorld>) -> Arc<SimRuntime> {
        let host = world.add_host();
        SimRuntime::new(world.clone(), host, world.start_process(host))
    }

    /// Returns the machine and the number of the process.
    pub fn process(&self) -> (MachineId, u32) {
        (self.host, self.process)
    }

    /// Returns the runtime of a worker of the same process.
    pub fn of_worker(&self, worker: usize) -> Arc<SimRuntime> {
        Arc::new(SimRuntime { world: self.world.clone(), worker, last_updates: Mutex::default(), ..*self })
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
        let is_leaked = self.world.core.lock().leaked_task == Some(name);
        Box::new(SimTask { world: self.world.clone(), task, is_leaked })
    }

    fn yield_now(&self) -> BoxFuture<'static, ()> {
        Box::pin(dunlin_types::runtime::reschedule())
    }

    fn run_blocking(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'static, ()> {
        if self.is_running() {
            self.world.run_blocking(self.host, work)
        } else {
            // A task of the process is dropped before it can continue; a simulated operator continues.
            self.yield_now()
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
        }
    }

    fn update_applied(&self, partition: &[u8], number: u64) {
        let last = self.last_updates.lock().insert(partition.to_vec(), number);
        if self.is_running() && last.is_some_and(|last| last > number) {
            let (machine, worker) = (self.host.0, self.worker);
            tracing::info!(machine, worker, ?partition, "update applied out of order");
            self.world.trace_event(UPDATE_REORDERED, &[]);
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
