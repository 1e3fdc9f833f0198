//! The real store on [`MemFs`], behind switches that make its operations fail or take time.

use bytes::Bytes;
use dunlin_local_replica::{Disk, StoreHandle, table_options};
use dunlin_peers::message::SnapshotRequest;
use dunlin_peers::message::scan::{IndexStepReply, IndexStepRequest, ScanStepReply, ScanStepRequest};
use dunlin_peers::store::{
    ClientWrite, DurabilityFuture, IngestCheck, PinGuard, RecordUpdate, ReplicaStore, StoreError,
    StoreFuture, TokenFn, TokenRecords, UpdateFn, Updated, WriteObserver, read_for_update,
};
use dunlin_storage::{
    BlockPage, ChangedTokensPage, ChangedTokensRequest, Engine, EngineOptions, Ingestion, LogHistory,
    LogPosition, ObserverState, PurgeRule, RecordStats, TableObserver,
};
use dunlin_testkit::engine::EngineExt;
use dunlin_testkit::executor::{SimRuntime, SimWorld};
use dunlin_testkit::fs::MemFs;
use dunlin_types::codec::DecodeError;
use dunlin_types::partition::{Slice, key};
use dunlin_types::runtime::{BoxFuture, MaybeReady, SharedRuntime};
use dunlin_types::watch::{ChangesPage, ChangesRequest, RecordPositions, WatchScope};
use dunlin_types::{
    CheckedRecord, ConflictMode, Durability, Hlc, Key, KeyAddress, KeyRef, Micros, Position, Record,
    RecordBytes, RecordPage, ScannedRecord, TableDef, TableId, Token, TokenRange,
};
use futures::FutureExt;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use tokio::sync::watch;

type StoreResult<T> = Result<T, StoreError>;

/// The faults, delays and counters of a [`FaultyStore`], which dereferences to them.
#[derive(Default)]
pub struct StoreFaults {
    /// Makes reads fail with corruption.
    pub corrupt: AtomicBool,
    /// Simulates data loss: all ranges must be refetched from other replicas, and client reads fail.
    pub needs_resync: AtomicBool,
    /// Makes all writes fail as read-only.
    pub read_only: AtomicBool,
    /// Simulates a disk that is too full for client writes of values.
    pub full: AtomicBool,
    /// Makes writes fail as overloaded.
    pub overloaded: AtomicBool,
    /// Makes writes fail as overloaded, but only after the caller has assigned their versions.
    pub fails_late: AtomicBool,
    /// Makes updates of records that are not pinned fail, and `written_since` wait for the disk.
    pub cold: AtomicBool,
    /// Makes single-key reads, and the disk reads of `pin` and `written_since`, fail as overloaded.
    pub reads_overloaded: AtomicBool,
    /// Number of disk reads by `pin` and `written_since`. Each takes `read_ms`.
    pub disk_reads: AtomicU64,
    /// Duration of an fsync in milliseconds.
    pub sync_ms: AtomicU64,
    /// Time in milliseconds for which a write waits for its turn, as if flushes were behind.
    pub turn_ms: AtomicU64,
    /// Duration of a single-key read in milliseconds.
    pub read_ms: AtomicU64,
    /// Duration of a page read in milliseconds.
    pub scan_ms: AtomicU64,
    /// Makes every other page empty, as if the scan had stopped among rows that a range tombstone covers.
    pub stops_early: AtomicBool,
    /// Number of pages scanned.
    pub pages: AtomicU64,
    /// Number of scan steps that were requested.
    pub scan_steps: AtomicU64,
    /// Total number of entries in the scanned pages.
    pub scanned: AtomicU64,
    /// Callback run once, after the next record is merged into the store and before it is acknowledged.
    pub after_merge: Mutex<Option<Box<dyn FnOnce() + Send>>>,
}

