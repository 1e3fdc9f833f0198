//! The two ways in which restored or loaded records reach their owners: as SSTable blocks, or one by one.

use dunlin_query::pacer::Pacer;
use dunlin_replication::coordinator::{Coordinator, ScanRequest};
use dunlin_types::record::raw::floor_max;
use dunlin_types::runtime::{blocking, timeout};
use dunlin_types::{
    ConflictMode, Consistency, Key, Record, ScannedRecord, TableDef, TableId, Token, TokenRange,
};
use futures::{StreamExt, TryStreamExt, stream};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Timeout for a member's response, and for writing one record.
pub(super) const STEP_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum time from a check of the purge horizons to the end of the write that it permits. The check holds purging off
/// for the purge margin, which by default is twice as long.
const CHECKED_WRITE_TIMEOUT: Duration = Duration::from_secs(120);
/// Reason for a write that was given up after that time.
const TOO_SLOW: &str = "the owners took more than two minutes";
/// Maximum number of records that are written concurrently.
const WRITES_IN_PARALLEL: usize = 256;
/// Size in bytes at which a group of records ends, from which those are taken.
const GROUP_BYTES: usize = 256 << 10;
/// Number of records in a page of the search for stored rows.
const SCAN_PAGE_RECORDS: u32 = 4096;
/// Number of stored records that are worth examining to save the write of one.
const EXAMINED_PER_RECORD_MAX: usize = 8;
/// Reason for work that was not done because the process is exiting.
pub(super) const STOPPING: &str = "the node is shutting down";

/// Failure to write restored records, with its message.
#[derive(Debug)]
pub enum RestoreWriteError {
    /// Too few replicas responded. Another attempt may succeed.
    Unacknowledged(String),
    /// A record cannot be merged safely with what the table has, or has purged.
    Incompatible(String),
}

/// Makes [checked](check_record_kind) records of the table `from`, or of no table, durable on all their owners, as
/// SSTables. They may be in any order, and must not be bundles. Idempotent.
///
/// # Errors
///
/// Fails with the reason if they must be written by [`write_records`]. Some owners may have them.
pub async fn ingest_records(
    coordinator: &Coordinator,
    table: &Arc<TableDef>,
    from: Option<TableId>,
    mut records: Arc<Vec<(Key, Record)>>,
) -> Result<(), String> {
    let runtime = &coordinator.core().runtime;
    let count = records.len() as u64;
    let may_lose_elements = from != Some(table.id)
        && table.conflicts == ConflictMode::LastWriteWins
        && table.has_multi_cell_columns();
    let ingest = async move {
        if may_lose_elements {
            records = write_foldable(coordinator, table, from, records).await?;
        }
        coordinator.ingest(table, records).await
    };
    let ingested = ingest.await;
    match ingested {
        Ok(()) => runtime.event("records_ingested", count, 0),
        Err(_) => runtime.event("ingest_fell_back", count, 0),
    }
    ingested
}

/// Has the owners ingest a batch, or else passes it to `write` and returns the reason.
pub(super) async fn ingest_or_write<E, F: Future<Output = Result<(), E>>>(
    coordinator: &Coordinator,
    table: &Arc<TableDef>,
    from: Option<TableId>,
    records: Arc<Vec<(Key, Record)>>,
    write: impl FnOnce(Arc<Vec<(Key, Record)>>) -> F,
) -> Result<Option<String>, E> {
    let ingest = ingest_records(coordinator, table, from, Arc::clone(&records));
    let ingested = timeout(&*coordinator.core().runtime, CHECKED_WRITE_TIMEOUT, ingest).await;
    let fallback = ingested.unwrap_or_else(|| Err(TOO_SLOW.to_owned())).err();
    let written = if fallback.is_some() { write(Arc::clone(&records)).await } else { Ok(()) };
    // Invariant E1: freeing that many records takes long.
    blocking(&*coordinator.core().runtime, move || drop(records)).await;
    written.map(|()| fallback)
}

/// Writes the records whose merge a fold could affect, and returns the others. Those are the ones that have a floor, or
/// whose key the table has: only a write compares the two rows (invariant R12).
async fn write_foldable(
    coordinator: &Coordinator,
    table: &Arc<TableDef>,
    from: Option<TableId>,
    records: Arc<Vec<(Key, Record)>>,
) -> Result<Arc<Vec<(Key, Record)>>, String> {
    let core = coordinator.core();
    let stored = stored_keys(coordinator, table, Arc::clone(&records), |_| true).await?;
    let split = move || -> (Vec<_>, Vec<_>) {
        records
            .iter()
            .cloned()
            .partition(|(key, record)| stored.contains(key) || record.with_bytes(floor_max).is_some())
    };
    let (foldable, others) = blocking(&*core.runtime, split).await.ok_or(STOPPING)?;
    match write_records(coordinator, table, from, &foldable, Consistency::All).await {
        Ok(()) => Ok(Arc::new(others)),
        Err(RestoreWriteError::Unacknowledged(reason) | RestoreWriteError::Incompatible(reason)) => {
            Err(reason)
        }
    }
}

