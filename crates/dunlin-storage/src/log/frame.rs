//! A frame: what one write puts into the log, and the unit of its checksum.
//!
//! Frames start at block borders and no block is written twice in a segment's life, so a torn write
//! never harms an earlier frame. A frame names its segment, its position and the checksum of the frame
//! before it: bytes that an earlier use of a recycled file left behind are never taken for frames of this
//! one. The predecessor's checksum is a field, and not the seed of the checksum, so that a frame behind a
//! damaged one can still be proven whole.

use crate::checksum::{checksum, u32_at, u64_at};
use dunlin_types::codec::{DecodeError, put_bytes};
use dunlin_types::{TableId, Token};
use std::ops::Range;

/// Length of a frame's header.
pub(crate) const FRAME_HEADER_BYTES: usize = 64;
const MAGIC: u32 = u32::from_le_bytes(*b"DLFR");
/// No log gets so far; lengths can be added to it.
const POSITION_MAX: u64 = 1 << 63;

/// Header of a frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct FrameHeader {
    pub(crate) segment: u64,
    /// Of the frame's first byte.
    pub(crate) position: u64,
    /// Checksum of the frame before it, or of the segment's header.
    pub(crate) previous: u64,
    /// Everything before this position was synced when the frame was made.
    pub(crate) synced: u64,
    /// Everything before this position is in SSTables; its segments may be gone.
    pub(crate) low: u64,
    pub(crate) records: u32,
}

/// A frame found in a file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Frame {
    pub(crate) header: FrameHeader,
    pub(crate) checksum: u64,
    /// Where its header starts in the file.
    pub(crate) at: usize,
    /// Where its payload stands in the file.
    pub(crate) payload: Range<usize>,
    /// How its records are written.
    form: u32,
}

/// Length on disk of a frame with a payload of so many bytes.
pub(crate) fn frame_bytes(payload: usize, block_bytes: u64) -> u64 {
    ((FRAME_HEADER_BYTES + payload) as u64).next_multiple_of(block_bytes)
}

/// Length of header and payload, if these bytes begin a frame.
pub(crate) fn claimed_bytes(header: &[u8]) -> Option<u64> {
    let payload = u32_at(header, 12).filter(|_| u32_at(header, 8) == Some(MAGIC))?;
    Some(FRAME_HEADER_BYTES as u64 + u64::from(payload))
}

/// Fills in the header at the front of `frame`, in which the payload stands behind it already. Returns the
/// frame's checksum.
pub(crate) fn seal(frame: &mut [u8], payload: usize, header: &FrameHeader) -> u64 {
    let payload_bytes = u32::try_from(payload).expect("a frame is cut before 4 GiB");
    frame[8..12].copy_from_slice(&MAGIC.to_le_bytes());
    frame[12..16].copy_from_slice(&payload_bytes.to_le_bytes());
    frame[16..24].copy_from_slice(&header.segment.to_le_bytes());
    frame[24..32].copy_from_slice(&header.position.to_le_bytes());
    frame[32..40].copy_from_slice(&header.previous.to_le_bytes());
    frame[40..48].copy_from_slice(&header.synced.to_le_bytes());
    frame[48..56].copy_from_slice(&header.low.to_le_bytes());
    frame[56..60].copy_from_slice(&header.records.to_le_bytes());
    frame[60..64].copy_from_slice(&SHORT_RECORDS.to_le_bytes());
    let sum = checksum(0, &frame[8..FRAME_HEADER_BYTES + payload]);
    frame[..8].copy_from_slice(&sum.to_le_bytes());
    sum
}

impl Frame {
    /// The frame at `at` of a segment file, if its header names that segment and position. Its checksum is not
    /// looked at yet.
    pub(crate) fn parse(file: &[u8], at: usize, segment: u64, position: u64) -> Option<Frame> {
        let bytes = file.get(at..)?;
        if u32_at(bytes, 8)? != MAGIC || u64_at(bytes, 16)? != segment || u64_at(bytes, 24)? != position {
            return None;
        }
        let payload = at + FRAME_HEADER_BYTES;
        let payload = payload..payload.checked_add(u32_at(bytes, 12)? as usize)?;
        let form = u32_at(bytes, 60)?;
        if payload.end > file.len() || form > SHORT_RECORDS || position > POSITION_MAX {
            return None;
        }
        let header = FrameHeader {
            segment,
            position,
            previous: u64_at(bytes, 32)?,
            synced: u64_at(bytes, 40)?,
            low: u64_at(bytes, 48)?,
            records: u32_at(bytes, 56)?,
        };
        Some(Frame { header, checksum: u64_at(bytes, 0)?, at, payload, form })
    }

    /// As [`Frame::parse`], for whatever position the frame names.
    pub(crate) fn parse_anywhere(file: &[u8], at: usize, segment: u64) -> Option<Frame> {
        Frame::parse(file, at, segment, u64_at(file.get(at..)?, 24)?)
    }

