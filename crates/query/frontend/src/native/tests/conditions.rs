//! Tests of conditional statements as drivers send them.

use super::payload::query_with_payload;
use super::{NativeTestClient, TestParameters, cells};
use crate::text::tests::{TestNode, run};
use dunlin_native::NativeResponse;
use dunlin_native::column::ColumnSpecs;
use std::sync::Arc;

fn names(specs: &ColumnSpecs) -> String {
    Vec::from_iter(specs.list().iter().map(|column| column.name.as_str())).join(" ")
}

#[test]
fn repeated_timestamp_is_no_retry_and_each_result_has_its_own_columns() {
    run(async {
        let mut client = NativeTestClient::new(&TestNode::start().await, &Arc::default()).await;
        let insert = client.prepare("INSERT INTO kv (key, value) VALUES (?, 'me') IF NOT EXISTS").await;
        assert_eq!(insert.result, None);
        for (columns, applied) in [("[applied]", 1), ("[applied] key value", 0)] {
            let with =
                TestParameters { values: &[Some(b"lock")], timestamp: Some(5), ..TestParameters::default() };
            let envelope = client.execute(&insert.id, with).await;
            assert_eq!(envelope.is_write, applied == 1, "stored values need memory for unread responses");
            let response = envelope.message;
            let NativeResponse::Rows(rows) = response else { panic!("{response:?}") };
            assert_eq!(names(&rows.columns), columns);
            assert_eq!(cells(&rows)[0].as_deref(), Some(&[applied][..]));
        }
    });
}

#[test]
fn markers_of_conditions_have_cassandras_names() {
    run(async {
        let mut client = NativeTestClient::new(&TestNode::start().await, &Arc::default()).await;
        let create = "CREATE TABLE t (k int PRIMARY KEY, l list<int>, m map<int, int>)";
        client.query(create, TestParameters::default()).await;
        let delete = "DELETE FROM t WHERE k = ? IF l[?] IN ? AND m[?] = ? AND m CONTAINS KEY ? AND l != ?";
        let batch = client.prepare(&format!("BEGIN BATCH USING REQUEST ? {delete} APPLY BATCH")).await;
        assert_eq!(names(&batch.markers), "[request] k idx(l) in(value(l)) key(m) value(m) key(m) l");
        assert_eq!(batch.keys, [1]);
    });
}

#[test]
fn payload_has_the_write_time_also_for_a_retry() {
    run(async {
        let client = &mut NativeTestClient::new(&TestNode::start().await, &Arc::default()).await;
        let insert = "BEGIN BATCH INSERT INTO lww (k, v) VALUES (1, 1) IF NOT EXISTS APPLY BATCH";
        let first = query_with_payload(client, insert, "dunlin.request", &[7; 16]).await;
        assert_eq!(query_with_payload(client, insert, "dunlin.request", &[7; 16]).await, first);
        let stored = client.rows("SELECT WRITETIME(v) FROM lww WHERE k = 1", TestParameters::default()).await;
        assert_eq!(first.extras.payload, [("dunlin.writetime", cells(&stored).remove(0).unwrap())]);
    });
}

#[test]
fn prepared_renewal_takes_the_context_of_a_read_with_a_deletion() {
    run(async {
        let client = &mut NativeTestClient::new(&TestNode::start().await, &Arc::default()).await;
        for write in ["DELETE FROM kv", "UPDATE kv USING CONTEXT '' SET value = 'a'"] {
            client.query(&format!("{write} WHERE key = 'k'"), TestParameters::default()).await;
        }
        let read = cells(
            &client.rows("SELECT DELETED(value), CONTEXT(value) FROM kv", TestParameters::default()).await,
        );
        assert_eq!([read[0].as_deref(), read[2].as_deref()], [Some(&[0][..]), Some(&[1][..])]);

        let renew = client.prepare("UPDATE kv USING TTL ? WHERE key = ? IF CONTEXT = ?").await;
        assert_eq!(names(&renew.markers), "[ttl] key [context]");
        let values = &[Some(&[0, 0, 9, 0][..]), Some(b"k"), read[1].as_deref()];
        for applied in [1, 0] {
            let response = client
                .execute(&renew.id, TestParameters { values, ..TestParameters::default() })
                .await
                .message;
            let NativeResponse::Rows(rows) = response else { panic!("{response:?}") };
            assert_eq!(cells(&rows)[0].as_deref(), Some(&[applied][..]));
        }
    });
}
