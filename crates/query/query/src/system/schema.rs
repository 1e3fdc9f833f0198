//! `system_schema` and `system_virtual_schema`: keyspaces, tables, columns, indexes and user types.

use super::source::{
    SystemCell, SystemRows, SystemSource, bigint, blob, boolean, double, int, sorted, text, text_map, texts,
};
use dunlin_cql::syntax::type_name::TypeName;
use dunlin_cql::system;
use dunlin_cql::text::column_list;
use dunlin_planner::schema::describe::{cassandra_options, dropped_type, index_target, table_uuid};
use dunlin_planner::schema::system_tables;
use dunlin_types::TableDef;
use dunlin_types::schema::{
    ColumnDef, ColumnKind, ColumnType, FieldDef, IndexKind, KeptOption, Replication, Schema, SortOrder,
    UserType,
};
use std::sync::Arc;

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

pub(super) fn keyspaces(source: &SystemSource<'_>) -> SystemRows {
    let row = |def: &dunlin_types::KeyspaceDef| {
        let replication = match &def.replication {
            Replication::Simple(factor) => text_map(&[
                ("class", "org.apache.cassandra.locator.SimpleStrategy"),
                ("replication_factor", factor.to_string().as_str()),
            ]),
            Replication::NetworkTopology(centers) => {
                let mut entries =
                    vec![("class", "org.apache.cassandra.locator.NetworkTopologyStrategy".to_owned())];
                entries.extend(centers.iter().map(|(name, factor)| (name.as_str(), factor.to_string())));
                text_map(&entries)
            }
        };
        vec![text(&def.name), boolean(def.durable_writes), replication]
    };
    let local = system::KEYSPACES.into_iter().filter(|name| !system::is_virtual(name)).map(|name| {
        vec![text(name), boolean(true), text_map(&[("class", "org.apache.cassandra.locator.LocalStrategy")])]
    });
    source.view.schema.keyspaces().map(row).chain(local).collect()
}

pub(super) fn virtual_keyspaces() -> SystemRows {
    let names = system::KEYSPACES.into_iter().filter(|name| system::is_virtual(name));
    names.map(|name| vec![text(name)]).collect()
}

/// Returns the requested tables among those that the queried keyspace describes, the user's first.
fn all_tables<'a>(source: &'a SystemSource<'_>) -> impl Iterator<Item = &'a TableDef> {
    let is_virtual = system::is_virtual(&source.query.table.keyspace);
    let all = system_tables::with_user_tables(&source.view.schema);
    source.requested(all.filter(|def| system::is_virtual(&def.keyspace) == is_virtual)).into_iter()
}

pub(super) fn tables(source: &SystemSource<'_>) -> SystemRows {
    let row = |def: &TableDef| {
        let options = cassandra_options(def);
        let id = table_uuid(def);
        let cells = system_tables::columns(source.query.table).map(|ColumnDef { name, ty, .. }| {
            match name.as_str() {
                "keyspace_name" => text(&def.keyspace),
                "table_name" => text(&def.name),
                "flags" => texts(&flags(def)),
                "id" => blob(id.as_bytes()),
                "dclocal_read_repair_chance" | "read_repair_chance" => double(0.0),
                // These are null unless they differ from their defaults.
                "allow_auto_snapshot" | "cdc" | "incremental_backups" | "memtable" => {
                    option_cell(def.kept_options.get(name)?, ty)
                }
                _ => option_cell(options.get(name.as_str())?, ty),
            }
        });
        cells.collect()
    };
    all_tables(source).map(row).collect()
}

fn flags(def: &TableDef) -> Vec<&'static str> {
    let flags = [
        ("compound", !def.is_compact || def.clustering().len() > 1),
        ("counter", def.has_counters()),
        ("dense", def.is_compact && def.is_clustered()),
    ];
    flags.into_iter().filter_map(|(name, is_set)| is_set.then_some(name)).collect()
}

fn option_cell(value: &KeptOption, ty: &ColumnType) -> SystemCell {
    match (value, ty) {
        (KeptOption::Scalar(value), ColumnType::Int) => int(value.parse().ok()?),
        (KeptOption::Scalar(value), ColumnType::Double) => double(value.parse().ok()?),
        (KeptOption::Scalar(value), ColumnType::Boolean) => boolean(value.parse().ok()?),
        (KeptOption::Scalar(value), _) => text(value),
        (KeptOption::Map(entries), _) => text_map(&Vec::from_iter(entries)),
    }
}

