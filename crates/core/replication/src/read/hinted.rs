//! The merge of hints into the owners' record of a read.
//!
//! Invariant R20: a partial write carries the cells that it has read, which the owners may since have deleted and purged.
//! An owner has seen every write from before its purge horizon, so one that only a hint has was purged.

use super::found_hints::UndeliveredHints;
use super::get::ReadExecutor;
use crate::coordinator::GetOutcome;
use crate::quorum::failure::{Failure, FailureCause, corrupt};
use crate::quorum::fallback::call_fallback;
use dunlin_peers::message::{ReplicaRequest, ReplicaResponse};
use dunlin_types::{ClusterError, ErrorCode, HostId, Micros, RecordBytes};

impl ReadExecutor<'_> {
    /// Adds the `hints` that were read before this read to what it has `found`.
    pub(crate) async fn add_undelivered(
        &mut self,
        found: GetOutcome,
        hints: &UndeliveredHints,
    ) -> Result<GetOutcome, Box<Failure>> {
        let record = self.add_hinted(found.record, hints.record.as_slice()).await?;
        Ok(GetOutcome { record, fallbacks: found.fallbacks.max(hints.holders), has_owner: found.has_owner })
    }

    /// Merges the records of fallback replicas into `stored`, which is that of the owners that have responded.
    pub(super) async fn add_hinted(
        &mut self,
        stored: Option<RecordBytes>,
        hinted: &[RecordBytes],
    ) -> Result<Option<RecordBytes>, Box<Failure>> {
        let mut hinted = merge(None, hinted)?;
        if let Some(hinted) = hinted.as_mut().filter(|hinted| !hinted.is_last_write_wins())
            && let Some(owner) = self.responding_owner()
        {
            let mut record = hinted.decode().map_err(corrupt)?;
            // The hint of any other write has only that write.
            if record.has_cell_map() {
                let known = stored.as_ref().map(RecordBytes::decode).transpose().map_err(corrupt)?;
                record.forget_unknown(known.as_ref(), self.purge_horizon_of(owner).await?);
                *hinted = RecordBytes::from_record(&record);
            }
        }
        merge(stored, hinted.as_slice())
    }

    /// Returns an owner that serves reads and has responded to this one, preferably this node.
    pub(super) fn responding_owner(&self) -> Option<HostId> {
        let replicas = &self.target.replicas;
        let done = self.fanout.responses.tally().done() & replicas.read_mask();
        done.indexes().map(|index| replicas.hosts[index]).max_by_key(|host| *host == self.core.me())
    }

    /// Returns an owner's purge horizon for the key. That of the coordinator's own ranges may be far behind it.
    async fn purge_horizon_of(&mut self, owner: HostId) -> Result<Micros, Box<Failure>> {
        let ReadExecutor { core, target, .. } = *self;
        if owner == core.me() {
            return Ok(core.node.ranges.horizon_at(target.table_id(), target.token));
        }
        let request = ReplicaRequest::PurgeHorizon(target.table_id(), target.token);
        let horizon = call_fallback(core, (&target.view, owner), request, self.fanout.deadline, |response| {
            let ReplicaResponse::PurgeHorizon(horizon) = response else { return None };
            Some(horizon)
        });
        horizon.await.map_err(|_| {
            let message = format!("{} stopped responding during the read: retry", target.view.name_of(owner));
            self.failure(FailureCause::Other(ClusterError::new(ErrorCode::Unavailable, message).into()))
        })
    }
}

/// Merges further records of a key or slice into one.
pub(super) fn merge(
    mut merged: Option<RecordBytes>,
    hinted: &[RecordBytes],
) -> Result<Option<RecordBytes>, Box<Failure>> {
    for record in hinted {
        match &mut merged {
            Some(merged) => merged.join(record).map_err(corrupt)?,
            None => merged = Some(record.clone()),
        }
    }
    Ok(merged)
}
