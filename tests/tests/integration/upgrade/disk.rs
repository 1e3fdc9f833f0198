//! Data directories and backups: this build serves from the [sample](super::sample) of every format, and rejects
//! directories of other formats.

use crate::upgrade::golden;
use crate::upgrade::sample::{
    self, BATCHED, HINTED_ROWS, HINTED_TABLES, MODES, NESTED_KEY, SUPERUSER, assert_results, files, rows,
    run, session, start, watch,
};
use dunlin_storage::format::{FIRST_FORMAT, FORMAT};
use dunlin_testkit::golden::{FROZEN, read_or_create};
use dunlin_tests::binaries::binaries;
use dunlin_tests::cluster::{LocalCluster, wait_until};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The kinds and versions of the files in the current format, except `system/lost`, which few directories have.
const MARKERS: [&str; 15] = [
    r"DCAT\x01\x00\x00\x00",
    r"DLOG\x01\x00\x00\x00",
    r"DMAN\x02\x00\x00\x00",
    r"DSNP\x01\x00\x00\x00",
    r"DSST\x02\x00\x00\x00",
    r"DTRE\x02\x00\x00\x00",
    "DNLBAT01",
    "DNLHNT01",
    "dunlin held 1",
    "dunlin layouts 1",
    "dunlin repaired 1",
    "dunlin requests 1",
    "dunlin runs 1",
    "dunlin schema 2",
    "dunlin time 1",
];

/// Returns the kind and version markers of the first node's files, read at the offsets given in design/formats.md.
fn markers(dir: &Path) -> BTreeSet<String> {
    let marker = |(path, bytes): (PathBuf, Vec<u8>)| {
        let marker = match path.extension().or(path.file_name())?.to_str()? {
            "sst" => bytes.last_chunk::<336>()?.get(8..16),
            "log" if path.ends_with("batches.log") => bytes.get(..8),
            "log" | "manifest" | "catalog" | "index" => bytes.get(8..16),
            "hints" | "trees" => bytes.get(..8),
            "held" | "layouts" | "repaired" | "requests" | "runs" | "schema" | "time" => {
                bytes.split(|byte| *byte == b'\n').next()
            }
            _ => None,
        };
        Some(marker?.escape_ascii().to_string())
    };
    files(&dir.join("n1/data")).into_iter().filter_map(marker).collect()
}

#[test]
fn golden_directories_and_backups_of_every_format_are_read() {
    let path = |format: u32| golden(&format!("format-{format}.tar.gz"));
    // A new sample is kept only if it is valid.
    let create = || {
        let sample = sample::write();
        check_sample(&sample, FORMAT);
        sample
    };
    read_or_create(path(FORMAT), create);
    for format in FIRST_FORMAT..=FORMAT {
        check_sample(&std::fs::read(path(format)).unwrap(), format);
    }
}

#[test]
#[ignore = "slow: run by `cargo xtask nightly`"]
fn own_directories_and_backups_are_read() {
    check_sample(&sample::write(), FORMAT);
}

fn check_sample(archive: &[u8], format: u32) {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    std::fs::write(dir.join("sample.tar.gz"), archive).unwrap();
    run(dir, "tar", "-xmzf sample.tar.gz");
    let current: BTreeSet<String> = MARKERS.map(String::from).into();
    if format == FORMAT {
        assert_eq!(markers(dir), current, "the sample must have every kind of file");
    }
    check_directories(dir);
    let written = markers(dir);
    assert!(format < FORMAT || written.is_subset(&current), "{written:?} need a new FORMAT. {FROZEN}");
    let node = std::fs::read_to_string(dir.join("n1/data/node.toml")).unwrap();
    assert!(node.starts_with(&format!("format_version = {FORMAT}\nwritten_by = ")), "{node}");
    check_backups(dir);
    check_settings_and_metrics(dir);
}

fn check_directories(dir: &Path) {
    let cluster = start(dir, 3, None);
    assert_results(dir, &cluster);
    let mut ask = session(&cluster, "admin", SUPERUSER);
    for table in HINTED_TABLES {
        let select = format!("SELECT k FROM {table}");
        wait_until("the hints are delivered", || rows(&ask(&select)).len() == HINTED_ROWS);
    }
    wait_until("the batch is replayed", || rows(&ask("SELECT v FROM batched")) == [BATCHED; 2]);
    // A node starts without some files if it cannot parse them.
    for node in ["n1", "n2", "n3"] {
        let log = std::fs::read_to_string(dir.join(node).join("log")).unwrap();
        assert!(!log.contains("is corrupt") && !log.contains("malformed"), "{log}");
    }
    cluster.nodetool_json(1, &["verify"]);

    let changes = watch(&cluster);
    assert!(changes.contains("logged"), "{changes}");
    let context = std::fs::read_to_string(dir.join("context")).unwrap();
    ask(&format!("UPDATE carts USING CONTEXT '{context}' SET v = 'both' WHERE k = 'siblings'"));
    assert_eq!(rows(&ask("SELECT v FROM carts")), ["both"]);
    assert_eq!(rows(&ask("INSERT INTO locks (k, holder) VALUES (1, 'cy') IF NOT EXISTS")), ["false\t1\tbob"]);
    ask("UPDATE hits SET n = n + 300 WHERE k = 1");
    assert_eq!(rows(&ask("SELECT n FROM hits")), ["321"]);

    cluster.nodetool_json(1, &["restore", "saved", "--table", "dunlin.wide"]);
    check_partition(&cluster);
    check_collections(&cluster);
}

