//! This node's own copy, as coordinator and replica both use it: the store with the hybrid clock.

use crate::message::ScanReplicaRequest;
use crate::store::{Durability, ReplicaStore, Scanned, StoreError};
use crate::trace::step;
use dunlin_types::runtime::{BoxFuture, SharedRuntime};
use dunlin_types::{Hlc, HlcClock, Key, RecordBytes, TableId, Token, TokenRange};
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
    pub fn read(
        &self,
        table: TableId,
        token: Token,
        key: Key,
    ) -> BoxFuture<'static, Result<Option<RecordBytes>, StoreError>> {
        match self.store.serves(table, TokenRange { first: token, last: token }) {
            Ok(()) => step("storage read", || self.store.get_bytes(table, token, key)),
            Err(error) => Box::pin(std::future::ready(Err(error))),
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
        table: TableId,
        token: Token,
        key: Key,
        record: RecordBytes,
        durability: Durability,
    ) -> BoxFuture<'static, Result<(), StoreError>> {
        // What is no record is refused by the store.
        if let Ok(view) = record.view() {
            self.clock.observe(view.written_max, self.runtime.wall());
        }
        step("commit log write", || self.store.merge(table, token, key, record, durability))
    }
}
