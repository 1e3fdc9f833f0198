//! Has the engine archive its commit log twice a second, with schema and members as they change.

use crate::config::Config;
use crate::origin::origins;
use dunlin_replication::door::Door;
use dunlin_replication::view::{View, Views};
use dunlin_storage::Engine;
use dunlin_types::runtime::{SharedRuntime, blocking};
use std::sync::Arc;
use std::time::Duration;

/// So that any second has a chunk.
const EVERY: Duration = Duration::from_millis(500);
/// Between two lines of the same complaint.
const COMPLAIN_EVERY: Duration = Duration::from_secs(60);

/// The task; see the module's comment.
pub(crate) struct Archiver {
    pub(crate) engine: Arc<Engine>,
    pub(crate) views: Arc<Views>,
    pub(crate) door: Arc<Door>,
    pub(crate) runtime: SharedRuntime,
    pub(crate) config: Config,
}

impl Archiver {
    pub(crate) async fn run(self: Arc<Self>) {
        let mut told: Option<Arc<View>> = None;
        let (mut gaps, mut quiet_until) = (0, self.runtime.mono());
        loop {
            // A node that does not serve may know an old schema.
            let is_news = |view: &Arc<View>| {
                self.door.obstacle().is_none() && told.as_ref().is_none_or(|told| !Arc::ptr_eq(told, view))
            };
            let (news, archiver) = (Some(self.views.load()).filter(is_news), self.clone());
            let cut = move || archiver.cut(news.as_deref()).map(|()| news);
            let Some(done) = blocking(&*self.runtime, cut).await else { return };
            let (now, stats) = (self.runtime.mono(), self.engine.archive_stats().unwrap_or_default());
            if now >= quiet_until && (done.is_err() || stats.gaps > gaps) {
                match &done {
                    Err(error) => tracing::warn!(%error, "the commit log is not archived"),
                    Ok(_) => tracing::error!("{GAP}"),
                }
                (gaps, quiet_until) = (stats.gaps, now.after(COMPLAIN_EVERY));
            }
            told = done.ok().flatten().or(told);
            self.runtime.sleep(EVERY).await;
        }
    }

    /// Writes a chunk; waits for the disk.
    pub(crate) fn cut(&self, news: Option<&View>) -> Result<(), dunlin_storage::OpenError> {
        let own =
            news.and_then(|view| origins(view, &self.config).into_iter().find(|(host, _)| *host == view.me));
        let about = own.and_then(|(_, origin)| serde_json::to_vec(&origin).ok()).unwrap_or_default();
        self.engine.archive(&|| self.runtime.wall(), &about)
    }
}

const GAP: &str = "the archive of the commit log has a gap, and earlier backups cannot be rolled forward beyond it: see that \
                   `dunlin backup archive` runs, then take a backup";
