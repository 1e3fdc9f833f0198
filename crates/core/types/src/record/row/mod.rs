//! Rows: the cells stored under one primary key.
//!
//! Each cell carries the timestamp and origin of its own write, so replicas merge a row cell by cell and writes
//! to different columns do not conflict. A row tombstone deletes all cells whose timestamp is not later than
//! its own. The row is encoded as the payload of the record's value; cells omit the timestamp, origin and
//! expiry when they equal those of the record.
//!
//! A collection or user type that is not frozen is a *multi-cell column*: it has a cell for each element or field,
//! identified by a path. Its cell with the empty path is a *collection tombstone*, which deletes the elements that
//! are not later. Merging removes what tombstones cover, so a reader only has to test whether a cell is live.

mod cells;
pub mod counter;
mod encode;
mod folded;
pub mod list;
mod merge;
mod raw;
mod removals;
mod write;

pub use cells::{Row, RowCell};
pub use encode::encode_cells;
pub(super) use encode::{AsRawCell, encode_insert, encode_sorted, put_insert};
pub(super) use merge::{merge_encoded, overwrites};
pub(in crate::record) use raw::shared_prefix;
pub use raw::{RawCell, RawColumn, RawElements, RawRow, is_single_cell, single_cell};
pub(in crate::record) use removals::RemovedPaths;
