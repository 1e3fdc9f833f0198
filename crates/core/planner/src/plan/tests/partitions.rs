//! Tests for statements on tables with composite partition keys, clustering columns and static columns.

use super::*;
use crate::value::key::encode_clustering;
use dunlin_types::ConflictMode;
use dunlin_types::partition::KeyRange;
use dunlin_types::partition::key::{ROW, STATICS};
use dunlin_types::schema::SortOrder::{self, Ascending, Descending};
use dunlin_types::schema::{ColumnKind, ColumnType, Columns};
use proptest::prelude::*;

/// Returns a schema with `t (s STATIC, v, PRIMARY KEY ((k, j), a, b, c))`, whose columns are all `int`.
pub(super) fn clustered([a, b, c]: [SortOrder; 3]) -> Schema {
    use ColumnKind::{Clustering, PartitionKey, Regular, Static};
    let kinds = [PartitionKey, PartitionKey, Clustering(a), Clustering(b), Clustering(c), Static, Regular];
    let columns = ["k", "j", "a", "b", "c", "s", "v"]
        .into_iter()
        .zip(kinds)
        .map(|(name, kind)| (name, ColumnType::Int, kind));
    let def = TableDef::new(
        TableId(99),
        "dunlin",
        "t",
        Columns::new(columns).unwrap(),
        ConflictMode::LastWriteWins,
    );
    let mut schema = schema();
    schema.set_table("dunlin", "t", (Micros(99), HostId([1; 16])), Some(def));
    schema
}

pub(super) const MIXED: [SortOrder; 3] = [Ascending, Descending, Ascending];

/// Plans a statement in which `$` restricts the partition key.
pub(super) fn plan_in(schema: &Schema, text: &str) -> Result<Operation, PlanError> {
    let session = SessionState { protocol: ClientProtocol::Native, ..SessionState::default() };
    plan(parse(&text.replace('$', "WHERE k = 1 AND j = 1")).unwrap(), schema, &session)
}

fn row(schema: &Schema, values: [i32; 3]) -> Bytes {
    let mut suffix = vec![ROW];
    for (column, value) in schema.table("dunlin", "t").unwrap().clustering().iter().zip(values) {
        encode_clustering(column, &value.to_be_bytes(), &mut suffix);
    }
    suffix.into()
}

fn list(values: &[i32]) -> String {
    values.iter().map(i32::to_string).collect::<Vec<_>>().join(", ")
}

/// The extremes encode as all zeros and all ones.
const VALUES: [i32; 4] = [i32::MIN, -1, 0, i32::MAX];

fn values(length: std::ops::Range<usize>) -> impl Strategy<Value = Vec<i32>> {
    prop::collection::vec(prop::sample::select(&VALUES[..]), length)
}

proptest! {
    #[test]
    fn ranges_contain_exactly_the_rows_whose_values_match(
        orders in prop::array::uniform3(prop::sample::select(&[Ascending, Descending][..])),
        prefix in prop::collection::vec(values(0..5), 0..4),
        lower in prop::option::of((prop::sample::select(&[">", ">="][..]), values(1..4))),
        upper in prop::option::of((prop::sample::select(&["<", "<="][..]), values(1..4))),
        mut excluded in prop::collection::vec(values(1..4), 0..4),
    ) {
        let (schema, names, at) = (clustered(orders), ["a", "b", "c"], prefix.len());
        let mut bounds: Vec<_> = lower.into_iter().chain(upper).filter(|_| at < 3).collect();
        let mut text = "SELECT * FROM t $".to_owned();
        for (operator, bound) in &mut bounds {
            bound.truncate(3 - at);
            text += &format!(" AND ({}) {operator} ({})", names[at..at + bound.len()].join(", "), list(bound));
        }
        excluded.retain(|_| at < 3);
        for tuple in &mut excluded {
            tuple.truncate(3 - at);
            text += &format!(" AND ({}) NOT IN (({}))", names[at..at + tuple.len()].join(", "), list(tuple));
        }
        for (name, allowed) in names.iter().zip(&prefix) {
            text += &format!(" AND {name} IN ({})", list(allowed));
        }
        let Ok(Operation::Select(select)) = plan_in(&schema, &text) else { panic!("{text}") };
        prop_assert!(dunlin_types::partition::Slice::new(select.rows.clone()).is_valid(), "{}", text);
        for key in (0..64).map(|n| [VALUES[n / 16], VALUES[n / 4 % 4], VALUES[n % 4]]) {
            let within = |(operator, bound): &(&str, Vec<i32>)| {
                operator.contains(match key[at..at + bound.len()].cmp(bound) {
                    std::cmp::Ordering::Less => '<',
                    std::cmp::Ordering::Equal => '=',
                    std::cmp::Ordering::Greater => '>',
                })
            };
            let matches = prefix.iter().zip(&key).all(|(allowed, value)| allowed.contains(value)) && bounds.iter().all(within);
            let matches = matches && !excluded.iter().any(|tuple| key[at..].starts_with(tuple));
            let suffix = row(&schema, key);
            prop_assert_eq!(select.rows.iter().any(|range| range.contains(&suffix)), matches, "{}: {:?}", text, key);
        }
    }
}

