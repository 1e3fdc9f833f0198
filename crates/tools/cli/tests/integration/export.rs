//! Exports from a real node come back as they were, or say what they lack.

use crate::scripted::{DUNLIN, check, dunlin, dunlin_reading, outcome, without_environment};
use crate::served::ServerProcess;
use proptest::prelude::RngExt as _;
use proptest::test_runner::{RngAlgorithm, TestRng};
use serde_json::{Map, Value};
use std::fmt::Write as _;

const TEXTS: &[&str] =
    &["''", "' a, \"b\";\r\n'", "'=1+1'", "'''-x'", "'null'", "'it''s \\n'", "'Ω 陳 \u{1f426}'", "'[\"a\"]'"];
/// Each type with some of its values. Those of the first [`KEY_TYPES`] can be keys.
const TYPES: &[(&str, &[&str])] = &[
    ("text", &["'k'", "'sep='", "' '", "'#;1'", "'a\rb'", "'\u{feff}'"]),
    ("int", &["0", "-2147483648", "1000"]),
    ("date", &["'2024-03-25'", "'0001-01-01'", "0", "4294967295"]),
    ("timestamp", &["0", "45376", "1711324800", "-62135596800001", "253402300800000"]),
    ("blob", &["0x00", "0xcafe"]),
    ("uuid", &["550e8400-e29b-41d4-a716-446655440000", "50554d6e-29bb-11e5-b345-feff819cdc9f"]),
    ("frozen<tuple<int, text>>", &["(1, '\"')", "(null, '')", "(2, null)"]),
    ("text", TEXTS),
    ("ascii", &["''", "'@a b'", "'\t'"]),
    ("bigint", &["9007199254740993", "-1"]),
    ("smallint", &["-32768", "1"]),
    ("tinyint", &["127", "0"]),
    ("varint", &["123456789012345678901234567890", "-1"]),
    ("decimal", &["1.000", "-1.50e-30", "1e9"]),
    ("double", &["1.250", "NaN", "-Infinity", "5e-324"]),
    ("float", &["0.1", "3.4e38"]),
    ("boolean", &["true", "false"]),
    ("time", &["930", "'23:59:59.999999999'"]),
    ("timeuuid", &["50554d6e-29bb-11e5-b345-feff819cdc9f"]),
    ("inet", &["'10.0.0.1'", "'::1'"]),
    ("duration", &["0s", "-1y2d3ns"]),
    ("vector<float, 2>", &["[1.5, -2]", "[0, 0]"]),
    ("frozen<map<frozen<set<text>>, date>>", &["{}", "{{'\"', 'a'}: '2024-03-25', {}: 0}"]),
    ("frozen<place>", &["{name: 'a, b', \"Zip\": 1}", "{name: null}"]),
    ("list<text>", &["['b', '\"a\"', 'b']", "['']", "['\\']"]),
    ("set<int>", &["{3, -1}", "{10}", "{2}"]),
    ("map<text, timestamp>", &["{'b': 1, 'a: \"': 45376}", "{'': 2}", "{'B': 3}"]),
    ("place", &["{name: 'x', \"Zip\": 2}", "{\"Zip\": 3}"]),
];
const KEY_TYPES: usize = 7;
/// The value columns of each table, of which the first two are static.
const COLUMNS: [&str; 7] = ["s", "t", "a", "b", "d", "e", "f"];
/// TTLs are multiples of this, so that they can be compared although time passes.
const TTL_STEP: u64 = 10_000;

/// A table with random types and rows.
struct RandomTable {
    rng: TestRng,
    has_siblings: bool,
    /// Positions in [`TYPES`] of the two key columns and the [`COLUMNS`].
    types: Vec<usize>,
}

impl RandomTable {
    fn new(seed: u8) -> RandomTable {
        let mut rng = TestRng::from_seed(RngAlgorithm::XorShift, &[seed + 1; 16]);
        let mut types = vec![rng.random_range(0..KEY_TYPES), rng.random_range(0..KEY_TYPES)];
        types.extend([0; 2].map(|_| rng.random_range(0..TYPES.len())));
        // Both conflict modes get every type.
        types.extend((0..5).map(|at| (usize::from(seed / 2) + 6 * at) % TYPES.len()));
        RandomTable { rng, has_siblings: seed.is_multiple_of(2), types }
    }

