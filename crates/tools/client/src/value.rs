//! Typed keys and values.

use bytes::Bytes;
use dunlin_cql::Literal;
use dunlin_cql::syntax::term::Term;
use dunlin_cql::text::cell_text::parse_cell;
use dunlin_cql::text::reply::SharedText;
use dunlin_cql::value::duration::CqlDuration;
use dunlin_cql::value::{
    TypeError, element_type, elements, value_bytes, value_literal_from_text, value_text,
};
use dunlin_types::schema::{ColumnType, DATE_EPOCH_DAYS};
use std::fmt;
use std::net::IpAddr;
use std::time::{Duration, SystemTime};
use uuid::Uuid;

/// A key or value of any supported column type.
///
/// Convert from Rust types with `into()`, or pass them directly to the calls of [`crate::Client`]. `&str` and
/// `String` become text, which suits every column type that accepts a quoted string: `'2026-12-24'` is a
/// valid `date`. [`Bytes`], `Vec<u8>` and `&[u8]` become bytes, which suit a `blob` column, or a `text`
/// column if they are UTF-8. A value that does not fit its column is rejected before anything is sent.
///
/// Arrays, tuples and the standard collections convert too, and so do structs with [`crate::user_type!`].
/// [`CqlValue::to`] converts back. Give byte literals their type: `vec![1_u8]` is a blob, but `vec![1]` a list.
///
/// [`fmt::Display`] formats it as the text of a cell.
///
/// # Examples
///
/// ```
/// use dunlin_client::CqlValue;
///
/// assert_eq!(CqlValue::from("apples").as_str(), Some("apples"));
/// assert_eq!(CqlValue::from(42_i64).as_i64(), Some(42));
/// assert_eq!(CqlValue::from(vec![0xca_u8, 0xfe]).to_string(), "0xcafe");
/// ```
#[derive(Clone, PartialEq)]
#[non_exhaustive]
pub enum CqlValue {
    /// A `text` or `ascii` value.
    Text(SharedText),
    /// A `blob` value.
    Blob(Bytes),
    /// A `bigint`, `int`, `smallint` or `tinyint` value.
    Bigint(i64),
    /// A `double` value.
    Double(f64),
    /// A `boolean` value.
    Boolean(bool),
    /// A `uuid` or `timeuuid` value.
    Uuid(Uuid),
    /// A `float` value.
    Float(f32),
    /// A `varint` or `decimal` value as decimal text, to parse with any arbitrary-precision library.
    Number(SharedText),
    /// A `timestamp` value: milliseconds since the Unix epoch.
    Timestamp(i64),
    /// A `date` value: days since 1970-01-01.
    Date(i32),
    /// A `time` value: time since midnight, less than one day.
    Time(Duration),
    /// An `inet` value.
    Inet(IpAddr),
    /// A `duration` value.
    Duration(CqlDuration),
    /// A `list` or `vector` value. It can also be written to a `set`.
    List(Vec<CqlValue>),
    /// A `set` value. Reads return the elements in the order of their type.
    Set(Vec<CqlValue>),
    /// A `map` value. Reads return the entries in the order of their keys.
    Map(Vec<(CqlValue, CqlValue)>),
    /// A `tuple` value.
    Tuple(Vec<CqlValue>),
    /// A value of a user type: its fields by name. A field that is not listed is null.
    User(Vec<(String, CqlValue)>),
    /// Null. Reads return it only inside a tuple or user type.
    Null,
}

impl CqlValue {
    /// Returns the text of a `text` or `ascii` value, or the digits of a `varint` or `decimal`.
    pub fn as_str(&self) -> Option<&str> {
        match self {
            CqlValue::Text(text) | CqlValue::Number(text) => Some(text),
            _ => None,
        }
    }

    /// Returns the bytes of a `text` or `blob` value.
    pub fn as_bytes(&self) -> Option<&[u8]> {
        match self {
            CqlValue::Text(text) => Some(text.as_bytes()),
            CqlValue::Blob(bytes) => Some(bytes),
            _ => None,
        }
    }

