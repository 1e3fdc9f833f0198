//! Range tombstones over the paths of a row's elements, which [folding](crate::record::fold) leaves in place of many
//! element tombstones. They follow the cells in the encoding.
//!
//! The *floor* of a column is the time of a range that follows all its elements. It hides nothing, and no other range
//! of the column is later.

use super::raw::RawCell;
use crate::codec::DecodeError;
use crate::partition::KeyRange;
use crate::record::range_tombstones::RangeTombstones;
use crate::time::Hlc;
use bytes::Bytes;

/// Deletion times of ranges of elements. An element's key is its column, a zero byte and its path.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct FoldedRanges(pub(super) RangeTombstones);

fn key_prefix(column: u16) -> [u8; 3] {
    let [high, low] = column.to_be_bytes();
    [high, low, 0]
}

fn column_of(range: &KeyRange) -> u16 {
    range.start.first_chunk().map_or(0, |bytes| u16::from_be_bytes(*bytes))
}

impl FoldedRanges {
    /// Returns the floor of a column at `written`.
    pub(super) fn floor(column: u16, written: Hlc) -> FoldedRanges {
        let [high, low] = column.to_be_bytes();
        let range = KeyRange { start: vec![high, low, 1].into(), end: vec![high, low, 2].into() };
        FoldedRanges(RangeTombstones::new(range, written))
    }

    /// Returns the floor of a column.
    pub(super) fn floor_of(&self, column: u16) -> Option<Hlc> {
        let [high, low] = column.to_be_bytes();
        self.0.deleted_at(&[high, low, 1])
    }

    /// Returns the column and the time of each range.
    pub(super) fn column_times(&self) -> impl Iterator<Item = (u16, Hlc)> {
        self.0.intervals().iter().map(|(range, written)| (column_of(range), *written))
    }

    /// Returns the deletion at `written` of all elements of a column but those at the ascending paths `kept`,
    /// with the floor.
    pub(super) fn around<'a>(
        column: u16,
        kept: impl Iterator<Item = &'a [u8]>,
        written: Hlc,
    ) -> FoldedRanges {
        let prefix @ [high, low, _] = key_prefix(column);
        let after = |path: &[u8]| Bytes::from([&prefix, path, &[0]].concat());
        let mut gaps = Vec::new();
        let mut start = after(&[]);
        for path in kept {
            gaps.push(RangeTombstones::new(
                KeyRange { start, end: [&prefix, path].concat().into() },
                written,
            ));
            start = after(path);
        }
        gaps.push(RangeTombstones::new(KeyRange { start, end: vec![high, low, 2].into() }, written));
        FoldedRanges(RangeTombstones::union(&gaps))
    }

    /// Merges the ranges that follow the cells of an encoded row.
    #[inline]
    pub(super) fn merge_encoded(&mut self, bytes: &[u8]) -> Result<(), DecodeError> {
        if !bytes.is_empty() {
            self.0.merge(&RangeTombstones::decode(bytes)?);
        }
        Ok(())
    }

    /// Removes the ranges that are not later than the deletion time of their column.
    pub(super) fn retain_after(&mut self, mut deleted: impl FnMut(u16) -> Option<Hlc>) {
        self.0.retain(|range, written| Some(written) > deleted(column_of(range)));
    }

    /// Returns a test of whether a cell is deleted, which must be given cells in ascending order.
    pub(super) fn covers(&self) -> impl FnMut(RawCell<'_>) -> bool {
        let mut ranges = self.0.intervals().iter().peekable();
        let mut key = Vec::new();
        move |cell| {
            key.clear();
            key.extend_from_slice(&key_prefix(cell.column));
            key.extend_from_slice(cell.path);
            while ranges.next_if(|(range, _)| range.end <= key).is_some() {}
            ranges.peek().is_some_and(|(range, written)| range.start <= key && cell.value.written <= *written)
        }
    }
}
