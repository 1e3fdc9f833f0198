//! Backpressure: the writes that wait for their turn, because flushes or compactions are behind
//! (`design/decisions/backpressure.md`).
//!
//! Each write sleeps until its turn is due, and nothing wakes it. A queue in which each write woke the next would advance
//! by only one write for each iteration of a worker's loop.

use crate::write_rate::{Turn, WriteRate};
use dunlin_replication::replica::store::{StoreError, StoreFuture};
use dunlin_storage::{Backlog, Engine};
use dunlin_types::runtime::SharedRuntime;
use dunlin_types::{MonoTime, TableId};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

/// Number of waiting writes from which only the reserve is left. With that, they stay below the 4,096 calls that a peer may
/// have in flight, which reads need too.
const WAITING_MAX: usize = 3072;
/// Size of the reserve, in percent of the limits on waiting writes. It keeps one table from taking all places.
const RESERVE_PERCENT: u64 = 20;
/// Percentage of those limits below which a table may use the reserve.
const SHORT_QUEUE_PERCENT: u64 = 5;
/// Approximate size of a memtable entry without its record, in bytes.
const ENTRY_BYTES: usize = 64;
/// Bounds of the sleep after which a write looks at the backlog again. The lower one is the resolution of timers.
const SLEEP_MIN: Duration = Duration::from_millis(1);
const SLEEP_MAX: Duration = Duration::from_millis(50);
/// Time for which a table is reported after its last delayed write. Under steady overload, a table accepts writes at once
/// for a while after every compaction.
const REPORTED_FOR: Duration = Duration::from_secs(60);
/// Time without a backlog after which the rate of a table is forgotten.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(600);

/// Statistics of the delayed writes of a node. Totals count from its start.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct BackpressureStats {
    /// Number of writes that are waiting.
    pub waiting: usize,
    /// Total number of writes that were not admitted at once.
    pub delayed: u64,
    /// Those of them that were never admitted: their time ran out, or too many were waiting.
    pub rejected: u64,
    /// Total time that they have waited.
    pub waited: Duration,
}

/// Delays the writes of all workers to the tables that are behind.
pub struct Backpressure {
    engine: Arc<Engine>,
    state: Mutex<BackpressureState>,
}

#[derive(Default)]
struct BackpressureState {
    /// The tables that were behind recently.
    tables: BTreeMap<TableId, TableQueue>,
    waiting: QueueSize,
    /// The totals, without the number of waiting writes.
    stats: BackpressureStats,
}

/// The number and the size of the waiting writes of a table or node.
#[derive(Clone, Copy, Default)]
struct QueueSize {
    writes: usize,
    bytes: usize,
}

impl QueueSize {
    fn add(&mut self, bytes: usize) {
        self.writes += 1;
        self.bytes += bytes;
    }

    fn remove(&mut self, bytes: usize) {
        self.writes -= 1;
        self.bytes -= bytes;
    }

    /// Returns the larger of its shares of [`WAITING_MAX`] and of `bytes_max`, in percent.
    fn percent(self, bytes_max: u64) -> u64 {
        ((self.writes * 100 / WAITING_MAX) as u64).max(self.bytes as u64 * 100 / bytes_max.max(1))
    }
}

/// Returns whether another write to a table may wait.
fn has_room(node: QueueSize, table: QueueSize, bytes_max: u64) -> bool {
    let reserve = if table.percent(bytes_max) < SHORT_QUEUE_PERCENT { RESERVE_PERCENT } else { 0 };
    node.percent(bytes_max) < 100 + reserve
}

struct TableQueue {
    rate: WriteRate,
    waiting: QueueSize,
    /// Last time at which a write had to wait.
    delayed_at: Option<MonoTime>,
}

impl TableQueue {
    /// Returns how long a turn has yet to wait, or `None` if it has come.
    fn wait_for(&mut self, turn: Turn, now: MonoTime) -> Option<Duration> {
        let wait = self.rate.wait_for(turn)?;
        self.delayed_at = Some(now);
        Some(wait)
    }
}

impl Backpressure {
    pub(crate) fn new(engine: Arc<Engine>) -> Backpressure {
        Backpressure { engine, state: Mutex::default() }
    }

    /// Implements [`delay_write`](dunlin_replication::replica::store::ReplicaStore::delay_write) for the worker that has
    /// this runtime. Takes no lock unless the table is behind.
    #[inline]
    pub(crate) fn delay(
        self: &Arc<Self>,
        runtime: &SharedRuntime,
        table: TableId,
        bytes: usize,
    ) -> Option<StoreFuture<()>> {
        let backlog = self.engine.backlog(table).filter(Backlog::is_behind)?;
        self.enqueue(runtime, table, bytes + ENTRY_BYTES, &backlog)
    }

