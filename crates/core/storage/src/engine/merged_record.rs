//! Merge of the versions of one key in several memtables and SSTables.
//!
//! A read needs the merge in one buffer. An update needs it decoded, so it merges large sets of siblings in that form, and
//! their values stay where they are.

use super::redundant::{KnownRedundant, REDUNDANT_FROM_BYTES, VersionId};
use crate::LogPosition;
use crate::entry::decode;
use crate::error::EngineError;
use crate::memtable::{LARGE_FROM_BYTES, StoredRecord, TokenEntries};
use crate::options::ReadMode;
use crate::sstable::SsTable;
use bytes::Bytes;
use dunlin_types::codec::is_worth_sharing;
use dunlin_types::record::acceptor_state;
use dunlin_types::record::raw::{JoinResult, RecordView, join};
use dunlin_types::{Hlc, Record, Token};
use std::borrow::Cow;
use std::sync::Arc;

/// Name used in place of a file path in errors about memtable data.
pub(super) const MEMTABLE: &str = "the memtable";
/// Name used in place of a file path in errors about the merge that an update reads.
const UPDATED: &str = "the record being updated";

/// Merged versions of a key found so far by a point lookup.
#[derive(Default)]
pub(super) struct MergedRecord {
    /// Merge of all versions found. It shares the buffer of a large version that includes the others.
    merged: Option<Bytes>,
    /// Takes the place of `merged` once an update has met a large set of siblings.
    decoded: Option<Box<Record>>,
    is_for_update: bool,
    /// Log position of the last synced write in a memtable.
    pub(super) position: LogPosition,
}

impl MergedRecord {
    /// Begins a merge that ends with [`MergedRecord::into_record`].
    pub(super) fn for_update() -> MergedRecord {
        MergedRecord { is_for_update: true, ..MergedRecord::default() }
    }

    /// Returns the merge, unless it is decoded.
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
        let is_large_set = |record: &[u8]| record.len() >= LARGE_FROM_BYTES && record[0] == Record::SIBLINGS;
        if self.is_for_update
            && (self.decoded.is_some() || is_large_set(record) || self.current().is_some_and(is_large_set))
        {
            return self.add_decoded(Cow::Owned(decode(&keep(), file, 0)?));
        }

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

    /// Like [`MergedRecord::add`], and keeps the merge decoded from then on.
    fn add_decoded(&mut self, record: Cow<'_, Record>) -> Result<bool, EngineError> {
        if let Some(earlier) = self.merged.take() {
            self.decoded = Some(Box::new(decode(&earlier, UPDATED, 0)?));
        }
        match (self.decoded.as_deref_mut(), &*record) {
            (Some(Record::Siblings(all)), Record::Siblings(set)) if all.has_all_of(set) => return Ok(false),
            (Some(all), record) => all.merge(record),
            (None, _) => self.decoded = Some(Box::new(record.into_owned())),
        }
        Ok(true)
    }

    #[inline]
    pub(super) fn add_memtable(&mut self, entries: &TokenEntries<'_>, key: &[u8]) -> Result<(), EngineError> {
        let Some((stored, position)) = entries.get_stored(key) else { return Ok(()) };
        self.position = self.position.max(position);
        match stored {
            StoredRecord::Small(record) => self.add(record, MEMTABLE),
            StoredRecord::Large(large) => match large.decoded() {
                Some(record) if self.is_for_update => self.add_decoded(Cow::Borrowed(record)),
                _ => self.add_with(large.bytes(), MEMTABLE, || large.bytes().clone()),
            },
        }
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
        let is_large = self.decoded.is_some()
            || self.current().is_some_and(|record| record.len() >= REDUNDANT_FROM_BYTES);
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

    /// Replaces an encoded merge with what `filter` leaves of it.
    pub(super) fn filter(
        &mut self,
        filter: impl FnOnce(&Bytes) -> Result<Option<Bytes>, EngineError>,
    ) -> Result<(), EngineError> {
        self.merged = self.merged.as_ref().map(filter).transpose()?.flatten();
        Ok(())
    }

    #[inline]
    pub(super) fn into_bytes(self) -> Option<Bytes> {
        debug_assert!(!self.is_for_update, "the merge may be decoded");
        self.merged
    }

    /// Returns the merge in decoded form. Fails if it is corrupt.
    #[inline]
    pub(super) fn into_record(self) -> Result<Option<Record>, EngineError> {
        match self.decoded {
            Some(record) => Ok(Some(*record)),
            None => self.merged.map(|record| decode(&record, UPDATED, 0)).transpose(),
        }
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
