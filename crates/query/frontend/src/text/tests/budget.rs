//! Tests of the limits on the work and the memory of one statement.

use super::session::{TestShell, succeed};
use super::{TestNode, run};
use dunlin_cql::{Body, CqlReply};
use dunlin_query::ClientSettings;
use dunlin_types::ErrorCode;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::Ordering;

const ROWS: usize = 30;
const VALUE_BYTES: usize = 20_000;

async fn count_polls(shell: &mut TestShell, statement: &str) -> (CqlReply, usize) {
    let (mut reply, mut polls) = (pin!(succeed(shell, statement)), 0);
    let reply = poll_fn(|context| {
        polls += 1;
        reply.as_mut().poll(context)
    })
    .await;
    (reply, polls)
}

fn repeated(item: &str, count: usize) -> String {
    vec![item; count].join(", ")
}

fn row_count(reply: &CqlReply) -> usize {
    if let Body::Rows { rows, .. } = &reply.body { rows.len() } else { 0 }
}

/// Creates the table `t`, whose partition 0 has [`ROWS`] rows.
async fn shell_with_rows(node: &TestNode) -> TestShell {
    let mut shell = TestShell::new(node);
    let columns = "k int, c int, s int STATIC, v text, l list<text>, m map<int, text>";
    let create = format!("CREATE TABLE t ({columns}, PRIMARY KEY (k, c)) WITH conflicts = 'last_write_wins'");
    succeed(&mut shell, &create).await;
    for c in 0..ROWS {
        let insert = format!("INSERT INTO t (k, c, v) VALUES (0, {c}, '{}')", "x".repeat(VALUE_BYTES));
        succeed(&mut shell, &insert).await;
    }
    shell
}

#[test]
fn row_that_needs_too_much_work_fails_and_is_not_omitted() {
    run(async {
        let node = TestNode::start().await;
        let shell = &mut shell_with_rows(&node).await;
        let elements = repeated(&format!("'{}'", "x".repeat(1000)), 50);
        succeed(shell, &format!("UPDATE t SET l = ['a', {elements}] WHERE k = 0 AND c = 0")).await;
        let conditions = " AND l CONTAINS 'a'".repeat(4000);
        for statement in [
            format!("SELECT {} FROM t WHERE k = 0 AND v > '' ALLOW FILTERING", repeated("v", 4096)),
            format!("SELECT {} FROM t WHERE k = 0 AND c = 0", repeated("text_as_blob(v)", 2000)),
            format!("SELECT c FROM t WHERE k = 0{conditions} ALLOW FILTERING"),
        ] {
            let text = shell.text(&statement).await;
            assert!(text.starts_with("ERROR\tTOO_LARGE") && text.contains("computation"), "{text:.200}");
        }
    });
}

#[test]
fn large_values_can_be_selected_in_the_usual_ways() {
    run(async {
        let node = TestNode::start().await;
        let shell = &mut shell_with_rows(&node).await;
        let entries: Vec<_> = (0..200).map(|key| format!("{key}: '{}'", "x".repeat(1000))).collect();
        succeed(shell, &format!("UPDATE t SET m = {{{}}} WHERE k = 0 AND c = 0", entries.join(", "))).await;
        let each: Vec<_> = (0..200).map(|key| format!("m[{key}]")).collect();
        for items in ["*", "JSON *", "m, to_json(m), writetime(m), ttl(m)", &each.join(", ")] {
            succeed(shell, &format!("SELECT {items} FROM t WHERE k = 0 AND c = 0")).await;
        }
    });
}

#[test]
fn long_decimal_is_found_by_its_value_among_many() {
    run(async {
        let node = TestNode::start().await;
        let shell = &mut TestShell::new(&node);
        succeed(shell, "CREATE TABLE n (k int PRIMARY KEY, l frozen<list<decimal>>)").await;
        succeed(shell, &format!("INSERT INTO n (k, l) VALUES (0, [{}, 2.50])", repeated("1", 5000))).await;
        for (last, rows) in [(0, 1), (1, 0)] {
            let conditions = format!(" AND l CONTAINS 2.5{}{last}", "0".repeat(1200)).repeat(16);
            let select = format!("SELECT k FROM n WHERE k = 0{conditions} ALLOW FILTERING");
            assert_eq!(row_count(&succeed(shell, &select).await), rows);
        }
    });
}

