//! The common interface and settings of the benchmarked stores.

use crate::data::Key;
use anyhow::Result;
use serde::{Deserialize, Serialize};

/// Settings applied equally to every store.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Settings {
    pub memtable_bytes: u64,
    pub cache_bytes: u64,
    /// Whether the workload makes durable writes, so that puts need not be passed to the OS one by one.
    pub durable: bool,
}

/// Number of concurrent flushes and compactions in every store.
pub const BACKGROUND: usize = 2;
/// Uncompressed block size in bytes in every store.
pub const BLOCK_BYTES: usize = 4096;

/// A key-value store under test. Methods may be called from any thread.
pub trait Store: Send + Sync {
    /// Inserts or overwrites a key.
    ///
    /// # Errors
    ///
    /// Fails if the engine reports an error.
    fn put(&self, key: &Key, value: &[u8]) -> Result<()>;

    /// Like `put`, but returns only once the write would survive a machine crash.
    ///
    /// # Errors
    ///
    /// Fails if the write or its fsync fails.
    fn put_durable(&self, key: &Key, value: &[u8]) -> Result<()>;

    /// Passes the key's value to `show`; returns false if the key does not exist.
    ///
    /// # Errors
    ///
    /// Fails if the engine reports an error.
    fn get(&self, key: &Key, show: &mut dyn FnMut(&[u8])) -> Result<bool>;

    /// Passes up to `limit` keys and values to `show`, in store order starting at `from`, and returns their
    /// number.
    ///
    /// # Errors
    ///
    /// Fails if the engine reports an error or an entry has no value.
    fn scan(&self, from: &Key, limit: usize, show: &mut dyn FnMut(&[u8], &[u8])) -> Result<usize>;

    /// Counts the keys by reading all of them.
    ///
    /// # Errors
    ///
    /// Fails if the engine reports an error.
    fn count(&self) -> Result<u64>;

    /// Passes all earlier puts to the operating system, so that killing the process loses none.
    ///
    /// # Errors
    ///
    /// Fails if the log cannot be written.
    fn write_out(&self) -> Result<()>;

    /// Flushes the memtables to disk.
    ///
    /// # Errors
    ///
    /// Fails if the flush fails.
    fn flush(&self) -> Result<()>;

    /// Waits until no flush or compaction is running or pending.
    ///
    /// # Errors
    ///
    /// Fails if background work fails.
    fn settle(&self) -> Result<()>;

    /// Runs a full compaction.
    ///
    /// # Errors
    ///
    /// Fails if the compaction fails.
    fn compact(&self) -> Result<()>;

    /// Returns whether a file in the store's directory belongs to the commit log.
    fn is_log(&self, file: &str) -> bool;

    /// Returns the interface for durable writes without a thread per client, if the store has one.
    fn asynchronous(&self) -> Option<&dyn Asynchronous> {
        None
    }

    /// Stops background work and closes the store, with the same guarantee as `write_out`.
    ///
    /// # Errors
    ///
    /// Fails if the log cannot be written or background work has failed.
    fn close(self: Box<Self>) -> Result<()>;
}

/// Interface for durable writes that are acknowledged asynchronously.
pub trait Asynchronous: Sync {
    /// Submits a write and returns its log position; it is durable once [`Asynchronous::durable`] reaches
    /// that position.
    ///
    /// # Errors
    ///
    /// Fails if the engine rejects the write.
    fn submit(&self, key: &Key, value: &[u8]) -> Result<u64>;

    /// Returns the log position up to which all writes survive a crash.
    ///
    /// # Errors
    ///
    /// Fails if the log was closed after an error.
    fn durable(&self) -> Result<u64>;

    /// Blocks until [`Asynchronous::durable`] may have passed `seen`.
    ///
    /// # Errors
    ///
    /// Implementations may fail if they cannot wait for the log.
    fn wait(&self, seen: u64) -> Result<()>;
}
