//! Tests of the audit log's files: rotation, and the gaps after a full queue, a full disk and a crash.

use super::*;
use dunlin_node::config::Size;
use dunlin_query::tracking::audit::{AuditCategory, AuditFilter, AuditRecord};
use dunlin_testkit::fs::MemFs;
use dunlin_testkit::{InstantRuntime, run};
use serde_json::Value;

fn open(fs: &Arc<MemFs>, file_bytes: u64) -> Arc<AuditWriter> {
    let runtime: SharedRuntime = Arc::new(InstantRuntime::default());
    let section = AuditSection { file_size: Size(file_bytes), files: 2, ..AuditSection::default() };
    AuditWriter::open(AuditLog::new(runtime.clone(), AuditFilter::default()), runtime, fs.clone(), &section)
}

/// Queues the record of a request that is abandoned.
fn push(writer: &AuditWriter, category: AuditCategory, statement: &str) {
    let (statement, outcome) = (statement.to_owned(), AuditRecord::UNKNOWN);
    let record = AuditRecord { category, role: None, address: None, statement, on: Vec::new(), outcome };
    drop(writer.log.begin(record));
}

/// Returns the statement of each record of a stream, or the reason and size of a gap.
fn read(fs: &MemFs, stream: &str) -> Vec<String> {
    let mut found = Vec::new();
    for entry in fs.list("audit").unwrap().iter().filter(|entry| entry.name.starts_with(stream)) {
        let file = fs.open(&format!("audit/{}", entry.name), OpenMode::Read).unwrap();
        let text = String::from_utf8(read_exact_at(&*file, 0, entry.bytes as usize).unwrap()).unwrap();
        for line in text.lines() {
            assert!(line.starts_with(r#"{"time":"1970-01-01T00:00:00.001000Z","#), "{line}");
            let record: Value = serde_json::from_str(line).unwrap();
            let gap = || format!("{} {}", record["reason"].as_str().unwrap(), record["records"]);
            found.push(record["statement"].as_str().map_or_else(gap, str::to_owned));
        }
    }
    found
}

#[test]
fn flood_of_logins_rotates_only_its_own_files() {
    let fs = Arc::new(MemFs::new());
    let writer = open(&fs, 1000);
    push(&writer, AuditCategory::Schema, "DROP TABLE t");
    for number in 0..100 {
        push(&writer, AuditCategory::Login, &number.to_string());
    }
    assert!(writer.write_queued());
    assert_eq!(read(&fs, "changes"), ["DROP TABLE t"]);
    let logins = read(&fs, "unauthenticated");
    assert_eq!((logins[0].as_str(), logins.last().unwrap().as_str()), ("rotated null", "99"));
    let files = fs.list("audit").unwrap();
    assert_eq!(files.len(), 4, "the marker, one file of changes and two of logins");
    assert!(files.iter().all(|file| file.bytes < 1200), "{files:?}");
}

#[test]
fn full_queue_is_recorded_and_affects_only_its_stream() {
    let fs = Arc::new(MemFs::new());
    let writer = open(&fs, 1 << 30);
    for statement in ["a", &"b".repeat(8 << 20), "c"] {
        push(&writer, AuditCategory::Write, statement);
    }
    push(&writer, AuditCategory::Role, "DROP ROLE ann");
    assert!(writer.write_queued());
    push(&writer, AuditCategory::Write, "d");
    assert!(writer.write_queued());
    assert_eq!(read(&fs, "data"), ["a", "queue_full 2", "d"]);
    assert_eq!(read(&fs, "changes"), ["DROP ROLE ann"]);
    assert_eq!(writer.log.lost.load(Ordering::Relaxed), 2);
}

#[test]
fn log_is_empty_only_without_queued_and_dropped_records() {
    let writer = open(&Arc::new(MemFs::new()), 1000);
    for statement in ["a", &"b".repeat(8 << 20)] {
        push(&writer, AuditCategory::Write, statement);
        assert!(!writer.log.is_empty());
        assert!(writer.write_queued() && writer.log.is_empty());
    }
}

#[test]
fn full_disk_is_recorded_once_it_has_room_again() {
    let fs = Arc::new(MemFs::new());
    let writer = open(&fs, 1000);
    fs.set_capacity(Some(20));
    for statement in ["a", "b"] {
        push(&writer, AuditCategory::Schema, statement);
        assert!(!writer.write_queued());
    }
    fs.set_capacity(None);
    push(&writer, AuditCategory::Schema, "c");
    assert!(writer.write_queued());
    assert_eq!(read(&fs, "changes"), ["write_failed 2", "c"]);
    assert_eq!(writer.log.lost.load(Ordering::Relaxed), 2);
}

#[test]
fn only_an_unclean_stop_leaves_a_gap_and_its_partial_line_is_removed() {
    let fs = Arc::new(MemFs::new());
    let writer = open(&fs, 1 << 20);
    push(&writer, AuditCategory::Schema, "a");
    run(writer.close());
    let writer = open(&fs, 1 << 20);
    push(&writer, AuditCategory::Schema, "b");
    assert!(writer.write_queued());
    let file = fs.open("audit/changes.00000001.jsonl", OpenMode::Write).unwrap();
    file.write_at(file.length().unwrap(), &[b'{'; 5000]).unwrap();
    assert!(open(&fs, 1 << 20).write_queued());
    assert_eq!(read(&fs, "changes"), ["a", "b", "unclean_stop null"]);
}
