//! Options and state of a consistency check, shared by its workload clients.

use super::nodes::ClusterUnderTest;
use crate::oracle::{KeyId, RunHistory, TableMode};
use dunlin_client::{ClientError, TableName};
use dunlin_types::time::Nanos;
use parking_lot::Mutex;
use std::collections::BTreeMap;

/// Number of keys being written at any one time.
const KEYS: KeyId = 32;

/// Number of writes after which the workload moves on to new keys, because checking cost is quadratic in a
/// key's writes.
const WRITES_PER_KEY_SET: usize = 400 * KEYS as usize;

/// Parameters of a consistency check of running nodes.
#[derive(Clone, Debug)]
pub struct CheckOptions {
    /// Seed that determines the clients' operations.
    pub seed: u64,
    /// The table's conflict resolution mode.
    pub mode: TableMode,
    /// Replication factor of the check's keyspace.
    pub replicas: usize,
    /// Number of nodes that lose their disks during the check.
    pub disks_lost: usize,
    /// Number of concurrent clients.
    pub clients: u32,
    /// Duration of the workload.
    pub duration: Nanos,
    /// Time after the workload within which every key must be readable at ALL.
    pub recovery_timeout: Nanos,
}

/// A consistency check in progress against running nodes.
pub struct CheckRun {
    /// The clients and the clock.
    pub nodes: ClusterUnderTest,
    /// The parameters of the check.
    pub options: CheckOptions,
    /// The table that the check writes to.
    pub table: TableName,
    pub(super) history: Mutex<RunHistory>,
    pub(super) failures: Mutex<BTreeMap<String, u64>>,
}

/// Returns the name under which a failure is counted.
pub fn failure_kind(error: &ClientError) -> String {
    match error {
        ClientError::Failed(failure) => failure.code.clone(),
        ClientError::Connect { .. } | ClientError::Handshake { .. } => "no connection".to_owned(),
        ClientError::Broken { .. } | ClientError::NoResponse { .. } => "no response".to_owned(),
        other => other.to_string(),
    }
}

impl CheckRun {
    /// Returns the keyspace that was created for this check.
    pub fn keyspace(&self) -> &str {
        self.table.keyspace.as_deref().unwrap_or_default()
    }

    pub(super) fn count_failure(&self, error: &ClientError) {
        *self.failures.lock().entry(failure_kind(error)).or_default() += 1;
    }

    /// Returns the first key currently being written, and the number of such keys.
    pub(super) fn keys_in_use(&self) -> (KeyId, KeyId) {
        ((self.history.lock().writes.len() / WRITES_PER_KEY_SET) as KeyId * KEYS, KEYS)
    }
}
