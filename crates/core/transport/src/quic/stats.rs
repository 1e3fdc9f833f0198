//! Transport statistics.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

macro_rules! counters {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        #[derive(Default)]
        pub(super) struct TransportCounters { $(pub $name: AtomicU64,)* }

        impl TransportCounters {
            pub fn snapshot(&self) -> TransportStats {
                TransportStats { $($name: self.$name.load(Ordering::Relaxed),)* }
            }
        }

        /// Counters of a transport since its start.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
        #[non_exhaustive]
        pub struct TransportStats { $($(#[$doc])* pub $name: u64,)* }

        impl std::iter::Sum for TransportStats {
            fn sum<I: Iterator<Item = TransportStats>>(all: I) -> TransportStats {
                all.fold(TransportStats::default(), |sum, one| TransportStats { $($name: sum.$name + one.$name,)* })
            }
        }
    };
}
counters! {
    /// Number of outgoing calls that were sent or queued for a pending connection.
    calls,
    /// Number of outgoing calls rejected because too many were in flight.
    overloaded,
    /// Number of outgoing calls that timed out.
    timeouts,
    /// Number of incoming calls passed to the handler.
    handled,
    /// Number of incoming calls whose response was not ready when the handler returned.
    handled_later,
    /// Number of request and response frames sent on shared lane streams.
    frames,
    /// Number of writes on shared lane streams; `frames / writes` is the average batch size.
    writes,
    /// Number of outgoing connections established.
    connections,
    /// Number of failed outgoing connection attempts.
    connect_failures,
    /// Number of incoming connections accepted.
    accepted,
    /// Number of incoming connections rejected because of a certificate problem or a connection limit.
    rejected,
}

impl TransportCounters {
    pub fn add(counter: &AtomicU64, count: u64) {
        counter.fetch_add(count, Ordering::Relaxed);
    }
}

/// Statistics of the outgoing connection to one peer.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct PeerStats {
    /// Internode address of the peer.
    pub addr: SocketAddr,
    /// Node name in the peer's certificate, once a connection has been established.
    pub name: Option<Arc<str>>,
    /// Whether a connection is established.
    pub connected: bool,
    /// Number of calls awaiting a response.
    pub calls_in_flight: usize,
    /// Total request size of the calls awaiting a response, in bytes.
    pub bytes_in_flight: usize,
    /// Round-trip time of the connection in microseconds; 0 if not connected.
    pub rtt_us: u64,
    /// UDP datagrams sent on the connection.
    pub packets_sent: u64,
    /// Reason why the last connection attempt failed; cleared when one succeeds.
    pub last_failure: Option<String>,
}
