//! The file of a table's checkpoints, which save the state of a [`TableObserver`].
//!
//! Checkpoints are appended, and each builds on the previous one. Each ends with a [`CheckpointStamp`] that says
//! for which data it holds, so every prefix of the file is safe to use, and losing the file only costs time.

use crate::LogPosition;
use crate::checksum::{checksum, u32_at, u64_at};
use crate::error::EngineError;
use crate::fs::{Fs, FsFile, OpenMode, install_temporary};
use crate::observer::TableObserver;
use dunlin_types::TableId;
use dunlin_types::codec::stable;
use serde::{Deserialize, Serialize};
use std::io;

/// Magic number and version.
pub(crate) const HEADER: &[u8; 8] = b"DTRE\x02\0\0\0";
/// Size of a frame's checksum, kind and length.
pub(crate) const FRAME_HEADER_BYTES: usize = 13;
/// Kind of a frame with a piece of the observer's state.
const PART: u8 = 1;
/// Kind of the frame that completes a checkpoint.
const STAMP: u8 = 2;
/// Number of bytes that are collected before they are written.
const BUFFER_BYTES: usize = 1 << 20;
/// Number of bytes by which a file may exceed twice the size of its first checkpoint before it is rewritten.
const SLACK_BYTES: u64 = 64 << 10;
/// Size of the largest file that is read; several times what the Merkle trees can need.
pub(crate) const FILE_BYTES_MAX: u64 = 512 << 20;

/// Description of the data for which a checkpoint holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct CheckpointStamp {
    /// Fingerprint of the table's SSTables and flushed position.
    pub(crate) fingerprint: u64,
    /// Log position up to which the observer was told of every write.
    pub(crate) observed: LogPosition,
    /// Log position after which no write has influenced the saved state.
    pub(crate) needed: LogPosition,
    /// Base of the log segment that contains `needed`; irrelevant if that is the flushed position.
    pub(crate) segment: LogPosition,
}

/// End of the last complete checkpoint in a file, where the next one can be appended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct CheckpointFileEnd {
    offset: u64,
    /// Checksum of the last frame.
    chain: u64,
    /// Offset at which the file's first checkpoint ends.
    first_end: u64,
}

/// The checkpoints of a file, up to a chosen one.
pub(crate) struct ParsedCheckpoints<'a> {
    /// Pieces of the observer's state, by checkpoint.
    pub(crate) parts: Vec<Vec<&'a [u8]>>,
    pub(crate) stamp: CheckpointStamp,
    /// End of the chosen checkpoint, unless other bytes follow it.
    pub(crate) end: Option<CheckpointFileEnd>,
}

/// Returns the checkpoints in `file` up to the last complete one that has `fingerprint`, if there is one.
pub(crate) fn parse(file: &[u8], table: TableId, fingerprint: u64) -> Option<ParsedCheckpoints<'_>> {
    let mut rest = file.strip_prefix(HEADER)?;
    let mut parts = Vec::new();
    let mut current = Vec::new();
    let mut chosen = None;
    let mut chain = table.0;
    let mut first_end = None;

    while let Some((kind, body)) = next_frame(&mut rest, &mut chain) {
        if kind == PART {
            current.push(body);
            continue;
        }

        let (STAMP, Ok(stamp)) = (kind, stable::decode::<CheckpointStamp>(body, "stamp")) else { break };
        parts.push(std::mem::take(&mut current));
        let offset = (file.len() - rest.len()) as u64;
        let end = CheckpointFileEnd { offset, chain, first_end: *first_end.get_or_insert(offset) };
        if stamp.fingerprint == fingerprint {
            chosen = Some((parts.len(), stamp, rest.is_empty().then_some(end)));
        }
    }

    // Checkpoints after the chosen one describe SSTables that the table does not have.
    let (count, stamp, end) = chosen?;
    parts.truncate(count);
    Some(ParsedCheckpoints { parts, stamp, end })
}

/// Takes the first frame off `rest` and returns its kind and body, if it is intact and continues `chain`.
fn next_frame<'a>(rest: &mut &'a [u8], chain: &mut u64) -> Option<(u8, &'a [u8])> {
    let length = usize::try_from(u32_at(rest, 9)?).ok()?.checked_add(FRAME_HEADER_BYTES)?;
    let (frame, after) = rest.split_at_checked(length)?;
    *chain = u64_at(frame, 0).filter(|sum| *sum == checksum(*chain, &frame[8..]))?;
    *rest = after;
    Some((frame[8], &frame[FRAME_HEADER_BYTES..]))
}

/// Writes a checkpoint durably and returns its end. It is appended at `end`; without one, or if the file has
/// grown large, it replaces the file. `stamp` is called after the observer's state has been copied.
///
/// After an error the file has its earlier checkpoints, and the next call must not append.
pub(crate) fn write(
    fs: &dyn Fs,
    path: &str,
    (table, observer): (TableId, &dyn TableObserver),
    end: Option<CheckpointFileEnd>,
    stamp: impl FnOnce() -> Result<CheckpointStamp, EngineError>,
) -> Result<CheckpointFileEnd, EngineError> {
    let failed = |e: io::Error| EngineError::io(format!("write {path}"), &e);
    let end = end.filter(|end| end.offset <= 2 * end.first_end + SLACK_BYTES);
    let temporary = format!("{path}.tmp");

    let attempt = || {
        let (file, offset, chain, buffer) = match end {
            Some(end) => (fs.open(path, OpenMode::Write), end.offset, end.chain, Vec::new()),
            None => (fs.open(&temporary, OpenMode::Truncate), 0, table.0, HEADER.to_vec()),
        };
        let file = file.map_err(failed)?;
        let mut writer = CheckpointWriter { file: &*file, offset, chain, buffer };

        let mut result = Ok(());
        observer.save(table, end.is_none(), &mut |part| {
            if result.is_ok() {
                result = writer.push(PART, part);
            }
        });
        result.map_err(failed)?;

        writer.push(STAMP, &stable::encode(&stamp()?)).map_err(failed)?;
        writer.write_out().and_then(|()| file.sync()).map_err(failed)?;
        if end.is_none() {
            install_temporary(fs, path).map_err(failed)?;
        }

        let CheckpointWriter { offset, chain, .. } = writer;
        Ok(CheckpointFileEnd { offset, chain, first_end: end.map_or(offset, |end| end.first_end) })
    };

    attempt().inspect_err(|_| {
        // It takes space that a full disk needs. If this fails too, the next start removes it.
        let _ = fs.remove(&temporary);
    })
}

struct CheckpointWriter<'a> {
    file: &'a dyn FsFile,
    /// File offset of the start of `buffer`.
    offset: u64,
    chain: u64,
    buffer: Vec<u8>,
}

impl CheckpointWriter<'_> {
    fn push(&mut self, kind: u8, body: &[u8]) -> io::Result<()> {
        let length = u32::try_from(body.len()).map_err(io::Error::other)?;
        let start = self.buffer.len();
        self.buffer.extend_from_slice(&[0; 8]);
        self.buffer.push(kind);
        self.buffer.extend_from_slice(&length.to_le_bytes());
        self.buffer.extend_from_slice(body);
        self.chain = checksum(self.chain, &self.buffer[start + 8..]);
        self.buffer[start..start + 8].copy_from_slice(&self.chain.to_le_bytes());
        if self.buffer.len() >= BUFFER_BYTES { self.write_out() } else { Ok(()) }
    }

    fn write_out(&mut self) -> io::Result<()> {
        self.file.write_at(self.offset, &self.buffer)?;
        self.offset += self.buffer.len() as u64;
        self.buffer.clear();
        Ok(())
    }
}
