//! Rust client for Dunlin's text protocol.
//!
//! ```
//! # dunlin_tests::doctest::with_node(async |address| {
//! use dunlin_client::{Client, TableName};
//!
//! // The address of any node, for example "127.0.0.1:9041". The client discovers the others.
//! let client = Client::builder().nodes([address]).build()?;
//! let table: TableName = "dunlin.kv".parse()?;
//! client.put(&table, "alice", "3 apples").await?;
//! let found = client.get(&table, "alice").await?;
//! assert_eq!(found.values, ["3 apples"]);
//! # Ok(()) });
//! ```
//!
//! [`Client`] represents a whole cluster. It balances calls over the nodes, multiplexes them on a few shared
//! connections, and retries on another node when that cannot apply a write twice. [`Connection`] is a single
//! session with one node, opened by a [`Connector`]. [`FailoverConnection`] is a session that moves to another
//! node when its node fails. [`reply`] has the types of statement replies. A [`Lease`] is a lock that expires.
//! [`Client::watch`] follows the changes of a table.

#![allow(
    clippy::disallowed_methods,
    reason = "the client is outside the deterministic core: it runs on the application's tokio runtime, never in \
         the simulator"
)]

mod address;
mod builder;
pub mod call;
mod client;
mod cluster;
mod cluster_pin;
mod connection;
mod connector;
mod convert;
mod dispatch;
mod error;
pub mod failover;
mod lease;
mod multiplexer;
mod node;
pub mod reply;
mod retry;
mod row;
mod schema;
mod statement;
mod tls;
mod tokens;
mod value;

pub use address::{CLIENT_PORT, DATA_CENTER_QUERY, NodeAddress, PEERS_QUERY, ParseAddressError};
pub use builder::{BuildError, ClientBuilder};
pub use call::{
    ChangeBatch, ConditionalOutcome, GetResult, RowStream, ScanRow, TableChange, WatchCall, WatchStream,
    WatchUpdate, WriteReceipt,
};
pub use client::Client;
pub use cluster_pin::ClusterPin;
pub use connection::Connection;
pub use connector::{Connector, LONG_QUERY_TIMEOUT, tls_handshake};
pub use convert::FromCqlValue;
pub use dunlin_cql::syntax::name::TableName;
pub use dunlin_cql::syntax::statement::Comparison;
pub use dunlin_cql::text::reply::{SharedText, TraceLine};
pub use dunlin_cql::value::TypeError;
pub use dunlin_cql::value::duration::CqlDuration;
pub use dunlin_types::Durability;
pub use dunlin_types::schema::{ColumnKind, ColumnType, SortOrder};
pub use dunlin_types::{ConflictMode, Consistency, ErrorCode, SerialConsistency};
pub use error::ClientError;
pub use failover::FailoverConnection;
pub use lease::{Lease, LeaseBuilder, LeaseError};
pub use reply::{ErrorReply, StatementReply};
pub use retry::{ExactlyOnceStatement, RETRY_WINDOW};
pub use row::{CqlKey, CqlRow};
pub use schema::{ColumnSchema, TableSchema};
pub use statement::StatementTextError;
pub use tls::{ClientTls, ClientTlsError};
pub use tokens::{Context, PageToken, ResumeToken};
pub use value::CqlValue;

/// Includes the examples of the README as doctests.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct ReadmeExamples;
