//! The statements on a table with collections, and their outcomes.

use dunlin_check::oracle::{KeyId, WriteId, WriteOutcome};
use dunlin_types::time::Nanos;
use std::ops::{Range, RangeInclusive};

/// Position of an element in its row.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ElementAddress {
    /// Name of the column.
    pub column: char,
    /// Number of the map key or field; in a set or list, the id of the write that added the element.
    pub path: usize,
}

/// Effect of a write on its row.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ElementEffect {
    /// Adds or overwrites an element.
    Put(ElementAddress),
    /// Replaces the whole column with one element.
    Assign(ElementAddress),
    /// Deletes an element.
    Remove(ElementAddress),
    /// Deletes an element if a read finds it, as a removal from a list does.
    RemoveIfRead(ElementAddress),
    /// Deletes the named column.
    DeleteColumn(char),
    /// Deletes the row.
    DeleteRow,
}

impl ElementEffect {
    /// Returns the position of the element that the change adds, if any.
    pub fn added(self) -> Option<ElementAddress> {
        match self {
            ElementEffect::Put(at) | ElementEffect::Assign(at) => Some(at),
            _ => None,
        }
    }

    /// Returns whether the change deletes or overwrites an earlier element at `address`.
    pub fn covers(self, address: ElementAddress) -> bool {
        match self {
            ElementEffect::Put(at) | ElementEffect::Remove(at) | ElementEffect::RemoveIfRead(at) => {
                at == address
            }
            ElementEffect::Assign(ElementAddress { column, .. }) | ElementEffect::DeleteColumn(column) => {
                column == address.column
            }
            ElementEffect::DeleteRow => true,
        }
    }
}

/// One write to a row with collections.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ElementWrite {
    /// The row written.
    pub row: KeyId,
    /// The effect on that row.
    pub change: ElementEffect,
    /// The client's unique timestamp, in microseconds. Either all writes of a row have one, or none has.
    pub timestamp: Option<u64>,
    /// Time to live of the added element.
    pub ttl: Option<Nanos>,
    /// Whether the write was sent twice, so that one attempt may arrive after the acknowledgement of the other.
    pub is_retried: bool,
    /// Time at which the client first sent the write.
    pub invoked: Nanos,
    /// The outcome as seen by the client.
    pub outcome: WriteOutcome,
}

/// Condition that a column has an element from one of the given writes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ElementCondition {
    /// Name of the column.
    pub column: char,
    /// Ids of the writes whose values match.
    pub values: RangeInclusive<WriteId>,
}

impl ElementCondition {
    /// Returns whether an element, given as its column and write, satisfies the condition.
    pub(super) fn accepts(&self, (column, write): (char, WriteId)) -> bool {
        column == self.column && self.values.contains(&write)
    }
}

/// One row, or one sibling of a row, in a result.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ElementRow {
    /// Id of the row.
    pub row: KeyId,
    /// Column and write of each element.
    pub elements: Vec<(char, WriteId)>,
}

impl ElementRow {
    /// Returns whether the row satisfies every predicate of `filter`.
    pub fn matches(&self, filter: &[ElementCondition]) -> bool {
        filter.iter().all(|predicate| self.elements.iter().any(|element| predicate.accepts(*element)))
    }
}

/// Result of a query, with all its pages.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ElementResult {
    /// The rows, in the order returned.
    Rows(Vec<ElementRow>),
    /// The value of `count(*)`, in which the siblings of a row count as one.
    Count(usize),
}

/// One successful query. It counts as a read of every row that it passed, returned or not.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ElementRead {
    /// The rows that the restrictions on the primary key select.
    pub rows: Range<KeyId>,
    /// Predicates that a row must satisfy.
    pub filter: Vec<ElementCondition>,
    /// Time at which the client sent the query.
    pub invoked: Nanos,
    /// Time at which the client received the last page.
    pub completed: Nanos,
    /// Whether all faults had ended and the replicas had converged.
    pub is_converged: bool,
    /// The result of the query.
    pub result: ElementResult,
}

/// All statements on a table with collections.
#[derive(Clone, Debug, Default)]
pub struct ElementHistory {
    /// Every write; its index is its id.
    pub writes: Vec<ElementWrite>,
    /// Every successful query.
    pub reads: Vec<ElementRead>,
}
