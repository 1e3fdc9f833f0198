//! Verification, which reads all SSTables of a table to detect corruption, and online scrub, which rewrites the
//! corrupt ones.

use super::Engine;
use super::job::BackgroundJob;
use super::job_runner::{EngineProgress, EngineProgressCallback};
use crate::error::EngineError;
use crate::quarantine::quarantine;
use crate::sstable::SsTable;
use crate::sstable::verify::{FileCorruption, SstVerifier};
use crate::terms::TermExtractors;
use dunlin_types::{TableId, TokenRanges};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

/// Result of [`Engine::scrub`].
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SstScrubReport {
    /// Number of SSTables rewritten.
    pub rewritten: u64,
    /// Number of entries recovered.
    pub entries: u64,
    /// Token ranges that lost entries, possibly including tombstones; sorted and disjoint. They must be
    /// fetched from other replicas before they are served.
    pub lost: TokenRanges,
    /// Paths of the quarantined corrupt files, relative to the data directory.
    pub quarantined: Vec<String>,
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
        let before = self.interrupt_count();
        let state = self.table(table)?.state();
        let bytes_total = state.sstables.all().map(|s| s.file_bytes).sum();
        let extractors: TermExtractors = state.extractors().into();
        // An SSTable that is compacted meanwhile is skipped, because it would occupy the disk while it is open.
        let sstables: Vec<_> = state.sstables.all().map(Arc::downgrade).collect();
        drop(state);

        let mut found = Vec::new();
        let mut bytes_done = 0;
        for sstable in sstables.iter().filter_map(Weak::upgrade) {
            // A failure to open the file must not count as corruption.
            let _open = sstable.hold_open()?;
            let mut verifier = SstVerifier::new(sstable.clone()).with_indexes(extractors.clone());
            loop {
                let step = verifier.step(self.options.step_bytes);
                bytes_done += step;

                let progress = EngineProgress { file: sstable.path.clone(), bytes_done, bytes_total };
                let aborted = on_progress(progress).is_break();
                if aborted || self.interrupt_count() != before {
                    return Err(EngineError::Interrupted);
                }
                if step == 0 {
                    break;
                }
            }
            found.append(&mut verifier.corruptions);
        }
        Ok(found)
    }

    /// Rewrites a table's corrupt SSTables, keeping every readable entry, and quarantines the originals in
    /// `quarantine/`. All SSTables are verified first, as in [`Engine::verify`]. A crash leaves either the
    /// old or the new SSTables.
    ///
    /// `on_loss` receives [`SstScrubReport::lost`], which may be empty, before any read or restart can see the new
    /// SSTables. It may run on a compaction thread and must not call the engine, except
    /// [`Engine::set_purge_rule`].
    ///
    /// # Errors
    ///
    /// Fails if the table does not exist, free space is insufficient, I/O fails, or the call is interrupted.
    /// If `on_loss` fails, returns its error and keeps the old SSTables.
    pub fn scrub(
        &self,
        table: TableId,
        on_loss: impl Fn(&TokenRanges) -> Result<(), EngineError> + Send + Sync + 'static,
        on_progress: EngineProgressCallback<'_>,
    ) -> Result<SstScrubReport, EngineError> {
        let interrupts = self.interrupt_count();
        let table = self.table(table)?;
        let mut scrubbed = SstScrubReport::default();
        let corrupt = self.verify(table.id, on_progress)?;
        if corrupt.is_empty() {
            return Ok(scrubbed);
        }

        let is_corrupt = |s: &SsTable| corrupt.iter().any(|found| found.file == s.path);
        let progress = self.run_exclusive(&table, interrupts, on_progress, || {
            let state = table.state();
            let inputs = state.sstables.iter().filter(|(_, s)| is_corrupt(s));
            let job = BackgroundJob::scrub(&table, inputs, Box::new(on_loss));
            if job.inputs.is_empty() {
                return Ok(None);
            }
            // The originals are kept, so increments would free nothing.
            self.check_space(job.input_bytes())?;

            // Link the originals first: the job deletes its inputs when it finishes.
            for sstable in &job.inputs {
                let failed = |e| EngineError::io(format!("quarantine {}", sstable.path), &e);
                scrubbed.quarantined.push(quarantine(&*self.fs, &sstable.path).map_err(failed)?);
            }
            Ok(Some(job))
        })?;

        // Pinned records and watchers may still have what the scrub has dropped.
        if let Some(progress) = progress {
            self.token_locks.unload(table.id);
            if let Some(recent) = table.recent_changes() {
                recent.wake_all();
            }
            scrubbed.rewritten = progress.inputs;
            scrubbed.entries = progress.entries.load(Ordering::Relaxed);
            scrubbed.lost = progress.lost_ranges();
        }
        Ok(scrubbed)
    }
}
