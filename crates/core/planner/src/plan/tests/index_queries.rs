//! The indexes that queries use, and the reasons for rejecting one. What is valid is compared with Cassandra in
//! `tests/differential`.

use super::*;
use crate::value::index_term::TermEncoder;
use dunlin_types::schema::{IndexDef, IndexId, IndexKind, IndexTarget, Similarity};

fn planned_with_indexes(statement: &str) -> Result<Operation, PlanError> {
    let mut schema = schema();
    let columns =
        "k int, c int, n int, old int, name text, done boolean, m map<int, int>, x int, v vector<float, 2>";
    define(&mut schema, &format!("CREATE TABLE t ({columns}, PRIMARY KEY (k, c))"));
    let mut table = TableDef::clone(schema.table("dunlin", "t").unwrap());
    for (id, name) in (1..).zip(["done", "c", "n", "old", "name", "m", "v"]) {
        let mut index = IndexDef::new(IndexId(id), name, table.column(name).unwrap().id, IndexTarget::Full);
        index.kind = IndexKind::StorageAttached;
        match name {
            "old" => index.kind = IndexKind::Legacy,
            "name" => index.text.ignore_case = true,
            "m" => index.target = IndexTarget::Keys,
            "v" => index.kind = IndexKind::Vector(Similarity::Cosine),
            _ => {}
        }
        table.indexes.push(index);
    }
    schema.set_table("dunlin", "t", (Micros(100), HostId([1; 16])), Some(table));
    plan(parse(statement).unwrap(), &schema, &SessionState::default())
}

#[test]
fn most_selective_usable_index_comes_first() {
    for (clauses, expected) in [
        ("done = true AND n > 1 AND name = 'A'", &["name", "done", "n"][..]),
        ("done = true AND n > 1 AND n < 5", &["n", "done"]),
        ("m CONTAINS KEY 1 AND m CONTAINS KEY 2", &["m"]),
        ("c > 1", &["c"]),
        ("name LIKE 'A%' AND n = 1", &["n", "name"]),
        ("name LIKE '%A' ALLOW FILTERING", &[]),
        ("k = 1 AND c > 1 AND n = 1", &["n"]),
        ("n = 1 ORDER BY v ANN OF [1, 0] LIMIT 1", &["n"]),
        ("old > 1 ALLOW FILTERING", &["old"]),
        ("k = 1 AND old > 1 ORDER BY c DESC ALLOW FILTERING", &[]),
        ("name > 'a' AND m CONTAINS 1 AND n IN (1, 2) ALLOW FILTERING", &[]),
        ("k = 1 AND c = 1 AND n = 1", &[]),
        ("k = 1 AND n = 1 USING CONSISTENCY SERIAL", &[]),
    ] {
        let planned = planned_with_indexes(&format!("SELECT * FROM t WHERE {clauses}"));
        let Ok(Operation::Select(SelectOperation { table, indexes, .. })) = planned else {
            panic!("{clauses}: {planned:?}")
        };
        let used = indexes.iter().map(|predicate| {
            let index = table.indexes.iter().find(|index| index.id == predicate.index).unwrap();
            let encoder = TermEncoder::new(&table.column(&index.name).unwrap().ty, index.target, index.text);
            assert!(!encoder.range(&predicate.tests).unwrap().is_empty(), "{clauses}");
            index.name.as_str()
        });
        assert_eq!(used.collect::<Vec<_>>(), expected, "{clauses}");
    }
}

#[test]
fn sasi_options_with_other_results_are_rejected_by_name() {
    for (options, name) in [
        ("'analyzer_class': 'org.apache.cassandra.index.sasi.analyzer.StandardAnalyzer'", "analyzer_class"),
        ("'analyzed': 'true'", "StandardAnalyzer"),
        ("'is_literal': 'false'", "is_literal"),
    ] {
        let class = "org.apache.cassandra.index.sasi.SASIIndex";
        let statement =
            format!("CREATE CUSTOM INDEX ON t (name) USING '{class}' WITH OPTIONS = {{{options}}}");
        let error = planned_with_indexes(&statement).unwrap_err();
        assert!(error.code == ErrorCode::Config && error.message.contains(name), "{options}: {error:?}");
    }
}

