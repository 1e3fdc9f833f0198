//! SSTable footer: the locations of the index and filter, and the statistics. It is read on open.

use super::statistics::{STATISTICS_BYTES, SstStatistics};
use crate::LogPosition;
use crate::checksum::u64_at;
use crate::document::{DocumentFormat, HEADER_BYTES};
use crate::error::EngineError;
use dunlin_types::TableId;

/// Length of the footer, always the last bytes of the file.
pub(crate) const FOOTER_BYTES: usize = 256;
const FORMAT: DocumentFormat = DocumentFormat { magic: *b"DSST", version: 3 };
/// Offset of the statistics in the footer's body.
const STATISTICS_AT: usize = 64;

/// Offset and stored length of a part of an SSTable.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct BlockHandle {
    pub(crate) offset: u64,
    pub(crate) bytes: u64,
}

impl BlockHandle {
    pub(super) fn end(&self) -> Option<u64> {
        self.offset.checked_add(self.bytes)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Footer {
    pub(crate) table: TableId,
    pub(crate) sequence: u64,
    pub(crate) salt: u64,
    /// Location of the index, which follows the data blocks.
    pub(crate) index: BlockHandle,
    /// Location of the filter, which follows the index.
    pub(crate) filter: BlockHandle,
    /// Location of the directory of secondary indexes, between the filter and the footer; empty if there are none.
    pub(crate) directory: BlockHandle,
    pub(crate) statistics: SstStatistics,
    /// Whether every entry changed at the highest position in the statistics. The blocks of an ingested SSTable have
    /// the positions of another commit log.
    pub(crate) has_one_position: bool,
}

impl Footer {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let Footer { table, sequence, salt, index, filter, directory, statistics, has_one_position } = self;
        let offset = directory.offset + directory.bytes;
        let fields =
            [table.0, *sequence, *salt, index.offset, index.bytes, filter.offset, filter.bytes, offset];
        let mut body = fields.map(u64::to_le_bytes).concat();
        statistics.encode(&mut body);
        body.push(u8::from(*has_one_position));
        body.resize(FOOTER_BYTES - HEADER_BYTES, 0);
        FORMAT.encode(&body)
    }

    /// Verifies and decodes the footer located at `offset` in the file.
    pub(crate) fn decode(bytes: &[u8], file: &str, offset: u64) -> Result<Footer, EngineError> {
        let what = "SSTable footer";
        let corrupt = || EngineError::corrupt(file, offset, what);
        let bytes: &[u8; FOOTER_BYTES] = bytes.try_into().map_err(|_| corrupt())?;
        Footer::fields(FORMAT.verify(bytes, file, offset, what)?, offset).ok_or_else(corrupt)
    }

    /// Decodes the footer's body. Returns `None` unless its fields are consistent and the blocks, index, filter and
    /// footer are contiguous.
    fn fields(bytes: &[u8], offset: u64) -> Option<Footer> {
        let field = |i: usize| u64_at(bytes, i * 8);
        let handle = |i: usize| Some(BlockHandle { offset: field(i)?, bytes: field(i + 1)? });
        let (index, filter) = (handle(3)?, handle(5)?);
        let directory = BlockHandle { offset: filter.end()?, bytes: offset.checked_sub(filter.end()?)? };
        if index.end()? != filter.offset || field(7)? != offset {
            return None;
        }
        let statistics = SstStatistics::decode(&bytes[STATISTICS_AT..])?;
        let used = STATISTICS_AT + STATISTICS_BYTES;
        if statistics.entries == 0
            || statistics.first > statistics.last
            || statistics.changed_max > LogPosition::STORED_MAX
            || bytes[used] > 1
            || bytes[used + 1..].iter().any(|b| *b != 0)
        {
            return None;
        }
        Some(Footer {
            table: TableId(field(0)?),
            sequence: field(1)?,
            salt: field(2)?,
            index,
            filter,
            directory,
            statistics,
            has_one_position: bytes[used] == 1,
        })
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
            index: BlockHandle { offset: 1000, bytes: 10 },
            filter: BlockHandle { offset: 1010, bytes: 70 },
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