pub(super) fn types(source: &SystemSource<'_>) -> SystemRows {
    let row = |def: &Arc<UserType>| {
        let typed =
            |field: &FieldDef| (field.name.clone(), TypeName::of(&field.ty, field.is_multi_cell).to_string());
        let (names, types): (Vec<_>, Vec<_>) = def.fields.iter().map(typed).unzip();
        vec![text(&def.keyspace), text(&def.name), texts(&names), texts(&types)]
    };
    source.view.schema.user_types().map(row).collect()
}

pub(super) fn dropped_columns(source: &SystemSource<'_>) -> SystemRows {
    sorted(source.view.schema.tables().flat_map(|def| {
        def.dropped_columns.iter().map(move |(column, dropped)| {
            vec![
                text(&def.keyspace),
                text(&def.name),
                text(&column.name),
                bigint(dropped.0 / 1000),
                text(column.kind.name()),
                text(TypeName::of(&dropped_type(column), column.is_multi_cell).to_string()),
            ]
        })
    }))
}

pub(super) fn columns(source: &SystemSource<'_>) -> SystemRows {
    all_tables(source).flat_map(columns_of).collect()
}

/// Lists the columns as Cassandra does, which has hidden ones in compact tables. Drivers remove those by the table's
/// [`flags`], and would take real columns for them.
fn columns_of(def: &TableDef) -> SystemRows {
    let row = |name: &str, kind: ColumnKind, position, ty: &str| {
        let order = match kind {
            ColumnKind::Clustering(order) => order.name().to_lowercase(),
            _ => "none".to_owned(),
        };
        let (keyspace, table) = (text(&def.keyspace), text(&def.name));
        vec![keyspace, table, text(name), text(order), text(name), text(kind.name()), int(position), text(ty)]
    };
    let hidden = |first: &str, stem: &str, kind, position, ty: &str| {
        let mut names =
            std::iter::once(first.to_owned()).chain((1..=def.columns().len()).map(|n| format!("{stem}{n}")));
        row(&names.find(|name| def.column(name).is_none()).unwrap_or_default(), kind, position, ty)
    };

    let is_static = def.is_compact && !def.is_clustered();
    let keys = def.partition_key().iter().zip(0..).chain(def.clustering().iter().zip(0..));
    let declared = keys.chain(def.value_columns().map(|column| (column, -1))).map(|(column, position)| {
        let kind = if is_static && !column.kind.is_key() { ColumnKind::Static } else { column.kind };
        row(&column.name, kind, position, &TypeName::of(&column.ty, column.is_multi_cell).to_string())
    });
    let mut rows: Vec<_> = declared.collect();

    if is_static {
        rows.push(hidden("column1", "column", ColumnKind::Clustering(SortOrder::Ascending), 0, "text"));
        rows.push(hidden(
            "value",
            "value",
            ColumnKind::Regular,
            -1,
            if def.has_counters() { "counter" } else { "blob" },
        ));
    } else if def.is_compact && def.regulars().is_empty() {
        rows.push(hidden("value", "value", ColumnKind::Regular, -1, "empty"));
    }
    sorted(rows.into_iter())
}

pub(super) fn defined_indexes(source: &SystemSource<'_>) -> SystemRows {
    sorted(source.view.schema.indexes().map(|(table, index)| {
        let mut options = index.options.clone();
        options.insert("target".to_owned(), index_target(table, index));
        let options = Vec::from_iter(options);
        let kind = if index.kind == IndexKind::Legacy { "COMPOSITES" } else { "CUSTOM" };
        vec![text(&table.keyspace), text(&table.name), text(&index.name), text(kind), text_map(&options)]
    }))
}

/// Returns the rows of `system.tables`, from which clients of the text protocol learn a table's types.
pub(super) fn column_lists(source: &SystemSource<'_>) -> SystemRows {
    let row = |def: &TableDef| {
        vec![
            text(&def.keyspace),
            text(&def.name),
            text(column_list::format(def.columns())),
            text(def.conflicts.name()),
        ]
    };
    source.requested(source.view.schema.tables()).into_iter().map(row).collect()
}
