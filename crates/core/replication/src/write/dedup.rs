//! Write deduplication: before a write with a request id is applied, replicas are queried for that id.
//!
//! Every replica that stores a write caches its request id for a while. A retry is applied twice only if the
//! replicas that store the first attempt are all slow or far, and its level does not need them
//! (`design/decisions/dedup.md`).
//!
//! A `last_write_wins` write does not count as applied while its timestamp is older than a previously
//! acknowledged write. The coordinator assigns a later timestamp when replicas report this. If it missed
//! their responses, they report it again to the coordinator of the retry.

use super::idempotency_cache::CachedId;
use crate::config::RETRY_AFTER_MS;
use crate::coordinator::Coordinator;
use crate::message::{
    KnownWrite, Lookup, ReplicaRequest, ReplicaResponse, RequestId, RequestIdLookup, WaitLimit, WriteMark,
};
use crate::quorum::calls::{Call, CallResult};
use crate::quorum::errors::{not_applied, overloaded};
use crate::quorum::fanout::{Event, Fanout, Response, or_timer};
use crate::quorum::liveness::check_responsiveness;
use crate::quorum::mask::Mask;
use crate::quorum::target::RequestTarget;
use crate::quorum::tracker::QuorumProgress;
use crate::replica::store::StoreError;
use crate::view::View;
use crate::view::hedge::{HedgedOperation, Responsiveness};
use bytes::Bytes;
use dunlin_types::record::Bundle;
use dunlin_types::runtime::timeout;
use dunlin_types::{ClusterError, Consistency, ErrorCode, Key, KeyRef, MonoTime, Record, ReplicaOutcome};
use std::future::Ready;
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
    /// Whether a replica has another write with this id.
    is_reused: bool,
    /// Retry delay in milliseconds, from a node that knows the request id but could not read its record in time.
    busy: Option<u32>,
    /// Replicas whose last response was of that kind.
    busy_replicas: Mask,
}

impl LookupResponses {
    fn record(&mut self, index: usize, response: Lookup) {
        self.busy_replicas.remove(index);
        match response {
            Lookup::Applied(applied) => {
                // The write may have been repeated with a later timestamp that reached only some replicas, so
                // keep the latest.
                let both = self.found.take().into_iter().chain([applied]);
                self.found = both.max_by_key(|known| (known.record.written_max(), known.mark.time()));
            }
            Lookup::Reused => self.is_reused = true,
            Lookup::Unknown => self.not_applied.insert(index),
            Lookup::Superseded => {
                self.not_applied.insert(index);
                self.was_superseded = true;
            }
            Lookup::Busy { retry_after_ms } => {
                self.busy = Some(retry_after_ms);
                self.busy_replicas.insert(index);
            }
        }
    }

    /// Returns whether the request id lookup can stop waiting for responses. A dot proves that the write was
    /// applied; a `last_write_wins` timestamp does not, because it may have lost to a later one on other
    /// replicas.
    fn is_conclusive(&self) -> bool {
        self.is_reused || matches!(self.found, Some(KnownWrite { mark: WriteMark::Dot(_), .. }))
    }
}

