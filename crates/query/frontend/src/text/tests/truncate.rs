//! Tests of statements that were planned before a `TRUNCATE`, and run after it.

use super::session::{TestShell, succeed};
use super::{TestNode, run};
use dunlin_query::{PlannedStatement, QueryError, QueryResult, execute};
use dunlin_types::ErrorCode;

const MODES: [&str; 2] = ["siblings", "last_write_wins"];

/// Starts a node with a table `t` that has the rows 1 and 2 in partition 1.
async fn filled(mode: &str) -> (TestNode, TestShell) {
    let node = TestNode::start().await;
    let mut shell = TestShell::new(&node);
    let columns = "(p int, c int, v int, l list<int>, PRIMARY KEY (p, c))";
    succeed(&mut shell, &format!("CREATE TABLE t {columns} WITH conflicts = '{mode}'")).await;
    succeed(&mut shell, "INSERT INTO t (p, c, v, l) VALUES (1, 1, 1, [1])").await;
    succeed(&mut shell, "INSERT INTO t (p, c, v) VALUES (1, 2, 2)").await;
    (node, shell)
}

/// Plans `statement`, executes the statements `between`, and then runs it.
async fn run_after(node: &TestNode, statement: &str, between: &[&str]) -> Result<QueryResult, QueryError> {
    let mut shell = TestShell::new(node);
    let mut planned = shell.session.prepare(statement).await.unwrap();
    for other in between {
        succeed(&mut shell, other).await;
    }
    execute::run(&node.services, &mut planned, false).await.outcome
}

#[test]
fn write_goes_to_the_emptied_table() {
    run(async {
        for mode in MODES {
            let (node, mut shell) = filled(mode).await;
            for write in [
                "INSERT INTO t (p, c, v) VALUES (1, 1, 7)",
                "INSERT INTO t (p, c, v) VALUES (1, 1, 7) IF NOT EXISTS",
                "UPDATE t SET v = 7, l = l - [1] WHERE p = 1 AND c = 1",
                "BEGIN UNLOGGED BATCH UPDATE t SET v = 7 WHERE p = 1 AND c = 1; DELETE FROM t WHERE p = 2; APPLY BATCH",
                "BEGIN BATCH UPDATE t SET v = 7 WHERE p = 1 AND c = 1; DELETE FROM t WHERE p = 2; APPLY BATCH",
            ] {
                run_after(&node, write, &["TRUNCATE t"]).await.expect(write);
                shell.check("SELECT v FROM t", "COLUMNS·v\nROW·7\nEND·rows=1\n").await;
            }
        }
    });
}

#[test]
fn increment_counts_once() {
    run(async {
        let node = TestNode::start().await;
        let mut shell = TestShell::new(&node);
        let add = "UPDATE n SET v = v + 2 WHERE k = 1";
        succeed(&mut shell, "CREATE TABLE n (k int PRIMARY KEY, v counter)").await;
        run_after(&node, add, &[add, "TRUNCATE n"]).await.unwrap();
        shell.check("SELECT v FROM n", "COLUMNS·v\nROW·2\nEND·rows=1\n").await;
    });
}

#[test]
fn context_from_before_supersedes_no_later_write() {
    run(async {
        let node = TestNode::start().await;
        let mut shell = TestShell::new(&node);
        let written = shell.reply("INSERT INTO kv (key, value) VALUES ('a', 'old')").await;
        let context = written.field("context").unwrap();
        let write = format!("INSERT INTO kv (key, value) VALUES ('a', 'mine') USING CONTEXT '{context}'");
        let between = ["TRUNCATE kv", "INSERT INTO kv (key, value) VALUES ('a', 'theirs')"];
        run_after(&node, &write, &between).await.unwrap();
        let rows = shell.text("SELECT value FROM kv WHERE key = 'a'").await;
        assert!(rows.contains("mine") && rows.contains("theirs") && !rows.contains("old"), "{rows}");
    });
}

#[test]
fn reads_and_pages_continue_in_the_emptied_table() {
    run(async {
        for mode in MODES {
            let (node, mut shell) = filled(mode).await;
            let mut first = shell.session.prepare("SELECT v FROM t WHERE p = 1").await.unwrap();
            let dunlin_planner::Operation::Select(select) = &mut *first.operation else {
                panic!("not a read")
            };
            select.page_rows = Some(1);
            let first = execute::run(&node.services, &mut first, false).await.outcome;
            let Ok(QueryResult::Rows(first)) = first else { panic!("{first:?}") };
            let next = format!("SELECT v FROM t WHERE p = 1 USING PAGE '{}'", first.page.unwrap());
            for read in ["SELECT v FROM t WHERE p = 1 AND c = 1", "SELECT v FROM t", &next] {
                for c in [1, 2] {
                    succeed(&mut shell, &format!("INSERT INTO t (p, c, v) VALUES (1, {c}, 0)")).await;
                }
                let result = run_after(&node, read, &["TRUNCATE t"]).await;
                assert!(
                    matches!(&result, Ok(QueryResult::Rows(found)) if found.cells.count() == 0),
                    "{result:?}"
                );
            }
        }
    });
}

#[test]
fn statements_on_one_row_keep_their_order() {
    run(async {
        let (_node, mut shell) = filled("siblings").await;
        let write = "UPDATE t SET v = 1 WHERE p = 1 AND c = 1";
        let touched =
            |planned: Result<Box<PlannedStatement>, QueryError>| planned.unwrap().touched().unwrap();
        let before = touched(shell.session.prepare(write).await);
        succeed(&mut shell, "TRUNCATE t").await;
        assert!(before.overlaps(touched(shell.session.prepare(write).await)));
    });
}

#[test]
fn schema_changes_and_first_polls_succeed() {
    run(async {
        let (node, _) = filled("siblings").await;
        for statement in [
            "WATCH * FROM t",
            "TRUNCATE t",
            "ALTER TABLE t ADD w int",
            "CREATE INDEX ON t (v)",
            "DROP TABLE t",
        ] {
            run_after(&node, statement, &["TRUNCATE t"]).await.expect(statement);
        }
    });
}

#[test]
fn recreated_table_is_another_table() {
    run(async {
        let node = TestNode::start().await;
        let between = ["DROP TABLE kv", "CREATE TABLE kv (key text PRIMARY KEY, value text)"];
        for statement in ["INSERT INTO kv (key, value) VALUES ('a', 'b')", "SELECT * FROM kv", "TRUNCATE kv"]
        {
            assert_eq!(run_after(&node, statement, &between).await.unwrap_err().code, ErrorCode::Invalid);
        }
    });
}
