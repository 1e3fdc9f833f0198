//! The reads and writes of a replica. None waits for the disk on the caller's thread: a read that misses the caches
//! is repeated as a whole on the read pool, and scans of all but very small tables run there, in
//! bounded pages.

use crate::commit::StoreCore;
use crate::filter::find_candidates;
use crate::handle::{StoreHandle, run_job};
use crate::index_step::CandidateList;
use crate::large::LargeRecords;
use crate::read::{self, PAGE_BYTES_MAX, PAGE_ENTRIES_MAX};
use crate::read_pool::ReadPriority;
use crate::snapshot_ranges::snapshot_ranges;
use bytes::Bytes;
use dunlin_peers::message::SnapshotRequest;
use dunlin_peers::message::scan::{
    CandidateOutput, IndexCandidate, IndexStepReply, IndexStepRequest, ScanBatch, ScanStepReply,
    ScanStepRequest,
};
use dunlin_peers::store::{
    ClientWrite, DurabilityFuture, IngestCheck, PinGuard, ReplicaStore, StoreError, StoreFuture, TokenFn,
    TokenRecords, UpdateFn, Updated, WriteObserver, read_for_update,
};
use dunlin_ranges::RangeEvent;
use dunlin_storage::{
    BlockPage, ChangeSource, ChangedTokensPage, ChangedTokensRequest, Engine, EngineError, Ingestion,
    LockedToken, LogPosition, ReadMode, RecordStats,
};
use dunlin_types::partition::Slice;
use dunlin_types::runtime::{BoxFuture, MaybeReady};
use dunlin_types::snapshot::SnapshotMetadata;
use dunlin_types::watch::{ChangesPage, ChangesRequest, RecordPositions, WatchScope};
use dunlin_types::{
    CheckedRecord, Durability, Hlc, KeyRef, Position, Record, RecordBytes, RecordPage, ScannedRecord,
    TableDef, TableId, Token, TokenRange,
};
use futures::FutureExt;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

/// Longest time for which the simulator delays an update after its record was read, in microseconds.
const SLOW_PIN_US: u64 = 200_000;
/// Longest time for which the simulator delays a write as if compaction were behind, in microseconds.
const DELAY_US: u64 = 80_000;
/// Maximum number of a table's records and a step's parts together with which a scan may run on a worker.
const SHORT_SCAN_ITEMS: u64 = 320;
/// Maximum size in bytes of a table whose scan may run on a worker.
const SHORT_SCAN_BYTES: u64 = 64 << 10;

/// Converts an error of an ingestion. A failure of this node keeps its reason, and is not taken for a corrupt page.
fn ingest_error(error: EngineError) -> StoreError {
    match error {
        EngineError::Io { .. }
        | EngineError::OutOfFileDescriptors(_)
        | EngineError::Rejected(_)
        | EngineError::Interrupted => StoreError::IngestFailed(error.to_string()),
        other => other.into(),
    }
}

impl ReplicaStore for StoreHandle {
    fn read(
        &self,
        at: KeyRef<'_>,
        slice: Option<&Slice>,
    ) -> MaybeReady<Result<Option<RecordBytes>, StoreError>> {
        match read::record(&self.core.engine, at, slice, self.core.reads.worker_mode()) {
            Ok(found) => self.core.record_when_durable(at, found, &self.queue),
            Err(EngineError::WouldBlock) => MaybeReady::Pending(self.record_from_pool(at, slice)),
            Err(error) => MaybeReady::ready(Err(error.into())),
        }
    }

    fn read_many(
        &self,
        table: TableId,
        wanted: Vec<Position>,
        bytes: usize,
    ) -> StoreFuture<Vec<Option<ScannedRecord>>> {
        let read = move |engine: &Engine, mode| read::many(engine, table, wanted, bytes, mode);
        self.when_durable(self.core.reads.run(ReadPriority::Background, read), move |large, found| {
            for entry in found {
                large.note_reads(table, entry.as_slice());
            }
        })
    }

    fn scan(
        &self,
        table: TableId,
        range: TokenRange,
        after: Option<Position>,
        limit: usize,
        bytes: usize,
    ) -> StoreFuture<RecordPage> {
        let limit = limit.min(PAGE_ENTRIES_MAX);
        let bytes = bytes.min(PAGE_BYTES_MAX);
        let read = move |engine: &Engine, mode| {
            let after = after.as_ref().map(|(token, key)| (*token, key));
            engine.scan(table, range, after, limit, bytes, mode)
        };
        self.when_durable(self.core.reads.run(ReadPriority::Background, read), move |large, page| {
            large.note_reads(table, &page.entries);
        })
    }

