//! A bulk load into a `siblings` table that holds rows: reads the stored rows that a batch must supersede or change,
//! or that have no room for another sibling.

use super::calls::STEP_TIMEOUT;
use super::error::RestoreWriteError;
use super::write::BatchWriter;
use dunlin_admin::LOAD_BATCH_BYTES;
use dunlin_peers::node::large_siblings::SiblingSetSize;
use dunlin_query::pacer::Pacer;
use dunlin_replication::coordinator::GetRequest;
use dunlin_replication::write::load::record_batch::RecordBatch;
use dunlin_replication::write::{is_load, replaced_loads, supersede_loads};
use dunlin_types::limits::{SIBLINGS_BYTES_MAX, SIBLINGS_MAX};
use dunlin_types::runtime::blocking;
use dunlin_types::{Actor, Consistency, Key, Micros, Record, ScannedRecord, TableDef};
use futures::future::try_join_all;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Maximum number of stored rows that are read concurrently.
const READS_IN_PARALLEL: usize = 32;

/// A bulk load that compares its records with the stored rows.
pub(super) struct SiblingLoad<'a> {
    writer: &'a BatchWriter,
}

impl<'a> SiblingLoad<'a> {
    pub fn new(writer: &'a BatchWriter) -> SiblingLoad<'a> {
        SiblingLoad { writer }
    }

    /// Writes a batch, in several parts if the stored cells add more than the size of a batch.
    pub async fn write(&self, batch: &Arc<RecordBatch>) -> Result<(), RestoreWriteError> {
        let to_read = self.keys_to_read(batch).await?;
        let pacer = Pacer::default();
        let mut records = batch.decoded().peekable();
        while records.peek().is_some() {
            let mut body = Vec::new();
            let mut added_bytes = 0;
            while records.peek().is_some() && added_bytes < LOAD_BATCH_BYTES {
                let mut group = Vec::new();
                for next in records.by_ref().take(READS_IN_PARALLEL) {
                    let (key, record, _) = next.map_err(RestoreWriteError::Incompatible)?;
                    group.push((key, record));
                }

                let mut reads = Vec::new();
                for (key, record) in &mut group {
                    pacer.start_key(self.writer.runtime()).await;
                    if to_read.as_ref().is_none_or(|keys| keys.contains(key.as_bytes())) {
                        reads.push(self.supersede_stored(key, record));
                    }
                }
                added_bytes += try_join_all(reads).await?.iter().sum::<usize>();
                body.push(RecordBatch::encode(&group));
            }

            let body = blocking(self.writer.runtime(), move || body.concat()).await;
            let part = self.writer.parse(body.ok_or_else(RestoreWriteError::stopping)?.into()).await?;
            self.writer.write(&part).await?;
        }
        Ok(())
    }

    /// Scans the batch's span of tokens for the rows that must be read. Returns `None` for all, if the scan fails.
    async fn keys_to_read(
        &self,
        batch: &Arc<RecordBatch>,
    ) -> Result<Option<BTreeSet<Vec<u8>>>, RestoreWriteError> {
        let all = Arc::clone(batch);
        let replaced_by_all = move || all.decoded().map(|next| replaced_loads(&next.ok()?.1)).min().flatten();
        let replaced = blocking(self.writer.runtime(), replaced_by_all).await;
        let replaced = replaced.ok_or_else(RestoreWriteError::stopping)?;

        let now = self.writer.runtime().wall();
        let is_wanted =
            move |entry: &ScannedRecord| replaced.is_none_or(|replaced| needs_read(entry, replaced, now));
        Ok(self.writer.stored_keys(batch, is_wanted).await.ok())
    }

    /// Makes `record` supersede the earlier loads of its key. Returns about how many bytes that adds to it.
    async fn supersede_stored(&self, key: &Key, record: &mut Record) -> Result<usize, RestoreWriteError> {
        let BatchWriter { table, levels, .. } = self.writer;
        let mut stored = levels.run(|level| self.read(key, level)).await?;
        // Invariant V1: an earlier attempt may have left this dot on one replica, without the cells of the later load.
        if levels.failure.get().is_some() && stored.as_ref().is_some_and(|row| has_later_load(row, record)) {
            stored = self.read(key, levels.highest()).await.map_err(|error| {
                let advice = "a later load has written the same rows, so this one needs all their replicas";
                RestoreWriteError::Unacknowledged(format!("{advice}: {error}"))
            })?;
        }
        let Some(mut stored) = stored else { return Ok(0) };
        let Record::Siblings(set) = &stored else { return Ok(0) };

        let bytes_before = record.approximate_size();
        *record = supersede_loads(table, key, record, set).map_err(|reason| self.rejected(key, &reason))?;

        let now = self.writer.runtime().wall();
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

    async fn read(&self, key: &Key, level: Consistency) -> Result<Option<Record>, RestoreWriteError> {
        let BatchWriter { calls, table, .. } = self.writer;
        let found = calls.coordinator.get(&GetRequest::new(table, key.clone(), level, STEP_TIMEOUT)).await?;
        let stored = found.record.map(|record| record.decode()).transpose();
        stored.map_err(|error| self.rejected(key, &error.to_string()))
    }

    fn rejected(&self, key: &Key, reason: &str) -> RestoreWriteError {
        let TableDef { keyspace, name, .. } = &*self.writer.table;
        let key = key.as_bytes().escape_ascii();
        RestoreWriteError::Incompatible(format!(
            "cannot load the row with the stored key \"{key}\" into {keyspace}.{name}: {reason}"
        ))
    }
}

/// Returns whether a stored row must be read although the batch replaces the loads up to `replaced`.
fn needs_read(entry: &ScannedRecord, replaced: Actor, now: Micros) -> bool {
    let Ok(stored @ Record::Siblings(set)) = &entry.record.decode() else { return true };
    let mut loads = set.writes().into_iter().map(|(dot, _)| dot.actor).filter(|actor| is_load(*actor));
    is_full(stored, now) || loads.any(|actor| actor.host != replaced.host || actor > replaced)
}

/// Returns whether a stored row lacks the write of a `loaded` one, and has that of a load which began later.
fn has_later_load(stored: &Record, loaded: &Record) -> bool {
    let (Record::Siblings(stored), Record::Siblings(loaded)) = (stored, loaded) else { return false };
    let mut loads = stored.writes().into_iter().map(|(dot, _)| dot.actor).filter(|actor| is_load(*actor));
    let own = loaded.values().first().map(|(dot, _)| *dot).filter(|dot| !stored.seen().covers(*dot));
    own.is_some_and(|own| loads.any(|actor| actor.generation > own.actor.generation))
}

fn is_full(record: &Record, now: Micros) -> bool {
    let size = SiblingSetSize::of(record, now);
    size.siblings >= SIBLINGS_MAX || size.bytes >= SIBLINGS_BYTES_MAX
}
