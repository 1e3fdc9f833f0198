//! The local replica as used by both coordinator and replica: the store combined with the hybrid clock.

use crate::message::SnapshotRequest;
use crate::message::scan::{IndexStepReply, IndexStepRequest, ScanStepReply, ScanStepRequest};
use crate::message::{MergeReason, MergeRequest, ScanReplicaRequest};
use crate::store::floor::AddedElements;
use crate::store::{ClientWrite, DurabilityFuture, PinGuard, ReplicaStore, StoreError, StoreFuture};
use crate::trace::local_span;
use dunlin_types::cluster_time::Confirmed;
use dunlin_types::partition::Slice;
use dunlin_types::record::raw::{RecordView, latest_value};
use dunlin_types::record::row::RawRow;
use dunlin_types::runtime::{BoxFuture, MaybeReady, SharedRuntime, timeout};
use dunlin_types::{
    CheckedRecord, Durability, Hlc, HlcClock, KeyRef, Micros, RecordBytes, RecordPage, TableDef, TableId,
    TokenRange,
};
use futures::FutureExt;
use futures::future::try_join_all;
use std::sync::Arc;
use std::time::Duration;

/// Size in bytes of the pieces in which background work takes its turns. It thus gets the share of one client, and no
/// client waits behind a whole batch.
const PIECE_BYTES: usize = 16 << 10;

/// The local store, wrapped to observe the times of writes and to record trace spans.
#[derive(Clone)]
pub struct LocalReplica {
    /// The underlying store.
    pub store: Arc<dyn ReplicaStore>,
    runtime: SharedRuntime,
    clock: Arc<HlcClock>,
    /// Follows the write times of `siblings` records, and dates only writes to such tables.
    siblings_clock: Arc<HlcClock>,
}

impl LocalReplica {
    /// Creates a local replica over `store`.
    pub fn new(store: Arc<dyn ReplicaStore>, runtime: SharedRuntime, clock: Arc<HlcClock>) -> LocalReplica {
        LocalReplica { store, runtime, clock, siblings_clock: Arc::default() }
    }

    /// Returns the same replica for another worker, which has its own runtime and handle on the store.
    pub(crate) fn for_worker(&self, store: Arc<dyn ReplicaStore>, runtime: SharedRuntime) -> LocalReplica {
        LocalReplica { store, runtime, ..self.clone() }
    }

    /// Returns the wait for the turn of a merge, unless it may be applied now. A repair never waits, because a read or a
    /// decision of Paxos depends on it. A client's retry, which has a request id, does.
    #[inline]
    pub fn delay_merge(&self, request: &MergeRequest) -> Option<StoreFuture<()>> {
        if request.reason == MergeReason::Repair && request.idempotent.is_none() {
            return None;
        }
        self.store.delay_write(request.at.table, request.at.key.as_bytes().len() + request.record.length())
    }

    /// Pauses background work that has just written `bytes` to a table, until the table's rate covers them, and for at most
    /// `limit`. A pause before the write would outdate the checks of its age. Cancel-safe.
    pub async fn pause_after_write(&self, table: TableId, bytes: usize, limit: Duration) {
        let runtime = &*self.runtime;
        let end = runtime.mono().after(limit);
        for done in (0..bytes).step_by(PIECE_BYTES) {
            let Some(turn) = self.store.delay_write(table, PIECE_BYTES.min(bytes - done)) else { continue };
            match timeout(runtime, end.since(runtime.mono()), turn).await {
                Some(Ok(())) => {}
                Some(Err(_)) => return runtime.sleep(end.since(runtime.mono())).await,
                None => return,
            }
        }
    }

    /// Returns the time of a write to a `siblings` table: later than the [observed](LocalReplica::observe) records.
    #[inline]
    pub fn sibling_time(&self, wall: Hlc) -> Hlc {
        let now = self.clock.tick(wall);
        if self.siblings_clock.is_behind(now) { now } else { self.siblings_clock.tick(now) }
    }

    /// Returns a hybrid clock timestamp.
    #[inline]
    pub fn timestamp(&self, now: Confirmed) -> Hlc {
        self.clock.tick(now.micros())
    }

    /// Reads a record for a client, or a slice of the partition with the prefix `at`.
    ///
    /// # Errors
    ///
    /// Fails if the token's range has lost data that was not refetched yet, or the store cannot read the
    /// record.
    pub fn read(
        &self,
        at: KeyRef<'_>,
        slice: Option<&Slice>,
    ) -> MaybeReady<Result<Option<RecordBytes>, StoreError>> {
        let table = at.table;
        let range = TokenRange::single(at.token);
        if let Err(error) = self.store.check_readable(table, range) {
            return MaybeReady::ready(Err(error));
        }

        self.runtime.preemption_point("local_read");
        let read = || self.store.read(at, slice);
        // Invariants R2 and S3: checked again after the read, because a range is marked as lost before any of
        // its data is dropped.
        match local_span("storage read", read) {
            MaybeReady::Ready(found) => {
                MaybeReady::ready(self.store.check_readable(table, range).and(found.into_inner()))
            }
            MaybeReady::Pending(found) => {
                let store = Arc::clone(&self.store);
                MaybeReady::Pending(Box::pin(
                    found.map(move |found| store.check_readable(table, range).and(found)),
                ))
            }
        }
    }

