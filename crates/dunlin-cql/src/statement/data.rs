//! Syntax tree of `SELECT`, `INSERT`, `UPDATE` and `DELETE`.

use crate::name::TableName;
use crate::term::{BindMarker, Selector, Term};
use dunlin_types::schema::SortOrder;
use dunlin_types::{Consistency, Durability};
use std::time::Duration;
use uuid::Uuid;

/// Parsed `INSERT`, `UPDATE` or `DELETE` statement.
#[derive(Debug, Clone, PartialEq)]
pub struct WriteStatement {
    /// Target table.
    pub table: TableName,
    /// Kind of statement, with its clauses.
    pub action: WriteAction,
    /// `USING` options.
    pub using: UsingOptions,
}

/// The clauses that are specific to one kind of write.
#[derive(Debug, Clone, PartialEq)]
pub enum WriteAction {
    /// `INSERT INTO t (columns) VALUES (values)`.
    Insert {
        /// Column names, in statement order.
        columns: Vec<String>,
        /// Values, one per column.
        values: Vec<Term>,
    },
    /// `INSERT INTO t JSON document`.
    InsertJson {
        /// JSON object that maps column names to values.
        document: Bindable<String>,
        /// `DEFAULT UNSET`: omitted columns stay unchanged instead of being deleted.
        default_unset: bool,
    },
    /// `UPDATE t SET assignments WHERE relations`.
    Update {
        /// Columns to set, with their new values.
        assignments: Vec<(String, Term)>,
        /// `WHERE` clause.
        relations: Vec<Relation>,
    },
    /// `DELETE columns FROM t WHERE relations`.
    Delete {
        /// Columns to delete; empty means whole rows.
        columns: Vec<String>,
        /// `WHERE` clause.
        relations: Vec<Relation>,
    },
}

/// Parsed `SELECT` statement.
#[derive(Debug, Clone, PartialEq)]
pub struct SelectStatement {
    /// `JSON`: each row is returned as one JSON object.
    pub json: bool,
    /// `DISTINCT`: one row for each partition.
    pub distinct: bool,
    /// Selected items; empty means `*`.
    pub items: Vec<Selector>,
    /// Table to read.
    pub table: TableName,
    /// `WHERE` clause; empty if there is none.
    pub relations: Vec<Relation>,
    /// `ORDER BY` clause; empty if there is none.
    pub order: Vec<(String, SortOrder)>,
    /// `PER PARTITION LIMIT`.
    pub per_partition_limit: Option<Bindable<i128>>,
    /// `LIMIT`.
    pub limit: Option<Bindable<i128>>,
    /// `ALLOW FILTERING`.
    pub allow_filtering: bool,
    /// `USING` options.
    pub using: UsingOptions,
}

impl SelectStatement {
    /// Creates `SELECT items FROM table`, without other clauses.
    pub fn new(table: TableName, items: Vec<Selector>) -> SelectStatement {
        SelectStatement {
            json: false,
            distinct: false,
            items,
            table,
            relations: Vec::new(),
            order: Vec::new(),
            per_partition_limit: None,
            limit: None,
            allow_filtering: false,
            using: UsingOptions::default(),
        }
    }
}

/// One condition of a `WHERE` clause.
#[derive(Debug, Clone, PartialEq)]
pub enum Relation {
    /// A condition on one column.
    Column(String, Predicate),
    /// A condition on a tuple of columns: `(a, b) > (1, 2)`. Each value is a tuple or a bind marker.
    Columns(Vec<String>, Predicate),
    /// `TOKEN(a, b) > value`.
    Token(Vec<String>, Comparison, Term),
}

impl Relation {
    /// Creates `column = value`.
    pub fn equals(column: impl Into<String>, value: impl Into<Term>) -> Relation {
        Relation::Column(column.into(), Predicate::Compare(Comparison::Equal, value.into()))
    }
}

/// Operator and right-hand side of a relation.
#[derive(Debug, Clone, PartialEq)]
pub enum Predicate {
    /// Comparison with one value.
    Compare(Comparison, Term),
    /// `IN (a, b)` or `IN ?`.
    In(Bindable<Vec<Term>>),
}

/// Comparison operator.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Comparison {
    /// `=`
    Equal,
    /// `<`
    Less,
    /// `<=`
    LessOrEqual,
    /// `>`
    Greater,
    /// `>=`
    GreaterOrEqual,
}

impl Comparison {
    /// All operators.
    pub const ALL: [Comparison; 5] = [
        Comparison::Equal,
        Comparison::Less,
        Comparison::LessOrEqual,
        Comparison::Greater,
        Comparison::GreaterOrEqual,
    ];

    /// Returns the operator as written in CQL.
    pub fn symbol(self) -> &'static str {
        match self {
            Comparison::Equal => "=",
            Comparison::Less => "<",
            Comparison::LessOrEqual => "<=",
            Comparison::Greater => ">",
            Comparison::GreaterOrEqual => ">=",
        }
    }

    /// Returns whether a value satisfies the comparison, given its order relative to the right-hand side.
    pub fn accepts(self, ordering: std::cmp::Ordering) -> bool {
        match self {
            Comparison::Equal => ordering.is_eq(),
            Comparison::Less => ordering.is_lt(),
            Comparison::LessOrEqual => ordering.is_le(),
            Comparison::Greater => ordering.is_gt(),
            Comparison::GreaterOrEqual => ordering.is_ge(),
        }
    }
}

/// A value that is either written in the statement or supplied for a bind marker.
#[derive(Debug, Clone, PartialEq)]
pub enum Bindable<T> {
    /// Value written in the statement.
    Given(T),
    /// Bind marker.
    Marker(BindMarker),
}

/// Options of a `USING ... AND ...` clause.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct UsingOptions {
    /// `CONSISTENCY level`.
    pub consistency: Option<Consistency>,
    /// `TTL seconds`: the written value's time to live.
    pub ttl_s: Option<Bindable<i128>>,
    /// `CONTEXT 'token'`: the causal context whose versions a write supersedes.
    pub context: Option<Bindable<String>>,
    /// `AFTER 'token'`: a causal context whose writes a read must reflect.
    pub after: Option<Bindable<String>>,
    /// `TIMESTAMP micros`.
    pub timestamp_us: Option<Bindable<i128>>,
    /// `TIMEOUT 500ms`.
    pub timeout: Option<Duration>,
    /// `DURABILITY synced|buffered`: whether a write is acknowledged only after an fsync.
    pub durability: Option<Durability>,
    /// `REQUEST 'uuid'`: the id by which retries of a write are deduplicated.
    pub request: Option<Bindable<Uuid>>,
    /// `PAGE 'token'`: the position at which a read resumes.
    pub page: Option<Bindable<String>>,
}
