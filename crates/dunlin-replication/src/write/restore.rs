//! Restore of records from a backup: each is merged into every replica with its original versions and
//! timestamps.

use super::replicate::WriteFanout;
use crate::coordinator::Coordinator;
use crate::message::MergeReason;
use crate::quorum::errors::ReplicaOutcomes;
use dunlin_types::error::WriteApplied;
use dunlin_types::{ClusterError, Consistency, Durability, Key, Record, TableDef};
use std::time::Duration;

impl Coordinator {
    /// Merges a record durably into every replica of its key. Idempotent.
    ///
    /// # Errors
    ///
    /// Fails if the table is unknown, or if any replica is down or does not acknowledge in time. The error's
    /// `applied` field says whether some replicas may have the record.
    pub async fn restore_record(
        &self,
        table: &TableDef,
        key: Key,
        record: Record,
        timeout: Duration,
    ) -> Result<(), Box<ClusterError>> {
        let core = &self.core;
        let target = self.target(core.views.load(), table, &key, Consistency::All)?;
        // Fallback replicas cannot help: their hints would be dropped, since restored values are usually
        // older than `gc_grace_seconds`.
        if target.fallbacks.mask() != 0 {
            return Err(target
                .failure(&target.tally(), &ReplicaOutcomes::new())
                .unavailable(Some(WriteApplied::No)));
        }
        let deadline = core.runtime.mono().after(timeout);
        let mut fanout = WriteFanout::new(self, target, (&key, &record), Durability::Synced, deadline);
        // The elements are not new, so the limit on the size of a row does not apply.
        if fanout.write.record.view().is_ok_and(|view| view.has_elements) {
            fanout.write.reason = MergeReason::Repair;
        }
        fanout.run().await.map(drop)
    }
}
