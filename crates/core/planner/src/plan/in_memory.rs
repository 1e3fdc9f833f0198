//! Planning of a `SELECT` from a system table, whose rows the server has in memory. The first column is the partition
//! key. Any column may be restricted, grouped or sorted by.

use super::filters::PreparedFilter;
use super::operand::Constraint;
use super::planner::{SessionState, system_table};
use super::prepared::in_order;
use super::using::{self, declare, limit};
use super::wording::ErrorWording;
use crate::error::{PlanError, PlanResult, invalid};
use crate::expression::projection::Projection;
use crate::expression::{Environment, Typer};
use crate::meter::Meter;
use crate::operation::{InMemoryFilter, InMemoryQuery};
use crate::schema::system_tables;
use dunlin_cql::syntax::name::Quoted;
use dunlin_cql::syntax::statement::{Bindable, Relation, SelectStatement};
use dunlin_cql::syntax::term::Term;
use dunlin_types::schema::{ColumnDef, ColumnKind, ColumnType, SortOrder};
use dunlin_types::{BoundValue, ColumnSpec, TableDef};

/// A validated `SELECT` from an in-memory table. The id of a column is its position in the table.
#[derive(Debug)]
pub struct InMemorySelect {
    /// Table to read.
    pub table: &'static TableDef,
    projection: Projection,
    filters: Vec<PreparedFilter>,
    group_by: Vec<ColumnDef>,
    order: Vec<(ColumnDef, SortOrder)>,
    per_partition_limit: Option<Bindable<i128>>,
    limit: Option<Bindable<i128>>,
    markers: Vec<ColumnSpec>,
}

impl InMemorySelect {
    /// Validates a `SELECT` from a table of a system keyspace.
    ///
    /// # Errors
    ///
    /// Fails if the table or a column is unknown, a value has the wrong type, or a condition uses `TOKEN`.
    pub fn new(keyspace: &str, select: &SelectStatement) -> Result<InMemorySelect, PlanError> {
        using::check_for_read(&select.using)?;
        if select.using.after.is_some() || select.using.page.is_some() {
            return Err(invalid("AFTER and PAGE are not supported on system tables"));
        }

        let def: &'static TableDef = system_table(keyspace, &select.table.table, ErrorWording::Data)?;
        let column = |(id, column): (_, &ColumnDef)| ColumnDef {
            id,
            ..(column.name.as_str(), column.ty.clone(), ColumnKind::Regular).into()
        };
        let table: Vec<ColumnDef> = (0..).zip(system_tables::columns(def)).map(column).collect();

        let mut typer = Typer::for_columns(&table);
        let projection = typer.projection(&select.items, select.json)?;
        if select.distinct && (select.per_partition_limit.is_some() || projection.selected() != &table[..1]) {
            return Err(invalid("DISTINCT must select only the partition key, without PER PARTITION LIMIT"));
        }

        let named = |name: &String| {
            let found = table.iter().find(|column| column.name == *name).cloned();
            found.ok_or_else(|| {
                invalid(format!("Undefined column name {} in table {}", Quoted(name), select.table))
            })
        };

        let filter = |relation: &Relation| {
            let (names, is_tuple, predicate) = match relation {
                Relation::Column(name, predicate) => (std::slice::from_ref(name), false, predicate),
                Relation::Columns(names, predicate) => (&names[..], true, predicate),
                Relation::Part(name, predicate) => {
                    return PreparedFilter::on_part(&mut typer, &named(name)?, predicate);
                }
                Relation::Token(..) => {
                    return Err(invalid("TOKEN conditions are not supported on system tables"));
                }
            };
            let columns = names.iter().map(named).collect::<PlanResult<Vec<_>>>()?;
            PreparedFilter::on_values(&columns, Constraint::new(&mut typer, &columns, is_tuple, predicate)?)
        };
        let filters = select.relations.iter().map(filter).collect::<PlanResult<_>>()?;

        let grouped = |term: &Term| match term {
            Term::Column(name) => named(name),
            _ => Err(invalid("system tables can be grouped only by columns")),
        };
        let mut group_by = select.group_by.iter().map(grouped).collect::<PlanResult<Vec<_>>>()?;
        group_by.sort_by_key(|column| column.id);
        group_by.dedup_by_key(|column| column.id);

        if select.order.len() > table.len() {
            return Err(invalid("ORDER BY lists more columns than the table has"));
        }
        let order = select.order.iter().map(|item| match item.ann_of {
            None => Ok((named(&item.column)?, item.direction)),
            Some(_) => Err(invalid("system tables do not support ANN OF")),
        });
        let order = order.collect::<PlanResult<_>>()?;

        let per_partition_limit =
            if select.distinct { Some(Bindable::Given(1)) } else { select.per_partition_limit.clone() };
        declare(&mut typer, per_partition_limit.as_ref(), "[per_partition_limit]", &ColumnType::Int)?;
        declare(&mut typer, select.limit.as_ref(), "[limit]", &ColumnType::Int)?;

        let markers = in_order(typer.into_markers());
        let limit = select.limit.clone();
        Ok(InMemorySelect {
            table: def,
            projection,
            filters,
            group_by,
            order,
            per_partition_limit,
            limit,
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
    /// Fails if a value is invalid in its position, or the meter is exhausted.
    pub fn bind(
        &self,
        values: &[BoundValue],
        session: &SessionState,
        meter: &Meter<'_>,
    ) -> Result<InMemoryQuery, PlanError> {
        let environment = &Environment::new(values, session.sources.as_ref(), meter);
        let filter = |filter: &PreparedFilter| {
            Ok(InMemoryFilter {
                columns: filter.columns.clone(),
                ty: filter.tested_type(),
                test: filter.test(environment)?,
            })
        };
        let rows = |option: &Option<Bindable<i128>>, name: &str| -> PlanResult<usize> {
            let rows = limit(option.as_ref(), name, values)?;
            Ok(rows.and_then(|rows| usize::try_from(rows).ok()).unwrap_or(usize::MAX))
        };

        Ok(InMemoryQuery {
            table: self.table,
            projection: self.projection.bind(environment)?,
            group_by: self.group_by.clone(),
            filters: self.filters.iter().map(filter).collect::<PlanResult<_>>()?,
            order: self.order.clone(),
            per_partition_limit: rows(&self.per_partition_limit, "PER PARTITION LIMIT")?,
            limit: rows(&self.limit, "LIMIT")?,
        })
    }
}
