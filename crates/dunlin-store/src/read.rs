//! Read path of the store. A get or slice is tried on the calling worker, and repeated as a whole on the
//! [`ReadPool`](super::ReadPool) if it needs the disk. Scans always run on the pool, in bounded pages.
//!
//! A record is returned only once it is durable, so that a reader never sees a write that a crash could undo.

use super::StoreCore;
use super::commit_queue::CommitQueue;
use super::error::store_error;
use super::read_pool::ReadPriority;
use dunlin_replication::replica::store::{RecordPage, ScannedRecord, StoreError};
use dunlin_storage::{Engine, EngineError, EngineRead, LogPosition, ReadMode};
use dunlin_types::partition::Slice;
use dunlin_types::runtime::MaybeReady;
use dunlin_types::{Durability, Key, KeyAddress, KeyRef, RecordBytes, TableId, Token, TokenRange};
use std::ops::ControlFlow;

/// Maximum number of entries per page, which the caller processes in about half a millisecond.
const PAGE_ENTRIES_MAX: usize = 512;
/// Maximum page size in bytes. A single entry may exceed it.
const PAGE_BYTES_MAX: usize = 1 << 20;

type StoreReadResult = Result<Option<RecordBytes>, StoreError>;

impl StoreCore {
    /// Reads a record, or a slice of the partition `at`, without waiting for the disk. Returns `None` if that is
    /// not possible; then [`StoreCore::get_on_pool`] must read it.
    #[inline]
    pub(super) fn try_get(
        &self,
        at: KeyRef<'_>,
        slice: Option<&Slice>,
        queue: &CommitQueue,
    ) -> Option<MaybeReady<StoreReadResult>> {
        match read_engine(&self.engine, at, slice, self.reads.worker_mode()) {
            Ok(found) => Some(self.when_durable(at, found, queue)),
            Err(EngineError::WouldBlock) => None,
            Err(error) => Some(MaybeReady::ready(Err(store_error(error)))),
        }
    }

    /// Reads a record or slice for a client on the read pool.
    pub(super) async fn get_on_pool(
        &self,
        at: KeyAddress<Vec<u8>>,
        slice: Option<Slice>,
        queue: &CommitQueue,
    ) -> StoreReadResult {
        let KeyAddress { table, token, key } = at;
        let read = move |engine: &Engine, mode: ReadMode| {
            let found = read_engine(engine, KeyRef::new(table, token, &key), slice.as_ref(), mode)?;
            Ok((key, found))
        };
        let (key, found) = self.reads.run(ReadPriority::Client, read).await?;
        self.when_durable(KeyRef::new(table, token, &key), found, queue).await
    }

    #[inline]
    fn when_durable(
        &self,
        at: KeyRef<'_>,
        EngineRead { record, visible_at }: EngineRead,
        queue: &CommitQueue,
    ) -> MaybeReady<StoreReadResult> {
        let record = record.map(RecordBytes::new).inspect(|record| self.large.note_read(at, record));
        if visible_at <= self.engine.durable() {
            return MaybeReady::ready(Ok(record));
        }
        let wait = self.wait(visible_at, Durability::Synced, queue);
        MaybeReady::Pending(Box::pin(async move { wait.await.map(|()| record) }))
    }

    /// Reads one page of a token range; see [`dunlin_replication::replica::store::ReplicaStore::scan`].
    pub(super) async fn scan(
        &self,
        table: TableId,
        range: TokenRange,
        after: Option<(Token, Key)>,
        limit: usize,
        bytes: usize,
        queue: &CommitQueue,
    ) -> Result<RecordPage, StoreError> {
        let (limit, bytes) = (limit.min(PAGE_ENTRIES_MAX), bytes.min(PAGE_BYTES_MAX));
        let read = move |engine: &Engine, mode: ReadMode| {
            let after = after.as_ref().map(|(token, key)| (*token, key));
            let found = engine.scan(table, range, after, limit, bytes, mode)?;
            let entry = |(token, key, record)| ScannedRecord { token, key, record };
            let entries = found.entries.into_iter().map(entry).collect();
            Ok((RecordPage { entries, more: found.more, resume: found.resume }, found.visible_at))
        };
        let (page, visible_at) = self.reads.run(ReadPriority::Background, read).await?;
        self.note_reads(table, &page.entries);
        self.wait(visible_at, Durability::Synced, queue).await?;
        Ok(page)
    }

