//! Secondary indexes: a lookup equals a filtered scan, and examines little else.

use super::{Member, TABLE, bundle, deletion, open, range, suffix};
use crate::golden::golden_path;
use crate::ingest::{export, ingest};
use crate::support::{EngineTestRng, table_options};
use dunlin_storage::format::FORMAT;
use dunlin_storage::fs::read_file;
use dunlin_storage::{
    Engine, EngineError, EngineOptions, IndexLookup, IndexStats, MaintenanceLane, ReadMode, TableOptions,
    TermExtractor,
};
use dunlin_testkit::engine::EngineExt;
use dunlin_testkit::fs::MemFs;
use dunlin_testkit::golden;
use dunlin_types::record::raw::latest_value;
use dunlin_types::record::row::{RawRow, Row};
use dunlin_types::record::{LwwRecord, Origin};
use dunlin_types::schema::{Compaction, Compression, IndexId};
use dunlin_types::{Durability, KeyRef, Micros, Record, RecordValue, Token, TokenRange};
use std::ops::{ControlFlow, RangeInclusive};
use std::sync::Arc;

type Listed = Vec<(Token, Vec<u8>, Vec<u8>)>;

/// Index on the column with its id. Each byte of a cell gives one [`term`].
struct ByteIndex(u64);

impl TermExtractor for ByteIndex {
    fn id(&self) -> IndexId {
        IndexId(self.0)
    }

    fn terms(&self, _: &[u8], record: &[u8], emit: &mut dyn FnMut(&[u8])) {
        let Some(view) = latest_value(record).expect("a record") else { return };
        let mut row = RawRow::open(view).expect("a row");
        while let Some(cell) = row.next_cell().expect("a cell") {
            let data = cell.value.data.filter(|_| u64::from(cell.column) == self.0);
            for byte in data.into_iter().flatten() {
                emit(&term(*byte));
            }
        }
    }
}

/// Returns terms in the order of `value`, some of which differ only in trailing zeros or after a long prefix.
fn term(value: u8) -> Vec<u8> {
    let tails: [&[u8]; 4] = [b"", b"\0", b"a long common prefix 1", b"a long common prefix 2"];
    [&[value / 4], tails[usize::from(value % 4)]].concat()
}

fn set_indexes(engine: &Engine, columns: &[u64]) {
    let extractor = |column: &u64| -> Arc<dyn TermExtractor> { Arc::new(ByteIndex(*column)) };
    engine.set_indexes(TABLE, columns.iter().map(extractor).collect()).expect("set indexes");
}

fn put(row: u64, column: u16, value: Option<Vec<u8>>, written: u64) -> Member {
    let data = Some(Row::encode_write([(column, value.map(Into::into))].into_iter()));
    let value = RecordValue { written: Micros(written), expires: None, data };
    (suffix(row), Record::Latest(LwwRecord::row(Origin::Client, &value)))
}

/// Pairs of partitions share a token.
fn token(partition: u8) -> Token {
    Token(EngineTestRng(u64::from(partition / 2)).random())
}

fn write(engine: &Engine, partition: u8, members: impl IntoIterator<Item = Member>) {
    let at = KeyRef { table: TABLE, token: token(partition), key: &[0, 1, partition] };
    engine.merge(at, &bundle(members), Durability::Buffered).expect("write");
}

/// Writes 10 partitions of 20 rows, and gives column 1 of row `n` the value `(n + round) % 10`.
fn write_round(engine: &Engine, round: u8) {
    write_mapped_round(engine, round, |value| value);
}

fn write_mapped_round(engine: &Engine, round: u8, map: fn(u8) -> u8) {
    for partition in 0..10 {
        let row = |row: u8| put(row.into(), 1, Some(vec![map((row + round) % 10)]), 1 + u64::from(round));
        write(engine, partition, (0..20).map(row));
    }
}

fn maintain(engine: &Engine) {
    while engine.maintenance(MaintenanceLane::Any).expect("maintenance").worked {}
}

fn stats(engine: &Engine) -> IndexStats {
    engine.index_stats(TABLE, IndexId(1)).expect("the index exists")
}

fn corruptions(engine: &Engine) -> Vec<String> {
    let found = engine.verify(TABLE, &mut |_| ControlFlow::Continue(())).expect("verify");
    found.into_iter().map(|corruption| corruption.what).collect()
}

fn request(terms: &RangeInclusive<Vec<u8>>) -> IndexLookup<'_> {
    let (index, mode) = (IndexId(1), ReadMode::Blocking);
    IndexLookup {
        table: TABLE,
        index,
        terms,
        ranges: &[TokenRange::ALL],
        after: None,
        wanted: u32::MAX,
        mode,
    }
}

