//! Repair of tables with clustering columns: chunks of wide partitions, and range tombstones.

use super::{PARTITIONER, RANGE, RepairTestNode, TABLE, exchange};
use crate::exchange::initiator::RepairOutcome;
use crate::merkle::read::RepairReader;
use crate::merkle::tree::RecordHasher;
use crate::merkle::tree_cache::TreeCache;
use bytes::Bytes;
use dunlin_peers::config::RepairConfig;
use dunlin_peers::message::repair::{LISTED_MAX, RangeSums, RepairPurpose};
use dunlin_peers::store::ReplicaStore;
use dunlin_storage::TableObserver;
use dunlin_testkit::run;
use dunlin_types::partition::{KeyRange, key};
use dunlin_types::record::row::Row;
use dunlin_types::record::{Bundle, LwwRecord, RangeTombstones};
use dunlin_types::{Durability, HostId, KeyRef, Micros, Record, RecordBytes, RecordValue, Token};
use futures::FutureExt;
use proptest::prelude::*;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Tokens of the partitions: the ends of the range, a neighbour and a collision.
const TOKENS: [Token; 5] = [Token(1 << 55), Token(1 << 55), Token((1 << 55) + 1), RANGE.first, RANGE.last];

fn suffix(row: u32) -> Bytes {
    [&[key::ROW][..], &row.to_be_bytes()].concat().into()
}

fn cell(row: u32, column: u16, written: u64) -> (Bytes, Record) {
    let data = Some(Row::encode_write([(column, Some("v".into()))].into_iter()));
    let value = RecordValue { written: Micros(written), expires: None, data };
    (suffix(row), Record::Latest(LwwRecord::row(HostId([1; 16]), &value)))
}

fn deletion(rows: Range<u32>, written: u64) -> (Bytes, Record) {
    let range = KeyRange { start: suffix(rows.start), end: suffix(rows.end) };
    let at = range.tombstones_suffix(1, Micros(written), 2);
    (at, Record::RangeTombstones(RangeTombstones::new(range, Micros(written))))
}

fn write(store: &dyn ReplicaStore, partition: u8, (suffix, record): (Bytes, Record)) {
    let key = key::storage_key(&[partition], &suffix).unwrap();
    let at = KeyRef::new(TABLE, TOKENS[usize::from(partition)], &key);
    store
        .merge(at, &RecordBytes::from_record(&record).checked().unwrap(), Durability::Buffered)
        .now_or_never()
        .unwrap()
        .unwrap();
}

/// Returns a replica with `rows` rows in partition 0.
fn replica(page_records: usize, rows: u32) -> RepairTestNode {
    let node = RepairTestNode { is_clustered: true, ..RepairTestNode::new(page_records) };
    for row in 0..rows {
        write(&*node.store, 0, cell(row, 1, 5));
    }
    node
}

fn repair(a: &RepairTestNode, b: &RepairTestNode) -> RepairOutcome {
    exchange(a, b, RANGE, RepairPurpose::Repair).0.unwrap()
}

/// Returns the sum of all records, and the number of records that were read for it.
fn root(reader: &RepairReader) -> ([u8; 16], u64) {
    let asked =
        RangeSums { range: RANGE, horizon: Micros(0), level: 0, leads: false, nodes: vec![(0, None)] };
    let (sums, read) = run(reader.read_sums(&RecordHasher::new(PARTITIONER), TABLE, &asked)).unwrap();
    (sums[0].digest(), read)
}

/// Returns the sum as computed without a cache and without chunks.
fn true_root(node: &RepairTestNode) -> [u8; 16] {
    let config = RepairConfig { chunk_bits: 20, ..node.reader.config.clone() };
    root(&RepairReader { trees: Arc::default(), config, ..node.reader.clone() }).0
}

fn rows(node: &RepairTestNode) -> Vec<impl PartialEq + std::fmt::Debug + use<>> {
    node.contents().into_iter().filter(|(_, record)| matches!(record, Record::Latest(_))).collect()
}