impl Coordinator {
    /// Looks up a request id on the replicas. Returns `None` if no responding replica knows the write, or if
    /// it has yet to take effect. `rows` are the suffixes of a bundle in a `siblings` table.
    ///
    /// Fails with OVERLOADED if the nodes that know the id cannot read the record in time, because the write
    /// might otherwise be applied twice. Fails with INVALID if the id belongs to another write of the key.
    pub(crate) async fn find_duplicate(
        &self,
        target: &RequestTarget,
        key: &Key,
        rows: &[Bytes],
        id: RequestId,
        deadline: MonoTime,
    ) -> Result<Option<KnownWrite>, Box<ClusterError>> {
        let core = &self.core;
        let at = target.address(key.clone());
        let mut request = RequestIdLookup { at, id, rows: rows.to_vec(), limit: WaitLimit::HedgeDelay };
        let mut lookup = LookupResponses::default();
        self.query_locally(target, &request, &mut lookup, deadline).await;
        let is_elsewhere = lookup.found.is_none();
        self.query_peers(target, &request, &mut lookup, deadline).await;

        // Only nodes with slow disks know the id. They are worth waiting for, because this is certainly a retry.
        if lookup.found.is_none() && lookup.busy.is_some() {
            request.limit = WaitLimit::Deadline;
            let busy = lookup.busy.take();
            self.query_locally(target, &request, &mut lookup, deadline).await;
            self.query_peers(target, &request, &mut lookup, deadline).await;
            lookup.busy = lookup.busy.or(busy.filter(|_| !lookup.busy_replicas.is_empty()));
        }
        if lookup.is_reused && lookup.found.is_none() {
            let message = "the request id was already used for another write of this key: use a new id";
            return Err(not_applied(ErrorCode::Invalid, message, target.level));
        }
        if let (None, Some(retry_after_ms)) = (&lookup.found, lookup.busy) {
            let message = "a replica is too busy to check whether this request was already applied: retry later \
                           with the same request id";
            return Err(overloaded(message, target.level, retry_after_ms));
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
        RequestIdLookup { at, id, rows, limit }: &RequestIdLookup,
        wait: Duration,
    ) -> Result<Lookup, StoreError> {
        let (mark, is_reused) = match self.requests.find(*id, at.table, &at.key) {
            None => return Ok(Lookup::Unknown),
            Some(CachedId::Superseded) => return Ok(Lookup::Superseded),
            Some(CachedId::Applied(mark)) => (mark, false),
            Some(CachedId::Reused(mark)) => (mark, true),
        };

        let wait = match limit {
            WaitLimit::HedgeDelay => wait.min(self.core.config.speculative_after),
            WaitLimit::Extended(ms) => {
                wait.min(self.core.config.speculative_after.max(Duration::from_millis((*ms).into())))
            }
            WaitLimit::Deadline => wait,
        };
        // A cached id counts only if the stored record covers the write. The read gets half of the time: without
        // a response, the caller would take this node for unreachable and apply the write again.
        let read = self.read_covering(at.borrowed(), rows, mark);
        Ok(match timeout(&*self.core.runtime, wait / 2, read).await {
            None | Some(Err(StoreError::Overloaded)) => Lookup::Busy { retry_after_ms: RETRY_AFTER_MS },
            Some(record) => match record? {
                None => Lookup::Unknown,
                Some(_) if is_reused => Lookup::Reused,
                Some(record) => Lookup::Applied(KnownWrite { mark, record }),
            },
        })
    }

    /// Returns the record for a [`KnownWrite`], if the local replica has the write or what superseded it.
    async fn read_covering(
        &self,
        at: KeyRef<'_>,
        rows: &[Bytes],
        mark: WriteMark,
    ) -> Result<Option<Record>, StoreError> {
        let store = &self.core.local.store;
        let bundle = |members| Record::Bundle(Bundle::new(members, None));

        let is_clustered =
            self.core.views.peek().table(at.table).is_some_and(|table| table.def.is_clustered());
        // A range tombstone may have replaced the row, so only the time is checked. The caller rebuilds the write.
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

    async fn query_locally(
        &self,
        target: &RequestTarget,
        request: &RequestIdLookup,
        lookup: &mut LookupResponses,
        deadline: MonoTime,
    ) {
        let core = &self.core;
        if let Ok(response) = self.lookup_request_id(request, core.remaining(deadline)).await {
            // A node that is no longer a replica may still store the write.
            match (target.replicas.index_of(core.me()), response) {
                (Some(index), response) => lookup.record(index, response),
                (None, Lookup::Applied(found)) => lookup.found = Some(found),
                (None, Lookup::Busy { retry_after_ms }) => lookup.busy = Some(retry_after_ms),
                (None, Lookup::Reused) => lookup.is_reused = true,
                (None, _) => {}
            }
        }
    }

    /// Waits for as many replicas as the level needs, and for those that were busy. An attempt that failed may be on any
    /// replica, so the others in this data centre get the hedge delay, unless they are silent.
    async fn query_peers(
        &self,
        target: &RequestTarget,
        request: &RequestIdLookup,
        lookup: &mut LookupResponses,
        deadline: MonoTime,
    ) {
        if lookup.is_conclusive() {
            return;
        }
        let core = &self.core;
        let RequestTarget { view, replicas, .. } = target;
        let now = core.runtime.mono();
        let end = now.after((deadline.since(now) / 4).min(WAIT_MAX));

        let mut fanout = Fanout::new(core, target, end);
        fanout.responses.record_missing(!replicas.alive, ReplicaOutcome::Down);
        fanout.responses.record_missing(replicas.index_of(view.me).into_iter().collect(), ReplicaOutcome::Ok);
        fanout.send(fanout.responses.uncalled() & target.readable(), request, now);

        let awaited = fanout.responses.awaited();
        let is_silent = |index: &usize| {
            check_responsiveness(core, view, replicas.hosts[*index], now) == Responsiveness::Silent
        };
        let silent: Mask = awaited.indexes().filter(is_silent).collect();
        // A write that hints can acknowledge does not need its silent replicas.
        if !silent.is_empty() && (target.level == Consistency::Any || target.has_fallbacks()) {
            fanout.responses.record_missing(silent, ReplicaOutcome::Timeout);
        }

        let is_near = |index: &usize| view.far_center(replicas.hosts[*index]).is_none();
        let mut expected: Mask = (awaited & !silent).indexes().filter(is_near).collect();
        let mut late = Mask::EMPTY;
        let required = lookup.busy_replicas;
        let mut timer = core.timer(core.hedge_delay(view, view.me, HedgedOperation::Read));

        while !lookup.is_conclusive()
            && (fanout.responses.progress() == QuorumProgress::Pending
                || fanout.responses.awaited().intersects(expected | required))
        {
            match or_timer(fanout.next_response(), &mut timer).await {
                Event::Response(Response { index, result: Ok(response), .. }) => {
                    lookup.record(index, response)
                }
                Event::Response(_) => {}
                Event::Timer if !core.remaining(end).is_zero() => {
                    late |= std::mem::take(&mut expected);
                    timer = core.timers.at(end);
                }
                Event::Timer | Event::Idle => break,
            }
        }

        // If no peer has responded, this node may be the slow one.
        if fanout.responses.tally().done().intersects(awaited) {
            fanout.record_slow(late);
        }
    }
}

impl Call for RequestIdLookup {
    type Reply = Lookup;
    /// Unused: this node is asked first, whether or not it is a replica.
    type Local = Ready<CallResult<Lookup>>;

    fn encode(&self, view: &View) -> Bytes {
        view.encode(ReplicaRequest::LookupRequestId(self.clone()))
    }

    fn decode(response: ReplicaResponse) -> Option<Lookup> {
        if let ReplicaResponse::Lookup(found) = response { Some(found) } else { None }
    }
}
