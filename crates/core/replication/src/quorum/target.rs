//! Routing of a request under one cluster view, computed once: replicas, quorum requirements and fallback
//! replicas.

use super::liveness::{Proximity, check_proximity};
use super::tracker::QuorumTally;
use dunlin_peers::core::ReplicationCore;
use dunlin_peers::levels::{QuorumRequirements, is_strong};
use dunlin_peers::mask::Mask;
use dunlin_peers::view::hedge::HedgedOperation;
use dunlin_peers::view::peer::PeerNode;
use dunlin_peers::view::{CountedLayouts, ReplicaSet, TableView, View};
use dunlin_types::{Consistency, HostId, KeyAddress, MonoTime, TableId, Token};
use smallvec::SmallVec;
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

/// Replicas, quorum requirements and fallback replicas of a request under one cluster view.
pub struct RequestTarget {
    /// View under which the replicas were chosen.
    pub view: Arc<View>,
    /// Table in that view.
    pub table: TableView,
    /// Token of the key; for a scan, any of the tokens that have these replicas.
    pub token: Token,
    /// Consistency level of the request.
    pub level: Consistency,
    /// Owners under every ring layout that applies to the request.
    pub replicas: ReplicaSet,
    /// Requirements of the level, each of which must be met.
    pub needs: QuorumRequirements,
    /// Whether fallback replicas may count in place of owners.
    pub(crate) is_sloppy: bool,
    /// Whether the undelivered hints have been read before this read.
    pub(crate) has_read_hints: bool,
    /// Highest number of fallback replicas that have responded in one step of the write to this target.
    fallbacks: AtomicU32,
    /// Whether all live owners have stayed silent in an earlier step of that write.
    is_silent: AtomicBool,
}

impl RequestTarget {
    /// Returns the replicas and quorum requirements of a write, which goes to the owners in every active ring
    /// layout and must meet its consistency level in each.
    pub fn of_write(view: Arc<View>, table: TableView, token: Token, level: Consistency) -> RequestTarget {
        let replicas = view.replicas(&table, token);
        let needs = view.needs(&table, &replicas, CountedLayouts::All, level, None);
        assert!(needs.len() >= replicas.layouts.len(), "invariant L1: a write counts in every active layout");
        RequestTarget::new(view, table, token, level, replicas, needs)
    }

    /// Returns the replicas and quorum requirements of a read. A monotonic level such as QUORUM must be met
    /// in every active ring layout, so that a value once read stays readable after a topology change. Other
    /// levels apply only to the layout that serves reads.
    #[inline]
    pub fn of_read(view: Arc<View>, table: TableView, token: Token, level: Consistency) -> RequestTarget {
        let replicas = view.replicas(&table, token);
        let counted = if is_strong(level) { CountedLayouts::All } else { CountedLayouts::Read };
        let needs = view.needs(&table, &replicas, counted, level, None);
        debug_assert!(
            is_strong(level) || needs.iter().all(|need| need.members.is_subset(replicas.read_mask())),
            "invariant L1: a single replica that is read has finished streaming"
        );
        RequestTarget::new(view, table, token, level, replicas, needs)
    }

    #[inline]
    fn new(
        view: Arc<View>,
        table: TableView,
        token: Token,
        level: Consistency,
        replicas: ReplicaSet,
        needs: QuorumRequirements,
    ) -> RequestTarget {
        RequestTarget {
            view,
            table,
            token,
            level,
            replicas,
            needs,
            is_sloppy: false,
            has_read_hints: false,
            fallbacks: AtomicU32::new(0),
            is_silent: AtomicBool::new(false),
        }
    }

    /// Lets fallback replicas count, if the keyspace has sloppy quorums.
    #[inline]
    pub(crate) fn allow_fallbacks(&mut self) {
        // A hint cannot stand for the tombstone of a counter, which the next increment must read.
        self.is_sloppy = self.table.keyspace.def.sloppy_quorum && !self.table.def.has_counters();
    }

    /// Records that the undelivered hints have been read, except on the `missing` nodes.
    pub(crate) fn record_hints_read(&mut self, missing: &BTreeSet<HostId>) {
        self.has_read_hints = true;
        self.is_sloppy &= missing.is_empty();
        self.needs = self.needs_without(missing);
    }

    /// Returns the requirements of a read without the hints of the `missing` nodes. Each may have a copy in place of an
    /// owner in its data centre, so the read needs one more owner to overlap the same writes.
    pub(crate) fn needs_without(&self, missing: &BTreeSet<HostId>) -> QuorumRequirements {
        let mut needs = self.needs.clone();
        for center in missing.iter().map(|host| self.view.far_center(*host)) {
            for need in &mut needs {
                need.required +=
                    u32::from(self.hosts(need.members).any(|owner| self.view.far_center(owner) == center));
            }
        }
        needs
    }

