//! Random writes, flushes, compactions and restarts, with every kind of read compared with a `BTreeMap`.

use super::{Member, PARTITION, TABLE, allow_purge, bundle, cell, deletion, open, range, suffix};
use crate::support::EngineTestRng;
use bytes::Bytes;
use dunlin_storage::{Engine, MaintenanceLane, ReadMode};
use dunlin_testkit::engine::EngineExt;
use dunlin_testkit::fs::MemFs;
use dunlin_testkit::partition::read_slice;
use dunlin_types::partition::{KeyRange, Slice};
use dunlin_types::record::Bundle;
use dunlin_types::{Durability, Key, KeyRef, Micros, Record, ScannedRecord, Token, TokenRange};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

/// In storage order. The first two have colliding tokens.
const PARTITIONS: [KeyRef<'static>; 3] = [
    PARTITION,
    KeyRef { key: b"\0\x01q", ..PARTITION },
    KeyRef { token: Token(8), key: b"\0\x01a", ..PARTITION },
];
const ROWS: u64 = 300;
/// Maximum distance by which a write's timestamp is ahead of the step number.
const SKEW: u64 = 12;

type Scanned = Vec<(Token, Vec<u8>, Record)>;

pub(super) struct PartitionModel {
    rng: EngineTestRng,
    partitions: [BTreeMap<Bytes, Record>; 3],
}

impl PartitionModel {
    pub(super) fn new(seed: u64) -> PartitionModel {
        PartitionModel { rng: EngineTestRng(seed), partitions: Default::default() }
    }

    fn random_members(&mut self, now: u64) -> Vec<Member> {
        let rng = &mut self.rng;
        let (first, written, column) =
            (rng.below(ROWS), now + rng.below(SKEW), Some(1 + rng.below(2) as u16));
        match rng.below(30) {
            0 => vec![deletion(KeyRange::partition(), written)],
            1..7 => vec![deletion(range(first / 2, first + 1 + rng.below(99)), written)],
            7..10 => vec![(KeyRange::statics().start, cell(column, written))],
            10..14 => vec![(suffix(first), cell(None, written))],
            14..20 => vec![(suffix(first), cell(column, written))],
            _ => (0..=rng.below(200)).map(|n| (suffix((first + n) % ROWS), cell(column, written))).collect(),
        }
    }

    pub(super) fn write(&mut self, engine: &Engine, now: u64) {
        let number = self.rng.below(3) as usize;
        let members: Vec<_> = (0..=self.rng.below(2)).flat_map(|_| self.random_members(now)).collect();
        let at = PARTITIONS[number];
        let (key, record) = match &members[..] {
            [(suffix, record)] => ([at.key, suffix].concat(), record.clone()),
            _ => (at.key.to_vec(), bundle(members.clone())),
        };
        engine.merge(KeyRef { key: &key, ..at }, &record, Durability::Synced).expect("write");
        for (suffix, record) in members {
            self.partitions[number].entry(suffix).and_modify(|held| held.merge(&record)).or_insert(record);
        }
    }

    fn visible(&self, number: usize) -> Bundle<Record> {
        Bundle::new(self.partitions[number].clone().into_iter().collect(), None)
    }

    fn random_slice(&mut self) -> Slice {
        let rng = &mut self.rng;
        let bounds: BTreeSet<u64> = (0..rng.below(8)).map(|_| rng.below(ROWS)).collect();
        let bounds: Vec<u64> = bounds.into_iter().collect();
        let ranges = match rng.below(3) {
            0 => vec![KeyRange::rows()].into(),
            1 => bounds.iter().step_by(2).map(|row| KeyRange::single(&suffix(*row))).collect(),
            _ => bounds.as_chunks().0.iter().map(|[start, end]| range(*start, *end)).collect(),
        };
        let bytes = if rng.below(9) == 0 { 1 } else { Slice::BYTES_MAX };
        Slice { ranges, reversed: rng.below(2) == 0, rows: 1 << rng.below(10), bytes }
    }

