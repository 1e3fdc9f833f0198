//! Bind markers and their values, which the native protocol carries and the planner binds.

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
