//! The storing of an offer on a replica.
//!
//! Invariant V21: the request id and the version are logged before the record, so no crash leaves the record without them.

use crate::backpressure::{await_turn, turn_deadline};
use crate::checks::{admit_merge, check_write};
use crate::coordinator::Coordinator;
use crate::coordinator::idempotency_cache::WriteName;
use crate::coordinator::request_state::RequestEvent;
use crate::quorum::calls::ReplicaError;
use crate::write::replicate::call::{Acknowledgement, PendingWrite};
use dunlin_peers::message::claim::{Offer, OfferReply};
use dunlin_peers::message::{MergeReason, ReplicaRejection, WriteMark};
use dunlin_peers::store::StoreError;
use dunlin_ring::Fence;
use dunlin_types::{Durability, Hlc, HostId, MonoTime};
use smallvec::SmallVec;

/// The way in which an offer reaches a replica.
#[derive(Clone, Copy)]
pub(crate) enum Arrival {
    /// Another node has sent it under these layouts.
    From((HostId, Fence)),
    /// This node is its coordinator.
    Local {
        /// Whether another replica has accepted it, so that it can no longer be revoked.
        is_accepted: bool,
        /// Whether the write has already waited while the store delays writes.
        had_turn: bool,
    },
}

/// The writes of an offer that is being stored. If it is dropped, the replica may have them.
struct Storing<'a> {
    coordinator: &'a Coordinator,
    writes: SmallVec<(WriteName, WriteMark), 1>,
}

impl Coordinator {
    /// Stores an offer, unless one of its attempts is revoked.
    ///
    /// # Errors
    ///
    /// Fails like a merge, but only if the replica neither has the record nor remembers its version.
    pub(crate) async fn accept(
        &self,
        offer: &Offer,
        arrival: Arrival,
        deadline: MonoTime,
    ) -> Result<OfferReply, ReplicaRejection> {
        let (core, merge) = (&self.core, &offer.merge);
        if !matches!(arrival, Arrival::Local { had_turn: true, .. })
            && let Some(turn) = core.local.delay_merge(merge)
        {
            await_turn(core, turn, turn_deadline(core, deadline)).await?;
        }
        let check_layout = || match arrival {
            Arrival::From(sender) => {
                check_write(core, &core.views.peek(), sender, merge.at.table, merge.at.token)
            }
            Arrival::Local { .. } => Ok(()),
        };
        check_layout()?;

        let (storing, merged) = {
            let record = admit_merge(core, merge)?;
            let may_be_revoked = !matches!(arrival, Arrival::Local { is_accepted: true, .. });
            let Some(storing) = Storing::begin(self, offer, may_be_revoked)? else {
                return Ok(OfferReply::Revoked);
            };
            let compares = merge.reason == MergeReason::Write && record.is_last_write_wins();
            let merged = storing.log().map(|()| PendingWrite::merge_admitted(core, merge, &record, compares));
            (storing, merged)
        };
        let merged = match merged {
            Ok(merged) => merged.await,
            Err(error) => Err(ReplicaError::Rejected(error.into())),
        };

        use ReplicaRejection::{BelowFloor, Failed, Overloaded, RowTooLarge};
        match merged {
            Ok(Acknowledgement::Merged { superseded_by }) => {
                storing.confirm(superseded_by);
                // Invariant S3: the owners in a newer layout may already have streamed from this replica.
                Ok(check_layout()
                    .map_or_else(OfferReply::Outdated, |()| OfferReply::Accepted { superseded_by }))
            }
            Err(ReplicaError::Rejected(why @ (Overloaded { .. } | RowTooLarge | BelowFloor(_)))) => {
                if storing.take_back().await.is_ok() { Err(why) } else { Ok(OfferReply::Unconfirmed(why)) }
            }
            Err(ReplicaError::Rejected(why)) => Ok(OfferReply::Unconfirmed(why)),
            Ok(Acknowledgement::Hinted) | Err(ReplicaError::Failed(_)) => Ok(OfferReply::Unconfirmed(
                Failed("cannot check the write against the stored timestamp".into()),
            )),
        }
    }
}

impl<'a> Storing<'a> {
    /// Begins to store the writes of an offer. Returns `None`, and has logged nothing, if one `may_be_revoked` and is.
    fn begin(
        coordinator: &'a Coordinator,
        Offer { merge, writes }: &Offer,
        may_be_revoked: bool,
    ) -> Result<Option<Storing<'a>>, ReplicaRejection> {
        let (_, last) = writes.last().ok_or(ReplicaRejection::Malformed)?;
        let of_key = WriteName::new(last.id, merge.at.table, &merge.at.key);
        let mut storing = Storing { coordinator, writes: SmallVec::new() };
        for (attempt, write) in writes {
            let name = of_key.with_id(write.id);
            let is_revoked = coordinator.requests.change(name, |state| {
                if state.has_stored(write.mark) {
                    return false;
                }
                state.begin_storing();
                storing.writes.push((name, write.mark));
                may_be_revoked && state.is_revoked(*attempt)
            });
            if is_revoked {
                return Ok(None);
            }
        }
        Ok(Some(storing))
    }

    /// Logs the versions. They become durable with the record that follows them.
    fn log(&self) -> Result<(), StoreError> {
        self.writes.iter().try_for_each(|&(name, mark)| {
            self.coordinator.requests.change(name, |state| {
                if !state.is_offered(mark) {
                    let offered = RequestEvent::Offered(Some(mark));
                    drop(self.coordinator.log_event((name, state), offered, Durability::Buffered)?);
                    state.set_tentative();
                }
                Ok(())
            })
        })
    }

    /// Records that the record is durable. For `last_write_wins`, the replica already had the timestamp `later`.
    fn confirm(self, later: Option<Hlc>) {
        for &(name, mark) in &self.writes {
            self.coordinator.remember(name, RequestEvent::Stored { mark, later });
        }
    }

    /// Durably forgets the versions, because the store has refused the record. The coordinator's next write would cover
    /// their dots, and a retry would then be taken for a duplicate.
    async fn take_back(mut self) -> Result<(), StoreError> {
        let coordinator = self.coordinator;
        let mut durable = Vec::new();
        for (name, _) in std::mem::take(&mut self.writes) {
            durable.extend(coordinator.requests.change(name, |state| {
                let take_back = RequestEvent::Offered(None);
                state
                    .end_storing(false)
                    .then(|| coordinator.log_event((name, state), take_back, Durability::Synced))
            }));
        }
        for logged in durable {
            logged?.await?;
        }
        Ok(())
    }
}

impl Drop for Storing<'_> {
    fn drop(&mut self) {
        for (name, _) in &self.writes {
            self.coordinator.requests.change(*name, |state| state.end_storing(true));
        }
    }
}
