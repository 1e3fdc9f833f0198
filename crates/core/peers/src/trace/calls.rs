//! Tracing of internode calls, on both the calling and the serving side.

use super::{RequestTrace, SpanKind, current, within};
use crate::message::paxos::PaxosResponse;
use crate::message::{Envelope, ReplicaRejection, ReplicaRequest, ReplicaResponse};
use crate::view::current::Views;
use bytes::Bytes;
use dunlin_transport::{Lane, PendingResponse, Transport};
use dunlin_types::HostId;
use dunlin_types::runtime::SharedRuntime;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// Maximum size of a message that is wrapped for tracing. Wrapping copies the message, and must not push it
/// over the transport's size limit.
const WRAPPED_BYTES_MAX: usize = 32 << 20;

/// Transport wrapper that records a span for each call of a traced request.
#[derive(Clone)]
pub struct TracingTransport {
    /// The worker's transport.
    pub inner: Arc<dyn Transport>,
    pub(crate) views: Arc<Views>,
}

impl TracingTransport {
    /// Opens the span of a call, and wraps the message so that the peer reports its own spans.
    fn open(&self, trace: &RequestTrace, to: SocketAddr, body: &mut Bytes) -> Option<usize> {
        let view = self.views.load();
        // A dead node and its replacement may share an address; prefer the live one.
        let peers = view.peers.values().filter(|peer| peer.address == to);
        let host = peers.max_by_key(|peer| view.is_alive(peer.host))?.host;
        let envelope = Envelope::decode(body).ok()?;
        let span = trace.open(SpanKind::Client(host), envelope.request.properties().name)?;
        if body.len() <= WRAPPED_BYTES_MAX {
            *body = Envelope { request: ReplicaRequest::Traced(body.clone()), ..envelope }.encode();
        }
        Some(span)
    }

    /// Like [`Transport::call`].
    pub fn call(&self, to: SocketAddr, lane: Lane, mut body: Bytes, timeout: Duration) -> PendingResponse {
        let span = current().and_then(|trace| Some((self.open(&trace, to, &mut body)?, trace)));
        let call = self.inner.call(to, lane, body, timeout);
        let Some((span, trace)) = span else { return call };

        PendingResponse::new(async move {
            let response =
                call.await.inspect_err(|error| trace.close(span, Some(error.to_string()), Vec::new()))?;
            let (response, error, remote) = match ReplicaResponse::decode(&response) {
                Ok(ReplicaResponse::Traced(inner, spans)) => {
                    (inner, spans.first().and_then(|span| span.error.clone()), spans)
                }
                other => (response, other.ok().as_ref().and_then(error_of), Vec::new()),
            };
            trace.close(span, error, remote);
            Ok(response)
        })
    }
}

/// Serves a [`ReplicaRequest::Traced`]: runs `handle` on the inner request, and returns its response with the
/// recorded spans.
pub async fn serve<F: Future<Output = ReplicaResponse>>(
    runtime: &SharedRuntime,
    me: HostId,
    inner: Bytes,
    handle: impl FnOnce(Envelope) -> F,
) -> ReplicaResponse {
    let Ok(envelope) = Envelope::decode(&inner) else {
        return ReplicaResponse::Rejected(ReplicaRejection::Malformed);
    };
    let trace = RequestTrace::begin(runtime.clone(), me, envelope.request.properties().name, runtime.mono());
    let response = within(Some(&trace), std::pin::pin!(handle(envelope))).await;
    trace.end(error_of(&response));
    match response.encode() {
        encoded if encoded.len() <= WRAPPED_BYTES_MAX => ReplicaResponse::Traced(encoded, trace.spans()),
        _ => response,
    }
}

fn error_of(response: &ReplicaResponse) -> Option<String> {
    match response {
        ReplicaResponse::Rejected(rejection) => Some(rejection.to_string()),
        ReplicaResponse::Paxos(vote) if matches!(**vote, PaxosResponse::Preempted(_)) => {
            Some("preempted".to_owned())
        }
        ReplicaResponse::Coordinated(Err(error)) | ReplicaResponse::Proposed(Err(error)) => {
            Some(error.code.name().to_owned())
        }
        _ => None,
    }
}
