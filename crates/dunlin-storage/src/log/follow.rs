//! Reading the log while it is written.

use super::Log;
use super::frame::{FRAME_HEADER_BYTES, Frame, LogRecordRef, Records, claimed_bytes};
use super::recovery::{Segment, read_header};
use super::segment;
use crate::LogPosition;
use crate::error::{EngineError, OpenError};
use crate::fs::{File, OpenMode, read_exact_at};
use std::io;
use std::ops::Range;

impl Log {
    /// Shows the records between two positions that were [`Log::durable`], or that this returned, and says how far it got: it
    /// stops after about `bytes_max`. Records of a recovered tail may be shown twice. [`EngineError::Damaged`]: the log does
    /// not have them, or not any more.
    pub(crate) fn follow(
        &self,
        range: Range<LogPosition>,
        bytes_max: usize,
        show: &mut dyn FnMut(&LogRecordRef<'_>),
    ) -> Result<LogPosition, OpenError> {
        let segments: Vec<Segment> = self.writer.lock().segments.iter().copied().collect();
        let (mut at, mut read) = (range.start.0, 0);
        if range.start > range.end || segments.first().is_none_or(|first| first.base >= at) {
            return Err(EngineError::damaged(segment::DIR, at, "the log does not have this position").into());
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
            // Also beyond the segment's end: recovery repeats only those records of a tail that no SSTable has.
            while at < range.end.0
                && let Some((frame, bytes)) = frame_at(&*file, segment, at).map_err(failed)?
            {
                let mut records = Records::new(&bytes, &frame);
                while let Some(record) = records.next_record() {
                    show(&record.map_err(|e| EngineError::damaged(&path, at - segment.base, e.what))?);
                }
                at += frame.bytes(block_bytes);
                read += bytes.len();
                if read >= bytes_max {
                    return Ok(LogPosition(at));
                }
            }
            if at < segment.end.min(range.end.0) {
                return Err(EngineError::damaged(&path, at - segment.base, "log frame").into());
            }
        }
        Ok(range.end)
    }
}

/// The frame at a position, with its bytes, if a whole one is there.
fn frame_at(file: &dyn File, segment: &Segment, position: u64) -> io::Result<Option<(Frame, Vec<u8>)>> {
    let (offset, mut header) = (position - segment.base, [0; FRAME_HEADER_BYTES]);
    file.read_at(offset, &mut header)?;
    let Some(length) = claimed_bytes(&header).filter(|length| offset + length <= segment.length) else {
        return Ok(None);
    };
    let bytes = read_exact_at(file, offset, length as usize)?;
    let frame = Frame::parse(&bytes, 0, segment.id, position).filter(|frame| frame.is_whole(&bytes));
    Ok(frame.map(|frame| (frame, bytes)))
}
