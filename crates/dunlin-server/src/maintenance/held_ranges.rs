//! The token ranges that this node has owned without interruption, as stored in `system/held`, and the check of
//! newly gained ranges for data from an earlier ownership. See [`super::cleanup`].

use dunlin_storage::fs::Fs;
use dunlin_storage::system_file;
use dunlin_storage::{Engine, TableContents};
use dunlin_types::{TableId, TokenRange, TokenRanges};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

pub(super) const FILE: &str = "system/held";
const HEAD: &str = "dunlin held 1\n";

/// Token ranges that this node has owned without interruption, by table. Tables of one keyspace share one
/// `Arc`.
pub(super) type HeldRanges = BTreeMap<TableId, Arc<TokenRanges>>;

/// Reads `system/held`. Without the file, all currently owned ranges count as continuously owned: the node is
/// new, or predates the file.
pub(super) fn load(fs: &dyn Fs) -> HeldRanges {
    let held = system_file::read(fs, FILE, HEAD).and_then(|bytes| match bytes {
        Some(bytes) => serde_json::from_slice(&bytes).map_err(io::Error::other),
        None => Ok(BTreeMap::<TableId, TokenRanges>::new()),
    });
    let held = held.unwrap_or_else(|error| {
        tracing::warn!(
            %error,
            "failed to read {FILE} (the list of token ranges that this node owned): cannot tell which \
             ranges contain stale data, so all currently owned ranges are assumed to be up to date"
        );
        BTreeMap::new()
    });
    held.into_iter().map(|(table, runs)| (table, Arc::new(runs))).collect()
}

/// Writes `system/held`, durably.
pub(super) fn save(fs: &dyn Fs, held: &HeldRanges) -> io::Result<()> {
    let plain: BTreeMap<TableId, &TokenRanges> = held.iter().map(|(table, runs)| (*table, &**runs)).collect();
    let bytes = serde_json::to_vec(&plain).expect("plain values always serialise to JSON");
    system_file::write(fs, FILE, HEAD, &bytes)
}

/// Ranges of a table that this node has gained and that may contain old data. It records the table as it was
/// at that moment, so that the writes which the ranges receive from then on are not mistaken for old data.
#[derive(Clone)]
pub(super) struct GainedRanges {
    pub(super) table: TableId,
    /// Each range, and whether the memtables had records in it.
    ranges: Vec<(TokenRange, bool)>,
    contents: TableContents,
}

impl GainedRanges {
    /// Returns the ranges of `gained` that may contain records now, or `None` if there are none. Does not wait
    /// for the disk.
    pub(super) fn new(engine: &Engine, table: TableId, gained: &TokenRanges) -> Option<GainedRanges> {
        let contents = engine.contents(table).ok()?;
        let ranges = gained.iter().filter(|range| contents.may_have_records(**range));
        let ranges: Vec<_> = ranges.map(|range| (*range, contents.memtables_have_records(*range))).collect();
        (!ranges.is_empty()).then_some(GainedRanges { table, ranges, contents })
    }

    /// Returns the ranges that contained records when they were gained. Blocks on disk I/O.
    pub(super) fn with_old_data(&self) -> Vec<TokenRange> {
        let is_old = |(range, in_memtables): &&(TokenRange, bool)| {
            *in_memtables || self.contents.sstables_have_records(*range)
        };
        self.ranges.iter().filter(is_old).map(|(range, _)| *range).collect()
    }
}

/// Returns all of the `gained` ranges, by table.
pub(super) fn by_table(gained: &[GainedRanges]) -> BTreeMap<TableId, TokenRanges> {
    let mut all: BTreeMap<TableId, Vec<TokenRange>> = BTreeMap::new();
    for GainedRanges { table, ranges, .. } in gained {
        all.entry(*table).or_default().extend(ranges.iter().map(|(range, _)| *range));
    }
    all.into_iter().map(|(table, ranges)| (table, ranges.into_iter().collect())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_storage::EngineOptions;
    use dunlin_testkit::fs::MemFs;
    use dunlin_types::record::LwwRecord;
    use dunlin_types::{Durability, HostId, KeyRef, Micros, Record, RecordValue, Token};

    #[test]
    fn only_records_from_before_a_range_was_gained_are_old_data() {
        let engine = Engine::open(Arc::new(MemFs::new()), EngineOptions::small()).unwrap();
        let (host, table) = (HostId::from_words(1, 1), TableId(1));
        let schema = dunlin_cluster::schema::default_schema((Micros(1), host), 1, 3);
        engine
            .create_table(table, dunlin_store::table_options(schema.table("dunlin", "kv").unwrap()))
            .unwrap();
        let value = RecordValue { written: Micros(1), expires: None, data: Some("x".into()) };
        let record = Record::Latest(LwwRecord::new(host, value));
        let write =
            |token| engine.merge(KeyRef::new(table, Token(token), "k"), &record, Durability::Synced).unwrap();
        let range = |first| TokenRange { first: Token(first), last: Token(first + 5) };
        write(10);
        write(40);
        engine.flush(None).unwrap();
        write(20);
        let gained =
            GainedRanges::new(&engine, table, &[10, 20, 30, 50].map(range).into_iter().collect()).unwrap();
        assert_eq!(
            by_table(std::slice::from_ref(&gained))[&table],
            [10, 20, 30].map(range).into_iter().collect()
        );
        write(30);
        engine.flush(None).unwrap();
        assert_eq!(gained.with_old_data(), [10, 20].map(range));
    }
}
