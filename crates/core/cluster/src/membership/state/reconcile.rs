//! The step that follows every change of the membership state: processes gossip events, announces this
//! node's state, and returns the side effects to carry out.

use super::down_log::{DownPeer, LivenessChange, LivenessChangeKind};
use super::loss_check::BlockedChangeReport;
use super::{MembershipState, schema_digest};
use crate::schema::keyspaces_with_tables;
use bytes::Bytes;
use dunlin_gossip::{GossipEvent, key};
use dunlin_peers::view::View;
use dunlin_ring::LayoutChain;
use dunlin_types::runtime::Runtime;
use dunlin_types::{Generation, HostId};

/// Side effects of a state update, for the caller to carry out.
#[derive(Default)]
pub(crate) struct Effects {
    /// New snapshot of the ring, schema and peer liveness to publish to requests, if any of them changed.
    pub(crate) view: Option<View>,
    /// Whether the chain was modified and must be saved to disk.
    pub(crate) save_chain: bool,
    /// Whether the protocol revision in use has risen, and must be saved to disk.
    pub(crate) save_revision: bool,
    /// Whether a newly saved chain must be pushed to peers.
    pub(crate) broadcast_chain: bool,
    /// Whether a decision on the ring may have become due.
    pub(crate) decide_now: bool,
    /// Whether this node's gossip values changed, so that a round should start immediately.
    pub(crate) gossip_now: bool,
    /// Peers that went down or came up, to be logged.
    pub(crate) liveness_changes: Vec<LivenessChange>,
    /// Set if peers have seen a newer state of this node than it has itself, to that state's generation. The
    /// data directory was then rolled back or copied, and the node must exit.
    pub(crate) superseded: Option<Generation>,
}

impl MembershipState {
    /// Processes gossip events, announces this node's state, and returns the resulting side effects.
    pub(crate) fn reconcile(&mut self, previous: &View, runtime: &dyn Runtime) -> Effects {
        let mut effects = Effects::default();
        let mut changed = self.process_gossip_events(runtime, &mut effects);
        if self.stopping {
            self.discard_draft();
        } else {
            self.request_own_change();
            self.remove_departed_nodes();
        }

        let digest = self.chain.as_ref().map(LayoutChain::digest);
        if self.draft.as_ref().map(LayoutChain::digest).is_none_or(|draft| Some(draft) == digest) {
            self.draft = None;
            // The merged peer layouts are durable now, so they count toward the startup sync.
            self.startup_sync.layouts.append(&mut self.startup_sync.layouts_unsaved);
        } else {
            effects.save_chain = true;
        }

        // Invariant D4: announce the saved chain, never the draft. Peers rely on this node's progress surviving a
        // crash.
        if let Some(digest) = digest
            && self.gossip.set(key::CHAIN_DIGEST, Bytes::copy_from_slice(&digest))
        {
            effects.broadcast_chain = true;
            self.log_decisions(previous);
            effects.gossip_now = true;
            changed = true;
        }
        if !self.chain.as_ref().is_some_and(LayoutChain::in_transition) && self.gossip.set(key::COPYING, "") {
            effects.gossip_now = true;
        }
        // A new version also has a new checksum.
        if self.gossip.set(key::SCHEMA_CHECKSUM, Bytes::copy_from_slice(&self.schema_checksum)) {
            self.gossip.set(key::SCHEMA_DIGEST, schema_digest(self.schema.version()));
            effects.gossip_now = true;
            changed = true;
        }

        if self.announce_progress(previous) {
            effects.gossip_now = true;
            changed = true;
        }

        self.find_blocked_changes();
        if self.update_readiness(runtime) {
            effects.gossip_now = true;
            changed = true;
        }

        if changed {
            effects.decide_now = true;
            effects.save_revision = self.raise_revision();
            effects.gossip_now |= effects.save_revision;
            // While stopping, the status must remain the shutdown announcement.
            if !self.stopping {
                let status = self.status(self.me());
                effects.gossip_now |= self.gossip.set(key::STATUS, status);
            }
            effects.view = Some(self.view(Some(previous)));
        }
        effects.gossip_now |= self.announce_resync(effects.view.as_ref().unwrap_or(previous));
        effects
    }

    /// Stages this node's join, or the change of its addresses, location or weight.
    fn request_own_change(&mut self) {
        // Fast path for nearly every message: avoid cloning the chain when there is nothing to do.
        if self.draft.is_none() && self.chain.as_ref().is_some_and(|chain| self.is_idle(chain)) {
            self.join_request.idle_chain = self.chain.as_ref().map(LayoutChain::digest);
            self.join_request.error = None;
            return;
        }
        self.draft();
        self.stage_join_request();
    }

    /// Gossips this node's part in topology changes, and returns whether that has changed.
    fn announce_progress(&mut self, previous: &View) -> bool {
        let Some(chain) = &self.chain else { return false };
        if self.has_schema_of_epoch() {
            self.progress.epoch = chain.epoch();
        }
        // An obstacle to streaming says nothing about the next layout.
        if chain.newest().version != previous.fence.newest.version {
            self.progress.obstacle = None;
        }
        let has_changed = self.gossip.set(key::PROGRESS, self.progress.to_string());
        self.is_progress_unsent |= has_changed && !chain.is_settled();
        has_changed
    }

