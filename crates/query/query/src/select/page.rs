//! The page of results that a `SELECT` is filling, and its limits in rows, bytes and time.
//!
//! In the text protocol, a page ends early to keep responses small and prompt. In the native protocol it is filled
//! (invariant F5): time never ends it, and a bound that does is reported in a warning.

use super::buffer::ResultBuffer;
use super::cursor::{PageCursor, ReadPosition};
use super::index::IndexChoice;
use super::nearest::NearestAttempt;
use super::row::{DecodedRow, RowDecoder};
use super::source::VersionSource;
use crate::diagnostics::StatementDiagnostics;
use crate::error::QueryError;
use crate::limits::costly::{aggregate_warning, key_scan_warning};
use crate::request_budget::{Metering, ROW_UNITS_PER_BYTE};
use crate::result::QueryRows;
use crate::services::ClientServices;
use dunlin_cql::limits::TIMEOUT_MAX;
use dunlin_planner::expression::condition::ResolvedFilters;
use dunlin_planner::expression::projection::Aggregation;
use dunlin_planner::operation::{Grouping, Partitions, SelectOperation, SiblingRows};
use dunlin_planner::value::key::ClusteringValues;
use dunlin_planner::{Meter, PlanError, ResultCells};
use dunlin_types::display::format_count;
use dunlin_types::error::WriteApplied;
use dunlin_types::{ErrorCode, MonoTime};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

/// Number of deleted or expired rows for each live one from which a read warns.
const DEAD_ROWS_WARNING: u64 = 1000;
/// Time after which a page of filtered or grouped rows ends in the text protocol, unless the statement sets a timeout.
const FILTERED_PAGE_TIME: Duration = Duration::from_secs(1);

/// One page of results. All counts of rows take the siblings of a row, and the rows of a group, as one.
pub(super) struct ResultPage<'a> {
    pub services: &'a ClientServices,
    pub metering: &'a Metering<'a>,
    pub request: &'a SelectOperation,
    pub decoder: RowDecoder<'a>,
    pub filters: ResolvedFilters<'a>,
    pub indexes: IndexChoice,
    pub nearest: NearestAttempt,
    pub clock: ReadClock,
    /// Causal context token to return beside the rows.
    pub context: Option<String>,
    /// Number of deleted, expired or non-matching rows that were skipped.
    pub dead: u64,
    /// Greatest number of fallbacks that answered for one slice.
    pub fallbacks: u32,
    /// Whether the read has advanced, so that ending the page now would not repeat it.
    pub has_advanced: bool,
    /// Whether a serial read should end the page after one slice, because a partition changed in earlier attempts.
    pub is_contended: bool,
    /// Whether the connection yields after every row, in a simulation.
    pub always_yields: bool,
    pub rows: ResultBuffer<'a>,
    /// The group that may still get rows. A page never ends within a group.
    group: Option<Box<RowGroup<'a>>>,
    /// Whether a group has ended after the page's time was up, or the node has no memory for another row.
    must_end: bool,
    live: u64,
    /// Maximum number of rows in this page; `None` if the result is not paged.
    page_rows: Option<u64>,
    /// Number of rows that remained under the `LIMIT` when the page began.
    limit: Option<u64>,
    /// Number of rows whose siblings were reduced to one, and of those siblings.
    conflicts: (usize, usize),
}

/// Time limit of a read. Each request to the replicas has its own, unless the statement sets one for all.
#[derive(Clone, Copy)]
pub(super) struct ReadClock {
    started: MonoTime,
    limit: Duration,
    is_total: bool,
}

impl ReadClock {
    /// Returns the timeout of the next request to the replicas.
    pub fn remaining(self, services: &ClientServices) -> Duration {
        if self.is_total { self.limit.saturating_sub(self.elapsed(services)) } else { self.limit }
    }

    fn elapsed(self, services: &ClientServices) -> Duration {
        services.runtime().mono().since(self.started)
    }
}

impl<'a> ResultPage<'a> {
    /// Creates an empty page. `left` is what earlier pages have left of the `LIMIT`.
    #[inline]
    pub fn new(
        metering: &'a Metering<'a>,
        request: &'a SelectOperation,
        left: Option<u64>,
        started: MonoTime,
    ) -> ResultPage<'a> {
        let SelectOperation { projection, siblings, timeout, .. } = request;
        let services = metering.services;
        let rows = ResultBuffer::new(request);

