//! The local replica as used by both coordinator and replica: the store combined with the hybrid clock.

use crate::message::ScanReplicaRequest;
use crate::store::{ClientWrite, PinGuard, RecordPage, ReplicaStore, StoreError};
use crate::trace::local_span;
use dunlin_types::partition::Slice;
use dunlin_types::raw_record::RecordView;
use dunlin_types::runtime::{BoxFuture, MaybeReady, SharedRuntime};
use dunlin_types::{Durability, Hlc, HlcClock, KeyRef, RecordBytes, TokenRange};
use futures::FutureExt;
use std::sync::Arc;

/// The local store, wrapped to advance the hybrid clock on writes and to record trace spans.
#[derive(Clone)]
pub struct LocalReplica {
    /// The underlying store.
    pub store: Arc<dyn ReplicaStore>,
    runtime: SharedRuntime,
    clock: Arc<HlcClock>,
}

impl LocalReplica {
    /// Creates a local replica over `store`.
    pub fn new(store: Arc<dyn ReplicaStore>, runtime: SharedRuntime, clock: Arc<HlcClock>) -> LocalReplica {
        LocalReplica { store, runtime, clock }
    }

    /// Returns a hybrid clock timestamp that is later than every write observed so far.
    pub fn now(&self) -> Hlc {
        self.clock.tick(self.runtime.wall())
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
        let (table, range) = (at.table, TokenRange { first: at.token, last: at.token });
        if let Err(error) = self.store.check_readable(table, range) {
            return MaybeReady::ready(Err(error));
        }
        self.runtime.preemption_point("local_read");
        let read = || slice.map_or_else(|| self.store.get_bytes(at), |slice| self.store.slice(at, slice));
        // Checked again after the read: a range is marked as lost before any of its data is dropped.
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
    pub(crate) fn pin(&self, at: KeyRef<'_>) -> MaybeReady<Result<PinGuard, StoreError>> {
        local_span("storage read", || self.store.pin(at))
    }

    /// Reads a page of a range for a client. Fails if the range has lost data that was not refetched yet.
    pub(crate) async fn scan(&self, request: ScanReplicaRequest) -> Result<RecordPage, StoreError> {
        let ScanReplicaRequest { table, range, after, limit, bytes } = request;
        self.store.check_readable(table, range)?;
        self.runtime.preemption_point("local_scan");
        let page = local_span("storage scan", || {
            self.store.scan(table, range, after, limit.max(1) as usize, bytes as usize)
        })
        .await;
        self.store.check_readable(table, range).and(page)
    }

    /// Merges a record created by another coordinator (or by this one, in `last_write_wins` tables), and
    /// advances the hybrid clock to its timestamp.
    ///
    /// # Errors
    ///
    /// Fails if the store rejects the record or cannot make it durable.
    pub fn merge(
        &self,
        at: KeyRef<'_>,
        record: &RecordBytes,
        durability: Durability,
    ) -> BoxFuture<'static, Result<(), StoreError>> {
        // Undecodable bytes are rejected by the store.
        if let Ok(view) = record.view() {
            self.observe(view.written_max);
        }
        // The caller has checked the ring layout, which may change before the record is applied.
        self.runtime.preemption_point("local_merge");
        local_span("commit log write", || self.store.merge(at, record, durability))
    }

    /// Checks that the disk has enough free space to accept `record` as a client write.
    pub(crate) fn check_space_for(&self, record: &RecordView) -> Result<(), StoreError> {
        self.store.check_client_write(if record.tombstone {
            ClientWrite::Deletion
        } else {
            ClientWrite::Value
        })
    }

    /// Advances the hybrid clock to a write's timestamp.
    pub(crate) fn observe(&self, written: Hlc) {
        if self.clock.is_behind(written) {
            self.clock.observe(written, self.runtime.wall());
        }
    }
}

/// Interprets the result of [`ReplicaStore::written_since`] for a write. A record that is corrupt counts as
/// absent, so that it can be overwritten; reads report the corruption. One that was not read remains an error,
/// because the write might be acknowledged although that record supersedes it.
pub(crate) fn later_write(found: Result<Option<Hlc>, StoreError>) -> Result<Option<Hlc>, StoreError> {
    match found {
        Err(StoreError::Corrupt(_) | StoreError::UnknownTable(_)) => Ok(None),
        found => found,
    }
}
