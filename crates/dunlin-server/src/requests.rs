//! Persists the ids that deduplicate retried writes in `system/requests` across a clean shutdown, so that a
//! write retried across the restart is not applied twice.

use dunlin_replication::coordinator::Coordinator;
use dunlin_storage::fs::Fs;
use dunlin_storage::system_file;
use std::io;

const FILE: &str = "system/requests";
const HEAD: &str = "dunlin requests 1\n";

/// Loads the ids that deduplicate retried writes, as saved at the last shutdown. Call it only if that
/// shutdown was clean.
pub(crate) fn load(fs: &dyn Fs, coordinator: &Coordinator) {
    match system_file::read(fs, FILE, HEAD) {
        Ok(saved) => coordinator.restore_request_ids(&saved.unwrap_or_default()),
        Err(error) => {
            tracing::warn!(%error, "failed to load saved request ids: writes retried now may be applied twice")
        }
    }
}

/// Saves the ids that deduplicate retried writes, at shutdown. No write may follow.
pub(crate) fn save(fs: &dyn Fs, coordinator: &Coordinator) -> io::Result<()> {
    system_file::write(fs, FILE, HEAD, &coordinator.export_request_ids())
}
