//! Read repair of records that the caller has already read.

use crate::coordinator::Coordinator;
use crate::quorum::target::RequestTarget;
use crate::quorum::tracker::{ReadReply, ReadStep};
use crate::read::get::{ReadExecutor, ReadPurpose};
use crate::read::scan_merge::corrupt;
use crate::read::scan_quorums::ScanFailure;
use dunlin_types::{HostId, Key, MonoTime, RecordBytes, ReplicaOutcome};

impl Coordinator {
    /// Merges the records that a quorum has returned for a key, and returns the result once a quorum stores it.
    /// Returns `None` if they differ and `deadline` has passed.
    ///
    /// # Errors
    ///
    /// Fails if a record is corrupt, or too few replicas acknowledge the repair.
    pub async fn reconcile_copies(
        &self,
        target: RequestTarget,
        key: &Key,
        records: Vec<(HostId, Option<RecordBytes>)>,
        deadline: MonoTime,
    ) -> Result<Option<Option<RecordBytes>>, ScanFailure> {
        let has_all_owners = records.len() == target.counted_hosts().count();
        let now = self.core.runtime.mono();
        let mut read = ReadExecutor::new(self, target, key, ReadPurpose::Client, now..deadline);
        // An owner that has not responded may still have the deleted data, and report it to the watcher later.
        read.repairs_obsolete_tombstones = !has_all_owners;
        for (host, record) in records {
            if let Some(index) = read.target.replicas.index_of(host) {
                read.tracker.add_reply(index, ReadReply::Record(record));
                read.outcomes[index] = Some(ReplicaOutcome::Ok);
            }
        }
        let merged = read.tracker.merged().map_err(|_| corrupt("the replicas' records cannot be merged"))?;
        if read.tracker.step() == ReadStep::Agreed {
            return Ok(Some(merged));
        }
        if now >= deadline {
            return Ok(None);
        }
        read.reconcile(merged).await.map(Some).map_err(|error| ScanFailure(error, read.retry_reasons))
    }
}
