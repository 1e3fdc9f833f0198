//! Tests of whole SSTables: every read path returns what was written, and corruption never produces a wrong
//! result.

use super::block::HEADER_BYTES;
use super::part::{TRAILER_BYTES, seal_plain};
use super::writer::SstWriter;
use super::{
    BlockReadMode, FOOTER_BYTES, SsTable, SstCursor, SstShared, SstStatistics, UnreadableSstRanges, verify,
};
use crate::LogPosition;
use crate::cursor::{Cursor, SeekPosition};
use crate::error::EngineError;
use crate::format::{FIRST_FORMAT, FORMAT};
use crate::fs::memory::FsOperationKind;
use crate::fs::{Fs, MemFs, OpenMode, read_file, replace_file};
use crate::options::ReadMode;
use bytes::Bytes;
use dunlin_testkit::golden;
use dunlin_types::partition::{KeyRange, key};
use dunlin_types::record::{LwwRecord, RangeTombstones};
use dunlin_types::schema::Compression;
use dunlin_types::{HostId, Micros, Record, RecordValue, TableId, Token, TokenRange};
use proptest::prelude::*;
use std::collections::BTreeMap;
use std::sync::Arc;

const PATH: &str = "table.sst";
const CODECS: [Compression; 3] = [Compression::None, Compression::Lz4, Compression::Zstd];

type SstTestRows = BTreeMap<(Token, Vec<u8>), Vec<u8>>;

fn record(written: u64, expires: Option<u64>, data: Option<&[u8]>) -> Vec<u8> {
    let data = data.map(Bytes::copy_from_slice);
    let value = RecordValue { written: Micros(written), expires: expires.map(Micros), data };
    Record::Latest(LwwRecord::new(HostId([7; 16]), value)).to_bytes().to_vec()
}

fn position(token: Token) -> LogPosition {
    LogPosition(token.0 % 1_000_003)
}

fn write(rows: &SstTestRows, compression: Compression, block_bytes: usize) -> MemFs {
    let fs = MemFs::new();
    let mut writer =
        SstWriter::create(&fs, PATH.to_owned(), TableId(5), 6, compression, block_bytes).unwrap();
    for ((token, key), record) in rows {
        writer.push(*token, key, record, position(*token)).unwrap();
    }
    let bytes = writer.finish().unwrap();
    assert_eq!(bytes, read_file(&fs, PATH).unwrap().len() as u64);
    fs
}

fn open(fs: &MemFs) -> Arc<SsTable> {
    open_with(fs, SstShared::new(64 << 10, 256))
}

/// Opens the SSTable with a tiny block cache, so that blocks are read with direct I/O.
fn open_direct(fs: &MemFs) -> Arc<SsTable> {
    open_with(fs, SstShared { direct_reads: true, ..SstShared::new(200, 256) })
}

fn open_with(fs: &MemFs, shared: SstShared) -> Arc<SsTable> {
    let shared = Arc::new(shared);
    Arc::new(SsTable::open(fs, PATH, TableId(5), 6, &shared).expect("opens"))
}

fn get(table: &SsTable, token: Token, key: &[u8]) -> Result<Option<Vec<u8>>, EngineError> {
    if !table.may_contain(token, Some(key), ReadMode::Blocking) {
        return Ok(None);
    }
    table.get_with(token, key, ReadMode::Blocking, <[u8]>::to_vec)
}

type Entries = Vec<((Token, Vec<u8>), Vec<u8>)>;

fn collect(mut cursor: SstCursor) -> Result<Entries, EngineError> {
    let mut out = Vec::new();
    while cursor.advance()? {
        out.push(((cursor.token(), cursor.key().to_vec()), cursor.record().to_vec()));
    }
    assert!(!cursor.advance().unwrap(), "an exhausted cursor must stay exhausted");
    Ok(out)
}

