//! Partitions of tables with clustering columns.
//!
//! The row is the unit of versions, merging, repair and purging. A partition is all records whose storage keys
//! share one prefix; [`key`] describes that layout. Two record kinds exist only in such tables:
//! [`RangeTombstones`], which deletes ranges of rows, and [`Bundle`], which carries several records of one
//! partition as a single write or as the result of a [`Slice`].

mod bundle;
pub mod key;
mod raw_bundle;
mod slice;
mod tombstones;

pub use bundle::{Bundle, BundleMember};
pub(crate) use raw_bundle::BUNDLE_KIND;
pub use raw_bundle::{BundleWriter, RawBundle};
pub use slice::{Cut, KeyRange, KeyRanges, Slice};
pub use tombstones::RangeTombstones;
pub(crate) use tombstones::TOMBSTONES_KIND;
