//! In-memory index of the counted hints, by which a fallback replica finds those of a row in its segment files.
//! Free of I/O.
//!
//! The files are the only copy, so a read never shows a hint that was delivered, and that no longer holds back purging.

use super::target::QueueTarget;
use bytes::Bytes;
use dunlin_peers::message::hints::Hint;
use dunlin_types::partition::key::{self, ROW, STATICS};
use dunlin_types::partition::{KeyRange, Slice};
use dunlin_types::{Hlc, KeyAddress, Record};
use parking_lot::Mutex;
use std::borrow::Borrow;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Estimated size in bytes of the entry of a row, without its key and frames.
const ROW_BYTES: usize = 128;

/// A segment file: its queue and its number.
pub(super) type SegmentId = (QueueTarget, u64);

/// Address of a row, or of a record of range tombstones.
pub(super) type RowAddress = KeyAddress<Box<[u8]>>;

/// Place of one hint in the segment files.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Frame {
    pub segment: Arc<SegmentId>,
    pub offset: u64,
    pub length: usize,
}

/// The index of one node.
#[derive(Default)]
pub(super) struct HintIndex {
    /// Workers never take this lock, because the removal of a segment visits every row.
    entries: Mutex<IndexEntries>,
    /// Estimated size of the entries.
    bytes: AtomicUsize,
}

#[derive(Default)]
struct IndexEntries {
    rows: BTreeMap<RowAddress, RowHints>,
    segments: BTreeSet<Arc<SegmentId>>,
}

/// The hints of one row.
struct RowHints {
    /// Their places, in the order in which they were added.
    frames: Vec<Frame>,
    /// Latest timestamp that any of them has had for the row.
    written_max: Hlc,
}

impl HintIndex {
    /// Returns the estimated size of the index in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Adds the counted hints among `hints`. Each has the bytes of its frame, relative to `offset` in the segment.
    /// The rows of a bundle become visible together (invariant R5).
    pub fn add(&self, segment: SegmentId, offset: u64, hints: &[(Range<usize>, impl Borrow<Hint>)]) {
        let mut entries = self.entries.lock();
        let segment = entries.segments.get(&segment).cloned().unwrap_or_else(|| Arc::new(segment));
        entries.segments.insert(Arc::clone(&segment));

        for (bytes, hint) in hints {
            let hint: &Hint = hint.borrow();
            if !hint.is_counted {
                continue;
            }

            let frame = Frame {
                segment: Arc::clone(&segment),
                offset: offset + bytes.start as u64,
                length: bytes.len(),
            };
            for (row, record) in rows_of(hint) {
                let of_row = entries.rows.entry(row).or_insert_with_key(|row| {
                    self.bytes.fetch_add(ROW_BYTES + row.key.len(), Ordering::Relaxed);
                    RowHints { frames: Vec::with_capacity(1), written_max: Hlc::default() }
                });
                of_row.frames.push(frame.clone());
                of_row.written_max = of_row.written_max.max(record.written_max());
                self.bytes.fetch_add(size_of::<Frame>(), Ordering::Relaxed);
            }
        }
    }

    /// Removes the hints of these segments of a queue.
    pub fn remove_segments(&self, target: QueueTarget, numbers: &[u64]) {
        let mut entries = self.entries.lock();
        let IndexEntries { rows, segments } = &mut *entries;
        let removed: BTreeSet<_> =
            numbers.iter().filter_map(|number| segments.take(&(target, *number))).collect();
        if !removed.is_empty() {
            rows.retain(|row, hints| {
                self.retain(row, &mut hints.frames, |frame| !removed.contains(&frame.segment))
            });
        }
    }

    /// Forgets hints of a row that add nothing to its later ones. They are still delivered.
    pub fn remove_superseded(&self, row: &RowAddress, superseded: &BTreeSet<Frame>) {
        let rows = &mut self.entries.lock().rows;
        if rows
            .get_mut(row)
            .is_some_and(|hints| !self.retain(row, &mut hints.frames, |frame| !superseded.contains(frame)))
        {
            rows.remove(row);
        }
    }

    /// Keeps some frames of a row, and returns whether any remains. If not, the caller must remove the row.
    fn retain(&self, row: &RowAddress, frames: &mut Vec<Frame>, keep: impl Fn(&Frame) -> bool) -> bool {
        let before = frames.len();
        frames.retain(keep);
        frames.shrink_to(2 * frames.len());

        let of_row = if frames.is_empty() { ROW_BYTES + row.key.len() } else { 0 };
        self.bytes.fetch_sub(of_row + (before - frames.len()) * size_of::<Frame>(), Ordering::Relaxed);
        !frames.is_empty()
    }