#[test]
fn every_kind_of_read_yields_between_costly_rows() {
    run(async {
        let node = TestNode::start().await;
        let shell = &mut shell_with_rows(&node).await;
        let items = repeated("mask_null(text_as_blob(v))", 6);
        for statement in [
            "SELECT $ FROM t WHERE k = 0",
            "SELECT $ FROM t WHERE k = 0 ORDER BY c DESC",
            "SELECT $ FROM t WHERE k IN (0, 1)",
            "SELECT $ FROM t",
            "SELECT count(*), $ FROM t WHERE k = 0 GROUP BY c",
            "SELECT $ FROM t WHERE k = 0 USING CONSISTENCY SERIAL",
        ] {
            let (reply, polls) = count_polls(shell, &statement.replace('$', &items)).await;
            assert_eq!(row_count(&reply), ROWS, "{statement}");
            assert!(polls >= ROWS - 1, "{statement}: {polls} polls");
        }
    });
}

#[test]
fn large_static_value_does_not_make_a_read_yield_after_every_row() {
    run(async {
        let node = TestNode::start().await;
        let shell = &mut TestShell::new(&node);
        succeed(shell, "CREATE TABLE s (k int, c int, s text STATIC, PRIMARY KEY (k, c))").await;
        succeed(shell, &format!("UPDATE s SET s = '{}' WHERE k = 0", "x".repeat(600_000))).await;
        for c in 0..ROWS {
            succeed(shell, &format!("INSERT INTO s (k, c) VALUES (0, {c})")).await;
        }
        let (reply, polls) =
            count_polls(shell, "SELECT c FROM s WHERE k = 0 AND s > '' ALLOW FILTERING").await;
        assert!(row_count(&reply) == ROWS && polls < ROWS / 2, "{polls} polls");
    });
}

#[test]
fn results_do_not_depend_on_yields() {
    run(async {
        let node = TestNode::start().await;
        let shell = &mut shell_with_rows(&node).await;
        for k in 0..3 {
            succeed(shell, &format!("UPDATE t SET s = {k} WHERE k = {k}")).await;
        }
        for (k, c) in [(0, 0), (0, 7), (0, ROWS - 1), (1, 0), (1, 1)] {
            succeed(shell, &format!("DELETE FROM t WHERE k = {k} AND c = {c}")).await;
        }
        for statement in [
            "SELECT k, c, s FROM t",
            "SELECT DISTINCT k, s FROM t",
            "SELECT c, s FROM t WHERE k = 0 ORDER BY c DESC LIMIT 25",
            "SELECT k, c, s FROM t WHERE k IN (0, 1, 2) PER PARTITION LIMIT 9",
            "SELECT k, count(*), max(c) FROM t GROUP BY k",
            "SELECT sum(c) FROM t WHERE c > 3 AND s = 0 ALLOW FILTERING",
        ] {
            node.runtime.always_yields.store(false, Ordering::Relaxed);
            let expected = succeed(shell, statement).await;
            node.runtime.always_yields.store(true, Ordering::Relaxed);
            assert_eq!(shell.reply(statement).await.body, expected.body, "{statement}");
        }
    });
}

#[test]
fn system_tables_and_descriptions_are_not_read_on_the_worker() {
    run(async {
        let node = TestNode::start().await;
        node.runtime.ending.store(true, Ordering::Relaxed);
        for statement in ["SELECT * FROM system.local", "DESCRIBE SCHEMA"] {
            assert_eq!(TestShell::new(&node).reply(statement).await.code(), Some(ErrorCode::NotReady));
        }
    });
}

