//! Streaming of the token ranges that this node gains in a topology change.

use crate::layout::store;
use crate::membership::shared::MembershipCore;
use crate::membership::state::MembershipState;
use crate::schema::distributor::SchemaDistributor;
use crate::schema::keyspaces_with_tables;
use crate::schema::proposer::SchemaProposer;
use dunlin_gossip::key;
use dunlin_repair::Repairer;
use dunlin_repair::streaming::transfer::{TransferError, TransferProgress, sync_layout};
use dunlin_replication::bulk::Throughput;
use dunlin_replication::message::ReplicaRequest;
use dunlin_ring::{Layout, LayoutDigest, LayoutStamp};
use dunlin_transport::Lane;
use dunlin_types::MonoTime;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// Delay before restarting a failed range transfer.
const RETRY: Duration = Duration::from_millis(500);
/// Time for which a node that has finished streaming waits for the others to show that they are up.
const PING_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval at which streaming progress is announced through gossip.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// A node's streaming progress for the current topology change, as announced through gossip
/// ([`key::COPYING`]).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct StreamProgress {
    /// Total number of ranges to stream, counted once per table.
    pub ranges: u64,
    /// Number of ranges received from at least one owner.
    pub copied: u64,
    /// Number of ranges received from enough previous owners that no acknowledged write can be missing.
    pub done: u64,
    /// Number of bytes received.
    pub bytes: u64,
    /// Estimated number of bytes still to receive; zero if there is no estimate yet.
    pub left: u64,
    /// Recent rate in bytes per second, or the average rate once streaming has finished.
    pub rate: u64,
}

impl StreamProgress {
    fn new(progress: &TransferProgress, throughput: &Throughput) -> StreamProgress {
        let TransferProgress { ranges, ranges_copied: copied, ranges_done: done, bytes_left: left, .. } =
            *progress;
        StreamProgress { ranges, copied, done, bytes: progress.outcome.bytes, left, rate: throughput.rate() }
    }

    /// Returns whether `progress` is to be announced, `age` after this one. The number of ranges is announced at once,
    /// because nothing more is reported while the sources compare their first ranges.
    fn is_outdated(self, progress: &TransferProgress, age: Duration) -> bool {
        age >= PROGRESS_INTERVAL || (self.ranges == 0 && progress.ranges > 0)
    }

    /// Returns the progress that follows this one after `took`, and adds the difference to `throughput`.
    fn next(
        self,
        progress: &TransferProgress,
        took: Duration,
        throughput: &mut Throughput,
    ) -> StreamProgress {
        throughput.record(progress.outcome.bytes.saturating_sub(self.bytes), took);
        StreamProgress::new(progress, throughput)
    }
}

impl fmt::Display for StreamProgress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let StreamProgress { ranges, copied, done, bytes, left, rate } = self;
        write!(f, "{ranges} {copied} {done} {bytes} {left} {rate}")
    }
}

impl FromStr for StreamProgress {
    type Err = ();

    fn from_str(text: &str) -> Result<StreamProgress, ()> {
        let numbers: Vec<u64> = text.split(' ').map_while(|number| number.parse().ok()).collect();
        let [ranges, copied, done, bytes, left, rate] = numbers[..] else { return Err(()) };
        Ok(StreamProgress { ranges, copied, done, bytes, left, rate })
    }
}

/// Streams the token ranges that this node gains in a topology change, then records that it has finished so
/// that the change can complete.
pub struct RangeStreamer {
    core: Arc<MembershipCore>,
    proposer: Arc<SchemaProposer>,
    distributor: Arc<SchemaDistributor>,
    /// Performs the range transfers. Set after construction, because the repairer itself depends on the
    /// membership service.
    pub(crate) repairer: OnceLock<Arc<Repairer>>,
    progress: Mutex<Option<(MonoTime, TransferProgress)>>,
}

impl RangeStreamer {
    pub(crate) fn new(
        core: &Arc<MembershipCore>,
        proposer: &Arc<SchemaProposer>,
        distributor: &Arc<SchemaDistributor>,
    ) -> Arc<RangeStreamer> {
        Arc::new(RangeStreamer {
            core: core.clone(),
            proposer: proposer.clone(),
            distributor: distributor.clone(),
            repairer: OnceLock::default(),
            progress: Mutex::default(),
        })
    }

