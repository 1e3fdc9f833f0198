//! Slices and scans of a main table with a clustering column. Each is recorded as a read of every row that
//! it passed, so the oracles for single keys apply to it.

use super::client::SimClient;
use super::ranges::RowSelection;
use super::rows::parse_id;
use super::statement::{self, UsingClause};
use super::{KEYSPACE, TABLE, TIMEOUTS_MS};
use crate::cluster::RunningNode;
use crate::options::pick_level;
use crate::oracle::rows_read;
use crate::table_options::SimClustering;
use crate::values::unpadded;
use dunlin_check::oracle::{HistoryRead, KeyId, ObservedContext, Rule, TableMode, Violation, write_of};
use dunlin_cql::{Body, CqlReply, ReplyCell};
use dunlin_types::Consistency;
use dunlin_types::schema::SortOrder;
use std::collections::BTreeSet;

/// Page sizes of slices, in rows. Scans use three times as many.
pub(super) const PAGE_ROWS: [u16; 5] = [1, 2, 3, 5, 100];
/// Values of `LIMIT` and `PER PARTITION LIMIT`.
pub(super) const LIMITS: [Option<usize>; 6] = [None, None, None, Some(1), Some(2), Some(5)];

/// One result row of a slice or scan.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct ReturnedRow {
    pub static_row: KeyId,
    pub static_value: Option<String>,
    /// Id and value of the row; `None` for a partition that has only a static cell.
    pub row: Option<(KeyId, String)>,
    context: Option<String>,
    /// The other regular column, which may be the only one in which two siblings differ.
    other: Option<ReplyCell>,
}

impl ReturnedRow {
    fn parse(cells: &[ReplyCell]) -> Option<ReturnedRow> {
        let text = |at: usize| cells.get(at)?.to_text().map(|text| unpadded(&text));
        let id = |text: String| parse_id(&text);
        let row = match (text(1), text(2), text(3)) {
            (Some(c), Some(value), _) => Some((id(c)?, value)),
            (None, None, Some(_)) => None,
            _ => return None,
        };
        Some(ReturnedRow {
            static_row: id(text(0)?)?,
            static_value: text(3),
            row,
            context: text(4),
            other: cells.get(5).cloned(),
        })
    }
}

impl SimClient {
    /// Reads a random slice of the partition of `key`, in either direction.
    pub(super) async fn slice(
        &mut self,
        running: RunningNode,
        clustering: SimClustering,
        key: KeyId,
    ) -> Result<(), Violation> {
        let selection = RowSelection::draw(clustering, key, &mut self.rng);
        let (order, order_by) = self.rng.pick(&[
            (clustering.order, ""),
            (SortOrder::Ascending, " ORDER BY c ASC"),
            (SortOrder::Descending, " ORDER BY c DESC"),
        ]);
        let (limit, page_rows) = (self.rng.pick(&LIMITS), self.rng.pick(&PAGE_ROWS));
        let mut clauses = format!(" WHERE {}{order_by}", selection.relations(&self.workload.options));
        clauses.extend(limit.map(|limit| format!(" LIMIT {limit}")));
        let Some((read, rows)) = self.select_rows(running, &clauses, page_rows).await? else { return Ok(()) };
        self.cluster.world.trace_event("slice completed", &[]);
        self.record_partition(&read, selection, order, limit, &rows)
    }

    /// Scans the table. The scan counts as a slice of every partition written before it started.
    pub(super) async fn scan_partitions(
        &mut self,
        running: RunningNode,
        clustering: SimClustering,
    ) -> Result<(), Violation> {
        let (limit, page_rows) = (self.rng.pick(&LIMITS), 3 * self.rng.pick(&PAGE_ROWS));
        let clauses = limit.map(|limit| format!(" PER PARTITION LIMIT {limit}")).unwrap_or_default();
        let mut partitions: BTreeSet<KeyId> =
            self.workload.keys().into_iter().map(|key| clustering.static_row(key)).collect();
        let Some((read, rows)) = self.select_rows(running, &clauses, page_rows).await? else { return Ok(()) };
        self.cluster.world.trace_event("scan of partitions completed", &[]);
        partitions.extend(rows.iter().map(|row| row.static_row));
        let read = HistoryRead { is_scan: true, ..read };
        for partition in partitions {
            let runs = rows.chunk_by(|a, b| a.static_row == b.static_row);
            let mut runs = runs.filter(|run| run[0].static_row == partition);
            let selection = RowSelection::partition(clustering, partition);
            self.record_partition(
                &read,
                selection,
                clustering.order,
                limit,
                runs.next().unwrap_or_default(),
            )?;
            if runs.next().is_some() {
                let message = format!("a scan returned non-adjacent rows of partition k{partition}");
                return Err(Violation { rule: Rule::SLICE_ORDER, message });
            }
        }
        Ok(())
    }

