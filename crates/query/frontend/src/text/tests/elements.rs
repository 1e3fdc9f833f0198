//! Tests of writes to collections and user-defined types that are not frozen.

use super::conditions::{expect, start};
use super::{TestNode, run};
use crate::text::TextSession;
use std::sync::Arc;

const BOTH: &[&str] = &["last_write_wins", "siblings"];

struct ElementsShell(TextSession);

impl ElementsShell {
    async fn start(conflicts: &str) -> ElementsShell {
        let mut shell = ElementsShell(TextSession::new(Arc::clone(&TestNode::start().await.services)));
        let columns =
            "l list<int>, s set<decimal>, m map<text, int>, u pair, f frozen<set<int>>, z list<int> STATIC";
        assert_eq!(shell.execute("CREATE TYPE pair (a int, b int)").await, "");
        let create = format!(
            "CREATE TABLE t (k int, c int, {columns}, PRIMARY KEY (k, c)) WITH conflicts = '{conflicts}'"
        );
        assert_eq!(shell.execute(&create).await, "");
        shell
    }

    /// Returns the rows of the reply, or its error code. `$` in the statement restricts it to one row.
    async fn execute(&mut self, statement: &str) -> String {
        let reply = self.0.execute(&statement.replace('$', "WHERE k = 1 AND c = 1")).await;
        let text = String::from_utf8(reply.to_bytes()).unwrap();
        if text.starts_with("ERR") {
            return text.split('\t').nth(1).unwrap().to_owned();
        }
        text.lines()
            .filter_map(|line| line.strip_prefix("ROW\t"))
            .collect::<Vec<_>>()
            .join("; ")
            .replace('\t', " ")
    }
}

/// Runs each statement, and compares its error, or else the selected items afterwards.
fn check(modes: &[&str], items: &str, steps: &[(&str, &str)]) {
    run(async {
        for mode in modes {
            let mut shell = ElementsShell::start(mode).await;
            for (statement, expected) in steps {
                let mut found = shell.execute(statement).await;
                if found.is_empty() {
                    found = shell.execute(&format!("SELECT {items} FROM t WHERE k = 1")).await;
                }
                assert_eq!(found, *expected, "{mode}: {statement}");
            }
        }
    });
}

