//! Inheritance of ballot floors by a replica that has copied Paxos state.
//!
//! A source may purge a register while its range is being copied, so the purge horizon that it reported at the
//! start of the exchange can be too low. It is therefore asked again afterwards.

use crate::exchange::initiator::RepairError;
use crate::exchange::repairer::{ExchangeParams, Repairer};
use dunlin_replication::message::ReplicaRejection;
use dunlin_replication::message::repair::RepairPurpose;
use dunlin_replication::ranges::RangeEvent;
use dunlin_types::TokenRange;

impl Repairer {
    /// Raises the ballot floors of `ranges`, which were just pulled from a peer, to those of that peer. The caller
    /// must wait until they are saved. Does nothing unless the table is a Paxos table.
    pub(crate) async fn inherit_ballot_floors(
        &self,
        params: ExchangeParams,
        mut ranges: &[TokenRange],
    ) -> Result<(), RepairError> {
        if !self.core.views.peek().is_paxos_table(params.table) {
            return Ok(());
        }
        while !ranges.is_empty() {
            let found = self.probe(params, ranges).await?;
            if params.purpose == RepairPurpose::Transfer && !found.needs_resync.is_empty() {
                return Err(RepairError::Rejected(ReplicaRejection::Failed("it has lost data".to_owned())));
            }
            for theirs in found.differing {
                let range = ranges
                    .get(theirs.index as usize)
                    .ok_or(RepairError::Protocol("invalid response to Roots"))?;
                self.core.ranges.apply(params.table, RangeEvent::HorizonInherited(*range, theirs.purged));
            }
            ranges = &ranges[found.compared..];
        }
        // State that was equal on both sides was not copied, and may not be durable here yet.
        Ok(self.core.local.store.sync().await?)
    }
}
