//! End-to-end tests of `dunlin get|put|delete|scan` against scripted nodes, and of `dunlin watch`.

// These tests use real processes, sockets, threads and files.

mod watch;

use crate::scripted::{
    ReceivedStatements, check, dunlin, dunlin_reading, failure_status, node, outcome, table,
};
use std::net::TcpListener;
use std::time::{Duration, Instant};

const TEXT_TABLE: &str = "dunlin\tkv\tkey text partition_key, value text regular\tsiblings";

/// Starts a node with the table described by `cells` that replies to other statements with `respond` and
/// records them.
fn serving(
    cells: &'static str,
    respond: impl Fn(&str) -> Option<String> + Send + Sync + 'static,
) -> (String, ReceivedStatements) {
    let received = ReceivedStatements::default();
    let recorder = received.clone();
    let host = node(move |statement| match statement {
        _ if statement.contains("system.tables") => Some(table(cells)),
        "CONSISTENCY QUORUM;" => Some("OK\n".to_owned()),
        _ => recorder.record(statement).or_else(|| respond(statement)),
    });
    (host, received)
}

fn ok_node_with_table(cells: &'static str) -> (String, ReceivedStatements) {
    serving(cells, |_| Some("OK\tcontext=AQEB\n".to_owned()))
}

/// Returns the only statement received since the last call, without its USING clause.
fn written(received: &ReceivedStatements) -> String {
    let all = received.take();
    assert_eq!(all.len(), 1, "{all:?}");
    all[0].split(" USING ").next().unwrap().to_owned()
}

#[test]
fn values_come_from_the_command_line_from_files_and_from_standard_input() {
    let (host, received) = ok_node_with_table(TEXT_TABLE);
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("value");
    std::fs::write(&file, "two\nlines; 'quoted'\n").unwrap();
    let at_file = format!("@{}", file.display());
    let insert =
        |key: &str, value: &str| format!("INSERT INTO dunlin.kv (key, value) VALUES ('{key}', '{value}')");
    for (arguments, statement) in [
        (&["k", "--file", file.to_str().unwrap()][..], insert("k", "two\nlines; ''quoted''\n")),
        (&["k", &at_file], insert("k", &at_file)),
        (&["k", "-"], insert("k", "-")),
        (&["k", "-5"], insert("k", "-5")),
        (&["k", "--dashes"], insert("k", "--dashes")),
        (&["-k", "v"], insert("-k", "v")),
        (&["--", "--key", "--"], insert("--key", "--")),
    ] {
        let done = dunlin(&[&["put", "--host", &host], arguments].concat());
        assert_eq!(outcome(&done), (0, String::new(), String::new()), "{arguments:?}");
        let all = received.take();
        let last = all.last().unwrap_or_else(|| panic!("{arguments:?} sent nothing"));
        assert!(last.starts_with(&statement), "{arguments:?}: {last}");
    }
    let done = dunlin_reading(&["put", "k", "--file", "-", "--host", &host], "from a pipe\n".as_bytes());
    assert_eq!(outcome(&done).0, 0);
    assert_eq!(written(&received), insert("k", "from a pipe\n"));
    let done = dunlin_reading(&["put", "k", "--file", "-", "--host", &host], b"\xff\xfe");
    assert_eq!(outcome(&done).0, 1);
    assert!(outcome(&done).2.contains("expected text"), "{done:?}");
    check(&["put", "k", "--file", "/nonexistent/file", "--host", &host], 1, "", "/nonexistent/file");
    let big = dunlin_reading(&["put", "k", "--file", "-", "--host", &host], &vec![b'x'; (16 << 20) + 1]);
    assert!(outcome(&big).2.contains("longer than the maximum value size"), "{:?}", outcome(&big).2);
    // A value that is taken for an option reads no file, and is not reported as stored.
    for value in [&format!("--file={}", file.display()), "--file", "--help", "-h"] {
        assert_eq!(outcome(&dunlin(&["put", "--host", &host, "k", value])).0, 2, "{value}");
    }
    assert_eq!(received.take(), Vec::<String>::new());
}

