//! Calls to several replicas of another data centre through one of them, the *relay*, so that the request crosses the
//! link once (`design/decisions/relay.md`).
//!
//! Each replica still has a call of its own, which yields that replica's response. If the relay does not bring it,
//! the replica is called directly.

use super::liveness::check_responsiveness;
use bytes::Bytes;
use dunlin_peers::core::{ReplicationCore, count};
use dunlin_peers::message::relay::RelayRequest;
use dunlin_peers::message::{ReplicaRejection, ReplicaRequest, ReplicaResponse};
use dunlin_peers::view::View;
use dunlin_peers::view::hedge::HedgedOperation;
use dunlin_peers::view::peer::PeerNode;
use dunlin_transport::{Lane, PendingResponse, TransportError};
use dunlin_types::runtime::{BoxFuture, boxed};
use dunlin_types::{HostId, MonoTime};
use futures::FutureExt;
use futures::future::{Either, Shared, select, select_ok};
use smallvec::SmallVec;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Time for which a relay waits for the other replicas, after the first has acknowledged, while a client waits for it.
const AWAITED_WAIT: Duration = Duration::from_millis(20);
/// Maximum of that time for a write that no client waits for.
const BACKGROUND_WAIT_MAX: Duration = Duration::from_millis(500);

/// Encoded response of a replica, or the reason why there is none.
pub(crate) type EncodedResponse = Result<Bytes, TransportError>;

/// The responses that a relay has collected, its own first; or else its rejection or the transport's error.
type RelayResult = Result<Arc<[Option<Bytes>]>, EncodedResponse>;

/// Kind of a relayed request, which decides between a short delay and few bytes on the link.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum RelayKind {
    /// A write whose consistency level may need these replicas.
    Awaited,
    /// A write that is acknowledged without them.
    Background,
}

/// One request to a relay, which the calls to all its replicas share.
struct RelayedCall {
    core: Arc<ReplicationCore>,
    relay: Arc<PeerNode>,
    body: Bytes,
    kind: RelayKind,
    sent: MonoTime,
    deadline: MonoTime,
    has_failed: AtomicBool,
}

/// Sends an encoded, idempotent request to `hosts`, which must be one of the [far groups](View::far_groups) of its
/// replicas. Returns a call for each of them, in their order.
pub(crate) fn call_through_relay(
    core: &Arc<ReplicationCore>,
    view: &Arc<View>,
    hosts: &[HostId],
    (body, kind): (Bytes, RelayKind),
    deadline: MonoTime,
) -> SmallVec<PendingResponse, 3> {
    let peers = hosts.iter().map(|host| &view.peers[host]);
    let relay = Arc::clone(&view.peers[&choose_relay(core, view, hosts)]);
    let others: Vec<HostId> = hosts.iter().copied().filter(|host| *host != relay.host).collect();

    let sent = core.runtime.mono();
    let has_failed = AtomicBool::new(false);
    let call =
        Arc::new(RelayedCall { core: Arc::clone(core), relay, body, kind, sent, deadline, has_failed });
    let result = Arc::clone(&call).send(view, others.clone()).shared();
    let failover = Arc::clone(&call).failover().shared();

    let call_of = |peer: &Arc<PeerNode>| {
        let slot = others.iter().position(|other| *other == peer.host).map_or(0, |at| at + 1);
        PendingResponse::new(Arc::clone(&call).response_of(
            Arc::clone(peer),
            slot,
            result.clone(),
            failover.clone(),
        ))
    };
    peers.map(call_of).collect()
}

/// Returns the relay among `hosts`, which must be one of the [far groups](View::far_groups) of a request's replicas.
pub(crate) fn choose_relay(core: &Arc<ReplicationCore>, view: &Arc<View>, hosts: &[HostId]) -> HostId {
    let now = core.runtime.mono();
    // A coordinator keeps to one relay, so that its batches are large and compress well. Others choose another.
    let relay = hosts.iter().copied().min_by_key(|host| {
        let rank = host.short() ^ view.me.short();
        (check_responsiveness(core, view, *host, now), view.not_serving.contains_key(host), rank)
    });
    relay.expect("a far group has two replicas")
}

impl RelayedCall {
    /// Sends the request to the relay.
    fn send(self: Arc<Self>, view: &View, others: Vec<HostId>) -> BoxFuture<'static, RelayResult> {
        let timeout = self.deadline.since(self.sent);
        let wait = match self.kind {
            _ if self.core.runtime.buggify("relay_no_wait") => Duration::ZERO,
            RelayKind::Awaited => AWAITED_WAIT,
            RelayKind::Background => BACKGROUND_WAIT_MAX.min(timeout / 4),
        };
        let wait_ms = u32::try_from(wait.as_millis()).unwrap_or(u32::MAX);

        let replicas = 1 + others.len();
        let sent = self.core.runtime.wall();
        let request = RelayRequest { others, wait_ms, sent, request: self.body.clone() };
        let body = view.encode(ReplicaRequest::Relay(Box::new(request)));