    fn record_stats(&self, table: TableId) -> RecordStats {
        self.core.engine.contents(table).map(|contents| contents.record_stats()).unwrap_or_default()
    }

    // The step is also hashed and filtered on the read pool, so a worker handles only the rows that are returned. Reading
    // a very small table that is in memory costs the worker less than handing it over.
    fn scan_step(&self, table: Arc<TableDef>, request: ScanStepRequest) -> StoreFuture<ScanStepReply> {
        let id = table.id;
        let RecordStats { records, bytes } = self.record_stats(id);
        let is_short = records.saturating_add(request.parts.len() as u64) <= SHORT_SCAN_ITEMS
            && bytes <= SHORT_SCAN_BYTES
            && request.filter.as_ref().is_none_or(|filter| filter.conditions.is_empty());
        let read = move |engine: &Engine, mode, pace: &mut dyn FnMut(usize)| {
            read::scan_step(engine, &table, &request, mode, pace)
        };
        let note = move |large: &LargeRecords, reply: &ScanStepReply| {
            for batch in reply.batches() {
                large.note_reads(id, &batch.entries);
            }
        };
        let size =
            |(reply, _): &(ScanStepReply, LogPosition)| reply.batches().map(ScanBatch::bytes).sum::<usize>();
        self.run_step(is_short, ReadPriority::Background, read, size, note)
    }

    // A short step in a built index is served like a read of one key: on the worker, unless it needs the disk.
    fn index_step(&self, table: Arc<TableDef>, request: IndexStepRequest) -> StoreFuture<IndexStepReply> {
        let id = table.id;
        let is_built =
            self.engine().index_stats(id, request.predicate.index).is_some_and(|stats| stats.is_built());
        // A vector search is too long for a worker, but needs the block cache.
        let is_ranked = request.predicate.is_ranked();
        let is_short = is_built && !is_ranked && request.candidates <= IndexStepRequest::SHORT_CANDIDATES;

        let read = move |engine: &Engine, mode, pace: &mut dyn FnMut(usize)| {
            let mut list = CandidateList::new(&table, &request, is_short);
            let visible_at = find_candidates(engine, &table, &request, mode, &mut list, pace)?;
            Ok((list.finish(is_built)?, visible_at))
        };
        let note = move |large: &LargeRecords, reply: &IndexStepReply| {
            for IndexCandidate { token, key, output, .. } in &reply.candidates {
                if let CandidateOutput::Record(record) = output {
                    large.note_read(KeyRef::new(id, *token, key), record);
                }
            }
        };

        let priority = if is_short || is_ranked { ReadPriority::Client } else { ReadPriority::Background };
        let size = |(reply, _): &(IndexStepReply, LogPosition)| reply.record_bytes();
        self.run_step(is_short, priority, read, size, note)
    }

    // Unlike other reads, this and `positions_of` also wait for buffered writes to be fsynced: a watcher would never
    // learn that a crash has undone one (invariant D3).
    fn changes(&self, request: ChangesRequest) -> StoreFuture<ChangesPage> {
        let mut begun = match self.core.engine.begin_changes(request) {
            Ok(begun) => begun,
            Err(error) => return Box::pin(ready(Err(error.into()))),
        };
        if begun.source == ChangeSource::Index && self.core.runtime.buggify("store_scans_changes") {
            begun.source = ChangeSource::Scan;
        }
        let priority = match begun.source {
            ChangeSource::Nothing => {
                let found = self.core.engine.read_changes(begun, ReadMode::Memory);
                return self.when_durable(ready(found.map_err(StoreError::from)), |_, _| ());
            }
            ChangeSource::Index => ReadPriority::Client,
            ChangeSource::Scan => ReadPriority::Background,
        };
        let found = self.core.reads.run(priority, move |engine, mode| engine.read_changes(begun, mode));
        self.when_durable(found, |_, _| ())
    }

    fn positions_of(
        &self,
        table: TableId,
        keys: Vec<Position>,
        bytes: usize,
    ) -> StoreFuture<RecordPositions> {
        let read = move |engine: &Engine, mode| engine.positions_of(table, &keys, bytes, mode);
        self.when_durable(self.core.reads.run(ReadPriority::Client, read), |_, _| ())
    }

