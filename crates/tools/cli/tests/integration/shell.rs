//! Tests of `dunlin shell` in batch mode: which statements run, what is printed, and the exit status.

// These tests use real processes, sockets, threads and files.

use crate::scripted;

use crate::scripted::{
    ReceivedStatements, check, command, dunlin, dunlin_reading, internal_query_response, node, ok_node,
    outcome,
};
use dunlin_cql::syntax::statement::Bindable;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

fn write(dir: &Path, name: &str, bytes: impl AsRef<[u8]>) -> PathBuf {
    let path = dir.join(name);
    std::fs::write(&path, bytes).unwrap();
    path
}

/// Runs a script through `-e`, a file, `-f -` and a pipe, passing each mode, exit status, stdout and stderr
/// to `check`.
fn in_every_input_mode(host: &str, text: &str, mut check: impl FnMut(&str, i32, &str, &str)) {
    let dir = tempfile::tempdir().unwrap();
    let file = write(dir.path(), "text.cql", text);
    let file = file.to_str().unwrap();
    for (mode, arguments, input) in [
        ("-e", &["shell", host, "-e", text][..], ""),
        ("-f", &["shell", host, "-f", file], ""),
        ("-f -", &["shell", host, "-f", "-"], text),
        ("a pipe", &["shell", host], text),
    ] {
        let (status, out, err) = outcome(&dunlin_reading(arguments, input.as_bytes()));
        check(mode, status, &out, &err);
    }
}

#[test]
fn statements_run_regardless_of_surrounding_comments() {
    let (host, received) = ok_node();
    let text = "\u{feff}-- first\nINSERT 1;/* b */ INSERT 2; // c\n  INSERT\n-- inner; \n3;\r\n;; INSERT '--;' /* last */; INSERT 5 -- end";
    in_every_input_mode(&host, text, |mode, status, out, err| {
        assert_eq!((status, out, err), (0, "", ""), "{mode}");
        let bodies: Vec<String> = received
            .take()
            .iter()
            .map(|text| body(text).split_whitespace().collect::<Vec<_>>().join(" "))
            .collect();
        let expected =
            ["INSERT 1", "INSERT 2", "INSERT -- inner; 3", "INSERT '--;' /* last */", "INSERT 5 -- end"];
        assert_eq!(bodies, expected, "{mode}");
    });
}

fn body(text: &str) -> String {
    dunlin_cql::syntax::splitter::statements(text).next().unwrap().body.to_owned()
}

#[test]
fn statement_starting_with_a_non_letter_is_sent_to_the_node() {
    let host = node(|statement| {
        internal_query_response(statement)
            .or(Some("ERROR\tSYNTAX\texpected a statement\tline=1\tcolumn=1\n".to_owned()))
    });
    for statement in ["(SELECT * FROM kv);", "?;", "\\q;", "'x';", "=", "1INSERT;", "\"x\"", "é;"] {
        in_every_input_mode(&host, statement, |mode, status, out, err| {
            assert_eq!((status, out), (1, ""), "{mode} {statement}");
            assert!(err.contains("SYNTAX: expected a statement"), "{mode} {statement}: {err}");
        });
    }
}

#[test]
fn comment_only_script_sends_nothing() {
    let (host, received) = ok_node();
    for text in ["", "-- a", "-- a\n// b\n/* c; */\n", "\u{feff}", ";", " ; -- x\n;"] {
        in_every_input_mode(&host, text, |mode, status, out, err| {
            assert_eq!((status, out, err), (0, "", ""), "{mode} {text:?}");
        });
    }
    assert!(received.all().is_empty());
}

#[test]
fn unterminated_input_is_reported_with_position_and_not_run() {
    let (host, received) = ok_node();
    for (open, what) in [
        ("SELECT 'oops", "the string that starts at line 3, column 8 is not closed"),
        ("SELECT $$oops;", "the string that starts at line 3, column 8 is not closed"),
        ("SELECT \"oops", "the quoted name that starts at line 3, column 8 is not closed"),
        ("SELECT 1 /* oops", "the comment that starts at line 3, column 10 is not closed"),
        ("/* oops", "the comment that starts at line 3, column 1 is not closed"),
        ("BEGIN BATCH INSERT 1;", "the batch that starts at line 3, column 1 is not terminated"),
    ] {
        in_every_input_mode(&host, &format!("USE a;\n-- x\n{open}\n"), |mode, status, out, err| {
            assert_eq!((status, out), (1, ""), "{mode} {open}");
            assert!(err.contains(&format!(":3: {what}")), "{mode} {open}: {err}");
            assert_eq!(received.take().len(), 1, "{mode} {open}");
        });
    }
}

