//! Commit log housekeeping: releases obsolete segments, preallocates spare files for new ones, and marks the newest.
//!
//! A gap in the ids reveals a missing segment, but nothing in the log reveals that its last segments are
//! missing. An empty file, `<id>.newest`, therefore tracks the newest segment. It is only a lower bound: it
//! is created after its segment is durable, off the write path, and a log without a marker is valid.

use super::CommitLog;
use super::recovery::{LogFiles, LogSegment};
use super::segment::{self, LogOptions, SegmentFile};
use super::state::{EmptyFrame, Housekeeping, PREPARED, PendingSpare};
use crate::LogPosition;
use crate::error::EngineError;
use crate::fs::{AlignedBuffer, Fs, OpenMode, if_found};
use dunlin_types::Durability;
use std::io;
use std::sync::atomic::Ordering;

/// Maximum bytes written per step when zero-filling a spare file, because a concurrent commit has to wait for
/// that write.
const STEP_BYTES_MAX: u64 = 256 << 10;

impl CommitLog {
    /// Recycles or deletes the segments that end at or before `low`, up to which all records are in SSTables.
    /// Returns whether any segment was released.
    pub(crate) fn release(&self, low: LogPosition) -> Result<bool, EngineError> {
        // Serialises releases: the writer lock is dropped below, and the oldest segments must not change
        // meanwhile.
        let _housekeeping = self.housekeeping.lock();
        let free: Vec<LogSegment> = {
            let mut writer = self.writer.lock();
            let writer = &mut *writer;
            // The last segment is still being written, so it is never released.
            let closed = writer.segments.len() - 1;
            let free: Vec<_> =
                writer.segments.iter().take(closed).take_while(|s| s.end <= low.0).copied().collect();
            if free.is_empty() {
                return Ok(false);
            }

            // A synced frame must record the new low watermark before the segments are removed. The watermark
            // is raised to the next segment's base: the gap that a restart leaves between two segments
            // contains no records.
            let kept = writer.segments.get(free.len()).map_or(0, |s| s.base);
            writer.low = writer.low.max(low.0).max(kept);
            self.write_buffer(writer, EmptyFrame::Written, Durability::Synced)?;
            assert!(!writer.file.unsynced, "the low watermark is durable before a segment is removed");
            assert!(
                free.iter().all(|s| s.end <= writer.low),
                "only segments below the low watermark are removed"
            );
            free
        };

        for segment in free {
            // Done without the writer lock, so that commits continue.
            let spares = self.counters.lock().spares;
            let recycle =
                segment.length >= self.options.segment_bytes && spares < self.options.spares_max as u64;
            discard(&*self.fs, segment.id, recycle).map_err(|e| {
                EngineError::io(format!("release log segment {}", segment::path(segment.id)), &e)
            })?;

            let mut writer = self.writer.lock();
            let released = writer.segments.pop_front();
            assert_eq!(
                released.map(|oldest| oldest.id),
                Some(segment.id),
                "segments are released oldest first"
            );
            if recycle {
                writer.spares.push(segment.id);
            }
            self.count_segments(&writer);
        }
        Ok(true)
    }

    /// Zero-fills about `step_bytes` more of a spare file, if the next segment will need one and the disk `has_room`:
    /// syncing into previously written space takes half the time. Returns whether there was work to do. After an error,
    /// such as a full disk, the file is deleted and a later call starts over.
    pub(crate) fn prepare_spare(
        &self,
        step_bytes: u64,
        has_room: impl FnOnce() -> bool,
    ) -> Result<bool, EngineError> {
        let mut housekeeping = self.housekeeping.lock();
        if housekeeping.preparing.is_none() && !(self.needs_spare_segment() && has_room()) {
            return Ok(false);
        }
        let result = self.prepare_step(&mut housekeeping, step_bytes);
        if result.is_err()
            && let Some(preparing) = housekeeping.preparing.take()
        {
            // If this fails, the next startup removes the file.
            let _ = self.fs.remove(&segment::temporary_path(preparing.id));
        }
        result.map_err(|e| EngineError::io("preallocate a commit log segment", &e))?;
        Ok(true)
    }

    /// Returns whether to preallocate a file for the next segment: none exists, short frames have filled a quarter of the
    /// current segment, and most of its frames were synced.
    pub(super) fn needs_spare_segment(&self) -> bool {
        let writer = self.writer.lock();
        let used = writer.segments.back().map_or(0, |s| s.end - s.base);
        writer.spares.is_empty()
            && self.options.spares_max > 0
            && used - writer.long_frame_bytes >= self.options.segment_bytes / 4
            && writer.frames_synced > writer.frames_buffered
    }

    #[expect(clippy::cast_possible_truncation, reason = "usize has 64 bits")]
    fn prepare_step(&self, housekeeping: &mut Housekeeping, step_bytes: u64) -> io::Result<()> {
        let options: &LogOptions = &self.options;
        let preparing = match &mut housekeeping.preparing {
            Some(preparing) => preparing,
            none => {
                housekeeping.last += 1;
                let id = PREPARED | housekeeping.last;
                let path = segment::temporary_path(id);
                let file = SegmentFile::open(&*self.fs, &path, OpenMode::Truncate, options.block_bytes)?;
                let mut zeros = AlignedBuffer::new();
                zeros.resize(STEP_BYTES_MAX.min(step_bytes).next_multiple_of(options.block_bytes) as usize);
                none.insert(PendingSpare { id, file, zeros })
            }
        };

        let file = &mut preparing.file;
        let step = (options.file_bytes() - file.length).min(preparing.zeros.len() as u64);
        file.fill(file.length, &preparing.zeros[..step as usize])?;
        self.counters.lock().bytes_written += step;
        if file.length < options.file_bytes() {
            return Ok(());
        }

        // No directory sync is needed: if a crash loses the rename, only the spare is lost.
        file.sync()?;
        self.fs.rename(&segment::temporary_path(preparing.id), &segment::spare_path(preparing.id))?;

        let mut writer = self.writer.lock();
        writer.spares.push(preparing.id);
        self.count_segments(&writer);
        housekeeping.preparing = None;
        Ok(())
    }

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
        let path = segment::marker_path(newest);
        let markers = LogFiles::list(&*self.fs)?.markers;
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

/// Renames a segment to a spare or deletes it. Succeeds if an earlier attempt has already done so.
fn discard(fs: &dyn Fs, id: u64, recycle: bool) -> io::Result<()> {
    let path = segment::path(id);
    if_found(if recycle { fs.rename(&path, &segment::spare_path(id)) } else { fs.remove(&path) })?;
    // Sync after each segment: a gap in the ids counts as corruption, and a spare must not reappear under its
    // old name.
    fs.sync_dir(segment::DIR)
}
