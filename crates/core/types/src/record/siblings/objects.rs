//! The lifetime of the objects of a document (`design/decisions/documents.md`).
//!
//! A patch sets the object around each member that it names, without knowing whether that exists. It must not thereby
//! make an expiring document permanent, or a permanent one expire.

use super::set::SiblingSet;
use crate::codec::DecodeError;
use crate::record::row::{Removals, Row, RowCell};
use crate::time::Micros;
use crate::version::Context;

/// The data of an element of a document that is an object.
pub const DOCUMENT_OBJECT: &str = "{}";

impl SiblingSet {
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

        let mut removed = Removals::default();
        let removals = own.cells().iter().filter(|cell| cell.value.data.is_none());
        removed.extend(removals.map(|cell| (cell.column, &cell.path[..])));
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
