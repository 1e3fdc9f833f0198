//! The exchange of commit log positions, by which a node finds out that it was rolled back.
//!
//! Nodes report their durable commit log position to the peers they gossip with, and the peers store the
//! reports ([`crate::rollback::runs`]). After startup a node performs a handshake with each peer, in which both check
//! their own history against the reports that the other has stored. No replica traffic passes between two
//! nodes before the handshake ([`super::gate`]). A node that was rolled back marks its directory as restored
//! and exits; its next start resynchronises all data.

use crate::error::{ExchangeError, MetadataError};
use crate::membership::shared::MembershipCore;
use crate::membership::state::MembershipState;
use crate::message::{HistoryMessage, MembershipMessage};
use crate::rollback::runs::RunProgress;
use dunlin_gossip::key;
use dunlin_types::{Generation, HostId, runtime};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;

/// Minimum interval between two writes of the peers' reported commit log positions to disk.
const SAVE_PAUSE: Duration = Duration::from_secs(1);

/// Detects rollbacks: exchanges durable commit log positions with peers, and persists theirs.
pub(crate) struct RollbackDetector {
    core: Arc<MembershipCore>,
    /// Signalled when a peer's reported commit log position has changed and must be saved.
    runs_changed: Notify,
}

impl RollbackDetector {
    pub(crate) fn new(core: &Arc<MembershipCore>) -> Arc<RollbackDetector> {
        Arc::new(RollbackDetector { core: core.clone(), runs_changed: Notify::default() })
    }

    /// Checks with a peer that neither node was rolled back. Returns the peer's host id if it passed the check.
    pub(crate) async fn handshake(&self, host: HostId, address: SocketAddr) -> Option<HostId> {
        let request = {
            let mut state = self.core.state.lock();
            if state.rollback.is_verified(host) {
                return Some(host);
            }
            state.gossip.state(host)?;
            history_message(&mut state, host)
        };

        let MembershipMessage::History(response) = self.core.send_request(address, &request).await? else {
            return None;
        };
        if let Err(reason) = self.check_history(&response) {
            self.core.contacts.log_rejection(address, &reason);
            return None;
        }

        // If a different node now has this address, it was not sent all the reports about itself, so it is
        // not verified.
        (response.from == host).then_some(())?;
        self.core.update_state(|state| {
            state.rollback.histories.insert(host, response.history);
            state.rollback.is_verified(host).then_some(host)
        })
    }

    /// Serves a peer's rollback check: compares this node's commit log history with the positions that the
    /// peer remembers, and responds with that history. `name` is the name in the peer's certificate.
    pub(crate) fn handle_history(
        &self,
        name: &str,
        request: &HistoryMessage,
    ) -> Result<MembershipMessage, ExchangeError> {
        self.core.state.lock().admit(request.from, name, None)?;
        self.check_history(request)?;
        Ok(history_message(&mut self.core.state.lock(), request.from))
    }

    /// Stores the commit log positions in a peer's message, and exits the process if the peer remembers a position
    /// of this node that the data directory lacks, which proves a rollback.
    fn check_history(&self, message: &HistoryMessage) -> Result<(), ExchangeError> {
        let mut state = self.core.state.lock();
        if message.cluster.is_none() || message.cluster != state.gossip.cluster() {
            return ExchangeError::conflict("the peer is not in this node's cluster");
        }

        let me = state.me();
        let mut missed = None;
        for (host, reports) in message.reports.iter().take(key::NODES_MAX) {
            if *host == me {
                let history = state.rollback.history();
                missed = reports.iter().filter(|report| !history.covers(report)).max();
            } else if state.status(*host) != "left" {
                for report in reports {
                    state.rollback.record(*host, *report);
                }
            }
        }
        if let Some(current) = message.history.current() {
            state.rollback.record(message.from, current);
        }

        let peer = state.name(message.from);
        self.core.verified.clear();
        drop(state);
        self.runs_changed.notify_one();

        let Some(missed) = missed else { return Ok(()) };
        tracing::error!(
            peer,
            generation = missed.generation,
            log_position = missed.position,
            "the data directory was replaced by an older copy: exiting; restart this node to resynchronise it"
        );
        self.core.exit_rolled_back(
            Generation(missed.generation),
            "the data directory was replaced by an older copy",
        );
        ExchangeError::conflict("its data directory was replaced by an older copy")
    }

