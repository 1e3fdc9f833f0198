//! How the node's thread rouses those of the store.

use super::atomic::{AtomicBool, Ordering, fence};
use super::thread::{self, Thread};
use std::sync::OnceLock;
use std::time::Duration;

/// A bell for one thread, with memory: a ring before the wait is not lost. There is no lock that whoever rings could find taken:
/// the node's thread has to go on.
#[derive(Default)]
pub(super) struct Bell {
    rung: AtomicBool,
    listener: OnceLock<Thread>,
}

impl Bell {
    pub(super) fn ring(&self) {
        // In one order with the listener's steps: either this sees the listener, or the listener the ring.
        if !self.rung.swap(true, Ordering::SeqCst) {
            fence(Ordering::SeqCst);
            self.listener.get().inspect(|listener| listener.unpark());
        }
    }

    /// Whether it was rung since the last call.
    fn heard(&self) -> bool {
        self.listener.get_or_init(thread::current);
        fence(Ordering::SeqCst);
        self.rung.swap(false, Ordering::SeqCst)
    }

    pub(super) fn wait(&self) {
        while !self.heard() {
            thread::park();
        }
    }

    /// Now and then it ends early.
    pub(super) fn wait_for(&self, most: Duration) {
        if !self.heard() {
            thread::park_timeout(most);
            self.heard();
        }
    }
}
