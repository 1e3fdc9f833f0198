//! Log frames: the unit of writing and checksumming in the commit log.
//!
//! Frames start at block boundaries and no block is written twice during a segment's lifetime, so a torn
//! write never corrupts an earlier frame. Each frame records its segment, its position and the previous
//! frame's checksum, so stale data in a recycled file is never mistaken for a frame. The previous checksum is
//! a field rather than the checksum seed, so that a frame after a corrupt one can still be verified.

use crate::checksum::{checksum, u32_at, u64_at};
use dunlin_types::codec::{ByteReader, DecodeError, put_bytes};
use dunlin_types::partition::key::common_length;
use dunlin_types::{TableId, Token};
use std::ops::Range;

/// Size of a frame header in bytes.
pub(crate) const FRAME_HEADER_BYTES: usize = 64;
const MAGIC: u32 = u32::from_le_bytes(*b"DLFR");
/// Maximum valid log position. It is never reached in practice, and lengths can be added to it without
/// overflow.
const POSITION_MAX: u64 = 1 << 63;

/// Header of a commit log frame, which is one checksummed batch of records.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct FrameHeader {
    pub(crate) segment: u64,
    /// Log position of the frame's first byte.
    pub(crate) position: u64,
    /// Checksum of the previous frame, or of the segment header for the first frame.
    pub(crate) previous: u64,
    /// Position up to which the log was synced when the frame was written.
    pub(crate) synced: u64,
    /// Low watermark: all records before this position are in SSTables, so their segments may have been
    /// deleted.
    pub(crate) low: u64,
    pub(crate) records: u32,
}

/// Commit log frame parsed from a segment file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct LogFrame {
    pub(crate) header: FrameHeader,
    pub(crate) checksum: u64,
    /// File offset of the frame header.
    pub(crate) at: usize,
    /// Byte range of the payload in the file.
    pub(crate) payload: Range<usize>,
}

/// Returns the on-disk size of a frame with `payload` bytes of payload, including padding.
pub(crate) fn frame_bytes(payload: usize, block_bytes: u64) -> u64 {
    ((FRAME_HEADER_BYTES + payload) as u64).next_multiple_of(block_bytes)
}

/// Returns the length of header plus payload that a frame header declares, or `None` if the magic number is
/// wrong.
pub(crate) fn declared_bytes(header: &[u8]) -> Option<u64> {
    let payload = u32_at(header, 12).filter(|_| u32_at(header, 8) == Some(MAGIC))?;
    Some(FRAME_HEADER_BYTES as u64 + u64::from(payload))
}

/// Fills in the header at the start of `frame`, which already contains the payload. Returns the frame's
/// checksum.
pub(crate) fn seal(frame: &mut [u8], payload: usize, header: &FrameHeader) -> u64 {
    let payload_bytes = u32::try_from(payload).expect("frame payload must be smaller than 4 GiB");
    frame[8..12].copy_from_slice(&MAGIC.to_le_bytes());
    frame[12..16].copy_from_slice(&payload_bytes.to_le_bytes());
    let fields = [header.segment, header.position, header.previous, header.synced, header.low];
    frame[16..56].copy_from_slice(fields.map(u64::to_le_bytes).as_flattened());
    frame[56..60].copy_from_slice(&header.records.to_le_bytes());
    frame[60..64].copy_from_slice(&[0; 4]);
    let sum = checksum(0, &frame[8..FRAME_HEADER_BYTES + payload]);
    frame[..8].copy_from_slice(&sum.to_le_bytes());
    sum
}

impl LogFrame {
    /// Parses the frame at offset `at` of a segment file, if its header matches `segment` and `position`.
    /// Does not verify the checksum.
    pub(crate) fn parse(file: &[u8], at: usize, segment: u64, position: u64) -> Option<LogFrame> {
        let bytes = file.get(at..)?;
        if u32_at(bytes, 8)? != MAGIC || u64_at(bytes, 16)? != segment || u64_at(bytes, 24)? != position {
            return None;
        }

        let payload = at + FRAME_HEADER_BYTES;
        let payload = payload..payload.checked_add(u32_at(bytes, 12)? as usize)?;
        if payload.end > file.len() || position > POSITION_MAX {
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
        Some(LogFrame { header, checksum: u64_at(bytes, 0)?, at, payload })
    }

    /// Like [`LogFrame::parse`], but accepts any position in the frame header.
    pub(crate) fn parse_anywhere(file: &[u8], at: usize, segment: u64) -> Option<LogFrame> {
        LogFrame::parse(file, at, segment, u64_at(file.get(at..)?, 24)?)
    }

    /// Returns whether the frame's checksum matches its bytes in `file`.
    pub(crate) fn is_intact(&self, file: &[u8]) -> bool {
        file.get(self.at + 8..self.payload.end).is_some_and(|bytes| checksum(0, bytes) == self.checksum)
    }

    /// Appends the frame's records that are `needed` to a payload, and returns their number. Those that are in
    /// an SSTable must be left out: at its new, higher position, a record would be replayed again.
    pub(super) fn copy_records(
        &self,
        file: &[u8],
        needed: impl Fn(TableId, u64) -> bool,
        payload: &mut Vec<u8>,
    ) -> u32 {
        let mut records = LogRecordReader::new(file, self);
        let mut writer = PayloadWriter::new();
        let mut count = 0;
        while let Some(Ok(LogRecordRef { position, table, token, key, record })) = records.next_record() {
            if needed(table, position) {
                writer.put(payload, table, token, key, record);
                count += 1;
            }
        }
        count
    }

    /// Returns the frame's size on disk, including padding.
    pub(crate) fn bytes(&self, block_bytes: u64) -> u64 {
        frame_bytes(self.payload.len(), block_bytes)
    }
}

/// One record of a frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct LogRecordRef<'a> {
    /// Log position of the end of the record, as returned by the append.
    pub(crate) position: u64,
    pub(crate) table: TableId,
    pub(crate) token: Token,
    pub(crate) key: &'a [u8],
    /// The record in canonical encoding.
    pub(crate) record: &'a [u8],
}

