//! Core types shared by all Dunlin crates.
//!
//! This crate defines node identity (host id, generation, incarnation), keys and tokens, time (wall,
//! monotonic and hybrid logical clocks), records and their versions, consistency levels, client-visible
//! errors, and hard limits. It performs no I/O; it only declares the I/O traits [`runtime::Clock`],
//! [`runtime::Rng`] and [`runtime::Runtime`].
//!
//! It also holds the [`Backoff`], [`TokenBucket`] and [`LogLimiter`] that the other crates share. None of
//! them reads a clock or draws random numbers, so they are deterministic in the simulator.
//!
//! Start with [`record`] (the data a replica stores and how two replicas merge it) and [`version`] (dots,
//! version vectors, causal contexts).

pub mod backoff;
pub mod codec;
pub mod consistency;
pub mod error;
pub mod filter;
pub mod fold;
pub mod host;
pub mod key;
pub mod limits;
pub mod list;
pub mod log_limiter;
pub mod mutation;
pub mod not_ready;
pub mod partition;
pub mod paxos;
pub mod random;
pub mod ranges;
pub mod raw_record;
pub mod record;
pub mod record_bytes;
pub mod row;
pub mod runtime;
pub mod schema;
pub mod striped;
pub mod time;
pub mod token_bucket;
pub mod trim;
pub mod version;
pub mod watch;

pub use backoff::Backoff;
pub use consistency::{Consistency, Durability, SerialConsistency};
pub use error::{ClusterError, ErrorCode, ReplicaOutcome};
pub use host::{Actor, ClusterId, Generation, HostId};
pub use key::{Key, KeyAddress, KeyRef, PartitionerKey, Token, TokenRange};
pub use log_limiter::LogLimiter;
pub use not_ready::NotReadyReason;
pub use ranges::TokenRanges;
pub use record::{Record, RecordValue};
pub use record_bytes::RecordBytes;
pub use schema::{ConflictMode, KeyspaceDef, TableDef, TableId};
pub use time::{Hlc, HlcClock, Micros, MonoTime};
pub use token_bucket::TokenBucket;
pub use version::{Context, Dot};
