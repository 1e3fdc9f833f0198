//! Merges the counted hints of a key or a slice, which the [index](super::index) finds in the segment files.

use super::index::{Frame, HintIndex, RowAddress};
use super::queue::HintFrameReader;
use bytes::Bytes;
use dunlin_peers::message::hints::Hint;
use dunlin_types::partition::{Cut, Slice, key};
use dunlin_types::record::Bundle;
use dunlin_types::{KeyAddress, Micros, Record};
use std::collections::BTreeSet;
use std::io;

/// State of one read. Its methods block on disk I/O.
pub(super) struct HintReader<'a> {
    pub index: &'a HintIndex,
    pub files: HintFrameReader<'a>,
    /// Returns whether the read may show a hint.
    pub is_visible: &'a dyn Fn(&Hint) -> bool,
    /// Returns whether the deadline has passed. The read then fails with [`io::ErrorKind::TimedOut`].
    pub is_late: &'a dyn Fn() -> bool,
}

/// The merge of some hints of one row.
struct HintedRow<'a> {
    record: Record,
    /// Creation time of the latest hint.
    latest: Micros,
    /// The hints that are not known to be superseded.
    frames: Vec<&'a Frame>,
}

impl HintReader<'_> {
    pub fn key(&mut self, at: &KeyAddress) -> io::Result<Option<Record>> {
        self.index.find_key(at).map_or(Ok(None), |(row, frames)| self.merge(&row, frames))
    }

    pub fn slice(&mut self, at: &KeyAddress, slice: &Slice) -> io::Result<Option<Record>> {
        let mut members = Vec::new();
        let mut cut = None;
        let mut rows = 0;
        let mut bytes = 0;

        for (row, frames) in self.index.find_slice(at, slice) {
            let suffix = Bytes::copy_from_slice(&row.key[at.key.as_bytes().len()..]);
            if rows == slice.rows || bytes >= slice.bytes as usize {
                cut = Some(Cut::before_row(&suffix, slice.reversed));
                break;
            }

            let record = match self.merge(&row, frames)? {
                Some(Record::RangeTombstones(all)) => Some(all.clipped(&slice.ranges))
                    .filter(|some| !some.is_empty())
                    .map(Record::RangeTombstones),
                record => record,
            };
            if key::is_row(&suffix) {
                rows += 1;
                bytes += suffix.len() + record.as_ref().map_or(0, Record::approximate_size);
            }
            members.extend(record.map(|record| (suffix, record)));
        }
        Ok((!members.is_empty() || cut.is_some()).then(|| Record::Bundle(Bundle::new(members, cut))))
    }

    /// Merges the hints of a row. Those that are found to be superseded are not read again, so that a row which is
    /// updated throughout an outage does not become ever slower to read.
    fn merge(&mut self, row: &RowAddress, mut frames: Vec<Frame>) -> io::Result<Option<Record>> {
        let mut merged: Option<Record> = None;
        let mut latest = Micros(0);

        // A hint supersedes none in another queue, which may remain when its own is gone.
        frames.sort();
        for of_queue in frames.chunk_by(|a, b| a.segment.0 == b.segment.0) {
            let mut superseded = BTreeSet::new();
            let found = self.merge_halves(row, of_queue, &mut superseded);
            // Also after a timeout, so that the next read gets further.
            self.index.remove_superseded(row, &superseded);

            let Some(mut found) = found? else { continue };
            if let Some(others) = &merged {
                found.record.merge(others);
            }
            merged = Some(found.record);
            latest = latest.max(found.latest);
        }

        // Otherwise a partial write with this context could find these versions on no owner, take them for purged, and
        // leave the cells that it should remove.
        if let Some(Record::Siblings(set)) = &mut merged {
            set.note_hinted(latest);
        }
        Ok(merged)
    }

    /// Merges the hints of one queue, given oldest first. A merge copies both records, so adding one hint at a time would
    /// take quadratic time if each adds an element to a collection.
    fn merge_halves<'f>(
        &mut self,
        row: &RowAddress,
        frames: &'f [Frame],
        superseded: &mut BTreeSet<Frame>,
    ) -> io::Result<Option<HintedRow<'f>>> {
        let (earlier, later) = match frames {
            [] => return Ok(None),
            [frame] => return self.row_in(frame, row),
            _ => frames.split_at(frames.len() / 2),
        };
        let earlier = self.merge_halves(row, earlier, superseded)?;
        let Some(later) = self.merge_halves(row, later, superseded)? else { return Ok(earlier) };
        let Some(mut merged) = earlier else { return Ok(Some(later)) };

        merged.record.merge(&later.record);
        if merged.record == later.record {
            superseded.extend(merged.frames.drain(..).cloned());
        }
        merged.frames.extend(later.frames);
        merged.latest = merged.latest.max(later.latest);
        Ok(Some(merged))
    }

    /// Reads a row from one hint.
    fn row_in<'f>(&mut self, frame: &'f Frame, row: &RowAddress) -> io::Result<Option<HintedRow<'f>>> {
        if (self.is_late)() {
            return Err(io::ErrorKind::TimedOut.into());
        }
        let Some(hint) = self.files.read(frame)?.filter(|hint| (self.is_visible)(hint)) else {
            return Ok(None);
        };

        let record = match &hint.record {
            Record::Bundle(bundle) => {
                row.key.strip_prefix(hint.at.key.as_bytes()).and_then(|suffix| bundle.get(suffix))
            }
            record => Some(record),
        };
        // A copy through the encoding, because a clone would keep the whole frame in memory.
        let copy = record.and_then(|record| Record::decode(&record.to_bytes()).ok());
        Ok(copy.map(|record| HintedRow { record, latest: hint.created, frames: vec![frame] }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hints::pending::PendingHints;
    use crate::hints::queue::{OpenHintSegment, append};
    use crate::hints::segment::HEADER_BYTES;
    use crate::hints::target::QueueTarget;
    use dunlin_testkit::fs::{FsOperationKind, MemFs};
    use dunlin_types::record::LwwRecord;
    use dunlin_types::{Durability, HostId, Key, RecordValue, TableId, Token};
    use std::cell::Cell;

    const TARGETS: [QueueTarget; 2] =
        [QueueTarget::Node(HostId([1; 16])), QueueTarget::Node(HostId([2; 16]))];

    fn address() -> KeyAddress {
        KeyAddress { table: TableId(1), token: Token(2), key: Key::new("k").unwrap() }
    }

    fn version(written: u64) -> Record {
        let value = RecordValue { written: Micros(written), expires: None, data: Some("v".into()) };
        Record::Latest(LwwRecord::new(HostId([7; 16]), value))
    }

    /// Stores the versions 1 to 100 of one key for each target.
    fn store(targets: &[QueueTarget]) -> (MemFs, HintIndex) {
        let mut pending = PendingHints::default();
        for record in (1..=100).map(version) {
            pending.add(Hint {
                created: Micros(1),
                marks: Default::default(),
                at: address(),
                record,
                is_counted: true,
            });
        }

        let (fs, index) = (MemFs::new(), HintIndex::default());
        let (encoded, frames) = pending.encode();
        for &target in targets {
            append(&fs, target, &mut OpenHintSegment::default(), &encoded, Durability::Synced).unwrap();
            index.add((target, 0), HEADER_BYTES as u64, &frames);
        }
        (fs, index)
    }

    /// Reads the key, with a deadline that passes after `hints_max` hints.
    fn read(fs: &MemFs, index: &HintIndex, hints_max: usize) -> io::Result<Option<Record>> {
        let count = Cell::new(0);
        let is_late = || count.replace(count.get() + 1) >= hints_max;
        HintReader { index, files: HintFrameReader::new(fs), is_visible: &|_| true, is_late: &is_late }
            .key(&address())
    }

    #[test]
    fn read_opens_a_segment_once() {
        let (fs, index) = store(&TARGETS[..1]);
        let mut opened = 0;
        fs.set_hook(Some(Box::new(move |operation| {
            opened += u32::from(operation.kind == FsOperationKind::Open);
            assert_eq!(opened, 1);
            None
        })));
        assert_eq!(read(&fs, &index, 100).unwrap(), Some(version(100)));
    }

    #[test]
    fn read_stops_at_its_deadline_and_the_next_skips_superseded_hints() {
        let (fs, index) = store(&TARGETS[..1]);
        assert_eq!(read(&fs, &index, 60).unwrap_err().kind(), io::ErrorKind::TimedOut);
        assert_eq!(read(&fs, &index, 60).unwrap(), Some(version(100)));
        assert_eq!(read(&fs, &index, 1).unwrap(), Some(version(100)));
    }

    #[test]
    fn hint_stays_readable_when_its_copy_in_another_queue_is_gone() {
        for gone in TARGETS {
            let (fs, index) = store(&TARGETS);
            read(&fs, &index, 200).unwrap();
            index.remove_segments(gone, &[0]);
            assert_eq!(read(&fs, &index, 1).unwrap(), Some(version(100)));
        }
    }
}
