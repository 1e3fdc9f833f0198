//! The `Runtime` doors over tokio and the operating system: what a real node stands on.
// This file implements the seam that the bans on clocks, tasks and timers point to.
#![allow(clippy::disallowed_methods)]

use dunlin_types::runtime::{BoxFuture, Clock, Rng, Runtime, TaskControl, TaskHandle, TaskWatch, watched};
use dunlin_types::{Micros, Mono};
use parking_lot::Mutex;
use rustix::time::{ClockId, clock_gettime};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Random bytes drawn from the generator at a time.
const RANDOM_BYTES: usize = 1024;

/// Clock, chance, tasks and timers of a process. Tasks run on the tokio runtime that `spawn` is called on.
pub struct TokioRuntime {
    /// On the system's monotonic clock, nanoseconds.
    started: u64,
    random: Mutex<Random>,
    tasks: Tasks,
}

/// Tasks by name, for operators.
type Tasks = Arc<Mutex<BTreeMap<&'static str, Arc<TaskCounts>>>>;

/// Of the tasks of one name, since the process began.
#[derive(Debug, Default)]
struct TaskCounts {
    running: AtomicU64,
    started: AtomicU64,
    steps: AtomicU64,
    long_steps: AtomicU64,
    long_work: AtomicU64,
    longest_step_ns: AtomicU64,
    longest_work_ns: AtomicU64,
}

/// A step of a task is what it does between two times that it lets others go on: all tasks of a node share one thread. One
/// that takes longer than this is counted.
pub const LONG_STEP: Duration = Duration::from_millis(10);
/// What a step is to do at most: one with more processor time is counted.
pub const STEP_WORK_MAX: Duration = Duration::from_millis(1);
/// How exactly a step's processor time is known: asking for it costs a system call.
const PROCESSOR_TIME_EVERY_NS: u64 = 200_000;
/// What the runtime itself works between two steps; the rest of a longer pause it slept.
const BETWEEN_STEPS_NS: u64 = 20_000;

/// What is known of the tasks of one name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TaskReport {
    /// Their name.
    pub name: &'static str,
    /// Running now.
    pub running: u64,
    /// Started since the process began.
    pub started: u64,
    /// Steps.
    pub steps: u64,
    /// Those that took longer than [`LONG_STEP`].
    pub long_steps: u64,
    /// Those that took more processor time than [`STEP_WORK_MAX`].
    pub long_work: u64,
    /// The longest step, by the clock: whatever held it up counts, be it the disk or another process.
    pub longest_step: Duration,
    /// The most processor time of a step, up to 0.2 ms too much.
    pub longest_work: Duration,
}

/// BLAKE3 in counter mode under a key from the operating system.
struct Random {
    stream: blake3::OutputReader,
    bytes: [u8; RANDOM_BYTES],
    used: usize,
}

impl TokioRuntime {
    /// A runtime seeded by the operating system.
    pub fn new() -> TokioRuntime {
        let mut seed = [0; 32];
        seed[..16].copy_from_slice(uuid::Uuid::new_v4().as_bytes());
        seed[16..].copy_from_slice(uuid::Uuid::new_v4().as_bytes());
        let stream = blake3::Hasher::new_keyed(&seed).finalize_xof();
        let random = Random { stream, bytes: [0; RANDOM_BYTES], used: RANDOM_BYTES };
        TokioRuntime {
            started: nanos(ClockId::Monotonic),
            random: Mutex::new(random),
            tasks: Tasks::default(),
        }
    }

    /// All tasks there are and were, by name.
    pub fn tasks(&self) -> Vec<TaskReport> {
        let read = |c: &AtomicU64| c.load(Ordering::Relaxed);
        let report = |(&name, counts): (&&'static str, &Arc<TaskCounts>)| TaskReport {
            name,
            running: read(&counts.running),
            started: read(&counts.started),
            steps: read(&counts.steps),
            long_steps: read(&counts.long_steps),
            long_work: read(&counts.long_work),
            longest_step: Duration::from_nanos(read(&counts.longest_step_ns)),
            longest_work: Duration::from_nanos(read(&counts.longest_work_ns)),
        };
        self.tasks.lock().iter().map(report).collect()
    }

    /// Looks for long steps anew from now on. (Those over [`LONG_STEP`] are counted on.)
    pub fn forget_steps(&self) {
        for counts in self.tasks.lock().values() {
            let TaskCounts { steps, long_work, longest_step_ns, longest_work_ns, .. } = &**counts;
            for count in [steps, long_work, longest_step_ns, longest_work_ns] {
                count.store(0, Ordering::Relaxed);
            }
        }
    }

    /// Counts tasks that others spawn.
    pub fn watch(&self, name: &'static str) -> Arc<dyn TaskWatch> {
        Arc::<TaskCounts>::clone(self.tasks.lock().entry(name).or_default())
    }
}

impl Default for TokioRuntime {
    fn default() -> Self {
        TokioRuntime::new()
    }
}

impl Clock for TokioRuntime {
    fn mono(&self) -> Mono {
        Mono(nanos(ClockId::Monotonic).saturating_sub(self.started))
    }

