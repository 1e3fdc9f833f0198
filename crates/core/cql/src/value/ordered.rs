//! Order-preserving encoding of values, for clustering keys and cell paths. This is a storage format: it must not
//! change.
//!
//! Encodings compare as unsigned bytes in the order that Cassandra gives the values, and none is a prefix of
//! another. Several columns can therefore be concatenated, and a descending column has all its bits inverted.
//!
//! Text, blobs and addresses have `00` escaped as `00 ff` and end in `00 00`. For other scalars the empty
//! value is `00`, and any other value is `01` followed by:
//!
//! | type | bytes |
//! |---|---|
//! | `boolean`, `date` | the value |
//! | fixed-width integers, `timestamp`, `time` | the value with the sign bit flipped |
//! | `float`, `double` | all bits flipped if negative, otherwise the sign bit |
//! | `uuid` | the version; the time if the version is 1; the remaining bits |
//! | `timeuuid` | as `uuid`, but with the sign bits of the last 8 bytes flipped |
//! | `varint` | `0x8000` plus the length (minus, if negative) in 2 bytes; the value |
//! | `decimal` | the sign; then, inverted if negative: the exponent in 8 bytes, the significant digits, `00` |
//!
//! A collection, tuple, user-defined type or vector has `02` and the encoding for each element, `01` for each
//! null, and `00` at the end. Nulls at the end are omitted, so `ALTER TYPE ... ADD` changes no key.

use super::decimal::Decimal;
use super::nested::{element_type, join_elements, next_element, read_count, split, with_all_fields};
use bytes::Bytes;
use dunlin_types::schema::ColumnType;
use num_bigint::{BigInt, Sign};
use std::cmp::Ordering;

const EMPTY: u8 = 0;
const PRESENT: u8 = 1;
const NEGATIVE: u8 = 0;
const ZERO: u8 = 1;
const POSITIVE: u8 = 2;
const SIGN_BIT: u8 = 0x80;
const LENGTH_BIAS: u16 = 0x8000;
const END: u8 = 0;
const NULL: u8 = 1;
const ELEMENT: u8 = 2;

/// Returns whether the encoding loses part of a value, which is so if the type contains a `decimal`: 1.5 and 1.50
/// have the same encoding.
#[inline]
pub fn is_lossy(ty: &ColumnType) -> bool {
    matches!(ty, ColumnType::Decimal) || !ty.is_scalar() && has_lossy_child(ty)
}

#[inline(never)]
fn has_lossy_child(ty: &ColumnType) -> bool {
    ty.children().any(is_lossy)
}

/// Appends the value that `encoded` stands for to `out`; the inverse of [`encode_ordered`]. Returns `None` if it
/// is not exactly one encoding, in which case `out` may end in part of a value.
#[inline]
pub fn decode_ordered(ty: &ColumnType, encoded: &[u8], out: &mut Vec<u8>) -> Option<()> {
    let mut reader = OrderedReader { rest: encoded, mask: 0 };
    reader.value(ty, out).filter(|()| reader.rest.is_empty())
}

/// Decodes the value that starts at offset `at` of `key`, and advances `at`. `mask` is `0xff` if the bits are
/// inverted, otherwise 0. Returns `None` if the key is malformed.
#[inline]
pub fn decode_next(ty: &ColumnType, key: &Bytes, at: &mut usize, mask: u8) -> Option<Bytes> {
    let reader = OrderedReader { rest: key.get(*at..)?, mask };
    // Most ascending strings contain no zero, and need no copy.
    if mask == 0
        && matches!(KeyEncoding::of(ty), KeyEncoding::Escaped)
        && let (value, [0, 0, ..]) = reader.rest.split_at(reader.run_length()?)
    {
        *at += value.len() + 2;
        return Some(key.slice_ref(value));
    }
    let mut value = Vec::new();
    append_next(ty, key, at, mask, &mut value).map(|()| value.into())
}

/// Like [`decode_next`], but appends the value to `out`.
#[inline]
pub fn append_next(ty: &ColumnType, key: &[u8], at: &mut usize, mask: u8, out: &mut Vec<u8>) -> Option<()> {
    let mut reader = OrderedReader { rest: key.get(*at..)?, mask };
    reader.value(ty, out)?;
    *at = key.len() - reader.rest.len();
    Some(())
}

