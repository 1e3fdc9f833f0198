//! Deterministic executor: one thread, virtual time in nanoseconds, and tasks that belong to machines.
//!
//! This is a discrete-event simulation. Ready tasks run in random order at one instant; when none is left,
//! time advances to the next scheduled event (a timer, a message, the end of a pause). Between any two polls,
//! a machine can be paused or slowed down, have its clocks skewed, or lose its process with all its tasks.
//!
//! Each task belongs to a thread of its process: a worker, or a thread for blocking work. Threads interleave
//! within a poll (a step) only at preemption points, where the event loop runs inside the suspended step.
//!
//! Invariant: the world's lock is never held while external code runs (polls, drops, wakers, callbacks).

mod blocking;
mod delays;
mod host;
mod runtime;
mod scheduler;
mod sleep;
mod step;
mod task;
mod timer;
mod trace;

pub use delays::{PreemptionCounts, RandomStream};
pub use host::WALL_START_MICROS;
pub use runtime::{SimRuntime, UPDATE_REORDERED};
pub use scheduler::SimStopReason;
pub use sleep::Sleep;
pub use step::{DRIVER, MachineId};
pub use trace::SimTrace;

use delays::SimDelays;
use dunlin_types::random::{SeededRng, splitmix};
use dunlin_types::runtime::BoxFuture;
use dunlin_types::time::Nanos;
use host::MachineState;
use parking_lot::Mutex;
use std::cell::Cell;
use std::cmp::{Ordering, Reverse};
use std::collections::{BTreeMap, BinaryHeap, VecDeque};
use std::future::Future;
use std::sync::Arc;
use step::{CLIENT_THREAD, CONTROL_THREAD, SimStep, SimThread};
use task::{TaskId, TaskSlab, Woken};
use timer::{TimerId, Timers};
use tokio::sync::Notify;

/// Probability that an active buggify point (a hook in production code that forces a rare path) triggers on
/// each evaluation.
const BUGGIFY_CHANCE: f64 = 0.05;
/// Percentage of buggify points (hooks in production code that force rare paths) that are active in a run.
const BUGGIFY_ACTIVE_PERCENT: u64 = 30;

thread_local! {
    static CURRENT_POLL: Cell<(Nanos, u32)> = const { Cell::new((0, 0)) };
}

/// Returns the virtual time and machine of the task being polled on this thread, for log lines.
pub fn current_time_and_machine() -> (Nanos, MachineId) {
    let (now, host) = CURRENT_POLL.get();
    (now, MachineId(host))
}

/// Simulated world: the virtual clock, event schedule, machines and tasks of one run.
pub struct SimWorld {
    core: Mutex<WorldState>,
    woken: Woken,
    exits: Mutex<VecDeque<ProcessExit>>,
    exit_notifier: Notify,
    seed: u64,
}

/// Notification that a process exited on its own.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProcessExit {
    /// Machine on which the process ran.
    pub host: MachineId,
    /// Reason for the exit.
    pub reason: String,
}

