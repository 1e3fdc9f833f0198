//! Per-node LSM storage engine: commit log (WAL), memtables, SSTables and compaction, on top of the
//! [`fs::Fs`] I/O trait.
//!
//! Records are stored under (table, token, key), and every write is merged into the stored record
//! ([`dunlin_types::Record::merge`]). The engine is independent of the ring, peers, clocks and threads. All
//! calls are synchronous and may come from any thread; the owner of an [`Engine`] decides which thread
//! commits and which runs background work.
//!
//! Read [`Engine`] first, then the modules `commit_log` (durability), `memtable`, `sstable` and `compaction`. The
//! on-disk formats are described in `design/formats.md`.
//!
//! # Examples
//!
//! ```
//! use dunlin_storage::{Engine, EngineOptions, ReadMode, TableOptions};
//! use dunlin_testkit::fs::MemFs;
//! use dunlin_types::record::LwwRecord;
//! use dunlin_types::{Durability, HostId, KeyRef, Micros, Record, RecordValue, TableId, Token};
//! use std::sync::Arc;
//!
//! let fs = MemFs::new();
//! let engine = Engine::open(Arc::new(fs.clone()), EngineOptions::small())?;
//! let table = TableId(1);
//! let options = TableOptions { dir: "tables/shop/users".to_owned(), ..TableOptions::default() };
//! engine.create_table(table, options)?;
//!
//! // Write a record and make it durable.
//! let key = KeyRef::new(table, Token(42), "alice");
//! let value = RecordValue { written: Micros(1), expires: None, data: Some("hello".into()) };
//! let record = Record::Latest(LwwRecord::new(HostId([1; 16]), value));
//! engine.merge(key, &record, Durability::Synced)?;
//! engine.commit()?;
//!
//! // The record survives a power failure.
//! drop(engine);
//! fs.crash(7);
//! let engine = Engine::open(Arc::new(fs), EngineOptions::small())?;
//! assert_eq!(engine.read(key, ReadMode::Blocking)?.record, Some(record.to_bytes()));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

#![cfg_attr(not(test), warn(clippy::cast_possible_truncation))]

// Lets unit tests compile the source of `dunlin_testkit::fs`.
#[cfg(test)]
extern crate self as dunlin_storage;

pub mod archive;
mod checkpoint;
mod checksum;
mod codes;
mod commit_log;
mod compaction;
mod cursor;
mod document;
pub mod engine;
mod entry;
pub mod error;
pub mod file_digests;
pub mod format;
pub mod fs;
#[cfg(feature = "testing")]
#[doc(hidden)]
pub mod fuzzing;
mod manifest;
mod members;
mod memtable;
#[cfg(test)]
mod memtable_tests;
mod observer;
pub mod options;
pub mod parallel;
mod quarantine;
mod range_filter;
mod salvage;
pub mod snapshot;
mod sstable;
pub mod state_file;
mod terms;

pub use commit_log::scrub::{LogScrub, LostRegion};
pub use commit_log::{LogHistory, LogStatistics};
pub use compaction::CompactionReason;
pub use compaction::purge::PurgeRule;
pub use engine::{
    Backlog, ChangeSource, ChangeWait, ChangedTokensPage, ChangedTokensRequest, ChangesRead, Engine,
    EngineProgress, EngineProgressCallback, EngineStats, FinishedCompaction, Headroom, IndexLookup,
    IndexStats, Ingestion, LockedToken, MaintenanceLane, MaintenanceStep, RecordPin, RecordStats, RunningJob,
    SstScrubReport, TableContents, TableStats, VectorLookup, VectorRanking, WriteTimeLookup,
};
pub use error::EngineError;
pub use observer::{ObserverState, TableObserver};
pub use options::{CompactionOptions, EngineOptions, ReadMode, Stopwatch, TableOptions};
pub use range_filter::RangeFilter;
pub use salvage::{DirectoryScrub, FileLoss, rebuild_catalog, scrub_directory};
pub use snapshot::{EngineSnapshot, SnapshotTable};
pub use sstable::verify::FileCorruption;
pub use sstable::{BlockPage, BlockPageBuilder, PartitionSize};
pub use terms::TermExtractor;

// `memtable` imports these names from here, so that `tests/interleavings.rs` can substitute model-checked
// versions.
use {parking_lot::RwLock, std::sync::atomic};

use serde::{Deserialize, Serialize};

/// Position in the commit log. It increases with every append over the lifetime of a data directory; a write
/// is durable once [`Engine::durable`] has reached its position. Zero precedes every write.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
pub struct LogPosition(pub u64);

impl LogPosition {
    /// Highest position that a file may record. The log can continue from it without overflow.
    const STORED_MAX: LogPosition = LogPosition(1 << 62);
}

/// Result of [`Engine::read`] or [`Engine::slice`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct EngineRead {
    /// Canonical encoding of the record or bundle, if there is one, including tombstones.
    pub record: Option<bytes::Bytes>,
    /// Log position that [`Engine::durable`] must reach before the result is returned to a client. Until then a
    /// crash could lose the write. That also holds without a record, which a range tombstone may hide.
    pub visible_at: LogPosition,
}
