//! Finding a replica's candidates: the live rows that may meet the leading predicate, with their static rows.
//!
//! Invariant F2: the index only proposes rows. Each is tested here, so a node that lacks the index scans, and misses
//! none.

use super::nearest::{NearestRows, RankedRow, find_nearest};
use super::row_filter::ReplicaRowFilter;
use crate::index_step::CandidateList;
use crate::scan_step::RowVerdict;
use dunlin_peers::message::scan::{IndexStepRequest, ScanFilter, ScanSource};
use dunlin_planner::value::index_term::TermEncoder;
use dunlin_storage::{Engine, EngineError, IndexLookup, LogPosition, ReadMode};
use dunlin_types::filter::{ColumnFilter, IndexPredicate};
use dunlin_types::partition::key::{self, END, STATICS};
use dunlin_types::schema::ColumnKind;
use dunlin_types::{KeyRef, Record, TableDef, Token, TokenRange};
use std::ops::{ControlFlow, RangeInclusive};

/// Adds the candidates of a step to `list`, and returns the log position that must be durable before they are sent.
/// `pace` is called with the size of each examined record.
pub(crate) fn find_candidates(
    engine: &Engine,
    table: &TableDef,
    request: &IndexStepRequest,
    mode: ReadMode,
    list: &mut CandidateList<'_>,
    pace: &mut dyn FnMut(usize),
) -> Result<LogPosition, EngineError> {
    let IndexStepRequest { predicate: IndexPredicate { column, tests, .. }, filter, .. } = request;
    let conditions = tests.iter().map(|test| ColumnFilter { column: *column, test: test.clone() }).collect();
    let leading = ScanFilter { conditions, rows: filter.rows.clone(), counts: false, ..**filter };
    let leading = ReplicaRowFilter::new(table, &leading);

    let mut search = CandidateSearch {
        engine,
        table,
        request,
        mode,
        kind: table.column_by_id(*column).map(|column| column.kind),
        filter: leading.as_ref().map(|_| ReplicaRowFilter::of_same_columns(table, filter)),
        leading,
        list,
        pace,
        partition: Vec::new(),
        visible_at: LogPosition::default(),
        error: None,
    };

    let position = search.run()?;
    search.error.map_or(Ok(position.max(search.visible_at)), Err)
}

struct CandidateSearch<'a, 'b> {
    engine: &'a Engine,
    table: &'a TableDef,
    request: &'a IndexStepRequest,
    mode: ReadMode,
    /// Kind of the predicate's column, if this node knows the column.
    kind: Option<ColumnKind>,
    /// Filters for the leading predicate and for all conditions; `None` if the coordinator has other columns.
    leading: Option<ReplicaRowFilter<'a>>,
    filter: Option<ReplicaRowFilter<'a>>,
    list: &'a mut CandidateList<'b>,
    pace: &'a mut dyn FnMut(usize),
    /// Prefix of the last candidate's partition.
    partition: Vec<u8>,
    /// Result of the reads within the lookup.
    visible_at: LogPosition,
    error: Option<EngineError>,
}

impl CandidateSearch<'_, '_> {
    fn run(&mut self) -> Result<LogPosition, EngineError> {
        if let Some(nearest) = find_nearest(self.engine, self.table, self.request, self.pace)? {
            return self.examine_nearest(nearest);
        }

        match &self.request.source {
            ScanSource::Tokens { after, .. } => {
                self.search(after.as_ref().map(|(token, key)| (*token, key.as_bytes())), None)
            }
            ScanSource::Partition { token, prefix, ranges, .. } => {
                let Some((first, last)) = ranges.first().zip(ranges.last()) else {
                    return Ok(self.visible_at);
                };
                let [start, end] =
                    [&first.start, &last.end].map(|suffix| [prefix.as_bytes(), suffix].concat());

                // A range includes its start, and a lookup does not.
                let found = self.engine.read(KeyRef::new(self.table.id, *token, &start), self.mode)?;
                self.visible_at = found.visible_at;
                if found
                    .record
                    .is_some_and(|record| self.examine(*token, &start, Some(&record), None).is_break())
                {
                    return Ok(self.visible_at);
                }
                self.search(Some((*token, &start)), Some(&end))
            }
        }
    }

    /// Examines the rows that a vector index has found. They are read again, so that the ranking holds no records:
    /// it has up to 1,024 rows of any size, whereas a step ends at its limit in bytes.
    fn examine_nearest(&mut self, nearest: NearestRows) -> Result<LogPosition, EngineError> {
        self.list.set_floor(nearest.floor);
        for RankedRow { score, token, key, .. } in nearest.rows {
            let found = self.engine.read(KeyRef::new(self.table.id, token, &key), self.mode)?;
            self.visible_at = self.visible_at.max(found.visible_at);
            if self.examine(token, &key, found.record.as_deref(), Some(score)).is_break() {
                break;
            }
        }
        Ok(nearest.visible_at)
    }

