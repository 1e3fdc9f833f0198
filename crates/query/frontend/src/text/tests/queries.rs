//! Tests of filters, aggregates and `GROUP BY`.

use super::pipe::TestPipe;
use super::{TestNode, run};
use crate::receive_budget::ReceiveBudget;
use crate::text::TextSession;
use crate::text::connection::{TextConnection, serve_in_memory};
use dunlin_cql::Body;
use dunlin_query::ClientSettings;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

async fn session() -> TextSession {
    TextSession::new(Arc::clone(&TestNode::start().await.services))
}

/// Returns the rows of all pages, separated by semicolons.
async fn query(session: &mut TextSession, statement: &str) -> String {
    let (mut all, mut using) = (Vec::new(), String::new());
    loop {
        let reply = session.execute(&format!("{statement} {using}")).await;
        assert!(reply.code().is_none() && all.len() < 100, "{statement}: {reply:?}");
        let Body::Rows { rows, .. } = &reply.body else { return String::new() };
        for row in rows {
            let cells =
                row.iter().map(|cell| cell.to_text().map_or("null".to_owned(), |text| text.to_string()));
            all.push(cells.collect::<Vec<_>>().join(" "));
        }
        let Some(page) = reply.field("page") else { return all.join("; ") };
        using = format!("USING PAGE '{page}'");
    }
}

#[test]
fn results_do_not_depend_on_the_page_size() {
    run(async {
        let session = &mut session().await;
        let columns = "k int, a int, at timestamp, s int STATIC, v int, m map<int, int>";
        query(session, &format!("CREATE TABLE t ({columns}, PRIMARY KEY (k, a, at))")).await;
        for v in 0..12 {
            let values = format!("{0}, {1}, {v}000, {0}, {v}, {{{1}: {2}}}", v / 6, v / 2 % 3, v % 5);
            query(session, &format!("INSERT INTO t (k, a, at, s, v, m) VALUES ({values})")).await;
        }
        query(session, "UPDATE t SET s = 1 WHERE k = 2").await;
        for (items, clauses, expected) in [
            ("v", "$ AND v IN (9, 1, 4, 11) LIMIT 3", "1; 4; 9"),
            ("v", "$ AND v > 2 PER PARTITION LIMIT 2", "3; 4; 6; 7"),
            ("v", "$ AND v BETWEEN 3 AND 7 AND v NOT IN (6, 4)", "3; 5; 7"),
            ("v", "$ AND v BETWEEN 7 AND 3", ""),
            ("v", "WHERE k = 0 AND a NOT IN (1, 7) ORDER BY a DESC", "5; 4; 1; 0"),
            ("v", "WHERE k = 0 AND (a, at) NOT IN ((0, 1000), (2, 4000)) AND a NOT IN (1)", "0; 5"),
            ("count(*)", "WHERE v NOT IN ()", "12"),
            ("count(*)", "WHERE k NOT IN (1)", "7"),
            ("v", "$ AND m CONTAINS 0", "0; 5; 10"),
            ("v", "$ AND m[2] = 0", "5; 10"),
            ("v", "WHERE k > 0 AND m CONTAINS KEY 1", "8; 9"),
            ("v", "WHERE a = 2 AND s = 0", "4; 5"),
            ("v", "WHERE at = 7000", "7"),
            ("DISTINCT k", "$ AND s = 1 GROUP BY k", "1; 2"),
            ("count(*)", "WHERE s = 1", "7"),
            ("count(*)", "WHERE s = 1 AND v >= 0", "6"),
            ("k, count(*), max(v)", "$ GROUP BY k", "0 6 5; 1 6 11; 2 1 null"),
            ("sum(v)", "$ GROUP BY k, a PER PARTITION LIMIT 2 LIMIT 3", "1; 5; 13"),
            ("sum(v)", "WHERE v > 6 GROUP BY k, a", "7; 17; 21"),
            ("v, sum(v)", "WHERE k = 0 GROUP BY a ORDER BY a DESC", "5 9; 3 5; 1 1"),
            ("sum(v)", "$ GROUP BY k, a ORDER BY a DESC LIMIT 3", "9; 21; 5"),
            ("count(*)", "WHERE k = 0 GROUP BY a, floor(at, 3s)", "2; 1; 1; 2"),
            ("count(*)", "WHERE k = 9 GROUP BY k", ""),
        ] {
            let clauses = clauses.replace('$', "WHERE k IN (0, 1, 2)");
            let statement = format!("SELECT {items} FROM t {clauses} ALLOW FILTERING");
            for paging in ["PAGING 1", "PAGING 2", "PAGING OFF"] {
                query(session, paging).await;
                assert_eq!(query(session, &statement).await, expected, "{statement}, {paging}");
            }
        }
    });
}

