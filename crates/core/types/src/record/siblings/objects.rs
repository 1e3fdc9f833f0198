//! What a write to a document must not do to the members around those that it names (`design/decisions/documents.md`).
//!
//! A patch sets the object around each member, without knowing what is stored there. It must not thereby make an expiring
//! document permanent, let a permanent one expire, or replace an array whose element its client meant to change.

use super::cell_map::DottedCell;
use crate::record::row::{AsRawCell, RawCell, RemovedPaths, Row, RowCell};
use crate::time::Micros;
use crate::version::Context;
use std::collections::BTreeMap;

/// The data of an element of a document that is an object.
pub const DOCUMENT_OBJECT: &str = "{}";

/// Returns the paths, with their final slash, of the members in which `path` names an index, as in `/tags/0/` or `/tags/-/`.
fn indexed_members(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    let is_index = |name: &[u8]| name == b"-" || !name.is_empty() && name.iter().all(u8::is_ascii_digit);
    let ends = (1..=path.len()).filter(|end| path[end - 1] == b'/');
    ends.filter(move |end| path[*end..].split(|byte| *byte == b'/').next().is_some_and(is_index))
        .map(|end| &path[..end])
}

/// Returns the paths that a write removes.
fn removed_by(own: &Row) -> RemovedPaths<'_> {
    let mut removed = RemovedPaths::default();
    let removals = own.cells().iter().filter(|cell| cell.value.data.is_none());
    removed.extend(removals.map(|cell| (cell.column, &cell.path[..])));
    removed
}

/// Returns whether the write `own` names an index of a member that is an array, and in no alternative of `stored` anything
/// else, without replacing that member.
pub(super) fn indexes_array(stored: &[DottedCell<'_>], own: &Row, now: Micros) -> bool {
    let removed = removed_by(own);
    let mut indexed: BTreeMap<&[u8], Option<bool>> = (own.cells().iter())
        .flat_map(|cell| indexed_members(&cell.path).filter(|path| !removed.cover(cell.column, path)))
        .map(|path| (path, None))
        .collect();
    if indexed.is_empty() {
        return false;
    }
    for DottedCell { cell, .. } in stored.iter().filter(|stored| stored.cell.value.is_live(now)) {
        // The encoding of a text ends in two zeros.
        if let Some((path, json)) = cell.path.strip_suffix(&[0, 0]).zip(cell.value.data)
            && let Some(is_array) = indexed.get_mut(path)
        {
            *is_array = Some(is_array.unwrap_or(true) && json.starts_with(b"["));
        }
    }
    indexed.values().any(|is_array| *is_array == Some(true))
}

/// Gives each object in `own` the expiry of the live one in `stored` that it replaces, unless `own` removes that first.
/// `seen` is what the write has seen. Returns whether an expiry has changed.
pub(super) fn keep_expiries_of_objects(
    stored: &[DottedCell<'_>],
    own: &mut Row,
    seen: &Context,
    now: Micros,
) -> bool {
    let is_object =
        |cell: RawCell<'_>| cell.value.is_live(now) && cell.value.data == Some(DOCUMENT_OBJECT.as_bytes());
    let mut objects: Vec<_> = (stored.iter().filter(|one| is_object(one.cell) && seen.covers(one.dot)))
        .map(|DottedCell { cell, .. }| (cell.path, cell.value.expires.is_none(), cell.value.expires))
        .collect();
    objects.sort_unstable();

    let removed = removed_by(own);
    let expiry = |cell: RawCell<'_>| {
        // The last of equal paths lives longest.
        let longest = objects[..objects.partition_point(|(path, ..)| *path <= cell.path)].last();
        let replaced = longest.filter(|(path, ..)| *path == cell.path && is_object(cell));
        replaced.filter(|_| !removed.cover(cell.column, cell.path)).map_or(cell.value.expires, |kept| kept.2)
    };
    let expiries: Vec<_> = own.cells().iter().map(RowCell::as_raw).map(expiry).collect();

    let mut has_changed = false;
    for (value, expires) in own.values_mut().zip(expiries) {
        has_changed |= std::mem::replace(&mut value.expires, expires) != expires;
    }
    has_changed
}