        // An aggregate or a sort needs all rows, whatever the page size and the `LIMIT`.
        let (page_rows, limit) = match rows.in_read_order().filter(|_| !request.is_total()) {
            Some(_) => (request.page_rows.map(u64::from), left.into_iter().chain(request.limit).min()),
            None => (None, None),
        };
        let default_timeout = || match request.partitions {
            Partitions::Keys(_) => services.settings.read_timeout.get(),
            Partitions::Tokens(_) => services.settings.scan_timeout,
        };

        ResultPage {
            services,
            metering,
            request,
            decoder: RowDecoder {
                table: &request.table,
                now: services.time().for_read(),
                needs_context: projection.shows_versions() || *siblings == SiblingRows::AllWithContext,
                reduces: *siblings == SiblingRows::Latest,
            },
            clock: ReadClock {
                started,
                limit: timeout.unwrap_or_else(default_timeout),
                is_total: timeout.is_some(),
            },
            indexes: IndexChoice::default(),
            nearest: NearestAttempt::default(),
            context: None,
            dead: 0,
            fallbacks: 0,
            has_advanced: false,
            is_contended: false,
            always_yields: services.runtime().buggify("select_pauses"),
            rows,
            filters: ResolvedFilters::new(&request.table, &request.filters),
            group: request.is_total().then(|| Box::new(RowGroup::of_all_rows(request))),
            must_end: false,
            live: 0,
            page_rows,
            limit,
            conflicts: (0, 0),
        }
    }

    fn bytes_max(&self) -> usize {
        let settings = &self.services.settings;
        let prefers_small_pages = self.page_rows.is_some() && !self.request.fills_pages;
        if prefers_small_pages { settings.page_bytes } else { settings.unpaged_bytes }
    }

    /// Returns the number of rows that the page can still take.
    #[inline]
    pub fn wanted(&self) -> u64 {
        if self.must_end || self.rows.bytes >= self.bytes_max() {
            return 0;
        }
        self.page_rows.unwrap_or(u64::MAX).min(self.limit.unwrap_or(u64::MAX)) - self.live
    }

    /// Lets other requests run before the next step, because the local replica may respond without waiting.
    pub async fn yield_unless_full(&self) {
        if self.wanted() > 0 {
            self.services.runtime().yield_now().await;
        }
    }

    /// Returns whether the result depends only on the number of matching rows.
    pub fn counts_only(&self) -> bool {
        self.request.is_total() && !self.request.distinct && self.request.projection.counts_only()
    }

    /// Adds matching rows that the replicas have counted. Requires [`Self::counts_only`].
    pub fn add_count(&mut self, rows: u64) {
        if let Some(group) = &mut self.group {
            group.aggregation.add_count(rows);
            self.live = self.live.saturating_add(rows);
        }
    }

    /// Returns the timeout of the next request to the replicas, or `None` if the page should end: because it
    /// is full, or because its time is up, so that a read that skips many rows still responds.
    pub fn next_timeout(&self) -> Result<Option<Duration>, QueryError> {
        if !self.has_advanced && !self.clock.limit.is_zero() {
            return Ok(Some(self.clock.limit));
        }
        if self.wanted() == 0 || self.is_due() {
            return Ok(None);
        }
        // A driver that has given up keeps its connection, so nothing else would end its read.
        let is_capped = self.request.fills_pages && self.page_rows.is_some() && !self.clock.is_total;
        if is_capped && self.clock.elapsed(self.services) > TIMEOUT_MAX {
            return Err(self.timed_out(TIMEOUT_MAX));
        }
        match self.clock.remaining(self.services) {
            Duration::ZERO => Err(self.timed_out(self.clock.limit)),
            timeout => Ok(Some(timeout)),
        }
    }

    /// Returns whether more of the rows that were already read should be added. They are, however long the read took,
    /// unless computing them takes long too.
    pub fn takes_more(&self) -> Result<bool, QueryError> {
        Ok(self.wanted() > 0 && (!self.metering.is_long() || self.next_timeout()?.is_some()))
    }

    /// Yields between two rows of fetched records of `bytes`, and returns whether more of them should be added. Without
    /// memory for the records, the page ends if it can.
    pub async fn resume(&mut self, bytes: usize) -> Result<bool, QueryError> {
        if !self.takes_more()? {
            return Ok(false);
        }
        let metering = self.metering;
        match metering.pace_keeping(bytes).await {
            Err(error) if error.code == ErrorCode::Overloaded && self.may_end_early() => self.must_end = true,
            paced => paced?,
        }
        Ok(!self.must_end)
    }

    /// Returns the result of a request to the replicas, or `None` if it timed out and the page can end instead.
    pub fn unless_timed_out<T>(&self, result: Result<T, QueryError>) -> Result<Option<T>, QueryError> {
        match result {
            Err(error) if error.code == ErrorCode::ReadTimeout && self.may_end_by_time() => Ok(None),
            result => result.map(Some),
        }
    }

    fn is_due(&self) -> bool {
        let half = self.clock.limit / 2;
        let is_capped = self.request.is_unbounded() && !self.clock.is_total;
        self.may_end_by_time()
            && self.clock.elapsed(self.services) > if is_capped { half.min(FILTERED_PAGE_TIME) } else { half }
    }

    fn may_end_by_time(&self) -> bool {
        !self.request.fills_pages && self.may_end_early()
    }

    /// Returns whether the page could end here although it is not full.
    pub fn may_end_early(&self) -> bool {
        let Some(page_rows) = self.page_rows else { return false };
        // Clients of either protocol expect a single page if the `LIMIT` fits in one.
        let may_be_empty = !self.request.fills_pages && self.limit.is_none_or(|limit| limit > page_rows);
        self.has_advanced && self.group.is_none() && (self.live > 0 || may_be_empty)
    }

    /// Returns whether the page should end because the node lacks the memory for another row of `bytes`.
    #[inline]
    fn is_out_of_memory(&self, bytes: usize) -> bool {
        (!self.metering.has_room(bytes) || self.is_too_large_to_send(bytes)) && self.may_end_early()
    }

    /// Returns whether a page that is larger than those of the text protocol would, with `bytes` more, leave less than a
    /// quarter of the memory for unsent responses.
    fn is_too_large_to_send(&self, bytes: usize) -> bool {
        let ClientServices { settings, unsent_budget, .. } = self.services;
        self.rows.bytes >= settings.page_bytes
            && unsent_budget.available() < self.rows.bytes + bytes + settings.unsent_bytes / 4
    }

    fn timed_out(&self, limit: Duration) -> QueryError {
        let advice = if limit < TIMEOUT_MAX {
            "raise the limit with USING TIMEOUT"
        } else {
            "lower the page size, or restrict the read further"
        };
        let skipped = if self.request.filters.is_empty() { "deleted or expired" } else { "other" };
        let message = format!(
            "read timed out after {} ms: found {} live rows and {} {skipped} rows; {advice}",
            limit.as_millis(),
            self.live,
            self.dead
        );
        QueryError::not_applied(ErrorCode::ReadTimeout, message)
    }

    /// Adds a live row, given by its first version, to its group, or else one result row for each of its versions. The
    /// page must not be full. Returns the number of rows that count against the limits: a group counts only when it ends.
    #[inline]
    pub fn add(&mut self, first: &VersionSource<'_>, meter: &Meter<'_>) -> Result<u64, QueryError> {
        let request = self.request;
        self.count_conflict(first.row);

        let bytes_before = self.rows.bytes;
        let grouped_bytes = if self.group.is_some() || request.grouping.is_some() {
            self.add_to_group(first, meter).map_err(selector_failed)?
        } else {
            let score = request.is_vector_search().then(|| best_score(request, first)).flatten();
            let put_siblings = |out: &mut ResultCells| {
                first.for_each_sibling(|version| {
                    version.allow_work(meter);
                    request.projection.put_row(version, meter, out)
                })
            };
            self.rows.add(first.clustering, score, meter, put_siblings).map_err(selector_failed)?;
            0
        };

        let counted = u64::from(request.grouping.is_none());
        self.live += counted;
        self.metering.set_held(self.rows.bytes + grouped_bytes)?;
        self.must_end |= self.is_out_of_memory(self.rows.bytes - bytes_before);
        Ok(counted)
    }

    /// Adds a row to the current group, or starts a group with it. Returns the memory that the group keeps.
    fn add_to_group(&mut self, first: &VersionSource<'_>, meter: &Meter<'_>) -> Result<usize, PlanError> {
        match (&mut self.group, &self.request.grouping) {
            (Some(group), _) => first.for_each_sibling(|version| {
                version.allow_work(meter);
                group.aggregation.add(version, meter)
            })?,
            (None, Some(by)) => {
                first.allow_work(meter);
                self.group = Some(Box::new(RowGroup::starting_with(self.request, by, first, meter)?));
            }
            (None, None) => {}
        }
        Ok(self.group.as_ref().map_or(0, |group| group.aggregation.held_bytes()))
    }

    /// Ends the current group of `GROUP BY` unless `next` belongs to it. `next` is the partition's next row, if it has
    /// one. Returns whether a group has ended.
    #[inline]
    pub fn end_group(&mut self, next: Option<&VersionSource<'_>>) -> Result<bool, QueryError> {
        if self.request.grouping.is_some() { self.end_open_group(next) } else { Ok(false) }
    }

    fn end_open_group(&mut self, next: Option<&VersionSource<'_>>) -> Result<bool, QueryError> {
        let (Some(group), Some(by)) = (&self.group, &self.request.grouping) else { return Ok(false) };
        let includes = |row: &VersionSource<'_>| self.metering.step(|meter| group.includes(by, row, meter));
        if next.map_or(Ok(false), includes).map_err(selector_failed)? {
            return Ok(false);
        }
        let bytes_before = self.rows.bytes;
        self.add_group()?;
        self.live += 1;
        self.must_end = self.is_due() || self.is_out_of_memory(self.rows.bytes - bytes_before);
        Ok(true)
    }

    fn add_group(&mut self) -> Result<(), QueryError> {
        let Some(group) = self.group.take() else { return Ok(()) };
        let RowGroup { aggregation, clustering, .. } = *group;
        let metering = self.metering;
        let rows = &mut self.rows;
        metering.step(|meter| {
            meter.allow(aggregation.held_bytes(), ROW_UNITS_PER_BYTE);
            rows.add(&clustering, None, meter, |out| aggregation.finish(meter, out)).map_err(selector_failed)
        })
    }

    /// Records for the client's warning that the siblings of `row` were reduced to one, if they were.
    pub fn count_conflict(&mut self, row: &DecodedRow) {
        self.conflicts = (self.conflicts.0 + usize::from(row.reduced > 0), self.conflicts.1 + row.reduced);
    }

    /// Builds the response. `next` is where the read stopped, unless it reached the end.
    pub fn finish(
        &mut self,
        next: Option<ReadPosition>,
        diagnostics: &mut StatementDiagnostics,
    ) -> Result<QueryRows, QueryError> {
        diagnostics.fallbacks = self.fallbacks;
        self.add_group()?;
        debug_assert!(
            self.limit.is_none_or(|limit| self.live <= limit),
            "invariant F1: no more rows are returned than the LIMIT allows"
        );

        let request = self.request;
        let left = self.limit.map(|limit| limit - self.live);

        self.indexes.report(self.services, request, diagnostics);
        let event = || format!("read at {}: {}", request.consistency, format_count(self.live, "row"));
        diagnostics.trace(self.services, event);
        self.warn(&mut diagnostics.warnings);

        // Once the `LIMIT` is reached there is no next page, even if rows remain.
        let page = next
            .filter(|_| left != Some(0))
            .map(|position| PageCursor { position, left }.seal(request.table.lineage));
        match self.page_rows {
            None => self.check_unpaged_size(page.is_some(), &mut diagnostics.warnings)?,
            Some(page_rows) if request.fills_pages && page.is_some() && self.live < page_rows => {
                diagnostics.warnings.push(self.short_page_warning(page_rows));
            }
            Some(_) => {}
        }

        let columns = Arc::clone(request.projection.result_columns());
        Ok(QueryRows { columns, cells: self.rows.take(), page, context: self.context.take(), encoding: None })
    }

    /// Returns the warning that names the bound at which a page ended before it had `page_rows` rows.
    fn short_page_warning(&self, page_rows: u64) -> String {
        debug_assert!(self.live > 0, "invariant F5: only the last page is empty");
        let reason = if self.rows.bytes >= self.bytes_max() {
            format!("a page is limited to {} bytes", self.bytes_max())
        } else if self.must_end {
            "the node is short of memory for results".to_owned()
        } else {
            debug_assert!(self.request.serial().is_some(), "invariant F5: only a bound makes a page short");
            "the partition is too large or changes too often for one serial read".to_owned()
        };
        format!(
            "this page has only {} of {page_rows} rows and is not the last, because {reason}: fetch the \
             following pages too",
            self.live
        )
    }

    /// A single row is returned whatever its size, and a scan can be continued even without paging.
    fn check_unpaged_size(&self, is_incomplete: bool, warnings: &mut Vec<String>) -> Result<(), QueryError> {
        let max = self.bytes_max();
        match self.request.partitions {
            _ if is_incomplete && self.request.is_vector_search() => {
                let message = format!(
                    "result too large: the values exceed {max} bytes; lower the LIMIT, or select fewer columns"
                );
                return Err(QueryError::not_applied(ErrorCode::TooLarge, message));
            }
            Partitions::Keys(_) if is_incomplete || self.live > 1 && self.rows.bytes > max => {
                let message = format!(
                    "result too large: the values exceed {max} bytes; select fewer keys per statement, or \
                     use paging"
                );
                return Err(QueryError::not_applied(ErrorCode::TooLarge, message));
            }
            Partitions::Tokens(_) if is_incomplete => {
                warnings.push("result too large for one response: continue with USING PAGE".to_owned())
            }
            _ => {}
        }
        Ok(())
    }

    fn warn(&self, warnings: &mut Vec<String>) {
        let request = self.request;
        let (keys, values) = self.conflicts;
        if request.consistency.serial().is_some() && request.serial().is_none() {
            warnings.push(format!(
                "a scan is not linearizable, and was read at {}: name the partitions with = or IN",
                request.consistency.without_paxos()
            ));
        }

        if keys > 0 {
            let keys = match keys {
                1 if request.is_single_row => "this key".to_owned(),
                1 => "one key".to_owned(),
                keys => format!("{keys} keys"),
            };
            warnings.push(format!(
                "{values} values of {keys} were written concurrently: the latest is returned; CONTEXT(column) \
                 returns them all, and USING CONTEXT replaces them"
            ));
        }

        if self.is_newest_first()
            && let Some(cells) = self.rows.in_read_order()
            && let rows @ 2.. = cells.count() / request.projection.columns().len()
        {
            warnings.push(format!(
                "{rows} values of this key were written concurrently: each is returned as a row, the latest first; \
                 CONTEXT(column) and USING CONTEXT replace them all"
            ));
        }

        if request.table.is_clustered()
            && !self.request.is_unbounded()
            && self.dead >= DEAD_ROWS_WARNING * self.live.max(1)
        {
            warnings.push(format!(
                "the read skipped {} deleted or expired rows to find {} live rows: restrict the clustering \
                 columns, delete by range, or lower gc_grace_seconds",
                self.dead, self.live
            ));
        }

        warnings.extend(aggregate_warning(request).map(str::to_owned));
        warnings.extend(key_scan_warning(request));
    }

    /// Returns whether siblings are ordered by write time rather than by version.
    pub fn is_newest_first(&self) -> bool {
        let request = self.request;
        request.is_single_row
            && request.siblings == SiblingRows::AllWithContext
            && !request.projection.shows_versions()
    }
}

