//! Archive spool: writes commit log archive chunks and limits the disk space used by those not yet uploaded.

use super::chunk::{self, ArchiveChunk, DIR};
use crate::LogPosition;
use crate::commit_log::CommitLog;
use crate::error::EngineError;
use crate::fs::{Fs, OpenMode, create_dirs, is_missing, read_file};
use crate::snapshot::RESTORED;
use dunlin_types::{Micros, TableId};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Approximate maximum number of commit log bytes per chunk.
const CHUNK_BYTES_MAX: usize = 16 << 20;
/// Minimum disk space occupied by a file.
const FILE_BYTES_MIN: u64 = 4096;
/// Temporary path of a chunk while it is being written.
const TEMPORARY_PATH: &str = "archive/next.tmp";
/// Minimum interval between empty chunks while there are no writes, in microseconds.
const IDLE_US: u64 = 1_000_000;

/// Statistics of the commit log archive.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ArchiveStats {
    /// End time of the oldest chunk still on disk. All earlier chunks were picked up by the uploader, or
    /// deleted to stay within the size limit.
    pub oldest: Option<Micros>,
    /// End time of the newest chunk.
    pub newest: Option<Micros>,
    /// Disk space used by the chunks, in bytes.
    pub bytes: u64,
    /// Number of times since startup that records were lost from the archive.
    pub gaps: u64,
}

pub(crate) struct ArchiveSpool {
    fs: Arc<dyn Fs>,
    bytes_max: u64,
    /// Log position from which the commit log must be retained for archiving.
    retain_from: AtomicU64,
    /// Locked while a chunk is being written.
    state: Mutex<ArchiveSpoolState>,
    stats: Mutex<ArchiveStats>,
}

#[derive(Default)]
struct ArchiveSpoolState {
    /// End time and size of each chunk on disk, oldest first.
    waiting: VecDeque<(Micros, u64)>,
    bytes: u64,
    /// Log position at which the newest chunk ends; `None` if the archive cannot continue from it.
    position: Option<LogPosition>,
    /// Time by the clock of the newest chunk.
    wall: Micros,
    metadata: Vec<u8>,
    /// Whether the next chunk must repeat `metadata`, because a chunk deleted before upload may have been the
    /// only one that contained it.
    repeat_metadata: bool,
    gaps: u64,
}

impl ArchiveSpoolState {
    fn add(&mut self, until: Micros, bytes: u64) {
        let bytes = bytes.next_multiple_of(FILE_BYTES_MIN);
        self.waiting.push_back((until, bytes));
        self.bytes += bytes;
    }

    fn stats(&self) -> ArchiveStats {
        let [oldest, newest] =
            [self.waiting.front(), self.waiting.back()].map(|file| file.map(|file| file.0));
        ArchiveStats { oldest, newest, bytes: self.bytes, gaps: self.gaps }
    }
}

impl ArchiveSpool {
    /// Opens the spool and resumes after the newest chunk, unless the data directory was restored to an
    /// earlier state.
    pub(crate) fn open(fs: Arc<dyn Fs>, bytes_max: u64) -> io::Result<ArchiveSpool> {
        create_dirs(&*fs, DIR)?;
        // Log segments are released based on the newest chunk, so its directory entry must be durable.
        fs.sync_dir(DIR)?;
        let files = chunk::list_chunks(&*fs)?;
        let mut state = ArchiveSpoolState::default();
        for (until, _, bytes) in &files {
            state.add(*until, *bytes);
        }
        if let Some((_, path, _)) = files.last() {
            // An unreadable or corrupt chunk counts as a gap.
            let file = read_file(&*fs, path).unwrap_or_default();
            let newest = ArchiveChunk::decode_all(path, &file).next().and_then(Result::ok);
            state.wall = newest.as_ref().map(|chunk| chunk.wall).unwrap_or_default();
            state.position = newest.filter(|_| is_missing(&*fs, RESTORED)).map(|chunk| chunk.position);
            state.gaps = u64::from(state.position.is_none());
        }
        let stats = Mutex::new(state.stats());
        let needs = AtomicU64::new(0);
        Ok(ArchiveSpool { fs, bytes_max, retain_from: needs, state: Mutex::new(state), stats })
    }

    /// Returns the position after which log segments must be retained for archiving.
    pub(crate) fn retain_from(&self) -> LogPosition {
        LogPosition(self.retain_from.load(Ordering::Acquire))
    }

