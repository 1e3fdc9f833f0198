//! Logged batches: writes to several partitions that are eventually applied in full or not at all.
//!
//! `write` assigns the versions of all parts, stores them in the [batch log](crate::batch_log), and then replicates them.
//! Replay is a part of hinted handoff (`hints/batch_replay`).

mod intervals;
mod part;
mod write;

pub use write::BatchError;
