//! Tests of the read pool's threads.

use super::read_pool::ThreadSource;
use super::read_threads::{NICE_INCREMENT, ReadThreads};
use rustix::process::getpriority_process;
use std::sync::{Arc, Barrier, mpsc};

#[test]
fn work_runs_in_parallel_up_to_the_limit_at_a_lower_priority() {
    let threads = ReadThreads::start(4).unwrap();
    let (barrier, (done, results)) = (Arc::new(Barrier::new(4)), mpsc::channel());
    for _ in 0..200 {
        let (barrier, done) = (barrier.clone(), done.clone());
        threads.execute(Box::new(move || {
            barrier.wait();
            done.send((std::thread::current().id(), getpriority_process(None).unwrap())).unwrap();
        }));
    }
    let mut seen = Vec::new();
    let increment = if cfg!(target_os = "linux") { NICE_INCREMENT } else { 0 };
    for (thread, nice) in results.iter().take(200) {
        assert_eq!(nice, (getpriority_process(None).unwrap() + increment).min(19));
        seen.extend((!seen.contains(&thread)).then_some(thread));
    }
    assert_eq!(seen.len(), 4);
}
