//! Point lookups.

use super::Engine;
use super::merged_record::MergedRecord;
use super::partition_head::{PartitionHead, WantedRows};
use super::state::LsmState;
use crate::error::EngineError;
use crate::members::split_member;
use crate::options::ReadMode;
use crate::{EngineRead, LogPosition};
use bytes::Bytes;
use dunlin_types::codec::share_or_copy;
use dunlin_types::{Hlc, KeyRef, Record, TableId, Token};

impl Engine {
    /// Returns the current record of a key, and the log position that must be durable before the record, or its
    /// absence, is reported to a client.
    ///
    /// # Errors
    ///
    /// Fails if the table does not exist, or an SSTable is corrupt or unreadable. Fails with
    /// [`EngineError::WouldBlock`] if the read needs a source that `mode` does not allow.
    ///
    /// # Examples
    ///
    /// ```
    /// # use dunlin_storage::ReadMode;
    /// # use dunlin_types::{Durability, KeyRef, Token};
    /// # let (engine, table, record) = dunlin_testkit::engine::example();
    /// let key = KeyRef::new(table, Token(42), "alice");
    /// assert_eq!(engine.read(key, ReadMode::Blocking)?.record, None);
    ///
    /// engine.merge(key, &record, Durability::Synced)?;
    /// let found = engine.read(key, ReadMode::Blocking)?;
    /// assert_eq!(found.record, Some(record.to_bytes()));
    ///
    /// // Wait for durability before returning the record to a client.
    /// if engine.durable() < found.visible_at {
    ///     engine.commit()?;
    /// }
    /// assert!(engine.durable() >= found.visible_at);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn read(
        &self,
        KeyRef { table, token, key }: KeyRef<'_>,
        mode: ReadMode,
    ) -> Result<EngineRead, EngineError> {
        let state = self.peek_state(table)?;
        let (record, position) = lookup(&state, token, key, mode)?;
        Ok(EngineRead { record, visible_at: self.visible_at(position) })
    }

    /// Like [`Engine::read`], but returns the record decoded, and copies no value of a large set of siblings.
    pub(super) fn read_for_update(
        &self,
        KeyRef { table, token, key }: KeyRef<'_>,
        mode: ReadMode,
    ) -> Result<Option<Record>, EngineError> {
        let mut found = MergedRecord::for_update();
        merge_versions(&mut found, &*self.peek_state(table)?, token, key, mode)?;
        found.into_record()
    }

    /// Returns an estimate of the size of a last-write-wins row with elements, in bytes, without reading it. It errs
    /// on the high side: versions are added up, and each SSTable counts with its largest such row.
    ///
    /// # Errors
    ///
    /// Fails if the table does not exist.
    pub fn estimate_row_bytes(&self, KeyRef { table, token, key }: KeyRef<'_>) -> Result<u64, EngineError> {
        let state = self.peek_state(table)?;
        let in_memtables = state
            .memtables()
            .filter_map(|memtable| memtable.lock(token)?.entries(token)?.unmerged_bytes(key));
        let in_sstables =
            state.sstables.covering(token).map(|sstable| sstable.statistics.collection_bytes_max);
        Ok(in_sstables.fold(in_memtables.sum::<usize>() as u64, u64::saturating_add))
    }

    /// Returns an upper bound of the [floors](dunlin_types::record::row::Row::floor) in the rows of a token, without
    /// reading them. Returns zero if they have none, or the table does not exist.
    pub fn floor_max(&self, table: TableId, token: Token) -> Hlc {
        let Ok(state) = self.peek_state(table) else { return Hlc::default() };
        let in_memtables = state.memtables().map(|memtable| memtable.floor_max()).max().unwrap_or_default();
        state
            .sstables
            .covering(token)
            .map(|sstable| sstable.statistics.floor_max)
            .fold(in_memtables, Ord::max)
    }

    pub(super) fn visible_at(&self, position: LogPosition) -> LogPosition {
        debug_assert!(
            position <= self.log.last_record(),
            "invariant D1: the next commit ends a reader's wait"
        );
        if position <= self.log.durable() { LogPosition::default() } else { position }
    }
}

/// Merges all stored versions of a key, and applies range tombstones. Also returns the log position of the last
/// synced write in a memtable that the result depends on.
pub(crate) fn lookup(
    state: &LsmState,
    token: Token,
    key: &[u8],
    mode: ReadMode,
) -> Result<(Option<Bytes>, LogPosition), EngineError> {
    let mut found = MergedRecord::default();
    merge_versions(&mut found, state, token, key, mode)?;
    let position = found.position;
    Ok((found.into_bytes(), position))
}

/// Does the work of [`lookup`] in `found`, which must be empty.
fn merge_versions(
    found: &mut MergedRecord,
    state: &LsmState,
    token: Token,
    key: &[u8],
    mode: ReadMode,
) -> Result<(), EngineError> {
    let mut head =
        split_member(key).map(|(prefix, row)| PartitionHead::new(token, prefix, WantedRows::One(row)));

    let redundant = state.redundant.begin();
    for shard in state.memtables().filter_map(|memtable| memtable.lock(token)) {
        let Some(entries) = shard.entries(token) else { continue };
        found.add_memtable(&entries, key)?;
        if let Some(head) = head.as_mut().filter(|_| !found.is_paxos_state()) {
            head.add_memtable(&entries)?;
        }
    }
    for sstable in state.sstables.to_search(token, Some(key), mode) {
        found.add_sstable(sstable, (token, key), redundant, mode)?;
    }

    // No range tombstone covers an acceptor's state, which every step of Paxos reads, or siblings, which may be decoded.
    if found.current().is_some()
        && !found.is_paxos_state()
        && let Some(head) = head
        && let head = head.with_sstables(state, mode)?
        && !head.is_empty()
    {
        found.position = found.position.max(head.position);
        found.filter(|stored| {
            Ok(head.filter().apply(key, stored)?.map(|visible| share_or_copy(visible, stored)))
        })?;
    }
    Ok(())
}
