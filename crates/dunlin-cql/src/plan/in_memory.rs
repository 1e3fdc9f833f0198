//! `SELECT` from a small table whose rows the server has in memory, such as the system tables that drivers
//! read. The first column is the partition key. Any column may be restricted or sorted by.

use super::keys::compare_tuples;
use super::operand::Constraint;
use super::prepared::in_order;
use super::session::SessionState;
use super::using::{declare, limit};
use crate::binds::BoundValue;
use crate::error::{PlanError, PlanResult, invalid};
use crate::expression::{ColumnSpec, Environment, Typer};
use crate::key::{KeyValues, compare};
use crate::name::Quoted;
use crate::projection::{Projection, RowSource};
use crate::reply::ReplyCell;
use crate::statement::{Bindable, Comparison, Relation, SelectStatement};
use bytes::Bytes;
use dunlin_types::schema::{ColumnDef, ColumnKind, ColumnType, SortOrder};
use dunlin_types::{Key, Micros, Token};
use std::collections::BTreeMap;

/// A validated `SELECT` from an in-memory table. The id of a column is its position in the table.
#[derive(Debug)]
pub struct InMemorySelect {
    projection: Projection,
    constraints: Vec<(Vec<ColumnDef>, Constraint)>,
    order: Vec<(ColumnDef, SortOrder)>,
    per_partition_limit: Option<Bindable<i128>>,
    limit: Option<Bindable<i128>>,
    markers: Vec<ColumnSpec>,
}

/// One execution of an [`InMemorySelect`].
#[derive(Debug)]
pub struct InMemoryQuery {
    projection: Projection,
    filters: Vec<ColumnFilter>,
    order: Vec<(ColumnDef, SortOrder)>,
    per_partition_limit: usize,
    limit: usize,
}

#[derive(Debug)]
struct ColumnFilter {
    columns: Vec<ColumnDef>,
    comparison: Comparison,
    /// The comparison must hold for one of these values, which are sorted. Only `IN` has several.
    values: Vec<KeyValues>,
}

impl InMemorySelect {
    /// Validates a `SELECT` from a table with these columns.
    ///
    /// # Errors
    ///
    /// Fails if a column is unknown, a value has the wrong type, or a condition uses `TOKEN`.
    pub fn new(
        columns: impl IntoIterator<Item = ColumnSpec>,
        select: &SelectStatement,
    ) -> Result<InMemorySelect, PlanError> {
        check_system_options(select)?;
        let column = |(id, ColumnSpec { name, ty })| ColumnDef { id, name, ty, kind: ColumnKind::Regular };
        let table: Vec<ColumnDef> = (0..).zip(columns).map(column).collect();
        let mut typer = Typer::for_columns(&table);
        let projection = typer.projection(&select.items, select.json)?;
        if select.distinct && (select.per_partition_limit.is_some() || projection.selected() != &table[..1]) {
            return Err(invalid("DISTINCT must select only the partition key, without PER PARTITION LIMIT"));
        }
        let named = |name: &String| {
            let found = table.iter().find(|column| column.name == *name).cloned();
            found.ok_or_else(|| invalid(format!("{} has no column {}", select.table, Quoted(name))))
        };
        let mut constraints = Vec::new();
        for relation in &select.relations {
            let (names, is_tuple, predicate) = match relation {
                Relation::Column(name, predicate) => (std::slice::from_ref(name), false, predicate),
                Relation::Columns(names, predicate) => (&names[..], true, predicate),
                Relation::Token(..) => {
                    return Err(invalid("TOKEN conditions are not supported on system tables"));
                }
            };
            let columns = names.iter().map(named).collect::<PlanResult<Vec<_>>>()?;
            let constraint = Constraint::new(&mut typer, &columns, is_tuple, predicate)?;
            constraints.push((columns, constraint));
        }
        if select.order.len() > table.len() {
            return Err(invalid("ORDER BY lists more columns than the table has"));
        }
        let order = select.order.iter().map(|(name, direction)| Ok((named(name)?, *direction)));
        let order = order.collect::<PlanResult<_>>()?;
        let per_partition_limit =
            if select.distinct { Some(Bindable::Given(1)) } else { select.per_partition_limit.clone() };
        declare(&mut typer, per_partition_limit.as_ref(), "[per_partition_limit]", &ColumnType::Int)?;
        declare(&mut typer, select.limit.as_ref(), "[limit]", &ColumnType::Int)?;
        let markers = in_order(typer.into_markers());
        Ok(InMemorySelect {
            projection,
            constraints,
            order,
            per_partition_limit,
            limit: select.limit.clone(),
            markers,
        })
    }

