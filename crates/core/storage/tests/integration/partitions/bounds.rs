//! Tests of slices over SSTables with disjoint clustering bounds, as in a time series.

use super::{PARTITION, all_rows, bundle, cell, deletion, open, range, read, row, rows_of, write_sstable};
use dunlin_storage::Engine;
use dunlin_testkit::fs::MemFs;
use dunlin_types::partition::{KeyRange, Slice};
use dunlin_types::{Durability, KeyRef};

/// Returns an engine with 20 SSTables of 10 consecutive rows each.
fn series(has_other_records: bool) -> Engine {
    let engine = open(&MemFs::new());
    for file in 0..20 {
        let mut members: Vec<_> = (0..10).map(|n| row(file * 10 + n, 1)).collect();
        if has_other_records {
            members.push((KeyRange::statics().start, cell(Some(1), 1)));
            for key in [b"\0\x01o", b"\0\x01q"] {
                let at = KeyRef { key: &key[..], ..PARTITION };
                engine.merge(at, &bundle([row(file * 10, 1)]), Durability::Synced).expect("write");
            }
        }
        write_sstable(&engine, members);
    }
    engine
}

#[test]
fn slices_read_only_the_sstables_that_they_reach() {
    let within = Slice::new(vec![range(101, 104)].into());
    for slice in [Slice { rows: 3, ..all_rows(true) }, Slice { rows: 3, ..all_rows(false) }, within] {
        let engine = series(false);
        let blocks = || engine.stats().cache_hits + engine.stats().cache_misses;
        let before = blocks();
        assert_eq!(rows_of(&read(&engine, &slice)).len(), 3);
        assert!(blocks() - before <= 6, "{} blocks for {slice:?}", blocks() - before);
    }
}

#[test]
fn static_rows_and_other_partitions_of_the_token_do_not_end_a_slice() {
    let engine = series(true);
    write_sstable(&engine, [deletion(range(15, 45), 2), row(20, 3), row(150, 3)]);
    let kept = (0..200).filter(|n| *n == 20 || !(15..45).contains(n));
    let expected: Vec<_> = kept.map(|n| row(n, if n == 20 || n == 150 { 3 } else { 1 })).collect();
    for reversed in [false, true] {
        assert_eq!(rows_of(&read(&engine, &all_rows(reversed))), expected, "reversed: {reversed}");
    }
}
