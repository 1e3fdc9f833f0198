//! What a write to a document must not do to the members around those that it names (`design/decisions/documents.md`).
//!
//! A patch sets the object around each member, without knowing what is stored there. It must not thereby make an expiring
//! document permanent, let a permanent one expire, or replace an array whose element its client meant to change.

use super::set::SiblingSet;
use crate::codec::DecodeError;
use crate::record::row::{RemovedPaths, Row, RowCell};
use crate::record::value::{Origin, RecordValue};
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

impl SiblingSet {
    /// Returns whether `changes` to a document name an index of a member that is an array, and in no alternative anything
    /// else, without replacing that member.
    ///
    /// # Errors
    ///
    /// Fails if the changes or the cell map are malformed.
    pub fn is_array_indexed_by(&self, changes: &RecordValue, now: Micros) -> Result<bool, DecodeError> {
        let own = Row::decode(Origin::Client, changes)?;
        let removed = removed_by(&own);
        let mut indexed: BTreeMap<&[u8], Option<bool>> = (own.cells().iter())
            .flat_map(|cell| indexed_members(&cell.path).filter(|path| !removed.cover(cell.column, path)))
            .map(|path| (path, None))
            .collect();
        if indexed.is_empty() {
            return Ok(false);
        }
        for (_, cell) in self.cells(now)?.iter() {
            // The encoding of a text ends in two zeros.
            if let Some((path, json)) = cell.path.strip_suffix(&[0, 0]).zip(cell.value.visible(now))
                && let Some(is_array) = indexed.get_mut(path)
            {
                *is_array = Some(is_array.unwrap_or(true) && json.starts_with(b"["));
            }
        }
        Ok(indexed.values().any(|is_array| *is_array == Some(true)))
    }

    /// Gives each object in `own` the expiry of the live one that it replaces, unless `own` removes that first. `seen`
    /// is what the write has seen. Returns whether an expiry has changed.
    pub(super) fn keep_expiries_of_objects(
        &self,
        own: &mut Row,
        seen: &Context,
        now: Micros,
    ) -> Result<bool, DecodeError> {
        let is_object = |cell: &RowCell| cell.value.visible(now).is_some_and(|data| data == DOCUMENT_OBJECT);
        let stored = self.cells(now)?;
        let mut objects: Vec<_> = (stored.iter().filter(|(dot, cell)| seen.covers(*dot) && is_object(cell)))
            .map(|(_, cell)| (&cell.path, cell.value.expires.is_none(), cell.value.expires))
            .collect();
        objects.sort_unstable();

        let removed = removed_by(own);
        let expiry = |cell: &RowCell| {
            // The last of equal paths lives longest.
            let longest = objects[..objects.partition_point(|(path, ..)| **path <= cell.path)].last();
            let replaced = longest.filter(|(path, ..)| **path == cell.path && is_object(cell));
            replaced
                .filter(|_| !removed.cover(cell.column, &cell.path))
                .map_or(cell.value.expires, |kept| kept.2)
        };
        let expiries: Vec<_> = own.cells().iter().map(expiry).collect();

        let mut has_changed = false;
        for (value, expires) in own.values_mut().zip(expiries) {
            has_changed |= std::mem::replace(&mut value.expires, expires) != expires;
        }
        Ok(has_changed)
    }
}
