//! No worker uses an older view than another has seen, or sleeps through a change of it.

#[path = "../../src/view/current.rs"]
mod views;

use crate::view::View;
use dunlin_testkit::loom_sync::{Mutex, model, spawn};
use futures::task::{ArcWake, waker};
use loom::sync::atomic::AtomicUsize;
use std::ops::Deref;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Context;
use views::Views;

/// Model of `arc_swap::ArcSwap`, whose loads and stores are each atomic and sequentially consistent.
struct ArcSwap<T>(Mutex<Arc<T>>);

impl<T> ArcSwap<T> {
    fn from_pointee(value: T) -> ArcSwap<T> {
        ArcSwap(Mutex::new(Arc::new(value)))
    }

    fn load_full(&self) -> Arc<T> {
        Arc::clone(&self.0.lock())
    }

    fn load(&self) -> Guard<Arc<T>> {
        Guard(self.load_full())
    }

    fn store(&self, value: Arc<T>) {
        *self.0.lock() = value;
    }
}

pub struct Guard<T>(T);

impl<T> Guard<T> {
    fn from_inner(value: T) -> Guard<T> {
        Guard(value)
    }

    fn into_inner(guard: Guard<T>) -> T {
        guard.0
    }
}

impl<T> Deref for Guard<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

/// Two threads use one worker's handle, so an outdated copy may replace a newer one.
#[test]
fn copy_is_never_older_than_a_view_that_another_worker_has_seen() {
    model(3, || {
        let main = Arc::new(Views::new(View::new(1)));
        let worker = Arc::new(main.for_worker());
        main.set(View::new(2));
        let (publishing, renewing) = (main.clone(), worker.clone());
        let threads = [spawn(move || publishing.set(View::new(3))), spawn(move || drop(renewing.load()))];
        let seen = main.peek().fence.read;
        assert!(worker.peek().fence.read >= seen);
        for thread in threads {
            thread.join().unwrap();
        }
        assert_eq!(worker.peek().fence.read, 3);
    });
}

#[test]
fn view_is_not_taken_for_current_once_another_worker_has_seen_a_later_one() {
    model(3, || {
        let main = Arc::new(Views::new(View::new(1)));
        let worker = main.for_worker();
        let first = worker.load();
        let publishers = [2, 3].map(|read| {
            let main = main.clone();
            spawn(move || main.set(View::new(read)))
        });

        let seen = main.peek().fence.read;
        assert!(seen == 1 || !worker.is_current(&first));
        let later = worker.load();
        for thread in publishers {
            thread.join().unwrap();
        }
        assert_eq!(worker.fence(&later), main.peek().fence);
        assert!(worker.is_current(&worker.load()));
    });
}

#[derive(Default)]
struct WakeFlag(AtomicBool);

impl ArcWake for WakeFlag {
    fn wake_by_ref(flag: &Arc<WakeFlag>) {
        flag.0.store(true, Ordering::Relaxed);
    }
}

#[test]
fn waiting_task_sees_a_new_view_or_is_woken() {
    model(3, || {
        let main = Views::new(View::new(1));
        let (worker, flag) = (main.for_worker(), Arc::new(WakeFlag::default()));
        let publisher = spawn(move || main.set(View::new(2)));
        let mut waiting = pin!(worker.wait_until(|view| {
            // Loom switches threads only before its own operations, such as this one.
            drop(worker.peek());
            view.fence.read == 2
        }));
        let is_ready = waiting.as_mut().poll(&mut Context::from_waker(&waker(flag.clone()))).is_ready();
        publisher.join().unwrap();
        assert!(is_ready || flag.0.load(Ordering::Relaxed));
    });
}