    /// Converts a `text` or `blob` value into shared bytes, without copying large values.
    pub fn into_bytes(self) -> Option<Bytes> {
        match self {
            CqlValue::Text(text) => Some(text.into_bytes()),
            CqlValue::Blob(bytes) => Some(bytes),
            _ => None,
        }
    }

    /// Returns a `bigint`, `int`, `smallint` or `tinyint` value, or a `varint` or `decimal` that is an
    /// integer in the range of `i64`.
    pub fn as_i64(&self) -> Option<i64> {
        match self {
            CqlValue::Bigint(n) => Some(*n),
            CqlValue::Number(text) => text.parse().ok(),
            _ => None,
        }
    }

    /// Returns a `double` or `float` value as an `f64`.
    pub fn as_f64(&self) -> Option<f64> {
        match self {
            CqlValue::Double(x) => Some(*x),
            CqlValue::Float(x) => Some((*x).into()),
            _ => None,
        }
    }

    /// Returns a `boolean` value, or `None` for other types.
    pub fn as_bool(&self) -> Option<bool> {
        match self {
            CqlValue::Boolean(b) => Some(*b),
            _ => None,
        }
    }

    /// Returns a `uuid` or `timeuuid` value, or `None` for other types.
    pub fn as_uuid(&self) -> Option<Uuid> {
        match self {
            CqlValue::Uuid(id) => Some(*id),
            _ => None,
        }
    }

    /// Returns a `timestamp` value as a [`SystemTime`], or `None` for other types.
    pub fn as_system_time(&self) -> Option<SystemTime> {
        let CqlValue::Timestamp(millis) = self else { return None };
        let distance = Duration::from_millis(millis.unsigned_abs());
        let after = SystemTime::UNIX_EPOCH.checked_add(distance);
        let before = SystemTime::UNIX_EPOCH.checked_sub(distance);
        if *millis < 0 { before } else { after }
    }

    /// Returns an `inet` value, or `None` for other types.
    pub fn as_ip(&self) -> Option<IpAddr> {
        match self {
            CqlValue::Inet(address) => Some(*address),
            _ => None,
        }
    }

    /// Parses the text of a cell as a value of the given column type.
    ///
    /// # Errors
    ///
    /// Fails if the text is not valid for the type.
    pub fn from_text(value_type: &ColumnType, text: &str) -> Result<CqlValue, TypeError> {
        let bytes = parse_cell(value_type, text)?;
        CqlValue::from_stored(value_type, &bytes)
            .ok_or_else(|| TypeError(format!("{text:?} is not a valid {}", value_type.name())))
    }

