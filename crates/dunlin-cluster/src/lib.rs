//! Cluster management for one node: identity, membership, bootstrap, schema consensus and cluster time.
//!
//! [`Membership`] keeps this node's gossip state, ring layouts (numbered versions of the token ring) and
//! schema in sync with the cluster, and publishes the snapshot of them (the *view*) that requests use. All of
//! that is one `state` behind one lock, in a small core (`shared`). Components around the core own the
//! background tasks and the operator commands:
//!
//! | module | purpose |
//! |---|---|
//! | `bootstrap` | finds the cluster, or creates it |
//! | `gossip`, `fetcher` | run gossip rounds, and fetch layouts and schema from peers that have different ones |
//! | `layout` | saves the layout chain and sends it to peers |
//! | `topology`, `streaming` | stage topology changes, and stream the ranges of a new layout |
//! | `consensus` | agrees on schema changes and applies them |
//! | `rollback` | detects a data directory that was replaced by an older copy |
//! | `peers`, `handler` | send and receive membership requests |
//! | `status` | reports on the cluster |
//!
//! All of this code also runs in the simulator.

mod bootstrap;
mod callbacks;
pub mod clocks;
mod consensus;
mod contacts;
mod data_directory;
mod discovery;
mod fetcher;
mod gossip;
mod handler;
pub mod identity;
mod layout;
mod membership;
pub mod message;
mod parts;
mod peers;
mod rollback;
mod runs;
pub mod schema;
mod seeds;
mod shared;
#[cfg(test)]
mod shared_tests;
mod state;
mod status;
mod streaming;
mod topology;

pub use consensus::changes::SchemaChanges;
pub use data_directory::{MembershipError, check_data_directory, load_schema};
pub use gossip::Gossiper;
pub use layout::store::OperateError;
pub use membership::Membership;
pub use parts::{MembershipParts, MembershipSettings};
pub use peers::PeerClient;
pub use rollback::detector::RollbackDetector;
pub use rollback::gate::TrafficGate;
pub use runs::RunLog;
pub use schema::sink::SchemaSink;
pub use seeds::{NameResolver, NoNameResolver};
pub use state::join_request::JoinMode;
pub use state::loss_check::{BlockedChangeReport, accept_flag};
pub use status::{ClusterStatus, ObservedNode, TopologySnapshot};
pub use streaming::{RangeStreamer, StreamProgress, SyncProgress};
pub use topology::Topology;
