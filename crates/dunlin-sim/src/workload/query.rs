//! Statements that must succeed, for the phases of a run without random faults.

use super::client::SimClient;
use dunlin_check::oracle::{Rule, Violation};
use std::collections::BTreeSet;

impl SimClient {
    /// Picks a random machine that serves clients and is not `avoided`; the first machine if there is none.
    pub(super) fn ready_machine(&mut self, avoided: &[u32]) -> u32 {
        let ready = self.cluster.ready_machines(avoided);
        ready.get(self.rng.below(ready.len().max(1) as u64) as usize).copied().unwrap_or_default()
    }

    /// Executes a statement that must succeed, and returns the first cell of each row.
    pub(super) async fn query_on(&self, machine: u32, text: &str) -> Result<Vec<String>, Violation> {
        let failed =
            |why: &str| Violation { rule: Rule::FailedWithQuorumUp, message: format!("{text}: {why}") };
        let running = self.cluster.running(machine).ok_or_else(|| failed("no node is ready"))?;
        let reply = self.execute(running, text).await.ok_or_else(|| failed("no response"))?;
        let lines = String::from_utf8_lossy(&reply.to_bytes()).into_owned();
        if reply.code().is_some() {
            return Err(failed(&lines));
        }
        let cells = lines.lines().filter_map(|line| line.strip_prefix("ROW\t")?.split('\t').next());
        Ok(cells.map(str::to_owned).collect())
    }

    /// Like `query_on`, on a random machine that is ready.
    pub(super) async fn query(&mut self, text: &str) -> Result<Vec<String>, Violation> {
        let machine = self.ready_machine(&[]);
        self.query_on(machine, text).await
    }

    /// Like `query`, for a column of numbers.
    pub(super) async fn query_numbers(&mut self, text: &str) -> Result<BTreeSet<u64>, Violation> {
        Ok(self.query(text).await?.iter().filter_map(|cell| cell.parse().ok()).collect())
    }
}