struct WorldState {
    now: Nanos,
    schedule: BinaryHeap<Reverse<Scheduled>>,
    scheduled: u64,
    tasks: TaskSlab,
    /// Tasks that are ready to be polled.
    ready: Vec<TaskId>,
    /// Steps in progress, the outermost first. All but the last are suspended.
    steps: Vec<SimStep>,
    delays: SimDelays,
    timers: Timers,
    hosts: Vec<MachineState>,
    order: SeededRng,
    machine_rngs: Vec<SeededRng>,
    buggify: SeededRng,
    buggify_on: bool,
    trace: SimTrace,
    polls: u64,
    /// Whether the world was created by [`SimWorld::scripted`].
    is_scripted: bool,
    /// The name of a preemption point, and what another worker does there.
    scripted_preemption: Option<(&'static str, Box<dyn FnOnce() + Send>)>,
    /// Name of the tasks that their handles fail to abort.
    leaked_task: Option<&'static str>,
}

enum SimEvent {
    Timer(TimerId),
    /// Makes a task ready for its first poll.
    Start(TaskId),
    Release(MachineId),
    /// Callback that runs only while no step is suspended.
    Control(Box<dyn FnOnce() + Send>),
    /// Callback that may run at any time.
    Delivery(Box<dyn FnOnce() + Send>),
}

struct Scheduled {
    at: Nanos,
    number: u64,
    event: SimEvent,
}

impl PartialEq for Scheduled {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}
impl Eq for Scheduled {}
impl PartialOrd for Scheduled {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}
impl Ord for Scheduled {
    fn cmp(&self, other: &Self) -> Ordering {
        (self.at, self.number).cmp(&(other.at, other.number))
    }
}

impl SimWorld {
    /// Creates a world for a test that asserts exact times and orders. Ready tasks run in the order in which they
    /// were woken, blocking work takes no time, and only [`SimWorld::preempt_at`] preempts.
    pub fn scripted() -> Arc<SimWorld> {
        let world = SimWorld::new(0);
        world.core.lock().is_scripted = true;
        world
    }

    /// Creates a world that contains only the test driver's machine.
    pub fn new(seed: u64) -> Arc<SimWorld> {
        let core = WorldState {
            now: 0,
            schedule: BinaryHeap::new(),
            scheduled: 0,
            tasks: TaskSlab::default(),
            ready: Vec::new(),
            steps: Vec::new(),
            delays: SimDelays::new(seed),
            timers: Timers::default(),
            hosts: Vec::new(),
            order: SeededRng::new(seed, RandomStream::Schedule),
            machine_rngs: Vec::new(),
            buggify: SeededRng::new(seed, RandomStream::Buggify),
            buggify_on: false,
            trace: SimTrace::default(),
            polls: 0,
            is_scripted: false,
            scripted_preemption: None,
            leaked_task: None,
        };
        let world = Arc::new(SimWorld {
            core: Mutex::new(core),
            woken: Woken::default(),
            exits: Mutex::default(),
            exit_notifier: Notify::new(),
            seed,
        });
        let driver = world.add_host();
        assert_eq!(driver, DRIVER);
        world.start_process(driver);
        world
    }

    /// Adds a machine with no running process.
    pub fn add_host(&self) -> MachineId {
        let mut core = self.core.lock();
        let id = core.hosts.len() as u32;
        core.hosts.push(MachineState::default());
        core.machine_rngs.push(SeededRng::new(self.seed, RandomStream::Node(id)));
        MachineId(id)
    }

    /// Returns the seed of the run.
    pub fn seed(&self) -> u64 {
        self.seed
    }

    /// Makes the handles of tasks that are spawned under `name` from now on fail to abort them.
    pub fn leak_tasks(&self, name: &'static str) {
        self.core.lock().leaked_task = Some(name);
    }

    /// Returns the current virtual time.
    pub fn now(&self) -> Nanos {
        self.core.lock().now
    }

    /// Returns the total number of task polls so far, a measure of the work done.
    pub fn polls(&self) -> u64 {
        self.core.lock().polls
    }

    /// Returns a copy of the run's trace so far: the hash of all events, and the event counters.
    pub fn trace(&self) -> SimTrace {
        self.core.lock().trace.clone()
    }

    /// Returns the counters of each preemption point that a step has reached so far.
    pub fn preemptions(&self) -> BTreeMap<&'static str, PreemptionCounts> {
        self.core.lock().delays.points.clone()
    }

    /// Counts the event `what` for the run's report, and mixes it and its `values` into the hash that shows
    /// whether two runs were identical.
    pub fn trace_event(&self, what: &'static str, values: &[u64]) {
        let mut core = self.core.lock();
        let now = core.now;
        core.trace.count(what);
        core.trace.mix_text(what);
        core.trace.mix(&[now]);
        core.trace.mix(values);
    }

