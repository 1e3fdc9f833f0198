//! SSTable footer: the location of the top-level index, and the statistics. It is read on open.

use super::statistics::SstStatistics;
use crate::LogPosition;
use crate::document::{DocumentFormat, HEADER_BYTES};
use crate::error::EngineError;
use dunlin_types::TableId;
use dunlin_types::codec::{ByteReader, stable};
use serde::{Deserialize, Serialize};

/// Length of the footer, always the last bytes of the file. It suffices if every number has its longest encoding.
pub(crate) const FOOTER_BYTES: usize = 336;
const FORMAT: DocumentFormat = DocumentFormat { magic: *b"DSST", version: 2 };

/// Offset and stored length of a part of an SSTable.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct BlockHandle {
    pub(crate) offset: u64,
    pub(crate) bytes: u64,
}

impl BlockHandle {
    pub(super) fn end(&self) -> Option<u64> {
        self.offset.checked_add(self.bytes)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Footer {
    pub(crate) table: TableId,
    pub(crate) sequence: u64,
    pub(crate) salt: u64,
    /// Location of the top-level index, which follows all blocks and index partitions.
    pub(crate) index: BlockHandle,
    /// Location of the directory of secondary indexes, between the index and the footer; empty if there are none.
    pub(crate) directory: BlockHandle,
    pub(crate) statistics: SstStatistics,
    /// Whether every entry changed at the highest position in the statistics. The blocks of an ingested SSTable have
    /// the positions of another commit log.
    pub(crate) has_one_position: bool,
}

impl Footer {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut body = stable::encode(self);
        body.resize(FOOTER_BYTES - HEADER_BYTES, 0);
        FORMAT.with_header(&body)
    }

    /// Verifies and decodes the footer located at `offset` in the file.
    pub(crate) fn decode(bytes: &[u8], file: &str, offset: u64) -> Result<Footer, EngineError> {
        let what = "SSTable footer";
        let corrupt = || EngineError::corrupt(file, offset, what);
        let bytes: &[u8; FOOTER_BYTES] = bytes.try_into().map_err(|_| corrupt())?;
        Footer::fields(FORMAT.verify(bytes, file, offset, what)?, offset).ok_or_else(corrupt)
    }

    /// Decodes the footer's body. Returns `None` unless its fields are consistent and the index, directory and
    /// footer are contiguous.
    fn fields(bytes: &[u8], offset: u64) -> Option<Footer> {
        let mut reader = ByteReader::from_slice(bytes);
        let footer: Footer = reader.value("footer").ok()?;
        let padding = &bytes[bytes.len() - reader.remaining()..];
        let Footer { index, directory, statistics, .. } = footer;
        let is_valid = [index.end()?, directory.end()?] == [directory.offset, offset]
            && statistics.entries > 0
            && statistics.first <= statistics.last
            && statistics.changed_max <= LogPosition::STORED_MAX
            && padding.iter().all(|byte| *byte == 0);
        is_valid.then_some(footer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checksum::checksum;

    #[test]
    fn any_flipped_footer_bit_is_detected() {
        let mut statistics = SstStatistics::new();
        let record = [&[2][..], &[7; 16], &[0, 5]].concat();
        statistics.add(dunlin_types::Token(9), b"key", &record, LogPosition(8)).unwrap();
        let footer = Footer {
            table: TableId(1),
            sequence: 2,
            salt: 3,
            index: BlockHandle { offset: 1000, bytes: 80 },
            directory: BlockHandle { offset: 1080, bytes: 20 },
            statistics,
            has_one_position: true,
        };
        let bytes = footer.encode();
        assert_eq!(Footer::decode(&bytes, "f", 1100), Ok(footer));
        assert!(Footer::decode(&bytes, "f", 1101).is_err(), "a wrong offset must be rejected");
        assert!(Footer::decode(&bytes[1..], "f", 1100).is_err());
        for bit in 0..FOOTER_BYTES * 8 {
            let mut bytes = bytes.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            let error = Footer::decode(&bytes, "f", 1100).expect_err("a flipped bit");
            assert_eq!(error, EngineError::corrupt("f", 1100, "SSTable footer"));
        }
    }

    #[test]
    fn longest_footer_fits() {
        // Three numbers and two handles; the statistics, of which the second has 32 bits; the flag.
        let longest = stable::encode(&([u64::MAX; 8], u32::MAX, [u64::MAX; 20], true));
        let footer: Footer = stable::decode(&longest, "footer").unwrap();
        assert_eq!(footer.encode()[HEADER_BYTES..][..longest.len()], longest);
    }

    #[test]
    fn footer_of_another_version_is_rejected_with_version_error() {
        let mut bytes = vec![0; FOOTER_BYTES];
        bytes[8..16].copy_from_slice(b"DSST\x05\0\0\0");
        let sum = checksum(0, &bytes[8..]);
        bytes[..8].copy_from_slice(&sum.to_le_bytes());
        let rejected = Footer::decode(&bytes, "f", 1100);
        assert_eq!(
            rejected,
            Err(EngineError::Version { file: "f".to_owned(), version: 5, known: FORMAT.version })
        );
    }
}
