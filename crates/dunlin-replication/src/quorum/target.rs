//! Routing of a request under one cluster view, computed once: replicas, quorum requirements and fallback
//! replicas.

use super::fallback_replicas::FallbackReplicas;
use super::tracker::QuorumTally;
use crate::core::ReplicationCore;
use crate::quorum::levels::{Mask, QuorumRequirements, is_strong};
use crate::view::{CountedLayouts, ReplicaSet, TableView, View};
use dunlin_types::{Consistency, HostId, KeyAddress, TableId, Token};
use std::sync::Arc;

/// Replicas, quorum requirements and fallback replicas of a request under one cluster view.
pub struct RequestTarget {
    /// View under which the replicas were chosen.
    pub view: Arc<View>,
    /// Table in that view.
    pub table: TableView,
    /// Token of the key; for a scan, the first token of the sub-range.
    pub token: Token,
    /// Consistency level of the request.
    pub level: Consistency,
    /// Owners under every ring layout that applies to the request.
    pub replicas: ReplicaSet,
    /// Requirements of the level, each of which must be met.
    pub needs: QuorumRequirements,
    /// Fallback replicas for a sloppy-quorum write; empty otherwise.
    pub(crate) fallbacks: FallbackReplicas,
}

impl RequestTarget {
    /// Returns the replicas and quorum requirements of a write, which goes to the owners in every active ring
    /// layout and must meet its consistency level in each.
    pub fn of_write(view: Arc<View>, table: TableView, token: Token, level: Consistency) -> RequestTarget {
        let replicas = view.replicas(&table, token);
        let needs = view.needs(&table, &replicas, CountedLayouts::All, level);
        let fallbacks = FallbackReplicas::choose(&view, &table, &replicas, token);
        RequestTarget { view, table, token, level, replicas, needs, fallbacks }
    }

    /// Returns the replicas and quorum requirements of a read. A monotonic level such as QUORUM must be met
    /// in every active ring layout, so that a value once read stays readable after a topology change. Other
    /// levels apply only to the layout that serves reads.
    pub fn of_read(view: Arc<View>, table: TableView, token: Token, level: Consistency) -> RequestTarget {
        let replicas = view.replicas(&table, token);
        let counted = if is_strong(level) { CountedLayouts::All } else { CountedLayouts::Read };
        let needs = view.needs(&table, &replicas, counted, level);
        RequestTarget { view, table, token, level, replicas, needs, fallbacks: FallbackReplicas::default() }
    }

    /// Like [`RequestTarget::of_read`], for the read that precedes a write. With sloppy quorums the write
    /// succeeds without the replicas that are down, so the read requires no more replicas than are up.
    pub fn of_read_before_write(
        view: Arc<View>,
        table: TableView,
        token: Token,
        level: Consistency,
    ) -> RequestTarget {
        let mut target = RequestTarget::of_read(view, table, token, level);
        if target.table.keyspace.def.sloppy_quorum {
            for need in &mut target.needs {
                need.required = need.required.min((need.members & target.replicas.alive).count_ones());
            }
        }
        target
    }

    /// Recomputes the replicas and quorum requirements of this write for another cluster view. Returns `None`
    /// if the table does not exist there.
    pub fn with_view(&self, view: Arc<View>) -> Option<RequestTarget> {
        let table = view.table(self.table_id())?.clone();
        Some(RequestTarget::of_write(view, table, self.token, self.level))
    }

    /// Returns whether this node's newest ring layout has changed since the request's replicas were chosen.
    pub fn is_layout_stale(&self, core: &ReplicationCore) -> bool {
        core.views.peek().fence.newest != self.view.fence.newest
    }

    /// Returns whether a read must be repeated because of a ring layout change while it ran. At any level
    /// that is so if another layout serves reads now, because the local replica may have deleted the range.
    /// A strong read must also have met its level in the newest layout.
    pub fn is_read_stale(&self, core: &ReplicationCore) -> bool {
        let (then, now) = (self.view.fence, core.views.peek().fence);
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
    pub fn tally(&self) -> QuorumTally {
        QuorumTally::new(self.needs.clone())
    }

    /// Returns whether the replicas with the selected indexes meet the consistency level.
    pub fn is_met_by_indexes(&self, is_selected: impl Fn(&usize) -> bool) -> bool {
        let indexes = (0..self.replicas.hosts.len()).filter(is_selected);
        self.tally().possible_with(indexes.fold(0, |mask, index| mask | 1 << index))
    }

    /// Returns the replicas that count towards the consistency level.
    pub fn counted_hosts(&self) -> impl Iterator<Item = HostId> {
        let counted = self.needs.iter().fold(0, |all: Mask, need| all | need.members);
        self.replicas
            .hosts
            .iter()
            .enumerate()
            .filter(move |(i, _)| counted & 1 << i != 0)
            .map(|(_, host)| *host)
    }

    /// Returns whether the selected replicas meet the consistency level.
    pub fn is_met_by(&self, is_selected: impl Fn(HostId) -> bool) -> bool {
        self.is_met_by_indexes(|index| is_selected(self.replicas.hosts[*index]))
    }
}
