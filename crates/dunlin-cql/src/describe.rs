//! Formats schema definitions as the statements that recreate them, for `DESCRIBE`.

use crate::literal::write_string;
use crate::name::{Quoted, TableName};
use dunlin_types::schema::{ConflictMode, KeyspaceDef, Replication, Schema, TableDef};
use std::fmt::Write;

/// Keyspace and table created at cluster bootstrap. They already exist when `DESCRIBE` output is replayed.
const DEFAULT_TABLE: (&str, &str) = ("dunlin", "kv");

/// Returns the `CREATE KEYSPACE` statement for a keyspace.
pub fn keyspace(def: &KeyspaceDef) -> String {
    format!("CREATE KEYSPACE {} WITH {};", Quoted(&def.name), keyspace_options(def))
}

fn keyspace_options(def: &KeyspaceDef) -> String {
    format!(
        "replication = {} AND sloppy_quorum = {} AND durable_writes = {}",
        replication(&def.replication),
        def.sloppy_quorum,
        def.durable_writes
    )
}

/// Formats the map literal of the `replication` option.
pub fn replication(replication: &Replication) -> String {
    let mut out = String::new();
    match replication {
        Replication::Simple(factor) => {
            let _ = write!(out, "{{'class': 'SimpleStrategy', 'replication_factor': {factor}}}");
        }
        Replication::NetworkTopology(factors) => {
            out.push_str("{'class': 'NetworkTopologyStrategy'");
            for (data_center, factor) in factors {
                let _ = write!(out, ", {}: {factor}", quote_string(data_center));
            }
            out.push('}');
        }
    }
    out
}

/// Returns the `CREATE TABLE` statement for a table, with a keyspace-qualified name.
pub fn table(def: &TableDef) -> String {
    create_table("CREATE TABLE", def)
}

fn create_table(create: &str, def: &TableDef) -> String {
    format!(
        "{create} {} ({} {} PRIMARY KEY{}) WITH conflicts = '{}' AND {};",
        name_of(def),
        Quoted(&def.partition_key()[0].name),
        def.partition_key()[0].ty.name(),
        value_columns(def),
        def.conflicts.name(),
        table_options(def)
    )
}

/// Formats the value column definitions, each preceded by a comma.
fn value_columns(def: &TableDef) -> String {
    def.value_columns()
        .map(|dunlin_types::schema::ColumnDef { name, ty: of, .. }| {
            format!(", {} {}", Quoted(name), of.name())
        })
        .collect()
}

fn name_of(def: &TableDef) -> TableName {
    TableName { keyspace: Some(def.keyspace.clone()), table: def.name.clone() }
}

/// Formats the table options that `ALTER TABLE` can change.
fn table_options(def: &TableDef) -> String {
    format!(
        "default_time_to_live = {} AND gc_grace_seconds = {} AND compaction = '{}' AND compression = '{}' \
         AND speculative_retry = {} AND comment = {}",
        def.default_time_to_live_s,
        def.gc_grace_s,
        def.compaction.name(),
        def.compression.name(),
        quote_string(&def.speculative_retry),
        quote_string(&def.comment)
    )
}

/// Lists the differences between an existing table and a requested one, each as `OPTION is EXISTING, not
/// REQUESTED`.
pub fn table_differences(existing: &TableDef, requested: &TableDef) -> Vec<String> {
    let column = |name: &str, kind: &str| format!("{} {kind}", Quoted(name));
    let of = |def: &TableDef| {
        [
            ("its key column", column(&def.partition_key()[0].name, def.partition_key()[0].ty.name())),
            ("its value column list", value_columns(def).trim_start_matches(", ").to_owned()),
            ("conflicts", def.conflicts.name().to_owned()),
            ("default_time_to_live", def.default_time_to_live_s.to_string()),
            ("gc_grace_seconds", def.gc_grace_s.to_string()),
            ("compaction", def.compaction.name().to_owned()),
            ("compression", def.compression.name().to_owned()),
            ("speculative_retry", def.speculative_retry.clone()),
        ]
    };
    differences(of(existing), of(requested))
}

/// Lists the differences between an existing keyspace and a requested one, each as `OPTION is EXISTING, not
/// REQUESTED`.
pub fn keyspace_differences(existing: &KeyspaceDef, requested: &KeyspaceDef) -> Vec<String> {
    let of = |def: &KeyspaceDef| {
        [
            ("replication", replication(&def.replication)),
            ("sloppy_quorum", def.sloppy_quorum.to_string()),
            ("durable_writes", def.durable_writes.to_string()),
        ]
    };
    differences(of(existing), of(requested))
}

fn differences<const N: usize>(existing: [(&str, String); N], requested: [(&str, String); N]) -> Vec<String> {
    let both =
        existing.into_iter().zip(requested).filter(|((_, existing), (_, requested))| existing != requested);
    both.map(|((what, existing), (_, requested))| format!("{what} is {existing}, not {requested}")).collect()
}

/// Returns the statements that recreate a keyspace and its tables.
///
/// They give the same result on an empty cluster and on a newly bootstrapped one: the default keyspace and
/// table are created with `IF NOT EXISTS` and then altered.
pub fn keyspace_and_tables(schema: &Schema, name: &str) -> Vec<String> {
    let mut statements = Vec::new();
    if let Some(def) = schema.keyspace(name) {
        if def.name == DEFAULT_TABLE.0 {
            let (name, options) = (Quoted(name), keyspace_options(def));
            statements.push(format!("CREATE KEYSPACE IF NOT EXISTS {name} WITH {options};"));
            statements.push(format!("ALTER KEYSPACE {name} WITH {options};"));
        } else {
            statements.push(keyspace(def));
        }
    }
    for def in schema.tables().filter(|def| def.keyspace == name) {
        if is_default_table(def) {
            statements.push(create_table("CREATE TABLE IF NOT EXISTS", def));
            statements.push(format!("ALTER TABLE {} WITH {};", name_of(def), table_options(def)));
        } else {
            statements.push(table(def));
        }
    }
    statements
}

/// Returns whether this is the default table created at cluster bootstrap, ignoring options that `ALTER
/// TABLE` can change.
///
/// A different table with the same name is described like any other table: replaying it on a cluster that
/// still has the default table must fail instead of being skipped silently.
fn is_default_table(def: &TableDef) -> bool {
    (def.keyspace.as_str(), def.name.as_str()) == DEFAULT_TABLE
        && def.columns == TableDef::key_value(def.id, "", "", def.conflicts).columns
        && def.conflicts == ConflictMode::default()
}

/// Returns the statements that recreate all keyspaces and tables.
pub fn schema(schema: &Schema) -> Vec<String> {
    schema.keyspaces().flat_map(|def| keyspace_and_tables(schema, &def.name)).collect()
}

fn quote_string(text: &str) -> String {
    let mut out = String::new();
    let _ = write_string(&mut out, text);
    out
}
