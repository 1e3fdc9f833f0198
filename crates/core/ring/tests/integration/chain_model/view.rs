//! The view of one vnode in one epoch.

use super::{NODES_MAX, Scenario};
use crate::ring::fence;
use crate::search::{NodeSet, minimal_subsets, set_of};
use dunlin_ring::{
    Fence, Layout, LayoutChain, MissedRanges, OwnerChange, Placement, Vnode, missing_from_majority,
};
use dunlin_types::{HostId, Token};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The owners of a vnode in one epoch, and the transfers that are due.
pub(super) struct VnodeView {
    pub fence: Fence,
    /// Owners in each layout that receives writes.
    pub owners: Vec<NodeSet>,
    /// Owners in the layout that serves reads.
    pub read_owners: NodeSet,
    pub is_streaming: bool,
    /// For each node, the least sets of nodes that it may pull from. Only the empty set if it need not pull.
    pub sources: Vec<Vec<NodeSet>>,
    pub gains: Missed,
    pub handovers: Missed,
}

/// Missed transfers of one kind.
pub(super) struct Missed {
    /// For each node, the epoch of its entry; zero if it has none.
    pub epochs: [u8; NODES_MAX],
    /// The nodes whose entries include the vnode.
    pub nodes: NodeSet,
}

impl VnodeView {
    pub fn new(scenario: &Scenario, chain: &LayoutChain, vnode: Vnode) -> VnodeView {
        let (def, range) = (&scenario.keyspaces[0], chain.completed().range_of(vnode));
        let place = |layout: &Arc<Layout>| Placement::new(layout, layout.replication_of(def));
        let placements: Vec<Placement> = chain.write_layouts().iter().map(place).collect();
        let owners_in =
            |placed: &Placement| scenario.nodes_where(|host| placed.replicas(vnode).contains(&host));
        let owners: Vec<NodeSet> = placements.iter().map(owners_in).collect();

        let change = chain.layout_to_stream().and_then(|new| {
            let replications = (chain.completed().replication_of(def), new.replication_of(def));
            OwnerChange::between(replications, (chain.completed(), &placements[0]), (new, &placements[1]))
                .find(|change| change.range == range)
        });
        let sources_of = |host: HostId| match change.filter(|change| change.after.contains(&host)) {
            Some(change) => minimal_subsets(owners[0], |set| is_enough(scenario, &change, host, set)),
            None => vec![0],
        };

        VnodeView {
            fence: fence(chain),
            read_owners: owners[usize::from(chain.is_switched())],
            is_streaming: chain.layout_to_stream().is_some(),
            sources: scenario.nodes.iter().map(|member| sources_of(member.host)).collect(),
            gains: Missed::new(scenario, &chain.missed().gains, range.first),
            handovers: Missed::new(scenario, &chain.missed().handovers, range.first),
            owners,
        }
    }

    pub fn in_transition(&self) -> bool {
        self.owners.len() > 1
    }

    pub fn newest_owners(&self) -> NodeSet {
        self.owners[self.owners.len() - 1]
    }
}

/// Returns whether the new owner `host` has pulled enough once it has pulled from `sources`.
fn is_enough(scenario: &Scenario, change: &OwnerChange<'_>, host: HostId, sources: NodeSet) -> bool {
    let is_lost = |host| change.new.removed.contains(&host);
    [change.before, &change.local_sources(host)]
        .iter()
        .all(|group| missing_from_majority(group, is_lost, |host| scenario.is_in(sources, host)).is_empty())
}

impl Missed {
    fn new(scenario: &Scenario, entries: &BTreeMap<HostId, MissedRanges>, token: Token) -> Missed {
        let entry = |node: usize| entries.get(&scenario.nodes.get(node)?.host);
        let includes =
            |node: &usize| entry(*node).is_some_and(|of| of.contains(&scenario.keyspaces[0], token));
        Missed {
            epochs: std::array::from_fn(|node| entry(node).map_or(0, |ranges| ranges.epoch as u8)),
            nodes: set_of((0..NODES_MAX).filter(includes)),
        }
    }
}
