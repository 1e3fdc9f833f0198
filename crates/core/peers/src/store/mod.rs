//! The `ReplicaStore` interface to a node's local data, which also determines where blocking work runs.
//!
//! In production, commits run on a dedicated thread with group commit. The simulator runs them inline in
//! virtual time. Both are built on `dunlin_storage::Engine`.

pub mod durability;
mod error;
pub mod floor;
pub mod local;
pub mod observer;

pub use crate::message::scan::all_decodable;
pub use durability::DurabilityFuture;
pub use error::StoreError;

use crate::message::SnapshotRequest;
use crate::message::scan::{IndexStepReply, IndexStepRequest, ScanStepReply, ScanStepRequest};
use bytes::Bytes;
use dunlin_storage::{
    BlockPage, ChangedTokensPage, ChangedTokensRequest, Ingestion, LogPosition, RecordStats,
};
use dunlin_types::error::{ErrorCode, WriteApplied};
use dunlin_types::limits::MUTATION_BYTES_MAX;
use dunlin_types::partition::Slice;
use dunlin_types::record::Bundle;
use dunlin_types::runtime::{BoxFuture, MaybeReady};
use dunlin_types::watch::{ChangesPage, ChangesRequest, RecordPositions, WatchScope};
use dunlin_types::{
    CheckedRecord, ClusterError, Durability, Hlc, KeyRef, Position, Record, RecordBytes, RecordPage,
    ScannedRecord, TableDef, TableId, Token, TokenRange,
};
use std::sync::Arc;
use std::time::Duration;

/// Kind of client write, for disk space checks. The last free space is reserved for deletions.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ClientWrite {
    /// Write of a value.
    Value,
    /// Write that [only deletes](dunlin_types::Record::is_deletion).
    Deletion,
}

/// Result of an operation of the store that may wait for the disk.
pub type StoreFuture<T> = BoxFuture<'static, Result<T, StoreError>>;

/// The caller's part of a read-modify-write. Its methods run under the token's mutex, which every write of the
/// token takes, so they must be fast and must neither block nor call the store. Each is called at most once.
pub trait RecordUpdate {
    /// Returns the key suffixes of the rows to update, if the key is a partition's prefix. The current record
    /// is then a bundle of those that exist.
    fn members(&self) -> &[Bytes] {
        &[]
    }

    /// Returns the record to merge into the current one.
    ///
    /// # Errors
    ///
    /// Fails with [`StoreError::Rejected`]. The store then writes nothing, and returns that error.
    fn change(&mut self, present: Option<Record>) -> Result<Record, StoreError>;

    /// Called once that record has been merged, though it may not be durable yet. Not called if that fails.
    fn applied(&mut self) {}
}

impl<F: FnMut(Option<Record>) -> Result<Record, Box<ClusterError>>> RecordUpdate for F {
    fn change(&mut self, present: Option<Record>) -> Result<Record, StoreError> {
        self(present).map_err(StoreError::Rejected)
    }
}

/// Returns the current record of an update of `key`, reading stored records with `get`.
///
/// # Errors
///
/// Fails with the first error of `get`, or rejects an update whose rows are too large to rewrite together.
pub fn read_for_update(
    key: &[u8],
    update: &dyn RecordUpdate,
    get: impl Fn(&[u8]) -> Result<Option<Record>, StoreError>,
) -> Result<Option<Record>, StoreError> {
    let suffixes @ [_, ..] = update.members() else { return get(key) };
    let mut members = Vec::with_capacity(suffixes.len());
    let mut bytes = 0;
    for suffix in suffixes {
        // Checked first, so that a single row of any size can be overwritten.
        check_rows_read(bytes).map_err(StoreError::Rejected)?;
        if let Some(record) = get(&[key, suffix].concat())? {
            bytes += record.approximate_size();
            members.push((suffix.clone(), record));
        }
    }
    Ok(Some(Record::Bundle(Bundle::new(members, None))))
}

