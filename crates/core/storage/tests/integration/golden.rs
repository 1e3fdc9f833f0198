//! Golden file tests: this build writes exactly the files of its format, and reads those of every format.
//!
//! Any difference is a format change and requires a new version number (`design/compatibility.md`).

use crate::support::{key, latest};
use dunlin_storage::format::{FIRST_FORMAT, FORMAT};
use dunlin_storage::fs::{Fs, OpenMode, OsFs, create_dirs, read_file};
use dunlin_storage::{Engine, EngineOptions, ReadMode, TableOptions};
use dunlin_testkit::engine::EngineExt;
use dunlin_testkit::fs::MemFs;
use dunlin_testkit::golden;
use dunlin_types::record::SiblingSet;
use dunlin_types::schema::{Compaction, Compression};
use dunlin_types::{
    Actor, Context, Durability, Generation, HostId, KeyRef, Micros, Record, RecordValue, TableId, TokenRange,
};
use std::sync::Arc;

const TABLE: TableId = TableId(0x5a5a);

fn options() -> EngineOptions {
    EngineOptions { block_bytes: 128, ..EngineOptions::small() }
}

/// Returns records of both conflict modes: a value, a tombstone, an expiring value and siblings.
fn records() -> Vec<Record> {
    let value = |written, expires, data: Option<&str>| RecordValue {
        written: Micros(written),
        expires: expires_at(expires),
        data: data.map(|d| d.as_bytes().to_vec().into()),
    };
    let mut set = SiblingSet::default();
    for host in [1, 2] {
        let actor = Actor { host: HostId([host; 16]), generation: Generation(77) };
        set.write(&Context::new(), actor, 300, value(1_000, None, Some("sibling")));
    }
    vec![
        latest(value(1_700_000_000_000_000, None, Some("a value"))),
        latest(value(1_700_000_000_000_001, None, None)),
        latest(value(1_700_000_000_000_002, Some(1_800_000_000_000_000), Some(""))),
        Record::Siblings(set),
    ]
}

fn expires_at(us: Option<u64>) -> Option<Micros> {
    us.map(Micros)
}

fn write() -> MemFs {
    let fs = MemFs::new();
    let engine = Engine::open(Arc::new(fs.clone()), options()).expect("open");
    let table = TableOptions {
        dir: "tables/ks/golden".to_owned(),
        compression: Compression::None,
        compaction: Compaction::Leveled,
        definition: "CREATE TABLE ks.golden (k text PRIMARY KEY, v text);".to_owned(),
        dropped_columns: Vec::new(),
    };
    engine.create_table(TABLE, table).expect("create");
    for (n, record) in (0..).zip(records()) {
        let (token, key) = key(n);
        engine.merge(KeyRef::new(TABLE, token, &key), &record, Durability::Synced).expect("write");
    }
    engine.commit().expect("commit");
    engine.flush(None).expect("flush");
    let (token, key) = key(9);
    engine.merge(KeyRef::new(TABLE, token, &key), &records()[0], Durability::Synced).expect("write");
    engine.commit().expect("commit");
    drop(engine);
    fs
}

fn check(engine: &Engine) {
    let (scanned, _) =
        engine.scan(TABLE, TokenRange::ALL, None, 100, usize::MAX, ReadMode::Blocking).expect("scan");
    assert_eq!(scanned.entries.len(), 5);
    for (n, record) in (0..).zip(records()).chain([(9, records()[0].clone())]) {
        let (token, key) = key(n);
        assert_eq!(engine.get(KeyRef::new(TABLE, token, &key)).expect("get").map(|f| f.record), Some(record));
    }
}

/// Returns the path of a golden file of a format.
pub fn golden_path(format: u32, name: &str) -> String {
    format!("{}/tests/golden/{format}/{name}", env!("CARGO_MANIFEST_DIR"))
}

#[test]
fn golden_files_are_written_and_read() {
    let written = write();
    let files: Vec<String> =
        written.files().into_iter().map(|(path, _)| path).filter(|path| !path.ends_with(".lock")).collect();
    assert_eq!(files.len(), 6, "catalog, log, manifest, SSTable, two digests: {files:?}");
    for path in &files {
        let bytes = read_file(&written, path).expect("read");
        golden::assert_equal(golden_path(FORMAT, &format!("engine/{path}")), bytes);
    }
    for format in FIRST_FORMAT..=FORMAT {
        let fs = MemFs::new();
        copy(&OsFs::new(golden_path(format, "engine")).expect("golden file directory"), &fs, "");
        check(&Engine::open(Arc::new(fs), options()).expect("open the golden files"));
    }
}

/// Nodes of different releases stream these pages to each other, so they have no format of their own.
#[test]
fn golden_page_of_blocks_is_exported() {
    let engine = Engine::open(Arc::new(write()), options()).expect("open");
    let (page, _) = engine.export(TABLE, TokenRange::ALL, None, 1 << 20, &mut drop).expect("export");
    assert!(page.resume.is_none() && !page.blocks.is_empty());
    golden::assert_equal(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/page-of-blocks"), page.blocks);
}

/// Copies a directory, whose path is empty or ends in a slash.
fn copy(from: &OsFs, to: &MemFs, directory: &str) {
    for entry in from.list(directory.trim_end_matches('/')).expect("list") {
        let path = format!("{directory}{}", entry.name);
        if entry.is_dir {
            create_dirs(to, &path).expect("create");
            copy(from, to, &format!("{path}/"));
        } else {
            let file = to.open(&path, OpenMode::CreateNew).expect("create");
            file.write_at(0, &read_file(from, &path).expect("read")).expect("write");
        }
    }
}
