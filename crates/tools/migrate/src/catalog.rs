//! A cluster's schema, as Dunlin's planner understands it.

use crate::args::MigrationScope;
use crate::connection::DriverSession;
use crate::options::{remove_rejected, table_notes};
use crate::system_schema::{CatalogObject, SystemSchemaRows};
use anyhow::{Context, Result, anyhow, bail, ensure};
use dunlin_cql::Statement;
use dunlin_cql::syntax::statement::{CreateTable, SchemaStatement};
use dunlin_planner::schema::{self, SchemaOutcome};
use dunlin_planner::{ClientProtocol, Operation, SessionState};
use dunlin_types::schema::{ColumnType, Schema};
use dunlin_types::{HostId, Micros, TableDef};

impl CatalogObject {
    /// Returns the kind and the qualified name, which identify the object.
    pub fn label(&self) -> String {
        match self.kind.as_str() {
            "keyspace" => format!("keyspace {}", self.name),
            kind => format!("{} {}.{}", kind.replace('_', " "), self.keyspace, self.name),
        }
    }

    /// Returns whether the object belongs to `KEYSPACE` or `KEYSPACE.NAME`.
    fn is_within(&self, scope: &str) -> bool {
        let Some((keyspace, name)) = scope.split_once('.') else { return unquoted(scope) == self.keyspace };
        let own = self.table.as_ref().unwrap_or(&self.name);
        !self.is_shared() && unquoted(keyspace) == self.keyspace && unquoted(name) == *own
    }

    /// Returns whether any table of the keyspace may depend on the object.
    fn is_shared(&self) -> bool {
        self.kind == "keyspace" || self.kind == "type"
    }
}

/// The objects of a cluster, each after those that it depends on.
#[derive(Default)]
pub(crate) struct SchemaCatalog {
    pub objects: Vec<CatalogObject>,
    /// The definitions of the supported objects.
    pub schema: Schema,
    /// Whether the cluster is Dunlin, which quotes a user type that has the name of a built-in type.
    is_dunlin: bool,
    /// Whether the cluster can tell when a row with only a key expires.
    tells_row_ttl: bool,
}

impl SchemaCatalog {
    /// Reads everything but the system keyspaces.
    pub async fn read(cluster: &DriverSession) -> Result<SchemaCatalog> {
        let context =
            || format!("cannot read the schema of the {} (version {})", cluster.side, cluster.version);
        let rows = SystemSchemaRows::read(cluster).await.with_context(context)?;
        let tells_row_ttl = cluster.has_row_function("row_ttl").await.with_context(context)?;
        Ok(SchemaCatalog { is_dunlin: cluster.is_dunlin, tells_row_ttl, ..SchemaCatalog::default() }
            .with(&rows))
    }

    fn with(mut self, rows: &SystemSchemaRows) -> SchemaCatalog {
        for object in rows.objects() {
            self.add_object(object);
        }
        self
    }

    /// Keeps the objects that the operator has chosen. A name that matches nothing is an error.
    pub fn select(mut self, MigrationScope { only, skip }: &MigrationScope) -> Result<SchemaCatalog> {
        for name in only.iter().chain(skip) {
            ensure!(
                self.objects.iter().any(|object| object.is_within(name)),
                "the source has no {name}: give KEYSPACE or KEYSPACE.TABLE as `dunlin migrate check` lists them"
            );
        }
        self.objects.retain(|object| {
            let is_needed = |name: &String| match name.split_once('.') {
                Some((keyspace, _)) if object.is_shared() => object.is_within(keyspace),
                _ => object.is_within(name),
            };
            (only.is_empty() || only.iter().any(is_needed)) && !skip.iter().any(|name| object.is_within(name))
        });
        Ok(self)
    }

    /// Returns the definition of an object that is a supported table.
    pub fn table(&self, object: &CatalogObject) -> Option<&TableDef> {
        let table = self.schema.table(&object.keyspace, &object.name);
        table.filter(|_| object.kind == "table" && object.definition.is_ok())
    }