    /// Logs the decisions on the ring that this node has learned of since the `previous` view.
    fn log_decisions(&self, previous: &View) {
        let Some(chain) = self.chain.as_ref().filter(|_| !previous.layouts.is_empty()) else { return };
        let (version, members) = (chain.newest().version, chain.newest().members.len());
        if chain.completed().version != previous.layouts[0].version {
            let version = chain.completed().version;
            tracing::info!(version, members, "topology change has ended: one ring layout is in effect");
        }
        if chain.in_transition() && version != previous.fence.newest.version {
            tracing::info!(version, members, "topology change has begun: writes also go to the new replicas");
        }
        if chain.is_switched() && version != previous.fence.read {
            tracing::info!(version, "reads have switched to the new replicas");
        }
    }

    /// Returns whether no topology change is pending or in progress, and the ring has this node's current
    /// addresses, location and weight.
    fn is_idle(&self, chain: &LayoutChain) -> bool {
        self.join_request.idle_chain == Some(chain.digest())
            || (!chain.in_transition()
                && chain.completed().member(self.me()) == Some(&self.member)
                && chain.pending_changes().next().is_none()
                && chain.pending_keyspaces().next().is_none())
    }

    /// Removes nodes from gossip that have left the cluster and are down.
    fn remove_departed_nodes(&mut self) {
        // A node that was removed under outdated layouts may be a member after all.
        if let Some(chain) = &self.chain {
            self.gossip.readmit(|host| chain.newest().contains(host));
        }
        let departed = self.gossip.peers().filter(|p| !p.up && self.status(p.host) == "left");
        let departed: Vec<HostId> = departed.map(|p| p.host).collect();
        for host in departed {
            self.gossip.remove_peer(host);
            self.down_peers.remove(&host);
        }
    }

    fn process_gossip_events(&mut self, runtime: &dyn Runtime, effects: &mut Effects) -> bool {
        let mut changed = false;
        for event in self.gossip.take_events() {
            match event {
                GossipEvent::Up(host) => {
                    changed = true;
                    let kind = match self.down_peers.remove(&host) {
                        Some(DownPeer { since, unannounced: true }) => {
                            LivenessChangeKind::Recovered(runtime.mono().since(since))
                        }
                        _ => LivenessChangeKind::Up,
                    };
                    runtime.event("peer_up", host.short(), 0);
                    effects.liveness_changes.push(self.liveness_change(host, kind));
                }
                GossipEvent::Down(host) => {
                    changed = true;
                    runtime.event("peer_down", host.short(), 0);
                    let now = runtime.mono();
                    let peer = self.gossip.peers().find(|peer| peer.host == host && !peer.state.is_shut_down);
                    let silence = peer.map(|peer| now.since(peer.last_advance));
                    self.down_peers.insert(host, DownPeer { since: now, unannounced: silence.is_some() });
                    let kind = silence.map_or(LivenessChangeKind::Stopped, LivenessChangeKind::Unreachable);
                    effects.liveness_changes.push(self.liveness_change(host, kind));
                }
                GossipEvent::Restarted(host) => {
                    // The node may now run another build, and must pass the rollback check again.
                    changed = true;
                    tracing::info!(node = self.name(host), %host, "node restarted");
                }
                GossipEvent::Superseded(generation) => {
                    tracing::error!(
                        generation = generation.0,
                        "peers have seen a newer state of this node: its data directory was replaced by an \
                         older copy, or another process is running on a copy of it. Exiting; restart this \
                         node to resynchronise it"
                    );
                    effects.superseded = Some(generation);
                }
                // These are the gossip values that the view depends on.
                GossipEvent::Changed(_, name) => {
                    effects.decide_now |= [key::PROGRESS, key::CHAIN_DIGEST].contains(&name.as_str());
                    changed |= [
                        key::INTERNODE,
                        key::LONE,
                        key::NOT_READY_REASONS,
                        key::REVISION,
                        key::REVISION_IN_USE,
                        key::UNREACHABLE,
                    ]
                    .contains(&name.as_str())
                }
            }
        }
        changed
    }

    fn liveness_change(&self, host: HostId, kind: LivenessChangeKind) -> LivenessChange {
        LivenessChange { host, name: self.name(host), address: self.address(host), kind }
    }

    /// Recomputes which requested topology changes are held back because they would lose data, and logs the
    /// new ones.
    pub(crate) fn find_blocked_changes(&mut self) {
        let (Some(chain), check) = (&self.chain, &mut self.loss_check) else { return };
        let inputs = (chain.newest().digest(), chain.staging().clone());
        // Replaced even if it is equal, so that the next comparison is one of pointers.
        if check.blocked_for.replace(inputs.clone()) == Some(inputs) {
            return;
        }
        let blocked = chain.blocked_changes(&keyspaces_with_tables(&self.schema));
        let blocked: Vec<_> =
            blocked.iter().map(|blocked| BlockedChangeReport::new(chain, blocked)).collect();
        for BlockedChangeReport { reason, .. } in blocked.iter().filter(|new| !check.blocked.contains(new)) {
            tracing::warn!(reason, "topology change is blocked because it would lose data");
        }
        check.blocked = blocked;
    }
}