/// A replica store that creates every table on first use, and whose operations can be made to fail or to be slow.
///
/// The store's tasks run in a world of their own, in which each operation is completed during the call. For the
/// caller, on any runtime, an operation therefore takes exactly the time that [`StoreFaults`] gives it.
pub struct FaultyStore {
    faults: StoreFaults,
    inner: Arc<StoreHandle>,
    observer: Arc<LateObserver>,
    world: Arc<SimWorld>,
    /// The caller's runtime.
    runtime: SharedRuntime,
    pins: Arc<Mutex<BTreeMap<KeyAddress<Vec<u8>>, Weak<PinGuard>>>>,
    /// Prefix of the keys whose reads are blocked.
    held: watch::Sender<Option<&'static str>>,
    /// Number of calls of [`FaultyStore::lose_history`], by which the epochs of all cursors are changed.
    restores: AtomicU64,
}

impl std::ops::Deref for FaultyStore {
    type Target = StoreFaults;

    fn deref(&self) -> &StoreFaults {
        &self.faults
    }
}

impl Drop for FaultyStore {
    fn drop(&mut self) {
        self.world.close();
    }
}

impl FaultyStore {
    /// Creates an empty store with no faults enabled.
    pub fn new(runtime: SharedRuntime) -> FaultyStore {
        let fs = Arc::new(MemFs::new());
        let observer = Arc::new(LateObserver::default());
        // Memtables keep their default size, because tests write records of the largest size.
        let options = EngineOptions {
            log_segment_bytes: 64 << 10,
            log_block_bytes: 512,
            block_cache_bytes: 1 << 20,
            observer: Some(observer.clone()),
            ..EngineOptions::default()
        };
        let mut engine = Engine::open(fs.clone(), options).expect("the disk is empty");
        engine.set_history(LogHistory { current: 1 << 32, ..LogHistory::default() });
        let world = SimWorld::scripted();
        let own_runtime: SharedRuntime = SimRuntime::start(&world);
        FaultyStore {
            faults: StoreFaults::default(),
            inner: StoreHandle::start_inline(
                engine,
                Arc::default(),
                Disk::open(fs, Arc::default(), 0),
                &own_runtime,
            ),
            observer,
            world,
            runtime,
            pins: Arc::default(),
            held: watch::Sender::new(None),
            restores: AtomicU64::new(0),
        }
    }

    /// Makes the engine report all further changes to `observer`. Only the first call has an effect.
    pub fn observe_tables(&self, observer: Arc<dyn TableObserver>) {
        let _ = self.observer.0.set(observer);
    }

    /// Merges a record whatever the faults. It is committed with the next operation, which makes this the quick way
    /// to store many.
    pub fn load(&self, at: KeyRef<'_>, record: &Record) {
        let merge = |record: &CheckedRecord<'_>| self.with(at.table).merge(at, record, Durability::Buffered);
        let merged = record.with_checked(merge).expect("the record is valid");
        // The record is merged at once. The future only reports a rejection, or waits for the commit.
        merged.now_or_never().transpose().expect("the store accepts the record");
    }

    /// Returns the record of a key in any table.
    pub fn peek(&self, key: &Key) -> Option<Record> {
        let mut records = self.inner.engine().tables().into_iter().flat_map(|table| self.contents(table));
        records.find(|((_, found), _)| found == key).map(|(_, record)| record)
    }

    /// Returns all records of a table.
    pub fn contents(&self, table: TableId) -> BTreeMap<Position, Record> {
        let (mut records, mut after) = (BTreeMap::new(), None);
        loop {
            let page = self.with(table).scan(table, TokenRange::ALL, after, usize::MAX, usize::MAX);
            let RecordPage { entries, more, resume } = self.complete(page).expect("the table is readable");
            after = resume.or_else(|| entries.last().map(|last| (last.token, last.key.clone())));
            for ScannedRecord { token, key, record } in entries {
                records.insert((token, key), record.decode().expect("the record is valid"));
            }
            if !more {
                return records;
            }
        }
    }

    /// Writes the memtable of a table to an SSTable.
    pub fn flush(&self, table: TableId) {
        self.with(table).engine().flush(Some(table)).expect("the disk works");
    }