/// Returns the readable entries, and the token ranges of the others.
fn salvage(table: &Arc<SsTable>) -> (Entries, Vec<TokenRange>) {
    let (from, lost) = (SeekPosition::start_of(Token(0)), UnreadableSstRanges::default());
    let cursor = SstCursor::new(table.clone(), from, Token(u64::MAX), BlockReadMode::Streamed);
    let entries = collect(cursor.skip_corruption(&lost)).unwrap();
    let ranges = lost.lock().iter().map(|(_, range)| *range).collect();
    (entries, ranges)
}

fn scan(
    table: &Arc<SsTable>,
    from: SeekPosition,
    last: Token,
    use_cache: bool,
) -> Result<Vec<((Token, Vec<u8>), Vec<u8>)>, EngineError> {
    collect(SstCursor::new(table.clone(), from, last, blocks(use_cache)))
}

fn verified(table: &Arc<SsTable>) -> Vec<verify::FileCorruption> {
    let mut verifier = verify::SstVerifier::new(table.clone());
    let mut read = 0;
    while let bytes @ 1.. = verifier.step(100) {
        read += bytes;
    }
    assert!(!verifier.corruptions.is_empty() || read == table.file_bytes);
    verifier.corruptions
}

fn rows() -> impl Strategy<Value = SstTestRows> {
    let key = (prop::sample::select(vec!["", "user:", "some-long-prefix-of-keys/"]), "[a-c]{1,3}");
    let data =
        prop_oneof![prop::collection::vec(any::<u8>(), 0..60), prop::collection::vec(Just(b'x'), 0..2000),];
    let values = (1..99u64, prop::option::of(1..99u64), prop::option::of(data));
    (0u32..62, prop::collection::vec((any::<u64>(), key, values), 1..120)).prop_map(|(low, rows)| {
        let rows = rows.into_iter().map(|(token, (prefix, key), (written, expires, data))| {
            (
                (Token(token >> low), [prefix, &key].concat().into_bytes()),
                record(written, expires, data.as_deref()),
            )
        });
        rows.collect()
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]
    #[test]
    fn all_read_paths_return_written_entries(rows in rows(), block_bytes in prop::sample::select(vec![1usize, 64, 256, 1024, 65_536]), codec in 0usize..3, probes in prop::collection::vec(any::<u64>(), 8), cut: (prop::sample::Index, prop::sample::Index), direct: bool) {
        let fs = write(&rows, CODECS[codec], block_bytes);
        let table = if direct { open_direct(&fs) } else { open(&fs) };
        let all: Vec<_> = rows.clone().into_iter().collect();
        prop_assert_eq!(table.pinned_bytes(), 0, "the index must be loaded lazily");
        for round in 0..2 {
            for ((token, key), record) in &rows {
                let found = get(&table, *token, key).unwrap();
                prop_assert_eq!(found.as_ref(), Some(record), "round {}", round);
                prop_assert_eq!(get(&table, *token, b"d").unwrap(), None);
            }
            for probe in &probes {
                prop_assert_eq!(get(&table, Token(*probe), b"a").unwrap(), rows.get(&(Token(*probe), b"a".to_vec())).cloned());
            }
        }
        prop_assert!(table.pinned_bytes() > 0 && !table.is_corrupt());
        for keep in [true, false] {
            let start = SeekPosition::start_of(Token(0));
            prop_assert_eq!(&scan(&table, start, Token(u64::MAX), keep).unwrap(), &all);
            // Scan from just after one entry to the token of another.
            let (after, last) = (&all[cut.0.index(all.len())].0, all[cut.1.index(all.len())].0.0);
            let from = SeekPosition::after(after.0, &after.1);
            let expected: Vec<_> = all.iter().filter(|(place, _)| place > after && place.0 <= last).cloned().collect();
            prop_assert_eq!(scan(&table, from, last, keep).unwrap(), expected);
            let from = SeekPosition::start_of(Token(probes[0]));
            let expected: Vec<_> = all.iter().filter(|(place, _)| place.0.0 >= probes[0]).cloned().collect();
            prop_assert_eq!(scan(&table, from, Token(u64::MAX), keep).unwrap(), expected);
        }
        prop_assert_eq!(verified(&table), []);
        prop_assert_eq!(salvage(&table), (all, vec![]));
        let mut statistics = SstStatistics::new();
        for ((token, key), record) in &rows {
            statistics.add(*token, key, record, position(*token)).unwrap();
        }
        prop_assert_eq!(table.statistics, statistics);
    }

    /// After changing any one byte, every read is correct or fails, verification finds the corruption, and
    /// everything that cannot be salvaged is within the reported lost ranges.
    #[test]
    fn corruption_is_detected_and_confined(rows in rows(), codec in 0usize..3, at: prop::sample::Index, to in 1u8.., direct: bool) {
        let fs = write(&rows, CODECS[codec], 300);
        let length = read_file(&fs, PATH).unwrap().len();
        // Half of the cases target the end of the file, so that the short index, filter and footer are hit
        // too.
        let at = if to.is_multiple_of(2) { at.index(length) } else { length - 1 - at.index(length.min(700)) };
        let file = fs.open(PATH, OpenMode::Write).unwrap();
        let mut byte = [0];
        file.read_at(at as u64, &mut byte).unwrap();
        file.write_at(at as u64, &[byte[0] ^ to]).unwrap();
        let table = if direct { open_direct(&fs) } else { open(&fs) };
        let mut wrong = 0;
        for ((token, key), record) in &rows {
            match get(&table, *token, key) {
                Ok(found) => prop_assert_eq!(found.as_ref(), Some(record)),
                Err(EngineError::Corrupt { file, .. }) => {
                    prop_assert_eq!(file, PATH);
                    wrong += 1;
                }
                Err(e) => panic!("{e}"),
            }
        }
        prop_assert!(wrong == 0 || table.is_corrupt());
        let start = || SeekPosition::start_of(Token(0));
        for keep in [true, false] {
            match scan(&table, start(), Token(u64::MAX), keep) {
                Ok(found) => prop_assert_eq!(found, rows.clone().into_iter().collect::<Vec<_>>()),
                Err(EngineError::Corrupt { .. }) => prop_assert!(table.is_corrupt()),
                Err(e) => panic!("{e}"),
            }
        }
        prop_assert_eq!(verified(&table).len(), 1, "byte {} of {}", at, length);
        prop_assert!(table.is_corrupt());
        let (saved, lost) = salvage(&table);
        // A token that spans blocks is lost only in part.
        let is_lost = |token: Token| lost.iter().any(|range| range.contains(token));
        let expected: Vec<_> = rows.into_iter().filter(|((token, key), _)| !is_lost(*token) || get(&table, *token, key).is_ok()).collect();
        prop_assert_eq!(saved, expected);
        prop_assert_eq!(lost.is_empty(), wrong == 0);
    }
}

#[test]
fn direct_block_read_touches_only_its_sectors() {
    let rows = many();
    let fs = write(&rows, Compression::None, 4096);
    let read = |table: &SsTable| {
        table.verify_metadata().unwrap();
        let before = fs.statistics().bytes_read;
        for (token, key) in rows.keys().step_by(100) {
            assert!(get(table, *token, key).unwrap().is_some());
        }
        fs.statistics().bytes_read - before
    };
    let (stored, direct) = (read(&open_with(&fs, SstShared::new(200, 256))), read(&open_direct(&fs)));
    assert!(stored < direct && direct < stored + 20 * 2 * 512, "{direct} bytes for {stored}");
    let large_cache =
        |direct_reads| open_with(&fs, SstShared { direct_reads, ..SstShared::new(1 << 20, 256) });
    assert_eq!(
        read(&large_cache(true)),
        read(&large_cache(false)),
        "direct I/O must not be used while the SSTables fit into the block cache"
    );
}

/// A caller that continues after an error must not get the remaining entries as if the scan were complete.
#[test]
fn corrupt_block_is_not_skipped() {
    let fs = write(&many(), Compression::None, 256);
    assert!(fs.flip_bit(PATH, 20_000, 1));
    for use_cache in [true, false] {
        let mut cursor =
            SstCursor::new(open(&fs), SeekPosition::start_of(Token(0)), Token(u64::MAX), blocks(use_cache));
        let error = loop {
            match cursor.advance() {
                Ok(true) => {}
                Ok(false) => panic!("the corruption was not detected"),
                Err(error) => break error,
            }
        };
        assert!(matches!(error, EngineError::Corrupt { offset: 19_000..=20_000, .. }), "{error}");
        assert_eq!(cursor.advance(), Err(error));
    }
}

fn many() -> SstTestRows {
    (0..2000u64)
        .map(|n| {
            let token = Token(n.wrapping_mul(0x9e37_79b9_7f4a_7c15));
            ((token, format!("key-{n}").into_bytes()), record(n + 1, None, Some(&[n as u8; 40])))
        })
        .collect()
}

#[test]
fn open_reads_only_the_footer() {
    let fs = write(&many(), Compression::None, 256);
    let before = fs.statistics().bytes_read;
    let table = open(&fs);
    assert_eq!(table.statistics.entries, 2000);
    assert_eq!(fs.statistics().bytes_read - before, FOOTER_BYTES as u64);
}

#[test]
fn absent_keys_touch_no_block() {
    let fs = write(&many(), Compression::None, 256);
    let table = open(&fs);
    let passed =
        (0..1000u64).filter(|&n| get(&table, Token(n << 53 | 77), b"none").unwrap().is_some()).count();
    let cache = &table.shared.cache;
    assert!(passed == 0 && cache.misses.get() < 40, "{} blocks were read", cache.misses.get());
    assert!(table.shared.filtered.get() > 900);
}

/// Regression: an SSTable entry could extend into its block's trailer.
#[test]
fn entry_that_extends_into_the_trailer_of_its_block_is_corrupt() {
    let rows = SstTestRows::from([((Token(0), b"k".to_vec()), record(1, None, Some(&[7; 150])))]);
    let fs = write(&rows, Compression::None, 256);
    let table = open(&fs);

    // The second slot, of 8 bytes, marks the end of the only entry. The checksum stays valid.
    let mut block = table
        .block(&table.partition(0, ReadMode::Background).unwrap(), 0, ReadMode::Background)
        .unwrap()
        .to_vec();
    block.truncate(block.len() - TRAILER_BYTES);
    block[HEADER_BYTES + 8] += 1;
    let mut sealed = Vec::new();
    seal_plain(&mut sealed, &block, table.salt(), 0);
    let mut file = read_file(&fs, PATH).unwrap();
    file[..sealed.len()].copy_from_slice(&sealed);
    replace_file(&fs, PATH, &file).unwrap();

    let scanned = scan(&open(&fs), SeekPosition::start_of(Token(0)), Token(u64::MAX), false);
    assert!(matches!(scanned, Err(EngineError::Corrupt { offset: 0, .. })), "{scanned:?}");
}

#[test]
fn invalid_block_is_not_cached() {
    let table = open(&write(&many(), Compression::None, 256));
    let partition = table.partition(0, ReadMode::Background).unwrap();
    let valid = table.block(&partition, 0, ReadMode::Background).unwrap();
    assert!(partition.accept_block(0, vec![0; 10].into(), ReadMode::Blocking).is_none());
    assert!(partition.cached_block(0, ReadMode::Blocking).is_none());
    assert!(partition.accept_block(0, valid.clone(), ReadMode::Blocking).is_some());
    assert_eq!(partition.cached_block(0, ReadMode::Blocking), Some(valid));
}

/// A full scan must not evict the blocks that other reads need.
#[test]
fn long_scans_do_not_fill_the_cache() {
    let fs = write(&many(), Compression::Lz4, 256);
    let table = open_with(&fs, SstShared::new(1 << 20, 256));
    let start = || SeekPosition::start_of(Token(0));
    assert_eq!(scan(&table, start(), Token(u64::MAX), true).unwrap().len(), 2000);
    assert_eq!(table.shared.cache.misses.get(), 64);
    let ((token, key), _) = scan(&table, start(), Token(u64::MAX), false).unwrap().swap_remove(1000);
    assert_eq!(scan(&table, SeekPosition::after(token, &key), Token(u64::MAX), true).unwrap().len(), 999);
    assert_eq!(table.shared.cache.misses.get(), 64, "a continuation page must not fill the cache");
    let reads = || fs.statistics().operations[&FsOperationKind::Read];
    let before = reads();
    assert_eq!(scan(&table, start(), Token(u64::MAX), false).unwrap().len(), 2000);
    let partitions = table.index(ReadMode::Memory).unwrap().handles.len() as u64;
    assert_eq!(reads() - before, partitions, "a streamed scan must read in large chunks");
}

/// Checks the exact file format of `design/formats.md`. Compressed files are only read, not compared, so that a
/// new compressor version may produce different output.
#[test]
fn golden_sstables() {
    let mut rows = SstTestRows::new();
    for n in 0..24u64 {
        // Two keys share a token, and one block has wide slots.
        let token = Token(if n < 20 { (n / 2) << 40 } else { n << 59 });
        let data = (n % 5 != 0).then_some([b'v'; 30]);
        let expires = (n % 3 == 0).then_some(1_800_000_000_000_000);
        let stored = record(1_700_000_000_000_000 + n, expires, data.as_ref().map(|d| &d[..]));
        rows.insert((token, format!("golden:{n}").into_bytes()), stored);
    }
    for (compression, name) in CODECS.into_iter().zip(["none", "lz4", "zstd"]) {
        let written = read_file(&write(&rows, compression, 300), PATH).unwrap();
        let path = |format| golden_path(format, &format!("{name}.sst"));
        if compression == Compression::None {
            golden::assert_equal(path(FORMAT), &written);
        }
        golden::read_or_create(path(FORMAT), || written);
        for format in FIRST_FORMAT..=FORMAT {
            let stored =
                golden::read_or_create(path(format), || panic!("format {format} has no golden file"));
            let fs = MemFs::new();
            fs.open(PATH, OpenMode::CreateNew).unwrap().write_at(0, &stored).unwrap();
            let table = open(&fs);
            assert_eq!(verified(&table), []);
            let start = SeekPosition::start_of(Token(0));
            assert!(scan(&table, start, Token(u64::MAX), true).unwrap().into_iter().eq(rows.clone()));
        }
    }
}

#[test]
fn golden_sstable_with_several_index_partitions() {
    let rows = rows_of_one_token().into_iter().take(40).collect();
    let fs = write(&rows, Compression::None, 100);
    golden::assert_equal(golden_path(FORMAT, "index-partitions.sst"), read_file(&fs, PATH).unwrap());
    assert_eq!(open(&fs).index(ReadMode::Blocking).unwrap().handles.len(), 3);
}

/// Checks the separator keys, the largest partitions and the statistics of partitions.
#[test]
fn golden_sstable_of_a_partition() {
    let at = |suffix: &[u8]| (Token(9), [b"\0\x01p", suffix].concat());
    let deleted = Record::RangeTombstones(RangeTombstones::new(KeyRange::rows(), Micros(3)));
    let mut rows = SstTestRows::from([
        (at(&[key::TOMBSTONES; 9]), deleted.to_bytes().to_vec()),
        (at(&[key::STATICS]), record(4, None, None)),
    ]);
    rows.extend((5..25).map(|n| (at(&[key::ROW, n, n]), record(n.into(), None, Some(b"v")))));
    let fs = write(&rows, Compression::None, 200);
    golden::assert_equal(golden_path(FORMAT, "partition.sst"), read_file(&fs, PATH).unwrap());
    let table = open(&fs);
    assert_eq!(verified(&table), []);
    assert_eq!((table.statistics.range_tombstones, table.statistics.static_rows), (1, 1));
    assert_eq!((table.statistics.entries, table.statistics.tokens), (22, 1));
    assert_eq!(table.partition(0, ReadMode::Blocking).unwrap().start(1).unwrap().1.len(), 5);
}

fn golden_path(format: u32, name: &str) -> String {
    format!("{}/tests/golden/{format}/sstable/{name}", env!("CARGO_MANIFEST_DIR"))
}

fn blocks(use_cache: bool) -> BlockReadMode {
    if use_cache { BlockReadMode::Cached(ReadMode::Blocking) } else { BlockReadMode::Streamed }
}

#[test]
fn records_that_fill_blocks_are_found_among_small_ones_of_their_token() {
    let sizes = [10, 40_000, 40_000, 10, 10, 300, 10, 40_000];
    let row = |(n, size): (u8, usize)| {
        ((Token((n / 6).into()), vec![b'k', n]), record(1, None, Some(&vec![n; size])))
    };
    let rows: SstTestRows = (0..).zip(sizes).map(row).collect();
    for compression in CODECS {
        let table = open(&write(&rows, compression, 256));
        for ((token, key), record) in &rows {
            assert!(get(&table, *token, key).unwrap().as_ref() == Some(record), "{key:?}");
        }
        assert!(verified(&table).is_empty());
    }
}

/// Returns rows of one token, in 100 partitions with the even numbers as keys. Each has the rows 1 to 3.
fn rows_of_one_token() -> SstTestRows {
    let row = |n: u8, row: u8| {
        ((Token(9), vec![0, 1, 2 * n, key::ROW, row]), record(1 + u64::from(n), None, Some(&[n; 80])))
    };
    (0..100).flat_map(|n| (1..=3).map(move |number| row(n, number))).collect()
}

#[test]
fn token_that_spans_index_partitions_is_filtered_and_has_one_write_time() {
    let table = open(&write(&rows_of_one_token(), Compression::None, 100));
    assert!(table.index(ReadMode::Blocking).unwrap().handles.len() > 10);
    assert_eq!(verified(&table), []);
    assert_eq!(table.written_max(Token(9), ReadMode::Blocking), Ok(Some(Micros(100))));

    // The prefix of a partition, a row before all of its rows, and one after them.
    for suffix in [&[][..], &[key::ROW, 0], &[key::ROW, 9]] {
        let passes =
            |n: &u8| table.may_contain(Token(9), Some(&[&[0, 1, *n], suffix].concat()), ReadMode::Blocking);
        assert_eq!((0..200).step_by(2).filter(passes).count(), 100, "{suffix:?}");
        assert!((1..200).step_by(2).filter(passes).count() < 5, "{suffix:?}");
    }
}

#[test]
fn corrupt_index_partition_loses_only_its_blocks() {
    let rows = many();
    let fs = write(&rows, Compression::None, 256);
    let intact = open(&fs);
    let index = intact.index(ReadMode::Blocking).unwrap();
    let tokens = index.tokens_of(3, intact.tokens());
    assert!(fs.flip_bit(PATH, index.handles[3].part.offset + 5, 1));

    let table = open(&fs);
    for (token, key) in rows.keys() {
        assert_eq!(get(&table, *token, key).is_err(), tokens.contains(*token));
    }
    assert_eq!(verified(&table).iter().map(|found| found.range).collect::<Vec<_>>(), [Some(tokens)]);
    let kept: Entries = rows.into_iter().filter(|((token, _), _)| !tokens.contains(*token)).collect();
    assert!((1800..2000).contains(&kept.len()) && salvage(&table) == (kept, vec![tokens]));

    // A scan that ends in the partition returns what comes before it.
    let mut cursor = SstCursor::new(table, SeekPosition::start_of(Token(0)), tokens.first, blocks(true));
    assert_eq!(cursor.advance(), Ok(true));
}

#[test]
fn entry_out_of_token_order_is_an_error() {
    let fs = MemFs::new();
    let mut writer = SstWriter::create(&fs, PATH.to_owned(), TableId(5), 6, Compression::None, 1024).unwrap();
    let mut push = |token| writer.push(Token(token), b"key", &record(1, None, None), LogPosition(0));

    push(2).unwrap();
    assert!(matches!(push(1), Err(EngineError::Corrupt { .. })));
}
