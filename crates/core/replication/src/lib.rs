//! Dynamo-style replication: quorum reads and writes, read repair and hinted handoff.
//!
//! Each worker of a node has a [`coordinator::Coordinator`], which serves clients, and a [`replica::Replica`], which serves
//! other nodes. Both get the view of the cluster, the messages and the local store from [`dunlin_peers`].
//!
//! The directories follow DeCandia et al. 2007, "Dynamo: Amazon's Highly Available Key-value Store":
//!
//! | section | term | code |
//! |---|---|---|
//! | 4.1 | `get()` and `put()` | `read/get`, `write/put` |
//! | 4.1 | context | given to clients by `dunlin-query` |
//! | 4.2, 4.3 | partitioning, preference list | [`dunlin_peers::view`], from the layouts of `dunlin-ring` |
//! | 4.4 | vector clocks, here dotted version vectors | assigned in [`mod@write`], defined in `dunlin-types` |
//! | 4.5 | coordinator; N, R and W | [`coordinator`]; [`dunlin_peers::levels`] |
//! | 4.5 | calling N replicas, and waiting for R or W | `quorum/fanout`; for a write, `write/replicate` |
//! | 4.5 | a replica's side of a request | [`replica`], with the messages in [`dunlin_peers::message`] |
//! | 4.6 | sloppy quorum | `quorum/fallback`, `read/sloppy` |
//! | 4.6 | hinted handoff | [`hints`] |
//! | 4.7 | anti-entropy with Merkle trees | `dunlin-repair` |
//! | 4.8 | membership and failure detection | `dunlin-cluster`, `dunlin-gossip`; for requests, `quorum/liveness` |
//! | 5 | read repair | `read/read_repair` |
//! | 6.5 | balancing background and foreground tasks | [`dunlin_peers::load`], [`dunlin_peers::bulk`] |
//!
//! Scans and index queries ([`read`]) and logged batches ([`batch`]) are not in the paper.
//!
//! `dunlin-cas` and `dunlin-watch` build on this crate.
//!
//! `ARCHITECTURE.md` follows each kind of request through the modules.

#![cfg_attr(not(test), warn(clippy::cast_possible_truncation))]

pub mod backpressure;
pub mod batch;
pub mod batch_log;
pub mod checks;
pub mod coordinator;
pub mod framing;
pub mod hints;
pub mod paxos_table;
pub mod quorum;
pub mod read;
pub mod replica;
pub mod shared_task;
pub mod write;
