//! Workload for rows that are written again after their tombstones may have been purged.
//!
//! Each row gets the cell `old`, is deleted some seconds later, and much later gets the cell `new`.
//! Invariant: after an acknowledged deletion, `old` is absent at the end, even if a replica is restored to a
//! state from before the deletion. In one partition all timestamps are decades old, so that tombstones are
//! purged by their local deletion times.

use super::client::SimClient;
use super::rows::SimRow;
use super::statement::UsingClause;
use super::{KEYSPACE, REINSERTED_TABLE};
use crate::fault::SimFault;
use dunlin_testkit::executor::WALL_START_MICROS;
use dunlin_types::Consistency;
use dunlin_types::schema::SortOrder;
use dunlin_types::time::{Nanos, SECOND};
use futures::future::join_all;

/// Number of rows in a run.
const ROWS: u64 = 24;

impl SimClient {
    /// Writes, deletes and rewrites rows at random times of the run.
    pub async fn reinsert_rows(mut self) {
        let duration = self.workload.options.duration;
        let mut draw = |number| {
            let pauses = [duration / 3, duration / 4, 2 * duration / 3];
            (number, pauses.map(|longest| (self.rng.between(SECOND, SECOND + longest), self.machine())))
        };
        let rows: Vec<_> = (0..ROWS).map(&mut draw).collect();
        join_all(rows.into_iter().map(|(number, steps)| self.reinsert(number, steps))).await;
    }

    async fn reinsert(&self, number: u64, steps: [(Nanos, u32); 3]) -> Option<()> {
        let (k, c) = (format!("p{}", number % 3), format!("c{number:02}"));
        let epoch = if number.is_multiple_of(3) { 0 } else { WALL_START_MICROS };
        let range = format!("k = '{k}' AND c >= '{c}' AND c < '{c}z'");
        let row = SimRow::Clustered(k, c, SortOrder::Ascending);
        let (table, relations) = (format!("{KEYSPACE}.{REINSERTED_TABLE}"), row.relations());
        let set = |column: &str, using: &str| {
            format!("UPDATE {table} {using} SET {column} = 'x' WHERE {relations};")
        };
        // ALL leaves no copy of the write in flight, which could arrive after the tombstone is purged.
        self.execute_later(steps[0], epoch, Consistency::All, |using| set("old", using)).await?;
        let deleted = if number.is_multiple_of(2) { &range } else { &relations };
        self.execute_later(steps[1], epoch, Consistency::Quorum, |using| {
            format!("DELETE FROM {table} {using} WHERE {deleted};")
        })
        .await?;
        self.workload.deleted_rows.lock().push(row);
        self.execute_later(steps[2], epoch, Consistency::Quorum, |using| set("new", using)).await
    }

    /// Writes rows while `machine` cannot reach the next one, and deletes them through a third. Their hints remain.
    pub(super) async fn delete_hinted_rows(&self, machine: u32) {
        let [a, b, third] = [0, 1, 2].map(|next| (machine + next) % self.workload.options.nodes);
        self.cluster.inject(SimFault::Cut { a, b, lasts: 4 * SECOND });
        join_all((0..4).map(|number| self.delete_hinted_row(number, [a, third]))).await;
    }

    async fn delete_hinted_row(&self, number: u64, [writer, deleter]: [u32; 2]) -> Option<()> {
        let row = SimRow::Clustered(format!("h{number}"), format!("c{}", self.now()), SortOrder::Ascending);
        let epoch = if number == 0 { 0 } else { WALL_START_MICROS };
        let (table, relations) = (format!("{KEYSPACE}.{REINSERTED_TABLE}"), row.relations());
        let set = |using: &str| format!("UPDATE {table} {using} SET old = 'x' WHERE {relations};");
        self.execute_later((0, writer), epoch, Consistency::Quorum, set).await?;
        let delete = |using: &str| format!("DELETE FROM {table} {using} WHERE {relations};");
        self.execute_later((3 * SECOND, deleter), epoch, Consistency::Quorum, delete).await?;
        self.workload.deleted_rows.lock().push(row);
        Some(())
    }

    /// After a pause, executes a write on the first running machine from `machine` on. Its timestamp is the
    /// run's time plus `epoch` microseconds. Returns `None` unless it is acknowledged.
    async fn execute_later(
        &self,
        (pause, machine): (Nanos, u32),
        epoch: u64,
        level: Consistency,
        text: impl Fn(&str) -> String,
    ) -> Option<()> {
        self.cluster.world.sleep(pause).await;
        let running = (machine..self.cluster.len()).chain(0..machine).find_map(|at| self.cluster.running(at));
        let running = running.filter(|_| !self.workload.is_over())?;
        let timestamp = Some(epoch + self.now() / 1000);
        let text = text(&UsingClause { timestamp, ..UsingClause::plain(level, 3000) }.text());
        self.workload.enter();
        let reply = self.execute(running, &text).await;
        self.workload.leave();
        reply?.code().is_none().then_some(())
    }
}