/// Fails with TOO_LARGE if a write that has read `bytes` of existing rows may read no more.
pub fn check_rows_read(bytes: usize) -> Result<(), Box<ClusterError>> {
    if bytes <= MUTATION_BYTES_MAX {
        return Ok(());
    }
    let message =
        format!("the rows that the write changes exceed {MUTATION_BYTES_MAX} bytes: split the batch");
    Err(Box::new(ClusterError {
        applied: Some(WriteApplied::No),
        ..ClusterError::new(ErrorCode::TooLarge, message)
    }))
}

/// Update function of [`ReplicaStore::update`]: a closure or another [`RecordUpdate`].
pub type UpdateFn<'a> = &'a mut dyn RecordUpdate;

/// The records of one token in all tables, while [`ReplicaStore::with_token`] excludes other writers.
pub trait TokenRecords {
    /// Returns the current record of a key, even if it is not durable yet. If the key is pinned, range
    /// tombstones written since then are not applied.
    ///
    /// # Errors
    ///
    /// Fails with [`StoreError::NotInMemory`] if it would have to wait for the disk. Also fails if the table is
    /// unknown, or the record is corrupt or was lost.
    fn get(&self, table: TableId, key: &[u8]) -> Result<Option<Record>, StoreError>;

    /// Merges a record into the stored one.
    ///
    /// # Errors
    ///
    /// Fails like [`ReplicaStore::merge`].
    fn merge(&mut self, table: TableId, key: &[u8], record: &CheckedRecord<'_>) -> Result<(), StoreError>;
}

/// Function that [`ReplicaStore::with_token`] calls. Like a [`RecordUpdate`], it must be fast, and must
/// neither block nor call the store.
pub type TokenFn<'a> = &'a mut dyn FnMut(&mut dyn TokenRecords) -> Result<(), StoreError>;

/// Result of [`ReplicaStore::pin`]. The record stays in memory until it is dropped.
pub type PinGuard = Box<dyn Send + Sync>;

/// Condition under which [`ReplicaStore::ingest`] adds a file. It runs on another thread, and must not block.
pub type IngestCheck = Box<dyn FnOnce() -> bool + Send>;

/// Observer of every write to the local replica, whether a merge or an update, and from any source.
pub trait WriteObserver: Send + Sync {
    /// Called before a record is merged, with its
    /// [oldest deletion](dunlin_types::record::raw::RecordView::oldest_deletion). Must not block.
    fn before_write(&self, table: TableId, token: Token, oldest_deletion: Option<Hlc>);

    /// Called after a record is merged; a read that starts now sees it.
    fn after_write(&self, table: TableId, token: Token, oldest_deletion: Option<Hlc>);
}

/// Storage of a node's local replica. All returned futures are safe to drop, but a dropped write may still be
/// applied. Only polling the future of a write requests its commit.
pub trait ReplicaStore: Send + Sync {
    /// Registers the write observer; only the first call has an effect.
    fn observe(&self, observer: Arc<dyn WriteObserver>);

    /// Takes a snapshot of all tables, which is durable once the future succeeds.
    ///
    /// # Errors
    ///
    /// Fails if the snapshot cannot be written.
    fn snapshot(&self, request: SnapshotRequest) -> StoreFuture<()>;

    /// Returns the current record in encoded form, so that it can be forwarded without decoding. Waits for
    /// the shared fsync, so that it never returns data that a crash could lose (invariant D1).
    ///
    /// With a `slice`, reads rows of the partition with the prefix `at`, and returns a bundle, or `None` if that
    /// would be empty and complete. A bundle that was merged is seen whole or not at all, and nothing that a range
    /// tombstone covers is returned.
    ///
    /// The record may be read at any time until the future completes. What the caller has checked before, such
    /// as ownership, must be checked again afterwards.
    ///
    /// # Errors
    ///
    /// Fails if the table is unknown, too many reads are queued, the prefix or the slice is malformed, or the
    /// record cannot be read or confirmed as durable.
    fn read(
        &self,
        at: KeyRef<'_>,
        slice: Option<&Slice>,
    ) -> MaybeReady<Result<Option<RecordBytes>, StoreError>>;

    /// Like [`ReplicaStore::read`], but decodes the record.
    ///
    /// # Errors
    ///
    /// Fails if the record cannot be read or decoded.
    fn get(&self, at: KeyRef<'_>) -> StoreFuture<Option<Record>> {
        let found = self.read(at, None);
        Box::pin(async move { Ok(found.await?.map(|found| found.decode()).transpose()?) })
    }