/// Maximum number of bytes that [`PayloadWriter::put`] appends in addition to the key and record.
pub(crate) const RECORD_OVERHEAD_BYTES_MAX: usize = 1 + 8 + 8 + 10 + 10;
/// Maximum length of the prefix that a record can share with the previous one.
const PREFIX_BYTES_MAX: usize = 64;
/// Maximum record size for prefix compression. Reassembling a larger record would cost more than it saves.
const SHARING_BYTES_MAX: usize = 4096;

/// Table id and prefix of the previous record, which the next record may share.
struct PreviousLogRecord {
    table: Option<TableId>,
    prefix: [u8; PREFIX_BYTES_MAX],
    bytes: usize,
}

impl PreviousLogRecord {
    const NONE: PreviousLogRecord =
        PreviousLogRecord { table: None, prefix: [0; PREFIX_BYTES_MAX], bytes: 0 };

    /// Returns the length of the prefix that `record` shares with this one. Compares eight bytes at a time.
    fn shared_bytes(&self, record: &[u8]) -> usize {
        let prefix = &self.prefix[..self.bytes];
        let words = prefix.as_chunks::<8>().0.iter().zip(record.as_chunks::<8>().0);
        let equal = 8 * words.take_while(|(a, b)| a == b).count();
        equal + common_length(&prefix[equal..], &record[equal..])
    }

    fn remember(&mut self, table: TableId, record: &[u8]) {
        self.table = Some(table);
        self.bytes = record.len().min(PREFIX_BYTES_MAX);
        self.prefix[..self.bytes].copy_from_slice(&record[..self.bytes]);
    }
}

/// Frame payload encoder with prefix compression: consecutive records of one table usually start with the
/// same bytes.
pub(crate) struct PayloadWriter(PreviousLogRecord);

impl PayloadWriter {
    /// Creates a writer for a new payload, or for appending to one started by another writer.
    pub(crate) fn new() -> PayloadWriter {
        PayloadWriter(PreviousLogRecord::NONE)
    }

