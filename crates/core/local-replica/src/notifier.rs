//! Lock-free wakeup of the store's worker threads from the node's main thread.

use super::atomic::{AtomicBool, Ordering, fence};
use super::thread::{self, Thread};
use std::sync::OnceLock;
use std::time::Duration;

/// Wakeup signal for a single waiting thread. A notification sent before the wait is not lost. Notifying
/// takes no lock, so it never blocks a worker.
#[derive(Default)]
pub(super) struct ThreadNotifier {
    notified: AtomicBool,
    listener: OnceLock<Thread>,
}

impl ThreadNotifier {
    pub(super) fn notify(&self) {
        // SeqCst orders this with `take_notification`: either this sees the listener, or the listener sees
        // the flag.
        if !self.notified.swap(true, Ordering::SeqCst) {
            fence(Ordering::SeqCst);
            self.listener.get().inspect(|listener| listener.unpark());
        }
    }

    /// Registers the calling thread as the listener, and consumes and returns the pending notification flag.
    fn take_notification(&self) -> bool {
        self.listener.get_or_init(thread::current);
        fence(Ordering::SeqCst);
        self.notified.swap(false, Ordering::SeqCst)
    }

    pub(super) fn wait(&self) {
        while !self.take_notification() {
            thread::park();
        }
    }

    /// Waits for a notification for up to `timeout`. May return early spuriously.
    pub(super) fn wait_for(&self, timeout: Duration) {
        if !self.take_notification() {
            thread::park_timeout(timeout);
            self.take_notification();
        }
    }
}