/// Returns the wanted keys that any owner has in the span of tokens of `records`. Fails if the span has far more.
pub(super) async fn stored_keys(
    coordinator: &Coordinator,
    table: &Arc<TableDef>,
    records: Arc<Vec<(Key, Record)>>,
    is_wanted: impl Fn(&ScannedRecord) -> bool,
) -> Result<BTreeSet<Key>, String> {
    let core = coordinator.core();
    let layout =
        core.views.load().newest_layout().cloned().ok_or("this node is not part of a cluster yet")?;

    let def = Arc::clone(table);
    let examined_max = records.len() * EXAMINED_PER_RECORD_MAX;
    let span = move || {
        let tokens: Vec<Token> = records.iter().map(|(key, _)| layout.token(&def, key)).collect();
        Some(TokenRange { first: *tokens.iter().min()?, last: *tokens.iter().max()? })
    };
    let Some(range) = blocking(&*core.runtime, span).await.ok_or(STOPPING)? else {
        return Ok(BTreeSet::new());
    };

    let mut keys = BTreeSet::new();
    let mut after = None;
    let mut examined = 0;
    while examined <= examined_max {
        let step = ScanRequest {
            table: Arc::clone(table),
            range,
            after,
            limit: SCAN_PAGE_RECORDS,
            filter: None,
            consistency: Consistency::All,
            timeout: STEP_TIMEOUT,
        };
        let page = coordinator.scan(step).await.map_err(|error| error.message)?;
        keys.extend(page.entries.iter().filter(|entry| is_wanted(entry)).map(|entry| entry.key.detached()));

        if !page.more {
            return Ok(keys);
        }
        (after, examined) = (page.last, examined + page.examined.max(1) as usize);
    }

    Err("the table has collections, and many more rows than the input".to_owned())
}

/// Splits off the first records, as many as may be in flight at once.
pub(super) fn split_group(records: &[(Key, Record)]) -> (&[(Key, Record)], &[(Key, Record)]) {
    let mut bytes = 0;
    let last = records.iter().position(|(key, record)| {
        bytes += key.as_bytes().len() + record.with_bytes(<[u8]>::len);
        bytes >= GROUP_BYTES
    });
    records.split_at(last.map_or(records.len(), |last| last + 1))
}

/// Like [`write_records`], but gives up before the last check of the purge horizons ceases to hold purging off.
pub(super) async fn write_checked(
    coordinator: &Coordinator,
    table: &TableDef,
    from: Option<TableId>,
    records: &[(Key, Record)],
    level: Consistency,
) -> Result<(), RestoreWriteError> {
    let write = write_records(coordinator, table, from, records, level);
    let written = timeout(&*coordinator.core().runtime, CHECKED_WRITE_TIMEOUT, write).await;
    written.unwrap_or_else(|| Err(RestoreWriteError::Unacknowledged(TOO_SLOW.to_owned())))
}

/// Merges records that were written to the table `from`, or to no table, into their replicas one by one. Idempotent.
///
/// # Errors
///
/// Fails if a record is not acknowledged at `level`, or its merge would lose elements. Others may have been written.
pub async fn write_records(
    coordinator: &Coordinator,
    table: &TableDef,
    from: Option<TableId>,
    mut records: &[(Key, Record)],
    level: Consistency,
) -> Result<(), RestoreWriteError> {
    let pacer = &Pacer::default();
    let write = |(key, record): (Key, Record)| async move {
        pacer.start_key(&*coordinator.core().runtime).await;
        // Within one table, an element that a folded range covers was removed.
        let written = if from == Some(table.id) {
            coordinator.restore_record(table, key.clone(), record, level, STEP_TIMEOUT).await.map(|()| true)
        } else {
            coordinator.restore_foreign_record(table, key.clone(), record, level, STEP_TIMEOUT).await
        };

        match written {
            Ok(true) => Ok(()),
            Ok(false) => Err(RestoreWriteError::Incompatible(folded_error(table, &key))),
            Err(error) => Err(RestoreWriteError::Unacknowledged(error.message)),
        }
    };

    while !records.is_empty() {
        let (group, rest) = split_group(records);
        let writes = stream::iter(group.to_vec()).map(write).buffer_unordered(WRITES_IN_PARALLEL);
        writes.try_collect::<()>().await?;
        records = rest;
    }
    Ok(())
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

/// Checks that `table` can store a record.
///
/// # Errors
///
/// Fails if only one of them is of a table that keeps siblings.
pub fn check_record_kind(table: &TableDef, record: &Record) -> Result<(), String> {
    match (record, table.conflicts) {
        (Record::Siblings(_), ConflictMode::Siblings) | (Record::Latest(_), ConflictMode::LastWriteWins) => {
            Ok(())
        }
        (Record::RangeTombstones(_), ConflictMode::LastWriteWins) if table.is_clustered() => Ok(()),
        (_, mode) => Err(format!(
            "the restored rows are incompatible with a table that has conflicts = '{}'",
            mode.name()
        )),
    }
}
