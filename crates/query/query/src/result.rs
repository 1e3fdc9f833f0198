//! The result of a statement, independent of the protocol that returns it.

use crate::error::QueryError;
use dunlin_cql::text::reply::TraceLine;
use dunlin_planner::{ResultCells, ResultColumn};
use dunlin_types::{Micros, TableDef};
use dunlin_watch::SharedEncoding;
use std::sync::Arc;

/// The outcome of an executed statement, with its warnings and trace.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct QueryResponse {
    /// The statement's result or error.
    pub outcome: Result<QueryResult, QueryError>,
    /// Greatest number of fallbacks that answered for one partition; zero if owners alone met the level.
    pub fallbacks: u32,
    /// Warnings for the client.
    pub warnings: Vec<String>,
    /// Trace lines; empty unless the client requested tracing.
    pub trace: Vec<TraceLine>,
}

/// Returns the warning for a response with so many [fallbacks](QueryResponse::fallbacks).
pub fn fallback_warning(fallbacks: u32) -> String {
    format!(
        "fallbacks={fallbacks}: other nodes answered in place of replicas, so reads may be stale until the handoff"
    )
}

/// The result of a statement that succeeded.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum QueryResult {
    /// The statement returns nothing.
    Done,
    /// One partition was written.
    Written {
        /// Causal context token that covers the write; `None` for a `last_write_wins` table.
        context: Option<String>,
    },
    /// All writes of a batch were applied.
    Batch {
        /// Number of statements; one with `IN` counts once for each partition.
        applied: u64,
    },
    /// The release version of this node, for `SHOW VERSION`.
    Version(&'static str),
    /// The statement returns rows.
    Rows(QueryRows),
    /// A statement or batch with `IF` was decided.
    Conditional(Box<ConditionResult>),
}

/// The result of a statement or batch with `IF`. Its columns depend on the outcome.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ConditionResult {
    /// Table of the statement.
    pub table: Arc<TableDef>,
    /// Write time of the changes; `None` if a condition did not hold.
    pub written: Option<Micros>,
    /// The row after an applied statement. `None` for a batch, in the native protocol, and until all members run a
    /// release that reports it.
    pub version: Option<WrittenVersion>,
    /// The columns, of which the first is `[applied]`.
    pub columns: Vec<ResultColumn>,
    /// The cells of at least one row.
    pub cells: ResultCells,
}

/// The version in which a conditional write has left its row. A retry gets the same.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WrittenVersion {
    /// The context token that a read would have returned directly afterwards. `IF CONTEXT` accepts it.
    pub context: String,
    /// The write time of the change. For a renewal it is that of the renewed values, so the holder of a lease keeps
    /// one token.
    pub fencing_token: Micros,
}

/// The rows that a statement returns.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct QueryRows {
    /// The columns; at least one.
    pub columns: Arc<[ResultColumn]>,
    /// The cells of all rows.
    pub cells: ResultCells,
    /// Token of the next page, if there is one.
    pub page: Option<String>,
    /// Causal context token of a single-key read, if it was requested and no column carries it.
    pub context: Option<String>,
    /// For a `WATCH`, the encoding of its page. Statements that share the page may select different columns.
    pub encoding: Option<SharedEncoding>,
}

impl QueryRows {
    /// Creates a result with no next page and no causal context token.
    pub fn new(columns: Arc<[ResultColumn]>, cells: ResultCells) -> QueryRows {
        QueryRows { columns, cells, page: None, context: None, encoding: None }
    }

    /// Creates such a result whose columns are all text.
    pub(crate) fn of_texts<const N: usize>(
        columns: [&str; N],
        rows: impl IntoIterator<Item = [impl AsRef<str>; N]>,
    ) -> QueryRows {
        let mut cells = ResultCells::default();
        for text in rows.into_iter().flatten() {
            cells.push(Some(text.as_ref().as_bytes()));
        }
        QueryRows::new(columns.map(ResultColumn::text).into(), cells)
    }
}