        let response = self.core.transport.call(self.relay.address, Lane::Request, body, timeout);
        count(&self.core.stats.relayed_writes);
        self.core.runtime.event("write_relayed", self.relay.host.short(), replicas as u64);
        boxed(async move {
            let response = response.await;
            self.result_of(response, replicas)
        })
    }

    /// Decodes the relay's response, and updates its health.
    fn result_of(&self, response: EncodedResponse, replicas: usize) -> RelayResult {
        let now = self.core.runtime.mono();
        let failure = match response.as_ref().map(ReplicaResponse::decode) {
            Ok(Ok(ReplicaResponse::Relayed(responses))) if responses.len() == replicas => {
                self.relay.health.record_call(now, now.since(self.sent), true);
                // Other requests may have waited long for a slow replica behind the relay.
                if self.kind == RelayKind::Awaited {
                    self.relay.center.observe(HedgedOperation::Write, now.since(self.sent));
                }
                return Ok(responses.into());
            }
            // These are not the relay's fault.
            Err(error @ (TransportError::Overloaded | TransportError::TooLarge { .. })) => {
                return Err(Err(error.clone()));
            }
            Ok(Ok(ReplicaResponse::Rejected(_))) | Err(_) => response.clone(),
            Ok(_) => Err(TransportError::Broken),
        };
        self.record_failure();
        Err(failure)
    }

    /// Returns a future that completes when the other replicas should be called although the relay may still respond.
    fn failover(self: Arc<Self>) -> BoxFuture<'static, ()> {
        let hedge_delay =
            self.relay.center.hedge_delay(HedgedOperation::Write, self.core.node.config.speculative_after);
        let delay = match self.kind {
            _ if self.core.runtime.buggify("relay_early_failover") => Duration::from_millis(2),
            RelayKind::Awaited => hedge_delay.saturating_add(AWAITED_WAIT),
            RelayKind::Background => Duration::MAX,
        };

        let timer = self.core.runtime.sleep(delay.min(self.deadline.since(self.sent) / 2));
        boxed(async move {
            timer.await;
            // If the relay still responds, the link is slow, and more copies would make it slower.
            if self.kind != RelayKind::Awaited && self.relay.health.has_responded_since(self.sent) {
                std::future::pending::<()>().await;
            }
            self.record_failure();
        })
    }

    /// Makes later requests prefer another relay.
    fn record_failure(&self) {
        if !self.has_failed.swap(true, Ordering::Relaxed) {
            self.relay.slow.record(self.core.runtime.mono());
            count(&self.core.stats.relay_failures);
            self.core.runtime.event("relay_failed", self.relay.host.short(), 0);
        }
    }

    /// Returns the response of one replica, which has position `slot` in the relay's result.
    async fn response_of(
        self: Arc<Self>,
        peer: Arc<PeerNode>,
        slot: usize,
        result: Shared<BoxFuture<'static, RelayResult>>,
        failover: Shared<BoxFuture<'static, ()>>,
    ) -> EncodedResponse {
        use TransportError::{Broken, Overloaded, Timeout, TooLarge, Unreachable};

        // The relay itself has no other route. For the others, a direct call races with a relay that is late.
        let result = match slot {
            0 => result.await,
            _ => match select(result, failover).await {
                Either::Left((result, _)) => result,
                Either::Right(((), result)) => {
                    let relayed = result.map(move |result| match result {
                        Ok(responses) => responses[slot].clone().ok_or(Broken),
                        Err(failure) => failure.and(Err(Broken)),
                    });
                    let first = select_ok([boxed(relayed), self.call_directly(peer)]).await;
                    return after_duplicate(first.map(|(response, _)| response));
                }
            },
        };

        match result {
            Ok(responses) => match responses[slot].clone() {
                Some(response) => Ok(response),
                None => after_duplicate(self.call_directly(peer).await),
            },
            Err(Err(TooLarge { .. })) => self.call_directly(peer).await,
            Err(failure) if slot == 0 => failure,
            Err(Err(Timeout)) => Err(Timeout),
            // A link that is full must not get a copy for each replica.
            Err(Err(Overloaded)) if self.kind != RelayKind::Awaited => Err(Overloaded),
            // Nothing was relayed.
            Err(Ok(_) | Err(Overloaded | Unreachable(_))) => self.call_directly(peer).await,
            Err(Err(_)) => after_duplicate(self.call_directly(peer).await),
        }
    }

    fn call_directly(&self, peer: Arc<PeerNode>) -> BoxFuture<'static, EncodedResponse> {
        let core = Arc::clone(&self.core);
        let body = self.body.clone();
        let timeout = core.remaining(self.deadline);
        boxed(async move {
            // The purge margin relies on no request being sent after its deadline.
            if timeout.is_zero() {
                return Err(TransportError::Timeout);
            }
            let response = core.transport.call(peer.address, Lane::Request, body, timeout).await;
            response.inspect(|_| peer.health.record_response(core.runtime.mono()))
        })
    }
}

/// Invariant L11: turns a result that says that a write was not applied into an unknown outcome, because the replica
/// may have got a second copy.
fn after_duplicate(response: EncodedResponse) -> EncodedResponse {
    use ReplicaRejection::{BelowFloor, Overloaded, RowTooLarge};
    let is_declined = matches!(
        response.as_ref().map(ReplicaResponse::decode),
        Ok(Ok(ReplicaResponse::Rejected(Overloaded { .. } | RowTooLarge | BelowFloor(_))))
            | Err(TransportError::Overloaded)
    );
    if is_declined { Err(TransportError::Broken) } else { response }
}
