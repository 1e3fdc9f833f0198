//! Tests that replaying `DESCRIBE` output recreates the same schema.

use super::*;
use crate::schema::test_support::schema_of;
use dunlin_types::schema::{
    ColumnKind, ColumnType, Columns, Compression, ConflictMode, KeyspaceDef, Replication,
};
use proptest::prelude::*;
use std::collections::BTreeMap;

fn text() -> impl Strategy<Value = String> {
    "[a-z'\\\\é \t\r\n;\"$/*\u{feff}-]{0,12}"
}

fn keyspace_def() -> impl Strategy<Value = KeyspaceDef> {
    let replication = prop_oneof![
        (1u32..=16).prop_map(Replication::Simple),
        prop::collection::btree_map(
            text().prop_filter("reserved", |t| t != "class" && t != "replication_factor"),
            1u32..=16,
            1..4
        )
        .prop_filter("at most 32 replicas in all", |map: &BTreeMap<_, _>| map.values().sum::<u32>() <= 32)
        .prop_map(|map: BTreeMap<_, _>| Replication::NetworkTopology(map)),
    ];
    ("[a-zA-Z0-9_]{1,10}", replication, any::<bool>(), any::<bool>())
        .prop_filter("reserved", |(name, ..)| !name.starts_with("system"))
        .prop_map(|(name, replication, sloppy_quorum, durable_writes)| KeyspaceDef {
            name,
            replication,
            sloppy_quorum,
            was_sloppy: false,
            durable_writes,
            id: 0,
        })
}

fn table_def() -> impl Strategy<Value = TableDef> {
    let names = ("[a-zA-Z0-9_]{1,10}", "[a-zA-Z \"']{1,8}", "[0-9_]{1,8}");
    let types = (
        prop::sample::select(ColumnType::SCALARS.to_vec())
            .prop_filter("a key type", |ty| !matches!(ty, ColumnType::Duration | ColumnType::Counter)),
        prop::sample::select(ColumnType::SCALARS.to_vec())
            .prop_filter("allows all options", |ty| *ty != ColumnType::Counter),
    );
    let modes = (
        prop::sample::select(&[ConflictMode::Siblings, ConflictMode::LastWriteWins][..]),
        prop::sample::select(&[Compression::Lz4, Compression::Zstd, Compression::None][..]),
        prop::sample::select(&[Compaction::Leveled, Compaction::Tiered][..]),
        prop::sample::select(&["99p", "99.9p", "50ms", "none"][..]),
    );
    (names, types, modes, 0u32..1000, 0u32..1_000_000, text(), any::<bool>()).prop_map(
        |(
            names,
            types,
            (conflicts, compression, compaction, retry),
            ttl,
            gc_grace_s,
            comment,
            is_compact,
        )| TableDef {
            is_compact,
            default_time_to_live_s: ttl,
            gc_grace_s,
            compression,
            compaction,
            speculative_retry: retry.into(),
            comment,
            ..TableDef::new(
                TableId(0),
                "fast",
                &names.0,
                Columns::new([
                    (names.1, types.0, ColumnKind::PartitionKey),
                    (names.2, types.1, ColumnKind::Regular),
                ])
                .unwrap(),
                conflicts,
            )
        },
    )
}

/// Returns the schema of a newly bootstrapped cluster.
fn bootstrap_schema() -> Schema {
    let mut schema = Schema::default();
    define(
        &mut schema,
        "CREATE KEYSPACE dunlin WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 1}",
    );
    define(&mut schema, "CREATE TABLE dunlin.kv (key text PRIMARY KEY, value text)");
    schema
}

/// Returns the definitions without table ids, which are regenerated on replay.
fn definitions(schema: &Schema) -> (Vec<KeyspaceDef>, Vec<TableDef>) {
    let tables = schema.tables().map(|def| TableDef { id: TableId(0), ..def.clone() });
    (schema.keyspaces().cloned().collect(), tables.collect())
}

#[test]
fn schema_of_a_new_cluster_can_be_replayed_on_another() {
    let replayed = schema_of(&describe::schema(&schema_of("")).concat());
    assert_eq!(
        Vec::from_iter(replayed.tables().map(|def| def.name.as_str())),
        ["blobs", "counts", "docs", "kv"]
    );
}

#[test]
fn default_table_is_described_with_if_not_exists() {
    let mut schema = bootstrap_schema();
    let statements = describe::schema(&schema);
    let starts = [
        "CREATE KEYSPACE IF NOT EXISTS dunlin",
        "ALTER KEYSPACE dunlin",
        "CREATE TABLE IF NOT EXISTS dunlin.kv",
        "ALTER TABLE dunlin.kv",
    ];
    assert_eq!(statements.len(), starts.len());
    assert!(
        statements.iter().zip(starts).all(|(statement, start)| statement.starts_with(start)),
        "{statements:?}"
    );
    // A different table with the same name must not be described with IF NOT EXISTS.
    let stamp = (Micros(schema.stamp_max().0 + 1), HostId([1; 16]));
    let other = TableDef {
        columns: Columns::new([
            ("key", ColumnType::Text, ColumnKind::PartitionKey),
            ("value", ColumnType::Blob, ColumnKind::Regular),
        ])
        .unwrap(),
        ..schema.table("dunlin", "kv").unwrap().clone()
    };
    schema.set_table("dunlin", "kv", stamp, Some(other));
    assert!(
        describe::schema(&schema)[2].starts_with("CREATE TABLE dunlin.kv (key text PRIMARY KEY, value blob)")
    );
}

