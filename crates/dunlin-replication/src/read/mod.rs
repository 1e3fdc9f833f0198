//! The read path of the coordinator.
//!
//! [`get`] reads one key or slice, [`scan`] a token range, and `index_scan` the rows that an index finds. If
//! replicas differ, `read_repair` updates the stale ones before the read returns.

pub mod get;
pub(crate) mod index_merge;
pub(crate) mod index_scan;
pub(crate) mod inspect;
pub mod obsolete_tombstones;
pub(crate) mod read_call;
pub(crate) mod read_repair;
mod reconcile;
pub mod scan;
pub(crate) mod scan_calls;
pub mod scan_merge;
pub mod scan_quorums;