#[test]
fn few_differences_in_a_wide_partition_cost_few_reads_and_bytes() {
    let (a, b) = (replica(512, 20_000), replica(512, 20_000));
    assert_eq!(repair(&a, &b), RepairOutcome::default());
    let read = || [&a, &b].map(|node| node.store.scanned.swap(0, Ordering::Relaxed));
    read();
    repair(&a, &b);
    assert_eq!(read(), [0, 0]);
    for n in 0..10 {
        write(&*[&a, &b][n as usize % 2].store, 0, cell(n * 2001, 1, 6));
    }
    let outcome = repair(&a, &b);
    assert_eq!((outcome.records_differing, outcome.records_sent), (10, 5));
    let (read, bytes) = (read(), b.bytes.load(Ordering::Relaxed));
    assert!(read.iter().all(|read| *read < 1500) && bytes < 70_000, "{read:?} records, {bytes} bytes");
    assert_eq!(a.contents(), b.contents());

    // An initiator that has its leaves but no chunks notices the partition in the first list.
    root(&a.reader);
    a.reader.trees.chunks().evict(TABLE, RANGE);
    write(&*b.store, 0, cell(19_000, 1, 7));
    assert_eq!(repair(&a, &b).records_received, 1);
    assert!(b.bytes.load(Ordering::Relaxed) - bytes < 250_000);
}

#[test]
fn partitions_of_any_width_are_hashed_without_pauses_while_no_client_is_active() {
    let node = replica(100, 2000);
    assert_eq!(root(&node.reader).0, true_root(&node));
    assert_eq!(node.runtime.sleeps.load(Ordering::Relaxed), 0);
}

#[test]
fn partition_longer_than_a_list_is_transferred_once_in_either_direction() {
    let count = LISTED_MAX as u32 * 2 + 100;
    for (mine, theirs) in [(0, count), (count, 0), (count, 100)] {
        let (a, b) = (replica(300, mine), replica(500, theirs));
        for node in &[&a, &b] {
            node.store.stops_early.store(true, Ordering::SeqCst);
        }
        write(&*b.store, 2, cell(1, 1, 5));
        let outcome = repair(&a, &b);
        assert_eq!(outcome.records_sent + outcome.records_received, u64::from(mine.abs_diff(theirs)) + 1);
        assert_eq!(a.contents(), b.contents());
    }
}

#[test]
fn purgeable_range_tombstone_reaches_a_replica_only_if_it_shows_a_covered_cell() {
    for holder in 0..2 {
        for (deleted, written, is_sent) in [(150..160, 5, true), (150..160, 4, false), (200..300, 9, false)] {
            let nodes = [replica(50, 200), replica(50, 200)];
            nodes[1].purged(20);
            write(&*nodes[holder].store, 0, deletion(deleted, written));
            for row in 150..160 {
                write(&*nodes[1 - holder].store, 0, cell(row, 2, 30));
            }
            repair(&nodes[0], &nodes[1]);
            assert_eq!(rows(&nodes[0]), rows(&nodes[1]));
            assert_eq!(nodes[0].contents() == nodes[1].contents(), is_sent, "holder {holder} at {written}");
        }
    }
}

#[test]
fn write_during_the_first_read_costs_only_its_own_chunk() {
    for wait in (1..=22).step_by(3) {
        let node = replica(50, 1000);
        node.store.scan_ms.store(100, Ordering::SeqCst);
        let store = node.store.clone();
        let writes = move || [160, 330, 2000].into_iter().for_each(|row| write(&*store, 0, cell(row, 1, 6)));
        node.runtime.at.lock().insert(wait, Box::new(writes));
        run(node.reader.tree(&RecordHasher::new(PARTITIONER), TABLE, RANGE, Micros(0))).unwrap();
        assert!(node.runtime.at.lock().is_empty(), "the read ended before wait {wait}");
        let (cached, read) = root(&node.reader);
        assert_eq!(cached, true_root(&node), "wait {wait}");
        assert!(read < 300, "{read} records after wait {wait}");
    }
}

