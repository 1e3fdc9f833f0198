//! Tests of the commands on documents and counters.

use crate::key_value::{context, run};
use crate::scripted::{ReceivedStatements, check, dunlin, internal_query_response, node, outcome, table};
use crate::served::ServerProcess;

/// Runs each command line, and checks its exit status and its output or, after a failure, a part of its error.
fn transcript(node: &ServerProcess, steps: &[(&str, i32, &str)]) {
    for &(line, status, expected) in steps {
        let (code, out, err) = run(node, line);
        let is_expected = if status == 0 { out.trim_end() == expected } else { err.contains(expected) };
        assert!(code == status && is_expected, "dunlin {line}: {code}\n{out}{err}");
    }
}

/// Runs statements in the shell, and returns the sorted lines of their output, and the errors.
fn shell(node: &ServerProcess, text: &str) -> (Vec<String>, String) {
    let (status, out, err) = outcome(&dunlin(&["shell", &node.host, "-e", text]));
    assert_eq!(status, 0, "{text}: {err}");
    let mut lines = Vec::from_iter(out.lines().map(str::to_owned));
    lines.sort();
    (lines, err)
}

#[test]
fn members_are_patched_read_replaced_and_removed() {
    let node = ServerProcess::plain();
    let stored = r#"{"cart":{"it's":12345678901234567890.10,"milk":2}}"#;
    let row = |json: &str| {
        let row = format!(r#""key":{{"key":"a"}},"values":[{{"document":{json}}}],"ttls":[null]"#);
        format!("{{\"change\":\"reset\"}}\n{{\"change\":\"row\",{row}}}")
    };
    transcript(
        &node,
        &[
            ("renew a --ttl 5000 --table docs", 3, "there is no key"),
            (r#"put a {"cart":{"milk":1}} --table docs --if-absent"#, 0, ""),
            ("put a {} --table docs --if-absent", 3, "does not hold"),
            (r#"patch a {"cart":{"tea":1,"jam":1}}"#, 0, ""),
            (r#"patch a {"tea":null,"it's":12345678901234567890.10} --member /cart"#, 0, ""),
            ("put a 2 --member /cart/milk", 0, ""),
            ("delete a --member /cart/jam", 0, ""),
            ("get a --table docs", 0, stored),
            ("get a --member /cart/milk", 0, "2"),
            ("get a --member /cart/jam", 1, "no member /cart/jam in a"),
            ("scan --table docs --format json", 0, &format!(r#"{{"key":"a","document":{stored}}}"#)),
            ("watch docs --until-caught-up", 0, &row(stored)),
            ("watch docs --until-caught-up --member /cart/milk", 0, &row("2")),
            ("delete a --member=", 2, "a slash before each name"),
            ("patch a {", 1, "JSON"),
            ("patch a {} --table kv", 1, "holds no documents"),
            ("put a 1 --member /cart --if-value 1", 1, "--if-context"),
            ("put a 1 --member /cart/milk0 --ttl 1000", 0, ""),
            ("put a 1 --member /visit/page --ttl 1000", 0, ""),
            ("get a --member /cart/milk --ttl", 0, "2\t\\N"),
        ],
    );

    let ttl = |arguments: &str| {
        let out = run(&node, &format!("get a {arguments} --format json")).1;
        let found: serde_json::Value = serde_json::from_str(&out).unwrap();
        found["ttls"][0].as_u64().map(|ttl| ttl.next_multiple_of(1000))
    };
    assert_eq!(
        [ttl("--table docs"), ttl("--member /cart"), ttl("--member /visit")],
        [None, None, Some(1000)]
    );
    transcript(&node, &[("renew a --ttl 5000 --table docs", 0, "")]);
    assert_eq!([ttl("--table docs"), ttl("--member /visit/page")], [Some(5000); 2]);

    let patch = format!(r#"patch a {{"b":1}} --if-context {}"#, context(&node, "a --table docs"));
    let deletion = [("delete a --table docs", 0, ""), ("get a --table docs", 1, "no such key")];
    transcript(&node, &[[(&*patch, 0, ""), (&patch, 3, "does not hold")], deletion].concat());
}

#[test]
fn conflict_shows_only_in_the_members_that_have_it() {
    let node = ServerProcess::plain();
    transcript(
        &node,
        &[
            (r#"patch a {"city":"Oslo","milk":1}"#, 0, ""),
            (r#"patch a {"milk":2} --context="#, 0, ""),
            ("get a --member /city", 0, r#""Oslo""#),
            ("get a --member /milk --raw", 2, "2 concurrent values"),
        ],
    );
    let (_, out, err) = run(&node, "get a --member /milk");
    assert!(["1\n2\n", "2\n1\n"].contains(&&*out), "{out}");

    let advice = err.lines().last().unwrap().trim_start().strip_prefix("dunlin ").expect(&err);
    let settle = advice.replace("KEY VALUE", "a 3").replace("POINTER", "/milk");
    transcript(&node, &[(&settle, 0, ""), ("get a --table docs", 0, r#"{"city":"Oslo","milk":3}"#)]);
}

#[test]
fn documents_come_back_from_an_export() {
    let node = ServerProcess::plain();
    transcript(
        &node,
        &[
            (r#"patch a {"a/b~":{"":"\"\n,"},"n":1.50,"l":[null],"o":{}}"#, 0, ""),
            ("put b {} --table docs --ttl 90000", 0, ""),
        ],
    );
    let contents = r#"SELECT key, document, TTL("$members"['/']) / 50000 FROM docs"#;
    let round_trip = |columns: &str, file: &str, contents: &str| {
        let (before, path) = (shell(&node, contents).0, node.dir.path().join(file));
        let copy = |direction| format!("COPY docs {columns} {direction} '{}'", path.display());
        let warnings = shell(&node, &format!("{}; TRUNCATE docs; {}", copy("TO"), copy("FROM"))).1;
        assert_eq!(shell(&node, contents).0, before, "{columns} in {file}");
        warnings
    };
    assert!(!round_trip("(key, document, TTL(document))", "ttls.csv", contents).contains("warning"));

    transcript(&node, &[("put a 1 --member /n --ttl 90000", 0, "")]);
    let members = r#"(key, "$members", TTL("$members"))"#;
    let of_member = r#"SELECT key, document, TTL("$members"['/n/']) / 50000 FROM docs"#;
    assert!(!round_trip(members, "members.csv", of_member).contains("warning"));
    assert!(round_trip("", "docs.csv", "SELECT * FROM docs").contains(members));
    round_trip("", "docs.jsonl", "SELECT * FROM docs");
    let file = node.dir.path().join("docs.csv");
    check(&["verify", file.to_str().unwrap(), "--table", "docs", "--host", &node.host], 0, "", "");

    // In a JSON file, a document may also be an object.
    let (listing, file) =
        (run(&node, "scan --table docs --format json").1, node.dir.path().join("scan.jsonl"));
    std::fs::write(&file, &listing).unwrap();
    shell(&node, &format!("TRUNCATE docs; COPY docs FROM '{}'", file.display()));
    transcript(&node, &[("scan --table docs --format json", 0, listing.trim_end())]);

    transcript(&node, &[(r#"patch a {"n":2} --context="#, 0, "")]);
    round_trip("(key, document, CONTEXT(document))", "siblings.csv", "SELECT * FROM docs");
    assert_eq!(shell(&node, "SELECT * FROM docs").0.len(), 3);
}

#[test]
fn increment_counts_once_for_each_request_id() {
    let node = ServerProcess::plain();
    shell(&node, "CREATE TABLE two (k int PRIMARY KEY, a counter, b counter)");
    let repeated = "increment n 10 --request 6f1c2a9e-3b7d-4c58-9a10-5e2f8d4b7c31";
    let changes = concat!(
        r#"{"change":"reset"}"#,
        "\n",
        r#"{"change":"row","key":{"key":"n"},"values":[{"value":8}],"ttls":[null]}"#
    );
    transcript(
        &node,
        &[
            ("increment n", 0, ""),
            ("increment n -3", 0, ""),
            (repeated, 0, ""),
            (repeated, 0, ""),
            ("get n --table counts", 0, "8"),
            ("watch counts --until-caught-up", 0, changes),
            ("put n 1 --table counts", 1, "dunlin increment"),
            ("renew n --ttl 5 --table counts", 1, "do not expire"),
            ("delete n --table counts", 0, ""),
            ("get n --table counts", 1, "no such key"),
            ("increment 1 --table two", 1, "--column"),
            ("increment 1 4 --table two --column b", 0, ""),
            ("get 1 --table two", 0, "\\N\t4"),
        ],
    );
}

#[test]
fn missing_default_tables_are_created_and_others_are_kept() {
    let node = ServerProcess::plain();
    shell(&node, "DROP TABLE counts; DROP TABLE docs");
    transcript(
        &node,
        &[
            ("put k v", 0, ""),
            ("increment n", 1, "dunlin create-tables"),
            ("create-tables", 0, "keyspace dunlin has the tables kv, blobs, docs and counts"),
            ("increment n", 0, ""),
            ("patch a {}", 0, ""),
            ("get k", 0, "v"),
        ],
    );
    shell(&node, "DROP TABLE docs; CREATE TABLE docs (id int PRIMARY KEY, title text)");
    transcript(&node, &[("create-tables", 1, "dunlin.docs already exists without documents")]);
}

#[test]
fn no_command_resends_an_increment_that_may_have_counted() {
    let received = ReceivedStatements::default();
    let recorder = received.clone();
    let host = node(move |statement| {
        match statement {
        _ if statement.contains("table_name = 'counts'") => {
            Some(table("dunlin\tcounts\tkey text partition_key, value counter regular\tsiblings"))
        }
        _ if statement.starts_with("DESCRIBE TABLE") => Some(
            "COLUMNS\tstatement\nROW\tCREATE TABLE dunlin.counts (key text PRIMARY KEY, value counter);\nEND\trows=1\n"
                .to_owned(),
        ),
        _ if statement.starts_with("UPDATE") => recorder.record(statement),
        _ => internal_query_response(statement).or(Some("OK\n".to_owned())),
    }
    });
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("counts.csv");
    std::fs::write(&file, "n,1\n").unwrap();

    for (arguments, advice) in [
        (["increment", "n", "--host", &host], "--request ID"),
        (["shell", &host, "-e", "UPDATE counts SET value += 1 WHERE key = 'n'"], "USING REQUEST 'ID'"),
        (["shell", &host, "-e", &format!("COPY counts FROM '{}'", file.display())], "would count twice"),
    ] {
        let ((status, _, err), sent) = (outcome(&dunlin(&arguments)), received.take());
        assert_eq!((status, sent.len()), (1, 1), "{arguments:?}: {err}");
        let id = sent[0].split('\'').nth(1).unwrap();
        assert!(err.contains(&advice.replace("ID", id)), "{err}");
    }
}
