//! Rollback detection (invariant R1; `design/decisions/rollback.md`). A node is *rolled back* if its data directory was
//! replaced by an older copy.
//!
//! | module | purpose |
//! |---|---|
//! | `runs` | the commit log position that each node reached in each run, and its file |
//! | `detector` | exchanges the positions with peers, and exits if this node was rolled back |
//! | `gate` | blocks replica traffic with peers that are not verified |
//!
//! This file decides from the positions whether a peer counts as verified. The recovery from a rollback is part of
//! [the state of the ranges](dunlin_ranges).

pub(crate) mod detector;
pub(crate) mod gate;
pub(crate) mod runs;

use arc_swap::ArcSwap;
use dunlin_storage::Engine;
use dunlin_types::HostId;
use runs::{ProcessHistory, RunLog, RunProgress};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

/// State of rollback detection, guarded by the membership state lock.
pub(crate) struct RollbackState {
    log: RunLog,
    engine: Arc<Engine>,
    /// The history that each peer has sent in a handshake since this node started.
    histories: BTreeMap<HostId, ProcessHistory>,
    /// Commit log position most recently reported to each peer.
    sent: BTreeMap<HostId, u64>,
    /// Number of changes to the peers' positions in `log`. `saved` counts how many of them are durable.
    changes: u64,
    saved: u64,
}

impl RollbackState {
    pub(crate) fn new(log: RunLog, engine: Arc<Engine>) -> RollbackState {
        RollbackState { log, engine, histories: BTreeMap::new(), sent: BTreeMap::new(), changes: 0, saved: 0 }
    }

    /// Invariant R1: returns whether a peer counts as not rolled back. The handshake with it is done, and no third
    /// node has since reported a position that its history lacks.
    pub(crate) fn is_verified(&self, host: HostId) -> bool {
        let Some(history) = self.histories.get(&host) else { return false };
        // The history is from the handshake, so the current run has advanced since, and later runs are not in it.
        let current = history.current().map_or(0, |run| run.generation);
        self.log.reports_of(host).iter().all(|report| report.generation >= current || history.covers(report))
    }

    /// Returns whether a peer has completed the handshake, and has not been told this node's current position.
    fn is_report_due(&self, peer: HostId) -> bool {
        self.histories.contains_key(&peer) && self.sent.get(&peer) != Some(&self.engine.durable().0)
    }

    /// Returns this node's history. Only durable positions are reported, so that no crash looks like a rollback.
    fn history(&mut self) -> &ProcessHistory {
        self.log.own(self.engine.durable())
    }

    fn record(&mut self, host: HostId, report: RunProgress) {
        self.changes += u64::from(self.log.record(host, report));
    }

    fn forget(&mut self, hosts: &BTreeSet<HostId>) {
        self.log.retain(|host| !hosts.contains(&host));
        self.histories.retain(|host, _| !hosts.contains(host));
        self.sent.retain(|host, _| !hosts.contains(host));
    }
}

/// Cache of the peers that are known not to have been rolled back, so that requests
/// need not take the membership state lock. It changes only under that lock.
#[derive(Default)]
pub(crate) struct VerifiedPeers {
    addresses: ArcSwap<BTreeSet<SocketAddr>>,
    names: ArcSwap<BTreeSet<Arc<str>>>,
}

impl VerifiedPeers {
    /// Clears the cache of verified peers. Called when their addresses, names or reported commit log
    /// positions change.
    pub(crate) fn clear(&self) {
        self.addresses.store(Arc::default());
        self.names.store(Arc::default());
    }
}
