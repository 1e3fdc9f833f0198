//! The result rows of a page: kept in read order, or sorted by clustering columns or by similarity.

use dunlin_planner::operation::SelectOperation;
use dunlin_planner::value::key::{ClusteringValues, encode_clustering};
use dunlin_planner::{Meter, PlanError, ResultCells};

/// A row of a sorted result.
#[derive(Default)]
struct SortEntry {
    /// Its score in a vector search.
    score: f64,
    /// Its encoded `ORDER BY` columns.
    key: Vec<u8>,
    /// The result rows of its siblings.
    cells: ResultCells,
    /// Its size in memory.
    bytes: usize,
}

enum BufferedRows {
    InReadOrder(ResultCells),
    Unsorted(Vec<SortEntry>),
}

/// Result rows with their size in memory.
pub(super) struct ResultBuffer<'a> {
    request: &'a SelectOperation,
    rows: BufferedRows,
    pub bytes: usize,
    /// Score that a row must exceed to enter the result of a vector search, once that is full.
    pub threshold: Option<f64>,
    /// Number of entries before the current slice.
    settled: usize,
}

impl<'a> ResultBuffer<'a> {
    pub fn new(request: &'a SelectOperation) -> ResultBuffer<'a> {
        let rows = if request.sorts_partitions || request.is_vector_search() {
            BufferedRows::Unsorted(Vec::new())
        } else {
            BufferedRows::InReadOrder(ResultCells::default())
        };
        ResultBuffer { request, rows, bytes: 0, threshold: None, settled: 0 }
    }

    /// Returns the cells so far, unless the rows are sorted.
    pub fn in_read_order(&self) -> Option<&ResultCells> {
        if let BufferedRows::InReadOrder(cells) = &self.rows { Some(cells) } else { None }
    }

    /// Adds the siblings of the row with the given clustering values and, in a vector search, score. `put_siblings`
    /// must append their cells under `meter`, which sums their sizes.
    #[inline]
    pub fn add(
        &mut self,
        clustering: &ClusteringValues,
        score: Option<f64>,
        meter: &Meter<'_>,
        put_siblings: impl FnOnce(&mut ResultCells) -> Result<(), PlanError>,
    ) -> Result<(), PlanError> {
        let before = meter.row_bytes();
        match &mut self.rows {
            BufferedRows::InReadOrder(cells) => {
                put_siblings(cells)?;
                self.bytes += meter.row_bytes() - before;
            }
            BufferedRows::Unsorted(_) if self.threshold.is_some() && score <= self.threshold => {}
            BufferedRows::Unsorted(entries) => {
                let key = sort_key(self.request, clustering);
                let entry = SortEntry { score: score.unwrap_or_default(), key, ..SortEntry::default() };
                let entry = entries.push_mut(entry);
                put_siblings(&mut entry.cells)?;
                entry.cells.shrink();
                entry.bytes = entry.key.len() + meter.row_bytes() - before;
                self.bytes += entry.bytes;
            }
        }
        Ok(())
    }

    /// Drops sorted rows beyond the `LIMIT`, after those of a slice were added.
    pub fn end_slice(&mut self) {
        let BufferedRows::Unsorted(entries) = &mut self.rows else { return };

        // The limit of a search is small, and a higher threshold saves transfers.
        let is_search = self.request.is_vector_search();
        let count = entries.len() as u64;
        let is_due = |limit| limit <= if is_search { count } else { count / 2 };
        if entries.len() > self.settled && self.request.limit.is_some_and(is_due) {
            sort_and_limit(self.request, entries);
            self.threshold = entries.last().map(|entry| entry.score).filter(|_| is_search);
            self.bytes = entries.iter().map(|entry| entry.bytes).sum();
        }
        self.settled = entries.len();
    }

    /// Removes all rows, and returns their cells in the order of the result.
    pub fn take(&mut self) -> ResultCells {
        match &mut self.rows {
            BufferedRows::InReadOrder(cells) => std::mem::take(cells),
            BufferedRows::Unsorted(entries) => {
                sort_and_limit(self.request, entries);
                let mut cells = ResultCells::default();
                for entry in entries.drain(..) {
                    cells.append(&entry.cells);
                }
                cells
            }
        }
    }
}

/// Encodes the clustering values that `ORDER BY` covers.
fn sort_key(request: &SelectOperation, clustering: &ClusteringValues) -> Vec<u8> {
    let mut key = Vec::new();
    for (column, value) in
        request.table.clustering().iter().zip(clustering.iter()).take(request.ordered_columns)
    {
        encode_clustering(column, value, &mut key);
    }
    key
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