#[test]
fn keys_may_begin_with_a_dash() {
    let (host, received) = serving(TEXT_TABLE, |statement| {
        Some(if statement.starts_with("DELETE") {
            "OK\n".to_owned()
        } else {
            "COLUMNS\tvalue\tcontext\nROW\tv\tAQ\nEND\trows=1\n".to_owned()
        })
    });
    check(&["get", "-5", "--host", &host], 0, "v\n", "");
    check(&["get", "--host", &host, "--", "--format"], 0, "v\n", "");
    check(&["delete", "-rf", "--host", &host], 0, "", "");
    let all = received.take();
    for (statement, key) in all.iter().zip(["'-5'", "'--format'", "'-rf'"]) {
        assert!(statement.contains(key), "{all:?}");
    }
}

#[test]
fn blob_values_are_stored_verbatim() {
    let (host, received) =
        ok_node_with_table("shop\tphotos\tname text partition_key, bytes blob regular\tsiblings");
    let put = |value: &[&str], input: &[u8]| {
        let done = dunlin_reading(
            &[&["put", "k", "--table", "shop.photos", "--host", &host], value].concat(),
            input,
        );
        assert_eq!(outcome(&done).0, 0, "{done:?}");
        written(&received)
    };
    assert!(put(&["--file", "-"], &[0, 0xff, b'\n']).ends_with("VALUES ('k', 0x00ff0a)"));
    assert!(put(&["0xCAFE"], &[]).ends_with("VALUES ('k', 0xcafe)"));
    let (host, received) =
        ok_node_with_table("shop\tprices\tname text partition_key, cents bigint regular\tlast_write_wins");
    let done =
        dunlin_reading(&["put", "k", "--file", "-", "--table", "shop.prices", "--host", &host], b" 42\n");
    assert_eq!(outcome(&done).0, 0, "{done:?}");
    assert!(written(&received).ends_with("VALUES ('k', 42)"));
}

