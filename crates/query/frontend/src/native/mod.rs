//! Front end for Cassandra drivers: the native protocol, from the socket to the execution layer shared
//! with the text protocol.
//!
//! A [`connection`] splits bytes into frames and runs many requests concurrently. Its [`session`] plans each
//! request ([`plan`]) and converts replies to native responses ([`reply`]). Drivers read the tables of
//! [`dunlin_query::system`] when they connect, and receive [`events`] later.
//! `docs/using/drivers.md` documents the behaviour for clients.

pub mod connection;
mod describe;
mod events;
mod handshake;
mod in_flight;
mod input;
mod job;
mod order;
mod outcome;
mod payload;
mod plan;
mod prepared;
mod reply;
pub(crate) mod session;
mod statement_id;
#[cfg(test)]
mod tests;
mod turn;

#[cfg(feature = "testing")]
pub use input::frames_in_segments;

use dunlin_native::FrameFormat;
use dunlin_native::response::NativeErrorKind;
use dunlin_query::ClientServices;
use dunlin_query::limits::budget::Budget;
use std::sync::Arc;

/// State shared by all native protocol sessions of a node.
pub struct NativeServices {
    statements: prepared::PreparedCache,
    listeners: events::EventListeners,
    waiting: Arc<Budget>,
}

#[cfg(any(test, feature = "testing"))]
impl Default for NativeServices {
    fn default() -> NativeServices {
        NativeServices::new(256 << 20, 32 << 20)
    }
}

impl NativeServices {
    /// Creates the state, with memory budgets in bytes for the queued statements of all connections, and for prepared ones.
    pub fn new(waiting_bytes: usize, prepared_bytes: usize) -> NativeServices {
        NativeServices {
            statements: prepared::PreparedCache::new(prepared_bytes),
            listeners: events::EventListeners::default(),
            waiting: Arc::new(Budget::new(waiting_bytes)),
        }
    }

    /// Publishes cluster events to registered connections for as long as the future is polled.
    pub async fn publish_events(self: Arc<Self>, services: Arc<ClientServices>) {
        events::publish(&self.listeners, &services).await;
    }
}

/// Encodes the `OVERLOADED` error sent to a rejected connection before closing it.
pub(crate) fn overloaded(message: &str) -> Vec<u8> {
    let mut out = Vec::new();
    let response = reply::failure(NativeErrorKind::Overloaded, message);
    response.message.put(&mut out, 0, &response.extras, FrameFormat::default());
    out
}
