//! Vector indexes: a search finds the nearest rows, and scores few others.

use super::TABLE;
use crate::ingest::{export, ingest};
use crate::support::{EngineTestRng, table_options, tiny};
use dunlin_storage::{Engine, EngineOptions, MaintenanceLane, TermExtractor, VectorLookup, VectorRanking};
use dunlin_testkit::engine::EngineExt;
use dunlin_testkit::fs::MemFs;
use dunlin_types::record::raw::latest_value;
use dunlin_types::record::row::RawRow;
use dunlin_types::record::{LwwRecord, Origin};
use dunlin_types::schema::{IndexId, MARKER, Similarity};
use dunlin_types::{Durability, KeyRef, Micros, Record, RecordValue, Token, TokenRange};
use std::ops::ControlFlow;
use std::sync::Arc;

const INDEX: IndexId = IndexId(1);
const LIMIT: usize = 10;

/// Opens an engine that flushes only when it is told to.
fn open(fs: &MemFs) -> Engine {
    let options = EngineOptions {
        log_segment_bytes: 64 << 10,
        log_bytes_max: 1 << 30,
        memtable_bytes: 8 << 20,
        memtables_bytes_max: 1 << 30,
        block_bytes: 2 << 10,
        block_cache_bytes: 1 << 20,
        ..tiny()
    };
    let engine = Engine::open(Arc::new(fs.clone()), options).expect("open");
    engine.create_table(TABLE, table_options(TABLE)).expect("create");
    engine
}

/// Index of records whose value is a vector.
struct VectorIndex(Similarity);

impl TermExtractor for VectorIndex {
    fn id(&self) -> IndexId {
        INDEX
    }

    fn terms(&self, _: &[u8], record: &[u8], emit: &mut dyn FnMut(&[u8])) {
        vector_of(record).into_iter().for_each(emit);
    }

    fn similarity(&self) -> Option<Similarity> {
        Some(self.0)
    }
}

fn vector_of(record: &[u8]) -> Option<&[u8]> {
    let mut row = RawRow::open(latest_value(record).expect("a record")?).expect("a row");
    std::iter::from_fn(|| row.next_cell().expect("a cell")).find(|cell| cell.column != MARKER)?.value.data
}

/// The [`LIMIT`] best rows in a token range.
struct BestRows<'a> {
    similarity: Similarity,
    request: VectorLookup<'a>,
    rows: Vec<(f64, Token)>,
    scored: usize,
}

impl VectorRanking for BestRows<'_> {
    fn threshold(&self) -> f64 {
        self.rows.get(LIMIT - 1).map_or(f64::NEG_INFINITY, |row| row.0)
    }

    fn score(&mut self, token: Token, _: &[u8], record: &[u8]) -> Option<f64> {
        self.scored += 1;
        let float = |bytes: &[u8; 4]| f64::from(f32::from_be_bytes(*bytes));
        let [mut xx, mut yy, mut xy, mut squares] = [0.0_f64; 4];
        for (x, y) in vector_of(record)?.as_chunks::<4>().0.iter().zip(self.request.vector.as_chunks::<4>().0)
        {
            let (x, y) = (float(x), float(y));
            (xx, yy, xy, squares) = (xx + x * x, yy + y * y, xy + x * y, squares + (x - y) * (x - y));
        }
        let score = match self.similarity {
            Similarity::Cosine => xy / (xx * yy).sqrt(),
            Similarity::Euclidean => -squares,
            Similarity::DotProduct => xy,
        };
        (self.request.tokens.contains(token) && score > self.threshold()).then_some(score)
    }

    fn add(&mut self, token: Token, _: &[u8], _: &[u8], score: f64) {
        self.rows.retain(|row| row.1 != token);
        self.rows.insert(self.rows.partition_point(|row| row.0 > score), (score, token));
        self.rows.truncate(LIMIT);
    }
}

/// A table of vectors in 20 clusters, with a large common part and lengths that differ by a factor of up to 2.
struct VectorTable {
    engine: Engine,
    similarity: Similarity,
    dimension: usize,
}