pub(crate) fn selector_failed(error: PlanError) -> QueryError {
    QueryError { applied: Some(WriteApplied::No), ..QueryError::from(error) }
}

/// Returns the highest score of the versions of a row in a vector search.
fn best_score(request: &SelectOperation, first: &VersionSource<'_>) -> Option<f64> {
    let mut best = None;
    let Ok(()) = first.for_each_sibling(|version| {
        best = best.into_iter().chain(request.score(version)).reduce(f64::max);
        Ok::<_, Infallible>(())
    });
    best
}

/// Rows that become one result row: those of a group of `GROUP BY`, or else all rows.
struct RowGroup<'a> {
    aggregation: Aggregation<'a>,
    /// Clustering values of the first row.
    clustering: ClusteringValues,
    /// Value of the function in `GROUP BY`, if there is one.
    bucket: Option<ResultCells>,
}

impl<'a> RowGroup<'a> {
    /// Creates the only group of a statement without `GROUP BY`.
    fn of_all_rows(request: &'a SelectOperation) -> RowGroup<'a> {
        RowGroup {
            aggregation: request.projection.aggregation(),
            clustering: ClusteringValues::default(),
            bucket: None,
        }
    }

    /// Creates the group whose first row is `row`.
    fn starting_with(
        request: &'a SelectOperation,
        by: &Grouping,
        row: &VersionSource<'_>,
        meter: &Meter<'_>,
    ) -> Result<RowGroup<'a>, PlanError> {
        let mut aggregation = request.projection.aggregation();
        aggregation.add(row, meter)?;
        Ok(RowGroup { aggregation, clustering: row.clustering.clone(), bucket: bucket(by, row, meter)? })
    }

    /// Returns whether a later row of the same partition belongs to the group.
    fn includes(&self, by: &Grouping, row: &VersionSource<'_>, meter: &Meter<'_>) -> Result<bool, PlanError> {
        Ok(self.clustering.iter().take(by.columns).eq(row.clustering.iter().take(by.columns))
            && self.bucket == bucket(by, row, meter)?)
    }
}

fn bucket(
    by: &Grouping,
    row: &VersionSource<'_>,
    meter: &Meter<'_>,
) -> Result<Option<ResultCells>, PlanError> {
    let Some(function) = &by.function else { return Ok(None) };
    let mut value = ResultCells::default();
    function.put_row(row, meter, &mut value).map(|()| Some(value))
}
