//! Checks on internode request handling: a node must not serve requests routed with a ring layout that it has
//! already retired.

use crate::cluster::SimCluster;
use bytes::Bytes;
use dunlin_check::oracle::Rule;
use dunlin_peers::message::{Envelope, MergeReason, ReplicaRequest, ReplicaResponse};
use dunlin_transport::{Handler, Incoming, Lane};
use dunlin_types::runtime::BoxFuture;
use std::sync::{Arc, Weak};

/// Wraps a worker's internode handler to check that the node serves no request routed with a retired ring layout.
pub(in crate::cluster) fn checked_handler(
    cluster: Weak<SimCluster>,
    machine: u32,
    inner: Arc<dyn Handler>,
) -> Arc<dyn Handler> {
    Arc::new(CheckedHandler { cluster, machine, inner })
}

struct CheckedHandler {
    cluster: Weak<SimCluster>,
    machine: u32,
    inner: Arc<dyn Handler>,
}

impl Handler for CheckedHandler {
    fn handle(self: Arc<Self>, incoming: Incoming) -> BoxFuture<'static, Bytes> {
        match self.cluster.upgrade().filter(|_| incoming.lane != Lane::Gossip) {
            Some(cluster) => Box::pin(async move { self.serve(&cluster, incoming).await }),
            None => self.inner.clone().handle(incoming),
        }
    }
}

impl CheckedHandler {
    async fn serve(&self, cluster: &SimCluster, incoming: Incoming) -> Bytes {
        if let Some(rejection) = cluster.disturb_request(self.machine, &incoming.body).await {
            return rejection;
        }
        let Some(running) = cluster.running(self.machine) else {
            return self.inner.clone().handle(incoming).await;
        };
        // A layout may retire without a node, which then rejects its requests only once it knows that.
        let complete = running.node.view().layouts.first().map(|layout| layout.version);
        let may_disturb = cluster.options.moves_data && incoming.lane == Lane::Bulk;
        let retired = layout_version_of(&incoming.body).filter(|version| Some(*version) < complete);
        let response = self.inner.clone().handle(incoming).await;
        if let Some(version) = retired {
            cluster.world.trace_event("request with a retired layout", &[]);
            if !matches!(ReplicaResponse::decode(&response), Ok(ReplicaResponse::Rejected(_))) {
                let name = &running.node.config.node.name;
                cluster.report_violation(
                    Rule::SERVED_RETIRED,
                    format!("{name} served a request routed with retired ring layout {version}"),
                );
            }
        }
        if may_disturb { cluster.disturb_blocks(self.machine, response) } else { response }
    }
}

/// Returns the ring version with which a coordinator routed an encoded read or write; `None` for other
/// internode requests.
fn layout_version_of(body: &Bytes) -> Option<u64> {
    let Envelope { fence, request, .. } = Envelope::decode(body).ok()?;
    match request {
        ReplicaRequest::Read(_)
        | ReplicaRequest::Scan(_)
        | ReplicaRequest::IndexStep(_)
        | ReplicaRequest::ScanStep(_) => Some(fence.read),
        ReplicaRequest::Merge(merge) if merge.reason != MergeReason::Repair => Some(fence.newest.version),
        ReplicaRequest::Coordinate(..) | ReplicaRequest::Offer(_) | ReplicaRequest::Paxos(_) => {
            Some(fence.newest.version)
        }
        _ => None,
    }
}