    fn create(&self, name: &str) -> String {
        let columns =
            ["k", "c"].iter().chain(&COLUMNS).zip(&self.types).enumerate().map(|(at, (name, ty))| {
                format!("{name} {}{}, ", TYPES[*ty].0, if matches!(at, 2 | 3) { " STATIC" } else { "" })
            });
        let mode = if self.has_siblings { "siblings" } else { "last_write_wins" };
        let options = format!("conflicts = '{mode}' AND default_time_to_live = {}", 9 * TTL_STEP);
        format!("CREATE TABLE {name} ({}PRIMARY KEY (k, c)) WITH {options};\n", String::from_iter(columns))
    }

    fn value(&mut self, column: usize) -> &'static str {
        let values = TYPES[self.types[column]].1;
        values[self.rng.random_range(0..values.len())]
    }

    fn ttl(&mut self) -> u64 {
        self.rng.random_range(0..3) * TTL_STEP
    }

    /// Returns an INSERT of all static or all regular columns, which may be concurrent with all others.
    fn insert(&mut self, name: &str, key: &[&str], is_concurrent: bool) -> String {
        let columns = if key.len() == 1 { 0..2 } else { 2..COLUMNS.len() };
        let names = [&["k", "c"][..key.len()], &COLUMNS[columns.clone()]].concat().join(", ");
        let mut values = key.join(", ");
        for at in columns {
            let is_null = self.rng.random_range(0..5) == 0;
            let _ = write!(values, ", {}", if is_null { "null" } else { self.value(at + 2) });
        }
        let context = if is_concurrent { " AND CONTEXT ''" } else { "" };
        format!("INSERT INTO {name} ({names}) VALUES ({values}) USING TTL {}{context};\n", self.ttl())
    }

    /// Returns an UPDATE that gives a column, or some of its elements, another TTL.
    fn update(&mut self, name: &str, key: &[&str]) -> String {
        let at = if key.len() == 1 {
            self.rng.random_range(0..2)
        } else {
            self.rng.random_range(2..COLUMNS.len())
        };
        let (column, value) = (COLUMNS[at], self.value(at + 2));
        let assignment = match TYPES[self.types[at + 2]].0.split('<').next().unwrap() {
            "list" | "set" | "map" => format!("{column} += {value}"),
            "place" => format!("{column}.name = 'y'"),
            _ => format!("{column} = {value}"),
        };
        let condition =
            Vec::from_iter(["k", "c"].iter().zip(key).map(|(name, value)| format!("{name} = {value}")));
        format!(
            "UPDATE {name} USING TTL {} SET {assignment} WHERE {};\n",
            self.ttl(),
            condition.join(" AND ")
        )
    }

    fn fill(&mut self, name: &str) -> String {
        let mut script = String::new();
        for (at, partition) in TYPES[self.types[0]].1.iter().enumerate() {
            let rows = TYPES[self.types[1]].1.iter().skip(at).map(|row| vec![*partition, row]);
            for key in rows.chain([vec![*partition]]) {
                script += &self.insert(name, &key, false);
                for _ in 0..self.rng.random_range(0..5) {
                    script += &self.update(name, &key);
                }
                if self.has_siblings && self.rng.random_range(0..2) == 0 {
                    script += &self.insert(name, &key, true);
                }
            }
        }
        script
    }

    fn column_list(&self) -> String {
        let contexts = if self.has_siblings { ", CONTEXT(s), CONTEXT(a)" } else { "" };
        format!(
            "k, c, TTL(k){}{contexts}",
            String::from_iter(COLUMNS.map(|name| format!(", {name}, TTL({name})")))
        )
    }
}

fn run(host: &str, script: &str) -> (String, String) {
    let (status, out, err) =
        outcome(&dunlin_reading(&["shell", host, "--format", "json", "-f", "-"], script.as_bytes()));
    assert_eq!(status, 0, "{script}\n{out}\n{err}");
    (out, err)
}

