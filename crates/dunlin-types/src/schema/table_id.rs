//! The id of a table.

use serde::{Deserialize, Serialize};
use std::fmt;

/// Unique id of a table, generated randomly when the table is created or truncated, so that a later table
/// with the same name never sees the old data.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct TableId(pub u64);

impl TableId {
    /// Returns the id of this table's [Paxos table](crate::TableDef::paxos_table). Part of the data format.
    pub const fn paxos(self) -> TableId {
        TableId(self.0.wrapping_add(u64::from_be_bytes(*b"paxos\0\0\0")))
    }
}

impl fmt::Display for TableId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl fmt::Debug for TableId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
