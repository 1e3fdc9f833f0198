//! Sloppy quorums: fallback replicas for replicas that are down when a write starts (keyspaces with
//! `sloppy_quorum = true`).
//!
//! The fallback for a down replica is the next live non-replica on the ring in the same data centre. It
//! stores an fsynced hint, counts towards the quorum in the replica's place, and delivers the hint when the
//! replica is back. Reads do not query fallback replicas, so W + R > RF no longer guarantees that a read sees
//! every write.

use super::write_call::ReplicaWriteResult;
use crate::coordinator::Coordinator;
use crate::core::decode_response;
use crate::hints::HintOrigin;
use crate::message::hints::{Hint, HintOutcome, HintsPurpose, HintsRequest};
use crate::message::{Envelope, ReplicaRequest, ReplicaResponse};
use crate::view::View;
use bytes::Bytes;
use dunlin_transport::{Lane, TransportError};
use dunlin_types::runtime::BoxFuture;
use dunlin_types::{HostId, ReplicaOutcome};
use std::sync::Arc;
use std::time::Duration;

/// Stores a hint for `target` on a fallback replica. Nothing is sent until the future is polled.
pub(crate) fn store_hint(
    coordinator: &Coordinator,
    view: &View,
    fallback: HostId,
    target: HostId,
    hint: Hint,
    timeout: Duration,
) -> BoxFuture<'static, ReplicaWriteResult> {
    let core = Arc::clone(&coordinator.core);
    if fallback == core.me() {
        let hints = Arc::clone(&coordinator.hints);
        return Box::pin(async move {
            let stored = hints.store_synced(target, vec![hint], HintOrigin::Write).await;
            let durable = stored.iter().all(|stored| *stored == crate::hints::HintDurability::Durable);
            ReplicaWriteResult::Fallback(if durable {
                ReplicaOutcome::Hinted
            } else {
                ReplicaOutcome::Failed
            })
        });
    }
    let request =
        ReplicaRequest::Hints(HintsRequest { purpose: HintsPurpose::Fallback(target), hints: vec![hint] });
    let body = Envelope { from: core.me(), fence: view.fence, request }.encode();
    let address = view.peers.get(&fallback).map(|peer| peer.address);
    Box::pin(async move {
        let Some(address) = address else { return ReplicaWriteResult::Fallback(ReplicaOutcome::Down) };
        ReplicaWriteResult::Fallback(outcome(
            core.transport.call(address, Lane::Request, body, timeout).await,
        ))
    })
}

fn outcome(response: Result<Bytes, TransportError>) -> ReplicaOutcome {
    match decode_response(response) {
        Ok(ReplicaResponse::Hints(response)) if response.outcomes == [HintOutcome::Accepted] => {
            ReplicaOutcome::Hinted
        }
        Ok(_) => ReplicaOutcome::Failed,
        Err(error) => error.outcome(),
    }
}
