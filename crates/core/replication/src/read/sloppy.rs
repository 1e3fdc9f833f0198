//! Reads with a sloppy quorum: if the owners cannot meet the level, the hints on fallback replicas are merged in.
//!
//! Such a read repairs nothing. The hints reach the owners by hinted handoff, which checks their age (invariant R14).

use super::get::ReadExecutor;
use crate::coordinator::{Coordinator, GetOutcome};
use crate::quorum::errors::outcome_of;
use crate::quorum::failure::{Failure, FailureCause};
use crate::quorum::fallback::{FallbackCall, Fallbacks, SloppyStep, call_fallback, silence_limit};
use crate::quorum::target::RequestTarget;
use dunlin_peers::core::{ReplicationCore, count};
use dunlin_peers::mask::Mask;
use dunlin_peers::message::hints::HintReadRequest;
use dunlin_peers::message::{ReplicaRequest, ReplicaResponse};
use dunlin_peers::view::View;
use dunlin_peers::view::hedge::HedgedOperation;
use dunlin_types::partition::Slice;
use dunlin_types::partition::key::STATICS;
use dunlin_types::record::RawBundle;
use dunlin_types::runtime::{boxed, timeout};
use dunlin_types::{
    ClusterError, ConflictMode, Context, ErrorCode, HostId, KeyAddress, MonoTime, RecordBytes,
};
use futures::future::join_all;
use std::sync::Arc;

/// Maximum number of nodes that a read asks for undelivered hints, in the order of the ring.
pub(super) const HOLDERS_MAX: usize = 9;

impl ReadExecutor<'_> {
    /// Like [`ReadExecutor::run`], but fallback replicas count if the target allows it.
    pub async fn run_sloppy(&mut self, after: Option<&Context>) -> Result<GetOutcome, Box<Failure>> {
        if !self.target.is_sloppy {
            return self.run(after).await.map(GetOutcome::of_owners);
        }

        let core = self.core;
        let mut silent = Mask::EMPTY;
        if !self.target.is_silent() && self.target.tally().possible_with(self.target.replicas.alive) {
            let silence = silence_limit(core.remaining(self.fanout.deadline));
            match timeout(&*core.runtime, silence, self.run(after)).await {
                Some(Ok(record)) => return self.with_undelivered(record).await,
                Some(Err(failure)) => match failure.cause {
                    FailureCause::TooFewReplies
                    | FailureCause::ContextNotCovered
                    | FailureCause::RepairFailed => {}
                    _ => return Err(failure),
                },
                None => silent = self.fanout.responses.awaited(),
            }
        }

        loop {
            match boxed(self.run_with_fallbacks(after, silent)).await {
                Err(_) if self.core.node.read_memory.is_lacking(&self.kept) => {
                    boxed(self.restart_with_memory()).await?
                }
                result => return result,
            }
        }
    }

    /// Adds to the `record` of the owners the hints that they may not have received since an outage. The level is met
    /// without them, so only nodes that report such hints are asked, and only for a hedge delay.
    async fn with_undelivered(&mut self, record: Option<RecordBytes>) -> Result<GetOutcome, Box<Failure>> {
        let ReadExecutor { coordinator, core, target, key, slice, .. } = *self;
        if !core.node.handoff.is_pending() || target.has_read_hints || self.keep_replies().is_err() {
            return Ok(GetOutcome::of_owners(record));
        }

        let view = &target.view;
        let now = core.runtime.mono();
        let wait_max = silence_limit(self.fanout.deadline.since(now));
        let holders = live_holders(core, target).filter(|host| !core.is_slow(view, *host, now));
        let holders: Vec<HostId> = holders.take(HOLDERS_MAX).collect();
        let request = hint_request(core, target.address(key.clone()), slice);
        let reads = holders.into_iter().map(|host| {
            let wait = core.hedge_delay(view, host, HedgedOperation::Read).min(wait_max);
            read_on_fallback(coordinator, view, host, request.clone(), now.after(wait))
        });

        let hinted: Vec<RecordBytes> =
            join_all(reads).await.into_iter().filter_map(|reply| reply.ok()?).collect();
        let fallbacks = u32::try_from(hinted.len()).expect("few holders are asked");
        Ok(GetOutcome { record: self.add_hinted(record, &hinted).await?, fallbacks, has_owner: true })
    }

    /// Continues a read that the owners have not completed in time.
    async fn run_with_fallbacks(
        &mut self,
        after: Option<&Context>,
        silent: Mask,
    ) -> Result<GetOutcome, Box<Failure>> {
        let ReadExecutor { core, target, .. } = *self;
        let deadline = self.fanout.deadline;
        if let Some(found) =
            self.await_fallbacks(after, Fallbacks::new(core, target, silent, deadline)).await?
        {
            return Ok(found);
        }

        // The owners were only late, so the read keeps its guarantees if it can repair them.
        if target.has_fallbacks() {
            let now = core.runtime.mono();
            match timeout(&*core.runtime, silence_limit(deadline.since(now)), self.await_responses(now)).await
            {
                Some(Ok(record)) => return self.with_undelivered(record).await,
                Some(Err(failure)) if !matches!(failure.cause, FailureCause::RepairFailed) => {
                    return Err(failure);
                }
                _ => {}
            }

            // An owner with a hung disk responds from memory, but stores no repair.
            let mut fallbacks = Fallbacks::new(core, target, silent, deadline);
            fallbacks.ask_all();
            if let Some(found) = self.await_fallbacks(after, fallbacks).await? {
                return Ok(found);
            }
        }

        let record = self.await_responses(core.runtime.mono()).await?;
        self.with_undelivered(record).await
    }

    /// Reads the full records of all owners that respond, and those of the fallback replicas of the others. Returns `None`
    /// if the owners have met the level, and no fallback replica has responded.
    async fn await_fallbacks(
        &mut self,
        after: Option<&Context>,
        mut fallbacks: Fallbacks<'_, Option<RecordBytes>>,
    ) -> Result<Option<GetOutcome>, Box<Failure>> {
        let ReadExecutor { coordinator, target, key, slice, .. } = *self;
        let deadline = self.fanout.deadline;
        let mut after = after.cloned().unwrap_or_default();
        let hinted_at = after.take_client_notes();
        let request = hint_request(self.core, target.address(key.clone()), slice);
        let read = |fallback, owner| {
            let request = HintReadRequest { owner: Some(owner), ..request.clone() };
            read_on_fallback(coordinator, &target.view, fallback, request, deadline)
        };

        let mut hinted: Vec<RecordBytes> = Vec::new();
        let mut owners = target.readable();
        let record = loop {
            self.query_full((self.fanout.responses.uncalled() & owners) | self.tracker.digest_only());
            self.keep_replies()?;
            match fallbacks.next(&mut self.fanout, read).await {
                SloppyStep::Owner(response) => self.handle_response(response),
                SloppyStep::Fallback(Some(Some(record))) => {
                    self.kept.bytes += record.length();
                    hinted.push(record);
                }
                SloppyStep::Fallback(_) => {}
                SloppyStep::Failed => {
                    fallbacks.report(&mut self.fanout.responses);
                    return Err(self.failure(FailureCause::TooFewReplies));
                }
                SloppyStep::Met => match self.tracker.merged() {
                    Err(index) => self.reject_undecodable(index),
                    Ok(stored) => {
                        let merged = self.add_hinted(stored, &hinted).await?;
                        if after.is_empty()
                            || self.covers(merged.as_ref(), &after)
                            || self.has_all_that_remains(hinted_at)
                        {
                            break merged;
                        }
                        if !fallbacks.ask_all() {
                            return Err(self.failure(FailureCause::ContextNotCovered));
                        }
                        owners = target.replicas.all();
                    }
                },
            }
        };

        if let Some(Ok(view)) = record.as_ref().map(RecordBytes::view) {
            self.core.local.observe(&view);
        }
        match fallbacks.replaced().count() {
            0 => Ok(None),
            fallbacks => self.sloppy_outcome(record, fallbacks).map(Some),
        }
    }

    /// Returns the result of a read to which fallback replicas have responded.
    ///
    /// A client that takes a row for absent writes it anew. In a `siblings` table that adds a sibling, but with
    /// `last_write_wins` it would destroy the row. There, only an owner may say that nothing exists.
    fn sloppy_outcome(
        &self,
        record: Option<RecordBytes>,
        fallbacks: u32,
    ) -> Result<GetOutcome, Box<Failure>> {
        let has_owner = self.responding_owner().is_some();
        let is_found = record.as_ref().is_some_and(|record| !self.lacks_rows(record));
        if has_owner || is_found || self.target.table.def.conflicts == ConflictMode::Siblings {
            return Ok(GetOutcome { record, fallbacks, has_owner });
        }

        count(&self.core.stats.unavailable);
        let message =
            "no owner of the key responds, and its fallback replicas have no write of it: the row may exist";
        Err(self.failure(FailureCause::Other(ClusterError::new(ErrorCode::Unavailable, message).into())))
    }

    /// Returns whether rows were asked for, and `record` has only the static row, which comes with every slice.
    fn lacks_rows(&self, record: &RecordBytes) -> bool {
        self.slice.is_some_and(|slice| !slice.ranges.is_empty())
            && RawBundle::parse(record.as_slice())
                .is_ok_and(|bundle| matches!(bundle.members[..], [([STATICS], _)]))
    }
}