    /// Purges all tombstones of a table.
    pub fn purge(&self, table: TableId) {
        let (engine, now) = (self.with(table).engine(), self.runtime.wall());
        let set_horizon = |horizon| {
            let rule = PurgeRule::new(now, [(TokenRange::ALL, horizon)]).expect("one range cannot overlap");
            engine.set_purge_rule(table, rule).expect("the table exists");
        };
        set_horizon(Micros(u64::MAX));
        engine.flush(Some(table)).and_then(|()| engine.compact(Some(table))).expect("the disk works");
        set_horizon(Micros(0));
    }

    /// Invalidates all cursors of [`ReplicaStore::changes`], as a restore does.
    pub fn lose_history(&self) {
        self.restores.fetch_add(1, SeqCst);
    }

    /// Blocks reads of keys that start with `prefix` until [`FaultyStore::release`] is called.
    pub fn hold(&self, prefix: &'static str) {
        self.held.send_replace(Some(prefix));
    }

    /// Unblocks the reads blocked by [`FaultyStore::hold`].
    pub fn release(&self) {
        self.held.send_replace(None);
    }

    /// Returns the real store, after creating `table` in it if necessary.
    fn with(&self, table: TableId) -> &StoreHandle {
        let engine = self.inner.engine();
        if engine.table_directory(table).is_none() {
            let def = TableDef::key_value(table, "ks", &format!("t{}", table.0), ConflictMode::LastWriteWins);
            engine.create_table(table, table_options(&def)).expect("the disk works");
        }
        &self.inner
    }

    /// Runs the store's tasks until an operation has completed.
    fn complete<T>(&self, operation: impl Future<Output = T>) -> T {
        // In a task of tokio, the store's channels would stop working once they have used up the task's budget.
        let completed = tokio::task::unconstrained(async { self.world.block_on(operation) });
        completed.now_or_never().expect("the future awaits nothing")
    }

    fn readable(&self) -> StoreResult<()> {
        if self.corrupt.load(SeqCst) { Err(StoreError::Corrupt("test".into())) } else { Ok(()) }
    }

    fn writable(&self) -> StoreResult<()> {
        if self.read_only.load(SeqCst) {
            Err(StoreError::ReadOnly("test".into()))
        } else if self.overloaded.load(SeqCst) {
            Err(StoreError::Overloaded)
        } else {
            Ok(())
        }
    }

    fn in_memory(&self, at: KeyRef<'_>) -> StoreResult<()> {
        let is_pinned = self.pins.lock().get(&at.copied()).is_some_and(|pin| pin.strong_count() > 0);
        if self.cold.load(SeqCst) && !is_pinned { Err(StoreError::NotInMemory) } else { Ok(()) }
    }

    /// Returns a future that yields `result` after `ms` milliseconds.
    fn after<T: Send + 'static>(&self, ms: &AtomicU64, result: T) -> BoxFuture<'static, T> {
        match ms.load(SeqCst) {
            0 => Box::pin(std::future::ready(result)),
            ms => Box::pin(self.runtime.sleep(Duration::from_millis(ms)).map(|()| result)),
        }
    }

    /// Completes a read, and returns its result subject to corruption and after `ms` milliseconds.
    fn finish_read<T: Send + 'static>(
        &self,
        ms: &AtomicU64,
        read: impl Future<Output = StoreResult<T>>,
    ) -> StoreFuture<T> {
        self.after(ms, self.readable().and_then(|()| self.complete(read)))
    }

    fn read_from_disk<T: Send + 'static>(&self, result: StoreResult<T>) -> StoreFuture<T> {
        self.disk_reads.fetch_add(1, SeqCst);
        let is_overloaded = self.reads_overloaded.load(SeqCst);
        self.after(&self.read_ms, if is_overloaded { Err(StoreError::Overloaded) } else { result })
    }

    /// Completes a write, and returns its result after the time of an fsync if it needs one.
    fn finish_write(&self, write: DurabilityFuture, durability: Durability) -> DurabilityFuture {
        let result = self.complete(write);
        match durability {
            Durability::Synced => self.after(&self.sync_ms, result).into(),
            Durability::Buffered => DurabilityFuture::ready(result),
        }
    }

    fn count_scanned(&self, records: usize) {
        self.scanned.fetch_add(records as u64, SeqCst);
    }
}

