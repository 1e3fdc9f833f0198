//! The timers of a worker's requests, which share one timer of the runtime.
//!
//! Nearly all of them are dropped before they expire, so adding and removing one takes constant time and allocates
//! nothing. They are searched only when the earliest deadline has come.

use dunlin_types::MonoTime;
use dunlin_types::runtime::SharedRuntime;
use parking_lot::Mutex;
use slab::Slab;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

/// Maximum time between two searches, and so for which the task outlives the last timer.
const SEARCH_INTERVAL_MAX: Duration = Duration::from_secs(1);

/// The timers of one worker. A task wakes those that expire, and runs only while there are any.
#[repr(align(128))]
pub struct Timers {
    runtime: SharedRuntime,
    state: Mutex<TimersState>,
}

#[derive(Default)]
struct TimersState {
    /// The timers that have not expired, in no order.
    waiting: Vec<WaitingTimer>,
    /// For the key of each timer, its index in `waiting`; `None` once it has expired.
    indexes: Slab<Option<usize>>,
    /// Time of the next search, which no deadline precedes; `None` if the task is not running.
    search_at: Option<MonoTime>,
    task: Option<Waker>,
}

struct WaitingTimer {
    key: usize,
    deadline: MonoTime,
    waker: Waker,
}

/// A future that completes at a deadline.
pub struct Timer<'a> {
    timers: &'a Arc<Timers>,
    deadline: MonoTime,
    /// Assigned by the first poll.
    key: Option<usize>,
}

impl Timers {
    pub(crate) fn new(runtime: SharedRuntime) -> Arc<Timers> {
        Arc::new(Timers { runtime, state: Mutex::default() })
    }

    /// Returns a timer that expires at `deadline`. If that has passed, the timer expires soon, but not in its first poll.
    #[inline]
    pub fn at(self: &Arc<Self>, deadline: MonoTime) -> Timer<'_> {
        Timer { timers: self, deadline, key: None }
    }

    /// Adds a timer and returns its key.
    fn add(self: &Arc<Self>, deadline: MonoTime, waker: Waker) -> usize {
        let mut state = self.state.lock();
        let index = state.waiting.len();
        let key = state.indexes.insert(Some(index));
        state.waiting.push(WaitingTimer { key, deadline, waker });

        match state.search_at {
            Some(at) if at <= deadline => {}
            Some(_) => {
                state.search_at = Some(deadline);
                let task = state.task.take();
                drop(state);
                if let Some(task) = task {
                    task.wake();
                }
            }
            None => {
                state.search_at = Some(deadline.min(self.runtime.mono().after(SEARCH_INTERVAL_MAX)));
                drop(state);
                drop(self.runtime.spawn("request-timers", Box::pin(Arc::clone(self).run())));
            }
        }
        key
    }

    async fn run(self: Arc<Self>) {
        let mut next = self.state.lock().search_at;
        while let Some(at) = next {
            let mut sleep = self.runtime.sleep(at.since(self.runtime.mono()));
            let next_search = poll_fn(|context| {
                let mut state = self.state.lock();
                if state.search_at != Some(at) {
                    return Poll::Ready(state.search_at);
                }
                state.task = Some(context.waker().clone());
                drop(state);
                sleep.as_mut().poll(context).map(|()| self.expire(at.max(self.runtime.mono())))
            });
            next = next_search.await;
        }
    }

    /// Wakes the timers that have expired by `now`. Returns the time of the next search, or `None` if the task must end.
    fn expire(&self, now: MonoTime) -> Option<MonoTime> {
        let mut state = self.state.lock();
        let mut expired = Vec::new();
        for index in (0..state.waiting.len()).rev() {
            if state.waiting[index].deadline <= now {
                expired.push(state.remove(index));
            }
        }
        let earliest = state.waiting.iter().map(|timer| timer.deadline).min();
        let search_at = earliest.map(|deadline| deadline.min(now.after(SEARCH_INTERVAL_MAX)));
        (state.search_at, state.task) = (search_at, None);
        drop(state);

        expired.sort_by_key(|timer| timer.deadline);
        for timer in expired {
            timer.waker.wake();
        }
        search_at
    }
}

impl TimersState {
    fn remove(&mut self, index: usize) -> WaitingTimer {
        let removed = self.waiting.swap_remove(index);
        self.indexes[removed.key] = None;
        if let Some(moved) = self.waiting.get(index) {
            self.indexes[moved.key] = Some(index);
        }
        removed
    }
}

impl Future for Timer<'_> {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let Some(key) = self.key else {
            self.key = Some(self.timers.add(self.deadline, context.waker().clone()));
            return Poll::Pending;
        };
        let mut state = self.timers.state.lock();
        let Some(index) = state.indexes[key] else { return Poll::Ready(()) };
        state.waiting[index].waker.clone_from(context.waker());
        Poll::Pending
    }
}

impl Drop for Timer<'_> {
    fn drop(&mut self) {
        let Some(key) = self.key else { return };
        let mut state = self.timers.state.lock();
        let removed = state.indexes[key].map(|index| state.remove(index));
        state.indexes.remove(key);
        // Dropping a waker may drop other timers.
        drop(state);
        drop(removed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_testkit::executor::{SimRuntime, SimWorld};
    use dunlin_types::runtime::Clock;
    use futures::FutureExt;
    use futures::future::join_all;

    fn millis(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    #[test]
    fn each_timer_expires_at_its_deadline_whenever_it_was_added() {
        let world = SimWorld::scripted();
        let runtime = SimRuntime::start(&world);
        let (timers, start) = (Timers::new(runtime.clone()), runtime.mono());
        // Times at which a timer is added and expires.
        let times = [(0, 5000), (0, 30), (10, 20), (10, 30), (40, 2500), (50, 45), (9000, 9010)];
        let expiries = times.map(|(added, deadline)| {
            let (timers, runtime) = (&timers, &runtime);
            async move {
                timers.runtime.sleep(millis(added)).await;
                let mut dropped = timers.at(start.after(millis(deadline - 1)));
                assert!((&mut dropped).now_or_never().is_none());
                let mut timer = timers.at(start.after(millis(deadline)));
                assert!((&mut timer).now_or_never().is_none());
                drop(dropped);
                timer.await;
                runtime.mono().since(start).as_millis()
            }
        });
        assert_eq!(world.block_on(join_all(expiries)), [5000, 30, 20, 30, 2500, 50, 9010]);
        assert!(timers.state.lock().indexes.is_empty());
    }

    #[test]
    fn task_ends_soon_after_the_last_timer_is_dropped() {
        let world = SimWorld::scripted();
        let runtime = SimRuntime::start(&world);
        let timers = Timers::new(runtime.clone());
        let tasks = || world.task_names(runtime.process().0).len();
        world.block_on(async {
            assert!(timers.at(runtime.mono().after(millis(60_000))).now_or_never().is_none());
            assert_eq!(tasks(), 1);
            timers.runtime.sleep(SEARCH_INTERVAL_MAX + millis(1)).await;
            assert_eq!(tasks(), 0);
        });
    }
}
