//! Checker for the rule of `siblings` tables: a write removes the cells that it has seen, in the places that it changes, and
//! nothing else.
//!
//! A cell is named by its write and place. It must be shown unless a change of its place may have seen it, and must not be
//! shown after one that has. A read that shows one cell of a write has all its effects, and quorum reads never go back.
//! Timestamps play no part.

use dunlin_check::oracle::{CheckAssumptions, KeyId, Rule, Violation, WriteId, WriteOutcome};
use dunlin_types::Consistency;
use dunlin_types::time::Nanos;
use std::collections::{BTreeMap, BTreeSet};

/// A consistency level, with the index of the data centre in which it is requested.
pub type PlacedLevel = (Consistency, usize);

const QUORUM: PlacedLevel = (Consistency::Quorum, 0);

/// A place in a row.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Place {
    /// The simple column with this name.
    Column(char),
    /// The entry of the map with this key.
    Element(u8),
    /// The counter. Each increment adds a cell and removes none.
    Count,
    /// The member of a document with this JSON pointer, as a leaf.
    Leaf(&'static str),
    /// The same member as an object.
    Object(&'static str),
    /// The document itself, which only a put of all of it sets.
    Document,
}

impl Place {
    /// Returns whether the value of a cell names its write.
    fn has_unique_values(self) -> bool {
        !matches!(self, Place::Object(_) | Place::Document)
    }
}

/// A cell, as the id of its write and its place.
pub type PlacedCell = (WriteId, Place);

/// The members of a document by their JSON pointers: the write of a leaf, or `None` for an object.
pub type ShownDocument = BTreeMap<&'static str, Option<WriteId>>;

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
    /// The places in which it removes what it has seen. A renewal has none.
    pub changes: Vec<Place>,
    /// The context; `None` if the write reads at its consistency level instead.
    pub seen: Option<SeenCells>,
    /// Time to live of the cells that it sets or renews.
    pub ttl: Option<Nanos>,
    /// Level of the attempt that has the outcome.
    pub level: PlacedLevel,
    /// Number of retries that may have been applied as new writes.
    pub repeats_max: usize,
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
    /// The cells with unique values in all its siblings.
    pub cells: BTreeSet<PlacedCell>,
    /// The siblings, in a table of documents.
    pub documents: Vec<ShownDocument>,
    /// Level of the read.
    pub level: PlacedLevel,
    /// Time at which the client sent it.
    pub invoked: Nanos,
    /// Time at which the client received the result.
    pub completed: Nanos,
    /// Whether all faults had ended and the replicas had converged.
    pub is_converged: bool,
}

/// All statements on a table.
#[derive(Clone, Debug, Default)]
pub struct PlaceHistory {
    /// Every write; its index is its id.
    pub writes: Vec<PlacedWrite>,
    /// Every successful read, in the order of completion.
    pub reads: Vec<PlacedRead>,
}

impl PlacedWrite {
    /// Returns a write at QUORUM with an unknown outcome, and without a context or TTL.
    pub fn new(row: KeyId, sets: Vec<Place>, changes: Vec<Place>, invoked: Nanos) -> PlacedWrite {
        let outcome = WriteOutcome::Unknown;
        PlacedWrite {
            row,
            sets,
            changes,
            seen: None,
            ttl: None,
            level: QUORUM,
            repeats_max: 0,
            invoked,
            outcome,
        }
    }

    /// Returns the latest time at which the write may have read anything.
    fn ended(&self) -> Nanos {
        if let WriteOutcome::Acknowledged(at) = self.outcome { at } else { Nanos::MAX }
    }
}

/// Checks a history, and returns at most one violation for each read.
pub fn check_places(history: &PlaceHistory, terms: CheckAssumptions) -> Vec<Violation> {
    check_reads(history, terms, |_| None)
}

