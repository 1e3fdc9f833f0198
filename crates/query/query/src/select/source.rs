//! A row with its key and static cells, as the input of a projection.

use super::row::{DecodedRow, LiveCells, cell_value};
use crate::request_budget::ROW_UNITS_PER_BYTE;
use crate::services::ClientServices;
use bytes::Bytes;
use dunlin_planner::Meter;
use dunlin_planner::expression::projection::RowSource;
use dunlin_planner::value::key::ClusteringValues;
use dunlin_planner::value::multi_cell::ordered_cells;
use dunlin_types::codec::is_worth_sharing;
use dunlin_types::partition::key::{self, STATICS};
use dunlin_types::record::{Origin, RawValue};
use dunlin_types::schema::{ColumnDef, ColumnKind};
use dunlin_types::{Context, Key, Micros, RecordValue, TableDef, Token};

/// What all result rows of one partition share.
pub(crate) struct PartitionSource<'a> {
    pub services: &'a ClientServices,
    pub table: &'a TableDef,
    pub now: Micros,
    /// Key of the partition or, with clustering columns, its prefix.
    pub key: &'a Key,
    /// Values of the partition key; empty if none is selected.
    pub values: &'a [Bytes],
    pub statics: &'a DecodedRow,
    /// Whether a row without a record is known to be absent, and so has the empty causal context.
    pub has_absent_contexts: bool,
}

impl<'a> PartitionSource<'a> {
    /// Returns one version of a row, with the first version of the static row.
    #[inline]
    pub fn version(
        &'a self,
        suffix: &'a [u8],
        clustering: &'a ClusteringValues,
        row: &'a DecodedRow,
        cells: &'a LiveCells,
    ) -> VersionSource<'a> {
        let statics = if key::is_row(suffix) { &self.statics.versions[..] } else { &[] };
        VersionSource { partition: self, suffix, clustering, row, cells, statics }
    }

    /// Returns the causal context token of a row, which need not exist.
    pub fn context_token(&self, suffix: &[u8], row: &DecodedRow) -> Option<String> {
        if row.context.is_none() && !self.has_absent_contexts {
            return None;
        }
        let key = Key::new([self.key.as_bytes(), suffix].concat()).ok()?;
        let empty = Context::new();
        let context = row.context.as_deref().unwrap_or(&empty);
        Some(self.services.tokens()?.seal_read(self.table, &key, context, row.state.digest))
    }
}

/// One sibling of one row.
#[derive(Clone, Copy)]
pub(crate) struct VersionSource<'a> {
    pub partition: &'a PartitionSource<'a>,
    pub suffix: &'a [u8],
    /// Clustering values; empty if none is selected, and for the static row.
    pub clustering: &'a ClusteringValues,
    pub row: &'a DecodedRow,
    pub cells: &'a LiveCells,
    /// Versions of the static row, of which the first is shown. Empty if this is the static row itself.
    statics: &'a [LiveCells],
}

impl<'a> VersionSource<'a> {
    /// Calls `visit` with each version of the row, combined with each version of the static row.
    #[inline]
    pub fn for_each_sibling<E>(
        &self,
        mut visit: impl FnMut(&VersionSource<'a>) -> Result<(), E>,
    ) -> Result<(), E> {
        for cells in &self.row.versions {
            for at in 0..self.statics.len().max(1) {
                visit(&VersionSource { cells, statics: &self.statics[at..], ..*self })?;
            }
        }
        Ok(())
    }

    /// Raises the allowance of `meter` for a projection of this version.
    #[inline]
    pub fn allow_work(&self, meter: &Meter<'_>) {
        meter
            .allow(self.cells.bytes() + self.statics.first().map_or(0, LiveCells::bytes), ROW_UNITS_PER_BYTE);
    }

    fn seconds_until(&self, expires: Option<Micros>) -> Option<u64> {
        Some(expires?.0.saturating_sub(self.partition.now.0).div_ceil(1_000_000))
    }

    #[inline]
    fn cell(&self, column: &ColumnDef) -> Option<&RecordValue> {
        let is_of_statics = column.kind == ColumnKind::Static && key::is_row(self.suffix);
        if is_of_statics { self.statics.first()? } else { self.cells }.get(column.id)
    }
}

impl RowSource for VersionSource<'_> {
    fn partition_value(&self, position: usize) -> Option<&Bytes> {
        self.partition.values.get(position)
    }

    #[inline]
    fn clustering_value(&self, position: usize) -> Option<&[u8]> {
        self.clustering.get(position)
    }

    #[inline]
    fn cell_value(&self, column: &ColumnDef) -> Option<&Bytes> {
        self.cell(column)?.data.as_ref()
    }

    #[inline]
    fn share(&self, value: &[u8]) -> Option<Bytes> {
        let buffer = self.row.large_buffer.as_ref()?;
        is_worth_sharing(value, buffer).then(|| buffer.slice_ref(value))
    }

    fn value(&self, column: &ColumnDef) -> Option<Bytes> {
        cell_value(column, self.cell(column)?, self.partition.now)
    }

    fn stored_bytes(&self, column: &ColumnDef) -> usize {
        let block = column.is_multi_cell.then(|| self.cell(column)).flatten();
        block.and_then(|block| block.data.as_ref()).map_or(0, Bytes::len)
    }

    fn write_time(&self, column: &ColumnDef) -> Option<Micros> {
        if column.is_multi_cell {
            return self.element_times(column).into_iter().flatten().map(|(written, _)| written).max();
        }
        self.cell(column).map(|cell| cell.written)
    }

    fn ttl_s(&self, column: &ColumnDef) -> Option<u64> {
        self.seconds_until(self.cell(column)?.expires)
    }

    fn marker_ttl_s(&self) -> Option<Option<u64>> {
        self.cells.marker.map(|expires| self.seconds_until(expires))
    }

    fn element_times(&self, column: &ColumnDef) -> Vec<Option<(Micros, Option<u64>)>> {
        let Some(block) = self.cell(column) else { return Vec::new() };
        let cells = ordered_cells(&column.ty, RawValue::new(Origin::Client, block), self.partition.now);
        cells
            .into_iter()
            .map(|cell| cell.map(|(_, cell)| (cell.written, self.seconds_until(cell.expires))))
            .collect()
    }

    fn token(&self, partition: &Key) -> Option<Token> {
        let PartitionSource { services, table, .. } = self.partition;
        Some(services.view().read_layout()?.token(table, &table.storage_key(partition, &[]).ok()?))
    }

    fn is_deletion(&self) -> bool {
        self.cells.is_deletion
    }

    fn context(&self, column: &ColumnDef) -> Option<String> {
        match column.kind {
            ColumnKind::Static => self.partition.context_token(&[STATICS], self.partition.statics),
            _ => self.partition.context_token(self.suffix, self.row),
        }
    }
}
