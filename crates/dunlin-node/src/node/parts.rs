//! The dependencies that a node starts from, and the errors that prevent a start.

use crate::certificates::Certificates;
use crate::config::{Config, ConfigError};
use crate::settings::StoreMode;
use dunlin_cluster::identity::IdentityError;
use dunlin_cluster::{JoinMode, MembershipError, NameResolver};
use dunlin_storage::EngineError;
use dunlin_storage::fs::Fs;
use dunlin_transport::Transport;
use dunlin_transport::routing::WorkerRoutes;
use dunlin_types::runtime::SharedRuntime;
use std::io;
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

/// Error that prevents a node from starting.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The configuration is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// [`NodeParts::workers`] is empty.
    #[error("a node needs at least one worker")]
    NoWorker,
    /// The data directory cannot be used.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The storage engine cannot be opened.
    #[error("cannot open the store in {dir}: {source}")]
    Store {
        /// The data directory.
        dir: String,
        /// Underlying engine error.
        source: EngineError,
    },
    /// A file with the node's own state cannot be read, written or checked against its digest.
    #[error("cannot start the node: failed to {action} in data directory {dir}: {source}")]
    StateFile {
        /// Operation that failed, with the files and their purpose.
        action: &'static str,
        /// The data directory.
        dir: String,
        /// Underlying I/O error.
        source: io::Error,
    },
    /// The stored token ring or schema cannot be loaded.
    #[error(transparent)]
    Membership(#[from] MembershipError),
    /// The hint store cannot be opened.
    #[error("cannot open the hint store: {0}")]
    Hints(io::Error),
    /// The store's threads cannot be started.
    #[error("cannot start the store's threads: {0}")]
    Threads(io::Error),
}
