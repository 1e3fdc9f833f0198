//! Cluster view: a node's snapshot of the ring layouts (numbered versions of the token ring), replica
//! placement, schema, liveness and addresses.
//!
//! A [`View`] is immutable. The server builds a new one on every change and publishes it in
//! [`crate::view::current::Views`]. A request loads the view when it starts and keeps using it.

pub mod current;
#[cfg(test)]
mod current_tests;
pub mod hedge;
mod keyspace;
pub mod peer;
pub mod replica_set;
pub mod speculative_retry;
mod table;
pub mod takeover;

// `current` imports these names from here, so that `tests/interleavings.rs` can substitute model-checked
// versions.
use crate::read_digest::ReadHasher;
use arc_swap::{ArcSwap, Guard};
use parking_lot::Mutex;
use std::sync::atomic::AtomicUsize;

use crate::levels::{CandidateReplicas, QuorumRequirements};
use crate::mask::Mask;
use crate::message::{Envelope, REVISION, ReplicaRequest};
use crate::view::hedge::CenterLatencies;
use crate::view::keyspace::replication_under;
pub use crate::view::keyspace::{KeyspaceView, LayoutPlacement};
use crate::view::peer::PeerNode;
pub use crate::view::replica_set::ReplicaSet;
pub use crate::view::table::TableView;
use crate::view::table::table_views;
use bytes::Bytes;
use dunlin_ranges::purge::OwnedVnode;
use dunlin_ring::{Fence, Layout, LayoutStamp, MissedTransfers};
use dunlin_types::consistency::majority;
use dunlin_types::schema::Schema;
use dunlin_types::{Consistency, HostId, NotReadyReason, TableId, Token, TokenRange};
use smallvec::SmallVec;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

/// Ring layouts (versions of the token ring) in which a request must meet its consistency level.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CountedLayouts {
    /// Every ring layout in effect; there are several during a topology change.
    All,
    /// Only the ring layout that serves reads.
    Read,
}

/// Immutable snapshot of the cluster as seen by this node: ring layouts, schema, replica placement and
/// liveness.
#[derive(Clone, Debug)]
pub struct View {
    /// Host id of this node.
    pub me: HostId,
    /// This node's data centre in the newest ring layout that has it, or else the configured one.
    pub data_center: String,
    /// Ring layouts (versions of the token ring) in effect, oldest first: two during a topology change,
    /// none until the node has joined a cluster.
    pub layouts: Vec<Arc<Layout>>,
    /// Index into `layouts` of the ring layout that serves reads.
    pub read: usize,
    /// Identifies the newest ring layout and the one that serves reads. Sent with every request, so that
    /// replicas can reject outdated ones.
    pub fence: Fence,
    /// Current schema.
    pub schema: Arc<Schema>,
    /// Nodes believed to be up, including this node.
    pub alive: BTreeSet<HostId>,
    /// Nodes that report that they are not serving or accept no writes, each with its most severe reason.
    pub not_serving: BTreeMap<HostId, NotReadyReason>,
    /// Every node that is a member of an active ring layout.
    pub peers: BTreeMap<HostId, Arc<PeerNode>>,
    /// Whether one of `peers` is in another data centre than this node.
    pub has_far_peers: bool,
    /// Highest protocol [`REVISION`] that all members support.
    pub revision: u32,
    /// What the members that were absent from topology changes have yet to do.
    pub missed: Arc<MissedTransfers>,
    /// Keyspaces in which an operator has accepted that the ranges of a removed node are streamed from whichever owners
    /// are up.
    pub keyspaces_without_quorum: BTreeSet<String>,
    /// Whether the newest ring layout is a proposed one, for which this node has finished streaming.
    pub has_streamed: bool,
    /// Pairs of nodes of which the first gossips that it receives nothing from the second.
    pub broken_links: BTreeSet<(HostId, HostId)>,
    /// Whether this node is lone: it serves, but has reached too few members since its start to know that this ring and
    /// schema are current (invariant L8).
    pub is_lone: bool,
    /// The other live nodes that gossip that they are lone.
    pub lone_peers: BTreeSet<HostId>,
    /// Random number that makes the actor of this process unique if it has ever been lone, and otherwise zero. It is
    /// chosen before the process serves, and never changes afterwards.
    pub actor_salt: u32,
    /// Whether all `peers` are `alive`.
    are_all_alive: bool,
    keyspaces: BTreeMap<String, Arc<KeyspaceView>>,
    tables: BTreeMap<TableId, TableView>,
    /// For a worker's copy, the node's view that it was made from.
    pub(crate) original: Option<Arc<View>>,
}

