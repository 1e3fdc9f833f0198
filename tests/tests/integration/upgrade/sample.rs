//! The sample of a format: an archive with the data directories of three killed nodes, their backups, and the results
//! of queries. It has every kind of table and file.

use dunlin_testkit::golden::FROZEN;
use dunlin_tests::binaries::binaries;
use dunlin_tests::cluster::{LocalCluster, RawTextConnection, wait_until};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

pub const SUPERUSER: &str = "the-password-of-the-superuser";
/// The conflict modes, which are also the names of the tables with collections.
pub const MODES: [&str; 2] = ["last_write_wins", "siblings"];
pub const NESTED_KEY: &str = "k = 1 AND c = ({a: -1}, {'c'})";
/// The tables of which about a third of the rows exist only as hints: from writes at ANY, and on fallback replicas.
pub const HINTED_TABLES: [&str; 2] = ["single.hinted", "sloppy.hinted"];
/// Number of rows in each of the [`HINTED_TABLES`].
pub const HINTED_ROWS: usize = 30;
/// The value of both rows in `batched`.
pub const BATCHED: &str = "only in the batch log";
/// The TTL and the grace period of the sample, in seconds. Its rows, hints and batches are valid for that long.
const TWENTY_YEARS: u32 = 20 * 365 * 86_400;
/// First port of the nodes that write a sample. Its readers call these addresses, so no other test may have them.
const WRITER_PORT: u16 = 31_000;
const BACKUP_KEY: &str = "AGE-SECRET-KEY-139L55ZV9C20RNGMMPUVEPSPFQHC3V6RDD0L48DZT4HSNP3WWDVAQZ7JMJK\n";

const QUERIES: [&str; 15] = [
    "SELECT * FROM carts",
    "SELECT * FROM events",
    "SELECT * FROM hits",
    "SELECT * FROM last_write_wins",
    "SELECT * FROM leases",
    "SELECT * FROM locks",
    "SELECT * FROM renewed",
    "SELECT * FROM scalars",
    "SELECT * FROM siblings",
    "SELECT k, a, b, WRITETIME(a) FROM wide",
    "SELECT * FROM readings WHERE k = 1 AND at > 20",
    "SELECT a FROM wide WHERE b = 1.5",
    "SELECT k FROM books WHERE author = 'ANN'",
    "SELECT k FROM books WHERE tags CONTAINS 'new'",
    "SELECT k FROM books ORDER BY mood ANN OF [0, 1] LIMIT 1",
];

/// The rows that each query returned.
pub type QueryResults = BTreeMap<String, Vec<String>>;

/// Starts a cluster with logins in `dir`, on the given ports or else on free ones.
pub fn start(dir: &Path, nodes: u16, base_port: Option<u16>) -> LocalCluster {
    let file = dir.join("superuser");
    std::fs::create_dir_all(dir).unwrap();
    std::fs::write(&file, SUPERUSER).unwrap();
    let settings = [
        ("DUNLIN_STORAGE__LOG_SEGMENT_SIZE", "1 MiB"),
        ("DUNLIN_STORAGE__ARCHIVE", "true"),
        ("DUNLIN_CLIENT__SUPERUSER_FILE", file.to_str().unwrap()),
        ("DUNLIN_ADMIN__ALLOW_OPEN", "true"),
    ];
    LocalCluster::start_on(dir, nodes, base_port, &settings)
}

/// Logs in and returns a function that runs statements at ALL and asserts that they succeed.
pub fn session(cluster: &LocalCluster, user: &str, password: &str) -> impl FnMut(&str) -> String + use<> {
    let mut connection = RawTextConnection::open(cluster.client(1)).unwrap();
    let mut ask = move |statement: &str| {
        let reply = connection.statement(statement).unwrap();
        assert!(!reply.contains("ERROR"), "{statement}: {reply}");
        reply
    };
    ask(&format!("LOGIN '{user}' '{password}'"));
    ask("CONSISTENCY ALL");
    ask
}

/// Returns the rows of a reply, sorted.
pub fn rows(reply: &str) -> Vec<String> {
    let mut rows: Vec<_> =
        reply.lines().filter_map(|line| line.strip_prefix("ROW\t")).map(String::from).collect();
    rows.sort();
    rows
}

