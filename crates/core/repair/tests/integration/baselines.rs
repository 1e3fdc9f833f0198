//! Repair of what has changed since the last repair of two replicas.

use super::RepairSummary;
use super::cluster::{RepairTestCluster, TABLE, host, member, text_table, view};
use dunlin_repair::{RepairOutcome, RepairScope};
use dunlin_storage::TableObserver;
use dunlin_types::{Key, KeyRef};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

/// Returns three equal replicas of `rows` rows in SSTables, with at most 256 leaves each, which all pairs have repaired.
fn repaired(rows: u32) -> RepairTestCluster {
    let cluster = RepairTestCluster::with_leaves(3, 3, 256);
    for node in 0..3 {
        for key in 0..rows {
            cluster.put(node, key, 1);
        }
        cluster.nodes[node].store.flush(TABLE);
    }
    // The trees are folded while they are built, and some are then built again.
    while repair_all(&cluster) > 0 {}
    cluster
}

pub fn records_read(cluster: &RepairTestCluster) -> u64 {
    cluster.nodes.iter().map(|node| node.repairer.stats.records_read.load(Relaxed)).sum()
}

/// Repairs one pair. Returns the outcome, and the number of records that all nodes have read.
pub fn repair(cluster: &RepairTestCluster, node: usize, peer: usize) -> (RepairOutcome, u64) {
    let before = records_read(cluster);
    let scope = RepairScope { peers: Some(vec![host(peer)]), ..RepairScope::default() };
    let report = cluster.sim.run(cluster.nodes[node].repairer.run_once(&scope, &|_| {}));
    assert!(report.is_complete(), "{report:?}");
    (report.total().outcome, records_read(cluster) - before)
}

/// Repairs every pair, and returns the number of records read.
pub fn repair_all(cluster: &RepairTestCluster) -> u64 {
    [(0, 1), (1, 2), (2, 0)].into_iter().map(|(node, peer)| repair(cluster, node, peer).1).sum()
}

#[test]
fn missed_writes_cost_the_same_whatever_the_replicas_hold() {
    for rows in [2_000, 16_000] {
        let cluster = repaired(rows);
        for key in 0..50 {
            cluster.put(0, key, 2);
            cluster.put(1, key, 2);
        }
        cluster.nodes[0].store.flush(TABLE);
        let (outcome, read) = repair(&cluster, 2, 0);
        // The source finds each change, and both replicas list it.
        assert_eq!((outcome.records_received, read), (50, 150), "{rows} rows");
        assert!(cluster.contents(2) == cluster.contents(0));
    }
}

#[test]
fn baselines_with_a_node_that_has_left_are_discarded() {
    let cluster = repaired(16_000);
    let without_last = Arc::new(cluster.layouts[0].next(3, vec![member(0), member(1)], vec![]));
    cluster.nodes[0].views.set(view(0, &[without_last], &cluster.schema, 2));
    cluster.sim.run(cluster.nodes[0].repairer.drop_unowned());
    cluster.refresh_view(0);

    cluster.put(0, 0, 2);
    let [with_member, with_former_member] = [1, 2].map(|peer| repair(&cluster, 0, peer).1);
    assert_eq!(with_member, 3, "only the changed record is read");
    assert!(with_former_member > 16_000 / 256, "the whole leaf is read, not {with_former_member} records");
}

#[test]
fn labels_become_equal_again_without_a_read_of_their_leaves() {
    let cluster = repaired(8_000);
    // The replica that missed these writes gets only their merge, and so has other labels afterwards.
    for (node, written) in [(0, 2), (0, 3), (1, 2), (1, 3)] {
        for key in 0..20 {
            cluster.put(node, key, written);
        }
    }
    let reads: Vec<u64> = (0..4).map(|_| repair_all(&cluster)).collect();
    assert!(reads[0] > 0 && reads.iter().sum::<u64>() <= 20 * 20 && reads[3] == 0, "{reads:?}");
    assert!(cluster.contents(2) == cluster.contents(0));
}

#[test]
fn repair_of_other_replicas_does_not_hide_changes_from_an_absent_one() {
    let cluster = repaired(2_000);
    for key in 0..3 {
        cluster.put(0, key, 2);
        repair(&cluster, 0, 1);
    }
    assert_eq!(repair(&cluster, 1, 2).0.records_sent, 3);
}

#[test]
fn only_a_completed_repair_is_a_baseline() {
    let cluster = repaired(2_000);
    cluster.put(0, 7, 2);
    let run = |scope: RepairScope| cluster.sim.run(cluster.nodes[0].repairer.run_once(&scope, &|_| {}));
    let preview = run(RepairScope { preview: true, ..RepairScope::default() });
    assert_eq!(preview.total().outcome.records_differing, 2);
    cluster.nodes[1].store.read_only.store(true, Relaxed);
    assert!(!run(RepairScope::default()).is_complete());
    cluster.nodes[1].store.read_only.store(false, Relaxed);
    assert_eq!(repair(&cluster, 1, 0).0.records_received, 1);
}

#[test]
fn record_that_a_disk_has_lost_is_repaired_once_its_leaf_is_read() {
    for (node, peer) in [(0, 1), (1, 0)] {
        let cluster = repaired(500);
        cluster.put(0, 9_999, 2);
        let key = Key::new(9_999u32.to_be_bytes().to_vec()).unwrap();
        let token = cluster.layouts[0].token(&text_table(), &key);
        let record = cluster.nodes[0].store.peek(&key).unwrap();
        let trees = cluster.nodes[1].repairer.trees();
        record.with_checked(|record| trees.written(KeyRef::new(TABLE, token, &key), record)).unwrap();
        assert_eq!(repair(&cluster, node, peer), (RepairOutcome::default(), 0), "the labels hide the loss");

        trees.invalidate_leaf(TABLE, token);
        assert_eq!(repair(&cluster, node, peer).0.records_differing, 1);
        assert!(cluster.contents(1) == cluster.contents(0));
    }
}

#[test]
fn leaf_of_which_much_has_changed_is_read_whole() {
    let cluster = repaired(4_000);
    for key in 0..4_000 {
        cluster.put(0, key, 2);
    }
    assert_eq!(repair(&cluster, 0, 1).0.records_sent, 4_000);
    assert!(cluster.contents(1) == cluster.contents(0));
}

#[test]
fn every_repair_makes_its_pair_equal() {
    let cluster = repaired(300);
    let mut random = 1u64;
    let mut below = |bound: u64| {
        random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (random >> 33) % bound
    };
    for step in 0..400 {
        let node = below(3) as usize;
        match below(8) {
            0 => cluster.nodes[node].store.flush(TABLE),
            1 | 2 => {
                let peer = (node + 1 + below(2) as usize) % 3;
                repair(&cluster, node, peer);
                assert!(cluster.contents(node) == cluster.contents(peer), "step {step}");
            }
            _ => cluster.put(node, below(12) as u32, step / 8 + below(4)),
        }
    }
}
