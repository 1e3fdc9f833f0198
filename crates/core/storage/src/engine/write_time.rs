//! Lookup of a key's latest write timestamp, by which a `last_write_wins` write learns that it is superseded.

use super::Engine;
use super::partition_head::{PartitionHead, WantedRows};
use crate::entry::corrupt_record;
use crate::error::EngineError;
use crate::members::{is_prefix, split_member};
use crate::memtable::TokenEntries;
use crate::options::ReadMode;
use crate::sstable::SsTable;
use dunlin_types::record::raw;
use dunlin_types::{Hlc, KeyRef, Token};
use std::sync::Arc;

/// Lookup of a key's latest write timestamp that has searched the memtables, but not yet the SSTables. Its
/// result does not include writes that were made after it began.
pub struct WriteTimeLookup {
    token: Token,
    since: Hlc,
    in_memtables: Option<Hlc>,
    /// SSTables that cover the token and contain a write at or after `since`.
    sstables: Vec<Arc<SsTable>>,
}

impl Engine {
    /// Begins to look up whether a key has a write, durable or not, with a timestamp at or after `since`.
    /// Never waits for the disk. For a row, the range tombstones over it count as writes. For the prefix of a
    /// partition, all writes of its token count.
    ///
    /// # Errors
    ///
    /// Fails if the table does not exist.
    pub fn written_since(
        &self,
        KeyRef { table, token, key }: KeyRef<'_>,
        since: Hlc,
    ) -> Result<WriteTimeLookup, EngineError> {
        let state = self.peek_state(table)?;
        let mut in_memtables = None;
        for shard in state.memtables().filter_map(|memtable| memtable.lock(token)) {
            if let Some(entries) = shard.entries(token).filter(|entries| entries.written_until() >= since) {
                in_memtables = in_memtables.max(latest_in_memtable(&entries, token, key)?);
            }
        }
        let sstables = state.sstables.covering(token).filter(|s| s.statistics.written_max >= since);
        Ok(WriteTimeLookup { token, since, in_memtables, sstables: sstables.cloned().collect() })
    }
}

impl WriteTimeLookup {
    /// Returns the latest write timestamp of `key`, with which the lookup began, if it is at or after `since`.
    /// SSTables that contain only older writes are skipped, which is normally all of them unless a clock was
    /// wrong.
    ///
    /// # Errors
    ///
    /// Fails if an SSTable is corrupt or unreadable, and with [`EngineError::WouldBlock`] if `mode` does not
    /// allow a necessary read. The call may then be repeated.
    pub fn finish(&self, key: &[u8], mode: ReadMode) -> Result<Option<Hlc>, EngineError> {
        let token = self.token;
        let mut latest = self.in_memtables;
        let filtered = Some(key).filter(|key| !is_prefix(key));
        for sstable in self.sstables.iter().filter(|s| s.may_contain(token, filtered, mode)) {
            latest = latest.max(latest_in_sstable(sstable, token, key, mode)?);
        }
        Ok(latest.filter(|latest| *latest >= self.since))
    }
}

fn latest_in_memtable(
    entries: &TokenEntries<'_>,
    token: Token,
    key: &[u8],
) -> Result<Option<Hlc>, EngineError> {
    if is_prefix(key) {
        return Ok(Some(entries.written_until()));
    }
    let written = entries.written_max(key).map_err(corrupt_record)?;
    Ok(written.max(deleted_at(token, key, |head| head.add_memtable(entries))?))
}

fn latest_in_sstable(
    sstable: &Arc<SsTable>,
    token: Token,
    key: &[u8],
    mode: ReadMode,
) -> Result<Option<Hlc>, EngineError> {
    if is_prefix(key) {
        return sstable.written_max(token, mode);
    }
    let written = sstable.get_with(token, key, mode, |record| written_max(record, &sstable.path))?;
    Ok(written.transpose()?.max(deleted_at(token, key, |head| head.add_sstable(sstable, mode))?))
}

/// Returns the time of the latest range tombstone over a key in the source that `add` reads.
fn deleted_at(
    token: Token,
    key: &[u8],
    add: impl FnOnce(&mut PartitionHead<'_>) -> Result<(), EngineError>,
) -> Result<Option<Hlc>, EngineError> {
    let Some((prefix, suffix)) = split_member(key) else { return Ok(None) };
    let mut head = PartitionHead::new(token, prefix, WantedRows::One(suffix));
    add(&mut head).map(|()| head.deleted_at(suffix))
}

fn written_max(record: &[u8], file: &str) -> Result<Hlc, EngineError> {
    raw::written_max(record).map_err(|e| EngineError::corrupt(file, e.offset as u64, e.what))
}
