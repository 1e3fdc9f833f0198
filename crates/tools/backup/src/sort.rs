//! Sorts the records of a restore or bulk load by the tokens of the destination cluster, in temporary files.
//!
//! The input is sorted and sent in passes, each as large as the temporary space allows. The order only makes each batch
//! a narrow span of tokens, whose SSTables need no compaction: the nodes compute all tokens again.

use anyhow::Context;
use dunlin_ring::Partitioner;
use dunlin_storage::EngineError;
use dunlin_storage::archive::{RecordSorter, SortedRecords};
use dunlin_storage::fs::{Fs, OsFs, remove_tree};
use dunlin_terminal::ProgressReporter;
use dunlin_types::record::raw::latest_value;
use dunlin_types::record::row::single_cell;
use dunlin_types::record::{LwwRecord, Origin};
use dunlin_types::{Key, KeyRef, Micros, PartitionerKey, Record, RecordValue, TableDef};
use serde::{Deserialize, Serialize};
use std::path::Path;
use std::sync::Arc;

/// Memory budget in bytes for sorting records.
pub const SORT_MEMORY_BYTES: usize = 256 << 20;
/// Maximum default size of a pass in bytes. A pass is sorted again if it is interrupted.
const PASS_BYTES_MAX: u64 = 64 << 30;
/// Directory of the current pass within the temporary space.
const PASS_DIR: &str = "pass";
/// Number of records between two updates of the progress display.
const RECORDS_PER_UPDATE: u64 = 1 << 14;

/// A directory for temporary files, which nothing else uses.
pub struct SortSpace {
    pub(crate) fs: Arc<dyn Fs>,
    location: String,
    pass_bytes: u64,
}

impl SortSpace {
    /// Opens `dir` for passes of about `pass_bytes`, by default half its free space and at most 64 GiB.
    ///
    /// # Errors
    ///
    /// Fails if the directory or its free space cannot be read.
    pub fn open(dir: &Path, pass_bytes: Option<u64>) -> anyhow::Result<SortSpace> {
        let location = dir.display().to_string();
        let cannot = || format!("cannot sort in {location}: choose another directory with --sort-dir");
        let fs = OsFs::new(dir).with_context(cannot)?;
        let free = fs.space().with_context(cannot)?.free_bytes;
        let pass_bytes = pass_bytes.unwrap_or((free / 2).min(PASS_BYTES_MAX)).max(1);
        Ok(SortSpace { fs: Arc::new(fs), location, pass_bytes })
    }

    fn explain(&self, error: impl std::fmt::Display) -> anyhow::Error {
        let location = &self.location;
        anyhow::anyhow!("cannot sort in {location} ({error}): change --sort-dir, or lower --sort-bytes")
    }
}

/// The point from which an interrupted restore or load resumes. The input is measured in lines, or in the tokens of the
/// backup. The temporary files are not needed, because the pass is sorted again.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct LoadPosition {
    /// Number of passes before the current one.
    pub pass: u64,
    /// Start of the current pass in the input. Everything before it has been written.
    pub from: u64,
    /// Exclusive end of that pass, if it ends before the input does.
    pub to: Option<u64>,
    /// Token of the destination below which the records of that pass have been written.
    pub token: u64,
}

/// The records of one pass, while they are being sorted.
pub struct SortPass<'a> {
    space: &'a SortSpace,
    table: &'a TableDef,
    partitioner: (Partitioner, PartitionerKey),
    sorter: RecordSorter<'a>,
    position: LoadPosition,
    /// Place in the input of the last record.
    last: u64,
    records: u64,
    bytes: u64,
    progress: ProgressReporter,
}

