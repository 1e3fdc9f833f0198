//! `TRUNCATE` and its undo, on a cluster without other faults.
//!
//! Invariants: no statement fails with INVALID because of a `TRUNCATE`. No earlier row outlasts it, and every write that
//! begins after it does. A successful undo yields exactly the rows from before, even if a node missed their last changes.

use super::client::SimClient;
use super::topology::simple;
use dunlin_check::oracle::{Rule, Violation};
use dunlin_node::maintenance::restore::{RestoreCalls, RestoreParams, TableRestore};
use dunlin_types::TableId;
use dunlin_types::time::{MILLISECOND, Nanos, SECOND};
use futures::future::{join, try_join_all};
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};

const USING: &str = "USING CONSISTENCY QUORUM AND TIMEOUT 10s";
/// Time limit for the cluster to become healthy, and for the automatic snapshots.
const SETTLE_WITHIN: Nanos = 120 * SECOND;
/// Number of clients that use the table while it is truncated, and of the writes of each.
const RACERS: u64 = 3;
const WRITES: u64 = 4;

/// Returns the insertion of a row. Three consecutive rows share a partition.
fn insert(row: u64) -> String {
    format!("INSERT INTO emptied.t (k, c, v) VALUES ({}, {row}, 1)", row / 3)
}

fn violation(rule: Rule, message: String) -> Violation {
    Violation { rule, message }
}

impl SimClient {
    /// Truncates a table under reads and writes, drops it while a node is down, and undoes that.
    ///
    /// # Errors
    ///
    /// Returns a violation if a statement or the undo fails or has a wrong result, or the cluster does not recover.
    pub async fn truncate_and_undo(mut self) -> Result<(), Violation> {
        if self.settle().await? < 3 {
            return Ok(());
        }
        self.cluster.world.trace_event("fault topology", &[]);
        let conflicts = self.rng.pick(&["siblings", "last_write_wins"]);
        let columns = "(k int, c int, v int, PRIMARY KEY (k, c))";
        self.query(&format!("CREATE KEYSPACE emptied WITH replication = {};", simple(3))).await?;
        for table in ["t", "undone"] {
            self.query(&format!("CREATE TABLE emptied.{table} {columns} WITH conflicts = '{conflicts}';"))
                .await?;
        }
        self.truncate_under_load().await?;
        self.undo_with_a_late_node().await?;
        self.cluster.world.trace_event("truncation undone", &[]);
        self.query("DROP KEYSPACE emptied;").await.map(drop)
    }

    /// Waits until the cluster is healthy, and returns its size.
    async fn settle(&self) -> Result<usize, Violation> {
        let nodes = self.cluster.wait_until_healthy(SETTLE_WITHIN).await;
        nodes.map(|nodes| nodes.len()).map_err(|why| violation(why.rule, why.message))
    }

    async fn insert_rows(&mut self, rows: Range<u64>) -> Result<(), Violation> {
        for row in rows {
            self.query(&format!("{} {USING};", insert(row))).await?;
        }
        Ok(())
    }

    /// Checks that the table has all `required` rows, and none but those that are `allowed`.
    async fn expect_rows(
        &mut self,
        table: &str,
        required: &BTreeSet<u64>,
        allowed: &BTreeSet<u64>,
    ) -> Result<(), Violation> {
        let found = self.query_numbers(&format!("SELECT c FROM emptied.{table} {USING};")).await?;
        let rule = match (found.is_subset(allowed), found.is_superset(required)) {
            (true, true) => return Ok(()),
            (false, _) => Rule::RESURRECTION,
            (true, false) => Rule::ACKNOWLEDGED_WRITE_LOST,
        };
        Err(violation(
            rule,
            format!("emptied.t has the rows {found:?}; needed {required:?}, allowed {allowed:?}"),
        ))
    }

