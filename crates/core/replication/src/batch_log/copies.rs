//! The copies of a logged batch on other nodes.

use crate::quorum::errors::outcome_of;
use dunlin_peers::bulk::{self, OnStall};
use dunlin_peers::core::{CallError, ReplicationCore, decode_response};
use dunlin_peers::message::hints::{BatchId, BatchLogRequest, FoldScope, LoggedBatch};
use dunlin_peers::message::{ReplicaRejection, ReplicaRequest, ReplicaResponse};
use dunlin_peers::view::View;
use dunlin_peers::view::hedge::HedgedOperation;
use dunlin_peers::view::peer::PeerNode;
use dunlin_transport::Lane;
use dunlin_types::runtime::timeout;
use dunlin_types::{MonoTime, ReplicaOutcome};
use futures::FutureExt;
use futures::future::{Either, join, select};
use futures::stream::{FuturesUnordered, Stream, StreamExt, select_all};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

/// Number of other nodes to which a batch is sent. Any two of the three logs suffice, so no slow node delays it.
const PEERS: usize = 2;
/// Number of further nodes that are asked, one by one, if those do not store it in time.
const SPARES_MAX: usize = 4;
/// Timeout for removing a batch from another node. If that fails, the node replays the batch.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval at which a replay that takes long asks the other nodes to postpone theirs.
const POSTPONE_INTERVAL: Duration = Duration::from_secs(3);

/// Returns whether a record that `stored` of its `alive` live replicas have no longer needs the batch log,
/// because it survives the loss of a node.
pub(crate) fn has_enough_copies(stored: usize, alive: usize) -> bool {
    stored >= alive.clamp(1, 2)
}

/// The other nodes on which a batch is, or may be, logged.
pub(crate) struct BatchPeers(Vec<Arc<PeerNode>>);

impl BatchPeers {
    /// Chooses live members that are not leaving: preferably serving, near and responsive ones, on other racks.
    /// Ties go by the id, so that repeated attempts choose the same nodes.
    pub fn choose(core: &ReplicationCore, view: &View, id: BatchId) -> BatchPeers {
        BatchPeers(BatchPeers::candidates(core, view, id).into_iter().take(PEERS).cloned().collect())
    }

