//! Reads of the engine, and their delivery.
//!
//! Invariant D1: each read also yields a log position, and its result is returned only once that is durable. A reader
//! therefore never sees a write that a crash could undo.

use crate::commit::StoreCore;
use crate::commit_queue::CommitQueue;
use crate::filter::ReplicaRowFilter;
use crate::handle::StoreHandle;
use crate::large::LargeRecords;
use crate::read_pool::ReadPriority;
use crate::scan_step::{PartBuilder, RowVerdict, StepProgress};
use bytes::Bytes;
use dunlin_peers::message::scan::{ScanSource, ScanStepReply, ScanStepRequest};
use dunlin_peers::store::{StoreError, StoreFuture};
use dunlin_storage::{Engine, EngineError, EngineRead, LogPosition, ReadMode};
use dunlin_types::partition::Slice;
use dunlin_types::runtime::MaybeReady;
use dunlin_types::{Durability, KeyAddress, KeyRef, Position, RecordBytes, ScannedRecord, TableDef, TableId};
use std::future::ready;
use std::sync::Arc;

/// Maximum number of entries per page, which the caller processes in about half a millisecond.
pub(crate) const PAGE_ENTRIES_MAX: usize = 512;
/// Maximum page size in bytes. A single entry may exceed it.
pub(crate) const PAGE_BYTES_MAX: usize = 1 << 20;

/// Response to a step, with the log position that must be durable before it is sent.
type StepResult<T> = Result<(T, LogPosition), StoreError>;

impl StoreHandle {
    /// Returns the result of a read once its log position is durable. Before that, `note` reports its large records.
    pub(crate) fn when_durable<T: Send + 'static>(
        &self,
        read: impl Future<Output = Result<(T, LogPosition), StoreError>> + Send + 'static,
        note: impl FnOnce(&LargeRecords, &T) + Send + 'static,
    ) -> StoreFuture<T> {
        let core = Arc::clone(&self.core);
        let queue = Arc::clone(&self.queue);
        Box::pin(async move {
            let (found, visible_at) = read.await?;
            note(&core.large, &found);
            core.wait(visible_at, Durability::Synced, &queue).await?;
            debug_assert!(visible_at <= core.engine.durable(), "invariant D1: a read waits for the fsync");
            Ok(found)
        })
    }

    /// Runs a step of a scan or an index query on the read pool. A short one is first tried on the worker. `read` is
    /// given a function to call with the size of each record, and `size` returns the bytes of records in its result.
    pub(crate) fn run_step<T: Send + 'static>(
        &self,
        is_short: bool,
        priority: ReadPriority,
        read: impl Fn(&Engine, ReadMode, &mut dyn FnMut(usize)) -> StepResult<T> + Send + 'static,
        size: fn(&(T, LogPosition)) -> usize,
        note: impl FnOnce(&LargeRecords, &T) + Send + 'static,
    ) -> StoreFuture<T> {
        let StoreCore { engine, reads, .. } = &*self.core;
        match is_short.then(|| read(engine, reads.worker_mode(), &mut drop)) {
            None | Some(Err(StoreError::NotInMemory)) => {
                let mut pace = reads.pacer();
                let paced = move |engine: &Engine, mode| read(engine, mode, &mut pace);
                self.when_durable(reads.run_sized(priority, paced, size), note)
            }
            Some(found) => self.when_durable(ready(found), note),
        }
    }

    /// Reads a record or slice for a client on the read pool.
    pub(crate) fn record_from_pool(
        &self,
        at: KeyRef<'_>,
        slice: Option<&Slice>,
    ) -> StoreFuture<Option<RecordBytes>> {
        let core = Arc::clone(&self.core);
        let queue = Arc::clone(&self.queue);
        let KeyAddress { table, token, key } = at.copied();
        let slice = slice.cloned();
        let read = move |engine: &Engine, mode| {
            let found = record(engine, KeyRef::new(table, token, &key), slice.as_ref(), mode)?;
            Ok((key, found))
        };
        Box::pin(async move {
            let (key, found) = core.reads.run_sized(ReadPriority::Client, read, length_of).await?;
            core.record_when_durable(KeyRef::new(table, token, &key), found, &queue).await
        })
    }
}

