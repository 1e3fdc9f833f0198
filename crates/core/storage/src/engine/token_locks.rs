//! The mutexes that serialise the writes of a token, and the records that are pinned in memory under them.
//!
//! A read-modify-write must not wait for the disk while it holds its mutex. So it first *pins* the key and
//! reads it without the mutex. Every write from the moment of pinning is merged into the pinned record, and
//! the read finds every earlier one. Their merge is therefore the current record, whatever was flushed or
//! compacted meanwhile, and the read is never repeated for that reason.
//!
//! Lock order: a token's mutex comes before the table's gate and the commit log. No thread holds two.

// Imported from the parent, so that `tests/interleavings.rs` can substitute model-checked versions.
use super::{Mutex, MutexGuard};
use dunlin_types::{KeyAddress, KeyRef, Record, TableId, Token};

/// Mutexes selected by token, shared by all tables.
pub(crate) struct TokenLocks(Box<[Mutex<PinnedRecords>]>);

/// The pinned records of the tokens that share a mutex, sorted by address; normally none.
#[derive(Default)]
pub(crate) struct PinnedRecords(Vec<PinnedRecord>);

/// A record that is kept in memory and up to date.
pub(crate) struct PinnedRecord {
    at: KeyAddress<Box<[u8]>>,
    pins: usize,
    /// Merge of the writes since the key was pinned, and of the stored record once that is loaded.
    record: Option<Record>,
    is_loaded: bool,
    /// Number of times that the record was unloaded. A read that began before one of them is discarded.
    unloads: u64,
}

impl TokenLocks {
    /// Creates `count` mutexes. `count` must be a power of two.
    pub(crate) fn new(count: usize) -> TokenLocks {
        TokenLocks((0..count).map(|_| Mutex::new(PinnedRecords::default())).collect())
    }

    /// Blocks all other writes of the token, in any table, until the guard is dropped.
    #[expect(clippy::cast_possible_truncation, reason = "the result is an index")]
    pub(crate) fn lock(&self, token: Token) -> MutexGuard<'_, PinnedRecords> {
        self.0[token.0 as usize & (self.0.len() - 1)].lock()
    }

    /// Waits until each mutex that was held at the call has been released.
    pub(crate) fn wait_for_holders(&self) {
        for mutex in &self.0 {
            drop(mutex.lock());
        }
    }

    /// Starts to collect the writes of a key, until [`TokenLocks::unpin`] has been called as often.
    pub(crate) fn pin(&self, at: KeyRef<'_>) {
        let mut all = self.lock(at.token);
        match all.search(at) {
            Ok(found) => all.0[found].pins += 1,
            Err(place) => {
                let at = KeyAddress { table: at.table, token: at.token, key: at.key.into() };
                all.0.insert(place, PinnedRecord { at, pins: 1, record: None, is_loaded: false, unloads: 0 });
            }
        }
    }

    pub(crate) fn unpin(&self, at: KeyRef<'_>) {
        let mut all = self.lock(at.token);
        let found = all.search(at);
        debug_assert!(found.is_ok(), "invariant V10: a record stays pinned until its last pin is dropped");
        let Ok(found) = found else { return };
        all.0[found].pins -= 1;
        if all.0[found].pins == 0 {
            all.0.remove(found);
        }
    }

    /// Completes a pinned record with the result of `read`, which runs without the mutex, and only if the
    /// record is not loaded yet. The caller must hold a pin of the key.
    pub(crate) fn load<E>(
        &self,
        at: KeyRef<'_>,
        read: impl FnOnce() -> Result<Option<Record>, E>,
    ) -> Result<(), E> {
        let unloads = self.lock(at.token).find(at).filter(|p| !p.is_loaded).map(|p| p.unloads);
        let Some(unloads) = unloads else { return Ok(()) };
        let stored = read()?;
        let mut all = self.lock(at.token);
        debug_assert!(all.search(at).is_ok(), "invariant V10: writes during the read were collected");
        if let Some(pinned) = all.find(at).filter(|pinned| pinned.unloads == unloads) {
            if let Some(stored) = stored {
                pinned.merge(stored);
            }
            pinned.is_loaded = true;
        }
        Ok(())
    }

    /// Discards the pinned records of a table, so that they are read again. Must be called after data was
    /// ingested, or removed other than by a write or by purging.
    pub(crate) fn unload(&self, table: TableId) {
        for mutex in &self.0 {
            for pinned in mutex.lock().0.iter_mut().filter(|pinned| pinned.at.table == table) {
                pinned.record = None;
                pinned.is_loaded = false;
                pinned.unloads += 1;
            }
        }
    }
}

impl PinnedRecords {
    fn search(&self, at: KeyRef<'_>) -> Result<usize, usize> {
        self.0.binary_search_by_key(&(at.table, at.token, at.key), |p| (p.at.table, p.at.token, &*p.at.key))
    }

    /// Returns the pinned record of a key, loaded or not.
    pub(crate) fn find(&mut self, at: KeyRef<'_>) -> Option<&mut PinnedRecord> {
        self.search(at).ok().map(|found| &mut self.0[found])
    }

    /// Returns the current record of a key if it is pinned and loaded.
    pub(crate) fn loaded(&self, at: KeyRef<'_>) -> Option<&Option<Record>> {
        let pinned = &self.0[self.search(at).ok()?];
        pinned.is_loaded.then_some(&pinned.record)
    }
}

impl PinnedRecord {
    /// Merges a version of the record, such as a write that was just applied to the memtable.
    pub(crate) fn merge(&mut self, record: Record) {
        match &mut self.record {
            Some(present) => present.merge(&record),
            None => self.record = Some(record),
        }
    }
}
