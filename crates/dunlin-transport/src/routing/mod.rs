//! Choice of the port to which each worker of a node sends its requests, over any [`Transport`].
//!
//! Each worker has a transport with a port of its own, and worker 0 has the node's main address. Callers name
//! a peer by its main address. A call on [`Lane::Request`](crate::Lane::Request) from worker `i` goes to
//! worker `(i + offset) mod M` of a peer that has `M` workers, so it changes threads on neither node. The
//! offset differs among nodes, so that callers with few workers do not all load the same workers of a peer.
//!
//! Such a direct route is used only while it is known to answer (`route`). Until then, on the other lanes, and to
//! a peer that announces no ports, a call goes from worker 0's transport to the peer's main address, which is
//! the only path that a firewall must allow.

mod route;
mod worker;

pub use worker::PeerPorts;

use crate::interface::Transport;
use dunlin_types::runtime::SharedRuntime;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use worker::WorkerTransport;

/// The routes of all workers of a node to the workers of its peers.
pub struct WorkerRoutes {
    workers: Vec<Arc<WorkerTransport>>,
}

impl WorkerRoutes {
    /// Creates the routes, initially none, over each worker's runtime and transport, starting with worker 0.
    pub fn new(workers: &[(SharedRuntime, Arc<dyn Transport>)]) -> WorkerRoutes {
        let worker = |index| Arc::new(WorkerTransport::new(index, &workers[index], &workers[0]));
        WorkerRoutes { workers: (0..workers.len()).map(worker).collect() }
    }

    /// Returns for each worker the transport to use in place of its own.
    pub fn transports(&self) -> impl Iterator<Item = Arc<dyn Transport>> {
        self.workers.iter().map(|worker| Arc::clone(worker) as Arc<dyn Transport>)
    }

    /// Returns the port of each of this node's workers, for announcement to its peers.
    pub fn ports(&self) -> Vec<u16> {
        self.workers.iter().map(|worker| worker.local_addr().port()).collect()
    }

    /// Sets the peers that have direct routes. New routes start to probe, and unchanged ones keep their state.
    /// `offset` is a hash of this node's host id.
    pub fn set_peers(&self, peers: &[PeerPorts], offset: u64) {
        self.workers.iter().for_each(|worker| worker.set_peers(peers, offset));
    }

    /// Returns, by peer name, the addresses that workers of this node cannot call although the peer answers
    /// at its main address, one for each such worker.
    pub fn blocked(&self) -> BTreeMap<String, Vec<SocketAddr>> {
        let mut blocked: BTreeMap<String, Vec<SocketAddr>> = BTreeMap::new();
        for (name, address) in self.workers.iter().flat_map(|worker| worker.blocked()) {
            blocked.entry(name).or_default().push(address);
        }
        blocked
    }
}
