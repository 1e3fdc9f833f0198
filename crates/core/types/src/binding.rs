//! Bind markers, their values and the cells of results, which the native protocol and the query language share.

use crate::schema::ColumnType;
use bytes::Bytes;

/// Name and type of a bind marker or of a result column.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ColumnSpec {
    /// Name that clients see.
    pub name: String,
    /// Type of the values.
    pub ty: ColumnType,
}

/// Value supplied for one bind marker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BoundValue {
    /// Null.
    Null,
    /// Unset value: a column bound to it stays unchanged, and an option counts as not given.
    Unset,
    /// Value in the native protocol's encoding of the marker's type.
    Value(Bytes),
}

/// Iterates over the values of a result's cells, each of which is a `[bytes]` of the native protocol: a big-endian `i32`
/// length, which is negative for null (`None`), and the value. Ends at a cell that is incomplete.
#[inline]
pub fn cell_values(mut encoded: &[u8]) -> impl Iterator<Item = Option<&[u8]>> {
    std::iter::from_fn(move || {
        let length = i32::from_be_bytes(*encoded.split_off(..size_of::<i32>())?.first_chunk()?);
        usize::try_from(length).map_or(Some(None), |length| encoded.split_off(..length).map(Some))
    })
}
