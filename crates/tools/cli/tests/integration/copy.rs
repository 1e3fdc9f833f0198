//! End-to-end tests of COPY and `dunlin verify`, mostly against scripted nodes.

// These tests use real processes, sockets, threads and files.

use crate::scripted;
use crate::served;

use crate::scripted::{dunlin, dunlin_reading, internal_query_response, node, outcome, table};
use dunlin_cql::syntax::statement::{Bindable, WriteAction, WriteStatement};
use dunlin_cql::syntax::term::Term;
use dunlin_cql::{Literal, Statement};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::{Arc, Mutex};

/// A scripted node's table `shop."T"`, which records the writes for each key in order.
#[derive(Clone, Default)]
struct ScriptedTable(Arc<Mutex<ScriptedTableState>>);

#[derive(Default)]
struct ScriptedTableState {
    /// Number of write statements received so far.
    statements: usize,
    writes: BTreeMap<String, Vec<RecordedWrite>>,
    requests: BTreeSet<String>,
}

#[derive(Debug, Clone, PartialEq)]
struct RecordedWrite {
    value: String,
    context: Option<String>,
    ttl: Option<i128>,
}

impl ScriptedTableState {
    fn write(
        &mut self,
        writes: Vec<WriteStatement>,
        text: &str,
        fault: &impl Fn(usize, &str) -> Option<Option<String>>,
    ) -> Option<String> {
        let nth = self.statements;
        self.statements += 1;
        if let Some(other) = fault(nth, text) {
            return other;
        }
        for write in writes {
            let WriteStatement { action: WriteAction::Insert { values, .. }, using, .. } = write else {
                panic!("{text}")
            };
            let [Term::Literal(Literal::Text(key)), Term::Literal(Literal::Text(value))] = &values[..] else {
                panic!("{text}")
            };
            if self.requests.insert(given(using.request.unwrap()).to_string()) {
                self.writes.entry(key.clone()).or_default().push(RecordedWrite {
                    value: value.clone(),
                    context: using.context.map(given),
                    ttl: using.ttl_s.map(given),
                });
            }
        }
        Some("OK\tcontext=c\n".to_owned())
    }
}

impl ScriptedTable {
    /// Starts a node that serves this table. `fault` may override the response to the n-th write;
    /// `Some(None)` closes the connection.
    fn node(&self, fault: impl Fn(usize, &str) -> Option<Option<String>> + Send + Sync + 'static) -> String {
        let state = self.0.clone();
        node(move |text| {
            if let Some(reply) = metadata_response(text) {
                return Some(reply);
            }
            let mut state = state.lock().unwrap();
            match dunlin_cql::parse(text.trim_end_matches(';')).unwrap() {
                Statement::Select(_) => Some("COLUMNS\tc\nEND\trows=0\tcontext=before\n".to_owned()),
                Statement::Write(write) => Some(state.write(vec![write], text, &fault)?),
                Statement::Batch { writes, .. } => Some(state.write(writes, text, &fault)?),
                _ => Some("OK\n".to_owned()),
            }
        })
    }

    fn values(&self, key: &str) -> Vec<String> {
        let state = self.0.lock().unwrap();
        state.writes.get(key).into_iter().flatten().map(|write| write.value.clone()).collect()
    }
}

fn metadata_response(text: &str) -> Option<String> {
    if text.starts_with("DESCRIBE TABLE") {
        let described = r#"CREATE TABLE shop."T" (key text PRIMARY KEY, value text);"#;
        return Some(format!("COLUMNS\tstatement\nROW\t{described}\nEND\trows=1\n"));
    }
    if text.starts_with("SELECT * FROM system.tables") {
        return Some(table("shop\tT\tkey text partition_key, value text regular\tsiblings"));
    }
    internal_query_response(text)
}

fn copy(host: &str, statement: &str) -> (i32, String, String) {
    outcome(&dunlin(&["shell", host, "-e", statement]))
}

fn first_row_note(key: &str, value: &str) -> String {
    format!("note: no header, so line 1 is read as key = '{key}', value = '{value}'\n")
}

fn from(dir: &Path, bytes: impl AsRef<[u8]>, with: &str) -> String {
    let file = dir.join("rows.csv");
    std::fs::write(&file, bytes).unwrap();
    format!("COPY shop.\"T\" FROM '{}'{with}", file.display())
}

