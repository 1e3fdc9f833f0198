//! Tests of primary keys, table options and changes to columns.

use super::schema;
use crate::operation::{Operation, SchemaChange};
use crate::schema::describe;
use crate::{PreparedStatement, SessionState, plan};
use dunlin_cql::parse;
use dunlin_types::ErrorCode::{self, Config, Invalid, Syntax};
use dunlin_types::schema::{Compression, ConflictMode, Replication, TableDef};
use dunlin_types::{HostId, Micros};

/// Returns the table that the statements create and then alter.
fn table_after(statements: &[&str]) -> Result<TableDef, (ErrorCode, String)> {
    let (mut schema, mut last) = (schema(), None);
    for text in statements {
        let statement = parse(text).map_err(|e| (e.code, e.message))?;
        let def = match plan(statement, &schema, &SessionState::default()).map_err(|e| (e.code, e.message))? {
            Operation::Schema(SchemaChange::CreateTable(def)) => def,
            Operation::Schema(SchemaChange::AlterTable { from, to }) => from.with_changes(&from, &to),
            Operation::Schema(SchemaChange::AlterColumns { table, change, if_needed }) => {
                let columns = change.apply(&table, if_needed).map_err(|e| (Invalid, e.to_string()))?;
                let altered = TableDef { columns, ..TableDef::clone(&table) };
                assert!(
                    if_needed || change.is_applied(&table, &altered) && !change.is_applied(&table, &table)
                );
                altered
            }
            other => panic!("{text}: {other:?}"),
        };
        let stamp = (Micros(schema.stamp_max().0 + 1), HostId([1; 16]));
        schema.set_table(&def.keyspace, &def.name, stamp, Some(def.clone()));
        last = Some(def);
    }
    Ok(last.unwrap())
}

fn check_rejected(statements: &[&str], code: ErrorCode, part: &str) {
    let error = table_after(statements).unwrap_err();
    assert!(error.0 == code && error.1.contains(part), "{statements:?}: {error:?}");
}

const PLAIN: &str = "CREATE TABLE t (k int PRIMARY KEY, v text)";
const CLUSTERED: &str = "CREATE TABLE t (z text, d int, c int, b int, a int, s int STATIC, v text, \
     PRIMARY KEY ((b, a), c, d),) WITH CLUSTERING ORDER BY (c DESC)";

#[test]
fn clustered_table_is_described_in_cassandras_order() {
    let def = table_after(&[CLUSTERED]).unwrap();
    let text = describe::cassandra_table(&def, false).replace("\n    ", " ");
    let expected = "CREATE TABLE dunlin.t ( b int, a int, c int, d int, s int static, v text, z text, \
         PRIMARY KEY ((b, a), c, d)\n) WITH CLUSTERING ORDER BY (c DESC, d ASC) AND";
    assert!(text.starts_with(expected), "{text}");
    assert_eq!(table_after(&[&describe::table(&def)]), Ok(def));
}

#[test]
fn table_keeps_siblings_unless_it_has_counters_or_cassandras_options() {
    let mode = |rest: &str| table_after(&[&format!("CREATE TABLE t {rest}")]).unwrap().conflicts;
    for rest in [
        "(k int, c int, s int STATIC, PRIMARY KEY (k, c))",
        "(k int, c int, PRIMARY KEY (k, c)) WITH CLUSTERING ORDER BY (c DESC) AND compaction = 'time_window'",
        "(k int PRIMARY KEY, s set<int>, l list<int>, m map<int, int>)",
    ] {
        assert_eq!(mode(rest), ConflictMode::Siblings, "{rest}");
    }
    for rest in [
        "(k int, c int, n counter, PRIMARY KEY (k, c))",
        "(k int, c int, v int, PRIMARY KEY (k, c)) WITH COMPACT STORAGE",
        "(k int PRIMARY KEY, s set<int>) WITH bloom_filter_fp_chance = 0.1",
        "(k int PRIMARY KEY, s set<int>) WITH compaction = {'class': 'LeveledCompactionStrategy'}",
    ] {
        assert_eq!(mode(rest), ConflictMode::LastWriteWins, "{rest}");
    }
}

