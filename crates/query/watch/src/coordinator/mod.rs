//! The poll of `WATCH`; see `design/decisions/watch.md`.
//!
//! A poll (`poll`) joins a `group`, which runs rounds until each of its polls has something to return. A round reads the
//! changes of every owner (`rounds`), compares the owners' records of the changed keys (`compare`), and turns the new
//! ones into events (`page`).

mod compare;
mod group;
mod inbox;
mod owners;
mod page;
mod poll;
mod rounds;

use crate::replica::WatchReplica;
use crate::request::WatchResetReason;
use crate::subscriptions::WatchSubscriptions;
use crate::token::LastToken;
use dunlin_peers::core::ReplicationCore;
use dunlin_replication::coordinator::Coordinator;
use inbox::{GroupInbox, GroupKey};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use tokio::sync::Semaphore;

/// Maximum number of groups for which one worker reads at a time. Groups that wait for a change do not count.
const ROUNDS_MAX: usize = 32;

/// Coordinates the polls of one worker's clients.
pub struct WatchCoordinator {
    core: Arc<ReplicationCore>,
    coordinator: Coordinator,
    rounds: Semaphore,
    /// The groups that polls can join.
    inboxes: Mutex<BTreeMap<GroupKey, GroupInbox>>,
    last_token: LastToken,
    /// The local replica, which also serves the polls of other nodes.
    pub replica: Arc<WatchReplica>,
    /// Counters of this worker.
    pub stats: WatchStats,
}

impl WatchCoordinator {
    /// Creates the coordinator of a node's main worker.
    pub fn new(coordinator: Coordinator) -> Arc<WatchCoordinator> {
        WatchCoordinator::with_subscriptions(coordinator, Arc::default())
    }

    /// Creates the coordinator of another worker of the same node.
    pub fn for_worker(&self, coordinator: Coordinator) -> Arc<WatchCoordinator> {
        WatchCoordinator::with_subscriptions(coordinator, self.replica.subscriptions.clone())
    }

    fn with_subscriptions(
        coordinator: Coordinator,
        subscriptions: Arc<WatchSubscriptions>,
    ) -> Arc<WatchCoordinator> {
        let core = coordinator.core().clone();
        let replica = Arc::new(WatchReplica { core: core.clone(), subscriptions });
        let rounds = Semaphore::new(ROUNDS_MAX);
        let (inboxes, last_token, stats) = Default::default();
        Arc::new(WatchCoordinator { core, coordinator, rounds, inboxes, last_token, replica, stats })
    }
}

/// Counters of the polls that a worker coordinates.
#[derive(Debug, Default)]
pub struct WatchStats {
    /// Polls that are waiting for a change.
    pub polls_waiting: AtomicU64,
    /// Times that the owners were asked for their changes, for one poll or many.
    pub rounds: AtomicU64,
    /// Rows that were returned, including deleted ones.
    pub rows_delivered: AtomicU64,
    /// Changes of a replica that were left out, because the watcher already had them.
    pub duplicates_skipped: AtomicU64,
    /// Changes that needed read repair, because no quorum had the same record.
    pub quorum_reads: AtomicU64,
    /// Tokens that led to a reset, for each of [`WatchResetReason::ALL`].
    pub resets: [AtomicU64; WatchResetReason::ALL.len()],
}