impl<'a> SortPass<'a> {
    /// Removes the files of the previous pass, and begins the one at `position`.
    pub(crate) fn begin(
        space: &'a SortSpace,
        table: &'a TableDef,
        partitioner: (Partitioner, PartitionerKey),
        position: LoadPosition,
    ) -> anyhow::Result<SortPass<'a>> {
        remove_tree(&*space.fs, PASS_DIR).map_err(|error| space.explain(error))?;
        let sorter = RecordSorter::new(&*space.fs, PASS_DIR, SORT_MEMORY_BYTES);
        let progress = ProgressReporter::start();
        Ok(SortPass { space, table, partitioner, sorter, position, last: 0, records: 0, bytes: 0, progress })
    }

    /// Returns the number of passes before this one.
    pub fn number(&self) -> u64 {
        self.position.pass
    }

    /// Adds the encoded record at the place `at` of the input, unless an earlier pass had it. Places must not decrease.
    /// Returns `false` if the record belongs to the next pass. Records with the same place share a pass. A record
    /// replaces the earlier ones of its key in the pass. It must not be a bundle.
    ///
    /// # Errors
    ///
    /// Fails if a temporary file cannot be written.
    pub fn push(&mut self, at: u64, key: &Key, record: &[u8]) -> anyhow::Result<bool> {
        // A resumed pass may have less space and end earlier. It never grows: only its own records were partly sent.
        if self.bytes >= self.space.pass_bytes && at != self.last {
            self.position.to = Some(self.position.to.map_or(at, |to| to.min(at)));
        }
        if self.position.to.is_some_and(|to| at >= to) {
            return Ok(false);
        }
        if at < self.position.from {
            return Ok(true);
        }
        let TableDef { id, keyspace, name, .. } = self.table;
        let (partitioner, secret) = self.partitioner;
        let address = KeyRef::new(*id, partitioner.token(&secret, self.table, key), key);
        let pushed =
            wrap_record(record, self.records).with_bytes(|wrapped| self.sorter.push(address, wrapped));
        pushed.map_err(|error| self.space.explain(error))?;
        (self.last, self.records) = (at, self.records + 1);
        self.bytes += (key.as_bytes().len() + record.len()) as u64;
        if self.records.is_multiple_of(RECORDS_PER_UPDATE) {
            let part = if self.position.from > 0 { " the next part" } else { "" };
            self.progress.show(&format!("{keyspace}.{name}: sorting{part}, {} keys", self.records), None);
        }
        Ok(true)
    }

    /// Ends the pass. Returns its [wrapped](wrap_record) records, which are in memory and in SSTables of the temporary
    /// space, its position, and the size of the records in bytes.
    pub(crate) fn finish(self) -> (SortedRecords, LoadPosition, u64) {
        (self.sorter.into_records(self.table.id), self.position, self.bytes)
    }
}

/// Returns a row whose only cell is `record`, with `number` as its timestamp. The sorter, which merges the rows of a key
/// cell by cell, then keeps the record with the highest number, and nothing of the others.
fn wrap_record(record: &[u8], number: u64) -> Record {
    let cell = RecordValue { written: Micros(number), expires: None, data: Some(record.to_vec().into()) };
    Record::Latest(LwwRecord::new(Origin::Client, cell))
}

/// Reverses [`wrap_record`].
pub(crate) fn unwrap_record(wrapped: &[u8]) -> Result<&[u8], EngineError> {
    let cell = latest_value(wrapped).ok().flatten().and_then(single_cell);
    cell.and_then(|cell| cell.value.data).ok_or(EngineError::Malformed { what: "a sorted record", offset: 0 })
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_testkit::fs::MemFs;
    use dunlin_types::{ConflictMode, HostId, TableId};

    #[test]
    fn resumed_pass_shrinks_to_its_space_and_never_grows() {
        let table = TableDef::key_value(TableId(1), "ks", "t", ConflictMode::LastWriteWins);
        let record = Record::Latest(LwwRecord::new(HostId([1; 16]), RecordValue::tombstone(Micros(1))));
        let (key, record) = (Key::new("k").unwrap(), record.to_bytes());
        for (pass_bytes, end) in [(1, 3), (u64::MAX, 5)] {
            let space = SortSpace { fs: Arc::new(MemFs::new()), location: String::new(), pass_bytes };
            let position = LoadPosition { pass: 1, from: 2, to: Some(5), token: 7 };
            let partitioner = (Partitioner::Murmur3, PartitionerKey([0; 16]));
            let mut pass = SortPass::begin(&space, &table, partitioner, position).unwrap();
            assert_eq!((1..9).find(|at| !pass.push(*at, &key, &record).unwrap()), Some(end));
            assert_eq!(pass.finish().1, LoadPosition { to: Some(end), ..position });
        }
    }
}
