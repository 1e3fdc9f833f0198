//! Records of one partition in a proposer's memory.

use bytes::Bytes;
use dunlin_types::codec::DecodeError;
use dunlin_types::partition::key::ROW;
use dunlin_types::partition::{Cut, KeyRange, KeyRanges};
use dunlin_types::record::Bundle;
use dunlin_types::{Record, RecordBytes};
use std::collections::BTreeMap;
use std::ops::Bound;

/// A merge of records. Unlike in a bundle, the cost of adding or selecting a row hardly depends on the others.
#[derive(Default)]
pub(super) struct MergedRows {
    /// The row of a table without clustering columns.
    only: Option<Record>,
    /// The records of any other table, by key suffix.
    members: BTreeMap<Bytes, Record>,
}

impl MergedRows {
    pub fn is_empty(&self) -> bool {
        self.only.is_none() && self.members.is_empty()
    }

    /// Merges a bundle, or the row of a table without clustering columns.
    pub fn merge(&mut self, record: Record) {
        match (record, &mut self.only) {
            (Record::Bundle(bundle), _) => {
                for (suffix, record) in bundle.into_members() {
                    self.members.entry(suffix).and_modify(|old| old.merge(&record)).or_insert(record);
                }
            }
            (record, Some(old)) => old.merge(&record),
            (record, None) => self.only = Some(record),
        }
    }

    pub fn merge_encoded(&mut self, record: Option<&RecordBytes>) -> Result<(), DecodeError> {
        record.map_or(Ok(()), |record| record.decode().map(|record| self.merge(record)))
    }

    /// Returns what a replica with these records would return for a slice of `ranges` that ends at `cut`.
    pub fn select(&self, ranges: &[KeyRange], cut: Option<Cut>) -> Option<Record> {
        let between =
            |start, end| self.members.range::<[u8], _>((Bound::Included(start), Bound::Excluded(end)));
        let rows = ranges.iter().flat_map(|range| between(&range.start[..], &range.end[..]));
        let members = between(&[], &[ROW]).chain(rows).filter_map(|(suffix, record)| match record {
            Record::RangeTombstones(all) => {
                let clipped = Some(all.clipped(ranges)).filter(|clipped| !clipped.is_empty())?;
                Some((suffix.clone(), Record::RangeTombstones(clipped)))
            }
            row => Some((suffix.clone(), row.clone())),
        });
        self.only.clone().or_else(|| bundle_of(members.collect(), cut))
    }

    /// Merges all records into `changes`.
    pub fn add_to(mut self, changes: &mut Option<RecordBytes>) -> Result<(), DecodeError> {
        if !self.is_empty() {
            self.merge_encoded(changes.as_ref())?;
            let all = self.only.or_else(|| bundle_of(self.members.into_iter().collect(), None));
            *changes = all.as_ref().map(RecordBytes::from_record);
        }
        Ok(())
    }
}

fn bundle_of(members: Vec<(Bytes, Record)>, cut: Option<Cut>) -> Option<Record> {
    (!members.is_empty() || cut.is_some()).then(|| Record::Bundle(Bundle::new(members, cut)))
}

/// Returns the rows in any of `ranges`, without the static row, as the ranges of a slice.
pub(super) fn union_of<'a>(ranges: impl IntoIterator<Item = &'a KeyRange>) -> KeyRanges {
    let mut all: KeyRanges =
        ranges.into_iter().filter_map(|range| range.intersection(&KeyRange::rows())).collect();
    all.sort_unstable();
    all.dedup_by(|next, kept| {
        let overlaps = next.start < kept.end;
        if overlaps && next.end > kept.end {
            kept.end = next.end.clone();
        }
        overlaps
    });
    debug_assert!(
        all.is_sorted_by(|first, next| first.end <= next.start),
        "the ranges of a slice are disjoint"
    );
    all
}
