//! The relay's side of a write from another data centre (`docs/internals/decisions/relay.md`).

use super::Replica;
use crate::core::ReplicationCore;
use crate::message::hints::HintsPurpose;
use crate::message::relay::RelayRequest;
use crate::message::{Envelope, ReplicaRejection, ReplicaRequest, ReplicaResponse};
use crate::quorum::mask::REPLICAS_MAX;
use bytes::Bytes;
use dunlin_transport::Lane;
use dunlin_types::{HostId, Micros, MonoTime, runtime};
use futures::future::{Either, join_all, maybe_done, select};
use std::pin::pin;
use std::time::Duration;

/// Maximum size of a response that is relayed. The sender gets a larger one by calling its replica.
const RESPONSE_BYTES_MAX: usize = 4 << 20;

impl Replica {
    /// Executes a relayed request with `execute`, and passes it on to the other replicas. Invariant L11: the request
    /// and the responses are not changed.
    ///
    /// # Errors
    ///
    /// Fails if the request is malformed or may not be relayed. Nothing is then executed or sent.
    pub async fn relay<F: Future<Output = ReplicaResponse> + Send>(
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
        let own = {
            let mut calls =
                pin!(maybe_done(pass_on(core, &others, (lane, body), sent, deadline, &mut responses[1..])));
            let executing = pin!(execute(envelope));
            // The other replicas do not check the sender for a rollback (invariant R1), and hints can be old. They get
            // only those that this replica has accepted, which repair would bring them anyway.
            let own = match lane {
                Lane::Bulk => executing.await,
                _ => match select(calls.as_mut(), executing).await {
                    Either::Left(((), executing)) => executing.await,
                    Either::Right((own, _)) => own,
                },
            };
            if lane != Lane::Bulk || matches!(&own, ReplicaResponse::Hints(hints) if hints.has_accepted_all())
            {
                runtime::timeout(&*core.runtime, Duration::from_millis(wait_ms.into()), calls).await;
            }
            own
        };

        responses[0] = Some(own.encode());
        let bounded = |response: Option<Bytes>| response.filter(|bytes| bytes.len() <= RESPONSE_BYTES_MAX);
        Ok(ReplicaResponse::Relayed(responses.into_iter().map(bounded).collect()))
    }
}

/// Calls those of `others` that are up, and stores each response as it arrives. Calls none if the request is late.
async fn pass_on(
    core: &ReplicationCore,
    others: &[HostId],
    (lane, body): (Lane, Bytes),
    sent: Micros,
    deadline: MonoTime,
    responses: &mut [Option<Bytes>],
) {
    // Invariant L11: the purge margin of the others has run while this node was paused. The deadline does not show that
    // pause, because it counts from when the request was read.
    let (now, age_max) = (core.runtime.wall(), core.time.bounds.send_delay);
    if sent < now.before(age_max) || sent > now.after(age_max) {
        return;
    }

    let view = core.views.load();
    let timeout = core.remaining(deadline);
    let mut calls = Vec::new();
    for (host, response) in others.iter().zip(responses) {
        if let Some(peer) = view.peers.get(host)
            && *host != view.me
            && view.is_alive(*host)
            && !timeout.is_zero()
        {
            let call = core.transport.call(peer.address, lane, body.clone(), timeout);
            calls.push(async move { *response = call.await.ok() });
        }
    }
    join_all(calls).await;
}