/// An observer that is set after the engine has opened. It saves no checkpoints.
#[derive(Debug, Default)]
struct LateObserver(OnceLock<Arc<dyn TableObserver>>);

impl TableObserver for LateObserver {
    fn written(&self, at: KeyRef<'_>, record: &CheckedRecord<'_>) {
        self.0.get().inspect(|observer| observer.written(at, record));
    }

    fn removed(&self, table: TableId, range: TokenRange) {
        self.0.get().inspect(|observer| observer.removed(table, range));
    }

    fn state(&self, _: TableId) -> ObserverState {
        ObserverState::Empty
    }

    fn save(&self, _: TableId, _: bool, _: &mut dyn FnMut(&[u8])) {}

    fn restore(&self, _: TableId, _: &[Vec<&[u8]>]) -> Result<(), DecodeError> {
        Ok(())
    }
}

/// An update that runs the caller's function, and then fails instead of writing the result.
struct LateFailure<'a>(UpdateFn<'a>);

impl RecordUpdate for LateFailure<'_> {
    fn members(&self) -> &[Bytes] {
        self.0.members()
    }

    fn change(&mut self, present: Option<Record>) -> StoreResult<Record> {
        self.0.change(present)?;
        Err(StoreError::Overloaded)
    }
}

struct FaultyTokenRecords<'a> {
    store: &'a FaultyStore,
    inner: &'a mut dyn TokenRecords,
    token: Token,
}

impl TokenRecords for FaultyTokenRecords<'_> {
    fn get(&self, table: TableId, key: &[u8]) -> StoreResult<Option<Record>> {
        self.store.readable()?;
        self.store.check_readable(table, TokenRange::ALL)?;
        self.store.in_memory(KeyRef { table, token: self.token, key })?;
        self.store.with(table);
        self.inner.get(table, key)
    }

    fn merge(&mut self, table: TableId, key: &[u8], record: &CheckedRecord<'_>) -> StoreResult<()> {
        self.store.writable()?;
        self.store.with(table);
        self.inner.merge(table, key, record)
    }
}

impl ReplicaStore for FaultyStore {
    fn observe(&self, observer: Arc<dyn WriteObserver>) {
        self.inner.observe(observer);
    }

    fn snapshot(&self, request: SnapshotRequest) -> StoreFuture<()> {
        self.inner.snapshot(request)
    }

    fn read(&self, at: KeyRef<'_>, slice: Option<&Slice>) -> MaybeReady<StoreResult<Option<RecordBytes>>> {
        let found = if self.reads_overloaded.load(SeqCst) {
            self.after(&self.read_ms, Err(StoreError::Overloaded))
        } else {
            self.finish_read(&self.read_ms, self.with(at.table).read(at, slice))
        };
        let (mut held, key) = (self.held.subscribe(), at.key.to_vec());
        MaybeReady::Pending(Box::pin(async move {
            // If the store was dropped, the read is no longer blocked.
            let _ = held.wait_for(|held| held.is_none_or(|prefix| !key.starts_with(prefix.as_bytes()))).await;
            found.await
        }))
    }

    fn applied_position(&self, table: TableId) -> Result<LogPosition, StoreError> {
        self.with(table).applied_position(table)
    }

    fn changed_tokens(&self, request: ChangedTokensRequest) -> StoreFuture<ChangedTokensPage> {
        self.finish_read(&self.scan_ms, self.with(request.table).changed_tokens(request))
    }

    fn stored_bytes(&self, table: TableId, ranges: Vec<TokenRange>) -> StoreFuture<Vec<u64>> {
        self.finish_read(&self.read_ms, self.with(table).stored_bytes(table, ranges))
    }

