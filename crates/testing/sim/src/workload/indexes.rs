//! Creates and drops indexes, and queries the main table with filters that they can serve. The clients do not know
//! which indexes exist, because an index never changes a result.

use super::client::SimClient;
use super::index_text::{self, MainTableFilter};
use super::slices::{LIMITS, PAGE_ROWS, ReturnedRow};
use super::{FINAL_ATTEMPTS_MAX, FINAL_LEVELS, RECONNECT};
use crate::cluster::RunningNode;
use crate::options::pick_level;
use crate::table_options::SimIndexes;
use dunlin_check::oracle::{HistoryRead, KeyId, Rule, Violation, WriteId, WriteOutcome, value_of};
use dunlin_types::Consistency;
use dunlin_types::schema::SortOrder;
use dunlin_types::time::SECOND;
use std::collections::{BTreeSet, VecDeque};
use std::ops::RangeInclusive;

/// Levels at which each node's filtered queries are compared with a scan. At ONE no other replica makes up for
/// an entry that an index lacks.
const COMPARED_LEVELS: [Consistency; 3] = [Consistency::One, Consistency::One, Consistency::All];

impl SimClient {
    /// Creates and drops indexes until the workload ends. Most of them exist most of the time.
    pub async fn change_indexes(mut self, options: SimIndexes) {
        let indexes = index_text::indexes(&self.workload.options);
        let mut missing: VecDeque<_> = indexes.iter().copied().filter(|_| !options.is_initial).collect();
        self.cluster.world.sleep(self.rng.below(2 * options.change_interval)).await;
        while !self.workload.is_over() {
            if let Some(running) = self.node() {
                self.workload.enter();
                if let Some(index) = missing.pop_front() {
                    let text = index.create(self.rng.random());
                    let outcome = self.send(running, &text, "index created").await;
                    missing.extend((!matches!(outcome, WriteOutcome::Acknowledged(_))).then_some(index));
                } else {
                    for table in running.node.view().schema.tables() {
                        self.workload
                            .created_indexes
                            .lock()
                            .extend(table.indexes.iter().map(|index| index.id));
                    }
                    missing.push_back(self.rng.pick(&indexes));
                    self.send(running, &missing[0].remove(), "index dropped").await;
                }
                self.workload.leave();
            }
            let pause_max = options.change_interval / if missing.is_empty() { 1 } else { 8 };
            self.cluster.world.sleep(RECONNECT + self.rng.below(pause_max)).await;
        }
    }

    /// Executes a random filtered query, and records a read of every row that it passed.
    pub(super) async fn query_with_filter(&mut self, running: RunningNode) -> Result<(), Violation> {
        let (filter, written) = (self.draw_main_filter(), self.workload.keys());
        let clauses = filter.clauses(&self.workload.options);
        let level = pick_level(&mut self.rng, &self.workload.options.read_levels);
        let page_rows = self.rng.pick(&PAGE_ROWS);
        let Some((read, rows)) = self.select_rows_at(level, false, running, &clauses, page_rows).await?
        else {
            return Ok(());
        };
        let event = match filter {
            _ if rows.is_empty() => "indexed table: no row matched",
            MainTableFilter { static_values: Some(_), .. } => "indexed table: static column matched",
            MainTableFilter { values: Some(_), .. } => "indexed table: regular column matched",
            _ => "indexed table: clustering column matched",
        };
        self.cluster.world.trace_event(event, &[]);
        let count = rows.chunk_by(is_same_row).count();
        let violation =
            |rule| Err(Violation { rule, message: format!("a query{clauses} returned {rows:?}") });
        if !rows.iter().all(|row| satisfies(row, &filter)) {
            return violation(Rule::FILTER_MISMATCH);
        }
        if !self.is_ordered(&rows) || filter.limit.is_some_and(|limit| count > limit) {
            return violation(Rule::SLICE_ORDER);
        }
        self.record_returned(&read, &filter, &rows);
        // Clients do not know the order of the partitions, and hence which of them lie beyond the limit.
        if filter.limit != Some(count) {
            self.record_omitted(&read, &filter, &rows, written);
        }
        Ok(())
    }

