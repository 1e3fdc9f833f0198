//! Data directories: this build serves from those of its own killed nodes, and rejects those of other formats.

use crate::upgrade::golden;
use dunlin_storage::format::FORMAT;
use dunlin_tests::binaries::binaries;
use dunlin_tests::cluster::{LocalCluster, RawTextConnection, wait_until};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;

const SUPERUSER: &str = "the-password-of-the-superuser";
/// The conflict modes, which are also the names of the tables with collections.
const MODES: [&str; 2] = ["last_write_wins", "siblings"];
const NESTED_KEY: &str = "k = 1 AND c = ({a: -1}, {'c'})";

fn start(dir: &Path) -> LocalCluster {
    let file = dir.join("superuser");
    std::fs::write(&file, SUPERUSER).unwrap();
    let settings = [
        ("DUNLIN_STORAGE__LOG_SEGMENT_SIZE", "1 MiB"),
        ("DUNLIN_CLIENT__SUPERUSER_FILE", file.to_str().unwrap()),
    ];
    LocalCluster::start_with(dir, 3, &settings)
}

/// Logs in and returns a function that runs statements and asserts that they succeed.
fn session(cluster: &LocalCluster, user: &str, password: &str) -> impl FnMut(&str) -> String + use<> {
    let mut connection = RawTextConnection::open(cluster.client(1)).unwrap();
    let mut ask = move |statement: &str| {
        let reply = connection.statement(statement).unwrap();
        assert!(!reply.contains("ERROR"), "{statement}: {reply}");
        reply
    };
    ask(&format!("LOGIN '{user}' '{password}'"));
    ask
}

/// Creates a schema with a role, rows in SSTables and in the commit log, siblings, a tombstone, a snapshot
/// and hints. Also an altered table with range tombstones, a batch, collections, a user type, a counter and an index.
/// Returns the cluster with all its nodes killed.
fn populate(dir: &Path) -> LocalCluster {
    let mut cluster = start(dir);
    // Some files are written only by a clean shutdown.
    cluster.relaunch();
    let mut ask = session(&cluster, "admin", SUPERUSER);
    ask("CREATE TABLE carts (k text PRIMARY KEY, v text)");
    ask("CREATE TABLE wide (k int PRIMARY KEY, a text, b decimal) WITH conflicts = 'last_write_wins'");
    ask("CREATE INDEX ON wide (b)");
    ask("CREATE ROLE reader WITH PASSWORD = 'of the reader' AND LOGIN = true");
    ask("GRANT SELECT ON KEYSPACE dunlin TO reader");
    ask("CONSISTENCY ALL");
    ask("INSERT INTO wide (k, a, b) VALUES (7, 'flushed', 1.50)");
    ask("INSERT INTO carts (k, v) VALUES ('deleted', 'x')");
    let written = ask("INSERT INTO carts (k, v) VALUES ('siblings', 'x')");
    let context = written.split_whitespace().find_map(|field| field.strip_prefix("context=")).unwrap();
    ask("CREATE TABLE events (a int, b text, c int, s text STATIC, v text, PRIMARY KEY ((a, b), c)) \
         WITH CLUSTERING ORDER BY (c DESC)");
    ask("UPDATE events SET s = 'static', v = 'dropped' WHERE a = 1 AND b = 'b' AND c IN (1, 2, 3, 4, 5)");
    ask("ALTER TABLE events DROP v");
    ask("ALTER TABLE events ADD v text");
    ask("UPDATE events SET v = 'flushed' WHERE a = 1 AND b = 'b' AND c IN (1, 2, 3, 4)");
    ask("DELETE FROM events WHERE a = 1 AND b = 'b' AND c < 2");
    ask("CREATE TYPE item (a int)");
    for mode in MODES {
        ask(&format!(
            "CREATE TABLE {mode} (k int, c tuple<item, set<text>>, l list<int>, m map<decimal, text>, \
             s set<frozen<item>>, u item, v vector<int, 2>, PRIMARY KEY (k, c)) \
             WITH conflicts = '{mode}'"
        ));
        let values = "l = [2], m = {1.50: 'x'}, s = {{a: 1}, {a: 2}}, u = {a: 3}, v = [4, 5]";
        ask(&format!("UPDATE {mode} SET {values} WHERE {NESTED_KEY}"));
    }
    ask("CREATE TABLE hits (k int PRIMARY KEY, n counter)");
    ask("UPDATE hits SET n = n + 1 WHERE k = 1");
    cluster.nodetool_json(1, &["snapshot", "--cluster", "--name", "saved"]);
    ask("UPDATE hits SET n = n + 20 WHERE k = 1");
    ask("ALTER TYPE item ADD b int");
    for mode in MODES {
        ask(&format!("UPDATE {mode} SET l = [3] + l, s = s - {{{{a: 1}}}}, u.b = 6 WHERE {NESTED_KEY}"));
    }
    ask("UPDATE wide SET a = 'logged' WHERE k = 7");
    ask("BEGIN BATCH DELETE FROM events WHERE a = 1 AND b = 'b' AND c < 3; \
         UPDATE events SET v = 'logged' WHERE a = 1 AND b = 'b' AND c = 4; APPLY BATCH");
    ask("DELETE FROM carts WHERE k = 'deleted'");
    for value in ["bread", "eggs"] {
        ask(&format!("UPDATE carts USING CONTEXT '{context}' SET v = '{value}' WHERE k = 'siblings'"));
    }
    cluster.kill(2);
    cluster.kill(3);
    wait_until("nodes 2 and 3 are seen down", || cluster.up(1) == 1);
    ask("INSERT INTO carts (k, v) VALUES ('hinted', 'x') USING CONSISTENCY ONE");
    wait_until("hints are stored", || formats(dir).iter().any(|format| format.starts_with("DNLHNT")));
    cluster.kill(1);
    cluster
}

