//! Folding of collections: finds the rows with many dead elements in the local replica, and replaces them on all
//! replicas (`design/decisions/folding.md`).

use crate::batch::peers::BatchPeers;
use crate::coordinator::{Coordinator, GetRequest};
use crate::core::count;
use crate::message::hints::FoldScope;
use dunlin_types::record::LwwRecord;
use dunlin_types::record::fold::{FoldRule, latest_row};
use dunlin_types::record::raw::floor_max;
use dunlin_types::record::row::{Row, RowCell};
use dunlin_types::{
    ClusterError, Consistency, Key, KeyAddress, Micros, Record, ScannedRecord, TableDef, TokenRange,
};
use std::sync::Arc;
use std::time::Duration;

/// Timeout for reading or writing a row on all its replicas.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of times that a vnode is searched while its purge horizon advances by the grace period.
const SEARCHES_PER_GRACE_MAX: u64 = 8;

impl Coordinator {
    /// Folds the collections in one of this node's vnodes up to its purge horizon, if that is later than `after`.
    /// Pauses after each page for `pause_factor` times as long as the page took. Cancel-safe.
    ///
    /// Returns the `after` for the next call, which also retries the rows that could not be folded. Returns `None`
    /// if the search was not completed, as when a replica is down or the layout is changing.
    pub async fn fold_vnode(
        &self,
        table: &TableDef,
        range: TokenRange,
        after: Micros,
        pause_factor: u32,
    ) -> Option<Micros> {
        let core = &self.core;
        let config = &self.core.config.repair;
        let now = self.core.time.steady()?.cutoff();
        let retention = core.time.bounds.tombstone_life(table.gc_grace_s);
        let retention_us = u64::try_from(retention.as_micros()).ok()?;
        // The grace period may have been raised since the horizon was set.
        let before = core.ranges.horizon(table.id, range).min(Micros(now.0.saturating_sub(retention_us)));
        if before <= after {
            return Some(after);
        }
        self.check_foldable(table, range)?;

        let rule = FoldRule { table, before, elements_min: core.config.fold_elements_min, retention_us };
        let mut position = None;
        let mut next = now;
        loop {
            let started = core.runtime.mono();
            let page = core
                .local
                .store
                .scan(table.id, range, position, config.page_records, config.page_bytes)
                .await
                .ok()?;
            position = page.last_position();

            let candidates = page.entries.into_iter().filter(|entry| rule.is_candidate(&entry.record));
            let mut due = Vec::new();
            for ScannedRecord { token, key, record } in candidates {
                let Ok(record) = record.decode() else { continue };
                // A row that is due, or will be once the horizon has advanced, makes the next search come earlier.
                if (FoldRule { before: now, ..rule }).is_due(&record) {
                    next = Micros(before.0 + retention_us / SEARCHES_PER_GRACE_MAX);
                    due.extend(rule.is_due(&record).then_some(KeyAddress { table: table.id, token, key }));
                }
            }
            let took = core.runtime.mono().since(started);

            for at in due {
                // A row that always fails, such as one with a corrupt copy, must not block those after it.
                if self.fold_row(rule, at).await.is_none() {
                    self.check_foldable(table, range)?;
                }
            }
            core.runtime.sleep(took * pause_factor).await;
            if !page.more {
                return Some(next);
            }
        }
    }

    /// Like [`Coordinator::restore_record`], for a record of another table, whose folds know nothing of this one's
    /// elements. Returns `false` if a fold of either row could hide an element of the other. Nothing is then written,
    /// unless that fold began or that element was added during the call. Unless `level` needs every replica, the record
    /// is written without its folded ranges, as if the tombstones that they replace had been purged.
    ///
    /// # Errors
    ///
    /// Also fails if the stored row cannot be read at `level`.
    pub async fn restore_foreign_record(
        &self,
        table: &TableDef,
        key: Key,
        mut record: Record,
        level: Consistency,
        timeout: Duration,
    ) -> Result<bool, Box<ClusterError>> {
        let has_floor = record.with_bytes(floor_max).is_some();
        let Some(mut row) =
            latest_row(&record).filter(|row| has_floor || row.cells().iter().any(RowCell::adds_element))
        else {
            return self.restore_record(table, key, record, level, timeout).await.map(|()| true);
        };

        let target = self.target(self.core.views.load(), table, &key, level)?;
        let def = Arc::clone(&target.table.def);
        let read = GetRequest::new(&def, key.clone(), level, timeout);
        let stored = self.read_stored_row(&read).await?;
        let now = self.core.time.for_read();
        let conflict = |a: &Row, b: &Row| a.loses_elements_to(b, now) || b.loses_elements_to(a, now);
        if conflict(&row, &stored) {
            return Ok(false);
        }

        // Invariant R12: any replica may be the only one with an element that the folded ranges would hide. With fewer
        // nodes than replicas ALL is never met, but a lower level may need every node.
        let needs_all = target.needs.iter().any(|need| need.required as usize >= target.replicas.hosts.len());
        if has_floor && !needs_all {
            row.clear_folds();
            if row == Row::default() {
                return Ok(true);
            }
            record = Record::Latest(LwwRecord::from_row(&row));
        }

        // As in a fold, the floors precede the ranges, and a second read finds the elements that were acknowledged
        // before them (invariant R12). The cells go with the floors, so that a fold up to those keeps them.
        if let Some(announcement) = cells_and_floors(table, &row) {
            self.restore_record(table, key.clone(), announcement, level, timeout).await?;
            if conflict(&row, &self.read_stored_row(&read).await?) {
                return Ok(false);
            }
        }
        self.restore_record(table, key, record, level, timeout).await?;
        if stored.cells().is_empty() {
            return Ok(true);
        }

        let after = self.read_stored_row(&read).await?;
        // Not an error, because a retry could find the elements just before the fold hides them.
        let is_at_risk = |cell: &RowCell| {
            let floor = after.floor(cell.column);
            cell.adds_element()
                && Some(cell.value.written) <= floor
                && floor > stored.floor(cell.column).max(row.floor(cell.column))
        };
        Ok(!row.cells().iter().any(is_at_risk))
    }