    pub fn tables(&self) -> impl Iterator<Item = &TableDef> {
        self.objects.iter().filter_map(|object| self.table(object))
    }

    fn add_object(
        &mut self,
        CatalogObject { kind, keyspace, name, table, definition, mut notes }: CatalogObject<String>,
    ) {
        let definition = definition.and_then(|text| self.define(&text, &mut notes));
        let mut object = CatalogObject { kind, keyspace, name, table, definition, notes };
        if let Some(table) = self.table(&object) {
            object.notes.extend(table_notes(table, self.tells_row_ttl));
            if let Some(name) = self.ambiguous_type(table).filter(|_| !self.is_dunlin) {
                object.definition =
                    Err(anyhow!("{name} may mean the built-in type or the user type of that name"));
            }
        }
        self.objects.push(object);
    }

    /// Finds a built-in type of the table that has the name of a user type. Cassandra describes both alike.
    fn ambiguous_type(&self, table: &TableDef) -> Option<&str> {
        let is_used = |ty| table.columns().iter().any(|column| column.ty.walk().any(|inner| *inner == ty));
        let types =
            self.objects.iter().filter(|object| object.kind == "type" && object.keyspace == table.keyspace);
        types.map(|object| object.name.as_str()).find(|name| ColumnType::from_name(name).is_some_and(is_used))
    }

    /// Applies a `CREATE` statement to the schema, without the table options that Dunlin rejects.
    fn define(&mut self, text: &str, notes: &mut Vec<String>) -> Result<Statement> {
        let mut statement = dunlin_cql::parse(text).map_err(|error| anyhow!(error.message))?;
        if let Statement::Schema { statement: SchemaStatement::CreateTable(create), .. } = &mut statement {
            let plan = |create: &CreateTable| {
                let statement = SchemaStatement::CreateTable(create.clone());
                self.plan(Statement::Schema { statement, if_needed: false }).map(drop)
            };
            notes.extend(remove_rejected(create, plan)?);
        }
        let (Operation::Schema(change) | Operation::SchemaIfNeeded(change)) = self.plan(statement.clone())?
        else {
            bail!("its description is not a CREATE statement");
        };
        let id = self.objects.len() as u64 + 1;
        let outcome = schema::apply(&self.schema, change, false, (Micros(id), HostId::NONE), id);
        if let SchemaOutcome::Changed(schema) = outcome.map_err(|error| anyhow!(error.message))? {
            self.schema = schema;
        }
        Ok(statement)
    }

    fn plan(&self, statement: Statement) -> Result<Operation> {
        let session = SessionState { protocol: ClientProtocol::Native, ..SessionState::default() };
        dunlin_planner::plan(statement, &self.schema, &session).map_err(|error| anyhow!(error.message))
    }
}

