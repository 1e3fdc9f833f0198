//! The names in the result of `WATCH`, which servers and clients share.

/// Name of the first result column, which holds the name of a [`WatchChange`].
pub const CHANGE_COLUMN: &str = "[change]";
/// Name of the last result column, which holds the resume token in the last row of a page.
pub const TOKEN_COLUMN: &str = "[token]";

/// The kind of a result row of `WATCH`.
///
/// A range deletion takes two adjacent rows: its lower and its upper bound. Each has the partition key and a prefix
/// of the clustering values, which compare in ascending order whatever the table's clustering order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WatchChange {
    /// The current state of a row, or one of its siblings.
    Row,
    /// The row does not exist.
    Delete,
    /// Inclusive lower bound of a range deletion.
    ClearFrom,
    /// Exclusive lower bound of a range deletion.
    ClearAfter,
    /// Inclusive upper bound of a range deletion.
    ClearTo,
    /// Exclusive upper bound of a range deletion.
    ClearBefore,
    /// The watcher must discard its rows; all current ones follow.
    Reset,
    /// End of a page after which changes may be outstanding.
    More,
    /// End of a page after which no change is outstanding.
    CaughtUp,
}

impl WatchChange {
    /// Returns the value of the `[change]` column.
    pub fn name(self) -> &'static str {
        match self {
            WatchChange::Row => "row",
            WatchChange::Delete => "delete",
            WatchChange::ClearFrom => "clear_from",
            WatchChange::ClearAfter => "clear_after",
            WatchChange::ClearTo => "clear_to",
            WatchChange::ClearBefore => "clear_before",
            WatchChange::Reset => "reset",
            WatchChange::More => "more",
            WatchChange::CaughtUp => "caught_up",
        }
    }

    /// Parses a value of the `[change]` column.
    pub fn from_name(name: &str) -> Option<WatchChange> {
        use WatchChange::{CaughtUp, ClearAfter, ClearBefore, ClearFrom, ClearTo, Delete, More, Reset, Row};
        let all = [Row, Delete, ClearFrom, ClearAfter, ClearTo, ClearBefore, Reset, More, CaughtUp];
        all.into_iter().find(|change| change.name() == name)
    }
}
