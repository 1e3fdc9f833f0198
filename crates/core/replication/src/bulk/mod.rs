//! Calls of background work: hints, batch replay, repair and streaming (`design/decisions/background-work.md`).
//!
//! The transport loses a message only together with its connection, so a late response is still on its way, and a second
//! copy of the request would only delay it. A [`call`] therefore waits for as long as its peer works, and the caller
//! sizes its messages by their [`Throughput`].

mod throughput;

pub use throughput::Throughput;

use crate::core::ReplicationCore;
use crate::view::peer::PeerNode;
use bytes::Bytes;
use dunlin_transport::{Lane, TransportError};
use dunlin_types::runtime::timeout;
use std::time::Duration;

/// Timeout of a call to a peer that seems to work, apart from a second for each KiB of the request.
const TIMEOUT: Duration = Duration::from_secs(3600);
/// Interval at which a waiting call checks its peer.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Number of failed checks in a row that end a call. A congested link can make a peer seem down for a moment.
const FAILED_CHECKS_MAX: u32 = 4;

/// Treatment of a peer whose disk has stalled.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OnStall {
    /// The call goes on, because no other node can do the work, and nothing else waits for it.
    Wait,
    /// The peer counts as down.
    GiveUp,
}

/// Calls a peer on the bulk lane. The duration does not count towards the peer's latency.
///
/// # Errors
///
/// Fails if the transport does, and with a timeout once the peer has been down for 20 s.
pub async fn call(
    core: &ReplicationCore,
    peer: &PeerNode,
    body: Bytes,
    on_stall: OnStall,
) -> Result<Bytes, TransportError> {
    let limit = TIMEOUT + Duration::from_secs(body.len() as u64 >> 10);
    let mut pending = core.transport.call(peer.address, Lane::Bulk, body, limit);

    let mut failed_checks = 0;
    while failed_checks < FAILED_CHECKS_MAX {
        if let Some(response) = timeout(&*core.runtime, CHECK_INTERVAL, &mut pending).await {
            return response;
        }
        let view = core.views.load();
        let works = view.is_alive(peer.host) && (on_stall == OnStall::Wait || !view.is_stalled(peer.host));
        failed_checks = if works { 0 } else { failed_checks + 1 };
    }
    Err(TransportError::Timeout)
}
