//! Accepting side of the transport: incoming connections and their streams.

use super::cert_rotation;
use super::dial::{Cause, ConnectionFailure, chain};
use super::endpoint::HANDSHAKE_TIMEOUT;
use super::frame::{self, ResponseStatus};
use super::lane::{InboundSession, serve_lane};
use super::log_limiter::PeerLogLimiter;
use super::peer::{close_malformed, read_dedicated};
use super::send::send_response;
use super::state::TransportShared;
use super::stats::TransportCounters;
use crate::batch::Lane;
use crate::tls::{PeerRole, peer_name};
use bytes::Bytes;
use futures::future::{Either, select};
use quinn::{Connection, RecvStream, SendStream};
use std::pin::pin;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout_at};

/// Maximum number of concurrent handshakes. One costs as much CPU as a thousand requests.
const HANDSHAKES_MAX: usize = 32;
/// Maximum number of open connections; further incoming ones are rejected.
const CONNECTIONS_MAX: usize = 4096;

/// Accepts incoming connections until the endpoint is closed.
pub(super) async fn accept_loop(shared: Arc<TransportShared>) {
    let handshakes = Arc::new(Semaphore::new(HANDSHAKES_MAX));
    let log_limiter = Arc::new(PeerLogLimiter::default());
    while let Some(incoming) = shared.endpoint.accept().await {
        let permit = handshakes.clone().try_acquire_owned().ok();
        let Some(permit) = permit.filter(|_| shared.endpoint.open_connections() < CONNECTIONS_MAX) else {
            TransportCounters::add(&shared.counters.rejected, 1);
            incoming.refuse();
            continue;
        };

        shared.runtime.spawn(accept_connection(shared.clone(), incoming, permit, log_limiter.clone()));
    }
}

/// Completes a peer's handshake, for which it holds `permit`, and serves the connection until it closes.
async fn accept_connection(
    shared: Arc<TransportShared>,
    incoming: quinn::Incoming,
    permit: OwnedSemaphorePermit,
    log_limiter: Arc<PeerLogLimiter>,
) {
    let from = incoming.remote_address();
    // Built per handshake, to use the current certificates and to record why this peer's was
    // rejected.
    let tls = shared.tls.lock().clone();
    let (config, verifier) = match tls.server_config() {
        Ok((crypto, verifier)) => {
            let mut config = shared.server_config.clone();
            config.crypto = Arc::new(crypto);
            (Arc::new(config), verifier)
        }
        Err(error) => return tracing::error!(%error, "this node's certificate cannot be used"),
    };

    let handshake = async { incoming.accept_with(config)?.await };
    let result = timeout_at(Instant::now() + HANDSHAKE_TIMEOUT, handshake).await;
    // The limit is on handshakes, so release the slot before serving the connection.
    drop(permit);

    match result {
        Ok(Ok(connection)) => {
            log_limiter.reset(from);
            if let Some(failure) = serve(shared.clone(), connection).await {
                TransportCounters::add(&shared.counters.rejected, 1);
                failure.log(from, &log_limiter);
            }
        }
        Ok(Err(error)) => {
            let failure = ConnectionFailure::from_handshake(&error, &verifier, &tls);
            if failure.cause == Cause::Other {
                let reason = failure.reason;
                return tracing::debug!(peer = %from, reason, "a peer did not complete its handshake");
            }
            TransportCounters::add(&shared.counters.rejected, 1);
            failure.log(from, &log_limiter);
        }
        Err(_) => tracing::debug!(peer = %from, "a peer's handshake timed out"),
    }
}

/// Serves a peer until its connection closes. Returns the reason if this node closed it.
async fn serve(shared: Arc<TransportShared>, connection: Connection) -> Option<ConnectionFailure> {
    // The handshake rejects certificates without a name, so this always succeeds.
    let peer_name = peer_name(&chain(&connection))?;
    TransportCounters::add(&shared.counters.accepted, 1);
    let peer_addr = connection.remote_address();
    let traffic = shared.traffic_of(&peer_name);
    let _tracked = traffic.track(&connection);
    let session =
        Arc::new(InboundSession { shared: shared.clone(), connection, peer_name, peer_addr, traffic });

    // The transport parameters limit the number of concurrent streams; their tasks exit when the connection
    // closes.
    let streams = async {
        while let Ok((send, receive)) = session.connection.accept_bi().await {
            shared.runtime.spawn(serve_stream(session.clone(), send, receive));
        }
    };
    let trusted = || shared.tls.lock().clone();
    tokio::select! {
        biased;
        () = streams => None,
        failure = cert_rotation::close_when_untrusted(&session.connection, PeerRole::Dialling, trusted) => Some(failure),
    }
}

async fn serve_stream(session: Arc<InboundSession>, send: SendStream, mut receive: RecvStream) {
    let mut kind = [0];
    if receive.read_exact(&mut kind).await.is_err() {
        return;
    }
    match frame::parse_stream_kind(kind[0]) {
        Ok((lane, false)) => serve_lane(session, lane, send, receive).await,
        Ok((lane, true)) => serve_large(session, lane, send, receive).await,
        Err(error) => close_malformed(&session.connection, &error),
    }
}

/// Serves the single call on a dedicated stream and responds on the same stream.
async fn serve_large(session: Arc<InboundSession>, lane: Lane, send: SendStream, mut receive: RecvStream) {
    let Some(content) = read_dedicated(&mut receive).await else { return };
    match frame::only_frame(content).and_then(frame::parse_request) {
        Ok(request) => {
            let id = request.id;
            let response = session.shared.handler.get().map(|handler| {
                TransportCounters::add(&session.shared.counters.handled, 1);
                Arc::clone(handler).handle(session.caller(lane).incoming(request))
            });
            let traffic = session.traffic.clone();
            // A slow handler must not keep the connection open.
            drop(session);

            let (status, body) = match response {
                None => (ResponseStatus::Rejected, Bytes::new()),
                Some(response) => match select(response, pin!(send.stopped())).await {
                    Either::Left((body, _)) => (ResponseStatus::Handled, body),
                    Either::Right((_, response)) => {
                        // The caller stopped waiting. Run the call to completion without the connection.
                        drop(send);
                        response.await;
                        return;
                    }
                },
            };
            let _ = send_response(send, &traffic, lane, id, status, body).await;
        }
        Err(error) => close_malformed(&session.connection, &error),
    }
}
