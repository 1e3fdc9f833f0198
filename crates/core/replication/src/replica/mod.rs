//! Replica side of internode requests: checks ring layout and ownership, then operates on the local store.
//!
//! Every request enters through the [`dispatcher`].

pub mod dispatcher;
pub mod receivers;
mod relay;
mod scan;
pub mod started;
pub mod vote;

use crate::backpressure::{await_turn, delay_max};
use crate::checks::{admit_merge, check_read, check_write, is_witness};
use crate::coordinator::Coordinator;
use crate::coordinator::idempotency_cache::WriteName;
use crate::coordinator::request_state::RequestEvent;
use crate::quorum::errors::outcome_of;
use crate::quorum::stale_layout::UnknownTables;
use crate::replica::started::{AppliedMerge, AppliedWrite, MergeBatch, StartedRequest};
use crate::replica::vote::AppliedVote;
use crate::write::load::on_owner::OpenIngestions;
use dunlin_peers::core::{ReplicationCore, count};
use dunlin_peers::message::{
    MergeReason, MergeRequest, ReadRequest, ReplicaReadKind, ReplicaRejection, ReplicaResponse,
};
use dunlin_peers::readiness::Readiness;
use dunlin_peers::store::local::later_write;
use dunlin_peers::store::{DurabilityFuture, StoreError, StoreFuture};
use dunlin_peers::view::View;
use dunlin_ring::Fence;
use dunlin_transport::batch::CallResponses;
use dunlin_types::runtime::{MaybeReady, boxed};
use dunlin_types::{
    Hlc, HostId, MonoTime, NotReadyReason, Record, RecordBytes, ReplicaOutcome, TableId, Token, runtime,
};
use std::sync::Arc;
use std::time::Duration;

/// Record size in bytes up to which the full record is sent instead of its digest, because hashing it on both
/// sides would cost more.
const DIGEST_FROM_BYTES: usize = 256;

/// Serves the reads, writes, scans and hints that other nodes send. Cheap to clone.
#[derive(Clone)]
pub struct Replica {
    core: Arc<ReplicationCore>,
    coordinator: Coordinator,
    readiness: Arc<Readiness>,
    unknown: Arc<UnknownTables>,
    ingestions: Arc<OpenIngestions>,
}

impl Replica {
    /// Creates a replica that shares the coordinator's core. While the node is not ready it rejects forwarded
    /// writes and pings, but still merges and returns records.
    pub fn new(coordinator: Coordinator, readiness: Arc<Readiness>) -> Replica {
        let core = Arc::clone(coordinator.core());
        Replica { core, coordinator, readiness, unknown: Arc::default(), ingestions: Arc::default() }
    }

    /// Creates the replica of another worker of the same node, which has this coordinator.
    pub fn for_worker(&self, coordinator: Coordinator) -> Replica {
        Replica { core: Arc::clone(coordinator.core()), coordinator, ..self.clone() }
    }

    /// Returns this worker's coordinator.
    pub fn coordinator(&self) -> &Coordinator {
        &self.coordinator
    }

    /// Applies a merge whose table is resolved, unless the store delays it. `view` must be the current one.
    #[inline]
    fn start_merge(
        &self,
        view: &View,
        sender: (HostId, Fence),
        request: MergeRequest,
        timeout: Duration,
    ) -> StartedRequest {
        match self.core.local.delay_merge(&request) {
            None => self
                .merge(view, sender, request)
                .unwrap_or_else(|why| StartedRequest::Ended(self.reject(why))),
            Some(turn) => self.merge_in_turn(sender, request, turn, timeout),
        }
    }

    /// Starts a read whose table is resolved. It ends at once if the record is in memory and durable. `view` must be
    /// the current one.
    #[inline]
    fn start_read(
        &self,
        view: &View,
        sender: (HostId, Fence),
        request: &ReadRequest,
        timeout: Duration,
    ) -> StartedRequest {
        self.read(view, sender, request, timeout)
            .unwrap_or_else(|why| StartedRequest::Ended(self.reject(why)))
    }

