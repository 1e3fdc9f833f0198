//! A `siblings` write with a request id, on the replica that coordinates it. [`crate::write::dedup`] has the protocol.

use super::update_locally::Observed;
use super::{CoordinateError, CoordinatedWrite};
use crate::coordinator::offer_chains::{ChainPlace, ChainScope};
use crate::quorum::errors::not_applied;
use crate::quorum::stale_layout::LayoutRetry;
use crate::write::dedup::claim::{ClaimOutcome, ClaimedAttempt, FirstCopy, IdentifiedWrite};
use crate::write::dedup::offer::{Setback, offer};
use crate::write::replicate::WriteFanout;
use dunlin_peers::message::{ReplicaRejection, RequestId};
use dunlin_peers::view::hedge::HedgedOperation;
use dunlin_types::runtime::timeout;
use dunlin_types::{Context, ErrorCode};
use futures::future::{Either, select};
use std::pin::pin;
use std::sync::Arc;

/// Number of hedge delays after which a replica may give up a claim that too few replicas answer.
const CLAIM_HEDGE_DELAYS: u32 = 4;

impl<'a> CoordinatedWrite<'a> {
    /// Gives the write its version, unless an earlier attempt has. Returns like [`CoordinatedWrite::prepare_fanout`].
    pub(super) async fn version_once(
        &mut self,
        id: RequestId,
    ) -> Result<(WriteFanout<'a>, Context), CoordinateError> {
        let mut layout_retry = LayoutRetry::new(&self.coordinator.core, self.deadline);
        let mut restarts = 0;
        loop {
            let claimed_under = Arc::clone(&self.target);
            let setback = match self.attempt(id, restarts).await? {
                Ok(versioned) => return Ok(versioned),
                Err(setback) => setback,
            };
            let view = setback.next_view(&mut layout_retry, &claimed_under.view).await?;
            view.table(self.request.table).ok_or(ReplicaRejection::UnknownTable)?;
            self.admit()?;
            restarts += 1;
        }
    }

    async fn attempt(
        &mut self,
        id: RequestId,
        restarts: u32,
    ) -> Result<Result<(WriteFanout<'a>, Context), Setback>, CoordinateError> {
        let (observed, attempt) = self.claim_and_read(id, restarts).await?;
        let (Observed::Rows(rows), Some(attempt)) = (&observed, attempt) else {
            let (updated, version) = self.update_locally(&observed).await?;
            return Ok(Ok(self.prepare_fanout(updated, version)));
        };

        let place = self.join_chain(&attempt).await?;
        // Invariant V21: the next write of the chain offers this one too, as soon as it has a version.
        if !attempt.begin_offer() {
            return Ok(Err(Setback::preempted(&self.target)));
        }
        let claimed = Observed::Claimed { rows, write: (attempt.claim.attempt, id), place: &place };
        let (updated, version) =
            match self.update_locally(&claimed).await.inspect_err(|_| attempt.record_refused()) {
                Err(_) if place.is_broken() => return Ok(Err(Setback::preempted(&self.target))),
                result => result?,
            };
        let (mut fanout, context) = self.prepare_fanout(updated, version);
        Ok(offer(&mut fanout, attempt, Some(place)).await.map(|()| (fanout, context)))
    }

    /// Looks up or claims the id, and reads the rows in the same round.
    async fn claim_and_read(
        &self,
        id: RequestId,
        restarts: u32,
    ) -> Result<(Observed<'static>, Option<ClaimedAttempt>), CoordinateError> {
        let CoordinatedWrite { coordinator, request, deadline, ref target, .. } = *self;
        let write = IdentifiedWrite {
            target,
            key: request.key(),
            rows: &request.members(),
            id,
            durability: request.durability,
            first_copy: FirstCopy::Acceptor,
            restarts,
        };
        let until = self.wait_until(target.counted(), HedgedOperation::Write, CLAIM_HEDGE_DELAYS);
        let admission = pin!(coordinator.admit_attempt(write, (until, deadline)));
        let read = pin!(self.prior_reader().read_rows(request));

        // A retry of a known write creates no new version, so it needs no read, and does not fail with it.
        let (admission, read) = match select(admission, read).await {
            Either::Left((admission, read)) => (admission?, Either::Left(read)),
            Either::Right((rows, admission)) => (admission.await?, Either::Right(std::future::ready(rows))),
        };
        Ok(match admission {
            ClaimOutcome::Duplicate(known) => (Observed::Duplicate(known), None),
            ClaimOutcome::Unclaimed => (Observed::Rows(read.await?), None),
            ClaimOutcome::Claimed(attempt) => (Observed::Rows(read.await?), Some(*attempt)),
        })
    }

    /// Waits until the write may build on the earlier writes of its rows that no replica has accepted yet.
    async fn join_chain(&self, attempt: &ClaimedAttempt) -> Result<ChainPlace, CoordinateError> {
        let CoordinatedWrite { coordinator, request, deadline, ref target, .. } = *self;
        let core = &coordinator.core;
        let scope = ChainScope {
            at: target.address(request.key().clone()),
            members: request.members(),
            acceptors: attempt.claim.acceptors.clone(),
            durability: request.durability,
        };
        let broken_wait =
            CLAIM_HEDGE_DELAYS * target.hedge_delay(core, target.counted(), HedgedOperation::Write);
        let joined = coordinator.chains.join(scope, &*core.runtime, broken_wait);
        timeout(&*core.runtime, core.remaining(deadline), joined).await.ok_or_else(|| {
            let message = "the write timed out while earlier writes of its key waited for other replicas";
            not_applied(ErrorCode::WriteTimeout, message, request.consistency).into()
        })
    }
}
