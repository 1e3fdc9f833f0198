//! The client's node list and load balancing policy.

use crate::address::{ListedPeer, listed_peers};
use crate::node::{PoolSettings, PooledNode};
use crate::reply::StatementReply;
use parking_lot::RwLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

/// Maximum number of nodes, so that a peer list cannot grow the client without limit.
const NODES_MAX: usize = 1000;

/// The nodes that a client knows, with its round-robin position.
#[derive(Debug)]
pub(crate) struct NodePool {
    pub settings: Arc<PoolSettings>,
    nodes: RwLock<Vec<Arc<PooledNode>>>,
    turn: AtomicUsize,
    /// The data centre in which calls at a local level run: that of the first contact node that could be asked.
    pub home: OnceLock<String>,
}

impl NodePool {
    /// Creates the pool from the contact nodes, of which there must be at least one.
    pub(crate) fn new(given: Vec<String>, settings: Arc<PoolSettings>) -> NodePool {
        let nodes = given.into_iter().map(|addr| Arc::new(PooledNode::new(addr, true, &settings))).collect();
        NodePool { settings, nodes: RwLock::new(nodes), turn: AtomicUsize::new(0), home: OnceLock::new() }
    }

    /// Returns the addresses of all known nodes.
    pub(crate) fn addresses(&self) -> Vec<String> {
        self.nodes.read().iter().map(|node| node.addr.clone()).collect()
    }

    pub(crate) fn len(&self) -> usize {
        self.nodes.read().len()
    }

    /// Returns whether a call may go to a node. At a local level, that must be one in the home data centre, or one whose
    /// data centre has yet to be checked.
    fn is_eligible(&self, node: &PooledNode, is_local: bool) -> bool {
        !is_local
            || self
                .home
                .get()
                .map_or(node.is_contact, |home| node.data_center.get().is_none_or(|own| own == home))
    }

    /// Returns whether a call can go to a node that is not in `tried` and not in backoff.
    pub(crate) fn has_untried(&self, tried: &[Arc<PooledNode>], is_local: bool) -> bool {
        let is_untried = |node: &Arc<PooledNode>| !is_in(node, tried) && node.backoff_until().is_none();
        self.nodes.read().iter().any(|node| self.is_eligible(node, is_local) && is_untried(node))
    }

    /// Picks the node for the next attempt. Prefers nodes that are not in `tried` and not in backoff.
    pub(crate) fn pick(&self, tried: &[Arc<PooledNode>], is_local: bool) -> Arc<PooledNode> {
        let all = self.nodes.read();
        if is_local && let Some(name) = all[0].data_center.get() {
            self.home.get_or_init(|| name.clone());
        }
        let nodes = || all.iter().filter(|node| self.is_eligible(node, is_local));
        let healthy: Vec<&Arc<PooledNode>> = nodes().filter(|node| node.backoff_until().is_none()).collect();
        let untried: Vec<&Arc<PooledNode>> =
            healthy.iter().copied().filter(|node| !is_in(node, tried)).collect();
        let choice = match (untried.is_empty(), healthy.is_empty()) {
            (false, _) if is_local && self.home.get().is_none() => untried.first().copied(),
            (false, _) => self.choose(&untried),
            (true, false) => self.choose(&healthy),
            // All nodes are in backoff: prefer one not tried yet, then the one whose backoff ends first.
            (true, true) => nodes().min_by_key(|node| (is_in(node, tried), node.backoff_until())),
        };
        choice.expect("a contact node is always eligible").clone()
    }

    /// Of the next two nodes in round-robin order, returns the one with fewer statements in flight. Without load
    /// balancing, returns the first node.
    fn choose<'a>(&self, nodes: &[&'a Arc<PooledNode>]) -> Option<&'a Arc<PooledNode>> {
        if !self.settings.load_balancing {
            return nodes.first().copied();
        }
        let turn = self.turn.fetch_add(1, Ordering::Relaxed);
        let first = nodes[turn % nodes.len()];
        // Vary the step, so that every pair of nodes gets compared.
        let step = 1 + (turn / nodes.len()) % (nodes.len() - 1).max(1);
        let second = nodes[(turn + step) % nodes.len()];
        Some(if second.in_flight() < first.in_flight() { second } else { first })
    }

    /// Updates the pool from a node's `system.nodes` rows: adds peers that are up, and removes discovered
    /// nodes that are no longer listed, except the reporting node.
    pub(crate) fn update_from_peers(&self, peers: &StatementReply, reporter: &PooledNode) {
        let Some(listed) = listed_peers(peers) else { return };
        let mut nodes = self.nodes.write();
        nodes.retain(|node| {
            let is_listed = || listed.iter().any(|peer| node.is_at(peer.addr));
            node.is_contact || std::ptr::eq(&**node, reporter) || is_listed()
        });
        for ListedPeer { addr, is_up, data_center } in listed {
            if is_up && nodes.len() < NODES_MAX && !nodes.iter().any(|node| node.is_at(addr)) {
                nodes.push(Arc::new(PooledNode::new(addr.to_owned(), false, &self.settings)));
            }
            if let Some((node, name)) = nodes.iter().find(|node| node.is_at(addr)).zip(data_center) {
                node.data_center.get_or_init(|| name.to_owned());
            }
        }
        // Remove discovered nodes that turn out to be a contact node given by host name.
        let given: Vec<Arc<PooledNode>> = nodes.iter().filter(|node| node.is_contact).cloned().collect();
        nodes.retain(|node| node.is_contact || !given.iter().any(|given| given.is_at(&node.addr)));
    }
}

fn is_in(node: &Arc<PooledNode>, tried: &[Arc<PooledNode>]) -> bool {
    tried.iter().any(|other| Arc::ptr_eq(node, other))
}