/// Compares two validated values in ascending order.
pub fn compare(ty: &ColumnType, a: &[u8], b: &[u8]) -> Ordering {
    let ([x, ..], [y, ..]) = (a, b) else { return a.cmp(b) };
    match KeyEncoding::of(ty) {
        KeyEncoding::Escaped | KeyEncoding::Unsigned(_) => a.cmp(b),
        KeyEncoding::Float(_) if x & y & SIGN_BIT != 0 => b.cmp(a),
        KeyEncoding::Signed(_) | KeyEncoding::Float(_) => (x ^ SIGN_BIT, a).cmp(&(y ^ SIGN_BIT, b)),
        KeyEncoding::Uuid(mask) => sortable_uuid(a, mask).cmp(&sortable_uuid(b, mask)),
        KeyEncoding::Varint | KeyEncoding::Decimal => compare_encoded(ty, a, b),
        KeyEncoding::Nested => compare_nested(ty, a, b),
    }
}

/// Stops at the first difference, so a large value is cheap to compare with many small ones. Missing elements
/// compare as nulls.
fn compare_nested(ty: &ColumnType, mut a: &[u8], mut b: &[u8]) -> Ordering {
    read_count(ty, &mut a);
    read_count(ty, &mut b);
    for inner in (0..).map_while(|at| element_type(ty, at)) {
        let order = match (next_element(ty, &mut a), next_element(ty, &mut b)) {
            (None, None) => break,
            (Some(Some(a)), Some(Some(b))) => compare(inner, a, b),
            (a, b) => a.flatten().cmp(&b.flatten()),
        };
        if order.is_ne() {
            return order;
        }
    }
    Ordering::Equal
}

fn compare_encoded(ty: &ColumnType, a: &[u8], b: &[u8]) -> Ordering {
    let mut both = Vec::with_capacity(a.len() + b.len() + 2);
    encode_ordered(ty, a, &mut both);
    let middle = both.len();
    encode_ordered(ty, b, &mut both);
    both[..middle].cmp(&both[middle..])
}

/// Encoding of a type. The numbers are widths in bytes.
#[derive(Clone, Copy)]
enum KeyEncoding {
    Escaped,
    Unsigned(usize),
    Signed(usize),
    Float(usize),
    /// Holds the mask for each of the last 8 bytes.
    Uuid(u8),
    Varint,
    Decimal,
    Nested,
}

impl KeyEncoding {
    #[inline]
    fn of(ty: &ColumnType) -> KeyEncoding {
        use ColumnType as Type;
        match ty {
            Type::Text | Type::Ascii | Type::Blob | Type::Inet => KeyEncoding::Escaped,
            Type::Boolean => KeyEncoding::Unsigned(1),
            Type::Date => KeyEncoding::Unsigned(4),
            Type::Tinyint => KeyEncoding::Signed(1),
            Type::Smallint => KeyEncoding::Signed(2),
            Type::Int => KeyEncoding::Signed(4),
            Type::Bigint | Type::Counter | Type::Timestamp | Type::Time => KeyEncoding::Signed(8),
            Type::Float => KeyEncoding::Float(4),
            Type::Double => KeyEncoding::Float(8),
            Type::Uuid => KeyEncoding::Uuid(0),
            Type::Timeuuid => KeyEncoding::Uuid(SIGN_BIT),
            Type::Varint => KeyEncoding::Varint,
            Type::Decimal => KeyEncoding::Decimal,
            // Durations have no meaningful order; as in Cassandra, they compare as bytes.
            Type::Duration => KeyEncoding::Escaped,
            Type::List(_)
            | Type::Set(_)
            | Type::Map(_)
            | Type::Tuple(_)
            | Type::User(_)
            | Type::Vector(_) => KeyEncoding::Nested,
        }
    }
}

/// Inverts the bits of `mask` in each byte.
#[inline]
pub fn xor(bytes: &mut [u8], mask: u8) {
    for byte in bytes.iter_mut() {
        *byte ^= mask;
    }
}

