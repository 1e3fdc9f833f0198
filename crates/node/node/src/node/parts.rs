//! The dependencies that a node starts from.

use crate::certificates::Certificates;
use crate::config::Config;
use crate::settings::StoreMode;
use dunlin_cluster::{JoinMode, NameResolver};
use dunlin_storage::fs::Fs;
use dunlin_transport::Transport;
use dunlin_transport::routing::WorkerRoutes;
use dunlin_types::runtime::SharedRuntime;
use std::sync::Arc;

/// Dependencies needed to start a node. The node's own addresses in the configuration must be IP literals;
/// the server resolves host names.
pub struct NodeParts {
    /// Node configuration.
    pub config: Config,
    /// The node's workers, at least one. The first is the main worker, which also runs membership and all
    /// background work.
    pub workers: Vec<WorkerParts>,
    /// File system rooted at the data directory.
    pub fs: Arc<dyn Fs>,
    /// Whether the store runs on its own threads or inline.
    pub store_mode: StoreMode,
    /// TLS certificates presented to other nodes and clients; empty in the simulator.
    pub certificates: Arc<Certificates>,
    /// Resolver for the host names of seeds.
    pub names: Arc<dyn NameResolver>,
    /// Way in which the node enters a cluster if it is not yet a member of one.
    pub entry: JoinMode,
    /// Protocol revision that the node announces instead of this build's, so that a test can simulate an upgrade.
    pub earlier_revision: Option<u32>,
}

impl NodeParts {
    /// Replaces each worker's transport with one that chooses among the ports of a peer's workers.
    pub(super) fn route_workers(&mut self) -> Arc<WorkerRoutes> {
        let plain: Vec<_> = self.workers.iter().map(|w| (w.runtime.clone(), w.transport.clone())).collect();
        let routes = WorkerRoutes::new(&plain);
        for (worker, transport) in self.workers.iter_mut().zip(routes.transports()) {
            worker.transport = transport;
        }
        Arc::new(routes)
    }
}

/// Dependencies of one worker of a node.
#[derive(Clone)]
pub struct WorkerParts {
    /// Runtime that provides the clock, timers, tasks and randomness. It runs its tasks on this worker,
    /// whichever thread spawns them. All runtimes of a node have the same monotonic origin.
    pub runtime: SharedRuntime,
    /// Transport for communicating with other nodes. The main worker's has the node's internode address, and
    /// each other one a port of its own on the same IP address.
    pub transport: Arc<dyn Transport>,
}
