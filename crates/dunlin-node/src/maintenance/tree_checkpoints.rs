//! Checkpoints of the Merkle trees while repair computes leaves, and at a clean stop. Flushes and compactions
//! write their own.

use dunlin_storage::EngineError;
use dunlin_store::{StoreHandle, run_job};
use dunlin_types::LogLimiter;
use dunlin_types::runtime::SharedRuntime;
use std::sync::Arc;
use std::time::Duration;

/// Interval between checkpoints, and thus the most work of repair that a crash discards.
const INTERVAL: Duration = Duration::from_secs(10);
/// Minimum interval between two warnings about failed checkpoints.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Saves changed trees periodically, until the future is dropped.
pub(crate) async fn run(store: Arc<StoreHandle>, runtime: SharedRuntime) {
    let mut log_limiter = LogLimiter::every(LOG_INTERVAL);
    loop {
        save_changed(&*store, || log_limiter.record(runtime.mono()).is_some()).await;
        runtime.sleep(INTERVAL).await;
    }
}

/// Saves the trees that have changed. A failure only means that a restart may have to read their data again.
pub(crate) async fn save(store: &StoreHandle) {
    save_changed(store, || true).await;
}

/// Saves the trees that have changed, and logs each failure for which `should_log` returns `true`.
async fn save_changed(store: &StoreHandle, mut should_log: impl FnMut() -> bool) {
    // One job per table, so that flushes can run in between. If the store rejects the job, the table stays due.
    for table in store.engine().tables_to_checkpoint() {
        if let Ok(Err(error)) = run_job(store, move |engine| engine.checkpoint(table)).await
            && !matches!(error, EngineError::UnknownTable(_))
            && should_log()
        {
            tracing::warn!(
                %table,
                %error,
                "failed to save the Merkle trees; after a restart, repair may have to read the table again"
            );
        }
    }
}
