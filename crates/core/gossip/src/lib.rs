//! Gossip membership and failure detection, as a state machine without I/O.
//!
//! Every node keeps a small map of values about itself and spreads it through random pairwise exchanges in
//! the style of Scuttlebutt (van Renesse, Dumitriu, Gough, Thomas 2008). An exchange has three messages
//! ([`Syn`], [`SynAck`], [`Ack`]), which carry digests of what each side knows and deltas with only the
//! values the other side lacks. Heartbeats travel in the digests; a phi accrual failure detector
//! (Hayashibara, Défago, Yared, Katayama 2004) marks a peer down when they stop.
//!
//! Sockets, timers, the token ring and the schema are outside this crate. The ring and the schema are sent in
//! separate messages when their gossiped digests ([`key::CHAIN_DIGEST`], [`key::SCHEMA_DIGEST`]) differ.
//!
//! Start with [`membership::Gossip`], then [`state`] (per-node state), [`message`] (digests and
//! deltas), [`phi`] (the failure detector) and `peer` (peer selection). Message size is bounded: in
//! large clusters, `membership/digest_selection.rs` chooses which nodes a digest lists. `benches/scale.rs`
//! measures the resulting behaviour.

#![cfg_attr(not(test), warn(clippy::cast_possible_truncation))]

pub mod config;
pub mod key;
pub mod membership;
pub mod message;
mod peer;
pub mod phi;
mod reachability;
pub mod state;

pub use config::GossipConfig;
pub use membership::Gossip;
pub use message::{Ack, Delta, GossipDigest, GossipHeader, GossipRejection, Syn, SynAck};
pub use peer::{GossipEvent, GossipPeer};
pub use reachability::{REACHABILITY_PEERS_MAX, UnreachablePeer};
pub use state::{NodeDelta, NodeDigest};