    /// Decodes stored bytes. Returns `None` if they are not valid for the type.
    fn from_stored(value_type: &ColumnType, bytes: &Bytes) -> Option<CqlValue> {
        let stored = bytes.as_ref();
        Some(match value_type {
            ColumnType::Text | ColumnType::Ascii => CqlValue::Text(SharedText::try_from(bytes.clone()).ok()?),
            ColumnType::Blob => CqlValue::Blob(bytes.clone()),
            // The empty value that Cassandra allows for most types.
            _ if stored.is_empty() => CqlValue::Blob(Bytes::new()),
            ColumnType::Bigint | ColumnType::Counter => {
                CqlValue::Bigint(i64::from_be_bytes(stored.try_into().ok()?))
            }
            ColumnType::Int => CqlValue::Bigint(i32::from_be_bytes(stored.try_into().ok()?).into()),
            ColumnType::Smallint => CqlValue::Bigint(i16::from_be_bytes(stored.try_into().ok()?).into()),
            ColumnType::Tinyint => CqlValue::Bigint(i8::from_be_bytes(stored.try_into().ok()?).into()),
            ColumnType::Double => CqlValue::Double(f64::from_be_bytes(stored.try_into().ok()?)),
            ColumnType::Float => CqlValue::Float(f32::from_be_bytes(stored.try_into().ok()?)),
            ColumnType::Varint | ColumnType::Decimal => CqlValue::Number(value_text(value_type, bytes)),
            ColumnType::Boolean => CqlValue::Boolean(stored == [1]),
            ColumnType::Uuid | ColumnType::Timeuuid => CqlValue::Uuid(Uuid::from_slice(stored).ok()?),
            ColumnType::Timestamp => CqlValue::Timestamp(i64::from_be_bytes(stored.try_into().ok()?)),
            ColumnType::Date => {
                let days = u32::from_be_bytes(stored.try_into().ok()?) ^ DATE_EPOCH_DAYS;
                CqlValue::Date(days.cast_signed())
            }
            ColumnType::Time => {
                let nanos = i64::from_be_bytes(stored.try_into().ok()?);
                CqlValue::Time(Duration::from_nanos(nanos.try_into().ok()?))
            }
            ColumnType::Duration => CqlValue::Duration(CqlDuration::from_bytes(stored)?),
            ColumnType::List(_) | ColumnType::Vector(_) => {
                CqlValue::List(decode_elements(value_type, bytes)?)
            }
            ColumnType::Set(_) => CqlValue::Set(decode_elements(value_type, bytes)?),
            ColumnType::Map(_) => {
                let mut flat = decode_elements(value_type, bytes)?.into_iter();
                CqlValue::Map(std::iter::from_fn(|| flat.next().zip(flat.next())).collect())
            }
            ColumnType::Tuple(_) => CqlValue::Tuple(decode_elements(value_type, bytes)?),
            ColumnType::User(user) => {
                let names = user.fields.iter().map(|field| field.name.clone());
                CqlValue::User(names.zip(decode_elements(value_type, bytes)?).collect())
            }
            ColumnType::Inet => CqlValue::Inet(match <[u8; 4]>::try_from(stored) {
                Ok(address) => address.into(),
                Err(_) => <[u8; 16]>::try_from(stored).ok()?.into(),
            }),
        })
    }

    /// Returns the only column type that accepts this value, or `None` if several may.
    fn own_type(&self) -> Option<ColumnType> {
        match self {
            CqlValue::Timestamp(_) => Some(ColumnType::Timestamp),
            CqlValue::Date(_) => Some(ColumnType::Date),
            CqlValue::Time(_) => Some(ColumnType::Time),
            CqlValue::Duration(_) => Some(ColumnType::Duration),
            CqlValue::Inet(_) => Some(ColumnType::Inet),
            _ => None,
        }
    }

    /// Parses a cell received from a node. Stored bytes that are invalid for the column's type arrive as a
    /// blob.
    pub(crate) fn from_cell(value_type: &ColumnType, cell: SharedText) -> Result<CqlValue, TypeError> {
        match value_type {
            ColumnType::Text => Ok(CqlValue::Text(cell)),
            _ => CqlValue::from_text(value_type, &cell)
                .or_else(|error| CqlValue::from_text(&ColumnType::Blob, &cell).map_err(|_| error)),
        }
    }