/// Runs a program in `dir` with arguments that are separated by spaces, asserts success and returns its output.
pub fn run(dir: &Path, program: impl AsRef<Path>, args: &str) -> String {
    let output = Command::new(program.as_ref()).current_dir(dir).args(args.split(' ')).output().unwrap();
    assert!(output.status.success(), "{args}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// Returns the changes of the table `wide` since the checkpoint in the cluster's directory, and advances it.
pub fn watch(cluster: &LocalCluster) -> String {
    let login = format!("--host {} --user admin --password-file superuser", cluster.client(1));
    run(
        &cluster.dir,
        &binaries().dunlin,
        &format!("watch wide --checkpoint checkpoint --until-caught-up {login}"),
    )
}

/// Returns all files under a directory, with their contents.
pub fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let read = |path: PathBuf| {
        if path.is_dir() {
            files(&path)
        } else {
            std::fs::read(&path).map(|bytes| (path, bytes)).into_iter().collect()
        }
    };
    paths.flat_map(read).collect()
}

/// Asserts that a cluster gives a role with `SELECT` the results that the sample in `dir` has recorded.
pub fn assert_results(dir: &Path, cluster: &LocalCluster) {
    let results: QueryResults =
        serde_json::from_slice(&std::fs::read(dir.join("results.json")).unwrap()).unwrap();
    let mut ask = session(cluster, "reader", "of the reader");
    assert!(!results.is_empty());
    for (query, expected) in results {
        assert_eq!(rows(&ask(&query)), expected, "{query}. {FROZEN}");
    }
}

/// Writes a sample with this build, and returns it as a compressed tar archive.
pub fn write() -> Vec<u8> {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let mut cluster = start(dir, 3, Some(WRITER_PORT));
    create_tables(&cluster);
    cluster.nodetool_json(1, &["vnodes", "double"]);
    write_leases(&cluster);
    let context = write_flushed_rows(&cluster);
    assert!(cluster.nodetool(1, &["repair"]).status.success());
    cluster.nodetool_json(1, &["snapshot", "--cluster", "--tag", "saved"]);
    // Some files are written only by a clean shutdown.
    cluster.relaunch();
    back_up(&cluster);
    watch(&cluster);
    write_logged_rows(&cluster, &context);
    archive_commit_logs(dir);
    record_results(&cluster);
    kill_with_pending_writes(&mut cluster);
    drop(cluster);

    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    std::fs::copy(root.join("conf/dunlin.toml"), dir.join("example.toml")).unwrap();
    std::fs::copy(root.join("docs/reference/metrics.md"), dir.join("metrics.md")).unwrap();
    let args = "-czf sample.tar.gz --exclude=reserve --exclude=*.spare --exclude=audit n1/data n2/data n3/data plain \
                encrypted backup.key checkpoint context results.json example.toml metrics.md";
    run(dir, "tar", args);
    std::fs::read(dir.join("sample.tar.gz")).unwrap()
}

fn create_tables(cluster: &LocalCluster) {
    let mut ask = session(cluster, "admin", SUPERUSER);
    let one_replica = "replication = {'class': 'SimpleStrategy', 'replication_factor': 1}";
    ask(&format!("CREATE KEYSPACE single WITH {one_replica}"));
    ask(&format!("CREATE KEYSPACE sloppy WITH {one_replica} AND sloppy_quorum = true"));
    ask("CREATE TYPE item (a int)");
    let nested = "(k int, c tuple<item, set<text>>, l list<int>, m map<decimal, text>, s set<frozen<item>>, u item, \
                  v vector<int, 2>, PRIMARY KEY (k, c))";
    let scalars = "(k uuid PRIMARY KEY, a ascii, b bigint, c blob, d boolean, e date, f double, g duration, h float, \
                   i inet, j smallint, l time, m timestamp, n timeuuid, o tinyint, p varint)";
    let latest = " AND conflicts = 'last_write_wins'";
    let readings =
        format!("{latest} AND compaction = 'time_window' AND default_time_to_live = {TWENTY_YEARS}");
    for (name, columns, options) in [
        ("carts", "(k text PRIMARY KEY, v text)", " AND conflicts = 'siblings'"),
        ("wide", "(k int PRIMARY KEY, a text, b decimal)", latest),
        (
            "events",
            "(a int, b text, c int, s text STATIC, v text, PRIMARY KEY ((a, b), c))",
            " AND CLUSTERING ORDER BY (c DESC) AND conflicts = 'last_write_wins'",
        ),
        ("last_write_wins", nested, latest),
        ("siblings", nested, " AND conflicts = 'siblings'"),
        ("scalars", scalars, " AND compression = 'zstd' AND compaction = 'tiered'"),
        ("readings", "(k int, at int, v int, PRIMARY KEY (k, at))", readings.as_str()),
        ("books", "(k int PRIMARY KEY, author text, tags set<text>, mood vector<float, 2>)", latest),
        ("hits", "(k int PRIMARY KEY, n counter)", ""),
        ("locks", "(k int PRIMARY KEY, holder text)", ""),
        ("batched", "(k int PRIMARY KEY, v text)", latest),
        ("leases", "(k int PRIMARY KEY, v text)", " AND conflicts = 'siblings'"),
        ("renewed", "(k int PRIMARY KEY, v text)", latest),
        ("single.hinted", "(k int PRIMARY KEY, v text)", latest),
        ("sloppy.hinted", "(k int PRIMARY KEY, v text)", " AND conflicts = 'siblings'"),
    ] {
        ask(&format!("CREATE TABLE {name} {columns} WITH gc_grace_seconds = {TWENTY_YEARS}{options}"));
    }
    ask("CREATE INDEX ON wide (b)");
    ask("CREATE INDEX ON books (author) USING 'sai' WITH OPTIONS = {'case_sensitive': false}");
    ask("CREATE INDEX ON books (tags) USING 'sai'");
    ask("CREATE INDEX ON books (mood) USING 'sai' WITH OPTIONS = {'similarity_function': 'euclidean'}");
    ask("CREATE ROLE reader WITH PASSWORD = 'of the reader' AND LOGIN = true");
    ask("GRANT SELECT ON KEYSPACE dunlin TO reader");
}

/// Writes, in both conflict modes, a lease that was renewed and one that a condition has seen expired.
fn write_leases(cluster: &LocalCluster) {
    let mut ask = session(cluster, "admin", SUPERUSER);
    for table in ["leases", "renewed"] {
        ask(&format!("INSERT INTO {table} (k, v) VALUES (1, 'renewed') IF NOT EXISTS USING TTL 600"));
        assert_eq!(rows(&ask(&format!("UPDATE {table} USING TTL {TWENTY_YEARS} WHERE k = 1"))), ["true"]);
        ask(&format!("INSERT INTO {table} (k, v) VALUES (2, 'expired') IF NOT EXISTS USING TTL 1"));
        let select = format!("SELECT v FROM {table} WHERE k = 2 USING CONSISTENCY SERIAL");
        wait_until("the lease has expired", || rows(&ask(&select)).is_empty());
    }
}

/// Writes the rows of the snapshot and the backups. Returns the context of the key `siblings` in `carts`.
fn write_flushed_rows(cluster: &LocalCluster) -> String {
    let mut ask = session(cluster, "admin", SUPERUSER);
    ask("INSERT INTO wide (k, a, b) VALUES (7, 'flushed', 1.50)");
    ask("INSERT INTO carts (k, v) VALUES ('deleted', 'x')");
    ask("UPDATE events SET s = 'static', v = 'dropped' WHERE a = 1 AND b = 'b' AND c IN (1, 2, 3, 4, 5)");
    ask("ALTER TABLE events DROP v");
    ask("ALTER TABLE events ADD v text");
    ask("UPDATE events SET v = 'flushed' WHERE a = 1 AND b = 'b' AND c IN (1, 2, 3, 4)");
    ask("DELETE FROM events WHERE a = 1 AND b = 'b' AND c < 2");
    for mode in MODES {
        let values = "l = [2], m = {1.50: 'x'}, s = {{a: 1}, {a: 2}}, u = {a: 3}, v = [4, 5]";
        ask(&format!("UPDATE {mode} SET {values} WHERE {NESTED_KEY}"));
    }
    ask(
        "UPDATE scalars SET a = 'a', b = -2, c = 0xcafe, d = true, e = '2026-12-24', f = 0.5, g = 1mo2d3h, h = -1.5, \
         i = '::1', j = 300, l = '10:00:00.123', m = '2026-12-24T10:00:00.123Z', n = now(), o = -3, \
         p = 123456789012345678901234567890 WHERE k = 01234567-89ab-4def-8123-456789abcdef",
    );
    // Enough rows for a Merkle tree.
    for at in 0..64 {
        ask(&format!("INSERT INTO readings (k, at, v) VALUES ({}, {at}, {at})", at % 4));
    }
    ask("INSERT INTO books (k, author, tags, mood) VALUES (1, 'Ann', {'new', 'long'}, [1, 0])");
    ask("INSERT INTO books (k, author, tags, mood) VALUES (2, 'Bob', {'old'}, [0.1, 0.9])");
    ask("UPDATE hits SET n = n + 1 WHERE k = 1");
    ask("INSERT INTO locks (k, holder) VALUES (1, 'ann') IF NOT EXISTS");
    let written = ask("INSERT INTO carts (k, v) VALUES ('siblings', 'x')");
    written.split_whitespace().find_map(|field| field.strip_prefix("context=")).unwrap().to_owned()
}

/// Writes the changes that are only in the commit logs and their archives.
fn write_logged_rows(cluster: &LocalCluster, context: &str) {
    let mut ask = session(cluster, "admin", SUPERUSER);
    ask("UPDATE hits SET n = n + 20 WHERE k = 1");
    ask("UPDATE locks SET holder = 'bob' WHERE k = 1 IF holder = 'ann'");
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
}

fn back_up(cluster: &LocalCluster) {
    std::fs::write(cluster.dir.join("backup.key"), BACKUP_KEY).unwrap();
    for (store, key) in [("plain", ""), ("encrypted", " --key-file backup.key")] {
        std::fs::create_dir(cluster.dir.join(store)).unwrap();
        for port in (1..=3).map(|node| cluster.admin_port(node)) {
            let args = format!("backup create night --to {store} --host 127.0.0.1:{port}{key}");
            run(&cluster.dir, &binaries().dunlin, &args);
        }
    }
}

fn archive_commit_logs(dir: &Path) {
    for data in ["n1/data", "n2/data", "n3/data"] {
        let is_chunk = |path: &PathBuf| path.extension().is_some_and(|extension| extension == "chunk");
        let chunks = || files(&dir.join(data).join("archive")).into_keys().filter(is_chunk).count();
        // The second chunk from now is begun after the writes.
        let before = chunks();
        wait_until("the writes are archived", || chunks() >= before + 2);
        run(dir, &binaries().dunlin, &format!("backup archive --once --data-dir {data} --to plain"));
    }
}

/// Saves the results of [`QUERIES`], and the context of both siblings in `carts`.
fn record_results(cluster: &LocalCluster) {
    let mut ask = session(cluster, "admin", SUPERUSER);
    let results: QueryResults =
        QUERIES.into_iter().map(|query| (query.to_owned(), rows(&ask(query)))).collect();
    assert!(results.values().all(|rows| !rows.is_empty()), "{results:?}");
    assert_eq!(results[QUERIES[0]], ["siblings\tbread", "siblings\teggs"]);
    std::fs::write(cluster.dir.join("results.json"), serde_json::to_vec_pretty(&results).unwrap()).unwrap();
    let siblings = rows(&ask("SELECT v, CONTEXT(v) FROM carts WHERE k = 'siblings'"));
    std::fs::write(cluster.dir.join("context"), siblings[0].split_once('\t').unwrap().1).unwrap();
}

/// Kills all nodes while the first has hints and a logged batch of which no replica knows.
fn kill_with_pending_writes(cluster: &mut LocalCluster) {
    let mut ask = session(cluster, "admin", SUPERUSER);
    let mut connection = RawTextConnection::open(cluster.client(1)).unwrap();
    connection.statement(&format!("LOGIN 'admin' '{SUPERUSER}'")).unwrap();
    cluster.kill(3);
    wait_until("node 3 is seen down", || cluster.up(1) == 2);
    for k in 0..HINTED_ROWS {
        ask(&format!("INSERT INTO single.hinted (k, v) VALUES ({k}, 'x') USING CONSISTENCY ANY"));
        ask(&format!("INSERT INTO sloppy.hinted (k, v) VALUES ({k}, 'x') USING CONSISTENCY ONE"));
    }
    let log = cluster.dir.join("n1/data/hints/batches.log");
    let is_logged = || String::from_utf8_lossy(&std::fs::read(&log).unwrap_or_default()).contains(BATCHED);
    let inserts = [1, 2].map(|k| format!("INSERT INTO batched (k, v) VALUES ({k}, '{BATCHED}');")).concat();
    // The coordinator applies nothing until node 2 has logged the batch too.
    cluster.signal(2, "STOP");
    std::thread::scope(|scope| {
        scope.spawn(|| connection.statement(&format!("BEGIN BATCH {inserts} APPLY BATCH")));
        wait_until("the batch is logged", is_logged);
        cluster.kill(1);
    });
    cluster.kill(2);
    assert!(is_logged());
}
