//! Workloads that use Paxos: registers, leases and counters, for [`crate::oracle::linearizability::check_serial`].

mod attempts;
mod counters;
mod plain_writes;
mod register_text;
mod registers;

use super::RECONNECT;
use super::client::SimClient;
use crate::table_options::SimConditions;
use dunlin_check::oracle::Violation;

impl SimClient {
    /// Uses registers and counters until the workload ends or a reply is invalid; returns that violation.
    pub async fn send_conditional_statements(mut self, table: SimConditions) -> Option<Violation> {
        self.workload.enter();
        let result = self.use_registers_and_counters(table).await;
        self.workload.leave();
        result.err()
    }

    async fn use_registers_and_counters(&mut self, table: SimConditions) -> Result<(), Violation> {
        while !self.workload.is_over() {
            if !table.has_registers || (table.has_counters && self.rng.chance(0.4)) {
                self.use_counter(table).await?;
            } else if self.rng.chance(0.04) {
                self.alternate_with_plain_writes(table).await?;
            } else {
                self.use_register(table).await?;
            }
            // Clients often resume at the same instant, so that few statements cause much contention.
            let pause = if self.rng.chance(0.5) {
                table.think_time - self.now() % table.think_time
            } else {
                self.rng.heavy_tail(RECONNECT, 7 * table.think_time)
            };
            self.cluster.world.sleep(pause).await;
        }
        for retry in std::mem::take(&mut self.late_retries) {
            let Some(running) = self.node_in(retry.center) else { continue };
            let attempt = self.attempt_at(running, &retry.text).await?;
            retry.index.map_or(Ok(()), |index| self.record_response(table, index, &attempt))?;
        }
        Ok(())
    }

    /// Reads every register and counter of a healthy cluster.
    ///
    /// # Errors
    ///
    /// Returns a violation if a reply is invalid, or a read keeps failing.
    pub async fn read_final_serial_state(mut self, table: SimConditions) -> Result<(), Violation> {
        self.read_all_registers(table).await?;
        self.read_all_counters(table).await
    }
}
