//! Rejection of the elements that a fold could hide (`design/decisions/folding.md`).
//!
//! Invariant R12: a replica acknowledges an element with a client's timestamp only if that is above the floor of its
//! collection after the merge. A fold reads every replica after it has raised the floor, so it finds the element.

use bytes::Bytes;
use dunlin_types::record::Origin;
use dunlin_types::record::fold::latest_row;
use dunlin_types::record::row::Row;
use dunlin_types::{Hlc, Record};

/// The elements with a client's timestamp that a write adds to one row.
pub(crate) struct AddedElements {
    /// Suffix of the row's key after the key of the write.
    pub suffix: Bytes,
    elements: Row,
}

impl AddedElements {
    /// Returns those of each row of a write that has any.
    pub fn of(write: &Record) -> Vec<AddedElements> {
        let of_row = |suffix: &Bytes, record: &Record| {
            let mut elements = latest_row(record)?;
            elements.retain(|cell| cell.adds_element() && cell.origin == Origin::Client);
            (!elements.cells().is_empty()).then(|| AddedElements { suffix: suffix.clone(), elements })
        };
        match write {
            Record::Bundle(rows) => {
                rows.members().iter().filter_map(|(suffix, row)| of_row(suffix, row)).collect()
            }
            row => Vec::from_iter(of_row(&Bytes::new(), row)),
        }
    }

    /// Returns whether a floor at `floor` would reject one of the elements.
    pub fn is_any_up_to(&self, floor: Hlc) -> bool {
        self.elements.cells().iter().any(|cell| cell.value.written <= floor)
    }

    /// Returns the highest floor of the stored row that rejects one of the elements.
    pub fn rejecting_floor(&self, stored: Option<&Record>) -> Option<Hlc> {
        let stored = latest_row(stored?)?;
        let elements = self.elements.cells().iter();
        elements.filter_map(|cell| stored.floor(cell.column).filter(|at| cell.value.written <= *at)).max()
    }
}
