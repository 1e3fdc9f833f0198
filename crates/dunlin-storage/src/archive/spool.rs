//! Writes chunks, and bounds those that nobody fetches.

use super::chunk::{self, Chunk, DIR};
use crate::LogPosition;
use crate::error::{EngineError, OpenError};
use crate::fs::{Fs, OpenMode, create_dirs, read_file};
use crate::log::Log;
use crate::snapshot::RESTORED;
use dunlin_types::Micros;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// About the most that a chunk takes of the log.
const CHUNK_BYTES_MAX: usize = 16 << 20;
/// What the smallest file takes of a disk.
const FILE_BYTES_MIN: u64 = 4096;
/// A chunk is written under this name first.
const UNFINISHED: &str = "archive/next.tmp";
/// Without writes a chunk says so this often.
const IDLE_US: u64 = 1_000_000;

/// How the archive does.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ArchiveStats {
    /// Of the oldest chunk that is still here: all before it were fetched, or dropped.
    pub oldest: Option<Micros>,
    /// Of the newest.
    pub newest: Option<Micros>,
    /// What they take of the disk.
    pub bytes: u64,
    /// Times since the start that something was lost to the archive.
    pub gaps: u64,
}

pub(crate) struct Spool {
    fs: Arc<dyn Fs>,
    bytes_max: u64,
    /// The log is needed from here on.
    needs: AtomicU64,
    /// Held while a chunk is made.
    state: Mutex<State>,
    stats: Mutex<ArchiveStats>,
}

#[derive(Default)]
struct State {
    /// Times and sizes of the files, oldest first.
    waiting: VecDeque<(Micros, u64)>,
    bytes: u64,
    /// Where the newest one ends, if it can be continued.
    position: Option<LogPosition>,
    about: Vec<u8>,
    /// A chunk was dropped, perhaps the only one with `about`.
    repeat_about: bool,
    gaps: u64,
}

impl State {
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

impl Spool {
    /// Goes on behind the newest chunk, unless the data directory went back in time.
    pub(crate) fn open(fs: Arc<dyn Fs>, bytes_max: u64) -> io::Result<Spool> {
        create_dirs(&*fs, DIR)?;
        // The log is given up on the word of the newest one.
        fs.sync_dir(DIR)?;
        let (files, mut state) = (chunk::waiting(&*fs)?, State::default());
        files.iter().for_each(|(until, _, bytes)| state.add(*until, *bytes));
        if let Some((_, path, _)) = files.last() {
            // One that cannot be read is a gap, like a damaged one.
            let file = read_file(&*fs, path).unwrap_or_default();
            let newest = Chunk::all(path, &file).next().and_then(Result::ok);
            state.position = newest.filter(|_| is_gone(&*fs, RESTORED)).map(|chunk| chunk.position);
            state.gaps = u64::from(state.position.is_none());
        }
        let (stats, needs) = (Mutex::new(state.stats()), AtomicU64::new(0));
        Ok(Spool { fs, bytes_max, needs, state: Mutex::new(state), stats })
    }

    /// Segments that end behind this have to stay.
    pub(crate) fn needs(&self) -> LogPosition {
        LogPosition(self.needs.load(Ordering::Acquire))
    }

    pub(crate) fn stats(&self) -> ArchiveStats {
        *self.stats.lock()
    }

    /// See [`crate::Engine::archive`].
    pub(crate) fn cut(&self, log: &Log, now: &dyn Fn() -> Micros, about: &[u8]) -> Result<(), OpenError> {
        let mut state = self.state.lock();
        // Why a log is closed is told elsewhere. The time is taken after the position: nothing before that is later.
        let end = log.commit().unwrap_or_else(|_| log.durable());
        let now = now();
        let done = loop {
            let written = self.write_chunk(&mut state, log, end, now, about);
            self.tidy(&mut state);
            if written.is_err() || state.position >= Some(end) {
                break written;
            }
        };
        // After an error the log is let go: its room may be what is lacking.
        self.needs.store(if done.is_ok() { end.0 - 1 } else { u64::MAX }, Ordering::Release);
        *self.stats.lock() = state.stats();
        done
    }

    fn write_chunk(
        &self,
        state: &mut State,
        log: &Log,
        end: LogPosition,
        now: Micros,
        about: &[u8],
    ) -> Result<(), OpenError> {
        let last = state.stats().newest.unwrap_or(Micros(0));
        let is_news = !about.is_empty() && about != state.about;
        if state.position == Some(end) && !is_news && now.0 < last.0 + IDLE_US {
            return Ok(());
        }
        let until = now.max(Micros(last.0 + 1));
        let about = if is_news {
            about.to_vec()
        } else if state.repeat_about {
            state.about.clone()
        } else {
            Vec::new()
        };
        let mut chunk = Chunk { since: until, until, about, position: end, records: Vec::new() };
        if let Some(from) = state.position {
            match log.follow(from..end, CHUNK_BYTES_MAX, &mut |record| {
                chunk::put_record(&mut chunk.records, record)
            }) {
                Ok(reached) => (chunk.since, chunk.position) = (last, reached),
                Err(OpenError::Engine(EngineError::Damaged { .. })) => state.gaps += 1,
                Err(error) => return Err(error),
            }
        }
        let (path, bytes) = (chunk::path(until), chunk.encode());
        let write = || {
            let file = self.fs.open(UNFINISHED, OpenMode::Truncate)?;
            file.write_at(0, &bytes)?;
            file.sync()?;
            self.fs.rename(UNFINISHED, &path)?;
            self.fs.sync_dir(DIR)
        };
        write().map_err(|error: io::Error| EngineError::io(format!("write {path}"), &error))?;
        state.add(until, bytes.len() as u64);
        state.position = Some(chunk.position);
        state.repeat_about = false;
        if is_news {
            state.about = chunk.about;
        }
        Ok(())
    }

    /// Forgets the files that were fetched, and drops the oldest while they are too many.
    fn tidy(&self, state: &mut State) {
        while state.waiting.len() > 1 {
            let (until, bytes) = state.waiting[0];
            let path = chunk::path(until);
            if !is_gone(&*self.fs, &path) {
                if state.bytes <= self.bytes_max || self.fs.remove(&path).is_err() {
                    return;
                }
                state.gaps += 1;
                state.repeat_about = true;
            }
            state.waiting.pop_front();
            state.bytes -= bytes;
        }
    }
}

fn is_gone(fs: &dyn Fs, path: &str) -> bool {
    fs.open(path, OpenMode::Read).is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
}
