//! A node's membership state and its transitions. Accessed only under the lock of the membership core;
//! performs no I/O.
//!
//! This file has the state and its queries. The transitions are in `reconcile` (run after every change),
//! `join`, `readiness`, `lone` and `admission`.

mod admission;
pub(crate) mod down_log;
mod join;
pub(crate) mod join_request;
mod lone;
pub(crate) mod lone_state;
pub(crate) mod loss_check;
mod readiness;
mod reconcile;
mod revision;

use crate::discovery::seeds::Seeds;
use crate::membership::contacts::Contacts;
use crate::rollback::RollbackState;
use crate::schema::keyspaces_with_tables;
use bytes::Bytes;
use down_log::DownPeer;
use dunlin_gossip::{Gossip, GossipPeer, key};
use dunlin_paxos::Ballot;
use dunlin_peers::readiness::Readiness;
use dunlin_peers::view::{View, ViewParts};
use dunlin_ranges::Ranges;
use dunlin_ring::{Layout, LayoutChain, LayoutDigest, Member, MemberProgress, Obstacle, StagedChange};
use dunlin_types::runtime::TaskHandle;
use dunlin_types::schema::{Schema, SchemaStamp};
use dunlin_types::{HostId, MonoTime, NotReadyReason};
use join_request::JoinRequest;
use lone_state::LoneState;
use loss_check::LossCheck;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

/// Mutable membership state: gossip, chain and schema, guarded by a single lock.
pub(crate) struct MembershipState {
    pub(crate) gossip: Gossip,
    /// The chain as saved on disk. Only this copy is visible to peers and used for requests.
    pub(crate) chain: Option<LayoutChain>,
    /// Modified copy of `chain` that has not been saved yet.
    pub(crate) draft: Option<LayoutChain>,
    pub(crate) schema: Arc<Schema>,
    pub(crate) schema_checksum: [u8; 32],
    /// Paxos ballot under which `schema` is known to be committed.
    pub(crate) schema_ballot: Ballot,
    /// This node's configured name, location, weight and addresses, which it requests to have recorded in the
    /// ring.
    pub(crate) member: Member,
    /// Protocol revision in use: the highest that all members have ever supported together.
    pub(crate) revision: u32,
    /// State of this node's request to join.
    pub(crate) join_request: JoinRequest,
    /// Cached results of checking whether the requested topology changes would lose data.
    pub(crate) loss_check: LossCheck,
    /// Task that streams data for a topology change, with the digest of the target ring layout.
    pub(crate) syncing: Option<(LayoutDigest, TaskHandle)>,
    /// This node's part in topology changes, which it gossips.
    pub(crate) progress: MemberProgress,
    /// Whether that has changed since it was last sent to the first proposer.
    pub(crate) is_progress_unsent: bool,
    /// Peers that went down since startup.
    pub(crate) down_peers: BTreeMap<HostId, DownPeer>,
    pub(crate) stopping: bool,
    /// Readiness state of this node.
    pub(crate) readiness: Arc<Readiness>,
    /// Whether this node is not ready because it is starting, is joining or has left.
    pub(crate) not_ready: Option<NotReadyReason>,
    pub(crate) startup_sync: StartupSync,
    pub(crate) lone: LoneState,
    pub(crate) rollback: RollbackState,
    /// Token ranges in which this node lost data that it must still refetch from other replicas.
    pub(crate) ranges: Arc<Ranges>,
    pub(crate) seeds: Arc<Seeds>,
    pub(crate) contacts: Arc<Contacts>,
    /// Human-readable status of cluster discovery.
    pub(crate) discovery_status: String,
}

impl MembershipState {
    /// Returns this node's host id.
    pub(crate) fn me(&self) -> HostId {
        self.member.host
    }

    /// Installs a committed schema.
    pub(crate) fn set_schema(&mut self, schema: Arc<Schema>, ballot: Ballot) {
        self.schema_ballot = self.schema_ballot.max(ballot);
        self.schema_checksum = schema.checksum();
        self.schema = schema;
        self.loss_check.invalidate();
    }

