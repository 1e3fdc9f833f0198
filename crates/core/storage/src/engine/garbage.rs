//! Compaction filter: decides whether an entry is kept, trimmed or dropped.
//!
//! Every compaction purges dead records that exist nowhere else, and trims expired data from the remaining
//! records. A garbage collection ([`CompactionReason::GarbageCollection`]) rewrites a single SSTable and also
//! looks up each key in the table's other SSTables, so it can remove data shadowed by their tombstones
//! without compacting them. Neither changes the merged value of a key, except as the purge rule allows.
//! Every job also removes the data of dropped columns.
//!
//! Before that, every job drops what the range tombstones in its inputs cover. A garbage collection also applies
//! those in the other SSTables.
//!
//! At most one garbage collection runs per table: two could each drop an entry because the other's input has
//! it.

use super::job::BackgroundJob;
use super::merged_record::MergedRecord;
use super::partition_head::{PartitionHead, WantedRows};
use super::state::LsmState;
use crate::LogPosition;
use crate::compaction::CompactionReason;
use crate::compaction::purge::PurgeRule;
use crate::entry::{corrupt_record, merge_into};
use crate::error::EngineError;
use crate::members::split_member;
use crate::options::ReadMode;
use crate::range_filter::RangeFilter;
use crate::sstable::SsTable;
use bytes::Bytes;
use dunlin_types::partition::key::is_row;
use dunlin_types::record::raw::RecordView;
use dunlin_types::record::trim::trim_dropped;
use dunlin_types::schema::ColumnId;
use dunlin_types::{Record, Token};
use std::sync::Arc;

/// Compaction filter decision for one entry.
#[derive(PartialEq, Eq, Debug)]
pub(super) enum FilterDecision {
    Unchanged,
    /// Write this trimmed record instead. If it includes the versions in other SSTables, it takes over the log
    /// position of their last change, because a later garbage collection may drop them.
    Replaced(Bytes, LogPosition),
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
    /// Prepares `filter` for the next entry of the inputs.
    pub(super) fn prepare_filter(&self, filter: &mut RangeFilter, token: Token, key: &[u8]) {
        if self.has_reason(CompactionReason::GarbageCollection) {
            load_range_tombstones(&self.table.peek_state(), filter, token, key);
        }
    }

    /// Decides whether this flush or compaction keeps, shortens or drops an entry that a part has merged from `inputs`.
    pub(super) fn filter_entry(
        &self,
        inputs: &[Arc<SsTable>],
        entry: EntryRef<'_>,
    ) -> Result<FilterDecision, EngineError> {
        let decision = self.purge_entry(inputs, entry)?;
        if decision == FilterDecision::Purged {
            self.assert_purgeable(entry.token, &view(entry.record)?);
        }

        if self.dropped_columns.is_empty() {
            return Ok(decision);
        }
        remove_dropped(&self.table.state(), |s| contains(inputs, s), &self.dropped_columns, entry, decision)
    }

    /// Asserts what every purged record must satisfy, whichever kind of compaction has chosen it.
    fn assert_purgeable(&self, token: Token, record: &RecordView) {
        let rule = self.purge.as_deref().expect("only a job with a purge rule purges");
        assert!(record.dead_at.is_some_and(|at| at <= rule.now), "a live value is never purged");
        assert!(
            rule.horizon(token).is_some_and(|horizon| record.written_max < horizon),
            "invariant R8: only what was written before the horizon is purged"
        );
    }

    fn purge_entry(
        &self,
        inputs: &[Arc<SsTable>],
        entry: EntryRef<'_>,
    ) -> Result<FilterDecision, EngineError> {
        let rule = self.purge.as_deref();
        if self.has_reason(CompactionReason::GarbageCollection)
            && let [input] = inputs
        {
            return collect(&self.table.state(), input.sequence, rule, entry);
        }
        let is_exact = self.has_reason(CompactionReason::Expired);
        if is_purgeable(rule, entry)?
            && !is_needed(&self.table.state(), |s| contains(inputs, s), is_exact, entry)?
        {
            return Ok(FilterDecision::Purged);
        }
        Ok(trim(rule, entry))
    }
}

fn contains(sstables: &[Arc<SsTable>], sequence: u64) -> bool {
    sstables.iter().any(|sstable| sstable.sequence == sequence)
}

/// Removes the data of the `dropped` columns from what `decision` keeps of an entry.
pub(super) fn remove_dropped(
    state: &LsmState,
    is_input: impl Fn(u64) -> bool,
    dropped: &[ColumnId],
    entry: EntryRef<'_>,
    decision: FilterDecision,
) -> Result<FilterDecision, EngineError> {
    let (kept, changed) = match &decision {
        FilterDecision::Unchanged => (entry.record, LogPosition::default()),
        FilterDecision::Replaced(record, changed) => (&record[..], *changed),
        FilterDecision::Shadowed(_) | FilterDecision::Purged => return Ok(decision),
    };
    let Some(trimmed) = trim_dropped(kept, dropped) else { return Ok(decision) };
    // Invariant R9: the smaller copy of a sibling wins a merge, so this one could displace a folded one elsewhere.
    if trimmed.first() == Some(&Record::SIBLINGS) && is_needed(state, is_input, true, entry)? {
        return Ok(decision);
    }
    Ok(FilterDecision::Replaced(trimmed, changed))
}

