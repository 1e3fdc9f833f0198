//! Automatic snapshots of dropped and truncated tables, as protection against operator mistakes.
//!
//! A table's files are deleted once no request can refer to it. Each node first snapshots its data of the
//! table, including a node that was down and drops the table when it returns. Hard links make this cheap;
//! [`expire`] limits the number and age of the snapshots, and of those that a resynchronisation takes.

use dunlin_local_replica::table_of_directory;
pub use dunlin_storage::snapshot::AUTO_SNAPSHOT_PREFIX as PREFIX;
use dunlin_storage::snapshot::NAME_BYTES_MAX;
use dunlin_storage::{Engine, EngineError, EngineSnapshot};
use dunlin_types::cluster_time::Steady;
use dunlin_types::{Micros, TableId};
use std::time::Duration;

/// Maximum number of automatic snapshots, and again of placeholders; each costs a directory of hard links.
const SNAPSHOTS_MAX: usize = 1000;

/// Drops a table. If `metadata` is given, first takes a snapshot of the table with
/// that metadata.
///
/// # Errors
///
/// Fails if the engine cannot take the snapshot or drop the table.
pub fn drop_table(
    engine: &Engine,
    table: TableId,
    now: Micros,
    metadata: Option<&[u8]>,
) -> Result<(), EngineError> {
    let Some(options) = engine.table_options(table) else { return Ok(()) };
    let name = table_of_directory(&options.dir);
    let snapshot_name = match metadata {
        Some(metadata) => snapshot_table(engine, table, &name, now, metadata)?,
        None => None,
    };

    // Reached only if the snapshot did not fail, because dropping the table deletes its files.
    engine.drop_table(table)?;
    match snapshot_name {
        Some(snapshot_name) => tracing::info!(
            table = name,
            snapshot = snapshot_name,
            "table dropped after an automatic snapshot: run `nodetool restore {snapshot_name} --table \
             {name}` on any node to restore its rows"
        ),
        None => tracing::info!(table = name, "table dropped"),
    }
    Ok(())
}

/// Snapshots a table and returns the snapshot's name, or `None` if the table has no rows. The name contains
/// the table id, so it is the same on every node, and unique even if the table's name must be cut short. An empty table
/// leaves a placeholder, by which a restore tells it from one whose snapshot has expired.
fn snapshot_table(
    engine: &Engine,
    table: TableId,
    name: &str,
    now: Micros,
    metadata: &[u8],
) -> Result<Option<String>, EngineError> {
    let id = format!("-{table}");
    let name: String = name.chars().take(NAME_BYTES_MAX - PREFIX.len() - id.len()).collect();
    let snapshot_name = format!("{PREFIX}{name}{id}");
    // The snapshot already exists if the node crashed after taking it but before dropping the table.
    if !engine.has_snapshot(&snapshot_name) {
        return Ok(engine
            .snapshot_table(table, &snapshot_name, now, metadata)?
            .filter(|snapshot| !snapshot.is_placeholder())
            .map(|snapshot| snapshot.name));
    }
    Ok(Some(snapshot_name))
}

