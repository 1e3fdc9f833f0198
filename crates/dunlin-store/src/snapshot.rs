//! The store's job that takes a snapshot. It adds local state (tables with lost data, commit log archive
//! position) to the snapshot's metadata, because the request may come from another node.

use super::{EngineJob, StoreCore};
use dunlin_admin::SnapshotMetadata;
use dunlin_replication::replica::store::SnapshotRequest;

impl StoreCore {
    pub(super) fn snapshot_job(
        &self,
        SnapshotRequest { name, created, metadata: about }: SnapshotRequest,
    ) -> EngineJob {
        let ranges = self.ranges.clone();
        let runtime = self.runtime.clone();
        Box::new(move |engine| {
            let lost_before = ranges.untrusted();
            let archived_us = engine.archive_stats().and_then(|stats| stats.newest).map(|newest| newest.0);
            let build_metadata = || {
                let Ok(mut metadata) = serde_json::from_slice::<SnapshotMetadata>(&about) else {
                    return about.to_vec();
                };
                // Include ranges that were lost at either the start or the end of the snapshot.
                let mut stale = ranges.untrusted();
                stale.extend(lost_before.clone());
                metadata.tables_stale = stale.keys().map(ToString::to_string).collect();
                (metadata.archived_us, metadata.completed_us) = (archived_us, runtime.wall().0);
                serde_json::to_vec_pretty(&metadata).expect("snapshot metadata always serialises to JSON")
            };
            engine.snapshot_with(&name, created, &build_metadata).map(drop)
        })
    }
}
