//! Runs and scripted tests of documents, and of counters that need no majority.

use crate::script::{Script, options, run};
use bytes::Bytes;
use dunlin_node::Node;
use dunlin_peers::message::repair::RepairRequest;
use dunlin_peers::message::{Envelope, ReplicaRequest};
use dunlin_repair::RepairScope;
use dunlin_sim::bug::Bug;
use dunlin_sim::options::SimOptions;
use dunlin_sim::run::SimPlan;
use dunlin_sim::table_options::TablePreset;
use dunlin_transport::{Handler, Incoming};
use dunlin_types::TableId;
use dunlin_types::runtime::BoxFuture;
use parking_lot::Mutex;
use std::sync::Arc;

fn increment(amount: u64, level: &str) -> String {
    format!("UPDATE ks.t USING CONSISTENCY {level} SET v = v + {amount} WHERE k = 'a'")
}

async fn create_counter(script: &Script) {
    script.execute(0, "DROP TABLE ks.t").await;
    let options = "conflicts = 'siblings' AND gc_grace_seconds = 0";
    script.execute(0, &format!("CREATE TABLE ks.t (k text PRIMARY KEY, v counter) WITH {options}")).await;
}

/// Handler whose node adds 2 to the counter just before repair first stores a record of `table` there.
struct IncrementsDuringRepair {
    node: Mutex<Option<Arc<Node>>>,
    table: TableId,
    inner: Arc<dyn Handler>,
}

impl Handler for IncrementsDuringRepair {
    fn handle(self: Arc<Self>, incoming: Incoming) -> BoxFuture<'static, Bytes> {
        let request = Envelope::decode(&incoming.body).map(|envelope| envelope.request);
        let is_store = matches!(request, Ok(ReplicaRequest::Repair(RepairRequest::Store { table, .. })) if table == self.table);
        let node = self.node.lock().take_if(|_| is_store);
        Box::pin(async move {
            if let Some(node) = node {
                assert_eq!(node.session().execute(&increment(2, "ONE")).await.code(), None);
            }
            self.inner.clone().handle(incoming).await
        })
    }
}

/// Deletes an increment of 1 while its node adds 2. The deleting node purges its offset without having seen that, and adds 4.
fn assert_total_after_a_purged_offset(planted: Option<Bug>, total: &'static str) {
    run(SimOptions { planted, repair_interval_s: 0, ..options(3) }, "'dc1': 3", move |script| async move {
        create_counter(&script).await;
        script.execute(0, &increment(1, "ALL")).await;

        script.set_filter(|envelope| {
            !matches!(envelope.request, ReplicaRequest::Merge(_) | ReplicaRequest::Hints(_))
        });
        script.execute(2, "DELETE FROM ks.t USING CONSISTENCY ONE WHERE k = 'a'").await;
        script.sleep(5).await;

        let (table, node) = (script.at().table, Mutex::new(Some(script.node(0))));
        script.cluster.network.wrap_handler(script.cluster.address(0), |inner| {
            Arc::new(IncrementsDuringRepair { node, table, inner })
        });
        let repairer = script.node(2).repairer.clone();
        let repair = async move { drop(repairer.run_once(&RepairScope::default(), &|_| {}).await) };
        script.cluster.world.spawn(script.cluster.host(2), "repair", Box::pin(repair));
        script
            .until("the offset is purged", || {
                script.cluster.compact(2, Some(table));
                script.records(2, table) == 0
            })
            .await;
        assert_eq!(script.read(0, "ONE").await.as_deref(), Some("2"));

        script.set_filter(|_| true);
        script.execute(2, &increment(4, "ALL")).await;
        assert_eq!(script.read(0, "ALL").await.as_deref(), Some(total));
    });
}

#[test]
fn increment_after_a_purge_leaves_the_offsets_of_other_replicas() {
    assert_total_after_a_purged_offset(None, "6");
}

#[test]
fn deleted_increment_returns_if_the_deletion_takes_an_ordinary_dot() {
    assert_total_after_a_purged_offset(Some(Bug::DeletionDotInVector), "7");
}

/// A node loses an increment of 2 that the others have stored. It adds 4 to its own copy, which has only an increment of 1.
fn assert_total_after_a_lost_fsync(planted: Option<Bug>, total: &'static str) {
    run(SimOptions { planted, repair_interval_s: 0, ..options(3) }, "'dc1': 3", move |script| async move {
        create_counter(&script).await;
        script.execute(0, &increment(1, "ALL")).await;

        let disk = script.cluster.disk(0).fs();
        let synced = disk.fork();
        script.cluster.world.hang_disk(script.cluster.host(0));
        script.execute(0, &increment(2, "QUORUM")).await;
        script.cluster.crash(0, true);
        // A power loss may keep what was not synced.
        disk.restore(&synced);
        script.cluster.world.resume_disk(script.cluster.host(0));
        script.start(0).await;
        script.wait_until_healthy().await;
        assert_eq!(script.read(0, "ONE").await.as_deref(), Some("1"));

        script.execute(0, &increment(4, "ALL")).await;
        assert_eq!(script.read(1, "ONE").await.as_deref(), Some(total));
    });
}

#[test]
fn node_that_has_lost_an_increment_begins_another_run() {
    assert_total_after_a_lost_fsync(None, "7");
}

#[test]
fn increments_are_lost_if_a_restarted_node_continues_its_run() {
    assert_total_after_a_lost_fsync(Some(Bug::RunContinuedAfterRestart), "4");
}

#[test]
fn documents_and_counters_are_checked_and_deterministic() {
    let report = |seed| dunlin_sim::run::run(&SimPlan::from_preset(seed, TablePreset::Merging));
    let reports: Vec<_> = (1..4).map(report).collect();
    for report in &reports {
        assert_eq!(report.violations, []);
    }
    for event in ["document in conflict read", "count read", "count deleted", "retry must count once"] {
        assert!(reports.iter().any(|report| report.coverage.contains_key(event)), "{event}");
    }
    assert_eq!(report(1).hash, reports[0].hash);
}
