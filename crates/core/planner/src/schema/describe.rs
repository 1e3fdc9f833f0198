//! Formats schema definitions as the statements that recreate them, for `DESCRIBE`.

use super::default_tables::default_tables;
use dunlin_cql::syntax::literal::StringLiteral;
use dunlin_cql::syntax::name::{Quoted, TableName};
use dunlin_cql::syntax::statement::{ColumnDeclaration, IndexColumnDeclaration, PrimaryKey};
use dunlin_cql::syntax::type_name::TypeName;
use dunlin_cql::system::{self, DEFAULT_KEYSPACE};
use dunlin_types::display::{joined, listed};
use dunlin_types::schema::{
    ColumnDef, ColumnKind, ColumnType, Columns, Compaction, Compression, ConflictMode, FieldDef, IndexDef,
    KeptOption, KeyspaceDef, Replication, Schema, TableDef, UserType,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Returns the `CREATE KEYSPACE` statement for a keyspace.
pub fn keyspace(def: &KeyspaceDef) -> String {
    format!("CREATE KEYSPACE {} WITH {};", Quoted(&def.name), keyspace_options(def))
}

/// Returns a keyspace's definition as Cassandra prints it. `sloppy_quorum`, which Cassandra rejects, is a comment.
pub fn cassandra_keyspace(def: &KeyspaceDef) -> String {
    format!(
        "CREATE KEYSPACE {} WITH replication = {}  AND durable_writes = {}{};",
        Quoted(&def.name),
        replication_map(&def.replication, "'"),
        def.durable_writes,
        if def.sloppy_quorum { " /* AND sloppy_quorum = true */" } else { "" }
    )
}

/// Returns the definition of a system keyspace as Cassandra prints it.
pub fn system_keyspace(name: &str) -> String {
    if system::is_virtual(name) {
        virtual_definition("Keyspace", name, "")
    } else {
        format!(
            "CREATE KEYSPACE {name} WITH replication = {{'class': 'LocalStrategy'}}  AND durable_writes = true;"
        )
    }
}

/// Formats the definition of a virtual keyspace or table as a comment, since no statement creates one.
fn virtual_definition(kind: &str, name: &str, structure: &str) -> String {
    format!(
        "/*\nWarning: {kind} {name} is a virtual {} and cannot be recreated with CQL.\nStructure, for reference:\n\
         VIRTUAL {} {name}{structure};\n*/",
        kind.to_lowercase(),
        kind.to_uppercase()
    )
}

/// Returns the definition of a table of a virtual keyspace as Cassandra prints it.
pub fn virtual_table(def: &TableDef) -> String {
    let order =
        def.is_clustered().then(|| format!("CLUSTERING ORDER BY {}\n    AND ", clustering_order(def)));
    let columns = column_list(def, declared(def)).join(",\n    ");
    let options = format!("{}comment = {}", order.unwrap_or_default(), StringLiteral(&def.comment));
    virtual_definition("Table", &name_of(def).to_string(), &format!(" (\n    {columns}\n) WITH {options}"))
}

fn keyspace_options(def: &KeyspaceDef) -> String {
    keyspace_values(def).map(|(name, value)| format!("{name} = {value}")).join(" AND ")
}

/// Returns the name and the value of each option of a keyspace.
fn keyspace_values(def: &KeyspaceDef) -> [(&'static str, String); 3] {
    [
        ("replication", replication(&def.replication)),
        ("sloppy_quorum", def.sloppy_quorum.to_string()),
        ("durable_writes", def.durable_writes.to_string()),
    ]
}

/// Formats the map literal of the `replication` option.
pub fn replication(replication: &Replication) -> String {
    replication_map(replication, "")
}

/// Formats that map with `quote` around each replication factor.
fn replication_map(replication: &Replication, quote: &str) -> String {
    let entry = |name: &str, factor: &u32| format!(", {}: {quote}{factor}{quote}", StringLiteral(name));
    let (class, entries): (_, String) = match replication {
        Replication::Simple(factor) => ("SimpleStrategy", entry("replication_factor", factor)),
        Replication::NetworkTopology(factors) => {
            ("NetworkTopologyStrategy", factors.iter().map(|(name, factor)| entry(name, factor)).collect())
        }
    };
    format!("{{'class': '{class}'{entries}}}")
}

/// Returns the `CREATE TABLE` statement for a table, on one line and with a keyspace-qualified name.
pub fn table(def: &TableDef) -> String {
    create_table("CREATE TABLE", def, None)
}

/// Returns the `CREATE INDEX` statement for an index of `table`, as Cassandra prints it.
pub fn index(table: &TableDef, def: &IndexDef) -> String {
    let common = format!("INDEX {} ON {} ({})", Quoted(&def.name), name_of(table), index_target(table, def));
    let mut options = def.options.clone();
    match options.remove(IndexDef::CLASS_OPTION).as_deref().map(StringLiteral) {
        None => format!("CREATE {common};"),
        Some(class) if options.is_empty() => format!("CREATE CUSTOM {common} USING {class};"),
        Some(class) => {
            let options = option("OPTIONS", &KeptOption::Map(options));
            format!("CREATE CUSTOM {common} USING {class} WITH {options};")
        }
    }
}

/// Returns the `CREATE INDEX` statements for a table, in the order in which the indexes were created.
pub fn indexes(table: &TableDef) -> impl Iterator<Item = String> {
    table.indexes.iter().map(|def| index(table, def))
}

/// Formats what an index of `table` covers, such as `v` or `keys(m)`.
pub fn index_target(table: &TableDef, def: &IndexDef) -> String {
    let Some(column) = table.column_by_id(def.column) else { return String::new() };
    let is_collection = matches!(column.ty, ColumnType::List(_) | ColumnType::Set(_) | ColumnType::Map(_));
    IndexColumnDeclaration { name: column.name.clone(), target: is_collection.then_some(def.target) }
        .to_string()
}

/// Returns the `CREATE TABLE` statement to store with a table's data. Cells are stored under column ids, so
/// if `ALTER TABLE` has left other ids than a new table would get, the option `storage_layout` lists them.
///
/// The statements for its user types and indexes follow. A restore applies them to the keyspace and table of
/// the first statement, so only that has to change to restore the table elsewhere.
pub fn stored_table(def: &TableDef) -> String {
    let fresh = Columns::new(declared(def).cloned());
    let layout = (fresh.as_ref() != Ok(&def.columns)).then(|| {
        let ids = joined(def.columns().iter().map(|column| column.id), " ");
        format!("storage_layout = {{'column_ids': '{ids}', 'last_column_id': {}}}", def.columns.last_id())
    });
    let types = types_of_table(def).into_iter().map(|ty| create_type(ty, None));
    joined([create_table("CREATE TABLE", def, layout)].into_iter().chain(types).chain(indexes(def)), " ")
}

/// Returns the `CREATE TABLE` statement for a table in Cassandra's layout, with all of Cassandra's options.
/// Cassandra can execute it, unless the table has siblings.
///
/// With `internals` it also has the table's id and its dropped columns, and is followed by the statements that drop them.
pub fn cassandra_table(def: &TableDef, internals: bool) -> String {
    let name = name_of(def);
    let mut dropped = Vec::new();
    let mut alterations = Vec::new();
    for (old, time) in def.dropped_columns.iter().filter(|_| internals) {
        let drop = format!("\nALTER TABLE {name} DROP {} USING TIMESTAMP {};", Quoted(&old.name), time.0);
        match def.column(&old.name) {
            None => {
                dropped.push(ColumnDef { ty: dropped_type(old), ..old.clone() });
                alterations.push(drop);
            }
            Some(new) if column(new) == column(old) && !new.kind.is_key() => {
                dropped.push(new.clone());
                alterations.extend([drop, format!("\nALTER TABLE {name} ADD {};", column(new))]);
            }
            // Cassandra would not add the column again with another type.
            Some(_) => {}
        }
    }

    let mut values: Vec<_> = def.statics().iter().chain(def.regulars()).collect();
    values.retain(|column| !dropped.contains(column));
    values.sort_by_key(|column| (column.kind == ColumnKind::Regular, column.is_multi_cell));

    let id = internals.then(|| format!("ID = {}", table_uuid(def)));
    // Cassandra's options select last-write-wins by themselves.
    let conflicts = (def.conflicts == ConflictMode::Siblings).then(|| conflicts_option(def));
    let options =
        cassandra_options(def).into_iter().map(|(name, value)| option(name, &in_whole_minutes(value)));
    let options = fixed_options(def).chain(conflicts).chain(options);

    format!(
        "CREATE TABLE {name} (\n    {}\n) WITH {};{}",
        column_list(def, def.primary_key().iter().chain(values).chain(&dropped)).join(",\n    "),
        joined(id.into_iter().chain(options), "\n    AND "),
        alterations.concat()
    )
}

/// Returns the id of a table as Cassandra's clients see it.
pub fn table_uuid(def: &TableDef) -> uuid::Uuid {
    uuid::Builder::from_custom_bytes(u128::from(def.id.0).to_be_bytes()).into_uuid()
}

/// Returns the type of a dropped column as Cassandra shows it: with tuples for user types, which may be gone.
pub fn dropped_type(column: &ColumnDef) -> ColumnType {
    let as_tuple =
        |def: UserType| ColumnType::Tuple(Arc::new(def.fields.into_iter().map(|field| field.ty).collect()));
    column.ty.map_user_types(&as_tuple)
}

fn create_table(create: &str, def: &TableDef, layout: Option<String>) -> String {
    let columns = listed(column_list(def, declared(def)));
    let options = fixed_options(def).chain([conflicts_option(def), table_options(def)]).chain(layout);
    format!("{create} {} ({columns}) WITH {};", name_of(def), joined(options, " AND "))
}

/// Returns the primary key columns, and then the others in the order in which they were declared.
fn declared(def: &TableDef) -> impl Iterator<Item = &ColumnDef> {
    def.primary_key().iter().chain(def.value_columns())
}

fn column(column: &ColumnDef) -> String {
    let is_static = column.kind == ColumnKind::Static;
    let type_name = TypeName::of(&column.ty, column.is_multi_cell);
    ColumnDeclaration { name: column.name.clone(), type_name, is_static }.to_string()
}

/// Formats the definitions of `columns`, which start with the primary key, and the `PRIMARY KEY` itself.
fn column_list<'a>(def: &TableDef, columns: impl Iterator<Item = &'a ColumnDef>) -> Vec<String> {
    let mut items: Vec<String> = columns.map(column).collect();
    let names = |columns: &[ColumnDef]| columns.iter().map(|column| column.name.clone()).collect();
    match def.primary_key() {
        [_] => items[0].push_str(" PRIMARY KEY"),
        _ => items.push(
            PrimaryKey { partition: names(def.partition_key()), clustering: names(def.clustering()) }
                .to_string(),
        ),
    }
    items
}

fn name_of(def: &TableDef) -> TableName {
    TableName { keyspace: Some(def.keyspace.clone()), table: def.name.clone() }
}

fn clustering_order(def: &TableDef) -> String {
    let columns = def.clustering().iter().filter_map(|column| match column.kind {
        ColumnKind::Clustering(order) => Some(format!("{} {}", Quoted(&column.name), order.name())),
        _ => None,
    });
    format!("({})", listed(columns))
}

/// Formats those of Cassandra's table options that `ALTER TABLE` cannot change.
fn fixed_options(def: &TableDef) -> impl Iterator<Item = String> {
    let order = def.is_clustered().then(|| format!("CLUSTERING ORDER BY {}", clustering_order(def)));
    let compact = def.is_compact.then(|| "COMPACT STORAGE".to_owned());
    compact.into_iter().chain(order)
}

fn conflicts_option(def: &TableDef) -> String {
    format!("conflicts = '{}'", def.conflicts.name())
}

/// Rounds a compaction window in seconds, which Cassandra does not have, up to minutes. Other options stay unchanged.
fn in_whole_minutes(mut value: KeptOption) -> KeptOption {
    if let KeptOption::Map(entries) = &mut value
        && let Some(unit) =
            entries.get_mut("compaction_window_unit").filter(|unit| unit.as_str() == "SECONDS")
    {
        "MINUTES".clone_into(unit);
        if let Some(size) = entries.get_mut("compaction_window_size") {
            *size = size.parse::<u64>().map_or(1, |seconds| seconds.div_ceil(60)).to_string();
        }
    }
    value
}

/// Formats the table options that `ALTER TABLE` can change.
fn table_options(def: &TableDef) -> String {
    let own = table_values(def).into_iter().chain([("comment", def.comment.clone())]);
    let own = own.filter(|(name, _)| !def.kept_options.contains_key(*name));
    let own = own.map(|(name, text)| option(name, &KeptOption::Scalar(text)));
    let kept = def.kept_options.iter().map(|(name, value)| option(name, value));
    joined(own.chain(kept), " AND ")
}

/// Returns the name and the value of each table option that has an effect, and that `ALTER TABLE` can change.
fn table_values(def: &TableDef) -> [(&'static str, String); 5] {
    [
        ("default_time_to_live", def.default_time_to_live_s.to_string()),
        ("gc_grace_seconds", def.gc_grace_s.to_string()),
        ("compaction", def.compaction.name().to_owned()),
        ("compression", def.compression.name().to_owned()),
        ("speculative_retry", def.speculative_retry.clone()),
    ]
}

/// Formats `name = value`.
fn option(name: &str, value: &KeptOption) -> String {
    let is_free_text = matches!(name, "comment" | "memtable");
    match value {
        KeptOption::Scalar(text)
            if !is_free_text && (text.parse::<f64>().is_ok() || text.parse::<bool>().is_ok()) =>
        {
            format!("{name} = {text}")
        }
        KeptOption::Scalar(text) => format!("{name} = {}", StringLiteral(text)),
        KeptOption::Map(entries) => {
            let entries =
                entries.iter().map(|(key, text)| format!("{}: {}", StringLiteral(key), StringLiteral(text)));
            format!("{name} = {{{}}}", listed(entries))
        }
    }
}

/// Lists the differences between an existing table and a requested one, each as `OPTION is EXISTING, not
/// REQUESTED`, and the requested indexes that it lacks.
pub fn table_differences(existing: &TableDef, requested: &TableDef) -> Vec<String> {
    let list = |columns: &[ColumnDef]| format!("({})", listed(columns.iter().map(column)));
    let of = |def: &TableDef| {
        [
            ("its primary key", list(def.primary_key())),
            ("its clustering order", clustering_order(def)),
            ("its value column list", list(&def.columns()[def.primary_key().len()..])),
            ("COMPACT STORAGE", def.is_compact.to_string()),
            ("conflicts", def.conflicts.name().to_owned()),
        ]
    };
    let is_missing = |def: &&IndexDef| !existing.indexes.iter().any(|other| other.is_duplicate_of(def));
    let missing = requested.indexes.iter().filter(is_missing);
    let missing =
        missing.map(|def| format!("it lacks the index {} on {}", def.name, index_target(requested, def)));
    let options = differences(table_values(existing), table_values(requested));
    differences(of(existing), of(requested)).into_iter().chain(options).chain(missing).collect()
}

/// Lists the differences between an existing keyspace and a requested one, each as `OPTION is EXISTING, not
/// REQUESTED`.
pub fn keyspace_differences(existing: &KeyspaceDef, requested: &KeyspaceDef) -> Vec<String> {
    differences(keyspace_values(existing), keyspace_values(requested))
}

fn differences<const N: usize>(existing: [(&str, String); N], requested: [(&str, String); N]) -> Vec<String> {
    let both =
        existing.into_iter().zip(requested).filter(|((_, existing), (_, requested))| existing != requested);
    both.map(|((what, existing), (_, requested))| format!("{what} is {existing}, not {requested}")).collect()
}

/// Returns the statements that recreate a keyspace with its user types, tables and indexes.
///
/// They give the same result on an empty cluster and on a newly bootstrapped one: the default keyspace and
/// table are created with `IF NOT EXISTS` and then altered.
pub fn keyspace_and_tables(schema: &Schema, name: &str) -> Vec<String> {
    let mut statements = Vec::new();
    if let Some(def) = schema.keyspace(name) {
        if def.name == DEFAULT_KEYSPACE {
            let name = Quoted(name);
            let options = keyspace_options(def);
            statements.push(format!("CREATE KEYSPACE IF NOT EXISTS {name} WITH {options};"));
            statements.push(format!("ALTER KEYSPACE {name} WITH {options};"));
        } else {
            statements.push(keyspace(def));
        }
    }
    statements.extend(types_of_keyspace(schema, name).into_iter().map(user_type));
    for def in schema.tables().filter(|def| def.keyspace == name) {
        if is_default_table(def) {
            statements.push(create_table("CREATE TABLE IF NOT EXISTS", def, None));
            statements.push(format!("ALTER TABLE {} WITH {};", name_of(def), table_options(def)));
        } else {
            statements.push(table(def));
        }
        statements.extend(indexes(def));
    }
    statements
}

/// Returns whether this is a default table created at cluster bootstrap, ignoring options that `ALTER
/// TABLE` can change.
///
/// A different table with the same name is described like any other table: replaying it on a cluster that
/// still has the default table must fail instead of being skipped silently.
fn is_default_table(def: &TableDef) -> bool {
    let matches = |default: &TableDef| {
        def.name == default.name && def.columns == default.columns && def.conflicts == default.conflicts
    };
    def.keyspace == DEFAULT_KEYSPACE && !def.is_compact && default_tables(def.id).iter().any(matches)
}

/// Returns the statements that recreate all keyspaces and tables.
pub fn schema(schema: &Schema) -> Vec<String> {
    schema.keyspaces().flat_map(|def| keyspace_and_tables(schema, &def.name)).collect()
}

/// Java package of Cassandra's compaction strategies.
pub(crate) const COMPACTION_PACKAGE: &str = "org.apache.cassandra.db.compaction";
/// Java package of Cassandra's compressors.
pub(crate) const COMPRESSION_PACKAGE: &str = "org.apache.cassandra.io.compress";

/// Returns all of Cassandra's table options, by name, with their values for this table.
pub fn cassandra_options(def: &TableDef) -> BTreeMap<&str, KeptOption> {
    let kept = def.kept_options.iter().map(|(name, value)| (name.as_str(), value.clone()));
    let mut options: BTreeMap<&str, _> = implied_options(def);
    options.extend(kept);
    options
}

/// Returns the values that Cassandra's options have unless [`TableDef::kept_options`] overrides them.
pub(crate) fn implied_options(def: &TableDef) -> BTreeMap<&'static str, KeptOption> {
    let scalar = |text: &str| KeptOption::Scalar(text.to_owned());
    BTreeMap::from([
        ("additional_write_policy", scalar("99p")),
        ("allow_auto_snapshot", scalar("true")),
        ("bloom_filter_fp_chance", scalar("0.01")),
        ("caching", map(&[("keys", "ALL"), ("rows_per_partition", "NONE")])),
        ("cdc", scalar("false")),
        ("comment", scalar(&def.comment)),
        ("compaction", compaction(def.compaction)),
        ("compression", compression(def.compression)),
        ("crc_check_chance", scalar("1.0")),
        ("default_time_to_live", scalar(&def.default_time_to_live_s.to_string())),
        ("extensions", map(&[])),
        ("gc_grace_seconds", scalar(&def.gc_grace_s.to_string())),
        ("incremental_backups", scalar("true")),
        ("max_index_interval", scalar("2048")),
        ("memtable", scalar("default")),
        ("memtable_flush_period_in_ms", scalar("0")),
        ("min_index_interval", scalar("128")),
        ("read_repair", scalar("BLOCKING")),
        (
            "speculative_retry",
            scalar(if def.speculative_retry == "none" { "NEVER" } else { &def.speculative_retry }),
        ),
    ])
}

fn map(entries: &[(&str, &str)]) -> KeptOption {
    KeptOption::Map(entries.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect())
}

fn compaction(strategy: Compaction) -> KeptOption {
    let class = match strategy {
        Compaction::Leveled => "LeveledCompactionStrategy",
        Compaction::Tiered => "SizeTieredCompactionStrategy",
        Compaction::TimeWindow(_) => "TimeWindowCompactionStrategy",
    };
    map(&[
        ("class", &format!("{COMPACTION_PACKAGE}.{class}")),
        ("max_threshold", "32"),
        ("min_threshold", "4"),
    ])
}

fn compression(algorithm: Compression) -> KeptOption {
    let class = match algorithm {
        Compression::Lz4 => "LZ4Compressor",
        Compression::Zstd => "ZstdCompressor",
        Compression::None => return map(&[("enabled", "false")]),
    };
    map(&[("chunk_length_in_kb", "16"), ("class", &format!("{COMPRESSION_PACKAGE}.{class}"))])
}

/// Returns the `CREATE TYPE` statement for a type, on one line and with a keyspace-qualified name.
pub fn user_type(def: &UserType) -> String {
    create_type(def, Some(&def.keyspace))
}

/// Returns the `CREATE TYPE` statement for a type in Cassandra's layout.
pub fn cassandra_type(def: &UserType) -> String {
    format!("CREATE TYPE {} (\n    {}\n);", name_of_type(def, Some(&def.keyspace)), fields(def, ",\n    "))
}

/// Describes how an existing type differs from a requested one, if it does.
pub fn type_difference(existing: &UserType, requested: &UserType) -> Option<String> {
    let [existing, requested] = [existing, requested].map(|def| fields(def, ", "));
    (existing != requested).then(|| format!("its fields are ({existing}), not ({requested})"))
}

/// Returns the user types of a keyspace in an order in which they can be created.
pub fn types_of_keyspace<'a>(schema: &'a Schema, keyspace: &str) -> Vec<&'a UserType> {
    let mut order = DependencyOrder::default();
    for def in schema.user_types().filter(|def| def.keyspace == keyspace) {
        order.add(def);
    }
    order.sorted
}