    fn check_space(&self, bytes: u64) -> StoreFuture<()> {
        let checked = self.check_client_write(ClientWrite::Value);
        Box::pin(std::future::ready(checked.and_then(|()| self.complete(self.inner.check_space(bytes)))))
    }

    fn export(
        &self,
        table: TableId,
        range: TokenRange,
        after: Option<Position>,
        bytes: usize,
    ) -> StoreFuture<BlockPage> {
        self.finish_read(&self.scan_ms, async {
            self.check_readable(table, range)?;
            self.with(table).export(table, range, after, bytes).await
        })
    }

    fn append_blocks(
        &self,
        table: TableId,
        open: Option<Ingestion>,
        page: BlockPage,
    ) -> StoreFuture<Ingestion> {
        let append = |()| self.complete(self.with(table).append_blocks(table, open, page));
        Box::pin(std::future::ready(self.writable().and_then(append)))
    }

    fn ingest(&self, file: Ingestion, note: Bytes, check: IngestCheck) -> StoreFuture<()> {
        let added = self.writable().and_then(|()| self.complete(self.inner.ingest(file, note, check)));
        self.after(&self.sync_ms, added)
    }

    fn ingest_note(&self, table: TableId) -> Bytes {
        self.inner.ingest_note(table)
    }

    fn written_since(&self, at: KeyRef<'_>, since: Hlc) -> MaybeReady<StoreResult<Option<Hlc>>> {
        let written = self.complete(self.with(at.table).written_since(at, since));
        if self.cold.load(SeqCst) {
            MaybeReady::Pending(self.read_from_disk(written))
        } else {
            MaybeReady::ready(written)
        }
    }

    fn pin(&self, at: KeyRef<'_>) -> MaybeReady<StoreResult<PinGuard>> {
        let read = self.read_from_disk(self.complete(self.with(at.table).pin(at)));
        let (at, pins) = (at.copied(), Arc::clone(&self.pins));
        MaybeReady::Pending(Box::pin(async move {
            let pin = Arc::new(read.await?);
            pins.lock().insert(at, Arc::downgrade(&pin));
            Ok(Box::new(pin) as PinGuard)
        }))
    }

    fn merge(&self, at: KeyRef<'_>, record: &CheckedRecord<'_>, durability: Durability) -> DurabilityFuture {
        if let Err(error) = self.writable() {
            return DurabilityFuture::ready(Err(error));
        }
        if self.fails_late.load(SeqCst) {
            return DurabilityFuture::ready(Err(StoreError::Overloaded));
        }
        let durable = self.finish_write(self.with(at.table).merge(at, record, durability), durability);
        let event = self.after_merge.lock().take();
        DurabilityFuture::new(async move {
            if let Some(event) = event {
                event();
            }
            durable.await
        })
    }

    fn update(&self, at: KeyRef<'_>, update: UpdateFn<'_>, durability: Durability) -> StoreResult<Updated> {
        read_for_update(at.key, update, |key| self.in_memory(KeyRef { key, ..at }).map(|()| None))?;
        self.writable()?;
        if self.fails_late.load(SeqCst) {
            return self.with(at.table).update(at, &mut LateFailure(update), durability);
        }
        let Updated { record, encoded, durable } = self.with(at.table).update(at, update, durability)?;
        Ok(Updated { record, encoded, durable: self.finish_write(durable, durability) })
    }

    fn with_token(
        &self,
        token: Token,
        work: TokenFn<'_>,
        durability: Durability,
    ) -> StoreResult<DurabilityFuture> {
        let mut faulty =
            |inner: &mut dyn TokenRecords| work(&mut FaultyTokenRecords { store: self, inner, token });
        Ok(self.finish_write(self.inner.with_token(token, &mut faulty, durability)?, durability))
    }

    fn log_note(&self, note: &[u8], durability: Durability) -> Result<DurabilityFuture, StoreError> {
        Ok(self.finish_write(self.inner.log_note(note, durability)?, durability))
    }

    fn sync(&self) -> StoreFuture<()> {
        Box::pin(std::future::ready(self.complete(self.inner.sync())))
    }

