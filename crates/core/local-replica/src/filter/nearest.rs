//! A replica's candidates in a vector search: the rows with the highest scores, down to a *floor*.
//!
//! Invariant F4: a row is ranked by its vector alone. One that fails the other conditions here may meet them once the
//! replicas are merged, so it is listed too. It only does not count towards the number of rows that are needed.

use super::index_terms::for_each_cell;
use super::row_filter::ReplicaRowFilter;
use crate::scan_step::RowVerdict;
use dunlin_planner::value::similarity::score;
use dunlin_replication::message::scan::{IndexStepRequest, ScanFilter, ScanSource};
use dunlin_storage::{Engine, EngineError, LogPosition, VectorLookup, VectorRanking};
use dunlin_types::filter::ValueTest;
use dunlin_types::partition::KeyRange;
use dunlin_types::schema::{ColumnKind, Similarity};
use dunlin_types::{TableDef, Token, TokenRange};

/// A candidate of a vector search.
pub(super) struct RankedRow {
    pub score: f64,
    pub token: Token,
    pub key: Vec<u8>,
    /// Whether the row may meet the other conditions.
    matches: bool,
}

impl RankedRow {
    /// Returns whether this row comes before another in the result.
    fn precedes(&self, score: f64, token: Token, key: &[u8]) -> bool {
        self.score > score || self.score == score && (self.token, &self.key[..]) < (token, key)
    }
}

/// The candidates of one step.
pub(super) struct NearestRows {
    /// In (token, key) order.
    pub rows: Vec<RankedRow>,
    /// See [`dunlin_replication::message::scan::IndexStepReply::floor`].
    pub floor: Option<f64>,
    pub visible_at: LogPosition,
}

/// Searches the vector index. Returns `None` if the step is not that of a vector search. `pace` is called with the size
/// of each examined record.
pub(super) fn find_nearest(
    engine: &Engine,
    table: &TableDef,
    request: &IndexStepRequest,
    pace: &mut dyn FnMut(usize),
) -> Result<Option<NearestRows>, EngineError> {
    let [ValueTest::Similar { similarity, vector, threshold }] = &request.predicate.tests[..] else {
        return Ok(None);
    };

    // Rows come in the order of their estimates, without their static rows.
    let mut filter = ScanFilter::clone(&request.filter);
    filter.conditions.retain(|condition| {
        condition.column != request.predicate.column
            && table.column_by_id(condition.column).is_some_and(|column| column.kind != ColumnKind::Static)
    });

    let mut ranking = RowRanking {
        table,
        request,
        similarity: *similarity,
        vector,
        above: threshold.map_or(f64::NEG_INFINITY, f64::from_bits),
        filter: ReplicaRowFilter::new(table, &filter),
        pace,
        rows: Vec::new(),
        matches: 0,
    };

    let mut tokens = request.source.tokens();
    if let ScanSource::Tokens { after: Some((token, _)), .. } = request.source {
        tokens.first = token.max(tokens.first).min(tokens.last);
    }
    let lookup = VectorLookup { table: table.id, index: request.predicate.index, vector, tokens };
    let Some(visible_at) = engine.vector_lookup(&lookup, &mut ranking)? else {
        let (rows, visible_at) = Default::default();
        return Ok(Some(NearestRows { rows, floor: Some(f64::INFINITY), visible_at }));
    };

    let floor = ranking.last_if_full().map(|last| last.score);
    let mut rows = ranking.rows;
    rows.sort_by(|a, b| (a.token, &a.key).cmp(&(b.token, &b.key)));
    // A row that was written during the search may have two scores.
    rows.dedup_by(|a, b| a.key == b.key);
    Ok(Some(NearestRows { rows, floor, visible_at }))
}

struct RowRanking<'a> {
    table: &'a TableDef,
    request: &'a IndexStepRequest,
    similarity: Similarity,
    vector: &'a [u8],
    /// Score that the coordinator needs a row to exceed.
    above: f64,
    filter: Option<ReplicaRowFilter<'a>>,
    pace: &'a mut dyn FnMut(usize),
    /// The best rows so far, the best first, and the number of them that match.
    rows: Vec<RankedRow>,
    matches: u32,
}

impl RowRanking<'_> {
    const ROWS_MAX: usize = IndexStepRequest::CANDIDATES_MAX as usize;

    fn last_if_full(&self) -> Option<&RankedRow> {
        self.rows
            .last()
            .filter(|_| self.matches >= self.request.candidates || self.rows.len() >= Self::ROWS_MAX)
    }

    /// Returns whether the step covers a key. That does not depend on the replica.
    fn covers(&self, token: Token, key: &[u8]) -> bool {
        let IndexStepRequest { source, tokens, filter, .. } = self.request;
        let (partition, suffix) = self.table.split_key(key);
        let is_in_source = match source {
            ScanSource::Tokens { after, .. } => {
                after.as_ref().is_none_or(|after| (after.0, after.1.as_bytes()) < (token, key))
            }
            ScanSource::Partition { prefix, ranges, .. } => {
                partition == prefix.as_bytes() && KeyRange::any_contains(ranges, suffix)
            }
        };
        is_in_source
            && tokens.overlaps(TokenRange::single(token))
            && filter.rows.as_ref().is_none_or(|ranges| KeyRange::any_contains(ranges, suffix))
    }
}

impl VectorRanking for RowRanking<'_> {
    fn threshold(&self) -> f64 {
        self.last_if_full().map_or(self.above, |last| last.score)
    }

    fn score(&mut self, token: Token, key: &[u8], record: &[u8]) -> Option<f64> {
        (self.pace)(key.len() + record.len());
        let mut best = f64::NEG_INFINITY;
        if self.covers(token, key) {
            for_each_cell(record, self.request.predicate.column, |cell| {
                let stored = cell.data.filter(|_| cell.is_live(self.request.filter.now));
                best = stored
                    .and_then(|stored| score(self.similarity, stored, self.vector))
                    .map_or(best, |own| own.max(best));
            });
        }
        let is_too_low = self.last_if_full().is_some_and(|last| last.precedes(best, token, key));
        (best > self.above && !is_too_low).then_some(best)
    }

    fn add(&mut self, token: Token, key: &[u8], record: &[u8], score: f64) {
        let at = self.rows.partition_point(|row| row.precedes(score, token, key));
        if self.rows.get(at).is_some_and(|row| row.key == key) {
            return;
        }
        let matches =
            self.filter.as_mut().is_none_or(|filter| filter.verdict(key, record) != RowVerdict::Skip);
        self.rows.insert(at, RankedRow { score, token, key: key.to_vec(), matches });
        self.matches += u32::from(matches);
        while let Some(last) = self.rows.last() {
            let without_last = self.matches - u32::from(last.matches);
            if without_last < self.request.candidates && self.rows.len() <= Self::ROWS_MAX {
                break;
            }
            self.matches = without_last;
            self.rows.pop();
        }
    }
}
