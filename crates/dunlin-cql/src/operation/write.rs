//! Planned writes and batches.

use dunlin_types::mutation::Mutation;
use dunlin_types::{Consistency, Durability, TableDef};
use std::sync::Arc;
use std::time::Duration;
use uuid::Uuid;

/// Planned write to one partition.
#[derive(Debug, Clone, PartialEq)]
pub struct WriteOperation {
    /// Target table.
    pub table: Arc<TableDef>,
    /// Partition key and changes, in statement order. There are no changes if, for example, every value is
    /// unset.
    pub mutation: Mutation,
    /// Causal context tokens from `USING CONTEXT`, not yet decoded, each with the index of its change.
    pub contexts: Vec<(usize, String)>,
    /// Id from `USING REQUEST`, by which retries of this write are deduplicated.
    pub request: Option<Uuid>,
    /// Consistency level from the statement, the enclosing batch or the session, in that order.
    pub consistency: Consistency,
    /// Timeout from `USING TIMEOUT`; `None` means the node's default.
    pub timeout: Option<Duration>,
    /// Durability from the statement, or else from the keyspace's `durable_writes` option.
    pub durability: Durability,
}

/// Planned batch, or a statement that writes to several partitions with `IN`.
#[derive(Debug, Clone, PartialEq)]
pub struct BatchOperation {
    /// One write for each partition, in the order of their first statements.
    pub writes: Vec<WriteOperation>,
    /// For each write, the statements that it comes from.
    pub origins: Vec<WriteOrigin>,
    /// Whether all writes must eventually be applied if any is.
    pub logged: bool,
    /// Approximate size of the writes in memory, in bytes. `IN` can make it far exceed that of the statement.
    pub bytes: usize,
}

/// The statements of a batch that were combined into one write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WriteOrigin {
    /// Position of the first statement in the batch, starting at 1.
    pub position: usize,
    /// Number of statements.
    pub statements: u64,
}
