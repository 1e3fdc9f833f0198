//! Comparison of written leaves by their labels, and the adoption of labels.

use super::{FaultyStore, PARTITIONER, RANGE, RepairTestNode, TABLE, exchange, scattered_token};
use crate::exchange::initiator::RepairOutcome;
use crate::merkle::tree::RecordHasher;
use dunlin_peers::message::repair::RepairPurpose;
use dunlin_peers::store::ReplicaStore;
use dunlin_peers::store::local::LocalReplica;
use dunlin_storage::TableObserver;
use dunlin_testkit::executor::{SimRuntime, SimWorld};
use dunlin_testkit::run;
use dunlin_types::record::SiblingSet;
use dunlin_types::{
    Actor, Context, Durability, Generation, HostId, KeyRef, Micros, Record, RecordBytes, RecordValue, Token,
    TokenRange,
};
use proptest::prelude::*;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Returns a replica with 200 rows and a tree of the given depth, which must be at least 5.
fn replica(rank: u8, leaves_log2: u8) -> RepairTestNode {
    let node = RepairTestNode { rank, ..RepairTestNode::new(1000) };
    for key in 0..200 {
        put(&node, key, 1);
    }
    node.reader.trees.open(TABLE, RANGE, Micros(0), leaves_log2);
    assert_eq!(depth(&node), leaves_log2);
    node
}

fn put(node: &RepairTestNode, key: u32, written: u64) {
    node.put(scattered_token(key), key, written);
}

fn put_sibling(node: &RepairTestNode, writer: u8) {
    let mut set: SiblingSet = SiblingSet::default();
    let actor = Actor { host: HostId([writer; 16]), generation: Generation(1) };
    set.write(
        &Context::new(),
        actor,
        1,
        RecordValue { written: Micros(1), expires: None, data: Some("v".into()) },
    );
    let record = RecordBytes::from_record(&Record::Siblings(set));
    run(node.store.merge(
        KeyRef::new(TABLE, Token(5), "siblings"),
        &record.checked().unwrap(),
        Durability::Synced,
    ))
    .unwrap();
}

fn depth(node: &RepairTestNode) -> u8 {
    run(node.reader.tree(&RecordHasher::new(PARTITIONER), TABLE, RANGE, Micros(0))).unwrap().0.leaves_log2()
}

/// Repairs two replicas. Returns the outcome, the number of requests, and the number of records that both have read.
fn repair(a: &RepairTestNode, b: &RepairTestNode) -> (RepairOutcome, usize, u64) {
    let read = || [a, b].map(|node| node.reader.records_read.load(Ordering::Relaxed)).iter().sum::<u64>();
    let before = read();
    let (outcome, requests) = exchange(a, b, RANGE, RepairPurpose::Repair);
    (outcome.unwrap(), requests.len(), read() - before)
}

#[test]
fn replicas_with_the_same_writes_in_any_order_read_nothing() {
    let (a, b) = (replica(0, 5), replica(1, 7));
    for step in 0..300u32 {
        for (node, step) in [(&a, step), (&b, 299 - step)] {
            put(node, step % 250, 2 + u64::from(step));
        }
    }
    for (node, writers) in [(&a, [1, 2]), (&b, [2, 1])] {
        node.delete(scattered_token(9), 9, 500);
        for writer in writers {
            put_sibling(node, writer);
        }
    }
    assert_eq!(repair(&a, &b), (RepairOutcome::default(), 1, 0));
    assert_eq!(a.contents(), b.contents());
}

#[test]
fn concurrent_repairs_read_a_range_without_a_tree_once() {
    let records_read = |repairs: usize| {
        let (world, mut node) = (SimWorld::scripted(), RepairTestNode::new(50));
        node.store = Arc::new(FaultyStore::new(SimRuntime::start(&world)));
        node.reader.local = LocalReplica::new(node.store.clone(), node.runtime.clone(), Arc::default());
        for key in 0..500 {
            put(&node, key, 1);
        }
        node.store.scan_ms.store(1, Ordering::Relaxed);
        let hasher = RecordHasher::new(PARTITIONER);
        let build = |_| node.reader.tree(&hasher, TABLE, RANGE, Micros(0));
        let trees = world.block_on(futures::future::try_join_all((0..repairs).map(build))).unwrap();
        assert!(trees.iter().all(|(tree, _)| tree.root() == trees[0].0.root()));
        node.reader.records_read.load(Ordering::Relaxed)
    };
    assert_eq!(records_read(3), records_read(1));
}