    /// Returns the hints of the record at `at`, if it has any.
    pub fn find_key(&self, at: &KeyAddress) -> Option<(RowAddress, Vec<Frame>)> {
        let row = row_address(at, &[]);
        let frames = self.entries.lock().rows.get(&row)?.frames.clone();
        Some((row, frames))
    }

    /// Returns the hints for a valid slice of the partition `at`: those of all its range tombstones and its static row,
    /// and then those of the rows in the order of the slice, for one row more than its limit.
    pub fn find_slice(&self, at: &KeyAddress, slice: &Slice) -> Vec<(RowAddress, Vec<Frame>)> {
        let entries = self.entries.lock();
        let within =
            |range: &KeyRange| entries.rows.range(row_address(at, &range.start)..row_address(at, &range.end));
        let mut found: Vec<_> =
            within(&KeyRange { start: Bytes::new(), end: Bytes::from_static(&[ROW]) }).collect();

        let rows = slice.ranges.iter().flat_map(within);
        let limit = slice.rows as usize + 1;
        if slice.reversed {
            found.extend(rows.rev().take(limit));
        } else {
            found.extend(rows.take(limit));
        }
        found.into_iter().map(|(row, hints)| (row.clone(), hints.frames.clone())).collect()
    }

    /// Returns the latest timestamp of the rows that `hint` writes or deletes. If its table `is_clustered`, all range
    /// tombstones of the partition count too.
    pub fn written_max(&self, hint: &Hint, is_clustered: bool) -> Option<Hlc> {
        let written = rows_of(hint);
        let rows = &self.entries.lock().rows;
        let of_rows = written.iter().filter_map(|(row, _)| Some(rows.get(row)?.written_max)).max();
        let Some((prefix, _)) = key::split(hint.at.key.as_bytes()).filter(|_| is_clustered) else {
            return of_rows;
        };

        let tombstones = KeyRange { start: Bytes::new(), end: Bytes::from_static(&[STATICS]) };
        let mut ranges = vec![&tombstones];
        for (_, record) in &written {
            if let Record::RangeTombstones(deleted) = record {
                ranges.extend(deleted.intervals().iter().map(|(range, _)| range));
            }
        }

        let KeyAddress { table, token, .. } = hint.at;
        let address = |suffix: &[u8]| RowAddress { table, token, key: [prefix, suffix].concat().into() };
        let within = ranges.iter().flat_map(|range| rows.range(address(&range.start)..address(&range.end)));
        within.map(|(_, hints)| hints.written_max).max().max(of_rows)
    }
}

fn rows_of(hint: &Hint) -> Vec<(RowAddress, &Record)> {
    match &hint.record {
        Record::Bundle(bundle) => {
            bundle.members().iter().map(|(suffix, record)| (row_address(&hint.at, suffix), record)).collect()
        }
        record => vec![(row_address(&hint.at, &[]), record)],
    }
}

fn row_address(at: &KeyAddress, suffix: &[u8]) -> RowAddress {
    KeyAddress { table: at.table, token: at.token, key: [at.key.as_bytes(), suffix].concat().into() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_types::record::SiblingSet;
    use dunlin_types::{HostId, Key, Micros, TableId, Token};

    #[test]
    fn only_counted_hints_are_indexed_and_their_memory_is_released() {
        let at = KeyAddress { table: TableId(1), token: Token(2), key: Key::new("k").unwrap() };
        let mut frames = Vec::new();
        for is_counted in [true, false, true] {
            let record = Record::Siblings(SiblingSet::default());
            let hint =
                Hint { created: Micros(1), marks: Default::default(), at: at.clone(), record, is_counted };
            frames.push((frames.len()..frames.len() + 1, hint));
        }
        let target = QueueTarget::Node(HostId([1; 16]));
        let index = HintIndex::default();
        for number in [1, 2] {
            index.add((target, number), 0, &frames);
        }

        let (row, found) = index.find_key(&at).unwrap();
        assert_eq!(found.len(), 4);
        index.remove_superseded(&row, &[found[2].clone()].into());
        index.remove_segments(target, &[1]);
        assert!(index.find_key(&at).unwrap().1 == found[3..]);

        index.remove_segments(target, &[2]);
        assert!(index.find_key(&at).is_none());
        assert_eq!(index.bytes.load(Ordering::Relaxed), 0);
    }
}
