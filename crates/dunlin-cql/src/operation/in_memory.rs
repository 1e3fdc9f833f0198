//! Planned `SELECT` from a table whose rows are in memory, and its execution.

use crate::error::PlanError;
use crate::expression::filter::{matches, tested_value};
use crate::expression::projection::{Projection, RowSource};
use crate::text::reply::ReplyCell;
use crate::value::key::{KeyValues, compare};
use bytes::Bytes;
use dunlin_types::filter::{Comparison, ValueTest};
use dunlin_types::schema::{ColumnDef, ColumnType, SortOrder};
use dunlin_types::{Key, Micros, Token};
use std::collections::BTreeMap;

/// One execution of a `SELECT` from an in-memory table. The id of a column is its position in the table.
#[derive(Debug, Clone, PartialEq)]
pub struct InMemoryQuery {
    pub(crate) projection: Projection,
    pub(crate) filters: Vec<InMemoryFilter>,
    pub(crate) group_by: Vec<ColumnDef>,
    pub(crate) order: Vec<(ColumnDef, SortOrder)>,
    pub(crate) per_partition_limit: usize,
    pub(crate) limit: usize,
}

/// Test of a column, or of a tuple of columns, of type `ty`.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct InMemoryFilter {
    pub columns: Vec<ColumnDef>,
    pub ty: ColumnType,
    pub test: ValueTest,
}

impl InMemoryQuery {
    /// Returns the distinct values to which `=` or `IN` restricts the partition key, if either does.
    pub fn partition_keys(&self) -> Option<Vec<Bytes>> {
        self.filters.iter().find_map(|filter| match (&filter.columns[..], &filter.test) {
            ([ColumnDef { id: 0, .. }], ValueTest::Compare(Comparison::Equal, key)) => {
                Some(vec![key.clone()])
            }
            ([ColumnDef { id: 0, .. }], ValueTest::In(keys)) => Some(keys.clone()),
            _ => None,
        })
    }

    /// Filters, sorts, groups and projects the table's rows, each of which has one cell per column.
    ///
    /// # Errors
    ///
    /// Fails if a selected function fails.
    pub fn apply(
        &self,
        rows: impl Iterator<Item = Vec<Option<Bytes>>>,
    ) -> Result<Vec<Vec<ReplyCell>>, PlanError> {
        let mut rows: Vec<_> = rows
            .map(InMemoryRow)
            .filter(|row| self.filters.iter().all(|filter| filter.accepts(row)))
            .collect();
        self.sort(&mut rows);
        let is_grouped = !self.group_by.is_empty();
        let mut counts = BTreeMap::new();
        let groups =
            rows.chunk_by(|a, b| is_grouped && self.group_of(a) == self.group_of(b)).filter(|group| {
                *counts.entry(group[0].0.first()).and_modify(|count| *count += 1).or_insert(1)
                    <= self.per_partition_limit
            });
        match (self.projection.is_aggregate(), is_grouped) {
            (false, _) => groups.take(self.limit).map(|group| self.projection.row(&group[0])).collect(),
            (true, true) => groups.take(self.limit).map(|group| self.aggregate(group.iter())).collect(),
            (true, false) => Ok(vec![self.aggregate(groups.flatten())?]),
        }
    }

    /// Applies `ORDER BY`, and then moves the rows of each group to its first row.
    fn sort(&self, rows: &mut [InMemoryRow]) {
        // The rows are in clustering order, which a descending read reverses in the remaining columns too.
        if matches!(self.order.first(), Some((_, SortOrder::Descending))) {
            rows.reverse();
        }
        for (column, direction) in self.order.iter().rev() {
            let value = |row: &InMemoryRow| row.value(column).unwrap_or_default();
            rows.sort_by(|a, b| match direction {
                SortOrder::Ascending => compare(&column.ty, &value(a), &value(b)),
                SortOrder::Descending => compare(&column.ty, &value(b), &value(a)),
            });
        }
        let mut starts = BTreeMap::new();
        for (at, row) in rows.iter().enumerate() {
            starts.entry(self.group_of(row)).or_insert(at);
        }
        rows.sort_by_cached_key(|row| starts.get(&self.group_of(row)));
    }

    fn group_of(&self, row: &InMemoryRow) -> Vec<Option<Bytes>> {
        self.group_by.iter().map(|column| row.value(column)).collect()
    }

    fn aggregate<'r>(
        &self,
        mut rows: impl Iterator<Item = &'r InMemoryRow>,
    ) -> Result<Vec<ReplyCell>, PlanError> {
        let mut aggregation = self.projection.aggregation();
        rows.try_for_each(|row| aggregation.add(row))?;
        aggregation.finish()
    }
}

impl InMemoryFilter {
    fn accepts(&self, row: &InMemoryRow) -> bool {
        let values: Option<KeyValues> = self.columns.iter().map(|column| row.value(column)).collect();
        matches(&self.ty, &self.test, values.map(|values| tested_value(&self.ty, &values)).as_deref())
    }
}

/// A row that has values, but no key, write times or causal context.
struct InMemoryRow(Vec<Option<Bytes>>);

impl RowSource for InMemoryRow {
    fn value(&self, column: &ColumnDef) -> Option<Bytes> {
        self.0.get(usize::from(column.id))?.clone()
    }

    fn partition_value(&self, _: usize) -> Option<Bytes> {
        None
    }

    fn clustering_value(&self, _: usize) -> Option<Bytes> {
        None
    }

    fn write_time(&self, _: &ColumnDef) -> Option<Micros> {
        None
    }

    fn ttl_s(&self, _: &ColumnDef) -> Option<u64> {
        None
    }

    fn element_times(&self, _: &ColumnDef) -> Vec<Option<(Micros, Option<u64>)>> {
        Vec::new()
    }

    fn token(&self, _: &Key) -> Option<Token> {
        None
    }

    fn context(&self, _: &ColumnDef) -> Option<String> {
        None
    }
}
