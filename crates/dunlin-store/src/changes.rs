//! Reads of a table's changes, for `WATCH`. Unlike other reads they also wait for buffered writes to be fsynced: a
//! watcher would never learn that a crash has undone one.

use super::StoreCore;
use super::commit_queue::CommitQueue;
use super::error::store_error;
use super::read_pool::ReadPriority;
use dunlin_replication::replica::store::StoreError;
use dunlin_storage::{ChangeSource, Engine, ReadMode};
use dunlin_types::watch::{ChangesPage, ChangesRequest, RecordPositions};
use dunlin_types::{Durability, Key, TableId, Token};
use std::time::Duration;

/// A table's index of recent changes is freed after one to two such periods without a watcher.
const RELEASE_EVERY: Duration = Duration::from_secs(30);

impl StoreCore {
    /// Implements [`dunlin_replication::replica::store::ReplicaStore::changes`].
    pub(super) async fn changes(
        &self,
        request: ChangesRequest,
        queue: &CommitQueue,
    ) -> Result<ChangesPage, StoreError> {
        let mut begun = self.engine.begin_changes(request).map_err(store_error)?;
        if begun.source == ChangeSource::Index && self.runtime.buggify("store_scans_changes") {
            begun.source = ChangeSource::Scan;
        }
        let source = begun.source;
        let read = move |engine: &Engine, mode| engine.read_changes(begun, mode);
        let (page, durable_at) = match source {
            ChangeSource::Nothing => read(&self.engine, ReadMode::Memory).map_err(store_error)?,
            ChangeSource::Index => self.reads.run(ReadPriority::Client, read).await?,
            ChangeSource::Scan => self.reads.run(ReadPriority::Background, read).await?,
        };
        self.wait(durable_at, Durability::Synced, queue).await?;
        Ok(page)
    }

    /// Implements [`dunlin_replication::replica::store::ReplicaStore::positions_of`].
    pub(super) async fn positions_of(
        &self,
        table: TableId,
        keys: Vec<(Token, Key)>,
        bytes: usize,
        queue: &CommitQueue,
    ) -> Result<RecordPositions, StoreError> {
        let read = move |engine: &Engine, mode| engine.positions_of(table, &keys, bytes, mode);
        let (found, durable_at) = self.reads.run(ReadPriority::Client, read).await?;
        self.wait(durable_at, Durability::Synced, queue).await?;
        Ok(found)
    }

    /// Frees the memory of tables that are no longer watched, if a period has ended.
    pub(super) fn release_unwatched(&self) {
        let (now, mut released_at) = (self.runtime.mono(), self.unwatched_released_at.lock());
        if now.since(*released_at) >= RELEASE_EVERY {
            *released_at = now;
            self.engine.release_unwatched();
        }
    }
}
