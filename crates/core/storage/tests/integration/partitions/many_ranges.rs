//! Reads of partitions with many separate range tombstones.

use super::{
    Member, PARTITION, TABLE, all_rows, cell, deletion, open, range, read, row, rows_of, suffix, write,
    write_sstable,
};
use crate::support::{EngineTestRng, table_options, tiny};
use bytes::Bytes;
use dunlin_storage::{Engine, EngineOptions, ReadMode};
use dunlin_testkit::engine::EngineExt;
use dunlin_testkit::fs::MemFs;
use dunlin_types::partition::{KeyRange, Slice, key};
use dunlin_types::record::Bundle;
use dunlin_types::{Key, KeyRef, Token, TokenRange};
use std::sync::Arc;

/// Returns the rows of a slice, which is continued after each cut.
fn read_to_end(engine: &Engine, mut slice: Slice) -> Vec<Member> {
    let mut rows = Vec::new();
    loop {
        let step = read(engine, &slice);
        rows.extend(rows_of(&step));
        let Some(cut) = step.cut() else { break };
        let remaining = cut.remaining(&slice.ranges);
        assert_ne!(remaining, slice.ranges, "a slice advances");
        slice.ranges = remaining;
    }
    rows.sort_by(|a, b| a.0.cmp(&b.0));
    rows
}

/// Returns the suffixes of the rows that a scan with pages of `limit` records returns.
fn scan_rows(engine: &Engine, limit: usize) -> Vec<Bytes> {
    let (mut rows, mut last) = (Vec::new(), None::<(Token, Key)>);
    loop {
        let after = last.as_ref().map(|(token, key)| (*token, key));
        let (page, _) =
            engine.scan(TABLE, TokenRange::ALL, after, limit, usize::MAX, ReadMode::Blocking).expect("scan");
        let suffixes = page.entries.iter().map(|entry| entry.key.bytes().slice(PARTITION.key.len()..));
        rows.extend(suffixes.filter(|suffix| key::is_row(suffix)));
        if !page.more {
            return rows;
        }
        last = page.last_position();
    }
}

fn random_suffix(rng: &mut EngineTestRng) -> Bytes {
    let length = 1 + rng.below(4);
    let bytes = (0..length).map(|_| [0, 1, u8::MAX][rng.below(3) as usize]);
    std::iter::once(key::ROW).chain(bytes).collect()
}

/// Returns a range whose bounds have a common prefix of any length.
fn random_range(rng: &mut EngineTestRng) -> KeyRange {
    let start = random_suffix(rng);
    let kept = 1 + rng.below(start.len() as u64) as usize;
    let other = Bytes::from([&start[..kept], &random_suffix(rng)[1..]].concat());
    KeyRange { start: start.clone().min(other.clone()), end: key::successor(&start.max(other)) }
}

#[test]
fn slices_that_range_tombstones_cut_return_the_visible_rows() {
    for seed in 0..12 {
        let slice_tombstone_bytes = [1, 60, 200][seed as usize % 3];
        let options = EngineOptions {
            slice_tombstone_bytes,
            memtable_bytes: 1 << 20,
            memtables_bytes_max: 1 << 30,
            ..tiny()
        };
        let engine = Engine::open(Arc::new(MemFs::new()), options).expect("open");
        engine.create_table(TABLE, table_options(TABLE)).expect("create");
        let (rng, mut all) = (&mut EngineTestRng(seed), Vec::new());
        for step in 1..=150 {
            let written = 1 + rng.below(40);
            let member = match rng.below(4) {
                0 => deletion(random_range(rng), written),
                _ => (random_suffix(rng), cell(Some(1), written)),
            };
            all.push(member.clone());
            write(&engine, [member]);
            if step % 40 == 0 {
                engine.flush(None).expect("flush");
            }
        }
        let visible = rows_of(&Bundle::new(all, None));
        for _ in 0..40 {
            let mut ranges = vec![random_range(rng), random_range(rng), random_range(rng)];
            ranges.sort();
            ranges.dedup_by(|next, kept| next.start < kept.end);
            let mut expected = visible.clone();
            expected.retain(|(suffix, _)| KeyRange::any_contains(&ranges, suffix));
            let slice =
                Slice { reversed: rng.below(2) == 0, rows: 1 << rng.below(6), ..Slice::new(ranges.into()) };
            assert_eq!(read_to_end(&engine, slice.clone()), expected, "seed {seed}: {slice:?}");
        }
    }
}

/// Returns an engine with `count` deletions of one row each, in two SSTables.
fn with_deletions(count: u64) -> Engine {
    let engine = open(&MemFs::new());
    for first in 0..2 {
        write_sstable(&engine, (first..count).step_by(2).map(|n| deletion(range(2 * n, 2 * n + 1), 5)));
    }
    engine
}

fn blocks_read(engine: &Engine, action: impl FnOnce()) -> u64 {
    let before = engine.stats();
    action();
    let after = engine.stats();
    after.cache_hits + after.cache_misses - before.cache_hits - before.cache_misses
}

#[test]
fn cost_of_a_read_does_not_depend_on_the_number_of_other_ranges() {
    let [few, many] = [8_000, 24_000].map(|count| {
        let engine = with_deletions(count);
        let key = [PARTITION.key, &suffix(2 * count - 2)].concat();
        blocks_read(&engine, || {
            engine.read(KeyRef { key: &key, ..PARTITION }, ReadMode::Blocking).expect("get");
            for reversed in [false, true] {
                assert!(read(&engine, &all_rows(reversed)).cut().is_some());
            }
        })
    });
    assert!(many < few + few / 2, "{few} and {many} blocks");
}

#[test]
fn cut_after_range_tombstones_does_not_depend_on_compaction() {
    let engine = with_deletions(8_000);
    let slices = || [false, true].map(|reversed| read(&engine, &all_rows(reversed)));
    let before = slices();
    engine.compact(None).expect("compact");
    assert_eq!(slices(), before);
}

#[test]
fn pages_of_a_scan_apply_the_range_tombstones_that_they_start_after() {
    let engine = with_deletions(2_000);
    write(&engine, (0..4_000).map(|number| row(number, 1)));
    let expected: Vec<_> = (1..4_000).step_by(2).map(suffix).collect();
    for limit in [7, 1_500] {
        assert_eq!(scan_rows(&engine, limit), expected);
    }
}
