//! Slices: bounded reads of one partition's rows, in either direction.
//!
//! Everything that a slice takes from a memtable is read under one acquisition of the shard lock, under which
//! bundles are applied too. So a slice sees a bundle whole or not at all (invariant R5). SSTables are read without
//! that lock.

use super::Engine;
use super::merged_record::MergedRecord;
use super::partition_head::{PartitionHead, WantedRows};
use super::redundant::KnownRedundant;
use super::state::LsmState;
use crate::cursor::{ANY_TIME, ConcatCursor, Cursor, Direction, SeekPosition};
use crate::entry::MergingCursor;
use crate::error::EngineError;
use crate::members::{is_prefix, member_key};
use crate::memtable::{BatchCursor, EntryBatch, EntryPositions, TokenEntries};
use crate::options::ReadMode;
use crate::range_filter::{HIDDEN_ENTRIES_MAX, RangeFilter};
use crate::sstable::{SsTable, SstCursor};
use crate::{EngineRead, LogPosition};
use bytes::Bytes;
use dunlin_types::partition::key::ROW;
use dunlin_types::partition::{Cut, KeyRange, Slice};
use dunlin_types::record::BundleWriter;
use dunlin_types::{KeyRef, Token};
use smallvec::SmallVec;
use std::sync::Arc;

/// Number of SSTables up to which a slice opens all at once.
const UNCHAINED_SSTABLES_MAX: usize = 4;

impl Engine {
    /// Reads a slice of the partition with the prefix `at`. The result is an encoded bundle, unless that would be
    /// empty and complete.
    ///
    /// The bundle has a cut if a further row exceeds the slice's limits. It also has one, and possibly no row,
    /// after some thousand rows that range tombstones cover and that could not be skipped, and after
    /// [`slice_tombstone_bytes`](crate::EngineOptions::slice_tombstone_bytes) of range tombstones.
    ///
    /// # Errors
    ///
    /// Fails like [`Engine::read`], and if the prefix or the slice is not valid.
    pub fn slice(&self, at: KeyRef<'_>, slice: &Slice, mode: ReadMode) -> Result<EngineRead, EngineError> {
        if !is_prefix(at.key) || !slice.is_valid() {
            return Err(EngineError::Malformed { what: "partition prefix or slice", offset: 0 });
        }
        let state = self.peek_state(at.table)?;
        let (record, position) = read(&state, at, slice, self.options.slice_tombstone_bytes, mode)?;
        Ok(EngineRead { record, visible_at: self.visible_at(position) })
    }
}

fn read(
    state: &LsmState,
    KeyRef { token, key: prefix, .. }: KeyRef<'_>,
    slice: &Slice,
    tombstone_bytes: usize,
    mode: ReadMode,
) -> Result<(Option<Bytes>, LogPosition), EngineError> {
    let mut sstables: SmallVec<&Arc<SsTable>, 16> =
        state.sstables.to_search(token, Some(prefix), mode).collect();
    let mut head =
        PartitionHead::new(token, prefix, WantedRows::Slice(slice, tombstone_bytes)).with_statics();
    sstables.iter().try_for_each(|sstable| head.add_sstable(sstable, mode))?;

    // Only after the head was read: an SSTable without a wanted row may have a range tombstone that covers one.
    if let Some((first, last)) = slice.ranges.first().zip(slice.ranges.last()) {
        sstables.retain(|sstable| sstable.statistics.may_have_rows(&first.start, &last.end));
    }

    let mut out = BundleWriter::new(slice.reversed);
    let redundant = state.redundant.begin();
    let (mut rows, copied) = state.with_memtable_entries(token, |memtables| {
        memtables.iter().try_for_each(|entries| head.add_memtable(entries))?;
        let direction = if slice.reversed { Direction::Descending } else { Direction::Ascending };
        let cut = head.finish();
        let filter = head.filter();
        let position = head.position;
        let mut rows = RowReader { token, prefix, slice, direction, filter, position, cut };
        head.write(&mut rows.filter, &mut out)?;
        let copied = rows.read_memtables(memtables, sstables.is_empty().then_some(&mut out))?;
        Ok::<_, EngineError>((rows, copied))
    })?;

    rows.read_sstables(copied, &sstables, redundant, mode, &mut out)?;
    let is_empty = out.is_empty() && rows.cut.is_none();
    Ok(((!is_empty).then(|| out.finish(rows.cut.as_ref())), rows.position))
}

