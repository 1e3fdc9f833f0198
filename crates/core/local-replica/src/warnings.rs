//! Warnings for operators about tables, each with its remedy: corrupt SSTables, and flushes or compactions that
//! are behind.

use crate::handle::StoreHandle;
use dunlin_peers::view::View;
use dunlin_storage::{Backlog, Engine};
use dunlin_types::{MonoTime, TableId};
use std::collections::BTreeMap;
use std::fmt;

/// Maximum number of files listed in one message.
const FILES_NAMED_MAX: usize = 3;

/// Corrupt SSTables of one table.
pub struct TableCorruption {
    /// The table.
    pub table: TableId,
    /// Keyspace name and table name.
    name: (String, String),
    /// Paths of the corrupt files, relative to the data directory.
    pub files: Vec<String>,
    /// Whether this node is the only replica of some range of the table.
    pub is_only_replica: bool,
}

/// Returns the corruption detected so far by reads, compactions and `verify`, grouped by table.
pub fn find_corruption(engine: &Engine, view: &View) -> Vec<TableCorruption> {
    let mut files: BTreeMap<TableId, Vec<String>> = BTreeMap::new();
    for (table, file) in engine.corrupt_sstables() {
        files.entry(table).or_default().push(file);
    }
    let corruption = |(table, files)| TableCorruption {
        table,
        name: name_of(view, table),
        files,
        is_only_replica: is_only_replica(view, table),
    };
    files.into_iter().map(corruption).collect()
}

/// Returns the keyspace and table name for a table id, or `?` and the id if the schema has no such table. A Paxos
/// table has the name of its base table, by which `nodetool` selects it.
pub fn name_of(view: &View, table: TableId) -> (String, String) {
    let def = view.schema.table_by_id(view.table(table).and_then(|table| table.base).unwrap_or(table));
    def.map_or_else(|| ("?".to_owned(), table.to_string()), |def| (def.keyspace.clone(), def.name.clone()))
}

fn is_only_replica(view: &View, table: TableId) -> bool {
    let (Some(table), Some(layout)) = (view.table(table), view.newest_layout()) else { return false };
    let token = |vnode| layout.range_of(vnode).first;
    layout.vnodes.iter().any(|vnode| view.replicas(table, token(vnode)).hosts[..] == [view.me])
}

impl TableCorruption {
    /// Returns the name of the table with its keyspace.
    pub fn table_name(&self) -> String {
        format!("{}.{}", self.name.0, self.name.1)
    }
}

impl fmt::Display for TableCorruption {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (keyspace, table) = &self.name;
        let named = self.files.len().min(FILES_NAMED_MAX);
        write!(f, "{keyspace}.{table}: corrupt SSTable {}", self.files[..named].join(", "))?;
        if self.files.len() > named {
            write!(f, " and {} more", self.files.len() - named)?;
        }
        let scrub = format!("run `nodetool scrub {keyspace} {table}` on this node");
        if self.is_only_replica {
            write!(
                f,
                "; no other node has a replica: {scrub} to salvage the readable data and move the corrupt files to \
                 `quarantine/`; the rest can only be restored from a backup"
            )
        } else {
            write!(f, "; other replicas serve its data: {scrub}")
        }
    }
}

/// Returns one warning for each table that has delayed writes in the last minute, because its flushes or compactions were
/// behind.
pub fn backlogs(store: &StoreHandle, view: &View, now: MonoTime) -> Vec<String> {
    let describe = |table| {
        let Backlog { sstables, sstables_max, memtables, .. } = store.engine().backlog(table)?;
        let (keyspace, table) = name_of(view, table);
        Some(format!(
            "compaction backlog in {keyspace}.{table}: writes were delayed in the last minute, and get OVERLOADED \
             if they cannot wait; {sstables} of at most {sstables_max} SSTables are waiting for compaction and \
             {memtables} memtables for a flush: see `nodetool compactionstats`, check free disk space, raise \
             storage.compaction_threads, or add nodes"
        ))
    };
    store.backpressure().delayed_tables(now).into_iter().filter_map(describe).collect()
}
