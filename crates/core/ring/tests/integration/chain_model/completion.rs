//! Checks that a change completes while a member is absent, unless [`LayoutChain::waits_for`] names that member.

use super::Scenario;
use super::history::{Epoch, Reports, facts};
use super::view::VnodeView;
use crate::search::{NodeSet, has, is_subset, nodes_of, set_of};
use dunlin_ring::{ClusterFacts, LayoutChain, StagedChange};

/// Returns the nodes that are needed: without one of them, the requested changes do not complete from some epoch.
pub(super) fn needed_nodes(scenario: &Scenario, tree: &[Epoch]) -> NodeSet {
    let is_needed = |node: &usize| tree.iter().any(|epoch| !completes(scenario, epoch.chain.clone(), *node));
    set_of(nodes_of(scenario.all()).filter(is_needed))
}

/// Runs the protocol without the node `absent` and those that are being removed. Returns whether all changes complete.
fn completes(scenario: &Scenario, mut chain: LayoutChain, absent: usize) -> bool {
    let dead =
        scenario.nodes_where(|host| chain.staging().change(host).is_some_and(StagedChange::declares_dead));
    let live = scenario.all() & !dead & !(1 << absent);
    let awaited = chain.waits_for(&scenario.hosts(live), &scenario.keyspaces);

    while chain.is_quorum(|host| scenario.is_in(live, host), |_| false) {
        let streamed = able_to_stream(scenario, &chain, live);
        let reports = Reports { know_epoch: live, streamed, gains_marked: live, handed_over: live };
        let facts =
            ClusterFacts { live: scenario.hosts(live), ..facts(scenario, &chain, reports, !streamed) };
        let Some((_, next)) = chain.next_decision(&facts) else { break };
        assert!(next.epoch() < 30, "the decisions never end");
        chain = next;
    }

    let is_complete =
        !chain.in_transition() && chain.pending_changes().count() + chain.pending_keyspaces().count() == 0;
    let still_awaited = chain.waits_for(&scenario.hosts(live), &scenario.keyspaces);
    assert_eq!(still_awaited, scenario.hosts(if is_complete { 0 } else { 1 << absent }), "{chain:#?}");
    assert!(!is_complete || awaited.is_empty(), "node {absent} is awaited, but not needed: {chain:#?}");
    is_complete
}

/// Returns the `live` nodes that have enough live sources, or a live new owner to push to, for every vnode.
fn able_to_stream(scenario: &Scenario, chain: &LayoutChain, live: NodeSet) -> NodeSet {
    let Some(layout) = chain.layout_to_stream() else { return live };
    let views: Vec<_> = layout.vnodes.iter().map(|vnode| VnodeView::new(scenario, chain, vnode)).collect();
    let is_able = |node: usize, view: &VnodeView| {
        let must_push = has(view.owners[0] & !view.owners[1], node);
        view.sources[node].iter().any(|sources| is_subset(*sources, live))
            && (!must_push || view.owners[1] & live != 0)
    };
    set_of(nodes_of(live).filter(|node| views.iter().all(|view| is_able(*node, view))))
}
