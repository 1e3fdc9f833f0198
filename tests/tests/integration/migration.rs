//! `dunlin migrate` from one Dunlin cluster to another. Both are compared through the text protocol, which the command
//! does not use.

use dunlin_tests::binaries::binaries;
use dunlin_tests::cluster::{LocalCluster, RawTextConnection, wait_until};
use std::process::{Command, Stdio};

const PASSWORD: &str = "the-password-of-the-superuser";

/// A node with logins, and a session of its superuser.
struct MigratedNode {
    session: RawTextConnection,
    cluster: LocalCluster,
}

impl MigratedNode {
    /// Runs statements that are separated by semicolons, and returns the reply to the last.
    fn run(&mut self, statements: &str) -> String {
        let ask = |statement: &str| {
            let reply = self.session.statement(statement).unwrap();
            assert!(!reply.contains("ERROR"), "{statement}: {reply}");
            reply
        };
        statements.split(';').map(ask).collect::<Vec<_>>().pop().unwrap()
    }

    /// Returns the sorted rows of a query, with spaces between their cells.
    fn rows(&mut self, query: &str) -> Vec<String> {
        let reply = self.run(query);
        let mut rows: Vec<_> =
            reply.lines().filter_map(|line| Some(line.strip_prefix("ROW\t")?.replace('\t', " "))).collect();
        rows.sort();
        rows
    }

    /// Gives a key of `kv` one more value, and a deletion that has not seen that.
    fn update_and_delete(&mut self, key: &str, value: &str) {
        self.run(&format!("UPDATE kv SET value = 'deleted' WHERE key = '{key}'"));
        let context = self.rows(&format!("SELECT CONTEXT(value) FROM kv WHERE key = '{key}'")).remove(0);
        self.run(&format!(
            "UPDATE kv USING CONTEXT '{context}' SET value = '{value}' WHERE key = '{key}';
             DELETE FROM kv USING CONTEXT '{context}' WHERE key = '{key}'"
        ));
    }
}

struct Migration {
    source: MigratedNode,
    target: MigratedNode,
    source_user: &'static str,
    dir: tempfile::TempDir,
}

impl Migration {
    fn start() -> Migration {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("password");
        std::fs::write(&file, PASSWORD).unwrap();
        let [source, target] = ["source", "target"].map(|name| {
            let logins = ["DUNLIN_CLIENT__SUPERUSER_FILE", "DUNLIN_ADMIN__TOKEN_FILE"]
                .map(|setting| (setting, file.to_str().unwrap()));
            let cluster = LocalCluster::start_with(&dir.path().join(name), 1, &logins);
            let mut node =
                MigratedNode { session: RawTextConnection::open(cluster.client(1)).unwrap(), cluster };
            node.run(&format!("LOGIN 'admin' '{PASSWORD}'"));
            node
        });
        Migration { source, target, source_user: "admin", dir }
    }

    fn command(&self, line: &str) -> Command {
        let [from, to] = [&self.source, &self.target].map(|node| node.cluster.base_port + 3);
        let from = format!("127.0.0.1:{from} --from-user {} --from-password-file password", self.source_user);
        let line = match line {
            "check" => format!("check {from}"),
            _ => format!(
                "{line} --from {from} --to 127.0.0.1:{to} --to-user admin --to-password-file password"
            ),
        };
        let mut command = Command::new(&binaries().dunlin);
        command.current_dir(self.dir.path()).arg("migrate").args(line.split(' '));
        command
    }

    /// Runs a subcommand, and checks its exit status and its output.
    fn run(&self, line: &str, status: i32, expected: &[&str]) {
        let output = self.command(line).output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert_eq!(output.status.code(), Some(status), "{line}: {text}");
        for words in expected {
            assert!(text.contains(words), "{line}: no {words:?} in {text}");
        }
    }

    /// Checks that both clusters return the same `count` rows.
    fn compare(&mut self, query: &str, count: usize) {
        let rows = self.source.rows(query);
        assert_eq!(rows.len(), count, "{query}: {rows:?}");
        assert_eq!(self.target.rows(query), rows, "{query}");
    }
}

