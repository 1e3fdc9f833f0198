//! Tests of the statements on documents.

use super::{TestNode, run};
use crate::text::TextSession;
use dunlin_cql::system::CREATE_DEFAULT_TABLES;
use std::sync::Arc;
use std::time::Duration;

struct Shell(TextSession);

impl Shell {
    async fn open(node: &TestNode) -> Shell {
        let mut shell = Shell(TextSession::new(Arc::clone(&node.services)));
        assert_eq!(shell.execute(CREATE_DEFAULT_TABLES[2]).await, "");
        shell
    }

    /// Returns the sorted rows of the reply, or its error. `@` in the statement restricts it to one key.
    async fn execute(&mut self, statement: &str) -> String {
        let reply = self.0.execute(&statement.replace('@', "WHERE key = 'k'")).await;
        let text = String::from_utf8(reply.to_bytes()).unwrap();
        let mut rows: Vec<_> = text.lines().filter_map(|line| line.strip_prefix("ROW\t")).collect();
        rows.sort_unstable();
        if text.starts_with("ERR") { text.clone() } else { rows.join(" or ") }
    }

    /// Runs a write, and returns the documents afterwards.
    async fn write(&mut self, statement: &str) -> String {
        assert_eq!(self.execute(statement).await, "", "{statement}");
        self.execute("SELECT document FROM docs @").await
    }
}

