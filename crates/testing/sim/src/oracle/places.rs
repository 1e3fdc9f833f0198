//! Checker for the rule of `siblings` tables: a write removes the cells that it has seen, in the places that it changes, and
//! nothing else.
//!
//! A cell is named by its write and place. It must be shown unless a change of its place may have seen it, and must not be
//! shown after one that has. Timestamps play no part. All statements use QUORUM, except reads of converged replicas.

use super::ElementAssumptions;
use dunlin_check::oracle::{KeyId, Rule, Violation, WriteId, WriteOutcome};
use dunlin_types::time::Nanos;
use std::collections::BTreeSet;

/// A place in a row.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Place {
    /// The simple column with this name.
    Column(char),
    /// The entry of the map with this key.
    Element(u8),
}

/// A cell with a value, which is the id of its write.
pub type PlacedCell = (WriteId, Place);

/// The cells that a write, or a client's context, has seen.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SeenCells {
    /// The cells that a read has shown with the context, and those that the client has written with it since.
    pub cells: BTreeSet<PlacedCell>,
    /// Time before which other writes may be covered too: the end of the upsert that has returned the context.
    pub may_cover_until: Nanos,
}

/// A write or renewal.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PlacedWrite {
    /// The row written.
    pub row: KeyId,
    /// The places that get a value.
    pub sets: Vec<Place>,
    /// The places that it changes. A renewal has none.
    pub changes: Vec<Place>,
    /// The context; `None` if the write reads at its consistency level instead.
    pub seen: Option<SeenCells>,
    /// Time to live of the cells that it sets or renews.
    pub ttl: Option<Nanos>,
    /// Time at which the client sent it.
    pub invoked: Nanos,
    /// The outcome as seen by the client.
    pub outcome: WriteOutcome,
}

/// A successful read of one row.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PlacedRead {
    /// The row read.
    pub row: KeyId,
    /// The cells of all its siblings.
    pub cells: BTreeSet<PlacedCell>,
    /// Time at which the client sent it.
    pub invoked: Nanos,
    /// Time at which the client received the result.
    pub completed: Nanos,
    /// Whether all faults had ended and the replicas had converged.
    pub is_converged: bool,
}

/// All statements on the table.
#[derive(Clone, Debug, Default)]
pub struct PlaceHistory {
    /// Every write; its index is its id.
    pub writes: Vec<PlacedWrite>,
    /// Every successful read.
    pub reads: Vec<PlacedRead>,
}

impl PlacedWrite {
    /// Returns the latest time at which the write may have read anything.
    fn ended(&self) -> Nanos {
        if let WriteOutcome::Acknowledged(at) = self.outcome { at } else { Nanos::MAX }
    }
}

/// Checks a history, and returns at most one violation for each read.
pub fn check_places(history: &PlaceHistory, terms: ElementAssumptions) -> Vec<Violation> {
    let check = |read: &PlacedRead| {
        let may_have_applied = |(_, write): &(WriteId, &PlacedWrite)| {
            write.row == read.row
                && write.invoked <= read.completed
                && write.outcome != WriteOutcome::NotApplied
        };
        let writes = history.writes.iter().enumerate().filter(may_have_applied).collect();
        PlaceCheck { writes, terms, read }.run()
    };
    history.reads.iter().filter_map(check).collect()
}

struct PlaceCheck<'a> {
    /// The writes that may have changed what the read shows.
    writes: Vec<(WriteId, &'a PlacedWrite)>,
    terms: ElementAssumptions,
    read: &'a PlacedRead,
}

impl PlaceCheck<'_> {
    fn run(&self) -> Option<Violation> {
        let mut unwritten = self.read.cells.clone();
        for &(id, write) in &self.writes {
            for place in &write.sets {
                let cell = (id, *place);
                let is_shown = unwritten.remove(&cell);
                let mut changes = self
                    .writes
                    .iter()
                    .filter(|(other, change)| *other != id && change.changes.contains(place));
                if is_shown {
                    let removal = changes
                        .find(|(_, change)| self.is_visible(change) && self.has_seen(change, cell, write));
                    if let Some(removal) = removal {
                        return self.fail(
                            Rule::ELEMENT_RESURRECTED,
                            &format!("{cell:?} of {write:?} is shown after {removal:?}"),
                        );
                    }
                } else if self.is_visible(write)
                    && !changes.any(|(_, change)| may_have_seen(change, cell, write))
                    && !self.may_have_expired(write)
                {
                    return self.fail(
                        Rule::ELEMENT_LOST,
                        &format!("no write has seen {cell:?} of {write:?}, but it is missing"),
                    );
                }
            }
        }
        self.fail(Rule::UNWRITTEN_VALUE, &format!("no write has set {:?}", unwritten.first()?))
    }

    /// Returns whether the read must show the effects of a write.
    fn is_visible(&self, write: &PlacedWrite) -> bool {
        self.terms.is_durable
            && write.ended() < self.read.invoked
            && (self.read.is_converged || !self.terms.sloppy)
    }

    /// Returns whether the read of an upsert or renewal must have found an earlier write.
    fn follows(&self, later: &PlacedWrite, earlier: &PlacedWrite) -> bool {
        self.terms.in_real_time && earlier.ended() < later.invoked
    }

    fn has_seen(&self, change: &PlacedWrite, cell: PlacedCell, write: &PlacedWrite) -> bool {
        change.seen.as_ref().map_or_else(|| self.follows(change, write), |seen| seen.cells.contains(&cell))
    }

    /// Returns whether the TTL of a write or of a renewal may have ended before a later renewal has replaced it.
    fn may_have_expired(&self, write: &PlacedWrite) -> bool {
        let renewals =
            || self.writes.iter().map(|(_, renewal)| *renewal).filter(|renewal| renewal.changes.is_empty());
        let mut setters = renewals().filter(|renewal| renewal.ended() >= write.invoked).chain([write]);
        setters.any(|setter| {
            setter.ttl.is_some_and(|ttl| {
                let expiry = setter.invoked + ttl.saturating_sub(self.terms.clocks_apart);
                let is_replaced = |renewal: &PlacedWrite| {
                    self.follows(renewal, setter) && self.follows(renewal, write) && renewal.ended() < expiry
                };
                expiry <= self.read.completed && !renewals().any(is_replaced)
            })
        })
    }

    fn fail(&self, rule: Rule, detail: &str) -> Option<Violation> {
        Some(Violation { rule, message: format!("{detail} in {:?}", self.read) })
    }
}

/// Returns whether `change` may have seen a cell of `write`. A context that covers a cell which its read did not show has
/// met a removal or an expiry of that cell, which the history has too.
fn may_have_seen(change: &PlacedWrite, cell: PlacedCell, write: &PlacedWrite) -> bool {
    match &change.seen {
        Some(seen) => seen.cells.contains(&cell) || write.invoked < seen.may_cover_until,
        None => write.invoked <= change.ended(),
    }
}
