//! This node's own copy, as coordinator and replica both use it: the store with the hybrid clock.

use crate::message::ScanReplicaRequest;
use crate::store::{ClientWrite, ReplicaStore, Scanned, StoreError};
use crate::trace::step;
use dunlin_types::runtime::{BoxFuture, SharedRuntime, Soon};
use dunlin_types::view::RecordView;
use dunlin_types::{Durability, Hlc, HlcClock, KeyRef, RecordBytes, TokenRange};
use std::sync::Arc;

/// The store with what surrounds it.
#[derive(Clone)]
pub struct Local {
    /// The seam itself.
    pub store: Arc<dyn ReplicaStore>,
    runtime: SharedRuntime,
    clock: Arc<HlcClock>,
}

impl Local {
    /// Puts the parts together.
    pub fn new(store: Arc<dyn ReplicaStore>, runtime: SharedRuntime, clock: Arc<HlcClock>) -> Local {
        Local { store, runtime, clock }
    }

    /// A reading of the hybrid clock for an event of now: later than every write that was seen.
    pub fn now(&self) -> Hlc {
        self.clock.tick(self.runtime.wall())
    }

    /// Reads for a client.
    pub fn read(&self, at: KeyRef<'_>) -> Soon<Result<Option<RecordBytes>, StoreError>> {
        match self.store.serves(at.table, TokenRange { first: at.token, last: at.token }) {
            Ok(()) => step("storage read", || self.store.get_bytes(at)),
            Err(error) => Soon::now(Err(error)),
        }
    }

    /// Reads a page for a client.
    pub(crate) async fn scan(&self, request: ScanReplicaRequest) -> Result<Scanned, StoreError> {
        let ScanReplicaRequest { table, range, after, limit, bytes } = request;
        self.store.serves(table, range)?;
        step("storage scan", || self.store.scan(table, range, after, limit.max(1) as usize, bytes as usize))
            .await
    }

    /// Joins a record that another coordinator made (or this one, in last_write_wins tables).
    pub fn merge(
        &self,
        at: KeyRef<'_>,
        record: &RecordBytes,
        durability: Durability,
    ) -> BoxFuture<'static, Result<(), StoreError>> {
        // What is no record is refused by the store.
        if let Ok(view) = record.view() {
            self.observe(view.written_max);
        }
        step("commit log write", || self.store.merge(at, record, durability))
    }

    /// Error: there is no room for that record as a client's write.
    pub(crate) fn has_room_for(&self, record: &RecordView) -> Result<(), StoreError> {
        self.store.takes_client_write(if record.tombstone {
            ClientWrite::Deletion
        } else {
            ClientWrite::Value
        })
    }

    /// Tells the hybrid clock of a write's time.
    pub(crate) fn observe(&self, written: Hlc) {
        if self.clock.is_behind(written) {
            self.clock.observe(written, self.runtime.wall());
        }
    }
}
