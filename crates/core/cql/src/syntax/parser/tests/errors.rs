//! Tests of the messages and positions of syntax errors.

use crate::syntax::error::SyntaxError;
use crate::syntax::parser::parse;
use dunlin_types::ErrorCode;

fn check_error(text: &str, line: u32, column: u32, message: &str) {
    assert_eq!(
        parse(text),
        Err(SyntaxError { code: ErrorCode::Syntax, message: message.into(), line, column }),
        "{text}"
    );
}

#[test]
#[allow(clippy::too_many_lines, reason = "a list of cases")]
fn errors_report_expected_syntax_and_position() {
    check_error("SELEC 1;", 1, 1, "expected a statement, found SELEC");
    check_error("", 1, 1, "expected a statement, found the end");
    check_error(" ;", 1, 2, "expected a statement, found ;");
    check_error("select * kv", 1, 10, "expected FROM, found kv");
    check_error(
        "SELECT *\n  FROM kv\n  WERE key = 'a'",
        3,
        3,
        "expected WHERE, GROUP, ORDER, PER, LIMIT, ALLOW, USING or the end of the statement, found WERE",
    );
    check_error(
        "SELECT * FROM kv WHERE key 5",
        1,
        28,
        "expected CONTAINS, =, <, <=, >, >=, BETWEEN, NOT or IN, found 5",
    );
    check_error(
        "SELECT * FROM kv WHERE TOKEN(key) IN (5)",
        1,
        35,
        "expected =, <, <=, >, >= or BETWEEN, found IN",
    );
    check_error("SELECT * FROM kv WHERE (a) = 5", 1, 30, "expected (, found 5");
    check_error("UPDATE t SET v = 1, v = 2 WHERE k = 1", 1, 14, "column v is specified more than once");
    check_error("DELETE FROM t USING TTL 5", 1, 15, "TTL applies only to INSERT and UPDATE, not to DELETE");
    check_error("SELECT * FROM kv; SELECT", 1, 19, "expected the end of the statement, found SELECT");
    check_error("INSERT INTO kv (key value) VALUES ('a')", 1, 21, "expected , or ), found value");
    check_error("CREATE TABEL", 1, 8, "expected INDEX, KEYSPACE, ROLE, TABLE or TYPE, found TABEL");
    check_error("GRANT ALL ON ALL USERS TO bob", 1, 18, "expected KEYSPACES, TABLES or ROLES, found USERS");
    check_error(
        "CREATE TABLE table (k text)",
        1,
        14,
        "expected IF or the name of a table, found reserved keyword table: double-quote it to use it as a name",
    );
    check_error(
        "CONSISTENCY MANY",
        1,
        13,
        "expected a consistency level (ANY, ONE, TWO, THREE, QUORUM, ALL, LOCAL_ONE, LOCAL_QUORUM, EACH_QUORUM, \
         SERIAL or LOCAL_SERIAL), found MANY",
    );
    check_error(
        "DELETE FROM kv USING TIMEOUT 1s AND TIMEOUT 2s WHERE key = 'a'",
        1,
        37,
        "TIMEOUT is specified more than once",
    );
    check_error(
        "DELETE FROM kv USING COLOR 1 WHERE key = 'a'",
        1,
        22,
        "expected [SERIAL] CONSISTENCY, TTL, CONTEXT, AFTER, TIMESTAMP, TIMEOUT, DURABILITY, REQUEST, PAGE, \
         STRICT, SINCE or WAIT, found COLOR",
    );
    check_error("SELECT * FROM kv USING TIMEOUT 500", 1, 32, "expected a duration such as 500ms, found 500");
    check_error("SELECT * FROM kv USING REQUEST 'x'", 1, 32, "expected a uuid, found 'x'");
    check_error(
        "BEGIN BATCH SELECT * FROM kv; APPLY BATCH",
        1,
        13,
        "expected INSERT, UPDATE, DELETE or APPLY BATCH, found SELECT",
    );
    check_error("PAGING 0", 1, 8, "the page size must be between 1 and 100000 rows");
    check_error("USE \"\"", 1, 5, "a name must not be empty");
    check_error(
        &format!("USE '{}'", "x".repeat(99)),
        1,
        5,
        &format!(
            "expected the name of a keyspace, found '{}...; names are unquoted or use double quotes",
            "x".repeat(31)
        ),
    );
    let deep = format!("CREATE TABLE t (k {}text PRIMARY KEY, v text)", "list<".repeat(5000));
    assert_eq!(parse(&deep).unwrap_err().message, "the column type is nested too deeply");
}