    #[expect(clippy::cast_possible_truncation, reason = "the result is an index")]
    fn candidates<'a>(core: &ReplicationCore, view: &'a View, id: BatchId) -> Vec<&'a Arc<PeerNode>> {
        let Some(layout) = view.newest_layout() else {
            return Vec::new();
        };
        let mut peers: Vec<_> =
            layout.members.iter().filter_map(|member| view.peers.get(&member.host)).collect();
        let first = id.counter.checked_rem(peers.len() as u64).unwrap_or(0);
        peers.rotate_left(first as usize);
        peers.retain(|peer| peer.host != view.me && view.is_alive(peer.host));

        let rack = view.peers.get(&view.me).map(|me| &me.rack);
        let now = core.runtime.mono();
        // The keys are cached because another worker may record a node as slow meanwhile.
        peers.sort_by_cached_key(|peer| {
            (
                view.not_serving.contains_key(&peer.host),
                core.responsiveness(view, peer.host, now).rank(peer.data_center != view.data_center),
                Some(&peer.rack) == rack,
            )
        });
        peers
    }

    /// Returns all other members, any of which may hold a batch. `None` if one is down.
    pub fn of_all_members(view: &View) -> Option<BatchPeers> {
        let others = view.newest_layout()?.members.iter().filter(|member| member.host != view.me);
        let peers = others
            .map(|member| view.peers.get(&member.host).filter(|peer| view.is_alive(peer.host)).cloned());
        peers.collect::<Option<_>>().map(BatchPeers)
    }

    /// Returns whether all nodes confirm that none of their batches prevents a fold.
    pub async fn allow_fold(&self, core: &ReplicationCore, scope: FoldScope, timeout: Duration) -> bool {
        self.call(core, BatchLogRequest::CheckFold(scope), timeout)
            .all(|result| std::future::ready(result.is_ok()))
            .await
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the outcomes among `failures` if they show that none of the nodes has the batch.
    pub fn refusals(&self, failures: &[CallError]) -> Option<Vec<ReplicaOutcome>> {
        let refusals = failures.iter().filter(|failure| matches!(failure, CallError::NotSent(_)));
        let refusals: Vec<_> = refusals.map(|failure| failure.outcome()).collect();
        (refusals.len() == self.0.len()).then_some(refusals)
    }

    /// Sends the batch, and waits until two logs have stored it durably, or this node's if there is no other node. `own` is
    /// the result of this node's log. A further node is added whenever the logs fail or are late. If there are too few by the
    /// deadline, returns the failures of the other nodes.
    pub async fn store(
        &mut self,
        core: &ReplicationCore,
        batch: &LoggedBatch,
        own: impl Future<Output = bool> + Send,
        deadline: MonoTime,
    ) -> Result<(), Vec<CallError>> {
        let view = core.views.load();
        let send = |to: &BatchPeers| {
            to.call(core, BatchLogRequest::Store(batch.clone()), core.remaining(deadline))
                .map(|result| result.map_err(Some))
                .left_stream()
        };
        let own = pin!(own.map(|is_stored| if is_stored { Ok(()) } else { Err(None) }));
        let mut failures = Vec::new();
        let mut logs = select_all([send(self), own.into_stream().right_stream()]);
        let mut missing = if self.is_empty() { 1 } else { 2 };
        let mut delay = core.hedge_delay(&view, view.me, HedgedOperation::Write);

        let started = core.runtime.mono();
        while missing > 0 {
            match timeout(&*core.runtime, delay, logs.next()).await {
                Some(Some(Ok(()))) => missing -= 1,
                Some(Some(Err(failure))) => failures.extend(failure),
                Some(None) | None => {
                    let has_time = !core.remaining(deadline).is_zero();
                    if has_time && let Some(spare) = self.add_spare(core, &view, batch.id) {
                        logs.push(send(&spare));
                    }
                    if logs.is_empty() {
                        return Err(failures);
                    }
                    // If all nodes are overloaded, further copies only add to the load.
                    delay = delay.saturating_mul(2);
                }
            }
        }

        if let Some(me) = view.peers.get(&view.me) {
            me.center.observe(HedgedOperation::Write, core.runtime.mono().since(started));
        }
        Ok(())
    }

    /// Adds and returns the best node that has not been asked, if there is one and the limit allows it.
    fn add_spare(&mut self, core: &ReplicationCore, view: &View, id: BatchId) -> Option<BatchPeers> {
        if self.0.len() >= PEERS + SPARES_MAX {
            return None;
        }
        let mut candidates = BatchPeers::candidates(core, view, id).into_iter();
        let spare = candidates.find(|peer| self.0.iter().all(|asked| asked.host != peer.host))?;
        self.0.push(Arc::clone(spare));
        Some(BatchPeers(vec![Arc::clone(spare)]))
    }

    /// Sends the batch as background work, except to stalled nodes. Yields for each call whether it was stored durably.
    pub fn copy(
        &self,
        core: &ReplicationCore,
        batch: &LoggedBatch,
    ) -> impl Stream<Item = bool> + Send + Unpin {
        let view = core.views.peek();
        let body = view.encode(ReplicaRequest::BatchLog(BatchLogRequest::Store(batch.clone())));
        let calls = self
            .0
            .iter()
            .filter(|peer| !view.is_stalled(peer.host))
            .map(|peer| bulk::call(core, peer, body.clone(), OnStall::GiveUp));
        calls
            .collect::<FuturesUnordered<_>>()
            .map(|response| decode_response(response) == Ok(ReplicaResponse::BatchLogged))
    }

    /// Runs the `replay` of a batch, and meanwhile keeps the nodes from starting theirs, unless this node's disk has stalled.
    pub async fn postpone_during<T>(
        &self,
        core: &ReplicationCore,
        id: BatchId,
        replay: impl Future<Output = T>,
    ) -> T {
        let postpone = async {
            core.runtime.sleep(POSTPONE_INTERVAL).await;
            while !core.views.load().is_stalled(core.me()) {
                let calls = self.call(core, BatchLogRequest::Postpone(id), POSTPONE_INTERVAL);
                join(calls.count(), core.runtime.sleep(POSTPONE_INTERVAL)).await;
            }
        };
        match select(pin!(replay), pin!(postpone)).await {
            Either::Left((result, _)) => result,
            Either::Right(((), replay)) => replay.await,
        }
    }

    pub async fn remove(&self, core: &ReplicationCore, id: BatchId) {
        self.call(core, BatchLogRequest::Remove(id), REMOVE_TIMEOUT).count().await;
    }

    /// Calls all nodes. One that refuses a request before it has any effect counts as one to which nothing was sent.
    fn call(
        &self,
        core: &ReplicationCore,
        request: BatchLogRequest,
        timeout: Duration,
    ) -> impl Stream<Item = Result<(), CallError>> + Send + use<> {
        let body = core.views.peek().encode(ReplicaRequest::BatchLog(request));
        let calls =
            self.0.iter().map(|peer| core.transport.call(peer.address, Lane::Request, body.clone(), timeout));
        calls.collect::<FuturesUnordered<_>>().map(|response| match decode_response(response)? {
            ReplicaResponse::BatchLogged => Ok(()),
            ReplicaResponse::Rejected(
                why @ (ReplicaRejection::Overloaded { .. } | ReplicaRejection::DiskFull),
            ) => Err(CallError::NotSent(outcome_of(&why))),
            _ => Err(CallError::Unknown(ReplicaOutcome::Failed)),
        })
    }
}
