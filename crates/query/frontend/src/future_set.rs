//! The running requests of a connection: futures that share its task, of which a turn polls only those that were woken.

use dunlin_types::runtime::BoxFuture;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

/// Futures with the output `T`, each with a tag `I`.
///
/// A slot and its waker are reused, so adding a future allocates nothing. The task is woken once, however many of the
/// futures are woken before it runs.
pub(crate) struct FutureSet<I, T> {
    slots: Vec<FutureSlot<I, T>>,
    free: Vec<usize>,
    /// The slots to poll, in the order in which they were filled or woken.
    due: VecDeque<usize>,
    woken: Arc<Mutex<WokenSlots>>,
}

struct FutureSlot<I, T> {
    running: Option<(I, BoxFuture<'static, T>)>,
    /// An earlier future of the slot may have left a clone behind, which causes a needless poll at worst.
    waker: Waker,
    is_due: bool,
}

/// The slots that were woken since the last turn.
#[derive(Default)]
struct WokenSlots {
    indexes: Vec<usize>,
    /// For each slot, whether `indexes` has it.
    is_listed: Vec<bool>,
    /// The waker of the task, unless that has been woken.
    task: Option<Waker>,
}

struct SlotWaker {
    index: usize,
    woken: Arc<Mutex<WokenSlots>>,
}

impl Wake for SlotWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        let mut woken = self.woken.lock();
        if !std::mem::replace(&mut woken.is_listed[self.index], true) {
            woken.indexes.push(self.index);
        }
        let task = woken.task.take();
        drop(woken);
        if let Some(task) = task {
            task.wake();
        }
    }
}

impl<I, T> Default for FutureSet<I, T> {
    fn default() -> FutureSet<I, T> {
        FutureSet { slots: Vec::new(), free: Vec::new(), due: VecDeque::new(), woken: Arc::default() }
    }
}

impl<I, T> FutureSet<I, T> {
    pub fn len(&self) -> usize {
        self.slots.len() - self.free.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Adds a future, which the next call of [`FutureSet::poll`] starts.
    #[inline]
    pub fn push(&mut self, tag: I, future: BoxFuture<'static, T>) {
        let index = self.free.pop().unwrap_or_else(|| self.add_slot());
        let slot = &mut self.slots[index];
        slot.running = Some((tag, future));
        if !std::mem::replace(&mut slot.is_due, true) {
            self.due.push_back(index);
        }
    }

    #[cold]
    fn add_slot(&mut self) -> usize {
        let index = self.slots.len();
        self.woken.lock().is_listed.push(false);
        let waker = Waker::from(Arc::new(SlotWaker { index, woken: Arc::clone(&self.woken) }));
        self.slots.push(FutureSlot { running: None, waker, is_due: false });
        index
    }

    /// Polls once each future that is new or was woken, and passes the outputs to `on_output`. Ready if there was one.
    /// If `on_output` breaks, the caller must poll again without waiting to be woken.
    #[inline]
    pub fn poll(
        &mut self,
        context: &Context<'_>,
        mut on_output: impl FnMut(&I, T) -> ControlFlow<()>,
    ) -> Poll<()> {
        if self.is_empty() {
            return Poll::Pending;
        }
        self.collect_woken(context.waker());

        let mut progress = Poll::Pending;
        while let Some(index) = self.due.pop_front() {
            let slot = &mut self.slots[index];
            slot.is_due = false;
            if let Some((tag, future)) = &mut slot.running
                && let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&slot.waker))
            {
                let flow = on_output(tag, output);
                slot.running = None;
                self.free.push(index);
                progress = Poll::Ready(());
                if flow.is_break() {
                    break;
                }
            }
        }
        progress
    }

    /// Makes the woken slots due, and has the next one that is woken wake `task`.
    fn collect_woken(&mut self, task: &Waker) {
        let woken = &mut *self.woken.lock();
        if !woken.task.as_ref().is_some_and(|known| known.will_wake(task)) {
            woken.task = Some(task.clone());
        }
        for index in woken.indexes.drain(..) {
            woken.is_listed[index] = false;
            if !std::mem::replace(&mut self.slots[index].is_due, true) {
                self.due.push_back(index);
            }
        }
    }

    /// Frees the slots if no future is running.
    pub fn shrink(&mut self) {
        if self.is_empty() && !self.slots.is_empty() {
            *self = FutureSet::default();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::channel::oneshot;
    use std::sync::atomic::{AtomicUsize, Ordering};

    #[derive(Default)]
    struct CountingTask(AtomicUsize);

    impl Wake for CountingTask {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Returns the tags of the futures that complete in one turn, which ends after `max` of them.
    fn turn(set: &mut FutureSet<u32, ()>, task: &Arc<CountingTask>, max: usize) -> Vec<u32> {
        let mut tags = Vec::new();
        let progress = set.poll(&Context::from_waker(&Arc::clone(task).into()), |tag, ()| {
            tags.push(*tag);
            if tags.len() == max { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
        assert_eq!(progress.is_ready(), !tags.is_empty());
        tags
    }

    fn push_waiting(set: &mut FutureSet<u32, ()>, tag: u32) -> Option<oneshot::Sender<()>> {
        let (sender, receiver) = oneshot::channel();
        set.push(tag, Box::pin(async { _ = receiver.await }));
        Some(sender)
    }

    #[test]
    fn futures_complete_in_the_order_of_their_wakeups_which_wake_the_task_once() {
        let (mut set, task) = (FutureSet::default(), Arc::<CountingTask>::default());
        let mut senders = [0, 1, 2, 3].map(|tag| push_waiting(&mut set, tag));
        assert!(turn(&mut set, &task, 9).is_empty());
        for tag in [2, 0, 3] {
            senders[tag] = None;
        }
        assert_eq!(task.0.load(Ordering::Relaxed), 1);
        assert_eq!([turn(&mut set, &task, 2), turn(&mut set, &task, 2)], [vec![2, 0], vec![3]]);

        let _waiting = push_waiting(&mut set, 4);
        assert_eq!((set.len(), set.slots.len()), (2, 4));
        senders[1] = None;
        assert_eq!(task.0.load(Ordering::Relaxed), 2);
        assert_eq!(turn(&mut set, &task, 9), [1]);
    }

    #[test]
    fn future_that_wakes_itself_is_polled_once_in_each_turn() {
        let (mut set, task) = (FutureSet::default(), Arc::<CountingTask>::default());
        set.push(0, Box::pin(dunlin_types::runtime::reschedule()));
        assert!(turn(&mut set, &task, 9).is_empty());
        assert_eq!(task.0.load(Ordering::Relaxed), 1);
        assert_eq!(turn(&mut set, &task, 9), [0]);
    }

    #[test]
    fn waker_that_outlives_its_future_is_harmless() {
        let (mut set, task) = (FutureSet::default(), Arc::<CountingTask>::default());
        set.push(0, Box::pin(async {}));
        let stale = set.slots[0].waker.clone();
        assert_eq!(turn(&mut set, &task, 9), [0]);
        stale.wake_by_ref();

        let sender = push_waiting(&mut set, 1);
        assert!(turn(&mut set, &task, 9).is_empty());
        drop(sender);
        assert_eq!(turn(&mut set, &task, 9), [1]);
        set.shrink();
        stale.wake();
        assert!(set.slots.is_empty() && turn(&mut set, &task, 9).is_empty());
    }
}
