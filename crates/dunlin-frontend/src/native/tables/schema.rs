//! `system_schema` and `system_virtual_schema`: keyspaces, tables and columns.

use super::cells::{
    BOOLEAN, DOUBLE, INT, TEXT, UUID, VirtualCell, boolean, double, int, text, text_map, text_map_type, texts,
};
use super::definition::{VirtualTable, VirtualTableSource};
use dunlin_native::column::ColumnType;
use dunlin_types::TableDef;
use dunlin_types::schema::{Compaction, Compression, Replication, Schema};

/// Appends the option columns that drivers read for tables and views to the given columns.
macro_rules! with_options {
    ($($column:expr,)*) => {
        vec![
            $($column,)*
            ("additional_write_policy", TEXT),
            ("bloom_filter_fp_chance", DOUBLE),
            ("caching", text_map_type()),
            ("cdc", BOOLEAN),
            ("comment", TEXT),
            ("compaction", text_map_type()),
            ("compression", text_map_type()),
            ("crc_check_chance", DOUBLE),
            ("dclocal_read_repair_chance", DOUBLE),
            ("default_time_to_live", INT),
            ("extensions", ColumnType::map(ColumnType::Text, ColumnType::Blob)),
            ("gc_grace_seconds", INT),
            ("id", UUID),
            ("max_index_interval", INT),
            ("memtable_flush_period_in_ms", INT),
            ("min_index_interval", INT),
            ("read_repair", TEXT),
            ("read_repair_chance", DOUBLE),
            ("speculative_retry", TEXT),
        ]
    };
}

const COLUMNS: &[(&str, ColumnType)] = &[
    ("keyspace_name", TEXT),
    ("table_name", TEXT),
    ("column_name", TEXT),
    ("clustering_order", TEXT),
    ("column_name_bytes", ColumnType::Blob),
    ("kind", TEXT),
    ("position", INT),
    ("type", TEXT),
];

