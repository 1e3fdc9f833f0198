//! Reads a schema from `system_schema`, which Cassandra has had since 3.0 and ScyllaDB and Dunlin share,
//! as `CREATE` statements.
//!
//! `DESCRIBE` would not do: Cassandra 3 lacks it, ScyllaDB has its own syntax, and both omit some objects.

use crate::connection::DriverSession;
use crate::scylla_schema;
use anyhow::{Result, anyhow, ensure};
use dunlin_cql::syntax::name::{Quoted, TableName};
use dunlin_cql::syntax::type_name::TypeName;
use dunlin_cql::{Literal, Statement};
use dunlin_types::display::listed;
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// The keyspaces of Cassandra and ScyllaDB. A user's keyspace may also start with `system`.
const SYSTEM_KEYSPACES: &str = "system system_schema system_auth system_auth_v2 system_traces system_distributed \
    system_distributed_everywhere system_replicated_keys";
/// Each table of objects that Dunlin lacks, with their kind and the column of their names.
const UNSUPPORTED: [(&str, &str, &str); 4] = [
    ("views", "materialized_view", "view_name"),
    ("functions", "function", "function_name"),
    ("aggregates", "aggregate", "aggregate_name"),
    ("triggers", "trigger", "trigger_name"),
];
/// The columns of `system_schema.tables` that are not options to copy.
const NOT_OPTIONS: [&str; 5] = ["keyspace_name", "table_name", "id", "flags", "extensions"];

/// A keyspace, or something that it contains. Its definition is text at first, and then parsed.
pub(crate) struct CatalogObject<Definition = Statement> {
    /// The kind as `DESCRIBE` names it, such as `table` or `index`.
    pub kind: String,
    pub keyspace: String,
    pub name: String,
    /// The table that this object is or belongs to.
    pub table: Option<String>,
    /// The statement that creates it in Dunlin, or the reason why there is none.
    pub definition: Result<Definition>,
    /// The differences that need a decision.
    pub notes: Vec<String>,
}

/// The rows of the tables of `system_schema` as JSON objects, because their columns differ between releases.
#[derive(Default, Deserialize)]
pub(crate) struct SystemSchemaRows(BTreeMap<String, Vec<Value>>);

impl SystemSchemaRows {
    pub async fn read(cluster: &DriverSession) -> Result<SystemSchemaRows> {
        let mut all = SystemSchemaRows::default();
        let lacking = UNSUPPORTED.map(|(table, ..)| table);
        for table in
            ["tables", "keyspaces", "types", "columns", "indexes", "column_masks"].into_iter().chain(lacking)
        {
            // Only Cassandra 5 has masks.
            if table != "column_masks"
                || all.of("tables", "system_schema").any(|row| row["table_name"] == table)
            {
                let rows: Vec<(String,)> =
                    cluster.query(&format!("SELECT JSON * FROM system_schema.{table}")).await?;
                let rows = rows.iter().map(|(json,)| serde_json::from_str(json)).collect::<Result<_, _>>()?;
                all.0.insert(table.to_owned(), rows);
            }
        }

        if cluster.is_dunlin {
            all.add_dunlin_options(cluster).await?;
        }
        Ok(all)
    }

    /// Adds the options for which Cassandra's tables have no column.
    async fn add_dunlin_options(&mut self, cluster: &DriverSession) -> Result<()> {
        let query = "SELECT keyspace_name, table_name, conflicts FROM system.tables";
        let modes: Vec<(String, String, String)> = cluster.query(query).await?;
        let modes: BTreeMap<_, _> =
            modes.iter().map(|(keyspace, table, mode)| ((keyspace.as_str(), table.as_str()), mode)).collect();
        for table in self.0.get_mut("tables").into_iter().flatten() {
            let key = (string(&table["keyspace_name"]), string(&table["table_name"]));
            let mode = modes.get(&key).map(|mode| (*mode).clone());
            table["conflicts"] = mode.into();
        }

        // Drivers are shown `sloppy_quorum` only as a comment of this statement.
        for keyspace in self.0.get_mut("keyspaces").into_iter().flatten().filter(|row| !is_system(row)) {
            let query = format!("DESCRIBE ONLY KEYSPACE {}", Quoted(string(&keyspace["keyspace_name"])));
            let rows: Vec<(String, String, String, String)> = cluster.query(&query).await?;
            let is_sloppy = rows.iter().any(|(.., text)| text.ends_with("/* AND sloppy_quorum = true */;"));
            keyspace["sloppy_quorum"] = is_sloppy.into();
        }
        Ok(())
    }

