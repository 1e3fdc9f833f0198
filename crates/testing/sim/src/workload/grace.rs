//! An operator who raises `gc_grace_seconds` after tombstones were purged, while old hints wait.

use super::client::SimClient;
use super::{KEYSPACE, REINSERTED_TABLE, TABLE};
use crate::options::RAISED_GC_GRACE_S;
use dunlin_types::time::{Nanos, SECOND};

impl SimClient {
    /// Holds all hints back for `lasts`, compacts, and lets them be delivered under a long grace period. The run's own
    /// grace period stays the shortest, so the oracles need no exception.
    pub async fn raise_grace(mut self, lasts: Nanos) {
        let (machine, options) = (self.machine(), &self.workload.options);
        let is_running = self.cluster.running_all().iter().any(|running| running.node.hints.is_paused());
        if !options.has_main_table() || !options.purges_tombstones() || is_running || self.cluster.is_healed()
        {
            return;
        }
        let short = options.gc_grace_s;
        self.workload.enter();
        self.pause_hints(true);
        if options.table.reinserts && !options.skews_clocks() {
            self.delete_hinted_rows(machine).await;
        }
        let until = self.cluster.world.now() + lasts;
        while self.cluster.world.now() < until && !self.workload.is_over() {
            self.cluster.world.sleep(SECOND / 5).await;
        }
        for machine in 0..self.cluster.len() {
            self.cluster.compact(machine, None);
        }
        self.set_grace(RAISED_GC_GRACE_S).await;
        self.cluster.world.sleep(SECOND / 2).await;
        self.pause_hints(false);
        self.cluster.world.sleep(2 * SECOND).await;
        self.set_grace(short).await;
        self.workload.leave();
    }

    fn pause_hints(&self, paused: bool) {
        for running in self.cluster.running_all() {
            running.node.hints.set_paused(None, paused);
        }
    }

    async fn set_grace(&mut self, seconds: u64) {
        let reinserted = self.workload.options.table.reinserts.then_some(REINSERTED_TABLE);
        for table in [TABLE].into_iter().chain(reinserted) {
            let Some(running) = self.node() else { return };
            let alter = format!("ALTER TABLE {KEYSPACE}.{table} WITH gc_grace_seconds = {seconds};");
            self.execute(running, &alter).await;
        }
    }
}
