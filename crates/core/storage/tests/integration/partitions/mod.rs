//! Tests of partitions with many rows: slices, bundles and range tombstones.

mod bounds;
mod bundles;
mod changes;
mod deletion;
mod export;
mod indexes;
mod many_ranges;
mod mirror;
mod model;
mod paxos;
mod vectors;

use crate::support::{TABLES, table_options, tiny};
use bytes::Bytes;
use dunlin_storage::{Engine, EngineOptions, PurgeRule, ReadMode};
use dunlin_testkit::fs::MemFs;
use dunlin_types::partition::{KeyRange, Slice, key};
use dunlin_types::record::row::Row;
use dunlin_types::record::{Bundle, LwwRecord, Origin, RangeTombstones};
use dunlin_types::{Durability, KeyRef, Micros, Record, RecordValue, TableId, Token, TokenRange};
use std::sync::Arc;

const TABLE: TableId = TABLES[1];
const PARTITION: KeyRef<'static> = KeyRef { table: TABLE, token: Token(7), key: b"\0\x01p" };

type Member = (Bytes, Record);

fn open(fs: &MemFs) -> Engine {
    let options = EngineOptions { memtable_bytes: 1 << 20, memtables_bytes_max: 1 << 30, ..tiny() };
    let engine = Engine::open(Arc::new(fs.clone()), options).expect("open");
    engine.create_table(TABLE, table_options(TABLE)).expect("create");
    engine
}

fn suffix(row: u64) -> Bytes {
    [&[key::ROW], &row.to_be_bytes()[6..]].concat().into()
}

fn range(start: u64, end: u64) -> KeyRange {
    KeyRange { start: suffix(start), end: suffix(end) }
}

/// Returns a write of one cell, or a row tombstone.
fn cell(column: Option<u16>, written: u64) -> Record {
    let data =
        column.map(|column| Row::encode_write([(column, Some(written.to_string().into()))].into_iter()));
    Record::Latest(LwwRecord::row(
        Origin::Client,
        &RecordValue { written: Micros(written), expires: None, data },
    ))
}

fn row(number: u64, written: u64) -> Member {
    (suffix(number), cell(Some(1), written))
}

fn deletion(range: KeyRange, written: u64) -> Member {
    let written = Micros(written);
    (range.tombstones_suffix(1, written, 4), Record::RangeTombstones(RangeTombstones::new(range, written)))
}

fn bundle(members: impl IntoIterator<Item = Member>) -> Record {
    Record::Bundle(Bundle::new(members.into_iter().collect(), None))
}

fn write(engine: &Engine, members: impl IntoIterator<Item = Member>) {
    engine.merge(PARTITION, &bundle(members), Durability::Synced).expect("write");
}

fn write_sstable(engine: &Engine, members: impl IntoIterator<Item = Member>) {
    write(engine, members);
    engine.flush(None).expect("flush");
}

fn all_rows(reversed: bool) -> Slice {
    Slice { reversed, ..Slice::new(vec![KeyRange::rows()].into()) }
}

fn read(engine: &Engine, slice: &Slice) -> Bundle<Record> {
    let found = engine.slice(PARTITION, slice, ReadMode::Blocking).expect("slice").record;
    match found.map(|bytes| Record::decode(&bytes).expect("a canonical record")) {
        Some(Record::Bundle(bundle)) => bundle,
        None => Bundle::new(Vec::new(), None),
        Some(other) => panic!("not a bundle: {other:?}"),
    }
}

fn rows_of(bundle: &Bundle<Record>) -> Vec<Member> {
    bundle.members().iter().filter(|(suffix, _)| key::is_row(suffix)).cloned().collect()
}

fn allow_purge(engine: &Engine, before: u64) {
    let rule = PurgeRule::new(Micros(before), [(TokenRange::ALL, Micros(before))]).expect("one range");
    engine.set_purge_rule(TABLE, rule).expect("the table");
}
