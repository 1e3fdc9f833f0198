//! The names in the result of `WATCH`, which servers and clients share.

use dunlin_types::named_enum;

/// Name of the first result column, which holds the name of a [`WatchChange`].
pub const CHANGE_COLUMN: &str = "[change]";
/// Name of the last result column, which holds the resume token in the last row of a page.
pub const TOKEN_COLUMN: &str = "[token]";

named_enum! {
    /// The kind of a result row of `WATCH`, named as in the `[change]` column.
    ///
    /// A range deletion takes two adjacent rows: its lower and its upper bound. Each has the partition key and a prefix
    /// of the clustering values, which compare in ascending order whatever the table's clustering order.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub enum WatchChange {
        /// The current state of a row, or one of its siblings.
        Row = "row",
        /// The row does not exist.
        Delete = "delete",
        /// Inclusive lower bound of a range deletion.
        ClearFrom = "clear_from",
        /// Exclusive lower bound of a range deletion.
        ClearAfter = "clear_after",
        /// Inclusive upper bound of a range deletion.
        ClearTo = "clear_to",
        /// Exclusive upper bound of a range deletion.
        ClearBefore = "clear_before",
        /// The watcher must discard its rows; all current ones follow.
        Reset = "reset",
        /// End of a page after which changes may be outstanding.
        More = "more",
        /// End of a page after which no change is outstanding.
        CaughtUp = "caught_up",
    }
}
