//! Server-side `DESCRIBE` for `cqlsh`, with the result columns of Cassandra 4.

use dunlin_cql::syntax::name::Quoted;
use dunlin_cql::system;
use dunlin_native::column::{ColumnSpecs, ColumnType};
use dunlin_native::response::RowsResult;
use dunlin_planner::ResultCells;
use dunlin_planner::operation::Describe;
use dunlin_planner::schema::{describe, system_tables};
use dunlin_query::routing::{REPLICA_COLUMNS, replica_rows};
use dunlin_replication::view::View;
use dunlin_types::schema::{IndexDef, TableDef, UserType};
use std::sync::Arc;

/// Returns the result rows of a `DESCRIBE` statement.
pub(super) fn rows(view: &View, what: &Describe) -> RowsResult {
    rows_with(view, what, false)
}

fn rows_with(view: &View, what: &Describe, internals: bool) -> RowsResult {
    let schema = &view.schema;
    let (columns, rows): (&[&str], Vec<Vec<String>>) = match what {
        Describe::WithInternals(what) => return rows_with(view, what, true),
        Describe::Cluster => {
            let name = view.newest_layout().map_or_else(String::new, |layout| layout.cluster_name.clone());
            let partitioner = view.newest_layout().map_or("", |layout| layout.partitioner.class_name());
            let partitioner = partitioner.rsplit('.').next().unwrap_or_default();
            let row = vec![name, partitioner.to_owned(), "gossip".to_owned()];
            (&["cluster", "partitioner", "snitch"], vec![row])
        }
        Describe::Keyspaces => {
            let names = system_tables::all_keyspace_names(schema).into_iter();
            (&LISTED, names.map(|name| listed(name, "keyspace", name)).collect())
        }
        Describe::Tables(keyspace) => (
            &LISTED,
            tables(view, keyspace.as_deref()).map(|def| listed(&def.keyspace, "table", &def.name)).collect(),
        ),
        Describe::Types(keyspace) => {
            let types =
                schema.user_types().filter(|def| keyspace.as_ref().is_none_or(|name| def.keyspace == *name));
            let mut types: Vec<_> = types.collect();
            types.sort_by_key(|def| (&def.keyspace, def.name.to_lowercase()));
            (&LISTED, types.into_iter().map(|def| listed(&def.keyspace, "type", &def.name)).collect())
        }
        Describe::Type(def) => (&DESCRIBED, vec![user_type(def)]),
        Describe::Schema => {
            let names = schema.keyspaces().map(|def| def.name.clone());
            (&DESCRIBED, names.flat_map(|name| keyspace(view, &name, internals)).collect())
        }
        Describe::Keyspace(name) => (&DESCRIBED, keyspace(view, name, internals)),
        Describe::OnlyKeyspace(def) => (&DESCRIBED, vec![only_keyspace(def)]),
        Describe::SystemKeyspace { name, tables } => {
            let own = described(name, "keyspace", name, describe::system_keyspace(name));
            (&DESCRIBED, [own].into_iter().chain(tables.iter().flat_map(|def| table(def, false))).collect())
        }
        Describe::Replicas(keyspace, token) => {
            (&REPLICA_COLUMNS, replica_rows(view, keyspace, *token).into_iter().map(Vec::from).collect())
        }
        Describe::NoObjects => (&LISTED, Vec::new()),
        Describe::Table(def) => (&DESCRIBED, table(def, internals)),
        Describe::Index(table, def) => (&DESCRIBED, vec![index(table, def)]),
    };

    let columns =
        ColumnSpecs::new("system", "describe", columns.iter().map(|name| (*name, ColumnType::Text)));
    let count = rows.len();
    let cells: ResultCells = rows.into_iter().flatten().map(Some).collect();
    RowsResult::new(Arc::new(columns), count, cells.into_encoded())
}

const LISTED: [&str; 3] = ["keyspace_name", "type", "name"];
const DESCRIBED: [&str; 4] = ["keyspace_name", "type", "name", "create_statement"];

/// Returns the rows that describe a keyspace with its user types, tables and indexes.
fn keyspace(view: &View, name: &str, internals: bool) -> Vec<Vec<String>> {
    let of_keyspace = view.schema.keyspace(name).map(only_keyspace);
    let tables = tables(view, Some(name)).flat_map(|def| table(def, internals));
    let types = describe::types_of_keyspace(&view.schema, name).into_iter().map(user_type);
    of_keyspace.into_iter().chain(types).chain(tables).collect()
}

fn only_keyspace(def: &dunlin_types::KeyspaceDef) -> Vec<String> {
    described(&def.name, "keyspace", &def.name, describe::cassandra_keyspace(def))
}

fn user_type(def: &UserType) -> Vec<String> {
    described(&def.keyspace, "type", &def.name, describe::cassandra_type(def))
}

/// Returns the tables of one keyspace or of all, in Cassandra's order.
fn tables<'a>(view: &'a View, keyspace: Option<&str>) -> impl Iterator<Item = &'a TableDef> {
    let mut tables: Vec<_> = system_tables::with_user_tables(&view.schema)
        .filter(|def| keyspace.is_none_or(|name| def.keyspace == name))
        .collect();
    tables.sort_by_key(|def| (&def.keyspace, def.name.to_lowercase()));
    tables.into_iter()
}

fn listed(keyspace: &str, kind: &str, name: &str) -> Vec<String> {
    vec![Quoted(keyspace).to_string(), kind.to_owned(), Quoted(name).to_string()]
}

fn described(keyspace: &str, kind: &str, name: &str, statement: String) -> Vec<String> {
    let mut row = listed(keyspace, kind, name);
    row.push(statement);
    row
}

/// Returns the rows that describe a table and its indexes.
fn table(def: &TableDef, internals: bool) -> Vec<Vec<String>> {
    let is_virtual = system::is_virtual(&def.keyspace);
    let statement =
        if is_virtual { describe::virtual_table(def) } else { describe::cassandra_table(def, internals) };
    let row = described(&def.keyspace, "table", &def.name, statement);
    let mut indexes: Vec<_> = def.indexes.iter().collect();
    indexes.sort_by_key(|index| index.name.to_lowercase());
    [row].into_iter().chain(indexes.into_iter().map(|each| index(def, each))).collect()
}

fn index(table: &TableDef, def: &IndexDef) -> Vec<String> {
    described(&table.keyspace, "index", &def.name, describe::index(table, def))
}