/// Like [`check_places`], and applies `further` to each read that passes.
pub(super) fn check_reads(
    history: &PlaceHistory,
    terms: CheckAssumptions,
    further: impl Fn(&PlaceCheck<'_>) -> Option<Violation>,
) -> Vec<Violation> {
    let (mut settled, mut violations) = (SettledCells::default(), Vec::new());
    for read in &history.reads {
        let may_have_applied = |(_, write): &(WriteId, &PlacedWrite)| {
            write.row == read.row
                && write.invoked <= read.completed
                && write.outcome != WriteOutcome::NotApplied
        };
        let writes = history.writes.iter().enumerate().filter(may_have_applied).collect();
        let check = PlaceCheck { writes, terms, read, settled: &settled };
        let violation = check.run().or_else(|| further(&check));

        if violation.is_none() && matches!(read.level.0, Consistency::Quorum | Consistency::All) {
            for cell in check.removed_cells() {
                settled.removed.entry(cell).or_insert(read.completed);
            }
            for (id, _) in &read.cells {
                settled.stored.entry(*id).or_insert(read.completed);
            }
        }
        violations.extend(violation);
    }
    violations
}

/// What quorum reads have found, and so have left on a quorum, each with the end of the first such read.
#[derive(Default)]
struct SettledCells {
    stored: BTreeMap<WriteId, Nanos>,
    removed: BTreeMap<PlacedCell, Nanos>,
}

/// A write with its id.
type NumberedWrite<'a> = (WriteId, &'a PlacedWrite);

/// The check of one read.
pub(super) struct PlaceCheck<'a> {
    pub read: &'a PlacedRead,
    /// The writes that may have changed what the read shows.
    writes: Vec<NumberedWrite<'a>>,
    terms: CheckAssumptions,
    settled: &'a SettledCells,
}

impl<'a> PlaceCheck<'a> {
    fn run(&self) -> Option<Violation> {
        let mut unwritten = self.read.cells.clone();
        for (write, place) in self.cells().filter(|(_, place)| place.has_unique_values()) {
            if unwritten.remove(&(write.0, place)) {
                if let Some(removal) = self.removal(write, place) {
                    let detail = format!("{place:?} of {write:?} is shown after {removal:?}");
                    return self.fail(Rule::ELEMENT_RESURRECTED, &detail);
                }
                let missed = self.settled.removed.get(&(write.0, place));
                if let Some(at) = missed.filter(|at| self.must_find(**at, QUORUM)) {
                    let detail =
                        format!("{place:?} of {write:?} has returned, which a read at {at} found removed,");
                    return self.fail(Rule::ELEMENT_RESURRECTED, &detail);
                }
            } else if self.is_required(write, place) {
                let detail = format!("no write has seen {place:?} of {write:?}, but it is missing");
                return self.fail(Rule::ELEMENT_LOST, &detail);
            }
        }
        self.fail(Rule::UNWRITTEN_VALUE, &format!("no write has set {:?}", unwritten.first()?))
    }

    /// Returns every cell that may have been written.
    pub fn cells(&self) -> impl Iterator<Item = (NumberedWrite<'a>, Place)> {
        self.writes.iter().flat_map(|write| write.1.sets.iter().map(|place| (*write, *place)))
    }

