//! Simulated workload: each client executes statements sequentially on randomly chosen nodes and records them
//! in the history.

mod absence;
mod ahead;
mod alter;
mod availability;
mod batches;
mod carts;
mod cells;
mod client;
mod counts;
mod documents;
mod element_text;
mod elements;
mod filters;
mod grace;
mod index_text;
mod indexes;
mod moved_table;
mod moving;
mod old_rows;
mod pipeline;
mod place_change;
mod placed;
mod places;
mod query;
mod ranges;
mod recreate;
mod reinsert;
mod requests;
mod retries;
mod rows;
mod serial;
mod serial_log;
mod session;
mod slices;
mod statement;
mod topology;
mod truncate;
pub mod vectors;
mod watch;
mod write;

pub use crate::table_options::{KEYSPACE, TABLE};
pub use batches::batch_rows;
pub use carts::CartClient;
pub use client::SimClient;
pub use rows::{SimRow, stored_values};

use crate::native::Driver;
use crate::options::SimOptions;
use crate::oracle::linearizability::history::SerialHistory;
use crate::oracle::places::PlaceHistory;
use crate::oracle::{AtomicBatch, CartHistory, ElementHistory, WatchHistory};
use crate::table_options::PlacedTable;
use dunlin_check::oracle::{KeyId, RunHistory};
use dunlin_types::schema::IndexId;
use dunlin_types::time::{MILLISECOND, Nanos, SECOND};
use dunlin_types::{Consistency, Key};
use parking_lot::{Mutex, MutexGuard};
use serial_log::SerialLog;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Table whose rows are written one cell at a time.
const CELLS_TABLE: &str = "cells";
/// Table whose rows are written by pipelined statements.
const PIPELINE_TABLE: &str = "pipelined";
/// Table that schema faults create, truncate and drop.
const SIDE_TABLE: &str = "side";
/// Table whose rows are written once, by batches that must be atomic.
pub const BATCHES_TABLE: &str = "batches";
/// Table whose columns are added and dropped.
pub const ALTERED_TABLE: &str = "altered";
/// Table whose rows are deleted and written again much later.
pub const REINSERTED_TABLE: &str = "reinserted";
/// Table of the shopping carts.
pub const CARTS_TABLE: &str = "carts";
/// Table with collections, which is also queried with filters.
pub const COLLECTIONS_TABLE: &str = "collections";

/// State shared by all clients of a run.
pub struct Workload {
    pub(crate) options: SimOptions,
    driver: Driver,
    history: Mutex<RunHistory>,
    pub(crate) carts: Mutex<CartHistory>,
    elements: Mutex<ElementHistory>,
    /// The history of each [`PlacedTable`].
    placed: [Mutex<PlaceHistory>; 3],
    serial: Mutex<SerialLog>,
    /// Histories of the watchers that have finished.
    watchers: Mutex<Vec<WatchHistory>>,
    timestamps: Mutex<BTreeSet<u64>>,
    recreated: Mutex<Vec<Recreated>>,
    batches: Mutex<Vec<AtomicBatch>>,
    deleted_rows: Mutex<Vec<SimRow>>,
    created_indexes: Mutex<BTreeSet<IndexId>>,
    progress: Mutex<WorkloadProgress>,
}

#[derive(Default)]
struct WorkloadProgress {
    stop: bool,
    finish_watchers: bool,
    in_flight: u64,
    started: Nanos,
    extra_clients: u32,
}

impl Workload {
    /// Creates a workload that starts at `now`.
    pub fn new(options: SimOptions, now: Nanos) -> Arc<Workload> {
        let progress = Mutex::new(WorkloadProgress { started: now, ..WorkloadProgress::default() });
        Arc::new(Workload {
            options,
            driver: Driver::default(),
            history: Mutex::default(),
            carts: Mutex::default(),
            elements: Mutex::default(),
            placed: Default::default(),
            serial: Mutex::default(),
            watchers: Mutex::default(),
            timestamps: Mutex::default(),
            recreated: Mutex::default(),
            batches: Mutex::default(),
            deleted_rows: Mutex::default(),
            created_indexes: Mutex::default(),
            progress,
        })
    }

    /// Allocates a number for an additional client, beyond those configured in the options.
    pub fn next_client(&self) -> u32 {
        let mut progress = self.progress.lock();
        progress.extra_clients += 1;
        self.options.clients + progress.extra_clients
    }

    /// Signals the clients to stop after their current statement.
    pub fn stop(&self) {
        self.progress.lock().stop = true;
    }

    fn is_over(&self) -> bool {
        self.progress.lock().stop
    }

