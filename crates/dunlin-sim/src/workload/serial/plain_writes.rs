//! Plain and conditional statements in turn. At QUORUM, and without concurrency, they are linearizable together.

use super::attempts::SerialRoute;
use crate::table_options::SimConditions;
use crate::workload::client::SimClient;
use dunlin_check::oracle::{TableMode, Violation};
use dunlin_linearizability::history::RegisterOperation;
use dunlin_testkit::executor::WALL_START_MICROS;
use dunlin_types::Consistency;

/// Distance by which a client's timestamp is in the future, in microseconds.
const TIMESTAMP_AHEAD: u64 = 30_000_000;

impl SimClient {
    /// Changes one row of a new partition several times and reads it, until a statement fails.
    pub(super) async fn alternate_with_plain_writes(
        &mut self,
        table: SimConditions,
    ) -> Result<(), Violation> {
        let partition = self.workload.serial.lock().unique_number();
        let route = SerialRoute { center: None, level: Consistency::Quorum, is_retried: false };
        let is_ahead = self.workload.options.mode == TableMode::LastWriteWins && self.rng.chance(0.5);
        let mut timestamp = is_ahead.then(|| WALL_START_MICROS + self.now() / 1000 + TIMESTAMP_AHEAD);
        // Each step is a write without or with a condition, or a read.
        for has_condition in [Some(false), Some(true), None, Some(false), Some(true), None] {
            let mut operation = RegisterOperation { partition, ..RegisterOperation::default() };
            if let Some(has_condition) = has_condition {
                self.add_write(&mut operation, 1, has_condition);
            }
            if !self.perform(table, operation, route, timestamp.take()).await? {
                return Ok(());
            }
        }
        self.workload.serial.lock().private_partitions.push(partition);
        Ok(())
    }
}