    fn check_client_write(&self, write: ClientWrite) -> StoreResult<()> {
        if self.full.load(SeqCst) && write == ClientWrite::Value {
            Err(StoreError::DiskFull("test".into()))
        } else {
            self.inner.check_client_write(write)
        }
    }

    fn delay_write(&self, _: TableId, _: usize) -> Option<StoreFuture<()>> {
        (self.turn_ms.load(SeqCst) > 0).then(|| self.after(&self.turn_ms, Ok(())))
    }

    fn check_row_size(&self, at: KeyRef<'_>, limit: usize) -> MaybeReady<StoreResult<()>> {
        MaybeReady::ready(self.complete(self.with(at.table).check_row_size(at, limit)))
    }

    fn floor_max(&self, table: TableId, token: Token) -> Hlc {
        self.inner.floor_max(table, token)
    }

    fn check_readable(&self, _: TableId, _: TokenRange) -> StoreResult<()> {
        if self.needs_resync.load(SeqCst) { Err(StoreError::Corrupt("data was lost".into())) } else { Ok(()) }
    }

    fn scan(
        &self,
        table: TableId,
        range: TokenRange,
        after: Option<Position>,
        limit: usize,
        bytes: usize,
    ) -> StoreFuture<RecordPage> {
        let stops = self.pages.fetch_add(1, SeqCst) % 2 == 1 && self.stops_early.load(SeqCst);
        self.finish_read(&self.scan_ms, async {
            let mut page = self.with(table).scan(table, range, after.clone(), limit, bytes).await?;
            let resume =
                after.and_then(|(token, at)| Some((token, Key::new(key::successor(at.as_bytes())).ok()?)));
            let first = page.entries.first().map(|first| (first.token, first.key.clone()));
            if stops && resume.is_some() && resume < first {
                page = RecordPage { entries: Vec::new(), more: true, resume };
            }
            self.count_scanned(page.entries.len());
            Ok(page)
        })
    }

    fn record_stats(&self, table: TableId) -> RecordStats {
        self.inner.record_stats(table)
    }

    fn scan_step(&self, table: Arc<TableDef>, request: ScanStepRequest) -> StoreFuture<ScanStepReply> {
        self.scan_steps.fetch_add(1, SeqCst);
        self.finish_read(&self.scan_ms, self.with(table.id).scan_step(table, request))
    }

    fn index_step(&self, table: Arc<TableDef>, request: IndexStepRequest) -> StoreFuture<IndexStepReply> {
        self.finish_read(&self.scan_ms, self.with(table.id).index_step(table, request))
    }

    fn changes(&self, mut request: ChangesRequest) -> StoreFuture<ChangesPage> {
        let restores = self.restores.load(SeqCst);
        for after in request.after.iter_mut().filter(|after| after.epoch != 0) {
            after.epoch ^= restores;
        }
        self.finish_read(&self.scan_ms, async {
            let mut page = self.with(request.table).changes(request).await?;
            page.next.epoch ^= restores;
            Ok(page)
        })
    }

    fn positions_of(
        &self,
        table: TableId,
        keys: Vec<Position>,
        bytes: usize,
    ) -> StoreFuture<RecordPositions> {
        self.finish_read(&self.read_ms, async {
            let found = self.with(table).positions_of(table, keys, bytes).await?;
            Ok(RecordPositions { epoch: found.epoch ^ self.restores.load(SeqCst), ..found })
        })
    }

    fn wait_for_changes(&self, table: TableId, scope: &WatchScope, after: u64) -> BoxFuture<'static, ()> {
        self.with(table).wait_for_changes(table, scope, after)
    }

    fn read_many(
        &self,
        table: TableId,
        wanted: Vec<Position>,
        bytes: usize,
    ) -> StoreFuture<Vec<Option<ScannedRecord>>> {
        self.finish_read(&self.scan_ms, async {
            let found = self.with(table).read_many(table, wanted, bytes).await?;
            self.count_scanned(found.iter().flatten().count());
            Ok(found)
        })
    }
}
