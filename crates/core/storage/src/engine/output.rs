//! The new SSTables of a table, before a manifest lists them.

use super::table::{JobContext, LsmTable};
use crate::error::EngineError;
use crate::fs::Fs;
use crate::manifest;
use crate::sstable::SsTable;
use crate::sstable::writer::SstWriter;

impl LsmTable {
    /// Creates an SSTable with the table's secondary indexes, for each of which the writer sorts about `sort_bytes` at
    /// a time. Also returns its sequence number and path.
    pub(super) fn create_writer(
        &self,
        context: &JobContext<'_>,
        sort_bytes: u64,
    ) -> Result<(SstWriter, u64, String), EngineError> {
        let JobContext { fs, block_bytes, .. } = *context;
        let sequence = self.allocate_sequence();
        let path = manifest::sstable_path(&self.dir, self.id, sequence);
        let writer = SstWriter::create(fs, path.clone(), self.id, sequence, self.compression(), block_bytes)?;
        let writer = writer.with_filter_secret(context.shared.filter_secret);
        Ok((writer.with_indexes(self.state().extractors(), sort_bytes), sequence, path))
    }

    /// Opens an SSTable to which `entries` were written, and verifies its index, filter and statistics.
    pub(super) fn open_output(
        &self,
        context: &JobContext<'_>,
        sequence: u64,
        entries: u64,
    ) -> Result<SsTable, EngineError> {
        let path = manifest::sstable_path(&self.dir, self.id, sequence);
        let sstable = SsTable::open(context.fs, &path, self.id, sequence, context.shared)?;
        sstable.verify_metadata()?;
        if sstable.statistics.entries != entries {
            let what = "entry count in the SSTable statistics does not match the entries written";
            return Err(EngineError::corrupt(path, 0, what));
        }
        Ok(sstable)
    }
}

pub(super) fn discard(fs: &dyn Fs, path: &str) {
    if let Err(error) = fs.remove(path) {
        tracing::warn!(path, %error, "failed to remove an unfinished SSTable; it will be removed at the next startup");
    }
}
