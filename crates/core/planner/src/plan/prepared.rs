//! Reads and writes that are validated and compiled once, and then executed with different values.

use super::batch::{BatchBuilder, in_batch};
use super::planner::{Markers, Planner, SessionState};
use super::restrictions::Restrictions;
use super::select::PreparedSelect;
use super::using;
use super::watch::PreparedWatch;
use super::wording::ErrorWording;
use super::write::PreparedWrite;
use crate::error::{PlanError, invalid};
use crate::expression::Environment;
use crate::meter::Meter;
use crate::operation::Operation;
use dunlin_cql::syntax::statement::{Statement, UsingOptions};
use dunlin_types::mutation::BatchKind;
use dunlin_types::schema::Schema;
use dunlin_types::{BoundValue, ColumnSpec, TableDef};
use std::sync::Arc;

/// A read of a user table, a write or a batch, with all names resolved and all terms typed. It is valid
/// for as long as the definitions of its [tables](PreparedStatement::tables) do not change.
#[derive(Debug)]
pub struct PreparedStatement {
    kind: PreparedKind,
    markers: Vec<ColumnSpec>,
    /// Whether every marker is a whole value, and none a part of an expression.
    pub(super) has_whole_markers: bool,
}

#[derive(Debug)]
enum PreparedKind {
    Select(PreparedSelect),
    Watch(Box<PreparedWatch>),
    Write(PreparedWrite),
    Batch { writes: Vec<PreparedWrite>, using: UsingOptions, kind: BatchKind },
}

/// Sorts bind markers into the order in which they appear in the statement.
pub(super) fn in_order(mut markers: Markers) -> Vec<ColumnSpec> {
    markers.sort_unstable_by_key(|marker| marker.index);
    markers.into_iter().map(|marker| marker.spec).collect()
}

impl PreparedStatement {
    /// Performs every check that does not depend on bound values.
    ///
    /// # Errors
    ///
    /// Fails if the statement is of another kind, names an unknown table or column, has a value of the wrong
    /// type, or has clauses that do not fit the table's primary key.
    pub fn new(
        statement: Statement,
        schema: &Schema,
        session: &SessionState,
    ) -> Result<PreparedStatement, PlanError> {
        let planner = Planner { schema, session, wording: ErrorWording::Data };
        let mut markers = Markers::new();
        let kind = match statement {
            Statement::Select(select) => PreparedKind::Select(planner.select(select, &mut markers)?),
            Statement::Watch(watch) => PreparedKind::Watch(Box::new(planner.watch(watch, &mut markers)?)),
            Statement::Write(write) => PreparedKind::Write(planner.write(write, &mut markers)?),
            Statement::Batch { kind, using, writes } => PreparedKind::Batch {
                writes: planner.batch(kind, &using, writes, &mut markers)?,
                using,
                kind,
            },
            _ => return Err(invalid("expected SELECT, WATCH, INSERT, UPDATE, DELETE or a batch")),
        };
        let has_whole_markers = markers.iter().all(|marker| marker.is_whole);
        Ok(PreparedStatement { kind, markers: in_order(markers), has_whole_markers })
    }

    /// Returns the name and type of each bind marker, in statement order.
    pub fn markers(&self) -> &[ColumnSpec] {
        &self.markers
    }

    /// Returns the indexes of the bind markers that form the partition key, in key order, by which drivers
    /// route the statement. Empty if a part of the key is not a bind marker, and for a batch on several tables.
    /// Of the statements of a batch, the last with such markers counts.
    pub fn partition_markers(&self) -> Vec<usize> {
        let Some(first) = self.tables().next() else { return Vec::new() };
        if self.tables().any(|table| table.id != first.id) {
            return Vec::new();
        }
        let mut markers = self.targets().map(|(table, restrictions)| restrictions.partition_markers(table));
        markers.rfind(|markers| !markers.is_empty()).unwrap_or_default()
    }