/// Inputs for building a [`View`].
#[derive(Clone, Debug)]
pub struct ViewParts {
    /// Host id of this node.
    pub me: HostId,
    /// This node's data centre.
    pub data_center: String,
    /// Ring layouts (versions of the token ring) in effect, oldest first; there are several during a topology
    /// change.
    pub layouts: Vec<Arc<Layout>>,
    /// Version of the ring layout that serves reads; must be one of `layouts`.
    pub read_version: u64,
    /// What the members that were absent from topology changes have yet to do.
    pub missed: Arc<MissedTransfers>,
    /// Current schema.
    pub schema: Arc<Schema>,
    /// Nodes believed to be up.
    pub alive: BTreeSet<HostId>,
    /// Nodes that are not serving, as in [`View::not_serving`].
    pub not_serving: BTreeMap<HostId, NotReadyReason>,
    /// Latest address reported by each node. Overrides the address in the ring layout, which may be older.
    pub addresses: BTreeMap<HostId, SocketAddr>,
}

impl View {
    /// Builds a cluster view, reusing placements and latency estimates from `previous` where they are still
    /// valid.
    pub fn build(parts: ViewParts, previous: Option<&View>) -> View {
        let ViewParts { me, data_center, layouts, read_version, missed, schema, mut alive, .. } = parts;
        alive.insert(me);
        let read = layouts.iter().position(|l| l.version == read_version).unwrap_or(0);
        let fence = Fence {
            newest: layouts.last().map(|l| LayoutStamp::of(l)).unwrap_or_default(),
            read: layouts.get(read).map_or(0, |l| l.version),
        };

        // A changed setting takes effect with the layout that has it.
        let newest = layouts.iter().rev().find_map(|layout| layout.data_center_of(me));
        let data_center = newest.map_or(data_center, str::to_owned);
        let peers = peer_nodes(&layouts, &parts.addresses, &data_center, previous);
        let has_far_peers = peers.values().any(|peer| peer.data_center != data_center);
        let are_all_alive = peers.keys().all(|host| alive.contains(host));

        let mut keyspaces = BTreeMap::new();
        for def in schema.keyspaces() {
            let old = previous
                .and_then(|p| p.keyspaces.get(&def.name))
                .filter(|k| k.def.replication == def.replication && k.def.id == def.id);
            let keyspace = KeyspaceView::build(def, &layouts, read, &missed, old);
            keyspaces.insert(def.name.clone(), Arc::new(keyspace));
        }
        let tables = table_views(&schema, &keyspaces, previous.map(|view| &view.tables));

        View {
            me,
            data_center,
            layouts,
            read,
            fence,
            schema,
            alive,
            not_serving: parts.not_serving,
            peers,
            has_far_peers,
            revision: REVISION,
            missed,
            keyspaces_without_quorum: BTreeSet::new(),
            broken_links: BTreeSet::new(),
            has_streamed: false,
            is_lone: false,
            lone_peers: BTreeSet::new(),
            actor_salt: 0,
            are_all_alive,
            keyspaces,
            tables,
            original: None,
        }
    }

    /// Returns an equal view for another worker. It shares the ring layouts and placements, which requests only
    /// read, but no reference count or latency estimate that they update. The estimates continue those of
    /// `previous`, the worker's last copy.
    pub(crate) fn copy(self: &Arc<View>, previous: Option<&View>) -> View {
        let old_schema = previous.and_then(|p| Some((&p.original.as_ref()?.schema, &p.schema)));
        let schema = match old_schema {
            Some((original, copy)) if Arc::ptr_eq(original, &self.schema) => Arc::clone(copy),
            _ => Arc::new(self.schema.unshared_copy(old_schema.map(|(_, copy)| &**copy))),
        };

        let mut center_of = center_latencies(&self.data_center, previous);
        let peer = |peer: &Arc<PeerNode>| {
            let old = previous.and_then(|p| p.peers.get(&peer.host));
            let health = old.map(|old| Arc::clone(&old.health)).unwrap_or_default();
            let center = center_of(&peer.data_center);
            (peer.host, Arc::new(PeerNode { health, center, ..PeerNode::clone(peer) }))
        };
        let keyspaces: BTreeMap<String, Arc<KeyspaceView>> =
            self.keyspaces.iter().map(|(name, k)| (name.clone(), Arc::new(KeyspaceView::clone(k)))).collect();

        View {
            peers: self.peers.values().map(peer).collect(),
            tables: table_views(&schema, &keyspaces, previous.map(|view| &view.tables)),
            schema,
            keyspaces,
            original: Some(Arc::clone(self)),
            ..View::clone(self)
        }
    }

