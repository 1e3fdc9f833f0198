//! Workload for rows whose cells are written separately and concurrently, through different nodes.
//!
//! Invariant: a write to one cell never removes another cell. Each cell is written once, so in either
//! conflict mode a QUORUM read must return every cell previously acknowledged at QUORUM, in at least one row
//! or sibling.

use super::client::SimClient;
use super::statement::{self, CELLS, UsingClause};
use super::{RECONNECT, TIMEOUTS_MS};
use dunlin_check::oracle::{Rule, Violation, WriteOutcome};
use dunlin_cql::{Body, CqlReply};
use dunlin_types::Consistency;
use dunlin_types::time::SECOND;
use futures::future::join_all;

impl SimClient {
    /// Writes one row after another and reads earlier ones until the workload ends. Returns the violations
    /// found.
    pub async fn fill_cells(mut self) -> Vec<Violation> {
        let mut rows: Vec<Vec<WriteOutcome>> = Vec::new();
        let mut violations = Vec::new();
        while !self.workload.is_over() && violations.is_empty() {
            self.workload.enter();
            let written = self.write_cells(rows.len()).await;
            rows.push(written);
            for row in [rows.len() - 1, self.rng.below(rows.len() as u64) as usize] {
                violations.extend(self.read_cells(row, &rows[row]).await);
            }
            self.workload.leave();
            self.cluster.world.sleep(RECONNECT + self.rng.below(2 * SECOND)).await;
        }
        violations
    }

    fn quorum_of_owners(&mut self) -> UsingClause<'static> {
        let timeout_ms = self.rng.pick(&TIMEOUTS_MS);
        UsingClause {
            is_strict: self.workload.options.sloppy,
            ..UsingClause::plain(Consistency::Quorum, timeout_ms)
        }
    }

    async fn write_cells(&mut self, row: usize) -> Vec<WriteOutcome> {
        let mut writes = Vec::new();
        for cell in CELLS {
            let using = self.quorum_of_owners();
            writes.push((
                self.rng.below(u64::from(self.cluster.len())) as u32,
                self.rng.heavy_tail(0, SECOND),
                statement::set_cell(row, cell, &using),
            ));
        }
        let client = &*self;
        let write = async |(machine, pause, text): (u32, _, String)| {
            client.cluster.world.sleep(pause).await;
            let Some(running) = client.cluster.running(machine) else { return WriteOutcome::NotApplied };
            let reply = client.execute(running, &text).await;
            reply.map_or(WriteOutcome::Unknown, |reply| statement::write_outcome(&reply, client.now()))
        };
        let mut in_flight = Vec::new();
        for each in writes {
            in_flight.push(write(each));
        }
        join_all(in_flight).await
    }

    async fn read_cells(&mut self, row: usize, written: &[WriteOutcome]) -> Option<Violation> {
        let using = self.quorum_of_owners();
        let running = self.node()?;
        let CqlReply { body: Body::Rows { rows, .. }, .. } =
            self.execute(running, &statement::select_cells(row, &using)).await?
        else {
            return None;
        };
        self.cluster.world.trace_event("cells read", &[]);
        CELLS.iter().zip(written).enumerate().find_map(|(at, (cell, outcome))| {
            let shown: Vec<_> = rows.iter().filter_map(|sibling| sibling[at].to_text()).collect();
            let is_foreign = shown.iter().any(|value| **value != statement::cell_value(row, cell));
            let rule = match outcome {
                _ if is_foreign => Rule::UNWRITTEN_VALUE,
                WriteOutcome::NotApplied if !shown.is_empty() => Rule::UNWRITTEN_VALUE,
                WriteOutcome::Acknowledged(_) if shown.is_empty() && self.cluster.disks_lost() == 0 => {
                    Rule::CELL_LOST
                }
                _ => return None,
            };
            let message = format!(
                "cell {cell} of row {row} reads as {shown:?}, but the outcome of its write was {outcome:?}"
            );
            Some(Violation { rule, message })
        })
    }
}
