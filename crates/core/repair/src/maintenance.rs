//! What the background tasks of cleanup, purging and resynchronisation share, and the task that saves the state of
//! the ranges for them.

use crate::exchange::repairer::Repairer;
use dunlin_local_replica::{StoreHandle, run_job};
use dunlin_peers::core::ReplicationCore;
use dunlin_peers::node::NodeCore;
use dunlin_peers::node::handed_off::HandoffReport;
use dunlin_storage::fs::Fs;
use dunlin_types::cluster_time::TimeMarks;
use dunlin_types::runtime::BoxFuture;
use dunlin_types::{HostId, TableId, TokenRanges};
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// Interval between checks for work, and between retries after a failure.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// What the tasks need to know from cluster membership.
pub trait ClusterState: Send + Sync {
    /// Returns whether this node has the cluster's current layouts and schema.
    fn has_caught_up(&self) -> bool;

    /// Asks the members, and returns whether they confirm that this node knew the latest decision on the ring when it
    /// asked. Returns `false` if too few respond.
    fn confirm_epoch(&self) -> BoxFuture<'_, bool>;

    /// Returns whether lost ranges must not be resynchronised yet, because their last intact replica is being
    /// removed, and no operator has accepted that.
    fn lacks_resync_source(&self, table: TableId, lost: &TokenRanges) -> bool;

    /// Durably saves the commit log positions that peers have reported, by which their rollback is detected.
    ///
    /// # Errors
    ///
    /// Fails if `system/runs` cannot be written.
    fn save_runs(&self) -> BoxFuture<'_, io::Result<()>>;

    /// Returns marks of the steady time that this node will still know after a crash.
    fn saved_marks(&self) -> TimeMarks;

    /// Gossips this node's report on its counted hints.
    fn announce_handoff(&self, report: HandoffReport);

    /// Returns the last such report of a node, which may be this one.
    fn handoff_report(&self, host: HostId) -> Option<HandoffReport>;
}

/// The components that the tasks work with.
#[derive(Clone)]
pub struct Maintenance {
    /// The node's repairer.
    pub repairer: Arc<Repairer>,
    /// The local replica.
    pub store: Arc<StoreHandle>,
}

impl Maintenance {
    pub(crate) fn core(&self) -> &ReplicationCore {
        self.repairer.core()
    }

    /// Saves the state of the ranges whenever that is requested, until the future is dropped.
    pub async fn save_ranges(self, fs: Arc<dyn Fs>) {
        let ReplicationCore { runtime, node: NodeCore { ranges, .. }, .. } = self.core();
        loop {
            ranges.save_requested().await;
            loop {
                let started = runtime.mono();
                let saving = Arc::clone(ranges);
                let fs = Arc::clone(&fs);
                let result = run_job(&self.store, move |_| saving.save(&*fs)).await;
                let Err(error) = result.map_err(io::Error::other).and_then(|saved| saved) else {
                    // The files can be large, and flushes wait in the same queue.
                    break runtime.sleep(runtime.mono().since(started)).await;
                };
                tracing::warn!(
                    %error,
                    "failed to write the state of the token ranges to system/: purging, cleanup and the recovery of \
                     lost data wait until a retry succeeds; if this repeats, check the disk"
                );
                runtime.sleep(POLL_INTERVAL).await;
            }
        }
    }
}
