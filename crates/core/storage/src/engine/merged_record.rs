//! Merge of the versions of one key in several memtables and SSTables.

use super::redundant::{KnownRedundant, REDUNDANT_FROM_BYTES, VersionId};
use crate::LogPosition;
use crate::error::EngineError;
use crate::memtable::TokenEntries;
use crate::options::ReadMode;
use crate::sstable::SsTable;
use bytes::Bytes;
use dunlin_types::codec::is_worth_sharing;
use dunlin_types::record::acceptor_state;
use dunlin_types::record::raw::{JoinResult, RecordView, join};
use dunlin_types::{Hlc, Record, Token};
use std::sync::Arc;

/// Name used in place of a file path in errors about memtable data.
pub(super) const MEMTABLE: &str = "the memtable";

/// Merged versions of a key found so far by a point lookup.
#[derive(Default)]
pub(super) struct MergedRecord {
    /// Merge of all versions found. It shares the buffer of a large version that includes the others.
    merged: Option<Bytes>,
    /// Log position of the last synced write in a memtable.
    pub(super) position: LogPosition,
}

impl MergedRecord {
    pub(super) fn current(&self) -> Option<&[u8]> {
        self.merged.as_deref()
    }

    #[inline]
    pub(super) fn is_paxos_state(&self) -> bool {
        matches!(self.current(), Some([Record::PAXOS, ..]))
    }

    /// Adds a version, and returns whether that has changed the merge.
    pub(super) fn add(&mut self, record: &[u8], file: &str) -> Result<bool, EngineError> {
        self.add_with(record, file, || Bytes::copy_from_slice(record))
    }

    /// Like [`MergedRecord::add`]. `keep` returns `record`, and is called if that includes all versions so far.
    #[inline]
    fn add_with(
        &mut self,
        record: &[u8],
        file: &str,
        keep: impl FnOnce() -> Bytes,
    ) -> Result<bool, EngineError> {
        let mut joined = Vec::new();
        let result =
            self.current().map_or(Ok(JoinResult::Second), |current| join(current, record, &mut joined));
        self.merged =
            Some(match result.map_err(|e| EngineError::corrupt(file, e.offset as u64, e.what))? {
                JoinResult::First => return Ok(false),
                JoinResult::Second => keep(),
                JoinResult::New => joined.into(),
            });
        Ok(true)
    }

    #[inline]
    pub(super) fn add_memtable(&mut self, entries: &TokenEntries<'_>, key: &[u8]) -> Result<(), EngineError> {
        let Some((record, shared, position)) = entries.get_shared(key) else { return Ok(()) };
        self.position = self.position.max(position);
        self.add_with(record, MEMTABLE, || shared.cloned().unwrap_or_else(|| Bytes::copy_from_slice(record)))
            .map(drop)
    }

    /// Adds the version in an SSTable whose filter allows the token.
    #[inline]
    pub(super) fn add_sstable(
        &mut self,
        sstable: &SsTable,
        (token, key): (Token, &[u8]),
        redundant: KnownRedundant<'_>,
        mode: ReadMode,
    ) -> Result<(), EngineError> {
        // An older row may have cells or a tombstone that a single cell does not replace.
        if sstable.statistics.lww_rows == 0 && self.is_newer_than(sstable.statistics.written_max) {
            return Ok(());
        }
        let is_large = self.current().is_some_and(|record| record.len() >= REDUNDANT_FROM_BYTES);
        let version = is_large.then(|| VersionId::new(sstable.sequence, token, key));
        if version.is_some_and(|version| redundant.contains(version)) {
            return Ok(());
        }

        let add = |record: &[u8], block: &Arc<[u8]>| {
            self.add_with(record, &sstable.path, || {
                if is_worth_sharing(record, block) {
                    Bytes::from_owner(Arc::clone(block)).slice_ref(record)
                } else {
                    Bytes::copy_from_slice(record)
                }
            })
        };
        let has_changed = sstable.get_with_block(token, key, mode, add)?.transpose()?;
        if let (Some(version), Some(false)) = (version, has_changed) {
            redundant.insert(version);
        }
        Ok(())
    }

    pub(super) fn into_bytes(self) -> Option<Bytes> {
        self.merged
    }

    /// Returns whether the current record is so new that an SSTable of single cells, whose maximum timestamp
    /// is `written_max`, cannot change it.
    fn is_newer_than(&self, written_max: Hlc) -> bool {
        match self.current() {
            Some(record @ [Record::LATEST, ..]) => RecordView::parse(record)
                .is_ok_and(|view| view.is_single_cell && view.written_max > written_max),
            // No ballot in a state exceeds its timestamp. A higher promise alone would not replace a proposal.
            Some(record @ [Record::PAXOS, ..]) => {
                acceptor_state(record).is_ok_and(|state| state.accepted.ballot.round > written_max.0)
            }
            // Older versions of a sibling set can still contribute to the merge.
            _ => false,
        }
    }
}
