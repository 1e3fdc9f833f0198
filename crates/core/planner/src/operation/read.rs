//! Planned `SELECT` or `WATCH` on a user table.

use crate::expression::condition::locate;
use crate::expression::inputs::{RowSource, column_value};
use crate::expression::projection::Projection;
use crate::value::similarity::score;
use dunlin_cql::syntax::statement::{Comparison, Since};
use dunlin_types::filter::{ColumnFilter, IndexPredicate, ValueTest};
use dunlin_types::partition::KeyRanges;
use dunlin_types::{Consistency, Key, SerialConsistency, TableDef, Token, TokenRange};
use smallvec::SmallVec;
use std::sync::Arc;
use std::time::Duration;

/// Planned `SELECT` from a user table.
#[derive(Debug, Clone, PartialEq)]
pub struct SelectOperation {
    /// Table to read.
    pub table: Arc<TableDef>,
    /// Partitions to read.
    pub partitions: Partitions,
    /// Bounds that the tokens of listed partitions must satisfy, if the statement has both.
    pub token_filter: Option<Box<TokenBounds>>,
    /// Rows to read in each partition: ascending, disjoint and non-empty ranges of key suffixes. Empty if no
    /// row can match, and for a table without clustering columns.
    pub rows: KeyRanges,
    /// Whether a clustering or regular column is restricted. Static cells alone then yield no row.
    pub restricts_rows: bool,
    /// Conditions on single columns that `partitions` and `rows` do not express. That of `ANN OF` is last.
    pub filters: Vec<ColumnFilter>,
    /// Conditions that an index can look up, the one that is likely to be most selective first. `filters` and
    /// `rows` imply them, so the result is the same without an index.
    pub indexes: Vec<IndexPredicate>,
    /// Whether rows are returned in the reverse of the table's clustering order.
    pub reversed: bool,
    /// Whether the rows of several partitions are merged by clustering order (`ORDER BY` with `IN`). The
    /// result is then a single page.
    pub sorts_partitions: bool,
    /// Number of leading clustering columns that `ORDER BY` covers. Rows of different partitions that are equal
    /// in these stay in the order of their partitions.
    pub ordered_columns: usize,
    /// `DISTINCT`: one row for each partition.
    pub distinct: bool,
    /// `GROUP BY`. Both limits and the page size then count groups.
    pub grouping: Option<Box<Grouping>>,
    /// Columns to return.
    pub projection: Projection,
    /// Policy for returning and counting siblings.
    pub siblings: SiblingRows,
    /// Maximum number of rows across all pages; the siblings of a row count as one.
    pub limit: Option<u64>,
    /// Maximum number of rows from each partition.
    pub per_partition_limit: Option<u64>,
    /// Maximum number of rows per page; `None` without paging.
    pub page_rows: Option<u32>,
    /// Whether a page is filled however long that takes. Cassandra's clients often take a page with fewer rows than
    /// they asked for as the whole result.
    pub fills_pages: bool,
    /// Token that says where the read resumes, not yet decoded.
    pub page: Option<String>,
    /// Consistency level from the statement, or else from the session.
    pub consistency: Consistency,
    /// Whether only owners count for the level, even in a keyspace with sloppy quorums.
    pub is_strict: bool,
    /// Timeout from `USING TIMEOUT`; `None` means the node's default.
    pub timeout: Option<Duration>,
    /// Causal context token from `USING AFTER`, not yet decoded: the read must reflect the writes that it
    /// covers. Set only together with `is_single_row`.
    pub after: Option<String>,
    /// Whether the statement names whole primary keys, with `=` or `IN`, and has no filter.
    pub names_rows: bool,
    /// Whether a stored row without a live version, such as an expired one, is returned as a deletion, and so with its
    /// causal context. No statement sets it: it is for a front end that needs the context of each key.
    pub shows_dead_rows: bool,
    /// Whether the statement names exactly one primary key and has no filter. With clustering columns, the
    /// row's key suffix is the start of the only range in `rows`.
    pub is_single_row: bool,
}

impl SelectOperation {
    /// Returns whether the statement aggregates all rows into one.
    pub fn is_total(&self) -> bool {
        self.projection.is_aggregate() && self.grouping.is_none()
    }

    /// Returns whether the statement has aggregates or `GROUP BY`.
    pub fn combines_rows(&self) -> bool {
        self.projection.is_aggregate() || self.grouping.is_some()
    }

    /// Returns whether the statement filters, aggregates or groups, so that a page may read any number of rows.
    pub fn is_unbounded(&self) -> bool {
        let skips_partitions = self.restricts_rows && matches!(self.partitions, Partitions::Tokens(_));
        !self.is_single_row && (!self.filters.is_empty() || self.combines_rows() || skips_partitions)
    }

