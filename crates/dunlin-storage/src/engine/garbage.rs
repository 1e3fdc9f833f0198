//! Compaction filter: decides whether an entry is kept, trimmed or dropped.
//!
//! Every compaction purges dead records that exist nowhere else, and trims expired data from the remaining
//! records. A garbage collection ([`CompactionReason::GarbageCollection`]) rewrites a single SSTable and also
//! looks up each key in the table's other SSTables, so it can remove data shadowed by their tombstones
//! without compacting them. Neither changes the merged value of a key, except as the purge rule allows.
//!
//! At most one garbage collection runs per table: two could each drop an entry because the other's input has
//! it.

use super::job::{BackgroundJob, BackgroundJobKind};
use super::table::LsmState;
use crate::compaction::CompactionReason;
use crate::compaction::purge::PurgeRule;
use crate::entry::merge_into;
use crate::error::EngineError;
use crate::read_mode::ReadMode;
use crate::sstable::FilterHash;
use bytes::Bytes;
use dunlin_types::Token;
use dunlin_types::raw_record::RecordView;

/// Compaction filter decision for one entry.
#[derive(PartialEq, Eq, Debug)]
pub(super) enum FilterDecision {
    Unchanged,
    /// Write this shorter record instead.
    Replaced(Bytes),
    /// Drop the entry, because other SSTables already contain or supersede it. Holds the size in bytes that
    /// the key and its merged record still need there.
    Shadowed(usize),
    /// Drop the entry, because it is deleted or expired and old enough to be purged.
    Purged,
}

/// An entry of an SSTable.
#[derive(Clone, Copy)]
pub(super) struct EntryRef<'a> {
    pub(super) token: Token,
    pub(super) key: &'a [u8],
    pub(super) record: &'a [u8],
}

impl BackgroundJob {
    /// Decides whether this flush or compaction keeps, shortens or drops an entry of its inputs.
    pub(super) fn filter_entry(&self, entry: EntryRef<'_>) -> Result<FilterDecision, EngineError> {
        let rule = self.purge.as_deref();
        if let (BackgroundJobKind::Compaction(CompactionReason::GarbageCollection), [input]) =
            (&self.kind, &self.inputs[..])
        {
            return collect(&self.table.state(), input.sequence(), rule, entry);
        }
        if is_purgeable(rule, entry)? && !self.may_exist_elsewhere(entry.token, entry.key) {
            return Ok(FilterDecision::Purged);
        }
        Ok(trim(rule, entry))
    }
}

/// Decides whether a garbage collection (a rewrite of the single SSTable `sequence` without its dead data)
/// keeps, shortens or drops one entry.
///
/// Memtables can only prevent a purge. Their writes shadow nothing here, because they may not be durable yet
/// or may be missing from a snapshot in progress.
pub(super) fn collect(
    state: &LsmState,
    sequence: u64,
    rule: Option<&PurgeRule>,
    entry: EntryRef<'_>,
) -> Result<FilterDecision, EngineError> {
    // Reads and scrub report corruption in other SSTables. It may hide any version of the key, so only trim.
    let Ok(others) = merge_other_copies(state, sequence, entry) else { return Ok(trim(rule, entry)) };
    let Some(others) = others else {
        let purged = is_purgeable(rule, entry)? && !state.memtables_contain(entry.token, entry.key);
        return Ok(if purged { FilterDecision::Purged } else { trim(rule, entry) });
    };
    let mut merged = others.clone();
    merge_into(&mut merged, entry.record, &mut Vec::new(), "a record to be merged")?;
    // Merging this entry changes nothing, so the other SSTables already contain all of it.
    if merged == others {
        return Ok(FilterDecision::Shadowed(remaining_bytes(rule, EntryRef { record: &merged, ..entry })?));
    }
    let merged = rule.and_then(|rule| rule.trim(entry.token, &merged)).unwrap_or_else(|| merged.into());
    Ok(match trim(rule, entry) {
        FilterDecision::Replaced(own) if own.len() <= merged.len() => FilterDecision::Replaced(own),
        _ if merged.len() < entry.record.len() => FilterDecision::Replaced(merged),
        own => own,
    })
}

/// Returns the size of an entry's key and record after purging and removing expired data, assuming that this
/// is the only copy of the key.
pub(super) fn remaining_bytes(rule: Option<&PurgeRule>, entry: EntryRef<'_>) -> Result<usize, EngineError> {
    let kept = if is_purgeable(rule, entry)? { FilterDecision::Purged } else { trim(rule, entry) };
    Ok(kept.bytes(entry))
}

impl FilterDecision {
    /// Returns the bytes of key and record that the table still needs for the entry.
    pub(super) fn bytes(&self, entry: EntryRef<'_>) -> usize {
        match self {
            FilterDecision::Unchanged => entry.key.len() + entry.record.len(),
            FilterDecision::Replaced(record) => entry.key.len() + record.len(),
            FilterDecision::Shadowed(bytes) => *bytes,
            FilterDecision::Purged => 0,
        }
    }
}

fn is_purgeable(rule: Option<&PurgeRule>, entry: EntryRef<'_>) -> Result<bool, EngineError> {
    let Some(rule) = rule else { return Ok(false) };
    let view = RecordView::parse(entry.record)
        .map_err(|e| EngineError::corrupt("a record to be merged", e.offset as u64, e.what))?;
    Ok(rule.allows(entry.token, &view))
}

fn trim(rule: Option<&PurgeRule>, entry: EntryRef<'_>) -> FilterDecision {
    rule.and_then(|rule| rule.trim(entry.token, entry.record))
        .map_or(FilterDecision::Unchanged, FilterDecision::Replaced)
}

/// Merges the versions of a key from all SSTables except one. Returns `None` if none of them has the key.
fn merge_other_copies(
    state: &LsmState,
    except: u64,
    EntryRef { token, key, .. }: EntryRef<'_>,
) -> Result<Option<Vec<u8>>, EngineError> {
    let (hash, mut merged) = (FilterHash::new(token), None::<Vec<u8>>);
    for sstable in state
        .sstables
        .covering(token)
        .filter(|s| s.sequence() != except && s.may_contain(token, hash, ReadMode::Background))
    {
        let add = |record: &[u8]| match &mut merged {
            Some(merged) => merge_into(merged, record, &mut Vec::new(), sstable.path()),
            None => {
                merged = Some(record.to_vec());
                Ok(())
            }
        };
        sstable.get_with(token, key, ReadMode::Background, add)?.transpose()?;
    }
    Ok(merged)
}