    /// Returns the result columns of a `SELECT` or `WATCH`.
    pub fn columns(&self) -> Option<&[ColumnSpec]> {
        match &self.kind {
            PreparedKind::Select(select) => Some(select.projection.columns()),
            PreparedKind::Watch(watch) => Some(&watch.columns),
            _ => None,
        }
    }

    /// Returns whether the statement is a single write with `USING CONTEXT`.
    pub fn has_context(&self) -> bool {
        matches!(&self.kind, PreparedKind::Write(write) if write.using.context.is_some())
    }

    /// Returns the table definitions that the statement was validated against; one per statement of a batch.
    pub fn tables(&self) -> impl Iterator<Item = &Arc<TableDef>> {
        self.targets().map(|(table, _)| table)
    }

    /// Returns the table and the `WHERE` clause of the statement, or of each statement of a batch.
    fn targets(&self) -> impl DoubleEndedIterator<Item = (&Arc<TableDef>, &Restrictions)> {
        let (select, writes) = match &self.kind {
            PreparedKind::Select(select) => (Some(select), &[][..]),
            PreparedKind::Watch(watch) => (Some(&watch.select), &[][..]),
            PreparedKind::Write(write) => (None, std::slice::from_ref(write)),
            PreparedKind::Batch { writes, .. } => (None, &writes[..]),
        };
        let read = select.map(|select| (&select.table, &select.restrictions));
        read.into_iter().chain(writes.iter().map(|write| (&write.table, &write.restrictions)))
    }

    /// Returns the operation for one execution. `values` has one value for each bind marker.
    ///
    /// # Errors
    ///
    /// Fails if a value is invalid in its position or too large, a function fails, the statement expands to
    /// too many keys, or the meter is exhausted.
    pub fn bind(
        &self,
        values: &[BoundValue],
        schema: &Schema,
        session: &SessionState,
        meter: &Meter<'_>,
    ) -> Result<Operation, PlanError> {
        let planner = &Planner { schema, session, wording: ErrorWording::Data };
        let environment = &Environment::new(values, session.sources.as_ref(), meter);
        if let PreparedKind::Write(write) = &self.kind {
            write.check_consistency(planner)?;
        }

        match &self.kind {
            PreparedKind::Select(select) => select.bind(environment, session).map(Operation::Select),
            PreparedKind::Watch(watch) => {
                watch.bind(environment, session).map(Box::new).map(Operation::Watch)
            }
            PreparedKind::Write(write) if !write.has_in => write.bind(planner, environment, &mut Vec::new()),
            PreparedKind::Write(_) => {
                let mut batch = BatchBuilder::new(BatchKind::Unlogged);
                self.bind_into(&mut batch, 1, values, schema, session, meter)?;
                batch.finish()
            }
            PreparedKind::Batch { writes, using, kind } => {
                let mut batch = BatchBuilder::new(*kind);
                for (position, write) in (1..).zip(writes) {
                    batch
                        .bind(position, write, planner, environment)
                        .map_err(|error| in_batch(error, position))?;
                }
                if let Some(id) = using::bind_request(using, values)? {
                    batch.set_request(id);
                }
                batch.finish()
            }
        }
    }

    /// Adds one execution of a write to `batch`, as the statement at `position`, starting at 1.
    ///
    /// # Errors
    ///
    /// Fails as [`PreparedStatement::bind`] does, and if the statement is not a single write.
    pub fn bind_into(
        &self,
        batch: &mut BatchBuilder,
        position: usize,
        values: &[BoundValue],
        schema: &Schema,
        session: &SessionState,
        meter: &Meter<'_>,
    ) -> Result<(), PlanError> {
        let PreparedKind::Write(write) = &self.kind else {
            return Err(invalid("only INSERT, UPDATE and DELETE are allowed in a batch"));
        };
        let environment = Environment::new(values, session.sources.as_ref(), meter);
        batch.bind(position, write, &Planner { schema, session, wording: ErrorWording::Data }, &environment)
    }
}
