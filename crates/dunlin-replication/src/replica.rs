//! The node that is asked by another: checks layout and ownership, then acts on its own copy.

use crate::coordinator::{CoordinateError, Coordinator, refusal_of};
use crate::core::{Core, count};
use crate::door::Door;
use crate::keep::kept;
use crate::message::{
    Envelope, MergeReason, MergeRequest, ReadRequest, Refusal, Request, Response, ScanReplicaRequest,
};
use crate::repair::Responder;
use crate::store::{Scanned, StoreError};
use crate::trace;
use crate::unknown::UnknownTables;
use crate::view::View;
use bytes::Bytes;
use dunlin_ring::Fence;
use dunlin_transport::{Incoming, Lane};
use dunlin_types::runtime::apart;
use dunlin_types::{HostId, RecordBytes, TableId, Token, runtime};
use std::sync::Arc;
use std::time::Duration;

/// A record that is no longer than this is sent in place of its digest: to work that out, on both sides, costs more.
const DIGEST_FROM_BYTES: usize = 256;

/// Serves the requests of other nodes (lanes `Request` and `Bulk`). Cheap to clone.
#[derive(Clone)]
pub struct Replica {
    core: Arc<Core>,
    coordinator: Coordinator,
    door: Arc<Door>,
    repair: Arc<Responder>,
    unknown: Arc<UnknownTables>,
}

impl Replica {
    /// A replica over the same core as the coordinator. Behind a closed door it coordinates nothing; records are taken
    /// and given all the same.
    pub fn new(coordinator: Coordinator, door: Arc<Door>) -> Replica {
        let core = Arc::clone(coordinator.core());
        let repair = Arc::new(Responder::over(&core, &coordinator.watch));
        Replica { core, coordinator, door, repair, unknown: Arc::default() }
    }

    /// The coordinator beside it.
    pub fn coordinator(&self) -> &Coordinator {
        &self.coordinator
    }

    /// Answers a call of another node. Never panics on its bytes.
    pub async fn serve(&self, incoming: Incoming) -> Bytes {
        let response = match Envelope::decode(&incoming.body) {
            Ok(Envelope { request: Request::Traced(inner), .. }) => {
                let handle = |envelope| self.handle(envelope, incoming.timeout);
                apart(trace::serve(&self.core.runtime, self.core.me(), inner, handle)).await
            }
            Ok(Envelope { from, fence, request: Request::Scan(request) }) if incoming.lane == Lane::Bulk => {
                apart(self.transfer_page(from, fence, request, incoming.timeout)).await
            }
            Ok(envelope) => self.handle(envelope, incoming.timeout).await,
            Err(error) => {
                tracing::warn!(peer = %incoming.peer_addr, %error, "a request could not be decoded");
                Response::Refused(Refusal::Malformed)
            }
        };
        response.encode()
    }

    /// A page of a range transfer: clients come first.
    async fn transfer_page(
        &self,
        from: HostId,
        fence: Fence,
        mut request: ScanReplicaRequest,
        timeout: Duration,
    ) -> Response {
        let (runtime, foreground) = (&*self.core.runtime, &self.core.foreground);
        let (limit, bytes) =
            foreground.page(runtime.mono(), (request.limit as usize, request.bytes as usize));
        [request.limit, request.bytes] = [limit, bytes].map(|most| u32::try_from(most).unwrap_or(u32::MAX));
        let response = self.handle(Envelope { from, fence, request: Request::Scan(request) }, timeout).await;
        if let Response::Entries { entries, .. } = &response {
            foreground.stand_back(runtime, entries).await;
        }
        response
    }

    /// Answers a request whose sender waits that long.
    pub async fn handle(&self, envelope: Envelope, timeout: Duration) -> Response {
        let Envelope { from, fence, request } = envelope;
        self.unknown.learn(&self.core, tables_of(&request), from, timeout).await;
        let result = match request {
            Request::Coordinate(request) => {
                if let Some(obstacle) = self.door.obstacle() {
                    return Response::Refused(Refusal::NotServing(obstacle));
                }
                // Ends a little before the sender gives up, so that the error in detail arrives.
                let deadline =
                    self.core.runtime.mono().after(timeout - (timeout / 10).min(Duration::from_millis(50)));
                match apart(self.coordinator.coordinate_for(request, (from, fence), deadline)).await {
                    Ok(context) => Ok(Response::Coordinated(Ok(context))),
                    Err(CoordinateError::Failed(error)) => Ok(Response::Coordinated(Err(error))),
                    Err(CoordinateError::Refused(refusal)) => Err(refusal),
                }
            }
            Request::AreYouThere => match self.door.obstacle() {
                Some(obstacle) => Err(Refusal::NotServing(obstacle)),
                None => Ok(Response::Here),
            },
            Request::Merge(request) => self.merge(from, fence, request).await,
            Request::Read(request) => self.read(from, fence, request).await,
            Request::Scan(request) => apart(self.scan(from, fence, request, timeout)).await,
            Request::Recall(request) => {
                apart(self.coordinator.recall_own(request)).await.map_err(|error| self.refusal(error))
            }
            Request::Hints(request) => apart(self.coordinator.hints.take(&self.core, from, fence, request))
                .await
                .map(Response::Hints),
            Request::Repair(request) => Ok(Response::Repair(apart(self.repair.handle(from, request)).await)),
            // One within another.
            Request::Traced(_) => Err(Refusal::Malformed),
            Request::Keep(request) => Ok(Response::Kept(kept(&*self.core.local.store, request).await)),
        };
        result.unwrap_or_else(|refusal| {
            if matches!(refusal, Refusal::StaleLayout(_) | Refusal::Behind(_) | Refusal::NotOwner(_)) {
                count(&self.core.stats.stale_layouts);
            }
            Response::Refused(refusal)
        })
    }

