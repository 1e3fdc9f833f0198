//! The write path of the coordinator: Dynamo's `put`.
//!
//! Every write has three steps. `put` validates it, `version` turns it into a record with a timestamp or a dot, and
//! [`replicate`] sends that record to all replicas, waits for a quorum, and stores a hint for each that missed it.
//!
//! | write | path |
//! |---|---|
//! | to a `siblings` table | `put`, the files of `siblings/` in their order, `version`, `replicate` |
//! | to a `last_write_wins` table | `put`, `latest/`, `version`, `replicate` |
//! | in a logged batch | [`crate::batch`], `version`, `replicate` |
//! | decided by Paxos | `conditional`, `version`, `replicate` |
//! | restored or loaded | [`load`] |
//!
//! The other files serve several of these. `put` checks a [`mutation`] at a [`confirmed_time`], and for a `siblings` table
//! makes a `sibling_write` of it, with a `counter_write` for each row of counters and a `range_delete` for each range.
//! Before `version`, a request id is looked up in `dedup`, and a write that depends on the stored row has a
//! `read_before_write`. `fold` runs in the background.

mod conditional;
pub mod confirmed_time;
mod counter_write;
pub(crate) mod dedup;
pub(crate) mod fold;
pub(crate) mod latest;
pub mod load;
pub mod mutation;
pub(crate) mod put;
pub(crate) mod range_delete;
pub(crate) mod read_before_write;
pub mod replicate;
pub(crate) mod sibling_write;
pub(crate) mod siblings;
pub(crate) mod version;

pub use version::{is_load, is_paxos, loaded_record, replaced_loads, supersede_loads};