/// Connections break after a few statements and some statements fail transiently; every row must arrive
/// exactly once.
#[test]
fn every_row_is_loaded_once_despite_failures() {
    const ROWS: usize = 700;
    let table = ScriptedTable::default();
    let host = table.node(|nth, _| match nth {
        n if n % 5 == 4 => Some(None),
        n if n % 7 == 3 => Some(Some("ERROR\tUNAVAILABLE\tfew\tapplied=no\n".to_owned())),
        _ => None,
    });
    let dir = tempfile::tempdir().unwrap();
    let mut text = String::from("key,value\n");
    for i in 0..ROWS {
        text.push_str(&format!("key{i},value {i}\n"));
    }
    text.push_str("only one column\n");
    let (status, out, err) = copy(&host, &from(dir.path(), text, " WITH header = true"));
    assert_eq!(status, 1, "{out}{err}");
    assert!(out.starts_with("700 rows loaded in ") && out.contains("1 rejected"), "{out}");
    assert!(err.contains("line 702: the row has 1 column, not 2"), "{err}");
    assert_eq!(table.0.lock().unwrap().writes.len(), ROWS);
    for i in 0..ROWS {
        assert_eq!(table.values(&format!("key{i}")), [format!("value {i}")]);
    }
}

/// Connections are lost and statements are rejected as overloaded; each key's writes must still arrive in
/// file order.
#[test]
fn last_row_of_a_key_wins_despite_retries() {
    let table = ScriptedTable::default();
    let host = table.node(|nth, _| match nth {
        n if n % 97 == 96 => Some(None),
        n if n % 13 == 5 => Some(Some("ERROR\tOVERLOADED\tlater\tretry_after_ms=1\tapplied=no\n".to_owned())),
        _ => None,
    });
    let dir = tempfile::tempdir().unwrap();
    let text: String = (0..300).map(|i| format!("k{},{i:03}\n", i % 7)).collect();
    let (status, out, err) = copy(&host, &from(dir.path(), text, ""));
    assert_eq!((status, err), (0, first_row_note("k0", "000")), "{out}");
    for k in 0..7 {
        let values = table.values(&format!("k{k}"));
        assert!(values.is_sorted(), "{values:?}");
        let last = (0..300).filter(|i| i % 7 == k).max().unwrap();
        assert_eq!(values.last(), Some(&format!("{last:03}")));
    }
    assert!(out.starts_with("300 rows loaded"), "{out}");
}

#[test]
fn invalid_rows_are_saved_and_the_rest_is_loaded() {
    let table = ScriptedTable::default();
    let host = table.node(|_, text| {
        text.contains("'big'").then(|| Some("ERROR\tTOO_LARGE\ttoo long for this table\n".to_owned()))
    });
    let dir = tempfile::tempdir().unwrap();
    let rejects = dir.path().join("bad.csv");
    let rows = b"a,1\nb,caf\xe9\nc,\"open\nd,4,5\nbig,6\ne,say \"hi\"\nf,\"x\"y\ng,8\n";
    let with = format!(" WITH rejects = '{}'", rejects.display());
    let (status, out, err) = copy(&host, &from(dir.path(), rows, &with));
    assert_eq!(status, 1, "{out}{err}");
    assert!(out.starts_with("2 rows loaded") && out.contains("6 rejected"), "{out}");
    assert!(
        err.contains("line 2: column 2 is not UTF-8: byte 0xe9") && err.contains("all 6 are in "),
        "{err}"
    );
    let kept = std::fs::read(&rejects).unwrap();
    let kept = String::from_utf8_lossy(&kept);
    let lines: Vec<&str> = kept.lines().collect();
    assert_eq!(lines[0], "line,reason,row");
    for (line, begins, ends) in [
        (2, "2,column 2 is not UTF-8", "\"b,caf\u{fffd}\""),
        (3, "3,", "\"c,\"\"open\""),
        (4, "4,\"the row has 3 columns, not 2\"", "\"d,4,5\""),
        (5, "5,TOO_LARGE: too long for this table", "\"big,6\""),
        (6, "6,", "\"e,say \"\"hi\"\"\""),
        (7, "7,", "\"f,\"\"x\"\"y\""),
    ] {
        let found = lines.iter().find(|text| text.starts_with(&format!("{line},"))).unwrap();
        assert!(found.starts_with(begins) && found.ends_with(ends), "{found}");
    }
    assert_eq!((table.values("a"), table.values("g")), (vec!["1".into()], vec!["8".into()]));
}