/// Returns all files under a directory, with their contents.
fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let read = |path: PathBuf| match path.is_dir() {
        true => files(&path),
        false => std::fs::read(&path).map(|bytes| (path, bytes)).into_iter().collect(),
    };
    paths.flat_map(read).collect()
}

/// Returns the kind and version markers of the first node's files, read at the offsets given in
/// docs/formats.md.
fn formats(dir: &Path) -> BTreeSet<String> {
    let format = |(path, bytes): (PathBuf, Vec<u8>)| {
        let mark = match path.extension().or(path.file_name())?.to_str()? {
            "sst" => bytes.last_chunk::<336>()?.get(8..16),
            "log" | "manifest" | "catalog" | "index" => bytes.get(8..16),
            "hints" => bytes.get(..8),
            "schema" | "layouts" | "requests" => bytes.split(|byte| *byte == b'\n').next(),
            _ => None,
        };
        Some(mark?.escape_ascii().to_string())
    };
    files(&dir.join("n1/data")).into_iter().filter_map(format).collect()
}

#[test]
fn killed_nodes_serve_from_their_files() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = populate(dir.path());
    let binary = [("DCAT", 1), ("DLOG", 1), ("DMAN", 1), ("DSNP", 1), ("DSST", 3)]
        .map(|(magic, version)| format!(r"{magic}\x{version:02x}\x00\x00\x00"));
    let text = ["DNLHNT01", "dunlin layouts 1", "dunlin requests 1", "dunlin schema 2"].map(String::from);
    let expected: BTreeSet<_> = binary.into_iter().chain(text).collect();
    assert_eq!(formats(dir.path()), expected, "a file's version has changed: raise FORMAT (docs/upgrade.md)");

    cluster.relaunch();
    let mut ask = session(&cluster, "reader", "of the reader");
    let rows =
        ["carts", "wide"].map(|table| ask(&format!("SELECT * FROM {table} USING CONSISTENCY ALL"))).concat();
    let rows: BTreeSet<&str> = rows.lines().filter_map(|line| line.strip_prefix("ROW\t")).collect();
    assert_eq!(rows, ["7\tlogged\t1.50", "hinted\tx", "siblings\tbread", "siblings\teggs"].into());
    let reply = ask("SELECT a FROM wide WHERE b = 1.5 USING CONSISTENCY ALL");
    assert!(reply.contains("ROW\tlogged"), "{reply}");
    cluster.nodetool_json(1, &["verify"]);
    cluster.nodetool_json(1, &["restore", "saved", "--table", "dunlin.wide"]);
    check_partition(&cluster);
    check_collections(&cluster);
    session(&cluster, "admin", SUPERUSER)("UPDATE hits SET n = n + 300 WHERE k = 1");
    let reply = ask("SELECT n FROM hits WHERE k = 1");
    assert!(reply.contains("ROW\t321"), "{reply}");
    let node = std::fs::read_to_string(dir.path().join("n1/data/node.toml")).unwrap();
    assert!(node.starts_with(&format!("data_format = {FORMAT}\nwritten_by = ")), "{node}");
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
    let mut cluster = start(dir.path());
    cluster.stop();
    let data = dir.path().join("n1/data");
    let node = std::fs::read_to_string(data.join("node.toml")).unwrap();
    let newer = node.replace(&format!("format = {FORMAT}"), "format = 999");
    std::fs::write(data.join("node.toml"), newer.replace(env!("CARGO_PKG_VERSION"), "99.0.0")).unwrap();
    check_rejected(dir.path(), ["has format 999", "dunlin 99.0.0"]);

    // The directory of a development build that also called its format 1.
    std::fs::remove_dir_all(&data).unwrap();
    let mut tar = Command::new("tar");
    tar.current_dir(dir.path()).arg("-xmzf").arg(golden("earlier-build.tar.gz")).arg("n1/data");
    assert!(tar.status().unwrap().success());
    assert!(std::fs::read_to_string(data.join("node.toml")).unwrap().starts_with("format = 1\n"));
    check_rejected(dir.path(), ["is from an earlier development build", "start a new cluster"]);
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
