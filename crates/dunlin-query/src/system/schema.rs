//! `system_schema` and `system_virtual_schema`: keyspaces, tables, columns, indexes and user types.

use super::definition::{
    BOOLEAN, DOUBLE, INT, SystemCell, SystemSource, SystemTable, TEXT, UUID, boolean, double, int, text,
    text_map, text_map_type, texts,
};
use dunlin_cql::schema::describe::{cassandra_options, index_target};
use dunlin_cql::syntax::type_name::TypeName;
use dunlin_types::schema::{ColumnKind, ColumnType, IndexKind, KeptOption, Replication, Schema, UserType};
use dunlin_types::{TableDef, TableId};
use std::sync::{Arc, OnceLock};

/// System keyspaces that `system_schema` describes, as in Cassandra.
const LISTED_KEYSPACES: [&str; 3] = ["system", "system_schema", "system_traces"];

/// Returns the columns of `tables` or `views`: the key, and then `own` and the table options, sorted by name.
fn with_option_columns(
    key: &'static str,
    own: &[(&'static str, ColumnType)],
) -> Vec<(&'static str, ColumnType)> {
    let mut columns = vec![
        ("keyspace_name", TEXT),
        (key, TEXT),
        ("additional_write_policy", TEXT),
        ("allow_auto_snapshot", BOOLEAN),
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
        ("incremental_backups", BOOLEAN),
        ("max_index_interval", INT),
        ("memtable", TEXT),
        ("memtable_flush_period_in_ms", INT),
        ("min_index_interval", INT),
        ("read_repair", TEXT),
        ("read_repair_chance", DOUBLE),
        ("speculative_retry", TEXT),
    ];
    columns.extend_from_slice(own);
    columns[2..].sort_by_key(|(name, _)| *name);
    columns
}

fn table_columns() -> Vec<(&'static str, ColumnType)> {
    with_option_columns("table_name", &[("flags", ColumnType::set(TEXT))])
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
    key_columns: usize,
    columns: Vec<(&'static str, ColumnType)>,
) -> SystemTable {
    SystemTable { keyspace, name, key_columns, columns, rows: |_| Vec::new() }
}

pub(super) fn definitions() -> Vec<SystemTable> {
    let described = vec![
        SystemTable {
            keyspace: "system_schema",
            name: "keyspaces",
            key_columns: 1,
            columns: vec![
                ("keyspace_name", TEXT),
                ("durable_writes", BOOLEAN),
                ("replication", text_map_type()),
            ],
            rows: keyspaces,
        },
        SystemTable {
            keyspace: "system_schema",
            name: "tables",
            key_columns: 2,
            columns: table_columns(),
            rows: tables,
        },
        SystemTable {
            keyspace: "system_schema",
            name: "columns",
            key_columns: 3,
            columns: COLUMNS.to_vec(),
            rows: columns,
        },
        SystemTable {
            keyspace: "system_schema",
            name: "dropped_columns",
            key_columns: 3,
            columns: [
                &COLUMNS[..3],
                &[("dropped_time", ColumnType::Timestamp), ("kind", TEXT), ("type", TEXT)],
            ]
            .concat(),
            rows: dropped_columns,
        },
        SystemTable {
            keyspace: "system_schema",
            name: "types",
            key_columns: 2,
            columns: vec![
                ("keyspace_name", TEXT),
                ("type_name", TEXT),
                ("field_names", ColumnType::list(TEXT)),
                ("field_types", ColumnType::list(TEXT)),
            ],
            rows: types,
        },
        empty("system_virtual_schema", "keyspaces", 1, vec![("keyspace_name", TEXT)]),
        empty(
            "system_virtual_schema",
            "tables",
            2,
            vec![("keyspace_name", TEXT), ("table_name", TEXT), ("comment", TEXT)],
        ),
        empty("system_virtual_schema", "columns", 3, COLUMNS.to_vec()),
    ];
    described.into_iter().chain(object_tables()).chain(function_tables()).collect()
}

/// Tables of schema objects that Dunlin does not have. Drivers read them all the same.
fn object_tables() -> Vec<SystemTable> {
    vec![
        empty(
            "system_schema",
            "views",
            2,
            with_option_columns(
                "view_name",
                &[
                    ("base_table_id", UUID),
                    ("base_table_name", TEXT),
                    ("include_all_columns", BOOLEAN),
                    ("where_clause", TEXT),
                ],
            ),
        ),
        empty(
            "system_schema",
            "triggers",
            3,
            vec![
                ("keyspace_name", TEXT),
                ("table_name", TEXT),
                ("trigger_name", TEXT),
                ("options", text_map_type()),
            ],
        ),
    ]
}

/// Tables of user-defined functions, which Dunlin does not have either.
fn function_tables() -> Vec<SystemTable> {
    vec![
        empty(
            "system_schema",
            "functions",
            2,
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
            2,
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
    ]
}

/// Returns the `schema_version` UUID, which is equal on all nodes with the same schema. Drivers wait for
/// schema agreement after each change.
pub fn version(schema: &Schema) -> [u8; 16] {
    let (clock, host) = schema.version();
    let mut hasher = blake3::Hasher::new();
    hasher.update(&clock.0.to_le_bytes());
    hasher.update(&host.0);
    let hash = hasher.finalize();
    let bytes: [u8; 16] = hash.as_bytes()[..16].try_into().expect("a BLAKE3 hash has 32 bytes");
    uuid::Builder::from_custom_bytes(bytes).into_uuid().into_bytes()
}

fn keyspaces(source: &SystemSource<'_>) -> Vec<Vec<SystemCell>> {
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
    let of_roles = source.services.requires_login().then_some("system_auth");
    let local = LISTED_KEYSPACES.into_iter().chain(of_roles).map(|name| {
        vec![text(name), boolean(true), text_map(&[("class", "org.apache.cassandra.locator.LocalStrategy")])]
    });
    source.view.schema.keyspaces().map(row).chain(local).collect()
}

/// Returns the user's tables and then the system tables.
fn all_tables<'a>(source: &'a SystemSource<'_>) -> impl Iterator<Item = &'a TableDef> {
    static SYSTEM: OnceLock<Vec<TableDef>> = OnceLock::new();
    let system = SYSTEM.get_or_init(|| {
        let listed = source.tables.iter().filter(|table| LISTED_KEYSPACES.contains(&table.keyspace));
        let mut tables: Vec<_> = listed.zip(1..).map(|(table, id)| table.to_table_def(TableId(id))).collect();
        tables.sort_by(|a, b| (&a.keyspace, &a.name).cmp(&(&b.keyspace, &b.name)));
        tables
    });
    source.view.schema.tables().chain(system)
}

fn tables(source: &SystemSource<'_>) -> Vec<Vec<SystemCell>> {
    let columns = table_columns();
    let row = |def: &TableDef| {
        let options = cassandra_options(def);
        let id = uuid::Builder::from_custom_bytes(u128::from(def.id.0).to_be_bytes()).into_uuid();
        let cells = columns.iter().map(|(name, ty)| match *name {
            "keyspace_name" => text(&def.keyspace),
            "table_name" => text(&def.name),
            "flags" if def.has_counters() => texts(["compound", "counter"].into_iter().map(str::to_owned)),
            "flags" => texts(std::iter::once("compound".to_owned())),
            "id" => Some(id.as_bytes().to_vec()),
            "dclocal_read_repair_chance" | "read_repair_chance" => double(0.0),
            // These are null unless they differ from their defaults.
            "allow_auto_snapshot" | "cdc" | "incremental_backups" | "memtable" => {
                option_cell(def.kept_options.get(*name)?, ty)
            }
            _ => option_cell(options.get(name)?, ty),
        });
        cells.collect()
    };
    all_tables(source).map(row).collect()
}

fn option_cell(value: &KeptOption, ty: &ColumnType) -> SystemCell {
    match (value, ty) {
        (KeptOption::Scalar(value), ColumnType::Int) => int(value.parse().ok()?),
        (KeptOption::Scalar(value), ColumnType::Double) => double(value.parse().ok()?),
        (KeptOption::Scalar(value), ColumnType::Boolean) => boolean(value.parse().ok()?),
        (KeptOption::Scalar(value), _) => text(value),
        (KeptOption::Map(entries), _) => {
            text_map(&entries.iter().map(|(key, value)| (key.as_str(), value.as_str())).collect::<Vec<_>>())
        }
    }
}

fn types(source: &SystemSource<'_>) -> Vec<Vec<SystemCell>> {
    let row = |def: &Arc<UserType>| {
        let names = def.fields.iter().map(|field| field.name.clone());
        let types = def.fields.iter().map(|field| TypeName::of(&field.ty, field.is_multi_cell).to_string());
        vec![text(&def.keyspace), text(&def.name), texts(names), texts(types)]
    };
    source.view.schema.user_types().map(row).collect()
}

/// Stands in for the user type of a dropped column, which may itself have been dropped.
fn as_tuple(def: UserType) -> ColumnType {
    ColumnType::Tuple(Arc::new(def.fields.into_iter().map(|field| field.ty).collect()))
}

fn dropped_columns(source: &SystemSource<'_>) -> Vec<Vec<SystemCell>> {
    let mut rows = Vec::new();
    for def in source.view.schema.tables() {
        rows.extend(def.dropped_columns.iter().map(|(column, dropped)| {
            vec![
                text(&def.keyspace),
                text(&def.name),
                text(&column.name),
                Some((dropped.0 / 1000).to_be_bytes().to_vec()),
                text(column.kind.name()),
                text(TypeName::of(&column.ty.map_user_types(&as_tuple), column.is_multi_cell).to_string()),
            ]
        }));
    }
    rows.sort_unstable();
    rows
}

fn columns(source: &SystemSource<'_>) -> Vec<Vec<SystemCell>> {
    all_tables(source).flat_map(columns_of).collect()
}

fn columns_of(def: &TableDef) -> impl Iterator<Item = Vec<SystemCell>> {
    let keys = def.partition_key().iter().zip(0..).chain(def.clustering().iter().zip(0..));
    let mut columns: Vec<_> = keys.chain(def.value_columns().map(|column| (column, -1))).collect();
    columns.sort_by_key(|(column, _)| &column.name);
    columns.into_iter().map(|(column, position)| {
        let order = match column.kind {
            ColumnKind::Clustering(order) => order.name().to_lowercase(),
            _ => "none".to_owned(),
        };
        vec![
            text(&def.keyspace),
            text(&def.name),
            text(&column.name),
            text(order),
            text(&column.name),
            text(column.kind.name()),
            int(position),
            text(TypeName::of(&column.ty, column.is_multi_cell).to_string()),
        ]
    })
}

/// Returns `system_schema.indexes`, and `system."IndexInfo"`, which lists the indexes that this node has built.
pub(super) fn index_definitions() -> Vec<SystemTable> {
    vec![
        SystemTable {
            keyspace: "system_schema",
            name: "indexes",
            key_columns: 3,
            columns: vec![
                ("keyspace_name", TEXT),
                ("table_name", TEXT),
                ("index_name", TEXT),
                ("kind", TEXT),
                ("options", text_map_type()),
            ],
            rows: defined_indexes,
        },
        SystemTable {
            keyspace: "system",
            name: "IndexInfo",
            key_columns: 2,
            // As in Cassandra, `table_name` holds the name of the keyspace.
            columns: vec![("table_name", TEXT), ("index_name", TEXT), ("value", ColumnType::Blob)],
            rows: built_indexes,
        },
    ]
}

fn defined_indexes(source: &SystemSource<'_>) -> Vec<Vec<SystemCell>> {
    sorted(source.view.schema.indexes().map(|(table, index)| {
        let mut options = index.options.clone();
        options.insert("target".to_owned(), index_target(table, index));
        let options: Vec<_> = options.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
        let kind = if index.kind == IndexKind::Legacy { "COMPOSITES" } else { "CUSTOM" };
        vec![text(&table.keyspace), text(&table.name), text(&index.name), text(kind), text_map(&options)]
    }))
}

fn built_indexes(source: &SystemSource<'_>) -> Vec<Vec<SystemCell>> {
    let backend = &source.services.backend;
    let built = source.view.schema.indexes().filter(|(table, index)| backend.is_index_built(table.id, index));
    sorted(built.map(|(table, index)| vec![text(&table.keyspace), text(&index.name), None]))
}

fn sorted(rows: impl Iterator<Item = Vec<SystemCell>>) -> Vec<Vec<SystemCell>> {
    let mut rows: Vec<_> = rows.collect();
    rows.sort_unstable();
    rows
}