#[test]
fn rejects_file_must_not_be_the_input() {
    let table = ScriptedTable::default();
    let host = table.node(|_, _| None);
    let dir = tempfile::tempdir().unwrap();
    let statement = from(dir.path(), "a,1\n", "");
    let input = dir.path().join("rows.csv");
    std::os::unix::fs::symlink(&input, dir.path().join("symbolic.csv")).unwrap();
    std::fs::hard_link(&input, dir.path().join("hard.csv")).unwrap();
    for name in ["rows.csv", "./rows.csv", "symbolic.csv", "hard.csv"] {
        let with = format!("WITH rejects = '{}'", dir.path().join(name).display());
        let from_file = copy(&host, &format!("{statement} {with}"));
        let mut command = scripted::command(&["shell", &host, "-e", &format!("COPY t FROM STDIN {with}")]);
        let from_stdin = outcome(&command.stdin(std::fs::File::open(&input).unwrap()).output().unwrap());
        for (status, out, err) in [from_file, from_stdin] {
            assert_eq!((status, out.as_str()), (1, ""), "{name}: {err}");
            assert!(err.contains("it is the input file"), "{name}: {err}");
        }
        assert_eq!(std::fs::read_to_string(&input).unwrap(), "a,1\n", "{name}");
    }
    assert!(table.values("a").is_empty());
}

/// A row that was skipped in favour of a later row of the same key is written if the later row is rejected.
#[test]
fn rejected_row_does_not_replace_an_earlier_row() {
    let table = ScriptedTable::default();
    let host = table.node(|_, text| {
        text.contains("'big'").then(|| Some("ERROR\tTOO_LARGE\ttoo long for this table\n".to_owned()))
    });
    let dir = tempfile::tempdir().unwrap();
    let rows = "k,first\n".to_owned() + &"k,then\n".repeat(50) + "k,last\nk,big\n";
    let (status, out, err) = copy(&host, &from(dir.path(), rows, ""));
    assert_eq!(status, 1, "{out}{err}");
    assert!(out.starts_with("52 rows loaded") && err.contains("line 53: TOO_LARGE"), "{out}{err}");
    assert_eq!(table.values("k").last().unwrap(), "last");
}

/// COPY's own schema queries are retried when they are rejected as overloaded.
#[test]
fn schema_queries_are_retried_when_overloaded() {
    let rejected = std::sync::atomic::AtomicUsize::new(0);
    let host = node(move |text| {
        let is_own = text.starts_with("DESCRIBE") || text.starts_with("SELECT * FROM system.tables");
        if is_own && rejected.fetch_add(1, std::sync::atomic::Ordering::Relaxed) % 3 != 2 {
            return Some("ERROR\tOVERLOADED\tlater\tretry_after_ms=5\tapplied=no\n".to_owned());
        }
        metadata_response(text).or(Some("OK\n".to_owned()))
    });
    let dir = tempfile::tempdir().unwrap();
    let (status, out, err) = copy(&host, &from(dir.path(), "a,1\n", ""));
    assert_eq!((status, err), (0, first_row_note("a", "1")), "{out}");
}

#[test]
fn header_columns_are_mapped_by_name_and_unknown_ones_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let header = " WITH header = true";
    let table = ScriptedTable::default();
    let host = table.node(|_, _| None);
    assert_eq!(copy(&host, &from(dir.path(), "value,KEY\nv,k\n", header)).0, 0);
    assert_eq!(table.values("k"), ["v"]);
    for (text, part) in [
        ("lemma,gloss\na,b\n", "\"lemma\", \"gloss\" are not among the columns key, value"),
        ("value\na\n", "key is missing"),
        ("key,value,note\na,b,c\n", "\"note\" is not one of the columns"),
        ("", "the file is empty"),
    ] {
        let (status, out, err) = copy(&host, &from(dir.path(), text, header));
        assert_eq!((status, out.as_str()), (1, ""), "{text}: {err}");
        assert!(err.contains(part), "{text}: {err}");
    }
    assert_eq!(table.0.lock().unwrap().writes.len(), 1);
}

