//! Loom's locks with the interface of `parking_lot`, and the functions that run a model.
//!
//! A source file under test imports its locks and atomics from its parent module. A test includes the file with
//! `#[path]` below a parent that provides these instead. The file's unit tests must be declared elsewhere,
//! because loom's types work only inside a model.
//!
//! Under `cfg(loom)` instead, each such crate and all that depend on it would be compiled a second time. The models
//! have a binary of their own, `tests/interleavings.rs`, because the included files name their parent `crate`.
#![allow(
    missing_docs,
    clippy::unwrap_used,
    reason = "`parking_lot` documents these; a model fails by a panic"
)]

use loom::sync::{RwLockReadGuard, RwLockWriteGuard};
use loom::thread::{Builder, JoinHandle};
use std::ops::{Deref, DerefMut};
use std::sync::Arc;

/// Stack size of a model's threads, in words. Loom's default of 32 KiB is little for unoptimised code.
const STACK_WORDS: usize = 1 << 15;

/// Runs `test` in every interleaving with up to `preemptions` preemptions. It may start three threads. Fails if
/// a thread blocks forever.
pub fn model(preemptions: usize, test: impl Fn() + Send + Sync + 'static) {
    let (mut model, test) = (loom::model::Builder::new(), Arc::new(test));
    model.preemption_bound = Some(preemptions);
    model.check(move || {
        let test = Arc::clone(&test);
        spawn(move || test()).join().unwrap();
    });
}

/// Starts a thread of the running model.
pub fn spawn<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    Builder::new().stack_size(STACK_WORDS).spawn(work).unwrap()
}

#[derive(Debug, Default)]
pub struct Mutex<T>(loom::sync::Mutex<T>);

/// Holds `None` only during [`Condvar::wait`].
pub struct MutexGuard<'a, T>(Option<loom::sync::MutexGuard<'a, T>>);

impl<T> Mutex<T> {
    pub fn new(value: T) -> Mutex<T> {
        Mutex(loom::sync::Mutex::new(value))
    }

    pub fn lock(&self) -> MutexGuard<'_, T> {
        MutexGuard(Some(self.0.lock().unwrap()))
    }
}

impl<T> Deref for MutexGuard<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.0.as_ref().unwrap()
    }
}

impl<T> DerefMut for MutexGuard<'_, T> {
    fn deref_mut(&mut self) -> &mut T {
        self.0.as_mut().unwrap()
    }
}

#[derive(Default)]
pub struct Condvar(loom::sync::Condvar);

impl Condvar {
    pub fn new() -> Condvar {
        Condvar::default()
    }

    pub fn wait<T>(&self, guard: &mut MutexGuard<'_, T>) {
        guard.0 = guard.0.take().map(|guard| self.0.wait(guard).unwrap());
    }

    pub fn notify_one(&self) {
        self.0.notify_one();
    }

    pub fn notify_all(&self) {
        self.0.notify_all();
    }
}

#[derive(Default)]
pub struct RwLock<T>(loom::sync::RwLock<T>);

impl<T> RwLock<T> {
    pub fn new(value: T) -> RwLock<T> {
        RwLock(loom::sync::RwLock::new(value))
    }

    pub fn read(&self) -> RwLockReadGuard<'_, T> {
        self.0.read().unwrap()
    }

    pub fn write(&self) -> RwLockWriteGuard<'_, T> {
        self.0.write().unwrap()
    }

    pub fn get_mut(&mut self) -> &mut T {
        self.0.get_mut().unwrap()
    }
}