    /// Returns whether the statement has `ANN OF`. Its result is one page with the rows of the highest scores.
    pub fn is_vector_search(&self) -> bool {
        matches!(self.filters.last(), Some(ColumnFilter { test: ValueTest::Similar { .. }, .. }))
    }

    /// Returns the score of a row in a vector search; `None` if it has none, or the statement is not a search.
    pub fn score(&self, row: &impl RowSource) -> Option<f64> {
        let ColumnFilter { column, test: ValueTest::Similar { similarity, vector, .. } } =
            self.filters.last()?
        else {
            return None;
        };
        let (column, position) = locate(&self.table, *column)?;
        score(*similarity, column_value(row, column, position)?, vector)
    }

    /// Returns the serial level if the read is linearizable. A scan never is.
    pub fn serial(&self) -> Option<SerialConsistency> {
        self.consistency.serial().filter(|_| matches!(self.partitions, Partitions::Keys(_)))
    }

    /// Returns the partition key if the statement names exactly one partition.
    pub fn single_partition(&self) -> Option<&Key> {
        match self.partitions.keys() {
            [key] => Some(key),
            _ => None,
        }
    }
}

/// Planned `WATCH`.
#[derive(Debug, Clone, PartialEq)]
pub struct WatchOperation {
    /// The watched rows: one partition or a token range, without filters. The projection includes the primary key,
    /// and the limit applies to each page.
    pub select: SelectOperation,
    /// Position from which changes are returned; `None` to begin with all rows.
    pub since: Option<Since>,
    /// Maximum time to wait for a change.
    pub wait: Duration,
    /// Whether the resume token is also returned as the token of the next page, which drivers request by themselves.
    pub is_paged: bool,
}

/// What the rows of a group have in common, besides their partition.
#[derive(Debug, Clone, PartialEq)]
pub struct Grouping {
    /// Number of leading clustering columns.
    pub columns: usize,
    /// A function of the next clustering column, such as `floor(at, 1h)`.
    pub function: Option<Projection>,
}

/// Serialised partition keys, without duplicates, in the order of their values.
pub type PartitionKeys = SmallVec<Key, 1>;

/// Partitions that a `SELECT` reads.
#[derive(Debug, Clone, PartialEq)]
pub enum Partitions {
    /// The listed partitions; none for `IN ()`.
    Keys(PartitionKeys),
    /// All partitions in a token range.
    Tokens(TokenBounds),
}

impl Partitions {
    /// Returns the listed partition keys; none for a token range.
    pub fn keys(&self) -> &[Key] {
        match self {
            Partitions::Keys(keys) => keys,
            Partitions::Tokens(_) => &[],
        }
    }
}

/// Token range of a scan.
#[derive(Debug, Clone, PartialEq)]
pub struct TokenBounds {
    /// Range that the numeric bounds allow; `None` if they exclude every token.
    pub range: Option<TokenRange>,
    /// Bounds given as `TOKEN(values)`, with their serialised partition keys.
    pub key_bounds: Vec<(Comparison, Key)>,
}

impl TokenBounds {
    /// Returns the token range that satisfies all bounds, using `token_of` as the partitioner; `None` if the
    /// range is empty.
    pub fn tokens(&self, token_of: impl Fn(&Key) -> Token) -> Option<TokenRange> {
        self.key_bounds.iter().try_fold(self.range?, |range, (comparison, key)| {
            narrow(range, *comparison, token_of(key).0.into())
        })
    }
}

/// Restricts a token range to the tokens that satisfy a bound; `None` if the result is empty.
pub(crate) fn narrow(range: TokenRange, comparison: Comparison, bound: i128) -> Option<TokenRange> {
    let (mut first, mut last) = (i128::from(range.first.0), i128::from(range.last.0));
    // Integer literals span the whole `i128` range, so adding or subtracting one could overflow.
    match comparison {
        Comparison::Equal => (first, last) = (first.max(bound), last.min(bound)),
        Comparison::Less => last = last.min(bound.saturating_sub(1)),
        Comparison::LessOrEqual => last = last.min(bound),
        Comparison::Greater => first = first.max(bound.saturating_add(1)),
        Comparison::GreaterOrEqual => first = first.max(bound),
    }
    let token = |n: i128| u64::try_from(n).ok().map(Token);
    (first <= last).then_some(TokenRange { first: token(first)?, last: token(last)? })
}

/// Policy for returning a row that has several siblings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SiblingRows {
    /// One result row for each sibling.
    All,
    /// One result row for each sibling of a single row, and its causal context beside the result. The rows are
    /// ordered newest first, unless the context is also selected as a column.
    AllWithContext,
    /// One result row, with the latest value of each column.
    Latest,
}