    /// Returns everything but the system keyspaces, each object after those that it depends on.
    pub fn objects(&self) -> Vec<CatalogObject<String>> {
        let mut keyspaces: Vec<_> = self.0.get("keyspaces").into_iter().flatten().collect();
        keyspaces.retain(|row| !is_system(row));
        keyspaces.sort_by_key(|row| string(&row["keyspace_name"]));
        keyspaces.into_iter().flat_map(|row| self.keyspace_objects(row)).collect()
    }

    fn of<'a>(&'a self, table: &str, keyspace: &'a str) -> impl Iterator<Item = &'a Value> + use<'a> {
        self.0.get(table).into_iter().flatten().filter(move |row| row["keyspace_name"] == keyspace)
    }

    fn keyspace_objects(&self, row: &Value) -> Vec<CatalogObject<String>> {
        let keyspace = string(&row["keyspace_name"]);
        let options = ["replication", "durable_writes", "sloppy_quorum"].into_iter();
        let options: Vec<_> =
            options.filter_map(|name| Some(format!("{name} = {}", literal(row.get(name)?)))).collect();
        let statement = format!("CREATE KEYSPACE {} WITH {}", Quoted(keyspace), options.join(" AND "));
        let mut objects = vec![object("keyspace", row, "keyspace_name", Ok(statement))];

        let types = in_dependency_order(self.of("types", keyspace).collect());
        objects.extend(types.into_iter().map(|row| object("type", row, "type_name", Ok(create_type(row)))));

        let [columns, indexes, masks] =
            ["columns", "indexes", "column_masks"].map(|table| by_table(self.of(table, keyspace)));
        for table in self.of("tables", keyspace) {
            let name = string(&table["table_name"]);
            let [columns, indexes] =
                [&columns, &indexes].map(|rows| rows.get(name).map_or(&[][..], Vec::as_slice));
            if scylla_schema::is_internal_table(name, columns) {
                continue;
            }

            let mut table = table.clone();
            let notes = scylla_schema::convert_table(&mut table);
            let statement = if masks.contains_key(name) {
                Err(anyhow!("masked columns are not supported"))
            } else {
                create_table(&table, columns)
            };
            objects.push(CatalogObject { notes, ..object("table", &table, "table_name", statement) });

            // A local and a global index of one column become the same index.
            let mut seen = BTreeSet::new();
            for index in indexes {
                let (start, definition) = create_index(index, columns);
                if seen.insert(definition.clone()) {
                    objects.push(object("index", index, "index_name", Ok(start + &definition)));
                }
            }
        }

        for (table, kind, name) in UNSUPPORTED {
            let is_index = |row: &&Value| {
                indexes.values().flatten().any(|index| scylla_schema::is_index_view(row, index))
            };
            let reason = || Err(anyhow!("{}s are not supported", kind.replace('_', " ")));
            for row in self.of(table, keyspace).filter(|row| !is_index(row)) {
                let notes = if table == "views" { view_replacement(row, &columns) } else { Vec::new() };
                objects.push(CatalogObject { notes, ..object(kind, row, name, reason()) });
            }
        }
        objects
    }
}

fn is_system(keyspace: &Value) -> bool {
    SYSTEM_KEYSPACES.split(' ').any(|name| keyspace["keyspace_name"] == name)
}

fn object(kind: &str, row: &Value, name: &str, definition: Result<String>) -> CatalogObject<String> {
    CatalogObject {
        kind: kind.to_owned(),
        keyspace: string(&row["keyspace_name"]).to_owned(),
        name: string(&row[name]).to_owned(),
        table: row["table_name"].as_str().map(str::to_owned),
        definition,
        notes: Vec::new(),
    }
}

fn by_table<'a>(rows: impl Iterator<Item = &'a Value>) -> BTreeMap<&'a str, Vec<&'a Value>> {
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for row in rows {
        groups.entry(string(&row["table_name"])).or_default().push(row);
    }
    groups
}