    /// Stores the durable commit log position that a peer reports, and responds with this node's.
    pub(crate) fn handle_progress(
        &self,
        name: &str,
        from: HostId,
        report: RunProgress,
    ) -> Result<MembershipMessage, ExchangeError> {
        let mut state = self.core.state.lock();
        state.admit(from, name, None)?;
        state.rollback.record(from, report);
        self.runs_changed.notify_one();
        let current = state.rollback.history().current();
        Ok(current
            .map_or(MembershipMessage::Done, |current| MembershipMessage::Progress(state.me(), current)))
    }

    /// Returns this node's durable commit log position to report to `peer`, or `None` if the peer has not
    /// completed its handshake.
    fn progress_for(&self, peer: HostId) -> Option<RunProgress> {
        let mut state = self.core.state.lock();
        let accepts = state.rollback.histories.contains_key(&peer);
        accepts.then(|| state.rollback.history().current())?
    }

    /// Exchanges durable commit log positions with a peer. Returns `false` only if this node's position was
    /// sent and no valid response arrived.
    pub(crate) async fn exchange_progress(&self, peer: HostId) -> bool {
        let address = self.core.state.lock().address(peer);
        let (Some(address), Some(report)) = (address, self.progress_for(peer)) else { return true };
        let sent = self.core.state.lock().rollback.sent.insert(peer, report.position);
        let response =
            self.core.send_request(address, &MembershipMessage::Progress(self.core.me(), report)).await;
        let rollback = &mut self.core.state.lock().rollback;
        match response {
            Some(MembershipMessage::Progress(from, theirs)) if from == peer => {
                rollback.record(peer, theirs);
                self.runs_changed.notify_one();
                true
            }
            _ => {
                rollback.sent.insert(peer, sent.unwrap_or(0));
                false
            }
        }
    }

    /// Exchanges durable commit log positions with `peers` for at most `timeout`, and saves theirs. This is
    /// the last step of a graceful shutdown.
    pub(crate) async fn report_last_progress(&self, peers: &[(HostId, SocketAddr)], timeout: Duration) {
        let exchanges =
            futures::future::join_all(peers.iter().map(|(peer, _)| self.exchange_progress(*peer)));
        runtime::timeout(&*self.core.runtime, timeout, exchanges).await;
        if let Err(error) = self.save_runs().await {
            tracing::warn!(
                error = error.to_string(),
                "cannot write the peers' commit log positions to system/runs"
            );
        }
    }

    /// Saves to disk the commit log positions that peers have reported so far.
    ///
    /// # Errors
    ///
    /// Fails if their file, `system/runs`, cannot be written.
    pub(crate) async fn save_runs(&self) -> Result<(), MetadataError> {
        let (log, changes) = {
            let mut state = self.core.state.lock();
            if state.rollback.changes == state.rollback.saved {
                return Ok(());
            }
            forget_departed(&mut state);
            (state.rollback.log.clone(), state.rollback.changes)
        };
        let fs = self.core.fs.clone();
        self.core.run_blocking(move || Ok(log.save(&*fs)?)).await?;
        let rollback = &mut self.core.state.lock().rollback;
        rollback.saved = rollback.saved.max(changes);
        Ok(())
    }

    /// Saves the commit log positions that peers report whenever they change, at most once per
    /// [`SAVE_PAUSE`].
    pub(crate) async fn save_runs_loop(self: Arc<Self>) {
        loop {
            self.runs_changed.notified().await;
            if let Err(error) = self.save_runs().await {
                tracing::warn!(
                    error = error.to_string(),
                    "cannot write the peers' commit log positions to system/runs; retrying"
                );
                self.runs_changed.notify_one();
            }
            self.core.runtime.sleep(SAVE_PAUSE).await;
        }
    }
}

/// Drops what is known about the nodes that have left the cluster and were removed from gossip. They need no handshake.
fn forget_departed(state: &mut MembershipState) {
    let has_departed = |host: &HostId| state.status(*host) == "left" && state.gossip.state(*host).is_none();
    let departed = state.rollback.log.peers().filter(has_departed).collect();
    state.rollback.forget(&departed);
}

fn history_message(state: &mut MembershipState, peer: HostId) -> MembershipMessage {
    MembershipMessage::History(HistoryMessage {
        from: state.me(),
        cluster: state.gossip.cluster(),
        history: state.rollback.history().clone(),
        reports: state.rollback.log.reports_for(peer),
    })
}