#[test]
fn json_output_reports_results_and_errors() {
    let (host, received) = serving(TEXT_TABLE, |statement| {
        Some(match statement {
            s if s.contains("'absent'") => "COLUMNS\tvalue\tcontext\nEND\trows=0\tcontext=AQ0\n".to_owned(),
            s if s.starts_with("SELECT") => {
                "COLUMNS\tvalue\tcontext\nROW\ta\tAQ2\nROW\tb\tAQ2\nEND\trows=2\n".to_owned()
            }
            s if s.contains("'full'") => "ERROR\tDISK_FULL\tno room\tapplied=no\n".to_owned(),
            _ => "OK\tcontext=AQEB\n".to_owned(),
        })
    });
    let run = |arguments: &[&str]| {
        let (status, out, err) =
            outcome(&dunlin(&[arguments, &["--format", "json", "--host", &host][..]].concat()));
        (status, out.trim_end().to_owned(), err)
    };
    let json = |status, text: &str| (status, text.to_owned(), String::new());
    assert_eq!(
        run(&["get", "k"]),
        json(
            0,
            r#"{"key":"k","values":["a","b"],"context":"AQ2","ttls":[null,null],"concurrent_deletion":false}"#
        )
    );
    assert_eq!(
        run(&["get", "absent"]),
        json(1, r#"{"key":"absent","values":[],"context":"AQ0","ttls":[],"concurrent_deletion":false}"#)
    );
    assert_eq!(run(&["put", "k", "v"]), json(0, r#"{"key":"k","applied":true,"context":"AQEB"}"#));
    assert_eq!(
        run(&["delete", "k", "--context", "AQ2"]),
        json(0, r#"{"key":"k","applied":true,"context":"AQEB"}"#)
    );
    assert!(received.take().last().unwrap().contains("USING CONTEXT 'AQ2'"));
    let (status, out, err) = run(&["put", "full", "v"]);
    assert_eq!((status, out.as_str()), (1, ""));
    assert!(err.starts_with(r#"{"error":"DISK_FULL: no room"#), "{err}");
}

#[test]
fn a_last_write_wins_table_has_no_context() {
    let (host, _) =
        serving("shop\tm\tid bigint partition_key, x double regular\tlast_write_wins", |statement| {
            Some(if statement.starts_with("SELECT x, TTL(x) FROM") {
                "COLUMNS\tx\tttl(x)\nROW\t1.5\t9\nEND\trows=1\n".to_owned()
            } else {
                "OK\n".to_owned()
            })
        });
    let json = ["--table", "shop.m", "--format", "json", "--host", &host];
    let run = |arguments: &[&str]| outcome(&dunlin(&[arguments, &json[..]].concat())).1;
    assert_eq!(
        run(&["get", "7"]).trim_end(),
        r#"{"key":7,"values":[1.5],"context":null,"ttls":[9],"concurrent_deletion":false}"#
    );
    assert_eq!(run(&["put", "7", "2"]).trim_end(), r#"{"key":7,"applied":true,"context":null}"#);
}

#[test]
fn a_scan_prints_the_rows_of_all_pages() {
    let (host, _) = serving(TEXT_TABLE, |statement| {
        Some(if statement.contains("LIMIT 1") {
            "COLUMNS\tkey\tvalue\nROW\ta\t1\nROW\ta\t2\nEND\trows=2\n".to_owned()
        } else if statement.contains("PAGE 'p1'") {
            "COLUMNS\tkey\tvalue\nROW\tc\t3\nEND\trows=1\n".to_owned()
        } else {
            "COLUMNS\tkey\tvalue\nROW\ta\t1\nROW\tb\tx\\ty\nEND\trows=2\tpage=p1\n".to_owned()
        })
    });
    let run = |arguments: &[&str]| outcome(&dunlin(&[&["scan", "--host", &host], arguments].concat()));
    assert_eq!(run(&[]), (0, "a\t1\nb\tx\\ty\nc\t3\n".to_owned(), String::new()));
    assert_eq!(run(&["--limit", "1"]).1, "a\t1\na\t2\n", "a row comes with all its siblings");
    assert_eq!(run(&["--format", "json"]).1.lines().last().unwrap(), r#"{"key":"c","value":"3"}"#);
}

/// Starts a listener that accepts connections but never responds.
fn silent() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = listener.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        let held: Vec<_> = listener.incoming().collect();
        drop(held);
    });
    addr
}

#[test]
fn timeout_bounds_every_subcommand() {
    let (one, two) = (silent(), silent());
    let unresponsive = || {
        serving(TEXT_TABLE, |_| {
            std::thread::sleep(Duration::from_secs(20));
            None
        })
        .0
    };
    let (three, four) = (unresponsive(), unresponsive());
    for hosts in [vec![&one], vec![&one, &two], vec![&three], vec![&three, &four]] {
        let hosts = hosts.iter().map(|host| host.as_str()).collect::<Vec<_>>().join(",");
        let times_out = |subcommand: &[&str]| {
            let started = Instant::now();
            let done = dunlin(&[subcommand, &["--host", &hosts, "--timeout", "1"][..]].concat());
            let took = started.elapsed();
            let (status, _, err) = outcome(&done);
            assert_eq!(status, failure_status(subcommand[0]), "{subcommand:?}: {err}");
            assert!(took < Duration::from_millis(2500), "{subcommand:?} of {hosts} took {took:?}: {err}");
            let writes = ["put", "delete"].contains(&subcommand[0]);
            let reached = hosts.contains(&three);
            assert_eq!(err.contains("may have been applied"), writes && reached, "{subcommand:?}: {err}");
        };
        std::thread::scope(|scope| {
            for subcommand in [&["get", "k"][..], &["put", "k", "v"], &["delete", "k"], &["scan"]] {
                scope.spawn(move || times_out(subcommand));
            }
        });
    }
}

#[test]
fn only_writes_with_unknown_outcome_may_have_been_applied() {
    for (reply, is_unknown) in [
        (Some("ERROR\tWRITE_TIMEOUT\tlate\tapplied=maybe\n"), true),
        (Some("ERROR\tINTERNAL\toops\n"), true),
        (None, true),
        (Some("ERROR\tUNAVAILABLE\tfew\tapplied=no\n"), false),
        (Some("ERROR\tDISK_FULL\tno room\tapplied=no\n"), false),
    ] {
        let (host, _) = serving(TEXT_TABLE, move |_| reply.map(str::to_owned));
        for (subcommand, writes) in [
            (&["put", "k", "v"][..], true),
            (&["delete", "k"], true),
            (&["get", "k"], false),
            (&["scan"], false),
        ] {
            let (status, _, err) =
                outcome(&dunlin(&[subcommand, &["--host", &host, "--timeout", "2"][..]].concat()));
            assert_eq!(status, failure_status(subcommand[0]));
            assert_eq!(
                err.contains("may have been applied"),
                writes && is_unknown,
                "{subcommand:?} {reply:?}: {err}"
            );
        }
    }
}