    /// Whether its bytes in the file are those that were written.
    pub(crate) fn is_whole(&self, file: &[u8]) -> bool {
        file.get(self.at + 8..self.payload.end).is_some_and(|bytes| checksum(0, bytes) == self.checksum)
    }

    /// Length on disk.
    pub(crate) fn bytes(&self, block_bytes: u64) -> u64 {
        frame_bytes(self.payload.len(), block_bytes)
    }
}

/// One record of a frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct LogRecordRef<'a> {
    /// Behind it: what the append returned.
    pub(crate) position: u64,
    pub(crate) table: TableId,
    pub(crate) token: Token,
    pub(crate) key: &'a [u8],
    /// Canonical bytes.
    pub(crate) record: &'a [u8],
}

/// Most bytes that [`PayloadWriter::put`] appends besides key and record.
pub(crate) const RECORD_OVERHEAD_BYTES_MAX: usize = 1 + 8 + 8 + 10 + 10;
/// As much of a record's front may be left out.
const FRONT_BYTES_MAX: usize = 64;
/// Longer records are put down whole: to put them together again would cost more than it saves.
const SHARING_BYTES_MAX: usize = 4096;
/// The form of the records here. Form 0, of version 2 of the log: each has its table and all its bytes.
const SHORT_RECORDS: u32 = 1;

/// The record before, as far as the next one may share it.
struct Before {
    table: Option<TableId>,
    front: [u8; FRONT_BYTES_MAX],
    bytes: usize,
}

impl Before {
    const NOTHING: Before = Before { table: None, front: [0; FRONT_BYTES_MAX], bytes: 0 };

    fn remember(&mut self, table: TableId, record: &[u8]) {
        self.table = Some(table);
        self.bytes = record.len().min(FRONT_BYTES_MAX);
        self.front[..self.bytes].copy_from_slice(&record[..self.bytes]);
    }
}

/// Puts records into a payload: of one table most begin with the same bytes, which are left out.
pub(crate) struct PayloadWriter(Before);

impl PayloadWriter {
    /// For a new payload, or to go on in one that somebody else began.
    pub(crate) fn new() -> PayloadWriter {
        PayloadWriter(Before::NOTHING)
    }

    pub(crate) fn put(&mut self, out: &mut Vec<u8>, table: TableId, token: Token, key: &[u8], record: &[u8]) {
        let mut shared = 0;
        if self.0.table == Some(table) {
            if record.len() <= SHARING_BYTES_MAX {
                let pairs = self.0.front[..self.0.bytes].iter().zip(record);
                shared = pairs.take_while(|(a, b)| a == b).count();
            }
            out.push(shared as u8 + 1);
        } else {
            out.push(0);
            out.extend_from_slice(&table.0.to_le_bytes());
        }
        out.extend_from_slice(&token.0.to_le_bytes());
        put_bytes(out, key);
        put_bytes(out, &record[shared..]);
        self.0.remember(table, record);
    }
}

/// Reads the records of a payload, one after the other.
pub(crate) struct Records<'a> {
    payload: &'a [u8],
    at: usize,
    left: u32,
    /// Of the payload's first byte.
    position: u64,
    form: u32,
    before: Before,
    /// A record that was put together.
    joined: Vec<u8>,
}

impl<'a> Records<'a> {
    pub(crate) fn new(file: &'a [u8], frame: &Frame) -> Records<'a> {
        let payload = file.get(frame.payload.clone()).unwrap_or_default();
        let position = frame.header.position + FRAME_HEADER_BYTES as u64;
        let (left, form) = (frame.header.records, frame.form);
        Records { payload, at: 0, left, position, form, before: Before::NOTHING, joined: Vec::new() }
    }

    /// The next record; `None` at the end, and after an error.
    pub(crate) fn next_record(&mut self) -> Option<Result<LogRecordRef<'_>, DecodeError>> {
        self.left = self.left.checked_sub(1)?;
        let (table, token, key, rest, shared) = match self.read() {
            Ok(read) => read,
            Err(error) => {
                self.left = 0;
                return Some(Err(error));
            }
        };
        let mut record = rest;
        if shared > 0 {
            self.joined.clear();
            self.joined.extend_from_slice(&self.before.front[..shared]);
            self.joined.extend_from_slice(rest);
            record = &self.joined;
        }
        self.before.remember(table, record);
        Some(Ok(LogRecordRef { position: self.position + self.at as u64, table, token, key, record }))
    }

    /// Table, token, key, what stands of the record, and how much of the one before it begins with.
    fn read(&mut self) -> Result<(TableId, Token, &'a [u8], &'a [u8], usize), DecodeError> {
        let same = if self.form == SHORT_RECORDS { self.byte("table of a record")? } else { 0 };
        let (table, shared) = match (same, self.before.table) {
            (0, _) => (TableId(self.word("table id")?), 0),
            (same, Some(table)) if usize::from(same) <= self.before.bytes + 1 => {
                (table, usize::from(same) - 1)
            }
            _ => return Err(self.error("front of a record")),
        };
        let token = Token(self.word("token")?);
        let key = self.bytes("key")?;
        let rest = self.bytes("record")?;
        Ok((table, token, key, rest, shared))
    }

