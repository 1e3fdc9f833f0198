//! Internode messaging: the [`Transport`] trait and its QUIC implementation.
//!
//! The trait ([`interface`]) carries whole messages as bytes between addresses; higher layers interpret them
//! ([`codec`] only serialises and deserialises values). A handler gets the calls that arrive together as a [`batch`].
//! [`quic`] is the production implementation, [`tls`]
//! and [`certs`] handle authentication. Every implementation, including the simulated one, must pass the
//! conformance suite in `dunlin-testkit`. [`routing`] spreads calls over the ports of a peer's workers, on any
//! implementation.
//!
//! This crate knows nothing about rings, records or membership. It checks only that a peer has a certificate
//! from the cluster's CA; any further authorisation is up to the handler.

#![cfg_attr(not(test), warn(clippy::cast_possible_truncation))]

pub mod batch;
pub mod certs;
pub mod codec;
pub mod interface;
pub mod quic;
mod response;
pub mod routing;
pub mod tls;

pub use batch::{Incoming, Lane};
pub use interface::{Handler, Transport};
pub use quic::{QuicOptions, QuicTransport};
pub use response::{
    CallObserver, CallOutcome, PendingResponse, ResponseSlots, TaggedObserver, TransportError,
};
pub use tls::TlsIdentity;
