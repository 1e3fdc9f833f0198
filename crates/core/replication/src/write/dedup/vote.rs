//! A node's answers to the lookups and claims of request ids, and the log of what it must not forget.

use crate::coordinator::Coordinator;
use crate::coordinator::idempotency_cache::WriteName;
use crate::coordinator::request_state::{CachedId, RequestEvent, RequestState};
use bytes::Bytes;
use dunlin_peers::config::RETRY_AFTER_MS;
use dunlin_peers::message::claim::{ClaimReply, ClaimRequest, ClaimStep};
use dunlin_peers::message::{KnownWrite, Lookup, RequestIdLookup, WaitLimit, WriteMark};
use dunlin_peers::store::{DurabilityFuture, StoreError};
use dunlin_types::record::Bundle;
use dunlin_types::runtime::timeout;
use dunlin_types::{Durability, KeyRef, Record, TokenRange};
use std::time::Duration;

const BUSY: Lookup = Lookup::Busy { retry_after_ms: RETRY_AFTER_MS };

impl Coordinator {
    /// Records an event of a write that needs no durability of its own. It reaches the disk with the next commit.
    pub(crate) fn remember(&self, name: WriteName, event: RequestEvent) {
        self.requests.change(name, |state| {
            _ = self.core.local.store.log_note(&name.note(&event), Durability::Buffered);
            state.apply(event);
        });
    }

    /// Logs an event and applies it to `state`, whose lock the caller holds. Returns the wait for its durability. If it
    /// cannot be logged, nothing changes.
    pub(super) fn log_event(
        &self,
        (name, state): (WriteName, &mut RequestState),
        event: RequestEvent,
        durability: Durability,
    ) -> Result<DurabilityFuture, StoreError> {
        let durable = self.core.local.store.log_note(&name.note(&event), durability)?;
        state.apply(event);
        Ok(durable)
    }

    /// Executes a step of a claim for a caller that waits for at most `wait`. Invariant V21: the response waits until the
    /// step is durable.
    pub(crate) async fn vote(
        &self,
        request: &ClaimRequest,
        wait: Duration,
    ) -> Result<ClaimReply, StoreError> {
        let (reply, durable) = self.begin_vote(request, wait).await?;
        durable.await.map(|()| reply)
    }

    /// Like [`Coordinator::vote`], but returns the wait for the durability.
    pub(super) async fn begin_vote(
        &self,
        ClaimRequest { lookup, step, durability }: &ClaimRequest,
        wait: Duration,
    ) -> Result<(ClaimReply, DurabilityFuture), StoreError> {
        let name = WriteName::new(lookup.id, lookup.at.table, &lookup.at.key);
        let unchanged = |reply| Ok((reply, DurabilityFuture::ready(Ok(()))));
        match step {
            ClaimStep::Grant { claim, replaces } => {
                let cached = self.requests.find(name);
                let found = self.verify(cached, lookup, wait).await?;
                if !matches!(found, Lookup::Unknown | Lookup::Superseded) {
                    return unchanged(ClaimReply::Found(found));
                }

                let own = cached.filter(|cached| !matches!(cached, CachedId::Reused(_)));
                self.requests.change(name, |state| match state.granted() {
                    // An offer has arrived since the lookup.
                    _ if state.version() != own => unchanged(ClaimReply::Found(BUSY)),
                    Some(held) if held != claim && !replaces.contains(&held.attempt) => {
                        unchanged(ClaimReply::Held(held.clone()))
                    }
                    _ => {
                        let granted = RequestEvent::Granted(claim.clone());
                        Ok((ClaimReply::Found(found), self.log_event((name, state), granted, *durability)?))
                    }
                })
            }
            ClaimStep::Revoke(attempt) => {
                let (durable, is_unoffered) = self.requests.change(name, |state| {
                    let durable = self.log_event((name, state), RequestEvent::Revoked(*attempt), *durability);
                    durable.map(|durable| (durable, state.is_unoffered(*attempt)))
                })?;
                // An attempt ends with its process, so its coordinator need not remember this after a crash.
                if is_unoffered {
                    return unchanged(ClaimReply::Withdrawn);
                }
                // Only now, because an offer may have arrived until it was revoked.
                let found = self.verify(self.requests.find(name), lookup, wait).await?;
                Ok((ClaimReply::Found(found), durable))
            }
        }
    }

    /// Looks up a request id on this node, for a caller that waits for at most `wait`.
    pub(crate) async fn lookup_request_id(
        &self,
        lookup: &RequestIdLookup,
        wait: Duration,
    ) -> Result<Lookup, StoreError> {
        let name = WriteName::new(lookup.id, lookup.at.table, &lookup.at.key);
        self.verify(self.requests.find(name), lookup, wait).await
    }

    /// Returns the result of a lookup that has found `cached`. A version counts only if the stored record covers it.
    async fn verify(
        &self,
        cached: Option<CachedId>,
        RequestIdLookup { at, rows, limit, .. }: &RequestIdLookup,
        wait: Duration,
    ) -> Result<Lookup, StoreError> {
        let (mark, is_reused) = match cached {
            None => return Ok(Lookup::Unknown),
            Some(CachedId::Superseded) => return Ok(Lookup::Superseded),
            Some(CachedId::Storing) => return Ok(BUSY),
            Some(CachedId::Applied(mark)) => (mark, false),
            Some(CachedId::Reused(mark)) => (mark, true),
        };

        let wait = match limit {
            WaitLimit::HedgeDelay => wait.min(self.core.node.config.speculative_after),
            WaitLimit::Extended(ms) => {
                wait.min(self.core.node.config.speculative_after.max(Duration::from_millis((*ms).into())))
            }
            WaitLimit::Deadline => wait,
        };
        // The read gets half of the time: without a response, the caller would take this node for unreachable.
        let read = self.read_covering(at.borrowed(), rows, mark);
        Ok(match timeout(&*self.core.runtime, wait / 2, read).await {
            None | Some(Err(StoreError::Overloaded)) => BUSY,
            Some(record) => match record? {
                // A replica that has lost data cannot tell that it never had the write.
                None => {
                    self.core.local.store.check_readable(at.table, TokenRange::single(at.token))?;
                    Lookup::Unknown
                }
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
}
