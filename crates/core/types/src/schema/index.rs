//! Definitions of secondary indexes.

use super::column::ColumnId;
use crate::named_enum;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// Maximum number of indexes on a table.
pub const INDEXES_MAX: usize = 64;

/// Unique id of an index, generated randomly when the index is created. An index that is dropped and created
/// again has a new id; `TRUNCATE` keeps it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct IndexId(pub u64);

impl fmt::Display for IndexId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

named_enum! {
    /// Part of a column's value that an index covers, named by its CQL keyword in lower case.
    #[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
    pub enum IndexTarget {
        /// The whole value of a single-cell column; written `FULL(column)` for a frozen collection.
        Full = "full",
        /// The keys of a map that is not frozen, for `CONTAINS KEY`.
        Keys = "keys",
        /// The elements of a list or set, or the values of a map, that is not frozen, for `CONTAINS`.
        Values = "values",
        /// The entries of a map that is not frozen, for `column[key] = value`.
        Entries = "entries",
    }
}

/// Transformations of text before it is compared. The default is none. Part of internode messages.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct TextOptions {
    /// Convert to lower case: `'case_sensitive': false`.
    pub ignore_case: bool,
    /// Convert to upper case: SASI's `'normalize_uppercase': true`.
    pub upper_case: bool,
    /// Convert to Unicode normalization form C: `'normalize': true`.
    pub normalize: bool,
    /// Replace characters by their ASCII equivalents: `'ascii': true`.
    pub ascii: bool,
    /// Split at this character, and compare each part by itself: SASI's `DelimiterAnalyzer`. Only `LIKE` does so.
    pub delimiter: Option<char>,
}

/// Measure of the similarity of two vectors. Part of internode messages.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Similarity {
    /// (1 + cosine) / 2.
    Cosine,
    /// 1 / (1 + squared distance).
    Euclidean,
    /// (1 + dot product) / 2.
    DotProduct,
}

/// Cassandra's kind of an index, which determines the queries that need no `ALLOW FILTERING`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum IndexKind {
    /// `CREATE INDEX` without a class. It is stored like [`IndexKind::StorageAttached`].
    Legacy,
    /// `USING 'sai'`.
    StorageAttached,
    /// `USING 'sai'` on a vector of floats. It permits `ORDER BY ... ANN OF`, and stores codes of the vectors.
    Vector(Similarity),
    /// The class `SASIIndex`. It is stored like [`IndexKind::StorageAttached`].
    Sasi,
    /// The same with `'mode': 'CONTAINS'`, which also permits patterns that start with `%`. They are not looked up.
    SasiContains,
    /// Like [`IndexKind::Vector`], but it stores nothing, and every search scans: `'exact': true`, or a column that is
    /// static, is in the primary key, or has more than 16,384 dimensions.
    ExactVector(Similarity),
}

/// Definition of a secondary index. It never changes, and is serialised only as JSON.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct IndexDef {
    /// Unique id of the index.
    pub id: IndexId,
    /// Index name, which is unique in the keyspace.
    pub name: String,
    /// The indexed column, which cannot be dropped or renamed while the index exists.
    pub column: ColumnId,
    /// The indexed part of the column.
    pub target: IndexTarget,
    /// Kind of the index.
    pub kind: IndexKind,
    /// Text options. A legacy index, and one on other types than text, has the default.
    pub text: TextOptions,
    /// The options as the user wrote them, with the class under [`IndexDef::CLASS_OPTION`].
    pub options: BTreeMap<String, String>,
}

impl IndexDef {
    /// Key of the class in [`IndexDef::options`]. A legacy index has none.
    pub const CLASS_OPTION: &str = "class_name";

    /// Creates a legacy index, which has no options.
    pub fn new(id: IndexId, name: &str, column: ColumnId, target: IndexTarget) -> IndexDef {
        IndexDef {
            id,
            name: name.to_owned(),
            column,
            target,
            kind: IndexKind::Legacy,
            text: TextOptions::default(),
            options: BTreeMap::new(),
        }
    }

    /// Returns whether two indexes of a table were declared alike, apart from their names.
    pub fn is_duplicate_of(&self, other: &IndexDef) -> bool {
        (self.column, self.target, &self.options) == (other.column, other.target, &other.options)
    }

    /// Returns whether the index has entries in storage, which an exact vector index does not.
    pub fn is_stored(&self) -> bool {
        !matches!(self.kind, IndexKind::ExactVector(_))
    }

    /// Returns the similarity function of a vector index, and `None` for any other.
    pub fn similarity(&self) -> Option<Similarity> {
        match self.kind {
            IndexKind::Vector(similarity) | IndexKind::ExactVector(similarity) => Some(similarity),
            _ => None,
        }
    }
}