    async fn truncate_under_load(&mut self) -> Result<(), Violation> {
        self.insert_rows(0..3).await?;
        let (truncator, delay) = (self.ready_machine(&[]), self.rng.below(20 * MILLISECOND));
        let plans: Vec<_> =
            (1..=RACERS).map(|racer| (racer, self.ready_machine(&[]), self.rng.below(3))).collect();
        let (this, has_returned) = (&*self, &AtomicBool::new(false));
        let race = |(racer, machine, kind): (u64, u32, u64)| async move {
            let mut later = Vec::new();
            for row in racer * 100..racer * 100 + WRITES {
                later.extend(has_returned.load(Ordering::Relaxed).then_some(row));
                let write = match kind {
                    0 => format!("{} {USING};", insert(row)),
                    1 => format!("{} IF NOT EXISTS {USING};", insert(row)),
                    _ => format!("BEGIN BATCH {USING} {}; {}; APPLY BATCH;", insert(row), insert(row + 50)),
                };
                this.query_on(machine, &write).await?;
                this.query_on(machine, &format!("SELECT c FROM emptied.t WHERE k = 0 {USING};")).await?;
            }
            Ok::<_, Violation>(later)
        };
        let truncate = async {
            this.cluster.world.sleep(delay).await;
            let done = this.query_on(truncator, "TRUNCATE emptied.t;").await;
            has_returned.store(true, Ordering::Relaxed);
            done
        };
        let races: Vec<_> = plans.into_iter().map(race).collect();
        let (later, truncated) = join(try_join_all(races), truncate).await;
        truncated?;
        let required = later?.into_iter().flatten().collect();
        self.expect_rows("t", &required, &(100..(RACERS + 1) * 100).collect()).await
    }

    async fn undo_with_a_late_node(&mut self) -> Result<(), Violation> {
        self.query("TRUNCATE emptied.t;").await?;
        self.insert_rows(0..12).await?;
        let (cluster, late) = (self.cluster.clone(), self.ready_machine(&[]));
        cluster.kill_and_wait(&[late]).await;
        for deleted in ["k = 0", "k = 1 AND c < 5", "k = 2 AND c = 6"] {
            self.query(&format!("DELETE FROM emptied.t {USING} WHERE {deleted};")).await?;
        }
        self.insert_rows(12..15).await?;
        let rows: BTreeSet<u64> = (5..15).filter(|row| *row != 6).collect();
        let (machine, is_early) = (self.ready_machine(&[]), self.rng.chance(0.5));
        let id =
            cluster.running(machine).and_then(|on| Some(on.node.view().schema.table("emptied", "t")?.id));
        let Some(id) = id else { return Ok(()) };
        // `TRUNCATE` would need the node that is down, and so would a new table of the same name.
        self.query("DROP TABLE emptied.t;").await?;
        // This is rejected if the node that is down has the only replica of some token in its data center.
        if is_early && self.undo(machine, id).await.is_ok() {
            self.expect_rows("undone", &rows, &rows).await?;
        }
        cluster.start(late);
        cluster.world.sleep(MILLISECOND).await;
        self.settle().await?;
        // Until the next gossip round, the node may still have the others' reports that they do not hear it.
        let deadline = self.now() + SETTLE_WITHIN;
        while self.now() < deadline
            && cluster.running_all().iter().any(|on| !on.node.view().broken_links.is_empty())
        {
            cluster.world.sleep(100 * MILLISECOND).await;
        }
        self.undo(late, id)
            .await
            .map_err(|why| violation(Rule::NOT_HEALED, format!("the undo failed: {why}")))?;
        self.expect_rows("undone", &rows, &rows).await
    }

    /// Restores the automatic snapshot of table `id` through a machine, once all running nodes have taken it.
    async fn undo(&self, machine: u32, id: TableId) -> Result<u64, String> {
        let deadline = self.now() + SETTLE_WITHIN;
        while self.now() < deadline
            && self.cluster.running_all().iter().any(|on| on.node.store.engine().tables().contains(&id))
        {
            self.cluster.world.sleep(10 * MILLISECOND).await;
        }
        let running = self.cluster.running(machine).ok_or("the node is down")?;
        let (coordinator, store) = (running.node.coordinator().clone(), running.node.store.clone());
        let into = running
            .node
            .view()
            .schema
            .shared_table("emptied", "undone")
            .cloned()
            .ok_or("the table is gone")?;
        let (name, table) = (format!("dropped-emptied.t-{id}"), "emptied.t".to_owned());
        let params = RestoreParams { name, table, ..RestoreParams::default() };
        let restore = async move {
            let restore = TableRestore::prepare(RestoreCalls { coordinator, store }, &params).await?;
            Ok(restore.run(&into, |_| {}).await?.rows)
        };
        self.run_in_process(&running, 0, restore).await.ok_or("no response")?
    }
}
