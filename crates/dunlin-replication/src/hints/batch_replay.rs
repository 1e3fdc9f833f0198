//! Replay of logged batches. Their records are delivered as hints, so the same rules keep them from restoring
//! purged data and from being acknowledged under an outdated ring layout.

use super::HintStore;
use super::delivery::{HintSender, is_leaving};
use super::intake::is_too_old;
use crate::batch::peers::{BatchPeers, has_enough_copies};
use crate::core::{ReplicationCore, count};
use crate::message::hints::{HINTS_MAX, Hint, HintsPurpose, LoggedBatch};
use dunlin_types::HostId;
use futures::future::join_all;
use std::collections::{BTreeMap, BTreeSet};

/// Number of batches that are replayed at a time.
const BATCHES_IN_PARALLEL: usize = 32;

impl HintStore {
    /// Replays the logged batches as they become due. Never returns.
    pub(super) async fn replay_batches(&self, core: &ReplicationCore) {
        loop {
            let due = self.batches.next_due(|| is_leaving(&core.views.peek())).await;
            for batches in due.chunks(BATCHES_IN_PARALLEL) {
                join_all(batches.iter().map(|batch| self.replay(core, batch))).await;
                core.runtime.yield_now().await;
            }
            self.batches.clear_if_empty().await;
        }
    }

    async fn replay(&self, core: &ReplicationCore, LoggedBatch { id, writes }: &LoggedBatch) {
        let view = core.views.load();
        let log = &self.batches;
        if view.layouts.is_empty() {
            return;
        }
        let of_tables = writes.iter().filter(|write| view.table(write.at.table).is_some()).cloned();
        let (expired, writes): (Vec<_>, _) = of_tables.partition(|write| is_too_old(core, &view, write));
        let batch = LoggedBatch { id: *id, writes };
        if !batch.writes.is_empty() {
            // This may be the only copy, and this node too may fail after it has applied a part.
            let peers = BatchPeers::choose(&view, *id);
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
        let mut by_host: BTreeMap<HostId, Vec<usize>> = BTreeMap::new();
        for (index, Hint { at, .. }) in writes.iter().enumerate() {
            for host in view.replicas(view.table(at.table)?, at.token).hosts {
                by_host.entry(host).or_default().push(index);
            }
        }
        let send = |(host, indexes): (HostId, Vec<usize>)| async move {
            let mut missed: BTreeSet<_> = indexes.iter().map(|index| (host, *index)).collect();
            if !view.is_alive(host) {
                return missed;
            }
            for indexes in indexes.chunks(HINTS_MAX) {
                let hints = indexes.iter().map(|index| writes[*index].clone()).collect();
                let Some(response) = self.call(host, HintsPurpose::Deliver, hints).await else {
                    break;
                };
                for (index, outcome) in indexes.iter().zip(response.outcomes) {
                    if outcome.is_done() {
                        missed.remove(&(host, *index));
                    }
                }
            }
            missed
        };
        let missed: BTreeSet<_> =
            join_all(by_host.into_iter().map(send)).await.into_iter().flatten().collect();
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
