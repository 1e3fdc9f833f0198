//! `system_schema.indexes`, and `system."IndexInfo"`, which lists the indexes that this node has built.

use super::cells::{SystemCell, TEXT, text, text_map, text_map_type};
use super::definition::{SystemSource, SystemTable};
use dunlin_cql::schema::describe::index_target;
use dunlin_types::schema::ColumnType;
use dunlin_types::schema::IndexKind;

pub(super) fn definitions() -> Vec<SystemTable> {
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
            rows: defined,
        },
        SystemTable {
            keyspace: "system",
            name: "IndexInfo",
            key_columns: 2,
            // As in Cassandra, `table_name` holds the name of the keyspace.
            columns: vec![("table_name", TEXT), ("index_name", TEXT), ("value", ColumnType::Blob)],
            rows: built,
        },
    ]
}

fn defined(source: &SystemSource<'_>) -> Vec<Vec<SystemCell>> {
    sorted(source.view.schema.indexes().map(|(table, index)| {
        let mut options = index.options.clone();
        options.insert("target".to_owned(), index_target(table, index));
        let options: Vec<_> = options.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
        let kind = if index.kind == IndexKind::Legacy { "COMPOSITES" } else { "CUSTOM" };
        vec![text(&table.keyspace), text(&table.name), text(&index.name), text(kind), text_map(&options)]
    }))
}

fn built(source: &SystemSource<'_>) -> Vec<Vec<SystemCell>> {
    let backend = &source.services.backend;
    let built = source.view.schema.indexes().filter(|(table, index)| backend.is_index_built(table.id, index));
    sorted(built.map(|(table, index)| vec![text(&table.keyspace), text(&index.name), None]))
}

fn sorted(rows: impl Iterator<Item = Vec<SystemCell>>) -> Vec<Vec<SystemCell>> {
    let mut rows: Vec<_> = rows.collect();
    rows.sort_unstable();
    rows
}
