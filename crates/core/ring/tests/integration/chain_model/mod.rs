//! Model checker for topology changes: follows one write to one vnode through every order of events in a small cluster.
//!
//! The decisions, fences and sources are those of a real node. The model assumes that the members agree on each
//! decision, which [`crate::voter_model`] checks. [`history`] finds the sequences of decisions, whatever the proposers
//! believe. [`replicas`] has what the nodes do meanwhile, and the invariants. [`completion`] checks that a change
//! completes while a member is absent.
//!
//! Any node may lag for ever or skip epochs, and a coordinator may know any epoch. A write reaches its replicas one by
//! one, at any time. A read, and a node's streaming, are single steps. Lost disks and purging are not modelled.

mod completion;
mod history;
mod replicas;
mod scenarios;
mod view;

use crate::ring::{bootstrap_with, join, keyspace, member_in};
use crate::search::{NodeSet, has, nodes_of, set_of};
use dunlin_ring::{LayoutChain, Member, StagedChange};
use dunlin_types::HostId;
use dunlin_types::schema::{KeyspaceDef, Replication};
use std::collections::BTreeSet;

const NODES_MAX: usize = 6;

/// A request of an operator or a node.
#[derive(Clone, Debug)]
enum Request {
    Join(usize),
    Leave(usize),
    Remove(usize),
    Replace { dead: usize, by: usize },
    Abort(usize),
    Replicate(Replication),
}

/// A cluster with one keyspace, and the changes that are requested of it.
struct Scenario {
    /// The members, followed by the nodes that may join.
    nodes: Vec<Member>,
    members: usize,
    keyspaces: [KeyspaceDef; 1],
    /// Made in this order, each at any time or never.
    requests: Vec<Request>,
    /// Number of changes that may begin, including those that are dropped.
    begins_max: usize,
}

impl Scenario {
    /// Creates a scenario with a node in each of the `centers`, of which the first `members` are members.
    fn new(centers: &[&str], members: usize, replication: Replication, requests: &[Request]) -> Scenario {
        Scenario {
            nodes: centers.iter().zip(1..).map(|(center, number)| member_in(number, "r1", center)).collect(),
            members,
            keyspaces: [KeyspaceDef { replication, ..keyspace(1) }],
            requests: requests.to_vec(),
            begins_max: 2,
        }
    }

    fn first_chain(&self) -> LayoutChain {
        let first = bootstrap_with(self.nodes.len().next_power_of_two() as u32, self.nodes[0].clone());
        LayoutChain::bootstrap(join(&first, self.nodes[1..self.members].to_vec()))
    }

    /// Makes a request, and returns whether it is valid at this time.
    fn request(&self, chain: &mut LayoutChain, request: &Request) -> bool {
        let by = self.nodes[0].host;
        let (node, change) = match request {
            Request::Join(node) => (node, StagedChange::Join(self.nodes[*node].clone())),
            Request::Leave(node) => (node, StagedChange::Leave),
            Request::Remove(node) => (node, StagedChange::Remove),
            Request::Replace { dead, by } => (dead, StagedChange::Replace(self.nodes[*by].clone())),
            Request::Abort(node) => return chain.abort(self.nodes[*node].host).is_ok(),
            Request::Replicate(wanted) => {
                return chain.stage_keyspace(by, &self.keyspaces[0], wanted.clone());
            }
        };
        chain.stage(by, self.nodes[*node].host, change).is_ok()
    }

    fn all(&self) -> NodeSet {
        set_of(0..self.nodes.len())
    }

    /// Returns the nodes whose data an operator may give up.
    fn given_up(&self) -> NodeSet {
        set_of(self.requests.iter().filter_map(|request| match request {
            Request::Remove(dead) | Request::Replace { dead, .. } => Some(*dead),
            _ => None,
        }))
    }

    fn nodes_where(&self, holds: impl Fn(HostId) -> bool) -> NodeSet {
        set_of((0..self.nodes.len()).filter(|node| holds(self.nodes[*node].host)))
    }

    fn hosts(&self, set: NodeSet) -> BTreeSet<HostId> {
        nodes_of(set).map(|node| self.nodes[node].host).collect()
    }

    fn is_in(&self, set: NodeSet, host: HostId) -> bool {
        self.nodes.iter().position(|member| member.host == host).is_some_and(|node| has(set, node))
    }
}
