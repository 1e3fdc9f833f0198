//! A node's polls, and the subscriptions of polls to its replica. They only shorten waits (invariant W6): if one
//! is lost, the watcher's next poll finds the change.

use dunlin_types::HostId;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::{Notify, oneshot};

/// Maximum number of subscriptions to one replica.
const SUBSCRIPTIONS_MAX: usize = 16_384;
/// Maximum number of ended polls that wait to be reported to one replica. The subscriptions of others expire.
const ENDED_MAX: usize = 1024;

/// A coordinator, and the id of one of its polls. The polls of a group have one id.
pub(crate) type Subscriber = (HostId, u64);

/// State of waiting polls, shared by the workers of a node because a call may come to any of them.
#[derive(Default)]
pub(crate) struct WatchSubscriptions {
    polls: Mutex<BTreeMap<u64, Arc<Notify>>>,
    /// Polls whose end has not been reported to a replica yet.
    ended: Mutex<BTreeMap<HostId, Vec<u64>>>,
    /// Dropping a sender ends the task of its subscription.
    subscribers: Mutex<BTreeMap<Subscriber, oneshot::Sender<()>>>,
}

/// A poll that can be notified until this is dropped.
pub(crate) struct RegisteredPoll<'a> {
    registry: &'a WatchSubscriptions,
    pub id: u64,
    pub changed: Arc<Notify>,
    /// Replicas that may have a subscription of the poll.
    pub replicas: Vec<HostId>,
}

impl WatchSubscriptions {
    /// Registers a poll under the first free id from `id` on.
    pub fn register(&self, mut id: u64) -> RegisteredPoll<'_> {
        let mut polls = self.polls.lock();
        while polls.contains_key(&id) {
            id = id.wrapping_add(1);
        }
        let changed = Arc::clone(polls.entry(id).or_default());
        RegisteredPoll { registry: self, id, changed, replicas: Vec::new() }
    }

    /// Wakes a poll, unless it has ended.
    pub fn notify(&self, poll: u64) {
        let changed = self.polls.lock().get(&poll).cloned();
        changed.inspect(|changed| changed.notify_one());
    }

    /// Returns the polls that have ended since the last call for this replica.
    pub fn take_ended(&self, replica: HostId) -> Vec<u64> {
        self.ended.lock().remove(&replica).unwrap_or_default()
    }

    /// Adds or replaces a subscription, unless there are too many. The result completes when it is removed.
    pub fn subscribe(&self, subscriber: Subscriber) -> Option<oneshot::Receiver<()>> {
        let mut subscribers = self.subscribers.lock();
        (subscribers.len() < SUBSCRIPTIONS_MAX).then(|| {
            let (sender, removed) = oneshot::channel();
            subscribers.insert(subscriber, sender);
            removed
        })
    }

    /// Removes a subscription.
    pub fn unsubscribe(&self, subscriber: Subscriber) {
        self.subscribers.lock().remove(&subscriber);
    }

    /// Removes a subscription whose receiver was dropped, but not one that has replaced it.
    pub fn remove_finished(&self, subscriber: Subscriber) {
        let mut subscribers = self.subscribers.lock();
        if subscribers.get(&subscriber).is_some_and(oneshot::Sender::is_closed) {
            subscribers.remove(&subscriber);
        }
    }
}

impl Drop for RegisteredPoll<'_> {
    fn drop(&mut self) {
        self.registry.polls.lock().remove(&self.id);
        let mut ended = self.registry.ended.lock();
        for replica in &self.replicas {
            let polls = ended.entry(*replica).or_default();
            if polls.len() < ENDED_MAX {
                polls.push(self.id);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subscriptions_are_bounded_and_survive_the_end_of_their_predecessors() {
        let registry = WatchSubscriptions::default();
        let subscribe = |poll| registry.subscribe((HostId::NONE, poll));
        drop(subscribe(0));
        let held: Vec<_> = (0..).map_while(subscribe).collect();
        assert_eq!(held.len(), SUBSCRIPTIONS_MAX);
        registry.remove_finished((HostId::NONE, 0));
        assert!(subscribe(u64::MAX).is_none());
        registry.unsubscribe((HostId::NONE, 0));
        assert!(subscribe(u64::MAX).is_some());
    }

    #[test]
    fn dropped_poll_is_reported_once() {
        let registry = WatchSubscriptions::default();
        let (_first, mut second) = (registry.register(7), registry.register(7));
        second.replicas.push(HostId::NONE);
        drop(second);
        assert_eq!(registry.take_ended(HostId::NONE), [8]);
        assert!(registry.take_ended(HostId::NONE).is_empty());
    }
}
