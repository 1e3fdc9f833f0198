//! Tailing: reads the commit log while it is being written.

use super::CommitLog;
use super::frame::{FRAME_HEADER_BYTES, LogFrame, LogRecordReader, LogRecordRef, declared_bytes};
use super::recovery::{LogSegment, read_header};
use super::segment;
use crate::LogPosition;
use crate::error::EngineError;
use crate::fs::{FsFile, OpenMode, read_exact_at};
use std::io;
use std::ops::Range;

impl CommitLog {
    /// Calls `visitor` for the records between two positions, each of which must be a former
    /// [`CommitLog::durable`] position or a result of this method. Stops after about `bytes_max` bytes and
    /// returns the position reached.
    ///
    /// Records of a recovered tail may be visited twice. Fails with [`EngineError::Corrupt`] if the log does
    /// not contain the range, or no longer does.
    pub(crate) fn follow(
        &self,
        range: Range<LogPosition>,
        bytes_max: usize,
        visitor: &mut dyn FnMut(&LogRecordRef<'_>),
    ) -> Result<LogPosition, EngineError> {
        let segments: Vec<LogSegment> = self.writer.lock().segments.iter().copied().collect();
        let mut at = range.start.0;
        let mut read = 0;
        if range.start > range.end || segments.first().is_none_or(|first| first.base >= at) {
            let what = "the commit log does not contain this position";
            return Err(EngineError::corrupt(segment::DIR, at, what));
        }

        for (index, segment) in segments.iter().enumerate() {
            if at >= range.end.0 || segments.get(index + 1).is_some_and(|next| next.base < at) {
                continue;
            }

            let path = segment::path(segment.id);
            let failed = |error: io::Error| EngineError::io(format!("read {path}"), &error);
            let block_bytes = read_header(&*self.fs, segment.id)?.0.block_bytes;
            let file = self.fs.open(&path, OpenMode::Read).map_err(failed)?;
            at = at.max(segment.base + block_bytes);

            // Also read past the segment's end: recovery copies only those tail records that are not in an
            // SSTable.
            while at < range.end.0
                && let Some((frame, bytes)) = frame_at(&*file, segment, at).map_err(failed)?
            {
                let mut records = LogRecordReader::new(&bytes, &frame);
                while let Some(record) = records.next_record() {
                    visitor(&record.map_err(|e| EngineError::corrupt(&path, at - segment.base, e.what))?);
                }
                at += frame.bytes(block_bytes);
                read += bytes.len();
                if read >= bytes_max {
                    return Ok(LogPosition(at));
                }
            }

            if at < segment.end.min(range.end.0) {
                return Err(EngineError::corrupt(&path, at - segment.base, "log frame"));
            }
        }
        Ok(range.end)
    }
}

/// Reads the frame at `position` and its bytes. Returns `None` if there is no intact frame.
#[expect(clippy::cast_possible_truncation, reason = "usize has 64 bits")]
fn frame_at(
    file: &dyn FsFile,
    segment: &LogSegment,
    position: u64,
) -> io::Result<Option<(LogFrame, Vec<u8>)>> {
    let offset = position - segment.base;
    let mut header = [0; FRAME_HEADER_BYTES];
    file.read_at(offset, &mut header)?;
    let Some(length) = declared_bytes(&header).filter(|length| offset + length <= segment.length) else {
        return Ok(None);
    };
    let bytes = read_exact_at(file, offset, length as usize)?;
    let frame = LogFrame::parse(&bytes, 0, segment.id, position).filter(|frame| frame.is_intact(&bytes));
    Ok(frame.map(|frame| (frame, bytes)))
}