/// Arranges SSTables in sequences in which all rows of one are read before those of the next. A slice with a limit
/// then opens only the first few, such as the latest windows of a time series.
fn chains(sstables: &[&Arc<SsTable>], direction: Direction) -> Vec<Vec<Arc<SsTable>>> {
    let bounds = |sstable: &SsTable| {
        let (min, max) = (sstable.statistics.row_min, sstable.statistics.row_max);
        if direction == Direction::Ascending { (min, max) } else { (!max, !min) }
    };
    let mut sorted: Vec<Arc<SsTable>> = sstables.iter().copied().cloned().collect();
    sorted.sort_by_key(|sstable| bounds(sstable));
    let mut chains: Vec<Vec<Arc<SsTable>>> = Vec::new();
    for sstable in sorted {
        let (start, _) = bounds(&sstable);
        match chains.iter().position(|chain| chain.last().is_some_and(|last| bounds(last).1 < start)) {
            Some(at) => chains[at].push(sstable),
            None => chains.push(vec![sstable]),
        }
    }
    chains
}

/// Rows from the memtables that remain to be merged with those of the SSTables.
enum CopiedRows<'a> {
    /// The result is complete.
    Done,
    /// The slice is of the one row with this suffix.
    One(&'a [u8], MergedRecord),
    /// The slice begins at this position.
    Many(SeekPosition, EntryBatch),
}

/// Read of the rows of a slice.
struct RowReader<'a> {
    token: Token,
    prefix: &'a [u8],
    slice: &'a Slice,
    direction: Direction,
    filter: RangeFilter,
    /// Log position of the last synced write that the result depends on.
    position: LogPosition,
    /// Position beyond which some source has not been read.
    cut: Option<Cut>,
}

impl<'a> RowReader<'a> {
    /// Copies the memtables' rows. If there is no other source, `out` is given and may take them directly.
    fn read_memtables(
        &mut self,
        memtables: &[TokenEntries<'_>],
        out: Option<&mut BundleWriter>,
    ) -> Result<CopiedRows<'a>, EngineError> {
        let RowReader { token, prefix, slice, direction, .. } = *self;
        let Some(first) = direction.first(&slice.ranges) else { return Ok(CopiedRows::Done) };

        // A single row is looked up, which needs no cursors.
        if let Some(suffix) = first.as_single().filter(|_| slice.ranges.len() == 1) {
            let key = member_key(prefix, suffix);
            let mut row = MergedRecord::default();
            memtables.iter().try_for_each(|entries| row.add_memtable(entries, &key))?;
            return Ok(CopiedRows::One(suffix, row));
        }

        let from = SeekPosition { token, key: member_key(prefix, direction.start(first)) };
        if let Some(out) = out {
            self.visit_memtables(memtables, &from.key, |key, row| out.push(&key[prefix.len()..], row))?;
            return Ok(CopiedRows::Done);
        }

        let mut batch = EntryBatch::default();
        self.visit_memtables(memtables, &from.key, |key, row| {
            batch.push(token, key, row, EntryPositions::default())
        })?;
        Ok(CopiedRows::Many(from, batch))
    }

