//! Tests for the planning of `WATCH`.

use super::partitions::{MIXED, clustered};
use super::*;
use dunlin_cql::parse_with_markers;
use dunlin_cql::syntax::statement::Since;
use dunlin_cql::value::duration::CqlDuration;
use dunlin_types::{BoundValue, ColumnSpec};

fn prepared(text: &str) -> PreparedStatement {
    PreparedStatement::new(parse_with_markers(text).unwrap(), &clustered(MIXED), &SessionState::default())
        .unwrap()
}

fn names(columns: &[ColumnSpec]) -> String {
    columns.iter().map(|column| column.name.as_str()).collect::<Vec<_>>().join(" ")
}

#[test]
fn result_always_has_the_primary_key() {
    for (selection, expected) in
        [("*", "k j a b c s v"), ("v, b, k AS x", "k j a c v b x"), ("JSON v", "[json]")]
    {
        let watch = prepared(&format!("WATCH {selection} FROM t"));
        assert_eq!(names(watch.columns().unwrap()), format!("[change] {expected} [token]"));
    }
}

#[test]
fn options_can_be_bound_and_default_by_protocol() {
    let watch = prepared("WATCH * FROM kv WHERE key = ? LIMIT ? USING WAIT ? AND SINCE ?");
    assert_eq!(
        (names(watch.markers()), watch.partition_markers()),
        ("key [limit] [wait] [since]".into(), vec![0])
    );
    let bind = |protocol, wait: &str, since| {
        let wait =
            CqlDuration::parse(wait).map_or(BoundValue::Unset, |wait| BoundValue::Value(wait.to_bytes()));
        let values = [BoundValue::Value("a".into()), BoundValue::Unset, wait, since];
        match watch.bind(
            &values,
            &schema(),
            &SessionState { protocol, ..SessionState::default() },
            &Meter::unlimited(),
        ) {
            Ok(Operation::Watch(watch)) => Some((watch.wait.as_millis(), watch.since)),
            _ => None,
        }
    };
    let token = BoundValue::Value("t".into());
    assert_eq!(bind(ClientProtocol::Native, "1m", token), Some((60_000, Some(Since::Token("t".into())))));
    assert_eq!(bind(ClientProtocol::Native, "unset", BoundValue::Null), Some((500, None)));
    assert_eq!(bind(ClientProtocol::Text, "unset", BoundValue::Unset), Some((30_000, None)));
    assert_eq!(["-1s", "1d"].map(|wait| bind(ClientProtocol::Native, wait, BoundValue::Null)), [None, None]);
}

#[test]
fn unsupported_clauses_are_named() {
    for (text, expected) in [
        ("WATCH * FROM kv WHERE value = 'a'", "support filters: value is not part of the primary key"),
        ("WATCH * FROM t WHERE a = 1", "filters: partition key column k must be restricted with = to"),
        ("WATCH * FROM t WHERE k = 1 AND j > 1", "j accepts only = and ranges"),
        ("WATCH * FROM kv ALLOW FILTERING", "support ALLOW FILTERING"),
        ("WATCH * FROM kv WHERE key IN ('a', 'b')", "support IN"),
        ("WATCH * FROM kv WHERE key = 'a' AND TOKEN(key) > 1", "not both"),
        ("WATCH COUNT(*) FROM kv", "support aggregates"),
        ("WATCH DISTINCT key FROM kv", "support DISTINCT"),
        ("WATCH * FROM kv GROUP BY key", "support GROUP BY"),
        ("WATCH * FROM t ORDER BY a", "support ORDER BY"),
        ("WATCH * FROM t PER PARTITION LIMIT 1", "support PER PARTITION LIMIT"),
        ("WATCH * FROM system.tables", "support system tables"),
        ("WATCH value AS key FROM kv", "choose another alias"),
        ("WATCH * FROM kv USING PAGE 'a'", "options of WATCH"),
        ("WATCH * FROM kv USING WAIT 61s", "between 0s and 60s"),
        ("WATCH * FROM kv USING CONSISTENCY SERIAL", "level SERIAL"),
        ("SELECT * FROM kv USING SINCE NOW", "only to WATCH"),
        ("DELETE FROM kv USING WAIT 1s WHERE key = 'a'", "only to WATCH"),
        ("BEGIN BATCH USING WAIT 1s APPLY BATCH", "only to WATCH"),
    ] {
        let error = plan(parse(text).unwrap(), &clustered(MIXED), &SessionState::default()).unwrap_err();
        assert!(error.message.contains(expected), "{text}: {}", error.message);
    }
}

#[test]
fn keywords_of_watch_remain_valid_names() {
    let mut schema = schema();
    define(&mut schema, "CREATE TABLE watch (since int PRIMARY KEY, wait int, watch int, now int)");
    let text = "WATCH watch, wait, now FROM watch WHERE since = 1 USING SINCE NOW AND WAIT 0ms";
    assert_eq!(parse(text).unwrap().to_string(), text);
    assert!(plan(parse(text).unwrap(), &schema, &SessionState::default()).is_ok());
}
