//! Tests of where pages end (invariant F5).

use super::{NativeTestClient, TestParameters, cells, failure, text};
use crate::text::TextSession;
use crate::text::tests::{TestNode, run};
use dunlin_cql::Body;
use dunlin_cql::limits::TIMEOUT_MAX;
use dunlin_native::NativeResponse;
use dunlin_native::response::NativeErrorKind;
use dunlin_query::ClientSettings;
use dunlin_types::runtime::reschedule;
use futures::FutureExt;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

const ROW_BYTES: usize = 20_000;

/// Each kind of read of the table `t`, with its number of rows.
const READS: [(&str, usize); 11] = [
    ("SELECT * FROM t", 49),
    ("SELECT * FROM t LIMIT 13", 13),
    ("SELECT * FROM t PER PARTITION LIMIT 2", 14),
    ("SELECT * FROM t WHERE k = 0", 7),
    ("SELECT * FROM t WHERE k = 0 ORDER BY c DESC", 7),
    ("SELECT * FROM t WHERE k = 0 USING CONSISTENCY SERIAL", 7),
    ("SELECT * FROM t WHERE k IN (-1, 0, 1, 9)", 14),
    ("SELECT * FROM t WHERE odd = 1", 21),
    ("SELECT * FROM t WHERE c > 4 ALLOW FILTERING", 14),
    ("SELECT DISTINCT k, s FROM t", 7),
    ("SELECT k, max(v) FROM t GROUP BY k", 7),
];

async fn succeed(client: &mut NativeTestClient, statement: &str) {
    let response = client.query(statement, TestParameters::default()).await;
    assert!(!matches!(response.message, NativeResponse::Error(_)), "{statement:.200}: {response:?}");
}

fn list(numbers: std::ops::Range<i32>) -> String {
    numbers.map(|number| number.to_string()).collect::<Vec<_>>().join(", ")
}

/// Creates the table `t` with seven partitions of seven rows. Partition 0 begins with more than a slice of tombstones.
async fn client_with_rows(node: &TestNode) -> NativeTestClient {
    let mut client = NativeTestClient::new(node, &Arc::default()).await;
    let columns = "k int, c int, s text STATIC, odd int, v text, PRIMARY KEY (k, c)";
    succeed(&mut client, &format!("CREATE TABLE t ({columns})")).await;
    succeed(&mut client, "CREATE INDEX ON t (odd)").await;
    succeed(&mut client, &format!("DELETE FROM t WHERE k = 0 AND c IN ({})", list(-600..0))).await;

    let value = "x".repeat(ROW_BYTES);
    for k in 0..7 {
        for (odd, rows) in [(0, "0, 2, 4, 6"), (1, "1, 3, 5")] {
            let assignments = format!("s = '{value}', v = '{value}', odd = {odd}");
            succeed(&mut client, &format!("UPDATE t SET {assignments} WHERE k = {k} AND c IN ({rows})"))
                .await;
        }
    }
    client
}

/// Returns the number of rows in each page, and the warnings about short pages. Checks that exactly those have one.
async fn read_pages(client: &mut NativeTestClient, select: &str, size: i32) -> (Vec<usize>, Vec<String>) {
    let mut with = TestParameters { page_size: Some(size), ..TestParameters::default() };
    let (mut counts, mut warnings) = (Vec::new(), Vec::new());
    loop {
        let response = client.query(select, with.clone()).await;
        let NativeResponse::Rows(rows) = response.message else { panic!("{select}: {response:?}") };
        let warning =
            response.extras.warnings.into_iter().find(|text| text.starts_with("this page has only"));
        assert_eq!(warning.is_some(), rows.page.is_some() && rows.count < size as usize, "{select}");
        counts.push(rows.count);
        warnings.extend(warning);

        with.page = rows.page;
        if with.page.is_none() {
            return (counts, warnings);
        }
        assert_ne!(rows.count, 0, "{select}");
    }
}

