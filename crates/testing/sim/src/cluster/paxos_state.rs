//! Checks of the nodes' Paxos tables after all faults have ended.

use super::SimCluster;
use dunlin_check::oracle::{Rule, Violation};
use dunlin_node::Node;
use dunlin_peers::view::{CountedLayouts, TableView, View};
use dunlin_storage::ReadMode;
use dunlin_types::paxos::PaxosScope;
use dunlin_types::time::{Nanos, SECOND};
use dunlin_types::{Consistency, Record, Token, TokenRange};
use std::sync::Arc;

/// Time limit for all Paxos state to be purged: the TTL of receipts, and some rounds of repair.
const PURGED_WITHIN: Nanos = 600 * SECOND;
/// Interval between compactions while waiting for that.
const COMPACTION_INTERVAL: Nanos = 30 * SECOND;

impl SimCluster {
    /// Waits until the cluster is healthy and no replica stores a proposal with changes.
    ///
    /// # Errors
    ///
    /// Returns a violation if that takes longer than `within`.
    pub async fn wait_until_paxos_finished(self: &Arc<Self>, within: Nanos) -> Result<(), Violation> {
        let deadline = self.world.now() + within;
        let has_changes =
            |record: &Record| matches!(record, Record::Paxos(state) if state.register().is_some());
        loop {
            let healthy = self.wait_until_healthy(within).await;
            healthy.map_err(|why| Violation { rule: why.rule, message: why.message })?;
            let Some(message) = self.find_paxos_record(has_changes) else { return Ok(()) };
            if self.world.now() > deadline {
                return Err(Violation { rule: Rule::PAXOS_UNFINISHED, message });
            }
            self.world.sleep(SECOND / 4).await;
        }
    }

    /// Compacts all nodes from time to time, until their Paxos tables are empty.
    ///
    /// # Errors
    ///
    /// Returns a violation if a record is left after ten minutes.
    pub async fn wait_until_paxos_purged(&self) -> Result<(), Violation> {
        let deadline = self.world.now() + PURGED_WITHIN;
        while let Some(message) = self.find_paxos_record(|_| true) {
            if self.world.now() > deadline {
                return Err(Violation { rule: Rule::PAXOS_STATE_LEFT, message });
            }
            self.world.sleep(COMPACTION_INTERVAL).await;
            for machine in 0..self.len() {
                self.compact(machine, None);
            }
        }
        self.world.trace_event("all Paxos state purged", &[]);
        Ok(())
    }

    /// Describes a record in any node's Paxos tables for which `wanted` is true, or a failure to read them.
    fn find_paxos_record(&self, wanted: fn(&Record) -> bool) -> Option<String> {
        self.running_all().iter().find_map(|running| {
            let name = &running.node.config.node.name;
            match paxos_records(&running.node) {
                Ok(records) => {
                    records.into_iter().find(wanted).map(|record| format!("{name} stores {record:?}"))
                }
                Err(error) => Some(format!("{name} cannot read a Paxos table: {error}")),
            }
        })
    }
}

/// Returns the records of a node's Paxos tables, except for proposals that no majority can finish.
fn paxos_records(node: &Node) -> anyhow::Result<Vec<Record>> {
    let (engine, all, mut records) = (node.store.engine(), usize::MAX, Vec::new());
    let view = node.view();
    for table in view.tables().filter(|table| table.base.is_some()) {
        let (page, _) = engine.scan(table.def.id, TokenRange::ALL, None, all, all, ReadMode::Background)?;
        for entry in page.entries {
            let record = entry.record.decode()?;
            if !lacks_local_majority(&view, table, entry.token, &record) {
                records.push(record);
            }
        }
    }
    Ok(records)
}

/// Returns whether a record is a proposal of a data centre that has replicas, but fewer than a majority of its
/// replication factor, whether they are up or not. It stays unfinished until the operator adds a node there.
fn lacks_local_majority(view: &View, table: &TableView, token: Token, record: &Record) -> bool {
    let Record::Paxos(state) = record else { return false };
    let Some((_, PaxosScope::Local(name))) = state.register() else { return false };
    let replicas = view.replicas(table, token);
    let needs = view.needs(table, &replicas, CountedLayouts::All, Consistency::LocalSerial, Some(&*name));
    needs.iter().all(|need| (1..need.required).contains(&need.members.count()))
}