impl VectorTable {
    fn indexed(engine: Engine, similarity: Similarity, dimension: usize) -> VectorTable {
        engine.set_indexes(TABLE, vec![Arc::new(VectorIndex(similarity))]).expect("set indexes");
        VectorTable { engine, similarity, dimension }
    }

    fn vector(&self, number: u64) -> Vec<u8> {
        let unit = |rng: &mut EngineTestRng| (rng.random() % 1000) as f32 / 1000.0;
        let (mut cluster, mut own) = (EngineTestRng(number % 20), EngineTestRng(1000 + number));
        let length = 1.0 + unit(&mut own);
        let component = |_| ((unit(&mut cluster) + 0.5 * unit(&mut own)) * length).to_be_bytes();
        (0..self.dimension).flat_map(component).collect()
    }

    fn put(&self, token: Token, vector: Option<Vec<u8>>, written: u64) {
        let value = RecordValue { written: Micros(written), expires: None, data: vector.map(Into::into) };
        let record = Record::Latest(LwwRecord::new(Origin::Client, value));
        self.engine.merge(KeyRef::new(TABLE, token, "k"), &record, Durability::Buffered).expect("write");
    }

    fn fill(&self, numbers: std::ops::Range<u64>) {
        for number in numbers {
            self.put(Token(EngineTestRng(number).random()), Some(self.vector(number)), 1);
        }
    }

    fn maintain(&self) {
        while self.engine.maintenance(MaintenanceLane::Any).expect("maintenance").worked {}
    }

    fn corruptions(&self) -> Vec<String> {
        let found = self.engine.verify(TABLE, &mut |_| ControlFlow::Continue(())).expect("verify");
        found.into_iter().map(|corruption| corruption.what).collect()
    }

    /// Returns the rows that the index finds, those that a scan finds, and the number of rows that the index scored.
    fn search(&self, number: u64, tokens: TokenRange) -> Option<(Vec<Token>, Vec<Token>, usize)> {
        let vector = self.vector(number);
        let request = VectorLookup { table: TABLE, index: INDEX, vector: &vector, tokens };
        let [mut found, mut exact] =
            [(); 2].map(|()| BestRows { similarity: self.similarity, request, rows: Vec::new(), scored: 0 });
        self.engine.vector_lookup(&request, &mut found).expect("search")?;
        let scanned = self.engine.visit(TABLE, tokens, |token, key, record| {
            if let Some(score) = exact.score(token, key, record) {
                exact.add(token, key, record, score);
            }
            ControlFlow::Continue(())
        });
        scanned.expect("scan");
        let tokens_of = |best: &BestRows<'_>| Vec::from_iter(best.rows.iter().map(|row| row.1));
        Some((tokens_of(&found), tokens_of(&exact), found.scored))
    }

    /// Checks that searches have a recall of 0.9, and score at most `scored_max` rows on average.
    fn check_recall(&self, tokens: TokenRange, scored_max: usize) {
        let (mut hits, mut scored) = (0, 0);
        for number in 10_000..10_004 {
            let (found, exact, count) = self.search(number, tokens).expect("the index is built");
            assert_eq!(found.len(), LIMIT);
            hits += found.iter().filter(|token| exact.contains(token)).count();
            scored += count;
        }
        assert!(hits >= 36 && scored <= 4 * scored_max, "{:?}: {hits} hits of {scored}", self.similarity);
    }
}

#[test]
fn search_finds_the_nearest_rows_of_memtables_and_sstables() {
    for (similarity, dimension) in
        [(Similarity::Cosine, 64), (Similarity::Euclidean, 130), (Similarity::DotProduct, 40)]
    {
        let table = VectorTable::indexed(open(&MemFs::new()), similarity, dimension);
        table.fill(0..700);
        table.check_recall(TokenRange::ALL, 250);
        table.engine.flush(None).unwrap();
        table.fill(700..1000);
        table.check_recall(TokenRange::ALL, 250);
        table.check_recall(TokenRange { first: Token(u64::MAX / 5), last: Token(u64::MAX / 10 * 9) }, 250);
        assert_eq!(table.engine.index_stats(TABLE, INDEX).unwrap().entries, 700);
        assert!(table.corruptions().is_empty());
    }
}