#[test]
fn sums_and_averages_keep_their_precision() {
    run(async {
        for (ty, values, items, expected) in [
            ("int", &["null"][..], "count(v), min(v), sum(v), avg(v)", "0 null 0 0"),
            ("tinyint", &["-100", "-101", "null", "1"], "min(v), max(v), sum(v), avg(v)", "-101 1 56 -66"),
            ("decimal", &["1", "2", "3", "4"], "avg(v)", "2.5"),
            ("decimal", &["1.10", "2.3"], "sum(v), avg(v)", "3.40 1.70"),
            ("varint", &["7", "8"], "avg(v)", "7"),
            ("double", &["1e16", "1", "1"], "CAST(sum(v) AS bigint)", "10000000000000002"),
            ("double", &["1e308", "1e308"], "sum(v), CAST(avg(v) / 1e308 AS int)", "Infinity 1"),
        ] {
            let session = &mut session().await;
            query(session, &format!("CREATE TABLE t (k int, c int, v {ty}, PRIMARY KEY (k, c))")).await;
            for (c, value) in values.iter().enumerate() {
                query(session, &format!("INSERT INTO t (k, c, v) VALUES (0, {c}, {value})")).await;
            }
            assert_eq!(query(session, &format!("SELECT {items} FROM t")).await, expected, "{values:?}");
        }
    });
}

#[test]
fn each_sibling_is_filtered_and_each_key_aggregated_once() {
    run(async {
        let session = &mut session().await;
        query(session, "CREATE TABLE t (k int PRIMARY KEY, a int, b int) WITH conflicts = 'siblings'").await;
        let absent = session.execute("SELECT CONTEXT(a) FROM t WHERE k = 0").await;
        let context = absent.field("context").unwrap();
        for n in 1..=3 {
            query(session, &format!("UPDATE t USING CONTEXT '{context}' SET a = {n}, b = {n} WHERE k = 0"))
                .await;
        }
        for (select, expected) in [
            ("a FROM t WHERE b < 3", "1; 2"),
            ("a FROM t WHERE a = 1 AND b = 2", ""),
            ("count(*), sum(a) FROM t", "1 3"),
            ("count(*), sum(a) FROM t WHERE b < 3", "1 2"),
            ("CONTEXT(a) FROM t WHERE k = 0 AND b = 4", ""),
        ] {
            assert_eq!(
                query(session, &format!("SELECT {select} ALLOW FILTERING")).await,
                expected,
                "{select}"
            );
        }
        let with_context = query(session, "SELECT CONTEXT(a), a FROM t WHERE b = 1 ALLOW FILTERING").await;
        assert_eq!(with_context.split(';').count(), 3, "a context must not cover a hidden sibling");
    });
}

#[test]
fn vector_search_keeps_siblings_together_and_is_never_partial() {
    run(async {
        let node = TestNode::with(ClientSettings { unpaged_bytes: 2000, ..ClientSettings::default() }).await;
        let session = &mut TextSession::new(Arc::clone(&node.services));
        let columns = "k int PRIMARY KEY, a int, v vector<float, 2>";
        query(session, &format!("CREATE TABLE t ({columns}) WITH conflicts = 'siblings'")).await;
        query(session, "UPDATE t SET a = 0, v = [0, 0] WHERE k = 9").await;
        query(session, "CREATE INDEX ON t (v) USING 'sai'").await;
        let absent = session.execute("SELECT CONTEXT(a) FROM t WHERE k = 0").await;
        let concurrent = format!("USING CONTEXT '{}'", absent.field("context").unwrap());
        for (k, a, using) in [(0, 4, &*concurrent), (0, 1, &concurrent), (1, 3, ""), (2, 2, "")] {
            query(session, &format!("UPDATE t {using} SET a = {a}, v = [1, {a}] WHERE k = {k}")).await;
        }
        let search = |limit| format!("SELECT a FROM t ORDER BY v ANN OF [1, 0] LIMIT {limit}");
        query(session, "PAGING 1").await;
        assert_eq!(query(session, &search(2)).await, "4; 1; 2");
        assert_eq!(query(session, &search(9)).await, "4; 1; 2; 3");
        for k in 10..100 {
            query(session, &format!("UPDATE t SET v = [0, 1] WHERE k = {k}")).await;
        }
        assert_eq!(session.execute(&search(100)).await.code(), Some(dunlin_types::ErrorCode::TooLarge));
    });
}

