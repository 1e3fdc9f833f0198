//! Keeps the storage engine's tables in line with the schema.

use crate::maintenance::auto_snapshot;
use crate::maintenance::snapshot_metadata::members_only;
use dunlin_admin::SnapshotTableDef;
use dunlin_cluster::{MetadataError, SchemaSink};
use dunlin_local_replica::{StoreHandle, snapshot_ranges, table_directory, table_options, term_extractors};
use dunlin_ranges::{RangeEvent, RangeStates, Ranges};
use dunlin_replication::view::View;
use dunlin_storage::fs::Fs;
use dunlin_storage::{Engine, EngineError, EngineOptions, TableOptions, rebuild_catalog};
use dunlin_types::cluster_time::{ClusterTime, Confirmed};
use dunlin_types::runtime::{BoxFuture, SharedRuntime};
use dunlin_types::schema::{PAXOS_TABLE_SUFFIX, Schema};
use dunlin_types::{TableDef, TableId};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Receiver of schema changes that creates and drops the storage engine's tables to match.
pub struct EngineTables {
    /// Local store whose tables are managed.
    pub store: Arc<StoreHandle>,
    /// Clock and timers.
    pub runtime: SharedRuntime,
    /// Time that dates the automatic snapshots.
    pub time: ClusterTime,
    /// Whether a table is snapshotted before it is dropped.
    pub auto_snapshot: bool,
    /// State of the local ranges. That of a dropped table is kept until its snapshot has recorded it.
    pub ranges: Arc<Ranges>,
    /// Lineage of each table, for its snapshot: the schema forgets a table before it is dropped here.
    pub lineages: Arc<Mutex<BTreeMap<TableId, TableId>>>,
}

impl SchemaSink for EngineTables {
    fn find_dropped(&self, schema: &Schema) -> Vec<TableId> {
        let dropped = find_dropped(self.store.engine(), schema);
        let known: BTreeSet<TableId> = self
            .lineages
            .lock()
            .keys()
            .flat_map(|id| [*id, id.paxos()])
            .chain(dropped.iter().copied())
            .collect();
        for table in self.ranges.read(RangeStates::held).into_keys().filter(|table| !known.contains(table)) {
            self.ranges.apply(table, RangeEvent::Dropped);
        }
        dropped
    }

    fn create_tables(&self, tables: &[Arc<TableDef>]) -> Result<(), MetadataError> {
        self.lineages.lock().extend(tables.iter().map(|def| (def.id, def.lineage)));
        create_tables(self.store.engine(), tables.iter().map(Arc::as_ref))
    }

    fn drop_tables(
        &self,
        tables: Vec<TableId>,
        view: &View,
    ) -> BoxFuture<'static, Result<(), MetadataError>> {
        let store = self.store.clone();
        let runtime = self.runtime.clone();
        let time = self.time.clone();
        let ranges = self.ranges.clone();
        let lineages = self.lineages.clone();
        let metadata = self.auto_snapshot.then(|| members_only(view));

        Box::pin(async move {
            // Invariant T1: a snapshot that is dated too early would expire too early.
            let now = match metadata {
                Some(_) => time
                    .wait_confirmed(&*runtime, Duration::MAX)
                    .await
                    .map(Confirmed::micros)
                    .unwrap_or_default(),
                None => runtime.wall(),
            };
            // The store's thread is shared, so submit one table per job.
            for table in tables {
                let metadata = metadata.clone().map(|mut metadata| {
                    let lineage = lineages.lock().get(&table).map(ToString::to_string);
                    let def =
                        SnapshotTableDef { id: table.to_string(), lineage, ..SnapshotTableDef::default() };
                    metadata.tables.insert(def.id.clone(), def);
                    metadata.ranges = snapshot_ranges(&ranges, &[table]);
                    serde_json::to_vec(&metadata).expect("snapshot metadata always serialises to JSON")
                });

                let job =
                    move |engine: &Engine| auto_snapshot::drop_table(engine, table, now, metadata.as_deref());
                store.run(Box::new(job)).await?;
                lineages.lock().remove(&table);
                ranges.apply(table, RangeEvent::Dropped);
            }
            Ok(())
        })
    }

    fn run(&self, job: Box<dyn FnOnce() + Send>) -> BoxFuture<'static, Result<(), MetadataError>> {
        let done = self.store.run(Box::new(move |_| {
            job();
            Ok(())
        }));
        Box::pin(async move { Ok(done.await?) })
    }

    fn orphaned_table(&self, schema: &Schema, keyspace: &str, name: &str) -> Option<TableId> {
        if schema.has_table_entry(keyspace, name) {
            return None;
        }
        let engine = self.store.engine();
        let directory = table_directory(keyspace, name);
        engine.tables().into_iter().find(|table| engine.table_directory(*table).as_ref() == Some(&directory))
    }
}