    /// Records that so many fallback replicas have responded in a step of the write, such as the read before it.
    pub(crate) fn record_fallbacks(&self, count: u32) {
        self.fallbacks.fetch_max(count, Ordering::Relaxed);
    }

    /// Returns the highest number that was [recorded](Self::record_fallbacks).
    #[inline]
    pub(crate) fn fallbacks(&self) -> u32 {
        self.fallbacks.load(Ordering::Relaxed)
    }

    /// Records that all live owners are silent, so that later steps call them without waiting for them again.
    pub(crate) fn record_silent(&self) {
        self.is_silent.store(true, Ordering::Relaxed);
    }

    /// Returns whether that was [recorded](Self::record_silent).
    pub(crate) fn is_silent(&self) -> bool {
        self.is_silent.load(Ordering::Relaxed)
    }

    /// Recomputes the replicas and quorum requirements of this write for another cluster view. Returns `None`
    /// if the table does not exist there.
    pub fn with_view(&self, view: Arc<View>) -> Option<RequestTarget> {
        let table = view.table(self.table_id())?.clone();
        let mut target = RequestTarget::of_write(view, table, self.token, self.level);
        if self.is_sloppy {
            target.allow_fallbacks();
        }
        target.record_fallbacks(self.fallbacks());
        Some(target)
    }

    /// Returns whether this node's newest ring layout has changed since the request's replicas were chosen
    /// (invariant L2).
    #[inline]
    pub fn is_layout_stale(&self, core: &ReplicationCore) -> bool {
        core.views.fence(&self.view).newest != self.view.fence.newest
    }

    /// Returns whether a read must be repeated because of a ring layout change while it ran. At any level
    /// that is so if another layout serves reads now, because the local replica may have deleted the range.
    /// A strong read must also have met its level in the newest layout.
    #[inline]
    pub fn is_read_stale(&self, core: &ReplicationCore) -> bool {
        let then = self.view.fence;
        let now = core.views.fence(&self.view);
        now.read != then.read || (is_strong(self.level) && now.newest != then.newest)
    }

    /// Returns the id of the table.
    pub fn table_id(&self) -> TableId {
        self.table.def.id
    }

    /// Returns the storage address of `key`, which must have this target's token.
    pub fn address<K>(&self, key: K) -> KeyAddress<K> {
        KeyAddress { table: self.table_id(), token: self.token, key }
    }

