//! Inputs of several parts, and an engine with one table.

use dunlin_storage::{Engine, EngineError, EngineOptions, TableOptions};
use dunlin_testkit::engine::EngineExt;
use dunlin_testkit::fs::MemFs;
use dunlin_types::record::LwwRecord;
use dunlin_types::schema::{Compaction, Compression};
use dunlin_types::{HostId, Micros, Record, RecordValue, TableId, Token, TokenRange};
use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::ops::ControlFlow;
use std::sync::Arc;

pub const TABLE: TableId = TableId(1);

/// Records by token and key.
pub type Records = BTreeMap<(Token, Vec<u8>), Record>;

/// Splits an input into parts, each of which follows its length in two bytes. A length may exceed what is left.
pub fn parts(mut data: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (length, rest) = data.split_first_chunk::<2>()?;
        let (part, rest) = rest.split_at(rest.len().min(usize::from(u16::from_le_bytes(*length))));
        data = rest;
        Some(part)
    })
}

/// Reverses [`parts`].
pub fn joined(parts: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Vec<u8> {
    let mut data = Vec::new();
    for part in parts {
        let length = u16::try_from(part.as_ref().len()).expect("a short part");
        data.extend_from_slice(&length.to_le_bytes());
        data.extend_from_slice(part.as_ref());
    }
    data
}

/// Returns four arbitrary but fixed inputs of this length, for a target whose input is a schedule.
pub fn schedules(bytes: usize) -> Vec<Vec<u8>> {
    let hasher = BuildHasherDefault::<DefaultHasher>::new();
    (0..4_u8).map(|seed| (0..bytes).map(|at| hasher.hash_one((seed, at)) as u8).collect()).collect()
}

/// Returns a `last_write_wins` record, which is a tombstone if it has no data.
pub fn latest(written: u64, data: Option<String>) -> Record {
    let value = RecordValue { written: Micros(written), expires: None, data: data.map(Into::into) };
    Record::Latest(LwwRecord::new(HostId([1; 16]), value))
}

/// Merges a record into the expected contents of a table.
pub fn merge(records: &mut Records, token: Token, key: &[u8], record: Record) {
    records.entry((token, key.to_vec())).and_modify(|stored| stored.merge(&record)).or_insert(record);
}

/// Opens an engine, and creates [`TABLE`] unless the disk has it.
pub fn open(fs: &MemFs) -> Engine {
    let engine = Engine::open(Arc::new(fs.clone()), EngineOptions::small()).expect("the engine opens");
    if !engine.tables().contains(&TABLE) {
        let options = TableOptions {
            dir: "tables/ks/t".to_owned(),
            compression: Compression::Lz4,
            compaction: Compaction::Leveled,
            definition: String::new(),
            dropped_columns: Vec::new(),
        };
        engine.create_table(TABLE, options).expect("the disk works");
    }
    engine
}

/// Returns the records of [`TABLE`].
pub fn contents(engine: &Engine) -> Result<Records, EngineError> {
    let mut records = Records::new();
    let visited = engine.visit(TABLE, TokenRange::ALL, |token, key, record| {
        records.insert((token, key.to_vec()), Record::decode_slice(record).expect("a stored record decodes"));
        ControlFlow::Continue(())
    });
    visited.map(|()| records)
}