/// Rows with the same key and context are concurrent values: each is written with the context from before all
/// of them.
#[test]
fn rows_with_the_same_context_are_loaded_as_siblings() {
    let table = ScriptedTable::default();
    let host = table.node(|_, _| None);
    let dir = tempfile::tempdir().unwrap();
    let rows = "key,value,context(value),ttl(value)\na,1,X,\nb,2,Y,60\nb,3,Y,\nc,4,Z,\nc,5,W,\n";
    let (status, out, err) = copy(&host, &from(dir.path(), rows, " WITH header = true"));
    assert_eq!((status, err.as_str()), (0, ""), "{out}");
    assert!(out.starts_with("5 rows loaded"), "{out}");
    let write = |value: &str, context: Option<&str>, ttl| RecordedWrite {
        value: value.into(),
        context: context.map(str::to_owned),
        ttl,
    };
    let writes = &table.0.lock().unwrap().writes;
    assert_eq!(writes["a"], [write("1", None, Some(0))]);
    assert_eq!(writes["b"], [write("2", Some("before"), Some(60)), write("3", Some("before"), Some(0))]);
    // With different contexts, the last row wins.
    assert_eq!(writes["c"].last(), Some(&write("5", None, Some(0))));
}

/// Starts a node whose table has the given rows, on two pages.
fn with_rows(pages: [&'static str; 2]) -> String {
    node(move |text| {
        if let Some(reply) = metadata_response(text) {
            return Some(reply);
        }
        let (page, next) = if text.contains("PAGE 'p2'") { (pages[1], "") } else { (pages[0], "\tpage=p2") };
        let columns = "COLUMNS\tkey\tvalue\n";
        Some(format!("{columns}{page}END\trows={}{next}\n", page.lines().count()))
    })
}

#[test]
fn export_is_atomic() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("it's.csv");
    std::fs::write(&file, "older").unwrap();
    let statement = format!("COPY shop.\"T\" TO '{}'", file.display().to_string().replace('\'', "''"));
    let host = with_rows(["ROW\ta\tx,y\n", "ROW\tb\t\\N\n"]);
    let (status, out, err) = copy(&host, &format!("{statement} WITH header = true"));
    assert_eq!((status, err.as_str()), (0, ""));
    assert!(out.starts_with("2 rows written in "), "{out}");
    assert_eq!(std::fs::read_to_string(&file).unwrap(), "key,value\na,\"x,y\"\nb,\n");
    // Siblings cannot be represented in two columns.
    let host = with_rows(["ROW\ta\t1\n", "ROW\ta\t2\n"]);
    let (status, out, err) = copy(&host, &statement);
    assert_eq!((status, out.as_str()), (1, ""));
    assert!(err.contains("\"a\" has several concurrent values") && err.contains("CONTEXT(value)"), "{err}");
    assert!(err.contains("no file was written"), "{err}");
    assert!(
        std::fs::read_to_string(&file).unwrap().starts_with("key,value\n"),
        "the previous file must be intact"
    );
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1, "no temporary file may be left");
}

#[test]
fn failed_export_to_standard_output_is_reported_as_incomplete() {
    let host = with_rows(["ROW\ta\t1\n", "ROW\ta\t2\n"]);
    let (status, _, err) = copy(&host, "COPY shop.\"T\" TO STDOUT");
    assert_eq!(status, 1, "{err}");
    assert!(err.contains("the output is incomplete") && !err.contains("no file was written"), "{err}");
}

#[test]
fn a_killed_export_leaves_only_a_partial_file() {
    let dir = tempfile::tempdir().unwrap();
    let (reached, second_page) = std::sync::mpsc::channel();
    let host = node(move |text| {
        if text.contains("PAGE 'p2'") {
            reached.send(()).unwrap();
            // No response: the export waits with its first page written.
            return Some(String::new());
        }
        metadata_response(text)
            .or_else(|| Some("COLUMNS\tkey\tvalue\nROW\ta\t1\nEND\trows=1\tpage=p2\n".to_owned()))
    });
    let mut command = scripted::command(&["shell", &host, "-e", "COPY shop.\"T\" TO 'out.csv'"]);
    let mut child = command.current_dir(dir.path()).stdin(std::process::Stdio::null()).spawn().unwrap();
    second_page.recv().unwrap();
    child.kill().unwrap();
    child.wait().unwrap();
    let left = Vec::from_iter(std::fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().path()));
    assert!(matches!(&left[..], [file] if file.extension().unwrap() == "partial"), "{left:?}");
}

