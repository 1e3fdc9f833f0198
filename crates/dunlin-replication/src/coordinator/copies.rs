//! What each replica of a key holds, for operators: nothing is merged, and nothing is written back.

use super::Coordinator;
use crate::message::{Envelope, ReadRequest, Request, Response, Wanted};
use crate::view::View;
use dunlin_transport::Lane;
use dunlin_types::{HostId, KeyAddress, Record, ReplicaOutcome};
use futures::future::join_all;
use std::time::Duration;

impl Coordinator {
    /// The copy of each of these hosts, or in words why it cannot be seen. All are asked at once, but for those that are
    /// believed to be down. Safe to drop.
    pub async fn copies(
        &self,
        view: &View,
        at: &KeyAddress,
        hosts: &[HostId],
        timeout: Duration,
    ) -> Vec<Result<Option<Record>, String>> {
        let copy = |host: &HostId| {
            let request = ReadRequest { at: at.clone(), wanted: Wanted::Record };
            self.copy(view, *host, request, timeout)
        };
        join_all(hosts.iter().map(copy)).await
    }

    async fn copy(
        &self,
        view: &View,
        host: HostId,
        request: ReadRequest,
        timeout: Duration,
    ) -> Result<Option<Record>, String> {
        let core = &self.core;
        let copy = if host == core.me() {
            let read = core.local.read(request.at.lend());
            read.await.map_err(|error| error.to_string())?
        } else {
            let peer = view.peers.get(&host).filter(|_| view.is_alive(host));
            let peer = peer.ok_or(ReplicaOutcome::Down.name())?;
            let request = Request::Read(request);
            let body = Envelope { from: core.me(), fence: view.fence, request }.encode();
            match core.call(peer, Lane::Request, body, timeout).await {
                Ok(Response::Record(copy)) => copy,
                Ok(Response::Refused(refusal)) => return Err(refusal.to_string()),
                Ok(_) => return Err(ReplicaOutcome::Failed.name().to_owned()),
                Err(error) => return Err(error.outcome().name().to_owned()),
            }
        };
        copy.map(|copy| copy.open()).transpose().map_err(|error| error.to_string())
    }
}
