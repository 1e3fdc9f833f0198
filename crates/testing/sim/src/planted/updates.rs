//! Bugs planted in the updates that wait for the disk. A worker's forwarded writes go to a coordinator whose
//! store often has to read their records first, slowly.

use crate::bug::Bug;
use bytes::Bytes;
use dunlin_node::Node;
use dunlin_peers::message::SnapshotRequest;
use dunlin_peers::message::scan::{IndexStepReply, IndexStepRequest, ScanStepReply, ScanStepRequest};
use dunlin_peers::message::{Envelope, ReplicaRequest};
use dunlin_peers::store::{
    ClientWrite, DurabilityFuture, IngestCheck, PinGuard, RecordUpdate, ReplicaStore, StoreError,
    StoreFuture, TokenFn, UpdateFn, Updated, WriteObserver,
};
use dunlin_replication::replica::dispatcher::Dispatcher;
use dunlin_storage::{
    BlockPage, ChangedTokensPage, ChangedTokensRequest, Ingestion, LogPosition, RecordStats,
};
use dunlin_transport::{Handler, Incoming, Lane};
use dunlin_types::partition::Slice;
use dunlin_types::runtime::{BoxFuture, MaybeReady, SharedRuntime};
use dunlin_types::watch::{ChangesPage, ChangesRequest, RecordPositions, WatchScope};
use dunlin_types::{
    CheckedRecord, Durability, Hlc, KeyRef, Position, Record, RecordBytes, RecordPage, ScannedRecord,
    TableDef, TableId, Token, TokenRange,
};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// Time from the read of a record until its update continues.
const READ_TIME: Duration = Duration::from_millis(30);

/// Wraps the internode handler of a worker if the planted bug affects its store. `runtime` must be a new runtime
/// of that worker, because the order of updates is checked for each runtime.
pub fn wrap(
    bug: Option<Bug>,
    (node, worker): (&Node, usize),
    runtime: SharedRuntime,
    inner: Arc<dyn Handler>,
) -> Arc<dyn Handler> {
    let Some(bug @ (Bug::UpdateKeepsStaleRead | Bug::UpdateSkipsQueue | Bug::RequestIdsNotLogged)) = bug
    else {
        return inner;
    };
    let real = &node.workers[worker].coordinator;
    let store = ColdStore {
        inner: real.core().local.store.clone(),
        runtime: runtime.clone(),
        bug,
        read: Arc::default(),
    };
    let core = real.core().for_worker(runtime, real.core().transport.inner.clone(), Arc::new(store));
    let mut dispatcher = node.workers[worker].dispatcher.clone();
    dispatcher.replica = dispatcher.replica.for_worker(real.for_worker(core));
    Arc::new(ForwardedWrites { inner, bug, dispatcher })
}

/// Handler that passes forwarded writes to a replica of its own.
struct ForwardedWrites {
    inner: Arc<dyn Handler>,
    bug: Bug,
    dispatcher: Dispatcher,
}

impl Handler for ForwardedWrites {
    fn handle(self: Arc<Self>, incoming: Incoming) -> BoxFuture<'static, Bytes> {
        let envelope = Envelope::decode(&incoming.body).ok().filter(|_| incoming.lane == Lane::Request);
        let Some(envelope @ Envelope { request: ReplicaRequest::Coordinate(..), .. }) = envelope else {
            return self.inner.clone().handle(incoming);
        };
        Box::pin(async move {
            if self.bug == Bug::UpdateSkipsQueue {
                self.dispatcher.replica.coordinator().updates.has_waiters.store(false, Ordering::Relaxed);
            }
            self.dispatcher.handle(envelope, incoming.timeout).await.encode()
        })
    }
}

/// Pinned records as they were when they were read.
type ReadRecords = BTreeMap<(TableId, Token), Weak<Option<Record>>>;

/// Store in which half of the updates miss their record unless it is pinned.
struct ColdStore {
    inner: Arc<dyn ReplicaStore>,
    runtime: SharedRuntime,
    bug: Bug,
    read: Arc<Mutex<ReadRecords>>,
}

/// Update that is given the record as it was read instead of the current one.
struct StaleUpdate<'a> {
    inner: UpdateFn<'a>,
    read: Option<Record>,
}

impl RecordUpdate for StaleUpdate<'_> {
    fn change(&mut self, _: Option<Record>) -> Result<Record, StoreError> {
        self.inner.change(self.read.take())
    }

    fn applied(&mut self) {
        self.inner.applied();
    }
}

impl ReplicaStore for ColdStore {
    fn pin(&self, at: KeyRef<'_>) -> MaybeReady<Result<PinGuard, StoreError>> {
        let (pin, record, delay) = (self.inner.pin(at), self.inner.get(at), self.runtime.sleep(READ_TIME));
        let (read, place) = (Arc::clone(&self.read), (at.table, at.token));
        MaybeReady::Pending(Box::pin(async move {
            let (pin, record) = (pin.await?, Arc::new(record.await?));
            delay.await;
            read.lock().insert(place, Arc::downgrade(&record));
            Ok(Box::new((pin, record)) as PinGuard)
        }))
    }