#[test]
fn full_cache_has_larger_chunks_which_bundles_invalidate() {
    let node = replica(100, 5000);
    let reader = RepairReader { trees: Arc::new(TreeCache::new(512)), ..node.reader.clone() };
    assert_eq!(root(&reader).0, true_root(&node));
    assert!((4096..=16_384).contains(&reader.trees.chunks().bytes()));
    let bundle = Record::Bundle(Bundle::new(vec![deletion(1000..2000, 6), cell(4000, 1, 6)], None));
    write(&*node.store, 0, (Bytes::new(), bundle.clone()));
    bundle
        .with_checked(|bundle| {
            reader.trees.written(KeyRef::new(TABLE, TOKENS[0], &key::prefix(&[0]).unwrap()), bundle)
        })
        .unwrap();
    let (cached, read) = root(&reader);
    assert_eq!(cached, true_root(&node));
    assert!(read < 2000, "{read} records");
    reader.trees.evict(TABLE, RANGE);
    assert_eq!(reader.trees.chunks().bytes(), 0);
}

#[test]
fn checkpoints_save_only_the_changed_chunks_and_restore_no_outdated_one() {
    let (node, mut file) = (replica(100, 2000), Vec::<Vec<Vec<u8>>>::new());
    root(&node.reader);
    let writes = [cell(900, 1, 6), cell(0, 1, 6), deletion(500..700, 6), cell(5000, 1, 6), cell(1500, 1, 6)];
    for (round, member) in writes.into_iter().enumerate() {
        write(&*node.store, 0, member);
        let mut parts = Vec::new();
        node.reader.trees.save(TABLE, round == 0, &mut |part| parts.push(part.to_vec()));
        assert_eq!(parts.concat().len() > 1000, round == 0);
        file.push(parts);
        let restarted = RepairReader { trees: Arc::default(), ..node.reader.clone() };
        let checkpoints: Vec<Vec<&[u8]>> =
            file.iter().map(|parts| parts.iter().map(Vec::as_slice).collect()).collect();
        restarted.trees.restore(TABLE, &checkpoints).unwrap();
        assert_eq!(restarted.trees.chunks().bytes(), node.reader.trees.chunks().bytes());
        let restored = root(&restarted);
        assert_eq!((restored.0, restored), (true_root(&node), root(&node.reader)), "round {round}");
    }
}

fn check_random_exchanges(cases: u32) {
    proptest!(ProptestConfig::with_cases(cases), |(
        writes in prop::collection::vec((0usize..2, 0u8..5, 0u32..120, 1u32..80, 0u16..3, 1u64..16), 1..24),
        bits in 0u32..6,
        page in 1usize..40,
        horizon in 0u64..18,
    )| {
        let (mut nodes, all) = ([replica(page, 100), replica(page + 3, 100)], replica(1, 100));
        nodes[0].reader.config.chunk_bits = bits;
        nodes[page % 2].store.stops_early.store(true, Ordering::SeqCst);
        nodes[1].purged(horizon);
        for round in writes.chunks(8) {
            for &(node, partition, first, count, column, written) in round {
                for store in [&*nodes[node].store, &*all.store] {
                    match column {
                        0 => write(store, partition, deletion(first..first + count, written)),
                        _ => (first..first + count).for_each(|row| write(store, partition, cell(row, column, written))),
                    }
                }
            }
            repair(&nodes[0], &nodes[1]);
            for node in &nodes {
                prop_assert_eq!(rows(node), rows(&all));
                prop_assert_eq!(root(&node.reader).0, true_root(node));
            }
            prop_assert_eq!(repair(&nodes[0], &nodes[1]), RepairOutcome::default());
        }
    });
}

#[test]
fn one_exchange_makes_rows_equal_whatever_the_chunk_sizes_and_the_horizon() {
    check_random_exchanges(8);
}

#[test]
#[ignore = "slow: run by `cargo xtask nightly`"]
fn one_exchange_makes_rows_equal_in_many_cases() {
    check_random_exchanges(32);
}