    /// Encodes a request from this node, with the ring layouts of this view.
    pub fn encode(&self, request: ReplicaRequest) -> Bytes {
        Envelope { from: self.me, fence: self.fence, request }.encode()
    }

    /// Returns the table with the given id.
    #[inline]
    pub fn table(&self, id: TableId) -> Option<&TableView> {
        self.tables.get(&id)
    }

    /// Returns whether `id` is the id of a Paxos table.
    pub fn is_paxos_table(&self, id: TableId) -> bool {
        self.table(id).is_some_and(|table| table.base.is_some())
    }

    /// Returns all tables, including Paxos tables, ordered by id.
    pub fn tables(&self) -> impl Iterator<Item = &TableView> {
        self.tables.values()
    }

    /// Returns the keyspace with the given name.
    pub fn keyspace(&self, name: &str) -> Option<&Arc<KeyspaceView>> {
        self.keyspaces.get(name)
    }

    /// Returns whether requests are routed differently than under `old`, because the ring layouts in effect,
    /// or the one that serves reads, have changed.
    pub fn supersedes(&self, old: &View) -> bool {
        self.fence != old.fence || self.layouts.len() != old.layouts.len()
    }

    /// Returns the ring layout that serves reads, or `None` until the node has joined a cluster.
    pub fn read_layout(&self) -> Option<&Arc<Layout>> {
        self.layouts.get(self.read)
    }

    /// Returns the newest active ring layout, or `None` until the node has joined a cluster.
    #[inline]
    pub fn newest_layout(&self) -> Option<&Arc<Layout>> {
        self.layouts.last()
    }

    /// Returns the hasher for the digests of reads.
    #[inline]
    pub fn read_hasher(&self) -> ReadHasher {
        self.newest_layout().map(|layout| ReadHasher::new(layout.partitioner_key)).unwrap_or_default()
    }

    /// Returns whether `host` is believed to be up.
    #[inline]
    pub fn is_alive(&self, host: HostId) -> bool {
        host == self.me || self.alive.contains(&host)
    }

    /// Returns a sentence about `host` if it is down, or gossip says that it is cut off from this node.
    pub fn why_unreachable(&self, host: HostId) -> Option<String> {
        if !self.is_alive(host) {
            return Some(format!("{} is down", self.name_of(host)));
        }
        let is_cut_off =
            [(host, self.me), (self.me, host)].iter().any(|link| self.broken_links.contains(link));
        is_cut_off.then(|| format!("{} is cut off from {}", self.name_of(host), self.name_of(self.me)))
    }

    /// Returns whether `host`, which may be this node, reports that its disk has stalled.
    #[inline]
    pub fn is_stalled(&self, host: HostId) -> bool {
        self.not_serving.get(&host) == Some(&NotReadyReason::DiskStalled)
    }

    /// Returns whether a member is in another data centre than this node.
    #[inline]
    pub fn is_far(&self, peer: &PeerNode) -> bool {
        self.has_far_peers && peer.data_center != self.data_center
    }

    /// Returns the data centre of a member, unless it is this node's.
    #[inline]
    pub fn far_center(&self, host: HostId) -> Option<&str> {
        self.peers.get(&host).map(|peer| peer.data_center.as_str()).filter(|name| *name != self.data_center)
    }