#[test]
fn rows_stream_through_standard_input_and_output() {
    let host = with_rows(["ROW\ta\t1\n", "ROW\tb\t2\n"]);
    let (status, out, err) = copy(&host, "COPY shop.\"T\" TO STDOUT");
    assert_eq!((status, out.as_str()), (0, "a,1\nb,2\n"));
    assert!(err.starts_with("2 rows written"), "{err}");
    let table = ScriptedTable::default();
    let host = table.node(|_, _| None);
    let read = dunlin_reading(&["shell", &host, "-e", "COPY shop.\"T\" FROM STDIN"], b"a,1\nb,2");
    let (status, out, err) = outcome(&read);
    assert_eq!((status, err), (0, first_row_note("a", "1")));
    assert!(out.starts_with("2 rows loaded"), "{out}");
    let as_json = ["shell", &host, "--format", "json", "-e", "COPY shop.\"T\" FROM STDIN"];
    let (_, out, _) = outcome(&dunlin_reading(&as_json, b"a,1\nb"));
    assert!(out.starts_with("{\"rejected\":1,\"rows\":1,\"seconds\":0"), "{out}");
    // In a script, the rows follow the COPY statement.
    let text = b"COPY shop.\"T\" FROM STDIN;\nc,3\nd\n\\.\nSELEC;\n";
    let (status, out, err) = outcome(&dunlin_reading(&["shell", &host, "-f", "-"], text));
    assert_eq!(status, 1);
    assert!(out.starts_with("1 row loaded") && err.contains("line 2: the row has 1 column,"), "{out}{err}");
    assert_eq!((table.values("b"), table.values("c")), (vec!["2".into()], vec!["3".into()]));
}

#[test]
fn invalid_copy_fails_before_any_row_is_transferred() {
    let table = ScriptedTable::default();
    let host = table.node(|_, _| None);
    for (statement, part) in [
        ("COPY t FROM x", "expected 'file' in single quotes, or STDIN, found x"),
        ("COPY t FROM 'x' WITH nullval = ''", "COPY has no option nullval"),
        ("COPY t FROM 'x' WITH encoding = 'latin1'", "iconv"),
        ("COPY t FROM '/nonexistent/x'", "cannot read /nonexistent/x"),
        ("COPY t FROM '/'", "it is a directory"),
        ("COPY t TO '/'", "it is a directory"),
        ("COPY t TO '/nonexistent/x'", "cannot write /nonexistent/x"),
        ("COPY t FROM '/dev/null' WITH rejects = '/nonexistent/x'", "cannot write /nonexistent/x"),
        ("COPY t (key, gloss) FROM '/dev/null'", "gloss is not one of the columns"),
    ] {
        let (status, out, err) = copy(&host, statement);
        assert_eq!((status, out.as_str()), (1, ""), "{statement}: {err}");
        assert!(err.contains(part), "{statement}: {err}");
    }
}

#[test]
fn verify_reads_files_as_copy_does() {
    let host = node(|text| {
        if let Some(reply) = metadata_response(text) {
            return Some(reply);
        }
        let key = text.rsplit('\'').nth(1).unwrap_or_default();
        let rows = match key {
            "a" => "ROW\t1\n",
            "b" => "ROW\t2\nROW\t3\n",
            "d" => "ROW\tother\n",
            _ => "",
        };
        Some(format!("COLUMNS\tvalue\n{rows}END\trows={}\n", rows.lines().count()))
    });
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("v.csv");
    let file = file.to_str().unwrap();
    let verify = |rows: &[u8]| {
        std::fs::write(file, rows).unwrap();
        outcome(&dunlin(&["verify", "--host", &host, "--table", "shop.\"T\"", "--header", file]))
    };
    // The last row of a key counts, and siblings must match those in the file.
    let (status, out, err) = verify(b"context(value),value,key\n,0,a\n,1,a\nY,3,b\nY,2,b\n");
    assert_eq!((status, err.as_str()), (0, ""), "{out}");
    assert!(out.starts_with("checked: 3, mismatches: 0"), "{out}");
    let (status, out, _) = verify(b"key,value\na,1\nb,2\nc,\xff\nd,4\ne,5\n");
    assert_eq!(status, 1);
    assert!(out.contains("line 4: column 2 is not UTF-8"), "{out}");
    assert!(out.contains("line 5: 'd' is 'other'") && out.contains("line 6: 'e' is missing"), "{out}");
    assert!(
        out.contains(
            "checked: 4, mismatches: 3 (missing 1, different 1, with siblings 1), unreadable rows: 1"
        ),
        "{out}"
    );
}

