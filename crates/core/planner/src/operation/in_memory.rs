//! Execution of a `SELECT` on rows that the server has in memory.

use crate::error::{PlanError, PlanResult};
use crate::expression::condition::{matches, tested_value};
use crate::expression::cost;
use crate::expression::projection::{Projection, RowSource};
use crate::meter::Meter;
use crate::result::{ResultCells, ResultColumn};
use crate::value::key::KeyValues;
use bytes::Bytes;
use dunlin_cql::syntax::statement::Comparison;
use dunlin_cql::value::ordered::compare;
use dunlin_types::TableDef;
use dunlin_types::filter::ValueTest;
use dunlin_types::schema::{ColumnDef, ColumnType, SortOrder};
use std::collections::BTreeMap;
use std::sync::Arc;

/// One execution of a `SELECT` from an in-memory table. The id of a column is its position in the table.
#[derive(Debug, Clone, PartialEq)]
pub struct InMemoryQuery {
    /// Table to read.
    pub table: &'static TableDef,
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
    pub(crate) columns: Vec<ColumnDef>,
    pub(crate) ty: ColumnType,
    pub(crate) test: ValueTest,
}

impl InMemoryQuery {
    /// Returns the distinct values to which `=` or `IN` restricts the column with this name, if either does.
    pub fn values_of(&self, name: &str) -> Option<Vec<Bytes>> {
        self.filters.iter().find_map(|filter| match (&filter.columns[..], &filter.test) {
            ([column], ValueTest::Compare(Comparison::Equal, value)) if column.name == name => {
                Some(vec![value.clone()])
            }
            ([column], ValueTest::In(values)) if column.name == name => Some(values.clone()),
            _ => None,
        })
    }

    /// Returns the result columns.
    pub fn columns(&self) -> &Arc<[ResultColumn]> {
        self.projection.result_columns()
    }

    /// Filters, sorts, groups and projects the table's rows, each of which has one cell per column.
    ///
    /// # Errors
    ///
    /// Fails if a selected function fails, or the meter is exhausted.
    pub fn apply(
        &self,
        table: impl Iterator<Item = Vec<Option<Bytes>>>,
        meter: &Meter<'_>,
    ) -> Result<ResultCells, PlanError> {
        let mut rows = Vec::new();
        for row in table.map(InMemoryRow) {
            if self.accepts(&row, meter)? {
                rows.push(row);
            }
        }
        self.sort(&mut rows);

        let is_grouped = !self.group_by.is_empty();
        let mut counts = BTreeMap::new();
        let groups =
            rows.chunk_by(|a, b| is_grouped && self.group_of(a) == self.group_of(b)).filter(|group| {
                *counts.entry(group[0].0.first()).and_modify(|count| *count += 1).or_insert(1)
                    <= self.per_partition_limit
            });

        let mut cells = ResultCells::default();
        let out = &mut cells;
        match (self.projection.is_aggregate(), is_grouped) {
            (false, _) => {
                groups.take(self.limit).try_for_each(|group| self.projection.put_row(&group[0], meter, out))
            }
            (true, true) => {
                groups.take(self.limit).try_for_each(|group| self.aggregate(group.iter(), meter, out))
            }
            (true, false) => self.aggregate(groups.flatten(), meter, out),
        }?;
        Ok(cells)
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
        meter: &Meter<'_>,
        out: &mut ResultCells,
    ) -> PlanResult<()> {
        let mut aggregation = self.projection.aggregation();
        rows.try_for_each(|row| aggregation.add(row, meter))?;
        aggregation.finish(meter, out)
    }

    fn accepts(&self, row: &InMemoryRow, meter: &Meter<'_>) -> PlanResult<bool> {
        for InMemoryFilter { columns, ty, test } in &self.filters {
            let values: Option<KeyValues> = columns.iter().map(|column| row.value(column)).collect();
            let value = values.map(|values| tested_value(ty, &values));
            let bytes = value.as_ref().map_or(0, Bytes::len);
            meter.charge(cost::NODE * columns.len() as u64 + cost::of_test(ty, test, bytes))?;
            if !matches(ty, test, value.as_deref()) {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// A row that has values, but no key, write times or causal context.
struct InMemoryRow(Vec<Option<Bytes>>);

impl RowSource for InMemoryRow {
    fn cell_value(&self, column: &ColumnDef) -> Option<&Bytes> {
        self.0.get(usize::from(column.id))?.as_ref()
    }
}