    /// Returns the key's latest write time, durable or not, if it is at or after `since`. Writes made after the
    /// call do not count, even if the result is awaited later. Must be fast when there is no such write.
    ///
    /// # Errors
    ///
    /// Fails if the table is unknown, the record cannot be read, or too many reads are waiting for the disk.
    fn written_since(&self, at: KeyRef<'_>, since: Hlc) -> MaybeReady<Result<Option<Hlc>, StoreError>>;

    /// Reads a record into memory, and keeps it there and up to date for [`ReplicaStore::update`] until the
    /// guard is dropped. Writes, flushes and compactions do not undo this; a cleanup, a scrub or an ingestion may.
    ///
    /// # Errors
    ///
    /// Fails if the table is unknown, the record cannot be read, or too many reads are waiting for the disk.
    fn pin(&self, at: KeyRef<'_>) -> MaybeReady<Result<PinGuard, StoreError>>;

    /// Merges a record into the stored one before it returns. Completes when the requested durability is reached.
    ///
    /// # Errors
    ///
    /// Fails if the record does not belong under its key, the table is unknown, the store accepts no writes or is
    /// overloaded, or durability cannot be confirmed.
    fn merge(&self, at: KeyRef<'_>, record: &CheckedRecord<'_>, durability: Durability) -> DurabilityFuture;

    /// Reads, modifies and writes a record atomically. Returns immediately with the result of `change` and a
    /// future that completes when it is durable, so that the coordinator can replicate in the meantime.
    ///
    /// # Errors
    ///
    /// Fails with [`StoreError::NotInMemory`], without calling `change`, if it would have to wait for the disk.
    /// Also fails if `change` rejects the write, the table is unknown, the record is corrupt or was lost, or the
    /// store accepts no writes or is overloaded.
    fn update(
        &self,
        at: KeyRef<'_>,
        change: UpdateFn<'_>,
        durability: Durability,
    ) -> Result<Updated, StoreError>;

    /// Calls `work` under the token's mutex, and returns one future for all its writes. The writes are ordered
    /// but not atomic: a reader, or the store after a crash, has one of them only with all before it.
    ///
    /// Buffered writes are not waited for. They reach the disk with the next commit, so even a crash of the process
    /// can lose them.
    ///
    /// # Errors
    ///
    /// Fails if the store accepts no writes or is overloaded, or with the error of `work`, whose earlier writes
    /// remain applied.
    fn with_token(
        &self,
        token: Token,
        work: TokenFn<'_>,
        durability: Durability,
    ) -> Result<DurabilityFuture, StoreError>;

    /// Appends a [note](dunlin_storage::Engine::log_note) to the commit log, and returns the wait for its durability. May be
    /// called under a token's mutex.
    ///
    /// # Errors
    ///
    /// Fails, and logs nothing, if the store accepts no writes or is overloaded.
    fn log_note(&self, note: &[u8], durability: Durability) -> Result<DurabilityFuture, StoreError>;

    /// Waits until all writes applied before the call are durable, including buffered ones. It also waits
    /// for writes that have called [`WriteObserver::before_write`] to call [`WriteObserver::after_write`], so
    /// that a repair does not count while a tombstone that it missed has yet to lower its time.
    ///
    /// # Errors
    ///
    /// Fails if the commit log cannot be fsynced.
    fn sync(&self) -> StoreFuture<()>;

    /// Checks that there is enough free disk space for a client write. Repair writes skip this check.
    ///
    /// # Errors
    ///
    /// Fails if the disk is too full for this kind of write.
    fn check_client_write(&self, write: ClientWrite) -> Result<(), StoreError>;

    /// Takes a turn for a write of about `bytes` to a table, and returns the wait for it. Returns `None` if the write may be
    /// applied now, as always unless flushes or compactions are behind. Turns come in the order of the calls, and dropping
    /// the future gives one up. It has no timeout, and fails with [`StoreError::Overloaded`] if too many writes are waiting.
    ///
    /// The writes themselves never wait. Without this call, they are rejected once the backlog reaches its limit.
    fn delay_write(&self, _table: TableId, _bytes: usize) -> Option<StoreFuture<()>> {
        None
    }

    /// Returns a lower bound of the time for which some work has waited for the disk without any progress. It is
    /// zero on a healthy disk, however busy. Does not block.
    fn disk_wait(&self) -> Duration {
        Duration::ZERO
    }

    /// Like [`ReplicaStore::disk_wait`], for the commit log alone.
    fn log_wait(&self) -> Duration {
        Duration::ZERO
    }

    /// Returns whether the commit log is archived. Ingested records would be missing from that archive.
    fn is_archiving(&self) -> bool {
        false
    }

    /// Checks that a client may write elements to a `last_write_wins` row. Must be fast unless the row is large.
    ///
    /// # Errors
    ///
    /// Fails if the row has reached `limit` bytes, or too many reads are waiting.
    fn check_row_size(&self, at: KeyRef<'_>, limit: usize) -> MaybeReady<Result<(), StoreError>>;

    /// Returns an upper bound of the [floors](dunlin_types::record::row::Row::floor) in the rows of a token, durable
    /// or not; zero if they have none. Must be fast.
    fn floor_max(&self, table: TableId, token: Token) -> Hlc;

    /// Checks that a range may be read for clients. Repair can read the range regardless.
    ///
    /// # Errors
    ///
    /// Fails if data in the range was lost and has not been refetched from other replicas yet.
    fn check_readable(&self, table: TableId, range: TokenRange) -> Result<(), StoreError>;

    /// Returns the records of a token range in (token, key) order, starting after `after`. The page has at
    /// most `limit` records and about `bytes` bytes, but at least one record if any exists. It may be shorter
    /// even if more records follow, because the store limits each read so as not to delay other work. It is a
    /// background read: it yields to reads of single keys, and does not fill the block cache.
    ///
    /// # Errors
    ///
    /// Fails if the table is unknown or the range cannot be read.
    fn scan(
        &self,
        table: TableId,
        range: TokenRange,
        after: Option<Position>,
        limit: usize,
        bytes: usize,
    ) -> StoreFuture<RecordPage>;

    /// Returns the number and size of a table's records, without waiting; zero if the table is unknown.
    fn record_stats(&self, table: TableId) -> RecordStats;

    /// Executes one step of a client's scan, as a background read like [`ReplicaStore::scan`] unless the table is very
    /// small. `table` is this node's definition of the table. A store may ignore the filter.
    ///
    /// # Errors
    ///
    /// Fails if the table is unknown or the records cannot be read.
    fn scan_step(&self, table: Arc<TableDef>, request: ScanStepRequest) -> StoreFuture<ScanStepReply>;

    /// Executes one step of an index query. `table` is this node's definition, which may lack the index. The records
    /// that the response depends on are durable. A store may ignore the predicate and the filter.
    ///
    /// # Errors
    ///
    /// Fails like [`ReplicaStore::read`].
    fn index_step(&self, table: Arc<TableDef>, request: IndexStepRequest) -> StoreFuture<IndexStepReply>;

    /// Returns the record of each of the given keys, if it exists.
    /// It is one background read like [`ReplicaStore::scan`], which may stop after any item but the first, and
    /// stops before the keys and records exceed about `bytes` bytes.
    ///
    /// # Errors
    ///
    /// Fails if the table is unknown or a record cannot be read.
    fn read_many(
        &self,
        table: TableId,
        wanted: Vec<Position>,
        bytes: usize,
    ) -> StoreFuture<Vec<Option<ScannedRecord>>>;

    /// Returns one page of the records that have changed after a cursor, whatever wrote them. The records and
    /// the cursors are durable, also for buffered writes. The store limits each read, so a page may be short or
    /// empty although more follows. Like [`ReplicaStore::scan`], it does not check for lost ranges.
    ///
    /// # Errors
    ///
    /// Fails like [`ReplicaStore::read`].
    fn changes(&self, request: ChangesRequest) -> StoreFuture<ChangesPage>;

    /// Looks up the first keys, at least one, until their records have `bytes` bytes. The records are durable,
    /// also if they were buffered writes. For a key in a partition, so are all earlier writes to that partition.
    ///
    /// # Errors
    ///
    /// Fails like [`ReplicaStore::read`].
    fn positions_of(&self, table: TableId, keys: Vec<Position>, bytes: usize)
    -> StoreFuture<RecordPositions>;

    /// Waits until `scope` may have changed after the position of a cursor that [`ReplicaStore::changes`] has
    /// just returned, or the table is unknown. Later writes outside the scope do not end the wait.
    fn wait_for_changes(&self, table: TableId, scope: &WatchScope, after: u64) -> BoxFuture<'static, ()>;

    /// Returns a position of the commit log up to which reads and the Merkle trees have seen all writes of a table,
    /// without waiting for the disk. It is valid after a restart if a later [`ReplicaStore::sync`] has succeeded.
    ///
    /// # Errors
    ///
    /// Fails if the table is unknown.
    fn applied_position(&self, table: TableId) -> Result<LogPosition, StoreError>;

    /// Returns a page of the tokens whose records have changed after a [`ReplicaStore::applied_position`], durably or
    /// not. It is a background read like [`ReplicaStore::scan`].
    ///
    /// # Errors
    ///
    /// Fails like [`ReplicaStore::scan`].
    fn changed_tokens(&self, request: ChangedTokensRequest) -> StoreFuture<ChangedTokensPage>;

    /// Estimates the stored size of each range, in bytes. It is zero only if the range had no record.
    ///
    /// # Errors
    ///
    /// Fails like [`ReplicaStore::scan`].
    fn stored_bytes(&self, table: TableId, ranges: Vec<TokenRange>) -> StoreFuture<Vec<u64>>;

    /// Checks that the disk has room for `bytes` more, beside the margin that compactions leave free.
    ///
    /// # Errors
    ///
    /// Fails with [`StoreError::DiskFull`] if it has not.
    fn check_space(&self, bytes: u64) -> StoreFuture<()>;

    /// Returns the records of a range that follow `after` as SSTable blocks: about `bytes` bytes, and at most 4 MiB and
    /// one block. It is a background read like [`ReplicaStore::scan`].
    ///
    /// # Errors
    ///
    /// Fails like [`ReplicaStore::scan`] and [`ReplicaStore::check_readable`].
    fn export(
        &self,
        table: TableId,
        range: TokenRange,
        after: Option<Position>,
        bytes: usize,
    ) -> StoreFuture<BlockPage>;

    /// Verifies a page and appends it to `open`, or to a new file. The pages of a file must ascend. They may leave
    /// gaps, and come from different nodes. Dropping the result abandons the file.
    ///
    /// # Errors
    ///
    /// Fails, and abandons the file, if the table is unknown, the page is corrupt or out of order, or the disk is full
    /// or fails. A file cannot begin in a table of Paxos state, or while compaction is behind
    /// ([`StoreError::Overloaded`]). [`StoreError::Corrupt`] is about the page, never about this node.
    fn append_blocks(
        &self,
        table: TableId,
        open: Option<Ingestion>,
        page: BlockPage,
    ) -> StoreFuture<Ingestion>;

    /// Adds a file to its table and replaces the table's note, in one durable change, if `check` allows it just before.
    /// Does nothing if the file has no record. The records merge with the stored ones and are reported as changes, but
    /// the [`WriteObserver`] and the commit log archive do not see them. Earlier repairs of their vnodes no longer
    /// count.
    ///
    /// # Errors
    ///
    /// Fails with [`StoreError::Overloaded`] if `check` returns `false`. Otherwise fails like [`ReplicaStore::merge`],
    /// or with [`StoreError::IngestFailed`].
    fn ingest(&self, file: Ingestion, note: Bytes, check: IngestCheck) -> StoreFuture<()>;

    /// Returns the note of the table's last ingestion, without blocking. It survives a restart, and is empty once a
    /// cleanup, a scrub or a restore may have removed records.
    fn ingest_note(&self, table: TableId) -> Bytes;
}

/// Result of [`ReplicaStore::update`].
pub struct Updated {
    /// Record returned by the update function and merged into the store.
    pub record: Record,
    /// Its encoding.
    pub encoded: RecordBytes,
    /// Future that completes when the write has the requested durability.
    pub durable: DurabilityFuture,
}