    /// Returns the table of each watcher.
    pub fn watched_tables(&self) -> Vec<&'static str> {
        let options = &self.options;
        let mut tables = Vec::from_iter(options.collections.map(|_| COLLECTIONS_TABLE));
        tables.extend(options.conditions.into_iter().flat_map(|table| table.names()));
        tables.extend(options.has_main_table().then_some(TABLE));
        tables.into_iter().cycle().take(options.watchers).collect()
    }

    /// Signals the watchers that their tables have converged. Returns the number of those that have finished.
    pub fn finish_watchers(&self) -> usize {
        self.progress.lock().finish_watchers = true;
        self.watchers.lock().len()
    }

    fn are_watchers_finishing(&self) -> bool {
        self.progress.lock().finish_watchers
    }

    /// Removes and returns what the finished watchers have received from the main table.
    pub fn take_watchers(&self) -> Vec<WatchHistory> {
        std::mem::take(&mut self.watchers.lock())
    }

    /// Returns the number of statements in flight.
    pub fn in_flight(&self) -> u64 {
        self.progress.lock().in_flight
    }

    /// Marks the start of an in-flight statement.
    pub fn enter(&self) {
        self.progress.lock().in_flight += 1;
    }

    /// Marks the end of an in-flight statement.
    pub fn leave(&self) {
        self.progress.lock().in_flight -= 1;
    }

    /// Calls `f` with exclusive access to the history.
    pub fn with_history<R>(&self, f: impl FnOnce(&mut RunHistory) -> R) -> R {
        f(&mut self.history.lock())
    }

    /// Locks the history of a table.
    pub(crate) fn placed(&self, table: PlacedTable) -> MutexGuard<'_, PlaceHistory> {
        self.placed[table as usize].lock()
    }

    /// Removes and returns the history of [`COLLECTIONS_TABLE`].
    pub fn take_elements(&self) -> ElementHistory {
        std::mem::take(&mut self.elements.lock())
    }

    /// Removes and returns the history of the registers and counters. The partitions with plain writes are
    /// included only if `with_plain_writes`.
    pub fn take_serial(&self, with_plain_writes: bool) -> SerialHistory {
        let mut history = std::mem::take(&mut self.serial.lock().history);
        history
            .registers
            .retain(|operation| with_plain_writes || operation.partition < SerialLog::SHARED_PARTITIONS);
        history
    }

    fn note_recreated(&self, recreated: Recreated) {
        self.recreated.lock().push(recreated);
    }

    /// Returns the tables that were recreated, with the keys that they must contain.
    pub fn recreated(&self) -> Vec<Recreated> {
        self.recreated.lock().clone()
    }

    /// Returns the batches that were sent to [`BATCHES_TABLE`].
    pub fn batches(&self) -> Vec<AtomicBatch> {
        self.batches.lock().clone()
    }

    /// Returns the rows of [`REINSERTED_TABLE`] whose deletion was acknowledged.
    pub fn deleted_rows(&self) -> Vec<SimRow> {
        self.deleted_rows.lock().clone()
    }

    /// Returns the indexes that existed when one was about to be dropped.
    pub fn created_indexes(&self) -> BTreeSet<IndexId> {
        self.created_indexes.lock().clone()
    }

    /// Returns the row of the main table that has the given id.
    pub fn row(&self, key: KeyId) -> SimRow {
        SimRow::of(key, &self.options)
    }

    /// Returns every key that a write was issued for.
    pub fn keys(&self) -> BTreeSet<KeyId> {
        self.history.lock().writes.iter().map(|write| write.key).collect()
    }

    /// Returns the lowest of the consecutive key ids in use at `now`. The workload moves on to new keys over
    /// time, to bound the number of writes per key.
    fn first_key(&self, now: Nanos) -> KeyId {
        let since = now.saturating_sub(self.progress.lock().started);
        (since / self.options.keys_change_every) as KeyId * self.options.rows_in_use()
    }

    /// Reserves a timestamp at or just after `near` that no other write uses, in microseconds.
    fn timestamp(&self, near: u64) -> u64 {
        let mut taken = self.timestamps.lock();
        let mut at = near;
        while !taken.insert(at) {
            at += 1;
        }
        at
    }
}

/// Client-side timeout for a statement, regardless of the server's own timeout.
pub(crate) const CLIENT_TIMEOUT: Nanos = 15 * SECOND;
/// `USING TIMEOUT` values that clients choose from, in milliseconds.
pub(crate) const TIMEOUTS_MS: [u64; 4] = [200, 1000, 3000, 5000];
/// Timeouts for the table with collections. They keep its clients busy during faults, and a write stores its hints
/// within the shortest purge margin.
const SHORT_TIMEOUTS_MS: [u64; 3] = [200, 500, 1000];
/// Consistency level of each attempt to read converged replicas. Too few nodes may be left for a quorum.
const FINAL_LEVELS: [Consistency; 3] = [Consistency::All, Consistency::Quorum, Consistency::One];
/// Maximum number of those attempts.
const FINAL_ATTEMPTS_MAX: usize = 90;
/// Delay before a client whose node is down tries another node.
pub(crate) const RECONNECT: Nanos = 20 * MILLISECOND;

/// Table that was dropped and recreated, with the keys written to it since.
#[derive(Clone, Debug)]
pub struct Recreated {
    /// Name of the recreated table.
    pub table: String,
    /// Keys whose writes were acknowledged.
    pub keys: Vec<Key>,
}
