//! The part of a node that each of its threads has for itself.

use crate::handler::NodeHandler;
use crate::observability::metrics::Metrics;
use dunlin_frontend::text::TextSession;
use dunlin_query::ClientServices;
use dunlin_replication::coordinator::Coordinator;
use dunlin_transport::Transport;
use dunlin_types::runtime::SharedRuntime;
use std::sync::Arc;

/// One of a node's workers: a single-threaded runtime with its own client connections, transport, limits and
/// counters, over the node's shared store and cluster state.
pub struct Worker {
    /// Runtime whose tasks run on this worker. Its wall clock is the time that the cluster agrees on.
    pub runtime: SharedRuntime,
    /// Transport through which this worker calls other nodes.
    pub transport: Arc<dyn Transport>,
    /// Services for the client sessions on this worker.
    pub clients: Arc<ClientServices>,
    /// Coordinator that executes this worker's reads and writes.
    pub coordinator: Coordinator,
    /// Handler for the requests from other nodes that arrive at this worker's transport.
    pub handler: Arc<NodeHandler>,
    /// Counters and latency histograms of this worker's requests.
    pub metrics: Arc<Metrics>,
}

impl Worker {
    /// Creates a client session on this worker.
    pub fn session(&self) -> TextSession {
        TextSession::new(self.clients.clone())
    }
}
