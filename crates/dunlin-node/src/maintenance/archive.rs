//! Commit log archiver: has the engine archive its commit log twice a second, along with the schema and
//! membership whenever they change.

use crate::config::Config;
use crate::maintenance::snapshot_metadata::metadata_by_member;
use dunlin_replication::readiness::Readiness;
use dunlin_replication::view::View;
use dunlin_replication::view::current::Views;
use dunlin_storage::Engine;
use dunlin_types::LogLimiter;
use dunlin_types::runtime::{SharedRuntime, blocking};
use std::sync::Arc;
use std::time::Duration;

/// Interval between writes to the commit log archive, chosen so that every second has at least one archive
/// chunk.
const ARCHIVE_INTERVAL: Duration = Duration::from_millis(500);
/// Minimum interval between repeated log messages about archive failures.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Background task that periodically archives the commit log.
pub(crate) struct Archiver {
    pub(crate) engine: Arc<Engine>,
    pub(crate) views: Arc<Views>,
    pub(crate) readiness: Arc<Readiness>,
    pub(crate) runtime: SharedRuntime,
    pub(crate) config: Config,
}

impl Archiver {
    pub(crate) async fn run(self: Arc<Self>) {
        let mut archived_view: Option<Arc<View>> = None;
        let mut gaps = 0;
        let mut log_limiter = LogLimiter::every(LOG_INTERVAL);
        loop {
            // A node that is not ready may have a stale schema, so its view is not archived.
            let is_new = |view: &Arc<View>| {
                self.readiness.not_ready_reason().is_none()
                    && archived_view.as_ref().is_none_or(|archived_view| !Arc::ptr_eq(archived_view, view))
            };
            let new_view = Some(self.views.load()).filter(is_new);
            let archiver = self.clone();
            let cut = move || archiver.write_chunk(new_view.as_deref()).map(|()| new_view);
            let Some(done) = blocking(&*self.runtime, cut).await else { return };
            let now = self.runtime.mono();
            let stats = self.engine.archive_stats().unwrap_or_default();
            if (done.is_err() || stats.gaps > gaps) && log_limiter.record(now).is_some() {
                match &done {
                    Err(error) => tracing::warn!(%error, "failed to archive the commit log"),
                    Ok(_) => {
                        tracing::error!("{GAP_MESSAGE}");
                        gaps = stats.gaps;
                    }
                }
            }
            // A view counts as archived only after a successful write, so a failure retries it.
            archived_view = done.ok().flatten().or(archived_view);
            self.runtime.sleep(ARCHIVE_INTERVAL).await;
        }
    }

    /// Archives the newest part of the commit log as one chunk. If `new_view` is given, the chunk also
    /// records its schema and members. Blocks on disk I/O.
    pub(crate) fn write_chunk(&self, new_view: Option<&View>) -> Result<(), dunlin_storage::OpenError> {
        let own = new_view.and_then(|view| {
            metadata_by_member(view, &self.config).into_iter().find(|(host, _)| *host == view.me)
        });
        let about = own.and_then(|(_, origin)| serde_json::to_vec(&origin).ok()).unwrap_or_default();
        self.engine.archive(&|| self.runtime.wall(), &about)
    }
}

const GAP_MESSAGE: &str = "the commit log archive has a gap, so earlier backups cannot be rolled forward past it: make sure \
     `dunlin backup archive` is running, then take a new backup";
