//! Write deduplication: before a write with a request id is applied, all replicas are queried for that id.
//!
//! Every replica that stores a write caches its request id for a while. A retry is applied twice only if no
//! replica that stores the first attempt is reachable (`docs/decisions/dedup.md`).
//!
//! A `last_write_wins` write does not count as applied while its timestamp is older than a previously
//! acknowledged write. The coordinator assigns a later timestamp when replicas report this. If it missed
//! their responses, they report it again to the coordinator of the retry.

use crate::coordinator::Coordinator;
use crate::core::decode_response;
use crate::message::{
    Envelope, KnownWrite, Lookup, ReplicaRequest, ReplicaResponse, RequestId, RequestIdLookup, WriteMark,
};
use crate::quorum::calls::ReplicaCalls;
use crate::quorum::errors::not_applied;
use crate::quorum::levels::Mask;
use crate::quorum::target::RequestTarget;
use crate::replica::store::StoreError;
use crate::view::peer::PeerNode;
use bytes::Bytes;
use dunlin_transport::Lane;
use dunlin_types::record::Bundle;
use dunlin_types::runtime::timeout;
use dunlin_types::{ClusterError, ErrorCode, Key, KeyRef, MonoTime, Record};
use futures::FutureExt;
use smallvec::SmallVec;
use std::time::Duration;

/// Maximum wait for responses to a request id lookup. A quarter of the remaining time is used if that is
/// shorter.
const WAIT_MAX: Duration = Duration::from_millis(500);

/// Combined replica responses to a request id lookup.
#[derive(Default)]
struct LookupResponses {
    found: Option<KnownWrite>,
    /// Replicas that responded to the request id lookup without confirming that the write took effect.
    not_applied: Mask,
    /// Whether a replica already had a later timestamp when the write first arrived.
    was_superseded: bool,
    /// Retry delay in milliseconds, from a node that knows the request id but could not read its record in time.
    busy: Option<u32>,
}

impl LookupResponses {
    fn record(&mut self, index: usize, response: Lookup) {
        match response {
            Lookup::Applied(recalled) => {
                // The write may have been repeated with a later timestamp that reached only some replicas, so
                // keep the latest.
                let both = self.found.take().into_iter().chain([recalled]);
                self.found = both.max_by_key(|known| (known.record.written_max(), known.mark.time()));
            }
            Lookup::Unknown => self.not_applied |= 1 << index,
            Lookup::Superseded => {
                self.not_applied |= 1 << index;
                self.was_superseded = true;
            }
            Lookup::Busy { retry_after_ms } => self.busy = Some(retry_after_ms),
        }
    }

    /// Returns whether the request id lookup can stop waiting for responses. A dot proves that the write was
    /// applied; a `last_write_wins` timestamp does not, because it may have lost to a later one on other
    /// replicas.
    fn is_conclusive(&self) -> bool {
        matches!(self.found, Some(KnownWrite { mark: WriteMark::Dot(_), .. }))
    }
}

impl Coordinator {
    /// Looks up a request id on the replicas. Returns `None` if no responding replica knows the write, or if
    /// it has yet to take effect. `rows` are the suffixes of a bundle in a `siblings` table.
    ///
    /// Fails with OVERLOADED if the nodes that know the id cannot read the record in time, because the write
    /// might otherwise be applied twice.
    pub(crate) async fn find_duplicate(
        &self,
        target: &RequestTarget,
        key: &Key,
        rows: &[Bytes],
        id: RequestId,
        deadline: MonoTime,
    ) -> Result<Option<KnownWrite>, Box<ClusterError>> {
        let core = &self.core;
        let request = RequestIdLookup { at: target.address(key.clone()), id, rows: rows.to_vec() };
        let mut lookup = LookupResponses::default();
        if let Ok(response) = self.lookup_request_id(&request, core.remaining(deadline)).await {
            // A node that is no longer a replica may still store the write.
            match (target.replicas.index_of(core.me()), response) {
                (Some(index), response) => lookup.record(index, response),
                (None, Lookup::Applied(found)) => lookup.found = Some(found),
                (None, Lookup::Busy { retry_after_ms }) => lookup.busy = Some(retry_after_ms),
                (None, _) => {}
            }
        }
        let is_elsewhere = lookup.found.is_none();
        if !lookup.is_conclusive() {
            self.query_peers(target, ReplicaRequest::LookupRequestId(request), &mut lookup, deadline).await;
        }
        if let (None, Some(retry_after_ms)) = (&lookup.found, lookup.busy) {
            let message = "a replica is too busy to check whether this request was already applied: retry later \
                           with the same request id";
            let mut error = not_applied(ErrorCode::Overloaded, message, target.level);
            error.retry_after_ms = Some(retry_after_ms);
            return Err(error);
        }
        // If the write was superseded on some replica and cannot have met its level on the rest, it must be
        // applied again.
        let may_have_met_level = target.tally().possible_with(target.replicas.all() & !lookup.not_applied);
        let found = lookup.found.filter(|_| may_have_met_level || !lookup.was_superseded);
        if found.is_some() {
            core.runtime.event("request_deduplicated", target.token.0, is_elsewhere.into());
        }
        Ok(found)
    }

