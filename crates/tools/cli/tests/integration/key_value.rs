//! Tests of `dunlin get`, `put`, `renew` and `scan` against a real node.

use crate::scripted::{check, dunlin, dunlin_reading, outcome};
use crate::served::ServerProcess;

/// Runs a command line, whose arguments have no spaces. Returns its exit status, output and errors.
pub fn run(node: &ServerProcess, line: &str) -> (i32, String, String) {
    let arguments: Vec<_> = line.split(' ').chain(["--host", &node.host]).collect();
    outcome(&dunlin(&arguments))
}

fn execute(node: &ServerProcess, statement: &str) {
    check(&["shell", &node.host, "-e", statement], 0, "", "");
}

fn get_json(node: &ServerProcess, arguments: &str) -> serde_json::Value {
    let (_, out, err) = run(node, &format!("get {arguments} --format json"));
    serde_json::from_str(&out).expect(&err)
}

pub fn context(node: &ServerProcess, key: &str) -> String {
    get_json(node, key)["context"].as_str().unwrap().to_owned()
}

#[test]
fn raw_output_is_the_stored_bytes_of_a_single_value() {
    let node = ServerProcess::plain();
    let bytes: Vec<u8> = (0..=255).collect();
    let (status, _, err) =
        outcome(&dunlin_reading(&["put", "f", "--file", "-", "--host", &node.host], &bytes));
    assert!(status == 1 && err.contains("--table blobs"), "{err}");

    dunlin_reading(&["put", "f", "--file", "-", "--table", "blobs", "--host", &node.host], &bytes);
    assert_eq!(dunlin(&["get", "f", "--raw", "--table", "blobs", "--host", &node.host]).stdout, bytes);

    execute(&node, "INSERT INTO blobs (key, value) VALUES ('f', 0x01) USING CONTEXT ''");
    for (key, expected, reason) in [("f", 2, "2 concurrent values"), ("absent", 1, "no such key")] {
        let (status, out, err) = run(&node, &format!("get {key} --raw --table blobs"));
        assert!(status == expected && out.is_empty() && err.contains(reason), "{status} {out} {err}");
    }
}