/// Deletes automatic snapshots older than `retention`, and the oldest ones beyond the maximum count, and
/// removes them from `all`. If `is_full` (the disk is full), deletes at least one to free space for client
/// writes. `now` is the steady time for `retention`, and the default while there is none.
pub fn expire(
    engine: &Engine,
    all: &mut Vec<EngineSnapshot>,
    now: Steady,
    retention: Duration,
    is_full: bool,
) {
    let mut expired = Vec::new();
    // Placeholders are counted apart, so that they do not displace snapshots that have data.
    for is_placeholder in [false, true] {
        let automatic =
            all.iter().filter(|s| s.name.starts_with(PREFIX) && s.is_placeholder() == is_placeholder);
        let mut automatic: Vec<(Micros, String)> = automatic.map(|s| (s.created, s.name.clone())).collect();
        automatic.sort_unstable();
        let too_many =
            automatic.len().saturating_sub(SNAPSHOTS_MAX).max(usize::from(is_full && !is_placeholder));
        let is_over = |(n, (created, _)): &(usize, (Micros, String))| {
            *n < too_many || *created < now.before(retention).cutoff()
        };
        expired.extend(automatic.into_iter().enumerate().filter(is_over).map(|(_, (_, name))| name));
    }

    for name in expired {
        match engine.clear_snapshot(&name) {
            Ok(()) => tracing::info!(snapshot = name, is_full, "deleted an automatic snapshot"),
            Err(error) => {
                tracing::warn!(snapshot = name, %error, "failed to delete an expired automatic snapshot")
            }
        }
        all.retain(|snapshot| snapshot.name != name);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_storage::EngineOptions;
    use dunlin_storage::fs::{create_dirs, replace_file};
    use dunlin_testkit::fs::MemFs;
    use dunlin_testkit::time::steady;
    use dunlin_types::record::LwwRecord;
    use dunlin_types::{ConflictMode, Durability, HostId, KeyRef, Record, RecordValue, TableDef, Token};
    use std::sync::Arc;

    #[test]
    fn long_table_name_is_cut_short() {
        let engine = Engine::open(Arc::new(MemFs::new()), EngineOptions::small()).unwrap();
        let name = "t".repeat(dunlin_cql::limits::TABLE_NAME_BYTES_MAX);
        let def = TableDef::key_value(TableId(7), "shop", &name, ConflictMode::LastWriteWins);
        engine.create_table(def.id, dunlin_local_replica::table_options(&def)).unwrap();
        drop_table(&engine, def.id, Micros(1), Some(b"{}")).unwrap();
        let expected = format!("dropped-shop.{}-0000000000000007", &name[..130]);
        assert_eq!(engine.snapshots().unwrap()[0].name, expected);
    }

    #[test]
    fn corrupt_snapshot_affects_only_itself() {
        let fs = MemFs::new();
        let engine = Engine::open(Arc::new(fs.clone()), EngineOptions::small()).unwrap();
        create_dirs(&fs, "snapshots/bad").unwrap();
        replace_file(&fs, "snapshots/bad/index", b"not a snapshot index").unwrap();
        let def = TableDef::key_value(TableId(7), "shop", "t", ConflictMode::LastWriteWins);
        engine.create_table(def.id, dunlin_local_replica::table_options(&def)).unwrap();
        drop_table(&engine, def.id, Micros(1), Some(b"{}")).unwrap();
        let mut all = engine.snapshots().unwrap();
        assert_eq!(all.len(), 1);
        expire(&engine, &mut all, steady(Micros(2_000_000)), Duration::from_secs(1), false);
        assert!(engine.snapshots().unwrap().is_empty());
        assert_eq!(engine.unreadable_snapshots(), ["bad"]);
        engine.clear_snapshot("bad").unwrap();
        assert!(engine.snapshots().unwrap().is_empty() && engine.unreadable_snapshots().is_empty());
        assert!(!fs.files().iter().any(|(path, _)| path.starts_with("snapshots/")));
    }

    #[test]
    fn dropped_table_is_snapshotted_until_expiry() {
        let engine = Engine::open(Arc::new(MemFs::new()), EngineOptions::small()).unwrap();
        let schema = dunlin_planner::schema::default_schema((Micros(1), HostId::from_words(1, 1)), 1, 3);
        let def = schema.table("dunlin", "kv").unwrap();
        let value = RecordValue { written: Micros(1), expires: None, data: Some("x".into()) };
        let record = Record::Latest(LwwRecord::new(HostId::from_words(1, 1), value));
        let at = Micros(1_767_225_600_000_000);
        for id in 1..=3 {
            engine.create_table(TableId(id), dunlin_local_replica::table_options(def)).unwrap();
            if id != 2 {
                engine.merge(KeyRef::new(TableId(id), Token(1), "k"), &record, Durability::Synced).unwrap();
            }
            drop_table(&engine, TableId(id), at, Some(b"{}")).unwrap();
        }
        assert_eq!(engine.tables(), []);
        let mut all = engine.snapshots().unwrap();
        let names: Vec<&str> = all.iter().filter(|s| !s.is_placeholder()).map(|s| s.name.as_str()).collect();
        let first = "dropped-dunlin.kv-0000000000000001";
        assert_eq!(names, [first, "dropped-dunlin.kv-0000000000000003"]);
        let definition = engine.snapshot_table_definition(first, TableId(1)).unwrap();
        assert!(
            definition.starts_with("CREATE TABLE dunlin.kv (key text PRIMARY KEY, value text)"),
            "{definition}"
        );
        let day = Duration::from_secs(86_400);
        engine.snapshot("mine", at, None, &Vec::new).unwrap();
        all = engine.snapshots().unwrap();
        expire(&engine, &mut all, steady(Micros(at.0 + 86_400_000_000)), day, false);
        assert_eq!(all.len(), 4);
        expire(&engine, &mut all, steady(Micros(at.0 + 86_400_000_001)), day, false);
        assert_eq!(all.iter().map(|s| s.name.as_str()).collect::<Vec<_>>(), ["mine"]);
        assert_eq!(engine.snapshots().unwrap(), all);
        engine.create_table(TableId(4), dunlin_local_replica::table_options(def)).unwrap();
        engine.merge(KeyRef::new(TableId(4), Token(1), "k"), &record, Durability::Synced).unwrap();
        for n in 0..3 {
            engine.snapshot(&format!("{PREFIX}{n}"), at, None, &Vec::new).unwrap();
        }
        all = engine.snapshots().unwrap();
        expire(&engine, &mut all, steady(at), day, true);
        assert_eq!(
            all.iter().map(|s| s.name.as_str()).collect::<Vec<_>>(),
            ["dropped-1", "dropped-2", "mine"]
        );
        assert_eq!(engine.snapshots().unwrap(), all);
    }
}
