//! Queries of the table with collections: rows, partitions and scans, with and without filters and `count(*)`.

use super::client::SimClient;
use super::element_text::{self, ROWS};
use super::statement::UsingClause;
use super::{FINAL_ATTEMPTS_MAX, FINAL_LEVELS, SHORT_TIMEOUTS_MS, TIMEOUTS_MS};
use crate::cluster::RunningNode;
use crate::oracle::{ElementAddress, ElementCondition, ElementRead, ElementResult};
use crate::table_options::SimCollections;
use dunlin_check::oracle::{KeyId, Rule, Violation, WriteId};
use dunlin_cql::{Body, CqlReply};
use dunlin_types::Consistency;
use dunlin_types::time::SECOND;
use std::ops::Range;

/// Page sizes, in rows.
const PAGE_ROWS: [u16; 4] = [1, 2, 100, 100];

/// A query of the table with collections.
struct ElementQuery {
    rows: Range<KeyId>,
    /// Relations on the primary key that select `rows`.
    key: Option<String>,
    filter: Vec<ElementCondition>,
    counts: bool,
    /// Consistency level, if the replicas have converged.
    final_level: Option<Consistency>,
}

impl SimClient {
    /// Executes a random query and records its result.
    pub(super) async fn query_elements(
        &mut self,
        running: RunningNode,
        table: SimCollections,
    ) -> Result<(), Violation> {
        let row = self.draw_row();
        let first = row - row % table.partition_rows;
        let (rows, key) = match self.rng.below(if self.workload.options.indexes.is_some() { 8 } else { 4 }) {
            0 | 5.. => (0..ROWS, None),
            4 => (row..row + 1, Some(format!("c = '{row}'"))),
            1 => (first..first + table.partition_rows, Some(element_text::partition_relation(table, row))),
            _ => (row..row + 1, Some(element_text::row_relations(table, row))),
        };
        let is_filtered = self.rng.chance(if rows.len() == 1 { 0.2 } else { 0.75 });
        let filter = if is_filtered { self.draw_filter(row) } else { Vec::new() };
        let counts = rows.len() > 1 && self.rng.chance(0.25);
        self.run_query(running, ElementQuery { rows, key, filter, counts, final_level: None }).await.map(drop)
    }

    /// Records the converged rows of the table with collections, and compares a filtered scan and a count with them.
    /// The client must use the text protocol, which returns all siblings.
    ///
    /// # Errors
    ///
    /// Returns a violation if the results disagree, or a query keeps failing.
    pub async fn compare_final_scans(mut self) -> Result<(), Violation> {
        for _ in 0..if self.workload.options.indexes.is_some() { 5 } else { 1 } {
            self.compare_final_scan().await?;
        }
        Ok(())
    }

    async fn compare_final_scan(&mut self) -> Result<(), Violation> {
        let row = self.draw_row();
        let filter = self.draw_filter(row);
        let all = self.final_scan(&[], false).await?;
        let found = [self.final_scan(&filter, false).await?, self.final_scan(&[], true).await?];
        let ElementResult::Rows(rows) = &all else { return Ok(()) };
        let matching = rows.iter().filter(|row| row.matches(&filter)).cloned().collect();
        let expected = [
            ElementResult::Rows(matching),
            ElementResult::Count(rows.chunk_by(|a, b| a.row == b.row).count()),
        ];
        // An element may have expired between the queries.
        if found == expected || all != self.final_scan(&[], false).await? {
            return Ok(());
        }
        let message =
            format!("after healing, {filter:?} and count(*) returned {found:?} instead of {expected:?}");
        Err(Violation { rule: Rule::FILTER_MISMATCH, message })
    }

    async fn final_scan(
        &mut self,
        filter: &[ElementCondition],
        counts: bool,
    ) -> Result<ElementResult, Violation> {
        for level in FINAL_LEVELS.into_iter().cycle().take(FINAL_ATTEMPTS_MAX) {
            let query = ElementQuery {
                rows: 0..ROWS,
                key: None,
                filter: filter.to_vec(),
                counts,
                final_level: Some(level),
            };
            let Some(running) = self.node().or_else(|| self.cluster.running_all().pop()) else { break };
            match self.run_query(running, query).await? {
                Some(result) => return Ok(result),
                None => self.cluster.world.sleep(SECOND / 10).await,
            }
        }
        let message = format!("after healing, {} keeps failing", element_text::select(None, filter, counts));
        Err(Violation { rule: Rule::NOT_HEALED, message })
    }