    /// Converts the value to a statement's term for a column of the given type.
    pub(crate) fn into_term(self, value_type: &ColumnType) -> Result<Term, TypeError> {
        let element = |value: CqlValue, ty| match value {
            CqlValue::Null => Err(TypeError(format!("a {value_type} cannot contain null"))),
            value => value.into_term(ty),
        };
        let all = |values: Vec<CqlValue>, ty| -> Result<Vec<Term>, TypeError> {
            values.into_iter().map(|value| element(value, ty)).collect()
        };

        match (value_type, self) {
            (ColumnType::List(ty), CqlValue::List(values)) => all(values, ty).map(Term::List),
            (ColumnType::Set(ty), CqlValue::Set(values) | CqlValue::List(values)) => {
                all(values, ty).map(Term::Set)
            }
            (ColumnType::Vector(vector), CqlValue::List(values)) if values.len() == vector.dimension => {
                all(values, &vector.element).map(Term::List)
            }
            (ColumnType::Map(types), CqlValue::Map(entries)) => {
                let entry = |(key, value)| Ok((element(key, &types.0)?, element(value, &types.1)?));
                entries.into_iter().map(entry).collect::<Result<_, _>>().map(Term::Map)
            }
            (ColumnType::Tuple(types), CqlValue::Tuple(values)) if values.len() <= types.len() => {
                let terms = values.into_iter().zip(types.iter()).map(|(value, ty)| value.into_term(ty));
                terms.collect::<Result<_, _>>().map(Term::Tuple)
            }
            (ColumnType::User(user), CqlValue::User(fields)) => {
                let declared = |name: &str| user.fields.iter().find(|field| field.name == name);
                let field = |(name, value): (String, CqlValue)| match declared(&name) {
                    Some(field) => Ok((name, value.into_term(&field.ty)?)),
                    None => Err(TypeError(format!("type {} has no field {name}", user.name))),
                };
                fields.into_iter().map(field).collect::<Result<_, _>>().map(Term::Fields)
            }
            (_, value) => value.into_literal(value_type).map(Term::Literal),
        }
    }

    /// Creates the error for a value that is not what was `expected`.
    pub(crate) fn mismatch(&self, expected: impl fmt::Display) -> TypeError {
        let found = self.term().to_string();
        TypeError(format!("expected {expected}, found {}", dunlin_cql::syntax::lexer::shorten(&found)))
    }

    fn into_literal(self, value_type: &ColumnType) -> Result<Literal, TypeError> {
        if let Some(own) = self.own_type().filter(|own| own != value_type) {
            return Err(TypeError(format!(
                "expected a value for {}, found a {}",
                value_type.name(),
                own.name()
            )));
        }

        let literal = match (value_type, self) {
            (ColumnType::Text | ColumnType::Ascii, CqlValue::Blob(bytes)) => {
                match SharedText::try_from(bytes) {
                    Ok(text) => Literal::Text(text.into()),
                    Err(error) => return Err(TypeError(format!("expected text, found bytes: {error}"))),
                }
            }
            (ColumnType::Blob, CqlValue::Text(text)) => return Ok(Literal::Blob(text.as_bytes().to_vec())),
            (ColumnType::Text, CqlValue::Text(text)) => return Ok(Literal::Text(text.into())),
            (ColumnType::Blob, CqlValue::Blob(bytes)) => return Ok(Literal::Blob(bytes.into())),
            (_, CqlValue::Number(text)) => value_literal_from_text(&ColumnType::Decimal, &text)?,
            (_, CqlValue::Null) => return Ok(Literal::Null),
            (_, value) => match value.term() {
                Term::Literal(literal) => literal,
                _ => return Err(value.mismatch(value_type)),
            },
        };

        value_bytes(value_type, literal.clone())?;
        Ok(literal)
    }

    /// Returns the value as a term, without checking it against any type.
    fn term(&self) -> Term {
        let all = |values: &[CqlValue]| -> Vec<Term> { values.iter().map(CqlValue::term).collect() };
        let stored = |ty, bytes: &[u8]| Literal::Text(value_text(ty, &Bytes::copy_from_slice(bytes)).into());

        Term::Literal(match self {
            CqlValue::Text(text) => Literal::Text(text.to_string()),
            CqlValue::Number(text) => Literal::Number(text.to_string()),
            CqlValue::Blob(bytes) => Literal::Blob(bytes.to_vec()),
            CqlValue::Bigint(n) => Literal::Integer((*n).into()),
            CqlValue::Double(x) => Literal::from(*x),
            CqlValue::Float(x) => Literal::from(*x),
            CqlValue::Boolean(b) => Literal::Boolean(*b),
            CqlValue::Uuid(id) => Literal::Uuid(*id),
            CqlValue::Timestamp(millis) => stored(&ColumnType::Timestamp, &millis.to_be_bytes()),
            CqlValue::Date(days) => {
                stored(&ColumnType::Date, &(days.cast_unsigned() ^ DATE_EPOCH_DAYS).to_be_bytes())
            }
            CqlValue::Time(time) => {
                stored(&ColumnType::Time, &i64::try_from(time.as_nanos()).unwrap_or(i64::MAX).to_be_bytes())
            }
            CqlValue::Inet(address) => Literal::Text(address.to_string()),
            CqlValue::Duration(duration) => Literal::Duration(duration.to_string()),
            CqlValue::Null => Literal::Null,
            CqlValue::List(values) => return Term::List(all(values)),
            CqlValue::Set(values) => return Term::Set(all(values)),
            CqlValue::Tuple(values) => return Term::Tuple(all(values)),
            CqlValue::Map(entries) => {
                return Term::Map(entries.iter().map(|(key, value)| (key.term(), value.term())).collect());
            }
            CqlValue::User(fields) => {
                return Term::Fields(
                    fields.iter().map(|(name, value)| (name.clone(), value.term())).collect(),
                );
            }
        })
    }
}

