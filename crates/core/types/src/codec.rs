//! Binary encoding primitives for on-disk formats: little-endian fixed-width integers, LEB128 varints and
//! length-prefixed byte strings. Decoders never panic and never allocate more than the length of their input.
//!
//! They serve records, blocks and log frames. Metadata uses serde and the [`stable`] encoding instead.

pub mod stable;

use bytes::Bytes;
use std::cell::RefCell;

/// Error for malformed or truncated binary input.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("cannot decode {what} at byte {offset}")]
pub struct DecodeError {
    /// Name of the field that could not be decoded.
    pub what: &'static str,
    /// Byte offset of the error in the input.
    pub offset: usize,
}

/// Maximum encoded length of a varint, in bytes.
const VARINT_BYTES_MAX: usize = 10;

/// Maps a wrapping difference to a number that is small if the difference is, whatever its sign (zigzag encoding).
#[inline]
pub(crate) fn zigzag(difference: u64) -> u64 {
    (difference << 1) ^ (difference >> 63).wrapping_neg()
}

/// Inverts [`zigzag`].
#[inline]
pub(crate) fn unzigzag(number: u64) -> u64 {
    (number >> 1) ^ (number & 1).wrapping_neg()
}

/// Appends a LEB128 varint (1 to 10 bytes).
#[inline]
#[expect(clippy::cast_possible_truncation, reason = "takes the low bits")]
pub fn put_varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push((value as u8) | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

/// Returns the number of bytes that [`put_varint`] appends.
#[inline]
pub fn varint_bytes(value: u64) -> usize {
    (value | 1).ilog2() as usize / 7 + 1
}

/// Writes a varint to the start of `out` and returns its length, or `None` if `out` is too short.
#[inline]
#[expect(clippy::cast_possible_truncation, reason = "takes the low bits")]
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

/// Appends `bytes`, prefixed with their length as a varint.
#[inline]
pub fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_varint(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

/// Decodes the canonical varint at the start of `bytes`, and returns it with the bytes that follow it.
///
/// Lengths take one or two bytes. Timestamps and counters take up to eight, and are decoded from one 64-bit load.
#[inline(always)]
fn split_varint(bytes: &[u8]) -> Option<(u64, &[u8])> {
    if let Some(short) = split_short_varint(bytes) {
        return Some(short);
    }
    if let Some(word) = bytes.first_chunk().copied().map(u64::from_le_bytes) {
        // The first byte with a clear continuation bit ends the varint. If that byte is zero, the encoding is not
        // canonical.
        let ends = !word & 0x8080_8080_8080_8080;
        if ends != 0 {
            let last = ends.trailing_zeros() as usize / 8;
            let value = pack_7bit_groups(word & (ends ^ (ends - 1)));
            return (bytes[last] != 0).then(|| (value, &bytes[last + 1..]));
        }
    }
    split_varint_by_bytes(bytes)
}

/// Like [`split_varint`], but returns `None` if the varint has more than two bytes.
#[inline(always)]
fn split_short_varint(bytes: &[u8]) -> Option<(u64, &[u8])> {
    match *bytes {
        [only @ ..0x80, ref rest @ ..] => Some((only.into(), rest)),
        [low, high @ 1..0x80, ref rest @ ..] => Some((u64::from(low & 0x7f) | u64::from(high) << 7, rest)),
        _ => None,
    }
}

/// Like [`split_varint`], byte by byte: near the end of the input, for nine and ten bytes, and for long lengths.
#[cold]
fn split_varint_by_bytes(bytes: &[u8]) -> Option<(u64, &[u8])> {
    let mut value = 0u64;
    for (index, byte) in bytes.iter().take(VARINT_BYTES_MAX).enumerate() {
        let part = u64::from(byte & 0x7f);
        // The tenth byte may hold only one bit, and a trailing zero byte is not canonical.
        if (index == VARINT_BYTES_MAX - 1 && part > 1) || (*byte == 0 && index > 0) {
            break;
        }
        value |= part << (7 * index);
        if byte & 0x80 == 0 {
            return Some((value, &bytes[index + 1..]));
        }
    }
    None
}

/// Packs the low seven bits of each byte into one contiguous integer, combining groups of one, two and then
/// four bytes.
#[inline]
fn pack_7bit_groups(word: u64) -> u64 {
    let word = word & 0x007f_007f_007f_007f | (word & 0x7f00_7f00_7f00_7f00) >> 1;
    let word = word & 0x0000_3fff_0000_3fff | (word & 0x3fff_0000_3fff_0000) >> 2;
    word & 0x0fff_ffff | (word & 0x0fff_ffff_0000_0000) >> 4
}

/// Minimum size of a part that references its buffer instead of being copied out of it, in bytes.
const SHARED_PART_BYTES_MIN: usize = 64 << 10;

thread_local! {
    /// The buffer of the current [`with_shared_input`].
    static INPUT: RefCell<Bytes> = const { RefCell::new(Bytes::new()) };
}

/// Returns whether `part` is large, lies in `buffer` and is at least half of it. A reference then saves a long copy,
/// and keeps at most twice its size in memory.
#[inline]
pub fn is_worth_sharing(part: &[u8], buffer: &[u8]) -> bool {
    part.len() >= SHARED_PART_BYTES_MIN.max(buffer.len() / 2)
        && buffer.as_ptr_range().contains(&part.as_ptr())
}

/// Returns `part` as a reference to `buffer` if it [is worth sharing](is_worth_sharing), and otherwise as a copy.
#[inline]
pub fn share_or_copy(part: &[u8], buffer: &Bytes) -> Bytes {
    if is_worth_sharing(part, buffer) { buffer.slice_ref(part) } else { Bytes::copy_from_slice(part) }
}

/// Runs `deserialise`, which reads `input`, and lets a large record in its result reference that buffer. Serde passes
/// only borrowed slices to a type, so the buffer is passed through a thread-local variable.
#[inline]
pub fn with_shared_input<T>(input: &Bytes, deserialise: impl FnOnce() -> T) -> T {
    let outer = (input.len() >= SHARED_PART_BYTES_MIN).then(|| INPUT.replace(input.clone()));
    let value = deserialise();
    if let Some(outer) = outer {
        INPUT.set(outer);
    }
    value
}

/// Like [`share_or_copy`], for the buffer of the current [`with_shared_input`].
#[inline]
pub fn share_input(part: &[u8]) -> Bytes {
    INPUT.with_borrow(|input| share_or_copy(part, input))
}

/// Decoding cursor over a byte buffer. If the input is a shared [`Bytes`], decoded byte strings reference it
/// instead of being copied.
#[derive(Debug, Clone)]
pub struct ByteReader<'a> {
    bytes: &'a [u8],
    shared: Option<&'a Bytes>,
    /// The end of `bytes` that has not been read.
    unread: &'a [u8],
}

impl<'a> ByteReader<'a> {
    /// Creates a reader positioned at the start of a shared buffer.
    #[inline]
    pub fn new(bytes: &'a Bytes) -> Self {
        ByteReader { bytes, shared: Some(bytes), unread: bytes }
    }

    /// Creates a reader over a borrowed slice. Unlike with [`ByteReader::new`], [`ByteReader::bytes`] has to
    /// copy.
    #[inline]
    pub fn from_slice(bytes: &'a [u8]) -> Self {
        ByteReader { bytes, shared: None, unread: bytes }
    }

    /// Returns the number of unread bytes.
    #[inline]
    pub fn remaining(&self) -> usize {
        self.unread.len()
    }

    #[inline]
    fn offset(&self) -> usize {
        self.bytes.len() - self.unread.len()
    }

    /// Returns what was split off the unread bytes, and continues after it. Fails if nothing was.
    #[inline(always)]
    fn take<T>(&mut self, split: Option<(T, &'a [u8])>, what: &'static str) -> Result<T, DecodeError> {
        let Some((value, unread)) = split else { return Err(self.error(what)) };
        self.unread = unread;
        Ok(value)
    }

    /// Builds a decode error for the field `what` at the current offset.
    #[inline]
    pub fn error(&self, what: &'static str) -> DecodeError {
        DecodeError { what, offset: self.offset() }
    }

    /// Reads one byte.
    ///
    /// # Errors
    ///
    /// Fails at the end of the input.
    #[inline]
    pub fn u8(&mut self, what: &'static str) -> Result<u8, DecodeError> {
        self.take(self.unread.split_first(), what).copied()
    }

    /// Reads one byte, which must equal `byte`.
    #[inline]
    pub(crate) fn expect_u8(&mut self, byte: u8, what: &'static str) -> Result<(), DecodeError> {
        let bad = self.error(what);
        if self.u8(what)? == byte { Ok(()) } else { Err(bad) }
    }

    /// Reads a canonical (shortest-form) LEB128 varint.
    ///
    /// # Errors
    ///
    /// Fails if the varint is truncated, longer than necessary, or exceeds 64 bits.
    #[inline(always)]
    pub fn varint(&mut self, what: &'static str) -> Result<u64, DecodeError> {
        self.take(split_varint(self.unread), what)
    }

    /// Reads the length of a list whose items take at least `item_bytes_min` bytes each. The length is
    /// checked against the remaining input, so the caller can safely preallocate.
    ///
    /// # Errors
    ///
    /// Fails if the varint is invalid or the remaining input is too short for that many items.
    #[inline(always)]
    pub fn count(&mut self, item_bytes_min: usize, what: &'static str) -> Result<usize, DecodeError> {
        let split = split_short_varint(self.unread).or_else(|| split_varint_by_bytes(self.unread));
        let split = split.and_then(|(count, rest)| Some((usize::try_from(count).ok()?, rest)));
        // The count is untrusted, and a product that wrapped around could pass this check.
        self.take(split.filter(|(count, rest)| count.saturating_mul(item_bytes_min) <= rest.len()), what)
    }

    /// Reads exactly `N` bytes.
    ///
    /// # Errors
    ///
    /// Fails if fewer than `N` bytes remain.
    #[inline]
    pub fn array<const N: usize>(&mut self, what: &'static str) -> Result<[u8; N], DecodeError> {
        self.take(self.unread.split_first_chunk(), what).copied()
    }

    /// Reads a length-prefixed byte string, without copying if the input buffer is shared.
    ///
    /// # Errors
    ///
    /// Fails if the length is invalid or exceeds the remaining input.
    pub fn bytes(&mut self, what: &'static str) -> Result<Bytes, DecodeError> {
        let slice = self.slice(what)?;
        Ok(self.share(slice))
    }

    /// Returns `part`, which was borrowed from the input, without copying it if the input buffer is shared.
    pub(crate) fn share(&self, part: &[u8]) -> Bytes {
        self.shared.map_or_else(|| Bytes::copy_from_slice(part), |shared| shared.slice_ref(part))
    }

    /// Returns the whole input, including what was read, without copying it if the buffer is shared.
    pub(crate) fn into_input(self) -> Bytes {
        self.share(self.bytes)
    }

    /// Reads a length-prefixed byte string, borrowing it from the input.
    ///
    /// # Errors
    ///
    /// Fails if the length is invalid or exceeds the remaining input.
    #[inline(always)]
    pub fn slice(&mut self, what: &'static str) -> Result<&'a [u8], DecodeError> {
        let length = self.count(1, what)?;
        self.take(self.unread.split_at_checked(length), what)
    }

    /// Reads all remaining bytes.
    #[inline]
    pub(crate) fn rest(&mut self) -> &'a [u8] {
        std::mem::take(&mut self.unread)
    }

    /// Checks that the whole input has been consumed.
    ///
    /// # Errors
    ///
    /// Fails if unread bytes remain.
    #[inline]
    pub fn finish(self, what: &'static str) -> Result<(), DecodeError> {
        if self.remaining() == 0 { Ok(()) } else { Err(self.error(what)) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn varints_round_trip_with_and_without_trailing_bytes() {
        let around = (0..64).flat_map(|bit| [(1u64 << bit) - 1, 1 << bit, (1 << bit) + 1, 0x5555 << bit]);
        for value in around.chain([u64::MAX]) {
            let mut bytes = Vec::new();
            put_varint(&mut bytes, value);
            assert_eq!(varint_bytes(value), bytes.len());
            let mut written = [0; VARINT_BYTES_MAX];
            assert_eq!(write_varint(&mut written, value), Some(bytes.len()));
            assert_eq!(written[..bytes.len()], bytes);
            assert_eq!(write_varint(&mut written[1..bytes.len()], value), None);
            for trailing in [&[][..], &[0xff; 9], &[0; 9], &[1, 0x80]] {
                let all = [&bytes, trailing].concat();
                let mut reader = ByteReader::from_slice(&all);
                assert_eq!(reader.varint("n"), Ok(value));
                assert_eq!(reader.remaining(), trailing.len());
                let fits = value <= trailing.len() as u64;
                assert_eq!(ByteReader::from_slice(&all).count(1, "n").ok(), fits.then_some(value as usize));
                assert_eq!(ByteReader::from_slice(&all).count(0, "n"), Ok(value as usize));
                // Overlong and truncated encodings are both rejected.
                let long =
                    [&bytes[..bytes.len() - 1], &[bytes[bytes.len() - 1] | 0x80, 0], trailing].concat();
                assert_eq!(
                    ByteReader::from_slice(&long).varint("n"),
                    Err(DecodeError { what: "n", offset: 0 })
                );
                assert!(ByteReader::from_slice(&long).count(0, "n").is_err());
            }
            assert!(ByteReader::from_slice(&bytes[..bytes.len() - 1]).varint("n").is_err());
        }
    }

    #[test]
    fn overflowing_and_overlong_varints_are_rejected() {
        let read = |last: u8| ByteReader::from_slice(&[&[0xff; 9][..], &[last]].concat()).varint("it").ok();
        assert_eq!([0, 1, 2].map(read), [None, Some(u64::MAX), None]);
    }

    #[test]
    fn only_a_large_part_that_is_half_of_the_input_is_shared() {
        let [input, other] = [1, 2].map(|byte| Bytes::from(vec![byte; 4 * SHARED_PART_BYTES_MIN]));
        let is_shared = |part: &[u8]| share_input(part).as_ptr() == part.as_ptr();
        let half = input.len() / 2;
        with_shared_input(&input, || {
            assert!(is_shared(&input[half..]));
            assert!(!is_shared(&input[half + 1..]) && !is_shared(&other));
        });
        assert!(!is_shared(&input), "the input is released");
        assert!(!is_worth_sharing(&input[..100], &input[..100]));
    }
}
