//! Every queued job runs, one at a time and in order.

#[path = "../../src/jobs.rs"]
mod jobs;

use crate::notifier;
use dunlin_storage::{Engine, EngineOptions};
use dunlin_testkit::fs::MemFs;
use dunlin_testkit::loom_sync::{Mutex, model, spawn};
use jobs::JobQueue;
use loom::sync::atomic;
use std::sync::Arc;

struct LoggedJobs {
    engine: Arc<Engine>,
    queue: JobQueue,
    /// The number of each job, once when it begins and once when it ends.
    log: Arc<Mutex<Vec<u8>>>,
}

impl LoggedJobs {
    fn add(&self, number: u8) {
        let log = self.log.clone();
        drop(self.queue.add(Box::new(move |_| {
            log.lock().push(number);
            log.lock().push(number);
            Ok(())
        })));
    }
}

/// Adds two jobs, and calls `after_adding` once they are queued. `other` starts on another thread in between.
fn check_two_jobs(other: fn(&LoggedJobs), after_adding: fn(&LoggedJobs)) {
    let engine = Arc::new(Engine::open(Arc::new(MemFs::new()), EngineOptions::small()).unwrap());
    model(3, move || {
        let jobs = LoggedJobs { engine: engine.clone(), queue: JobQueue::default(), log: Arc::default() };
        let jobs = Arc::new(jobs);
        jobs.add(1);
        let same_jobs = jobs.clone();
        let thread = spawn(move || other(&same_jobs));
        jobs.add(2);
        after_adding(&jobs);
        thread.join().unwrap();
        assert_eq!(*jobs.log.lock(), [1, 1, 2, 2]);
    });
}

#[test]
fn callers_that_take_turns_neither_overlap_nor_leave_a_job() {
    let take_turn: fn(&LoggedJobs) = |jobs| jobs.queue.run_next_in_turn(&jobs.engine);
    check_two_jobs(take_turn, take_turn);
}

#[test]
fn job_thread_is_woken_for_every_job() {
    let run_both: fn(&LoggedJobs) = |jobs| {
        for _ in 0..2 {
            while !jobs.queue.run_next(&jobs.engine) {
                jobs.queue.notifier.wait();
            }
        }
    };
    check_two_jobs(run_both, |_| ());
}