fn decode_elements(ty: &ColumnType, value: &Bytes) -> Option<Vec<CqlValue>> {
    let decode = |(at, element): (usize, Option<Bytes>)| {
        element.map_or(Some(CqlValue::Null), |bytes| CqlValue::from_stored(element_type(ty, at)?, &bytes))
    };
    elements(ty, value)?.into_iter().enumerate().map(decode).collect()
}

impl fmt::Display for CqlValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            CqlValue::Text(text) | CqlValue::Number(text) => text.fmt(f),
            CqlValue::Bigint(n) => n.fmt(f),
            CqlValue::Boolean(b) => b.fmt(f),
            CqlValue::Null => f.pad("null"),
            // Times and addresses have quotes only inside other values.
            _ => match self.term() {
                Term::Literal(Literal::Text(text)) => f.pad(&text),
                term => term.fmt(f),
            },
        }
    }
}

impl fmt::Debug for CqlValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            CqlValue::Text(text) => text.fmt(f),
            other => fmt::Display::fmt(other, f),
        }
    }
}

impl PartialEq<str> for CqlValue {
    fn eq(&self, other: &str) -> bool {
        self.as_str() == Some(other)
    }
}

impl PartialEq<&str> for CqlValue {
    fn eq(&self, other: &&str) -> bool {
        self == *other
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matching_values_convert_to_literals() {
        for (value_type, value, literal) in [
            (ColumnType::Text, CqlValue::from("it's"), "'it''s'"),
            (ColumnType::Text, CqlValue::from(b"bytes"), "'bytes'"),
            (ColumnType::Blob, CqlValue::from(&[0xca_u8, 0xfe][..]), "0xcafe"),
            (ColumnType::Blob, CqlValue::from("AZ"), "0x415a"),
            (ColumnType::Bigint, CqlValue::from(-5), "-5"),
            (ColumnType::Double, CqlValue::from(5), "5"),
            (ColumnType::Double, CqlValue::from(f64::NEG_INFINITY), "-Infinity"),
            (ColumnType::Boolean, CqlValue::from(true), "true"),
            (ColumnType::Uuid, CqlValue::from(Uuid::nil()), "00000000-0000-0000-0000-000000000000"),
            (ColumnType::Smallint, CqlValue::from(7), "7"),
            (ColumnType::Float, CqlValue::from(0.1_f32), "0.1"),
            (ColumnType::Decimal, CqlValue::Number("+1.50".into()), "1.50"),
            (
                ColumnType::Varint,
                CqlValue::Number("123456789012345678901234567890123456789012".into()),
                "123456789012345678901234567890123456789012",
            ),
            (
                ColumnType::Timestamp,
                CqlValue::from(SystemTime::UNIX_EPOCH - Duration::from_micros(1)),
                "'1969-12-31T23:59:59.999Z'",
            ),
            (ColumnType::Timestamp, CqlValue::from("2026-12-24"), "'2026-12-24'"),
            (ColumnType::Duration, CqlDuration { months: 0, days: -2, nanos: -1 }.into(), "-2d1ns"),
            (ColumnType::Date, CqlValue::Date(-1), "'1969-12-31'"),
            (ColumnType::Time, CqlValue::Time(Duration::from_secs(3600)), "'01:00:00'"),
            (ColumnType::Inet, CqlValue::from(IpAddr::from([127, 0, 0, 1])), "'127.0.0.1'"),
        ] {
            assert_eq!(value.into_literal(&value_type).unwrap().to_string(), literal);
        }
    }

    #[test]
    fn mismatched_values_give_descriptive_errors() {
        for (value_type, value, part) in [
            (ColumnType::Text, CqlValue::from(5), "a string such as 'abc'"),
            (ColumnType::Text, CqlValue::from(&[0xff_u8][..]), "expected text"),
            (ColumnType::Bigint, CqlValue::from("5; DROP TABLE t"), "an integer such as 42"),
            (ColumnType::Bigint, CqlValue::from(1.5), "an integer such as 42"),
            (ColumnType::Boolean, CqlValue::from(1), "true or false"),
            (ColumnType::Tinyint, CqlValue::from(128), "is out of range for a tinyint"),
            (ColumnType::Text, CqlValue::Date(1), "a value for text, found a date"),
            (ColumnType::Decimal, CqlValue::Number("5; DROP TABLE t".into()), "a number such as 1.5"),
            (ColumnType::Ascii, CqlValue::from("é".as_bytes()), "ASCII"),
            (ColumnType::Timestamp, CqlValue::from("noon"), "a time such as"),
        ] {
            let error = value.into_literal(&value_type).unwrap_err().to_string();
            assert!(error.contains(part), "{error}");
        }
    }

    #[test]
    fn cells_parse_as_values_and_fall_back_to_blob() {
        for (value_type, cell, value) in [
            (ColumnType::Text, "0x00", CqlValue::from("0x00")),
            (ColumnType::Blob, "0x00ff", CqlValue::from(&[0x00_u8, 0xff][..])),
            (ColumnType::Bigint, "-7", CqlValue::from(-7)),
            (ColumnType::Bigint, "0x07", CqlValue::from(&[0x07_u8][..])),
            (ColumnType::Double, "-Infinity", CqlValue::from(f64::NEG_INFINITY)),
            (ColumnType::Boolean, "false", CqlValue::from(false)),
            (ColumnType::Int, "-7", CqlValue::from(-7)),
            (ColumnType::Float, "0.1", CqlValue::from(0.1_f32)),
            (ColumnType::Decimal, "1.50", CqlValue::Number("1.50".into())),
            (ColumnType::Timestamp, "1970-01-01T00:00:01.000Z", CqlValue::Timestamp(1000)),
            (ColumnType::Duration, "1mo2d", CqlDuration { months: 1, days: 2, nanos: 0 }.into()),
            (ColumnType::Boolean, "0x", CqlValue::from(b"")),
            (ColumnType::Date, "1970-01-02", CqlValue::Date(1)),
            (ColumnType::Time, "00:00:01.5", CqlValue::Time(Duration::from_millis(1500))),
            (ColumnType::Inet, "::1", CqlValue::Inet("::1".parse().unwrap())),
        ] {
            let found = CqlValue::from_cell(&value_type, cell.into()).unwrap();
            assert_eq!(found, value);
            assert_eq!(found.to_string(), cell);
        }
        assert!(CqlValue::from_cell(&ColumnType::Bigint, "x".into()).is_err());
        let at = CqlValue::from_text(&ColumnType::Timestamp, "1969-12-31T23:59:59.999Z").unwrap();
        assert_eq!(at.as_system_time(), Some(SystemTime::UNIX_EPOCH - Duration::from_millis(1)));
        assert_eq!(CqlValue::Number("12".into()).as_i64(), Some(12));
    }
}
