//! Core types shared by all Dunlin crates.
//!
//! This crate performs no I/O; it only declares the I/O traits [`runtime::Clock`], [`runtime::Rng`] and
//! [`runtime::Runtime`]. Each module depends only on those in the rows above it:
//!
//! | modules | contents |
//! |---|---|
//! | [`ids`], [`time`], [`codec`], [`limits`], [`display`], `named` | ids, clocks, binary primitives, hard limits, lists in messages, enums with names |
//! | [`key`], [`version`], [`runtime`], [`rate`], [`striped`], [`consistency`] | keys and tokens, **vector clocks**, the I/O traits, rate limits, consistency levels |
//! | [`partition`], [`ranges`], [`error`], [`random`] | slices of partitions, token ranges, errors for clients, seeded randomness |
//! | [`schema`], [`mutation`], [`paxos`] | definitions of tables, writes without versions, ballots and proposals |
//! | [`record`], [`filter`] | **what a replica stores, and how two replicas merge it**; conditions on columns |
//! | [`watch`], [`binding`], [`snapshot`] | changes for watchers; bind markers, their values and result cells; the metadata of snapshots |

#![cfg_attr(not(test), warn(clippy::cast_possible_truncation))]

pub mod binding;
pub mod cluster_time;
pub mod codec;
pub mod consistency;
pub mod display;
pub mod error;
pub mod filter;
pub mod ids;
pub mod key;
pub mod limits;
pub mod mutation;
mod named;
pub mod partition;
pub mod paxos;
pub mod random;
pub mod ranges;
pub mod rate;
pub mod record;
pub mod runtime;
pub mod schema;
pub mod snapshot;
pub mod striped;
pub mod time;
pub mod version;
pub mod watch;

pub use binding::{BoundValue, ColumnSpec};
pub use consistency::{Consistency, Durability, SerialConsistency};
pub use error::{ClusterError, ErrorCode, NotReadyReason, ReplicaOutcome};
pub use ids::{Actor, ClusterId, Generation, HostId, TableId};
pub use key::{Key, KeyAddress, KeyRef, PartitionerKey, Position, Token, TokenRange};
pub use ranges::TokenRanges;
pub use rate::{Backoff, LogLimiter, TokenBucket};
pub use record::{CheckedRecord, Record, RecordBytes, RecordPage, RecordValue, ScannedRecord};
pub use schema::{ConflictMode, KeyspaceDef, TableDef};
pub use time::{Hlc, HlcClock, Micros, MonoTime};
pub use version::{Context, Dot, DotInterval};
