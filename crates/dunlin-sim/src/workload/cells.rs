//! Rows whose cells are written one at a time, all at once, through different nodes.
//!
//! What is promised: a write to one cell takes no other cell away. Each cell is written once, so whatever the table does with
//! concurrent writes, a QUORUM read shows every cell that was acknowledged at QUORUM before, in one row or sibling at least.

use super::client::Client;
use super::statement::{self, CELLS, Using};
use super::{RECONNECT, TIMEOUTS_MS};
use crate::executor::SECOND;
use crate::oracle::{Outcome, Rule, Violation};
use dunlin_cql::{Body, Reply};
use dunlin_types::Consistency;
use futures::future::join_all;

impl Client {
    /// Fills one row after another, and reads earlier ones, until the workload is over; what was wrong.
    pub async fn fill_cells(mut self) -> Vec<Violation> {
        let mut rows: Vec<Vec<Outcome>> = Vec::new();
        let mut wrong = Vec::new();
        while !self.workload.is_over() && wrong.is_empty() {
            self.workload.enter();
            let written = self.write_cells(rows.len()).await;
            rows.push(written);
            for row in [rows.len() - 1, self.chance.below(rows.len() as u64) as usize] {
                wrong.extend(self.read_cells(row, &rows[row]).await);
            }
            self.workload.leave();
            self.cluster.world.sleep(RECONNECT + self.chance.below(2 * SECOND)).await;
        }
        wrong
    }

    async fn write_cells(&mut self, row: usize) -> Vec<Outcome> {
        let mut writes = Vec::new();
        for cell in CELLS {
            let using = Using::plain(Consistency::Quorum, self.chance.pick(&TIMEOUTS_MS));
            writes.push((
                self.chance.below(u64::from(self.cluster.len())) as u32,
                self.chance.heavy_tail(0, SECOND),
                statement::set_cell(row, cell, &using),
            ));
        }
        let client = &*self;
        let write = async |(machine, pause, text): (u32, _, String)| {
            client.cluster.world.sleep(pause).await;
            let Some(running) = client.cluster.running(machine) else { return Outcome::NotApplied };
            let reply = client.execute(running, &text).await;
            reply.map_or(Outcome::Unknown, |reply| statement::write_outcome(&reply, client.now()))
        };
        let mut under_way = Vec::new();
        for each in writes {
            under_way.push(write(each));
        }
        join_all(under_way).await
    }

    async fn read_cells(&mut self, row: usize, written: &[Outcome]) -> Option<Violation> {
        let using = Using::plain(Consistency::Quorum, self.chance.pick(&TIMEOUTS_MS));
        let running = self.node()?;
        let Reply { body: Body::Rows { rows, .. }, .. } =
            self.execute(running, &statement::select_cells(row, &using)).await?
        else {
            return None;
        };
        self.cluster.world.note("cells read", &[]);
        CELLS.iter().zip(written).enumerate().find_map(|(at, (cell, outcome))| {
            let shown: Vec<_> = rows.iter().filter_map(|sibling| sibling[at].to_text()).collect();
            let is_foreign = shown.iter().any(|value| **value != statement::cell_value(row, cell));
            let rule = match outcome {
                _ if is_foreign => Rule::FromNowhere,
                Outcome::NotApplied if !shown.is_empty() => Rule::FromNowhere,
                Outcome::Acknowledged(_) if shown.is_empty() && self.cluster.disks_lost() == 0 => {
                    Rule::CellLost
                }
                _ => return None,
            };
            let message = format!("cell {cell} of row {row}, whose write was {outcome:?}, shows {shown:?}");
            Some(Violation { rule, message })
        })
    }
}