    /// Reads a record into memory for an update; see [`ReplicaStore::pin`].
    pub fn pin(&self, at: KeyRef<'_>) -> MaybeReady<Result<PinGuard, StoreError>> {
        local_span("storage read", || self.store.pin(at))
    }

    /// Reads a page of a range for a client. Fails if the range has lost data that was not refetched yet.
    pub async fn scan(&self, request: ScanReplicaRequest) -> Result<RecordPage, StoreError> {
        let ScanReplicaRequest { table, range, after, limit, bytes } = request;
        let read = || self.store.scan(table, range, after, limit.max(1) as usize, bytes as usize);
        self.read_ranges("storage scan", table, &[range], read).await
    }

    /// Executes a step of a client's scan. Fails like [`LocalReplica::scan`].
    pub async fn scan_step(
        &self,
        table: Arc<TableDef>,
        request: ScanStepRequest,
    ) -> Result<ScanStepReply, StoreError> {
        let ranges = request.ranges();
        self.read_ranges("storage scan", request.table, &ranges, || self.store.scan_step(table, request))
            .await
    }

    /// Executes a step of an index query. Fails like [`LocalReplica::scan`].
    pub async fn index_step(
        &self,
        table: Arc<TableDef>,
        request: IndexStepRequest,
    ) -> Result<IndexStepReply, StoreError> {
        let ranges = request.tokens.clone();
        self.read_ranges("storage index lookup", request.table, &ranges, || {
            self.store.index_step(table, request)
        })
        .await
    }

