//! Tests of the read pool's threads.

use super::read_pool::ThreadSource;
use super::read_threads::{NICE_INCREMENT, ReadThreads};
use rustix::process::getpriority_process;
use std::cell::OnceCell;
use std::sync::{Arc, Barrier, mpsc};
use std::time::Duration;

#[test]
fn work_runs_in_parallel_up_to_the_limit_at_a_lower_priority() {
    let threads = ReadThreads::start(4, Duration::from_secs(3600)).unwrap();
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

/// Thread-local value that reports the exit of its thread.
struct ExitReport(mpsc::Sender<()>);

impl Drop for ExitReport {
    fn drop(&mut self) {
        let _ = self.0.send(());
    }
}

#[test]
fn threads_that_a_light_load_does_not_need_exit_and_start_again() {
    thread_local!(static REPORT: OnceCell<ExitReport> = const { OnceCell::new() });
    let threads = ReadThreads::start(8, Duration::from_millis(2)).unwrap();
    let (exited, exits) = mpsc::channel();
    for _ in 0..3 {
        let barrier = Arc::new(Barrier::new(8 + 1));
        for _ in 0..8 {
            let (barrier, exited) = (barrier.clone(), exited.clone());
            threads.execute(Box::new(move || {
                REPORT.with(|report| {
                    report.get_or_init(|| ExitReport(exited));
                });
                barrier.wait();
            }));
        }
        barrier.wait();
        let mut count = 0;
        while count < 4 {
            let (done, result) = mpsc::channel();
            threads.execute(Box::new(move || done.send(()).unwrap()));
            result.recv().unwrap();
            count += exits.try_iter().count();
        }
        // Without any load, all but one exit.
        for _ in count..7 {
            exits.recv().unwrap();
        }
    }
}