/// Returns the live nodes of this data centre that have reported counted hints, in the order of the ring.
pub(super) fn live_holders(core: &ReplicationCore, target: &RequestTarget) -> impl Iterator<Item = HostId> {
    let view = &target.view;
    // The first fallback replicas may have been down too, and a holder may since be leaving or have become an owner.
    let ring = view.layouts.first().into_iter().flat_map(|layout| layout.walk(target.token));
    ring.filter(|&host| {
        core.node.handoff.is_pending_on(host) && view.is_alive(host) && view.far_center(host).is_none()
    })
}

/// Returns the request to a node that stands in for no owner.
pub(super) fn hint_request(core: &ReplicationCore, at: KeyAddress, slice: Option<&Slice>) -> HintReadRequest {
    let horizon = core.node.ranges.read(|states| states.latest_horizon(at.table));
    HintReadRequest { owner: None, horizon, at, slice: slice.cloned() }
}

/// Reads the hints of one fallback replica, which may be this node. The record is validated.
pub(super) fn read_on_fallback(
    Coordinator { core, hints, .. }: &Coordinator,
    view: &View,
    fallback: HostId,
    request: HintReadRequest,
    deadline: MonoTime,
) -> FallbackCall<Option<RecordBytes>> {
    if fallback == view.me {
        let hints = Arc::clone(hints);
        let core = Arc::clone(core);
        let wait = core.remaining(deadline);
        return Box::pin(
            async move { hints.read(&core, request, wait).await.map_err(|why| outcome_of(&why)) },
        );
    }

    call_fallback(
        core,
        (view, fallback),
        ReplicaRequest::ReadHints(Box::new(request)),
        deadline,
        |response| {
            let ReplicaResponse::Record(record) = response else { return None };
            record.as_ref().is_none_or(|record| record.check().is_ok()).then_some(record)
        },
    )
}