    pub(crate) fn stop_retaining(&self) {
        self.retain_from.store(u64::MAX, Ordering::Release);
    }

    pub(crate) fn stats(&self) -> ArchiveStats {
        *self.stats.lock()
    }

    /// Commits the log and archives the new records of the tables that `includes` accepts; see
    /// [`crate::Engine::archive`].
    pub(crate) fn archive(
        &self,
        log: &CommitLog,
        includes: &dyn Fn(TableId) -> bool,
        now: &dyn Fn() -> Micros,
        metadata: &[u8],
    ) -> Result<(), EngineError> {
        let mut state = self.state.lock();
        // A closed log is reported elsewhere. The clock is read after the position, so no record before `end`
        // is newer than `now`.
        let end = log.commit().unwrap_or_else(|_| log.durable());
        let now = now();
        let done = loop {
            let written = self.write_chunk(&mut state, log, includes, end, now, metadata);
            self.prune(&mut state);
            if written.is_err() || state.position >= Some(end) {
                break written;
            }
        };
        // After an error, stop retaining the log: the failure may be due to the disk space it occupies.
        self.retain_from.store(if done.is_ok() { end.0 - 1 } else { u64::MAX }, Ordering::Release);
        *self.stats.lock() = state.stats();
        done
    }

    fn write_chunk(
        &self,
        state: &mut ArchiveSpoolState,
        log: &CommitLog,
        includes: &dyn Fn(TableId) -> bool,
        end: LogPosition,
        now: Micros,
        metadata: &[u8],
    ) -> Result<(), EngineError> {
        let last = state.stats().newest.unwrap_or(Micros(0));
        let metadata_changed = !metadata.is_empty() && metadata != state.metadata;
        if state.position == Some(end) && !metadata_changed && now.0.abs_diff(state.wall.0) < IDLE_US {
            return Ok(());
        }

        // `until` names the file, so it must increase even if the clock goes backwards.
        let until = now.max(Micros(last.0 + 1));
        let metadata = if metadata_changed {
            metadata.to_vec()
        } else if state.repeat_metadata {
            state.metadata.clone()
        } else {
            Vec::new()
        };

        let mut chunk =
            ArchiveChunk { since: until, until, wall: now, metadata, position: end, records: Vec::new() };
        if let Some(from) = state.position {
            match log.follow(from..end, CHUNK_BYTES_MAX, &mut |record| {
                if includes(record.table) {
                    chunk::put_record(&mut chunk.records, record);
                }
            }) {
                Ok(reached) => (chunk.since, chunk.position) = (last, reached),
                // The log no longer has these records. `since` stays equal to `until`, which marks the gap.
                Err(EngineError::Corrupt { .. }) => state.gaps += 1,
                Err(error) => return Err(error),
            }
        }

        let path = chunk::path(until);
        let bytes = chunk.encode();
        let write = || {
            let file = self.fs.open(TEMPORARY_PATH, OpenMode::Truncate)?;
            file.write_at(0, &bytes)?;
            file.sync()?;
            self.fs.rename(TEMPORARY_PATH, &path)?;
            self.fs.sync_dir(DIR)
        };
        write().map_err(|error: io::Error| EngineError::io(format!("write {path}"), &error))?;

        // The state advances only once the chunk is durable, so a failed write is repeated from the same position.
        state.add(until, bytes.len() as u64);
        state.position = Some(chunk.position);
        state.wall = now;
        state.repeat_metadata = false;
        if metadata_changed {
            state.metadata = chunk.metadata;
        }
        Ok(())
    }

    /// Stops tracking chunks that the uploader has removed, and deletes the oldest remaining ones while the
    /// spool exceeds its size limit.
    fn prune(&self, state: &mut ArchiveSpoolState) {
        // The newest chunk always stays: it records where to resume after a restart.
        while state.waiting.len() > 1 {
            let (until, bytes) = state.waiting[0];
            let path = chunk::path(until);
            if !is_missing(&*self.fs, &path) {
                if state.bytes <= self.bytes_max || self.fs.remove(&path).is_err() {
                    return;
                }
                state.gaps += 1;
                state.repeat_metadata = true;
            }
            state.waiting.pop_front();
            state.bytes -= bytes;
        }
    }
}