#[test]
fn sets_maps_and_fields_change_element_by_element() {
    check(
        BOTH,
        "s, m, u",
        &[
            ("UPDATE t SET s = {2.50, 1}, m['b'] = 2, u.b = 7 $", "{1, 2.50} {'b': 2} {a: null, b: 7}"),
            (
                "UPDATE t SET s += {3, 4}, s -= {2.5, 4}, m = m + {'': 1}, u = {a: 1} $",
                "{1, 3} {'': 1, 'b': 2} {a: 1, b: null}",
            ),
            ("DELETE s[1], m[''], u.a FROM t $", r"{3} {'b': 2} \N"),
            ("UPDATE t SET s = {}, m = m - {'b'} $", ""),
            (r#"INSERT INTO t JSON '{"k": 1, "c": 1, "s": [5]}'"#, r"{5} \N \N"),
            ("DELETE s FROM t $", r"\N \N \N"),
            ("UPDATE t SET s = {1}, s += {2} $", "SYNTAX"),
            ("UPDATE t SET u.a = 1, u.a = 2 $", "SYNTAX"),
            ("UPDATE t SET f += {1} $", "INVALID"),
            ("UPDATE t SET s = {1} + s $", "INVALID"),
            ("UPDATE t SET m[null] = 1 $", "INVALID"),
        ],
    );
}

#[test]
fn list_operations_see_the_earlier_ones_of_their_statement() {
    check(
        BOTH,
        "l",
        &[
            ("UPDATE t SET l = [3, 1, 3] $", "[3, 1, 3]"),
            ("UPDATE t SET l = [6, 5] + l, l = [7] + l, l += [2], l[1] = 8 $", "[7, 8, 5, 3, 1, 3, 2]"),
            ("DELETE l[0], l[0] FROM t $", "[5, 3, 1, 3, 2]"),
            ("UPDATE t SET l = l - [3], l[1] = 0 $", "[5, 0, 2]"),
            ("DELETE l, l[0] FROM t $", "INVALID"),
            (
                "BEGIN UNLOGGED BATCH DELETE l FROM t $; DELETE l[0] FROM t WHERE k = 2 AND c = 1; APPLY BATCH",
                "INVALID",
            ),
            ("UPDATE t SET l = l - [9] $", "[5, 0, 2]"),
            (
                "BEGIN BATCH UPDATE t SET l += [4] $; UPDATE t SET l[0] = 1, l += [4] $; DELETE FROM t WHERE k = 2; APPLY BATCH",
                "[1, 0, 2, 4, 4]",
            ),
        ],
    );
    check(
        BOTH,
        "z",
        &[("UPDATE t SET z = [1, 2] WHERE k = 1", "[1, 2]"), ("DELETE z[0] FROM t WHERE k = 1", "[2]")],
    );
}

#[test]
fn retried_append_is_applied_once() {
    let append = "UPDATE t USING REQUEST '6f1c1e0a-3b1d-4c58-9a43-0d5c2f7e8b11' SET l += [1, 1] $";
    check(
        BOTH,
        "l",
        &[
            (append, "[1, 1]"),
            ("UPDATE t SET l += [2] $", "[1, 1, 2]"),
            (append, "[1, 1, 2]"),
            ("UPDATE t SET l += [2] $", "[1, 1, 2, 2]"),
            (&append.replace("l += [1, 1]", "l[0] = null"), "INVALID"),
        ],
    );
    check(
        &BOTH[..1],
        "l, WRITETIME(l)",
        &[
            ("UPDATE t USING TIMESTAMP 20 SET l += [1] $", "[1] [20]"),
            ("UPDATE t USING TIMESTAMP 20 SET l += [1] $", "[1] [20]"),
            ("UPDATE t USING TIMESTAMP 10 SET l += [2] $", "[2, 1] [10, 20]"),
            ("UPDATE t USING TIMESTAMP 30 SET l[0] = 3 $", "[3, 1] [30, 20]"),
        ],
    );
}

#[test]
fn batch_has_one_timestamp_or_with_siblings_statement_order() {
    let batch = "BEGIN BATCH UPDATE t SET s = {1} $; DELETE l FROM t $; UPDATE t SET s = {2}, l += [3] $; APPLY BATCH";
    check(&BOTH[..1], "s, l", &[(batch, r"{1, 2} \N")]);
    check(&BOTH[1..], "s, l", &[(batch, "{2} [3]")]);
}

#[test]
fn concurrent_element_changes_are_read_as_one_row() {
    run(async {
        let mut shell = ElementsShell::start("siblings").await;
        shell.execute("UPDATE t SET s = {1, 2} $").await;
        let context = shell.execute("SELECT CONTEXT(s) FROM t $").await;
        for change in ["s += {3}", "s -= {1}", "s += {4}"] {
            shell.execute(&format!("UPDATE t USING CONTEXT '{context}' SET {change} $")).await;
        }
        assert_eq!(shell.execute("SELECT s FROM t $").await, "{2, 3, 4}");
    });
}

#[test]
fn concurrent_assignments_of_a_list_all_lose_a_value_and_have_no_index() {
    run(async {
        let (_node, session) = &mut start("siblings").await;
        let steps = [
            ("UPDATE u USING CONTEXT '' SET l = [1, 2, 4] $", ""),
            ("UPDATE u USING CONTEXT '' SET l = [1, 3, 5] $", ""),
            ("UPDATE u SET l = l - [1, 2] $", ""),
            ("UPDATE u SET l = l + [6] $", ""),
            ("UPDATE u SET l = l - [4, 6] $ IF EXISTS", "true"),
            ("UPDATE u SET l[0] = 7 $", "INVALID"),
            ("DELETE l[0] FROM u $ IF EXISTS", "INVALID"),
            ("SELECT l FROM u $", "[3, 5]"),
            ("UPDATE u SET l = [3, 5] $", ""),
            ("UPDATE u SET l[0] = 7 $", ""),
            ("SELECT l FROM u $", "[7, 5]"),
        ];
        expect(session, &steps).await;
    });
}
