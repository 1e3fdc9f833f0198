//! The calls of a restore to the members.

use super::serve::serve;
use dunlin_local_replica::StoreHandle;
use dunlin_peers::core::decode_response;
use dunlin_peers::message::restore::{RestoreReply, RestoreRequest};
use dunlin_peers::message::{ReplicaRequest, ReplicaResponse};
use dunlin_replication::coordinator::Coordinator;
use dunlin_transport::Lane;
use dunlin_types::HostId;
use dunlin_types::runtime::timeout;
use std::sync::Arc;
use std::time::Duration;

/// Timeout for a member's response, and for reading or writing one record.
pub(super) const STEP_TIMEOUT: Duration = Duration::from_secs(10);
/// Time after which a request to restore a slice begins no further batch.
pub(super) const SLICE_TIME: Duration = Duration::from_secs(20);
/// Timeout for the response to such a request, whose last batch may be written one by one.
const SLICE_TIMEOUT: Duration = Duration::from_secs(300);

/// A node's means to read snapshots and write records.
#[derive(Clone)]
pub struct RestoreCalls {
    /// The coordinator of the worker on which the restore runs.
    pub coordinator: Coordinator,
    /// The node's store.
    pub store: Arc<StoreHandle>,
}

impl RestoreCalls {
    /// Sends a request to a member, which may be this node. An error is a sentence about that member.
    pub(super) async fn call(&self, host: HostId, request: RestoreRequest) -> Result<RestoreReply, String> {
        let core = self.coordinator.core();
        let view = core.views.load();
        let node = view.name_of(host);
        let reply = if host == core.me() {
            let reply = timeout(&*core.runtime, STEP_TIMEOUT, serve(core, &self.store, request)).await;
            reply.unwrap_or_else(|| Err("timeout".to_owned()))
        } else {
            view.why_unreachable(host).map_or(Ok(()), Err)?;
            let peer = view.peers.get(&host).ok_or_else(|| format!("{node} has left the cluster"))?;
            // Batches may fill the bulk lane.
            let lane = if matches!(request, RestoreRequest::Horizon(_)) { Lane::Request } else { Lane::Bulk };
            let limit =
                if matches!(request, RestoreRequest::Merge(_)) { SLICE_TIMEOUT } else { STEP_TIMEOUT };
            let body = view.encode(ReplicaRequest::Restore(Box::new(request)));
            match decode_response(core.transport.call(peer.address, lane, body, limit).await) {
                Ok(ReplicaResponse::Restore(reply)) => reply.map(|reply| *reply),
                Ok(ReplicaResponse::Rejected(rejection)) => Err(rejection.to_string()),
                Ok(_) => Err("unexpected response".to_owned()),
                Err(error) => Err(error.outcome().name().to_owned()),
            }
        };
        reply.map_err(|error| format!("the request to {node} failed ({error})"))
    }
}
