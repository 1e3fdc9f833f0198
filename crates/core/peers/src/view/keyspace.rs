//! The part of a cluster view that describes one keyspace: its replica placement in each active ring layout.

use dunlin_ranges::purge::OwnedVnode;
use dunlin_ring::{Layout, LayoutStamp, MissedTransfers, Placement};
use dunlin_types::schema::Replication;
use dunlin_types::{HostId, KeyspaceDef, Token, TokenRange, TokenRanges};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

/// Maximum length of [`KeyspaceView::retired`].
const RETIRED_LAYOUTS_MAX: usize = 4;

/// An active ring layout with a keyspace's replica placement in it.
#[derive(Clone, Debug)]
pub struct LayoutPlacement {
    /// One of the ring layouts (versions of the token ring) in effect.
    pub layout: Arc<Layout>,
    /// Replicas of the keyspace for each vnode of the ring layout.
    pub placement: Arc<Placement>,
}

impl LayoutPlacement {
    /// Returns the replicas of a token in preference order.
    #[inline]
    pub fn replicas(&self, token: Token) -> &[HostId] {
        self.placement.replicas(self.layout.vnode_of(token))
    }
}

/// A keyspace with its replica placement in each active ring layout.
#[derive(Clone, Debug)]
pub struct KeyspaceView {
    /// Definition of the keyspace.
    pub def: KeyspaceDef,
    /// Placement in each active ring layout, oldest first.
    pub placements: Vec<LayoutPlacement>,
    /// Index into `placements` of the ring layout that serves reads.
    pub read: usize,
    /// The last few predecessors of the oldest active ring layout, newest first. Only those are known that this node
    /// has used since it started, and since the definition's replication changed.
    pub retired: Vec<Arc<Layout>>,
    /// The view's missed transfers, on which `owned` and `groups` depend.
    missed: Arc<MissedTransfers>,
    /// Vnodes owned by this node, computed lazily. Shared by all tables of the keyspace and all cluster views
    /// with the same placements and missed transfers.
    pub(super) owned: Arc<OnceLock<Vec<OwnedVnode>>>,
    /// Result of [`KeyspaceView::replica_groups`], shared like `owned`.
    groups: Arc<OnceLock<Vec<TokenRanges>>>,
}

impl KeyspaceView {
    pub(super) fn build(
        def: &KeyspaceDef,
        layouts: &[Arc<Layout>],
        read: usize,
        missed: &Arc<MissedTransfers>,
        old: Option<&Arc<KeyspaceView>>,
    ) -> KeyspaceView {
        // A placement takes a walk of the ring for each vnode, and most new views have the same layouts.
        let mut placed = Vec::with_capacity(layouts.len());
        for layout in layouts {
            let reused = old.and_then(|k| {
                k.placements.iter().find(|p| {
                    Arc::ptr_eq(&p.layout, layout) || LayoutStamp::of(&p.layout) == LayoutStamp::of(layout)
                })
            });
            let new = || Arc::new(Placement::new(layout, layout.replication_of(def)));
            let placement = reused.map_or_else(new, |reused| Arc::clone(&reused.placement));
            placed.push(LayoutPlacement { layout: Arc::clone(layout), placement });
        }

        let same = |old: &&Arc<KeyspaceView>| {
            let placements = |placed: &[LayoutPlacement]| -> Vec<_> {
                placed.iter().map(|p| Arc::as_ptr(&p.placement)).collect()
            };
            placements(&old.placements) == placements(&placed) && old.missed == *missed
        };
        let (owned, groups) =
            old.filter(same).map(|old| (old.owned.clone(), old.groups.clone())).unwrap_or_default();

        let mut known: Vec<&Arc<Layout>> = Vec::new();
        if let Some(old) = old {
            known.extend(old.retired.iter().chain(old.placements.iter().map(|placed| &placed.layout)));
        }
        let lineage = std::iter::successors(layouts.first(), |child| {
            known.iter().copied().find(|layout| layout.digest() == child.parent)
        });
        let retired = lineage.skip(1).take(RETIRED_LAYOUTS_MAX).cloned().collect();
        let missed = Arc::clone(missed);
        KeyspaceView { def: def.clone(), placements: placed, read, retired, missed, owned, groups }
    }

    /// Returns the data centres that have a counter shard of their own: none unless the keyspace has replicas in
    /// several, and then those that have replicas in every active ring layout.
    pub fn local_shards(&self) -> impl Iterator<Item = &str> {
        let centers = move |at: usize| {
            let factors = match replication_under(self.placements.get(at), &self.def) {
                Replication::NetworkTopology(factors) => Some(factors),
                Replication::Simple(_) => None,
            };
            factors.into_iter().flatten().filter(|(_, factor)| **factor > 0).map(|(name, _)| name.as_str())
        };
        let layouts = 0..self.placements.len();
        let has_several = layouts.clone().any(|at| centers(at).count() > 1);
        centers(0).filter(move |name| {
            has_several && layouts.clone().all(|at| centers(at).any(|other| other == *name))
        })
    }

    /// Returns whether the current topology change has given a keyspace with one data centre its
    /// [local shards](Self::local_shards).
    pub fn is_gaining_shards(&self) -> bool {
        let Replication::NetworkTopology(factors) = replication_under(self.placements.first(), &self.def)
        else {
            return false;
        };
        factors.values().filter(|factor| **factor > 0).count() == 1 && self.local_shards().next().is_some()
    }

    /// Divides the ring into non-empty sets of tokens that have the same replicas in each active ring layout, and the
    /// same former owners.
    pub fn replica_groups(&self) -> &[TokenRanges] {
        self.groups.get_or_init(|| {
            let Some(LayoutPlacement { layout, .. }) = self.placements.last() else { return Vec::new() };
            let mut groups = BTreeMap::<(Vec<BTreeSet<&HostId>>, Vec<HostId>), Vec<TokenRange>>::new();
            for range in layout.vnodes.iter().map(|vnode| layout.range_of(vnode)) {
                let owners =
                    self.placements.iter().map(|placed| placed.replicas(range.first).iter().collect());
                let former_owners = self.missed.former_owners(&self.def, range.first);
                groups.entry((owners.collect(), former_owners.collect())).or_default().push(range);
            }
            groups.into_values().map(TokenRanges::from).collect()
        })
    }
}

/// Returns a keyspace's replication strategy in a ring layout, or the one in its definition if there is no
/// layout.
pub(super) fn replication_under<'a>(
    placed: Option<&'a LayoutPlacement>,
    def: &'a KeyspaceDef,
) -> &'a Replication {
    placed.map_or(&def.replication, |placed| placed.layout.replication_of(def))
}
