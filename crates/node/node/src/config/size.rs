//! Byte sizes in human-readable notation.

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;
use std::str::FromStr;

/// A size in bytes, written as `"64 MiB"`, `"1 GB"` or a plain number. Formatting and parsing round-trip
/// exactly.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Size(pub u64);

impl Size {
    /// Returns a size of `count` MiB.
    pub const fn mib(count: u64) -> Size {
        Size(count << 20)
    }

    /// Converts the size to `usize`, saturating on overflow.
    pub fn to_usize(self) -> usize {
        usize::try_from(self.0).unwrap_or(usize::MAX)
    }
}

impl fmt::Display for Size {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let units = [(40, "TiB"), (30, "GiB"), (20, "MiB"), (10, "KiB"), (0, "B")];
        let whole = |(bits, _): &(u32, &str)| self.0 != 0 && self.0.trailing_zeros() >= *bits;
        let (bits, unit) = units.into_iter().find(whole).unwrap_or((0, "B"));
        write!(f, "{} {unit}", self.0 >> bits)
    }
}

impl FromStr for Size {
    type Err = String;
    fn from_str(text: &str) -> Result<Size, String> {
        text.parse::<bytesize::ByteSize>()
            .map(|size| Size(size.0))
            .map_err(|_| format!("{text:?} is not a size such as \"64 MiB\""))
    }
}

impl Serialize for Size {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.to_string())
    }
}

impl<'de> Deserialize<'de> for Size {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Size, D::Error> {
        struct Visitor;
        impl serde::de::Visitor<'_> for Visitor {
            type Value = Size;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a size such as \"64 MiB\", or a number of bytes")
            }
            fn visit_i64<E: serde::de::Error>(self, bytes: i64) -> Result<Size, E> {
                u64::try_from(bytes).map(Size).map_err(|_| E::custom("a size cannot be negative"))
            }
            fn visit_u64<E: serde::de::Error>(self, bytes: u64) -> Result<Size, E> {
                Ok(Size(bytes))
            }
            fn visit_str<E: serde::de::Error>(self, text: &str) -> Result<Size, E> {
                text.parse().map_err(E::custom)
            }
        }
        deserializer.deserialize_any(Visitor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn sizes_are_formatted_in_the_largest_exact_unit() {
        for (bytes, text) in [(0, "0 B"), (15_000, "15000 B"), (64 << 20, "64 MiB"), (3 << 29, "1536 MiB")] {
            assert_eq!(Size(bytes).to_string(), text);
        }
        assert_eq!("1.06 GiB".parse(), Ok(Size(1_138_166_333)));
    }

    proptest! {
        #[test]
        fn size_formatting_round_trips(bytes: u64, bits in 0..64_u32) {
            let size = Size((bytes >> bits) << (bits / 2));
            prop_assert_eq!(size.to_string().parse::<Size>(), Ok(size));
        }
    }
}