    /// Fetches all pages of a query and records the result; `None` if the query failed.
    async fn run_query(
        &mut self,
        running: RunningNode,
        query: ElementQuery,
    ) -> Result<Option<ElementResult>, Violation> {
        let ElementQuery { rows, key, filter, counts, final_level } = query;
        let timeouts: &[u64] = if final_level.is_some() { &TIMEOUTS_MS } else { &SHORT_TIMEOUTS_MS };
        let using = UsingClause::plain(final_level.unwrap_or(Consistency::Quorum), self.rng.pick(timeouts));
        let text = format!("{} {};", element_text::select(key, &filter, counts), using.text());
        let (invoked, page_rows) = (self.now(), self.rng.pick(&PAGE_ROWS));
        let reply = self.execute_paged(running, &text, Some(page_rows)).await;
        let Some(CqlReply { body: Body::Rows { rows: cells, .. }, .. }) = &reply else {
            self.count_failure(reply.as_ref());
            return Ok(None);
        };
        let result = element_text::result(cells, counts).ok_or_else(|| Violation {
            rule: Rule::UNWRITTEN_VALUE,
            message: format!("{text} returned {cells:?}"),
        })?;
        let event = match (counts, filter.is_empty(), cells.is_empty()) {
            (true, ..) => "rows counted",
            (_, true, _) => "elements read",
            (.., true) => "filter matched no row",
            _ => "filter matched rows",
        };
        self.cluster.world.trace_event(event, &[]);
        let (completed, is_converged) = (self.now(), final_level.is_some());
        let read = ElementRead { rows, filter, invoked, completed, is_converged, result: result.clone() };
        self.workload.elements.lock().reads.push(read);
        Ok(Some(result))
    }

    /// Draws the row of a recent write, whose replicas are the most likely to differ.
    fn draw_row(&mut self) -> KeyId {
        let history = self.workload.elements.lock();
        history.writes.iter().nth_back(self.rng.pick(&[0, 1, 2, 4, 8, 16])).map_or(0, |write| write.row)
    }

    /// Draws up to two predicates, on different columns, that a row satisfies or once satisfied.
    fn draw_filter(&mut self, row: KeyId) -> Vec<ElementCondition> {
        let mut filter = Vec::new();
        for _ in 0..self.rng.pick(&[1, 2, 2]) {
            let (id, column) = self.draw_element(row).map_or((0, 'a'), |(id, address)| (id, address.column));
            filter.push(match column {
                's' | 'l' | 'm' => ElementCondition { column, values: id..=id },
                // CQL cannot filter on a field.
                'u' => ElementCondition { column: 'a', values: 0..=id },
                _ => ElementCondition { column, values: self.rng.pick(&[0, id / 2, id])..=id },
            });
        }
        filter.dedup_by_key(|predicate| predicate.column);
        // Replicas leave so many conditions on one column to the coordinator.
        if let [ElementCondition { column: 's', values }] = &filter[..]
            && self.rng.chance(0.2)
        {
            return (0..17).map(|_| ElementCondition { column: 's', values: values.clone() }).collect();
        }
        filter
    }

    /// Draws one of the elements that were sent to a row, in half of the cases one of the last three.
    fn draw_element(&mut self, row: KeyId) -> Option<(WriteId, ElementAddress)> {
        let history = self.workload.elements.lock();
        let writes = history.writes.iter().enumerate().rev().filter(|(_, write)| write.row == row);
        let elements = writes.filter_map(|(id, write)| Some((id, write.change.added()?)));
        let elements: Vec<_> = elements.take(self.rng.pick(&[3, usize::MAX])).collect();
        (!elements.is_empty()).then(|| self.rng.pick(&elements))
    }
}
