//! Fork-join execution of work on several threads, which speeds up the replay of the commit log.
//!
//! The server passes [`Threads::available`]. With the default, as in the simulator, the engine starts no thread.

use parking_lot::Mutex;

/// Maximum number of threads used by [`Threads::available`]. More do not speed up the engine's parallel work.
const THREADS_MAX: usize = 8;

/// Executor that spawns scoped threads for each call. By default it has one worker, which is the calling thread.
#[derive(Debug, Clone, Copy, Default)]
pub struct Threads {
    /// Number of workers besides the calling thread.
    spawned: usize,
}

impl Threads {
    /// Creates an executor with the given number of workers, at least 1.
    pub fn new(workers: usize) -> Threads {
        Threads { spawned: workers.saturating_sub(1) }
    }

    /// Creates an executor with one worker per available CPU, up to 8.
    pub fn available() -> Threads {
        Threads::new(std::thread::available_parallelism().map_or(1, |n| n.get().min(THREADS_MAX)))
    }

    pub(crate) fn workers(self) -> usize {
        self.spawned + 1
    }

    /// Calls `task` with the index of each worker, and returns the results in any order. A panic in a call propagates
    /// to the caller.
    pub(crate) fn run<T: Send>(self, task: impl Fn(usize) -> T + Sync) -> Vec<T> {
        let results = Mutex::new(Vec::new());
        let run = &|worker: usize| {
            let result = task(worker);
            results.lock().push(result);
        };
        std::thread::scope(|scope| {
            for worker in 1..self.workers() {
                let builder = std::thread::Builder::new().name(format!("dunlin-worker-{worker}"));
                if builder.spawn_scoped(scope, move || run(worker)).is_err() {
                    // The thread could not be spawned, so run its share on the calling thread.
                    run(worker);
                }
            }
            run(0);
        });
        results.into_inner()
    }
}

#[cfg(test)]
mod tests {
    use super::Threads;

    #[test]
    fn every_worker_runs_once() {
        for (threads, workers) in [(Threads::default(), 1), (Threads::new(0), 1), (Threads::new(5), 5)] {
            let mut seen = threads.run(|worker| worker);
            seen.sort_unstable();
            assert_eq!(seen, Vec::from_iter(0..workers));
            assert_eq!(threads.workers(), workers);
        }
    }
}
