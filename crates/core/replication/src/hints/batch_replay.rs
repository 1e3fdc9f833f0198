//! Replay of logged batches. Their records are delivered as hints, so the same rules keep them from restoring
//! purged data and from being acknowledged under an outdated ring layout.

use super::intake::is_too_old;
use super::routing::owners_by_layout;
use super::sender::{Deliveries, HintSender, Owners, is_leaving};
use super::{HintOrigin, HintStore, QueueTarget};
use crate::batch_log::copies::{BatchPeers, has_enough_copies};
use dunlin_peers::core::{ReplicationCore, count};
use dunlin_peers::mask::Mask;
use dunlin_peers::message::hints::{Hint, HintOutcome, LoggedBatch};
use dunlin_peers::view::View;
use dunlin_types::HostId;
use futures::StreamExt;
use futures::future::join;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Number of batches that are replayed at a time.
const BATCHES_IN_PARALLEL: usize = 32;

/// Returns whether a write needs the batch log no more once the replicas for which `has_write` holds have it.
fn are_enough(view: &View, write: &Hint, has_write: &dyn Fn(HostId) -> bool) -> bool {
    owners_by_layout(view, write).all(|owners| {
        let alive = owners.iter().filter(|host| view.is_alive(**host));
        has_enough_copies(alive.clone().filter(|host| has_write(**host)).count(), alive.count())
    })
}

/// Returns the queues for the `missed` ones among `owners`. All owners in another data centre share one.
fn queues_of(view: &View, owners: &[HostId], mut missed: Mask) -> Vec<QueueTarget> {
    let mut queues = Vec::new();
    for group in view.far_groups(owners, Mask::ALL) {
        if group.is_subset(missed) {
            // Writes with the same owners take the same queue, and so one fsync and one message.
            let lowest = group.indexes().map(|index| owners[index]).min();
            queues.extend(lowest.and_then(|host| QueueTarget::shared_by(view, host)));
            missed &= !group;
        }
    }
    queues.extend(missed.indexes().map(|index| QueueTarget::Node(owners[index])));
    queues
}

impl HintStore {
    /// Replays the logged batches as they become due. Never returns.
    pub(super) async fn replay_batches(self: &Arc<Self>, core: &Arc<ReplicationCore>) {
        loop {
            let due = self.batches.next_due(|| is_leaving(&core.views.peek())).await;
            let replay = |batch: Arc<LoggedBatch>| async move {
                core.runtime.yield_now().await;
                if self.batches.needs_replay(batch.id) {
                    self.replay(core, &batch).await;
                }
            };
            futures::stream::iter(due).for_each_concurrent(BATCHES_IN_PARALLEL, replay).await;
            self.batches.clear_if_empty().await;
        }
    }

    async fn replay(self: &Arc<Self>, core: &Arc<ReplicationCore>, LoggedBatch { id, writes }: &LoggedBatch) {
        if core.views.peek().layouts.is_empty() || core.node.ranges.is_everything_lost() {
            return;
        }

        let view = core.views.load();
        let log = &self.batches;
        let of_tables = writes.iter().filter(|write| view.table(write.at.table).is_some()).cloned();
        let (expired, writes): (Vec<_>, _) = of_tables.partition(|write| is_too_old(core, &view, write));
        let batch = LoggedBatch { id: *id, writes };

        if !batch.writes.is_empty() {
            let peers = BatchPeers::choose(core, &view, *id);
            let sender = HintSender { core, view: &view, config: &self.config };
            let attempt = async {
                // This may be the only copy, and this node too may fail after it has applied a part.
                let mut copies = peers.copy(core, &batch);
                let is_copied = copies.by_ref().any(std::future::ready).await;
                // A copy that arrived after its removal would be replayed, and copied, again.
                let (is_delivered, _) = join(self.deliver_batch(sender, &batch.writes), copies.count()).await;
                (is_copied, is_delivered)
            };
            let (is_copied, is_delivered) = peers.postpone_during(core, *id, attempt).await;
            if !is_delivered {
                if is_copied && is_leaving(&view) {
                    log.release(*id);
                }
                return;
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

    /// Sends each write to its replicas, and returns whether all have enough copies in every active ring layout. Slow
    /// and distant replicas get hints if the others suffice, so that the log does not wait for a thin link.
    async fn deliver_batch(self: &Arc<Self>, sender: HintSender<'_>, writes: &[Hint]) -> bool {
        let HintSender { core, view, .. } = sender;
        let now = core.runtime.mono();
        let can_wait = |_: &Hint, host| {
            view.far_center(host).is_some() || (host != view.me && core.is_slow(view, host, now))
        };
        let sent =
            sender.deliver_to_enough(writes, can_wait, |write, has_write| are_enough(view, write, has_write));
        let Some(sent) = sent.await else { return false };

        let without_hint = self.store_for_missed(sender, writes, &sent).await;
        sender.deliver_to_all(writes, &without_hint).await;
        true
    }

    /// Stores durable hints for the replicas to which a write was not `sent`. Returns for each write the live replicas
    /// for which that failed.
    async fn store_for_missed(
        self: &Arc<Self>,
        sender: HintSender<'_>,
        writes: &[Hint],
        sent: &Deliveries,
    ) -> Vec<Owners> {
        let view = sender.view;
        let mut by_queue: BTreeMap<QueueTarget, Vec<usize>> = BTreeMap::new();
        for (index, write) in writes.iter().enumerate() {
            let owners = sender.owners(write);
            let missed = (0..owners.len()).filter(|at| !sent.is_done(owners[*at], index));
            for queue in queues_of(view, &owners, missed.collect()) {
                by_queue.entry(queue).or_default().push(index);
            }
        }

        let mut without_hint = vec![Owners::new(); writes.len()];
        for (queue, positions) in by_queue {
            let hints = positions.iter().map(|index| writes[*index].clone()).collect();
            let outcomes = self.store_synced(queue, hints, HintOrigin::Write).await;
            for (index, outcome) in positions.into_iter().zip(outcomes) {
                if outcome != HintOutcome::Accepted {
                    let owners = sender.owners(&writes[index]).into_iter();
                    without_hint[index]
                        .extend(owners.filter(|host| queue.includes(view, *host) && view.is_alive(*host)));
                }
            }
        }
        without_hint
    }
}