#[test]
fn errors_say_what_an_index_cannot_do() {
    for (statement, reason) in [
        ("SELECT * FROM t WHERE old = 1 AND x = 1", "column x has no index"),
        ("SELECT * FROM t WHERE old = 1 AND n = 1", "index on old was created without USING 'sai'"),
        ("SELECT * FROM t WHERE old > 1", "a range of old needs an index that was created with USING 'sai'"),
        ("SELECT * FROM t WHERE name > 'a'", "type text, such as name, supports only ="),
        ("SELECT * FROM t WHERE name LIKE '%a'", "a pattern that starts with %"),
        ("SELECT * FROM t WHERE name LIKE '%%'", "at least one character"),
        ("SELECT * FROM t WHERE n LIKE 1", "LIKE requires text"),
        ("SELECT * FROM t WHERE m CONTAINS 1", "no index on values(m)"),
        ("SELECT * FROM t ORDER BY v ANN OF [0, 0] LIMIT 1", "vector of zeros"),
        ("SELECT * FROM t ORDER BY v ANN OF [1, 0] LIMIT 1 USING CONSISTENCY SERIAL", "use QUORUM"),
        ("UPDATE t SET v = [NaN, 1] WHERE k = 1 AND c = 1 IF EXISTS", "cannot score"),
        (r#"INSERT INTO t JSON '{"k": 1, "c": 1, "v": [0, 0]}'"#, "vector of zeros"),
        ("WATCH * FROM t WHERE n = 1", "WATCH does not support filters"),
    ] {
        let error = planned_with_indexes(statement).unwrap_err();
        assert!(error.code == ErrorCode::Invalid && error.message.contains(reason), "{statement}: {error:?}");
    }
}

#[test]
fn whole_partition_key_has_an_index_only_for_prefixes_of_text() {
    let mut schema = schema();
    define(&mut schema, "CREATE TABLE t (k text, c int, v int, PRIMARY KEY (k, c))");
    define(&mut schema, "CREATE TABLE numbers (k int PRIMARY KEY)");
    let planned = |schema: &Schema, text: &str| plan(parse(text).unwrap(), schema, &SessionState::default());
    for refused in [
        "CREATE INDEX ON numbers (k)",
        "CREATE CUSTOM INDEX ON t (k) USING 'org.apache.cassandra.index.sasi.SASIIndex'",
    ] {
        assert!(planned(&schema, refused).unwrap_err().message.contains("whole partition key"), "{refused}");
    }
    let create = "CREATE INDEX ON dunlin.t (k)";
    assert!(planned(&schema, "SELECT * FROM t WHERE k LIKE 'a%'").unwrap_err().message.contains(create));
    planned(&schema, create).unwrap();

    let mut table = TableDef::clone(schema.table("dunlin", "t").unwrap());
    table.indexes.push(IndexDef::new(IndexId(1), "by_key", table.partition_key()[0].id, IndexTarget::Full));
    schema.set_table("dunlin", "t", (Micros(100), HostId([1; 16])), Some(table));
    for (clauses, is_used) in [
        ("k LIKE 'a%'", true),
        ("k >= 'a' AND k < 'b' ALLOW FILTERING", true),
        ("k = 'a'", false),
        ("k = 'a' AND v = 1 ORDER BY c DESC ALLOW FILTERING", false),
        ("k IN ('a', 'b') AND v = 1 ALLOW FILTERING", false),
    ] {
        let planned = planned(&schema, &format!("SELECT * FROM t WHERE {clauses}"));
        let Ok(Operation::Select(select)) = planned else { panic!("{clauses}: {planned:?}") };
        assert_eq!(!select.indexes.is_empty(), is_used, "{clauses}");
    }
}