    async fn merge(&self, from: HostId, fence: Fence, request: MergeRequest) -> Result<Response, Refusal> {
        let view = self.core.views.load();
        let MergeRequest { table, token, key, record, durability, reason, identified } = request;
        self.check_write(&view, from, fence, table, token)?;
        let times = record.view().map_err(|_| Refusal::Malformed)?;
        if reason == MergeReason::Write {
            let taken = self.core.local.store.takes_client_write(times.tombstone);
            taken.map_err(|error| self.refusal(error))?;
        }
        let outranked_by = match reason == MergeReason::Write && record.is_latest() {
            // Damage is for reads to tell of.
            true => {
                self.core.local.store.written_since(table, token, &key, times.written_max).unwrap_or(None)
            }
            false => None,
        };
        let identified = identified.map(|write| (write, key.clone()));
        let merged = self.core.local.merge(table, token, key, record, durability).await;
        merged.map_err(|error| self.refusal(error))?;
        // A newer layout may have become known while the store worked, and its new owners may have read
        // this copy already: an acknowledgement now would count a write that they miss (see `transfer`).
        let now = self.core.views.load();
        if now.fence.newest != view.fence.newest {
            self.check_write(&now, from, fence, table, token)?;
        }
        if let Some((write, key)) = identified {
            match outranked_by {
                Some(by) => self.coordinator.requests.remember_outranked(write, table, &key, by),
                None => self.coordinator.requests.remember(write, table, &key),
            }
        }
        Ok(Response::Merged { outranked_by })
    }

    /// Who knows a newer layout than this node may know that it is an owner.
    fn check_write(
        &self,
        view: &View,
        from: HostId,
        fence: Fence,
        table: TableId,
        token: Token,
    ) -> Result<(), Refusal> {
        let table = view.table(table).ok_or(Refusal::UnknownTable)?;
        self.core.views.check(view, (from, fence), Fence::takes_write)?;
        match fence.newest.version > view.fence.newest.version || view.owns(table, token, self.core.me()) {
            true => Ok(()),
            false => Err(Refusal::NotOwner(view.fence.newest)),
        }
    }

    async fn read(&self, from: HostId, fence: Fence, request: ReadRequest) -> Result<Response, Refusal> {
        let view = self.core.views.load();
        self.check_read(&view, from, fence, request.table, &[request.token])?;
        let record = self.core.local.read(request.table, request.token, request.key).await;
        let record = record.map_err(|error| self.refusal(error))?;
        let is_long = record.as_ref().is_some_and(|record| record.length() > DIGEST_FROM_BYTES);
        Ok(match request.digest && (is_long || self.core.runtime.buggify("digest_of_short")) {
            true => Response::Digest(record.as_ref().map(RecordBytes::digest)),
            false => Response::Record(record),
        })
    }

    async fn scan(
        &self,
        from: HostId,
        fence: Fence,
        request: ScanReplicaRequest,
        timeout: Duration,
    ) -> Result<Response, Refusal> {
        let view = self.core.views.load();
        // The range may span several vnodes; its ends are checked, the coordinator groups by owners.
        self.check_read(&view, from, fence, request.table, &[request.range.first, request.range.last])?;
        let page = self.core.local.scan(request);
        // Ranges are read one after the other: one that nobody waits for leaves the queue.
        let page = runtime::timeout(&*self.core.runtime, timeout, page).await;
        let page = page.ok_or_else(|| Refusal::Failed("not read in time".into()))?;
        let Scanned { entries, more } = page.map_err(|error| self.refusal(error))?;
        Ok(Response::Entries { entries, truncated: more })
    }

    /// `tokens` are those read.
    fn check_read(
        &self,
        view: &View,
        from: HostId,
        fence: Fence,
        table: TableId,
        tokens: &[Token],
    ) -> Result<(), Refusal> {
        let mine = view.fence.newest;
        self.core.views.check(view, (from, fence), Fence::serves_read)?;
        let table = view.table(table).ok_or(Refusal::UnknownTable)?;
        // Nor does it answer for the dead node whose address it has taken over, to those who have not heard of that.
        match tokens.iter().all(|token| view.owns_for(fence.newest, table, *token, self.core.me())) {
            true => Ok(()),
            false if fence.newest.version > mine.version => Err(Refusal::Behind(mine)),
            false => Err(Refusal::NotOwner(mine)),
        }
    }

    fn refusal(&self, error: StoreError) -> Refusal {
        let retry_after_ms = u32::try_from(self.core.config.retry_after.as_millis()).unwrap_or(u32::MAX);
        refusal_of(error, retry_after_ms)
    }
}

/// The tables whose records a request gives or asks for.
fn tables_of(request: &Request) -> impl Iterator<Item = TableId> {
    let (one, hints) = match request {
        Request::Coordinate(request) => (Some(request.table), None),
        Request::Merge(request) => (Some(request.table), None),
        Request::Read(request) => (Some(request.table), None),
        Request::Scan(request) => (Some(request.table), None),
        Request::Hints(request) => (None, Some(&request.hints)),
        Request::Recall(_)
        | Request::Repair(_)
        | Request::AreYouThere
        | Request::Keep(_)
        | Request::Traced(_) => (None, None),
    };
    one.into_iter().chain(hints.into_iter().flatten().map(|hint| hint.table))
}
