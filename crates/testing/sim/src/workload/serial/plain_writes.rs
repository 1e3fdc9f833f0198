//! Plain and conditional statements in turn. At QUORUM, and without concurrency, they are linearizable together.

use super::attempts::SerialRoute;
use super::register_text::RANGE_DELETION;
use crate::oracle::linearizability::history::RegisterOperation;
use crate::table_options::SimConditions;
use crate::workload::client::SimClient;
use dunlin_check::oracle::{TableMode, Violation};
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
        // The first write then goes to a row that the second deletes with a range, without naming it.
        let deletes_range = table.is_clustered && self.rng.chance(0.5);
        // Each step is a write without or with a condition, or a read.
        let steps = [Some(false), Some(true), None, Some(false), Some(true), None];
        for (step, has_condition) in steps.into_iter().enumerate() {
            let mut operation = RegisterOperation { partition, ..RegisterOperation::default() };
            if deletes_range && step == 1 {
                operation.writes.extend(RANGE_DELETION);
            }
            if let Some(has_condition) = has_condition {
                self.add_write(&mut operation, if deletes_range && step == 0 { 2 } else { 1 }, has_condition);
            }
            if !self.perform(table, operation, route, timestamp.take()).await? {
                return Ok(());
            }
        }
        self.workload.serial.lock().private_partitions.push(partition);
        Ok(())
    }
}
