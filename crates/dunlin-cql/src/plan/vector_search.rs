//! Planning of `ORDER BY ... ANN OF`, and the check of vectors that are written to an indexed column.

use super::operand::required;
use super::planner::column;
use crate::error::{PlanResult, invalid};
use crate::expression::{Environment, Expression, Typer};
use crate::limits::ANN_LIMIT_MAX;
use crate::operation::SelectOperation;
use crate::syntax::name::Quoted;
use crate::syntax::statement::SelectStatement;
use crate::value::similarity::check_scorable;
use bytes::Bytes;
use dunlin_types::TableDef;
use dunlin_types::filter::{ColumnFilter, ValueTest};
use dunlin_types::schema::{ColumnDef, ColumnId, IndexDef, IndexKind, Similarity, SortOrder};

/// A validated `ANN OF` that lacks only its bound values.
#[derive(Debug)]
pub(super) struct PreparedVectorSearch {
    column: ColumnDef,
    similarity: Similarity,
    vector: Expression,
}

impl PreparedVectorSearch {
    /// Validates the statement's `ANN OF`, if it has one.
    pub fn new(
        table: &TableDef,
        typer: &mut Typer<'_>,
        statement: &SelectStatement,
        is_aggregate: bool,
    ) -> PlanResult<Option<Box<PreparedVectorSearch>>> {
        let Some((item, vector)) =
            statement.order.iter().find_map(|item| Some((item, item.ann_of.as_ref()?)))
        else {
            return Ok(None);
        };
        let clauses = [
            ("another ordering", statement.order.len() > 1),
            ("DESC", item.direction == SortOrder::Descending),
            ("DISTINCT", statement.distinct),
            ("aggregates", is_aggregate),
            ("GROUP BY", !statement.group_by.is_empty()),
            ("PER PARTITION LIMIT", statement.per_partition_limit.is_some()),
            ("USING PAGE", statement.using.page.is_some()),
            ("USING AFTER", statement.using.after.is_some()),
        ];
        if let Some((clause, _)) = clauses.into_iter().find(|(_, is_given)| *is_given) {
            return Err(invalid(format!("ANN OF cannot be combined with {clause}")));
        }
        let column = column(table, &item.column)?;
        let name = Quoted(&item.column);
        let similarity = table.indexes_on(column.id).find_map(similarity_of).ok_or_else(|| {
            invalid(format!(
                "ANN OF requires a column of type vector<float, n> with an index: CREATE INDEX ON {} ({name}) USING 'sai'",
                Quoted(&table.name)
            ))
        })?;
        let vector = typer.value(vector, &column.name, &column.ty)?;
        Ok(Some(Box::new(PreparedVectorSearch { column: column.clone(), similarity, vector })))
    }

    /// Turns the read of all matching rows into a search among them.
    pub fn bind(&self, environment: &Environment<'_>, select: &mut SelectOperation) -> PlanResult<()> {
        if select.limit.is_none_or(|limit| limit > ANN_LIMIT_MAX) {
            return Err(invalid(format!("ANN OF requires a LIMIT of at most {ANN_LIMIT_MAX}")));
        }
        if select.consistency.serial().is_some() {
            let level = select.consistency;
            return Err(invalid(format!("ANN OF does not support consistency level {level}: use QUORUM")));
        }
        let vector = required(&self.vector, &self.column, environment)?;
        check_scorable(self.similarity, &self.column, &vector)?;
        let test = ValueTest::Similar { similarity: self.similarity, vector, threshold: None };
        select.filters.push(ColumnFilter { column: self.column.id, test });
        select.restricts_rows = true;
        select.is_single_row = false;
        Ok(())
    }
}

/// Rejects a written vector that the index on its column cannot score, since no search would return it.
pub(super) fn check_written_vectors(table: &TableDef, cells: &[(ColumnId, Option<Bytes>)]) -> PlanResult<()> {
    for index in &table.indexes {
        if let Some(similarity) = similarity_of(index)
            && let Some((_, Some(vector))) = cells.iter().find(|cell| cell.0 == index.column)
            && let Some(column) = table.column_by_id(index.column)
        {
            check_scorable(similarity, column, vector)?;
        }
    }
    Ok(())
}

fn similarity_of(index: &IndexDef) -> Option<Similarity> {
    if let IndexKind::Vector(similarity) = index.kind { Some(similarity) } else { None }
}