#[test]
fn errors_show_file_line_column_and_caret() {
    let host = node(|statement| {
        internal_query_response(statement).or(Some(match body(statement).as_str() {
            "SELEC\t日本 wrong" => "ERROR\tSYNTAX\tunknown keyword\tline=2\tcolumn=10\n".to_owned(),
            "USE nowhere" => "ERROR\tINVALID\tkeyspace nowhere does not exist\tapplied=no\n".to_owned(),
            _ => "OK\n".to_owned(),
        }))
    });
    let dir = tempfile::tempdir().unwrap();
    let file = write(dir.path(), "a.cql", "USE a;\n\n USE b; -- why\nSELEC\t日本 wrong;\nUSE c;");
    let name = file.to_str().unwrap();
    let (status, out, err) = outcome(&dunlin(&["shell", &host, "-f", name]));
    assert_eq!((status, out.as_str()), (1, ""));
    let expected = format!(
        "{name}:4:10: SYNTAX: unknown keyword\n  SELEC⇥日本 wrong;\n             ^\n{name}: the remaining statements were not run\n"
    );
    assert_eq!(err, expected);
    check(
        &["shell", &host, "-e", "/* x */\n  USE nowhere"],
        1,
        "",
        "-e:2: INVALID: keyspace nowhere does not exist",
    );
    let (_, _, err) = outcome(&dunlin(&["shell", &host, "--format", "json", "-f", name]));
    let error: serde_json::Value = serde_json::from_str(err.lines().next().unwrap()).unwrap();
    let expected = serde_json::json!({ "error": {
        "code": "SYNTAX", "message": "unknown keyword", "file": name, "line": 4, "column": 10
    } });
    assert_eq!(error, expected);
}

#[test]
fn invalid_utf8_file_is_reported_with_the_line() {
    let (host, received) = ok_node();
    let dir = tempfile::tempdir().unwrap();
    for (bytes, place, run) in [
        (&b"USE a;\nUSE b;\nINSERT 'caf\xe9';\nUSE c;"[..], "l.cql:3: the byte 0xe9 is not UTF-8", 2),
        (b"\xff\xfeU\0S\0E\0", "l.cql:1: the byte 0xff is not UTF-8 (it looks like UTF-16)", 0),
    ] {
        let file = write(dir.path(), "l.cql", bytes);
        check(&["shell", &host, "-f", file.to_str().unwrap()], 1, "", place);
        assert_eq!(received.take().len(), run);
    }
}

