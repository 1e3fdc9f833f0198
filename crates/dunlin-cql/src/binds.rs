//! Bind markers (`?` and `:name`): placeholders whose values are sent separately from the statement text.
//!
//! The text protocol has no bind markers. In the native protocol a statement is parsed once to collect its
//! markers ([`crate::parse_markers`]) and again with the bound values ([`crate::parse_with`]), unless they
//! can be bound into a [`crate::Template`]. Either way it is planned against the current schema at every
//! execution.

use bytes::{Buf, Bytes};

/// Value supplied for one bind marker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BoundValue {
    /// Null.
    Null,
    /// Unset value: an option bound to it counts as not given. It is not a valid column value.
    Unset,
    /// Value in the native protocol's encoding of the marker's type.
    Value(Bytes),
    /// Placeholder used while a statement is parsed only to collect its markers.
    Unknown,
}

/// Values supplied for all bind markers of a statement.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum BoundValues {
    /// The statement has no markers.
    #[default]
    None,
    /// Positional values, in marker order.
    Positional(Vec<BoundValue>),
    /// Named values: a `:name` marker matches its name, and a `?` marker matches its column name.
    Named(Vec<(String, BoundValue)>),
}

/// Bind marker found in a statement.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Marker {
    /// Explicit name (`:name`), or the default name derived from the marker's position.
    pub name: String,
    /// Syntactic position of the marker, which determines its type.
    pub kind: MarkerKind,
}

/// Syntactic position of a bind marker, which determines the type of its value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MarkerKind {
    /// Value of the named column.
    Column(String),
    /// List of values of the named column: `IN ?`.
    List(String),
    /// Ring token in a `TOKEN(k)` comparison.
    Token,
    /// A 32-bit integer: the value of `LIMIT` or `TTL`.
    Int,
    /// A 64-bit integer: the value of `USING TIMESTAMP`.
    Bigint,
    /// A text token: the value of `USING CONTEXT`, `USING AFTER` or `USING PAGE`.
    Text,
    /// A UUID: the value of `USING REQUEST`.
    Uuid,
}

impl MarkerKind {
    /// Returns the name that Cassandra gives an anonymous marker in this position.
    fn default_name(&self, option: &str) -> String {
        match self {
            MarkerKind::Column(column) => column.clone(),
            MarkerKind::List(column) => format!("in({column})"),
            MarkerKind::Token => "partition key token".to_owned(),
            _ => format!("[{option}]"),
        }
    }
}

/// Parser mode for bind markers: collect them, or substitute their values.
#[derive(Debug, Clone)]
pub(crate) enum Binding<'a> {
    /// Collects the markers found so far.
    Collect(Vec<Marker>),
    /// Substitutes the given values; the number counts the markers consumed so far.
    Substitute(&'a BoundValues, usize),
}

impl Binding<'_> {
    /// Returns the value for the next bind marker.
    ///
    /// # Errors
    ///
    /// Returns an error message if no value was supplied for the marker.
    pub fn next(
        &mut self,
        name: Option<String>,
        kind: MarkerKind,
        option: &str,
    ) -> Result<BoundValue, String> {
        match self {
            Binding::Collect(markers) => {
                let name = name.unwrap_or_else(|| kind.default_name(option));
                markers.push(Marker { name, kind });
                Ok(BoundValue::Unknown)
            }
            Binding::Substitute(values, taken) => {
                *taken += 1;
                match values {
                    BoundValues::None => {
                        Err("the statement has bind markers, but no values were supplied".to_owned())
                    }
                    BoundValues::Positional(values) => values.get(*taken - 1).cloned().ok_or_else(|| {
                        format!("too few values for the bind markers: only {} supplied", values.len())
                    }),
                    BoundValues::Named(values) => {
                        let name = name.unwrap_or_else(|| kind.default_name(option));
                        let found = values.iter().find(|(n, _)| *n == name);
                        found
                            .map(|(_, value)| value.clone())
                            .ok_or_else(|| format!("no value supplied for bind marker {name}"))
                    }
                }
            }
        }
    }

    /// Returns an error message if positional values remain unused after the whole statement is parsed.
    pub fn unused_values_error(&self) -> Option<String> {
        match self {
            Binding::Substitute(BoundValues::Positional(values), taken) if *taken < values.len() => {
                Some(format!("too many values: {} supplied for {taken} bind markers", values.len()))
            }
            _ => None,
        }
    }
}

/// Decodes a signed big-endian integer of 1 to 8 bytes.
pub(crate) fn decode_integer(bytes: &[u8]) -> Option<i64> {
    let first = *bytes.first()?;
    // Starting the fold from all ones sign-extends negative values shorter than 8 bytes.
    let sign = if first >= 0x80 { -1 } else { 0 };
    (bytes.len() <= 8).then(|| bytes.iter().fold(sign, |n, byte| n << 8 | i64::from(*byte)))
}

/// Decodes a native protocol list: a 32-bit count, then each element prefixed with its 32-bit length. Returns
/// `None` if the list is malformed.
pub(crate) fn decode_list(mut list: Bytes) -> Option<Vec<BoundValue>> {
    let count = usize::try_from(list.try_get_i32().ok()?).ok()?;
    // Not preallocated, because the count comes from the client.
    let mut elements = Vec::new();
    for _ in 0..count {
        elements.push(match usize::try_from(list.try_get_i32().ok()?) {
            Ok(length) if length <= list.len() => BoundValue::Value(list.split_to(length)),
            Ok(_) => return None,
            // A negative length encodes null.
            Err(_) => BoundValue::Null,
        });
    }
    list.is_empty().then_some(elements)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers_of_1_to_8_bytes_are_decoded() {
        assert_eq!(decode_integer(&[]), None);
        assert_eq!(decode_integer(&[0xff]), Some(-1));
        assert_eq!(decode_integer(&300i32.to_be_bytes()), Some(300));
        assert_eq!(decode_integer(&i64::MIN.to_be_bytes()), Some(i64::MIN));
        assert_eq!(decode_integer(&[0; 9]), None);
    }

    #[test]
    fn truncated_list_is_rejected() {
        let list = |bytes: &[u8]| decode_list(Bytes::copy_from_slice(bytes));
        let whole = [0, 0, 0, 2, 0, 0, 0, 1, b'a', 0xff, 0xff, 0xff, 0xff];
        assert_eq!(list(&whole), Some(vec![BoundValue::Value(Bytes::from_static(b"a")), BoundValue::Null]));
        for end in 0..whole.len() {
            assert_eq!(list(&whole[..end]), None, "{end} bytes");
        }
        assert_eq!(list(&[0x7f, 0xff, 0xff, 0xff]), None, "a count without elements must be rejected");
    }
}