    /// Reads the records of single tokens; see [`dunlin_replication::replica::store::ReplicaStore::scan_tokens`].
    pub(super) async fn scan_tokens(
        &self,
        table: TableId,
        tokens: Vec<Token>,
        bytes: usize,
        queue: &CommitQueue,
    ) -> Result<Vec<Vec<ScannedRecord>>, StoreError> {
        let read = move |engine: &Engine, mode: ReadMode| read_tokens(engine, table, &tokens, bytes, mode);
        let (found, visible_at) = self.reads.run(ReadPriority::Background, read).await?;
        for entries in &found {
            self.note_reads(table, entries);
        }
        self.wait(visible_at, Durability::Synced, queue).await?;
        Ok(found)
    }

    /// Reads the records of single keys; see [`dunlin_replication::replica::store::ReplicaStore::scan_keys`].
    pub(super) async fn scan_keys(
        &self,
        table: TableId,
        keys: Vec<(Token, Key)>,
        bytes: usize,
        queue: &CommitQueue,
    ) -> Result<Vec<Option<ScannedRecord>>, StoreError> {
        let read = move |engine: &Engine, mode: ReadMode| read_keys(engine, table, &keys, bytes, mode);
        let (found, visible_at) = self.reads.run(ReadPriority::Background, read).await?;
        found.iter().for_each(|entry| self.note_reads(table, entry.as_slice()));
        self.wait(visible_at, Durability::Synced, queue).await?;
        Ok(found)
    }

    pub(super) fn note_reads(&self, table: TableId, entries: &[ScannedRecord]) {
        for ScannedRecord { token, key, record } in entries {
            self.large.note_read(KeyRef::new(table, *token, key), record);
        }
    }
}

#[inline]
fn read_engine(
    engine: &Engine,
    at: KeyRef<'_>,
    slice: Option<&Slice>,
    mode: ReadMode,
) -> Result<EngineRead, EngineError> {
    match slice {
        Some(slice) => engine.slice(at, slice, mode),
        None => engine.read(at, mode),
    }
}

/// Returns the records of each of the first tokens that fit into `bytes`, and the log position that must be
/// durable before they are returned.
fn read_tokens(
    engine: &Engine,
    table: TableId,
    tokens: &[Token],
    bytes: usize,
    mode: ReadMode,
) -> Result<(Vec<Vec<ScannedRecord>>, LogPosition), EngineError> {
    let (mut found, mut size, mut visible_at) = (Vec::new(), 0, LogPosition::default());
    for &token in tokens.iter().take(PAGE_ENTRIES_MAX) {
        let (range, mut entries) = (TokenRange { first: token, last: token }, Vec::new());
        let position = engine.examine(table, range, None, 2, mode, |_, key, record| {
            let Some(record) = record else { return ControlFlow::Continue(()) };
            size += key.len() + record.len();
            let record = RecordBytes::new(bytes::Bytes::copy_from_slice(record));
            entries.push(Key::new(key.to_vec()).map(|key| ScannedRecord { token, key, record }));
            ControlFlow::Continue(())
        })?;
        if size > bytes && !found.is_empty() {
            break;
        }
        let entries: Result<Vec<ScannedRecord>, _> = entries.into_iter().collect();
        found.push(entries.map_err(|_| EngineError::Malformed { what: "key length", offset: 0 })?);
        visible_at = visible_at.max(position);
    }
    Ok((found, visible_at))
}

/// Like [`read_tokens`], but returns the record of each of the first keys.
fn read_keys(
    engine: &Engine,
    table: TableId,
    keys: &[(Token, Key)],
    bytes: usize,
    mode: ReadMode,
) -> Result<(Vec<Option<ScannedRecord>>, LogPosition), EngineError> {
    let (mut found, mut size, mut visible_at) = (Vec::new(), 0, LogPosition::default());
    for (token, key) in keys.iter().take(PAGE_ENTRIES_MAX).cloned() {
        let stored = engine.read(KeyRef::new(table, token, &key), mode)?;
        visible_at = visible_at.max(stored.visible_at);
        let entry = stored.record.map(|record| {
            size += key.as_bytes().len() + record.len();
            ScannedRecord { token, key, record: RecordBytes::new(record) }
        });
        if size > bytes && !found.is_empty() {
            break;
        }
        found.push(entry);
    }
    Ok((found, visible_at))
}
