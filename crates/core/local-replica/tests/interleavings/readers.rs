//! No read stays queued while a read thread sleeps or could be started, whenever idle threads exit, and all
//! threads end when they are dropped. Loom reports either failure as a deadlock.

#[path = "../../src/read_threads.rs"]
mod read_threads;

use dunlin_testkit::loom_sync::{self, Mutex, MutexGuard, model, spawn};
use read_pool::ThreadSource;
use read_threads::ReadThreads;
use std::cell::RefCell;
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// The part of the read pool that its threads use.
mod read_pool {
    pub type ReadWork = Box<dyn FnOnce() + Send>;

    pub trait ThreadSource {
        fn execute(&self, work: ReadWork);

        #[allow(dead_code, reason = "only scans yield")]
        fn yield_now(&self);
    }
}

// A model's threads all run on the test's thread, which must keep its priority.
fn getpriority_process(_: Option<()>) -> io::Result<i32> {
    Ok(0)
}

fn setpriority_process(_: Option<()>, _: i32) -> io::Result<()> {
    Ok(())
}

mod thread {
    pub use loom::thread::yield_now;
    use std::cell::Cell;
    use std::io;

    thread_local! {
        /// Number of threads that the running model can still start.
        pub static AVAILABLE: Cell<usize> = const { Cell::new(0) };
    }

    pub struct Builder;

    impl Builder {
        pub fn new() -> Builder {
            Builder
        }

        pub fn name(self, _: String) -> Builder {
            self
        }

        pub fn spawn(self, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
            AVAILABLE.set(AVAILABLE.get().checked_sub(1).ok_or(io::ErrorKind::WouldBlock)?);
            super::spawn(work);
            Ok(())
        }
    }
}

thread_local! {
    /// The condition variables of the running model's read threads.
    static CONDVARS: RefCell<Vec<Arc<loom_sync::Condvar>>> = const { RefCell::new(Vec::new()) };
}

/// Condition variable whose waits time out only at [`expire_timeouts`].
struct Condvar(Arc<loom_sync::Condvar>);

impl Condvar {
    fn new() -> Condvar {
        let condvar = Arc::new(loom_sync::Condvar::new());
        CONDVARS.with_borrow_mut(|all| all.push(Arc::clone(&condvar)));
        Condvar(condvar)
    }

    fn wait_for<T>(&self, guard: &mut MutexGuard<'_, T>, _: Duration) {
        self.0.wait(guard);
    }

    fn notify_one(&self) {
        self.0.notify_one();
    }
}

fn expire_timeouts() {
    for condvar in &CONDVARS.with_borrow(Vec::clone) {
        condvar.notify_one();
    }
}

/// Starts a pool of up to two threads, in a model that can start `available` threads in all.
fn start(available: usize) -> Arc<ReadThreads> {
    thread::AVAILABLE.set(available);
    CONDVARS.with_borrow_mut(Vec::clear);
    Arc::new(ReadThreads::start(2, Duration::MAX).unwrap())
}

/// A number of completed steps, for which threads can wait.
#[derive(Default)]
struct Steps {
    count: Mutex<usize>,
    changed: loom_sync::Condvar,
}

impl Steps {
    /// Completes a step, and waits until `wanted` steps are complete.
    fn add_and_wait(&self, wanted: usize) {
        let mut count = self.count.lock();
        *count += 1;
        self.changed.notify_all();
        while *count < wanted {
            self.changed.wait(&mut count);
        }
    }
}

/// Queues a read that completes a step, and occupies its thread until `wanted` steps are complete.
fn read(threads: &ReadThreads, steps: &Arc<Steps>, wanted: usize) {
    let steps = steps.clone();
    threads.execute(Box::new(move || steps.add_and_wait(wanted)));
}

#[test]
fn second_read_gets_a_thread_while_the_first_one_runs() {
    model(2, || {
        let (threads, steps) = (start(2), Arc::new(Steps::default()));
        read(&threads, &steps, 3);
        read(&threads, &steps, 0);
        steps.add_and_wait(3);
    });
}

/// The last read may be queued while the only thread sleeps and the start of another has not failed yet.
#[test]
fn reads_go_on_if_no_second_thread_can_be_started() {
    model(2, || {
        let (threads, steps) = (start(1), Arc::new(Steps::default()));
        read(&threads, &steps, 3);
        steps.add_and_wait(2);
        let (same_threads, same_steps) = (threads.clone(), steps.clone());
        let other_worker = spawn(move || read(&same_threads, &same_steps, 0));
        steps.add_and_wait(4);
        read(&threads, &steps, 0);
        steps.add_and_wait(6);
        other_worker.join().unwrap();
    });
}

/// The last read may be queued while a thread exits, and no other can be started in its place.
#[test]
fn read_is_not_lost_when_idle_threads_time_out() {
    model(2, || {
        let (threads, steps) = (start(2), Arc::new(Steps::default()));
        read(&threads, &steps, 3);
        read(&threads, &steps, 0);
        steps.add_and_wait(3);
        expire_timeouts();
        read(&threads, &steps, 0);
        steps.add_and_wait(5);
    });
}