#[test]
fn invalid_definitions_name_the_problem() {
    for (rest, part) in [
        ("(a int, b int, PRIMARY KEY (a, b, a))", "a is listed more than once"),
        ("(a int, a int, PRIMARY KEY (a))", "Duplicate column 'a'"),
        ("(a int, b int STATIC, PRIMARY KEY (a, b))", "b cannot be static"),
        ("(a int PRIMARY KEY, b int STATIC)", "no clustering columns"),
        ("(a int PRIMARY KEY, b int PRIMARY KEY)", "a table has one PRIMARY KEY"),
        ("(a int)", "add PRIMARY KEY after the key column's type"),
        ("(a duration PRIMARY KEY)", "cannot be a duration"),
        ("(a int, b int, c int, PRIMARY KEY (a, b, c)) WITH CLUSTERING ORDER BY (c ASC)", "out of order"),
        ("(a int PRIMARY KEY, b vector<float, -1>)", "1 to 1048576 dimensions"),
        ("(a int PRIMARY KEY, b frozen<address>)", "Unknown type dunlin.address"),
        ("(a int PRIMARY KEY, b other.address)", "belongs to another keyspace"),
        ("(a int PRIMARY KEY, b list<counter>)", "a counter cannot be part of another type: use bigint"),
        ("(a int PRIMARY KEY, b frozen<map<duration, int>>)", "cannot be a duration"),
        ("(a tuple<list<duration>> PRIMARY KEY)", "cannot be a duration"),
        ("(a int, b set<int>, PRIMARY KEY (a, b))", "b must be frozen"),
        ("(a int PRIMARY KEY) WITH COMPACT STORAGE", "COMPACT STORAGE"),
    ] {
        check_rejected(&[&format!("CREATE TABLE t {rest}")], Invalid, part);
    }
    check_rejected(&[&format!("{PLAIN} WITH conflict = 'x'")], Syntax, "did you mean conflicts?");
    check_rejected(&["CREATE TABLE \"../x\" (k text PRIMARY KEY)"], Config, "1 to 222 letters, digits");
    let keyspace =
        "CREATE KEYSPACE k WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 0}";
    check_rejected(&[keyspace], Config, "between 1 and 16");
    check_rejected(&["DROP INDEX i"], Invalid, "Index 'dunlin.i' doesn't exist");
    check_rejected(&["DESCRIBE TYPE address"], Invalid, "Type 'address' not found");
    check_rejected(&["DROP MATERIALIZED VIEW v"], Invalid, "materialized views are not supported");
}

#[test]
fn invalid_alterations_name_the_problem() {
    for (rest, part) in [
        ("ADD (a int, a int)", "already has a column named a"),
        ("ADD s int STATIC", "no clustering columns"),
        ("DROP k", "part of the primary key"),
        ("DROP COMPACT STORAGE", "DROP COMPACT STORAGE are not supported"),
        ("DROP compact", "no column named compact"),
        ("DROP v USING TIMESTAMP -1", "non-negative"),
        ("DROP x", "no column named x"),
        ("RENAME v TO w", "only primary key columns"),
        ("RENAME k TO v", "already has a column named v"),
        ("ALTER v TYPE blob", "not supported"),
    ] {
        check_rejected(&[PLAIN, &format!("ALTER TABLE t {rest}")], Invalid, part);
    }
    for rest in ["ADD IF NOT EXISTS v int", "DROP IF EXISTS x", "RENAME IF EXISTS x TO y"] {
        assert_eq!(table_after(&[PLAIN, &format!("ALTER TABLE t {rest}")]), table_after(&[PLAIN]));
    }
}

#[test]
fn column_ids_are_never_reused_and_survive_the_stored_definition() {
    for create in [PLAIN, CLUSTERED] {
        let steps =
            [create, "ALTER TABLE t ADD x int", "ALTER TABLE t DROP (x, v)", "ALTER TABLE t ADD x blob"];
        let tables = [1, 2, 3, 4].map(|count| table_after(&steps[..count]).unwrap());
        assert!(tables[3].columns.is_dropped(tables[1].column("x").unwrap().id));
        assert_eq!(describe::stored_table(&tables[0]), describe::table(&tables[0]));
        for def in tables {
            assert_eq!(table_after(&[&describe::stored_table(&def)]), Ok(def));
        }
    }
}

