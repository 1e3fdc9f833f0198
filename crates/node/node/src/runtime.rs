//! Production implementation of the `Runtime` I/O traits, on tokio and the operating system.
// This module implements the interface that the lint bans on clocks, tasks and timers refer to.
#![allow(clippy::disallowed_methods)]

use dunlin_admin::AsyncTaskStats;
use dunlin_types::runtime::{
    BoxFuture, Clock, Rng, Runtime, TaskControl, TaskHandle, TaskObserver, instrumented,
};
use dunlin_types::{Micros, MonoTime};
use parking_lot::Mutex;
use rustix::time::{ClockId, clock_gettime};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::io::{BufReader, Read};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::runtime::Handle;

/// Number of random bytes drawn from the generator at a time.
const RANDOM_BYTES: usize = 1024;

/// Clock, randomness, tasks and timers of one worker of a real process.
pub struct TokioRuntime {
    /// The tokio runtime that runs the tasks; if `None`, the one from which `spawn` is called.
    tokio: Option<Handle>,
    /// Creation time on the system's monotonic clock, in nanoseconds.
    started: u64,
    /// Random number generator: BLAKE3 in counter mode, keyed by the operating system.
    random: Mutex<BufReader<blake3::OutputReader>>,
    /// Task statistics by task name, reported to operators.
    tasks: Mutex<BTreeMap<&'static str, Arc<TaskCounts>>>,
    flush_log: fn(),
}

/// Counters for all tasks with one name, since the process started.
#[derive(Debug, Default)]
struct TaskCounts {
    running: AtomicU64,
    started: AtomicU64,
    steps: AtomicU64,
    busy_ns: AtomicU64,
    long_steps: AtomicU64,
    long_work: AtomicU64,
    longest_step_ns: AtomicU64,
    longest_work_ns: AtomicU64,
}

/// Duration above which a step counts as long. A step is one poll of a task; all tasks of a worker share one
/// thread, so a long step delays them all.
pub const LONG_STEP: Duration = Duration::from_millis(10);
/// CPU time budget of one step (one poll of a task); steps that exceed it are counted.
pub const STEP_WORK_MAX: Duration = Duration::from_millis(1);
/// Resolution in nanoseconds of the CPU time measured per task poll. The CPU clock is read only this often
/// because each read is a system call. It stays below [`STEP_WORK_MAX`], so that a short poll whose thread was
/// preempted does not count as long work.
const CPU_TIME_RESOLUTION_NS: u64 = 500_000;
/// Maximum runtime overhead assumed between two task polls, in nanoseconds; the rest of a longer gap counts
/// as sleep.
const BETWEEN_STEPS_NS: u64 = 20_000;

impl TokioRuntime {
    /// Creates a runtime whose random number generator is seeded by the operating system. Its tasks run on
    /// the current tokio runtime or, if there is none, on the one from which they are spawned.
    pub fn new() -> TokioRuntime {
        TokioRuntime::with_origin(Handle::try_current().ok(), nanos(ClockId::Monotonic), || ())
    }

    /// Has `flush_log` called before this runtime, or that of another worker, aborts the process.
    #[must_use]
    pub fn with_log_flush(self, flush_log: fn()) -> TokioRuntime {
        TokioRuntime { flush_log, ..self }
    }

    /// Creates the runtime of another worker, whose tasks run on `tokio`. It has the same monotonic time as
    /// this one, and its own random numbers and task statistics.
    pub fn for_worker(&self, tokio: Handle) -> TokioRuntime {
        TokioRuntime::with_origin(Some(tokio), self.started, self.flush_log)
    }

    fn with_origin(tokio: Option<Handle>, started: u64, flush_log: fn()) -> TokioRuntime {
        let mut seed = [0; 32];
        seed[..16].copy_from_slice(uuid::Uuid::new_v4().as_bytes());
        seed[16..].copy_from_slice(uuid::Uuid::new_v4().as_bytes());
        let stream = blake3::Hasher::new_keyed(&seed).finalize_xof();
        let random = BufReader::with_capacity(RANDOM_BYTES, stream);
        TokioRuntime { tokio, started, random: Mutex::new(random), tasks: Mutex::default(), flush_log }
    }

    /// Returns the total elapsed time of all task polls since the start.
    pub fn busy_time(&self) -> Duration {
        Duration::from_nanos(self.tasks.lock().values().map(|c| c.busy_ns.load(Ordering::Relaxed)).sum())
    }