fn given<T>(option: Bindable<T>) -> T {
    let Bindable::Given(value) = option else { panic!("the text protocol has no bind markers") };
    value
}

/// Uses a real node. The export of a partition of several pages must equal the file that it was loaded from.
#[test]
fn partitions_round_trip_with_nulls_and_static_values() {
    let server = served::ServerProcess::plain();
    let file = server.dir.path().join("chat.csv");
    let (host, file) = (server.host.as_str(), file.to_str().unwrap());
    let rows = (0..1200).rev().map(|seq| format!("a,1,{seq},tea,{}\n", ["hi,1h", ",", "\"\",-2d"][seq % 3]));
    let (wide, only_statics) = (String::from_iter(rows), "b,2,,quiet,,\n");
    std::fs::write(file, wide.clone() + only_statics).unwrap();
    for table in ["siblings", "last_write_wins"] {
        let script = format!(
            "CREATE TABLE {table} (room text, day int, seq int, topic text STATIC, took duration, body text, \
             PRIMARY KEY ((room, day), seq)) WITH CLUSTERING ORDER BY (seq DESC) AND conflicts = '{table}'; \
             COPY {table} FROM '{file}'"
        );
        let mode = format!("table {table} has conflicts = '{table}'");
        scripted::check(&["shell", host, "-e", &script], 0, "1201 rows loaded", &mode);
        let (_, exported, err) = copy(host, &format!("COPY {table} TO STDOUT"));
        assert!(exported.contains(only_statics) && exported.replace(only_statics, "") == wide, "{err}");
        let (_, paged, _) =
            copy(host, &format!("PAGING 100; SELECT topic FROM {table} WHERE room = 'a' AND day = 1"));
        assert_eq!(paged.matches("tea").count(), 1200);

        let check = |arguments: &[&str], status, out| {
            scripted::check(&[arguments, &["--host", host, "--table", table]].concat(), status, out, "");
        };
        check(&["get", "a:1:3"], 0, "tea\thi\t1h\n");
        check(&["delete", "a:1"], 1, "");
        check(&["delete", "a:1:0"], 0, "");
        check(&["scan", "--partition", "a:1", "--reverse", "--limit", "1"], 0, "a\t1\t1\ttea\t\\N\t\\N\n");
        check(&["verify", file], 1, "line 1200: 'a', 1, 0 is missing\nchecked: 1202, mismatches: 1 ");
    }
}

/// Uses a real node. A row of a compact table may lack clustering values, as static values do in other tables.
#[test]
fn rows_with_short_keys_are_verified_and_watched_as_rows() {
    let server = served::ServerProcess::plain();
    let file = server.dir.path().join("t.csv");
    let (host, file) = (server.host.as_str(), file.to_str().unwrap());
    std::fs::write(file, "1,1,,short\n1,1,1,long\n1,2,1,long\n").unwrap();
    let script = format!(
        "CREATE TABLE t (k int, a int, b int, v text, PRIMARY KEY (k, a, b)) WITH COMPACT STORAGE; \
         COPY t FROM '{file}'"
    );
    scripted::check(&["shell", host, "-e", &script], 0, "3 rows loaded", "");
    let verify = ["verify", file, "--host", host, "--table", "t"];
    scripted::check(&verify, 0, "checked: 3, mismatches: 0", "");

    std::fs::write(file, "1,1,,other\n1,2,,long\n").unwrap();
    scripted::check(&verify, 1, "line 1: 1, 1 is 'short'\nline 2: 1, 2 is missing\n", "");

    let short = r#""key":{"a":1,"k":1},"values":[{"v":"short"}]"#;
    scripted::check(&["watch", "t", "--host", host, "--until-caught-up"], 0, short, "");
}

