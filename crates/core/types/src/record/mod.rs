//! Records: the data that a replica stores under a key, and the rules for merging them.
//!
//! A [`Record`] of a table is a [`SiblingSet`] or an [`LwwRecord`], depending on how the table resolves conflicts.
//! The payload of each value in it is a [row](row::Row). [`raw`] works on encoded records without decoding them.
//!
//! Invariant V6: `merge` is commutative, associative and idempotent. Replicas can therefore store a write by
//! merging, without reading first, and any order of delivery, repair and hint replay yields the same bytes.

mod bundle;
mod checked;
mod decoded;
mod encoded;
pub mod fold;
mod paxos_changes;
mod paxos_state;
mod range_tombstones;
pub mod raw;
mod raw_siblings;
pub mod row;
mod siblings;
pub mod trim;
mod value;
mod view;

pub use bundle::{Bundle, BundleMember, BundleWriter, RawBundle};
pub use checked::{CheckedEntry, CheckedRecord};
pub use decoded::{LwwRecord, Record};
pub use encoded::{RecordBytes, RecordPage, ScannedRecord};
pub use paxos_changes::{PartitionChanges, Receipt, ReceiptOutcome};
pub use paxos_state::{PaxosRecord, RawChanges, acceptor_state};
pub use range_tombstones::RangeTombstones;
pub use siblings::{ChangeError, DOCUMENT_OBJECT, IncrementError, RemainingCells, SiblingSet, own_row};
pub use value::{Origin, RawValue, RecordValue};