/// Appends the encoding of a validated value to `out`. It is never empty.
pub fn encode_ordered(ty: &ColumnType, value: &[u8], out: &mut Vec<u8>) {
    let encoding = KeyEncoding::of(ty);
    match encoding {
        KeyEncoding::Escaped => return encode_escaped(value, out),
        KeyEncoding::Nested => return encode_nested(ty, value, out),
        _ => {}
    }

    let Some((&first, rest)) = value.split_first() else { return out.push(EMPTY) };
    out.push(PRESENT);

    let is_negative = first & SIGN_BIT != 0;
    match encoding {
        KeyEncoding::Escaped | KeyEncoding::Nested | KeyEncoding::Unsigned(_) => out.extend_from_slice(value),
        KeyEncoding::Float(_) if is_negative => out.extend(value.iter().map(|byte| !byte)),
        KeyEncoding::Signed(_) | KeyEncoding::Float(_) => {
            out.push(first ^ SIGN_BIT);
            out.extend_from_slice(rest);
        }
        KeyEncoding::Uuid(mask) => out.extend_from_slice(sortable_uuid(value, mask).as_flattened()),
        KeyEncoding::Varint => {
            let length = i16::try_from(value.len()).unwrap_or(i16::MAX);
            out.extend_from_slice(
                &LENGTH_BIAS.wrapping_add_signed(if is_negative { -length } else { length }).to_be_bytes(),
            );
            out.extend_from_slice(value);
        }
        KeyEncoding::Decimal => encode_decimal(&Decimal::from_bytes(value).unwrap_or_default(), out),
    }
}

fn encode_nested(ty: &ColumnType, value: &[u8], out: &mut Vec<u8>) {
    let mut end = out.len();
    for (at, element) in split(ty, value).into_iter().flatten().enumerate() {
        match element_type(ty, at).zip(element) {
            Some((ty, element)) => {
                out.push(ELEMENT);
                encode_ordered(ty, element, out);
                end = out.len();
            }
            None => out.push(NULL),
        }
    }
    out.truncate(end);
    out.push(END);
}

fn encode_escaped(mut value: &[u8], out: &mut Vec<u8>) {
    while let Some(zero) = memchr::memchr(0, value) {
        out.extend_from_slice(&value[..=zero]);
        out.push(0xff);
        value = &value[zero + 1..];
    }
    out.extend_from_slice(value);
    out.extend_from_slice(&[0, 0]);
}

fn encode_decimal(decimal: &Decimal, out: &mut Vec<u8>) {
    let (sign, mask) = match decimal.digits.sign() {
        Sign::Minus => (NEGATIVE, 0xff),
        Sign::NoSign => return out.push(ZERO),
        Sign::Plus => (POSITIVE, 0),
    };
    out.push(sign);
    let start = out.len();
    out.extend_from_slice(&(decimal.exponent() ^ i64::MIN).to_be_bytes());
    out.extend_from_slice(decimal.digits.magnitude().to_string().trim_end_matches('0').as_bytes());
    out.push(0);
    xor(&mut out[start..], mask);
}

fn sortable_uuid(value: &[u8], mask: u8) -> [[u8; 8]; 2] {
    let [high, low] = value.as_chunks().0 else { return Default::default() };
    [sortable_uuid_half(u64::from_be_bytes(*high)).to_be_bytes(), low.map(|byte| byte ^ mask)]
}

/// Rearranges the first 64 bits of a UUID: the version first, then a time's fields from high to low.
fn sortable_uuid_half(bits: u64) -> u64 {
    match (bits >> 12) & 0xf {
        1 => (bits << 48) | ((bits & 0xffff_0000) << 16) | (bits >> 32),
        version => (version << 60) | (bits >> 16 << 12) | (bits & 0xfff),
    }
}

/// The inverse of [`sortable_uuid_half`].
fn original_uuid_half(bits: u64) -> u64 {
    match bits >> 60 {
        1 => (bits << 32) | ((bits >> 16) & 0xffff_0000) | (bits >> 48),
        version => (bits >> 12 << 16) | (version << 12) | (bits & 0xfff),
    }
}

