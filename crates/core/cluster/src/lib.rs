//! Cluster management for one node: identity, membership, bootstrap, schema consensus and cluster time.
//!
//! [`Membership`] keeps this node's gossip state, chain and schema in sync with the cluster, and publishes the
//! snapshot of them (the *view*) that requests use. All of that is one state behind one lock, in a small core
//! (`membership/shared`). Components around the core own the background tasks and the operator commands:
//!
//! | directory | purpose |
//! |---|---|
//! | `discovery` | finds the cluster, or creates it |
//! | `membership` | the core and its state; runs gossip, sends and receives membership requests, reports on the cluster |
//! | `layout` | stages topology changes and proposes their steps, saves the chain, sends it to peers, and streams the ranges of a new layout |
//! | `schema` | agrees on changes of the schema and the ring, and distributes the schema |
//! | `rollback` | detects a rollback: a data directory that was replaced by an older copy |
//!
//! All of this code also runs in the simulator.

#![cfg_attr(not(test), warn(clippy::cast_possible_truncation))]

pub mod clocks;
mod data_directory;
mod departures;
mod discovery;
mod error;
pub mod identity;
mod layout;
mod membership;
pub mod message;
mod rollback;
pub mod schema;

pub use data_directory::{ClusterFiles, find_replaced_files, load_chain, vnodes_warning};
pub use departures::{SavedMembership, departed_hosts};
pub use discovery::seeds::NameResolver;
pub use error::{MembershipError, MetadataError};
pub use layout::store::OperateError;
pub use layout::streaming::{RangeStreamer, StreamProgress};
pub use layout::topology::Topology;
pub use membership::Membership;
pub use membership::gossip::Gossiper;
pub use membership::parts::{MembershipParts, MembershipSettings, SchemaSink};
pub use membership::state::join_request::JoinMode;
pub use membership::state::lone_state::LoneStart;
pub use membership::state::loss_check::{BlockedChangeReport, accept_flag};
pub use membership::status::{ClusterStatus, ObservedNode, TopologySnapshot};
pub use membership::time_keeper::TIME_FILE;
pub use rollback::gate::TrafficGate;
pub use rollback::runs::RunLog;
pub use schema::changes::SchemaChanges;
