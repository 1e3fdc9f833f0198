//! The Merkle labels that a new owner takes from the sources of its copy.

use super::baselines::{repair, repair_all};
use super::cluster::{RepairTestCluster, TABLE, host, put};
use dunlin_storage::TableObserver;
use dunlin_types::{Token, TokenRange};
use std::ops::Range;
use std::sync::Arc;

const ROWS: u32 = 8_000;
/// The node that joins.
const NEW: usize = 3;

/// Returns three repaired owners, most of whose labels are not sums any more, and a node that is about to copy from them.
fn growing(leaves_max: usize) -> RepairTestCluster {
    let mut cluster = RepairTestCluster::with_leaves(4, 3, leaves_max);
    put_on(&cluster, 0..3, 0..ROWS, 1);
    while repair_all(&cluster) > 0 {}
    put_on(&cluster, 0..3, 0..1000, 2);
    cluster.grow(&[0, 1, 2, 3]);
    cluster
}

fn put_on(cluster: &RepairTestCluster, nodes: Range<usize>, keys: Range<u32>, written: u64) {
    for node in nodes {
        for key in keys.clone() {
            cluster.put(node, key, written);
        }
    }
}

/// Makes a node store some keys just before it reads its first page for the new owner.
fn put_during_copy(cluster: &RepairTestCluster, node: usize, keys: Range<u32>) {
    let (store, layout) = (Arc::clone(&cluster.nodes[node].store), Arc::clone(&cluster.layouts[0]));
    let write = move || keys.for_each(|key| put(&store, &layout, key, 9));
    *cluster.nodes[node].source_faults.before_page.lock() = Some(Box::new(write));
}

/// Completes the join, and repairs the new owner with each other node. Returns the number of records read for that.
fn join_and_repair(cluster: &mut RepairTestCluster) -> u64 {
    cluster.sync(NEW).unwrap();
    cluster.finish_growth();
    let mut read = 0;
    for peer in 0..NEW {
        read += repair(cluster, NEW, peer).1;
        let shared = |node| {
            let mut records = cluster.contents(node);
            records.retain(|(token, _), _| {
                [NEW, peer].iter().all(|owner| cluster.owners(0, *token).contains(&host(*owner)))
            });
            records
        };
        assert!(shared(NEW) == shared(peer), "node {peer}");
    }
    read
}

#[test]
fn first_repair_of_a_new_owner_reads_nothing() {
    for leaves_max in [1 << 20, 64] {
        let mut cluster = growing(leaves_max);
        // The new owner gets these before its copy, and so does not count them on top of the source's labels.
        put_on(&cluster, 0..4, 500..700, 3);
        assert_eq!(join_and_repair(&mut cluster), 0, "at most {leaves_max} leaves");
    }
}

#[test]
fn write_that_only_the_new_owner_had_before_the_copy_is_repaired() {
    let mut cluster = growing(1 << 20);
    put_on(&cluster, NEW..4, 0..5, 3);
    put_on(&cluster, NEW..4, ROWS..ROWS + 5, 3);
    let read = join_and_repair(&mut cluster);
    assert!((1..2000).contains(&read), "{read} records");
}

#[test]
fn write_that_only_the_source_gets_during_the_copy_is_repaired() {
    for source in 0..3 {
        let mut cluster = growing(1 << 20);
        put_during_copy(&cluster, source, 0..40);
        join_and_repair(&mut cluster);
    }
}

#[test]
fn labels_are_not_copied_if_either_node_loses_records_meanwhile() {
    for node in [0, NEW] {
        let cluster = growing(1 << 20);
        let trees = Arc::clone(cluster.nodes[node].repairer.trees());
        let lose = move || {
            for vnode in 0..16 {
                trees.removed(TABLE, TokenRange::single(Token(vnode << 60)));
            }
        };
        *cluster.nodes[0].source_faults.before_page.lock() = Some(Box::new(lose));
        cluster.sync(NEW).unwrap();
        let gained = cluster.layouts[1].vnodes.iter().map(|vnode| cluster.layouts[1].range_of(vnode));
        let gained = gained.filter(|range| cluster.owners(1, range.first).contains(&host(NEW))).count();
        let copied = cluster.nodes[NEW].repairer.trees().ranges(TABLE).len();
        assert!(copied < gained, "node {node}: {copied} of {gained} trees");
    }
}