#[test]
fn write_that_is_applied_twice_costs_one_read_of_its_leaf() {
    for (rank, leaves_log2) in [(0, 6), (2, 6), (0, 7), (2, 5)] {
        let (a, b) = (replica(rank, leaves_log2), replica(1, 6));
        for node in [&a, &a, &b] {
            put(node, 7, 2);
        }
        let (outcome, _, read) = repair(&a, &b);
        assert!(
            outcome == RepairOutcome::default() && (2..40).contains(&read),
            "{outcome:?}, {read} records"
        );
        for node in [&a, &b] {
            put(node, 7, 3);
        }
        assert_eq!(repair(&a, &b), (RepairOutcome::default(), 1, 0), "rank {rank}, depth {leaves_log2}");
    }
}

#[test]
fn three_replicas_agree_on_the_label_of_a_busy_leaf() {
    let nodes = [replica(2, 5), replica(0, 6), replica(1, 6)];
    for (times, node) in nodes.iter().enumerate() {
        for _ in 0..times {
            put(node, 7, 1);
        }
    }
    let mut reads = Vec::new();
    for (written, (a, b)) in (2..).zip([(0, 1), (1, 2), (0, 2)].repeat(2)) {
        for node in &nodes {
            put(node, 7, written);
        }
        reads.push(repair(&nodes[a], &nodes[b]).2 > 0);
    }
    assert_eq!(reads, [true, true, true, false, false, false]);
}

#[test]
fn tree_of_an_empty_range_deepens_as_it_is_written_to() {
    let node = RepairTestNode::new(1000);
    assert_eq!(depth(&node), 0);
    for key in 0..200 {
        put(&node, key, 1);
    }
    assert!(depth(&node) >= 3);
}

#[test]
fn lost_write_is_repaired_once_its_label_is_reset() {
    let (a, b) = (replica(0, 5), replica(1, 5));
    b.put(5, 1000, 2);
    let ((token, key), record) = b.contents().into_iter().find(|((token, _), _)| *token == Token(5)).unwrap();
    record.with_checked(|record| a.reader.trees.written(KeyRef::new(TABLE, token, &key), record)).unwrap();
    assert_eq!(repair(&a, &b), (RepairOutcome::default(), 1, 0));
    a.reader.trees.reset_labels(TABLE, TokenRange::single(token));
    assert_eq!(repair(&a, &b).0.records_received, 1);
}

#[test]
fn same_write_is_repaired_if_only_one_replica_has_purged_its_tombstone() {
    let (a, b) = (replica(0, 5), replica(1, 5));
    for node in [&a, &b] {
        node.delete(scattered_token(7), 7, 10);
        node.purged(20);
    }
    a.store.purge(TABLE);
    for node in [&a, &b] {
        put(node, 7, 8);
    }
    assert_ne!(a.contents(), b.contents());
    repair(&a, &b);
    assert_eq!(a.contents(), b.contents());
}

#[test]
fn resynchronising_replica_with_the_same_records_needs_one_request() {
    let (new, source) = (RepairTestNode::new(1000), replica(1, 5));
    for key in 0..200 {
        put(&source, key, 2);
    }
    for key in 0..200 {
        put(&new, key, 2);
    }
    let (outcome, requests) = exchange(&new, &source, RANGE, RepairPurpose::Resync);
    assert_eq!((outcome.unwrap(), requests.len()), (RepairOutcome::default(), 1));
    for node in [&new, &source] {
        put(node, 7, 3);
    }
    assert_eq!(repair(&new, &source), (RepairOutcome::default(), 1, 0));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]

    #[test]
    fn labels_never_hide_a_difference(
        steps in prop::collection::vec((1u8..8, 0u32..3, 2u64..6, any::<bool>(), 0usize..6), 1..40),
    ) {
        let nodes = [0, 1, 2].map(|rank| RepairTestNode { rank, ..RepairTestNode::new(100) });
        for (targets, key, written, is_deletion, first) in steps {
            for node in nodes.iter().filter(|node| targets & (1 << node.rank) != 0) {
                if is_deletion { node.delete(5, key, written) } else { node.put(5, key, written) }
            }
            if let Some(a) = nodes.get(first) {
                let b = &nodes[(first + 1) % 3];
                repair(a, b);
                prop_assert_eq!(a.contents(), b.contents());
            }
        }
    }
}