    fn wall(&self) -> Micros {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Micros(u64::try_from(since.as_micros()).unwrap_or(u64::MAX))
    }
}

impl Rng for TokioRuntime {
    fn random(&self) -> u64 {
        let mut random = self.random.lock();
        if random.used >= RANDOM_BYTES {
            let Random { stream, bytes, used } = &mut *random;
            stream.fill(bytes);
            *used = 0;
        }
        let at = random.used;
        random.used += 8;
        let word = random.bytes[at..at + 8].try_into().expect("eight bytes were cut");
        u64::from_le_bytes(word)
    }
}

/// A clock of the system, nanoseconds. (`Instant` asks the same one, and does a few times the work around it: a request
/// wants to know the time some twenty times.)
fn nanos(clock: ClockId) -> u64 {
    let time = clock_gettime(clock);
    time.tv_sec.unsigned_abs() * 1_000_000_000 + time.tv_nsec.unsigned_abs()
}

/// The step that a thread is in, or the last one. All times are nanoseconds.
#[derive(Clone, Copy)]
struct Step {
    /// When it began; once it is over, when it ended.
    at: u64,
    /// The thread's processor time when it was last asked for.
    worked: u64,
    /// What the thread can have worked since then.
    since: u64,
}

thread_local! {
    static STEP: Cell<Option<Step>> = const { Cell::new(None) };
}

impl TaskWatch for TaskCounts {
    fn begins(&self) {
        self.started.fetch_add(1, Ordering::Relaxed);
        self.running.fetch_add(1, Ordering::Relaxed);
    }

    fn ends(&self) {
        self.running.fetch_sub(1, Ordering::Relaxed);
    }

    fn steps(&self) {
        let at = nanos(ClockId::Monotonic);
        let step = match STEP.get() {
            Some(Step { at: before, worked, since }) if since < PROCESSOR_TIME_EVERY_NS => {
                Step { at, worked, since: since + at.saturating_sub(before).min(BETWEEN_STEPS_NS) }
            }
            _ => Step { at, worked: nanos(ClockId::ThreadCPUTime), since: 0 },
        };
        STEP.set(Some(step));
    }

    fn rests(&self) {
        let Some(step) = STEP.get() else { return };
        let now = nanos(ClockId::Monotonic);
        let took = now.saturating_sub(step.at);
        STEP.set(Some(Step { at: now, since: step.since + took, ..step }));
        self.steps.fetch_add(1, Ordering::Relaxed);
        if took > self.longest_step_ns.load(Ordering::Relaxed) {
            self.longest_step_ns.fetch_max(took, Ordering::Relaxed);
        }
        if took > LONG_STEP.as_nanos() as u64 {
            self.long_steps.fetch_add(1, Ordering::Relaxed);
        }
        let most = STEP_WORK_MAX.as_nanos() as u64;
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
        Box::new(TokioTask(tokio::spawn(watched(self.watch(name), future)).abort_handle()))
    }

    /// Unlike a task that wakes itself, one that waits here lets the runtime look at its sockets first.
    fn yield_now(&self) -> BoxFuture<'static, ()> {
        Box::pin(tokio::task::yield_now())
    }

    fn run_blocking(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'static, ()> {
        let done = tokio::task::spawn_blocking(work);
        Box::pin(async move { drop(done.await) })
    }

    fn die(&self, reason: &str) {
        tracing::error!(reason, "the process ends at once");
        crate::process::log::flush();
        std::process::abort();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_does_what_its_seam_asks_for() {
        let tokio = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let runtime: Arc<dyn Runtime> = Arc::new(TokioRuntime::new());
        let suite = tokio.spawn(async move { dunlin_replication::testkit::runtime::run(&runtime).await });
        tokio.block_on(suite).unwrap();
    }

    #[test]
    fn random_words_differ() {
        let runtime = TokioRuntime::new();
        let words: std::collections::BTreeSet<u64> = (0..1000).map(|_| runtime.random()).collect();
        assert_eq!(words.len(), 1000);
        assert_ne!(TokioRuntime::new().random(), TokioRuntime::new().random());
    }

    #[test]
    fn tasks_are_counted_and_aborted() {
        let tokio = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        tokio.block_on(async {
            let runtime = TokioRuntime::new();
            let task = runtime.spawn("waits", Box::pin(std::future::pending()));
            runtime.sleep(Duration::from_millis(1)).await;
            let counts =
                || runtime.tasks().iter().map(|t| (t.name, t.running, t.started)).collect::<Vec<_>>();
            assert_eq!(counts(), [("waits", 1, 1)]);
            task.abort();
            while !task.is_finished() {
                runtime.sleep(Duration::from_millis(1)).await;
            }
            assert_eq!(counts(), [("waits", 0, 1)]);
        });
    }

    #[test]
    fn a_task_that_holds_up_the_others_is_known_by_name() {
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
            let report = runtime.tasks()[0];
            assert!(report.long_steps >= 1 && report.longest_step > LONG_STEP, "{report:?}");
            assert!(report.longest_work < LONG_STEP, "it slept: {report:?}");
        });
    }
}
