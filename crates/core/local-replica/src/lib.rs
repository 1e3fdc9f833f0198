//! Implementation of `ReplicaStore` on the storage engine: the code shared by production and simulation.
//!
//! Writes go into the engine's log buffer and memtable on the caller's thread, which is fast. A *committer*
//! then makes them durable in groups and signals each worker, whose [`StoreHandle`] wakes the waiting requests.
//! `threaded` runs the committer on its own thread, and `inline` runs it on virtual time. Reads that miss the
//! caches run on the [`ReadPool`].
//!
//! Start reading at `replica`, then `commit` (group commit).

#![cfg_attr(not(test), warn(clippy::cast_possible_truncation))]

mod backpressure;
mod commit;
mod commit_queue;
mod disk;
mod filter;
mod handle;
mod index_step;
#[cfg(any(test, feature = "testing"))]
mod inline;
mod jobs;
#[cfg(test)]
mod jobs_tests;
mod large;
mod notifier;
mod rate_limiter;
mod read;
mod read_pool;
#[cfg(test)]
mod read_pool_tests;
mod read_threads;
#[cfg(test)]
mod read_threads_tests;
mod replica;
mod row_sizes;
mod scan_step;
mod snapshot_ranges;
mod stall;
#[cfg(test)]
mod tests;
mod threaded;
mod waiters;
pub mod warnings;
mod write_rate;

use dunlin_storage::TableOptions;
use dunlin_types::TableDef;

// `jobs`, `notifier`, `read_threads` and `waiters` import these names from here, so that
// `tests/interleavings.rs` can substitute model-checked versions.
use {
    parking_lot::{Condvar, Mutex, MutexGuard},
    rustix::process::{getpriority_process, setpriority_process},
    std::{sync::atomic, thread},
};

pub use backpressure::{Backpressure, BackpressureStats};
pub use commit::Meters;
pub use disk::Disk;
pub use filter::term_extractors;
pub use handle::{StoreHandle, run_job};
pub use jobs::EngineJob;
pub use large::LargeRecords;
pub use read_pool::{ReadPool, ReadPoolCounts, ReadPriority};
pub use snapshot_ranges::snapshot_ranges;
pub use threaded::ThreadOptions;

/// Returns the directory of a table's files, relative to the data directory.
pub fn table_directory(keyspace: &str, table: &str) -> String {
    format!("tables/{keyspace}/{table}")
}

/// Returns `KEYSPACE.TABLE` for a result of [`table_directory`].
pub fn table_of_directory(directory: &str) -> String {
    directory.strip_prefix("tables/").unwrap_or(directory).replace('/', ".")
}

/// Converts a table definition into the storage engine's table options.
pub fn table_options(def: &TableDef) -> TableOptions {
    TableOptions {
        dir: table_directory(&def.keyspace, &def.name),
        compression: def.compression,
        compaction: def.compaction,
        definition: dunlin_planner::schema::describe::stored_table(def),
        dropped_columns: def.columns.dropped(),
    }
}