    /// Returns the statistics of several workers' runtimes, combined by task name, in name order.
    pub fn tasks_of_all(runtimes: &[Arc<TokioRuntime>]) -> Vec<AsyncTaskStats> {
        let read = |count: &AtomicU64| count.load(Ordering::Relaxed);
        let read_ms = |nanos: &AtomicU64| (read(nanos) / 1000) as f64 / 1000.0;
        let mut all: BTreeMap<&str, AsyncTaskStats> = BTreeMap::new();
        for (name, counts) in runtimes.iter().flat_map(|runtime| runtime.tasks.lock().clone()) {
            let sum = all.entry(name).or_default();
            name.clone_into(&mut sum.task);
            sum.running += read(&counts.running);
            sum.started += read(&counts.started);
            sum.steps += read(&counts.steps);
            sum.steps_over_10_ms += read(&counts.long_steps);
            sum.steps_over_1_ms_of_work += read(&counts.long_work);
            sum.longest_step_ms = sum.longest_step_ms.max(read_ms(&counts.longest_step_ns));
            sum.longest_work_ms = sum.longest_work_ms.max(read_ms(&counts.longest_work_ns));
        }
        all.into_values().collect()
    }

    /// Resets the statistics of task polls, except for the count of polls longer than [`LONG_STEP`].
    pub fn reset_step_stats(&self) {
        for counts in self.tasks.lock().values() {
            let TaskCounts { steps, long_work, longest_step_ns, longest_work_ns, .. } = &**counts;
            for count in [steps, long_work, longest_step_ns, longest_work_ns] {
                count.store(0, Ordering::Relaxed);
            }
        }
    }

    /// Returns the monitor for a task name, so that tasks spawned outside this runtime are counted too.
    pub fn watch(&self, name: &'static str) -> Arc<dyn TaskObserver> {
        Arc::<TaskCounts>::clone(self.tasks.lock().entry(name).or_default())
    }
}

/// Runs the tasks of a worker's runtime on this thread until `main` is done.
///
/// Tokio's scheduler is compiled for each type of `main`, in the crate that names the type. This function is not
/// generic, so that the scheduler is fully optimised even if its caller is not.
#[inline(never)]
pub fn run_worker(tokio: &tokio::runtime::Runtime, main: Pin<&mut dyn Future<Output = ()>>) {
    tokio.block_on(main);
}

impl Default for TokioRuntime {
    fn default() -> Self {
        TokioRuntime::new()
    }
}

/// Returns the time on the system's monotonic clock, in nanoseconds.
pub fn stopwatch() -> u64 {
    nanos(ClockId::Monotonic)
}

/// Returns the local system time, without the correction towards the other nodes' clocks.
pub fn system_time() -> Micros {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Micros(u64::try_from(since.as_micros()).unwrap_or(u64::MAX))
}

impl Clock for TokioRuntime {
    fn mono(&self) -> MonoTime {
        MonoTime(nanos(ClockId::Monotonic).saturating_sub(self.started))
    }

    fn wall(&self) -> Micros {
        system_time()
    }
}

impl Rng for TokioRuntime {
    fn random(&self) -> u64 {
        let mut bytes = [0; 8];
        self.random.lock().read_exact(&mut bytes).expect("the output of BLAKE3 has no end");
        u64::from_le_bytes(bytes)
    }
}

/// Reads a system clock, in nanoseconds. `Instant` reads the same clock with several times the overhead, and
/// one request reads the time about twenty times.
fn nanos(clock: ClockId) -> u64 {
    let time = clock_gettime(clock);
    time.tv_sec.unsigned_abs() * 1_000_000_000 + time.tv_nsec.unsigned_abs()
}

/// Timing of a thread's current or most recent task poll (step). All times are in nanoseconds.
#[derive(Clone, Copy)]
struct StepTiming {
    /// Start time of the task poll, or its end time once it is over.
    at: u64,
    /// The thread's CPU time when the CPU clock was last read.
    worked: u64,
    /// Upper bound on the CPU time used since the CPU clock was last read.
    since: u64,
}

thread_local! {
    static STEP: Cell<Option<StepTiming>> = const { Cell::new(None) };
}

impl TaskObserver for TaskCounts {
    fn on_start(&self) {
        self.started.fetch_add(1, Ordering::Relaxed);
        self.running.fetch_add(1, Ordering::Relaxed);
    }

    fn on_exit(&self) {
        self.running.fetch_sub(1, Ordering::Relaxed);
    }

    fn before_poll(&self) {
        let at = nanos(ClockId::Monotonic);
        let step = match STEP.get() {
            Some(StepTiming { at: before, worked, since }) if since < CPU_TIME_RESOLUTION_NS => {
                StepTiming { at, worked, since: since + at.saturating_sub(before).min(BETWEEN_STEPS_NS) }
            }
            _ => StepTiming { at, worked: nanos(ClockId::ThreadCPUTime), since: 0 },
        };
        STEP.set(Some(step));
    }

