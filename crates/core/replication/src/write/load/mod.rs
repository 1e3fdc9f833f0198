//! The writes of restores and bulk loads, whose records have their versions already.
//!
//! `ingest` sends a [`record_batch`] to its owners as SSTable blocks, which `on_owner` receives. If that fails, the
//! caller writes the records `one_by_one`.

mod ingest;
pub(crate) mod on_owner;
mod one_by_one;
pub mod record_batch;