#[test]
fn piped_statements_run_as_they_arrive() {
    let (host, received) = ok_node();
    let mut child = command(&["shell", &host, "--format", "table"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut input = child.stdin.take().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    for nth in 1..=3 {
        write!(input, "INSERT {nth};").unwrap();
        assert_eq!(lines.next().unwrap().unwrap(), "OK");
        assert_eq!(received.all().len(), nth);
    }
    input.write_all(b"EXIT;").unwrap();
    assert!(child.wait().unwrap().success());
}

/// Starts a node with 25 rows in pages of 10; a page's token is its first row number. The page `fails`
/// returns an error.
fn paged(fails: Option<u32>) -> (String, ReceivedStatements) {
    let received = ReceivedStatements::default();
    let recorder = received.clone();
    let host = node(move |statement| {
        if let Some(reply) = recorder.record(statement) {
            return Some(reply);
        }
        let Ok(dunlin_cql::Statement::Select(select)) = dunlin_cql::parse(statement) else {
            return Some("ERROR\tINVALID\tno\n".to_owned());
        };
        let first: u32 = match select.using.page {
            Some(Bindable::Given(page)) => page.parse().unwrap(),
            _ => 0,
        };
        if fails == Some(first) {
            return Some("ERROR\tREAD_TIMEOUT\ttoo few replicas\trequired=2\treceived=1\n".to_owned());
        }
        let end = match select.limit {
            Some(Bindable::Given(limit)) => u32::try_from(limit).unwrap().min(25),
            _ => 25,
        };
        let last = end.min(first + 10);
        let rows: String = (first..last).map(|i| format!("ROW\tk{i}\tv\n")).collect();
        let page = if last < end { format!("\tpage={last}") } else { String::new() };
        Some(format!("COLUMNS\tkey\tvalue\n{rows}END\trows={}{page}\n", last - first))
    });
    (host, received)
}

#[test]
fn without_a_terminal_all_pages_are_shown() {
    let (host, _) = paged(None);
    for (statement, rows) in
        [("SELECT * FROM kv", 25), ("SELECT key FROM kv LIMIT 15", 15), ("SELECT * FROM kv LIMIT 3", 3)]
    {
        in_every_input_mode(&host, statement, |mode, status, out, err| {
            assert_eq!((status, out.lines().count(), err), (0, rows, ""), "{mode} {statement}");
            assert_eq!(out.lines().last(), Some(format!("k{}\tv", rows - 1).as_str()));
        });
        let (_, json, _) = outcome(&dunlin(&["shell", &host, "--format", "json", "-e", statement]));
        assert_eq!(json.lines().count(), rows);
        assert!(json.ends_with(&format!("{{\"key\":\"k{}\",\"value\":\"v\"}}\n", rows - 1)), "{json}");
        check(&["shell", &host, "--format", "table", "-e", statement], 0, &format!("({rows} rows)\n"), "");
    }
}

#[test]
fn explicit_page_token_fetches_only_that_page() {
    let (host, received) = paged(None);
    let statement = "SELECT * FROM kv USING PAGE '10'";
    let (status, out, err) = outcome(&dunlin(&["shell", &host, "-e", statement]));
    assert_eq!((status, out.lines().next(), out.lines().count()), (0, Some("k10\tv"), 10));
    assert_eq!(err, "page=20\n");
    assert_eq!(received.all(), [format!("{statement};")]);
    check(&["shell", &host, "--format", "table", "-e", statement], 0, "(10 rows, page=20)", "");
    check(&["shell", &host, "--format", "json", "-e", statement], 0, "{\"rows\":10,\"page\":\"20\"}\n", "");
}

#[test]
fn failed_page_reports_the_number_of_rows_shown() {
    let (host, _) = paged(Some(20));
    let (status, out, err) = outcome(&dunlin(&["shell", &host, "-e", "SELECT * FROM kv"]));
    assert_eq!((status, out.lines().count()), (1, 20));
    assert!(err.contains("READ_TIMEOUT: too few replicas") && err.contains("required=2 received=1"), "{err}");
    assert!(err.contains("only 20 rows were shown"), "{err}");
}

#[test]
fn repeated_page_token_stops_paging() {
    let host = node(|statement| {
        internal_query_response(statement).or(Some("COLUMNS\tkey\nROW\ta\nEND\trows=1\tpage=x\n".to_owned()))
    });
    check(&["shell", &host, "-e", "SELECT * FROM kv"], 1, "a\na\n", "paging does not advance");
}

fn canned_node() -> String {
    node(|statement| {
        internal_query_response(statement).or(Some(
            match statement {
                "SHOW VERSION;" => "OK\tversion=0.1.0\tprotocol=1\n",
                "SHOW SESSION;" => "OK\tkeyspace=dunlin\tconsistency=QUORUM\tpaging=1000\ttracing=OFF\tuser=\n",
                "CONSISTENCY;" => "OK\tconsistency=QUORUM\n",
                "CONSISTENCY ONE;" | "USE shop;" => "OK\n",
                "SELECT value, CONTEXT(value) FROM kv WHERE key = 'absent';" => {
                    "COLUMNS\tvalue\tcontext\nEND\trows=0\tcontext=AQ\n"
                }
                s if s.starts_with("BEGIN BATCH") => "OK\tapplied=3\n",
                s if s.starts_with("INSERT") => "WARNING\tmany siblings\nTRACE\t12\tn1\tread all\nOK\tcontext=AQEB\n",
                "DESCRIBE TABLE t;" => "COLUMNS\tstatement\nROW\tCREATE TABLE ks.t (\"Id\" bigint PRIMARY KEY, v boolean) WITH comment = 'C:\\\\temp';\nEND\trows=1\n",
                s if s.contains("system.tables") => return Some(scripted::table("ks\tt\t\"Id\" bigint partition_key, v boolean regular\tsiblings")),
                "HELP;" => "COLUMNS\thelp\nROW\tStatements end with ;\nROW\t  a\\\\tb\nEND\trows=2\n",
                "SELECT * FROM t;" => {
                    "COLUMNS\tId\tv\nROW\t5\ttrue\nROW\t9007199254740993\t\\N\nROW\t6\tmaybe\nEND\trows=3\n"
                }
                "SELECT v, TTL(v), TOKEN(\"Id\") FROM t;" => "COLUMNS\tv\tttl\ttoken\nROW\tfalse\t60\t5\nEND\trows=1\n",
                "SELECT statement FROM t;" => "COLUMNS\tstatement\nROW\ta\\nb\nROW\t\\N\nROW\tnull\nEND\trows=3\n",
                _ => "ERROR\tINVALID\twhat?\n",
            }
            .to_owned(),
        ))
    })
}

#[test]
fn responses_are_printed_in_every_format() {
    let host = canned_node();
    let batch = "BEGIN BATCH INSERT 1; INSERT 2; INSERT 3; APPLY BATCH";
    let session =
        "keyspace     dunlin\nconsistency  QUORUM\npaging       1000\ntracing      OFF\nuser         \n";
    for (statement, table, tsv, json) in [
        (
            "SHOW VERSION",
            "version   0.1.0\nprotocol  1\n",
            "version\t0.1.0\nprotocol\t1\n",
            "{\"version\":\"0.1.0\",\"protocol\":\"1\"}\n",
        ),
        (
            "SHOW SESSION",
            session,
            "keyspace\tdunlin\nconsistency\tQUORUM\npaging\t1000\ntracing\tOFF\nuser\t\n",
            "{\"keyspace\":\"dunlin\",\"consistency\":\"QUORUM\",\"paging\":\"1000\",\"tracing\":\"OFF\",\"user\":\"\"}\n",
        ),
        ("CONSISTENCY", "consistency  QUORUM\n", "consistency\tQUORUM\n", "{\"consistency\":\"QUORUM\"}\n"),
        ("INSERT 1", "OK  context=AQEB\n", "context\tAQEB\n", "{\"context\":\"AQEB\"}\n"),
        (batch, "OK  applied=3\n", "applied\t3\n", "{\"applied\":3}\n"),
        ("USE shop; CONSISTENCY ONE", "OK\nOK\n", "", ""),
    ] {
        for (format, expected) in [("table", table), ("tsv", tsv), ("json", json)] {
            let (status, out, err) = outcome(&dunlin(&["shell", &host, "--format", format, "-e", statement]));
            assert_eq!((status, out.as_str()), (0, expected), "{format} {statement}\n{err}");
            if statement == "INSERT 1" {
                assert_eq!(err, "warning: many siblings\ntrace:       12 us  n1  read all\n", "{format}");
            }
        }
    }
    let absent = "SELECT value, CONTEXT(value) FROM kv WHERE key = 'absent'";
    check(&["shell", &host, "--format", "table", "-e", absent], 0, "(0 rows, context=AQ)\n", "");
    check(&["shell", &host, "--format", "json", "-e", absent], 0, "{\"rows\":0,\"context\":\"AQ\"}\n", "");
    // On standard output the context would be mistaken for a row.
    let (status, out, err) = outcome(&dunlin(&["shell", &host, "-e", absent]));
    assert_eq!((status, out.as_str(), err.as_str()), (0, "", "context=AQ\n"));
}

#[test]
fn json_uses_column_types_where_exact() {
    let host = canned_node();
    let json = |statement| outcome(&dunlin(&["shell", &host, "--format", "json", "-e", statement])).1;
    assert_eq!(
        json("SELECT * FROM t"),
        "{\"Id\":5,\"v\":true}\n{\"Id\":\"9007199254740993\",\"v\":null}\n{\"Id\":6,\"v\":\"maybe\"}\n"
    );
    assert_eq!(json("SELECT v, TTL(v), TOKEN(\"Id\") FROM t"), "{\"v\":false,\"ttl\":60,\"token\":\"5\"}\n");
}

#[test]
fn text_responses_are_verbatim_and_rows_are_escaped() {
    let host = canned_node();
    let create =
        "CREATE TABLE ks.t (\n    \"Id\" bigint PRIMARY KEY,\n    v boolean\n) WITH comment = 'C:\\temp';\n";
    for format in ["tsv", "table"] {
        let (_, out, _) = outcome(&dunlin(&["shell", &host, "--format", format, "-e", "DESCRIBE TABLE t"]));
        assert_eq!(out, create, "{format}");
        let (_, out, _) = outcome(&dunlin(&["shell", &host, "--format", format, "-e", "HELP"]));
        assert!(out.starts_with("Statements end with ;\n  a\\tb\n") && out.contains("COPY"), "{out}");
    }
    let (_, out, _) = outcome(&dunlin(&["shell", &host, "-e", "SELECT statement FROM t"]));
    assert_eq!(out, "a\\nb\n\\N\nnull\n");
    check(&["shell", &host, "--format", "table", "-e", "SELECT statement FROM t"], 0, "(null)", "");
    for topic in ["COPY", "source", "more", "expand", "clear", "show host"] {
        check(&["shell", &host, "-e", &format!("HELP {topic}")], 0, &topic.to_uppercase(), "");
    }
    check(&["shell", &host, "-e", "SHOW HOST"], 0, &format!("host\t{host}\n"), "");
    check(
        &["shell", &host, "--format", "table", "-e", "EXPAND ON; SELECT statement FROM t"],
        0,
        "@ row 1\n  statement │ a⏎b\n@ row 2\n  statement │ (null)\n@ row 3\n  statement │ null\n(3 rows)\n",
        "",
    );
}

#[test]
fn built_in_commands_are_recognised_after_comments() {
    let (host, received) = ok_node();
    let dir = tempfile::tempdir().unwrap();
    let inner = write(dir.path(), "inner.cql", "INSERT 1;");
    let text = format!("-- a\nSOURCE /* b */ '{}';\n/* c */ QUIT; INSERT 2;", inner.display());
    in_every_input_mode(&host, &text, |mode, status, out, err| {
        assert_eq!((status, out, err), (0, "", ""), "{mode}");
        assert_eq!(received.take(), ["INSERT 1;"], "{mode}");
    });
    for (wrong, what) in
        [("QUIT now", "QUIT takes no arguments"), ("EXPAND up", "EXPAND ON or"), ("MORE", "no paused SELECT")]
    {
        check(&["shell", &host, "-e", wrong], 1, "", what);
    }
    check(&["shell", &host, "-e", "-- load\nCOPY kv FROM nothing"], 1, "", "-e:2:14: expected 'file'");
    check(
        &["shell", &host, "-e", "-- load\nCOPY kv FROM nothing"],
        1,
        "",
        "  COPY kv FROM nothing\n               ^",
    );
}

#[test]
fn source_resolves_paths_relative_to_the_including_file() {
    let received = ReceivedStatements::default();
    let recorder = received.clone();
    let host = node(move |statement| {
        recorder
            .record(statement)
            .or(Some(if statement.contains("wrong") { "ERROR\tINVALID\tno\n" } else { "OK\n" }.to_owned()))
    });
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir(dir.path().join("sub")).unwrap();
    let a = write(dir.path(), "a.cql", "INSERT 1;\nSOURCE 'sub/b.cql';\nINSERT 4;");
    write(dir.path(), "sub/b.cql", "INSERT 2;\nSOURCE 'c.cql';\n");
    let c = write(dir.path(), "sub/c.cql", "INSERT 3;");
    check(&["shell", &host, "-f", a.to_str().unwrap()], 0, "", "");
    assert_eq!(received.take(), ["INSERT 1;", "INSERT 2;", "INSERT 3;", "INSERT 4;"]);

    write(dir.path(), "sub/c.cql", "\nINSERT wrong;");
    let (status, _, err) = outcome(&dunlin(&["shell", &host, "-f", a.to_str().unwrap()]));
    assert_eq!(status, 1);
    assert!(err.contains(&format!("{}:2: INVALID: no\n", c.display())), "{err}");
    assert!(err.contains(&format!("{}:2: SOURCE 'sub/b.cql' stopped", a.display())), "{err}");

    let round = write(dir.path(), "round.cql", "SOURCE 'round.cql';");
    check(&["shell", &host, "-f", round.to_str().unwrap()], 1, "", "more than 16 files");
    check(
        &["shell", &host, "-e", "SOURCE '/nonexistent/x.cql'"],
        1,
        "",
        "-e:1: cannot read /nonexistent/x.cql",
    );
    check(&["shell", &host, "-f", "/nonexistent/x.cql"], 1, "", "cannot read /nonexistent/x.cql");
}

#[test]
fn timeout_applies_once_and_flags_only_writes_as_maybe_applied() {
    let host = node(|statement| {
        internal_query_response(statement).or_else(|| {
            std::thread::park();
            None
        })
    });
    for (statement, maybe) in
        [("SELECT COUNT(*) FROM kv", false), ("DESCRIBE TABLES", false), ("TRUNCATE kv", true)]
    {
        for format in ["tsv", "json"] {
            let started = Instant::now();
            let shell = ["shell", &host, "--format", format, "--timeout", "0.3", "-e", statement];
            let (status, _, err) = outcome(&dunlin(&shell));
            assert_eq!(status, 1);
            assert!(err.contains("within 0.3 s (--timeout)"), "{err}");
            assert_eq!(err.contains("may have been applied"), maybe, "{err}");
            assert!(!err.contains("write"), "{err}");
            // The timeout is 0.3 s; the rest of the allowance is for process startup on a busy machine.
            assert!(started.elapsed() < Duration::from_secs(5), "{:?}", started.elapsed());
        }
    }
    // The timeout does not restart for the shell's internal queries either.
    let mute = node(|_| {
        std::thread::park();
        None
    });
    check(&["shell", &mute, "--timeout", "0.3", "-e", "SHOW VERSION"], 1, "", "within 0.3 s (--timeout)");
}

/// Starts two nodes; the first lists the second as a peer and closes the connection on statements matching
/// `hangs_up`.
fn two_nodes(hangs_up: fn(&str) -> bool) -> (String, String, ReceivedStatements) {
    let received = ReceivedStatements::default();
    let recorder = received.clone();
    let second = node(move |statement| {
        recorder.record(statement).or(Some(
            if statement.starts_with("SELECT") { "COLUMNS\tkey\nROW\tsecond\nEND\trows=1\n" } else { "OK\n" }
                .to_owned(),
        ))
    });
    let peer = second.clone();
    let first = node(move |statement| match statement {
        "SELECT * FROM system.nodes WHERE is_local = false;" => Some(format!(
            "COLUMNS\tname\tclient_address\nROW\tn0\t0.0.0.0:9041\nROW\tn2\t{peer}\nEND\trows=2\n"
        )),
        statement if hangs_up(statement) => None,
        _ => Some("OK\n".to_owned()),
    });
    (first, second, received)
}

#[test]
fn lost_read_is_retried_on_the_next_node_with_session_settings() {
    let (first, second, received) = two_nodes(|statement| statement.starts_with("SELECT"));
    let text = "USE shop; CONSISTENCY ONE; CONSISTENCY ALL; SELECT * FROM kv; SHOW HOST;";
    let (status, out, err) = outcome(&dunlin(&["shell", &first, "-e", text]));
    assert_eq!((status, out), (0, format!("second\nhost\t{second}\n")));
    assert_eq!(received.all(), ["USE shop;", "CONSISTENCY ALL;", "SELECT * FROM kv;"]);
    let expected = format!(
        "lost the connection to {first} (closed by the node); retrying the read-only statement\nconnected to {second}\n"
    );
    assert_eq!(err, expected);
}

#[test]
fn lost_write_is_not_retried_and_may_have_been_applied() {
    let (first, _, received) = two_nodes(|statement| statement.starts_with("INSERT"));
    let insert = "INSERT INTO kv (key, value) VALUES ('a', 'b')";
    check(&["shell", &first, "-e", insert], 1, "", "(closed by the node); it may have been applied");
    assert!(received.all().is_empty());
}

#[test]
fn shell_fails_over_from_a_node_that_is_not_ready() {
    let received = ReceivedStatements::default();
    let recorder = received.clone();
    let second = node(move |statement| recorder.record(statement).or(Some("OK\n".to_owned())));
    let peer = second.clone();
    let first = node(move |statement| {
        Some(match statement {
            "SELECT * FROM system.nodes WHERE is_local = false;" => {
                format!("COLUMNS\tclient_address\nROW\t{peer}\nEND\trows=1\n")
            }
            _ => "ERROR\tNOT_READY\tthis node is stopping\tapplied=no\n".to_owned(),
        })
    });
    check(&["shell", &first, "-e", "INSERT 1"], 0, "", &format!("connected to {second}"));
    assert_eq!(received.all(), ["INSERT 1;"]);
}

#[test]
fn ctrl_c_stops_a_script_with_status_130() {
    let (started, executing) = std::sync::mpsc::channel();
    let host = node(move |statement| {
        internal_query_response(statement).or_else(|| {
            started.send(()).unwrap();
            std::thread::park();
            None
        })
    });
    for (statement, maybe) in [("SELECT * FROM kv", false), ("TRUNCATE kv", true)] {
        let child = command(&["shell", &host, "-e", statement]).stderr(Stdio::piped()).spawn().unwrap();
        executing.recv().unwrap();
        let pid = rustix::process::Pid::from_child(&child);
        rustix::process::kill_process(pid, rustix::process::Signal::INT).unwrap();
        let (status, _, err) = outcome(&child.wait_with_output().unwrap());
        assert_eq!(status, 130, "{err}");
        assert!(err.contains("cancelled"), "{err}");
        assert_eq!(err.contains("may have been applied"), maybe, "{err}");
    }
}

#[test]
fn closed_pipe_exits_quietly_and_full_disk_prints_one_error() {
    let (host, _) = paged(None);
    let canned = canned_node();
    for format in ["table", "tsv", "json"] {
        for (host, statement) in [
            (&host, "SELECT * FROM kv"),
            (&canned, "SHOW SESSION"),
            (&canned, "HELP"),
            (&canned, "HELP COPY"),
            (&canned, "DESCRIBE TABLE t"),
            (&canned, "INSERT 1"),
            (&canned, "EXPAND"),
        ] {
            let arguments = ["shell", host, "--format", format, "-e", statement];
            let full = std::fs::OpenOptions::new().write(true).open("/dev/full").unwrap();
            let output = command(&arguments).stdout(full).stderr(Stdio::piped()).output().unwrap();
            let (status, _, err) = outcome(&output);
            let errors =
                err.lines().filter(|line| !line.starts_with("warning") && !line.starts_with("trace"));
            assert_eq!((status, errors.count()), (1, 1), "{format} {statement}: {err}");
            assert!(err.contains("cannot write to standard output"), "{format} {statement}: {err}");

            let (reader, writer) = std::io::pipe().unwrap();
            drop(reader);
            let output = command(&arguments).stdout(writer).stderr(Stdio::piped()).output().unwrap();
            let (status, _, err) = outcome(&output);
            let errors =
                err.lines().filter(|line| !line.starts_with("warning") && !line.starts_with("trace"));
            assert_eq!((status, errors.count()), (0, 0), "{format} {statement}: {err}");
        }
    }
}

#[test]
fn closed_connection_is_reopened_before_a_write() {
    // The node closes the connection after each response, so the next statement finds it closed.
    let received = ReceivedStatements::default();
    let recorder = received.clone();
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let host = listener.local_addr().unwrap().to_string();
    let (report_close, closes) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let stream = stream.unwrap();
            let mut lines = BufReader::new(stream.try_clone().unwrap()).lines();
            assert_eq!(lines.next().unwrap().unwrap(), "SHOW SESSION;");
            (&stream).write_all(b"OK\tcluster_id=fake\n").unwrap();
            while let Some(Ok(line)) = lines.next() {
                let own = recorder.record(&line);
                let reply = own.clone().unwrap_or_else(|| "OK\n".to_owned());
                (&stream).write_all(reply.as_bytes()).unwrap();
                if own.is_none() {
                    stream.shutdown(std::net::Shutdown::Both).unwrap();
                    report_close.send(()).unwrap();
                    break;
                }
            }
        }
    });
    let mut child = command(&["shell", &host, "--format", "table"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut input = child.stdin.take().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    for statement in ["INSERT 1;\n", "INSERT 2;\n"] {
        input.write_all(statement.as_bytes()).unwrap();
        assert_eq!(lines.next().unwrap().unwrap(), "OK");
        closes.recv().unwrap();
    }
    drop(input);
    let (status, _, err) = outcome(&child.wait_with_output().unwrap());
    assert_eq!(status, 0, "{err}");
    assert_eq!(received.all(), ["INSERT 1;", "INSERT 2;"]);
    assert!(err.contains("has closed the connection") && err.contains("connected to"), "{err}");
}
