//! Cursor with which a scrub reads the intact entries of a corrupt SSTable.

use super::job::{BackgroundJob, BackgroundJobKind};
use crate::LogPosition;
use crate::compaction::CompactionReason;
use crate::cursor::Cursor;
use crate::error::EngineError;
use crate::sstable::SstCursor;
use dunlin_types::Token;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Cursor over the readable entries of a corrupt SSTable. Reports the unreadable token ranges to the job.
pub(super) struct SalvageCursor {
    pub(super) cursor: SstCursor,
    pub(super) job: Arc<BackgroundJob>,
    pub(super) reported: bool,
}

impl Cursor for SalvageCursor {
    fn advance(&mut self) -> Result<bool, EngineError> {
        let more = self.cursor.advance()?;
        if more {
            self.job.entries.fetch_add(1, Ordering::Relaxed);
        } else if !std::mem::replace(&mut self.reported, true) {
            self.job.lost.lock().extend_from_slice(self.cursor.lost());
        }
        Ok(more)
    }

    fn token(&self) -> Token {
        self.cursor.token()
    }

    fn key(&self) -> &[u8] {
        self.cursor.key()
    }

    fn record(&self) -> &[u8] {
        self.cursor.record()
    }

    fn changed(&self) -> LogPosition {
        self.cursor.changed()
    }
}

impl BackgroundJob {
    /// Returns whether the job skips corrupt blocks in its inputs instead of failing.
    pub(super) fn salvages(&self) -> bool {
        matches!(self.kind, BackgroundJobKind::Compaction(CompactionReason::Scrub))
    }
}