/// Returns the sorted rows of a table, without contexts and with rounded TTLs.
fn contents(host: &str, columns: &str, table: &str) -> Vec<String> {
    fn round(ttl: &mut Value) {
        match ttl {
            Value::String(list) => {
                *ttl = serde_json::from_str(list).unwrap();
                round(ttl);
            }
            Value::Array(all) => all.iter_mut().for_each(round),
            Value::Number(seconds) => *ttl = seconds.as_u64().unwrap().next_multiple_of(TTL_STEP).into(),
            _ => assert!(ttl.is_null(), "{ttl}"),
        }
    }
    let (out, _) = run(host, &format!("SELECT {} FROM {table};", columns.replace("TTL(k)", "ROW_TTL(k)")));
    let mut rows = Vec::from_iter(out.lines().map(|line| {
        let mut row: Map<String, Value> = serde_json::from_str(line).unwrap();
        row.retain(|name, _| !name.starts_with("context("));
        for (_, ttl) in row.iter_mut().filter(|(name, _)| name.contains("ttl(")) {
            round(ttl);
        }
        Value::from(row).to_string()
    }));
    rows.sort();
    rows
}

#[test]
fn random_tables_come_back_with_their_siblings_and_ttls() {
    let server = ServerProcess::plain();
    let host = server.host.as_str();
    run(host, "CREATE TYPE place (name text, \"Zip\" int);");
    for seed in 0..12 {
        let mut table = RandomTable::new(seed);
        let (source, copy, columns) = (format!("source{seed}"), format!("copy{seed}"), table.column_list());
        run(host, &[table.create(&source), table.create(&copy), table.fill(&source)].concat());
        let expected = contents(host, &columns, &source);
        assert!(!expected.is_empty());

        let csv = ["format = 'csv'", "delimiter = ';' AND null = 'NA'", "spreadsheet = true"]
            [usize::from(seed % 3)];
        for (name, options) in [("t.csv", csv), ("t.jsonl", "format = 'json'")] {
            let file = server.dir.path().join(name);
            let file = file.to_str().unwrap();
            let header = if name == "t.csv" { "AND header = true" } else { "" };
            let (_, err) = run(
                host,
                &format!(
                    "COPY {source} ({columns}) TO '{file}' WITH {options} {header}; TRUNCATE {copy}; \
                     COPY {copy} FROM '{file}' WITH {options};"
                ),
            );
            assert!(!err.contains("expire"), "{err}");
            let found = contents(host, &columns, &copy);
            for at in 0..found.len().max(expected.len()) {
                assert_eq!(found.get(at), expected.get(at), "seed {seed}, {options}");
            }
            check(
                &["verify", file, "--host", host, "--table", &copy, "--with", options],
                0,
                "mismatches: 0",
                "",
            );
        }
    }
}

#[test]
fn an_export_warns_of_rows_that_outlive_their_values() {
    let server = ServerProcess::plain();
    let host = server.host.as_str();
    run(
        host,
        "CREATE TYPE pair (a int, b int);
         CREATE TABLE t (k int, c int, s int STATIC, v int, p pair, tags set<int>, PRIMARY KEY (k, c))
         WITH conflicts = 'last_write_wins';",
    );
    let permanent = "1 row without a TTL would expire with the last value";
    let expiring = "values of 1 row expire";
    for (row, later, warning) in [
        ("(k, c) VALUES (1, 1)", "v = 1", Some(permanent)),
        ("(k, c) VALUES (1, 1)", "p.a = 1", Some(permanent)),
        ("(k, c, s) VALUES (1, 1, 1)", "v = 1", Some(permanent)),
        ("(k, c, s) VALUES (1, 1, 1) USING TTL 9000", "v = 1", Some(expiring)),
        ("(k, c, v) VALUES (1, 1, 1)", "p.a = 1", None),
        ("(k, c, p) VALUES (1, 1, {b: 1})", "p.a = 1", None),
        ("(k, c, tags) VALUES (1, 1, {1})", "tags = tags + {2}", None),
    ] {
        let writes =
            format!("INSERT INTO t {row}; UPDATE t USING TTL 900 SET {later} WHERE k = 1 AND c = 1;");
        run(host, &format!("DELETE FROM t WHERE k = 1; {writes}"));
        let copy = "COPY t (k, c, s, v, p, tags, TTL(s), TTL(v), TTL(p), TTL(tags)) TO STDOUT";
        let (status, _, err) = outcome(&dunlin(&["shell", host, "-e", copy]));
        let is_expected = match warning {
            Some(text) => err.contains(text) && err.contains("TTL(tags), TTL(k)) TO"),
            None => !err.contains("warning"),
        };
        assert!(status == 0 && is_expected, "{writes}: {err}");
    }
}