#[test]
fn every_kind_of_read_fills_its_pages() {
    run(async {
        let node =
            TestNode::with(ClientSettings { page_bytes: ROW_BYTES, ..ClientSettings::default() }).await;
        let client = &mut client_with_rows(&node).await;
        for (select, rows) in READS {
            let expected = [vec![5; rows / 5], vec![rows % 5]].concat();
            assert_eq!(read_pages(client, select, 5).await.0, expected, "{select}");
            assert_eq!(read_pages(client, select, i32::MAX).await.0, [rows], "{select}");
        }
        let columns =
            "SELECT * FROM system_schema.columns WHERE keyspace_name = 'dunlin' AND table_name = 't'";
        assert_eq!(read_pages(client, columns, 2).await.0, [5]);
    });
}

#[test]
fn a_page_that_a_bound_shortens_has_a_row_and_a_warning() {
    run(async {
        let small_pages = ClientSettings { unpaged_bytes: 3 * ROW_BYTES, ..ClientSettings::default() };
        let little_to_send = ClientSettings {
            page_bytes: ROW_BYTES,
            unsent_bytes: 5 * ROW_BYTES,
            ..ClientSettings::default()
        };
        for (settings, reserved_fifths, reason) in [
            (small_pages, 0, "limited to 60000 bytes"),
            (little_to_send, 0, "short of memory"),
            (ClientSettings::default(), 4, "short of memory"),
        ] {
            let node = TestNode::with(settings).await;
            let client = &mut client_with_rows(&node).await;
            let reserved = node.services.settings.work_bytes / 5 * reserved_fifths;
            let _others = node.services.reserve_work(reserved).unwrap();
            for (select, rows) in READS {
                let (counts, warnings) = read_pages(client, select, 100).await;
                assert_eq!(counts.iter().sum::<usize>(), rows, "{select}");
                assert!(warnings.first().is_some_and(|text| text.contains(reason)), "{select}: {warnings:?}");
            }
        }
    });
}

#[test]
fn a_slow_read_goes_on_as_a_long_read_or_times_out() {
    run(async {
        let read_timeout = Duration::from_millis(500).into();
        let node = TestNode::with(ClientSettings { read_timeout, ..ClientSettings::default() }).await;
        let client = &mut client_with_rows(&node).await;
        let with = TestParameters { page_size: Some(1), ..TestParameters::default() };

        // The first row is in the fifth slice.
        node.store.read_ms.store(150, Ordering::Relaxed);
        let select = "SELECT c FROM t WHERE k = 0";
        assert_eq!(client.rows(select, with.clone()).await.count, 1);

        let (kind, _) = failure(client.query(&format!("{select} USING TIMEOUT 400ms"), with.clone()).await);
        assert!(matches!(kind, NativeErrorKind::ReadTimeout { .. }), "{kind:?}");

        node.services.long_reads.forget_permits(usize::MAX);
        assert_eq!(failure(client.query(select, with).await).0, NativeErrorKind::Overloaded);
    });
}

#[test]
fn filling_a_page_ends_at_the_maximum_timeout() {
    run(async {
        // No single request to the replica times out.
        let read_timeout = (2 * TIMEOUT_MAX).into();
        let node = TestNode::with(ClientSettings { read_timeout, ..ClientSettings::default() }).await;
        let client = &mut client_with_rows(&node).await;
        let mut read_taking = async |time: Duration| {
            let with = TestParameters { page_size: Some(1), ..TestParameters::default() };
            let mut read = pin!(client.query("SELECT c FROM t WHERE k = 0", with));
            assert!(read.as_mut().now_or_never().is_none(), "the read yields among the tombstones");
            node.skip_time(time);
            read.await
        };

        let response = read_taking(TIMEOUT_MAX / 2).await;
        assert!(matches!(&response.message, NativeResponse::Rows(rows) if rows.count == 1), "{response:?}");

        let (kind, message) = failure(read_taking(TIMEOUT_MAX + Duration::from_millis(1)).await);
        assert!(matches!(kind, NativeErrorKind::ReadTimeout { .. }), "{kind:?}");
        assert!(message.contains("after 120000 ms: found 0 live rows"), "{message}");
        assert!(message.contains("lower the page size"), "{message}");
    });
}