    /// Returns a counter of responses, initially empty, for the request's quorum requirements.
    #[inline]
    pub fn tally(&self) -> QuorumTally<'_> {
        QuorumTally::new(&self.needs)
    }

    /// Returns the replicas that are up, or that are needed and can have a fallback replica.
    #[inline]
    pub(crate) fn reachable(&self) -> Mask {
        let alive = self.replicas.alive;
        if !self.is_sloppy || self.tally().possible_with(alive) {
            return alive;
        }
        let assigned = FallbackCandidates::new(self).assign(self.missing_beside(alive));
        assigned.iter().fold(alive, |mask, (owner, _)| mask.with(*owner))
    }

    /// Returns whether any node can stand in for an owner.
    pub(crate) fn has_fallbacks(&self) -> bool {
        self.is_sloppy && !FallbackCandidates::new(self).assign(self.counted()).is_empty()
    }

    /// Returns the other replicas of each requirement that the `present` ones do not meet.
    pub(crate) fn missing_beside(&self, present: Mask) -> Mask {
        let unmet = self.needs.iter().filter(|need| !need.is_met_by(present));
        unmet.fold(Mask::EMPTY, |all, need| all | need.members) & !present
    }

    /// Returns whether the replicas with the selected indexes meet the consistency level.
    pub fn is_met_by_indexes(&self, is_selected: impl Fn(&usize) -> bool) -> bool {
        let indexes = (0..self.replicas.hosts.len()).filter(is_selected);
        self.tally().possible_with(indexes.collect())
    }

    /// Returns whether `host` is an owner in the ring layout that serves reads.
    pub(crate) fn is_read_from(&self, host: HostId) -> bool {
        self.replicas.index_of(host).is_some_and(|index| self.replicas.read_mask().contains(index))
    }

    /// Returns the replicas that count towards the consistency level.
    pub fn counted(&self) -> Mask {
        self.needs.iter().fold(Mask::EMPTY, |all, need| all | need.members)
    }

    /// Returns the host ids of the [counted](Self::counted) replicas.
    pub fn counted_hosts(&self) -> impl Iterator<Item = HostId> {
        self.hosts(self.counted())
    }

    /// Returns the replicas that a read may query or repair. At a local level, it stays in its data centre.
    #[inline]
    pub(crate) fn readable(&self) -> Mask {
        if self.view.has_far_peers && self.level.is_local() { self.counted() } else { self.replicas.all() }
    }

    /// Returns the host ids of the replicas in a bit set.
    pub fn hosts(&self, replicas: Mask) -> impl Iterator<Item = HostId> {
        replicas.indexes().map(|index| self.replicas.hosts[index])
    }

    /// Returns the replicas in a bit set, other than this node.
    pub fn peers(&self, replicas: Mask) -> impl Iterator<Item = &PeerNode> {
        let others = self.hosts(replicas).filter(|host| *host != self.view.me);
        others.filter_map(|host| self.view.peers.get(&host).map(|peer| &**peer))
    }

    /// Returns the live, readable replicas in the order in which they are read. Preference goes to owners in the ring
    /// layout that serves reads, then near and responsive replicas, then this node, then the lowest latency.
    pub(crate) fn read_order(&self, core: &Arc<ReplicationCore>, now: MonoTime) -> SmallVec<usize, 6> {
        self.read_order_by(core, now, |host, latency| (host != self.view.me, latency))
    }

    /// Like [`Self::read_order`], but equally suitable replicas are ordered by the `cost` of their host and its latency
    /// in nanoseconds.
    pub(crate) fn read_order_by<K: Ord>(
        &self,
        core: &Arc<ReplicationCore>,
        now: MonoTime,
        cost: impl Fn(HostId, u64) -> K,
    ) -> SmallVec<usize, 6> {
        let RequestTarget { view, replicas, .. } = self;
        let me = core.me();
        let read_mask = replicas.read_mask();
        let mut order = replicas.live_by(|index, host| {
            let Proximity { is_far, latency, responsiveness } = check_proximity(core, view, host, now);
            let rank = responsiveness.rank(is_far && host != me);
            (!read_mask.contains(index), rank, cost(host, latency))
        });

        if view.has_far_peers {
            let readable = self.readable();
            order.retain(|index| readable.contains(*index));
        }
        if core.runtime.buggify("read_order_reversed") {
            order.reverse();
        }
        order
    }

    /// Returns the longest [hedge delay](ReplicationCore::hedge_delay) among this node and `replicas`.
    pub fn hedge_delay(
        &self,
        core: &ReplicationCore,
        replicas: Mask,
        operation: HedgedOperation,
    ) -> Duration {
        let of = |host| core.hedge_delay(&self.view, host, operation);
        // The nodes of one data centre have the same delay.
        let others = if self.view.has_far_peers { replicas } else { Mask::EMPTY };
        self.hosts(others).map(of).fold(of(self.view.me), Duration::max)
    }

    /// Returns whether, according to gossip, `host` is cut off from this node or from too many replicas for the level.
    #[inline]
    pub fn lacks_links(&self, host: HostId) -> bool {
        let view = &*self.view;
        let broken = &view.broken_links;
        let reaches = |other: HostId| {
            view.is_alive(other) && !broken.contains(&(host, other)) && !broken.contains(&(other, host))
        };
        !(broken.is_empty() || reaches(view.me) && self.is_met_by(reaches))
    }

    /// Returns whether the selected replicas meet the consistency level.
    pub fn is_met_by(&self, is_selected: impl Fn(HostId) -> bool) -> bool {
        self.is_met_by_indexes(|index| is_selected(self.replicas.hosts[*index]))
    }
}

/// The live nodes that may still stand in for an owner, in the order of the ring.
pub(super) struct FallbackCandidates<'a> {
    target: &'a RequestTarget,
    hosts: Vec<HostId>,
}

impl<'a> FallbackCandidates<'a> {
    pub fn new(target: &'a RequestTarget) -> Self {
        let RequestTarget { view, replicas, token, .. } = target;
        // A node that joins or leaves stores no counted hints.
        let is_candidate = |host: &HostId| {
            view.is_alive(*host)
                && replicas.index_of(*host).is_none()
                && view.layouts.iter().all(|layout| layout.contains(*host))
        };
        let walk = view.newest_layout().into_iter().flat_map(|layout| layout.walk(*token));
        let mut hosts: Vec<HostId> = walk.filter(is_candidate).collect();
        hosts.sort_by_key(|host| view.is_stalled(*host));
        FallbackCandidates { target, hosts }
    }

    /// Takes the next node in the data centre of each of `owners`, as far as there is one. Returns them with the index
    /// of their owner. No node is taken twice, so none counts twice.
    pub fn assign(&mut self, owners: Mask) -> Vec<(usize, HostId)> {
        let RequestTarget { view, replicas, needs, .. } = self.target;
        let center = |host: &HostId| view.peers.get(host).map(|peer| peer.data_center.as_str());

        // If nodes are scarce, they go to the owners that count in most layouts, and then to those that cannot respond.
        let mut owners: Vec<usize> = owners.indexes().collect();
        owners.sort_by_key(|owner| {
            let counts_in = needs.iter().filter(|need| need.members.contains(*owner)).count();
            (Reverse(counts_in), replicas.alive.contains(*owner))
        });

        let take = |owner: usize| {
            let at = self.hosts.iter().position(|host| center(host) == center(&replicas.hosts[owner]))?;
            Some((owner, self.hosts.remove(at)))
        };
        owners.into_iter().filter_map(take).collect()
    }
}