#[test]
fn an_export_warns_of_rows_that_would_get_the_default_ttl() {
    let server = ServerProcess::plain();
    let (host, file) = (server.host.as_str(), server.dir.path().join("t.jsonl"));
    run(
        host,
        "CREATE TABLE t (k int, c int, s int STATIC, v int, tags set<int>, PRIMARY KEY (k, c)) \
         WITH default_time_to_live = 9000;",
    );
    for (row, columns, is_changed) in [
        ("(k, c, v) VALUES (1, 1, 1)", "", true),
        ("(k, c, tags) VALUES (1, 1, {1})", "(k, c, v, tags, TTL(v))", true),
        ("(k, c) VALUES (1, 1)", "(k, c, v, TTL(v))", true),
        ("(k, s) VALUES (1, 1)", "(k, c, s, TTL(k))", true),
        ("(k, s) VALUES (1, 1)", "(k, c, s, v, TTL(s))", false),
        ("(k, c, v) VALUES (1, 1, 1)", "(k, c, v, tags, TTL(v))", false),
        ("(k, c, v) VALUES (1, 1, 1)", "(k, c, v, TTL(k))", false),
    ] {
        let copy = |columns: &str, direction| format!("COPY t {columns} {direction} '{}';", file.display());
        let (_, err) =
            run(host, &format!("TRUNCATE t; INSERT INTO t {row} USING TTL 0; {}", copy(columns, "TO")));
        let warning = "1 row without a TTL would get the table's default TTL of 9000 s";
        assert_eq!(err.contains(warning), is_changed, "{row} as {columns}: {err}");

        // Either these columns or those of the advice keep the row as it is.
        let advised = err.split_once("use COPY dunlin.t ").map(|(_, form)| form.split(" TO").next().unwrap());
        let columns = advised.unwrap_or(columns);
        let everything = || contents(host, "k, c, s, v, tags, TTL(k), TTL(s), TTL(v), TTL(tags)", "t");
        let before = everything();
        let (_, err) = run(host, &format!("{} TRUNCATE t; {}", copy(columns, "TO"), copy(columns, "FROM")));
        assert_eq!((everything(), err.contains("warning")), (before, false), "{row} as {columns}: {err}");
    }
}

