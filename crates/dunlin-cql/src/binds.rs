//! Values for bind markers (`?` and `:name`), which the native protocol sends separately from the statement
//! text. The text protocol has no bind markers.

use bytes::Bytes;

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
