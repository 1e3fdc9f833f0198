//! Repair of small tables, and of many tables at once.

use super::cluster::{RepairTestCluster, TABLE, host, schema};
use super::{RepairSummary, purged};
use dunlin_repair::{PairOutcome, RepairScope};
use dunlin_types::{TableId, Token};
use std::sync::atomic::Ordering;

#[test]
fn small_table_gets_trees_only_where_it_differs() {
    let cluster = RepairTestCluster::new(2, 2);
    for key in 0..20 {
        for node in 0..2 {
            cluster.put(node, key, 50);
        }
    }
    let repairer = |node: usize| &cluster.nodes[node].repairer;
    let repair = || cluster.sim.run(repairer(0).run_once(&RepairScope::default(), &|_| {})).total();
    let trees = |node: usize| repairer(node).trees().ranges(TABLE).len();
    // A later horizon makes the peer report every range.
    purged(&cluster, 1, 10);
    assert_eq!(repair(), PairOutcome { ranges: 16, ..PairOutcome::default() });
    assert_eq!((trees(0), trees(1)), (0, 0));
    cluster.put(1, 3, 60);
    let total = repair();
    assert_eq!((total.ranges_differing, total.outcome.records_received), (1, 1));
    assert!(cluster.contents(0) == cluster.contents(1));
    assert!(trees(0) == 1 && trees(1) <= 1);
    assert_eq!(repair().ranges_differing, 0);
}

#[test]
fn peer_that_compares_one_root_at_a_time_is_not_sent_all_others_each_time() {
    let cluster = RepairTestCluster::new(2, 2);
    for key in 0..100 {
        cluster.put(0, key, 50);
    }
    let skipped = cluster.nodes[1].source_faults.skipped_roots.get_or_init(Default::default);
    let total = cluster.sim.run(cluster.nodes[0].repairer.run_once(&RepairScope::default(), &|_| {})).total();
    assert!(cluster.contents(0) == cluster.contents(1));
    assert!((1..2 * total.ranges).contains(&skipped.load(Ordering::Relaxed)), "{skipped:?}");
}

#[test]
fn tables_share_the_end_of_their_exchanges_and_fail_with_it() {
    let mut cluster = RepairTestCluster::new(3, 3);
    let tables = [TABLE, TableId(8), TableId(9)];
    cluster.schema = schema(&tables);
    for node in 0..3 {
        cluster.refresh_view(node);
    }
    cluster.nodes[1].restarts.store(true, Ordering::Relaxed);
    let report = cluster.sim.run(cluster.nodes[0].repairer.run_once(&RepairScope::default(), &|_| {}));
    assert_eq!((report.len(), cluster.calls()), (6, 2 * (3 + 1)));
    assert!(report.iter().all(|pair| matches!(pair.result, Some(Ok(_))) == (pair.peer == host(2))));
    let range = cluster.layouts[0].range_of(cluster.layouts[0].vnode_of(Token(0)));
    for table in tables {
        let is_repaired = |(node, peer): (usize, usize)| {
            cluster.nodes[node].core.node.ranges.repaired_at(table, range, &[host(peer)].into()).is_ok()
        };
        assert_eq!([(0, 1), (1, 0), (0, 2), (2, 0)].map(is_repaired), [false, false, true, true]);
    }
}

#[test]
fn repair_does_not_count_while_one_owner_lacks_the_newest_layout() {
    let mut cluster = RepairTestCluster::new(3, 2);
    cluster.grow(&[0, 2]);
    let range = cluster.layouts[0].range_of(cluster.layouts[0].vnode_of(Token(0)));
    let is_repaired = |node: usize| {
        cluster.nodes[node].core.node.ranges.repaired_at(TABLE, range, &[host(1 - node)].into()).is_ok()
    };
    let repair = |node: usize| {
        let report = cluster.sim.run(cluster.nodes[node].repairer.run_once(&RepairScope::default(), &|_| {}));
        report.iter().all(|pair| matches!(pair.result, Some(Ok(_))))
    };
    // Node 1 would purge without regard to node 2, which may be copying a deleted value from node 0.
    assert_eq!([0, 1].map(repair), [false; 2]);
    assert_eq!([0, 1].map(is_repaired), [false; 2]);
    cluster.refresh_view(1);
    assert!(repair(1));
    assert_eq!([0, 1].map(is_repaired), [true; 2]);
}
