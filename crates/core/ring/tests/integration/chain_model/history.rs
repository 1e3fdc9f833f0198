//! The tree of all sequences of decisions in a scenario, from the real [`LayoutChain::next_decision`].

use super::Scenario;
use crate::search::{NodeSet, has, is_subset, subsets};
use dunlin_ring::{ClusterFacts, Decision, LayoutChain, MemberProgress, Obstacle};

/// The nodes whose reports have reached a proposer.
#[derive(Clone, Copy, Default)]
pub(super) struct Reports {
    pub know_epoch: NodeSet,
    pub streamed: NodeSet,
    pub gains_marked: NodeSet,
    pub handed_over: NodeSet,
}

impl Reports {
    pub fn are_among(self, other: Reports) -> bool {
        is_subset(self.know_epoch, other.know_epoch)
            && is_subset(self.streamed, other.streamed)
            && is_subset(self.gains_marked, other.gains_marked)
            && is_subset(self.handed_over, other.handed_over)
    }
}

/// A decision that may end an epoch.
pub(super) struct Branch {
    pub decision: Decision,
    /// The reports that it takes, at least.
    pub needs: Reports,
    /// Position of the next epoch in the tree.
    pub next: usize,
}

/// One epoch of one sequence of decisions.
pub(super) struct Epoch {
    pub chain: LayoutChain,
    /// Positions in the tree of all epochs so far, including this one.
    pub path: Vec<usize>,
    pub branches: Vec<Branch>,
    requests_made: usize,
    begins: usize,
}

/// Returns the epochs of all sequences of decisions. The first is the root of the tree.
pub(super) fn all_epochs(scenario: &Scenario) -> Vec<Epoch> {
    let chain = scenario.first_chain();
    let mut tree = vec![Epoch { chain, path: vec![0], branches: Vec::new(), requests_made: 0, begins: 0 }];
    let mut at = 0;
    while at < tree.len() {
        let mut chain = tree[at].chain.clone();
        for requests_made in tree[at].requests_made.. {
            add_branches(scenario, &mut tree, at, &chain, requests_made);
            let request = scenario.requests.get(requests_made);
            if !request.is_some_and(|request| scenario.request(&mut chain, request)) {
                break;
            }
        }
        at += 1;
    }
    tree
}

/// Adds what a proposer may decide in the epoch `at`, when its chain has the first `requests_made` requests.
fn add_branches(
    scenario: &Scenario,
    tree: &mut Vec<Epoch>,
    at: usize,
    chain: &LayoutChain,
    requests_made: usize,
) {
    for (needs, facts) in beliefs(scenario, chain) {
        let Some((decision, chain)) = chain.next_decision(&facts) else { continue };
        let begins = tree[at].begins + usize::from(decision == Decision::Begin);

        // More reports or earlier requests add nothing if they lead to the same state: both can still follow.
        let is_same = |branch: &&Branch| {
            let other = &tree[branch.next].chain;
            (other.write_layouts(), other.is_switched(), other.missed())
                == (chain.write_layouts(), chain.is_switched(), chain.missed())
        };
        let mut same = tree[at].branches.iter().filter(is_same);
        if begins > scenario.begins_max || same.clone().any(|branch| branch.needs.are_among(needs)) {
            continue;
        }

        let known = same.find(|branch| tree[branch.next].chain == chain).map(|branch| branch.next);
        let next = known.unwrap_or_else(|| {
            let path = [&tree[at].path[..], &[tree.len()]].concat();
            tree.push(Epoch { chain, path, branches: Vec::new(), requests_made, begins });
            tree.len() - 1
        });
        tree[at].branches.push(Branch { decision, needs, next });
    }
}

/// Returns what a proposer may believe, with the reports that this rests on. Fewer reports come first.
fn beliefs(scenario: &Scenario, chain: &LayoutChain) -> Vec<(Reports, ClusterFacts)> {
    let none = Reports::default();
    let mut beliefs = Vec::new();
    for live in subsets(scenario.all()) {
        beliefs.push((none, ClusterFacts { live: scenario.hosts(live), ..facts(scenario, chain, none, 0) }));
    }

    // The nodes that are not done seem down, failing or overdue.
    for done in subsets(scenario.all()).filter(|_| chain.in_transition()) {
        let reports =
            Reports { know_epoch: done, streamed: if chain.is_switched() { 0 } else { done }, ..none };
        let all_up = facts(scenario, chain, reports, 0);
        beliefs.push((reports, ClusterFacts { live: scenario.hosts(done), ..all_up.clone() }));
        beliefs.push((reports, facts(scenario, chain, reports, !done)));
        beliefs.push((reports, ClusterFacts { is_overdue: true, ..all_up }));
    }

    for gains_marked in subsets(scenario.nodes_where(|host| chain.missed().gains.contains_key(&host))) {
        for handed_over in subsets(scenario.nodes_where(|host| chain.missed().handovers.contains_key(&host)))
        {
            let reports = Reports { gains_marked, handed_over, ..none };
            beliefs.push((reports, facts(scenario, chain, reports, 0)));
        }
    }
    beliefs
}

/// Returns the facts of a proposer that sees all nodes up.
pub(super) fn facts(
    scenario: &Scenario,
    chain: &LayoutChain,
    reports: Reports,
    failing: NodeSet,
) -> ClusterFacts {
    let progress_of = |node: usize| {
        let reported = |set: NodeSet, number: u64| if has(set, node) { number } else { 0 };
        MemberProgress {
            epoch: reported(reports.know_epoch, chain.epoch()),
            streamed: reported(reports.streamed, chain.newest().version),
            obstacle: has(failing, node).then_some(Obstacle::Failure),
            gains_marked: reported(reports.gains_marked, chain.epoch()),
            handed_over: reported(reports.handed_over, chain.epoch()),
        }
    };
    ClusterFacts {
        live: scenario.hosts(scenario.all()),
        progress: scenario.nodes.iter().enumerate().map(|(node, at)| (at.host, progress_of(node))).collect(),
        keyspaces: scenario.keyspaces.to_vec(),
        ..ClusterFacts::default()
    }
}
