//! The merge rule of cells, for decoded and encoded rows alike.

use super::encode::{AsRawCell, encode_record};
use super::folded::FoldedRanges;
use super::raw::{RawCell, RawRow, is_single_cell};
use crate::codec::DecodeError;
use crate::record::value::{Origin, RawValue, RecordValue};
use crate::time::Hlc;

/// Returns whether merging two encoded rows yields `new`, because it has a later version of all that `old` has.
/// It may also return `false` in that case.
#[inline]
pub fn overwrites(new: RawValue<'_>, old: RawValue<'_>) -> bool {
    if new.data.is_some_and(is_single_cell) && old.data.is_some_and(is_single_cell) {
        return new.rank() >= old.rank();
    }
    let by_cells = || RawRow::open(new)?.overwrites(RawRow::open(old)?);
    new.written > old.written && by_cells() == Ok(true)
}

/// Merges encoded rows of a `last_write_wins` table. Fails if a payload is not a valid row.
pub fn merge_encoded<'a>(
    rows: impl IntoIterator<Item = RawValue<'a>>,
) -> Result<(Origin, RecordValue), DecodeError> {
    let mut cells = Vec::with_capacity(8);
    let mut deleted = None;
    let mut folded = FoldedRanges::default();
    for row in rows {
        let mut row = RawRow::open(row)?;
        deleted = deleted.max(row.deleted);
        while let Some(cell) = row.next_cell()? {
            cells.push(cell);
        }
        folded.merge_encoded(row.unread())?;
    }

    reconcile(&mut cells, deleted);
    apply_folded(&mut cells, deleted, &mut folded);
    let (origin, value) = encode_record(&cells, deleted, &folded);
    debug_assert!(
        RawRow::open(RawValue::new(origin, &value)).and_then(RawRow::times).is_ok(),
        "invariant V6: the merge of well-formed rows is well-formed"
    );
    Ok((origin, value))
}

/// Sorts cells, keeps the latest version of each, and removes those that the row tombstone `deleted` or a
/// collection tombstone covers.
pub(super) fn reconcile(cells: &mut Vec<impl AsRawCell>, deleted: Option<(Hlc, Origin)>) {
    sort_unique(cells, |new, old| new.rank() > old.rank());
    let mut cleared = None;
    cells.retain(|cell| {
        let RawCell { column, path, value } = cell.as_raw();
        if path.is_empty() {
            cleared = Some((column, value.written));
        } else if cleared.is_some_and(|(id, at)| id == column && value.written <= at) {
            return false;
        }
        deleted.is_none_or(|(at, _)| value.written > at)
    });
}

/// Removes the folded ranges that a row or collection tombstone covers, and the sorted cells that the others cover.
pub(super) fn apply_folded(
    cells: &mut Vec<impl AsRawCell>,
    deleted: Option<(Hlc, Origin)>,
    folded: &mut FoldedRanges,
) {
    if folded.0.is_empty() {
        return;
    }
    let mut simple = cells.iter().map(AsRawCell::as_raw).filter(|cell| cell.path.is_empty()).peekable();
    folded.retain_after(|column| {
        while simple.next_if(|cell| cell.column < column).is_some() {}
        let cleared = simple.peek().filter(|cell| cell.column == column).map(|cell| cell.value.written);
        cleared.max(deleted.map(|(at, _)| at))
    });
    let mut covers = folded.covers();
    cells.retain(|cell| !covers(cell.as_raw()));
}

/// Sorts cells and keeps one version of each: the first, unless a later one `replaces` it. The stable sort
/// merges sorted runs, so the cells of two rows take linear time.
pub(super) fn sort_unique(
    cells: &mut Vec<impl AsRawCell>,
    replaces: impl Fn(RawValue<'_>, RawValue<'_>) -> bool,
) {
    cells.sort_by(|a, b| a.as_raw().key().cmp(&b.as_raw().key()));
    cells.dedup_by(|new, old| {
        let is_same = new.as_raw().key() == old.as_raw().key();
        if is_same && replaces(new.as_raw().value, old.as_raw().value) {
            std::mem::swap(new, old);
        }
        is_same
    });
}
