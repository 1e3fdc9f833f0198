//! Rows that are written and deleted while all clocks are ahead.
//!
//! Invariant: after the correction and all faults of the run, exactly the rows that were not deleted are present.

use super::KEYSPACE;
use super::client::SimClient;
use dunlin_check::oracle::{Rule, Violation};
use std::collections::BTreeSet;

const USING: &str = "USING CONSISTENCY ALL AND TIMEOUT 10s";
/// Number of rows that are written. The odd ones are deleted.
const ROWS: u64 = 12;

impl SimClient {
    /// Fills a table of its own. Returns whether every statement was acknowledged.
    pub async fn write_rows_ahead(mut self) -> bool {
        let conflicts = self.rng.pick(&["siblings", "last_write_wins"]);
        let grace_s = self.workload.options.gc_grace_s;
        let mut statements = vec![format!(
            "CREATE TABLE {KEYSPACE}.ahead (k int PRIMARY KEY, v int) \
             WITH conflicts = '{conflicts}' AND gc_grace_seconds = {grace_s};"
        )];
        for row in 0..ROWS {
            statements.push(format!("INSERT INTO {KEYSPACE}.ahead (k, v) VALUES ({row}, 1) {USING};"));
        }
        for row in (1..ROWS).step_by(2) {
            statements.push(format!("DELETE FROM {KEYSPACE}.ahead {USING} WHERE k = {row};"));
        }
        for text in statements {
            if self.query(&text).await.is_err() {
                return false;
            }
        }
        true
    }

    /// Checks the table of [`SimClient::write_rows_ahead`], if all its replicas respond.
    ///
    /// # Errors
    ///
    /// Returns a violation if a row is missing, or a deleted one is present.
    pub async fn check_rows_ahead(mut self) -> Result<(), Violation> {
        // A schema fault may remove one more replica for a while.
        let lost = self.cluster.disks_lost();
        if lost > 0 && lost + 1 >= self.workload.options.replicas.iter().sum::<usize>() {
            return Ok(());
        }
        let select = format!("SELECT k FROM {KEYSPACE}.ahead {USING};");
        let Ok(found) = self.query_numbers(&select).await else { return Ok(()) };
        self.cluster.world.trace_event("rows from the future checked", &[]);
        let kept: BTreeSet<u64> = (0..ROWS).step_by(2).collect();
        if found == kept {
            return Ok(());
        }
        let rule = if found.is_subset(&kept) { Rule::AcknowledgedWriteLost } else { Rule::Resurrection };
        Err(Violation {
            rule,
            message: format!("{KEYSPACE}.ahead has the rows {found:?} instead of {kept:?}"),
        })
    }
}
