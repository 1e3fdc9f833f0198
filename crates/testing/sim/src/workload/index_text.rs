//! Statements that create and drop indexes, and the filters of the main table.

use super::rows::{clustering_text, partition_text};
use super::{COLLECTIONS_TABLE, KEYSPACE, TABLE};
use crate::options::SimOptions;
use dunlin_check::oracle::KeyId;
use std::ops::RangeInclusive;

/// An index that a run may create.
#[derive(Clone, Copy, Debug)]
pub(super) struct SimIndex {
    table: &'static str,
    target: &'static str,
}

/// Returns the indexes that the queries of a run can use.
pub(super) fn indexes(options: &SimOptions) -> Vec<SimIndex> {
    let mut indexes = Vec::new();
    let mut add = |table, targets: &[&'static str]| {
        indexes.extend(targets.iter().map(|target| SimIndex { table, target }));
    };
    if options.clients > 0 || options.collections.is_none() {
        add(TABLE, if options.table.clustering.is_some() { &["v", "s", "c"] } else { &["v"] });
    }
    if options.collections.is_some() {
        add(COLLECTIONS_TABLE, &["s", "a", "l", "keys(m)", "b", "entries(m)", "m", "c"]);
    }
    indexes
}

impl SimIndex {
    /// Returns a statement that creates the index, in the form that `form` selects. All values are lower-case ASCII,
    /// so text options change no result.
    pub fn create(self, form: u64) -> String {
        let SimIndex { table, target } = self;
        let using = match form % 8 {
            0 | 2 | 4 => "",
            7 if matches!(target, "v" | "a") => " USING 'sai' WITH OPTIONS = {'case_sensitive': 'false'}",
            _ => " USING 'sai'",
        };
        format!("CREATE INDEX IF NOT EXISTS {} ON {KEYSPACE}.{table} ({target}){using};", self.name())
    }

    /// Returns the statement that drops the index.
    pub fn remove(self) -> String {
        format!("DROP INDEX IF EXISTS {KEYSPACE}.{};", self.name())
    }

    fn name(self) -> String {
        format!("{}_{}", self.table, self.target.replace(['(', ')'], "_"))
    }
}

/// The restrictions of a filtered query of the main table. Values are given without their padding.
#[derive(Clone, Debug, Default)]
pub(super) struct MainTableFilter {
    /// Id of the static row of the only partition.
    pub partition: Option<KeyId>,
    /// Range of the clustering column.
    pub rows: Option<RangeInclusive<KeyId>>,
    /// Range of the regular column.
    pub values: Option<RangeInclusive<String>>,
    /// Range of the static column.
    pub static_values: Option<RangeInclusive<String>>,
    pub limit: Option<usize>,
}

impl MainTableFilter {
    /// Returns the clauses between the table's name and `USING`. At least one column must be restricted.
    pub fn clauses(&self, options: &SimOptions) -> String {
        let relation = |column, first: &str, last: &str| {
            if first == last {
                format!("{column} = '{first}'")
            } else {
                format!("{column} >= '{first}' AND {column} <= '{last}'")
            }
        };
        let mut relations =
            Vec::from_iter(self.partition.map(|key| format!("k = '{}'", partition_text(key, options))));
        if let Some(rows) = &self.rows {
            relations.push(relation("c", &clustering_text(*rows.start()), &clustering_text(*rows.end())));
        }
        for (column, values) in [("v", &self.values), ("s", &self.static_values)] {
            let Some(values) = values else { continue };
            // A slash sorts after the padding and before the digits.
            let last = values.end().clone() + if options.padding_max > 0 { "/" } else { "" };
            relations.push(relation(column, values.start(), &last));
        }
        let limit = self.limit.map(|limit| format!(" LIMIT {limit}")).unwrap_or_default();
        format!(" WHERE {}{limit} ALLOW FILTERING", relations.join(" AND "))
    }

    /// Returns whether the restrictions on the primary key select a row, or with `None` a partition without rows.
    pub fn selects(&self, partition: KeyId, row: Option<KeyId>) -> bool {
        self.partition.is_none_or(|only| only == partition) && is_within(self.rows.as_ref(), row.as_ref())
    }

    /// Returns whether a row's regular and static value satisfy the restrictions on them.
    pub fn accepts(&self, value: Option<&String>, static_value: Option<&String>) -> bool {
        is_within(self.values.as_ref(), value) && is_within(self.static_values.as_ref(), static_value)
    }
}

fn is_within<T: Ord>(range: Option<&RangeInclusive<T>>, value: Option<&T>) -> bool {
    range.is_none_or(|range| value.is_some_and(|value| range.contains(value)))
}

/// Returns the statements that create the table of vectors and its index.
pub(super) fn vector_schema(conflicts: &str) -> [String; 2] {
    let columns = "k int, c int, x int, v vector<float, 2>, PRIMARY KEY (k, c)";
    let options = "OPTIONS = {'similarity_function': 'euclidean'}";
    [
        format!("CREATE TABLE IF NOT EXISTS {KEYSPACE}.vectors ({columns}) WITH conflicts = '{conflicts}';"),
        format!("CREATE INDEX IF NOT EXISTS ON {KEYSPACE}.vectors (v) USING 'sai' WITH {options};"),
    ]
}
