//! State shared by the clients of the registers and counters.

use crate::oracle::linearizability::history::{
    INCREMENTS_MAX, RegisterOperation, RegisterResponse, SerialHistory,
};
use dunlin_check::oracle::KeyId;
use std::collections::BTreeMap;

/// A statement with a request id that has succeeded. Its receipt must survive the rest of the run.
pub(super) struct LateRetry {
    pub text: String,
    /// Index of the data centre to send it to; `None` for any.
    pub center: Option<usize>,
    /// Its index among the operations on registers; `None` for a counter.
    pub index: Option<usize>,
}

/// The history of the registers and counters, and what clients need to choose their next statements.
#[derive(Default)]
pub(super) struct SerialLog {
    pub history: SerialHistory,
    /// Partitions of single clients on which every statement has succeeded.
    pub private_partitions: Vec<KeyId>,
    /// The value last seen in each partition and row. Most conditions test it, so that many hold.
    values: BTreeMap<(KeyId, u8), Option<u64>>,
    /// Number of increments of each counter.
    increments: BTreeMap<KeyId, u8>,
    last_number: u32,
}

impl SerialLog {
    /// Number of partitions that all clients use. Higher ones belong to one client each.
    pub const SHARED_PARTITIONS: KeyId = 6;
    /// Number of counters in use at any one time.
    pub const COUNTERS: KeyId = 4;

    /// Returns a number that no other value, request or partition has.
    pub fn unique_number(&mut self) -> u32 {
        self.last_number += 1;
        SerialLog::SHARED_PARTITIONS + self.last_number
    }

    pub fn last_seen(&self, partition: KeyId, row: u8) -> Option<u64> {
        self.values.get(&(partition, row)).copied().flatten()
    }

    /// Notes the rows that a response to an operation shows or implies.
    pub fn note_seen(&mut self, operation: &RegisterOperation, response: &RegisterResponse) {
        let rows = match response {
            RegisterResponse::Applied(_) => &operation.writes,
            RegisterResponse::NotApplied(rows) | RegisterResponse::Read(rows) => rows,
            RegisterResponse::Rejected | RegisterResponse::Unknown => return,
        };
        self.values.extend(rows.iter().map(|(row, value)| ((operation.partition, *row), *value)));
    }

    /// Returns `counter`, or the one that replaces it because it has had all its increments.
    pub fn current_counter(&self, mut counter: KeyId) -> KeyId {
        while self.increments.get(&counter) == Some(&INCREMENTS_MAX) {
            counter += SerialLog::COUNTERS;
        }
        counter
    }

    /// Returns the exponent of the next increment of a current counter.
    pub fn next_increment(&mut self, counter: KeyId) -> u8 {
        let count = self.increments.entry(counter).or_default();
        *count += 1;
        *count - 1
    }

    /// Returns the counters that were ever incremented.
    pub fn counters(&self) -> Vec<KeyId> {
        self.increments.keys().copied().collect()
    }
}
