//! The layout of a block of codes.
//!
//! Codes are stored in *groups*, field by field, so that one SIMD instruction works on the same field of many codes.

/// Number of codes in a group. The last group of a block is padded with zeros.
pub(super) const GROUP_CODES: usize = 32;
/// Size of the fields of a group that precede the bits: the rows and three factors.
const HEAD_BYTES: usize = 4 * size_of::<GroupField>();
/// Offset of the number of codes in a block.
const COUNT_AT: usize = 4;

/// A little-endian number for each code of a group.
pub(super) type GroupField = [[u8; 4]; GROUP_CODES];

/// A block that is being built, or complete.
pub(crate) struct EncodedCodes {
    pub(crate) bytes: Vec<u8>,
    /// Row of the first code, and the number of codes.
    pub(crate) first_row: u32,
    pub(crate) count: usize,
}

impl EncodedCodes {
    /// Returns a block without codes.
    pub(super) fn new(centre: &[f32], first_row: u32) -> EncodedCodes {
        let dimension = u32::try_from(centre.len()).expect("a record is smaller than 4 GiB");
        let mut bytes = [dimension, 0].map(u32::to_le_bytes).concat();
        bytes.extend(centre.iter().flat_map(|x| x.to_le_bytes()));
        EncodedCodes { bytes, first_row, count: 0 }
    }

    /// Appends a code, and returns the number of bytes by which the block has grown.
    pub(super) fn push(&mut self, row: u32, factors: [f32; 3], bits: &[u8]) -> usize {
        let (lane, group_bytes) = (self.count % GROUP_CODES, HEAD_BYTES + GROUP_CODES * bits.len());
        let added = if lane == 0 { group_bytes } else { 0 };
        self.bytes.resize(self.bytes.len() + added, 0);
        self.count += 1;
        let count = u32::try_from(self.count).expect("a block exceeds its capacity by at most one record");
        self.bytes[COUNT_AT..][..4].copy_from_slice(&count.to_le_bytes());

        let start = self.bytes.len() - group_bytes;
        let (head, columns) = self.bytes[start..].split_at_mut(HEAD_BYTES);
        let fields = head.as_chunks_mut::<4>().0.as_chunks_mut::<GROUP_CODES>().0;
        for (field, value) in fields.iter_mut().zip([row].into_iter().chain(factors.map(f32::to_bits))) {
            field[lane] = value.to_le_bytes();
        }
        for (column, byte) in columns.as_chunks_mut::<GROUP_CODES>().0.iter_mut().zip(bits) {
            column[lane] = *byte;
        }
        added
    }
}

/// A parsed block of codes.
pub(crate) struct CodeBlock<'a> {
    pub(super) centre: &'a [[u8; 4]],
    count: usize,
    groups: std::slice::ChunksExact<'a, u8>,
}

/// Up to [`GROUP_CODES`] codes of a block.
pub(super) struct CodeGroup<'a> {
    /// Number of codes without the padding.
    pub count: usize,
    pub rows: &'a GroupField,
    /// The factors of the product of the signs, of the centre's weight, and of the error.
    pub factors: &'a [GroupField; 3],
    /// For each byte of the bits, that byte of every code.
    pub bits: &'a [[u8; GROUP_CODES]],
}

impl<'a> CodeBlock<'a> {
    /// Returns `None` if the block is malformed. Ignores the trailer of an SSTable part, which is shorter than a group.
    pub(crate) fn parse(bytes: &'a [u8]) -> Option<CodeBlock<'a>> {
        let (dimension, rest) = bytes.split_first_chunk()?;
        let (count, rest) = rest.split_first_chunk()?;
        let [dimension, count] = [dimension, count].map(|number| u32::from_le_bytes(*number) as usize);
        let (centre, groups) = rest.split_at_checked(dimension.checked_mul(4)?)?;
        let groups = groups.chunks_exact(HEAD_BYTES + GROUP_CODES * (dimension / 8));
        let is_complete = groups.len() == count.div_ceil(GROUP_CODES);
        is_complete.then_some(CodeBlock { centre: centre.as_chunks().0, count, groups })
    }

    /// Returns the row of each code.
    pub(crate) fn rows(self) -> impl Iterator<Item = u32> {
        self.groups().flat_map(|group| &group.rows[..group.count]).copied().map(u32::from_le_bytes)
    }

    pub(super) fn groups(self) -> impl ExactSizeIterator<Item = CodeGroup<'a>> {
        self.groups.enumerate().map(move |(number, group)| {
            let (head, bits) = group.split_at(HEAD_BYTES);
            let fields = head.as_chunks().0.as_chunks().0;
            let [rows, factors @ ..] = fields.first_chunk::<4>().expect("the head has four fields");
            let count = GROUP_CODES.min(self.count - number * GROUP_CODES);
            CodeGroup { count, rows, factors, bits: bits.as_chunks().0 }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn block_has_the_rows_that_were_added_and_no_padding() {
        let mut block = EncodedCodes::new(&[0.5; 64], 7);
        let mut bytes = block.bytes.len();
        for row in 7..80 {
            bytes += block.push(row, [1.0; 3], &[0xff; 8]);
            assert_eq!(bytes, block.bytes.len());
            assert!(CodeBlock::parse(&block.bytes).unwrap().rows().eq(7..=row));
        }
        assert!((0..bytes).all(|length| CodeBlock::parse(&block.bytes[..length]).is_none()));
    }
}
