//! A planned statement, as the front ends pass it to the executor.

use crate::logins::AuthenticatedUser;
use crate::request_budget::RequestBudget;
use crate::tracked::TrackedStatement;
use crate::tracking::connected::ConnectedClient;
use dunlin_planner::Operation;
use dunlin_types::mutation::{Change, ChangeKind};
use dunlin_types::runtime::Runtime;
use dunlin_types::{Key, MonoTime, TableDef};
use std::sync::Arc;
use std::time::Duration;
use uuid::Uuid;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// A parsed and planned statement.
pub struct PlannedStatement {
    /// The planned operation. It is large, so it stays where planning has put it (invariant E5).
    pub operation: Box<Operation>,
    /// Time at which the statement was received.
    pub started: MonoTime,
    /// Id of the statement's session.
    pub session: u64,
    /// Maximum time that the statement may wait in the admission control queue.
    pub wait: Duration,
    /// Memory and work of the statement.
    pub budget: RequestBudget,
    /// The connection that sent the statement.
    pub client: Arc<ConnectedClient>,
    /// The statement's entry in the list of running statements, and its audit record.
    pub tracked: TrackedStatement,
    /// The user who sent the statement.
    pub login: Option<Arc<AuthenticatedUser>>,
}

impl PlannedStatement {
    /// Returns whether the statement may run concurrently with others, because it touches at most one partition
    /// and no other state.
    pub fn is_concurrent(&self) -> bool {
        match &*self.operation {
            Operation::Write(_) | Operation::Help(_) | Operation::ShowVersion | Operation::Nothing => true,
            Operation::Select(select) => select.single_partition().is_some(),
            _ => false,
        }
    }

    /// Returns whether the statement is a read that may run for any length of time.
    pub fn is_unbounded(&self) -> bool {
        match &*self.operation {
            Operation::Select(select) => {
                select.is_unbounded() || select.page_rows.is_none() && !select.is_single_row
            }
            operation => matches!(operation, Operation::Watch(_)),
        }
    }

    /// Gives a write that Paxos decides a request id if it has none and accepts one, so that an error
    /// can name the id for a retry. The ids are UUIDs of version 7, which keeps their receipts in time order.
    pub fn ensure_request_id(&mut self, runtime: &dyn Runtime) {
        let writes = match &mut *self.operation {
            Operation::Write(write) => std::slice::from_mut(write),
            Operation::Batch(batch) => &mut batch.writes,
            _ => return,
        };
        if writes
            .iter()
            .all(|write| write.cas.is_some() && write.request.is_none() && write.accepts_request_id())
        {
            let [random @ .., _, _, _, _, _, _] =
                Uuid::from_u64_pair(runtime.random(), runtime.random()).into_bytes();
            let id = uuid::Builder::from_unix_timestamp_millis(runtime.wall().0 / 1000, &random).into_uuid();
            for write in writes.iter_mut() {
                write.request = Some(id);
            }
        }
    }

    /// Returns the one partition that the statement touches, and the row if it writes just one.
    pub fn touched(&self) -> Option<TouchedKey> {
        match &*self.operation {
            Operation::Select(select) => {
                let partition = key_hash(&select.table, select.single_partition()?);
                Some(TouchedKey { partition, row: None, is_unordered: false })
            }
            Operation::Write(write) => {
                let partition = key_hash(&write.table, &write.mutation.partition);
                let row = match &write.mutation.changes[..] {
                    // A condition may test other rows than the one that is written.
                    [change] if write.cas.is_none() => row_hash(partition, change),
                    _ => None,
                };
                let is_unordered = write.is_increment() || write.is_conditional() && write.request.is_some();
                Some(TouchedKey { partition, row, is_unordered })
            }
            _ => None,
        }
    }
}

/// Hashes of the data that a statement touches.
#[derive(Clone, Copy, Debug)]
pub struct TouchedKey {
    /// Hash of the table and the partition key.
    pub partition: u64,
    /// Hash of the row; `None` for the whole partition.
    pub row: Option<u64>,
    /// Whether the statement may run beside others of this kind, or share a Paxos round with them. Increments commute, and a conditional
    /// statement with a request id cannot rely on its position, because it may be retried.
    pub is_unordered: bool,
}

impl TouchedKey {
    /// Returns whether two statements of a connection must run one after the other.
    pub fn overlaps(self, other: TouchedKey) -> bool {
        self.partition == other.partition
            && !(self.is_unordered && other.is_unordered)
            && self.row.zip(other.row).is_none_or(|(a, b)| a == b)
    }
}

/// Hashes the row that a change names within the partition with this hash. Returns `None` for a range, and
/// for a table without clustering columns.
pub fn row_hash(partition: u64, change: &Change) -> Option<u64> {
    let (ChangeKind::Write { row, .. } | ChangeKind::DeleteRow { row }) = &change.kind else { return None };
    (!row.is_empty()).then(|| xxh3_64_with_seed(row, partition))
}

/// Hashes a table and a partition key, for ordering the statements of a connection. A collision only delays a
/// statement. The hash outlasts a `TRUNCATE`, so that a statement that is run again keeps its place.
pub fn key_hash(table: &TableDef, key: &Key) -> u64 {
    xxh3_64_with_seed(key.as_bytes(), table.lineage.0)
}

/// Derives a request id from a hash.
pub fn hashed_id(hash: blake3::Hash) -> Uuid {
    let bytes = hash.as_bytes().first_chunk().expect("a BLAKE3 hash has 32 bytes");
    uuid::Builder::from_custom_bytes(*bytes).into_uuid()
}