#[test]
fn tuple_comparison_is_one_range_unless_orders_are_mixed() {
    let ranges = |orders| match plan_in(&clustered(orders), "SELECT * FROM t $ AND (a, b) >= (1, 2)") {
        Ok(Operation::Select(select)) => select.rows.len(),
        other => panic!("{other:?}"),
    };
    assert_eq!([[Ascending; 3], [Descending; 3], MIXED].map(ranges), [1, 1, 2]);
}

#[test]
fn order_by_follows_the_clustering_order_or_its_reverse() {
    let schema = clustered(MIXED);
    for (clauses, reversed) in [
        ("ORDER BY a, b DESC", Some(false)),
        ("ORDER BY a DESC, b ASC, c DESC", Some(true)),
        ("AND a IN (1) ORDER BY b", Some(true)),
        ("AND (a, b) = (1, 1) ORDER BY c", Some(false)),
        ("AND a IN (1, 2) ORDER BY b", None),
        ("AND a = 1 ORDER BY a, b", None),
        ("AND a = 1 ORDER BY b DESC, a", None),
        ("ORDER BY v", None),
    ] {
        let planned = plan_in(&schema, &format!("SELECT * FROM t $ {clauses}")).ok();
        let found =
            planned.map(|operation| matches!(operation, Operation::Select(select) if select.reversed));
        assert_eq!(found, reversed, "{clauses}");
    }
}

#[test]
fn clauses_that_do_not_fit_the_primary_key_are_rejected() {
    let (schema, many) = (clustered(MIXED), list(&(0..101).collect::<Vec<_>>()));
    for (text, message) in [
        ("SELECT * FROM t WHERE k = 1", "partition key column j must be restricted"),
        ("SELECT * FROM t WHERE a = 1", "partition key column k must be restricted"),
        ("SELECT * FROM t WHERE k = 1 AND j > 1", "j accepts only =, IN"),
        ("SELECT * FROM t $ AND s = 1", "s is not part of the primary key"),
        ("DELETE FROM t $ AND v = 1", "v is not part of the primary key"),
        ("DELETE FROM t $ AND b = 1", "because it precedes b"),
        ("SELECT * FROM t WHERE v = null ALLOW FILTERING", "v needs a value"),
        ("SELECT * FROM t WHERE v > 1 AND v < 5 AND v <= 4 ALLOW FILTERING", "one upper bound"),
        ("SELECT * FROM t WHERE (a, b) > (1, 1) AND b < 2 ALLOW FILTERING", "b is specified more than once"),
        ("SELECT * FROM t WHERE (b, c) > (1, 1) ALLOW FILTERING", "starts at b accepts only ="),
        ("SELECT * FROM t WHERE v CONTAINS 1 ALLOW FILTERING", "which column v is not"),
        ("SELECT DISTINCT k, j FROM t WHERE v = 1 ALLOW FILTERING", "filters on regular columns"),
        ("SELECT * FROM t GROUP BY k", "whole partition key"),
        ("SELECT * FROM t $ GROUP BY b", "cannot group by b"),
        ("SELECT * FROM t $ GROUP BY abs(a)", "cannot group by abs(a)"),
        ("SELECT max(min(v)) FROM t", "another aggregate"),
        ("SELECT * FROM t $ AND a > 1 AND b = 1", "a must be restricted with = or IN, because it precedes b"),
        ("SELECT * FROM t $ AND a = 1 AND (a, b) > (1, 1)", "a is specified more than once"),
        ("SELECT * FROM t $ AND a > 1 AND a >= 2", "only one lower and one upper bound"),
        ("SELECT * FROM t $ AND (a, c) > (1, 1)", "consecutive columns"),
        ("SELECT * FROM t $ AND (a, b) > (1)", "needs 2 values, found 1"),
        ("SELECT * FROM t $ AND a IN (1, null)", "a needs a value"),
        ("SELECT * FROM t WHERE TOKEN(j, k) > 1", "TOKEN(k, j)"),
        ("SELECT * FROM t WHERE TOKEN(k, j) > 1 AND TOKEN(k, j) = 2", "either = or"),
        ("SELECT * FROM t ORDER BY a", "requires the partition key"),
        ("SELECT * FROM t WHERE k = 1 AND j IN (1, 2) ORDER BY a", "cannot be paged"),
        ("SELECT * FROM t PER PARTITION LIMIT 0", "must be at least 1"),
        ("SELECT k, s FROM t $ AND a = 1", "only static columns"),
        ("SELECT deleted(s) FROM t", "deleted() does not apply to the static column s"),
        ("SELECT row_ttl(s) FROM t", "row_ttl() does not apply to the static column s"),
        ("SELECT DISTINCT k, s FROM t", "must select the partition key"),
        ("SELECT DISTINCT v FROM t $", "not v"),
        ("INSERT INTO t (k, j, s, a) VALUES (1, 1, 1, 1)", "clustering keys are missing: b"),
        ("INSERT INTO t JSON '{\"k\": 1, \"j\": 1, \"s\": 1}'", "a needs a value"),
        ("UPDATE t SET s = 1 $ AND a = 1", "only static columns"),
        ("DELETE v FROM t $ AND a = 1 AND b > 1", "missing: b; it must be restricted"),
        ("DELETE FROM t WHERE TOKEN(k, j) = 1", "must restrict the partition key"),
        (&format!("SELECT * FROM t $ AND a IN ({many}) AND b IN ({many})"), "more than 10000 keys"),
        (&format!("DELETE FROM t WHERE k = 1 AND j IN ({many}) AND a IN ({many})"), "more than 10000 keys"),
    ] {
        let error = plan_in(&schema, text).expect_err(text);
        assert!(error.code == ErrorCode::Invalid && error.message.contains(message), "{text}: {error}");
    }
}

