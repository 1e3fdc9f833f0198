//! Queues of the read-modify-write updates that wait for a record to be read from disk, one for each partition.
//!
//! The first update of a queue has the record read; those behind it then find it in memory. Each worker has
//! its own queues, so updates that one worker began in order are applied in order, and no update waits for
//! another worker. Atomicity does not depend on the queues: the store provides it.

use bytes::Bytes;
use dunlin_peers::store::PinGuard;
use parking_lot::Mutex;
use smallvec::SmallVec;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Poll, Waker};

/// Maximum number of waiting updates of one worker.
const WAITING_MAX: usize = 4096;
/// Number of updates at the front of a queue that are woken together. If each woke only the next, a queue
/// would advance by one update per iteration of the event loop, and that of a hot key would never end.
const WOKEN_TOGETHER: usize = 32;

/// First-in, first-out queues of one worker's updates, by partition key. Tokens would not do: clients can choose many
/// keys with one token, whose reads would then wait for each other.
#[derive(Default)]
pub struct UpdateQueue {
    /// Whether any update is waiting. While none is, updates do not take the lock.
    pub has_waiters: AtomicBool,
    begun: AtomicU64,
    queues: Mutex<Queues>,
}

#[derive(Default)]
struct Queues {
    by_partition: BTreeMap<Bytes, PartitionQueue>,
    waiting: usize,
}

#[derive(Default)]
struct PartitionQueue {
    /// Waiting updates by number, each with its waker unless it has been woken.
    waiters: BTreeMap<u64, Option<Waker>>,
    /// The record that was last read for this queue, kept for the updates behind the one that read it.
    pin: Option<PinGuard>,
}

/// An update's place in the queue of its partition. Dropping it leaves the queue.
pub(crate) struct QueuePlace<'a> {
    queue: &'a UpdateQueue,
    partition: Bytes,
    number: u64,
}

impl UpdateQueue {
    /// Returns the number of an update that begins now. Numbers increase.
    pub(crate) fn begin(&self) -> u64 {
        self.begun.fetch_add(1, Ordering::Relaxed)
    }

    /// Returns whether an update of the partition is waiting, in which case a new one must join the queue.
    pub(crate) fn is_waiting(&self, partition: &[u8]) -> bool {
        self.has_waiters.load(Ordering::Relaxed) && self.queues.lock().by_partition.contains_key(partition)
    }

    /// Adds the update with this number to the queue of its partition. Returns `None` if too many are waiting.
    pub(crate) fn join(&self, partition: &[u8], number: u64) -> Option<QueuePlace<'_>> {
        let mut queues = self.queues.lock();
        if queues.waiting >= WAITING_MAX {
            return None;
        }

        queues.waiting += 1;
        let partition = Bytes::copy_from_slice(partition);
        let earlier = queues.by_partition.entry(partition.clone()).or_default().waiters.insert(number, None);
        debug_assert!(earlier.is_none(), "invariant V11: an update has one place in its queue");
        self.has_waiters.store(true, Ordering::Relaxed);
        Some(QueuePlace { queue: self, partition, number })
    }
}

impl QueuePlace<'_> {
    /// Waits until all earlier updates of the partition have left the queue.
    pub(crate) async fn reach_front(&self) {
        std::future::poll_fn(|context| {
            let mut queues = self.queue.queues.lock();
            match queues.by_partition.get_mut(&self.partition) {
                Some(queue) if !queue.is_front(self.number) => {
                    queue.waiters.insert(self.number, Some(context.waker().clone()));
                    Poll::Pending
                }
                queue => {
                    debug_assert!(
                        queue.is_some(),
                        "invariant V11: a queue exists while an update has a place in it"
                    );
                    Poll::Ready(())
                }
            }
        })
        .await;
    }

    /// Keeps a record pinned until the queue is empty or another one is pinned for it.
    pub(crate) fn keep(&self, pin: PinGuard) {
        let mut pin = Some(pin);
        if let Some(queue) = self.queue.queues.lock().by_partition.get_mut(&self.partition) {
            // The previous pin is dropped after the lock is released, because that takes the token's mutex.
            std::mem::swap(&mut queue.pin, &mut pin);
        }
    }
}