    /// Returns the name and type of each bind marker, in statement order.
    pub fn markers(&self) -> &[ColumnSpec] {
        &self.markers
    }

    /// Returns the result columns.
    pub fn columns(&self) -> &[ColumnSpec] {
        self.projection.columns()
    }

    /// Returns the query for one execution. `values` has one value for each bind marker.
    ///
    /// # Errors
    ///
    /// Fails if a value is invalid in its position.
    pub fn bind(&self, values: &[BoundValue], session: &SessionState) -> Result<InMemoryQuery, PlanError> {
        let environment = &Environment::new(values, session.sources.as_ref());
        let filter = |(columns, constraint): &(Vec<ColumnDef>, Constraint)| {
            let mut values = constraint.alternatives(columns, environment)?;
            values.sort_by(|a, b| compare_tuples(columns, a, b));
            values.dedup();
            Ok(ColumnFilter { columns: columns.clone(), comparison: constraint.comparison(), values })
        };
        let rows =
            |limit: Option<u64>| limit.and_then(|rows| usize::try_from(rows).ok()).unwrap_or(usize::MAX);
        Ok(InMemoryQuery {
            projection: self.projection.bind(environment)?,
            filters: self.constraints.iter().map(filter).collect::<PlanResult<_>>()?,
            order: self.order.clone(),
            per_partition_limit: rows(limit(
                self.per_partition_limit.as_ref(),
                "PER PARTITION LIMIT",
                values,
            )?),
            limit: rows(limit(self.limit.as_ref(), "LIMIT", values)?),
        })
    }
}

/// Rejects the `USING` options that have no meaning for a system table.
pub(super) fn check_system_options(select: &SelectStatement) -> PlanResult<()> {
    select.using.check_for_read()?;
    if select.using.after.is_some() || select.using.page.is_some() {
        return Err(invalid("AFTER and PAGE are not supported on system tables"));
    }
    Ok(())
}

impl InMemoryQuery {
    /// Returns the distinct values to which `=` or `IN` restricts the partition key, if either does.
    pub fn partition_keys(&self) -> Option<Vec<Bytes>> {
        let restricts = |filter: &&ColumnFilter| {
            matches!((&filter.columns[..], filter.comparison), ([ColumnDef { id: 0, .. }], Comparison::Equal))
        };
        self.filters.iter().find(restricts).map(|filter| filter.values.iter().flatten().cloned().collect())
    }

    /// Filters, sorts and projects the table's rows, each of which has one cell per column.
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
        let mut counts = BTreeMap::new();
        let mut rows = rows.into_iter().filter(|row| {
            *counts.entry(row.0.first().cloned()).and_modify(|count| *count += 1).or_insert(1)
                <= self.per_partition_limit
        });
        if !self.projection.is_aggregate() {
            return rows.take(self.limit).map(|row| self.projection.row(&row)).collect();
        }
        let mut aggregation = self.projection.aggregation();
        rows.try_for_each(|row| aggregation.add(&row))?;
        Ok(vec![aggregation.finish()?])
    }
}

impl ColumnFilter {
    fn accepts(&self, row: &InMemoryRow) -> bool {
        let cells: Option<KeyValues> = self.columns.iter().map(|column| row.value(column)).collect();
        let Some(cells) = cells else { return false };
        match &self.values[..] {
            [value] => self.comparison.accepts(compare_tuples(&self.columns, &cells, value)),
            values => values.binary_search_by(|value| compare_tuples(&self.columns, value, &cells)).is_ok(),
        }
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

    fn token(&self, _: &Key) -> Option<Token> {
        None
    }

    fn context(&self, _: &ColumnDef) -> Option<String> {
        None
    }
}