    fn check_reads(&mut self, engine: &Engine) {
        let number = self.rng.below(3) as usize;
        let (at, visible) = (PARTITIONS[number], self.visible(number));
        let written = |key: &[u8]| {
            let lookup = engine.written_since(KeyRef { key, ..at }, Micros(0)).expect("the table");
            lookup.finish(key, ReadMode::Blocking).expect("lookup")
        };
        for _ in 0..4 {
            let slice = self.random_slice();
            let found = engine.slice(at, &slice, ReadMode::Blocking).expect("slice").record;
            let expected = read_slice(visible.members().to_vec(), &slice);
            assert_eq!(found, expected.map(|record| record.bytes().clone()), "{slice:?}");

            let row = suffix(self.rng.below(ROWS));
            let key = [at.key, &row].concat();
            let found = engine.get(KeyRef { key: &key, ..at }).expect("get").map(|found| found.record);
            assert_eq!(found.as_ref(), visible.get(&row));
            let deleted = visible.records().filter_map(|record| match record {
                Record::RangeTombstones(deleted) => deleted.deleted_at(&row),
                _ => None,
            });
            assert_eq!(written(&key), deleted.max().max(found.map(|record| record.written_max())));
        }
        let of_token = (0..3).filter(|other| PARTITIONS[*other].token == at.token);
        let latest =
            of_token.flat_map(|other| self.partitions[other].values()).map(Record::written_max).max();
        assert_eq!(written(at.key), latest);
    }

    /// Returns the result of a paged scan of the engine, and the expected result.
    fn scan(&mut self, engine: &Engine) -> (Scanned, Scanned) {
        let expected = PARTITIONS.iter().enumerate().flat_map(|(number, at)| {
            let members = self.visible(number).into_members().into_iter();
            members.map(|(suffix, record)| (at.token, [at.key, &suffix].concat(), record))
        });
        let (expected, mut found, mut last) = (expected.collect(), Vec::new(), None::<(Token, Key)>);
        loop {
            let after = last.as_ref().map(|(token, key)| (*token, key));
            let (page, _) = engine
                .scan(TABLE, TokenRange::ALL, after, 1 << self.rng.below(8), 9999, ReadMode::Blocking)
                .expect("scan");
            for ScannedRecord { token, key, record } in page.entries {
                found.push((token, key.as_bytes().to_vec(), record.decode().expect("a record")));
                last = Some((token, key));
            }
            if !page.more {
                return (found, expected);
            }
        }
    }
}

/// Calls `check` after each step of random histories. No later write is older than the time that it is given.
fn run_histories(check: impl Fn(&mut PartitionModel, &Engine, u64)) {
    for seed in 0..6 {
        let mut model = PartitionModel::new(seed);
        let fs = MemFs::new();
        let mut engine = open(&fs);
        for now in 1..120 {
            model.write(&engine, now);
            match model.rng.below(20 << (seed % 3)) {
                0..5 => engine.flush(None).expect("flush"),
                5..9 => {
                    for _ in 0..1 << model.rng.below(8) {
                        engine.maintenance(MaintenanceLane::Any).expect("maintenance");
                    }
                }
                9 => {
                    engine.commit().expect("commit");
                    drop(engine);
                    fs.crash(now);
                    engine = open(&fs);
                }
                _ => {}
            }
            check(&mut model, &engine, now);
        }
        assert_eq!(engine.verify(TABLE, &mut |_| ControlFlow::Continue(())), Ok(Vec::new()));
    }
}

#[test]
fn slices_gets_and_scans_match_the_model() {
    run_histories(|model, engine, now| {
        model.check_reads(engine);
        if now.is_multiple_of(4) {
            let (found, expected) = model.scan(engine);
            assert_eq!(found, expected);
        }
    });
}

#[test]
fn purging_never_changes_the_live_cells() {
    let live = |entries: Scanned| {
        let cells = entries.into_iter().filter_map(|(_, key, record)| {
            let Record::Latest(record) = record else { return None };
            Some((key, record.to_row().expect("a row").cells().to_vec()))
        });
        cells.filter(|(_, cells)| !cells.is_empty()).collect::<Vec<_>>()
    };
    run_histories(|model, engine, now| {
        allow_purge(engine, now);
        if now.is_multiple_of(4) {
            let (found, expected) = model.scan(engine);
            assert_eq!(live(found), live(expected));
        }
    });
}
