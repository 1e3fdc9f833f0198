//! The threads of the read pool in production.
//!
//! Waking a thread costs a worker about as much as the rest of a read. So only one thread is being woken at any
//! time, which then wakes the next if more reads are queued, and a thread that finishes takes a queued read
//! without sleeping. The threads run at a lower priority than the workers: otherwise a worker would get the
//! same share of a core as each of them, and requests for cached keys would wait behind all cold ones.
//!
//! The thread that became idle last is woken first. Those that the load does not need therefore stay idle, and exit.
// This file implements the interface that hides threads from the rest of the node.
#![allow(clippy::disallowed_methods)]

use super::read_pool::{ReadWork, ThreadSource};
use super::{Condvar, Mutex, MutexGuard, getpriority_process, setpriority_process, thread};
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// Amount by which the threads' nice value exceeds that of the process. Against one busy worker, such a thread
/// gets a tenth of a core.
pub(super) const NICE_INCREMENT: i32 = 10;

/// Threads that are started on demand, up to a limit. They exit after an idle period, or when this is dropped.
pub(super) struct ReadThreads(Arc<ReadThreadsShared>);

struct ReadThreadsShared {
    state: Mutex<ReadThreadsState>,
    threads_max: usize,
    idle_timeout: Duration,
    nice: i32,
}

#[derive(Default)]
struct ReadThreadsState {
    queue: VecDeque<ReadWork>,
    threads: usize,
    /// The condition variable of each idle thread, in the order in which they became idle.
    idle: Vec<Arc<Condvar>>,
    /// Whether a thread has been woken or started and has not looked at the queue yet.
    is_waking: bool,
    is_stopped: bool,
}

impl ReadThreads {
    /// Starts the first of up to `threads_max` threads, so that reads go on even if no other can be started.
    /// A thread exits once it has been idle for `idle_timeout`, unless it is the only one.
    ///
    /// # Errors
    ///
    /// Fails if the thread cannot be started.
    pub(super) fn start(threads_max: usize, idle_timeout: Duration) -> io::Result<ReadThreads> {
        let state = Mutex::new(ReadThreadsState { threads: 1, is_waking: true, ..Default::default() });
        let nice = getpriority_process(None).unwrap_or(0) + NICE_INCREMENT;
        let shared = Arc::new(ReadThreadsShared { state, threads_max, idle_timeout, nice });
        shared.spawn()?;
        Ok(ReadThreads(shared))
    }
}

impl ThreadSource for ReadThreads {
    fn execute(&self, work: ReadWork) {
        let mut state = self.0.state.lock();
        state.queue.push_back(work);
        self.0.unlock_and_wake(state);
    }

    fn yield_now(&self) {
        thread::yield_now();
    }
}

impl Drop for ReadThreads {
    // Does not join the threads, because it may run on one of them.
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.is_stopped = true;
        for wake in &state.idle {
            wake.notify_one();
        }
    }
}

impl ReadThreadsShared {
    fn spawn(self: &Arc<Self>) -> io::Result<()> {
        let shared = Arc::clone(self);
        thread::Builder::new().name("dunlin-read".into()).spawn(move || shared.run()).map(drop)
    }

    /// Wakes or starts a thread if work is queued and no thread is on its way to the queue. If all threads are
    /// busy, the first that finishes takes the work.
    fn unlock_and_wake(self: &Arc<Self>, mut state: MutexGuard<'_, ReadThreadsState>) {
        if state.is_waking || state.queue.is_empty() {
            return;
        }

        if let Some(wake) = state.idle.pop() {
            state.is_waking = true;
            drop(state);
            wake.notify_one();
        } else if state.threads < self.threads_max {
            state.is_waking = true;
            state.threads += 1;
            drop(state);
            if let Err(error) = self.spawn() {
                tracing::debug!(%error, "cannot start another read thread; the others take its work");
                let mut state = self.state.lock();
                state.is_waking = false;
                state.threads -= 1;
                // Work that was queued meanwhile has woken no thread.
                if !state.idle.is_empty() {
                    self.unlock_and_wake(state);
                }
            }
        }
    }

    fn run(self: Arc<Self>) {
        // Only on Linux is the nice value per thread. If it is not raised, reads merely compete with workers.
        if cfg!(target_os = "linux") {
            let _ = setpriority_process(None, self.nice);
        }

        let wake = Arc::new(Condvar::new());
        let mut has_timed_out = false;
        let mut state = self.state.lock();
        state.is_waking = false;

        loop {
            // A thread that is being started counts, but may fail to start.
            let has_other_thread = state.threads > 1 && !state.is_waking;
            if let Some(work) = state.queue.pop_front() {
                self.unlock_and_wake(state);
                work();
                has_timed_out = false;
                state = self.state.lock();
            } else if state.is_stopped || has_timed_out && has_other_thread {
                state.threads -= 1;
                return;
            } else {
                state.idle.push(Arc::clone(&wake));
                wake.wait_for(&mut state, self.idle_timeout);
                // Only the list tells whether this thread was chosen, which may happen just after the timeout.
                let listed = state.idle.iter().position(|idle| Arc::ptr_eq(idle, &wake));
                has_timed_out = listed.is_some();
                match listed {
                    Some(at) => drop(state.idle.remove(at)),
                    None => state.is_waking = false,
                }
            }
        }
    }
}
