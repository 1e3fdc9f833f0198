//! The result rows of a page: kept in read order, or sorted by clustering columns or by similarity.

use bytes::Bytes;
use dunlin_cql::expression::projection::size_of_row;
use dunlin_cql::operation::SelectOperation;
use dunlin_cql::value::key::encode_clustering;
use dunlin_cql::{Meter, PlanError, ReplyCell};

type ResultRow = Vec<ReplyCell>;

/// A row of a sorted result.
#[derive(Default)]
struct SortEntry {
    /// Its score in a vector search.
    score: f64,
    /// Its encoded `ORDER BY` columns.
    key: Vec<u8>,
    /// The result rows of its siblings.
    rows: Vec<ResultRow>,
}

enum BufferedRows {
    InReadOrder(Vec<ResultRow>),
    Unsorted(Vec<SortEntry>),
}

/// Result rows with their size in memory.
pub(super) struct ResultBuffer<'a> {
    request: &'a SelectOperation,
    rows: BufferedRows,
    pub bytes: usize,
    /// Score that a row must exceed to enter the result of a vector search, once that is full.
    pub threshold: Option<f64>,
    /// Number of entries and of bytes before the current slice.
    settled: (usize, usize),
}

impl<'a> ResultBuffer<'a> {
    pub fn new(request: &'a SelectOperation) -> ResultBuffer<'a> {
        let rows = if request.sorts_partitions || request.is_vector_search() {
            BufferedRows::Unsorted(Vec::new())
        } else {
            BufferedRows::InReadOrder(Vec::new())
        };
        ResultBuffer { request, rows, bytes: 0, threshold: None, settled: (0, 0) }
    }

    /// Returns the rows so far, unless they are sorted.
    pub fn in_read_order(&self) -> Option<&[ResultRow]> {
        if let BufferedRows::InReadOrder(rows) = &self.rows { Some(rows) } else { None }
    }

    /// Adds the siblings of the row with the given clustering values and, in a vector search, score. The iterator
    /// must compute them under `meter`, which sums their sizes.
    pub fn add(
        &mut self,
        clustering: &[Bytes],
        score: Option<f64>,
        meter: &Meter<'_>,
        siblings: impl Iterator<Item = Result<ResultRow, PlanError>>,
    ) -> Result<(), PlanError> {
        let SelectOperation { table, ordered_columns, .. } = self.request;
        let rows = match &mut self.rows {
            BufferedRows::InReadOrder(rows) => rows,
            BufferedRows::Unsorted(_) if self.threshold.is_some() && score <= self.threshold => return Ok(()),
            BufferedRows::Unsorted(entries) => {
                let entry = SortEntry { score: score.unwrap_or_default(), ..SortEntry::default() };
                let SortEntry { key, rows, .. } = entries.push_mut(entry);
                for (column, value) in table.clustering().iter().zip(clustering).take(*ordered_columns) {
                    encode_clustering(column, value, key);
                }
                self.bytes += key.len();
                rows
            }
        };

        let before = meter.row_bytes();
        for sibling in siblings {
            rows.push(sibling?);
        }
        self.bytes += meter.row_bytes() - before;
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
                for entry in &mut entries[first..] {
                    copy_values(&mut entry.rows);
                }

                // The limit of a search is small, and a higher threshold saves transfers.
                let is_search = self.request.is_vector_search();
                let count = entries.len() as u64;
                let is_due = |limit| limit <= if is_search { count } else { count / 2 };
                if entries.len() > first && self.request.limit.is_some_and(is_due) {
                    sort_and_limit(self.request, entries);
                    self.threshold = entries.last().map(|entry| entry.score).filter(|_| is_search);
                    let size = |SortEntry { key, rows, .. }: &SortEntry| {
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
                entries.into_iter().flat_map(|entry| entry.rows).collect()
            }
        }
    }
}

/// The sort is stable, so rows that tie stay in the order of their partitions.
#[expect(clippy::cast_possible_truncation, reason = "usize has 64 bits")]
fn sort_and_limit(request: &SelectOperation, entries: &mut Vec<SortEntry>) {
    entries.sort_by(|a, b| {
        b.score
            .total_cmp(&a.score)
            .then_with(|| if request.reversed { b.key.cmp(&a.key) } else { a.key.cmp(&b.key) })
    });
    entries.truncate(request.limit.map_or(usize::MAX, |limit| limit as usize));
}

fn copy_values(rows: &mut [ResultRow]) {
    for cell in rows.iter_mut().flatten() {
        if let ReplyCell::Value(_, value) = cell {
            *value = Bytes::copy_from_slice(value);
        }
    }
}
