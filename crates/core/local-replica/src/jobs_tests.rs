//! Tests of the queue of jobs.

use super::jobs::JobQueue;
use dunlin_storage::{Engine, EngineOptions};
use dunlin_testkit::fs::MemFs;
use parking_lot::Mutex;
use std::sync::Arc;

#[test]
fn job_whose_turn_comes_during_another_runs_after_it() {
    let engine = Engine::open(Arc::new(MemFs::new()), EngineOptions::small()).unwrap();
    let (queue, order) = (Arc::new(JobQueue::default()), Arc::new(Mutex::new(Vec::new())));
    let (same_queue, first, second) = (queue.clone(), order.clone(), order.clone());
    drop(queue.add(Box::new(move |engine| {
        same_queue.run_next_in_turn(engine);
        first.lock().push(1);
        Ok(())
    })));
    drop(queue.add(Box::new(move |_| {
        second.lock().push(2);
        Ok(())
    })));
    queue.run_next_in_turn(&engine);
    assert_eq!(*order.lock(), [1, 2]);
}
