//! Order-preserving encoding of clustering values. This is a storage format: it must not change.
//!
//! Encodings compare as unsigned bytes in the order that Cassandra gives the values, and none is a prefix of
//! another. Several columns can therefore be concatenated, and a descending column has all its bits inverted.
//!
//! Text, blobs and addresses have `00` escaped as `00 ff` and end in `00 00`. For the other types the empty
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

use super::partition::{KeyValues, corrupt_key};
use crate::error::PlanError;
use crate::value::decimal::Decimal;
use bytes::Bytes;
use dunlin_types::TableDef;
use dunlin_types::partition::key::ROW;
use dunlin_types::schema::{ColumnDef, ColumnKind, ColumnType, SortOrder};
use num_bigint::{BigInt, Sign};
use std::cmp::Ordering;

const EMPTY: u8 = 0;
const PRESENT: u8 = 1;
const NEGATIVE: u8 = 0;
const ZERO: u8 = 1;
const POSITIVE: u8 = 2;
const SIGN_BIT: u8 = 0x80;
const LENGTH_BIAS: u16 = 0x8000;

/// Appends the encoding of a validated value of a clustering column to `out`.
pub fn encode_clustering(column: &ColumnDef, value: &[u8], out: &mut Vec<u8>) {
    let start = out.len();
    encode(&column.ty, value, out);
    xor(&mut out[start..], order_mask(column));
}

/// Decodes the clustering values of a row from the part of its storage key that follows the partition prefix.
///
/// # Errors
///
/// Fails if `suffix` is not that of a row of the table.
pub fn clustering_values(table: &TableDef, suffix: &Bytes) -> Result<KeyValues, PlanError> {
    let mut reader = ClusteringReader { key: suffix, at: 1, mask: 0 };
    let mut values = KeyValues::new();
    for column in table.clustering() {
        reader.mask = order_mask(column);
        values.push(reader.value(&column.ty).ok_or_else(|| corrupt_key(table))?);
    }
    let is_row = !table.is_clustered() || suffix.first() == Some(&ROW) && reader.at == suffix.len();
    if is_row { Ok(values) } else { Err(corrupt_key(table)) }
}

/// Returns whether `column` is a clustering column whose value must also be stored as a cell, because the key
/// loses part of it: the decimals 1.5 and 1.50 are one key, but are read back as written.
pub fn needs_cell(column: &ColumnDef) -> bool {
    matches!((&column.kind, &column.ty), (ColumnKind::Clustering(_), ColumnType::Decimal))
}

/// Compares two validated values of a key type in ascending order.
pub fn compare(ty: &ColumnType, a: &[u8], b: &[u8]) -> Ordering {
    if matches!(KeyEncoding::of(ty), KeyEncoding::Escaped) {
        return a.cmp(b);
    }
    let mut both = Vec::with_capacity(a.len() + b.len() + 2);
    encode(ty, a, &mut both);
    let middle = both.len();
    encode(ty, b, &mut both);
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
}

impl KeyEncoding {
    fn of(ty: &ColumnType) -> KeyEncoding {
        use ColumnType as Type;
        match ty {
            Type::Text | Type::Ascii | Type::Blob | Type::Inet => KeyEncoding::Escaped,
            Type::Boolean => KeyEncoding::Unsigned(1),
            Type::Date => KeyEncoding::Unsigned(4),
            Type::Tinyint => KeyEncoding::Signed(1),
            Type::Smallint => KeyEncoding::Signed(2),
            Type::Int => KeyEncoding::Signed(4),
            Type::Bigint | Type::Timestamp | Type::Time => KeyEncoding::Signed(8),
            Type::Float => KeyEncoding::Float(4),
            Type::Double => KeyEncoding::Float(8),
            Type::Uuid => KeyEncoding::Uuid(0),
            Type::Timeuuid => KeyEncoding::Uuid(SIGN_BIT),
            Type::Varint => KeyEncoding::Varint,
            Type::Decimal => KeyEncoding::Decimal,
            // These are rejected as key types, so no stored key has this encoding.
            Type::Duration | Type::List(_) | Type::Set(_) | Type::Map(_) | Type::Tuple(_) => {
                KeyEncoding::Escaped
            }
        }
    }
}

fn order_mask(column: &ColumnDef) -> u8 {
    if matches!(column.kind, ColumnKind::Clustering(SortOrder::Descending)) { 0xff } else { 0 }
}

fn xor(bytes: &mut [u8], mask: u8) {
    bytes.iter_mut().for_each(|byte| *byte ^= mask);
}