fn string(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn strings(value: &Value) -> impl Iterator<Item = &str> {
    value.as_array().into_iter().flatten().map(string)
}

fn qualified(row: &Value, name: &str) -> String {
    format!("{}.{}", Quoted(string(&row["keyspace_name"])), Quoted(string(&row[name])))
}

/// Formats the value of an option.
fn literal(value: &Value) -> String {
    match value {
        Value::String(text) => Literal::Text(text.clone()).to_string(),
        Value::Object(map) => {
            let entries =
                map.iter().map(|(key, value)| format!("{}: {}", Literal::Text(key.clone()), literal(value)));
            format!("{{{}}}", listed(entries))
        }
        other => other.to_string(),
    }
}

/// Sorts user types so that each follows the types of its fields.
fn in_dependency_order(mut pending: Vec<&Value>) -> Vec<&Value> {
    let mut sorted = Vec::new();
    while !pending.is_empty() {
        let names: BTreeSet<_> = pending.iter().map(|row| type_name(row, None)).collect();
        let is_ready = |row: &&Value| {
            !strings(&row["field_types"])
                .flat_map(|ty| ty.split(['<', '>', ',']))
                .any(|name| names.contains(name.trim()))
        };
        let (mut ready, mut blocked): (Vec<_>, Vec<_>) = pending.into_iter().partition(is_ready);
        if ready.is_empty() {
            // No valid schema has a cycle, and the planner rejects this type.
            ready.push(blocked.remove(0));
        }
        sorted.extend(ready);
        pending = blocked;
    }
    sorted
}

/// Formats the name of a user type, which needs quotes if a built-in type has it too.
fn type_name(row: &Value, keyspace: Option<&str>) -> String {
    let name =
        TableName { keyspace: keyspace.map(str::to_owned), table: string(&row["type_name"]).to_owned() };
    TypeName::User(name).to_string()
}

fn create_type(row: &Value) -> String {
    let fields = strings(&row["field_names"]).zip(strings(&row["field_types"]));
    format!(
        "CREATE TYPE {} ({})",
        type_name(row, row["keyspace_name"].as_str()),
        listed(fields.map(|(name, ty)| format!("{} {ty}", Quoted(name))))
    )
}

fn create_table(table: &Value, columns: &[&Value]) -> Result<String> {
    let has_flag = |flag: &str| strings(&table["flags"]).any(|own| own == flag);
    ensure!(!has_flag("super"), "super columns are not supported");

    // A compact table without clustering columns is stored with static values, beside a hidden clustering column and
    // value. One without values has a hidden value of the type `empty`.
    let is_static_compact = !has_flag("compound") && !has_flag("dense");
    let is_hidden = |column: &Value| {
        column["type"] == "empty"
            || is_static_compact && (column["kind"] == "clustering" || column["kind"] == "regular")
    };
    let mut columns: Vec<_> = columns.iter().copied().filter(|column| !is_hidden(column)).collect();
    columns.sort_by_key(|column| column["position"].as_i64());

    let name = |column: &Value| Quoted(string(&column["column_name"])).to_string();
    let of_kind = |kind: &'static str| columns.iter().copied().filter(move |column| column["kind"] == kind);
    let declarations = columns.iter().map(|column| {
        let is_static = column["kind"] == "static" && !is_static_compact;
        format!("{} {}{}", name(column), string(&column["type"]), if is_static { " STATIC" } else { "" })
    });
    let partition = format!("({})", listed(of_kind("partition_key").map(name)));
    let key = listed(std::iter::once(partition).chain(of_kind("clustering").map(name)));
    let order = listed(
        of_kind("clustering")
            .map(|column| format!("{} {}", name(column), string(&column["clustering_order"]))),
    );

    let mut options =
        Vec::from_iter((is_static_compact || has_flag("dense")).then(|| "COMPACT STORAGE".to_owned()));
    options.extend((!order.is_empty()).then(|| format!("CLUSTERING ORDER BY ({order})")));
    let given = table.as_object().into_iter().flatten();
    let given = given.filter(|(name, value)| !value.is_null() && !NOT_OPTIONS.contains(&name.as_str()));
    options.extend(given.map(|(name, value)| format!("{} = {}", Quoted(name), literal(value))));

    let table = qualified(table, "table_name");
    let declarations = listed(declarations);
    let options = options.join(" AND ");
    Ok(format!("CREATE TABLE {table} ({declarations}, PRIMARY KEY ({key})) WITH {options}"))
}

/// Returns the statement for an index, split after its name.
fn create_index(index: &Value, columns: &[&Value]) -> (String, String) {
    let given = index["options"].as_object().into_iter().flatten();
    let mut options = given.map(|(name, value)| (name.clone(), string(value).to_owned())).collect();
    scylla_schema::convert_index(&mut options);
    let target = index_target(&options.remove("target").unwrap_or_default(), columns);
    let class = options.remove("class_name").map(Literal::Text);
    let mut definition = format!(" ON {} ({target})", qualified(index, "table_name"));
    definition.extend(class.as_ref().map(|class| format!(" USING {class}")));
    if !options.is_empty() {
        definition += &format!(" WITH OPTIONS = {}", literal(&options.into_iter().collect()));
    }
    let custom = if class.is_some() { "CUSTOM " } else { "" };
    (format!("CREATE {custom}INDEX {}", Quoted(string(&index["index_name"]))), definition)
}

/// Returns the target of an index as CQL. ScyllaDB may not quote the name, omits `full`, and has `keys` for a set.
fn index_target(target: &str, columns: &[&Value]) -> String {
    let call = target.strip_suffix(')').and_then(|call| call.split_once('('));
    let (function, given) = call.unwrap_or(("", target));
    let name = |column: &Value| Quoted(string(&column["column_name"])).to_string();
    let found = columns.iter().find(|column| name(column) == given);
    let Some(column) = found.or_else(|| columns.iter().find(|column| column["column_name"] == given)) else {
        return target.to_owned();
    };
    let has_type =
        |prefixes: &[&str]| prefixes.iter().any(|prefix| string(&column["type"]).starts_with(prefix));
    match function {
        "" if has_type(&["frozen<list<", "frozen<set<", "frozen<map<"]) => format!("full({})", name(column)),
        _ if function.is_empty() || has_type(&["set<"]) => name(column),
        _ => format!("{function}({})", name(column)),
    }
}

/// Returns the lines that say how to replace a materialised view: advice, and then a statement. `columns` has those of
/// the keyspace's tables and views.
fn view_replacement(view: &Value, columns: &BTreeMap<&str, Vec<&Value>>) -> Vec<String> {
    let columns_of = |name: &str| columns.get(string(&view[name]));
    let (Some(own), Some(base_columns)) = (columns_of("view_name"), columns_of("base_table_name")) else {
        return Vec::new();
    };
    let base = qualified(view, "base_table_name");
    let filter = string(&view["where_clause"]);
    let is_filtered =
        filter.to_uppercase().split(" AND ").any(|part| !part.trim_end().ends_with("IS NOT NULL"));

    if !is_filtered && let Some(column) = lookup_column(own, base_columns) {
        let name = Quoted(string(&view["view_name"]));
        let target = index_target(&Quoted(column).to_string(), base_columns);
        return vec![
            format!("instead, query {base} with this index, which returns partitions in token order:"),
            format!("CREATE INDEX {name} ON {base} ({target}) USING 'sai';"),
        ];
    }

    // The shell's default would keep siblings, which a view does not have.
    let table = json!({
        "keyspace_name": view["keyspace_name"],
        "table_name": view["view_name"],
        "flags": ["compound"],
        "conflicts": "last_write_wins",
    });
    let advice =
        format!("instead, let the application keep the rows of {base} WHERE {filter} in this table:");
    create_table(&table, own).map(|statement| vec![advice, statement + ";"]).unwrap_or_default()
}

/// Returns the partition key of a view if an index can replace it: it is one column, and the rest of the view's key is
/// that of the base table, in the same order.
fn lookup_column<'a>(view: &[&'a Value], base: &[&'a Value]) -> Option<&'a str> {
    // The name of each such key column, and whether it descends.
    let key = |columns: &[&'a Value], kind: &str| -> Vec<(&'a str, bool)> {
        let mut key: Vec<_> = columns.iter().copied().filter(|column| column["kind"] == kind).collect();
        key.sort_by_key(|column| column["position"].as_i64());
        key.into_iter()
            .map(|column| (string(&column["column_name"]), column["clustering_order"] == "desc"))
            .collect()
    };
    let [partition] = key(view, "partition_key")[..] else { return None };
    let base_partition = key(base, "partition_key");
    if base_partition == [partition] {
        return None;
    }
    let rest =
        base_partition.into_iter().chain(key(base, "clustering")).filter(|(name, _)| *name != partition.0);
    rest.eq(key(view, "clustering")).then_some(partition.0)
}