    /// Stores an event with its two numeric arguments (for a repair exchange, the table id and the records
    /// transferred) until [`SimWorld::take_recorded`] is called.
    pub fn record(&self, what: &'static str, a: u64, b: u64) {
        self.core.lock().trace.record(what, a, b);
    }

    /// Removes and returns the events stored by [`SimWorld::record`].
    pub fn take_recorded(&self) -> Vec<(&'static str, u64, u64)> {
        self.core.lock().trace.take_recorded()
    }

    /// Schedules a callback to run after `delay`. Suspended steps resume and end before it, so it may inject
    /// faults.
    pub fn after(&self, delay: Nanos, callback: impl FnOnce() + Send + 'static) {
        self.schedule_after(delay, SimEvent::Control(Box::new(callback)));
    }

    /// Schedules a callback that delivers a message or a result after `delay`. It also runs while steps are
    /// suspended, so it must not end a process.
    pub fn deliver_after(&self, delay: Nanos, callback: impl FnOnce() + Send + 'static) {
        self.schedule_after(delay, SimEvent::Delivery(Box::new(callback)));
    }

    fn schedule_after(&self, delay: Nanos, event: SimEvent) {
        let mut core = self.core.lock();
        let at = core.now.saturating_add(delay);
        core.schedule_event(at, event);
    }

    /// Starts a process on a machine and returns its number. Tasks can be spawned there from now on.
    ///
    /// # Panics
    ///
    /// Panics if a process already runs on the machine.
    pub fn start_process(&self, host: MachineId) -> u32 {
        let mut core = self.core.lock();
        let host = &mut core.hosts[host.0 as usize];
        assert!(!host.up, "a process is already running on this machine");
        host.up = true;
        host.pending_exit = None;
        host.process
    }

    /// Returns the process number (a per-machine restart counter) that the next process on a machine will
    /// have.
    pub fn next_process(&self, host: MachineId) -> u32 {
        let core = self.core.lock();
        let host = &core.hosts[host.0 as usize];
        host.process + u32::from(host.up)
    }

    /// Kills a machine's process by dropping all its tasks. Returns `false` if no process was running.
    ///
    /// # Panics
    ///
    /// Panics if a step of the process is in progress.
    pub fn end_process(&self, host: MachineId) -> bool {
        let mut core = self.core.lock();
        assert!(
            core.steps.iter().all(|step| step.host != host),
            "a process cannot end during one of its steps"
        );
        let machine = &mut core.hosts[host.0 as usize];
        if !machine.up {
            return false;
        }
        machine.up = false;
        machine.process += 1;
        machine.blocked_until = 0;
        machine.waiting.clear();
        let now = core.now;
        core.trace.mix(&[0xdead, u64::from(host.0), now]);
        let futures = core.tasks.remove_host(host);
        // Destructors of the futures may call back into the world, so release the lock first.
        drop(core);
        drop(futures);
        true
    }

    /// Returns whether the given process is running on the machine and not about to exit.
    pub fn is_running(&self, host: MachineId, process: u32) -> bool {
        let core = self.core.lock();
        let host = &core.hosts[host.0 as usize];
        host.up && host.process == process && host.pending_exit.is_none()
    }

    /// Returns whether any process is running on the machine.
    pub fn is_up(&self, host: MachineId) -> bool {
        self.core.lock().hosts[host.0 as usize].up
    }

    /// Marks a machine's process to exit when its steps in progress have ended; [`SimWorld::next_exit`] then
    /// reports it.
    pub fn request_exit(&self, host: MachineId, reason: &str) {
        let mut core = self.core.lock();
        let machine = &mut core.hosts[host.0 as usize];
        if machine.up && machine.pending_exit.is_none() {
            machine.pending_exit = Some(reason.to_owned());
        }
    }

    /// Waits for the next process that exits on its own.
    pub async fn next_exit(&self) -> ProcessExit {
        loop {
            if let Some(exit) = self.exits.lock().pop_front() {
                return exit;
            }
            self.exit_notifier.notified().await;
        }
    }