impl PartitionQueue {
    fn is_front(&self, number: u64) -> bool {
        self.waiters.first_key_value().is_some_and(|(first, _)| *first == number)
    }
}

impl Drop for QueuePlace<'_> {
    fn drop(&mut self) {
        let mut queues = self.queue.queues.lock();
        let Some(queue) = queues.by_partition.get_mut(&self.partition) else { return };
        let to_wake = if queue.is_front(self.number) { WOKEN_TOGETHER } else { 0 };
        queue.waiters.remove(&self.number);
        let wakers: SmallVec<Waker, 2> =
            queue.waiters.values_mut().take(to_wake).filter_map(Option::take).collect();

        let ended = if queue.waiters.is_empty() { queues.by_partition.remove(&self.partition) } else { None };
        queues.waiting -= 1;
        self.queue.has_waiters.store(queues.waiting > 0, Ordering::Relaxed);

        // Dropping the queue's pin takes the token's mutex, which must not happen under this lock.
        drop(queues);
        drop(ended);
        for waker in wakers {
            waker.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use futures::task::ArcWake;
    use std::sync::Arc;
    use std::task::Context;

    #[derive(Default)]
    struct WakeFlag(AtomicBool);

    impl ArcWake for WakeFlag {
        fn wake_by_ref(flag: &Arc<WakeFlag>) {
            flag.0.store(true, Ordering::Relaxed);
        }
    }

    fn is_at_front(place: &QueuePlace<'_>, flag: &Arc<WakeFlag>) -> bool {
        let waker = futures::task::waker(Arc::clone(flag));
        Box::pin(place.reach_front()).poll_unpin(&mut Context::from_waker(&waker)).is_ready()
    }

    #[test]
    fn leaving_the_queue_neither_blocks_nor_reorders_the_rest() {
        let queue = UpdateQueue::default();
        let join = |key: u8| queue.join(&[key], queue.begin()).unwrap();
        let [first, second, third, fourth] = [1; 4].map(join);
        let flag = Arc::new(WakeFlag::default());
        assert!(is_at_front(&join(2), &flag), "another partition does not wait");
        assert!(!is_at_front(&third, &flag));
        drop(second);
        assert!(!flag.0.load(Ordering::Relaxed) && !is_at_front(&third, &flag));
        drop(first);
        assert!(flag.0.load(Ordering::Relaxed));
        assert!(!is_at_front(&fourth, &flag) && is_at_front(&third, &flag));
        drop(third);
        assert!(is_at_front(&fourth, &flag) && queue.is_waiting(&[1]) && !queue.is_waiting(&[2]));
        drop(fourth);
        assert!(!queue.has_waiters.load(Ordering::Relaxed));
    }

    #[test]
    fn record_stays_pinned_until_the_queue_is_empty() {
        let (queue, pin) = (UpdateQueue::default(), Arc::new(()));
        let [first, second] = [(); 2].map(|()| queue.join(&[1], queue.begin()).unwrap());
        first.keep(Box::new(Arc::clone(&pin)));
        drop(first);
        assert_eq!(Arc::strong_count(&pin), 2);
        drop(second);
        assert_eq!(Arc::strong_count(&pin), 1);
    }

    #[test]
    fn number_of_waiting_updates_is_bounded() {
        let queue = UpdateQueue::default();
        let join = |n: usize| queue.join(&[(n % 7) as u8], queue.begin());
        let mut places: Vec<_> = (0..=WAITING_MAX).map_while(join).collect();
        assert_eq!(places.len(), WAITING_MAX);
        places.pop();
        assert!(join(0).is_some());
    }
}
