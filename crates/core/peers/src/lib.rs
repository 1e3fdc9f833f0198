//! The parts with which a node calls its peers and uses its own replica. `dunlin-replication` builds quorums on them.
//!
//! Each worker has a [`core::ReplicationCore`], which holds these parts and the state of the whole [`node`].
//!
//! | subject | code |
//! |---|---|
//! | the ring, the schema and the peers, as this node sees them | [`view`] |
//! | the replicas that a consistency level needs | [`levels`], as a [`mask`] |
//! | requests and responses | [`message`], with the table of requests in [`message::properties`] |
//! | calls to a peer | [`core`] for requests, [`bulk`] for background work, [`trace`] to record them |
//! | the local replica | [`store`], which `dunlin-local-replica` implements |
//! | balancing background and foreground tasks (section 6.5 of the Dynamo paper) | [`load`], [`bulk`] |

#![cfg_attr(not(test), warn(clippy::cast_possible_truncation))]

pub mod backdated;
pub mod bulk;
pub mod config;
pub mod core;
pub mod disk_space;
pub mod levels;
pub mod load;
pub mod mask;
pub mod message;
pub mod node;
pub mod read_digest;
pub mod readiness;
pub mod store;
pub mod timers;
pub mod trace;
pub mod view;
