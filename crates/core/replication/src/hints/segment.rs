//! Hint segment file format (`design/formats.md`): a header followed by a [frame](crate::framing) for each hint.
//! Segments are append-only and are deleted as a whole.

use crate::framing::{skip_frame, take_frame};
use crate::message::hints::Hint;
use bytes::Bytes;
use dunlin_types::HostId;
use std::ops::Range;

/// Magic bytes at the start of every segment; the last two are the format version.
pub const MAGIC: &[u8; 8] = b"DNLHNT01";

/// Length of the segment header: magic, target host id, and a checksum of both.
pub const HEADER_BYTES: usize = 28;

/// Offset of the checksum in the header.
const CHECKSUM_AT: usize = 24;

/// Returns the header of a segment for `target`.
pub fn header(target: HostId) -> [u8; HEADER_BYTES] {
    let mut bytes = [0; HEADER_BYTES];
    bytes[..8].copy_from_slice(MAGIC);
    bytes[8..CHECKSUM_AT].copy_from_slice(&target.0);
    let sum = crc32fast::hash(&bytes[..CHECKSUM_AT]);
    bytes[CHECKSUM_AT..].copy_from_slice(&sum.to_le_bytes());
    bytes
}

/// Result of decoding a segment.
#[derive(Debug, Default)]
pub struct SegmentHints {
    /// The readable hints, each with the bytes that its frame takes in the file.
    pub hints: Vec<(Range<usize>, Hint)>,
    /// Number of torn or corrupt parts. One whose length is unreadable too may have held many hints.
    pub unreadable: u64,
}

/// Decodes a whole segment, skipping hints that are torn or corrupt. A segment of another version or target is
/// unreadable as a whole.
pub fn read_hints(mut segment: Bytes, target: HostId) -> SegmentHints {
    let mut found = SegmentHints::default();
    let length = segment.len();
    if length <= HEADER_BYTES {
        return found;
    }

    // The fields and their checksum each identify the segment, so one of them may be corrupt.
    let (stored, expected) = (segment.split_to(HEADER_BYTES), header(target));
    if stored[..CHECKSUM_AT] != expected[..CHECKSUM_AT] && stored[CHECKSUM_AT..] != expected[CHECKSUM_AT..] {
        return SegmentHints { unreadable: 1, ..found };
    }

    while !segment.is_empty() {
        let start = length - segment.len();
        if let Some(hint) = take_frame(&mut segment) {
            found.hints.push((start..length - segment.len(), hint));
        } else {
            skip_frame(&mut segment);
            found.unreadable += 1;
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::framing::put_frame;
    use dunlin_types::record::LwwRecord;
    use dunlin_types::{Key, KeyAddress, Micros, Record, RecordValue, TableId, Token};
    use proptest::prelude::*;

    fn record(data: Vec<u8>) -> Record {
        let value = RecordValue { written: Micros(5), expires: None, data: Some(data.into()) };
        Record::Latest(LwwRecord::new(HostId([7; 16]), value))
    }

    fn hint(created: u64, data: Vec<u8>) -> Hint {
        let at = KeyAddress { table: TableId(3), token: Token(9), key: Key::new("k").unwrap() };
        Hint {
            created: Micros(created),
            marks: Default::default(),
            at,
            record: record(data),
            is_counted: false,
        }
    }

    fn segment(values: &[Vec<u8>]) -> Vec<u8> {
        let mut bytes = header(HostId([1; 16])).to_vec();
        for (i, value) in values.iter().enumerate() {
            put_frame(&mut bytes, &hint(i as u64, value.clone()));
        }
        bytes
    }

    #[test]
    fn encoding_matches_golden_bytes() {
        let mut bytes = header(HostId([1; 16])).to_vec();
        put_frame(&mut bytes, &hint(300, b"v".to_vec()));
        let hex: String = bytes.iter().map(|b| format!("{b:02x}")).collect();
        assert_eq!(hex, GOLDEN, "{}", dunlin_testkit::golden::FROZEN);
    }

    const GOLDEN: &str = concat!(
        "444e4c484e5430310101010101010101010101010101010159829512",
        "23000000e5e0ae2bac0200000000000309016b160207070707070707070707070707070707010502017600",
    );

    proptest! {
        #[test]
        fn truncated_segment_yields_a_prefix_of_its_hints(values: Vec<Vec<u8>>, cut: prop::sample::Index) {
            let bytes = segment(&values);
            let whole = read_hints(bytes.clone().into(), HostId([1; 16])).hints;
            prop_assert_eq!(whole.len(), values.len());
            for (i, ((_, hint), value)) in whole.iter().zip(&values).enumerate() {
                prop_assert_eq!(hint.created, Micros(i as u64));
                prop_assert_eq!(&hint.record, &record(value.clone()));
            }
            let end = cut.index(bytes.len() + 1);
            let torn = read_hints(bytes[..end].to_vec().into(), HostId([1; 16])).hints;
            prop_assert!(torn.len() <= whole.len());
            prop_assert_eq!(&torn[..], &whole[..torn.len()]);
        }

        #[test]
        fn bit_flip_never_yields_a_different_hint(values: Vec<Vec<u8>>, at: prop::sample::Index, bit in 0..8u32) {
            let mut bytes = segment(&values);
            let mut intact = read_hints(bytes.clone().into(), HostId([1; 16])).hints;
            let at = at.index(bytes.len());
            let is_in_length = intact.iter().any(|(frame, _)| (frame.start..frame.start + 4).contains(&at));
            intact.retain(|(frame, _)| !frame.contains(&at));

            bytes[at] ^= 1 << bit;
            let found = read_hints(bytes.into(), HostId([1; 16]));
            if is_in_length {
                intact.retain(|hint| hint.0.end <= at || found.hints.contains(hint));
            }
            prop_assert_eq!(found.hints, intact);
            prop_assert_eq!(found.unreadable > 0, at >= HEADER_BYTES);
        }
    }

    #[test]
    fn segment_of_another_target_is_unreadable() {
        let found = read_hints(segment(&[vec![1]]).into(), HostId([2; 16]));
        assert_eq!((found.hints.len(), found.unreadable), (0, 1));
    }
}
