//! The read path of the coordinator.
//!
//! [`get`] reads one key or slice, [`scan`] a token range, and `index_scan` the rows that an index finds. If
//! replicas differ, [`read_repair`] updates the stale ones before the read returns.

pub(crate) mod found_hints;
pub mod get;
mod hinted;
mod index_scan;
pub mod inspect;
pub mod read_repair;
pub mod scan;
mod scan_calls;
mod scan_merge;
mod scan_step;
mod scan_window;
mod sloppy;
mod undelivered;
