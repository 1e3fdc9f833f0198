//! Merge of the versions of one key in several memtables and SSTables.

use super::redundant::{KnownRedundant, REDUNDANT_FROM_BYTES, VersionId};
use crate::LogPosition;
use crate::entry::merge_into;
use crate::error::EngineError;
use crate::memtable::TokenEntries;
use crate::options::ReadMode;
use crate::sstable::SsTable;
use bytes::Bytes;
use dunlin_types::codec::is_worth_sharing;
use dunlin_types::record::acceptor_state;
use dunlin_types::record::raw::RecordView;
use dunlin_types::{Hlc, Record, Token};
use std::sync::Arc;

/// Name used in place of a file path in errors about memtable data.
pub(super) const MEMTABLE: &str = "the memtable";

/// Merged versions of a key found so far by a point lookup.
#[derive(Default)]
pub(super) struct MergedRecord {
    /// First version found, as stored.
    first: Option<Bytes>,
    /// Merge of all versions found; set once there is more than one.
    merged: Option<Vec<u8>>,
    scratch: Vec<u8>,
    /// Log position of the last synced write in a memtable.
    pub(super) position: LogPosition,
}

impl MergedRecord {
    pub(super) fn current(&self) -> Option<&[u8]> {
        self.merged.as_deref().or(self.first.as_deref())
    }

    #[inline]
    pub(super) fn is_paxos_state(&self) -> bool {
        matches!(self.current(), Some([Record::PAXOS, ..]))
    }

    /// Adds a version, and returns whether that has changed the merge.
    pub(super) fn add(&mut self, record: &[u8], file: &str) -> Result<bool, EngineError> {
        let Some(first) = &self.first else {
            self.first = Some(Bytes::copy_from_slice(record));
            return Ok(true);
        };
        merge_into(self.merged.get_or_insert_with(|| first.to_vec()), record, &mut self.scratch, file)
    }

    #[inline]
    pub(super) fn add_memtable(&mut self, entries: &TokenEntries<'_>, key: &[u8]) -> Result<(), EngineError> {
        let Some((record, position)) = entries.get(key) else { return Ok(()) };
        self.position = self.position.max(position);
        self.add(record, MEMTABLE).map(drop)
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
            if self.first.is_some() || !is_worth_sharing(record, block) {
                return self.add(record, &sstable.path);
            }
            self.first = Some(Bytes::from_owner(Arc::clone(block)).slice_ref(record));
            Ok(true)
        };
        let has_changed = sstable.get_with_block(token, key, mode, add)?.transpose()?;
        if let (Some(version), Some(false)) = (version, has_changed) {
            redundant.insert(version);
        }
        Ok(())
    }

    pub(super) fn into_bytes(self) -> Option<Bytes> {
        self.merged.map(Bytes::from).or(self.first)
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