#[test]
fn cassandras_options_take_effect_or_are_kept() {
    let alter = "ALTER TABLE t WITH gc_grace_seconds = '60' AND bloom_filter_fp_chance = 0.1 AND comment = 5 \
         AND compaction = {'class': 'TimeWindowCompactionStrategy', 'compaction_window_size': 2} \
         AND compression = {'class': 'DeflateCompressor'} AND speculative_retry = 'MIN(5ms, 95PERCENTILE)'";
    let def = table_after(&[PLAIN, alter]).unwrap();
    let window =
        |def: &TableDef| def.compaction.window().map(|window| (window.seconds, window.ticks_per_second));
    assert_eq!((window(&def), def.compression), (Some((172_800, 1_000_000)), Compression::Zstd));
    let hours = "{'class': 'TimeWindowCompactionStrategy', 'compaction_window_unit': 'HOURS', \
         'timestamp_resolution': 'MILLISECONDS'}";
    for (value, expected) in [(hours, (3_600, 1_000)), ("'time_window'", (86_400, 1_000_000))] {
        let def = table_after(&[PLAIN, alter, &format!("ALTER TABLE t WITH compaction = {value}")]).unwrap();
        assert_eq!(window(&def), Some(expected));
        assert_eq!(table_after(&[&describe::table(&def)]), Ok(def));
    }
    assert_eq!((def.gc_grace_s, &*def.speculative_retry), (60, "95p"));
    for text in [describe::table(&def), describe::cassandra_table(&def, false)] {
        assert!(text.contains("TimeWindow") && text.contains("fp_chance = 0.1"), "{text}");
        assert_eq!(table_after(&[&text]).as_ref(), Ok(&def));
    }
    let leveled = table_after(&[PLAIN, alter, "ALTER TABLE t WITH compaction = 'leveled'"]).unwrap();
    assert!(!describe::table(&leveled).contains("TimeWindow"));
}

#[test]
fn options_of_cassandra_4_become_those_of_cassandra_5() {
    let with = |option: &str| table_after(&[&format!("{PLAIN} WITH {option}")]).unwrap();
    for (old, new) in [
        (
            "compression = {'sstable_compression': 'LZ4Compressor', 'chunk_length_kb': 64, 'crc_check_chance': 1}",
            "compression = {'class': 'LZ4Compressor', 'chunk_length_in_kb': 64}",
        ),
        ("compression = {'sstable_compression': ''}", "compression = {'enabled': false}"),
        (
            "compaction = {'class': 'DateTieredCompactionStrategy', 'base_time_seconds': 60}",
            "compaction = {'class': 'TimeWindowCompactionStrategy'}",
        ),
    ] {
        assert_eq!(with(old), with(new), "{old}");
    }
}

#[test]
fn invalid_options_have_cassandras_error_classes() {
    for (name, value, code) in [
        ("no_such_option", "1", Syntax),
        ("gc_grace_seconds", "1.5", Syntax),
        ("caching", "'ALL'", Syntax),
        ("gc_grace_seconds", "-1", Config),
        ("caching", "{'keys': 'x'}", Config),
        ("compaction", "{}", Config),
        ("compaction", "'fast'", Config),
        ("compaction", "{'class': 'TimeWindow'}", Config),
        ("compaction", "{'class': 'LeveledCompactionStrategy', 'x': 1}", Config),
        ("compression", "{'class': 'LZ4Compressor', 'enabled': false}", Config),
        ("compression", "{'class': 'LZ4Compressor', 'sstable_compression': 'LZ4Compressor'}", Config),
        ("compression", "{'class': 'LZ4Compressor', 'compression_level': 3}", Config),
        ("compression", "{'class': 'ZstdCompressor', 'lz4_compressor_type': 'high'}", Config),
        ("min_index_interval", "4096", Config),
        ("storage_layout", "{'column_ids': '2 2', 'last_column_id': 2}", Config),
    ] {
        check_rejected(&[&format!("{PLAIN} WITH {name} = {value}")], code, name);
    }
}