    /// Returns a modifiable copy of the chain, or `None` if this node has no cluster. Modifications take effect
    /// only once they are saved.
    pub(crate) fn draft(&mut self) -> Option<&mut LayoutChain> {
        if self.draft.is_none() {
            self.draft = self.chain.clone();
        }
        self.draft.as_mut()
    }

    /// Discards the unsaved modifications of the chain. Peers will resend theirs, and this node will recompute its
    /// own.
    pub(crate) fn discard_draft(&mut self) {
        self.draft = None;
        self.join_request.staged_for = None;
        self.startup_sync.layouts_unsaved.clear();
    }

    /// Iterates over the members of all ring layouts in effect (old and new during a topology change). A
    /// member of several layouts appears once per layout.
    pub(crate) fn members(&self) -> impl Iterator<Item = &Member> {
        self.chain.iter().flat_map(LayoutChain::write_layouts).flat_map(|layout| &layout.members)
    }

    /// Returns a node's name, or an empty string if it is unknown.
    pub(crate) fn name(&self, host: HostId) -> String {
        self.name_ref(host).to_owned()
    }

    fn name_ref(&self, host: HostId) -> &str {
        let member = self.chain.iter().flat_map(LayoutChain::write_layouts).find_map(|l| l.member(host));
        member.map(|m| &*m.name).or_else(|| self.gossip.state(host)?.text(key::NAME)).unwrap_or_default()
    }