    fn wait_for_changes(&self, table: TableId, scope: &WatchScope, after: u64) -> BoxFuture<'static, ()> {
        Box::pin(self.core.engine.wait_for_changes(table, scope, after))
    }

    fn applied_position(&self, table: TableId) -> Result<LogPosition, StoreError> {
        Ok(self.core.engine.applied_position(table)?)
    }

    fn changed_tokens(&self, request: ChangedTokensRequest) -> StoreFuture<ChangedTokensPage> {
        let read = move |engine: &Engine, mode| engine.changed_tokens(&request, mode);
        Box::pin(self.core.reads.run(ReadPriority::Background, read))
    }

    fn stored_bytes(&self, table: TableId, ranges: Vec<TokenRange>) -> StoreFuture<Vec<u64>> {
        let read = move |engine: &Engine, _: ReadMode| engine.stored_bytes(table, &ranges);
        Box::pin(self.core.reads.run(ReadPriority::Background, read))
    }

    fn check_space(&self, bytes: u64) -> StoreFuture<()> {
        Box::pin(self.core.reads.run(ReadPriority::Background, move |engine, _| engine.check_space(bytes)))
    }

    fn export(
        &self,
        table: TableId,
        range: TokenRange,
        after: Option<Position>,
        bytes: usize,
    ) -> StoreFuture<BlockPage> {
        let core = Arc::clone(&self.core);
        let mut pace = self.core.reads.pacer();
        let read =
            move |engine: &Engine, _: ReadMode| Ok(engine.export(table, range, after, bytes, &mut pace)?);
        let found = self.core.reads.run_sized(ReadPriority::Background, read, |(page, _)| page.blocks.len());
        // Invariant S3: checked after the read, because a range is marked as lost before its data is removed.
        let trusted = found.map(move |found| core.check_trusted(table, range).and(found));
        self.when_durable(trusted, |_, _| ())
    }

    fn append_blocks(
        &self,
        table: TableId,
        open: Option<Ingestion>,
        page: BlockPage,
    ) -> StoreFuture<Ingestion> {
        if open.is_none() && self.core.runtime.buggify("store_ingest_overloaded") {
            return Box::pin(ready(Err(StoreError::Overloaded)));
        }
        let mut pace = self.core.reads.pacer();
        let append =
            move |engine: &Engine, _: ReadMode| Ok(engine.append_blocks(table, open, &page, &mut pace));
        let appended = self.core.reads.run(ReadPriority::Background, append);
        Box::pin(async move { appended.await?.map_err(ingest_error) })
    }

    fn ingest(&self, file: Ingestion, note: Bytes, check: IngestCheck) -> StoreFuture<()> {
        let ranges = Arc::clone(&self.core.ranges);
        // No job runs after the store has closed, when the repair times are saved.
        let added = run_job(self, move |engine| {
            engine.ingest(file, &note, check, &mut |table, added| {
                // Invariants D9 and R8: the file may have tombstones of any age, which no repair has seen here.
                ranges.apply(table, RangeEvent::Invalidated(added));
                // Invariant S3: the ranges may have been given away since the check.
                ranges.apply(table, RangeEvent::UnownedWrite);
            })
        });
        Box::pin(async move { added.await?.map_err(ingest_error) })
    }

    fn ingest_note(&self, table: TableId) -> Bytes {
        self.core.engine.ingest_note(table)
    }

    fn written_since(&self, at: KeyRef<'_>, since: Hlc) -> MaybeReady<Result<Option<Hlc>, StoreError>> {
        let lookup = match self.core.engine.written_since(at, since) {
            Ok(lookup) => lookup,
            Err(error) => return MaybeReady::ready(Err(error.into())),
        };
        match lookup.finish(at.key, self.core.reads.worker_mode()) {
            // Invariant V12: the timestamp is compared on disk if necessary.
            Err(EngineError::WouldBlock) => {
                let key = at.key.to_vec();
                let read =
                    self.core.reads.run(ReadPriority::Client, move |_, mode| lookup.finish(&key, mode));
                MaybeReady::Pending(Box::pin(read))
            }
            found => MaybeReady::ready(found.map_err(StoreError::from)),
        }
    }

    fn pin(&self, at: KeyRef<'_>) -> MaybeReady<Result<PinGuard, StoreError>> {
        let StoreCore { engine, reads, runtime, .. } = &*self.core;
        let pin = Box::new(engine.pin(at));
        // The caller has just missed the block cache, so only the page cache is worth a try.
        let loaded = match reads.worker_mode() {
            ReadMode::Memory => Err(EngineError::WouldBlock),
            mode => engine.load(&pin, mode),
        };
        let pinned = match loaded {
            Ok(()) => MaybeReady::ready(Ok(pin as PinGuard)),
            Err(EngineError::WouldBlock) => {
                let load = move |engine: &Engine, mode| engine.load(&pin, mode).map(|()| pin as PinGuard);
                MaybeReady::Pending(Box::pin(reads.run(ReadPriority::Client, load)))
            }
            Err(error) => MaybeReady::ready(Err(error.into())),
        };

        if !runtime.buggify("store_slow_pin") {
            return pinned;
        }
        let delay = runtime.sleep(Duration::from_micros(runtime.below(SLOW_PIN_US)));
        MaybeReady::Pending(Box::pin(async move { futures::future::join(pinned, delay).await.0 }))
    }

    fn delay_write(&self, table: TableId, bytes: usize) -> Option<StoreFuture<()>> {
        let runtime = &self.runtime;
        if cfg!(feature = "testing") && runtime.buggify("store_delays_write") {
            return Some(Box::pin(runtime.sleep(Duration::from_micros(runtime.below(DELAY_US))).map(Ok)));
        }
        self.core.backpressure.delay(runtime, table, bytes)
    }

    fn merge(&self, at: KeyRef<'_>, record: &CheckedRecord<'_>, durability: Durability) -> DurabilityFuture {
        match self.core.apply_merge(at, record, durability, &self.queue) {
            Ok(position) => self.core.wait(position, durability, &self.queue),
            Err(error) => DurabilityFuture::ready(Err(error)),
        }
    }

    fn update(
        &self,
        at: KeyRef<'_>,
        update: UpdateFn<'_>,
        durability: Durability,
    ) -> Result<Updated, StoreError> {
        let core = &*self.core;
        simulate_miss(self)?;
        let admitted = self.queue.admit_write()?;
        // Invariant V9: the record is read, changed and written under one acquisition of the token's mutex.
        let mut locked = core.engine.lock(at.token);
        let present = read_for_update(at.key, update, |key| Ok(locked.get(at.table, key)?));
        // A write without a context supersedes the local record, so the local replica must be complete. Checked
        // after the read, because a scrub marks a range as lost before it removes data (invariant S3).
        core.check_trusted(at.table, TokenRange::single(at.token))?;
        let record = update.change(present?)?;
        let encoded = RecordBytes::from_record(&record);
        let position = core.merge_locked(&mut locked, at, &record.checked(encoded.bytes())?, durability)?;
        update.applied();
        drop((locked, admitted));
        Ok(Updated { record, encoded, durable: core.wait(position, durability, &self.queue) })
    }

    fn with_token(
        &self,
        token: Token,
        work: TokenFn<'_>,
        durability: Durability,
    ) -> Result<DurabilityFuture, StoreError> {
        let core = &*self.core;
        simulate_miss(self)?;
        let admitted = self.queue.admit_write()?;
        let locked = core.engine.lock(token);
        let mut records = LockedRecords { core, locked, token, durability, position: LogPosition::default() };
        work(&mut records)?;
        drop((records.locked, admitted));
        Ok(match durability {
            Durability::Synced => core.wait(records.position, durability, &self.queue),
            // Writing them now would wake the committer, and keep the next commit from using direct I/O.
            Durability::Buffered => DurabilityFuture::ready(Ok(())),
        })
    }

    fn log_note(&self, note: &[u8], durability: Durability) -> Result<DurabilityFuture, StoreError> {
        let _admitted = self.queue.admit_write()?;
        Ok(self.core.wait(self.core.engine.log_note(note)?, durability, &self.queue))
    }

    fn sync(&self) -> StoreFuture<()> {
        self.run(Box::new(|engine| engine.commit_after_writes().map(drop)))
    }

    fn observe(&self, observer: Arc<dyn WriteObserver>) {
        let _ = self.core.observer.set(observer);
    }

    fn check_client_write(&self, write: ClientWrite) -> Result<(), StoreError> {
        self.core.disk.check_write(self.engine(), write)
    }

    fn disk_wait(&self) -> Duration {
        self.core.stalls.longest_wait()
    }

    fn log_wait(&self) -> Duration {
        self.core.stalls.log_wait()
    }

    fn is_archiving(&self) -> bool {
        self.engine().archive_stats().is_some()
    }

    fn check_row_size(&self, at: KeyRef<'_>, limit: usize) -> MaybeReady<Result<(), StoreError>> {
        self.core.row_sizes.check(&self.core.engine, &self.core.reads, at, limit)
    }

    fn floor_max(&self, table: TableId, token: Token) -> Hlc {
        self.core.engine.floor_max(table, token)
    }

    fn check_readable(&self, table: TableId, range: TokenRange) -> Result<(), StoreError> {
        self.core.check_trusted(table, range)
    }

    // The request may come from another node, so this node's state is added to the metadata here.
    fn snapshot(
        &self,
        SnapshotRequest { name, created, metadata: about }: SnapshotRequest,
    ) -> StoreFuture<()> {
        let ranges = self.core.ranges.clone();
        let runtime = self.core.runtime.clone();
        self.run_long(Box::new(move |engine| {
            let before = ranges.read(|states| states.untrusted());
            let held = snapshot_ranges(&ranges, &engine.tables());
            let archived_us = engine.archive_stats().and_then(|stats| stats.newest).map(|newest| newest.0);

            let requested = serde_json::from_slice::<SnapshotMetadata>(&about).ok();
            let only: Option<Vec<TableId>> = requested
                .as_ref()
                .filter(|metadata| metadata.is_partial)
                .map(|metadata| metadata.tables.values().filter_map(|table| table.id.parse().ok()).collect());

            let build_metadata = || {
                let Some(mut metadata) = requested.clone() else {
                    return about.to_vec();
                };
                // Include ranges that were lost at either the start or the end of the snapshot.
                let mut stale = engine.tables();
                stale.retain(|id| {
                    !before.may_serve(*id, TokenRange::ALL) || !ranges.may_serve(*id, TokenRange::ALL)
                });
                metadata.tables_stale = stale.iter().map(ToString::to_string).collect();
                metadata.ranges.clone_from(&held);
                metadata.archived_us = archived_us;
                metadata.completed_us = runtime.wall().0;

                // The grace period may have been shorter before.
                for table in metadata.tables.values_mut() {
                    let Ok(id) = table.id.parse::<TableId>() else { continue };
                    let horizon = ranges.read(|states| states.latest_horizon(id));
                    let kept_s = metadata.completed_us.saturating_sub(horizon.0) / 1_000_000;
                    table.tombstone_life_s = table.tombstone_life_s.map(|life_s| life_s.min(kept_s));
                }
                serde_json::to_vec_pretty(&metadata).expect("snapshot metadata always serialises to JSON")
            };

            engine.snapshot(&name, created, only.as_deref(), &build_metadata).map(drop)
        }))
    }
}