fn encode(ty: &ColumnType, value: &[u8], out: &mut Vec<u8>) {
    let encoding = KeyEncoding::of(ty);
    if matches!(encoding, KeyEncoding::Escaped) {
        return encode_escaped(value, out);
    }
    let Some((&first, rest)) = value.split_first() else { return out.push(EMPTY) };
    out.push(PRESENT);
    let is_negative = first & SIGN_BIT != 0;
    match encoding {
        KeyEncoding::Escaped | KeyEncoding::Unsigned(_) => out.extend_from_slice(value),
        KeyEncoding::Float(_) if is_negative => out.extend(value.iter().map(|byte| !byte)),
        KeyEncoding::Signed(_) | KeyEncoding::Float(_) => {
            out.push(first ^ SIGN_BIT);
            out.extend_from_slice(rest);
        }
        KeyEncoding::Uuid(mask) => {
            if let Some((high, low)) = value.split_first_chunk() {
                out.extend_from_slice(&sortable_uuid_half(u64::from_be_bytes(*high)).to_be_bytes());
                out.extend(low.iter().map(|byte| byte ^ mask));
            }
        }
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

/// Cursor over an encoded key. Its methods return `None` if the key is malformed.
struct ClusteringReader<'a> {
    key: &'a Bytes,
    at: usize,
    /// `0xff` while the bytes being read are inverted, otherwise 0.
    mask: u8,
}

impl ClusteringReader<'_> {
    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        let bytes = self.key.get(self.at..)?.first_chunk::<N>()?.map(|byte| byte ^ self.mask);
        self.at += N;
        Some(bytes)
    }

    fn take(&mut self, length: usize) -> Option<Vec<u8>> {
        let bytes = self.key.get(self.at..self.at + length)?.iter().map(|byte| byte ^ self.mask).collect();
        self.at += length;
        Some(bytes)
    }

    /// Returns the number of bytes before the next zero.
    fn run_length(&self) -> Option<usize> {
        memchr::memchr(self.mask, self.key.get(self.at..)?)
    }

    fn value(&mut self, ty: &ColumnType) -> Option<Bytes> {
        let value = match KeyEncoding::of(ty) {
            KeyEncoding::Escaped => return self.escaped(),
            _ if self.array()? == [EMPTY] => Vec::new(),
            KeyEncoding::Unsigned(width) => self.take(width)?,
            KeyEncoding::Signed(width) => {
                let mut value = self.take(width)?;
                value[0] ^= SIGN_BIT;
                value
            }
            KeyEncoding::Float(width) => {
                let mut value = self.take(width)?;
                if value[0] & SIGN_BIT == 0 {
                    xor(&mut value, 0xff)
                } else {
                    value[0] ^= SIGN_BIT
                }
                value
            }
            KeyEncoding::Uuid(mask) => {
                let high = original_uuid_half(u64::from_be_bytes(self.array()?));
                [high.to_be_bytes(), self.array()?.map(|byte| byte ^ mask)].concat()
            }
            KeyEncoding::Varint => {
                let length = u16::from_be_bytes(self.array()?).abs_diff(LENGTH_BIAS);
                self.take(length.into())?
            }
            KeyEncoding::Decimal => return Some(self.decimal()?.to_bytes()),
        };
        Some(value.into())
    }

    fn escaped(&mut self) -> Option<Bytes> {
        let (start, length) = (self.at, self.run_length()?);
        // Most ascending values contain no zero, and need no copy.
        if self.mask == 0 && self.key.get(start + length + 1) == Some(&0) {
            self.at += length + 2;
            return Some(self.key.slice(start..start + length));
        }
        let mut value = self.take(length)?;
        while self.array()? != [0, 0] {
            value.push(0);
            value.extend(self.take(self.run_length()?)?);
        }
        Some(value.into())
    }

    fn decimal(&mut self) -> Option<Decimal> {
        let [sign] = self.array()?;
        match sign {
            ZERO => return Some(Decimal::default()),
            NEGATIVE => self.mask = !self.mask,
            _ => {}
        }
        let exponent = i64::from_be_bytes(self.array()?) ^ i64::MIN;
        let text = self.take(self.run_length()?)?;
        self.at += 1;
        let scale = i64::try_from(text.len()).ok()?.checked_sub(exponent)?;
        let digits = BigInt::parse_bytes(&text, 10)?;
        Some(Decimal::new(if sign == NEGATIVE { -digits } else { digits }, scale)?.normalize())
    }
}
