//! The result rows of a page: kept in read order, or sorted across partitions.

use bytes::Bytes;
use dunlin_cql::key::encode_clustering;
use dunlin_cql::operation::SelectOperation;
use dunlin_cql::{PlanError, ReplyCell};

type ResultRow = Vec<ReplyCell>;
/// The encoded `ORDER BY` columns of a row, and the result rows of its siblings.
type SortEntry = (Vec<u8>, Vec<ResultRow>);

enum BufferedRows {
    InReadOrder(Vec<ResultRow>),
    Unsorted(Vec<SortEntry>),
}

/// Result rows with their size in memory.
pub(super) struct ResultBuffer<'a> {
    request: &'a SelectOperation,
    rows: BufferedRows,
    pub bytes: usize,
    /// Number of entries and of bytes before the current slice.
    settled: (usize, usize),
}

impl<'a> ResultBuffer<'a> {
    pub fn new(request: &'a SelectOperation) -> ResultBuffer<'a> {
        let rows = if request.sorts_partitions {
            BufferedRows::Unsorted(Vec::new())
        } else {
            BufferedRows::InReadOrder(Vec::new())
        };
        ResultBuffer { request, rows, bytes: 0, settled: (0, 0) }
    }

    /// Returns the rows so far, unless they are sorted.
    pub fn in_read_order(&self) -> Option<&[ResultRow]> {
        if let BufferedRows::InReadOrder(rows) = &self.rows { Some(rows) } else { None }
    }

    /// Adds the siblings of the row with the given clustering values.
    pub fn add(
        &mut self,
        clustering: &[Bytes],
        siblings: impl Iterator<Item = Result<ResultRow, PlanError>>,
    ) -> Result<(), PlanError> {
        let SelectOperation { table, ordered_columns, .. } = self.request;
        let rows = match &mut self.rows {
            BufferedRows::InReadOrder(rows) => rows,
            BufferedRows::Unsorted(entries) => {
                let (key, rows) = entries.push_mut(SortEntry::default());
                for (column, value) in table.clustering().iter().zip(clustering).take(*ordered_columns) {
                    encode_clustering(column, value, key);
                }
                self.bytes += key.len();
                rows
            }
        };
        for sibling in siblings {
            self.bytes += size_of_row(rows.push_mut(sibling?));
        }
        Ok(())
    }

    /// Frees memory after the rows of a slice were added. Their values are copied if they are a small part of
    /// the slice, which they would otherwise keep allocated, and sorted rows beyond the `LIMIT` are dropped.
    pub fn end_slice(&mut self, slice_bytes: usize) {
        let first = self.settled.0;
        // Filtered or grouped rows may be all that is left of a larger or earlier buffer.
        let is_sparse = slice_bytes > 4 * (self.bytes - self.settled.1) || self.request.is_unbounded();
        let length = match &mut self.rows {
            BufferedRows::InReadOrder(rows) => {
                if is_sparse {
                    copy_values(&mut rows[first..]);
                }
                rows.len()
            }
            BufferedRows::Unsorted(entries) => {
                entries[first..].iter_mut().for_each(|(_, rows)| copy_values(rows));
                if self.request.limit.is_some_and(|limit| entries.len() as u64 / 2 >= limit) {
                    sort_and_limit(self.request, entries);
                    let size = |(key, rows): &SortEntry| {
                        rows.iter().fold(key.len(), |sum, row| sum + size_of_row(row))
                    };
                    self.bytes = entries.iter().map(size).sum();
                }
                entries.len()
            }
        };
        self.settled = (length, self.bytes);
    }

    pub fn finish(self) -> Vec<ResultRow> {
        match self.rows {
            BufferedRows::InReadOrder(rows) => rows,
            BufferedRows::Unsorted(mut entries) => {
                sort_and_limit(self.request, &mut entries);
                entries.into_iter().flat_map(|(_, rows)| rows).collect()
            }
        }
    }
}

/// The sort is stable, so rows that tie stay in the order of their partitions.
fn sort_and_limit(request: &SelectOperation, entries: &mut Vec<SortEntry>) {
    entries.sort_by(|(a, _), (b, _)| if request.reversed { b.cmp(a) } else { a.cmp(b) });
    entries.truncate(request.limit.map_or(usize::MAX, |limit| limit as usize));
}

pub(crate) fn size_of_row(row: &[ReplyCell]) -> usize {
    size_of_val(row) + row.iter().map(ReplyCell::approximate_size).sum::<usize>()
}

fn copy_values(rows: &mut [ResultRow]) {
    for cell in rows.iter_mut().flatten() {
        if let ReplyCell::Value(_, value) = cell {
            *value = Bytes::copy_from_slice(value);
        }
    }
}
