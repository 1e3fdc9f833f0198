//! Counts the keys with siblings in this node's replicas, for the metrics.
//!
//! A replica stores a write without reading the key, so only a read shows whether the key has siblings. A background
//! task therefore scans the `siblings` tables. They take turns, so that a large table does not delay a small one.

use dunlin_local_replica::ReadPriority;
use dunlin_node::Node;
use dunlin_peers::node::large_siblings::SiblingSetSize;
use dunlin_peers::store::StoreError;
use dunlin_storage::{Engine, ReadMode};
use dunlin_types::record::raw::only_sibling;
use dunlin_types::{ConflictMode, Micros, Record, TableId, Token, TokenRange};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

/// Pause between two rounds of scanning.
const ROUND_INTERVAL: Duration = Duration::from_secs(5);
/// Time spent on reading, including waits for the disk, after which a round ends.
const ROUND_TIME: Duration = Duration::from_millis(10);
/// Number of records after which the next table has its turn.
const STEP_RECORDS: usize = 512;
/// Size of the records after which the next table has its turn, in bytes.
const STEP_BYTES: usize = 1 << 20;

/// The conflicts in one table. Tombstones and expired values do not count as siblings.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct SiblingCount {
    /// Number of keys with two or more siblings.
    pub keys: u64,
    /// Highest number of siblings of those keys.
    pub siblings_max: usize,
}

/// The latest count of each table.
pub(crate) type SiblingCounts = Mutex<BTreeMap<TableId, SiblingCount>>;

/// Starts the task, and returns the counts that it updates.
pub(crate) fn start(node: &Arc<Node>) -> Arc<SiblingCounts> {
    let mut counter = SiblingCounter::default();
    let counts = counter.counts.clone();
    let (weak, runtime) = (Arc::downgrade(node), node.runtime.clone());
    node.spawn_background("sibling-counts", async move {
        loop {
            runtime.sleep(ROUND_INTERVAL).await;
            let Some(node) = weak.upgrade() else { return };
            // If the read pool is full, the next round continues the scans.
            let _ = counter.round(&node).await;
        }
    });
    counts
}

/// Bytes written to the commit log, and the size of all SSTables. Writes change the first; streaming and cleanup
/// change the second.
type StoreSizes = (u64, u64);

/// State of the background task.
#[derive(Default)]
struct SiblingCounter {
    counts: Arc<SiblingCounts>,
    /// Unfinished scans, in the order of their turns.
    scans: VecDeque<SiblingScan>,
    /// The sizes at the start of each table's latest scan.
    started_at: BTreeMap<TableId, StoreSizes>,
}

impl SiblingCounter {
    async fn round(&mut self, node: &Node) -> Result<(), StoreError> {
        let reads = node.store.reads();
        let stats = reads.run(ReadPriority::Background, |engine, _| Ok(engine.stats())).await?;
        let sizes = (stats.log.bytes_written, stats.tables.iter().map(|table| table.sstable_bytes).sum());
        let schema = node.view().schema.clone();
        let tables = schema.tables().filter(|table| table.conflicts == ConflictMode::Siblings);
        self.start_scans(&tables.map(|table| table.id).collect(), sizes);

        let mut spent = Duration::ZERO;
        while spent < ROUND_TIME
            && let Some(mut scan) = self.scans.front().cloned()
        {
            let runtime = node.runtime.clone();
            let step = reads.run(ReadPriority::Background, move |engine, mode| {
                let start = runtime.mono();
                scan.step(engine, mode, runtime.wall());
                Ok((scan, runtime.mono().since(start)))
            });
            let (scan, time) = step.await?;
            spent += time;
            self.end_turn(scan);
        }
        Ok(())
    }

    /// Forgets all but `tables`, and starts a scan of each whose count may have changed.
    fn start_scans(&mut self, tables: &BTreeSet<TableId>, sizes: StoreSizes) {
        let mut counts = self.counts.lock();
        counts.retain(|table, _| tables.contains(table));
        self.started_at.retain(|table, _| tables.contains(table));
        self.scans.retain(|scan| tables.contains(&scan.table));

        let running = self.scans.iter().map(|scan| scan.table).collect();
        for &table in tables.difference(&running) {
            let has_changed = self.started_at.insert(table, sizes) != Some(sizes);
            // Siblings can expire without a write.
            if has_changed || counts.get(&table).is_some_and(|count| count.keys > 0) {
                self.scans.push_back(SiblingScan { table, after: None, found: SiblingCount::default() });
            }
        }
    }