#[test]
fn a_serial_page_is_short_only_if_the_partition_keeps_changing() {
    run(async {
        let node = TestNode::start().await;
        let reader = &mut NativeTestClient::new(&node, &Arc::default()).await;
        let writer = &mut NativeTestClient::new(&node, &Arc::default()).await;
        succeed(writer, "CREATE TABLE t (k int, c int, v int, PRIMARY KEY (k, c))").await;
        succeed(writer, &format!("UPDATE t SET v = 0 WHERE k = 0 AND c IN ({})", list(0..600))).await;

        // Each slice takes long enough for a write.
        node.store.read_ms.store(2, Ordering::Relaxed);
        let select = "SELECT c FROM t WHERE k = 0 USING CONSISTENCY SERIAL AND TIMEOUT 60s";
        for (writes, expected) in [(8, vec![600]), (usize::MAX, vec![512, 88])] {
            let write = async {
                for _ in 0..writes {
                    succeed(writer, "UPDATE t SET v = 1 WHERE k = 0 AND c = 0").await;
                    reschedule().await;
                }
                std::future::pending::<()>().await;
            };
            tokio::select! {
                biased;
                (counts, _) = read_pages(reader, select, 5000) => assert_eq!(counts, expected),
                () = write => unreachable!(),
            }
        }
    });
}

/// Creates a table in which each of `keys` has three siblings.
async fn create_siblings(client: &mut NativeTestClient, table: &str, definition: &str, keys: &[&str]) {
    succeed(client, &format!("CREATE TABLE {table} {definition} conflicts = 'siblings'")).await;
    for key in keys {
        let select = format!("SELECT CONTEXT(v) FROM {table} WHERE {key}");
        let context = cells(&client.rows(&select, TestParameters::default()).await);
        for value in 1..=3 {
            let using = format!("USING CONTEXT '{}'", text(&context[0]));
            succeed(client, &format!("UPDATE {table} {using} SET v = [{value}, 1] WHERE {key}")).await;
        }
    }
}

#[test]
fn limits_and_pages_keep_siblings_together_in_both_protocols() {
    run(async {
        let node = TestNode::with(ClientSettings { page_bytes: 1, ..ClientSettings::default() }).await;
        let client = &mut NativeTestClient::new(&node, &Arc::default()).await;
        let clustered = "(k int, c int, v vector<float, 2>, PRIMARY KEY (k, c)) WITH";
        create_siblings(client, "t", clustered, &["k = 0 AND c = 0", "k = 0 AND c = 1", "k = 1 AND c = 0"])
            .await;
        succeed(client, "CREATE INDEX ON t (v) USING 'sai'").await;
        let compact = "(k int PRIMARY KEY, v vector<float, 2>) WITH COMPACT STORAGE AND";
        create_siblings(client, "u", compact, &["k = 0", "k = 1"]).await;

        let mut session = TextSession::new(Arc::clone(&node.services));
        for (select, page_size) in [
            ("SELECT $ FROM t", Some(1)),
            ("SELECT $ FROM t WHERE k IN (0, 1)", Some(1)),
            ("SELECT $ FROM t LIMIT 1", None),
            ("SELECT $ FROM t WHERE k = 0 AND c = 0 LIMIT 1", Some(1)),
            ("SELECT $ FROM t WHERE k = 0 PER PARTITION LIMIT 1", None),
            ("SELECT $ FROM t WHERE k IN (0, 1) ORDER BY c DESC LIMIT 1", None),
            ("SELECT $ FROM t ORDER BY v ANN OF [1, 1] LIMIT 1", Some(1)),
            ("SELECT DISTINCT $ FROM u LIMIT 1", None),
        ] {
            let select = select.replace('$', "k, v, CONTEXT(v)");
            let first = client.rows(&select, TestParameters { page_size, ..TestParameters::default() }).await;
            assert_eq!(first.count, 3, "{select}");
            let reply = session.execute(&select).await;
            assert!(matches!(&reply.body, Body::Rows { rows, .. } if rows.len() == 3), "{select}: {reply:?}");
        }
    });
}