/// Looks up in pages of `page` examined keys. Returns the records and the number of keys examined in vain.
fn look_up(engine: &Engine, request: IndexLookup<'_>, page: usize) -> (Listed, usize) {
    let (mut found, mut in_vain, mut last, mut mode) =
        (Vec::new(), 0, None::<(Token, Vec<u8>)>, request.mode);
    loop {
        let (start, mut examined) = (last.clone(), 0);
        let after = start.as_ref().map(|(token, key)| (*token, &key[..]));
        let result = engine.index_lookup(&IndexLookup { after, mode, ..request }, |token, key, record| {
            found.extend(record.map(|record| (token, key.to_vec(), record.to_vec())));
            in_vain += usize::from(record.is_none());
            (last, examined) = (Some((token, key.to_vec())), examined + 1);
            if examined == page { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
        match result {
            Err(EngineError::WouldBlock) if !mode.waits() => mode = ReadMode::Blocking,
            Err(error) => panic!("{error}"),
            Ok(_) if examined < page => return (found, in_vain),
            Ok(_) => {}
        }
    }
}

/// Returns the number of rows with one value, and of keys examined in vain.
fn count(engine: &Engine, value: u8) -> (usize, usize) {
    let (found, in_vain) = look_up(engine, request(&(term(value)..=term(value))), usize::MAX);
    (found.len(), in_vain)
}

fn scan(engine: &Engine, request: IndexLookup<'_>) -> Listed {
    let mut found = Vec::new();
    for range in request.ranges {
        let visited = engine.visit(TABLE, *range, |token, key, record| {
            let mut matches = false;
            ByteIndex(request.index.0)
                .terms(key, record, &mut |term| matches |= request.terms.contains(&term.to_vec()));
            found.extend(matches.then(|| (token, key.to_vec(), record.to_vec())));
            ControlFlow::Continue(())
        });
        visited.expect("scan");
    }
    found
}

fn byte(rng: &mut EngineTestRng, bound: u64) -> u8 {
    rng.below(bound).to_le_bytes()[0]
}

fn check_random_lookup(engine: &Engine, rng: &mut EngineTestRng, index: IndexId, values: u64) {
    let (first, one) = (byte(rng, values), token(byte(rng, 16)));
    let terms = term(first)..=term(if rng.below(2) == 0 { first } else { byte(rng, values) });
    let ranges = match rng.below(3) {
        0 => vec![TokenRange::ALL],
        1 => vec![TokenRange::single(one)],
        _ => TokenRange::ALL.split(9).into_iter().filter(|_| rng.below(2) == 0).collect(),
    };
    let mode = [ReadMode::Memory, ReadMode::PageCache, ReadMode::Blocking, ReadMode::Background]
        [usize::from(byte(rng, 4))];
    let (page, wanted) = [(7, 0), (50, 50), (usize::MAX, u32::MAX)][usize::from(byte(rng, 3))];
    let request = IndexLookup { index, ranges: &ranges, wanted, mode, ..request(&terms) };
    assert!(look_up(engine, request, page).0 == scan(engine, request), "{request:?}");
}

fn run_model(seed: u64) {
    println!("seed {seed}");
    let (fs, rng) = (MemFs::new(), &mut EngineTestRng(seed));
    let (mut engine, mut columns, values) =
        (open(&fs), Vec::new(), if seed.is_multiple_of(2) { 3 } else { 40 });
    for time in 1..200 {
        // Timestamps are out of order, so an older source may hold the winning cell.
        let (partition, first, written) = (byte(rng, 16), rng.below(30), time + rng.below(40));
        match rng.below(40) {
            0..3 => engine.flush(None).expect("flush"),
            3..9 => drop(engine.maintenance(MaintenanceLane::Any).expect("maintenance")),
            9 => maintain(&engine),
            10 | 11 => write(&engine, partition, [deletion(range(first, first + 9), written)]),
            12 | 13 => columns = (1..3).filter(|_| rng.below(4) > 0).collect(),
            14 => {
                engine.commit().expect("commit");
                drop(engine);
                fs.crash(seed);
                engine = open(&fs);
            }
            15..23 => {
                for column in &columns {
                    check_random_lookup(&engine, rng, IndexId(*column), values);
                }
            }
            _ => {
                let rows = (first..=first + rng.below(25)).map(|row| {
                    let value = Vec::from_iter((0..rng.below(4)).map(|_| byte(rng, values)));
                    put(
                        row,
                        1 + u16::from(byte(rng, 2)),
                        Some(value).filter(|value| !value.is_empty()),
                        written,
                    )
                });
                write(&engine, partition, rows);
            }
        }
        set_indexes(&engine, &columns);
    }
    maintain(&engine);
    assert_eq!((engine.stats().tables[0].sstables_to_reindex, corruptions(&engine)), (0, vec![]));
}

#[test]
fn lookup_equals_a_filtered_scan() {
    (0..6).for_each(run_model);
}

#[test]
#[ignore = "slow: run by `cargo xtask nightly`"]
fn lookup_equals_a_filtered_scan_for_many_seeds() {
    (6..200).for_each(run_model);
}

#[test]
fn terms_with_many_postings_are_found_in_a_memtable_and_an_sstable() {
    let engine = open(&MemFs::new());
    set_indexes(&engine, &[1]);
    write(&engine, 0, (0..300).map(|row| put(row, 1, Some((0..8).collect()), 1)));
    for _ in 0..2 {
        assert_eq!(count(&engine, 3), (300, 0));
        assert_eq!(look_up(&engine, request(&(term(0)..=term(9))), 200).0.len(), 300);
        engine.flush(None).unwrap();
    }
}

#[test]
fn postings_are_found_across_the_partitions_of_a_summary() {
    let fs = MemFs::new();
    let options = EngineOptions { block_bytes: 64, block_cache_bytes: 8 << 10, ..EngineOptions::small() };
    let engine = Engine::open(Arc::new(fs), options).unwrap();
    engine.create_table(TABLE, table_options(TABLE)).unwrap();
    set_indexes(&engine, &[1]);
    // One term fills several partitions, and the others have a posting or two.
    write(&engine, 0, (0..400).map(|row| put(row, 1, Some(vec![101, (row % 120 * 2) as u8]), 1)));
    engine.flush(None).unwrap();
    assert!(engine.stats().cache_bytes <= 8 << 10 && corruptions(&engine).is_empty());

    for (first, last) in (0..=u8::MAX).map(|value| (value, value)).chain([(0, 20), (90, 100), (102, 140)]) {
        let terms = term(first)..=term(last);
        assert!(
            look_up(&engine, request(&terms), 50).0 == scan(&engine, request(&terms)),
            "{first} to {last}"
        );
    }
}

#[test]
fn short_pages_of_a_wide_range_scan_once_instead_of_sorting_its_postings_for_each() {
    let options = EngineOptions { block_bytes: 64, step_bytes: 1 << 20, ..EngineOptions::small() };
    let engine = Engine::open(Arc::new(MemFs::new()), options).unwrap();
    engine.create_table(TABLE, table_options(TABLE)).unwrap();
    set_indexes(&engine, &[1]);
    write(&engine, 0, (0..2000).map(|row| put(row, 1, Some(vec![(row % 100) as u8]), 1)));
    engine.flush(None).unwrap();

    for (last, wanted, expected) in [(49, 1, (1000, 1000)), (49, 100, (1000, 0)), (1, 1, (40, 0))] {
        let terms = term(0)..=term(last);
        let (found, in_vain) = look_up(&engine, IndexLookup { wanted, ..request(&terms) }, usize::MAX);
        assert_eq!((found.len(), in_vain), expected, "terms up to {last}, {wanted} wanted");
    }
}

#[test]
fn memtable_tells_apart_the_terms_of_a_range_that_share_a_long_prefix() {
    let engine = open(&MemFs::new());
    set_indexes(&engine, &[1]);
    write(&engine, 0, (0..40).map(|row| put(row, 1, Some(vec![2 + (row % 2) as u8]), 1)));
    let (found, in_vain) = look_up(&engine, request(&(term(3)..=term(4))), usize::MAX);
    assert_eq!((found.len(), in_vain), (20, 0));
}

#[test]
fn index_is_usable_at_once_survives_a_restart_and_leaves_nothing_behind() {
    let fs = MemFs::new();
    let engine = open(&fs);
    write_round(&engine, 0);
    engine.flush(None).unwrap();
    let unindexed_bytes = engine.stats().tables[0].sstable_bytes;
    set_indexes(&engine, &[1]);
    assert_eq!((count(&engine, 3), stats(&engine).indexed_bytes), ((20, 180), 0));
    maintain(&engine);
    drop(engine);

    let engine = open(&fs);
    maintain(&engine);
    set_indexes(&engine, &[1]);
    assert_eq!((count(&engine, 3), stats(&engine).is_built(), stats(&engine).entries), ((20, 0), true, 200));
    set_indexes(&engine, &[]);
    maintain(&engine);
    assert_eq!(engine.stats().tables[0].sstable_bytes, unindexed_bytes);
}

#[test]
fn overwrites_leave_no_postings_in_the_memtable() {
    let engine = open(&MemFs::new());
    set_indexes(&engine, &[1]);
    // The memory of a posting depends on the length of its term, which is the same for all these values.
    let long = |value| 4 * value + 3;
    write_mapped_round(&engine, 0, long);
    let bytes = engine.stats().memtable_bytes;
    for round in 1..10 {
        write_mapped_round(&engine, round, long);
    }
    assert_eq!((count(&engine, 3), engine.stats().memtable_bytes), ((20, 0), bytes));
}

#[test]
fn lookups_of_stale_postings_trigger_a_compaction() {
    for compaction in [Compaction::Leveled, Compaction::Tiered] {
        let engine = open(&MemFs::new());
        engine.create_table(TABLE, TableOptions { compaction, ..table_options(TABLE) }).unwrap();
        set_indexes(&engine, &[1]);
        write_round(&engine, 0);
        engine.flush(None).unwrap();
        write_round(&engine, 1);
        for lookups in [1, 820] {
            for _ in 0..lookups {
                assert_eq!(count(&engine, 3), (20, 20));
            }
            maintain(&engine);
        }
        assert_eq!(count(&engine, 3), (20, 0));
    }
}

#[test]
fn corrupt_index_changes_no_result_and_is_rebuilt() {
    let intact = MemFs::new();
    let engine = open(&intact);
    set_indexes(&engine, &[1]);
    write(&engine, 0, (0..140).map(|row| put(row, 1, Some(vec![3]), 1)));
    engine.flush(None).unwrap();
    drop(engine);
    let (path, length) = intact.files().into_iter().find(|(path, _)| path.ends_with(".sst")).unwrap();
    let mut rebuilt = 0;
    for offset in (0..length).step_by(31) {
        let fs = intact.fork();
        assert!(fs.flip_bit(&path, offset, 2));
        let found = corruptions(&open(&fs));
        assert!(!found.is_empty(), "byte {offset}");
        if found == ["SSTable secondary index"] {
            let engine = open(&fs);
            set_indexes(&engine, &[1]);
            assert_eq!((count(&engine, 3).0, stats(&engine).is_built()), (140, false), "byte {offset}");
            maintain(&engine);
            assert_eq!((stats(&engine).entries, corruptions(&engine)), (140, vec![]));
            rebuilt += 1;
        }
    }
    assert!(rebuilt > 20, "{rebuilt}");
}

/// See [`crate::golden`].
#[test]
fn indexed_sstable_equals_the_golden_file() {
    let fs = MemFs::new();
    let engine = open(&fs);
    engine
        .create_table(TABLE, TableOptions { compression: Compression::None, ..table_options(TABLE) })
        .unwrap();
    set_indexes(&engine, &[1, 2]);
    write(&engine, 0, (0..30).map(|row| put(row, 1, Some((0..8).collect()), 1)));
    engine.flush(None).unwrap();
    let (path, _) = fs.files().into_iter().find(|(path, _)| path.ends_with(".sst")).unwrap();
    golden::assert_equal(golden_path(FORMAT, "sstable/indexed.sst"), read_file(&fs, &path).unwrap());
    assert_eq!(count(&engine, 3), (30, 0));
}

#[test]
fn verify_compares_an_index_with_the_data() {
    struct IndexWithoutTerms;
    impl TermExtractor for IndexWithoutTerms {
        fn id(&self) -> IndexId {
            IndexId(1)
        }

        fn terms(&self, _: &[u8], _: &[u8], _: &mut dyn FnMut(&[u8])) {}
    }
    let engine = open(&MemFs::new());
    engine.set_indexes(TABLE, vec![Arc::new(IndexWithoutTerms)]).unwrap();
    write_round(&engine, 0);
    engine.flush(None).unwrap();
    set_indexes(&engine, &[1]);
    assert_eq!(corruptions(&engine), ["SSTable secondary index"]);
    let report = engine.scrub(TABLE, |_| Ok(()), &mut |_| ControlFlow::Continue(())).unwrap();
    assert_eq!((report.rewritten, report.lost.len(), count(&engine, 3)), (1, 0, (20, 0)));
}

#[test]
fn ingested_sstable_has_the_indexes_without_a_rewrite() {
    let (source, engine) = (open(&MemFs::new()), open(&MemFs::new()));
    write_round(&source, 0);
    source.flush(None).expect("flush");
    set_indexes(&engine, &[1]);
    ingest(&engine, TABLE, &export(&source, TABLE, TokenRange::ALL, 700)).expect("ingest");
    assert!(stats(&engine).is_built() && corruptions(&engine).is_empty());
    assert_eq!(count(&engine, 3), (20, 0));
}