    /// Continues a vote that needs no reads, whose writes are applied.
    #[inline]
    pub fn continue_vote(&self, durable: DurabilityFuture, vote: AppliedVote) -> StartedRequest {
        let vote = AppliedWrite::Vote(vote);
        match durable {
            DurabilityFuture::Log(wait) => StartedRequest::Logged(wait, vote),
            durable => self.waiting(|replica| async move {
                let durable = durable.await;
                replica.respond_to(&vote, &durable, &replica.core.views.peek())
            }),
        }
    }

    /// Waits for a started request, and returns its response.
    pub async fn finish(&self, started: StartedRequest) -> ReplicaResponse {
        match started {
            StartedRequest::Ended(response) => response,
            StartedRequest::Logged(wait, merge) => {
                let durable = wait.await;
                self.respond_to(&merge, &durable, &self.core.views.peek())
            }
            StartedRequest::Waiting(response) => response.await,
        }
    }

    /// Waits until the merges of a batch are durable, and returns their encoded responses.
    pub async fn finish_merges(&self, MergeBatch { wait, merges }: MergeBatch) -> CallResponses {
        let durable = wait.await;
        let view = self.core.views.peek();
        merges.iter().map(|(id, merge)| (*id, self.respond_to(merge, &durable, &view).encode())).collect()
    }

    /// Returns the response to a write whose wait for the commit log has ended. `view` must have been loaded after that.
    #[inline]
    fn respond_to(
        &self,
        write: &AppliedWrite,
        durable: &Result<(), StoreError>,
        view: &View,
    ) -> ReplicaResponse {
        match (write, durable) {
            (AppliedWrite::Merge(merge), _) => self.acknowledge(merge, durable, view),
            (AppliedWrite::Vote(vote), Ok(())) => self.response_of(vote.response(&self.core, view)),
            (AppliedWrite::Vote(_), Err(error)) => self.reject(error.clone().into()),
        }
    }

    /// Returns the response that reports a result.
    #[inline]
    pub fn response_of(&self, result: Result<ReplicaResponse, ReplicaRejection>) -> ReplicaResponse {
        result.unwrap_or_else(|rejection| self.reject(rejection))
    }

    fn reject(&self, rejection: ReplicaRejection) -> ReplicaResponse {
        if outcome_of(&rejection) == ReplicaOutcome::StaleLayout {
            count(&self.core.stats.stale_layouts);
        }
        ReplicaResponse::Rejected(rejection)
    }

    fn pong(&self) -> Result<ReplicaResponse, ReplicaRejection> {
        self.check_serving()?;
        let core = &self.core;
        let is_disk_slow = core.is_slow(&core.views.peek(), core.me(), core.runtime.mono());
        Ok(ReplicaResponse::Pong { is_disk_slow })
    }

    /// Checks that this node is ready to serve.
    ///
    /// # Errors
    ///
    /// Fails with the reason why it is not.
    #[inline]
    pub fn check_serving(&self) -> Result<(), ReplicaRejection> {
        self.readiness.not_ready_reason().map_or(Ok(()), |reason| Err(ReplicaRejection::NotServing(reason)))
    }

    /// Checks that this node is ready to vote on a token. A witness may do so while it joins or leaves.
    ///
    /// # Errors
    ///
    /// Fails with the reason why it is not.
    pub fn check_voting(&self, sender: Fence, table: TableId, token: Token) -> Result<(), ReplicaRejection> {
        match self.check_serving() {
            Err(ReplicaRejection::NotServing(NotReadyReason::Joining))
                if is_witness(&self.core.views.peek(), sender, table, token) =>
            {
                Ok(())
            }
            result => result,
        }
    }

    /// Returns a time shortly before the sender times out, so that it receives the detailed error.
    pub fn forwarded_deadline(&self, timeout: Duration) -> MonoTime {
        self.core.runtime.mono().after(timeout - (timeout / 10).min(Duration::from_millis(50)))
    }