#[test]
fn errors_suggest_likely_fixes() {
    let check = |text: &str, column: u32, hint: &str| {
        let error = parse(text).unwrap_err();
        assert!(error.message.ends_with(hint), "{text}: {} does not end with {hint}", error.message);
        assert_eq!((error.line, error.column), (1, column), "{text}: {}", error.message);
    };
    let quotes = "strings use single quotes";
    check("SELECT * FROM kv WHERE key = \"a\"", 30, "found \"a\"; strings use single quotes: 'a'");
    check("INSERT INTO kv (key, value) VALUES (\"it's\", 'b')", 37, "single quotes: 'it''s'");
    check("UPDATE kv SET value = \"x\" WHERE key = 'a'", 23, "single quotes: 'x'");
    check("DELETE FROM kv USING CONTEXT \"AQ\" WHERE key = 'a'", 30, "single quotes: 'AQ'");
    check("SELECT * FROM kv WHERE key IN ('a', \"b\")", 37, "single quotes: 'b'");
    check("ALTER TABLE kv WITH comment = \"x\"", 31, "single quotes: 'x'");
    check("LOGIN ann 'x'", 7, quotes);
    check("INSERT INTO kv (key, value) VALUES (alice, 3 apples)", 37, quotes);
    check("SELECT * FROM kv WHERE key == 'a'", 29, "; use = instead of ==");
    let times = "; dates, times and IP addresses need single quotes: '2026-12-24'";
    check("INSERT INTO kv (key, value) VALUES ('a', 2026-12-24)", 46, times);
    check("SELECT * FROM kv WHERE key = 10:30", 32, times);
    check("SELECT * FROM kv WHERE key = 127.0.0.1", 35, times);
    check(
        "SELECT * FROM kv WHERE key = ?",
        30,
        "; bind markers are not supported in the text protocol: write the value inline",
    );
    check(
        "INSERT INTO kv ('key', 'value') VALUES ('a', 'b')",
        17,
        "; names are unquoted or use double quotes",
    );
    let backslash = "; backslash is not an escape character: double a quote inside a string, as in 'it''s'";
    check("INSERT INTO kv (key, value) VALUES ('it\\'s', 'b')", 42, backslash);
    check("SELECT * FROM kv WHERE key = \\'a\\'", 30, backslash);
    let straight = "; strings use straight single quotes: 'abc'";
    check("SELECT * FROM kv WHERE key = ‘a’", 30, straight);
    check("SELECT * FROM kv WHERE key = “a”", 30, straight);
    check("SELECT * FROM `kv`", 15, straight);
    check("SELECT\u{a0}* FROM kv", 7, "replace this non-ASCII whitespace with a normal space");
    check("SELECT \u{200b}* FROM kv", 8, "remove this invisible character");
    check("SELECT\0*", 7, "the input may be UTF-16, but must be UTF-8");
    check("# all\nSELECT 1", 1, "; comments start with -- or //");
    for kind in ["logged", "LOGGED"] {
        let text = format!("BEGIN {kind} BATCH APPLY BATCH");
        check(&text, 7, "; use BEGIN BATCH: batches are logged by default");
    }
    for command in ["COPY kv FROM 'x'", "SOURCE 'x'", "expand on", "MORE"] {
        check(command, 1, "is a shell command (dunlin shell) and cannot be sent to the server");
    }
    // Unusual but valid statements must parse.
    parse("select count(*) from KV").unwrap();
    parse("SELECT * FROM kv WHERE key = '“”`\\ #'").unwrap();
    parse("DESC TABLE kv").unwrap();
    let open =
        SyntaxError::unfinished("INSERT 'it\\'s'); ", 14, crate::syntax::splitter::ConstructKind::Text);
    assert!(open.message.ends_with(backslash), "{}", open.message);
}

#[test]
fn unsupported_features_are_rejected_by_name() {
    for (text, feature) in [
        ("SELECT * FROM t WHERE v != 1", "conditions with !="),
        ("SELECT * FROM t WHERE m[1] > 1", "comparisons of a map entry"),
    ] {
        let error = parse(text).unwrap_err();
        assert!(error.code == ErrorCode::Invalid && error.message.contains(feature), "{text}: {error}");
    }
}
