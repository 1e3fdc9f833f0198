//! The two ways in which restored or loaded records reach their owners: as SSTable blocks, or one by one.

use super::calls::{RestoreCalls, STEP_TIMEOUT};
use super::error::RestoreWriteError;
use super::levels::{DescendingLevels, absent_owners, current_table};
use super::purge_check::PurgeCheck;
use bytes::Bytes;
use dunlin_query::pacer::Pacer;
use dunlin_replication::coordinator::ScanRequest;
use dunlin_replication::write::load::record_batch::RecordBatch;
use dunlin_types::record::raw::floor_max;
use dunlin_types::runtime::{Runtime, blocking, timeout};
use dunlin_types::{ConflictMode, Consistency, Key, Record, ScannedRecord, TableDef, TableId};
use futures::{StreamExt, TryStreamExt, stream};
use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// Maximum time from a check of the purge horizons to the end of the write that it permits. The check holds purging off
/// for the purge margin, which by default is twice as long.
const CHECKED_WRITE_TIMEOUT: Duration = Duration::from_secs(120);
/// Reason for a write that was given up after that time.
const TOO_SLOW: &str = "the owners took more than two minutes";
/// Interval at which the purge horizons are checked again while records are written one by one.
const PURGE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of records that are written concurrently.
const WRITES_IN_PARALLEL: usize = 256;
/// Size in bytes at which a group of records ends, from which those are taken.
const GROUP_BYTES: usize = 256 << 10;
/// Number of records in a page of the search for stored rows.
const SCAN_PAGE_RECORDS: u32 = 4096;
/// Number of stored records that are worth examining to save the write of one.
const EXAMINED_PER_RECORD_MAX: usize = 8;

/// Writes batches of a restore or bulk load to one table, at a consistency level.
pub struct BatchWriter {
    pub(super) calls: RestoreCalls,
    pub(super) table: Arc<TableDef>,
    /// The table that the records were written to, if any.
    from: Option<TableId>,
    level: Consistency,
    pub(super) levels: DescendingLevels,
    purge_check: Option<PurgeCheck>,
    fallback: OnceLock<String>,
    missed: OnceLock<String>,
}

impl BatchWriter {
    /// Creates a writer for the records of the table `from`, or of no table. Without a `purge_check`, deleted rows may
    /// come back.
    pub fn new(
        calls: RestoreCalls,
        table: Arc<TableDef>,
        from: Option<TableId>,
        level: Consistency,
        purge_check: Option<PurgeCheck>,
    ) -> BatchWriter {
        let levels = DescendingLevels::new(&calls.coordinator.core().views.load(), &table, level);
        let (fallback, missed) = Default::default();
        BatchWriter { calls, table, from, level, levels, purge_check, fallback, missed }
    }

    /// Returns the first reason why records were written one by one, if any were.
    pub fn fallback(&self) -> Option<String> {
        self.fallback.get().cloned()
    }

    /// Returns the first reason why an owner may lack records until it is repaired, if one may.
    pub fn missed(&self) -> Option<String> {
        self.missed.get().or(self.levels.failure.get()).cloned()
    }

    pub(super) fn runtime(&self) -> &dyn Runtime {
        &*self.calls.coordinator.core().runtime
    }

    /// Runs [`RecordBatch::parse`] off the worker.
    pub(super) async fn parse(&self, body: Bytes) -> Result<Arc<RecordBatch>, RestoreWriteError> {
        let layout = self.calls.coordinator.core().views.load().newest_layout().cloned();
        let no_cluster =
            || RestoreWriteError::Unacknowledged("this node is not part of a cluster yet".into());
        let (layout, table) = (layout.ok_or_else(no_cluster)?, Arc::clone(&self.table));
        let parsed = blocking(self.runtime(), move || RecordBatch::parse(&layout, &table, body)).await;
        parsed.ok_or_else(RestoreWriteError::stopping)?.map(Arc::new).map_err(RestoreWriteError::Incompatible)
    }

    /// Makes a batch durable on the owners that the level needs, and on the others that respond. Idempotent.
    ///
    /// # Errors
    ///
    /// Fails if too few owners acknowledge it, the merge of a record would lose elements, the table is gone, or the purge
    /// check fails. Some records may have been written.
    pub(super) async fn write(&self, batch: &Arc<RecordBatch>) -> Result<(), RestoreWriteError> {
        self.check_purging(batch, "would come back").await?;
        self.check_owners(batch)?;

        let ingested = timeout(self.runtime(), CHECKED_WRITE_TIMEOUT, self.ingest(batch)).await;
        match ingested.unwrap_or_else(|| Err(TOO_SLOW.to_owned())) {
            Ok(()) => self.runtime().event("records_ingested", batch.count() as u64, 0),
            Err(reason) => {
                self.runtime().event("ingest_fell_back", batch.count() as u64, 0);
                self.fallback.get_or_init(|| reason);
                self.write_each(batch).await?;
            }
        }

        // With a short purge margin, a member may have purged between a check and the write. Its horizon shows that.
        self.check_purging(batch, "may be back, or would come back").await
    }

    async fn check_purging(&self, batch: &RecordBatch, outcome: &str) -> Result<(), RestoreWriteError> {
        let Some(check) = &self.purge_check else { return Ok(()) };
        check.run(&self.calls, (&self.table, batch), self.level, outcome).await
    }