    /// Returns whether the rows of each partition are adjacent and in clustering order.
    fn is_ordered(&self, rows: &[ReturnedRow]) -> bool {
        let order = self.workload.options.table.clustering.map(|clustering| clustering.order);
        let sign = if order == Some(SortOrder::Descending) { -1 } else { 1 };
        let mut partitions = BTreeSet::new();
        rows.chunk_by(|a, b| a.static_row == b.static_row).all(|partition| {
            partitions.insert(partition[0].static_row)
                && partition.is_sorted_by_key(|row| id_of(row).map(|id| sign * i64::from(id)))
        })
    }

    fn record_returned(&self, read: &HistoryRead, filter: &MainTableFilter, rows: &[ReturnedRow]) {
        for siblings in rows.chunk_by(is_same_row) {
            let Some(key) = id_of(&siblings[0]) else { continue };
            let values = siblings.iter().filter_map(|sibling| Some(sibling.row.clone()?.1)).collect();
            let read = HistoryRead { key, values, filter: filter.values.clone(), ..read.clone() };
            self.workload.with_history(|history| history.reads.push(read));
        }
        if self.workload.options.table.clustering.is_some() {
            for partition in rows.chunk_by(|a, b| a.static_row == b.static_row) {
                self.record_statics(read, partition[0].static_row, partition);
            }
        }
    }

    /// Records an empty read of each of the `written` rows that only its own value can have kept out of the result.
    fn record_omitted(
        &self,
        read: &HistoryRead,
        filter: &MainTableFilter,
        rows: &[ReturnedRow],
        mut written: BTreeSet<KeyId>,
    ) {
        written.retain(|key| rows.iter().all(|row| row.static_row != *key && id_of(row) != Some(*key)));
        for key in written {
            let static_row = self.workload.options.table.clustering.map(|table| table.static_row(key));
            if static_row == Some(key) {
                if filter.values.is_none() && filter.selects(key, None) {
                    let read = HistoryRead { filter: filter.static_values.clone(), ..read.clone() };
                    self.record_statics(&read, key, &[]);
                }
            } else if filter.static_values.is_none() && filter.selects(static_row.unwrap_or(key), Some(key)) {
                let read = HistoryRead { key, filter: filter.values.clone(), ..read.clone() };
                self.workload.with_history(|history| history.reads.push(read));
            }
        }
    }

    /// Compares filtered queries on every node with a scan of the converged main table.
    ///
    /// # Errors
    ///
    /// Returns a violation if the results disagree, or a query keeps failing.
    pub async fn compare_final_filters(mut self) -> Result<(), Violation> {
        for machine in self.cluster.active_machines() {
            let all = self.select_converged(machine, Consistency::All, "").await?;
            // A partition without rows shows all its static siblings. Only the latest is tested, and the scan does not
            // tell which that is.
            let has_static_siblings =
                all.chunk_by(is_same_row).any(|rows| rows.len() > 1 && rows[0].row.is_none());
            for level in COMPARED_LEVELS {
                let filter = self.draw_main_filter();
                if has_static_siblings && filter.values.is_none() && filter.rows.is_none() {
                    continue;
                }
                let clauses = filter.clauses(&self.workload.options);
                let found = self.select_converged(machine, level, &clauses).await?;
                let matching: Vec<_> = all.iter().filter(|row| satisfies(row, &filter)).cloned().collect();
                let rows = matching.chunk_by(is_same_row).take(filter.limit.unwrap_or(usize::MAX));
                self.cluster.world.trace_event("indexed table: query compared with a scan", &[]);
                // A value may have expired between the queries.
                if rows.flatten().ne(&found) && all == self.select_converged(machine, level, "").await? {
                    let message = format!(
                        "after healing, a query{clauses} at {level} returned {found:?} of {matching:?}"
                    );
                    return Err(Violation { rule: Rule::FILTER_MISMATCH, message });
                }
            }
        }
        Ok(())
    }

