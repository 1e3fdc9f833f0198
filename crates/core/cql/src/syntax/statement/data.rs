//! Syntax tree of `SELECT`, `INSERT`, `UPDATE` and `DELETE`.

use crate::syntax::name::TableName;
use crate::syntax::term::{BindMarker, Selector, Term};
use dunlin_types::schema::SortOrder;
use dunlin_types::{Consistency, Durability, SerialConsistency};
use std::time::Duration;
use uuid::Uuid;

pub use dunlin_types::filter::Comparison;

/// Parsed `INSERT`, `UPDATE` or `DELETE` statement.
#[derive(Debug, Clone, PartialEq)]
pub struct WriteStatement {
    /// Target table.
    pub table: TableName,
    /// Kind of statement, with its clauses.
    pub action: WriteAction,
    /// `IF` clause.
    pub condition: Option<IfClause>,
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
        /// Columns with their changes, in statement order. Without any, the statement renews the TTL of a row.
        assignments: Vec<(String, ColumnUpdate)>,
        /// `WHERE` clause.
        relations: Vec<Relation>,
    },
    /// `DELETE columns FROM t WHERE relations`.
    Delete {
        /// Columns, elements and fields to delete; empty means whole rows.
        columns: Vec<(String, Option<ColumnPart>)>,
        /// `WHERE` clause.
        relations: Vec<Relation>,
    },
}

/// The `IF` clause of a write.
#[derive(Debug, Clone, PartialEq)]
pub enum IfClause {
    /// `IF NOT EXISTS`, of an `INSERT`.
    NotExists,
    /// `IF EXISTS`, of an `UPDATE` or `DELETE`.
    Exists,
    /// `IF a = 1 AND b > 2`, of an `UPDATE` or `DELETE`.
    Columns(Vec<IfCondition>),
    /// `IF CONTEXT(column) = token`, or `IF CONTEXT = token` of an `INSERT`. In other statements the short form is
    /// parsed as a condition on a column, because the table may have one of that name.
    Context {
        /// A column of the row to test; `None` for the row that the statement names.
        column: Option<String>,
        /// Context token of a read.
        token: Term,
    },
}

/// One condition of an `IF` clause.
#[derive(Debug, Clone, PartialEq)]
pub struct IfCondition {
    /// Name of the column.
    pub column: String,
    /// Element or field to test; `None` for the whole value.
    pub part: Option<ColumnPart>,
    /// Operator and right-hand side.
    pub predicate: IfPredicate,
}

/// Operator and right-hand side of an [`IfCondition`].
#[derive(Debug, Clone, PartialEq)]
pub enum IfPredicate {
    /// A comparison or `IN`.
    Value(Predicate),
    /// `!= value`.
    NotEqual(Term),
    /// `CONTAINS value`.
    Contains(Term),
    /// `CONTAINS KEY key`.
    ContainsKey(Term),
}

/// One item of a `SET` clause, for a column `c`.
#[derive(Debug, Clone, PartialEq)]
pub enum ColumnUpdate {
    /// `c = value`.
    Set(Term),
    /// `c = c + value` or `c += value`.
    Add(Term),
    /// `c = c - value` or `c -= value`.
    Subtract(Term),
    /// `c = value + c`.
    Prepend(Term),
    /// `c[key] = value` or `c.field = value`.
    SetPart(ColumnPart, Term),
    /// `c[key] = c[key] + value` or `c[key] += value`.
    AddToPart(ColumnPart, Term),
}

/// An element or field of a column.
#[derive(Debug, Clone, PartialEq)]
pub enum ColumnPart {
    /// `[key]`: an index of a list, a key of a map or an element of a set.
    Element(Term),
    /// `.field`.
    Field(String),
}

/// Parsed `SELECT` or `WATCH` statement.
#[derive(Debug, Clone, PartialEq, Default)]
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
    /// `GROUP BY` clause; empty if there is none.
    pub group_by: Vec<Term>,
    /// `ORDER BY` clause; empty if there is none.
    pub order: Vec<OrderItem>,
    /// `PER PARTITION LIMIT`.
    pub per_partition_limit: Option<Bindable<i128>>,
    /// `LIMIT`.
    pub limit: Option<Bindable<i128>>,
    /// `ALLOW FILTERING`.
    pub allow_filtering: bool,
    /// `USING` options.
    pub using: UsingOptions,
}

/// One item of an `ORDER BY` clause.
#[derive(Debug, Clone, PartialEq)]
pub struct OrderItem {
    /// Column to order by.
    pub column: String,
    /// `ANN OF vector`: order by the distance from this vector.
    pub ann_of: Option<Term>,
    /// `ASC` or `DESC`.
    pub direction: SortOrder,
}

/// One condition of a `WHERE` clause. `BETWEEN` is parsed as two: `>=` and `<=`.
#[derive(Debug, Clone, PartialEq)]
pub enum Relation {
    /// A condition on one column.
    Column(String, Predicate),
    /// A condition on a tuple of columns: `(a, b) > (1, 2)`. Each value is a tuple or a bind marker.
    Columns(Vec<String>, Predicate),
    /// A condition on the elements of a collection column, or on a part of a text column.
    Part(String, PartPredicate),
    /// `TOKEN(a, b) > value`.
    Token(Vec<String>, Comparison, Term),
}

/// Operator and right-hand side of a relation.
#[derive(Debug, Clone, PartialEq)]
pub enum Predicate {
    /// Comparison with one value.
    Compare(Comparison, Term),
    /// `IN (a, b)` or `IN ?`.
    In(Bindable<Vec<Term>>),
    /// `NOT IN (a, b)` or `NOT IN ?`, only in a `WHERE` clause.
    NotIn(Bindable<Vec<Term>>),
}

/// Condition that one element of a collection, or a part of a text, must satisfy. The planner replaces the terms
/// with typed expressions.
#[derive(Debug, Clone, PartialEq)]
pub enum PartPredicate<Value = Term> {
    /// `CONTAINS value`.
    Contains(Value),
    /// `CONTAINS KEY key`.
    ContainsKey(Value),
    /// `[key] = value`.
    Entry(Value, Value),
    /// `LIKE pattern`.
    Like(Value),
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
    /// `SERIAL CONSISTENCY level`: the level of the Paxos rounds of a conditional statement.
    pub serial: Option<SerialConsistency>,
    /// `STRICT`: fallbacks do not count for the level.
    pub is_strict: bool,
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
    /// `SINCE 'token'` or `SINCE NOW`: the position from which `WATCH` returns changes.
    pub since: Option<Bindable<Since>>,
    /// `WAIT 5s`: the maximum time for which `WATCH` waits for a change.
    pub wait: Option<Bindable<Duration>>,
}

/// Value of the `SINCE` option.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Since {
    /// `NOW`: existing rows are skipped.
    Now,
    /// The resume token of an earlier page.
    Token(String),
}
