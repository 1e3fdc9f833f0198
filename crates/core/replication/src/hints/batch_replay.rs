//! Replay of logged batches. Their records are delivered as hints, so the same rules keep them from restoring
//! purged data and from being acknowledged under an outdated ring layout.

use super::HintStore;
use super::intake::is_too_old;
use super::sender::{HintSender, LiveOwners, is_leaving};
use crate::batch::peers::{BatchPeers, has_enough_copies};
use crate::core::{ReplicationCore, count};
use crate::message::hints::{Hint, LoggedBatch};
use dunlin_types::HostId;
use futures::future::join_all;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Number of batches that are replayed at a time.
const BATCHES_IN_PARALLEL: usize = 32;

impl HintStore {
    /// Replays the logged batches as they become due. Never returns.
    pub(super) async fn replay_batches(&self, core: &Arc<ReplicationCore>) {
        loop {
            let due = self.batches.next_due(|| is_leaving(&core.views.peek())).await;
            for batches in due.chunks(BATCHES_IN_PARALLEL) {
                join_all(batches.iter().map(|batch| self.replay(core, batch))).await;
                core.runtime.yield_now().await;
            }
            self.batches.clear_if_empty().await;
        }
    }

    async fn replay(&self, core: &Arc<ReplicationCore>, LoggedBatch { id, writes }: &LoggedBatch) {
        if core.views.peek().layouts.is_empty() || core.ranges.is_everything_lost() {
            return;
        }

        let view = core.views.load();
        let log = &self.batches;
        let of_tables = writes.iter().filter(|write| view.table(write.at.table).is_some()).cloned();
        let (expired, writes): (Vec<_>, _) = of_tables.partition(|write| is_too_old(core, &view, write));
        let batch = LoggedBatch { id: *id, writes };

        if !batch.writes.is_empty() {
            // This may be the only copy, and this node too may fail after it has applied a part.
            let peers = BatchPeers::choose(core, &view, *id);
            let is_copied = peers.store(core, &batch, self.config.timeout).await;
            let sender = HintSender { core, view: &view, config: &self.config };
            let Some(missed) = sender.deliver_batch(&batch.writes).await else {
                if is_copied && is_leaving(&view) {
                    log.release(*id);
                }
                return;
            };

            for (host, index) in missed {
                self.add(host, batch.writes[index].clone());
            }
            count(&log.stats.replayed);
            core.runtime.event("batch_replayed", id.actor.host.short(), id.counter);
            peers.remove(core, *id).await;
        }

        if !expired.is_empty() {
            count(&log.stats.expired);
        }
        log.remove(*id);
    }
}

impl HintSender<'_> {
    /// Sends each write to its live replicas. If all have enough copies in every active ring layout, returns the
    /// replicas that missed one, with its index.
    async fn deliver_batch(self, writes: &[Hint]) -> Option<BTreeSet<(HostId, usize)>> {
        let view = self.view;
        let mut live: Vec<LiveOwners> = Vec::new();
        let mut missed = BTreeSet::new();
        for (index, Hint { at, .. }) in writes.iter().enumerate() {
            let hosts = view.replicas(view.table(at.table)?, at.token).hosts;
            missed.extend(hosts.iter().map(|host| (*host, index)));
            live.push(hosts.into_iter().filter(|host| view.is_alive(*host)).collect());
        }

        let (delivered, _) = self.deliver_to_all(writes, &live).await;
        missed.retain(|copy| !delivered.contains(copy));

        for (index, Hint { at, .. }) in writes.iter().enumerate() {
            for placed in &view.table(at.table)?.keyspace.placements {
                let alive = placed.replicas(at.token).iter().filter(|host| view.is_alive(**host));
                let stored = alive.clone().filter(|host| !missed.contains(&(**host, index)));
                if !has_enough_copies(stored.count(), alive.count()) {
                    return None;
                }
            }
        }
        Some(missed)
    }
}