#[test]
fn members_are_patched_replaced_and_removed() {
    run(async {
        let mut shell = Shell::open(&TestNode::start().await).await;
        for (statement, expected) in [
            ("DELETE document['/a'] FROM docs @", ""),
            (
                r#"UPDATE docs SET document += '{"a": {"x": 1.50, "y": [1, null]}}' @"#,
                r#"{"a":{"x":1.50,"y":[1,null]}}"#,
            ),
            (r#"UPDATE docs SET document['/a'] = document['/a'] + '{"y": null}' @"#, r#"{"a":{"x":1.50}}"#),
            (r#"UPDATE docs SET document['/a'] = '{"z": true}' @"#, r#"{"a":{"z":true}}"#),
            ("UPDATE docs SET document['/a/z/b~1c'] = '2' @", r#"{"a":{"z":{"b/c":2}}}"#),
            ("DELETE document['/a/z'], document['/none'] FROM docs @", r#"{"a":{}}"#),
            (r#"INSERT INTO docs (key, document) VALUES ('k', '{"b": 1, "c": null}')"#, r#"{"b":1}"#),
            ("UPDATE docs SET document = '\u{feff}{}' @", "{}"),
            (
                "BEGIN BATCH UPDATE docs SET document['/a/x'] = '1' @; UPDATE docs SET document['/a'] = '2' @; APPLY BATCH",
                r#"{"a":2}"#,
            ),
            (r#"UPDATE docs SET "$members" += {'/b/': 'not json', 'c': '1'} @"#, r#"{"a":2,"b":"not json"}"#),
            ("DELETE FROM docs @", ""),
        ] {
            assert_eq!(shell.write(statement).await, expected, "{statement}");
        }
    });
}

#[test]
fn only_different_values_of_one_member_are_a_conflict() {
    let patch = |json: &str| format!("UPDATE docs USING SEEN SET document += '{json}' @");
    let put = |json: &str| format!("UPDATE docs USING SEEN SET document = '{json}' @");
    let cases = [
        (patch(r#"{"a": {"x": null}}"#), patch(r#"{"a": {"z": 3}}"#), r#"{"a":{"y":2,"z":3}}"#),
        (patch(r#"{"a": null}"#), patch(r#"{"a": {"y": 3}}"#), r#"{"a":{"y":3}}"#),
        ("DELETE FROM docs USING SEEN @".to_owned(), patch(r#"{"b": 1}"#), r#"{"b":1}"#),
        (patch(r#"{"a": [1]}"#), patch(r#"{"a": [ 1 ]}"#), r#"{"a":[1]}"#),
        (patch(r#"{"a": ["\u00f8 \/"]}"#), patch(r#"{"a": ["ø /"]}"#), r#"{"a":["ø /"]}"#),
        (
            patch(r#"{"a": {"x": 5}}"#),
            patch(r#"{"a": {"x": 6}}"#),
            r#"{"a":{"x":5,"y":2}} or {"a":{"x":6,"y":2}}"#,
        ),
        (patch(r#"{"a": 5}"#), patch(r#"{"a": {"z": 6}}"#), r#"{"a":5} or {"a":{"z":6}}"#),
        (put(r#"{"b": 1}"#), put(r#"{"c": 1}"#), r#"{"b":1} or {"c":1}"#),
    ];
    run(async {
        let mut shell = Shell::open(&TestNode::start().await).await;
        for (one, other, expected) in &cases {
            for order in [[one, other], [other, one]] {
                shell.write(r#"UPDATE docs SET document = '{"a": {"x": 1, "y": 2}}' @"#).await;
                let seen =
                    format!("CONTEXT '{}'", shell.execute("SELECT CONTEXT(document) FROM docs @").await);
                shell.write(&order[0].replace("SEEN", &seen)).await;
                assert_eq!(shell.write(&order[1].replace("SEEN", &seen)).await, *expected, "{order:?}");
                assert!(!shell.execute("SELECT DELETED(document) FROM docs @").await.contains("true"));
            }
        }
    });
}

#[test]
fn an_insert_whose_members_were_all_replaced_is_no_document() {
    run(async {
        let mut shell = Shell::open(&TestNode::start().await).await;
        for (last, expected) in [
            (
                r#"INSERT INTO docs (key, document) VALUES ('k', '{"b": 1}') USING SEEN"#,
                r#"{"b":1} or {"c":1}"#,
            ),
            ("DELETE FROM docs USING SEEN @", r#"{"c":1}"#),
        ] {
            shell.write("INSERT INTO docs (key, document) VALUES ('k', '{}')").await;
            shell.write(r#"UPDATE docs USING CONTEXT '' SET document = '{"c": 1}' @"#).await;
            // The patch replaces both roots. Beside siblings, its context covers only itself.
            let reply = shell.0.execute(r#"UPDATE docs SET document += '{"a": 1}' WHERE key = 'k'"#).await;
            let text = String::from_utf8(reply.to_bytes()).unwrap();
            let seen = format!("CONTEXT '{}'", text.split_once("context=").unwrap().1.trim_end());
            assert_eq!(shell.write(&last.replace("SEEN", &seen)).await, expected, "{last}");
        }
    });
}

#[test]
fn a_member_outlives_the_object_around_it() {
    run(async {
        let node = TestNode::start().await;
        let mut shell = Shell::open(&node).await;
        shell.write(r#"UPDATE docs USING TTL 10 SET document += '{"a": {"y": 2}}' @"#).await;
        shell.write(r#"UPDATE docs USING TTL 100 SET document += '{"a": {"x": 1}}' @"#).await;
        assert_eq!(shell.execute("SELECT TTL(document) FROM docs @").await, "100");
        node.advance_wall_clock(Duration::from_secs(11));
        assert_eq!(
            shell.execute("SELECT document, document['/a/y'] FROM docs @").await,
            "{\"a\":{\"x\":1}}\t\\N"
        );
    });
}

#[test]
fn equal_siblings_show_the_longest_ttl() {
    run(async {
        let mut shell = Shell::open(&TestNode::start().await).await;
        for (table, column) in [("docs", "document"), ("kv", "value")] {
            for ttl in [10, 500, 20] {
                shell
                    .write(&format!("UPDATE {table} USING CONTEXT '' AND TTL {ttl} SET {column} = '{{}}' @"))
                    .await;
            }
            assert_eq!(shell.execute(&format!("SELECT TTL({column}) FROM {table} @")).await, "500");
        }
    });
}

#[test]
fn invalid_changes_say_what_to_do() {
    let deep = format!("UPDATE docs SET document['/a'] = '{}1{}' @", r#"{"a":"#.repeat(16), "}".repeat(16));
    run(async {
        let mut shell = Shell::open(&TestNode::start().await).await;
        for (statement, expected) in [
            ("UPDATE docs SET document += '[1]' @", "must be a JSON object"),
            ("DELETE document FROM docs @", "delete its key"),
            ("INSERT INTO docs (key) VALUES ('k')", "must include a value column"),
            ("UPDATE docs SET document += '{\"a\": 1} x' @", "trailing characters at line 1 column 10"),
            (r#"UPDATE docs SET document += '{"a": 1, "\u0061": 2}' @"#, "twice"),
            ("UPDATE docs SET document['a'] = '1' @", "not a JSON pointer"),
            ("UPDATE docs SET document['/a'] = '1', document['/b'] = '1' @", "only once"),
            ("UPDATE docs SET document['/a'] = document['/b'] + '{}' @", "the same constant"),
            ("UPDATE docs SET document = '{}' @ IF document = '{}'", "IF EXISTS or IF CONTEXT"),
            (&deep, "more than 16 objects"),
        ] {
            let error = shell.execute(statement).await;
            assert!(error.contains(expected), "{statement}: {error}");
        }
        assert_eq!(shell.execute("SELECT document FROM docs @").await, "");
        shell.execute("DROP TABLE docs").await;
        assert!(shell.execute("SELECT * FROM docs").await.contains("dunlin create-tables"));
    });
}