    /// Suspends all tasks of a machine for `duration`; its clocks keep running.
    pub fn pause(&self, host: MachineId, duration: Nanos) {
        let mut core = self.core.lock();
        let until = core.now.saturating_add(duration);
        core.hosts[host.0 as usize].block_until(until);
        core.trace.mix(&[0x5709, u64::from(host.0), until]);
    }

    /// Pauses a machine `times` times for `paused`, starting now, and lets it run for `running` in between.
    pub fn stutter(self: &Arc<Self>, host: MachineId, paused: Nanos, running: Nanos, times: u64) {
        if times > 0 {
            self.pause(host, paused);
            let world = self.clone();
            self.after(paused + running, move || world.stutter(host, paused, running, times - 1));
        }
    }

    /// Ends a machine's [pause](SimWorld::pause) early.
    pub fn unpause(&self, host: MachineId) {
        let mut core = self.core.lock();
        let now = core.now;
        core.hosts[host.0 as usize].blocked_until = now;
        core.schedule_event(now, SimEvent::Release(host));
    }

    /// Keeps a machine's tasks from running for a further `cost` of virtual time, to simulate a slow blocking
    /// operation.
    pub fn charge(&self, host: MachineId, cost: Nanos) {
        let mut core = self.core.lock();
        let until = core.now.max(core.hosts[host.0 as usize].blocked_until).saturating_add(cost);
        core.hosts[host.0 as usize].block_until(until);
    }

    /// Sets the virtual time that each poll on a machine takes; 0 is normal speed.
    pub fn set_poll_cost(&self, host: MachineId, cost: Nanos) {
        self.core.lock().hosts[host.0 as usize].poll_cost = cost;
    }

    /// Sets a machine's clock drift in parts per million; positive values make it run fast.
    pub fn set_drift(&self, host: MachineId, drift_ppm: i64) {
        let mut core = self.core.lock();
        let now = core.now;
        core.hosts[host.0 as usize].set_drift(now, drift_ppm);
    }

    /// Sets the offset of a machine's wall clock, in microseconds.
    pub fn set_wall_offset(&self, host: MachineId, micros: i64) {
        self.core.lock().hosts[host.0 as usize].wall_offset_micros = micros;
    }

    /// Returns the monotonic time of a machine.
    pub fn mono(&self, host: MachineId) -> Nanos {
        let core = self.core.lock();
        core.hosts[host.0 as usize].mono(core.now)
    }

    /// Returns the wall time of a machine, in microseconds since the epoch.
    pub fn wall_micros(&self, host: MachineId) -> u64 {
        let core = self.core.lock();
        core.hosts[host.0 as usize].wall_micros(core.now)
    }

    /// Returns 64 random bits from a machine's random stream.
    pub fn random(&self, host: MachineId) -> u64 {
        self.core.lock().machine_rngs[host.0 as usize].random()
    }

    /// Enables or disables all buggify points, the hooks in production code that force rare paths, and long
    /// delays at preemption points and in blocking work.
    pub fn set_buggify(&self, on: bool) {
        self.core.lock().buggify_on = on;
    }

    /// Returns whether the named buggify point, a hook in production code, forces its rare path this time.
    pub fn buggify(&self, point: &'static str) -> bool {
        let mut core = self.core.lock();
        // The seed fixes which points are active, so each run stresses a different subset.
        if !core.buggify_on || hash(self.seed, point) % 100 >= BUGGIFY_ACTIVE_PERCENT {
            return false;
        }
        let taken = core.buggify.chance(BUGGIFY_CHANCE);
        if taken {
            core.trace.count_branch(point);
        }
        taken
    }

    /// Spawns a future as a task of a machine's main worker.
    pub fn spawn(&self, host: MachineId, name: &'static str, future: BoxFuture<'static, ()>) -> SpawnedTask {
        self.spawn_on_worker(host, 0, name, future)
    }

