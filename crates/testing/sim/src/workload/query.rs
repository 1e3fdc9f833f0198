//! Statements that must succeed, for the phases of a run without random faults.

use super::client::SimClient;
use dunlin_check::oracle::{Rule, Violation};
use dunlin_cql::{Body, CqlReply, ReplyCell};
use dunlin_types::time::{MILLISECOND, Nanos, SECOND};
use std::collections::BTreeSet;

/// Time for which a failed statement is repeated. It covers an outage, and the recovery from wrong clocks.
const REPEAT_FOR: Nanos = 120 * SECOND;

impl SimClient {
    /// Picks a random machine that serves clients and is not `avoided`; the first machine if there is none.
    pub(super) fn ready_machine(&mut self, avoided: &[u32]) -> u32 {
        let ready = self.cluster.ready_machines(avoided);
        ready.get(self.rng.below(ready.len().max(1) as u64) as usize).copied().unwrap_or_default()
    }

    /// Executes a statement that must succeed, and returns the first cell of each row.
    pub(super) async fn query_on(&self, machine: u32, text: &str) -> Result<Vec<String>, Violation> {
        let failed =
            |why: &str| Violation { rule: Rule::FAILED_WITH_QUORUM_UP, message: format!("{text}: {why}") };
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

    /// Repeats a statement until it succeeds, on `machine` or on random ones. Returns its rows, with nulls as empty cells.
    pub(super) async fn query_until_done(
        &mut self,
        machine: Option<u32>,
        text: &str,
    ) -> Result<Vec<Vec<String>>, Violation> {
        let deadline = self.now() + REPEAT_FOR;
        let as_text = |cell: &ReplyCell| cell.to_text().map(|text| String::from(&*text)).unwrap_or_default();
        loop {
            let machine = machine.unwrap_or_else(|| self.ready_machine(&[]));
            let reply = match self.cluster.running(machine) {
                Some(running) => self.execute(running, text).await,
                None => None,
            };
            match &reply {
                Some(CqlReply { body: Body::Rows { rows, .. }, .. }) => {
                    return Ok(rows.iter().map(|row| row.iter().map(as_text).collect()).collect());
                }
                Some(reply) if reply.code().is_none() => return Ok(Vec::new()),
                _ if self.now() > deadline => {
                    return Err(Violation { rule: Rule::NOT_HEALED, message: format!("{text}: {reply:?}") });
                }
                _ => self.cluster.world.sleep(200 * MILLISECOND).await,
            }
        }
    }

    /// Like `query`, for a column of numbers.
    pub(super) async fn query_numbers(&mut self, text: &str) -> Result<BTreeSet<u64>, Violation> {
        Ok(self.query(text).await?.iter().filter_map(|cell| cell.parse().ok()).collect())
    }
}
