//! Cluster-wide snapshot: every member snapshots its tables under the same name.

use crate::core::{ReplicationCore, decode_response};
use crate::message::{ReplicaRequest, ReplicaResponse};
use crate::replica::store::{ReplicaStore, SnapshotRequest, StoreError};
use dunlin_transport::Lane;
use dunlin_types::HostId;
use futures::future::join_all;
use std::time::Duration;

/// Timeout for one member's snapshot. It is long because memtables are flushed first.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(120);

/// Requests a snapshot from the given members concurrently, and returns each member's result in input order.
/// A member that reports an error may still have taken the snapshot.
pub async fn snapshot_cluster(
    core: &ReplicationCore,
    requests: impl IntoIterator<Item = (HostId, SnapshotRequest)>,
) -> Vec<(HostId, Result<(), String>)> {
    let snapshot_member = |(host, request)| async move {
        let done = match host == core.me() {
            true => snapshot_local(&*core.local.store, request).await,
            false => snapshot_remote(core, host, request).await,
        };
        (host, done)
    };
    join_all(requests.into_iter().map(snapshot_member)).await
}

async fn snapshot_remote(
    core: &ReplicationCore,
    host: HostId,
    request: SnapshotRequest,
) -> Result<(), String> {
    let view = core.views.load();
    let peer = view.peers.get(&host).filter(|_| view.is_alive(host)).ok_or("the node is down")?;
    let body = view.encode(ReplicaRequest::Snapshot(request));
    match decode_response(core.transport.call(peer.address, Lane::Bulk, body, SNAPSHOT_TIMEOUT).await) {
        Ok(ReplicaResponse::Snapshot(done)) => done,
        Ok(ReplicaResponse::Rejected(rejection)) => Err(rejection.to_string()),
        Ok(_) => Err(
            "unexpected response to the snapshot request: check whether the node runs a different version"
                .to_owned(),
        ),
        Err(error) => Err(format!("no response: {}", error.outcome().name())),
    }
}

/// Takes the snapshot on this node.
pub(crate) async fn snapshot_local(store: &dyn ReplicaStore, request: SnapshotRequest) -> Result<(), String> {
    store.snapshot(request).await.map_err(|error| match error {
        // Pass on the store's message without the variant's prefix.
        StoreError::Corrupt(message) => message,
        other => other.to_string(),
    })
}