    #[cold]
    fn enqueue(
        self: &Arc<Self>,
        runtime: &SharedRuntime,
        table: TableId,
        bytes: usize,
        backlog: &Backlog,
    ) -> Option<StoreFuture<()>> {
        let now = runtime.mono();
        let BackpressureState { tables, waiting, stats } = &mut *self.state.lock();
        let new =
            || TableQueue { rate: WriteRate::new(now), waiting: QueueSize::default(), delayed_at: None };
        let queue = tables.entry(table).or_insert_with(new);
        queue.rate.update(now, backlog, queue.waiting.writes > 0);
        let turn = queue.rate.take_turn(bytes);
        let wait = queue.wait_for(turn, now)?;

        stats.delayed += 1;
        // The bound on their size follows the memory of the memtables, which they are about to enter.
        if !has_room(*waiting, queue.waiting, backlog.memory.threshold) {
            queue.rate.cancel(turn, bytes);
            stats.rejected += 1;
            return Some(Box::pin(ready(Err(StoreError::Overloaded))));
        }
        queue.waiting.add(bytes);
        waiting.add(bytes);

        let write = WaitingWrite {
            backpressure: Arc::clone(self),
            runtime: runtime.clone(),
            table,
            bytes,
            turn,
            since: now,
            is_admitted: false,
        };
        Some(Box::pin(write.wait(wait)))
    }

    /// Returns the present statistics.
    pub fn stats(&self) -> BackpressureStats {
        let state = self.state.lock();
        BackpressureStats { waiting: state.waiting.writes, ..state.stats }
    }

    /// Returns the tables that have delayed a write in the last minute. Also frees the state of those that have long caught
    /// up, so it must be called now and then.
    pub fn delayed_tables(&self, now: MonoTime) -> Vec<TableId> {
        let tables = &mut self.state.lock().tables;
        tables
            .retain(|_, queue| queue.waiting.writes > 0 || now.since(queue.rate.updated()) < FORGOTTEN_AFTER);
        let is_recent = |queue: &TableQueue| queue.delayed_at.is_some_and(|at| now.since(at) < REPORTED_FOR);
        tables.iter().filter(|(_, queue)| is_recent(queue)).map(|(table, _)| *table).collect()
    }
}

/// A write in the queue of its table. Dropping it leaves the queue.
struct WaitingWrite {
    backpressure: Arc<Backpressure>,
    runtime: SharedRuntime,
    table: TableId,
    bytes: usize,
    turn: Turn,
    since: MonoTime,
    is_admitted: bool,
}

impl WaitingWrite {
    async fn wait(mut self, expected: Duration) -> Result<(), StoreError> {
        let mut remaining = Some(expected);
        while let Some(wait) = remaining {
            self.runtime.sleep(wait.clamp(SLEEP_MIN, SLEEP_MAX)).await;
            remaining = self.remaining();
        }
        self.is_admitted = true;
        Ok(())
    }

    /// Returns the expected wait, or `None` if the write may be applied. A write to a dropped table then fails as usual.
    fn remaining(&self) -> Option<Duration> {
        let backlog = self.backpressure.engine.backlog(self.table)?;
        let now = self.runtime.mono();
        let mut state = self.backpressure.state.lock();
        let queue = state.tables.get_mut(&self.table).expect("a table with waiting writes is kept");
        queue.rate.update(now, &backlog, true);
        queue.wait_for(self.turn, now)
    }
}

impl Drop for WaitingWrite {
    fn drop(&mut self) {
        let waited = self.runtime.mono().since(self.since);
        let BackpressureState { tables, waiting, stats } = &mut *self.backpressure.state.lock();
        let queue = tables.get_mut(&self.table).expect("a table with waiting writes is kept");
        queue.waiting.remove(self.bytes);
        waiting.remove(self.bytes);
        stats.waited += waited;
        if !self.is_admitted {
            queue.rate.cancel(self.turn, self.bytes);
            stats.rejected += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BYTES_MAX: u64 = 100 << 20;

    /// Lets 100 tables in turn queue as many writes of `bytes` as they may. Returns the sizes of all queues, and of each.
    fn fill(bytes: usize) -> (QueueSize, Vec<QueueSize>) {
        let mut node = QueueSize::default();
        let mut tables = vec![QueueSize::default(); 100];
        for table in &mut tables {
            while has_room(node, *table, BYTES_MAX) {
                table.add(bytes);
                node.add(bytes);
            }
        }
        (node, tables)
    }

    #[test]
    fn table_that_is_far_behind_leaves_room_for_others() {
        let (_, tables) = fill(100);
        assert_eq!(tables[0].writes, WAITING_MAX);
        assert!(tables[1..=4].iter().all(|table| table.writes > 100));
    }

    #[test]
    fn waiting_writes_are_bounded_for_any_number_of_tables() {
        assert!(fill(100).0.writes < 4096);
        assert_eq!(fill(1 << 20).0.bytes, 120 << 20);
    }
}