    /// Looks up a request id on this node, for a caller that waits for at most `wait`.
    pub(crate) async fn lookup_request_id(
        &self,
        RequestIdLookup { at, id, rows }: &RequestIdLookup,
        wait: Duration,
    ) -> Result<Lookup, StoreError> {
        let Some(write) = self.requests.get(*id, at.table, &at.key) else {
            let superseded_by = self.requests.superseded_by(*id, at.table, &at.key);
            return Ok(superseded_by.map_or(Lookup::Unknown, |_| Lookup::Superseded));
        };
        // A cached id counts only if the stored record covers the write. The read gets half of the time: without
        // a response, the caller would take this node for unreachable and apply the write again.
        let read = self.read_covering(at.borrowed(), rows, write.mark);
        Ok(match timeout(&*self.core.runtime, wait / 2, read).await {
            None | Some(Err(StoreError::Overloaded)) => {
                Lookup::Busy { retry_after_ms: self.retry_after_ms() }
            }
            Some(record) => record?
                .map_or(Lookup::Unknown, |record| Lookup::Applied(KnownWrite { mark: write.mark, record })),
        })
    }

    /// Returns the record for a [`KnownWrite`], if the local replica has the write or what superseded it.
    async fn read_covering(
        &self,
        at: KeyRef<'_>,
        rows: &[Bytes],
        mark: WriteMark,
    ) -> Result<Option<Record>, StoreError> {
        let (store, bundle) = (&self.core.local.store, |members| Record::Bundle(Bundle::new(members, None)));
        let is_clustered =
            self.core.views.peek().table(at.table).is_some_and(|table| table.def.is_clustered());
        if let Some(written) = mark.time().filter(|_| is_clustered) {
            return Ok(store.written_since(at, written).await?.map(|_| bundle(Vec::new())));
        }
        let mut members = Vec::new();
        for suffix in rows {
            let found = store.get(KeyRef { key: &[at.key, suffix].concat(), ..at }).await?;
            members.extend(found.map(|record| (suffix.clone(), record)));
        }
        let record = if rows.is_empty() { store.get(at).await? } else { Some(bundle(members)) };
        Ok(record.filter(|record| mark.is_in(record)))
    }

    async fn query_peers(
        &self,
        target: &RequestTarget,
        request: ReplicaRequest,
        lookup: &mut LookupResponses,
        deadline: MonoTime,
    ) {
        let (core, RequestTarget { view, replicas, .. }) = (&self.core, target);
        let wait = (core.remaining(deadline) / 4).min(WAIT_MAX);
        let body = Envelope { from: core.me(), fence: view.fence, request }.encode();
        let live = replicas.hosts.iter().enumerate().filter(|(i, _)| replicas.alive & 1 << i != 0);
        let others = live.filter(|(_, host)| **host != core.me());
        let peers = others.filter_map(|(index, host)| Some((index, &**view.peers.get(host)?)));
        // Skip peers that were unresponsive a moment ago.
        let now = core.runtime.mono();
        let mut pending: SmallVec<[(usize, &PeerNode); 6]> =
            peers.filter(|(_, peer)| !peer.liveness.should_avoid(now)).collect();
        let query = |&(index, peer): &(usize, &PeerNode)| {
            let response = core.transport.call(peer.address, Lane::Request, body.clone(), wait);
            response.map(move |response| (index, response))
        };
        let mut calls: ReplicaCalls<_> = pending.iter().map(query).collect();
        let collect = async {
            while !lookup.is_conclusive()
                && let Some((index, response)) = calls.next().await
            {
                if response.is_ok() {
                    pending.retain(|(other, _)| *other != index);
                }
                if let Ok(ReplicaResponse::Lookup(response)) = decode_response(response) {
                    lookup.record(index, response);
                }
            }
        };
        timeout(&*core.runtime, wait, collect).await;
        // After a conclusive response the wait ends early, so the pending peers have not actually timed out.
        if !lookup.is_conclusive() {
            pending.iter().for_each(|(_, peer)| peer.liveness.record_timeout(core.runtime.mono()));
        }
    }
}