#[test]
fn conditional_put_reports_whether_it_was_applied() {
    let node = ServerProcess::plain();
    for (line, status, stored) in [
        ("put k a --if-value a", 3, ""),
        ("put k a --if-absent", 0, "a"),
        ("put k b --if-absent", 3, "a"),
        ("put k b --if-value x", 3, "a"),
        ("put k b --if-value a", 0, "b"),
        ("put k c --if-value b --if-absent", 2, "b"),
    ] {
        assert_eq!(run(&node, line).0, status, "{line}");
        assert_eq!(run(&node, "get k --raw").1, stored, "{line}");
    }
    assert!(run(&node, "put k c --if-absent --format json").1.contains(r#""applied":false"#));

    let seen = context(&node, "k");
    for (line, status) in [("put k c", 0), ("put k d", 3), ("delete k", 3)] {
        assert_eq!(run(&node, &format!("{line} --if-context {seen}")).0, status, "{line}");
    }
    assert_eq!(run(&node, &format!("delete k --if-context {}", context(&node, "k"))).0, 0);

    // A row without its value is missing for both commands.
    execute(&node, "INSERT INTO kv (key) VALUES ('empty')");
    assert_eq!(
        run(&node, "get empty"),
        (1, String::new(), "no such key: empty in table dunlin.kv\n".to_owned())
    );
    assert_eq!(run(&node, "put empty v --if-absent").0, 0);
}

#[test]
fn a_command_that_finds_nothing_names_its_table() {
    let node = ServerProcess::plain();
    assert_eq!(run(&node, r#"patch a {"n":1}"#).0, 0);
    let file = node.dir.path().join("rows.csv");
    std::fs::write(&file, "key,value\na,1\n").unwrap();
    for (line, status, message) in [
        ("get a", 1, "no such key: a in table dunlin.kv\n"),
        ("delete a", 0, "note: no such key: a in table dunlin.kv\n"),
        ("renew a --ttl 5", 3, "not written: there is no key a in table dunlin.kv\n"),
        ("put a 2 --if-value 1", 3, "not written: there is no key a in table dunlin.kv\n"),
        ("scan", 0, "no rows in table dunlin.kv\n"),
        (&format!("verify {}", file.display()), 1, "table dunlin.kv lacks 1 key of the file\n"),
        ("scan --table docs --partition b", 0, "no matching rows in table dunlin.docs\n"),
        ("get a --member /m", 1, "no member /m in a in table dunlin.docs\n"),
        ("delete a --member /m", 0, "note: no member /m in a in table dunlin.docs\n"),
        ("scan --table docs", 0, ""),
        ("delete a --member /n", 0, ""),
        ("delete a --table docs", 0, ""),
    ] {
        let (code, _, err) = run(&node, line);
        assert_eq!((code, err.as_str()), (status, message), "{line}");
    }
}

#[test]
fn scan_lists_by_prefix_and_by_conflict() {
    let node = ServerProcess::plain();
    execute(&node, "CREATE TABLE tree (bucket text, key text, value text, PRIMARY KEY (bucket, key))");
    for key in ["a", "a/1", "a/2", "a0", "b/1"] {
        assert_eq!(run(&node, &format!("put {key} v")).0, 0);
        assert_eq!(run(&node, &format!("put x:{key} v --table tree")).0, 0);
    }
    execute(&node, "INSERT INTO kv (key, value) VALUES ('a/2', 'w') USING CONTEXT ''");

    for (options, expected, scans_table) in [
        ("--prefix a/", &["a/1\tv", "a/2\tv", "a/2\tw"][..], true),
        ("--prefix b --limit 1", &["b/1\tv"], true),
        ("--conflicts --limit 1", &["a/2\tv", "a/2\tw"], true),
        ("--table tree --partition x --prefix a/", &["x\ta/1\tv", "x\ta/2\tv"], false),
        ("--table tree --partition x --prefix a/ --reverse --limit 1", &["x\ta/2\tv"], false),
    ] {
        let (status, out, err) = run(&node, &format!("scan {options}"));
        let mut lines: Vec<_> = out.lines().collect();
        lines.sort_unstable();
        assert_eq!(
            (status, &lines[..], err.contains("whole table")),
            (0, expected, scans_table),
            "{options}"
        );
    }
    let (_, scanned, warning) = run(&node, "scan --prefix a/");
    execute(&node, warning.trim_end().rsplit_once("run ").expect("the warning ends with a statement").1);
    let (status, out, err) = run(&node, "scan --prefix a/");
    assert_eq!((status, out, err.contains("whole table")), (0, scanned, false));

    assert!(run(&node, "scan --partition a --prefix b").2.contains("no column is left"));
}

#[test]
fn get_shows_several_keys_and_their_renewed_ttls() {
    let node = ServerProcess::plain();
    run(&node, "put a 1 --ttl 1000");
    run(&node, "put b x\ty");
    assert_eq!(
        run(&node, "get b c a"),
        (1, "b\tx\\ty\na\t1\n".to_owned(), "no such key: c in table dunlin.kv\n".to_owned())
    );
    assert_eq!(run(&node, "get a b --raw").0, 2);

    let ttl = |key| get_json(&node, key)["ttls"][0].as_u64().unwrap().next_multiple_of(1000);
    assert_eq!(ttl("a"), 1000);
    assert_eq!((run(&node, "renew a --ttl 5000").0, ttl("a")), (0, 5000));
    assert_eq!(run(&node, "renew c --ttl 5000").0, 3);
    run(&node, "renew a --ttl 0");
    assert_eq!(run(&node, "get a --ttl").1, "1\t\\N\n");

    execute(
        &node,
        "CREATE TABLE t (k int PRIMARY KEY, v int, s set<int>) WITH conflicts = 'last_write_wins'; \
         INSERT INTO t (k, v, s) VALUES (1, 1, {1}) USING TTL 9000; \
         UPDATE t USING TTL 2000 SET s = s + {2} WHERE k = 1",
    );
    assert_eq!(ttl("1 --table t"), 9000, "a row expires with its last part");

    let last_number = |line| {
        let out = run(&node, line).1;
        let number = out.rsplit(|c: char| !c.is_ascii_digit()).find(|digits| !digits.is_empty());
        number.expect(&out).parse::<u64>().unwrap().next_multiple_of(1000)
    };
    for line in ["scan --table t --ttl", "scan --table t --format json", "watch t --until-caught-up"] {
        assert_eq!(last_number(line), 9000, "{line}");
    }
    assert_eq!(run(&node, "scan --table t").1, "1\t{1, 2}\t1\n");
}

#[test]
fn conflicts_include_deletions_and_do_not_depend_on_the_equality_of_floats() {
    let node = ServerProcess::plain();
    execute(
        &node,
        "CREATE TABLE t (p int, k double, v text, PRIMARY KEY (p, k)) WITH conflicts = 'siblings'",
    );
    let key = "1:1.5 --table t";
    run(&node, "put 1:1.5 old --table t");
    run(&node, &format!("delete {key}"));

    // With the empty context, each write is concurrent with what its key already has.
    for write in ["put 1:-0.0 a", "put 1:0.0 a", "put 1:NaN a", "put 1:NaN b", "put 1:1.5 a"] {
        assert_eq!(run(&node, &format!("{write} --table t --context=")).0, 0, "{write}");
    }
    assert_eq!(run(&node, "scan --table t --conflicts").1, "1\t1.5\ta\n1\tNaN\ta\n1\tNaN\tb\n");

    let (status, out, err) = run(&node, &format!("get {key}"));
    assert!(status == 0 && out == "a\n" && err.contains("deleted concurrently"), "{out} {err}");
    assert_eq!(get_json(&node, key)["concurrent_deletion"], true);

    run(&node, &format!("delete {key} --context {}", context(&node, key)));
    assert_eq!(
        run(&node, &format!("get {key}")),
        (1, String::new(), "no such key: 1:1.5 in table dunlin.t\n".to_owned())
    );
}