/// Opens the storage engine. If the data directory was restored or scrubbed offline (`rolled_back`), a lost
/// table catalog is first rebuilt from the schema.
pub(crate) fn open_engine(
    fs: &Arc<dyn Fs>,
    options: EngineOptions,
    schema: &Schema,
    rolled_back: bool,
) -> Result<Engine, EngineError> {
    if rolled_back {
        rebuild_catalog(&**fs, schema.tables().flat_map(stored_tables))?;
    }
    let engine = Engine::open(fs.clone(), options)?;
    // Before the store starts, or its first compactions would write SSTables without indexes.
    for def in schema.tables().filter(|def| engine.table_directory(def.id).is_some()) {
        engine.set_indexes(def.id, term_extractors(def))?;
    }
    Ok(engine)
}

fn find_dropped(engine: &Engine, schema: &Schema) -> Vec<TableId> {
    // The schema has no record that these tables were dropped, so their data must be kept.
    let lost = orphaned(engine, schema).into_iter().map(|(id, _)| id);
    let wanted: BTreeSet<TableId> =
        schema.tables().map(|def| def.id).chain(lost).flat_map(|id| [id, id.paxos()]).collect();
    engine.tables().into_iter().filter(|table| !wanted.contains(table)).collect()
}

/// Returns the engine tables of a table: its own, and its Paxos table if it has one.
fn stored_tables(def: &TableDef) -> impl Iterator<Item = (TableId, TableOptions)> {
    let stored = |def: &TableDef| (def.id, table_options(def));
    std::iter::once(stored(def)).chain(def.paxos_table().as_ref().map(stored))
}

fn create_tables<'a>(
    engine: &Engine,
    tables: impl Iterator<Item = &'a TableDef>,
) -> Result<(), MetadataError> {
    let tables: Vec<_> = tables.collect();
    let made = engine.create_tables(tables.iter().copied().flat_map(stored_tables));
    made.and_then(|()| tables.iter().try_for_each(|def| engine.set_indexes(def.id, term_extractors(def))))
        .map_err(MetadataError::Tables)
}

/// Returns the engine tables whose names the schema has never contained, each with its directory. A dropped
/// table leaves a marker in the schema, so these belong to a lost schema and are kept.
pub fn orphaned(engine: &Engine, schema: &Schema) -> Vec<(TableId, String)> {
    let directories =
        engine.tables().into_iter().filter_map(|table| Some((table, engine.table_directory(table)?)));
    let is_named = |directory: &str| match directory.split('/').collect::<Vec<_>>()[..] {
        [_, keyspace, name] => name.ends_with(PAXOS_TABLE_SUFFIX) || schema.has_table_entry(keyspace, name),
        _ => true,
    };
    directories.filter(|(_, directory)| !is_named(directory)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_planner::schema::default_schema;
    use dunlin_types::{HostId, Micros};

    #[test]
    fn lost_schema_drops_no_tables() {
        let fs = Arc::new(dunlin_testkit::fs::MemFs::new());
        let engine = Engine::open(fs, EngineOptions::small()).unwrap();
        let schema = default_schema((Micros(1), HostId::from_words(1, 1)), 7, 3);
        create_tables(&engine, schema.tables().filter(|def| def.name == "kv")).unwrap();
        assert_eq!(find_dropped(&engine, &Schema::default()), []);
        assert_eq!(engine.tables(), [TableId(7)]);
        // A newly created schema that never contained the table does not drop it either.
        let host = HostId::from_words(1, 1);
        let mut other = Schema::default();
        let def =
            TableDef { name: "t".into(), id: TableId(8), ..schema.table("dunlin", "kv").unwrap().clone() };
        other.set_keyspace("dunlin", (Micros(2), host), schema.keyspace("dunlin").cloned());
        other.set_table("dunlin", "t", (Micros(2), host), Some(def));
        create_tables(&engine, other.tables()).unwrap();
        assert_eq!(find_dropped(&engine, &other), []);
        assert_eq!(engine.tables(), [TableId(7), TableId(8)]);
        assert_eq!(orphaned(&engine, &other), [(TableId(7), "tables/dunlin/kv".to_owned())]);
        other.set_table("dunlin", "kv", (Micros(3), host), None);
        assert_eq!(find_dropped(&engine, &other), vec![TableId(7)], "an explicitly dropped table is removed");
    }
}
