//! Range tombstones over the paths of a row's elements, which [folding](crate::record::fold) leaves in place of many
//! element tombstones. They follow the cells in the encoding.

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
    /// Returns the deletion at `written` of all elements of a column but those at the ascending paths `kept`.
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
        gaps.push(RangeTombstones::new(KeyRange { start, end: vec![high, low, 1].into() }, written));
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

    /// Returns the latest deletion time in a column.
    pub(super) fn written_max(&self, column: u16) -> Option<Hlc> {
        let all = self.0.intervals();
        let rest = all[all.partition_point(|(range, _)| column_of(range) < column)..].iter();
        rest.take_while(|(range, _)| column_of(range) == column).map(|(_, written)| *written).max()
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
