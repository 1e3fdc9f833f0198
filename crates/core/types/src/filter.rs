//! Conditions on the values of a column, which coordinators send to replicas.
//!
//! All values are in the native protocol's encoding. `dunlin-cql` evaluates the conditions.

use crate::named_enum;
use crate::schema::{ColumnId, IndexId, IndexTarget, Similarity, TextOptions};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Condition on one column of any kind: partition key, clustering, static or regular.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ColumnFilter {
    /// Column to test.
    pub column: ColumnId,
    /// Test that its value must pass.
    pub test: ValueTest,
}

/// Condition of a statement that an index can look up. A single cell or key value decides whether it holds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IndexPredicate {
    /// Index to use.
    pub index: IndexId,
    /// The indexed column.
    pub column: ColumnId,
    /// Tests that its value must pass: one, or the two ends of a range. For a vector index, [`ValueTest::Similar`].
    pub tests: Vec<ValueTest>,
}

impl IndexPredicate {
    /// Returns whether it asks a vector index for the rows with the highest scores.
    pub fn is_ranked(&self) -> bool {
        matches!(self.tests[..], [ValueTest::Similar { .. }])
    }
}

/// Test of a value. Null passes none. Append new variants, and change no existing one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ValueTest {
    /// `column < value` or another comparison.
    Compare(Comparison, Bytes),
    /// `column IN (values)`. The values are sorted in the order of their type.
    In(Vec<Bytes>),
    /// `column CONTAINS value`: an element of a list or set, or a value of a map.
    Contains(Bytes),
    /// `column CONTAINS KEY key`.
    ContainsKey(Bytes),
    /// `column[key] = value`.
    Entry(Bytes, Bytes),
    /// `LIKE`; or `=`, `CONTAINS` or `CONTAINS KEY` on a column whose index has text options.
    Text {
        /// Part of the value to compare.
        target: IndexTarget,
        /// Transformations to apply to it first.
        options: TextOptions,
        /// Where the result must have `text`.
        position: TextPosition,
        /// Text to find; already transformed.
        text: Bytes,
    },
    /// `ORDER BY column ANN OF vector`: the value has a score, which is high enough for the result.
    Similar {
        /// Function that gives the score.
        similarity: Similarity,
        /// Vector to compare with.
        vector: Bytes,
        /// Bits of the `f64` that the score must exceed, once the search has found as many rows as it needs.
        threshold: Option<u64>,
    },
    /// `column NOT IN (values)`. The values are sorted in the order of their type.
    NotIn(Vec<Bytes>),
}

/// Part of a text that a pattern must equal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum TextPosition {
    /// All of it: `'text'`.
    Whole,
    /// Its start: `'text%'`.
    Prefix,
    /// Its end: `'%text'`.
    Suffix,
    /// Any part: `'%text%'`.
    Substring,
}

named_enum! {
    /// Comparison operator, named as it is written in CQL.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
    pub enum Comparison {
        /// `=`
        Equal = "=",
        /// `<`
        Less = "<",
        /// `<=`
        LessOrEqual = "<=",
        /// `>`
        Greater = ">",
        /// `>=`
        GreaterOrEqual = ">=",
    }
}

impl Comparison {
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