    /// Examines the records after `after`, and before the key `end`, that the index proposes.
    fn search(
        &mut self,
        after: Option<(Token, &[u8])>,
        end: Option<&[u8]>,
    ) -> Result<LogPosition, EngineError> {
        let CandidateSearch { engine, table, request, mode, .. } = *self;
        let terms = terms_of(table, &request.predicate);
        let finds_partitions = terms.is_some() && self.kind == Some(ColumnKind::Static);

        let visit = |token: Token, key: &[u8], record: Option<&[u8]>| {
            if end.is_some_and(|end| key >= end) {
                return ControlFlow::Break(());
            }
            if finds_partitions {
                self.examine_partition(token, key, record)
            } else {
                self.examine(token, key, record, None)
            }
        };

        match &terms {
            Some(terms) => {
                let index = request.predicate.index;
                let ranges = &request.tokens[..];
                let wanted = request.candidates;
                let lookup = IndexLookup { table: table.id, index, terms, ranges, after, wanted, mode };
                engine.index_lookup(&lookup, visit)
            }
            None => engine.examine(
                table.id,
                request.source.tokens(),
                after,
                request.candidates as usize,
                mode,
                visit,
            ),
        }
    }

    /// Examines a record, and the rest of its partition if it is a candidate.
    fn examine_partition(&mut self, token: Token, key: &[u8], record: Option<&[u8]>) -> ControlFlow<()> {
        let prefix = key::split(key).map_or(key, |(prefix, _)| prefix);
        if prefix == self.partition {
            // A source without the index proposes every row, including those that were just examined.
            return ControlFlow::Continue(());
        }

        self.examine(token, key, record, None)?;
        let mut flow = ControlFlow::Continue(());
        if prefix == self.partition {
            let CandidateSearch { engine, table, request, mode, .. } = *self;
            let range = TokenRange::single(token);
            let end = [prefix, &[END]].concat();
            let expected = request.candidates as usize;
            let read =
                engine.examine(table.id, range, Some((token, key)), expected, mode, |_, key, record| {
                    if *key >= *end {
                        return ControlFlow::Break(());
                    }
                    flow = self.examine(token, key, record, None);
                    flow
                });
            self.visible_at = self.or_break(read)?.max(self.visible_at);
        }
        flow
    }

    /// Lists a record if it is a candidate, with its `score` in a vector search. A key that the engine has passed over
    /// has no record.
    fn examine(
        &mut self,
        token: Token,
        key: &[u8],
        record: Option<&[u8]>,
        score: Option<f64>,
    ) -> ControlFlow<()> {
        let bytes = record.map_or(0, <[u8]>::len);
        self.list.advance(token, key, bytes)?;
        (self.pace)(key.len() + bytes);

        let (prefix, suffix) = self.table.split_key(key);
        let is_on_rows = matches!(self.kind, Some(ColumnKind::Regular | ColumnKind::Clustering(_)));
        let is_candidate = |record: &&[u8]| {
            let is_unwanted_static = is_on_rows && suffix == [STATICS];
            !Record::is_range_tombstones(record)
                && !is_unwanted_static
                && self.request.tokens.overlaps(TokenRange::single(token))
                && verdict(&mut self.leading, key, record) != RowVerdict::Skip
        };
        let Some(record) = record.filter(is_candidate) else { return ControlFlow::Continue(()) };

        if prefix != self.partition {
            prefix.clone_into(&mut self.partition);
            // The coordinator may know of a static column that this node does not.
            if key::is_row(suffix) && (self.leading.is_none() || !self.table.statics().is_empty()) {
                self.add_statics(token, &[prefix, &[STATICS]].concat())?;
            }
        }
        self.add(key, record, score);
        ControlFlow::Continue(())
    }

    fn add_statics(&mut self, token: Token, key: &[u8]) -> ControlFlow<()> {
        let found = self.or_break(self.engine.read(KeyRef::new(self.table.id, token, key), self.mode))?;
        self.visible_at = self.visible_at.max(found.visible_at);
        if let Some(record) = found.record {
            self.add(key, &record, None);
        }
        ControlFlow::Continue(())
    }

    fn add(&mut self, key: &[u8], record: &[u8], score: Option<f64>) {
        self.list.add(key, record, score, || verdict(&mut self.filter, key, record));
    }

    fn or_break<T>(&mut self, read: Result<T, EngineError>) -> ControlFlow<(), T> {
        match read {
            Ok(found) => ControlFlow::Continue(found),
            Err(error) => {
                self.error = Some(error);
                ControlFlow::Break(())
            }
        }
    }
}

fn verdict(filter: &mut Option<ReplicaRowFilter<'_>>, key: &[u8], record: &[u8]) -> RowVerdict {
    filter.as_mut().map_or(RowVerdict::Return, |filter| filter.verdict(key, record))
}

/// Returns the terms to look up, unless this node's schema lacks the index.
fn terms_of(table: &TableDef, predicate: &IndexPredicate) -> Option<RangeInclusive<Vec<u8>>> {
    let index = table.indexes.iter().find(|index| index.id == predicate.index)?;
    TermEncoder::new(&table.column_by_id(index.column)?.ty, index.target, index.text).range(&predicate.tests)
}
