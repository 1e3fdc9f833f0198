//! Reports tables whose flushes or compactions are behind: in `nodetool status`, the log and gossip.

use crate::corruption::name_of;
use dunlin_replication::view::View;
use dunlin_storage::{Backlog, Engine};
use dunlin_types::{MonoTime, TableId};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;

/// Time for which a table is reported after its last rejected write. Under steady overload, a table briefly
/// accepts writes after every compaction.
const REPORTED_FOR: Duration = Duration::from_secs(60);

/// Tracks when each table last rejected a write.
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
