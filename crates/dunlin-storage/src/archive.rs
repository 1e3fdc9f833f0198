//! The archive of the commit log: its records with the time at which they were durable, for a restore to a point in time.
//!
//! Whenever its owner says so, the engine copies what is new in the log to a [`Chunk`], a file in [`DIR`]. Somebody else takes
//! the files away, all but the newest, which says where to go on after a restart. [`Sorter`] makes SSTables of chunks.
//!
//! Invariant: writes never wait for the archive, nor fail because of it. What cannot be archived is a gap, and a gap can be
//! told from the chunks: [`Chunk::since`] is then later than the [`Chunk::until`] before it.

mod chunk;
mod sorter;
mod spool;

pub use chunk::{Chunk, DIR, path as chunk_path, waiting};
pub use sorter::Sorter;
pub use spool::ArchiveStats;
pub(crate) use spool::Spool;
