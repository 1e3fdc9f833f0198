//! The node as seen by client sessions: readiness, schema changes and request metrics.
//!
//! A single [`Readiness`] decides whether the node serves. [`dunlin_cluster::Membership`] marks it not
//! ready while this node is not a member or knows too little about its cluster, [`dunlin_store::Disk`] while
//! the store rejects writes, and [`crate::Node::drain`] before shutdown.

use crate::observability::metrics::RequestMetrics;
use dunlin_cluster::Membership;
use dunlin_cql::operation::SchemaChange;
use dunlin_query::ClientBackend;
use dunlin_replication::readiness::Readiness;
use dunlin_store::StoreHandle;
use dunlin_types::runtime::BoxFuture;
use dunlin_types::schema::IndexDef;
use dunlin_types::{ClusterError, Consistency, ErrorCode, HostId, TableId};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// Implementation of [`ClientBackend`] for a worker. Separate from the node itself to avoid a reference cycle.
pub(crate) struct NodeBackend {
    pub readiness: Arc<Readiness>,
    pub membership: Arc<Membership>,
    pub store: Arc<StoreHandle>,
    pub metrics: Arc<RequestMetrics>,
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
    ) {
        self.metrics.client_request(operation, consistency, took, code);
    }

    fn record_rejection(&self, code: ErrorCode) {
        self.metrics.client_rejected(code);
    }
}