    /// Returns a change that has removed a cell from all that the read can find.
    pub fn removal(&self, write: NumberedWrite<'_>, place: Place) -> Option<NumberedWrite<'a>> {
        let has_seen = |change: &PlacedWrite| match &change.seen {
            Some(seen) if place.has_unique_values() => seen.cells.contains(&(write.0, place)),
            Some(seen) => seen.cells.iter().any(|cell| cell.0 == write.0),
            None => self.follows(change, write),
        };
        let removes = |change: &NumberedWrite<'_>| has_seen(change.1) && self.is_visible(*change);
        self.changes(write.0, place).find(removes).filter(|_| write.1.repeats_max == 0)
    }

    /// Returns whether the read must show a cell.
    pub fn is_required(&self, write: NumberedWrite<'_>, place: Place) -> bool {
        self.is_visible(write)
            && !self.changes(write.0, place).any(|(_, change)| may_have_seen(change, write, place))
            && !self.may_have_expired(write)
    }

    /// Returns a violation of a rule by the read.
    pub fn fail(&self, rule: Rule, detail: &str) -> Option<Violation> {
        Some(Violation { rule, message: format!("{detail} in {:?}", self.read) })
    }

    /// Returns the cells that the read lacks although it has found their writes.
    fn removed_cells(&self) -> Vec<PlacedCell> {
        let is_removed = |(write, place): &(NumberedWrite<'_>, Place)| {
            place.has_unique_values()
                && write.1.repeats_max == 0
                && !self.read.cells.contains(&(write.0, *place))
                && !self.settled.removed.contains_key(&(write.0, *place))
                && self.is_visible(*write)
                && !self.may_have_expired(*write)
        };
        self.cells().filter(is_removed).map(|(write, place)| (write.0, place)).collect()
    }

    /// Returns the changes of a place, except the write `id`.
    fn changes(&self, id: WriteId, place: Place) -> impl Iterator<Item = NumberedWrite<'a>> {
        self.writes
            .iter()
            .copied()
            .filter(move |(other, change)| *other != id && change.changes.contains(&place))
    }

    /// Returns the times from which a write is certainly stored, each with the level that it has reached by then.
    fn stored_from(&self, (id, write): NumberedWrite<'_>) -> [(Nanos, PlacedLevel); 2] {
        [(write.ended(), write.level), (self.settled.stored.get(&id).copied().unwrap_or(Nanos::MAX), QUORUM)]
    }

    /// Returns whether the read must show the effects of a write.
    fn is_visible(&self, write: NumberedWrite<'_>) -> bool {
        self.stored_from(write).into_iter().any(|(at, level)| self.must_find(at, level))
            || self.read.cells.iter().any(|cell| cell.0 == write.0)
    }

    /// Returns whether the read must find what has reached a level at a time.
    fn must_find(&self, at: Nanos, level: PlacedLevel) -> bool {
        at < self.read.invoked
            && if self.read.is_converged {
                self.terms.read_overlaps_write((Consistency::All, 0), level)
            } else {
                !self.terms.sloppy && self.terms.read_overlaps_write(self.read.level, level)
            }
    }

    /// Returns whether the read of an upsert or renewal must have found an earlier write.
    fn follows(&self, later: &PlacedWrite, earlier: NumberedWrite<'_>) -> bool {
        let is_found = |(at, level)| at < later.invoked && self.terms.read_overlaps_write(later.level, level);
        self.terms.in_real_time && self.stored_from(earlier).into_iter().any(is_found)
    }

    /// Returns whether the TTL of a write or of a renewal may have ended before a later renewal has replaced it.
    fn may_have_expired(&self, write: NumberedWrite<'_>) -> bool {
        let is_renewal = |(_, write): &NumberedWrite<'_>| write.changes.is_empty() && write.sets.is_empty();
        let renewals = || self.writes.iter().copied().filter(is_renewal);
        let mut setters = renewals().filter(|(_, renewal)| renewal.ended() >= write.1.invoked).chain([write]);
        setters.any(|setter| {
            setter.1.ttl.is_some_and(|ttl| {
                let expiry = setter.1.invoked + ttl.saturating_sub(self.terms.clocks_apart);
                let is_replaced = |(_, renewal): NumberedWrite<'_>| {
                    self.follows(renewal, setter) && self.follows(renewal, write) && renewal.ended() < expiry
                };
                expiry <= self.read.completed && !renewals().any(is_replaced)
            })
        })
    }
}

/// Returns whether `change` may have seen a cell of `write`. A context that covers a cell which its read did not show has
/// met a removal or an expiry of that cell, which the history has too.
fn may_have_seen(change: &PlacedWrite, (id, write): NumberedWrite<'_>, place: Place) -> bool {
    match &change.seen {
        Some(seen) if place.has_unique_values() => {
            seen.cells.contains(&(id, place)) || write.invoked < seen.may_cover_until
        }
        Some(_) => write.invoked <= change.invoked,
        None => write.invoked <= change.ended(),
    }
}
