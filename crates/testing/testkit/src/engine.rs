//! Blocking shorthands for tests and checkers that inspect a storage engine.

use crate::fs::MemFs;
use dunlin_storage::{Engine, EngineError, EngineOptions, LogPosition, ReadMode, TableOptions};
use dunlin_types::record::{LwwRecord, SiblingSet};
use dunlin_types::schema::{Compaction, Compression};
use dunlin_types::{
    Actor, Context, Dot, Generation, HostId, KeyRef, Micros, Record, RecordValue, TableId, Token, TokenRange,
    TokenRanges,
};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::ControlFlow;
use std::sync::Arc;

/// Returns an engine in memory, its only table and a record to write, for the examples in the engine's documentation.
pub fn example() -> (Engine, TableId, Record) {
    let engine = Engine::open(Arc::new(MemFs::new()), EngineOptions::small()).expect("an empty disk opens");
    let table = TableId(1);
    let options = TableOptions {
        dir: "tables/ks/t".to_owned(),
        compression: Compression::Lz4,
        compaction: Compaction::Leveled,
        definition: String::new(),
        dropped_columns: Vec::new(),
    };
    engine.create_table(table, options).expect("the disk works");
    let value = RecordValue { written: Micros(1), expires: None, data: Some("hello".into()) };
    (engine, table, Record::Latest(LwwRecord::new(HostId([1; 16]), value)))
}

/// Returns the write of a sibling of `bytes`, which supersedes the write `replaced` of the same actor unless that is 0.
pub fn sibling(counter: u64, replaced: u64, bytes: usize) -> Record {
    let dot = |counter| Dot { actor: Actor { host: HostId([1; 16]), generation: Generation(1) }, counter };
    let mut context = Context::new();
    if replaced > 0 {
        context.add_dot(dot(replaced));
    }
    let value = RecordValue { written: Micros(counter), expires: None, data: Some(vec![7; bytes].into()) };
    Record::Siblings(SiblingSet::detached(&context, dot(counter), value))
}

/// Result of [`EngineExt::get`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FoundRecord {
    /// The stored record, including tombstones.
    pub record: Record,
    /// See [`dunlin_storage::EngineRead::visible_at`].
    pub visible_at: LogPosition,
}

/// Result of [`EngineExt::digest`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RangeDigest {
    /// Number of records in the range.
    pub entries: u64,
    /// Total size of the keys and encoded records, in bytes.
    pub bytes: u64,
    /// Hash of all tokens, keys and records in the range.
    pub digest: u64,
}

/// Shorthands on [`Engine`], which fail like the methods that they call.
pub trait EngineExt {
    /// Returns the decoded record of a key.
    fn get(&self, at: KeyRef<'_>) -> Result<Option<FoundRecord>, EngineError>;

    /// Calls `visitor` with each token, key and record of a range, until it breaks. Does not fill the block cache.
    fn visit(
        &self,
        table: TableId,
        range: TokenRange,
        visitor: impl FnMut(Token, &[u8], &[u8]) -> ControlFlow<()>,
    ) -> Result<(), EngineError>;

    /// Summarises the records of a range, including those that are not durable yet.
    fn digest(&self, table: TableId, range: TokenRange) -> Result<RangeDigest, EngineError> {
        let mut hasher = DefaultHasher::new();
        let (mut entries, mut bytes) = (0, 0);
        self.visit(table, range, |token, key, record| {
            (token.0, key, record).hash(&mut hasher);
            entries += 1;
            bytes += (key.len() + record.len()) as u64;
            ControlFlow::Continue(())
        })?;
        Ok(RangeDigest { entries, bytes, digest: hasher.finish() })
    }

    /// Runs a full compaction of one table or of all, as [`Engine::compact_with_progress`] does.
    fn compact(&self, table: Option<TableId>) -> Result<(), EngineError>;

    /// Deletes every entry of a range, as [`Engine::cleanup`] does.
    fn delete_range(&self, table: TableId, range: TokenRange) -> Result<(), EngineError>;
}

impl EngineExt for Engine {
    fn get(&self, at: KeyRef<'_>) -> Result<Option<FoundRecord>, EngineError> {
        let found = self.read(at, ReadMode::Blocking)?;
        let Some(bytes) = found.record else { return Ok(None) };
        let record =
            Record::decode(&bytes).map_err(|e| EngineError::Malformed { what: e.what, offset: e.offset })?;
        Ok(Some(FoundRecord { record, visible_at: found.visible_at }))
    }

    fn visit(
        &self,
        table: TableId,
        range: TokenRange,
        mut visitor: impl FnMut(Token, &[u8], &[u8]) -> ControlFlow<()>,
    ) -> Result<(), EngineError> {
        let visit = |token, key: &[u8], record: Option<&[u8]>| {
            record.map_or(ControlFlow::Continue(()), |record| visitor(token, key, record))
        };
        self.examine(table, range, None, usize::MAX, ReadMode::Background, visit).map(drop)
    }

    fn compact(&self, table: Option<TableId>) -> Result<(), EngineError> {
        self.compact_with_progress(table, &mut |_| ControlFlow::Continue(()))
    }

    fn delete_range(&self, table: TableId, range: TokenRange) -> Result<(), EngineError> {
        self.cleanup(table, &|| Some(TokenRanges::from(range).complement()), &mut |_| {
            ControlFlow::Continue(())
        })
        .map(drop)
    }
}