    async fn read_ranges<T: Send + 'static>(
        &self,
        span: &'static str,
        table: TableId,
        ranges: &[TokenRange],
        read: impl FnOnce() -> BoxFuture<'static, Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        let check = || ranges.iter().try_for_each(|range| self.store.check_readable(table, *range));
        check()?;
        self.runtime.preemption_point("local_scan");
        let found = local_span(span, read).await;
        check().and(found)
    }

    /// Merges a record created by another coordinator (or by this one, in `last_write_wins` tables), and
    /// [observes](LocalReplica::observe) it.
    ///
    /// # Errors
    ///
    /// Fails if the record is malformed, or the store rejects it or cannot make it durable.
    pub fn merge(&self, at: KeyRef<'_>, record: &RecordBytes, durability: Durability) -> DurabilityFuture {
        match record.checked() {
            Ok(record) => {
                self.observe(record.view());
                self.apply(at, &record, durability)
            }
            Err(error) => DurabilityFuture::ready(Err(error.into())),
        }
    }

    /// Like [`LocalReplica::merge`], for a request whose checked record is `record`. A client's write with
    /// elements fails, and applies nothing, if a row has reached the [size limit](RawRow::size_limit) for it, or
    /// has a floor that rejects it. Elements from before `backdated_before` also need a range that has lost no data.
    #[inline]
    pub fn merge_request(
        &self,
        request: &MergeRequest,
        record: &CheckedRecord<'_>,
        backdated_before: Hlc,
    ) -> DurabilityFuture {
        let MergeRequest { at, durability, reason, .. } = request;
        if record.view().has_elements && !matches!(reason, MergeReason::Repair | MergeReason::Restore) {
            return self.merge_elements(request, record, backdated_before);
        }
        self.observe(record.view());
        self.apply(at.borrowed(), record, *durability)
    }

    fn apply(&self, at: KeyRef<'_>, record: &CheckedRecord<'_>, durability: Durability) -> DurabilityFuture {
        // The caller has checked the ring layout, which may change before the record is applied.
        self.runtime.preemption_point("local_merge");
        local_span("commit log write", || self.store.merge(at, record, durability))
    }

    fn merge_elements(
        &self,
        request: &MergeRequest,
        record: &CheckedRecord<'_>,
        backdated_before: Hlc,
    ) -> DurabilityFuture {
        let at = request.at.borrowed();
        let earliest = record.view().written_min;

        // Checks that pass at once are not kept, so that the usual write is merged without waiting.
        let mut checks = Vec::new();
        let mut check = |key: &[u8], limit| match self.store.check_row_size(KeyRef { key, ..at }, limit) {
            MaybeReady::Ready(result) if result.clone().into_inner().is_ok() => {}
            other => checks.push(other),
        };
        for entry in record.entries().iter().filter(|entry| entry.view.has_elements) {
            match (size_limit(entry.bytes), entry.suffix) {
                (None, _) => {}
                (Some(limit), []) => check(at.key, limit),
                (Some(limit), suffix) => check(&[at.key, suffix].concat(), limit),
            }
        }

        let reads_floors = self.may_have_floor(at, earliest)
            || (earliest < backdated_before && self.may_have_lost_floor(at));
        if checks.is_empty() && !reads_floors {
            return self.merge_above_floors(request, record);
        }

        let local = self.clone();
        let request = request.clone();
        DurabilityFuture::new(async move {
            try_join_all(checks).await?;
            if reads_floors {
                local.check_floors(&request).await?;
            }
            let merged = local.merge_above_floors(&request, &request.record.checked()?);
            merged.await
        })
    }

    /// Returns whether a row of the token may have a floor of `earliest` or more. Reads no row.
    fn may_have_floor(&self, at: KeyRef<'_>, earliest: Hlc) -> bool {
        self.store.floor_max(at.table, at.token) >= earliest.max(Micros(1))
    }

    /// Returns whether the token has lost data, and with it perhaps a floor.
    fn may_have_lost_floor(&self, at: KeyRef<'_>) -> bool {
        self.store.check_readable(at.table, TokenRange::single(at.token)).is_err()
    }

    /// Fails if the write adds an element at or below a floor, or to a row that cannot be read.
    async fn check_floors(&self, request: &MergeRequest) -> Result<(), StoreError> {
        let at = request.at.borrowed();
        for added in AddedElements::of(&request.record.decode()?) {
            let key = [at.key, &added.suffix[..]].concat();
            let stored = self.read(KeyRef { key: &key, ..at }, None).await?;
            let stored = stored.map(|stored| stored.decode()).transpose()?;
            if let Some(floor) = added.rejecting_floor(stored.as_ref()) {
                return Err(StoreError::BelowFloor(floor));
            }
        }
        Ok(())
    }

    /// Merges a write whose checked record is `record`, and fails if a floor has risen above one of its elements
    /// since it was checked.
    fn merge_above_floors(&self, request: &MergeRequest, record: &CheckedRecord<'_>) -> DurabilityFuture {
        // Only `last_write_wins` rows have elements, and their times are not observed.
        let merged = self.apply(request.at.borrowed(), record, request.durability);
        if !self.may_have_floor(request.at.borrowed(), record.view().written_min) {
            return merged;
        }

        let local = self.clone();
        let request = request.clone();
        DurabilityFuture::new(async move {
            merged.await?;
            // Any other error would tell the sender that nothing was applied.
            local.check_floors(&request).await.map_err(|error| StoreError::Unconfirmed(error.to_string()))
        })
    }

    /// Checks that the disk has enough free space to accept a client's write. `is_deletion` tells whether it
    /// [only deletes](dunlin_types::Record::is_deletion), and is called only if that matters.
    #[inline]
    pub fn check_space_for(&self, is_deletion: impl FnOnce() -> bool) -> Result<(), StoreError> {
        match self.store.check_client_write(ClientWrite::Value) {
            Err(_) if is_deletion() => self.store.check_client_write(ClientWrite::Deletion),
            checked => checked,
        }
    }

    /// Takes this node's part of a cluster-wide snapshot. An error is the message that is sent to the requesting node.
    pub async fn snapshot(&self, request: SnapshotRequest) -> Result<(), String> {
        self.store.snapshot(request).await.map_err(|error| match error {
            // Pass on the store's message without the variant's prefix.
            StoreError::Corrupt(message) => message,
            other => other.to_string(),
        })
    }

    /// Makes this node's next writes to `siblings` tables later than a record of such a table. No write time reaches
    /// other tables, where one that is ahead would hide the writes of clients with right clocks (invariant V12).
    #[inline]
    pub fn observe(&self, record: &RecordView) {
        let written = record.written_max;
        if record.has_siblings && self.clock.is_behind(written) && self.siblings_clock.is_behind(written) {
            self.siblings_clock.observe(written, self.runtime.wall());
        }
    }
}

/// Returns the size in bytes from which a row rejects this encoded `last_write_wins` write, if any.
#[inline]
pub fn size_limit(record: &[u8]) -> Option<usize> {
    RawRow::open(latest_value(record).ok()??).ok()?.size_limit()
}

/// Interprets the result of [`ReplicaStore::written_since`] for a write. A record that is corrupt counts as
/// absent, so that it can be overwritten; reads report the corruption. One that was not read remains an error,
/// because the write might be acknowledged although that record supersedes it.
#[inline]
pub fn later_write(found: Result<Option<Hlc>, StoreError>) -> Result<Option<Hlc>, StoreError> {
    match found {
        Err(StoreError::Corrupt(_) | StoreError::UnknownTable(_)) => Ok(None),
        found => found,
    }
}