    /// Takes note of the owners that are down. Fails, and names them, if the level needs them.
    pub(super) fn check_owners(&self, batch: &RecordBatch) -> Result<(), RestoreWriteError> {
        let view = self.calls.coordinator.core().views.load();
        let table = current_table(&view, &self.table)?;
        let absent_at = |level| -> Vec<String> {
            let needed = batch.needed_owners(&view, table, level, |host| view.is_alive(host));
            needed.into_iter().filter_map(|host| view.why_unreachable(host)).collect()
        };

        let needed = absent_at(self.level);
        if !needed.is_empty() {
            return Err(absent_owners(
                &format!("write to {}", view.name_of_table(self.table.id)),
                self.level,
                &needed,
            ));
        }
        let absent = absent_at(Consistency::All);
        if !absent.is_empty() {
            self.missed.get_or_init(|| absent.join("; "));
        }
        Ok(())
    }

    /// Has the owners ingest a batch, or fails with the reason why its records must be written one by one.
    async fn ingest(&self, batch: &Arc<RecordBatch>) -> Result<(), String> {
        let may_lose_elements = self.from != Some(self.table.id)
            && self.table.conflicts == ConflictMode::LastWriteWins
            && self.table.has_multi_cell_columns();
        let rest = if may_lose_elements { &self.write_foldable(batch).await? } else { batch };
        if let Some(reason) = self.calls.coordinator.ingest(&self.table, rest, self.level).await? {
            self.missed.get_or_init(|| reason);
        }
        Ok(())
    }

    /// Writes the records whose merge a fold could affect, and returns the others. Those are the ones that have a floor,
    /// or whose key the table has: only a write compares the two rows (invariant R12).
    async fn write_foldable(&self, batch: &Arc<RecordBatch>) -> Result<Arc<RecordBatch>, String> {
        let stored = self.stored_keys(batch, |_| true).await?;
        let all = Arc::clone(batch);
        let split = move || all.partition(|key, record| stored.contains(key) || floor_max(record).is_some());
        let split = blocking(self.runtime(), split).await;
        let (foldable, others) = split.ok_or_else(|| RestoreWriteError::stopping().to_string())?;
        self.write_each(&foldable).await.map_err(|error| error.to_string())?;
        Ok(Arc::new(others))
    }

    /// Returns the wanted keys that the table has in the span of tokens of a batch. Fails if the span has far more.
    pub(super) async fn stored_keys(
        &self,
        batch: &RecordBatch,
        is_wanted: impl Fn(&ScannedRecord) -> bool,
    ) -> Result<BTreeSet<Vec<u8>>, String> {
        let mut keys = BTreeSet::new();
        let Some(range) = batch.span() else { return Ok(keys) };
        let mut after = None;
        let mut examined = 0;
        while examined <= batch.count() * EXAMINED_PER_RECORD_MAX {
            let scan = |consistency| {
                let step = ScanRequest {
                    table: Arc::clone(&self.table),
                    range,
                    after: after.clone(),
                    limit: SCAN_PAGE_RECORDS,
                    filter: None,
                    consistency,
                    timeout: STEP_TIMEOUT,
                };
                async move { Ok(self.calls.coordinator.scan(step).await?) }
            };
            let page = self.levels.run(scan).await.map_err(|error| error.to_string())?;
            let wanted = page.entries.iter().filter(|entry| is_wanted(entry));
            keys.extend(wanted.map(|entry| entry.key.as_bytes().to_vec()));

            if !page.more {
                return Ok(keys);
            }
            (after, examined) = (page.last, examined + page.examined.max(1) as usize);
        }

        Err("the table has collections, and many more rows than the input".to_owned())
    }

    /// Merges the records of a batch into their replicas one by one, between checks of the purge horizons.
    async fn write_each(&self, batch: &RecordBatch) -> Result<(), RestoreWriteError> {
        let mut records = batch.decoded();
        let mut check_due = self.runtime().mono();
        loop {
            let mut group = Vec::new();
            let mut group_bytes = 0;
            while group_bytes < GROUP_BYTES
                && let Some(next) = records.next()
            {
                let (key, record, bytes) = next.map_err(RestoreWriteError::Incompatible)?;
                group.push((key, record));
                group_bytes += bytes;
            }
            if group.is_empty() {
                return Ok(());
            }

            if self.runtime().mono() >= check_due {
                self.check_purging(batch, "would come back").await?;
                check_due = self.runtime().mono().after(PURGE_CHECK_INTERVAL);
            }
            let write = self.levels.run(|level| self.write_group(group.clone(), level));
            let written = timeout(self.runtime(), CHECKED_WRITE_TIMEOUT, write).await;
            written.unwrap_or_else(|| Err(RestoreWriteError::Unacknowledged(TOO_SLOW.to_owned())))?;
        }
    }

    async fn write_group(
        &self,
        group: Vec<(Key, Record)>,
        level: Consistency,
    ) -> Result<(), RestoreWriteError> {
        let (coordinator, table) = (&self.calls.coordinator, &*self.table);
        let pacer = &Pacer::default();
        let write = |(key, record): (Key, Record)| async move {
            pacer.start_key(self.runtime()).await;
            // Within one table, an element that a folded range covers was removed.
            if self.from == Some(table.id) {
                return Ok(coordinator.restore_record(table, key, record, level, STEP_TIMEOUT).await?);
            }
            let is_merged =
                coordinator.restore_foreign_record(table, key.clone(), record, level, STEP_TIMEOUT).await?;
            is_merged.then_some(()).ok_or_else(|| RestoreWriteError::Incompatible(folded_error(table, &key)))
        };
        stream::iter(group).map(write).buffer_unordered(WRITES_IN_PARALLEL).try_collect().await
    }
}

fn folded_error(table: &TableDef, key: &Key) -> String {
    format!(
        "cannot merge the row with the stored key \"{}\" into {}.{}: a collection was compacted in one copy, which \
         would hide elements of the other. Other rows may have been restored. Restore into an empty table, for \
         example with `dunlin backup restore --as`",
        key.as_bytes().escape_ascii(),
        table.keyspace,
        table.name
    )
}
