//! Writes a restored or loaded record like any other, if its batch cannot be ingested.

use crate::coordinator::Coordinator;
use crate::quorum::failure::FailureCause;
use crate::quorum::responses::Responses;
use crate::write::replicate::WriteFanout;
use crate::write::replicate::kind::WriteKind;
use dunlin_types::error::WriteApplied;
use dunlin_types::{ClusterError, Consistency, Key, Record, RecordBytes, TableDef};
use std::time::Duration;

impl Coordinator {
    /// Merges a record durably into the live replicas of its key, with the versions that it has, as for a restore from
    /// a backup. Idempotent.
    ///
    /// # Errors
    ///
    /// Fails if the table is unknown, or if too few replicas for `level` acknowledge in time. The error's
    /// `applied` field says whether some replicas may have the record.
    pub async fn restore_record(
        &self,
        table: &TableDef,
        key: Key,
        record: Record,
        level: Consistency,
        timeout: Duration,
    ) -> Result<(), Box<ClusterError>> {
        let core = &self.core;
        let target = self.target(core.views.load(), table, &key, level)?;
        // A hint cannot help at ANY, since restored values are usually older than `gc_grace_seconds`.
        if !target.tally().possible_with(target.replicas.alive) {
            return Err(Responses::new(&target)
                .failure(FailureCause::Unavailable)
                .into_write_error(WriteApplied::No));
        }

        let deadline = core.runtime.mono().after(timeout);
        WriteFanout::new(
            self,
            target,
            (&key, RecordBytes::from_record(&record)),
            WriteKind::Restore,
            deadline,
        )
        .run()
        .await
        .map(drop)
    }
}