/// Uses a real node. The input is in the form that cqlsh 6.2 exports.
#[test]
fn nested_values_are_imported_exported_and_printed() {
    const FROM_CQLSH: &str =
        r#""(1, None)",[],"{'a\\n\\\\\"''b': [0xff]}","{At: '2026-12-24 10:00:00.123+0000', ok: True, n: }""#;
    const EXPORTED: &str =
        "\"(1, )\",[],\"{'a\n\\\"\"''b': [0xff]}\",\"{At: '2026-12-24 10:00:00.123+0000', ok: true, n: }\"\n";
    let server = served::ServerProcess::plain();
    let file = server.dir.path().join("t.csv");
    let (host, file) = (server.host.as_str(), file.to_str().unwrap());
    std::fs::write(file, FROM_CQLSH).unwrap();
    let script = format!(
        "CREATE TYPE u (\"At\" timestamp, ok boolean, n int); \
         CREATE TABLE t (k tuple<int, int> PRIMARY KEY, e frozen<list<int>>, m map<text, frozen<list<blob>>>, u u); \
         COPY t FROM '{file}' WITH source = 'cqlsh'; COPY t TO '{file}'; TRUNCATE t; COPY t FROM '{file}'"
    );
    scripted::check(&["shell", host, "-e", &script], 0, "", "");
    assert_eq!(std::fs::read_to_string(file).unwrap(), EXPORTED);
    scripted::check(&["verify", file, "--host", host, "--table", "t"], 0, "checked: 1, mismatches: 0", "");
    scripted::check(&["get", "(1,null)", "--host", host, "--table", "t"], 0, "ok: true, n: null}", "");
    let select = "SELECT k, m, u.ok AS ok, max(e) AS e FROM t";
    let json = r#"{"k":[1,null],"m":{"a\n\\\"'b":["0xff"]},"ok":true,"e":[]}"#;
    scripted::check(&["shell", host, "--format", "json", "-e", select], 0, json, "");
}

#[test]
fn nulls_timestamp_formats_json_lines_and_gzip_keep_every_value() {
    const OPTIONS: &str = "null = 'NA' AND datetimeformat = '%d/%m/%Y %H:%M'";
    const READ: &str = "1,2026-12-24 10:00+0100,\"NA\",\"{\"\"At\"\": '02/01/2026 03:04', s: NA}\"\n\
        2,\"NA\",,\n3,24/12/2026 10:00,NA,NA\n";
    const WRITTEN: [&str; 3] = [
        "1,24/12/2026 09:00,\"NA\",\"{At: '02/01/2026 03:04', s: }\"",
        "2,NA,\"\",NA",
        "3,24/12/2026 10:00,NA,NA",
    ];
    let server = served::ServerProcess::plain();
    let path = |name: &str| server.dir.path().join(name).to_str().unwrap().to_owned();
    let (host, csv, json) = (server.host.as_str(), path("t.csv"), path("t.jsonl.gz"));
    std::fs::write(&csv, READ).unwrap();
    let script = format!(
        "CREATE TYPE u (\"At\" timestamp, s text); CREATE TABLE t (k int PRIMARY KEY, at timestamp, s text, u frozen<u>); \
         COPY t FROM '{csv}' WITH {OPTIONS}; COPY t TO '{json}'; TRUNCATE t; COPY t FROM '{json}'"
    );
    scripted::check(&["shell", host, "-e", &script], 0, "3 rows loaded", "");
    let (_, exported, err) = copy(host, &format!("COPY t TO STDOUT WITH {OPTIONS}"));
    assert_eq!(BTreeSet::from_iter(exported.lines()), BTreeSet::from(WRITTEN), "{err}");
    let (_, exported, err) =
        copy(host, "COPY t (k, at) TO STDOUT WITH format = 'json' AND datetimeformat = '%Y'");
    assert!(
        exported.contains("{\"k\":3,\"at\":\"2026\"}\n") && exported.contains("\"at\":null"),
        "{exported}{err}"
    );
    for arguments in [&["verify", &json][..], &["verify", &csv, "--with", OPTIONS]] {
        scripted::check(
            &[arguments, &["--host", host, "--table", "t"]].concat(),
            0,
            "checked: 3, mismatches: 0",
            "",
        );
    }

    let numbers = path("numbers.csv");
    let script =
        format!("COPY t (k) TO '{numbers}' WITH null = '3'; COPY t (k) FROM '{numbers}' WITH null = '3'");
    scripted::check(&["shell", host, "-e", &script], 0, "3 rows loaded", "");

    let compressed = std::fs::read(&json).unwrap();
    assert!(compressed.starts_with(&[0x1f, 0x8b]));
    std::fs::write(&json, &compressed[..compressed.len() - 12]).unwrap();
    scripted::check(
        &["shell", host, "-e", &format!("COPY t FROM '{json}'")],
        1,
        "",
        "the gzip data is truncated",
    );
}
