//! Callbacks from the replication layer into membership.

use crate::membership::fetcher::MetadataFetcher;
use crate::rollback::detector::RollbackDetector;
use crate::schema::changes::SchemaChanges;
use crate::schema::distributor::SchemaDistributor;
use dunlin_replication::view::current::PeerSync;
use dunlin_ring::LayoutStamp;
use dunlin_types::runtime::BoxFuture;
use dunlin_types::{ClusterError, HostId, TableId};
use std::sync::Weak;

/// Callbacks through which the replication layer makes membership fetch a peer's newer ring layout, compare
/// or change schemas, or exchange commit log positions. The references are weak to avoid a cycle: these
/// components hold the cluster views that hold this struct.
pub(crate) struct MembershipCallbacks {
    pub(crate) fetcher: Weak<MetadataFetcher>,
    pub(crate) distributor: Weak<SchemaDistributor>,
    pub(crate) rollback: Weak<RollbackDetector>,
    pub(crate) schema: Weak<SchemaChanges>,
}

impl PeerSync for MembershipCallbacks {
    fn on_newer_layout(&self, peer: HostId, _stamp: LayoutStamp) {
        if let Some(fetcher) = self.fetcher.upgrade() {
            fetcher.fetch_from(peer);
        }
    }

    fn compare_schema(&self, peer: HostId) -> BoxFuture<'static, bool> {
        let distributor = self.distributor.upgrade();
        Box::pin(async move {
            let Some(distributor) = distributor else { return false };
            distributor.exchange_schema_with(peer).await
        })
    }

    fn create_paxos_table(&self, base: TableId) -> BoxFuture<'static, Result<(), Box<ClusterError>>> {
        let schema = self.schema.upgrade();
        Box::pin(async move {
            let Some(schema) = schema else { return Ok(()) };
            schema.create_paxos_table(base).await
        })
    }

    fn exchange_progress(&self, peer: HostId) -> BoxFuture<'static, bool> {
        let rollback = self.rollback.upgrade();
        Box::pin(async move {
            let Some(rollback) = rollback else { return false };
            rollback.exchange_progress(peer).await
        })
    }
}