/// Lets the simulator pretend that the record of an update is not in memory. Costs production nothing.
fn simulate_miss(store: &StoreHandle) -> Result<(), StoreError> {
    let misses = cfg!(feature = "testing") && store.core.runtime.buggify("store_update_misses");
    if misses { Err(StoreError::NotInMemory) } else { Ok(()) }
}

struct LockedRecords<'a> {
    core: &'a StoreCore,
    locked: LockedToken<'a>,
    token: Token,
    durability: Durability,
    /// Commit log position of the last write.
    position: LogPosition,
}

impl TokenRecords for LockedRecords<'_> {
    fn get(&self, table: TableId, key: &[u8]) -> Result<Option<Record>, StoreError> {
        let found = self.locked.get(table, key).map_err(StoreError::from);
        // Checked after the read, because a range is marked as lost before its data is removed.
        self.core.check_trusted(table, TokenRange::single(self.token)).and(found)
    }

    fn merge(&mut self, table: TableId, key: &[u8], record: &CheckedRecord<'_>) -> Result<(), StoreError> {
        let at = KeyRef { table, token: self.token, key };
        let position = self.core.merge_locked(&mut self.locked, at, record, self.durability)?;
        assert!(position > self.position, "invariant P2: a crash keeps a write only with all before it");
        self.position = position;
        self.core.row_sizes.note_write(at, record.bytes().len());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_failure_of_an_ingestion_keeps_its_reason() {
        let write = EngineError::Io { what: "write a file".to_owned(), reason: "I/O error".to_owned() };
        for error in [write, EngineError::OutOfFileDescriptors("cannot create a file".to_owned())] {
            assert_eq!(ingest_error(error.clone()), StoreError::IngestFailed(error.to_string()));
        }
        let page = EngineError::Malformed { what: "key", offset: 0 };
        assert!(matches!(ingest_error(page), StoreError::Corrupt(_)));
    }
}