    #[expect(clippy::cast_possible_truncation, reason = "the prefix is shorter than 255 bytes")]
    pub(crate) fn put(&mut self, out: &mut Vec<u8>, table: TableId, token: Token, key: &[u8], record: &[u8]) {
        // Tag byte: 0 if a table id follows, otherwise the shared prefix length plus one.
        let mut shared = 0;
        if self.0.table == Some(table) {
            if record.len() <= SHARING_BYTES_MAX {
                shared = self.0.shared_bytes(record);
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

/// Sequential decoder for the records in a frame payload.
pub(crate) struct LogRecordReader<'a> {
    payload: ByteReader<'a>,
    left: u32,
    /// Log position of the end of the payload.
    end: u64,
    previous: PreviousLogRecord,
    /// Buffer for a record reassembled from a shared prefix and its suffix.
    reassembled: Vec<u8>,
}

impl<'a> LogRecordReader<'a> {
    pub(crate) fn new(file: &'a [u8], frame: &LogFrame) -> LogRecordReader<'a> {
        let payload = file.get(frame.payload.clone()).unwrap_or_default();
        LogRecordReader {
            payload: ByteReader::from_slice(payload),
            left: frame.header.records,
            end: frame.header.position + (FRAME_HEADER_BYTES + payload.len()) as u64,
            previous: PreviousLogRecord::NONE,
            reassembled: Vec::new(),
        }
    }

    /// Returns the next record, or `None` at the end and after an error.
    pub(crate) fn next_record(&mut self) -> Option<Result<LogRecordRef<'_>, DecodeError>> {
        self.left = self.left.checked_sub(1)?;
        let (table, token, key, rest, shared) = match self.read() {
            Ok(read) => read,
            Err(error) => {
                self.left = 0;
                return Some(Err(error));
            }
        };

        // The bytes that a record shares with its predecessor are not stored again.
        let mut record = rest;
        if shared > 0 {
            self.reassembled.clear();
            self.reassembled.extend_from_slice(&self.previous.prefix[..shared]);
            self.reassembled.extend_from_slice(rest);
            record = &self.reassembled;
        }

        self.previous.remember(table, record);
        let position = self.end - self.payload.remaining() as u64;
        Some(Ok(LogRecordRef { position, table, token, key, record }))
    }

    /// Decodes the next entry as (table, token, key, record suffix, length of the prefix shared with the
    /// previous record).
    fn read(&mut self) -> Result<(TableId, Token, &'a [u8], &'a [u8], usize), DecodeError> {
        let same = self.payload.u8("record tag")?;
        let (table, shared) = match (same, self.previous.table) {
            (0, _) => (TableId(u64::from_le_bytes(self.payload.array("table id")?)), 0),
            (same, Some(table)) if usize::from(same) <= self.previous.bytes + 1 => {
                (table, usize::from(same) - 1)
            }
            _ => return Err(self.payload.error("shared record prefix length")),
        };
        let token = Token(u64::from_le_bytes(self.payload.array("token")?));
        let key = self.payload.slice("key")?;
        let rest = self.payload.slice("record")?;
        Ok((table, token, key, rest, shared))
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
    fn sealed_frame_round_trips() {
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
        let found = LogFrame::parse(&bytes, 0, 7, 512).expect("a valid frame");
        assert!(found.is_intact(&bytes));
        assert_eq!((found.header.previous, found.header.synced, found.header.low), (9, 3, 1));
        let mut records = LogRecordReader::new(&bytes, &found);
        for n in 0..40 {
            let found = records.next_record().expect("40 records").expect("a record");
            assert_eq!((found.table.0, found.token.0), (n as u64 / 5, n as u64 + 100));
            assert_eq!((found.key, found.record, found.position), (&keys[n][..], &record(n)[..], ends[n]));
        }
        assert!(records.next_record().is_none());
        assert_eq!(LogFrame::parse(&bytes, 0, 8, 512), None, "wrong segment id");
        assert_eq!(LogFrame::parse(&bytes, 0, 7, 1024), None, "wrong position");
        for at in 0..bytes.len() {
            let mut corrupt = bytes.clone();
            corrupt[at] ^= 4;
            let intact = LogFrame::parse(&corrupt, 0, 7, 512).is_some_and(|f| f.is_intact(&corrupt));
            assert!(!intact, "byte {at}");
        }
    }

    /// Regression: a log position near 2⁶⁴ overflowed an addition.
    #[test]
    fn frame_whose_end_position_would_overflow_is_rejected() {
        for (position, is_valid) in [(POSITION_MAX, true), (u64::MAX - 1, false)] {
            let mut bytes = vec![0; FRAME_HEADER_BYTES];
            seal(
                &mut bytes,
                0,
                &FrameHeader { segment: 7, position, previous: 9, synced: 3, low: 1, records: 0 },
            );
            assert_eq!(LogFrame::parse(&bytes, 0, 7, position).is_some(), is_valid, "{position}");
        }
    }

    #[test]
    fn prefix_shared_with_previous_record_is_omitted() {
        let (mut payload, mut writer) = (Vec::new(), PayloadWriter::new());
        writer.put(&mut payload, TableId(1), Token(2), b"key", b"the same, then 1");
        let first = payload.len();
        writer.put(&mut payload, TableId(1), Token(2), b"key", b"the same, then 2");
        assert_eq!((first, payload.len() - first), (1 + 8 + 8 + 4 + 17, 1 + 8 + 4 + 2));
    }

    /// Returns the number of records decoded, and whether decoding ended with an error.
    fn read(payload: &[u8], records: u32) -> (usize, bool) {
        let bytes = frame(payload, records);
        let found = LogFrame::parse(&bytes, 0, 7, 512).expect("a frame");
        let mut records = LogRecordReader::new(&bytes, &found);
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
    fn malformed_payloads_are_errors() {
        let mut payload = Vec::new();
        PayloadWriter::new().put(&mut payload, TableId(1), Token(2), b"key", b"record");
        assert_eq!(read(&payload, 1), (1, false));
        for end in 0..payload.len() {
            assert_eq!(read(&payload[..end], 1), (0, true), "{end}");
        }
        let endless = [&payload[..17], &[0xff; 20]].concat();
        assert_eq!(read(&endless, 5), (0, true));
        // The shared prefix is longer than the previous record.
        let after = |same| read(&[&payload[..], &[same], &payload[9..]].concat(), 2);
        assert_eq!((after(7), after(8)), ((2, false), (1, true)));
    }
}
