//! Hand-written bytes for what goes to disk: little-endian fixed integers, LEB128 varints,
//! length-prefixed bytes. Decoders never panic and never allocate more than the input is long.

use bytes::Bytes;

/// Bytes that are not what they should be.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("cannot decode {what} at byte {offset}")]
pub struct DecodeError {
    /// What was being read.
    pub what: &'static str,
    /// Where in the input.
    pub offset: usize,
}

/// Most bytes of a varint.
const VARINT_BYTES_MAX: usize = 10;

/// Appends a LEB128 varint (1 to 10 bytes).
pub fn put_varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push((value as u8) | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

/// Writes a varint to the front of `out`; returns its length, `None` if there is no room for it.
#[inline]
pub fn write_varint(out: &mut [u8], mut value: u64) -> Option<usize> {
    let mut at = 0;
    while value >= 0x80 {
        *out.get_mut(at)? = value as u8 | 0x80;
        value >>= 7;
        at += 1;
    }
    *out.get_mut(at)? = value as u8;
    Some(at + 1)
}

/// Appends a varint length and the bytes.
pub fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_varint(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

/// The lower seven bits of each byte, side by side: neighbours are joined, then pairs, then fours.
#[inline]
fn joined_sevens(word: u64) -> u64 {
    let word = word & 0x007f_007f_007f_007f | (word & 0x7f00_7f00_7f00_7f00) >> 1;
    let word = word & 0x0000_3fff_0000_3fff | (word & 0x3fff_0000_3fff_0000) >> 2;
    word & 0x0fff_ffff | (word & 0x0fff_ffff_0000_0000) >> 4
}

/// Reads from the front of bytes; if they are shared, what it hands out shares them.
#[derive(Debug, Clone)]
pub struct Reader<'a> {
    bytes: &'a [u8],
    shared: Option<&'a Bytes>,
    at: usize,
}

impl<'a> Reader<'a> {
    /// Starts at the first byte.
    pub fn new(bytes: &'a Bytes) -> Self {
        Reader { bytes, shared: Some(bytes), at: 0 }
    }

    /// As [`Reader::new`], over bytes that are not shared: [`Reader::bytes`] copies.
    pub fn of_slice(bytes: &'a [u8]) -> Self {
        Reader { bytes, shared: None, at: 0 }
    }

    /// Bytes not yet read.
    pub fn remaining(&self) -> usize {
        self.bytes.len() - self.at
    }

    /// The error for `what` at this place.
    pub fn error(&self, what: &'static str) -> DecodeError {
        DecodeError { what, offset: self.at }
    }

    /// One byte.
    pub fn u8(&mut self, what: &'static str) -> Result<u8, DecodeError> {
        let byte = *self.bytes.get(self.at).ok_or(self.error(what))?;
        self.at += 1;
        Ok(byte)
    }

    /// A canonical LEB128 varint: no longer than needed.
    #[inline]
    pub fn varint(&mut self, what: &'static str) -> Result<u64, DecodeError> {
        self.short_varint().map_or_else(|| self.long_varint(what), Ok)
    }

    /// Goes past what [`Reader::varint`] would read, and checks as much.
    #[inline(always)]
    pub(crate) fn skip_varint(&mut self, what: &'static str) -> Result<(), DecodeError> {
        self.short_varint().map_or_else(|| self.long_varint(what), Ok).map(drop)
    }

    /// Without a loop: one byte, or up to eight as one word, as times and counters take.
    #[inline(always)]
    fn short_varint(&mut self) -> Option<u64> {
        if let Some(&byte @ ..0x80) = self.bytes.get(self.at) {
            self.at += 1;
            return Some(byte.into());
        }
        let bytes = self.bytes[self.at..].first_chunk()?;
        let word = u64::from_le_bytes(*bytes);
        let ends = !word & 0x8080_8080_8080_8080;
        let length = ends.trailing_zeros() / 8 + 1;
        (ends != 0 && bytes[length as usize - 1] != 0).then(|| {
            self.at += length as usize;
            joined_sevens(word & (u64::MAX >> (64 - 8 * length)))
        })
    }

    /// Byte by byte: near the end of the input, or of nine and ten bytes, or wrong.
    #[cold]
    fn long_varint(&mut self, what: &'static str) -> Result<u64, DecodeError> {
        let mut value = 0u64;
        for (place, byte) in self.bytes[self.at..].iter().take(VARINT_BYTES_MAX).enumerate() {
            let part = u64::from(byte & 0x7f);
            // The last possible byte has room for one bit, and an empty one at the end was not needed.
            if (place == VARINT_BYTES_MAX - 1 && part > 1) || (*byte == 0 && place > 0) {
                break;
            }
            value |= part << (7 * place);
            if byte & 0x80 == 0 {
                self.at += place + 1;
                return Ok(value);
            }
        }
        Err(self.error(what))
    }

    /// A varint that counts items of at least `item_bytes_min` bytes each still to come.
    #[inline(always)]
    pub fn count(&mut self, item_bytes_min: usize, what: &'static str) -> Result<usize, DecodeError> {
        let at = self.at;
        let count = match self.bytes.get(at) {
            Some(&byte @ ..0x80) => {
                self.at += 1;
                byte.into()
            }
            _ => self.varint(what)?,
        };
        match usize::try_from(count) {
            Ok(n) if n.saturating_mul(item_bytes_min) <= self.remaining() => Ok(n),
            _ => Err(DecodeError { what, offset: at }),
        }
    }

    /// Exactly `N` bytes.
    pub fn array<const N: usize>(&mut self, what: &'static str) -> Result<[u8; N], DecodeError> {
        let slice = self.bytes.get(self.at..self.at + N).ok_or(self.error(what))?;
        self.at += N;
        Ok(slice.try_into().expect("the slice has N bytes"))
    }

    /// A varint length and as many bytes, shared with the input.
    pub fn bytes(&mut self, what: &'static str) -> Result<Bytes, DecodeError> {
        let slice = self.slice(what)?;
        Ok(match self.shared {
            Some(shared) => shared.slice(self.at - slice.len()..self.at),
            None => Bytes::copy_from_slice(slice),
        })
    }

    /// A varint length and as many bytes, borrowed from the input.
    pub fn slice(&mut self, what: &'static str) -> Result<&'a [u8], DecodeError> {
        let length = self.count(1, what)?;
        let slice = &self.bytes[self.at..self.at + length];
        self.at += length;
        Ok(slice)
    }

    /// Where the bytes are that `read` takes, after it has.
    pub fn taken_by<T>(
        &mut self,
        read: impl FnOnce(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<std::ops::Range<usize>, DecodeError> {
        let start = self.at;
        read(self)?;
        Ok(start..self.at)
    }

    /// Error unless all was read.
    pub fn finish(self, what: &'static str) -> Result<(), DecodeError> {
        if self.remaining() == 0 { Ok(()) } else { Err(self.error(what)) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn varints_are_read_with_and_without_more_behind_them() {
        let around = (0..64).flat_map(|bit| [(1u64 << bit) - 1, 1 << bit, (1 << bit) + 1, 0x5555 << bit]);
        for value in around.chain([u64::MAX]) {
            let mut bytes = Vec::new();
            put_varint(&mut bytes, value);
            let mut written = [0; VARINT_BYTES_MAX];
            assert_eq!(write_varint(&mut written, value), Some(bytes.len()));
            assert_eq!(written[..bytes.len()], bytes);
            assert_eq!(write_varint(&mut written[1..bytes.len()], value), None);
            for behind in [&[][..], &[0xff; 9], &[0; 9], &[1, 0x80]] {
                let all = [&bytes, behind].concat();
                let mut reader = Reader::of_slice(&all);
                assert_eq!(reader.varint("n"), Ok(value));
                assert_eq!(reader.remaining(), behind.len());
                let mut reader = Reader::of_slice(&all);
                assert_eq!((reader.skip_varint("n"), reader.remaining()), (Ok(()), behind.len()));
                // A byte more than needed, and one less.
                let long = [&bytes[..bytes.len() - 1], &[bytes[bytes.len() - 1] | 0x80, 0], behind].concat();
                assert_eq!(Reader::of_slice(&long).varint("n"), Err(DecodeError { what: "n", offset: 0 }));
            }
            assert!(Reader::of_slice(&bytes[..bytes.len() - 1]).varint("n").is_err());
        }
    }

    #[test]
    fn a_varint_has_no_more_than_64_bits_and_no_byte_in_vain() {
        let read = |last: u8| Reader::of_slice(&[&[0xff; 9][..], &[last]].concat()).varint("it").ok();
        assert_eq!([0, 1, 2].map(read), [None, Some(u64::MAX), None]);
    }
}
