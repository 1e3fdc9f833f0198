//! State that the dialling side keeps for one peer: its connection, calls in flight and unsent frames.

use super::calls::{CallTable, PendingCall};
use super::endpoint::jittered;
use super::frame::FrameBatch;
use super::stats::PeerStats;
use crate::interface::{Lane, TransportError};
use bytes::Bytes;
use dunlin_types::Backoff;
use parking_lot::Mutex;
use quinn::Connection;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

/// Backoff between connection attempts. Jitter shortens each delay by up to half.
const BACKOFF: Backoff = Backoff { initial: Duration::from_millis(50), max: Duration::from_secs(2) };

pub(super) type CallOutcome = Result<Bytes, TransportError>;

/// Outgoing connection and call state for one peer address.
pub(super) struct OutboundPeer {
    pub(super) addr: SocketAddr,
    pub(super) state: Mutex<OutboundState>,
    /// Notifiers that wake the task writing to each traffic class's stream, indexed by [`Lane`].
    pub(super) wake: [Notify; 3],
}

pub(super) struct OutboundState {
    pub(super) link: OutboundLink,
    /// Node name in the certificate of the current or last connection.
    pub(super) name: Option<Arc<str>>,
    pub(super) calls: CallTable<oneshot::Sender<CallOutcome>>,
    pub(super) unsent: [FrameBatch; 3],
    /// Large messages waiting for the connection to be established.
    pub(super) large: Vec<LargeRequest>,
    pub(super) last_used: Instant,
    /// Number of consecutive failed connection attempts.
    pub(super) failures: u32,
    pub(super) last_failure: Option<String>,
}

pub(super) enum OutboundLink {
    Idle { retry_at: Option<Instant>, last_attempt: Option<Instant> },
    Connecting,
    Up(Connection),
}

pub(super) struct LargeRequest {
    pub(super) id: u64,
    pub(super) lane: Lane,
    pub(super) deadline: Instant,
    pub(super) body: Bytes,
}

impl OutboundPeer {
    pub fn new(addr: SocketAddr) -> OutboundPeer {
        let state = OutboundState {
            link: OutboundLink::Idle { retry_at: None, last_attempt: None },
            name: None,
            calls: CallTable::new(),
            unsent: Default::default(),
            large: Vec::new(),
            last_used: Instant::now(),
            failures: 0,
            last_failure: None,
        };
        OutboundPeer { addr, state: Mutex::new(state), wake: Default::default() }
    }

    /// Returns whether the peer has no connection and no calls, so that it can be evicted.
    pub fn is_idle(&self) -> bool {
        let state = self.state.lock();
        matches!(state.link, OutboundLink::Idle { .. }) && state.calls.len() == 0
    }

    pub fn stats(&self) -> PeerStats {
        let state = self.state.lock();
        let connection = match &state.link {
            OutboundLink::Up(connection) => Some(connection),
            _ => None,
        };
        PeerStats {
            addr: self.addr,
            name: state.name.clone(),
            connected: connection.is_some(),
            calls_in_flight: state.calls.len(),
            bytes_in_flight: state.calls.bytes(),
            rtt_us: connection.map_or(0, |c| c.rtt().as_micros() as u64),
            packets_sent: connection.map_or(0, |c| c.stats().udp_tx.datagrams),
            last_failure: state.last_failure.clone(),
        }
    }
}

impl OutboundState {
    /// Returns whether a connection is established and its peer is the node `name`.
    pub(super) fn is_connected_to(&self, name: &str) -> bool {
        matches!(self.link, OutboundLink::Up(_)) && self.name.as_deref() == Some(name)
    }

    pub(super) fn take_all_calls(&mut self) -> Vec<PendingCall<oneshot::Sender<CallOutcome>>> {
        self.unsent = Default::default();
        self.large.clear();
        self.calls.take_all()
    }

    /// Marks the peer as disconnected after a failed connection attempt, and delays the next attempt with
    /// exponential backoff.
    pub(super) fn back_off(&mut self, reason: &str) {
        let now = Instant::now();
        let pause = BACKOFF.delay(self.failures);
        self.failures = self.failures.saturating_add(1);
        self.last_failure = Some(reason.to_owned());
        let retry_at = Some(now + jittered(pause));
        self.link = OutboundLink::Idle { retry_at, last_attempt: Some(now) };
    }
}