impl StoreCore {
    /// Like [`StoreHandle::when_durable`] for one record or slice, which allocates no future unless it has to wait.
    #[inline]
    pub(crate) fn record_when_durable(
        &self,
        at: KeyRef<'_>,
        EngineRead { record, visible_at }: EngineRead,
        queue: &Arc<CommitQueue>,
    ) -> MaybeReady<Result<Option<RecordBytes>, StoreError>> {
        let record = record.map(RecordBytes::new).inspect(|record| self.large.note_read(at, record));
        if visible_at <= self.engine.durable() {
            return MaybeReady::ready(Ok(record));
        }
        let wait = self.wait(visible_at, Durability::Synced, queue);
        MaybeReady::Pending(Box::pin(async move { wait.await.map(|()| record) }))
    }
}

fn length_of((_, found): &(Vec<u8>, EngineRead)) -> usize {
    found.record.as_ref().map_or(0, Bytes::len)
}

/// Reads a record, or a slice of the partition `at`.
#[inline]
pub(crate) fn record(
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

/// Reads the record of each of the first keys that fit into `bytes`.
pub(crate) fn many(
    engine: &Engine,
    table: TableId,
    wanted: Vec<Position>,
    bytes: usize,
    mode: ReadMode,
) -> Result<(Vec<Option<ScannedRecord>>, LogPosition), EngineError> {
    let mut found = Vec::new();
    let mut size = 0;
    let mut visible_at = LogPosition::default();
    for (token, key) in wanted.into_iter().take(PAGE_ENTRIES_MAX) {
        let stored = engine.read(KeyRef::new(table, token, &key), mode)?;
        size += stored.record.as_ref().map_or(0, |record| key.as_bytes().len() + record.len());
        if size > bytes && !found.is_empty() {
            break;
        }
        found.push(stored.record.map(|record| ScannedRecord {
            token,
            key,
            record: RecordBytes::new(record),
        }));
        visible_at = visible_at.max(stored.visible_at);
    }
    Ok((found, visible_at))
}

/// Executes one step of a client's scan. `pace` is called with the size of each examined record.
pub(crate) fn scan_step(
    engine: &Engine,
    table: &TableDef,
    request: &ScanStepRequest,
    mode: ReadMode,
    pace: &mut dyn FnMut(usize),
) -> StepResult<ScanStepReply> {
    let mut filter = request.filter.as_ref().and_then(|filter| ReplicaRowFilter::new(table, filter));
    let mut step = StepProgress::default();
    let mut visible_at = LogPosition::default();
    for part in &request.parts {
        if step.is_full(request) {
            step.reply.unread = Some(part.range.first);
            break;
        }

        let mut filter = filter.as_mut().filter(|_| part.with_data);
        let mut builder = PartBuilder::new(request, *part, |key, record| {
            pace(key.len() + record.len());
            filter.as_mut().map_or(RowVerdict::Return, |filter| filter.verdict(key, record))
        });
        match &request.source {
            ScanSource::Tokens { after, .. } => {
                let after = after.as_ref().map(|(token, key)| (*token, key.as_bytes()));
                let expected = part.records as usize + 1;
                let position = engine.examine(
                    request.table,
                    part.range,
                    after,
                    expected,
                    mode,
                    |token, key, record| builder.add(token, key, record),
                )?;
                visible_at = visible_at.max(position);
            }
            ScanSource::Partition { token, prefix, ranges, reversed } => {
                builder.add_partition((*token, prefix), ranges, *reversed, |slice| {
                    let found = engine.slice(KeyRef::new(request.table, *token, prefix), slice, mode)?;
                    visible_at = visible_at.max(found.visible_at);
                    Ok(found.record)
                })?;
            }
        }

        builder.finish(&mut step)?;
    }
    Ok((step.reply, visible_at))
}
