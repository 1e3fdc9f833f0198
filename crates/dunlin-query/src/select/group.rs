//! The group of rows that a read is aggregating. Groups are contiguous, so there is only one at a time.

use super::source::VersionSource;
use dunlin_cql::key::KeyValues;
use dunlin_cql::operation::{Grouping, SelectOperation};
use dunlin_cql::projection::Aggregation;
use dunlin_cql::{PlanError, ReplyCell};

/// Rows that become one result row: those of a group of `GROUP BY`, or else all rows.
pub(super) struct RowGroup<'a> {
    pub aggregation: Aggregation<'a>,
    /// Clustering values of the first row.
    pub clustering: KeyValues,
    /// Value of the function in `GROUP BY`, if there is one.
    bucket: Option<Vec<ReplyCell>>,
}

impl<'a> RowGroup<'a> {
    /// Creates the only group of a statement without `GROUP BY`.
    pub fn of_all_rows(request: &'a SelectOperation) -> RowGroup<'a> {
        RowGroup { aggregation: request.projection.aggregation(), clustering: KeyValues::new(), bucket: None }
    }

    /// Creates the group whose first row is `row`.
    pub fn starting_with(
        request: &'a SelectOperation,
        by: &Grouping,
        row: &VersionSource<'_>,
    ) -> Result<RowGroup<'a>, PlanError> {
        let mut aggregation = request.projection.aggregation();
        aggregation.add(row)?;
        Ok(RowGroup { aggregation, clustering: row.clustering.into(), bucket: bucket(by, row)? })
    }

    /// Returns whether a later row of the same partition belongs to the group.
    pub fn includes(&self, by: &Grouping, row: &VersionSource<'_>) -> Result<bool, PlanError> {
        Ok(self.clustering.get(..by.columns) == row.clustering.get(..by.columns)
            && self.bucket == bucket(by, row)?)
    }
}

fn bucket(by: &Grouping, row: &VersionSource<'_>) -> Result<Option<Vec<ReplyCell>>, PlanError> {
    by.function.as_ref().map(|function| function.row(row)).transpose()
}