    /// Returns a `last_write_wins` row, which is empty if there is none.
    async fn read_stored_row(&self, read: &GetRequest) -> Result<Row, Box<ClusterError>> {
        let found = self.read_key(read).await;
        let found = found.map_err(|failure| failure.into_read_before_write_error(read.consistency))?;
        Ok(found.record.and_then(|found| latest_row(&found.decode().ok()?)).unwrap_or_default())
    }

    /// Returns `None` unless the layout is stable and all nodes that a fold asks are up.
    fn check_foldable(&self, table: &TableDef, range: TokenRange) -> Option<()> {
        let view = self.core.views.load();
        let replicas = view.replicas(view.table(table.id)?, range.first);
        let is_up = replicas.are_all(replicas.alive) && BatchPeers::of_all_members(&view).is_some();
        (view.layouts.len() == 1 && is_up).then_some(())
    }

    /// Returns `None` unless all members confirm that no logged batch may still add an element in `scope`.
    async fn check_batches(&self, scope: FoldScope) -> Option<()> {
        let peers = BatchPeers::of_all_members(&self.core.views.load())?;
        let is_free =
            !self.hints.batches.prevents_fold(scope) && peers.allow_fold(&self.core, scope, TIMEOUT).await;
        is_free.then_some(())
    }

    async fn fold_row(&self, rule: FoldRule<'_>, at: KeyAddress) -> Option<()> {
        let core = &self.core;
        let write =
            |record| self.restore_record(rule.table, at.key.clone(), record, Consistency::All, TIMEOUT);

        // The first round gives every replica the floor. The second finds the elements that a replica acknowledged
        // before it had that (invariant R12), and those of the logged batches that were checked before.
        let mut checked = None;
        for is_last in [false, true] {
            let mut copies = self.read_all_copies(&at).await?;
            let Some(mut merged) = copies.iter().flatten().next().cloned() else { return Some(()) };
            for copy in copies.iter().flatten().skip(1) {
                merged.merge(copy);
            }
            let mut is_missing = copies.iter().any(|copy| copy.as_ref() != Some(&merged));

            // A floor that has risen since the batches were checked postpones the fold.
            copies.extend(checked.take().map(Some));
            if let Some(announcement) = rule.announcement(&merged, &copies) {
                merged = announcement;
                is_missing = true;
            } else if is_last && let Some(folded) = rule.fold(&merged) {
                write(folded).await.ok()?;
                count(&core.stats.rows_folded);
                core.runtime.event("row_folded", at.token.0, rule.before.0);
                break;
            }

            if is_missing {
                write(merged.clone()).await.ok()?;
            }
            // The floor may be that of a node with a later purge horizon.
            if !is_last && let Some(before) = merged.with_bytes(floor_max) {
                self.check_batches(FoldScope { table: at.table, token: at.token, before }).await?;
            }
            checked = Some(merged);
        }
        Some(())
    }

    /// Returns the record of every replica, or `None` unless all respond within one stable layout.
    async fn read_all_copies(&self, at: &KeyAddress) -> Option<Vec<Option<Record>>> {
        let view = self.core.views.load();
        let started = self.core.runtime.mono();
        let replicas = view.replicas(view.table(at.table)?, at.token);
        let copies = self.read_each_replica(&view, at, None, &replicas.hosts, TIMEOUT).await;
        let is_stable = view.layouts.len() == 1 && self.core.views.peek().fence.newest == view.fence.newest;
        // After a long pause, a copy may have been deleted and its tombstone purged.
        let is_recent = self.core.runtime.mono().since(started) <= self.core.time.bounds.flight;
        copies.into_iter().map(Result::ok).collect::<Option<_>>().filter(|_| is_stable && is_recent)
    }
}

/// Returns the cells and floors of a row without its folded ranges, or `None` if it has no floor.
fn cells_and_floors(table: &TableDef, row: &Row) -> Option<Record> {
    let mut announced: Row = row.cells().iter().cloned().collect();
    let mut has_floor = false;
    for column in table.value_columns() {
        if let Some(floor) = row.floor(column.id) {
            announced.raise_floor(column.id, floor);
            has_floor = true;
        }
    }
    has_floor.then(|| Record::Latest(LwwRecord::from_row(&announced)))
}