/// Restores the backup and the archived commit logs into a new cluster.
fn check_backups(dir: &Path) {
    let dunlin = &binaries().dunlin;
    run(dir, dunlin, "backup verify night --from encrypted --key-file backup.key");
    let cluster = start(&dir.join("new"), 1, None);
    let port = cluster.admin_port(1);
    run(dir, dunlin, &format!("backup restore night --from plain --until latest --host 127.0.0.1:{port}"));
    assert_results(dir, &cluster);
}

/// Checks that the sample's configuration file is still valid, and that its metrics keep their types and labels.
fn check_settings_and_metrics(dir: &Path) {
    run(dir, &binaries().dunlin, "check-config --text-only example.toml");
    let metrics = |page: &str| -> BTreeSet<String> {
        let rows = page.lines().filter(|line| line.starts_with("| `dunlin_"));
        rows.map(|row| row.split('|').take(4).collect()).collect()
    };
    let released = metrics(&std::fs::read_to_string(dir.join("metrics.md")).unwrap());
    let current = metrics(include_str!("../../../../docs/reference/metrics.md"));
    let removed: Vec<_> = released.difference(&current).collect();
    assert!(
        !released.is_empty() && removed.is_empty(),
        "released metrics have changed (docs/operating/upgrade.md): {removed:?}"
    );
}

/// Reads the table `events`, then recreates it from the snapshot, whose definition must give the same column
/// ids.
fn check_partition(cluster: &LocalCluster) {
    let mut ask = session(cluster, "admin", SUPERUSER);
    let select = "SELECT c, s, v FROM events WHERE a = 1 AND b = 'b'";
    let rows = |reply: String| {
        reply.lines().filter_map(|line| line.strip_prefix("ROW\t")).collect::<Vec<_>>().join(", ")
    };
    assert_eq!(rows(ask(select)), "4\tstatic\tlogged, 3\tstatic\tflushed");
    ask("DROP TABLE events");
    cluster.nodetool_json(1, &["restore", "saved", "--table", "dunlin.events"]);
    assert_eq!(rows(ask(select)), "4\tstatic\tflushed, 3\tstatic\tflushed, 2\tstatic\tflushed");
}

/// Reads the tables with collections, then recreates one and its user type from the snapshot.
fn check_collections(cluster: &LocalCluster) {
    let mut ask = session(cluster, "admin", SUPERUSER);
    let select = |table| format!("SELECT l, m, s, u, v FROM {table} WHERE {NESTED_KEY}");
    for table in MODES {
        let reply = ask(&select(table));
        assert!(
            reply.contains("ROW\t[3, 2]\t{1.50: 'x'}\t{{a: 2, b: null}}\t{a: 3, b: 6}\t[4, 5]"),
            "{reply}"
        );
        ask(&format!("DROP TABLE {table}"));
    }
    ask("DROP TYPE item");
    cluster.nodetool_json(1, &["restore", "saved", "--table", "dunlin.siblings"]);
    let reply = ask(&select("siblings"));
    assert!(reply.contains("ROW\t[2]\t{1.50: 'x'}\t{{a: 1}, {a: 2}}\t{a: 3}\t[4, 5]"), "{reply}");
}

#[test]
fn directories_of_other_formats_are_rejected_and_left_unchanged() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = start(dir.path(), 1, None);
    cluster.stop();
    let file = dir.path().join("n1/data/node.toml");
    let node = std::fs::read_to_string(&file).unwrap().replace(env!("CARGO_PKG_VERSION"), "99.0.0");
    let development = ["is from a development build", "dunlin migrate copy --from"];
    for (line, expected) in [
        ("format_version = 999", ["has format 999", "dunlin 99.0.0"]),
        ("format_version = 1", development),
        ("data_format = 1", development),
        ("format = 1", development),
    ] {
        std::fs::write(&file, node.replace(&format!("format_version = {FORMAT}"), line)).unwrap();
        check_rejected(dir.path(), expected);
    }
}

/// Checks that every command that opens the first node's directory fails with the expected words.
fn check_rejected(dir: &Path, expected: [&str; 2]) {
    let data = dir.join("n1/data");
    let before = files(&data);
    for (program, args) in [
        (&binaries().nodetool, "restore golden --data-dir n1/data"),
        (&binaries().nodetool, "scrub --data-dir n1/data"),
        (&binaries().dunlin, "check-config n1/dunlin.toml"),
        (&binaries().dunlin, "server --config n1/dunlin.toml"),
    ] {
        let output = Command::new(program).current_dir(dir).args(args.split(' ')).output().unwrap();
        let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(expected.iter().all(|words| printed.contains(words)), "{args}: {printed}");
        assert_eq!(output.status.code(), Some(1), "{args}");
        assert!(files(&data) == before, "{args} modified the data directory");
    }
}
