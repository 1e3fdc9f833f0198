//! The write path of the coordinator: Dynamo's `put`.
//!
//! Every write has three steps. `put` validates it, `version` turns it into a record with a timestamp or a dot, and
//! `replicate` sends that record to all replicas, waits for a quorum, and stores a hint for each that missed it.
//! `kind` has the ways in which that last step differs between writes.
//!
//! | write | path |
//! |---|---|
//! | to a `last_write_wins` table | `put`, `put_latest`, `version`, `replicate` |
//! | to a `siblings` table | `put`, `put_siblings`; then on a replica `coordinate`, `local_update`, `version`, `replicate` |
//! | in a logged batch | [`crate::batch`], `version`, `replicate` |
//! | decided by Paxos | `conditional`, `version`, `replicate` |
//! | restored or loaded | `record_batch`, and `ingest`, which sends SSTable blocks; or else `put`, `replicate` |
//!
//! Before `version`, a write with a request id is looked up in `dedup`, and one that depends on the stored row reads
//! it in `read_before_write`. In a `siblings` table, `range_delete` turns a range into deletions of its rows. In
//! other tables, `nested_ranges` may split a range after `version`.

mod client_context;
mod conditional;
pub mod confirmed_time;
pub(crate) mod coordinate;
mod coordinators;
pub(crate) mod dedup;
pub(crate) mod fold;
pub mod idempotency_cache;
#[cfg(test)]
mod idempotency_cache_tests;
mod ingest;
pub(crate) mod kind;
pub mod large_siblings;
pub(crate) mod local_update;
pub mod missed;
pub mod mutation;
mod nested_ranges;
pub(crate) mod put;
pub(crate) mod put_latest;
pub(crate) mod put_siblings;
pub(crate) mod range_delete;
pub(crate) mod read_before_write;
pub mod record_batch;
pub(crate) mod replicate;
pub(crate) mod sibling_write;
pub mod stragglers;
pub mod update_queue;
pub(crate) mod version;
pub mod write_call;

pub use version::{is_load, is_paxos, loaded_record, replaced_loads, supersede_loads};

// `idempotency_cache` imports these names from here, so that `tests/interleavings.rs` can substitute model-
// checked versions.
use parking_lot::{Mutex, MutexGuard};
