//! A planned statement, as the front ends pass it to the executor.

use crate::budget::BudgetReservation;
use crate::logins::AuthenticatedUser;
use dunlin_cql::Operation;
use dunlin_cql::operation::Footprint;
use dunlin_types::{Key, MonoTime, TableDef};
use std::hash::{DefaultHasher, Hasher};
use std::sync::Arc;
use std::time::Duration;

/// A parsed and planned statement.
pub struct PlannedStatement {
    /// The planned operation.
    pub operation: Operation,
    /// Time at which the statement was received.
    pub started: MonoTime,
    /// Id of the statement's session.
    pub session: u64,
    /// Maximum time that the statement may wait in the admission control queue.
    pub wait: Duration,
    /// Reservation from the memory budget for large statements.
    pub _reservation: Option<BudgetReservation>,
    /// The user who sent the statement.
    pub login: Option<Arc<AuthenticatedUser>>,
}

impl PlannedStatement {
    /// Returns whether the statement may run concurrently with others, because it touches at most one partition.
    pub fn is_concurrent(&self) -> bool {
        self.operation.footprint().is_some()
    }

    /// Returns a hash of the one partition that the statement touches. Statements with equal hashes run
    /// sequentially.
    pub fn touched(&self) -> Option<u64> {
        let Footprint::Key(table, key) = self.operation.footprint()? else { return None };
        Some(key_hash(table, key))
    }
}

/// Hashes a table and a partition key, for ordering the statements of a connection. A collision only delays a
/// statement.
pub fn key_hash(table: &TableDef, key: &Key) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write_u64(table.id.0);
    hasher.write(key.as_bytes());
    hasher.finish()
}