    fn error(&self, what: &'static str) -> DecodeError {
        DecodeError { what, offset: self.at }
    }

    fn byte(&mut self, what: &'static str) -> Result<u8, DecodeError> {
        let byte = *self.payload.get(self.at).ok_or(self.error(what))?;
        self.at += 1;
        Ok(byte)
    }

    fn word(&mut self, what: &'static str) -> Result<u64, DecodeError> {
        let word = u64_at(self.payload, self.at).ok_or(self.error(what))?;
        self.at += 8;
        Ok(word)
    }

    fn bytes(&mut self, what: &'static str) -> Result<&'a [u8], DecodeError> {
        let (mut length, mut shift) = (0usize, 0);
        loop {
            let byte = self.byte(what)?;
            length |= ((byte & 0x7f) as usize) << shift;
            shift += 7;
            if byte & 0x80 == 0 {
                break;
            }
            if shift > 35 {
                return Err(self.error(what));
            }
        }
        let end = self.at.checked_add(length).ok_or(self.error(what))?;
        let bytes = self.payload.get(self.at..end).ok_or(self.error(what))?;
        self.at = end;
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(payload: &[u8], records: u32) -> Vec<u8> {
        let mut bytes = vec![0; FRAME_HEADER_BYTES];
        bytes.extend_from_slice(payload);
        let header = FrameHeader { segment: 7, position: 512, previous: 9, synced: 3, low: 1, records };
        seal(&mut bytes, payload.len(), &header);
        bytes
    }

    #[test]
    fn a_frame_is_read_as_it_was_sealed() {
        let (mut payload, mut ends) = (Vec::new(), Vec::new());
        let keys: Vec<Vec<u8>> = (0..40).map(|n| vec![n as u8; n * 10]).collect();
        let mut writer = PayloadWriter::new();
        let record = |n: usize| [&b"record"[..n % 7], &vec![b'x'; n * 170 % 5_000], &[n as u8]].concat();
        for (n, key) in keys.iter().enumerate() {
            let table = TableId(n as u64 / 5);
            writer.put(&mut payload, table, Token(n as u64 + 100), key, &record(n));
            ends.push((512 + FRAME_HEADER_BYTES + payload.len()) as u64);
        }
        let bytes = frame(&payload, 40);
        let found = Frame::parse(&bytes, 0, 7, 512).expect("a frame");
        assert!(found.is_whole(&bytes));
        assert_eq!((found.header.previous, found.header.synced, found.header.low), (9, 3, 1));
        let mut records = Records::new(&bytes, &found);
        for n in 0..40 {
            let found = records.next_record().expect("40 records").expect("a record");
            assert_eq!((found.table.0, found.token.0), (n as u64 / 5, n as u64 + 100));
            assert_eq!((found.key, found.record, found.position), (&keys[n][..], &record(n)[..], ends[n]));
        }
        assert!(records.next_record().is_none());
        assert_eq!(Frame::parse(&bytes, 0, 8, 512), None, "another segment");
        assert_eq!(Frame::parse(&bytes, 0, 7, 1024), None, "another position");
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 4;
            let whole = Frame::parse(&damaged, 0, 7, 512).is_some_and(|f| f.is_whole(&damaged));
            assert!(!whole, "byte {at}");
        }
    }

    #[test]
    fn what_the_record_before_has_is_left_out() {
        let (mut payload, mut writer) = (Vec::new(), PayloadWriter::new());
        writer.put(&mut payload, TableId(1), Token(2), b"key", b"the same, then 1");
        let first = payload.len();
        writer.put(&mut payload, TableId(1), Token(2), b"key", b"the same, then 2");
        assert_eq!((first, payload.len() - first), (1 + 8 + 8 + 4 + 17, 1 + 8 + 4 + 2));
    }

    /// How many records are read, and whether an error ends them.
    fn read(payload: &[u8], records: u32) -> (usize, bool) {
        let bytes = frame(payload, records);
        let found = Frame::parse(&bytes, 0, 7, 512).expect("a frame");
        let mut records = Records::new(&bytes, &found);
        let mut count = 0;
        while let Some(record) = records.next_record() {
            if record.is_err() {
                assert!(records.next_record().is_none());
                return (count, true);
            }
            count += 1;
        }
        (count, false)
    }

    #[test]
    fn wrong_payloads_are_errors() {
        let mut payload = Vec::new();
        PayloadWriter::new().put(&mut payload, TableId(1), Token(2), b"key", b"record");
        assert_eq!(read(&payload, 1), (1, false));
        for end in 0..payload.len() {
            assert_eq!(read(&payload[..end], 1), (0, true), "{end}");
        }
        let endless = [&payload[..17], &[0xff; 20]].concat();
        assert_eq!(read(&endless, 5), (0, true));
        // It shares more than there is.
        let after = |same| read(&[&payload[..], &[same], &payload[9..]].concat(), 2);
        assert_eq!((after(7), after(8)), ((2, false), (1, true)));
    }
}