    /// Groups the replicas `among` of `hosts` by data centre. Returns the groups of two or more in other data centres.
    pub fn far_groups(&self, hosts: &[HostId], among: Mask) -> SmallVec<Mask, 2> {
        let mut groups: SmallVec<(&str, Mask), 2> = SmallVec::new();
        for (index, host) in hosts.iter().enumerate() {
            let Some(center) = self.far_center(*host).filter(|_| among.contains(index)) else { continue };
            match groups.iter().position(|(name, _)| *name == center) {
                Some(at) => groups[at].1.insert(index),
                None => groups.push((center, Mask::single(index))),
            }
        }
        groups.into_iter().map(|(_, group)| group).filter(|group| group.count() > 1).collect()
    }

    /// Returns a node's name, or its host id if it is not a member.
    pub fn name_of(&self, host: HostId) -> String {
        self.peers.get(&host).map_or_else(|| host.to_string(), |peer| peer.name.clone())
    }

    /// Returns a table's name as `keyspace.table`, or its id if it is not in the schema.
    pub fn name_of_table(&self, table: TableId) -> String {
        let def = self.table(table).map(|table| &table.def);
        def.map_or_else(|| table.to_string(), |def| format!("{}.{}", def.keyspace, def.name))
    }

    /// Returns the replicas of a token in all active ring layouts.
    pub fn replicas(&self, table: &TableView, token: Token) -> ReplicaSet {
        let layouts = table.keyspace.placements.iter().map(|placed| placed.replicas(token));
        let mut replicas =
            ReplicaSet::of(layouts, table.keyspace.read, |host| self.are_all_alive || self.is_alive(host));
        if !self.missed.handovers.is_empty() {
            replicas.former_owners = self.former_owners(table, token).map(|_| 1).sum();
        }
        replicas
    }

    /// Returns the other nodes whose data counts for a token: its owners in any active ring layout, and the former
    /// owners that have yet to hand it over. Unlike [`View::replicas`], it never omits an owner, because purging
    /// tombstones requires repair against all of them.
    pub fn other_owners(&self, table: &TableView, token: Token) -> BTreeSet<HostId> {
        let owners = table.keyspace.placements.iter().flat_map(|placed| placed.replicas(token));
        owners.copied().chain(self.former_owners(table, token)).filter(|host| *host != self.me).collect()
    }

