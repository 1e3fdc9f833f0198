//! A bulk load into a `siblings` table that holds rows: reads the stored rows that a batch must supersede or inherit
//! from, or that have no room for another sibling.

use super::write::{RestoreWriteError, STEP_TIMEOUT, STOPPING, stored_keys};
use dunlin_admin::LOAD_BATCH_BYTES;
use dunlin_query::pacer::Pacer;
use dunlin_replication::coordinator::{Coordinator, GetRequest};
use dunlin_replication::write::large_siblings::SiblingSetSize;
use dunlin_replication::write::{is_load, replaced_loads, supersede_loads};
use dunlin_types::limits::{SIBLINGS_BYTES_MAX, SIBLINGS_MAX};
use dunlin_types::runtime::blocking;
use dunlin_types::schema::ColumnId;
use dunlin_types::{Actor, Consistency, Key, Micros, Record, ScannedRecord, TableDef};
use futures::future::try_join_all;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Maximum number of stored rows that are read concurrently.
const READS_IN_PARALLEL: usize = 32;

/// The records of a batch that have not been compared with the stored rows yet.
pub(super) struct SiblingLoad<'a> {
    coordinator: &'a Coordinator,
    table: &'a Arc<TableDef>,
    /// The multi-cell columns of the file, in ascending order.
    collections: &'a [ColumnId],
    records: std::vec::IntoIter<(Key, Record)>,
    /// Keys whose stored rows must be read; `None` for all, if the table could not be scanned.
    to_read: Option<BTreeSet<Key>>,
}

impl<'a> SiblingLoad<'a> {
    /// Scans the batch's span of tokens for the rows that must be read.
    pub async fn new(
        coordinator: &'a Coordinator,
        table: &'a Arc<TableDef>,
        collections: &'a [ColumnId],
        records: Vec<(Key, Record)>,
    ) -> Result<SiblingLoad<'a>, RestoreWriteError> {
        let records = Arc::new(records);
        let all = Arc::clone(&records);
        let replaced_by_all = move || all.iter().map(|(_, record)| replaced_loads(record)).min().flatten();
        let replaced = blocking(&*coordinator.core().runtime, replaced_by_all).await;
        let replaced = replaced.ok_or_else(|| RestoreWriteError::Unacknowledged(STOPPING.to_owned()))?;

        let now = coordinator.core().runtime.wall();
        let is_wanted =
            move |entry: &ScannedRecord| replaced.is_none_or(|replaced| needs_read(entry, replaced, now));
        let to_read = stored_keys(coordinator, table, Arc::clone(&records), is_wanted).await.ok();
        let records = Arc::unwrap_or_clone(records).into_iter();
        Ok(SiblingLoad { coordinator, table, collections, records, to_read })
    }

    /// Returns the next records to write, or `None` after the last. These are all, unless inherited cells add more than
    /// the size of a batch.
    pub async fn next_records(&mut self) -> Result<Option<Vec<(Key, Record)>>, RestoreWriteError> {
        let pacer = Pacer::default();
        let mut ready = Vec::new();
        let mut added_bytes = 0;
        while self.records.len() > 0 && added_bytes < LOAD_BATCH_BYTES {
            let start = ready.len();
            ready.extend(self.records.by_ref().take(READS_IN_PARALLEL));

            let mut reads = Vec::new();
            for (key, record) in &mut ready[start..] {
                pacer.start_key(&*self.coordinator.core().runtime).await;
                if self.to_read.as_ref().is_none_or(|keys| keys.contains(key)) {
                    reads.push(self.supersede_stored(key, record));
                }
            }
            added_bytes += try_join_all(reads).await?.iter().sum::<usize>();
        }
        Ok((!ready.is_empty()).then_some(ready))
    }

    /// Makes `record` supersede the earlier loads of its key. Returns about how many bytes that adds to it.
    async fn supersede_stored(&self, key: &Key, record: &mut Record) -> Result<usize, RestoreWriteError> {
        let read = GetRequest::new(self.table, key.clone(), Consistency::All, STEP_TIMEOUT);
        let found = self
            .coordinator
            .get(&read)
            .await
            .map_err(|error| RestoreWriteError::Unacknowledged(error.message))?;
        let Some(found) = found.record else { return Ok(0) };
        let mut stored = found.decode().map_err(|error| self.rejected(key, &error.to_string()))?;
        let Record::Siblings(set) = &stored else { return Ok(0) };

        let bytes_before = record.approximate_size();
        *record = supersede_loads(self.table, self.collections, key, record, set)
            .map_err(|reason| self.rejected(key, &reason))?;

        let now = self.coordinator.core().runtime.wall();
        if is_full(&stored, now) {
            let siblings = SiblingSetSize::of(&stored, now).siblings;
            stored.merge(record);
            if SiblingSetSize::of(&stored, now).siblings > siblings {
                let reason = format!(
                    "it has {siblings} siblings, too many or too large to add another: read it, merge its siblings \
                     and write the result"
                );
                return Err(self.rejected(key, &reason));
            }
        }
        Ok(record.approximate_size().saturating_sub(bytes_before))
    }

    fn rejected(&self, key: &Key, reason: &str) -> RestoreWriteError {
        let TableDef { keyspace, name, .. } = &**self.table;
        let key = key.as_bytes().escape_ascii();
        RestoreWriteError::Incompatible(format!(
            "cannot load the row with the stored key \"{key}\" into {keyspace}.{name}: {reason}"
        ))
    }
}

/// Returns whether a stored row must be read although the batch replaces the loads up to `replaced`.
fn needs_read(entry: &ScannedRecord, replaced: Actor, now: Micros) -> bool {
    let Ok(stored @ Record::Siblings(set)) = &entry.record.decode() else { return true };
    let mut loads = set.values().iter().map(|(dot, _)| dot.actor).filter(|actor| is_load(*actor));
    is_full(stored, now) || loads.any(|actor| actor.host != replaced.host || actor > replaced)
}

fn is_full(record: &Record, now: Micros) -> bool {
    let size = SiblingSetSize::of(record, now);
    size.siblings >= SIBLINGS_MAX || size.bytes >= SIBLINGS_BYTES_MAX
}
