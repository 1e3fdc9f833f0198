//! State for detecting a data directory replaced by an older copy: the known commit log positions and the
//! results of handshakes with peers.

use crate::rollback::runs::{ProcessHistory, RunLog, RunProgress};
use dunlin_storage::Engine;
use dunlin_types::HostId;
use std::collections::BTreeMap;
use std::sync::Arc;

/// State for detecting a data directory replaced by an older copy, guarded by the membership state lock.
pub(crate) struct RollbackState {
    pub(crate) log: RunLog,
    pub(crate) engine: Arc<Engine>,
    /// Process runs and commit log positions that each peer has sent in a rollback detection handshake since
    /// startup.
    pub(crate) histories: BTreeMap<HostId, ProcessHistory>,
    /// Commit log position most recently reported to each peer.
    pub(crate) sent: BTreeMap<HostId, u64>,
    /// Number of changes to the stored commit log positions of peers. `saved` counts how many of them are
    /// durable.
    pub(crate) changes: u64,
    pub(crate) saved: u64,
}

impl RollbackState {
    pub(crate) fn new(log: RunLog, engine: Arc<Engine>) -> RollbackState {
        RollbackState { log, engine, histories: BTreeMap::new(), sent: BTreeMap::new(), changes: 0, saved: 0 }
    }

    pub(crate) fn history(&mut self) -> &ProcessHistory {
        self.log.own(self.engine.durable())
    }

    pub(crate) fn record(&mut self, host: HostId, report: RunProgress) {
        self.changes += u64::from(self.log.record(host, report));
    }
}