const SCHEMA: &str = "
    CREATE KEYSPACE shop WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 1}
        AND sloppy_quorum = true;
    CREATE TYPE \"time\" (hour int);
    CREATE TYPE place (city text, opens frozen<\"time\">);
    CREATE TABLE \"Keys\" (k int PRIMARY KEY) WITH conflicts = 'siblings';
    CREATE TABLE hits (k int, c int, total counter STATIC, n counter, PRIMARY KEY (k, c));
    ALTER TABLE blobs WITH gc_grace_seconds = 60;
    CREATE ROLE readers;
    CREATE ROLE job WITH PASSWORD = 'of the job' AND LOGIN = true AND OPTIONS = {'requests_per_second': 500};
    GRANT SELECT ON TABLE kv TO readers;
    GRANT readers TO job";

/// The rows of a table that has every kind of column, in either conflict mode.
const ROWS: &str = "
    CREATE TABLE $ (k int, c decimal, a text, b time, f frozen<list<int>>, l list<int>, m map<text, int>, s set<int>,
        u place, topic text STATIC, tags set<int> STATIC, PRIMARY KEY (k, c))
        WITH conflicts = '$' AND CLUSTERING ORDER BY (c DESC) AND compaction = 'tiered' AND comment = 'it''s';
    CREATE INDEX ON $ (a) USING 'sai' WITH OPTIONS = {'case_sensitive': false};
    INSERT INTO $ (k, c, a, f, l, m, s, u) VALUES (1, 1.50, 'é''', [1], [2, 1], {'x': 1}, {1}, {city: 'Oslo'});
    UPDATE $ USING TTL 55000 SET b = '10:00:00', l = [3] + l, m['y'] = 2, u.opens = {hour: 9} WHERE k = 1 AND c = 1.50;
    UPDATE $ USING TTL 75000 SET s = s + {2}, topic = 'one' WHERE k = 1 AND c = 1.50;
    INSERT INTO $ (k, c) VALUES (2, 0) USING TTL 95000;
    UPDATE $ USING TTL 55000 SET b = '10:00:00' WHERE k = 2 AND c = 0;
    UPDATE $ SET tags = {1} WHERE k = 3";

const CONFLICTS: &str = "
    INSERT INTO kv (key, value) VALUES ('plain', '');
    INSERT INTO kv (key, value) VALUES ('cart', 'milk') USING CONTEXT '' AND TTL 55000;
    INSERT INTO kv (key, value) VALUES ('cart', 'eggs') USING CONTEXT '';
    INSERT INTO siblings (k, c, a, b, f, l, m, s, u) VALUES (4, 1, 'x', null, [1], [7, 8], {'x': 1}, {1}, {city: 'Rome'})
        USING CONTEXT '' AND TTL 55000;
    INSERT INTO siblings (k, c, a, b, f, l, m, s, u) VALUES (4, 1.0, 'y', '11:00:00', null, [9], {'y': 2}, null, null)
        USING CONTEXT '';
    UPDATE siblings USING CONTEXT '' SET topic = 'birds', tags = {1} WHERE k = 4;
    UPDATE siblings USING CONTEXT '' SET topic = 'boats', tags = {2} WHERE k = 4";

#[test]
fn schema_roles_cells_and_siblings_are_copied_once() {
    let mut migration = Migration::start();
    let source = &mut migration.source;
    source.run(SCHEMA);
    for mode in ["siblings", "last_write_wins"] {
        source.run(&ROWS.replace('$', mode));
    }
    source.run(CONFLICTS);
    source.run("INSERT INTO \"Keys\" (k) VALUES (1) USING TTL 55000; UPDATE hits SET n = n - 7, total = total + 2 WHERE k = 1 AND c = 1");
    source.update_and_delete("contested", "kept");

    migration.run("check", 0, &["dunlin.kv: 3 rows, 0 will be rejected"]);
    // Each page then has one row.
    let options = "table dunlin.blobs exists on the target, where gc_grace_seconds is 864000, not 60";
    migration.run("copy --rate 200 --jobs 64", 0, &["copied dunlin.kv: 3 rows", options]);
    let contexts = |node: &mut MigratedNode| {
        ["SELECT CONTEXT(value) FROM kv", "SELECT CONTEXT(a), CONTEXT(topic) FROM siblings"]
            .map(|query| node.rows(query))
    };
    let first = contexts(&mut migration.target);
    migration.run("copy", 0, &[]);
    assert_eq!(contexts(&mut migration.target), first, "the second run has written versions");
    migration.run("verify --write-times", 0, &["No differences."]);

    migration.compare("SELECT key, value, DELETED(value), TTL(value) / 10000 FROM kv", 5);
    migration.compare("SELECT k, ROW_TTL(k) / 10000 FROM \"Keys\" WHERE k = 1", 1);
    migration.compare("SELECT * FROM hits", 1);
    for (table, rows, statics) in [("siblings", 5, 5), ("last_write_wins", 3, 3)] {
        let ttls =
            "TTL(a) / 10000, TTL(b) / 10000, TTL(m['y']) / 10000, TTL(s[2]) / 10000, TTL(u.opens) / 10000";
        migration.compare(
            &format!("SELECT k, c, a, b, f, l, m, s, u, ROW_TTL(k) / 10000, {ttls} FROM {table}"),
            rows,
        );
        migration
            .compare(&format!("SELECT DISTINCT k, topic, tags, TTL(topic) / 10000 FROM {table}"), statics);
        migration.compare(&format!("SELECT k FROM {table} WHERE a = 'É'''"), 1);
    }
    migration
        .compare("SELECT WRITETIME(a), WRITETIME(b), WRITETIME(m), WRITETIME(tags) FROM last_write_wins", 3);
    // Aggregates, like drivers, take the latest sibling.
    assert_eq!(migration.target.rows("SELECT max(value) FROM kv WHERE key = 'cart'"), ["eggs"]);

    migration.compare("SELECT * FROM system_schema.indexes", 2);
    let [wanted, created] = [&mut migration.source, &mut migration.target]
        .map(|node| node.run("DESCRIBE KEYSPACE shop") + &node.rows("SELECT * FROM system.tables").concat());
    assert!(created == wanted && created.contains("sloppy_quorum = true"), "{created}");
    migration
        .compare("SELECT compaction, comment FROM system_schema.tables WHERE keyspace_name = 'dunlin'", 8);
    migration.compare("LIST ROLES", 3);
    migration.target.run("LOGIN 'job' 'of the job'");
    assert_eq!(migration.target.rows("SELECT value FROM kv WHERE key = 'cart'"), ["eggs", "milk"]);

    // This user can read the other roles, but not their limits.
    migration.source.run(&format!(
        "CREATE ROLE ops WITH PASSWORD = '{PASSWORD}' AND LOGIN = true; GRANT SELECT ON KEYSPACE system_auth TO ops"
    ));
    migration.source_user = "ops";
    migration.run("copy --schema-only", 1, &["log in there as a superuser", "LIST ROLES omits job"]);
}

#[test]
fn a_copy_adds_missing_siblings_and_only_a_repair_removes_any() {
    let mut migration = Migration::start();
    migration.source.run(
        "CREATE TABLE t (k int, c int, s int STATIC, a int, b int, PRIMARY KEY (k, c)) WITH conflicts = 'siblings';
         INSERT INTO t (k, s) VALUES (1, 1); INSERT INTO t (k, s) VALUES (2, 2)",
    );
    for key in ["added", "changed", "contested", "gone", "own", "removed"] {
        migration.source.run(&format!("INSERT INTO kv (key, value) VALUES ('{key}', 'first')"));
    }
    migration.run("copy", 0, &[]);

    migration.source.run(
        "UPDATE kv USING CONTEXT '' SET value = 'second' WHERE key = 'added';
         UPDATE kv SET value = 'second' WHERE key = 'changed'; DELETE FROM kv WHERE key = 'gone';
         UPDATE t SET s = 3 WHERE k = 1; DELETE FROM t WHERE k = 2",
    );
    migration.source.update_and_delete("contested", "first");
    migration.target.run(
        "UPDATE kv USING CONTEXT '' SET value = 'own' WHERE key = 'own'; DELETE FROM kv WHERE key = 'removed'",
    );
    let differences = [
        "'added': 1 sibling missing on the target",
        "'changed': different value of value",
        "'contested': a concurrent deletion missing on the target",
        "'gone': only on the target",
        "'own': 1 sibling only on the target",
        "'removed': missing on the target",
        "dunlin.t (static): 1 row in the source, 2 different",
    ];
    migration.run("verify", 1, &differences);

    let kept =
        ["changed", "own", "removed"].map(|key| format!("'{key}': the target has a value or a deletion"));
    migration.run("copy", 1, &[&kept[0], &kept[1], &kept[2], "4 failed"]);
    let all = "SELECT key, value, DELETED(value) FROM kv";
    let expected = [
        "added first false",
        "added second false",
        "changed first false",
        "contested \\N true",
        "contested first false",
        "gone first false",
        "own first false",
        "own own false",
    ];
    assert_eq!(migration.target.rows(all), expected);

    migration.run("verify --repair", 1, &["6 rows differed"]);
    migration.run("verify", 0, &["No differences."]);
    migration.compare(all, 7);
    migration.compare("SELECT DISTINCT k, s FROM t", 1);

    // One sibling has the latest `a`, and the other the latest `b`.
    let reply = migration.source.run("INSERT INTO t (k, c, a, b) VALUES (1, 0, 1, 1) USING CONTEXT ''");
    let context = reply.split_whitespace().find_map(|field| field.strip_prefix("context=")).unwrap();
    migration.source.run(&format!(
        "INSERT INTO t (k, c, a, b) VALUES (1, 0, 2, 2) USING CONTEXT '';
         UPDATE t USING CONTEXT '{context}' SET a = 3 WHERE k = 1 AND c = 0"
    ));
    migration.run("copy", 0, &["in 1 row, no sibling had the latest value of every column"]);
    migration.compare("SELECT * FROM t", 2);

    migration.target.run(
        "DROP TABLE t; CREATE TABLE t (k int, c int, s int STATIC, a int, b int, PRIMARY KEY (k, c)) \
         WITH conflicts = 'last_write_wins'",
    );
    migration.run("copy", 1, &["it needs conflicts = 'siblings'"]);
}

#[test]
fn a_killed_copy_of_siblings_resumes() {
    let mut migration = Migration::start();
    migration
        .source
        .run("CREATE TABLE t (k int, c int, v int, PRIMARY KEY (k, c)) WITH conflicts = 'siblings'");
    for number in 0..80 {
        migration
            .source
            .run(&format!("UPDATE t USING CONTEXT '' SET v = {number} WHERE k = 1 AND c = {}", number / 2));
    }

    let mut copy = migration.command("copy --only dunlin.t --rate 8").stderr(Stdio::null()).spawn().unwrap();
    let checkpoint = migration.dir.path().join("dunlin-migrate.json");
    wait_until("some rows are recorded as copied", || {
        let saved = serde_json::from_slice(&std::fs::read(&checkpoint).unwrap_or_default());
        saved.is_ok_and(|saved: serde_json::Value| {
            saved["tables"]["dunlin.t"]["position"]["rows"].as_u64() > Some(0)
        })
    });
    copy.kill().unwrap();
    copy.wait().unwrap();

    migration.run("copy --only dunlin.t", 0, &["resuming dunlin.t after", "copied dunlin.t: 40 rows"]);
    migration.compare("SELECT * FROM t", 80);
    assert!(!checkpoint.exists());
}