    /// Returns the rows of a query. Tries `level` first, and other levels if that fails, or if fallback replicas
    /// have answered for a slow owner.
    async fn select_converged(
        &mut self,
        machine: u32,
        level: Consistency,
        clauses: &str,
    ) -> Result<Vec<ReturnedRow>, Violation> {
        let page_rows = if clauses.is_empty() { u16::MAX } else { self.rng.pick(&PAGE_ROWS[2..]) };
        let levels = FINAL_LEVELS.into_iter().cycle().skip_while(|other| *other != level);
        for level in levels.take(FINAL_ATTEMPTS_MAX) {
            let ready = self.cluster.running(machine).filter(|_| self.cluster.is_ready(machine));
            if let Some(running) = ready.or_else(|| self.node())
                && let Some((read, rows)) =
                    self.select_rows_at(level, false, running, clauses, page_rows).await?
                && read.level == level
            {
                return Ok(rows);
            }
            self.cluster.world.sleep(SECOND / 10).await;
        }
        Err(Violation {
            rule: Rule::NOT_HEALED,
            message: format!("after healing, a query{clauses} keeps failing"),
        })
    }

    /// Draws restrictions that a recently written row satisfies or once satisfied.
    fn draw_main_filter(&mut self) -> MainTableFilter {
        let (key, values) = self.draw_values(false);
        let filter = MainTableFilter { limit: self.rng.pick(&LIMITS), ..MainTableFilter::default() };
        let Some(clustering) = self.workload.options.table.clustering else {
            return MainTableFilter { values: Some(values), ..filter };
        };
        let columns = self.rng.pick(&["v", "v", "v", "s", "s", "c", "vc", "vs", "sc", "kv", "kvc", "ks"]);
        MainTableFilter {
            partition: columns.contains('k').then(|| clustering.static_row(key)),
            rows: columns.contains('c').then(|| key..=key + self.rng.pick(&[0, 0, 2, 20])),
            values: columns.contains('v').then_some(values),
            static_values: columns.contains('s').then(|| self.draw_values(true).1),
            ..filter
        }
    }

    /// Draws a write of the static or the regular column. Returns its row, and a range that includes its value.
    fn draw_values(&mut self, is_static: bool) -> (KeyId, RangeInclusive<String>) {
        let (history, count) = (self.workload.history.lock(), self.rng.pick(&[2, 8, 32, 128]));
        let writes = history.writes.iter().enumerate().rev().filter(|(_, write)| !write.is_delete);
        let clustering = self.workload.options.table.clustering;
        let recent: Vec<(WriteId, KeyId)> = writes
            .map(|(id, write)| (id, write.key))
            .filter(|(_, key)| clustering.is_some_and(|table| table.static_row(*key) == *key) == is_static)
            .take(count)
            .collect();
        let (id, key) = if recent.is_empty() { (0, 1) } else { self.rng.pick(&recent) };
        let (one, other) = (value_of(id), value_of(id.saturating_sub(self.rng.pick(&[0, 0, 3, 10, 40]))));
        (key, if one < other { one..=other } else { other..=one })
    }
}

fn id_of(returned: &ReturnedRow) -> Option<KeyId> {
    returned.row.as_ref().map(|(id, _)| *id)
}

fn is_same_row(a: &ReturnedRow, b: &ReturnedRow) -> bool {
    a.static_row == b.static_row && id_of(a) == id_of(b)
}

fn satisfies(returned: &ReturnedRow, filter: &MainTableFilter) -> bool {
    filter.selects(returned.static_row, id_of(returned))
        && filter.accepts(returned.row.as_ref().map(|(_, value)| value), returned.static_value.as_ref())
}
