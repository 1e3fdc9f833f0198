//! Merges and read-modify-write: reads and writes under a token's mutex, which never wait for the disk.

use super::Engine;
use super::token_locks::{PinnedRecords, TokenLocks};
use crate::LogPosition;
use crate::entry::decode;
use crate::error::EngineError;
use crate::options::ReadMode;
use dunlin_types::record::raw;
use dunlin_types::{Durability, KeyAddress, KeyRef, Record, TableId, Token};
use parking_lot::MutexGuard;
use std::sync::Arc;

/// Exclusive access to the keys of one token, in all tables: no other write of the token is applied while it
/// exists. Its holder must not wait for anything, write through the [`Engine`], or create, load or drop a
/// [`RecordPin`].
pub struct LockedToken<'a> {
    engine: &'a Engine,
    token: Token,
    pinned: MutexGuard<'a, PinnedRecords>,
}

/// Keeps the record of a key in memory and up to date, from [`Engine::load`] until it is dropped. Range
/// tombstones are applied only when it is loaded: pins serve siblings and Paxos states, which have none.
pub struct RecordPin {
    locks: Arc<TokenLocks>,
    at: KeyAddress<Box<[u8]>>,
}

impl RecordPin {
    fn at(&self) -> KeyRef<'_> {
        KeyRef::new(self.at.table, self.at.token, &*self.at.key)
    }
}

impl Drop for RecordPin {
    fn drop(&mut self) {
        self.locks.unpin(self.at());
    }
}

impl LockedToken<'_> {
    /// Returns the current record of a key, even if it is not durable yet. It is safe to base a write on it,
    /// because that write comes later in the log.
    ///
    /// # Errors
    ///
    /// Fails with [`EngineError::WouldBlock`] if the record is not in memory: unlock, then [`Engine::pin`] and
    /// [`Engine::load`] it. Also fails if the table does not exist or the record is corrupt.
    pub fn get(&self, table: TableId, key: &[u8]) -> Result<Option<Record>, EngineError> {
        let at = KeyRef { table, token: self.token, key };
        match self.pinned.loaded(at) {
            Some(record) => self.engine.table(table).map(|_| record.clone()),
            None => self.engine.current(at, ReadMode::Memory),
        }
    }

    /// Merges a record into the stored one, like [`Engine::merge`].
    ///
    /// # Errors
    ///
    /// Fails like [`Engine::merge`].
    pub fn merge(
        &mut self,
        table: TableId,
        key: &[u8],
        record: &Record,
        durability: Durability,
    ) -> Result<LogPosition, EngineError> {
        let engine = self.engine;
        let at = KeyRef { table, token: self.token, key };
        record.with_bytes(|bytes| engine.merge_locked(&mut self.pinned, at, bytes, durability))
    }

    /// Like [`LockedToken::merge`], for a record in canonical encoding.
    ///
    /// # Errors
    ///
    /// Fails like [`Engine::merge`], and if `record` is not a canonical encoding.
    pub fn merge_bytes(
        &mut self,
        table: TableId,
        key: &[u8],
        record: &[u8],
        durability: Durability,
    ) -> Result<LogPosition, EngineError> {
        // Validate before logging: a logged record that cannot be merged closes the log permanently.
        raw::check(record).map_err(|e| EngineError::Malformed { what: e.what, offset: e.offset })?;
        let at = KeyRef { table, token: self.token, key };
        self.engine.merge_locked(&mut self.pinned, at, record, durability)
    }
}

impl Engine {
    /// Merges a record into the stored one and returns the write's log position. Never waits for the disk.
    ///
    /// A bundle, whose key is its partition's prefix, is one log record, and a slice sees all its members or none.
    ///
    /// The write is durable once [`Engine::durable`] reaches that position, and has been passed to the OS
    /// once [`Engine::written`] does. `durability` states which of the two the caller waits for; readers only
    /// wait for synced writes.
    ///
    /// # Errors
    ///
    /// Fails if the table does not exist, the key or record is invalid or too long, the engine is overloaded,
    /// or the commit log is closed. The write is then not applied, not even after a restart. The one
    /// exception is [`EngineError::Unconfirmed`].
    ///
    /// # Examples
    ///
    /// ```
    /// # use dunlin_types::{Durability, HostId, KeyRef, Micros, Record, RecordValue, Token, record::LwwRecord};
    /// # let (engine, table, _) = dunlin_testkit::engine::example();
    /// let key = KeyRef::new(table, Token(42), "alice");
    /// let value = RecordValue { written: Micros(1), expires: None, data: Some("hello".into()) };
    /// let record = Record::Latest(LwwRecord::new(HostId([1; 16]), value));
    /// let position = engine.merge(key, &record, Durability::Synced)?;
    ///
    /// // The write is only durable after a commit.
    /// assert!(engine.durable() < position);
    /// engine.commit()?;
    /// assert!(engine.durable() >= position);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn merge(
        &self,
        at: KeyRef<'_>,
        record: &Record,
        durability: Durability,
    ) -> Result<LogPosition, EngineError> {
        record.with_bytes(|bytes| self.lock(at.token).merge_bytes(at.table, at.key, bytes, durability))
    }

    /// Locks a token for an atomic read-modify-write of its keys.
    pub fn lock(&self, token: Token) -> LockedToken<'_> {
        LockedToken { engine: self, token, pinned: self.token_locks.lock(token) }
    }

    /// Like [`Engine::commit`], but first waits for the writes in progress, and for every [`LockedToken`] that
    /// exists to be dropped.
    ///
    /// # Errors
    ///
    /// Fails like [`Engine::commit`].
    pub fn commit_after_writes(&self) -> Result<LogPosition, EngineError> {
        self.token_locks.wait_for_holders();
        self.commit()
    }

    /// Pins the record of a key. Reads nothing: call [`Engine::load`] next.
    pub fn pin(&self, at: KeyRef<'_>) -> RecordPin {
        self.token_locks.pin(at);
        let at = KeyAddress { table: at.table, token: at.token, key: at.key.into() };
        RecordPin { locks: Arc::clone(&self.token_locks), at }
    }

    /// Reads a pinned record into memory, unless it is there already. [`LockedToken::get`] then finds it for
    /// as long as the pin exists, whatever is written, flushed or compacted. Only a cleanup or a scrub of the
    /// table makes another load necessary.
    ///
    /// # Errors
    ///
    /// Fails like [`Engine::read`].
    pub fn load(&self, pin: &RecordPin, mode: ReadMode) -> Result<(), EngineError> {
        self.token_locks.load(pin.at(), || self.current(pin.at(), mode))
    }

    fn current(&self, at: KeyRef<'_>, mode: ReadMode) -> Result<Option<Record>, EngineError> {
        let found = self.read(at, mode)?.record;
        found.map(|record| decode(&record, "the record being updated", 0)).transpose()
    }
}
