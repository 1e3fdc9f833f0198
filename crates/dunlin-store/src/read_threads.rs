//! The threads of the read pool in production.
//!
//! Waking a thread costs a worker about as much as the rest of a read. So only one thread is being woken at any
//! time, which then wakes the next if more reads are queued, and a thread that finishes takes a queued read
//! without sleeping. The threads run at a lower priority than the workers: otherwise a worker would get the
//! same share of a core as each of them, and requests for cached keys would wait behind all cold ones.
// This file implements the interface that hides threads from the rest of the node.
#![allow(clippy::disallowed_methods)]

use super::read_pool::{ReadWork, ThreadSource};
use super::{Condvar, Mutex, MutexGuard, getpriority_process, setpriority_process, thread};
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

/// Amount by which the threads' nice value exceeds that of the process. Against one busy worker, such a thread
/// gets a tenth of a core.
pub(super) const NICE_INCREMENT: i32 = 10;

/// Threads that are started on demand, up to a limit, and end when this is dropped.
pub(super) struct ReadThreads(Arc<ReadThreadsShared>);

struct ReadThreadsShared {
    state: Mutex<ReadThreadsState>,
    wake: Condvar,
    threads_max: usize,
    nice: i32,
}

#[derive(Default)]
struct ReadThreadsState {
    queue: VecDeque<ReadWork>,
    threads: usize,
    idle: usize,
    /// Whether a thread has been woken or started and has not looked at the queue yet.
    is_waking: bool,
    is_stopped: bool,
}

impl ReadThreads {
    /// Starts the first of up to `threads_max` threads, so that reads go on even if no other can be started.
    ///
    /// # Errors
    ///
    /// Fails if the thread cannot be started.
    pub(super) fn start(threads_max: usize) -> io::Result<ReadThreads> {
        let state = Mutex::new(ReadThreadsState { threads: 1, is_waking: true, ..Default::default() });
        let nice = getpriority_process(None).unwrap_or(0) + NICE_INCREMENT;
        let shared = Arc::new(ReadThreadsShared { state, wake: Condvar::new(), threads_max, nice });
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
        self.0.state.lock().is_stopped = true;
        self.0.wake.notify_all();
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
        if state.idle > 0 {
            state.is_waking = true;
            drop(state);
            self.wake.notify_one();
        } else if state.threads < self.threads_max {
            (state.is_waking, state.threads) = (true, state.threads + 1);
            drop(state);
            if let Err(error) = self.spawn() {
                tracing::debug!(%error, "cannot start another read thread; the others take its work");
                let mut state = self.state.lock();
                (state.is_waking, state.threads) = (false, state.threads - 1);
                // Work that was queued meanwhile has woken no thread.
                self.wake.notify_one();
            }
        }
    }

    fn run(self: Arc<Self>) {
        // Only on Linux is the nice value per thread. If it is not raised, reads merely compete with workers.
        if cfg!(target_os = "linux") {
            let _ = setpriority_process(None, self.nice);
        }
        let mut state = self.state.lock();
        state.is_waking = false;
        loop {
            if let Some(work) = state.queue.pop_front() {
                self.unlock_and_wake(state);
                work();
                state = self.state.lock();
            } else if state.is_stopped {
                return;
            } else {
                state.idle += 1;
                self.wake.wait(&mut state);
                (state.is_waking, state.idle) = (false, state.idle - 1);
            }
        }
    }
}