/// Defines an empty table for a feature that Dunlin lacks. Drivers fail to connect if the table is missing.
fn empty(
    keyspace: &'static str,
    name: &'static str,
    columns: Vec<(&'static str, ColumnType)>,
) -> VirtualTable {
    VirtualTable { keyspace, name, columns, rows: |_| Vec::new() }
}

pub(super) fn definitions() -> Vec<VirtualTable> {
    vec![
        VirtualTable {
            keyspace: "system_schema",
            name: "keyspaces",
            columns: vec![
                ("keyspace_name", TEXT),
                ("durable_writes", BOOLEAN),
                ("replication", text_map_type()),
            ],
            rows: keyspaces,
        },
        VirtualTable {
            keyspace: "system_schema",
            name: "tables",
            columns: with_options![
                ("keyspace_name", TEXT),
                ("table_name", TEXT),
                ("flags", ColumnType::set(TEXT)),
            ],
            rows: tables,
        },
        VirtualTable { keyspace: "system_schema", name: "columns", columns: COLUMNS.to_vec(), rows: columns },
        empty(
            "system_schema",
            "views",
            with_options![
                ("keyspace_name", TEXT),
                ("view_name", TEXT),
                ("base_table_id", UUID),
                ("base_table_name", TEXT),
                ("include_all_columns", BOOLEAN),
                ("where_clause", TEXT),
            ],
        ),
        empty(
            "system_schema",
            "types",
            vec![
                ("keyspace_name", TEXT),
                ("type_name", TEXT),
                ("field_names", ColumnType::list(TEXT)),
                ("field_types", ColumnType::list(TEXT)),
            ],
        ),
        empty(
            "system_schema",
            "indexes",
            vec![
                ("keyspace_name", TEXT),
                ("table_name", TEXT),
                ("index_name", TEXT),
                ("kind", TEXT),
                ("options", text_map_type()),
            ],
        ),
        empty(
            "system_schema",
            "triggers",
            vec![
                ("keyspace_name", TEXT),
                ("table_name", TEXT),
                ("trigger_name", TEXT),
                ("options", text_map_type()),
            ],
        ),
        empty(
            "system_schema",
            "functions",
            vec![
                ("keyspace_name", TEXT),
                ("function_name", TEXT),
                ("argument_types", ColumnType::list(TEXT)),
                ("argument_names", ColumnType::list(TEXT)),
                ("body", TEXT),
                ("called_on_null_input", BOOLEAN),
                ("language", TEXT),
                ("return_type", TEXT),
            ],
        ),
        empty(
            "system_schema",
            "aggregates",
            vec![
                ("keyspace_name", TEXT),
                ("aggregate_name", TEXT),
                ("argument_types", ColumnType::list(TEXT)),
                ("final_func", TEXT),
                ("initcond", TEXT),
                ("return_type", TEXT),
                ("state_func", TEXT),
                ("state_type", TEXT),
            ],
        ),
        empty("system_virtual_schema", "keyspaces", vec![("keyspace_name", TEXT)]),
        empty(
            "system_virtual_schema",
            "tables",
            vec![("keyspace_name", TEXT), ("table_name", TEXT), ("comment", TEXT)],
        ),
        empty("system_virtual_schema", "columns", COLUMNS.to_vec()),
    ]
}

/// Returns the `schema_version` UUID, which is equal on all nodes with the same schema. Drivers wait for
/// schema agreement after each change.
pub(in crate::native) fn version(schema: &Schema) -> [u8; 16] {
    let (clock, host) = schema.version();
    let mut hasher = blake3::Hasher::new();
    hasher.update(&clock.0.to_le_bytes());
    hasher.update(&host.0);
    let hash = hasher.finalize();
    let bytes: [u8; 16] = hash.as_bytes()[..16].try_into().expect("a BLAKE3 hash has 32 bytes");
    uuid::Builder::from_custom_bytes(bytes).into_uuid().into_bytes()
}

fn keyspaces(source: &VirtualTableSource<'_>) -> Vec<Vec<VirtualCell>> {
    let row = |def: &dunlin_types::KeyspaceDef| {
        let replication = match &def.replication {
            Replication::Simple(factor) => text_map(&[
                ("class", "org.apache.cassandra.locator.SimpleStrategy"),
                ("replication_factor", &factor.to_string()),
            ]),
            Replication::NetworkTopology(centers) => {
                let factors: Vec<String> = centers.values().map(u32::to_string).collect();
                let mut entries = vec![("class", "org.apache.cassandra.locator.NetworkTopologyStrategy")];
                entries.extend(centers.keys().map(String::as_str).zip(factors.iter().map(String::as_str)));
                text_map(&entries)
            }
        };
        vec![text(&def.name), boolean(def.durable_writes), replication]
    };
    // cqlsh lists no roles or permissions unless `system_auth` exists.
    let of_roles = source.services.requires_login().then(|| {
        let replication = text_map(&[("class", "org.apache.cassandra.locator.LocalStrategy")]);
        vec![text("system_auth"), boolean(true), replication]
    });
    source.view.schema.keyspaces().map(row).chain(of_roles).collect()
}

fn tables(source: &VirtualTableSource<'_>) -> Vec<Vec<VirtualCell>> {
    source.view.schema.tables().map(table).collect()
}

fn table(def: &TableDef) -> Vec<VirtualCell> {
    let seconds = |s: u32| int(i32::try_from(s).unwrap_or(i32::MAX));
    let compaction = match def.compaction {
        Compaction::Leveled => "org.apache.cassandra.db.compaction.LeveledCompactionStrategy",
        Compaction::Tiered => "org.apache.cassandra.db.compaction.SizeTieredCompactionStrategy",
    };
    let compression = match def.compression {
        Compression::Lz4 => text_map(&[("class", "org.apache.cassandra.io.compress.LZ4Compressor")]),
        Compression::Zstd => text_map(&[("class", "org.apache.cassandra.io.compress.ZstdCompressor")]),
        Compression::None => text_map(&[("enabled", "false")]),
    };
    let id = u128::from(def.id.0).to_be_bytes();
    vec![
        text(&def.keyspace),
        text(&def.name),
        texts(std::iter::once("compound".to_owned())),
        text("99p"),
        double(0.01),
        text_map(&[("keys", "ALL"), ("rows_per_partition", "NONE")]),
        None,
        text(&def.comment),
        text_map(&[("class", compaction)]),
        compression,
        double(1.0),
        double(0.0),
        seconds(def.default_time_to_live_s),
        text_map(&[]),
        seconds(def.gc_grace_s),
        Some(uuid::Builder::from_custom_bytes(id).into_uuid().into_bytes().to_vec()),
        int(2048),
        int(0),
        int(128),
        text("BLOCKING"),
        double(0.0),
        text(&def.speculative_retry),
    ]
}

fn columns(source: &VirtualTableSource<'_>) -> Vec<Vec<VirtualCell>> {
    let column = |def: &TableDef, name: &str, kind: &str, position: i32, column_type: &str| {
        vec![
            text(&def.keyspace),
            text(&def.name),
            text(name),
            text("none"),
            text(name),
            text(kind),
            int(position),
            text(column_type),
        ]
    };
    let of_table = |def: &TableDef| {
        let mut columns = vec![column(
            def,
            &def.partition_key()[0].name,
            "partition_key",
            0,
            def.partition_key()[0].ty.name(),
        )];
        let values = def.value_columns().map(|dunlin_types::schema::ColumnDef { name, ty: of, .. }| {
            column(def, name, "regular", -1, of.name())
        });
        columns.extend(values);
        columns
    };
    source.view.schema.tables().flat_map(of_table).collect()
}