    /// Spawns a future as a task of one of a machine's workers.
    pub fn spawn_on_worker(
        &self,
        host: MachineId,
        worker: usize,
        name: &'static str,
        future: BoxFuture<'static, ()>,
    ) -> SpawnedTask {
        self.spawn_on_thread(host, SimThread::Worker(worker), name, future)
    }

    /// Spawns a future as a task of the test driver's machine. It never runs while a step is suspended, so it
    /// may inject faults.
    pub fn spawn_on_driver(&self, name: &'static str, future: impl Future<Output = ()> + Send + 'static) {
        self.spawn_on_thread(DRIVER, CONTROL_THREAD, name, Box::pin(future));
    }

    /// Spawns a client as a task of the test driver's machine. It also runs while steps are suspended, so it
    /// must not end a process.
    pub fn spawn_client(&self, name: &'static str, future: impl Future<Output = ()> + Send + 'static) {
        self.spawn_on_thread(DRIVER, CLIENT_THREAD, name, Box::pin(future));
    }

    fn spawn_on_thread(
        &self,
        host: MachineId,
        thread: SimThread,
        name: &'static str,
        future: BoxFuture<'static, ()>,
    ) -> SpawnedTask {
        let id = self.core.lock().tasks.insert(host, thread, name, future, &self.woken);
        self.woken.lock().push(id);
        SpawnedTask(id)
    }

    /// Cancels a task by dropping its future. A task that is being polled is dropped when the poll ends.
    pub fn abort(&self, task: SpawnedTask) {
        let future = self.core.lock().tasks.remove(task.0);
        // The caller may hold a lock, because a real runtime drops the future later.
        self.with_step(|step| SimStep { is_preemptible: false, ..step }, || drop(future));
    }

    /// Returns a live task of a machine by its name.
    pub fn find_task(&self, host: MachineId, name: &str) -> Option<SpawnedTask> {
        self.core.lock().tasks.find(host, name).map(SpawnedTask)
    }

    /// Returns whether a task has completed or been cancelled.
    pub fn is_finished(&self, task: SpawnedTask) -> bool {
        self.core.lock().tasks.host(task.0).is_none()
    }

    /// Returns the number of live tasks of a machine, by task name.
    pub fn task_names(&self, host: MachineId) -> BTreeMap<&'static str, u64> {
        self.core.lock().tasks.names(host)
    }

    /// Runs `work` with the current step, if there is one, changed by `change`.
    fn with_step<T>(&self, change: impl FnOnce(SimStep) -> SimStep, work: impl FnOnce() -> T) -> T {
        let before = self.core.lock().steps.last_mut().map(|step| std::mem::replace(step, change(*step)));
        let result = work();
        if let (Some(step), Some(before)) = (self.core.lock().steps.last_mut(), before) {
            *step = before;
        }
        result
    }

    /// Drops all remaining tasks and events, so that no reference cycle keeps the world alive.
    pub fn close(&self) {
        // Repeat, because dropping a task or an event may schedule new ones.
        loop {
            let (tasks, schedule) = {
                let mut core = self.core.lock();
                for host in &mut core.hosts {
                    host.up = false;
                    host.process += 1;
                }
                (core.tasks.remove_all(), std::mem::take(&mut core.schedule))
            };
            if tasks.is_empty() && schedule.is_empty() {
                return;
            }
        }
    }
}

/// Handle to a task spawned in the simulation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SpawnedTask(TaskId);

impl WorldState {
    fn schedule_event(&mut self, at: Nanos, event: SimEvent) {
        // The sequence number keeps events with the same time in a deterministic order.
        self.scheduled += 1;
        let scheduled = Scheduled { at: at.max(self.now), number: self.scheduled, event };
        self.schedule.push(Reverse(scheduled));
    }
}

/// Hashes `text` with `seed`, for random choices that must not depend on the order in which they are made.
fn hash(seed: u64, text: &str) -> u64 {
    let mut state = seed;
    for byte in text.bytes() {
        state = state.wrapping_add(u64::from(byte));
        state = splitmix(&mut state);
    }
    state
}

#[cfg(test)]
mod tests;
