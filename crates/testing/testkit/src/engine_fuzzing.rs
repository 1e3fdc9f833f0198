//! Fuzzing entry points that open a storage engine on a sample data directory with one file replaced. They
//! accept arbitrary bytes and must not panic.

use crate::fs::MemFs;
use dunlin_storage::fs::{Fs, OpenMode, create_dirs, parent, read_file};
use dunlin_storage::fuzzing::{CATALOG_PATH, manifest_path, segment_path, with_valid_checksum};
use dunlin_storage::{Engine, EngineOptions, ReadMode, TableOptions, TermExtractor};
use dunlin_types::record::LwwRecord;
use dunlin_types::schema::{Compaction, Compression, IndexId};
use dunlin_types::{Durability, HostId, KeyRef, Micros, Record, RecordValue, TableId, Token, TokenRange};
use std::sync::Arc;

const TABLE: TableId = TableId(5);
const DIR: &str = "tables/k/t";

/// Secondary index of the sample table, which lists each record under one of three terms.
struct SampleIndex;

impl TermExtractor for SampleIndex {
    fn id(&self) -> IndexId {
        IndexId(1)
    }

    fn terms(&self, key: &[u8], _record: &[u8], emit: &mut dyn FnMut(&[u8])) {
        emit(&[key.last().unwrap_or(&0) % 3]);
    }
}

/// Fuzzes recovery, using `data` as the only commit log segment of a data directory.
pub fn log_segment(data: &[u8]) {
    open_with(&segment_path(1), data);
}

/// Fuzzes catalog decoding, with `data` both as is and with a corrected checksum.
pub fn catalog(data: &[u8]) {
    open_with(CATALOG_PATH, data);
    open_with(CATALOG_PATH, &with_valid_checksum(data));
}

/// Fuzzes table manifest decoding, with `data` both as is and with a corrected checksum.
pub fn table_manifest(data: &[u8]) {
    open_with(&manifest_path(DIR, TABLE), data);
    open_with(&manifest_path(DIR, TABLE), &with_valid_checksum(data));
}

/// Opens the sample data directory with one file replaced by `data`, and scans its tables.
fn open_with(path: &str, data: &[u8]) {
    let fs = directory();
    let file = fs.open(path, OpenMode::Truncate).expect("open an in-memory file");
    file.write_at(0, data).expect("write an in-memory file");
    if let Ok(engine) = Engine::open(Arc::new(fs), EngineOptions::small()) {
        for table in engine.tables() {
            let (scanned, _) = engine
                .scan(table, TokenRange::ALL, None, 100, 1 << 16, ReadMode::Blocking)
                .unwrap_or_default();
            for entry in &scanned.entries {
                drop(entry.record.decode());
            }
        }
    }
}

/// Returns a small sample data directory that contains every kind of file.
fn directory() -> MemFs {
    let fs = MemFs::new();
    for (path, bytes) in files() {
        create_dirs(&fs, parent(path)).expect("create an in-memory directory");
        let file = fs.open(path, OpenMode::CreateNew).expect("create an in-memory file");
        file.write_at(0, bytes).expect("write an in-memory file");
    }
    fs
}

/// Returns the files of the sample data directory, which are generated once.
fn files() -> &'static [(String, Vec<u8>)] {
    static FILES: std::sync::OnceLock<Vec<(String, Vec<u8>)>> = std::sync::OnceLock::new();
    FILES.get_or_init(|| {
        let fs = MemFs::new();
        let options =
            EngineOptions { block_bytes: 200, log_segment_bytes: 8 << 10, ..EngineOptions::small() };
        let engine = Engine::open(Arc::new(fs.clone()), options).expect("open an in-memory engine");
        let options = TableOptions {
            dir: DIR.to_owned(),
            compression: Compression::None,
            compaction: Compaction::Leveled,
            definition: String::new(),
            dropped_columns: Vec::new(),
        };
        engine.create_table(TABLE, options).expect("create the table");
        engine.set_indexes(TABLE, vec![Arc::new(SampleIndex)]).expect("the table exists");
        for n in 0..20u64 {
            if n == 15 {
                engine.flush(None).expect("flush");
            }
            let value = RecordValue {
                written: Micros(n + 1),
                expires: n.is_multiple_of(3).then_some(Micros(n + 9)),
                data: (n % 5 > 0).then(|| vec![n as u8; 20].into()),
            };
            let record = Record::Latest(LwwRecord::new(HostId([3; 16]), value));
            let key = format!("key-{n}");
            engine
                .merge(KeyRef::new(TABLE, Token(n << 59), &key), &record, Durability::Synced)
                .expect("write");
        }
        engine.commit().expect("commit");
        drop(engine);
        let paths = fs.files().into_iter().map(|(path, _)| path);
        let paths = paths.filter(|path| !path.ends_with(".lock") && !path.ends_with(".spare"));
        paths.map(|path| (path.clone(), read_file(&fs, &path).expect("read an in-memory file"))).collect()
    })
}

/// Returns the content of the sample file whose path ends with `suffix`.
pub fn valid_file(suffix: &str) -> Option<Vec<u8>> {
    files().iter().find(|(path, _)| path.ends_with(suffix)).map(|(_, bytes)| bytes.clone())
}
