//! Warnings for operators about tables, each with its remedy: corrupt SSTables, and flushes or compactions that
//! are behind.

use dunlin_replication::view::View;
use dunlin_storage::{Backlog, Engine};
use dunlin_types::{MonoTime, TableId};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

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

/// Time for which a table is reported after its last rejected write. Under steady overload, a table briefly
/// accepts writes after every compaction.
const REPORTED_FOR: Duration = Duration::from_secs(60);

/// Reports tables whose flushes or compactions are behind: in `nodetool status`, the log and gossip.
///
/// It tracks when each table last rejected a write.
#[derive(Default)]
pub struct BacklogMonitor {
    /// Per table: the number of rejected writes, and the time at which it last increased.
    rejections: Mutex<BTreeMap<TableId, (u64, MonoTime)>>,
}

impl BacklogMonitor {
    /// Returns one warning for each table that is rejecting writes or did so recently.
    pub fn warnings(&self, engine: &Engine, view: &View, now: MonoTime) -> Vec<String> {
        self.backlogged(engine.backlog(), now).iter().map(|backlog| describe(view, backlog)).collect()
    }

    fn backlogged(&self, mut all: Vec<Backlog>, now: MonoTime) -> Vec<Backlog> {
        let mut rejections = self.rejections.lock();
        // The map is rebuilt on each call, so that entries of dropped tables do not accumulate.
        let before = std::mem::take(&mut *rejections);
        all.retain(|backlog| {
            if backlog.writes_rejected == 0 {
                return backlog.is_rejecting;
            }
            let unchanged = before.get(&backlog.table).filter(|(count, _)| *count == backlog.writes_rejected);
            let last = unchanged.map_or(now, |(_, at)| *at);
            rejections.insert(backlog.table, (backlog.writes_rejected, last));
            backlog.is_rejecting || now.since(last) < REPORTED_FOR
        });
        all
    }
}

fn describe(view: &View, backlog: &Backlog) -> String {
    let Backlog { table, sstables, sstables_max, memtables, is_rejecting, writes_rejected } = *backlog;
    let (keyspace, table) = name_of(view, table);
    let when = if is_rejecting { "are rejected" } else { "were rejected in the last minute" };
    format!(
        "compaction backlog in {keyspace}.{table}: writes {when} as OVERLOADED ({writes_rejected} since \
         startup); {sstables} of at most {sstables_max} SSTables are waiting for compaction and {memtables} \
         memtables for a flush: see `nodetool compactionstats`, check free disk space, raise \
         storage.compaction_bytes_per_second, or reduce the write rate"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_is_reported_until_a_minute_after_its_last_rejection() {
        let monitor = BacklogMonitor::default();
        for (second, is_rejecting, writes_rejected, reported) in [
            (1, false, 0, false),
            (2, true, 0, true),
            (3, false, 7, true),
            (62, false, 7, true),
            (63, false, 7, false),
            (64, true, 7, true),
            (65, false, 8, true),
        ] {
            let backlog = Backlog {
                table: TableId(1),
                sstables: 1,
                sstables_max: 2,
                memtables: 0,
                is_rejecting,
                writes_rejected,
            };
            let behind = monitor.backlogged(vec![backlog], MonoTime(second * 1_000_000_000));
            assert_eq!(!behind.is_empty(), reported, "at second {second}");
        }
    }
}