    /// Returns the time at which streaming to this node started, and its progress; `None` if it is not streaming.
    pub fn sync_progress(&self) -> Option<(MonoTime, TransferProgress)> {
        self.progress.lock().clone()
    }

    async fn sync(self: Arc<Self>, layout: Arc<Layout>) {
        let version = layout.version;
        tracing::info!(version, "streaming data for the new ring layout");

        // Wait for a running schema proposal: a change agreed under the old layouts alone must be applied
        // before they are retired.
        self.proposer.wait_for_proposal().await;
        self.exchange_schemas(&layout).await;

        if !self.stream(&layout).await {
            return;
        }

        // Invariant R16: purging waits only for the counted hints of members. A leaving node accepts no new ones.
        let has_counted_hints = || self.repairer.get().is_some_and(|repairer| repairer.hints().counted() > 0);
        while !layout.contains(self.core.me()) && has_counted_hints() {
            self.core.runtime.sleep(RETRY).await;
        }

        // The proposer may not have known about a keyspace. Once it does, it replaces the layout, which
        // cancels this task.
        while self.loses_data(&layout) {
            self.core.runtime.sleep(RETRY).await;
        }
        if self.core.runtime.buggify("synced_late") {
            self.core.runtime.sleep(Duration::from_millis(700)).await;
        }
        while self.lacks_quorum().await {
            self.core.runtime.sleep(RETRY).await;
        }

        self.core.runtime.event("layout_synced", version, self.core.me().short());
        self.mark_synced(&layout.digest()).await;
    }

    /// Streams the data for `layout`, and retries until that succeeds. Returns `false` if the node has not started.
    async fn stream(&self, layout: &Layout) -> bool {
        let version = layout.version;
        let lost: BTreeSet<_> = layout.removed.iter().copied().collect();
        loop {
            let Some(repairer) = self.repairer.get() else { return false };
            let started = self.core.runtime.mono();
            let last_announced = Mutex::new((started, StreamProgress::default(), Throughput::default()));
            let progress = |p: &TransferProgress| {
                *self.progress.lock() = Some((started, p.clone()));
                let now = self.core.runtime.mono();
                let (at, last, mut throughput) = *last_announced.lock();
                if last.is_outdated(p, now.since(at)) {
                    let next = last.next(p, now.since(at), &mut throughput);
                    *last_announced.lock() = (now, next, throughput);
                    self.announce_progress(next);
                }
            };

            match sync_layout(repairer, LayoutStamp::of(layout), &lost, &progress).await {
                Ok(done) => {
                    let took = self.core.runtime.mono().since(started);
                    let whole = StreamProgress::default().next(&done, took, &mut Throughput::default());
                    self.announce_progress(whole);
                    // Invariants P7 and R14: the floors and horizons that came with the data must be durable.
                    repairer.core().ranges.saved().await;
                    tracing::info!(
                        version,
                        ranges = done.ranges,
                        bytes = done.outcome.bytes,
                        "finished streaming data for the new ring layout"
                    );
                    return true;
                }
                // The next layout starts its own task.
                Err(TransferError::Superseded(_)) => {}
                Err(error) => tracing::warn!(version, %error, "streaming failed; retrying"),
            }
            self.core.runtime.sleep(RETRY).await;
        }
    }

    /// Invariant L1: learns of every table that was written to before the members acknowledged `layout`, which would
    /// otherwise not be streamed. Gossip cannot tell: it lags, and after a restart it shows no member as up.
    async fn exchange_schemas(&self, layout: &Layout) {
        let members: Vec<_> =
            self.core.state.lock().chain.iter().flat_map(|chain| chain.required(layout)).collect();
        let exchange = |host| async move {
            let is_excused = || self.core.views.peek().excused.contains(&host);
            while host != self.core.me()
                && !is_excused()
                && !self.distributor.exchange_schema_with(host).await
            {
                self.core.runtime.sleep(RETRY).await;
            }
        };
        futures::future::join_all(members.into_iter().map(exchange)).await;
    }

