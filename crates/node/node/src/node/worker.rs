//! The part of a node that each of its threads has for itself.

use super::parts::{NodeParts, WorkerParts};
use super::startup::LocalData;
use crate::handler::{Dispatcher, NodeHandler};
use crate::maintenance::reset::ResetMember;
use crate::maintenance::restore::RestoreCalls;
use crate::observability::metrics::RequestMetrics;
use crate::settings;
use dunlin_cluster::Membership;
use dunlin_local_replica::StoreHandle;
use dunlin_planner::operation::SchemaChange;
use dunlin_query::limits::quota::Quota;
use dunlin_query::{ClientBackend, ClientServices, TableAccess};
use dunlin_repair::{Repairer, Responder};
use dunlin_replication::coordinator::Coordinator;
use dunlin_replication::readiness::Readiness;
use dunlin_replication::replica::Replica;
use dunlin_transport::Transport;
use dunlin_types::runtime::{BoxFuture, SharedRuntime};
use dunlin_types::schema::IndexDef;
use dunlin_types::{ClusterError, Consistency, ErrorCode, HostId, TableId};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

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
    /// Receivers to which the handler passes the requests about records.
    pub dispatcher: Dispatcher,
    /// Counters and latency histograms of this worker's requests.
    pub metrics: Arc<RequestMetrics>,
}

impl Worker {
    /// Builds all workers of a node, given the coordinator of the main worker.
    pub(super) fn build_all(
        parts: &NodeParts,
        local: &LocalData,
        membership: &Arc<Membership>,
        main: &Coordinator,
        repairer: &Arc<Repairer>,
    ) -> Vec<Worker> {
        let config = &parts.config;
        let count = parts.workers.len();
        let replica = Replica::new(main.clone(), local.readiness.clone());
        let repair = Arc::new(Responder::of(repairer));
        let quota = Quota::new(config.limits.internode_requests, count);

        let mut workers: Vec<Worker> = Vec::with_capacity(count);
        for (index, WorkerParts { runtime, transport }) in parts.workers.iter().cloned().enumerate() {
            let metrics = Arc::<RequestMetrics>::default();
            let backend = Arc::new(NodeBackend {
                store: local.store.clone(),
                readiness: local.readiness.clone(),
                membership: membership.clone(),
                metrics: metrics.clone(),
            });

            let clients = match workers.first() {
                None => ClientServices::new(main.clone(), backend, settings::clients(config, count)),
                Some(first) => {
                    let gated = membership.gate().gated(transport.clone());
                    let store = local.store.clone().for_worker(&runtime);
                    let core = main.core().for_worker(runtime.clone(), gated, store);
                    first.clients.for_worker(index, main.for_worker(core), backend)
                }
            };

            let coordinator = clients.coordinator.clone();
            debug_assert!(
                Arc::ptr_eq(&coordinator.core().dots, &main.core().dots),
                "invariant V1: all workers number their writes from one counter"
            );
            debug_assert!(
                coordinator.core().actor == local.identity.actor(),
                "invariant V1: all workers write as the current incarnation"
            );

            let dispatcher = Dispatcher {
                core: coordinator.core().clone(),
                replica: replica.for_worker(coordinator.clone()),
                proposer: clients.proposer.clone(),
                watch: clients.watch.replica.clone(),
                repair: repair.clone(),
                repairer: repairer.clone(),
                reset: ResetMember {
                    repairer: repairer.clone(),
                    hints: local.hints.clone(),
                    clocks: local.clocks.clone(),
                },
                store: local.store.clone(),
                restore: RestoreCalls { coordinator: coordinator.clone(), store: local.store.clone() },
            };
            let handler = Arc::new(NodeHandler::new(
                membership.clone(),
                dispatcher.clone(),
                quota.for_worker(),
                metrics.clone(),
            ));
            workers.push(Worker { runtime, transport, clients, coordinator, handler, dispatcher, metrics });
        }
        workers
    }
}

#[cfg(feature = "testing")]
impl Worker {
    /// Creates a client session on this worker.
    pub fn session(&self) -> dunlin_frontend::text::TextSession {
        dunlin_frontend::text::TextSession::new(self.clients.clone())
    }
}

/// Implementation of [`ClientBackend`] for a worker. Separate from the node itself to avoid a reference cycle.
struct NodeBackend {
    readiness: Arc<Readiness>,
    membership: Arc<Membership>,
    store: Arc<StoreHandle>,
    metrics: Arc<RequestMetrics>,
}

impl ClientBackend for NodeBackend {
    fn readiness(&self) -> &Readiness {
        &self.readiness
    }

    fn change_schema(
        &self,
        change: SchemaChange,
        if_needed: bool,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Vec<String>, Box<ClusterError>>> {
        let membership = self.membership.clone();
        Box::pin(async move { membership.schema().change_schema(change, if_needed, timeout).await })
    }

    fn is_index_built(&self, table: TableId, index: &IndexDef) -> bool {
        !index.is_stored()
            || self.store.engine().index_stats(table, index.id).is_some_and(|stats| stats.is_built())
    }

    fn table_size(&self, table: TableId) -> (u64, u64) {
        self.store.engine().table_size(table).unwrap_or_default()
    }

    fn native_address(&self, host: HostId) -> Option<SocketAddr> {
        self.membership.status().cql_address(host)
    }

    fn generation(&self, host: HostId) -> u64 {
        self.membership.status().generation(host)
    }

    fn observe(
        &self,
        operation: &'static str,
        consistency: Option<Consistency>,
        took: Duration,
        code: Option<ErrorCode>,
        access: &TableAccess,
    ) {
        self.metrics.client_request(operation, consistency, took, code, access);
    }

    fn record_rejection(&self, code: ErrorCode) {
        self.metrics.client_rejected(code);
    }
}
