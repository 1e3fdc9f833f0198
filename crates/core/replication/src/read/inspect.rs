//! Reads from chosen nodes for diagnosis, without merging or read repair: each replica's copy of a key, and
//! stored traces.

use crate::coordinator::Coordinator;
use dunlin_peers::message::trace::{TraceId, TraceSession};
use dunlin_peers::message::{ReadRequest, ReplicaReadKind, ReplicaRequest, ReplicaResponse};
use dunlin_peers::view::View;
use dunlin_transport::Lane;
use dunlin_types::partition::Slice;
use dunlin_types::{HostId, KeyAddress, Record, ReplicaOutcome};
use futures::future::join_all;
use std::sync::Arc;
use std::time::Duration;

impl Coordinator {
    /// Reads a key or a slice from each of `hosts` concurrently, skipping those marked down. Returns each
    /// host's record or error message, in the order of `hosts`. Cancel-safe.
    pub async fn read_each_replica(
        &self,
        view: &View,
        at: &KeyAddress,
        slice: Option<&Slice>,
        hosts: &[HostId],
        timeout: Duration,
    ) -> Vec<Result<Option<Record>, String>> {
        let read_one = |host: &HostId| {
            let request =
                ReadRequest { at: at.clone(), wanted: ReplicaReadKind::Record, slice: slice.cloned() };
            self.read_replica(view, *host, request, timeout)
        };
        join_all(hosts.iter().map(read_one)).await
    }

    /// Fetches a trace from the node that recorded it, which may be this one. Returns `None` if that node no
    /// longer has it or does not respond within `timeout`.
    pub async fn read_trace(&self, id: TraceId, timeout: Duration) -> Option<Arc<TraceSession>> {
        let core = &self.core;
        let view = self.core.views.load();
        let recorded_it = |host: HostId| id.ends_with(&host.0[..6]);
        if recorded_it(core.me()) {
            return core.node.traces.get(id);
        }
        let peer = view.peers.values().find(|peer| recorded_it(peer.host) && view.is_alive(peer.host))?;
        let body = view.encode(ReplicaRequest::TraceSession(id));
        match core.call(peer, Lane::Request, body, timeout).await {
            Ok(ReplicaResponse::TraceSession(session)) => session,
            _ => None,
        }
    }

    async fn read_replica(
        &self,
        view: &View,
        host: HostId,
        request: ReadRequest,
        timeout: Duration,
    ) -> Result<Option<Record>, String> {
        let core = &self.core;
        let record = if host == core.me() {
            let read = core.local.read(request.at.borrowed(), request.slice.as_ref());
            read.await.map_err(|error| error.to_string())?
        } else {
            let peer = view.peers.get(&host).filter(|_| view.is_alive(host));
            let peer = peer.ok_or(ReplicaOutcome::Down.name())?;
            let body = view.encode(ReplicaRequest::Read(request));
            match core.call(peer, Lane::Request, body, timeout).await {
                Ok(ReplicaResponse::Record(record)) => record,
                Ok(ReplicaResponse::Rejected(rejection)) => return Err(rejection.to_string()),
                Ok(_) => return Err(ReplicaOutcome::Failed.name().to_owned()),
                Err(error) => return Err(error.outcome().name().to_owned()),
            }
        };
        record.map(|record| record.decode()).transpose().map_err(|error| error.to_string())
    }
}