    async fn mark_synced(&self, digest: &LayoutDigest) {
        // If the chain cannot be saved, the draft and its sync mark are discarded, so repeat until the mark
        // is durable.
        loop {
            self.core.update_state(|state| {
                let me = state.me();
                if let Some(chain) = state.draft() {
                    chain.set_synced(me, digest);
                }
            });
            store::wait_until_saved(&self.core).await;
            if self.core.state.lock().layout_to_sync().is_none_or(|layout| layout.digest() != *digest) {
                return;
            }
            self.core.runtime.sleep(RETRY).await;
        }
    }

    /// Announces streaming progress through gossip. The value stays until the topology change completes, so
    /// that every node can compute the overall progress.
    fn announce_progress(&self, progress: StreamProgress) {
        self.core.update_state(|state| state.gossip.set(key::COPYING, progress.to_string()));
    }

    /// Invariant L10: returns whether the nodes that respond now lack a quorum in the proposed ring layout. Once the last
    /// node has synced, it cannot be withdrawn, and the failure detector may not have noticed yet.
    ///
    /// Unlike in the choice of a replica for a request, a rejection counts as a response. A new owner rejects pings
    /// until it has joined. And a layout is withdrawn only for a node that gossip shows as down, so a wait for one that
    /// is up but does not serve could last indefinitely.
    async fn lacks_quorum(&self) -> bool {
        let Some(repairer) = self.repairer.get() else { return false };
        let core = repairer.core();
        let view = self.core.views.load();
        let mut calls = Vec::new();
        for peer in view.peers.values() {
            if peer.host != view.me && view.is_alive(peer.host) {
                let call = core.call(peer, Lane::Request, view.encode(ReplicaRequest::Ping), PING_TIMEOUT);
                calls.push(async move { call.await.is_ok().then_some(peer.host) });
            }
        }
        let responses = futures::future::join_all(calls).await;
        let live: BTreeSet<_> = responses.into_iter().flatten().chain([view.me]).collect();
        let state = self.core.state.lock();
        let keyspaces = keyspaces_with_tables(&state.schema);
        state.chain.as_ref().is_some_and(|chain| chain.lacks_quorum(&live, &keyspaces))
    }

    /// Returns whether the proposed ring layout would lose data without an operator having accepted the loss.
    fn loses_data(&self, candidate: &Layout) -> bool {
        let state = self.core.state.lock();
        let keyspaces = keyspaces_with_tables(&state.schema);
        state.chain.as_ref().is_some_and(|chain| !chain.unaccepted_loss(candidate, &keyspaces).is_empty())
    }

    /// Implements [`SyncControl::follow_chain`](crate::membership::shared::SyncControl::follow_chain).
    pub(crate) fn follow_chain(self: &Arc<Self>, state: &mut MembershipState) {
        let wanted = state.layout_to_sync().filter(|_| !state.stopping).cloned();
        if wanted.as_ref().map(|layout| layout.digest()) == state.syncing.as_ref().map(|(digest, _)| *digest)
        {
            return;
        }
        if let Some((_, task)) = state.syncing.take() {
            task.abort();
        }
        *self.progress.lock() = None;
        let Some(layout) = wanted else { return };
        let nothing_yet = TransferProgress { version: layout.version, ..TransferProgress::default() };
        *self.progress.lock() = Some((self.core.runtime.mono(), nothing_yet));
        let digest = layout.digest();
        let task = self.core.runtime.spawn("transfer", Box::pin(Arc::clone(self).sync(layout)));
        state.syncing = Some((digest, task));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_progress_is_announced_at_once_and_later_progress_at_intervals() {
        let (none, progress) =
            (StreamProgress::default(), TransferProgress { ranges: 8, ..TransferProgress::default() });
        assert!(!none.is_outdated(&TransferProgress::default(), Duration::ZERO));
        assert!(none.is_outdated(&progress, Duration::ZERO));
        let first = none.next(&progress, Duration::ZERO, &mut Throughput::default());
        assert!(!first.is_outdated(&progress, PROGRESS_INTERVAL / 2));
        assert!(first.is_outdated(&progress, PROGRESS_INTERVAL));
    }
}