/// Gives `filter` the range tombstones that any SSTable has for the partition of `key`, unless it has them.
pub(super) fn load_range_tombstones(state: &LsmState, filter: &mut RangeFilter, token: Token, key: &[u8]) {
    if let Some((prefix, _)) = split_member(key).filter(|(prefix, _)| *prefix != filter.prefix()) {
        // If they cannot be read, the rows are kept.
        let empty = || PartitionHead::new(token, prefix, WantedRows::All);
        *filter = empty().with_sstables(state, ReadMode::Background).unwrap_or_else(|_| empty()).filter();
    }
}

/// Returns whether a dead record must be kept for data outside a job's inputs: another version of its key or,
/// if it holds range tombstones, a row that is old enough to be covered (invariant R4).
///
/// Every write is in one of the memtables or SSTables of `state`, regardless of concurrent flushes. With
/// `is_exact`, a key that a Bloom filter may contain is looked up.
fn is_needed(
    state: &LsmState,
    is_input: impl Fn(u64) -> bool,
    is_exact: bool,
    EntryRef { token, key, record }: EntryRef<'_>,
) -> Result<bool, EngineError> {
    let covers_until = match record.first() {
        Some(&Record::RANGE_TOMBSTONES) => Some(view(record)?.written_max),
        _ => None,
    };
    let in_memtables = state.with_memtable_entries(token, |all| {
        all.iter()
            .any(|entries| entries.get(key).is_some() || Some(*entries.written().start()) <= covers_until)
    });

    let mode = ReadMode::Background;
    // The filter is by partition, so it says little about one row of a partition.
    let may_have_key = |s: &SsTable| match split_member(key) {
        None if !is_exact => true,
        Some((_, suffix)) if is_row(suffix) && !s.statistics.may_have_rows(suffix, suffix) => false,
        _ => s.get_with(token, key, mode, |_| ()) != Ok(None),
    };
    let mut others = state
        .sstables
        .covering(token)
        .filter(|s| !is_input(s.sequence) && s.may_contain(token, Some(key), mode));
    Ok(in_memtables || others.any(|s| Some(s.statistics.written_min) <= covers_until || may_have_key(s)))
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
    let Some((others, changed)) = others else {
        let purged = is_purgeable(rule, entry)?
            && match entry.record.first() {
                Some(&Record::RANGE_TOMBSTONES) => !is_needed(state, |s| s == sequence, false, entry)?,
                _ => !state.memtables_contain(entry.token, entry.key),
            };
        return Ok(if purged { FilterDecision::Purged } else { trim(rule, entry) });
    };

    let mut merged = others.to_vec();
    merge_into(&mut merged, entry.record, &mut Vec::new(), "a record to be merged")?;
    // Merging this entry changes nothing, so the other SSTables already contain all of it.
    if merged[..] == others[..] {
        return Ok(FilterDecision::Shadowed(remaining_bytes(rule, EntryRef { record: &merged, ..entry })?));
    }

    // A concurrent compaction may purge a range tombstone that is older than all of this SSTable, so cells that
    // it could cover must not be copied here.
    if split_member(entry.key).is_some() && view(&merged)?.written_min < view(entry.record)?.written_min {
        return Ok(trim(rule, entry));
    }

    let merged = rule.and_then(|rule| rule.trim(entry.token, &merged)).unwrap_or_else(|| merged.into());
    let own = trim(rule, entry);
    Ok(match &own {
        FilterDecision::Replaced(trimmed, _) if trimmed.len() <= merged.len() => own,
        _ if merged.len() < entry.record.len() => FilterDecision::Replaced(merged, changed),
        _ => own,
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
            FilterDecision::Replaced(record, _) => entry.key.len() + record.len(),
            FilterDecision::Shadowed(bytes) => *bytes,
            FilterDecision::Purged => 0,
        }
    }
}

fn is_purgeable(rule: Option<&PurgeRule>, entry: EntryRef<'_>) -> Result<bool, EngineError> {
    let Some(rule) = rule else { return Ok(false) };
    Ok(rule.allows(entry.token, &view(entry.record)?))
}

fn view(record: &[u8]) -> Result<RecordView, EngineError> {
    RecordView::parse(record).map_err(corrupt_record)
}

fn trim(rule: Option<&PurgeRule>, entry: EntryRef<'_>) -> FilterDecision {
    rule.and_then(|rule| rule.trim(entry.token, entry.record)).map_or(FilterDecision::Unchanged, |trimmed| {
        FilterDecision::Replaced(trimmed, LogPosition::default())
    })
}

/// Merges the versions of a key from all SSTables except one, with the log position of their last change.
/// Returns `None` if none of them has the key.
fn merge_other_copies(
    state: &LsmState,
    except: u64,
    EntryRef { token, key, .. }: EntryRef<'_>,
) -> Result<Option<(Bytes, LogPosition)>, EngineError> {
    let mut merged = MergedRecord::default();
    let mut changed = LogPosition::default();
    for sstable in state
        .sstables
        .covering(token)
        .filter(|s| s.sequence != except && s.may_contain(token, Some(key), ReadMode::Background))
    {
        let add = |record: &[u8]| merged.add(record, &sstable.path);
        if sstable.get_with(token, key, ReadMode::Background, add)?.transpose()?.is_some() {
            changed = changed.max(sstable.changed(token, key, ReadMode::Background)?);
        }
    }
    Ok(merged.into_bytes().map(|merged| (merged, changed)))
}
