//! Tests for `LIKE` on a clustering column.

use super::*;
use crate::plan::keys::extend_key;
use crate::schema::test_support::schema_of;
use dunlin_types::partition::key::ROW;
use dunlin_types::partition::{KeyRange, Slice};

const TABLE: &str = "CREATE TABLE t (k int, a text, b text, v text, PRIMARY KEY (k, a, b))";
const VERBS: [&str; 3] = ["SELECT *", "WATCH *", "DELETE"];

fn plan_where(schema: &Schema, verb: &str, condition: &str) -> Result<Operation, PlanError> {
    let statement = parse(&format!("{verb} FROM t WHERE k = 1 AND {condition}")).unwrap();
    plan(statement, schema, &SessionState::default())
}

/// Returns the rows that a condition selects without any filter.
fn slice(schema: &Schema, condition: &str) -> Vec<KeyRange> {
    let Ok(Operation::Select(select)) = plan_where(schema, "SELECT *", condition) else {
        panic!("{condition}")
    };
    assert!(select.filters.is_empty() && Slice::new(select.rows.clone()).is_valid(), "{condition}");
    select.rows.to_vec()
}

fn contains(schema: &Schema, slice: &[KeyRange], values: &[&str]) -> bool {
    let values: Vec<_> = values.iter().map(|value| Bytes::from(value.to_string())).collect();
    let row = extend_key(&[ROW], schema.table("dunlin", "t").unwrap().clustering(), &values).unwrap();
    slice.iter().any(|range| range.contains(&row))
}

#[test]
fn slice_has_exactly_the_rows_with_the_prefix() {
    let parts = ["", "\0", "%", "_", "a", "b", "\x7f", "\u{80}", "\u{d7ff}", "\u{e000}", "\u{10ffff}"];
    let texts: Vec<_> =
        parts.iter().flat_map(|first| parts.map(|second| format!("{first}{second}"))).collect();

    for order in ["ASC", "DESC"] {
        let schema =
            schema_of(&format!("{TABLE} WITH COMPACT STORAGE AND CLUSTERING ORDER BY (a ASC, b {order})"));
        for prefix in texts.iter().filter(|text| !text.starts_with('%')) {
            let rows = slice(&schema, &format!("a = 'x' AND b LIKE '{prefix}%'"));
            assert!(!contains(&schema, &rows, &["x"]) && !contains(&schema, &rows, &["y", prefix]));
            for text in &texts {
                let is_selected = contains(&schema, &rows, &["x", text]);
                assert_eq!(is_selected, text.starts_with(prefix), "{order} {prefix:?} {text:?}");
            }
        }
    }
}

#[test]
fn pattern_is_planned_as_its_range() {
    let indexed = format!("{TABLE}; CREATE INDEX ON t (a)");
    for definition in [TABLE, &format!("{TABLE} WITH conflicts = 'last_write_wins'"), &indexed] {
        let schema = schema_of(&definition.replace("b text", "b ascii"));
        for (pattern, range) in [
            ("a LIKE 'x/%'", "a >= 'x/' AND a < 'x0'"),
            ("a LIKE 'x'", "a >= 'x' AND a <= 'x'"),
            ("a LIKE 'x%' AND a > 'x5'", "a > 'x5' AND a < 'y'"),
            ("a LIKE 'x%' AND a LIKE 'y%'", "a > 'y' AND a < 'x'"),
            ("b LIKE 'x\x7f%' AND a = ''", "a = '' AND b >= 'x\x7f' AND b < 'y'"),
        ] {
            for verb in VERBS {
                let expected = plan_where(&schema, verb, range).unwrap();
                assert_eq!(plan_where(&schema, verb, pattern), Ok(expected), "{verb} {pattern}");
            }
        }
    }
}

#[test]
fn pattern_that_is_no_range_needs_filtering() {
    let schema = schema_of(TABLE);
    for (condition, message) in [
        ("a LIKE '%x'", "a pattern that starts with %"),
        ("a LIKE 'x%' AND a LIKE '%x%'", "a pattern that starts with %"),
        ("b LIKE 'x%'", "because it precedes b"),
        ("a LIKE 'x%' AND b = 'y'", "because it precedes b"),
    ] {
        for verb in VERBS {
            let error = plan_where(&schema, verb, condition).unwrap_err();
            assert!(error.message.contains(message), "{verb} {condition}: {error:?}");
        }
        let filtered = plan_where(&schema, "SELECT *", &format!("{condition} ALLOW FILTERING"));
        assert!(matches!(filtered, Ok(Operation::Select(select)) if select.filters.len() == 1));
    }
}

#[test]
fn pattern_does_not_name_a_row() {
    let schema = schema_of(&format!("{TABLE} WITH COMPACT STORAGE"));
    for statement in ["UPDATE t SET v = '' $", "DELETE v FROM t $", "DELETE FROM t $ IF EXISTS"] {
        let text = statement.replace('$', "WHERE k = 1 AND a = 'x' AND b LIKE 'y'");
        assert!(plan(parse(&text).unwrap(), &schema, &SessionState::default()).is_err(), "{text}");
    }
}

#[test]
fn index_that_ignores_case_keeps_the_pattern_a_filter() {
    let index = "CREATE CUSTOM INDEX ON t (a) USING 'org.apache.cassandra.index.sasi.SASIIndex' WITH OPTIONS = \
        {'analyzer_class': 'org.apache.cassandra.index.sasi.analyzer.NonTokenizingAnalyzer', 'case_sensitive': 'false'}";
    let schema = schema_of(&format!("{TABLE}; {index}"));

    let Ok(Operation::Select(select)) = plan_where(&schema, "SELECT *", "a LIKE 'x%'") else { panic!() };
    assert!(select.filters.len() == 1 && contains(&schema, &select.rows, &["X", ""]));
    assert!(plan_where(&schema, "DELETE", "a LIKE 'x%'").unwrap_err().message.contains("text options"));
}
