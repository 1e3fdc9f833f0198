//! A cluster of layout chains that tests step manually.

use crate::ring::{bootstrap, grow, member};
use dunlin_ring::{LayoutChain, StagedChange};
use dunlin_types::HostId;
use dunlin_types::schema::Replication;
use std::collections::BTreeSet;

pub const THREE: Replication = Replication::Simple(3);

/// Test cluster in which each node holds a layout chain and is stepped manually.
pub struct ChainCluster {
    pub hosts: Vec<HostId>,
    pub chains: Vec<LayoutChain>,
    pub down: BTreeSet<usize>,
}

impl ChainCluster {
    /// Creates `nodes` nodes that all know the chain; the first `members` of them are members.
    pub fn new(nodes: u64, members: u64) -> ChainCluster {
        let first = bootstrap(16);
        let chain = LayoutChain::bootstrap(if members > 1 { grow(&first, 2..=members) } else { first });
        ChainCluster {
            hosts: (1..=nodes).map(|n| member(n).host).collect(),
            chains: vec![chain; nodes as usize],
            down: BTreeSet::new(),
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

    /// Runs one protocol step on a single node and returns whether its chain changed.
    pub fn step(&mut self, node: usize, live: &BTreeSet<HostId>) -> bool {
        let me = self.hosts[node];
        let chain = &mut self.chains[node];
        let mut changed = chain.propose(me, live, &[]) | chain.acknowledge(me);
        if let Some(candidate) = chain.candidate_to_sync(me) {
            let digest = candidate.digest();
            changed |= chain.set_synced(me, &digest);
        }
        changed | chain.advance(me)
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