#[test]
fn an_export_says_what_it_cannot_keep() {
    let server = ServerProcess::plain();
    let host = server.host.as_str();
    let shell =
        |statement: &str, status, out, err| check(&["shell", host, "-e", statement], status, out, err);
    run(
        host,
        "CREATE TABLE t (k int, c int, s text STATIC, code text, tags set<int>, PRIMARY KEY (k, c)) \
         WITH conflicts = 'siblings';
         INSERT INTO t (k, c, s, code, tags) VALUES (1, 1, 'birds', '=1+1', {1});
         INSERT INTO t (k, c, code) VALUES (1, 2, '-5') USING TTL 900;
         INSERT INTO t (k, c, tags) VALUES (1, 3, {2}) USING TTL 900;",
    );
    let remedy = "values of 2 rows expire, but their TTLs were not exported. To keep them, use \
        COPY dunlin.t (k, c, s, code, tags, TTL(s), TTL(code), TTL(tags)) TO";
    shell("COPY t TO STDOUT", 0, "1,1,birds,=1+1,{1}\n", remedy);
    shell("COPY t (k, c, code, tags, TTL(code)) TO STDOUT", 0, "", "values of 1 row expire");
    run(
        host,
        "CREATE TABLE seen (k int PRIMARY KEY, v int); CREATE TABLE copy (k int PRIMARY KEY, v int);
         INSERT INTO seen (k) VALUES (1) USING TTL 15000; INSERT INTO seen (k) VALUES (2);
         UPDATE seen USING TTL 25000 SET v = 3 WHERE k = 3;",
    );
    shell("COPY seen (k, v, TTL(v)) TO STDOUT", 0, "", "1 row expire, but their TTLs were not exported");
    shell("COPY seen TO STDOUT", 0, "", "COPY dunlin.seen (k, v, TTL(v), TTL(k)) TO");
    let file = server.dir.path().join("seen.csv");
    let file = file.to_str().unwrap();
    run(host, &format!("COPY seen (k, v, TTL(k)) TO '{file}' WITH header = true; COPY copy FROM '{file}';"));
    assert_eq!(
        contents(host, "k, TTL(k), TTL(v)", "copy"),
        [
            r#"{"k":1,"row_ttl(k)":20000,"ttl(v)":null}"#,
            r#"{"k":2,"row_ttl(k)":null,"ttl(v)":null}"#,
            r#"{"k":3,"row_ttl(k)":30000,"ttl(v)":30000}"#
        ]
    );
    shell("COPY t TO STDOUT", 0, "", "may run 1 cell of this export as a formula");
    let (_, out, err) =
        outcome(&dunlin(&["shell", host, "-e", "COPY t (k, c, code) TO STDOUT WITH spreadsheet = true"]));
    assert!(out == "\u{feff}1,1,'=1+1\n1,2,-5\n1,3,\n" && !err.contains("formula"), "{out}{err}");

    run(host, "UPDATE t USING CONTEXT '' SET s = 'boats' WHERE k = 1;");
    shell("COPY t TO STDOUT", 1, "", "key \"1\" has several concurrent static values");
    shell("COPY t (k, c, s, code, CONTEXT(code)) TO STDOUT", 1, "", "code, CONTEXT(code), CONTEXT(s)) TO");
    shell("COPY t (k, c, code) TO STDOUT", 0, "", "3 rows written");

    // The siblings of a file replace those of the table, also when it is loaded twice.
    let load = "COPY t (k, c, s, CONTEXT(s)) FROM STDIN;\n1,1,x,A\n1,1,y,A\n1,2,x,A\n1,2,y,A\n\\.\n";
    assert_eq!(run(host, &load.repeat(2)).0.matches("\"rows\":4").count(), 2);
    assert_eq!(
        contents(host, "DISTINCT k, s, CONTEXT(s)", "t"),
        [r#"{"k":1,"s":"x"}"#, r#"{"k":1,"s":"y"}"#]
    );
}

#[test]
fn a_column_without_a_listed_ttl_does_not_get_that_of_another() {
    let server = ServerProcess::plain();
    let script = "CREATE TABLE t (k int PRIMARY KEY, address text, code text);
        COPY t FROM STDIN;\nk,address,code,ttl(code)\n1,Main Street,1234,10000\n\\.\n";
    assert!(run(&server.host, script).1.contains("the table's default applies to address"));
    let found = contents(&server.host, "address, TTL(address), TTL(code)", "t");
    assert_eq!(found, [r#"{"address":"Main Street","ttl(address)":null,"ttl(code)":10000}"#]);
}

#[test]
fn a_row_that_equals_the_header_comes_back() {
    let server = ServerProcess::plain();
    let file = server.dir.path().join("kv.csv");
    let script = format!(
        "INSERT INTO kv (key, value) VALUES ('key', 'value'); COPY kv TO '{0}'; TRUNCATE kv; COPY kv FROM '{0}';",
        file.display()
    );
    assert!(run(&server.host, &script).1.contains("a header is written"));
    assert_eq!(contents(&server.host, "*", "kv"), [r#"{"key":"key","value":"value"}"#]);
    check(
        &["shell", &server.host, "-e", "COPY kv TO STDOUT WITH header = false"],
        0,
        "key,value\n",
        "1 row written",
    );
}

#[test]
fn a_terminal_gets_no_control_characters() {
    let server = ServerProcess::plain();
    run(&server.host, "INSERT INTO kv (key, value) VALUES ('a', '\x1b]0;title\x07');");
    check(&["shell", &server.host, "-e", "COPY kv TO STDOUT"], 0, "a,\x1b]0;title\x07\n", "");
    for destination in ["STDOUT", "'/dev/stdout'"] {
        let mut command = std::process::Command::new(DUNLIN);
        without_environment(&mut command);
        command.args(["shell", &server.host, "-e", &format!("COPY kv TO {destination}")]);
        let mut terminal = rexpect::session::spawn_command(command, Some(60_000)).unwrap();
        let shown = terminal.exp_string("1 row written").unwrap();
        assert!(shown.contains("a,\\x1b]0;title\\x07"), "{shown:?}");
    }
}
