//! Notes: small values that the engine's user logs in order with its writes, and reads back after a restart.
//!
//! A note is a record of the commit log that belongs to no table, so it shares the fsync of the writes around it. Before
//! a segment is released, its notes are copied to files beside it, of which the oldest are deleted.

use super::table::NO_TABLE;
use crate::LogPosition;
use crate::commit_log::CommitLog;
use crate::commit_log::frame::LogRecordRef;
use crate::commit_log::segment::DIR;
use crate::document::{self, DocumentFormat};
use crate::error::EngineError;
use crate::fs::{Fs, if_found};
use dunlin_types::Token;
use dunlin_types::codec::{ByteReader, put_bytes, put_varint};
use parking_lot::Mutex;

const FORMAT: DocumentFormat = DocumentFormat { magic: *b"DNOT", version: 1 };
/// Number of full files among which [`crate::EngineOptions::notes_bytes_max`] is divided.
const FILES: u64 = 64;

/// The notes of an engine. They are numbered in the order of the log.
pub(super) struct Notes {
    /// Total size of the files from which older ones are deleted, in bytes.
    bytes_max: u64,
    /// Size from which a file is full, in bytes.
    file_bytes: usize,
    /// Never held during disk I/O. Lock order: before the log's `appender`.
    recent: Mutex<RecentNotes>,
    /// Number that follows the last note in a file. Held while files are written. Lock order: before `recent`.
    saved: Mutex<u64>,
}

/// The notes that are in no full file.
#[derive(Default)]
struct RecentNotes {
    /// Each note's number, length and bytes.
    encoded: Vec<u8>,
    /// Number of the next note.
    next: u64,
}

impl RecentNotes {
    fn push(&mut self, number: u64, note: &[u8]) {
        put_varint(&mut self.encoded, number);
        put_bytes(&mut self.encoded, note);
        self.next = number + 1;
    }
}

impl Notes {
    /// Continues the newest file. Replaying the commit log must follow.
    pub(super) fn open(fs: &dyn Fs, bytes_max: u64) -> Result<Notes, EngineError> {
        let file_bytes = usize::try_from(bytes_max / FILES).unwrap_or(usize::MAX);
        let mut recent = RecentNotes::default();
        if let Some((first, _)) = list(fs)?.pop() {
            recent.next = first;
            decode(&read(fs, first)?).for_each(|(number, note)| recent.push(number, note));
            if recent.encoded.len() >= file_bytes {
                recent.encoded.clear();
            }
        }
        Ok(Notes { bytes_max, file_bytes, saved: Mutex::new(recent.next), recent: Mutex::new(recent) })
    }

    /// Keeps a record of no table, if it is a note that no file has. All notes have one token, so they come in order.
    pub(super) fn replayed(&self, logged: &LogRecordRef<'_>) {
        let mut recent = self.recent.lock();
        if let Ok(number) = logged.key.try_into().map(u64::from_be_bytes)
            && number >= recent.next
        {
            recent.push(number, logged.record);
        }
    }

    /// Returns whether the notes in memory fill a file.
    pub(super) fn is_full(&self) -> bool {
        self.recent.lock().encoded.len() >= self.file_bytes.max(1)
    }

    /// Appends a note to `log`, and returns its position.
    pub(super) fn log(&self, log: &CommitLog, note: &[u8]) -> Result<LogPosition, EngineError> {
        let mut recent = self.recent.lock();
        let number = recent.next;
        let position = log.append(NO_TABLE, Token(0), &number.to_be_bytes(), note)?;
        recent.push(number, note);
        Ok(position)
    }

    /// Calls `visit` with the notes, oldest first. Blocks on disk I/O.
    pub(super) fn read(&self, fs: &dyn Fs, visit: &mut dyn FnMut(&[u8])) -> Result<(), EngineError> {
        let _saved = self.saved.lock();
        let recent = self.recent.lock().encoded.clone();
        let end = decode(&recent).next().map_or(u64::MAX, |(first, _)| first);
        for (first, _) in list(fs)?.into_iter().filter(|(first, _)| *first < end) {
            decode(&read(fs, first)?).for_each(|(_, note)| visit(note));
        }
        decode(&recent).for_each(|(_, note)| visit(note));
        Ok(())
    }

    /// Makes sure that files have all notes that were logged before the call, and deletes the files beyond the limit.
    pub(super) fn save(&self, fs: &dyn Fs) -> Result<(), EngineError> {
        let mut saved = self.saved.lock();
        let recent = self.recent.lock();
        let Some((first, _)) = decode(&recent.encoded).next().filter(|_| recent.next > *saved) else {
            return Ok(());
        };
        let (encoded, next) = (recent.encoded.clone(), recent.next);
        drop(recent);

        document::write(fs, &path(first), &FORMAT.with_header(&encoded))?;
        *saved = next;
        if encoded.len() < self.file_bytes {
            return Ok(());
        }
        self.recent.lock().encoded.drain(..encoded.len());

        let mut newer_bytes = 0;
        for (first, bytes) in list(fs)?.into_iter().rev() {
            if newer_bytes > self.bytes_max {
                let removed = if_found(fs.remove(&path(first)));
                removed.map_err(|error| EngineError::io(format!("remove {}", path(first)), &error))?;
            }
            newer_bytes += bytes;
        }
        Ok(())
    }
}

/// Returns the path of the file that begins with the note of this number.
fn path(first: u64) -> String {
    format!("{DIR}/{first:016x}.notes")
}

/// Returns the number of the first note of each file, and its size in bytes, oldest first.
fn list(fs: &dyn Fs) -> Result<Vec<(u64, u64)>, EngineError> {
    let entries = fs.list(DIR).map_err(|error| EngineError::io("list the commit log directory", &error))?;
    let first_of = |name: &str| u64::from_str_radix(name.strip_suffix(".notes")?, 16).ok();
    let mut files: Vec<_> =
        entries.iter().filter_map(|entry| Some((first_of(&entry.name)?, entry.bytes))).collect();
    files.sort_unstable();
    Ok(files)
}

/// Returns the encoded notes of a file; none if it is corrupt.
fn read(fs: &dyn Fs, first: u64) -> Result<Vec<u8>, EngineError> {
    let bytes = document::read(fs, &path(first))?.unwrap_or_default();
    let body = FORMAT.verify(&bytes, &path(first), 0, "bad file checksum or magic number");
    let warn = |error: &EngineError| {
        tracing::warn!(%error, "a file of request ids is corrupt: writes that are retried now may be applied twice");
    };
    Ok(body.inspect_err(warn).unwrap_or_default().to_vec())
}

/// Returns the notes with their numbers.
fn decode(encoded: &[u8]) -> impl Iterator<Item = (u64, &[u8])> {
    let mut reader = ByteReader::from_slice(encoded);
    std::iter::from_fn(move || Some((reader.varint("number of a note").ok()?, reader.slice("note").ok()?)))
}
