//! Newest-segment marker.
//!
//! A gap in the ids reveals a missing segment, but nothing in the log reveals that its last segments are
//! missing. An empty file, `<id>.newest`, therefore tracks the newest segment. It is only a lower bound: it
//! is created after its segment is durable, off the write path, and a log without a marker is valid.

use super::CommitLog;
use super::recovery::LogFiles;
use super::segment;
use crate::error::EngineError;
use crate::fs::OpenMode;
use std::sync::atomic::Ordering;

impl CommitLog {
    /// Updates the `<id>.newest` file to name the segment that is being written, so that recovery can detect
    /// missing segments at the end of the log. After a failure, the next call tries again.
    pub(crate) fn advance_marker(&self) {
        let Some(newest) = self.writer.lock().segments.back().map(|segment| segment.id) else { return };
        if self.marked_segment.load(Ordering::Relaxed) >= newest {
            return;
        }
        let _housekeeping = self.housekeeping.lock();
        match self.write_marker(newest) {
            Ok(()) => self.marked_segment.store(newest, Ordering::Relaxed),
            Err(error) => {
                tracing::debug!(%error, "failed to record the newest commit log segment; will retry")
            }
        }
    }

    fn write_marker(&self, newest: u64) -> Result<(), EngineError> {
        let (path, markers) = (segment::marker_path(newest), LogFiles::list(&*self.fs)?.markers);
        let attempt = || {
            self.fs.open(&path, OpenMode::Truncate)?;
            // Make the new marker durable before removing the old ones, so that a crash leaves at least one.
            self.fs.sync_dir(segment::DIR)?;
            markers
                .iter()
                .filter(|id| **id < newest)
                .try_for_each(|id| self.fs.remove(&segment::marker_path(*id)))
        };
        attempt().map_err(|e| EngineError::io(format!("create {path}"), &e))
    }
}