/// Generates a schema: the bootstrap schema with altered options, plus further keyspaces and tables.
fn any_schema() -> impl Strategy<Value = Schema> {
    let keyspaces = prop::collection::vec((keyspace_def(), prop::collection::vec(table_def(), 0..4)), 0..4);
    (keyspaces, prop::option::of(keyspace_def()), prop::option::of(table_def())).prop_map(
        |(keyspaces, default_keyspace, kv)| {
            let mut schema = bootstrap_schema();
            let mut clock = schema.stamp_max().0;
            let mut stamp = || {
                clock += 1;
                (Micros(clock), HostId([1; 16]))
            };
            if let Some(def) = default_keyspace {
                schema.set_keyspace("dunlin", stamp(), Some(KeyspaceDef { name: "dunlin".into(), ..def }));
            }
            if let Some(def) = kv {
                let existing = schema.table("dunlin", "kv").unwrap().clone();
                let altered = TableDef {
                    default_time_to_live_s: def.default_time_to_live_s,
                    gc_grace_s: def.gc_grace_s,
                    compaction: def.compaction,
                    compression: def.compression,
                    speculative_retry: def.speculative_retry,
                    comment: def.comment,
                    ..existing
                };
                schema.set_table("dunlin", "kv", stamp(), Some(altered));
            }
            for (keyspace, tables) in keyspaces {
                let name = keyspace.name.clone();
                schema.set_keyspace(&name, stamp(), Some(keyspace));
                for def in tables {
                    let table = def.name.clone();
                    schema.set_table(
                        &name,
                        &table,
                        stamp(),
                        Some(TableDef { keyspace: name.clone(), ..def }),
                    );
                }
            }
            schema
        },
    )
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(150))]

    #[test]
    fn a_described_keyspace_is_recreated(def in keyspace_def()) {
        let empty = Schema::default();
        let statement = parse(&describe::keyspace(&def)).unwrap();
        let operation = plan(statement, &empty, &SessionState::default()).unwrap();
        prop_assert_eq!(operation, Operation::Schema(SchemaChange::CreateKeyspace(def)));
    }

    #[test]
    fn a_keyspace_in_cassandras_layout_is_recreated(def in keyspace_def()) {
        let text = describe::cassandra_keyspace(&def);
        prop_assert_eq!(text.contains("sloppy_quorum"), def.sloppy_quorum);
        let operation = plan(parse(&text).unwrap(), &Schema::default(), &SessionState::default()).unwrap();
        let def = KeyspaceDef { sloppy_quorum: false, ..def };
        prop_assert_eq!(operation, Operation::Schema(SchemaChange::CreateKeyspace(def)));
    }

    #[test]
    fn a_table_in_cassandras_layout_is_recreated(def in table_def()) {
        let text = describe::cassandra_table(&def, false);
        prop_assert_eq!(text.contains("conflicts = "), def.conflicts == ConflictMode::Siblings);
        let operation = plan(parse(&text).unwrap(), &schema(), &SessionState::default()).unwrap();
        prop_assert_eq!(operation, Operation::Schema(SchemaChange::CreateTable(def)));
    }

    #[test]
    fn a_described_table_is_recreated(def in table_def()) {
        let statement = parse(&describe::table(&def)).unwrap();
        let operation = plan(statement, &schema(), &SessionState::default()).unwrap();
        prop_assert_eq!(operation, Operation::Schema(SchemaChange::CreateTable(def)));
    }

    #[test]
    fn replaying_a_described_schema_recreates_it(described in any_schema()) {
        let statements = describe::schema(&described);
        let text = statements.join("\n");
        // Split the text into statements as the tools do for a file.
        let cut: Vec<_> = dunlin_cql::syntax::splitter::statements(&text).map(|piece| piece.text).collect();
        prop_assert_eq!(&cut, &statements);
        for mut schema in [Schema::default(), bootstrap_schema()] {
            for statement in &cut {
                define(&mut schema, statement);
            }
            prop_assert_eq!(definitions(&schema), definitions(&described));
            prop_assert_eq!(&describe::schema(&schema), &statements);
        }
        for def in described.keyspaces() {
            let mut schema = bootstrap_schema();
            for s in &describe::keyspace_and_tables(&described, &def.name) {
                define(&mut schema, s);
            }
            prop_assert_eq!(schema.keyspace(&def.name), Some(def));
        }
    }
}
