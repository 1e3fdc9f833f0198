//! Checkpoints of the Merkle trees while repair computes leaves, and at a clean stop. Flushes and compactions
//! write their own.

use crate::store::LocalStore;
use dunlin_types::runtime::SharedRuntime;
use std::sync::Arc;
use std::time::Duration;

/// Interval between checkpoints, and thus the most work of repair that a crash discards.
const INTERVAL: Duration = Duration::from_secs(10);

/// Saves changed trees periodically, until the future is dropped.
pub(crate) async fn run(store: Arc<dyn LocalStore>, runtime: SharedRuntime) {
    loop {
        save(&*store).await;
        runtime.sleep(INTERVAL).await;
    }
}

/// Saves the trees that have changed. A failure only means that a restart may have to read their data again.
pub(crate) async fn save(store: &dyn LocalStore) {
    // One job per table, so that flushes can run in between.
    for table in store.engine().tables_to_checkpoint() {
        if let Err(error) = store.run(Box::new(move |engine| engine.checkpoint(table))).await {
            tracing::debug!(%table, %error, "failed to save the Merkle trees; will retry");
        }
    }
}
