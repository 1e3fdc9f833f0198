//! Persists the ids that deduplicate retried writes in `system/requests` across a clean shutdown, so that a
//! write retried across the restart is not applied twice.

use dunlin_replication::coordinator::Coordinator;
use dunlin_storage::fs::Fs;
use dunlin_storage::state_file::StateFile;
use std::io;

const FILE: StateFile<Vec<u8>> = StateFile::new("system/requests", 1, Vec::clone, |bytes| Ok(bytes.to_vec()));

/// Loads the ids that deduplicate retried writes, as saved at the last shutdown. Call it only if that
/// shutdown was clean.
pub(crate) fn load(fs: &dyn Fs, coordinator: &Coordinator) {
    match FILE.load(fs) {
        Ok(saved) => coordinator.restore_request_ids(&saved.unwrap_or_default()),
        Err(error) => {
            tracing::warn!(%error, "failed to load saved request ids: writes retried now may be applied twice")
        }
    }
}

/// Saves the ids that deduplicate retried writes, at shutdown. No write may follow.
pub(crate) fn save(fs: &dyn Fs, coordinator: &Coordinator) -> io::Result<()> {
    FILE.save(fs, &coordinator.export_request_ids())
}
