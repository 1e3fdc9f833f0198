//! Write path: merges and read-modify-writes run under a token's mutex, and never wait for the disk. A write is
//! appended to the commit log, then inserted into the memtable.

use super::Engine;
use super::recent_changes::RecentChange;
use super::state::LsmState;
use super::table::LsmTable;
use super::token_locks::{PinnedRecords, TokenLocks};
use crate::LogPosition;
use crate::entry::{decode, malformed_record};
use crate::error::EngineError;
use crate::members::{check_key, for_each_entry};
use crate::options::ReadMode;
use bytes::Bytes;
use dunlin_types::{CheckedRecord, Durability, KeyAddress, KeyRef, Record, TableId, Token};
use parking_lot::MutexGuard;
use smallvec::SmallVec;
use std::sync::Arc;
use std::sync::atomic::Ordering;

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
            Some(_) if !self.engine.tables.load().contains_key(&table) => {
                Err(EngineError::UnknownTable(table))
            }
            Some(record) => Ok(record.clone()),
            None => self.engine.read_for_update(at, ReadMode::Memory),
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
        record: &CheckedRecord<'_>,
        durability: Durability,
    ) -> Result<LogPosition, EngineError> {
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
        // Validate before logging: a logged record that cannot be merged closes the log permanently.
        record.with_bytes(|bytes| {
            let record = CheckedRecord::parse(bytes).map_err(malformed_record)?;
            self.lock(at.token).merge(at.table, at.key, &record, durability)
        })
    }

    /// Appends a note to the commit log, and returns its position. It is durable once [`Engine::durable`] reaches that,
    /// and a crash keeps a later write only together with the note. Never waits for the disk.
    ///
    /// # Errors
    ///
    /// Fails if the commit log is closed or its buffer is full. The note is then not logged.
    pub fn log_note(&self, note: &[u8]) -> Result<LogPosition, EngineError> {
        self.notes.log(&self.log, note)
    }

    /// Calls `visit` with the latest notes, oldest first: about [`crate::EngineOptions::notes_bytes_max`] bytes of them.
    /// A corrupt file is skipped with a warning. Blocks on disk I/O.
    ///
    /// # Errors
    ///
    /// Fails if a file cannot be read.
    pub fn read_notes(&self, visit: &mut dyn FnMut(&[u8])) -> Result<(), EngineError> {
        self.notes.read(&*self.fs, visit)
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
    /// as long as the pin exists, whatever is written, flushed or compacted. Only a cleanup, a scrub or an
    /// ingestion makes another load necessary.
    ///
    /// # Errors
    ///
    /// Fails like [`Engine::read`].
    pub fn load(&self, pin: &RecordPin, mode: ReadMode) -> Result<(), EngineError> {
        self.token_locks.load(pin.at(), || self.read_for_update(pin.at(), mode))
    }

    /// Applies a record. `pinned` is the content of its token's mutex, which the caller holds (invariant V9).
    fn merge_locked(
        &self,
        pinned: &mut PinnedRecords,
        at: KeyRef<'_>,
        record: &CheckedRecord<'_>,
        durability: Durability,
    ) -> Result<LogPosition, EngineError> {
        let tables = self.tables.load();
        let table = tables.get(&at.table).ok_or(EngineError::UnknownTable(at.table))?;

        // Checked and decoded first, because nothing may fail after the write.
        let mut for_pins = Vec::new();
        for_each_entry(at.key, record, |key, entry| {
            if pinned.find(KeyRef { key, ..at }).is_some() {
                let decoded = decode(&Bytes::copy_from_slice(entry.bytes), "the record being written", 0)?;
                for_pins.push((key.to_vec(), decoded));
            }
            check_key(key, entry.bytes)
        })?;

        let position = self.put(table, at, record, durability)?;
        // Invariant V10: a pinned record includes every write.
        for (key, decoded) in for_pins {
            if let Some(pinned) = pinned.find(KeyRef { key: &key, ..at }) {
                pinned.merge(decoded);
            }
        }
        Ok(position)
    }

    /// Rejects a write, before anything is applied, while flushes or compactions are too far behind. Callers avoid that by
    /// slowing down as [`Engine::backlog`] grows.
    fn check_backlog(&self, state: &LsmState) -> Result<(), EngineError> {
        let bytes = self.memtable_bytes.load(Ordering::Relaxed);
        if bytes >= self.options.memtables_bytes_max {
            return Err(EngineError::Overloaded { bytes });
        }
        state.admit(&self.options.compaction)
    }

    fn put(
        &self,
        table: &LsmTable,
        KeyRef { token, key, .. }: KeyRef<'_>,
        record: &CheckedRecord<'_>,
        durability: Durability,
    ) -> Result<LogPosition, EngineError> {
        // The append happens inside `write`, so that the memtable cannot be frozen between the append and the
        // insert.
        table.write(|state, recent| {
            self.check_backlog(state)?;
            let position = self.log.append(table.id, token, key, record.bytes())?;
            debug_assert!(
                state.frozen.iter().all(|frozen| frozen.end < position),
                "replay would skip a write at a position that a frozen memtable covers"
            );

            let visible = match durability {
                Durability::Synced => position,
                Durability::Buffered => LogPosition::default(),
            };
            // `position` is the end of the record; one less lies inside it, so its segment is
            // retained.
            let logged = LogPosition(position.0 - 1);
            let mut changes = SmallVec::<_, 1>::new();
            let on_change = |key: &[u8], record: &[u8]| {
                if recent.is_some() {
                    changes.push(RecentChange::new(token, key, record));
                }
            };
            let grown =
                state.active.merge(token, key, record, logged, visible, on_change).map_err(|error| {
                    // The record is already in the log, so the write cannot be reported as simply not applied.
                    let reason = format!("cannot merge a logged record into the memtable: {error}");
                    self.log.close_permanently(reason.clone());
                    EngineError::Unconfirmed(reason)
                })?;

            if let Some(recent) = recent {
                recent.add(logged.0, changes.into_iter());
            }
            // Invariant R9: inside `write`, so that a checkpoint can wait until the observer knows of every
            // logged write.
            if let Some(observer) = &self.options.observer {
                observer.written(KeyRef { table: table.id, token, key }, record);
            }
            if grown > 0 {
                self.memtable_bytes.fetch_add(grown, Ordering::Relaxed);
            }
            Ok(position)
        })
    }
}