    /// Returns a request that continues in a future of its own.
    fn waiting<F>(&self, rest: impl FnOnce(Replica) -> F) -> StartedRequest
    where
        F: Future<Output = ReplicaResponse> + Send + 'static,
    {
        StartedRequest::Waiting(boxed(rest(self.clone())))
    }

    /// Starts a merge that must wait. All its checks follow the wait.
    fn merge_in_turn(
        &self,
        sender: (HostId, Fence),
        request: MergeRequest,
        turn: StoreFuture<()>,
        timeout: Duration,
    ) -> StartedRequest {
        let until = self.core.runtime.mono().after(delay_max(timeout));
        self.waiting(|replica| async move {
            let admitted = await_turn(&replica.core, turn, until).await.map_err(ReplicaRejection::from);
            match admitted.and_then(|()| replica.merge(&replica.core.views.peek(), sender, request)) {
                Ok(started) => replica.finish(started).await,
                Err(rejection) => replica.reject(rejection),
            }
        })
    }

    #[inline]
    fn merge(
        &self,
        view: &View,
        sender: (HostId, Fence),
        request: MergeRequest,
    ) -> Result<StartedRequest, ReplicaRejection> {
        let MergeRequest { at, reason, .. } = &request;
        let local = &self.core.local;
        let table = at.table;
        let token = at.token;
        check_write(&self.core, view, sender, table, token)?;
        let checked = view.fence.newest;

        let record = admit_merge(&self.core, &request)?;
        // Begun before the merge: afterwards the write would find its own timestamp. The earliest time counts,
        // because a batch may mix the coordinator's timestamp with later ones of the client.
        let stored = if *reason == MergeReason::Write && record.is_last_write_wins() {
            local.store.written_since(at.borrowed(), record.view().written_min)
        } else {
            MaybeReady::ready(Ok(None))
        };

        let merged =
            local.merge_request(&request, &record, self.core.floor_needed_before(&request, record.view()));
        let idempotent = request.idempotent.map(|write| Box::new((write, request.at.key)));
        let mut merge = AppliedMerge { sender, table, token, checked, superseded_by: None, idempotent };
        let stored = match stored {
            MaybeReady::Ready(stored) => later_write(stored.into_inner()),
            reading => return Ok(self.finish_alone(merged, reading, merge)),
        };
        Ok(match (merged, stored) {
            (DurabilityFuture::Log(wait), Ok(superseded_by)) => {
                merge.superseded_by = superseded_by;
                StartedRequest::Logged(wait, AppliedWrite::Merge(merge))
            }
            (merged, stored) => self.finish_alone(merged, MaybeReady::ready(stored), merge),
        })
    }

    /// Continues a merge that depends on more than the commit log. `stored` yields the timestamp that its key had.
    #[cold]
    fn finish_alone(
        &self,
        merged: DurabilityFuture,
        stored: MaybeReady<Result<Option<Hlc>, StoreError>>,
        mut merge: AppliedMerge,
    ) -> StartedRequest {
        self.waiting(|replica| async move {
            let durable = merged.await;
            if durable.is_ok() {
                match later_write(stored.await) {
                    Ok(superseded_by) => merge.superseded_by = superseded_by,
                    // Never `Overloaded`, which would tell the sender that nothing was applied.
                    Err(error) => {
                        let why = format!("cannot check the write against the stored timestamp: {error}");
                        return replica.reject(ReplicaRejection::Failed(why));
                    }
                }
            }
            replica.acknowledge(&merge, &durable, &replica.core.views.peek())
        })
    }