    /// Returns the former owners of a token that have yet to hand it over (invariant L3).
    pub fn former_owners<'a>(
        &'a self,
        table: &'a TableView,
        token: Token,
    ) -> impl Iterator<Item = HostId> + 'a {
        self.missed.former_owners(&table.keyspace.def, token)
    }

    /// Returns whether this node has yet to hand over a token that it no longer owns, or did not own for a time.
    pub fn must_hand_over(&self, table: &TableView, token: Token) -> bool {
        self.missed.handovers.get(&self.me).is_some_and(|missed| missed.contains(&table.keyspace.def, token))
    }

    /// Returns the vnodes of a table that this node owns or has yet to hand over, sorted by token.
    pub fn owned<'a>(&self, table: &'a TableView) -> &'a [OwnedVnode] {
        table.keyspace.owned.get_or_init(|| {
            let Some(layout) = self.newest_layout() else { return Vec::new() };
            let ranges = layout.vnodes.iter().map(|vnode| layout.range_of(vnode));
            let mine = ranges.filter(|range| {
                self.owns(table, range.first, self.me) || self.must_hand_over(table, range.first)
            });
            let vnode =
                |range: TokenRange| OwnedVnode { range, peers: self.other_owners(table, range.first) };
            mine.map(vnode).collect()
        })
    }

    /// Returns whether `host` owns the token in any active ring layout.
    #[inline]
    pub fn owns(&self, table: &TableView, token: Token, host: HostId) -> bool {
        table.keyspace.placements.iter().any(|placed| placed.replicas(token).contains(&host))
    }

    /// Returns whether `host` is currently read from for the token: it is an owner in the ring layout that
    /// serves reads, and so has finished streaming it.
    #[inline]
    pub fn is_read_from(&self, table: TableId, token: Token, host: HostId) -> bool {
        let placed = self.table(table).and_then(|table| table.keyspace.placements.get(table.keyspace.read));
        placed.is_some_and(|placed| placed.replicas(token).contains(&host))
    }

    /// Returns whether most members of the last completed ring layout are down, or this node has no layout. They could
    /// then change the schema without its knowledge.
    pub fn is_in_minority(&self) -> bool {
        self.layouts.first().is_none_or(|layout| {
            let down = layout.members.iter().filter(|member| !self.is_alive(member.host));
            down.count() >= majority(layout.members.len())
        })
    }

    /// Returns whether this node owns a token in the newest ring layout, and has finished streaming for that.
    pub fn has_streamed_token(&self, table: TableId, token: Token) -> bool {
        let newest = self.table(table).and_then(|table| table.keyspace.placements.last());
        self.has_streamed && newest.is_some_and(|placed| placed.replicas(token).contains(&self.me))
    }

    /// Returns the quorum requirements of `level` for the given replicas. Local levels are counted in `data_center`, or
    /// else in this node's. Invariant L1: each ring layout has its own names, so a node that moves counts for its old
    /// data centre in one and for its new one in the next.
    pub fn needs(
        &self,
        table: &TableView,
        replicas: &ReplicaSet,
        counted: CountedLayouts,
        level: Consistency,
        data_center: Option<&str>,
    ) -> QuorumRequirements {
        let KeyspaceView { def, placements: placed, read, .. } = &*table.keyspace;
        let counted = match counted {
            CountedLayouts::All => 0..replicas.layouts.len(),
            CountedLayouts::Read => *read..*read + 1,
        };
        let layout = |at: usize| {
            (replicas.layouts.get(at).copied().unwrap_or_default(), replication_under(placed.get(at), def))
        };

        let mut needs = QuorumRequirements::new();
        // Most levels ignore data centres, and save looking them up for each replica.
        if !level.is_local() && level != Consistency::EachQuorum {
            for at in counted {
                CandidateReplicas { layout: layout(at), data_centers: &[], local: "" }
                    .add_needs(level, &mut needs);
            }
            // Invariant L3: ALL must overlap ONE, so it also needs the former owners, which cannot respond.
            if level == Consistency::All {
                needs.iter_mut().for_each(|need| need.required += replicas.former_owners);
            }
            return needs;
        }

        for at in counted {
            let center_of = |host: HostId| placed.get(at)?.layout.data_center_of(host);
            let data_centers: SmallVec<&str, 8> =
                replicas.hosts.iter().map(|host| center_of(*host).unwrap_or("")).collect();
            let local = data_center.or_else(|| center_of(self.me)).unwrap_or(&self.data_center);
            CandidateReplicas { layout: layout(at), data_centers: &data_centers, local }
                .add_needs(level, &mut needs);
        }
        needs
    }
}

/// Returns a function that gives all nodes of a data centre the same latencies, which continue those of `previous`.
fn center_latencies(own_center: &str, previous: Option<&View>) -> impl FnMut(&str) -> Arc<CenterLatencies> {
    let previous = previous.filter(|view| view.data_center == own_center);
    let peers = previous.into_iter().flat_map(|view| view.peers.values());
    let mut known: BTreeMap<_, _> =
        peers.map(|peer| (peer.data_center.clone(), Arc::clone(&peer.center))).collect();
    move |name| {
        let new = || Arc::new(CenterLatencies::new(name != own_center));
        Arc::clone(known.entry(name.to_owned()).or_insert_with(new))
    }
}

/// Builds the members of `layouts`, which keep their health from `previous`.
fn peer_nodes(
    layouts: &[Arc<Layout>],
    addresses: &BTreeMap<HostId, SocketAddr>,
    own_center: &str,
    previous: Option<&View>,
) -> BTreeMap<HostId, Arc<PeerNode>> {
    let mut center_of = center_latencies(own_center, previous);
    let mut peers = BTreeMap::new();
    // Layouts are visited oldest first, so a member's entry in the newest layout wins.
    for member in layouts.iter().flat_map(|layout| layout.members.iter()) {
        let old = previous.and_then(|view| view.peers.get(&member.host));
        let peer = PeerNode {
            host: member.host,
            name: member.name.clone(),
            address: addresses.get(&member.host).copied().unwrap_or(member.internode),
            data_center: member.data_center.clone(),
            rack: member.rack.clone(),
            health: old.map(|old| Arc::clone(&old.health)).unwrap_or_default(),
            center: center_of(&member.data_center),
            slow: old.map(|old| Arc::clone(&old.slow)).unwrap_or_default(),
        };
        peers.insert(member.host, Arc::new(peer));
    }
    peers
}