/// Cursor over encoded values. Its methods return `None` if they are malformed.
struct OrderedReader<'a> {
    rest: &'a [u8],
    /// `0xff` while the bytes being read are inverted, otherwise 0.
    mask: u8,
}

impl OrderedReader<'_> {
    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        Some(self.rest.split_off(..N)?.first_chunk::<N>()?.map(|byte| byte ^ self.mask))
    }

    /// Appends the next `length` bytes to `out`, and returns them there.
    #[inline]
    fn take<'o>(&mut self, length: usize, out: &'o mut Vec<u8>) -> Option<&'o mut [u8]> {
        let start = out.len();
        let bytes = self.rest.split_off(..length)?;
        if out.capacity() == 0 {
            // A vector without spare capacity becomes `Bytes` without another allocation.
            out.reserve_exact(length);
        }
        out.extend_from_slice(bytes);
        let taken = &mut out[start..];
        if self.mask != 0 {
            xor(taken, self.mask);
        }
        Some(taken)
    }

    /// Returns the number of bytes before the next zero.
    #[inline]
    fn run_length(&self) -> Option<usize> {
        memchr::memchr(self.mask, self.rest)
    }

    fn value(&mut self, ty: &ColumnType, out: &mut Vec<u8>) -> Option<()> {
        match KeyEncoding::of(ty) {
            KeyEncoding::Escaped => self.escaped(out)?,
            KeyEncoding::Nested => out.extend_from_slice(&self.nested(ty)?),
            _ if self.array()? == [EMPTY] => {}
            KeyEncoding::Unsigned(width) => _ = self.take(width, out)?,
            KeyEncoding::Signed(width) => self.take(width, out)?[0] ^= SIGN_BIT,
            KeyEncoding::Float(width) => match self.take(width, out)? {
                [first @ SIGN_BIT..=u8::MAX, ..] => *first ^= SIGN_BIT,
                negative => xor(negative, 0xff),
            },
            KeyEncoding::Uuid(mask) => {
                let (high, low) = self.take(16, out)?.split_first_chunk_mut()?;
                *high = original_uuid_half(u64::from_be_bytes(*high)).to_be_bytes();
                xor(low, mask);
            }
            KeyEncoding::Varint => {
                let length = u16::from_be_bytes(self.array()?).abs_diff(LENGTH_BIAS);
                self.take(length.into(), out)?;
            }
            KeyEncoding::Decimal => out.extend_from_slice(&self.decimal()?.to_bytes()),
        }
        Some(())
    }

    fn escaped(&mut self, out: &mut Vec<u8>) -> Option<()> {
        loop {
            self.take(self.run_length()?, out)?;
            if self.array()? == [0, 0] {
                return Some(());
            }
            out.push(0);
        }
    }

    fn nested(&mut self, ty: &ColumnType) -> Option<Bytes> {
        let mut elements = Vec::new();
        loop {
            elements.push(match self.array()? {
                [END] => return Some(join_elements(ty, &with_all_fields(ty, elements))),
                [NULL] => None,
                [ELEMENT] => {
                    let mut element = Vec::new();
                    self.value(element_type(ty, elements.len())?, &mut element)?;
                    Some(element)
                }
                _ => return None,
            });
        }
    }

    fn decimal(&mut self) -> Option<Decimal> {
        let [sign] = self.array()?;
        let outer_mask = self.mask;
        match sign {
            ZERO => return Some(Decimal::default()),
            NEGATIVE => self.mask = !self.mask,
            _ => {}
        }
        let exponent = i64::from_be_bytes(self.array()?) ^ i64::MIN;
        let mut text = Vec::new();
        self.take(self.run_length()?, &mut text)?;
        self.array::<1>()?;
        self.mask = outer_mask;
        let scale = i64::try_from(text.len()).ok()?.checked_sub(exponent)?;
        let digits = BigInt::parse_bytes(&text, 10)?;
        Some(Decimal::new(if sign == NEGATIVE { -digits } else { digits }, scale)?.normalize())
    }
}
