//! Group commit with a leader and followers.
//!
//! The first thread that requests a commit becomes the leader, and writes and fsyncs everything appended so
//! far. Threads that arrive in the meantime wait for the next batch. When the leader finishes, it wakes all
//! waiters of its batch with one call, and one waiter of the next batch to lead it. Batches alternate between
//! two condition variables, so no thread is woken for another batch. Without contention the caller leads
//! immediately and wakes no thread.

// Not parking_lot's `Condvar`: it wakes waiters one at a time, each when the previous one releases the lock.
use super::sync::{Condvar, Mutex, MutexGuard};
use std::sync::PoisonError;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Leadership {
    #[default]
    Free,
    /// A waiter for a batch of this parity was woken to lead, but any other thread may take the lead first.
    Offered(usize),
    Held,
}

#[derive(Default)]
struct GroupCommitState {
    leadership: Leadership,
    /// Number of waiters by batch parity, including those that were woken but have not run yet.
    waiting: [usize; 2],
}

#[derive(Default)]
pub(crate) struct Group {
    state: Mutex<GroupCommitState>,
    wake: [Condvar; 2],
}

/// Group commit leadership: the holder must commit the next batch. Released on drop.
pub(crate) struct GroupLeaderGuard<'a> {
    group: &'a Group,
    /// Parity of the committed batch. If `None`, dropping the guard wakes all waiters.
    done: Option<usize>,
}

impl Group {
    fn lock(&self) -> MutexGuard<'_, GroupCommitState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Blocks until `done` returns `true` (returns `None`) or the caller becomes the leader. `batch` is the
    /// number of the batch that contains the caller's appends.
    pub(crate) fn lead_or_wait(&self, batch: u64, done: impl Fn() -> bool) -> Option<GroupLeaderGuard<'_>> {
        let parity = (batch % 2) as usize;
        let mut state = self.lock();
        loop {
            if done() {
                // The leadership may have been offered to this thread, so pass it on to the next waiter.
                if state.leadership == Leadership::Offered(parity) {
                    if state.waiting[parity] > 0 {
                        self.wake[parity].notify_one();
                    } else {
                        state.leadership = Leadership::Free;
                    }
                }
                return None;
            }

            if state.leadership != Leadership::Held {
                state.leadership = Leadership::Held;
                return Some(GroupLeaderGuard { group: self, done: None });
            }

            state.waiting[parity] += 1;
            state = self.wake[parity].wait(state).unwrap_or_else(PoisonError::into_inner);
            state.waiting[parity] -= 1;
        }
    }
}

impl GroupLeaderGuard<'_> {
    /// Marks `batch` as committed and releases the leadership.
    pub(crate) fn finish(mut self, batch: u64) {
        self.done = Some((batch % 2) as usize);
    }
}

impl Drop for GroupLeaderGuard<'_> {
    fn drop(&mut self) {
        let mut state = self.group.lock();
        let waiting = state.waiting;
        state.leadership = match self.done {
            Some(parity) if waiting[1 - parity] > 0 => Leadership::Offered(1 - parity),
            _ => Leadership::Free,
        };
        let offered = state.leadership != Leadership::Free;
        drop(state);

        // Each notification is a system call, so skip it when there are no waiters.
        if let Some(parity) = self.done {
            if offered {
                self.group.wake[1 - parity].notify_one();
            }
            if waiting[parity] > 0 {
                self.group.wake[parity].notify_all();
            }
        } else {
            // The leader has failed, so the waiters of both batches must check the log themselves.
            self.group.wake.iter().for_each(Condvar::notify_all);
        }
    }
}