#[test]
fn literals_results_and_their_text_share_the_memory_budget() {
    const BUDGET: usize = 1 << 20;
    run(async {
        let node = TestNode::with(ClientSettings { work_bytes: BUDGET, ..ClientSettings::default() }).await;
        let shell = &mut shell_with_rows(&node).await;
        succeed(shell, &format!("CREATE TYPE wide ({} int)", "f".repeat(255))).await;
        succeed(shell, "CREATE TABLE u (k int PRIMARY KEY, v frozen<list<wide>>)").await;
        let objects = repeated("{}", 5000);
        succeed(shell, &format!("INSERT INTO u (k, v) VALUES (0, from_json('[{objects}]'))")).await;
        let literal = format!("INSERT INTO nowhere.t (k, l) VALUES (0, [{}])", repeated("0", 20_000));
        for statement in [literal.as_str(), "SELECT v FROM u"] {
            let reply = shell.reply(statement).await;
            assert_eq!((reply.code(), reply.field("applied")), (Some(ErrorCode::TooLarge), Some("no")));
        }

        // The rows would fit, but leave no room for large writes.
        let others = node.services.reserve_work(250 << 10).unwrap();
        let select = "SELECT v FROM t WHERE k = 0";
        let mut reply = succeed(shell, select).await;
        let mut pages = vec![row_count(&reply)];
        while let Some(next) = reply.field("page").map(|page| format!("{select} USING PAGE '{page}'")) {
            reply = succeed(shell, &next).await;
            pages.push(row_count(&reply));
        }
        assert!(pages.len() > 1 && pages.iter().sum::<usize>() == ROWS, "{pages:?}");
        let others = (others, node.services.reserve_work(550 << 10).unwrap());
        succeed(shell, "PAGING OFF").await;
        assert_eq!(shell.reply(select).await.code(), Some(ErrorCode::Overloaded));
        succeed(shell, "SELECT v FROM t WHERE k = 0 AND c = 0").await;
        drop(others);
        assert_eq!(node.services.work_budget.available(), BUDGET);
    });
}

#[test]
fn keys_beyond_the_limit_on_reading_ahead_are_read_in_their_turn() {
    run(async {
        let node =
            TestNode::with(ClientSettings { unpaged_bytes: 40_000, ..ClientSettings::default() }).await;
        let shell = &mut TestShell::new(&node);
        let keys: Vec<_> = (0..20).map(|k| k.to_string()).collect();
        succeed(shell, "CREATE TABLE t (k int PRIMARY KEY, v text)").await;
        for k in &keys {
            succeed(shell, &format!("INSERT INTO t (k, v) VALUES ({k}, '{}')", "x".repeat(5000))).await;
        }
        node.runtime.always_yields.store(true, Ordering::Relaxed);
        let reply = succeed(shell, &format!("SELECT k FROM t WHERE k IN ({})", keys.join(", "))).await;
        assert_eq!(row_count(&reply), keys.len());
    });
}

#[test]
fn fetched_rows_need_memory_during_a_yield_although_none_matches() {
    const BUDGET: usize = 4 << 20;
    run(async {
        let node = TestNode::with(ClientSettings { work_bytes: BUDGET, ..ClientSettings::default() }).await;
        let shell = &mut shell_with_rows(&node).await;
        node.runtime.always_yields.store(true, Ordering::Relaxed);
        for keys in ["= 0", "IN (0, 1)"] {
            let select = format!("SELECT count(*) FROM t WHERE k {keys} AND v = '' ALLOW FILTERING");
            succeed(shell, &select).await;
            let _others = node.services.reserve_work(BUDGET).unwrap();
            assert_eq!(shell.reply(&select).await.code(), Some(ErrorCode::Overloaded), "{select}");
            succeed(shell, &format!("SELECT v FROM t WHERE k {keys} AND c = 0")).await;
        }
        assert_eq!(node.services.work_budget.available(), BUDGET);
    });
}
