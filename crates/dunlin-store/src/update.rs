//! The reads that writes depend on: read-modify-write, and the check for a later timestamp. Neither waits for
//! the disk on the caller's thread.

use super::StoreCore;
use super::commit_queue::CommitQueue;
use super::error::store_error;
use super::read_pool::ReadPriority;
use dunlin_replication::replica::store::{
    DurabilityFuture, PinGuard, StoreError, TokenFn, TokenRecords, UpdateFn, Updated, read_for_update,
};
use dunlin_storage::{EngineError, LockedToken, LogPosition, ReadMode};
use dunlin_types::runtime::MaybeReady;
use dunlin_types::{Durability, Hlc, KeyRef, Record, TableId, Token, TokenRange};

struct LockedRecords<'a> {
    core: &'a StoreCore,
    locked: LockedToken<'a>,
    token: Token,
    durability: Durability,
    /// Commit log position of the last write.
    position: LogPosition,
}

impl TokenRecords for LockedRecords<'_> {
    fn get(&self, table: TableId, key: &[u8]) -> Result<Option<Record>, StoreError> {
        let found = self.locked.get(table, key).map_err(store_error);
        // Checked after the read, because a range is marked as lost before its data is removed.
        self.core.check_trusted(table, TokenRange { first: self.token, last: self.token }).and(found)
    }

    fn merge(&mut self, table: TableId, key: &[u8], record: &[u8]) -> Result<(), StoreError> {
        let at = KeyRef { table, token: self.token, key };
        self.position = self.core.merge_locked(&mut self.locked, at, record, self.durability)?;
        self.core.row_sizes.note_write(at, record.len());
        Ok(())
    }
}

impl StoreCore {
    pub(super) fn with_token(
        &self,
        token: Token,
        work: TokenFn<'_>,
        durability: Durability,
        queue: &CommitQueue,
    ) -> Result<DurabilityFuture, StoreError> {
        let admitted = queue.admit_write()?;
        let (locked, position) = (self.engine.lock(token), LogPosition::default());
        let mut records = LockedRecords { core: self, locked, token, durability, position };
        work(&mut records)?;
        drop((records.locked, admitted));
        Ok(self.wait(records.position, durability, queue))
    }

    pub(super) fn update(
        &self,
        at: KeyRef<'_>,
        update: UpdateFn<'_>,
        durability: Durability,
        queue: &CommitQueue,
    ) -> Result<Updated, StoreError> {
        let admitted = queue.admit_write()?;
        let mut locked = self.engine.lock(at.token);
        let present = read_for_update(at.key, update, |key| locked.get(at.table, key).map_err(store_error));
        // A write without a context supersedes the local record, so the local replica must be complete. Checked
        // after the read, because a scrub marks a range as lost before it removes data.
        self.check_trusted(at.table, TokenRange { first: at.token, last: at.token })?;
        let record = update.change(present?)?;
        let oldest_deletion = record.oldest_deletion();
        self.before_write(at.table, at.token, oldest_deletion);
        let position = locked.merge(at.table, at.key, &record, durability).map_err(store_error)?;
        update.applied();
        self.after_write(at.table, at.token, oldest_deletion);
        drop((locked, admitted));
        Ok(Updated { record, durable: self.wait(position, durability, queue) })
    }

    pub(super) fn pin(&self, at: KeyRef<'_>) -> MaybeReady<Result<PinGuard, StoreError>> {
        let pin = Box::new(self.engine.pin(at));
        // The caller has just missed the block cache, so only the page cache is worth a try.
        let mode = self.reads.worker_mode();
        let loaded = if mode == ReadMode::Memory {
            Err(EngineError::WouldBlock)
        } else {
            self.engine.load(&pin, mode)
        };
        match loaded {
            Ok(()) => MaybeReady::ready(Ok(pin as PinGuard)),
            Err(EngineError::WouldBlock) => {
                MaybeReady::Pending(Box::pin(self.reads.run(ReadPriority::Client, move |engine, mode| {
                    engine.load(&pin, mode).map(|()| pin as PinGuard)
                })))
            }
            Err(error) => MaybeReady::ready(Err(store_error(error))),
        }
    }

    pub(super) fn written_since(
        &self,
        at: KeyRef<'_>,
        since: Hlc,
    ) -> MaybeReady<Result<Option<Hlc>, StoreError>> {
        let lookup = match self.engine.written_since(at, since) {
            Ok(lookup) => lookup,
            Err(error) => return MaybeReady::ready(Err(store_error(error))),
        };
        match lookup.finish(at.key, self.reads.worker_mode()) {
            Err(EngineError::WouldBlock) => {
                let key = at.key.to_vec();
                let read = self.reads.run(ReadPriority::Client, move |_, mode| lookup.finish(&key, mode));
                MaybeReady::Pending(Box::pin(read))
            }
            found => MaybeReady::ready(found.map_err(store_error)),
        }
    }
}
