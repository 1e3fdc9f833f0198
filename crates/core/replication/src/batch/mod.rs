//! Logged batches: writes to several partitions that are eventually applied in full or not at all.
//!
//! `write` assigns the versions of all parts, stores them in the batch [`log`], and then replicates them.
//! Replay is a part of hinted handoff (`hints/batch_replay`).

mod intervals;
pub mod log;
mod part;
pub(crate) mod peers;
mod write;

pub use write::BatchError;