#[test]
fn only_multi_cell_columns_need_rows() {
    for (written, described, is_multi_cell) in [
        ("SET<varchar>", "set<text>", true),
        ("map<int, tuple<list<int>>>", "map<int, frozen<tuple<frozen<list<int>>>>>", true),
        ("frozen<frozen<list<set<int>>>>", "frozen<list<frozen<set<int>>>>", false),
        ("frozen<list<vector<set<int>,2>>>", "frozen<list<vector<set<int>, 2>>>", false),
        ("vector<frozen<list<set<int>>>,2>", "vector<frozen<list<frozen<set<int>>>>, 2>", false),
        ("frozen<vector<float,3>>", "vector<float, 3>", false),
    ] {
        let def = table_after(&[&format!("CREATE TABLE t (k int PRIMARY KEY, v {written})")]).unwrap();
        assert!(describe::table(&def).contains(&format!("v {described})")), "{written}");
        assert_eq!(def.has_multi_cell_columns(), is_multi_cell);
    }
}

#[test]
fn only_tinyint_arithmetic_gives_a_marker_its_type() {
    let mut schema = schema();
    super::define(&mut schema, "CREATE TABLE t (k int PRIMARY KEY, v tinyint)");
    let prepare = |text| {
        let statement = dunlin_cql::parse_with_markers(text).unwrap();
        PreparedStatement::new(statement, &schema, &SessionState::default()).map(drop)
    };
    assert_eq!(prepare("UPDATE t SET v = 2 * ? WHERE k = 1"), Ok(()));
    assert!(prepare("UPDATE t SET v = 1 WHERE k = 2 * ?").is_err());
}

#[test]
fn replication_without_a_factor_keeps_the_previous_one() {
    let per_center = |count| Replication::NetworkTopology([("replication_factor".to_owned(), count)].into());
    for (start, class, expected) in [
        ("CREATE KEYSPACE k", "SimpleStrategy", Replication::Simple(1)),
        ("CREATE KEYSPACE k", "NetworkTopologyStrategy", per_center(1)),
        ("ALTER KEYSPACE dunlin", "SimpleStrategy", Replication::Simple(3)),
        ("ALTER KEYSPACE dunlin", "NetworkTopologyStrategy", per_center(3)),
    ] {
        match super::planned(&format!("{start} WITH replication = {{'class': '{class}'}}")) {
            Ok(Operation::Schema(
                SchemaChange::CreateKeyspace(def) | SchemaChange::AlterKeyspace { to: def, .. },
            )) => {
                assert_eq!(def.replication, expected);
            }
            other => panic!("{start}, {class}: {other:?}"),
        }
    }
}

#[test]
fn factors_of_data_centers_are_not_dropped_by_omission() {
    let mut schema = schema();
    super::define(
        &mut schema,
        "CREATE KEYSPACE k WITH replication = {'class': 'NetworkTopologyStrategy', 'a': 3}",
    );
    for class in ["SimpleStrategy", "NetworkTopologyStrategy"] {
        let alter = parse(&format!("ALTER KEYSPACE k WITH replication = {{'class': '{class}'}}")).unwrap();
        assert_eq!(plan(alter, &schema, &SessionState::default()).unwrap_err().code, Config);
    }
}

#[test]
fn options_that_only_cassandra_has_select_last_write_wins() {
    for (options, expected) in [
        ("gc_grace_seconds = 5 AND compaction = 'tiered' AND comment = 'c'", ConflictMode::Siblings),
        ("bloom_filter_fp_chance = 0.01", ConflictMode::LastWriteWins),
        ("compression = {'enabled': false}", ConflictMode::LastWriteWins),
        ("conflicts = 'siblings' AND cdc = false", ConflictMode::Siblings),
    ] {
        assert_eq!(
            table_after(&[&format!("{PLAIN} WITH {options}")]).unwrap().conflicts,
            expected,
            "{options}"
        );
    }
}

#[test]
fn compaction_is_described_as_cassandra_accepts_it() {
    let described = |compaction| {
        let def = table_after(&[&format!("{PLAIN} WITH compaction = {{'class': {compaction}}}")]).unwrap();
        describe::cassandra_table(&def, false)
    };
    assert!(!described("'UnifiedCompactionStrategy', 'min_threshold': 4").contains("threshold"));
    let text = described(
        "'TimeWindowCompactionStrategy', 'compaction_window_unit': 'SECONDS', 'compaction_window_size': 61",
    );
    assert!(text.contains("'compaction_window_size': '2', 'compaction_window_unit': 'MINUTES'"), "{text}");
}