fn unquoted(name: &str) -> String {
    let inner = name.strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
    inner.map_or_else(|| name.to_owned(), |inner| inner.replace("\"\"", "\""))
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_types::schema::{ColumnKind, SortOrder};

    impl SchemaCatalog {
        /// Adds an object, given by its `CREATE` statement. An index belongs to the last table.
        pub(crate) fn add(&mut self, kind: String, keyspace: String, name: String, text: &str) {
            let table = match kind.as_str() {
                "table" => Some(name.clone()),
                "index" => self.objects.iter().rev().find_map(|object| object.table.clone()),
                _ => None,
            };
            let definition = Ok(text.to_owned());
            self.add_object(CatalogObject { kind, keyspace, name, table, definition, notes: Vec::new() });
        }
    }

    fn catalog() -> SchemaCatalog {
        let replication = "{'class': 'SimpleStrategy', 'replication_factor': 1}";
        let mut catalog = SchemaCatalog::default();
        for (kind, name, text) in [
            ("keyspace", "ks", format!("CREATE KEYSPACE ks WITH replication = {replication}").as_str()),
            (
                "table",
                "ks",
                "CREATE TABLE ks.ks (k int PRIMARY KEY, v int) WITH cdc = true AND comment = 'c'",
            ),
            ("index", "i", "CREATE CUSTOM INDEX i ON ks.ks (v) USING 'com.example.Index'"),
            ("table", "masked", "CREATE TABLE ks.masked (k int PRIMARY KEY, v int MASKED WITH DEFAULT)"),
        ] {
            catalog.add(kind.to_owned(), "ks".to_owned(), name.to_owned(), text);
        }
        catalog
    }

    #[test]
    fn an_option_without_effect_is_accepted_but_a_mask_is_not() {
        let catalog = catalog();
        let supported: Vec<_> = catalog.objects.iter().map(|object| object.definition.is_ok()).collect();
        assert_eq!(supported, [true, true, false, false]);
        assert!(catalog.objects[1].notes[0].starts_with("ignored: cdc"));
        assert_eq!(catalog.tables().next().unwrap().comment, "c");
    }

    #[test]
    fn rows_with_only_a_key_get_a_note_unless_dunlin_tells_their_ttl() {
        for tells_row_ttl in [false, true] {
            let mut catalog = SchemaCatalog { is_dunlin: true, tells_row_ttl, ..catalog() };
            let text = "CREATE TABLE ks.keys (k int PRIMARY KEY)";
            catalog.add("table".to_owned(), "ks".to_owned(), "keys".to_owned(), text);
            let notes = &catalog.objects.last().unwrap().notes;
            assert_eq!(notes.iter().any(|note| note.contains("only a key")), !tells_row_ttl);
        }
    }

    /// Plans a recording of `system_schema`. Returns it with a line for each object and each note.
    fn recorded(json: &str) -> (SchemaCatalog, Vec<String>) {
        let catalog = SchemaCatalog::default().with(&serde_json::from_str(json).unwrap());
        let mut lines = Vec::new();
        for object in &catalog.objects {
            lines.push(format!(
                "{}{}",
                object.label(),
                if object.definition.is_ok() { "" } else { ": UNSUPPORTED" }
            ));
            lines.extend(object.notes.iter().map(|note| note.split([';', ',']).next().unwrap().to_owned()));
        }
        (catalog, lines)
    }

    #[test]
    fn the_schemas_of_cassandra_3_and_4_are_converted() {
        for json in
            [include_str!("../schemas/cassandra-3.11.json"), include_str!("../schemas/cassandra-4.1.json")]
        {
            let (catalog, lines) = recorded(json);
            let expected = [
                "keyspace shop",
                "type shop.place",
                "type shop.Buyer",
                "table shop.captured",
                "ignored: cdc",
                "table shop.custom: UNSUPPORTED",
                "table shop.dated",
                "table shop.dense",
                "table shop.fixed",
                "table shop.keys",
                "note: the TTL of a row that has only a key cannot be read",
                "table shop.orders",
                "index shop.by_key",
                "index shop.by_path",
                "index shop.by_tag",
                "table shop.tuned",
            ];
            assert_eq!(lines, expected);
            let table = |name| catalog.schema.table("shop", name).unwrap();
            for (name, columns, clustering) in [("dense", 3, 1), ("fixed", 3, 0), ("keys", 3, 2)] {
                let table = table(name);
                assert!(table.is_compact && table.statics().is_empty(), "{name}");
                assert_eq!(
                    (table.columns().len(), table.clustering().len()),
                    (columns, clustering),
                    "{name}"
                );
            }
            let orders = table("orders");
            let key: Vec<_> = orders.primary_key().iter().map(|column| column.name.as_str()).collect();
            assert_eq!((key, orders.partition_key().len()), (vec!["region", "customer", "day", "id"], 2));
            assert_eq!(orders.clustering()[0].kind, ColumnKind::Clustering(SortOrder::Descending));
            assert_eq!(
                (orders.statics().len(), orders.comment.as_str(), orders.is_compact),
                (1, "it's", false)
            );
            let tuned = table("tuned");
            assert_eq!((tuned.compaction.name(), tuned.compression.name()), ("leveled", "zstd"));
            assert_eq!(
                (tuned.gc_grace_s, tuned.default_time_to_live_s, &*tuned.speculative_retry),
                (60, 3600, "50ms")
            );
            assert_eq!(table("dated").compaction.name(), "time_window");
        }
    }

    #[test]
    fn the_schema_of_scylla_is_converted_without_its_internal_tables() {
        let (catalog, lines) = recorded(include_str!("../schemas/scylla.json"));
        let expected = [
            "keyspace systems",
            "table systems.audited",
            "ignored: per_partition_rate_limit",
            "ignored: cdc",
            "table systems.items",
            "index systems.by_embedding",
            "index systems.by_name",
            "index systems.by_path",
            "index systems.by_tag",
            "index systems.local_price",
            "table systems.volatile",
            "note: for tombstone_gc 'immediate'",
            "ignored: compaction",
            "materialized view systems.price_index: UNSUPPORTED",
        ];
        assert_eq!(lines, expected);
        let settings = |name| {
            let table = catalog.schema.table("systems", name).unwrap();
            (table.compaction.name(), table.compression.name(), table.gc_grace_s)
        };
        assert_eq!(settings("items"), ("tiered", "zstd", 864_000));
        assert_eq!(settings("audited"), ("leveled", "none", i32::MAX.cast_unsigned()));
    }

    #[test]
    fn a_view_is_replaced_by_an_index_or_a_table_that_can_be_created() {
        let (mut catalog, _) = recorded(include_str!("../schemas/views.json"));
        let views = catalog.objects.iter().filter(|object| object.kind == "materialized_view");
        let statements: Vec<_> = views.map(|view| view.notes[1].clone()).collect();
        let expected = [
            "PRIMARY KEY ((day, player), game))",
            "PRIMARY KEY ((game), score, player)) WITH CLUSTERING ORDER BY (score desc, player asc)",
            "CREATE INDEX by_tags ON games.scores (full(\"Tags\")) USING 'sai';",
            "CREATE INDEX daily ON games.scores (day) USING 'sai';",
            "CREATE TABLE games.high (",
        ];
        assert_eq!(statements.len(), expected.len());
        for (statement, expected) in statements.iter().zip(expected) {
            assert!(statement.contains(expected), "{statement}");
            catalog.define(statement, &mut Vec::new()).unwrap();
        }
    }

    #[test]
    fn a_masked_column_makes_its_table_unsupported() {
        let mut rows: serde_json::Value =
            serde_json::from_str(include_str!("../schemas/cassandra-4.1.json")).unwrap();
        rows["column_masks"] =
            serde_json::json!([{"keyspace_name": "shop", "table_name": "tuned", "column_name": "v"}]);
        assert!(recorded(&rows.to_string()).1.contains(&"table shop.tuned: UNSUPPORTED".to_owned()));
    }

    #[test]
    fn a_column_of_ambiguous_type_is_unsupported() {
        let mut catalog = catalog();
        catalog.add("type".into(), "ks".into(), "date".into(), "CREATE TYPE ks.date (year int)");
        catalog.add("table".into(), "ks".into(), "t".into(), "CREATE TABLE ks.t (k int PRIMARY KEY, v date)");
        assert!(catalog.objects[5].definition.as_ref().unwrap_err().to_string().starts_with("date may mean"));
    }

    #[test]
    fn a_table_is_selected_with_its_keyspace_and_indexes() {
        let labels = |only, skip| {
            let catalog = catalog().select(&MigrationScope { only, skip }).unwrap();
            catalog.objects.iter().map(CatalogObject::label).collect::<Vec<_>>()
        };
        assert_eq!(labels(vec!["ks.ks".into()], vec![]), ["keyspace ks", "table ks.ks", "index ks.i"]);
        assert_eq!(labels(vec![], vec!["ks.ks".into()]), ["keyspace ks", "table ks.masked"]);
    }
}