#[test]
fn rows_are_found_after_earlier_ones_have_raised_the_cutoff() {
    // With one dimension, the estimates are exact.
    let table = VectorTable::indexed(open(&MemFs::new()), Similarity::Euclidean, 1);
    for number in 0..20_000_u16 {
        let vector = (f32::from(number) / 5000.0).to_be_bytes().to_vec();
        table.put(Token(EngineTestRng(number.into()).random()), Some(vector), 1);
    }
    table.check_recall(TokenRange::ALL, 20_000);
}

#[test]
fn deleted_and_overwritten_rows_are_replaced_by_the_next_best() {
    let table = VectorTable::indexed(open(&MemFs::new()), Similarity::Euclidean, 8);
    table.fill(0..200);
    for round in 0..4 {
        let (found, exact, _) = table.search(10_000, TokenRange::ALL).unwrap();
        assert_eq!((&found, found.len()), (&exact, LIMIT), "a small table is searched exactly");
        for (rank, token) in (0..).zip(found) {
            table.put(
                token,
                (rank % 2 == 0).then(|| table.vector(5001 + 20 * (10 * round + rank))),
                2 + round,
            );
        }
        if round == 1 {
            table.engine.flush(None).unwrap();
        }
    }
}

#[test]
fn vectors_without_an_estimate_hide_no_other_rows() {
    let table = VectorTable::indexed(open(&MemFs::new()), Similarity::Euclidean, 2);
    for (token, x) in [(0, f32::NAN), (u64::MAX / 3, f32::MAX), (u64::MAX / 2, f32::INFINITY)] {
        table.put(Token(token), Some(x.to_be_bytes().repeat(2)), 1);
    }
    table.fill(0..600);
    table.check_recall(TokenRange::ALL, 700);
    table.engine.flush(None).unwrap();
    table.check_recall(TokenRange::ALL, 700);
}

#[test]
fn codes_are_built_for_existing_and_for_ingested_rows() {
    let source = VectorTable { engine: open(&MemFs::new()), similarity: Similarity::Cosine, dimension: 8 };
    source.fill(0..100);
    source.engine.flush(None).unwrap();
    let copy = VectorTable::indexed(open(&MemFs::new()), Similarity::Cosine, 8);
    ingest(&copy.engine, TABLE, &export(&source.engine, TABLE, TokenRange::ALL, 700)).unwrap();
    copy.check_recall(TokenRange::ALL, 200);
    assert!(copy.corruptions().is_empty());

    let source = VectorTable::indexed(source.engine, Similarity::Cosine, 8);
    assert_eq!(source.search(0, TokenRange::ALL), None);
    source.maintain();
    source.check_recall(TokenRange::ALL, 200);
}

#[test]
fn codes_are_cached_and_corrupt_ones_are_rebuilt() {
    let intact = MemFs::new();
    let open_table = |fs: &MemFs| VectorTable::indexed(open(fs), Similarity::DotProduct, 2);
    let table = open_table(&intact);
    table.fill(0..40);
    table.engine.flush(None).unwrap();
    drop(table);
    let (path, length) = intact.files().into_iter().find(|(path, _)| path.ends_with(".sst")).unwrap();
    let mut rebuilt = 0;
    for offset in (0..length).step_by(151) {
        let fs = intact.fork();
        assert!(fs.flip_bit(&path, offset, 2));
        let found = open_table(&fs).corruptions();
        assert!(!found.is_empty(), "byte {offset}");
        if found == ["SSTable secondary index"] {
            let table = open_table(&fs);
            assert_eq!(table.search(0, TokenRange::ALL), None, "byte {offset}");
            table.maintain();
            table.check_recall(TokenRange::ALL, 80);
            assert!(table.corruptions().is_empty());
            rebuilt += 1;

            let fs = intact.fork();
            let table = open_table(&fs);
            let before = table.search(0, TokenRange::ALL).unwrap();
            assert!(fs.flip_bit(&path, offset, 2));
            assert_eq!(table.search(0, TokenRange::ALL), Some(before), "byte {offset} is not read again");
        }
    }
    assert!(rebuilt > 3, "{rebuilt}");
}
