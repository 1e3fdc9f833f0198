//! Integration tests that Merkle trees survive a restart and are verified against the data.

use crate::data_loss::cleanup;
use crate::hub::{Hub, run};
use crate::support::{config, is_converged, ok, start, stop, until};
use dunlin_node::Node;
use dunlin_node::config::Config;
use dunlin_ranges::RangeEvent;
use dunlin_repair::RepairScope;
use dunlin_repair::merkle::leaf::LeafRead;
use dunlin_storage::TableObserver;
use dunlin_testkit::fs::MemFs;
use dunlin_types::{Micros, TableId};
use std::sync::Arc;
use std::sync::atomic::Ordering;

fn manual_repair(i: u16, verify_interval_s: u64) -> Config {
    let mut config = config(i, 3);
    config.cluster.vnodes = 16;
    config.repair.interval_s = 0;
    config.repair.verify_interval_s = verify_interval_s;
    config
}

/// Starts three nodes, writes rows, and lets the first node flush them and repair.
async fn repaired(verify_interval_s: u64) -> (Arc<Hub>, [MemFs; 3], Vec<Arc<Node>>, TableId) {
    let (hub, disks) = (Arc::new(Hub::default()), [MemFs::new(), MemFs::new(), MemFs::new()]);
    let start = |(i, disk)| start(&hub, disk, manual_repair(i, verify_interval_s), i);
    let nodes: Vec<_> = (1..).zip(&disks).map(start).collect();
    until("three nodes in one layout", || is_converged(&nodes, 3)).await;
    for k in 0..40 {
        ok(
            &nodes[0],
            &format!("INSERT INTO dunlin.kv (key, value) VALUES ('{k}', 'v') USING CONSISTENCY ALL"),
        )
        .await;
    }
    nodes[0].flush().await.expect("flush");
    let reports = nodes[0].repairer.run_once(&RepairScope::default(), &|_| {}).await;
    assert!(reports.iter().all(|pair| matches!(pair.result, Some(Ok(_)))));
    let table = nodes[0].view().schema.table("dunlin", "kv").expect("the default table").id;
    (hub, disks, nodes, table)
}

fn leaves(node: &Node, table: TableId) -> Vec<Option<LeafRead>> {
    let trees = node.repairer.trees();
    let plans = trees.ranges(table).into_iter().filter_map(|range| trees.plan(table, range, Micros(0)));
    plans.flat_map(|plan| plan.cached().collect::<Vec<_>>()).collect()
}

#[test]
fn trees_survive_a_clean_stop_and_a_crash() {
    run(async {
        let (hub, disks, mut nodes, table) = repaired(0).await;
        let before = leaves(&nodes[0], table);
        assert_eq!(before.iter().flatten().map(|leaf| leaf.records).sum::<u32>(), 40);
        stop(nodes.remove(0)).await;
        nodes.insert(0, start(&hub, &disks[0], manual_repair(1, 0), 1));
        assert_eq!(leaves(&nodes[0], table), before);

        until("the node has returned", || is_converged(&nodes, 3)).await;
        ok(&nodes[0], "INSERT INTO dunlin.kv (key, value) VALUES ('new', 'v') USING CONSISTENCY ALL").await;
        let crashed = disks[0].fork();
        crashed.crash(1);
        let alone = start(&Arc::new(Hub::default()), &crashed, manual_repair(1, 0), 1);
        let after = leaves(&alone, table);
        assert_eq!((after.len(), after.iter().flatten().count()), (before.len(), before.len() - 1));
    });
}

#[test]
fn trees_of_owned_ranges_survive_a_requested_cleanup() {
    run(async {
        let (_hub, _disks, nodes, table) = repaired(0).await;
        let before = leaves(&nodes[0], table);
        cleanup(&nodes[0]).await;
        assert_eq!(leaves(&nodes[0], table), before);
    });
}

/// Regression: a Merkle leaf with a purged tombstone was valid again after a restart.
#[test]
fn a_leaf_with_a_tombstone_is_not_restored_without_its_horizon() {
    run(async {
        let (hub, disks, mut nodes, table) = repaired(0).await;
        ok(&nodes[0], "DELETE FROM dunlin.kv USING CONSISTENCY ALL WHERE key = '0'").await;
        for k in 0..8 {
            let insert =
                format!("INSERT INTO dunlin.kv (key, value) VALUES ('new{k}', 'v') USING CONSISTENCY ALL");
            ok(&nodes[0], &insert).await;
        }
        let labels = |node: &Node, horizon: Micros| {
            let trees = node.repairer.trees();
            let plans = trees.ranges(table).into_iter().filter_map(|range| trees.plan(table, range, horizon));
            plans.flat_map(|plan| plan.labels().collect::<Vec<_>>()).collect::<Vec<_>>()
        };
        let expected = labels(&nodes[0], Micros(u64::MAX));
        assert_ne!(expected, labels(&nodes[0], Micros(0)));
        // As if the ranges had been given away after the last checkpoint.
        nodes[0].repairer.core().ranges.apply(table, RangeEvent::Pruned(&|_| false, &|_| true));
        stop(nodes.remove(0)).await;
        let restarted = start(&hub, &disks[0], manual_repair(1, 0), 1);
        assert_eq!(labels(&restarted, Micros(0)), expected);
    });
}

#[test]
fn verification_replaces_a_wrong_leaf_and_discards_its_repair_times() {
    run(async {
        let (_hub, _disks, nodes, table) = repaired(1).await;
        let (repairer, right) = (&nodes[0].repairer, leaves(&nodes[0], table));
        let mut parts = Vec::new();
        repairer.trees().save(table, true, &mut |part| parts.push(part.to_vec()));
        // The sum of the first tree's last leaf is followed by three fields of one byte.
        let at = parts[0].len() - 4;
        parts[0][at] ^= 1;
        repairer.trees().restore(table, &[vec![&parts[0][..]]]).expect("a valid tree");
        assert_ne!(leaves(&nodes[0], table), right);

        until("the leaf is found", || repairer.stats.leaves_wrong.load(Ordering::Relaxed) == 1).await;
        assert_eq!(leaves(&nodes[0], table), right);
        let is_repaired =
            |range| repairer.core().ranges.repaired_at(table, range, &[nodes[1].host()].into()).is_ok();
        let ranges = repairer.trees().ranges(table);
        assert_eq!((is_repaired(ranges[0]), is_repaired(ranges[1])), (false, true));
    });
}

#[test]
fn verification_resets_the_label_of_a_written_leaf_to_its_sum() {
    run(async {
        let (_hub, _disks, nodes, table) = repaired(1).await;
        ok(&nodes[0], "INSERT INTO dunlin.kv (key, value) VALUES ('0', 'w') USING CONSISTENCY ALL").await;
        let trees = nodes[0].repairer.trees();
        let is_reset = |range| {
            let plan = trees.plan(table, range, Micros(0)).expect("a tree");
            plan.cached().map(|leaf| leaf.map(|leaf| leaf.sum)).eq(plan.labels())
        };
        until("all labels are sums", || trees.ranges(table).into_iter().all(is_reset)).await;
    });
}
