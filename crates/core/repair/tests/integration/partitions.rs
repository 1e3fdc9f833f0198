//! Streaming and resynchronisation of wide partitions.

use super::baselines::{repair, repair_all};
use super::cluster::{RepairTestCluster, TABLE, host, text_table};
use super::{purged, resync};
use bytes::Bytes;
use dunlin_peers::store::ReplicaStore;
use dunlin_testkit::run;
use dunlin_types::partition::{KeyRange, key};
use dunlin_types::record::row::Row;
use dunlin_types::record::{LwwRecord, RangeTombstones};
use dunlin_types::schema::{ColumnKind, ColumnType, Columns, SortOrder};
use dunlin_types::{Durability, KeyRef, Micros, Record, RecordBytes, RecordValue, TableDef, Token};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Returns a cluster of `count` nodes with three members, whose table has a clustering column.
fn clustered(count: usize) -> RepairTestCluster {
    let mut cluster = RepairTestCluster::new(count, 3);
    let columns = Columns::new([
        ("p", ColumnType::Text, ColumnKind::PartitionKey),
        ("c", ColumnType::Text, ColumnKind::Clustering(SortOrder::Ascending)),
    ]);
    let name = format!("t{TABLE}");
    let table = TableDef::new(TABLE, "ks", &name, columns.unwrap(), text_table().conflicts);
    Arc::make_mut(&mut cluster.schema).set_table("ks", &name, (Micros(2), host(0)), Some(table));
    for node in 0..count {
        cluster.refresh_view(node);
    }
    cluster
}

fn suffix(row: u32) -> Bytes {
    [&[key::ROW][..], &row.to_be_bytes()].concat().into()
}

fn merge(store: &dyn ReplicaStore, token: Token, suffix: &[u8], record: &Record) {
    let key = key::storage_key(b"p", suffix).unwrap();
    run(store.merge(
        KeyRef::new(TABLE, token, &key),
        &RecordBytes::from_record(record).checked().unwrap(),
        Durability::Synced,
    ))
    .unwrap();
}

fn put_cells(store: &dyn ReplicaStore, token: Token, rows: Range<u32>, column: u16, written: u64) {
    let data = Some(Row::encode_write([(column, Some("v".into()))].into_iter()));
    let record = Record::Latest(LwwRecord::row(
        host(0),
        &RecordValue { written: Micros(written), expires: None, data },
    ));
    for row in rows {
        merge(store, token, &suffix(row), &record);
    }
}

fn delete_rows(store: &dyn ReplicaStore, token: Token, rows: Range<u32>, written: u64) {
    let range = KeyRange { start: suffix(rows.start), end: suffix(rows.end) };
    let at = range.tombstones_suffix(1, Micros(written), key::PERIOD_BITS);
    merge(store, token, &at, &Record::RangeTombstones(RangeTombstones::new(range, Micros(written))));
}

#[test]
fn wide_partition_is_streamed_without_its_deleted_rows() {
    let mut cluster = clustered(4);
    cluster.grow(&[0, 1, 2, 3]);
    let mut tokens = (0..16).map(|vnode| Token((vnode << 60) + (1 << 59)));
    let token = tokens.find(|token| cluster.owners(1, *token).contains(&host(3))).unwrap();
    for node in &cluster.nodes[..3] {
        put_cells(&*node.store, token, 0..2000, 3, 5);
        delete_rows(&*node.store, token, 10..20, 6);
        node.store.stops_early.store(true, Ordering::Relaxed);
    }
    cluster.sync(3).unwrap();
    assert_eq!(cluster.contents(3).len(), 1991);
    assert!(cluster.contents(3) == cluster.contents(0));
}

#[test]
fn resync_deletes_the_rows_and_cells_of_a_lost_range_tombstone() {
    // Rows 100 to 199 were deleted, and that tombstone was purged. Half of them got another column afterwards.
    let (cluster, token) = (clustered(3), Token(1 << 59));
    put_cells(&*cluster.nodes[0].store, token, 0..1500, 3, 5);
    for node in 1..3 {
        let store = &*cluster.nodes[node].store;
        for rows in [0..100, 200..1500] {
            put_cells(store, token, rows, 3, 5);
        }
        put_cells(store, token, 150..200, 4, 20);
        delete_rows(store, token, 1400..1500, 7);
        purged(&cluster, node, 10);
    }
    assert_eq!(resync(&cluster, 0).deleted, 100, "the tombstone that still exists is fetched instead");
    let live_cells = |node| {
        let live = |(at, record)| {
            let Record::Latest(latest) = record else { return None };
            let cells = [3, 4].map(|column| latest.to_row().unwrap().cell(column, Micros(30)).is_some());
            cells.contains(&true).then_some((at, cells))
        };
        cluster.contents(node).into_iter().filter_map(live).collect::<Vec<_>>()
    };
    assert_eq!(live_cells(0).len(), 1350);
    assert!(live_cells(0) == live_cells(1));
}

#[test]
fn resync_checks_more_rows_than_fit_in_a_list_against_every_owner() {
    let (cluster, token) = (clustered(3), Token(1 << 59));
    for (node, rows) in [0..10_000, 0..1000, 9500..10_000].into_iter().enumerate() {
        put_cells(&*cluster.nodes[node].store, token, rows, 3, 5);
    }
    purged(&cluster, 2, 10);
    assert_eq!(resync(&cluster, 0).deleted, 8500);
    assert_eq!(cluster.contents(0).values().filter(|record| !record.is_tombstone()).count(), 1500);
}

#[test]
fn changes_since_the_last_repair_are_found_in_narrow_and_wide_partitions() {
    let cluster = clustered(3);
    let partitions = [(Token(1), 100), (Token(2), 3000)];
    for node in &cluster.nodes {
        for (token, rows) in partitions {
            put_cells(&*node.store, token, 0..rows, 0, 10);
        }
        node.store.flush(TABLE);
    }
    while repair_all(&cluster) > 0 {}

    for (token, _) in partitions {
        delete_rows(&*cluster.nodes[0].store, token, 20..30, 11);
        put_cells(&*cluster.nodes[1].store, token, 50..51, 1, 12);
    }
    let (outcome, read) = repair(&cluster, 0, 1);
    assert_eq!(outcome.leaves_differing, 1);
    assert!(read < 3000, "{read} records");
    assert!(cluster.contents(0) == cluster.contents(1));
    assert_eq!(cluster.contents(1).len(), 3100 - 20 + 2);
}