    #[expect(clippy::cast_possible_truncation, reason = "the duration fits in 64 bits")]
    fn after_poll(&self) {
        let Some(step) = STEP.get() else { return };
        let now = nanos(ClockId::Monotonic);
        let took = now.saturating_sub(step.at);
        STEP.set(Some(StepTiming { at: now, since: step.since + took, ..step }));
        self.steps.fetch_add(1, Ordering::Relaxed);
        self.busy_ns.fetch_add(took, Ordering::Relaxed);
        if took > self.longest_step_ns.load(Ordering::Relaxed) {
            self.longest_step_ns.fetch_max(took, Ordering::Relaxed);
        }
        if took > LONG_STEP.as_nanos() as u64 {
            self.long_steps.fetch_add(1, Ordering::Relaxed);
        }
        let most = STEP_WORK_MAX.as_nanos() as u64;
        // Read the CPU clock only if this step could exceed the budget or set a new maximum.
        if took > most || took > self.longest_work_ns.load(Ordering::Relaxed) {
            let worked = took.min(nanos(ClockId::ThreadCPUTime).saturating_sub(step.worked));
            self.longest_work_ns.fetch_max(worked, Ordering::Relaxed);
            self.long_work.fetch_add(u64::from(worked > most), Ordering::Relaxed);
        }
    }
}

struct TokioTask(tokio::task::AbortHandle);

impl TaskControl for TokioTask {
    fn abort(&self) {
        self.0.abort();
    }

    fn is_finished(&self) -> bool {
        self.0.is_finished()
    }
}

impl Runtime for TokioRuntime {
    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        Box::pin(tokio::time::sleep(duration))
    }

    fn spawn(&self, name: &'static str, future: BoxFuture<'static, ()>) -> TaskHandle {
        let future = instrumented(self.watch(name), future);
        let task = match &self.tokio {
            Some(handle) => handle.spawn(future),
            None => tokio::spawn(future),
        };
        Box::new(TokioTask(task.abort_handle()))
    }

    /// Yields to the runtime. Unlike a task that wakes itself, this lets tokio poll its sockets first.
    fn yield_now(&self) -> BoxFuture<'static, ()> {
        Box::pin(tokio::task::yield_now())
    }

    fn run_blocking(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'static, ()> {
        let done = match &self.tokio {
            Some(handle) => handle.spawn_blocking(work),
            None => tokio::task::spawn_blocking(work),
        };
        Box::pin(async move { drop(done.await) })
    }

    fn abort_process(&self, reason: &str) {
        tracing::error!(reason, "fatal error: aborting the process");
        (self.flush_log)();
        std::process::abort();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passes_the_runtime_conformance_suite() {
        let tokio = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let runtime: Arc<dyn Runtime> = Arc::new(TokioRuntime::new());
        let suite = tokio.spawn(async move { dunlin_testkit::conformance::runtime::run(&runtime).await });
        tokio.block_on(suite).unwrap();
    }

    #[test]
    fn random_values_differ() {
        let runtime = TokioRuntime::new();
        let values: std::collections::BTreeSet<u64> = (0..1000).map(|_| runtime.random()).collect();
        assert_eq!(values.len(), 1000);
        assert_ne!(TokioRuntime::new().random(), TokioRuntime::new().random());
    }

    #[test]
    fn tasks_are_counted_and_aborted() {
        let tokio = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        tokio.block_on(async {
            let runtime = Arc::new(TokioRuntime::new());
            let task = runtime.spawn("waits", Box::pin(std::future::pending()));
            runtime.sleep(Duration::from_millis(1)).await;
            let counts = || {
                let tasks = TokioRuntime::tasks_of_all(std::slice::from_ref(&runtime));
                tasks.into_iter().map(|t| (t.task, t.running, t.started)).collect::<Vec<_>>()
            };
            assert_eq!(counts(), [("waits".to_owned(), 1, 1)]);
            task.abort();
            while !task.is_finished() {
                runtime.sleep(Duration::from_millis(1)).await;
            }
            assert_eq!(counts(), [("waits".to_owned(), 0, 1)]);
        });
    }

    #[test]
    fn blocking_task_is_reported_by_name() {
        let tokio = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        tokio.block_on(async {
            let runtime = Arc::new(TokioRuntime::new());
            let busy = {
                let runtime = Arc::clone(&runtime);
                async move {
                    std::thread::sleep(LONG_STEP + Duration::from_millis(1));
                    runtime.yield_now().await;
                }
            };
            let task = runtime.spawn("busy", Box::pin(busy));
            while !task.is_finished() {
                runtime.yield_now().await;
            }
            let report = TokioRuntime::tasks_of_all(&[runtime]).remove(0);
            let long_ms = LONG_STEP.as_millis() as f64;
            assert!(report.steps_over_10_ms >= 1 && report.longest_step_ms > long_ms, "{report:?}");
            assert!(report.longest_work_ms < long_ms, "sleeping must not count as CPU time: {report:?}");
        });
    }
}