    /// Acknowledges a merge that has become `durable`, unless a ring layout change has made the write outdated. `view` must
    /// have been loaded after the merge.
    #[inline]
    fn acknowledge(
        &self,
        merge: &AppliedMerge,
        durable: &Result<(), StoreError>,
        view: &View,
    ) -> ReplicaResponse {
        let AppliedMerge { sender, table, token, checked, superseded_by, .. } = *merge;
        if let Err(error) = durable {
            return self.reject(error.clone().into());
        }

        // Invariant S3: a newer layout may have arrived during the merge, and its new owners may already have streamed from
        // this replica. Acknowledging now would count a write that they lack (see `transfer`).
        if view.fence.newest != checked
            && let Err(rejection) = check_write(&self.core, view, sender, table, token)
        {
            return self.reject(rejection);
        }

        if let Some((write, key)) = merge.idempotent.as_deref() {
            let stored = RequestEvent::Stored { mark: write.mark, later: superseded_by };
            self.coordinator.remember(WriteName::new(write.id, table, key), stored);
        }
        ReplicaResponse::Merged { superseded_by }
    }

    #[inline]
    fn read(
        &self,
        view: &View,
        sender: (HostId, Fence),
        request: &ReadRequest,
        timeout: Duration,
    ) -> Result<StartedRequest, ReplicaRejection> {
        let ReadRequest { ref at, wanted, ref slice } = *request;
        if slice.as_ref().is_some_and(|slice| !slice.is_valid()) {
            return Err(ReplicaRejection::Malformed);
        }
        let table = at.table;
        check_read(&self.core, view, sender, table, &[at.token])?;

        let layout = sender.1.read;
        let respond =
            move |replica: &Replica, known: &View, found: Result<Option<RecordBytes>, StoreError>| {
                let record = found?;
                replica.finish_read(layout, known).map(|()| replica.read_response(record, wanted))
            };
        Ok(match self.core.local.read(at.borrowed(), slice.as_ref()) {
            MaybeReady::Ready(found) => StartedRequest::Ended(respond(self, view, found.into_inner())?),
            // Dropped when the sender stops waiting, so that an overloaded disk does not serve abandoned reads.
            MaybeReady::Pending(read) => self.waiting(|replica| async move {
                let found = runtime::timeout(&*replica.core.runtime, timeout, read).await;
                replica.response_of(respond(
                    &replica,
                    &replica.core.views.peek(),
                    found.unwrap_or(Err(StoreError::Overloaded)),
                ))
            }),
        })
    }

    /// Checks, after reading for a sender that reads from the ring layout with version `layout`, that this
    /// node has not moved on to a later one. It may otherwise have deleted the range before the read (invariant S3).
    #[inline]
    fn finish_read(&self, layout: u64, known: &View) -> Result<(), ReplicaRejection> {
        let mine = self.core.views.fence(known);
        if layout < mine.read { Err(ReplicaRejection::StaleLayout(mine.newest)) } else { Ok(()) }
    }

    fn read_response(&self, record: Option<RecordBytes>, wanted: ReplicaReadKind) -> ReplicaResponse {
        let is_long = record.as_ref().is_some_and(|record| record.length() > DIGEST_FROM_BYTES);
        let shortens = || is_long || self.core.runtime.buggify("digest_of_short");
        match wanted {
            ReplicaReadKind::Digest if shortens() => {
                let hasher = self.core.views.peek().read_hasher();
                ReplicaResponse::Digest(record.map(|record| hasher.digest(&record)))
            }
            ReplicaReadKind::Versions if shortens() => ReplicaResponse::Record(record.map(without_data)),
            _ => ReplicaResponse::Record(record),
        }
    }
}

/// Strips the sibling data from a record, for [`ReplicaReadKind::Versions`]. A corrupt record is returned
/// unchanged and is rejected by the coordinator.
fn without_data(record: RecordBytes) -> RecordBytes {
    let Ok(Record::Siblings(mut set)) = record.decode() else { return record };
    // The coordinator may not know yet that a column was added, and must learn that the row has cells of it.
    if set.seen().last_column() > 0 {
        return record;
    }
    set.strip_data();
    RecordBytes::from_record(&Record::Siblings(set))
}
