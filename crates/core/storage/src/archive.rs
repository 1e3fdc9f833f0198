//! Commit log archive for point-in-time restore: log records together with the time at which they were
//! durable.
//!
//! On request, the engine copies new log records to an [`ArchiveChunk`], a file in [`DIR`]. An external
//! uploader collects and removes these files, except the newest, which records where to resume after a
//! restart. [`RecordSorter`] converts chunks to SSTables.
//!
//! Invariant: writes never wait for the archive and never fail because of it. Records that cannot be archived
//! leave a detectable gap: [`ArchiveChunk::since`] is then later than [`ArchiveChunk::until`] of the previous
//! chunk.

mod chunk;
mod sorter;
mod spool;

pub use chunk::{ArchiveChunk, DIR, list_chunks, path as chunk_path};
pub use sorter::{RecordSorter, SortedRecords};
pub(crate) use spool::ArchiveSpool;
pub use spool::ArchiveStats;
