//! Column types of the system tables, and the encoding of their cells.

use dunlin_native::wire::{inet_bytes, put_bytes, put_int};
use dunlin_types::schema::ColumnType;
use std::net::IpAddr;

/// A cell in the native protocol encoding of its column's type; `None` is null.
pub(super) type SystemCell = Option<Vec<u8>>;

pub(super) const TEXT: ColumnType = ColumnType::Text;
pub(super) const INT: ColumnType = ColumnType::Int;
pub(super) const UUID: ColumnType = ColumnType::Uuid;
pub(super) const INET: ColumnType = ColumnType::Inet;
pub(super) const BOOLEAN: ColumnType = ColumnType::Boolean;
pub(super) const DOUBLE: ColumnType = ColumnType::Double;

pub(super) fn text_map_type() -> ColumnType {
    ColumnType::map(TEXT, TEXT)
}

pub(super) fn text(text: impl AsRef<str>) -> SystemCell {
    Some(text.as_ref().as_bytes().to_vec())
}

pub(super) fn int(n: i32) -> SystemCell {
    Some(n.to_be_bytes().to_vec())
}

pub(super) fn boolean(yes: bool) -> SystemCell {
    Some(vec![yes.into()])
}

pub(super) fn double(x: f64) -> SystemCell {
    Some(x.to_be_bytes().to_vec())
}

pub(super) fn inet(ip: IpAddr) -> SystemCell {
    Some(inet_bytes(ip))
}

/// Encodes a list or set of text values.
pub(super) fn texts(texts: impl ExactSizeIterator<Item = String>) -> SystemCell {
    let mut out = Vec::new();
    put_int(&mut out, i32::try_from(texts.len()).expect("the collection size fits in an i32"));
    texts.for_each(|text| put_bytes(&mut out, Some(text.as_bytes())));
    Some(out)
}

pub(super) fn text_map(entries: &[(&str, &str)]) -> SystemCell {
    let mut out = Vec::new();
    put_int(&mut out, i32::try_from(entries.len()).expect("the map size fits in an i32"));
    for (name, value) in entries {
        put_bytes(&mut out, Some(name.as_bytes()));
        put_bytes(&mut out, Some(value.as_bytes()));
    }
    Some(out)
}