/// Returns the user types in the columns of a table in an order in which they can be created.
pub fn types_of_table(table: &TableDef) -> Vec<&UserType> {
    let mut order = DependencyOrder::default();
    for column in table.columns() {
        order.visit(&column.ty);
    }
    order.sorted
}

/// Returns the `CREATE TYPE` statement for a type on one line. Without `keyspace`, it applies to the current one.
fn create_type(def: &UserType, keyspace: Option<&str>) -> String {
    format!("CREATE TYPE {} ({});", name_of_type(def, keyspace), fields(def, ", "))
}

fn name_of_type(def: &UserType, keyspace: Option<&str>) -> TypeName {
    TypeName::User(TableName { keyspace: keyspace.map(str::to_owned), table: def.name.clone() })
}

fn fields(def: &UserType, separator: &str) -> String {
    let field = |field: &FieldDef| {
        format!("{} {}", Quoted(&field.name), TypeName::of(&field.ty, field.is_multi_cell))
    };
    joined(def.fields.iter().map(field), separator)
}

/// Depth-first topological sort of the user types of one keyspace.
#[derive(Default)]
struct DependencyOrder<'a> {
    seen: BTreeSet<&'a str>,
    sorted: Vec<&'a UserType>,
}

impl<'a> DependencyOrder<'a> {
    fn add(&mut self, def: &'a UserType) {
        if self.seen.insert(&def.name) {
            for field in &def.fields {
                self.visit(&field.ty);
            }
            self.sorted.push(def);
        }
    }

    fn visit(&mut self, ty: &'a ColumnType) {
        match ty {
            ColumnType::User(def) => self.add(def),
            _ => {
                for child in ty.children() {
                    self.visit(child);
                }
            }
        }
    }
}