    /// Fetches all pages of a `SELECT`. Returns its rows, and a read without key and values that has its level
    /// and times; `None` if it failed.
    async fn select_rows(
        &mut self,
        running: RunningNode,
        clauses: &str,
        page_rows: u16,
    ) -> Result<Option<(HistoryRead, Vec<ReturnedRow>)>, Violation> {
        let level = pick_level(&mut self.rng, &self.workload.options.read_levels);
        let with_context = self.workload.options.mode == TableMode::Siblings;
        self.select_rows_at(level, with_context, running, clauses, page_rows).await
    }

    /// Like [`SimClient::select_rows`], at the given level. The table need not have a clustering column. A
    /// query `with_context` also returns the siblings that do not match its filter.
    pub(super) async fn select_rows_at(
        &mut self,
        level: Consistency,
        with_context: bool,
        running: RunningNode,
        clauses: &str,
        page_rows: u16,
    ) -> Result<Option<(HistoryRead, Vec<ReturnedRow>)>, Violation> {
        let using = UsingClause::plain(level, self.rng.pick(&TIMEOUTS_MS)).text();
        let items = match (self.workload.options.table.clustering, with_context) {
            (None, _) => "k, k, v",
            (_, false) => "k, c, v, s",
            (_, true) if self.workload.options.has_rows() => "k, c, v, s, CONTEXT(v), w",
            (_, true) => "k, c, v, s, CONTEXT(v)",
        };
        let text = format!("SELECT {items} FROM {KEYSPACE}.{TABLE}{clauses} {using};");
        let (invoked, center) = (self.now(), self.data_center_of(&running));
        let reply = self.execute_paged(running, &text, Some(page_rows)).await;
        let Some(CqlReply { body: Body::Rows { rows, .. }, .. }) = &reply else {
            self.count_failure(reply.as_ref());
            self.workload.with_history(|history| history.reads_failed += 1);
            return Ok(None);
        };
        let parse = |cells: &Vec<ReplyCell>| {
            ReturnedRow::parse(cells).ok_or_else(|| Violation {
                rule: Rule::UNWRITTEN_VALUE,
                message: format!("{text} returned the row {cells:?}, which no client wrote"),
            })
        };
        let level = statement::level_among_owners(level, reply.as_ref());
        let (completed, values) = (self.now(), Vec::new());
        let read = HistoryRead {
            key: 0,
            level,
            center,
            invoked,
            completed,
            values,
            after: None,
            is_scan: false,
            filter: None,
        };
        Ok(Some((read, rows.iter().map(parse).collect::<Result<_, _>>()?)))
    }

    /// Checks the order of the rows returned for one partition, and records a copy of `read` for each row read.
    fn record_partition(
        &mut self,
        read: &HistoryRead,
        mut selection: RowSelection,
        order: SortOrder,
        limit: Option<usize>,
        returned: &[ReturnedRow],
    ) -> Result<(), Violation> {
        let rows: Vec<(KeyId, String)> = returned.iter().filter_map(|each| each.row.clone()).collect();
        if rows.len() < returned.len() && (!rows.is_empty() || !selection.is_partition()) {
            let message = format!(
                "a slice of {} has a misplaced static row: {returned:?}",
                selection.relations(&self.workload.options)
            );
            return Err(Violation { rule: Rule::SLICE_ORDER, message });
        }
        if order == SortOrder::Descending {
            selection.rows.reverse();
        }
        let whole = |each: &ReturnedRow| {
            each.row.as_ref().map(|(key, value)| (*key, format!("{value} {:?}", each.other)))
        };
        for &key in rows_read(&selection.rows, &Vec::from_iter(returned.iter().filter_map(whole)), limit)? {
            let values: Vec<String> =
                rows.iter().filter(|row| row.0 == key).map(|row| row.1.clone()).collect();
            let first = rows.iter().position(|row| row.0 == key);
            if let Some(context) = first.and_then(|at| returned[at].context.clone()) {
                let shown = values.iter().filter_map(|value| write_of(value)).collect();
                self.tokens.remember(key, context, ObservedContext { shown, at: read.completed });
            }
            self.workload
                .with_history(|history| history.reads.push(HistoryRead { key, values, ..read.clone() }));
        }
        if !returned.is_empty() || selection.is_partition() {
            self.record_statics(read, selection.static_row, returned);
        }
        Ok(())
    }

    /// Records a read of the static row `key` for each value that it had; pages are not a snapshot.
    pub(super) fn record_statics(&self, read: &HistoryRead, key: KeyId, returned: &[ReturnedRow]) {
        let mut values: BTreeSet<_> = returned.iter().map(|row| row.static_value.clone()).collect();
        if returned.is_empty() {
            values.insert(None);
        }
        // Only the latest static sibling is returned, so the result need not include any particular write.
        let level =
            if self.workload.options.mode == TableMode::Siblings { Consistency::Any } else { read.level };
        let reads = values.into_iter().map(|value| HistoryRead {
            key,
            level,
            values: Vec::from_iter(value),
            ..read.clone()
        });
        self.workload.with_history(|history| history.reads.extend(reads));
    }
}