#[test]
fn vector_search_orders_rows_whose_similarities_round_to_the_same_float() {
    // Each case has a function, the searched vector, and the stored vectors from the best to the worst.
    let cases = [
        ("euclidean", "[48.85, 2]", ["[48.85, 2]", "[48.85001, 2]", "[48.85002, 2]"]),
        ("euclidean", "[-1e19, 0]", ["[1.1e19, 0]", "[1.2e19, 0]", "[1.3e19, 0]"]),
        ("cosine", "[1, 0]", ["[1, 1e-5]", "[1, 2e-5]", "[1, 3e-5]"]),
        ("dot_product", "[1, 0]", ["[3e-9, 1]", "[2e-9, 1]", "[1e-9, 1]"]),
    ];
    run(async {
        let session = &mut session().await;
        for mode in ["last_write_wins", "siblings"] {
            for (case, (function, searched, stored)) in cases.iter().enumerate() {
                let table = format!("{mode}_{case}");
                let columns = "k int, c int, v vector<float, 2>, PRIMARY KEY (k, c)";
                query(session, &format!("CREATE TABLE {table} ({columns}) WITH conflicts = '{mode}'")).await;
                let options = format!("WITH OPTIONS = {{'similarity_function': '{function}'}}");
                query(session, &format!("CREATE INDEX ON {table} (v) USING 'sai' {options}")).await;
                // Rows that tie would come in the opposite order.
                for (c, v) in stored.iter().rev().enumerate() {
                    query(session, &format!("UPDATE {table} SET v = {v} WHERE k = 0 AND c = {c}")).await;
                }
                let search = format!("SELECT c FROM {table} ORDER BY v ANN OF {searched} LIMIT 2");
                assert_eq!(query(session, &search).await, "2; 1", "{function}: {search}");
            }
        }
    });
}

#[test]
fn long_aggregate_frees_its_permit_and_ends_with_its_connection() {
    run(async {
        let node =
            TestNode::with(ClientSettings { scan_timeout: Duration::ZERO, ..ClientSettings::default() })
                .await;
        node.store.scan_ms.store(60_000, Ordering::Relaxed);
        let (services, (mut client, server)) = (&node.services, tokio::io::duplex(4096));
        let free = services.long_reads.available_permits();
        tokio::spawn(serve_in_memory(
            server,
            Arc::clone(services),
            ReceiveBudget::new(1 << 20, Arc::clone(services.runtime())),
        ));
        client.write_all(b"SELECT count(*) FROM kv USING TIMEOUT 60s;").await.unwrap();
        for _ in (0..3000).take_while(|_| services.long_reads.available_permits() == free) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        assert_eq!(services.admission.stats().in_flight, 0);
        client.shutdown().await.unwrap();
        let mut reply = String::new();
        client.read_to_string(&mut reply).await.unwrap();
        assert!(reply.contains("the read was cancelled"), "{reply}");
        assert_eq!(services.long_reads.available_permits(), free);
    });
}

#[test]
fn reset_ends_a_long_aggregate_although_statements_wait_behind_it() {
    run(async {
        let node = TestNode::start().await;
        node.store.scan_ms.store(60_000, Ordering::Relaxed);
        let (services, (mut client, server)) = (&node.services, TestPipe::open());
        let (free, is_reset) = (services.long_reads.available_permits(), Arc::clone(&server.is_reset));
        let receiving = ReceiveBudget::new(1 << 20, Arc::clone(services.runtime()));
        let connection = TextConnection::new(server, TextSession::new(Arc::clone(services)), receiving);
        let served = tokio::spawn(connection.run(std::future::pending()));
        client.write_all("SELECT count(*) FROM kv USING TIMEOUT 60s;".repeat(2).as_bytes()).await.unwrap();
        for _ in (0..3000).take_while(|_| services.long_reads.available_permits() == free) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        is_reset.store(true, Ordering::Relaxed);
        let outcome = tokio::time::timeout(Duration::from_secs(30), served).await.unwrap().unwrap();
        assert_eq!(outcome.unwrap_err().kind(), std::io::ErrorKind::ConnectionReset);
        assert_eq!(services.long_reads.available_permits(), free);
    });
}

#[test]
fn ranges_are_deleted_with_between_and_not_in() {
    run(async {
        let session = &mut session().await;
        for mode in ["siblings", "last_write_wins"] {
            let columns = "k int, c int, PRIMARY KEY (k, c)";
            query(session, &format!("CREATE TABLE {mode} ({columns}) WITH conflicts = '{mode}'")).await;
            for c in 0..7 {
                query(session, &format!("INSERT INTO {mode} (k, c) VALUES (1, {c})")).await;
            }
            query(
                session,
                &format!("DELETE FROM {mode} WHERE k = 1 AND c BETWEEN 1 AND 5 AND c NOT IN (2, 3)"),
            )
            .await;
            assert_eq!(query(session, &format!("SELECT c FROM {mode}")).await, "0; 2; 3; 6");
        }
    });
}
