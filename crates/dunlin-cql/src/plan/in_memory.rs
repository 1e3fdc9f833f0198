//! `SELECT` from a small table whose rows the server has in memory, such as the system tables that drivers
//! read. Any column may be restricted.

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
use dunlin_types::schema::{ColumnDef, ColumnKind, ColumnType};
use dunlin_types::{Key, Micros, Token};

/// A validated `SELECT` from an in-memory table.
#[derive(Debug)]
pub struct InMemorySelect {
    /// All columns of the table; a column's id is its position.
    table: Vec<ColumnDef>,
    projection: Projection,
    constraints: Vec<(usize, Constraint)>,
    limit: Option<Bindable<i128>>,
    markers: Vec<ColumnSpec>,
}

/// One execution of an [`InMemorySelect`].
#[derive(Debug)]
pub struct InMemoryQuery {
    projection: Projection,
    filters: Vec<ColumnFilter>,
    limit: usize,
}

#[derive(Debug)]
struct ColumnFilter {
    position: usize,
    ty: ColumnType,
    comparison: Comparison,
    /// The comparison must hold for one of these values, which are sorted. Only `IN` has several.
    values: Vec<Bytes>,
}

impl InMemorySelect {
    /// Validates a `SELECT` from a table with these columns.
    ///
    /// # Errors
    ///
    /// Fails if a column is unknown, a value has the wrong type, or a clause needs a primary key.
    pub fn new(
        columns: impl IntoIterator<Item = ColumnSpec>,
        select: &SelectStatement,
    ) -> Result<InMemorySelect, PlanError> {
        check_keyless(select)?;
        let column = |(id, ColumnSpec { name, ty })| ColumnDef { id, name, ty, kind: ColumnKind::Regular };
        let table: Vec<ColumnDef> = (0..).zip(columns).map(column).collect();
        let mut typer = Typer::for_columns(&table);
        let projection = typer.projection(&select.items, select.json)?;
        let mut constraints = Vec::new();
        for relation in &select.relations {
            let Relation::Column(name, predicate) = relation else {
                return Err(invalid("TOKEN and tuple conditions are not supported on system tables"));
            };
            let at = table.iter().position(|column| column.name == *name);
            let at = at.ok_or_else(|| invalid(format!("{} has no column {}", select.table, Quoted(name))))?;
            constraints.push((at, Constraint::new(&mut typer, &table[at..=at], false, predicate)?));
        }
        declare(&mut typer, select.limit.as_ref(), "[limit]", &ColumnType::Int)?;
        let markers = in_order(typer.into_markers());
        Ok(InMemorySelect { table, projection, constraints, limit: select.limit.clone(), markers })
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
        let filter = |&(position, ref constraint): &(usize, Constraint)| {
            let alternatives = constraint.alternatives(&self.table[position..=position], environment)?;
            let mut values: Vec<Bytes> = alternatives.into_iter().flat_map(KeyValues::into_iter).collect();
            let ty = self.table[position].ty.clone();
            values.sort_by(|a, b| compare(&ty, a, b));
            values.dedup();
            Ok(ColumnFilter { position, ty, comparison: constraint.comparison(), values })
        };
        let limit = limit(self.limit.as_ref(), "LIMIT", values)?;
        Ok(InMemoryQuery {
            projection: self.projection.bind(environment)?,
            filters: self.constraints.iter().map(filter).collect::<PlanResult<_>>()?,
            limit: limit.and_then(|rows| usize::try_from(rows).ok()).unwrap_or(usize::MAX),
        })
    }
}

/// Rejects the clauses that have no meaning for a system table.
pub(super) fn check_keyless(select: &SelectStatement) -> PlanResult<()> {
    select.using.check_for_read()?;
    if select.using.after.is_some() || select.using.page.is_some() {
        return Err(invalid("AFTER and PAGE are not supported on system tables"));
    }
    if select.distinct || !select.order.is_empty() || select.per_partition_limit.is_some() {
        return Err(invalid("DISTINCT, ORDER BY and PER PARTITION LIMIT are not supported on system tables"));
    }
    Ok(())
}

impl InMemoryQuery {
    /// Returns the distinct values to which `=` or `IN` restricts the column at `position`, if either does.
    pub fn allowed_values(&self, position: usize) -> Option<&[Bytes]> {
        let restricts =
            |filter: &&ColumnFilter| (filter.position, filter.comparison) == (position, Comparison::Equal);
        self.filters.iter().find(restricts).map(|filter| &filter.values[..])
    }

    /// Filters and projects the table's rows, each of which has one cell per column.
    ///
    /// # Errors
    ///
    /// Fails if a selected function fails.
    pub fn apply(
        &self,
        rows: impl Iterator<Item = Vec<Option<Bytes>>>,
    ) -> Result<Vec<Vec<ReplyCell>>, PlanError> {
        let mut rows =
            rows.filter(|row| self.filters.iter().all(|filter| filter.accepts(row))).map(InMemoryRow);
        if !self.projection.is_aggregate() {
            return rows.take(self.limit).map(|row| self.projection.row(&row)).collect();
        }
        let mut aggregation = self.projection.aggregation();
        rows.try_for_each(|row| aggregation.add(&row))?;
        Ok(vec![aggregation.finish()?])
    }
}

impl ColumnFilter {
    fn accepts(&self, row: &[Option<Bytes>]) -> bool {
        let Some(Some(cell)) = row.get(self.position) else { return false };
        match &self.values[..] {
            [value] => self.comparison.accepts(compare(&self.ty, cell, value)),
            values => values.binary_search_by(|value| compare(&self.ty, value, cell)).is_ok(),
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
