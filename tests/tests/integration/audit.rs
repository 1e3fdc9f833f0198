//! The audit log, and the listing and cancelling of statements, on a real node.

use dunlin_tests::cluster::{LocalCluster, RawTextConnection, wait_until};
use std::path::Path;

/// Returns the names and the content of a stream's files.
fn stream(dir: &Path, name: &str) -> (Vec<String>, String) {
    let files =
        std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let mut files: Vec<String> = files.filter(|file| file.starts_with(name)).collect();
    files.sort();
    // A file may be rotated away meanwhile.
    let text = files.iter().filter_map(|file| std::fs::read_to_string(dir.join(file)).ok()).collect();
    (files, text)
}

#[test]
fn statements_and_admin_commands_are_audited_and_a_watch_is_cancelled() {
    let dir = tempfile::tempdir().unwrap();
    let audit = dir.path().join("audit");
    let settings = [
        ("DUNLIN_AUDIT__DIR", audit.to_str().unwrap()),
        ("DUNLIN_AUDIT__FILE_SIZE", "64 KiB"),
        ("DUNLIN_AUDIT__FILES", "2"),
        ("DUNLIN_STORAGE__LOG_SEGMENT_SIZE", "1 MiB"),
    ];
    let cluster = LocalCluster::start_with(dir.path(), 1, &settings);
    let mut connection = RawTextConnection::open(cluster.client(1)).unwrap();
    connection.statement("TRUNCATE kv").unwrap();
    cluster.nodetool_json(1, &["config", "set", "audit.categories", "admin,write"]);
    let insert =
        format!("INSERT INTO kv (key, value) VALUES ('k', '{}') USING DURABILITY buffered", "v".repeat(510));
    for _ in 0..220 {
        connection.statement(&insert).unwrap();
    }
    wait_until("the writes have rotated", || {
        stream(&audit, "data").0 == ["data.00000002.jsonl", "data.00000003.jsonl"]
    });

    // The token is the last field of the line before the end of the rows.
    let first = connection.statement("WATCH * FROM kv USING WAIT 0s AND SINCE NOW").unwrap();
    let token = first.lines().rev().nth(1).unwrap().rsplit('\t').next().unwrap();
    let watch = format!("WATCH * FROM kv USING WAIT 30s AND SINCE '{token}'");
    let watcher = std::thread::spawn(move || {
        let replies = (0..100).map(|_| connection.statement(&watch).unwrap());
        replies.filter(|reply| reply.starts_with("ERROR")).take(1).collect::<String>()
    });
    wait_until("the statement is cancelled", || {
        let listed = cluster.nodetool_json(1, &["queries"]);
        let id = listed["queries"][0]["id"].as_str();
        id.is_some_and(|id| cluster.nodetool(1, &["cancelquery", id]).status.success())
    });
    let reply = watcher.join().unwrap();
    assert!(reply.contains("CANCELLED"), "{reply}");
    assert!(!cluster.nodetool(1, &["cancelquery", "0-0"]).status.success());

    wait_until("the command is recorded", || {
        stream(&audit, "changes").1.contains("POST /api/v1/cancelquery?id=")
    });
    let changes = stream(&audit, "changes").1;
    let truncate: serde_json::Value =
        serde_json::from_str(changes.lines().find(|line| line.contains("TRUNCATE")).unwrap()).unwrap();
    assert!(truncate["statement"].as_str().unwrap().starts_with("TRUNCATE kv"), "{truncate}");
    assert_eq!([&truncate["on"][0], &truncate["outcome"]], ["dunlin.kv", "OK"]);
    assert!(truncate["address"].as_str().unwrap().starts_with("127."), "{truncate}");
}