    /// Publishes what the first scan has found after a step, and queues it again unless it has ended.
    fn end_turn(&mut self, scan: SiblingScan) {
        self.scans.pop_front();
        let mut counts = self.counts.lock();
        let count = counts.entry(scan.table).or_default();
        if scan.after.is_none() {
            *count = scan.found;
        } else {
            // Only a whole scan can show that conflicts have become fewer.
            count.keys = count.keys.max(scan.found.keys);
            count.siblings_max = count.siblings_max.max(scan.found.siblings_max);
            self.scans.push_back(scan);
        }
    }
}

/// One pass over a table.
#[derive(Clone)]
struct SiblingScan {
    table: TableId,
    /// Last record that was read; `None` before the first step and after the last.
    after: Option<(Token, Vec<u8>)>,
    found: SiblingCount,
}

impl SiblingScan {
    /// Counts the next records. An error ends the scan: the engine itself reports corrupt files.
    fn step(&mut self, engine: &Engine, mode: ReadMode, now: Micros) {
        let after = self.after.take();
        let after = after.as_ref().map(|(token, key)| (*token, &key[..]));
        let (mut records, mut bytes) = (0, 0);

        let _ =
            engine.examine(self.table, TokenRange::ALL, after, STEP_RECORDS, mode, |token, key, record| {
                if let Some(record) = record {
                    self.count(record, now);
                    bytes += record.len();
                }
                records += 1;
                if records < STEP_RECORDS && bytes < STEP_BYTES {
                    return ControlFlow::Continue(());
                }
                self.after = Some((token, key.to_vec()));
                ControlFlow::Break(())
            });
    }

    fn count(&mut self, record: &[u8], now: Micros) {
        // Most records have one value, and need not be decoded.
        if let Ok(Some(_)) = only_sibling(record) {
            return;
        }
        let siblings =
            Record::decode_slice(record).map_or(0, |record| SiblingSetSize::of(&record, now).siblings);
        if siblings > 1 {
            self.found.keys += 1;
            self.found.siblings_max = self.found.siblings_max.max(siblings);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_types::record::SiblingSet;
    use dunlin_types::record::row::encode_cells;
    use dunlin_types::{Actor, Context, Durability, Generation, HostId, KeyRef};

    /// Gives each of the first `keys` keys a value that is concurrent with those of other hosts.
    fn write(engine: &Engine, table: TableId, host: u8, keys: u64, expires: Option<Micros>) {
        let actor = Actor { host: HostId([host; 16]), generation: Generation(1) };
        let mut set = SiblingSet::default();
        set.write(
            &Context::new(),
            actor,
            1,
            encode_cells(Micros(1), expires, &[(1, Some(vec![host].into()))]),
        );
        let record = Record::Siblings(set);
        for key in 0..keys {
            engine.merge(KeyRef::new(table, Token(key), "k"), &record, Durability::Buffered).unwrap();
        }
    }

    #[test]
    fn unread_conflicts_are_counted_in_steps_until_they_expire() {
        let (engine, table, _) = dunlin_testkit::engine::example();
        write(&engine, table, 1, 600, None);
        write(&engine, table, 2, 520, Some(Micros(20)));
        write(&engine, table, 3, 1, Some(Micros(20)));

        let mut counter = SiblingCounter::default();
        let mut counts_by_step = |now, sizes| {
            counter.start_scans(&[table].into(), sizes);
            let mut counts = Vec::new();
            while let Some(mut scan) = counter.scans.front().cloned() {
                scan.step(&engine, ReadMode::Background, now);
                counter.end_turn(scan);
                let count = counter.counts.lock()[&table];
                counts.push((count.keys, count.siblings_max));
            }
            counts
        };
        assert_eq!(counts_by_step(Micros(10), (1, 0)), [(512, 3), (520, 3)]);
        assert_eq!(counts_by_step(Micros(30), (1, 0)), [(520, 3), (0, 0)]);
        assert_eq!(counts_by_step(Micros(30), (1, 0)), [], "an idle store is not read again");
        assert_eq!(counts_by_step(Micros(30), (2, 0)), [(0, 0), (0, 0)]);
    }
}