    /// Returns a node's membership state: `waiting`, `joining`, `normal`, `leaving` or `left`.
    pub(crate) fn status(&self, host: HostId) -> &'static str {
        let Some(chain) = &self.chain else { return "waiting" };
        if chain.completed().contains(host) {
            if chain.staging().is_departing(host) { "leaving" } else { "normal" }
        } else if chain.staging().change(host).is_some_and(StagedChange::ends_membership) {
            "left"
        } else {
            "joining"
        }
    }

    /// Returns the internode address that a node last announced through gossip.
    pub(crate) fn address(&self, host: HostId) -> Option<SocketAddr> {
        self.gossip.state(host)?.address
    }

    /// Finds a peer in gossip. If a dead node and its replacement both match, returns the live or newer one.
    pub(crate) fn find_peer(&self, matches: impl Fn(&GossipPeer) -> bool) -> Option<&GossipPeer> {
        self.gossip.peers().filter(|peer| matches(peer)).max_by_key(|peer| (peer.up, peer.state.generation))
    }

    /// Returns the reason why a node is not ready to serve, as it last gossiped.
    pub(crate) fn not_ready_reason_of(&self, host: HostId) -> Option<NotReadyReason> {
        self.gossip.text(host, key::NOT_READY_REASONS)?.split(' ').find_map(NotReadyReason::from_name)
    }

    /// Returns whether a node gossips that its disk has stalled.
    pub(crate) fn is_stalled(&self, host: HostId) -> bool {
        self.not_ready_reason_of(host) == Some(NotReadyReason::DiskStalled)
    }

    /// Returns the nodes that hold up the pending changes: those without room for their new ranges, and those that the changes
    /// cannot do without and that are down, have a stalled disk, or fail to stream.
    pub(crate) fn awaited_nodes(&mut self) -> BTreeSet<HostId> {
        let Some(chain) = self.chain.as_ref().filter(|chain| !chain.is_settled()) else {
            return BTreeSet::new();
        };
        let progress = self.effective_progress();
        let mut usable = self.gossip.live();
        usable.retain(|host| !progress.get(host).is_some_and(MemberProgress::is_failing));
        let is_full = |host: &HostId| progress.get(host).is_some_and(MemberProgress::is_out_of_space);
        let full: Vec<HostId> = usable.iter().copied().filter(is_full).collect();
        let mut awaited = self.loss_check.waits_for(chain, usable, &self.schema);
        awaited.extend(full.into_iter().filter(|_| chain.layout_to_stream().is_some()));
        awaited
    }

    /// Returns the ring layout for which this node is to stream now.
    pub(crate) fn layout_to_sync(&self) -> Option<&Arc<Layout>> {
        let (chain, me) = (self.chain.as_ref()?, self.me());
        let takes_part = |new: &&Arc<Layout>| {
            new.contains(me) || (chain.completed().contains(me) && !new.removed.contains(&me))
        };
        chain.layout_to_stream().filter(takes_part)
    }

    /// Returns whether this node has the schema with which its epoch began, or a later one.
    pub(crate) fn has_schema_of_epoch(&self) -> bool {
        self.chain.as_ref().is_some_and(|chain| !chain.awaits_schema(self.schema.version()))
    }

    /// Returns each node's last known report on its part in topology changes.
    pub(crate) fn progress_of_nodes(&self) -> BTreeMap<HostId, MemberProgress> {
        let report = |host| Some((host, self.gossip.state(host)?.text(key::PROGRESS)?.parse().ok()?));
        self.known_hosts().into_iter().filter_map(report).collect()
    }

    /// Returns the reports as topology changes treat them: a node whose disk has stalled is failing, whatever it reports.
    pub(crate) fn effective_progress(&self) -> BTreeMap<HostId, MemberProgress> {
        let mut progress = self.progress_of_nodes();
        for (_, report) in progress.iter_mut().filter(|(host, _)| self.is_stalled(**host)) {
            report.obstacle = Some(Obstacle::Failure);
        }
        progress
    }

    /// Returns whether a peer is up, and this node's last request to it has not failed. Gossip through a third node
    /// shows only the first.
    pub(crate) fn is_reachable(&self, host: HostId) -> bool {
        self.gossip.is_up(host)
            && self.address(host).is_none_or(|address| self.contacts.failure(address).is_none())
    }

    /// Returns whether every member is up.
    pub(crate) fn all_members_up(&self) -> bool {
        self.chain.as_ref().is_some_and(|chain| {
            chain.completed().members.iter().all(|member| self.gossip.is_up(member.host))
        })
    }

    /// Returns the host id under which this node's join is staged: that of the dead member it replaces, or
    /// its own.
    pub(crate) fn own_change(&self) -> HostId {
        self.chain.as_ref().and_then(|chain| chain.replacement_target(self.me())).unwrap_or(self.me())
    }

    /// Builds the snapshot of the ring, schema and peer liveness that requests use.
    pub(crate) fn view(&self, previous: Option<&View>) -> View {
        let me = self.me();
        let mut layouts = Vec::new();
        let mut read_version = 0;
        let mut alive = self.gossip.live();
        if let Some(chain) = &self.chain {
            read_version = chain.read_layout().version;
            layouts = chain.write_layouts().to_vec();
            // Never send requests to a node removed as dead, even if gossip still shows it up: another node
            // may have its address.
            alive.retain(|host| !chain.newest().removed.contains(host));
        }

        let parts = ViewParts {
            me,
            data_center: self.member.data_center.clone(),
            layouts,
            read_version,
            missed: self.chain.as_ref().map(|chain| Arc::clone(chain.missed())).unwrap_or_default(),
            schema: Arc::clone(&self.schema),
            alive,
            not_serving: self
                .gossip
                .live()
                .into_iter()
                .filter_map(|h| Some((h, self.not_ready_reason_of(h)?)))
                .collect(),
            addresses: self.gossip.peers().filter_map(|p| Some((p.host, p.state.address?))).collect(),
        };

        let mut view = View::build(parts, previous);
        view.revision = self.revision;
        if let Some(chain) = self.chain.as_ref().filter(|chain| chain.in_transition()) {
            view.keyspaces_without_quorum =
                chain.keyspaces_without_quorum(&keyspaces_with_tables(&self.schema));
            view.has_streamed = self.progress.streamed == chain.newest().version;
        }

        // A change of this node's own report builds no new view. Its requests notice those links themselves.
        for &host in view.alive.iter().filter(|host| **host != me) {
            let unheard = self.gossip.unreachable_peers(host).into_iter().map(|(peer, _)| (host, peer.host));
            view.broken_links.extend(unheard.filter(|(_, peer)| view.alive.contains(peer)));
            view.lone_peers.extend(self.is_lone(host).then_some(host));
        }
        view.is_lone = self.lone.is_lone;
        view.actor_salt = self.lone.actor_salt;
        view
    }

    /// Returns this node, the members, and all other nodes in gossip.
    pub(crate) fn known_hosts(&self) -> BTreeSet<HostId> {
        let peers = self.gossip.peers().map(|peer| peer.host);
        peers.chain([self.me()]).chain(self.members().map(|member| member.host)).collect()
    }

    /// Returns whether `host` gossips `digest` under the key `name`.
    pub(crate) fn announces(&self, host: HostId, name: &str, digest: &[u8]) -> bool {
        self.gossip.value(host, name).is_some_and(|theirs| theirs[..] == *digest)
    }

    /// Returns whether `host` has gossiped that it has applied the schema change with this stamp.
    pub(crate) fn has_applied(&self, host: HostId, change: SchemaStamp) -> bool {
        // Digests sort as their versions do.
        self.gossip
            .value(host, key::SCHEMA_DIGEST)
            .is_some_and(|theirs| theirs[..] >= schema_digest(change)[..])
    }

    /// Returns whether `host` gossips the same as this node under the key `name`.
    pub(crate) fn agrees_on(&self, host: HostId, name: &str) -> bool {
        self.gossip.value(host, name) == self.gossip.value(self.me(), name)
    }

    /// Returns whether `host` gossips this node's schema version, but has other definitions: a rollback has forked the
    /// history of the schema.
    pub(crate) fn has_forked_schema(&self, host: HostId) -> bool {
        self.agrees_on(host, key::SCHEMA_DIGEST)
            && self.gossip.value(host, key::SCHEMA_CHECKSUM).is_some()
            && !self.agrees_on(host, key::SCHEMA_CHECKSUM)
    }

    /// Returns the live peers whose chains differ from this node's, according to their gossiped digests.
    pub(crate) fn peers_with_different_chain(&self) -> Vec<(HostId, SocketAddr)> {
        let mut peers = self.live_members();
        peers.retain(|(host, _)| !self.agrees_on(*host, key::CHAIN_DIGEST));
        peers
    }

    /// Returns the live peers and their addresses, excluding this node.
    pub(crate) fn live_members(&self) -> Vec<(HostId, SocketAddr)> {
        self.gossip.peers().filter(|p| p.up).filter_map(|p| Some((p.host, p.state.address?))).collect()
    }
}

