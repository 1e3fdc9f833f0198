//! The relay's side of a write from another data centre (`design/decisions/relay.md`).

use super::Replica;
use crate::bulk::{self, OnStall};
use crate::core::ReplicationCore;
use crate::message::hints::HintsPurpose;
use crate::message::relay::RelayRequest;
use crate::message::{Envelope, ReplicaRejection, ReplicaRequest, ReplicaResponse};
use crate::quorum::calls::ReplicaCalls;
use crate::quorum::mask::REPLICAS_MAX;
use bytes::Bytes;
use dunlin_transport::Lane;
use dunlin_types::runtime::{BoxFuture, boxed};
use dunlin_types::{HostId, Micros, MonoTime, runtime};
use futures::FutureExt;
use std::sync::Arc;
use std::time::Duration;

/// Maximum size of a response that is relayed. The sender gets a larger one by calling its replica.
const RESPONSE_BYTES_MAX: usize = 4 << 20;

/// A call that yields its position among the responses, and the encoded response if there is one.
type PassedCall<'a> = BoxFuture<'a, (usize, Option<Bytes>)>;

impl Replica {
    /// Executes a relayed request with `execute`, and passes it on to the other replicas. Invariant L11: the request
    /// and the responses are not changed.
    ///
    /// # Errors
    ///
    /// Fails if the request is malformed or may not be relayed. Nothing is then executed or sent.
    pub async fn relay<F: Future<Output = ReplicaResponse> + Send + 'static>(
        &self,
        request: RelayRequest,
        timeout: Duration,
        execute: impl FnOnce(Envelope) -> F + Send,
    ) -> Result<ReplicaResponse, ReplicaRejection> {
        let RelayRequest { others, wait_ms, sent, request: body } = request;
        let envelope = Envelope::decode(&body).map_err(|_| ReplicaRejection::Malformed)?;
        let lane = match &envelope.request {
            _ if others.len() > REPLICAS_MAX => return Err(ReplicaRejection::Malformed),
            ReplicaRequest::Merge(_) | ReplicaRequest::Paxos(_) => Lane::Request,
            ReplicaRequest::Hints(hints) if hints.purpose == HintsPurpose::Deliver => Lane::Bulk,
            _ => return Err(ReplicaRejection::Malformed),
        };

        let core = &*self.core;
        let deadline = core.runtime.mono().after(timeout);
        let mut responses: Vec<Option<Bytes>> = vec![None; 1 + others.len()];
        let mut own = boxed(execute(envelope));
        let mut calls = ReplicaCalls::default();
        if lane == Lane::Bulk {
            // The other replicas do not check the sender for a rollback (invariant R1), and hints can be old. They get
            // only those that this replica has accepted, which repair would bring them anyway.
            let own = own.as_mut().await;
            if matches!(&own, ReplicaResponse::Hints(hints) if hints.has_accepted_all()) {
                pass_on_hints(core, &others, &body, &mut calls);
            }
            responses[0] = Some(own.encode());
        } else {
            // This replica may be the slow one, so it is awaited no longer than the others.
            pass_on(core, &others, body, sent, deadline, &mut calls);
            calls.push(boxed(own.as_mut().map(|own| (0, Some(own.encode())))));
            while let Some((position, response)) = calls.next().await {
                responses[position] = response;
                if position == 0 || responses[position].as_ref().is_some_and(is_acknowledgement) {
                    break;
                }
            }
        }

        let remaining = async {
            while let Some((position, response)) = calls.next().await {
                responses[position] = response;
            }
        };
        runtime::timeout(&*core.runtime, Duration::from_millis(wait_ms.into()), remaining).await;

        // A merge that was cancelled would stay applied, but without its request id.
        drop(calls);
        if responses[0].is_none() {
            let core = Arc::clone(&self.core);
            let finish = async move { runtime::timeout(&*core.runtime, core.remaining(deadline), own).await };
            drop(runtime::spawn_detached(&*self.core.runtime, "relay", finish));
        }

        let bounded = |response: Option<Bytes>| response.filter(|bytes| bytes.len() <= RESPONSE_BYTES_MAX);
        Ok(ReplicaResponse::Relayed(responses.into_iter().map(bounded).collect()))
    }
}

fn is_acknowledgement(response: &Bytes) -> bool {
    !matches!(ReplicaResponse::decode(response), Ok(ReplicaResponse::Rejected(_)) | Err(_))
}

/// Adds a call to each of `others` that is up. Hints may be late, because each replica checks their age (invariant R14).
fn pass_on_hints<'a>(
    core: &'a ReplicationCore,
    others: &[HostId],
    body: &Bytes,
    calls: &mut ReplicaCalls<PassedCall<'a>>,
) {
    let view = core.views.load();
    for (host, position) in others.iter().zip(1..) {
        let peer = view.peers.get(host).filter(|_| *host != view.me && view.is_alive(*host));
        let Some(peer) = peer.cloned() else { continue };
        let body = body.clone();
        calls.push(boxed(
            async move { (position, bulk::call(core, &peer, body, OnStall::GiveUp).await.ok()) },
        ));
    }
}

/// Adds a call to each of `others` that is up. Adds none if the request is late.
fn pass_on(
    core: &ReplicationCore,
    others: &[HostId],
    body: Bytes,
    sent: Micros,
    deadline: MonoTime,
    calls: &mut ReplicaCalls<PassedCall<'_>>,
) {
    // Invariant L11: the purge margin of the others has run while this node was paused. The deadline does not show that
    // pause, because it counts from when the request was read.
    let (now, age_max) = (core.runtime.wall(), core.time.bounds.send_delay);
    if sent < now.before(age_max) || sent > now.after(age_max) {
        return;
    }

    let view = core.views.load();
    let timeout = core.remaining(deadline);
    for (host, position) in others.iter().zip(1..) {
        if let Some(peer) = view.peers.get(host)
            && *host != view.me
            && view.is_alive(*host)
            && !timeout.is_zero()
        {
            let call = core.transport.call(peer.address, Lane::Request, body.clone(), timeout);
            calls.push(boxed(call.map(move |response| (position, response.ok()))));
        }
    }
}