#[test]
fn writes_become_changes_to_rows_statics_and_ranges() {
    let schema = clustered(MIXED);
    let check = |text: &str, expected: &[&ChangeKind]| {
        let Ok(Operation::Write(write)) = plan_in(&schema, text) else { panic!("{text}") };
        assert_eq!(
            write.mutation.changes.iter().map(|change| &change.kind).collect::<Vec<_>>(),
            expected,
            "{text}"
        );
    };
    let (row, seven) = (row(&schema, [1, 2, 3]), Some(Bytes::from_static(&[0, 0, 0, 7])));
    let write =
        |cells: &[_]| ChangeKind::Write { row: row.clone(), cells: cells.into(), elements: Vec::new() };
    let statics = &ChangeKind::Write {
        row: vec![STATICS].into(),
        cells: vec![(1, seven.clone())].into(),
        elements: Vec::new(),
    };
    let marker = || (0, Some(Bytes::new()));
    check("INSERT INTO t (k, j, s) VALUES (1, 1, 7)", &[statics]);
    check("INSERT INTO t (k, j, s, c, b, a) VALUES (1, 1, 7, 3, 2, 1)", &[statics, &write(&[marker()])]);
    let json = r#"INSERT INTO t JSON '{"k": 1, "j": 1, "a": 1, "b": 2, "c": 3, "s": 7}'"#;
    check(json, &[statics, &write(&[marker(), (2, None)])]);
    check(&format!("{json} DEFAULT UNSET"), &[statics, &write(&[marker()])]);
    check("UPDATE t SET v = 7, s = 7 $ AND (a, b, c) = (1, 2, 3)", &[statics, &write(&[(2, seven)])]);
    check("DELETE v, v FROM t $ AND (a, b, c) = (1, 2, 3)", &[&write(&[(2, None)])]);
    check("DELETE FROM t $ AND (a, b, c) = (1, 2, 3)", &[&ChangeKind::DeleteRow { row: row.clone() }]);
    check("DELETE FROM t $", &[&ChangeKind::DeleteRange(KeyRange::partition())]);
    check("DELETE FROM t $ AND a > 2 AND a < 1", &[]);
}

#[test]
fn batch_has_one_write_for_each_partition() {
    let text = "BEGIN BATCH DELETE FROM kv WHERE key = 'a'; DELETE FROM t WHERE k = 1 AND j IN (2, 1); \
                UPDATE t SET s = 1 $; DELETE FROM kv USING CONTEXT 'c' WHERE key = 'a'; APPLY BATCH";
    let Ok(Operation::Batch(batch)) = plan_in(&clustered(MIXED), text) else { panic!() };
    let writes = batch.writes.iter().zip(&batch.origins);
    let shape: Vec<_> =
        writes.map(|(write, from)| (write.mutation.changes.len(), from.position, from.statements)).collect();
    assert_eq!((shape, batch.logged), (vec![(2, 1, 2), (2, 2, 2), (1, 2, 1)], true));
    assert_eq!(batch.writes[0].contexts, [(1, "c".to_owned())]);
}

#[test]
fn cell_size_limit_depends_on_the_conflict_mode_and_the_number_of_columns() {
    let session = SessionState { value_bytes_max: 1 << 20, ..SessionState::default() };
    for (mode, count, max) in
        [("siblings", 4, 1 << 18), ("last_write_wins", 4, 1 << 20), ("last_write_wins", 1024, 1 << 19)]
    {
        let (mut schema, columns) =
            (schema(), Vec::from_iter((0..count).map(|n| format!("c{n} text"))).join(", "));
        define(
            &mut schema,
            &format!("CREATE TABLE w (k int PRIMARY KEY, {columns}) WITH conflicts = '{mode}'"),
        );
        let code = |bytes| {
            let update = parse(&format!("UPDATE w SET c0 = '{}' WHERE k = 1", "x".repeat(bytes))).unwrap();
            plan(update, &schema, &session).err().map(|error| error.code)
        };
        assert_eq!([max, max + 1].map(code), [None, Some(ErrorCode::TooLarge)], "{mode}, {count} columns");
    }
}