/// Returns the schema digest used in gossip: the encoded schema version, which is unique.
pub(crate) fn schema_digest((clock, host): SchemaStamp) -> Bytes {
    Bytes::from([clock.0.to_be_bytes().as_slice(), &host.0].concat())
}

/// Progress of the startup sync: the peers with which this node has exchanged chain and schema since it started.
#[derive(Debug, Default)]
pub(crate) struct StartupSync {
    pub(crate) layouts: BTreeSet<HostId>,
    /// Peers whose chains this node has merged in memory but not yet saved to disk.
    pub(crate) layouts_unsaved: BTreeSet<HostId>,
    pub(crate) schema: BTreeSet<HostId>,
    /// Members whose committed schema this node has. Unlike `schema`, it includes those that accepted a newer
    /// Paxos proposal and do not know yet whether it was committed.
    pub(crate) committed_schema: BTreeSet<HostId>,
    /// Time since which this node has had the schema of a serving member.
    pub(crate) serving_member_since: Option<MonoTime>,
    /// Time since which this node has had the schema of a majority of its data center.
    pub(crate) local_majority_since: Option<MonoTime>,
    /// Whether a schema proposal accepted before startup may be committed but is not applied locally.
    pub(crate) undecided_vote: bool,
    /// Time since which this node has had the ring and schema of a majority of the members, itself included.
    pub(crate) majority_since: Option<MonoTime>,
    /// Whether this node has exchanged ring and schema with enough members. Stays set until the process exits.
    pub(crate) is_complete: bool,
}
