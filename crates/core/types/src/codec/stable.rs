//! The stable encoding of serde types, for metadata that is stored, hashed or given to clients. It is version 1 of
//! the [postcard wire format](https://postcard.jamesmunns.com/wire-format), which `design/formats.md` summarises.
//!
//! Fields and variants are identified by position only, so reordering those of an encoded type changes a file
//! format. Equal values have equal bytes if their maps are ordered. Decoding checks no invariant of a type unless its
//! `Deserialize` does; callers validate afterwards, because postcard discards the messages of such errors.

use super::{ByteReader, DecodeError};
use serde::{Deserialize, Serialize};

/// Capacity with which an encoding starts, in bytes. Growing to it would cost more than most encodings.
const USUAL_BYTES: usize = 256;

/// Returns the encoding of `value`.
///
/// # Panics
///
/// Panics in the same case as [`append`].
pub fn encode(value: &impl Serialize) -> Vec<u8> {
    let mut out = Vec::with_capacity(USUAL_BYTES);
    append(&mut out, value);
    out
}

/// Appends the encoding of `value`.
///
/// # Panics
///
/// Panics if the type's `Serialize` implementation fails, or writes a sequence of unknown length. That would be a bug.
pub fn append(out: &mut Vec<u8>, value: &impl Serialize) {
    postcard::to_extend(value, out).expect("stored types always serialise");
}

/// Decodes the output of [`encode`]; see [`ByteReader::value`].
///
/// # Errors
///
/// Fails with an error that names `what` if the input is truncated or malformed, or has trailing bytes.
pub fn decode<'a, T: Deserialize<'a>>(bytes: &'a [u8], what: &'static str) -> Result<T, DecodeError> {
    let mut reader = ByteReader::from_slice(bytes);
    let value = reader.value(what)?;
    reader.finish(what).map(|()| value)
}

impl<'a> ByteReader<'a> {
    /// Reads one value in the stable encoding. Its memory is proportional to the input: serde reserves at most 1 MiB
    /// for a list before it has read the items.
    ///
    /// # Errors
    ///
    /// Fails if the input is truncated or malformed. The error has the offset at which decoding stopped.
    pub fn value<T: Deserialize<'a>>(&mut self, what: &'static str) -> Result<T, DecodeError> {
        let mut deserializer = postcard::Deserializer::from_bytes(self.unread);
        let value = T::deserialize(&mut deserializer);
        self.unread = deserializer.finalize().unwrap_or_default();
        value.map_err(|_| self.error(what))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    #[derive(Serialize, Deserialize, PartialEq, Debug)]
    enum Sample {
        Empty,
        Full { id: [u8; 2], level: u8, count: u64, limit: Option<u16>, names: BTreeMap<String, bool> },
    }

    const FULL: [u8; 16] = [1, 7, 8, 200, 0xac, 2, 1, 5, 2, 1, b'a', 1, 2, b'b', b'c', 0];

    #[test]
    fn encoding_is_as_documented() {
        let names = [("bc".to_owned(), false), ("a".to_owned(), true)].into();
        let full = Sample::Full { id: [7, 8], level: 200, count: 300, limit: Some(5), names };
        assert_eq!(encode(&full), FULL);
        assert_eq!(decode(&FULL, "sample"), Ok(full));
        let mut bytes = vec![9];
        append(&mut bytes, &Sample::Empty);
        assert_eq!(bytes, [9, 0]);
    }

    #[test]
    fn errors_name_the_value_and_the_offset() {
        let offset = |bytes: &[u8]| {
            let error = decode::<Sample>(bytes, "sample").unwrap_err();
            assert_eq!(error.what, "sample");
            error.offset
        };
        assert!((0..FULL.len()).all(|cut| offset(&FULL[..cut]) <= cut));
        assert_eq!(offset(&[&FULL[..], &[0]].concat()), FULL.len());
        assert_eq!(offset(&[2, 0, 0]), 1, "an unknown variant");
    }

    #[test]
    fn length_beyond_the_input_is_rejected_without_allocating_it() {
        let huge = encode(&(1u64 << 60));
        assert!(decode::<Vec<u64>>(&huge, "list").is_err());
        assert!(decode::<bytes::Bytes>(&huge, "bytes").is_err());
        assert!(decode::<BTreeMap<u8, u8>>(&huge, "map").is_err());
    }
}
