//! Client errors, and whether the failed statement may have been applied.

use crate::reply::ErrorReply;
use crate::statement::StatementTextError;
use dunlin_cql::system::{
    DEFAULT_BLOB_TABLE, DEFAULT_COUNTER_TABLE, DEFAULT_DOCUMENT_TABLE, DEFAULT_KEYSPACE, DEFAULT_TABLE,
};
use dunlin_cql::value::TypeError;

/// An error from a client call or connection.
///
/// # Examples
///
/// A failed write may still have been applied; [`ClientError::maybe_applied`] tells the cases apart.
///
/// ```
/// # dunlin_tests::doctest::with_client(async |client, _| {
/// let missing: dunlin_client::TableName = "dunlin.missing".parse()?;
/// let outcome = match client.put(&missing, "alice", "3 apples").await {
///     Ok(_) => "written",
///     Err(error) if error.maybe_applied() => "unknown",
///     Err(error) if error.is_temporary() => "not written, safe to retry",
///     Err(_) => "not written",
/// };
/// assert_eq!(outcome, "not written");
/// # Ok(()) });
/// ```
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ClientError {
    /// Connecting failed and nothing was sent. Another node may be reachable.
    #[error("cannot connect to {addr}: {source}")]
    Connect {
        /// The address tried (the last one, where there are several).
        addr: String,
        /// The underlying I/O error.
        source: std::io::Error,
    },
    /// The peer is incompatible with the connection settings: TLS on one side only, an untrusted certificate,
    /// the wrong port, or another cluster. Nothing was applied, and the message says what to change.
    #[error("cannot use {addr}: {what}")]
    Handshake {
        /// The address tried.
        addr: String,
        /// Description of the problem and its remedy.
        what: String,
    },
    /// The connection broke or timed out before the reply. A write may have been applied.
    #[error("the connection to {addr} failed before the response arrived: {source}")]
    Broken {
        /// The node's address.
        addr: String,
        /// The underlying I/O error.
        source: std::io::Error,
    },
    /// The statement was sent, but the connection broke or timed out before the reply. [`crate::Client`]
    /// returns this instead of [`ClientError::Broken`], because unlike a [`crate::Connection`] it knows
    /// whether the statement was a write.
    #[error("{}", no_response_message(addr, source, *changes))]
    NoResponse {
        /// The node's address.
        addr: String,
        /// The underlying I/O error.
        source: std::io::Error,
        /// Whether the statement was a write, which may have been applied.
        changes: bool,
    },
    /// The connection stayed at its limit of in-flight statements until the timeout. Nothing was sent.
    #[error("timed out waiting to send to {addr}: too many statements are in flight")]
    Busy {
        /// The node's address.
        addr: String,
    },
    /// An earlier write to the same key in the batch failed, so this write was not sent.
    #[error("write not sent: an earlier write to the same key in the batch failed")]
    NotSent,
    /// The node's reply violated the text protocol. A write may have been applied.
    #[error("protocol error from {addr}: {what}")]
    Protocol {
        /// The node's address.
        addr: String,
        /// Description of the violation.
        what: String,
    },
    /// The text is not exactly one complete statement, or is a session statement on a shared connection.
    /// Nothing was sent.
    #[error(transparent)]
    Statement(#[from] StatementTextError),
    /// The table does not exist, or has column types that this client does not support.
    #[error("table {table} does not exist{}", creation_advice(table))]
    NoTable {
        /// Name of the table.
        table: String,
    },
    /// The table has no value column with this name. Nothing was sent.
    #[error("table {table} has no value column {column}")]
    NoColumn {
        /// Name of the table.
        table: String,
        /// The name that was given.
        column: String,
    },
    /// A key has too few or too many values for the call. Nothing was sent.
    #[error("a key of length {given} does not fit this operation: the primary key of {table} is ({columns})")]
    KeyLength {
        /// Name of the table.
        table: String,
        /// The columns of the primary key, separated by commas.
        columns: String,
        /// Number of values given.
        given: usize,
    },
    /// A single value was read or written, but the table does not have exactly one value column. Use a
    /// [`crate::CqlRow`] instead. Nothing was sent.
    #[error("table {table} has {columns} value columns, but this operation requires exactly one")]
    NotSingleValue {
        /// Name of the table.
        table: String,
        /// Number of columns other than the key.
        columns: usize,
    },
    /// [`crate::Client::update`] was called on a `last_write_wins` table. Nothing was written.
    #[error(
        "table {table} keeps no siblings, so an update could lose a concurrent write: use a conditional write"
    )]
    NoSiblings {
        /// Name of the table.
        table: String,
    },
    /// A patch or a member was given for a table without documents. Nothing was sent.
    #[error(
        "table {table} holds no documents, so its values have no members: use a table such as dunlin.docs"
    )]
    NoDocuments {
        /// Name of the table.
        table: String,
    },
    /// A member was given for a write other than a put, a patch or a deletion. Nothing was sent.
    #[error("only put, patch and delete take a member")]
    MisplacedMember,
    /// A key or value does not match its column's type. Either the caller supplied it, and nothing was sent,
    /// or a node returned it.
    #[error(transparent)]
    Type(#[from] TypeError),
    /// The node replied with an error.
    #[error(transparent)]
    Failed(#[from] ErrorReply),
}

impl ClientError {
    /// Returns whether a write may have been applied despite the error.
    pub fn maybe_applied(&self) -> bool {
        match self {
            ClientError::Broken { .. } | ClientError::Protocol { .. } => true,
            ClientError::NoResponse { changes, .. } => *changes,
            ClientError::Failed(failure) => failure.maybe_applied(),
            _ => false,
        }
    }

    /// Returns whether the same statement may succeed if retried later or on another node.
    pub fn is_temporary(&self) -> bool {
        match self {
            ClientError::Connect { .. }
            | ClientError::Broken { .. }
            | ClientError::NoResponse { .. }
            | ClientError::Busy { .. } => true,
            ClientError::Failed(failure) => failure.is_temporary(),
            _ => false,
        }
    }
}

/// Says how to get a missing table, if it is one that a new cluster has.
fn creation_advice(table: &str) -> &'static str {
    let name = table.strip_prefix(DEFAULT_KEYSPACE).and_then(|rest| rest.strip_prefix('.')).unwrap_or(table);
    let defaults = [DEFAULT_TABLE, DEFAULT_BLOB_TABLE, DEFAULT_DOCUMENT_TABLE, DEFAULT_COUNTER_TABLE];
    if defaults.contains(&name) { ": run `dunlin create-tables`" } else { "" }
}

fn no_response_message(addr: &str, source: &std::io::Error, changes: bool) -> String {
    let why = match source.kind() {
        std::io::ErrorKind::TimedOut => format!("timed out waiting for a response from {addr}"),
        _ => format!("no response from {addr}: {source}"),
    };
    if changes { format!("{why}; the write may have been applied") } else { why }
}

/// Returns the I/O error for an expired timeout.
pub(crate) fn timed_out() -> std::io::Error {
    std::io::Error::new(std::io::ErrorKind::TimedOut, "timed out waiting for a response")
}
