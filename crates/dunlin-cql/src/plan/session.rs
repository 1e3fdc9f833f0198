//! Session state that planning depends on.

use crate::expression::FunctionSources;
use crate::limits::PAGE_ROWS_DEFAULT;
use dunlin_types::limits::VALUE_BYTES_MAX;
use dunlin_types::{Consistency, SerialConsistency};

/// Wire protocol of a client. Native protocol clients were written for Cassandra, so they get Cassandra's
/// defaults.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClientProtocol {
    /// The text protocol: ring tokens start at 0, new tables keep siblings, and reads return all siblings.
    Text,
    /// Cassandra's native protocol: ring tokens start at -2^63, new tables are `last_write_wins`, and reads
    /// that do not select the causal context return one row per key.
    Native,
}

/// Per-connection settings that persist between statements.
#[derive(Debug, Clone)]
pub struct SessionState {
    /// Keyspace for unqualified table names; empty if the session has not selected one.
    pub keyspace: String,
    /// Consistency level for statements that do not specify one.
    pub consistency: Consistency,
    /// Serial consistency level for conditional statements that do not specify one.
    pub serial: SerialConsistency,
    /// Page size set by `PAGING`; `None` means `OFF`.
    pub page_rows: Option<u32>,
    /// Whether a page other than the last may have no rows.
    pub allows_empty_pages: bool,
    /// Whether `TRACING` is on.
    pub tracing: bool,
    /// Client protocol, which selects the protocol-specific defaults.
    pub protocol: ClientProtocol,
    /// Maximum value size for writes, in bytes. It comes from the node's configuration; no statement changes
    /// it.
    pub value_bytes_max: usize,
    /// Clock and random number generator for `now()`, `uuid()` and similar functions. If `None`, those
    /// functions are rejected.
    pub sources: Option<FunctionSources>,
}

impl Default for SessionState {
    fn default() -> SessionState {
        SessionState {
            keyspace: "dunlin".to_owned(),
            consistency: Consistency::Quorum,
            serial: SerialConsistency::Serial,
            page_rows: Some(PAGE_ROWS_DEFAULT),
            allows_empty_pages: true,
            tracing: false,
            protocol: ClientProtocol::Text,
            value_bytes_max: VALUE_BYTES_MAX,
            sources: None,
        }
    }
}
