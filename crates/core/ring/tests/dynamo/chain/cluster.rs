//! A cluster of layout chains that tests step manually.

use crate::ring::{bootstrap, facts, grow, member, progress};
use dunlin_ring::{ClusterFacts, Decision, LayoutChain, MemberProgress, StagedChange};
use dunlin_types::HostId;
use dunlin_types::schema::{KeyspaceDef, Replication};
use std::collections::{BTreeMap, BTreeSet};

pub const THREE: Replication = Replication::Simple(3);

/// Makes the decision that is due according to `facts`, if any.
pub fn decide_on(chain: &mut LayoutChain, facts: &ClusterFacts) -> Option<Decision> {
    let (decision, next) = chain.next_decision(facts)?;
    assert!(chain.merge(&next));
    Some(decision)
}

/// Makes the decision that is due once the `live` nodes have done their part, if any.
pub fn decide(
    chain: &mut LayoutChain,
    live: &BTreeSet<HostId>,
    keyspaces: &[KeyspaceDef],
) -> Option<Decision> {
    decide_on(chain, &facts(chain, live, keyspaces))
}

/// Makes decisions until none is due, and returns them. Panics after 20.
pub fn settle(chain: &mut LayoutChain, live: &BTreeSet<HostId>, keyspaces: &[KeyspaceDef]) -> Vec<Decision> {
    let decisions: Vec<_> = std::iter::from_fn(|| decide(chain, live, keyspaces)).take(20).collect();
    assert!(decisions.len() < 20, "the decisions never end: {decisions:?}");
    decisions
}

/// Test cluster in which each node holds a layout chain and is stepped manually.
pub struct ChainCluster {
    pub hosts: Vec<HostId>,
    pub chains: Vec<LayoutChain>,
    pub down: BTreeSet<usize>,
    pub keyspaces: Vec<KeyspaceDef>,
    progress: BTreeMap<HostId, MemberProgress>,
    /// The result of the last decision, which stands in for the Paxos register.
    decided: LayoutChain,
}

impl ChainCluster {
    /// Creates `nodes` nodes that all know the chain; the first `members` of them are members.
    pub fn new(nodes: u64, members: u64) -> ChainCluster {
        let first = bootstrap(16);
        let chain = LayoutChain::bootstrap(if members > 1 { grow(&first, 2..=members) } else { first });
        ChainCluster {
            hosts: (1..=nodes).map(|n| member(n).host).collect(),
            chains: vec![chain.clone(); nodes as usize],
            down: BTreeSet::new(),
            keyspaces: Vec::new(),
            progress: BTreeMap::new(),
            decided: chain,
        }
    }

    pub fn join(&mut self, node: usize) {
        let joining = member(node as u64 + 1);
        self.chains[node].stage(self.hosts[node], self.hosts[node], StagedChange::Join(joining)).unwrap();
    }

    /// Stages the removal of `node` at node `at` and asserts that it is accepted.
    pub fn remove(&mut self, at: usize, node: usize) {
        let by = self.hosts[at];
        assert_eq!(self.chains[at].stage(by, self.hosts[node], StagedChange::Remove), Ok(true));
    }

    pub fn live(&self) -> BTreeSet<HostId> {
        (0..self.hosts.len()).filter(|n| !self.down.contains(n)).map(|n| self.hosts[n]).collect()
    }

    /// Has a node do its part and then propose a decision, if it can. Returns whether anything changed.
    pub fn step(&mut self, node: usize, live: &BTreeSet<HostId>) -> bool {
        let (me, chain) = (self.hosts[node], &mut self.chains[node]);
        let has_reported = self.progress.insert(me, progress(chain)) != Some(progress(chain));
        let is_proposer = chain.proposers(live).any(|host| host == me);
        if !is_proposer || !chain.is_quorum(|host| live.contains(&host), |_| false) {
            return has_reported;
        }
        if chain.epoch() < self.decided.epoch() {
            return chain.merge(&self.decided);
        }

        let facts = ClusterFacts { progress: self.progress.clone(), ..facts(chain, live, &self.keyspaces) };
        let has_decided = decide_on(chain, &facts).is_some();
        if has_decided {
            self.decided = chain.clone();
        }
        has_reported || has_decided
    }

    pub fn exchange(&mut self, a: usize, b: usize) -> bool {
        let theirs = self.chains[a].clone();
        let changed = self.chains[b].merge(&theirs);
        let mine = self.chains[b].clone();
        self.chains[a].merge(&mine) | changed
    }

    /// Steps all live nodes and exchanges their chains until nothing changes. Panics after 200 rounds.
    pub fn converge(&mut self) {
        let nodes: Vec<usize> = (0..self.hosts.len()).filter(|n| !self.down.contains(n)).collect();
        let live = self.live();
        for _ in 0..200 {
            let mut changed = false;
            for &a in &nodes {
                changed |= self.step(a, &live);
                for &b in nodes.iter().filter(|&&b| b != a) {
                    changed |= self.exchange(a, b);
                }
            }
            if !changed {
                return;
            }
        }
        panic!("the chain did not converge: {:#?}", self.chains[0]);
    }

    /// Asserts that all live nodes agree on a completed layout with exactly these members.
    pub fn assert_members(&self, nodes: &[usize]) {
        let expected: BTreeSet<HostId> = nodes.iter().map(|&n| self.hosts[n]).collect();
        for node in (0..self.hosts.len()).filter(|n| !self.down.contains(n)) {
            let chain = &self.chains[node];
            assert!(!chain.in_transition(), "node {node}: {chain:#?}");
            let members: BTreeSet<HostId> = chain.completed().members.iter().map(|m| m.host).collect();
            assert_eq!(members, expected, "node {node}");
            assert_eq!(chain.digest(), self.chains[nodes[0]].digest());
        }
    }
}
