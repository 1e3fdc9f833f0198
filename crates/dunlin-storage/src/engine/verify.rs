//! Verification: reads all SSTables of a table to detect corruption.

use super::Engine;
use super::job_runner::{EngineProgress, EngineProgressCallback};
use super::table::LsmTable;
use crate::error::EngineError;
use crate::sstable::SsTable;
use crate::sstable::verify::{SstCorruption, SstVerifier};
use dunlin_types::{TableId, TokenRange};
use std::sync::Arc;

/// Corruption found in an SSTable by verification.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FileCorruption {
    /// Path of the file, relative to the data directory.
    pub file: String,
    /// Byte offset of the corruption in the file.
    pub offset: u64,
    /// Name of the corrupt part of the file.
    pub what: String,
    /// Token range whose entries are unreadable, if the corruption is confined to one.
    pub range: Option<TokenRange>,
}

impl Engine {
    /// Reads and verifies every block of a table's SSTables from disk, and returns all corruption found.
    /// `on_progress` is called every few MiB.
    ///
    /// # Errors
    ///
    /// Fails if the table does not exist or the call is interrupted.
    pub fn verify(
        &self,
        table: TableId,
        on_progress: EngineProgressCallback<'_>,
    ) -> Result<Vec<FileCorruption>, EngineError> {
        let table = self.table(table)?;
        let found = self.verify_sstables(&table, on_progress)?;
        Ok(found.into_iter().flat_map(|(_, corruptions)| corruptions).collect())
    }

    /// Verifies a table's SSTables and returns the corrupt ones, each with the corruption found in it.
    pub(super) fn verify_sstables(
        &self,
        table: &LsmTable,
        on_progress: EngineProgressCallback<'_>,
    ) -> Result<Vec<(Arc<SsTable>, Vec<FileCorruption>)>, EngineError> {
        let before = self.interrupt_count();
        let state = table.state();
        let bytes_total = state.sstables.all().map(|s| s.file_bytes()).sum();
        let mut found = Vec::new();
        let mut bytes_done = 0;
        for (_, sstable) in state.sstables.iter() {
            let mut verifier = SstVerifier::new(sstable.clone()).with_indexes(state.extractors().into());
            loop {
                let step = verifier.step(self.options.step_bytes);
                bytes_done += step;
                let progress = EngineProgress { file: sstable.path().to_owned(), bytes_done, bytes_total };
                let aborted = on_progress(progress).is_break();
                if aborted || self.interrupt_count() != before {
                    return Err(EngineError::Interrupted);
                }
                if step == 0 {
                    break;
                }
            }
            let corruption = |d: &SstCorruption| FileCorruption {
                file: sstable.path().to_owned(),
                offset: d.offset,
                what: d.what.to_owned(),
                range: d.range,
            };
            let corruptions: Vec<_> = verifier.corruptions().iter().map(corruption).collect();
            if !corruptions.is_empty() {
                found.push((sstable.clone(), corruptions));
            }
        }
        Ok(found)
    }
}