    /// Like [`RowReader::visit`], for the merged rows of `memtables` from the bound `from`.
    fn visit_memtables(
        &mut self,
        memtables: &[TokenEntries<'_>],
        from: &[u8],
        visitor: impl FnMut(&[u8], &[u8]),
    ) -> Result<(), EngineError> {
        let direction = self.direction;
        if let [only] = memtables {
            return self.visit(only.cursor(from, direction), visitor);
        }
        let cursors = memtables.iter().map(|entries| Box::new(entries.cursor(from, direction)));
        self.visit(MergingCursor::with_direction(cursors, direction)?, visitor)
    }

    fn read_sstables(
        &mut self,
        copied: CopiedRows<'_>,
        sstables: &[&Arc<SsTable>],
        redundant: KnownRedundant<'_>,
        mode: ReadMode,
        out: &mut BundleWriter,
    ) -> Result<(), EngineError> {
        let RowReader { token, prefix, direction, .. } = *self;
        match copied {
            CopiedRows::Done => {}
            CopiedRows::One(suffix, mut row) => {
                let key = member_key(prefix, suffix);
                sstables
                    .iter()
                    .try_for_each(|sstable| row.add_sstable(sstable, (token, &key), redundant, mode))?;
                self.position = self.position.max(row.position);
                if let Some(stored) = row.current()
                    && let Some(row) = self.filter.apply(&key, stored)?
                {
                    out.push(suffix, row);
                }
            }
            CopiedRows::Many(from, batch) => {
                let open = |sstable: &&Arc<SsTable>| -> Box<dyn Cursor> {
                    Box::new(SstCursor::within_token(Arc::clone(sstable), from.clone(), direction, mode))
                };
                let open_chain = |chain: Vec<Arc<SsTable>>| -> Box<dyn Cursor> {
                    let from = from.clone();
                    let cursors = chain
                        .into_iter()
                        .map(move |s| SstCursor::within_token(s, from.clone(), direction, mode));
                    Box::new(ConcatCursor::new(cursors).within(member_key(prefix, &[ROW])))
                };

                let (single, chained) = if sstables.len() <= UNCHAINED_SSTABLES_MAX {
                    (sstables, Vec::new())
                } else {
                    (&sstables[..0], chains(sstables, direction))
                };
                let cursors = single.iter().map(open).chain(chained.into_iter().map(open_chain));
                let cursors = cursors.chain([Box::new(BatchCursor::over(batch)) as Box<dyn Cursor>]);
                let cursor = MergingCursor::with_direction(cursors, direction)?;
                self.visit(cursor, |key, row| out.push(&key[prefix.len()..], row))?;
            }
        }
        Ok(())
    }

    /// Calls `visitor` with the key and record of each row of the slice up to the cut, and moves the cut nearer
    /// if a limit is reached first.
    fn visit(
        &mut self,
        mut cursor: impl Cursor,
        mut visitor: impl FnMut(&[u8], &[u8]),
    ) -> Result<(), EngineError> {
        let RowReader { prefix, slice, direction, .. } = *self;
        let mut ranges = &slice.ranges[..];
        let mut rows = 0;
        let mut bytes = 0;
        let mut hidden = 0;
        // Whether the cursor has reached the first of `ranges`.
        let mut is_wanted = false;
        // Takes effect only if more may follow, which saves the coordinator a read that finds nothing.
        let mut limit: Option<Cut> = None;

        while cursor.advance()? {
            let is_read = |suffix: &&[u8]| self.cut.as_ref().is_none_or(|cut| cut.includes(suffix));
            let Some(suffix) = cursor.key().strip_prefix(prefix).filter(is_read) else { break };
            let is_passed = |range: &KeyRange| !direction.precedes(suffix, direction.end(range));
            if direction.first(ranges).is_some_and(is_passed) {
                direction.skip_while(&mut ranges, is_passed);
                is_wanted = false;
            }
            let Some(start) = direction.first(ranges).map(|range| direction.start(range)) else { break };

            is_wanted = is_wanted || !direction.precedes(suffix, start);
            if is_wanted && let Some(row) = self.filter.apply(cursor.key(), cursor.record())? {
                if limit.is_some() {
                    self.cut = limit.take();
                    break;
                }
                visitor(cursor.key(), row);
                self.position = self.position.max(cursor.position());
                rows += 1;
                bytes += suffix.len() + row.len();
                if rows == slice.rows || bytes >= slice.bytes as usize {
                    limit = Some(Cut::after_row(suffix, slice.reversed));
                }
                continue;
            }

            // Entries that are not returned have a limit too, or the work of one read would be unbounded.
            hidden += 1;
            if hidden == HIDDEN_ENTRIES_MAX {
                self.cut = Some(Cut::after_row(suffix, slice.reversed));
                break;
            }
            if is_wanted {
                self.filter.skip_covered(&mut cursor, direction)
            } else {
                cursor.skip(&member_key(prefix, start), ANY_TIME)
            }
        }

        self.cut = self.cut.take().map(|cut| limit.unwrap_or(cut));
        Ok(())
    }
}