    fn update(
        &self,
        at: KeyRef<'_>,
        change: UpdateFn<'_>,
        durability: Durability,
    ) -> Result<Updated, StoreError> {
        let read = self.read.lock().get(&(at.table, at.token)).and_then(Weak::upgrade);
        match read {
            None if self.runtime.below(2) == 0 => Err(StoreError::NotInMemory),
            Some(read) if self.bug == Bug::UpdateKeepsStaleRead => self.inner.update(
                at,
                &mut StaleUpdate { inner: change, read: Option::clone(&read) },
                durability,
            ),
            _ => self.inner.update(at, change, durability),
        }
    }

    fn with_token(
        &self,
        token: Token,
        work: TokenFn<'_>,
        durability: Durability,
    ) -> Result<DurabilityFuture, StoreError> {
        self.inner.with_token(token, work, durability)
    }

    fn read(
        &self,
        at: KeyRef<'_>,
        slice: Option<&Slice>,
    ) -> MaybeReady<Result<Option<RecordBytes>, StoreError>> {
        self.inner.read(at, slice)
    }

    fn merge(&self, at: KeyRef<'_>, record: &CheckedRecord<'_>, durability: Durability) -> DurabilityFuture {
        self.inner.merge(at, record, durability)
    }

    fn observe(&self, observer: Arc<dyn WriteObserver>) {
        self.inner.observe(observer);
    }

    fn snapshot(&self, request: SnapshotRequest) -> StoreFuture<()> {
        self.inner.snapshot(request)
    }

    fn log_note(&self, note: &[u8], durability: Durability) -> Result<DurabilityFuture, StoreError> {
        if self.bug == Bug::RequestIdsNotLogged {
            return Ok(DurabilityFuture::ready(Ok(())));
        }
        self.inner.log_note(note, durability)
    }

    fn sync(&self) -> StoreFuture<()> {
        self.inner.sync()
    }

    fn applied_position(&self, table: TableId) -> Result<LogPosition, StoreError> {
        self.inner.applied_position(table)
    }

    fn changed_tokens(&self, request: ChangedTokensRequest) -> StoreFuture<ChangedTokensPage> {
        self.inner.changed_tokens(request)
    }

    fn stored_bytes(&self, table: TableId, ranges: Vec<TokenRange>) -> StoreFuture<Vec<u64>> {
        self.inner.stored_bytes(table, ranges)
    }

    fn check_space(&self, bytes: u64) -> StoreFuture<()> {
        self.inner.check_space(bytes)
    }

    fn export(
        &self,
        table: TableId,
        range: TokenRange,
        after: Option<Position>,
        bytes: usize,
    ) -> StoreFuture<BlockPage> {
        self.inner.export(table, range, after, bytes)
    }

    fn append_blocks(
        &self,
        table: TableId,
        open: Option<Ingestion>,
        page: BlockPage,
    ) -> StoreFuture<Ingestion> {
        self.inner.append_blocks(table, open, page)
    }

    fn ingest(&self, file: Ingestion, note: Bytes, check: IngestCheck) -> StoreFuture<()> {
        self.inner.ingest(file, note, check)
    }

    fn ingest_note(&self, table: TableId) -> Bytes {
        self.inner.ingest_note(table)
    }

    fn written_since(&self, at: KeyRef<'_>, since: Hlc) -> MaybeReady<Result<Option<Hlc>, StoreError>> {
        self.inner.written_since(at, since)
    }

    fn check_client_write(&self, write: ClientWrite) -> Result<(), StoreError> {
        self.inner.check_client_write(write)
    }

    fn log_wait(&self) -> Duration {
        self.inner.log_wait()
    }

    fn check_row_size(&self, at: KeyRef<'_>, limit: usize) -> MaybeReady<Result<(), StoreError>> {
        self.inner.check_row_size(at, limit)
    }

    fn floor_max(&self, table: TableId, token: Token) -> Hlc {
        self.inner.floor_max(table, token)
    }

    fn check_readable(&self, table: TableId, range: TokenRange) -> Result<(), StoreError> {
        self.inner.check_readable(table, range)
    }

    fn scan(
        &self,
        table: TableId,
        range: TokenRange,
        after: Option<Position>,
        limit: usize,
        bytes: usize,
    ) -> StoreFuture<RecordPage> {
        self.inner.scan(table, range, after, limit, bytes)
    }

    fn index_step(&self, table: Arc<TableDef>, request: IndexStepRequest) -> StoreFuture<IndexStepReply> {
        self.inner.index_step(table, request)
    }

    fn record_stats(&self, table: TableId) -> RecordStats {
        self.inner.record_stats(table)
    }

    fn scan_step(&self, table: Arc<TableDef>, request: ScanStepRequest) -> StoreFuture<ScanStepReply> {
        self.inner.scan_step(table, request)
    }

    fn changes(&self, request: ChangesRequest) -> StoreFuture<ChangesPage> {
        self.inner.changes(request)
    }

    fn positions_of(
        &self,
        table: TableId,
        keys: Vec<Position>,
        bytes: usize,
    ) -> StoreFuture<RecordPositions> {
        self.inner.positions_of(table, keys, bytes)
    }

    fn wait_for_changes(&self, table: TableId, scope: &WatchScope, after: u64) -> BoxFuture<'static, ()> {
        self.inner.wait_for_changes(table, scope, after)
    }

    fn read_many(
        &self,
        table: TableId,
        wanted: Vec<Position>,
        bytes: usize,
    ) -> StoreFuture<Vec<Option<ScannedRecord>>> {
        self.inner.read_many(table, wanted, bytes)
    }
}
