//! In-memory replica store with fault injection.

// The path is explicit because other crates include this file with `#[path]`.
#[path = "store/changes.rs"]
mod changes;

use super::partition::read_slice;
use bytes::Bytes;
use changes::MemoryChanges;
use dunlin_replication::message::index::{IndexStepReply, IndexStepRequest};
use dunlin_replication::message::scan::{ScanSource, ScanStepReply, ScanStepRequest};
use dunlin_replication::replica::index_step::CandidateList;
use dunlin_replication::replica::scan_step::{RowVerdict, StepBuilder};
use dunlin_replication::replica::store::{
    ClientWrite, DurabilityFuture, PinGuard, RecordPage, ReplicaStore, ScannedRecord, StoreError, TokenFn,
    TokenRecords, UpdateFn, Updated, WriteObserver, read_for_update,
};
use dunlin_storage::TableObserver;
use dunlin_types::partition::{Slice, key};
use dunlin_types::record::{BundleMember, RangeTombstones};
use dunlin_types::runtime::{BoxFuture, MaybeReady, SharedRuntime};
use dunlin_types::watch::{ChangesPage, ChangesRequest, RecordPositions, WatchScope};
use dunlin_types::{
    Durability, Hlc, Key, KeyAddress, KeyRef, Record, RecordBytes, TableDef, TableId, Token, TokenRange,
};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use tokio::sync::watch;

/// A position in (token, key) order.
type MemoryStorePosition = (Token, Key);
type MemoryRecords = BTreeMap<KeyAddress, Record>;

/// In-memory replica store that accepts any table. Its operations can be made to fail or to be slow.
pub struct MemoryStore {
    runtime: SharedRuntime,
    records: Mutex<MemoryRecords>,
    /// Lock order: after `records`.
    changes: watch::Sender<MemoryChanges>,
    observer: OnceLock<Arc<dyn WriteObserver>>,
    table_observer: OnceLock<Arc<dyn TableObserver>>,
    /// Makes reads fail with corruption.
    pub corrupt: AtomicBool,
    /// Simulates data loss: all ranges must be refetched from other replicas, and client reads fail.
    pub needs_resync: AtomicBool,
    /// Makes all writes fail as read-only.
    pub read_only: AtomicBool,
    /// Simulates a disk that is too full for client writes of values.
    pub full: AtomicBool,
    /// Makes writes fail as overloaded.
    pub overloaded: AtomicBool,
    /// Makes read-modify-write updates fail after the caller's update function has already run.
    pub fails_late: AtomicBool,
    /// Makes updates of records that are not pinned fail, and `written_since` wait for the disk.
    pub cold: AtomicBool,
    /// Makes single-key reads, and the disk reads of `pin` and `written_since`, fail as overloaded.
    pub reads_overloaded: AtomicBool,
    /// Number of disk reads by `pin` and `written_since`. Each takes `read_ms`.
    pub disk_reads: AtomicU64,
    pins: Arc<Mutex<BTreeMap<KeyAddress, Weak<()>>>>,
    /// Duration of an fsync in milliseconds.
    pub sync_ms: AtomicU64,
    /// Duration of a single-key read in milliseconds.
    pub read_ms: AtomicU64,
    /// Duration of a page read in milliseconds.
    pub scan_ms: AtomicU64,
    /// Makes every other page empty, as if the scan had stopped among rows that a range tombstone covers.
    pub stops_early: AtomicBool,
    /// Number of pages scanned.
    pub pages: AtomicU64,
    /// Total number of entries in the scanned pages.
    pub scanned: AtomicU64,
    /// Callback run once, after the next record is merged into the store and before it is acknowledged.
    pub after_merge: Mutex<Option<Box<dyn FnOnce() + Send>>>,
    held: watch::Sender<Option<&'static str>>,
}

impl MemoryStore {
    /// Reports all further writes to `observer`, as the storage engine does. Only the first call has an effect.
    pub fn observe_tables(&self, observer: Arc<dyn TableObserver>) {
        let _ = self.table_observer.set(observer);
    }

    /// Creates an empty store with no faults enabled.
    pub fn new(runtime: SharedRuntime) -> MemoryStore {
        MemoryStore {
            runtime,
            records: Mutex::default(),
            changes: watch::Sender::new(MemoryChanges::new()),
            observer: OnceLock::new(),
            table_observer: OnceLock::new(),
            corrupt: AtomicBool::new(false),
            needs_resync: AtomicBool::new(false),
            read_only: AtomicBool::new(false),
            full: AtomicBool::new(false),
            overloaded: AtomicBool::new(false),
            fails_late: AtomicBool::new(false),
            cold: AtomicBool::new(false),
            reads_overloaded: AtomicBool::new(false),
            disk_reads: AtomicU64::new(0),
            pins: Arc::default(),
            sync_ms: AtomicU64::new(0),
            read_ms: AtomicU64::new(0),
            scan_ms: AtomicU64::new(0),
            stops_early: AtomicBool::new(false),
            pages: AtomicU64::new(0),
            scanned: AtomicU64::new(0),
            after_merge: Mutex::default(),
            held: watch::Sender::new(None),
        }
    }

    /// Returns the record of a key in any table.
    pub fn peek(&self, key: &Key) -> Option<Record> {
        let records = self.records.lock();
        records.iter().find(|(at, _)| at.key == *key).map(|(_, record)| record.clone())
    }

    fn sliced(&self, at: KeyRef<'_>, slice: &Slice) -> Option<RecordBytes> {
        let records = with_prefix(&self.records.lock(), at).map(|(suffix, r)| (suffix, r.clone())).collect();
        read_slice(records, slice)
    }

    /// Returns all records of a table.
    pub fn contents(&self, table: TableId) -> BTreeMap<MemoryStorePosition, Record> {
        let records = self.records.lock();
        let inside = records.iter().filter(|(at, _)| at.table == table);
        inside.map(|(at, record)| ((at.token, at.key.clone()), record.clone())).collect()
    }

    /// Purges all tombstones of a table.
    pub fn purge(&self, table: TableId) {
        for (at, _) in
            self.records.lock().extract_if(.., |at, record| at.table == table && record.is_tombstone())
        {
            self.changes.send_modify(|changes| changes.purge(&at));
        }
    }

    /// Invalidates all cursors of [`ReplicaStore::changes`], as a restore does.
    pub fn lose_history(&self) {
        self.changes.send_modify(|changes| changes.epoch += 1);
    }

    /// Blocks reads of keys that start with `prefix` until [`MemoryStore::release`] is called.
    pub fn hold(&self, prefix: &'static str) {
        self.held.send_replace(Some(prefix));
    }

    /// Unblocks the reads blocked by [`MemoryStore::hold`].
    pub fn release(&self) {
        self.held.send_replace(None);
    }

    fn readable(&self) -> Result<(), StoreError> {
        match self.corrupt.load(Ordering::SeqCst) {
            true => Err(StoreError::Corrupt("test".into())),
            false => Ok(()),
        }
    }

    fn writable(&self) -> Result<(), StoreError> {
        match self.read_only.load(Ordering::SeqCst) {
            true => Err(StoreError::ReadOnly("test".into())),
            false if self.overloaded.load(Ordering::SeqCst) => Err(StoreError::Overloaded),
            false => Ok(()),
        }
    }

    /// Returns a future that yields `result` after `ms` milliseconds.
    fn after<T: Send + 'static>(&self, ms: &AtomicU64, result: T) -> BoxFuture<'static, T> {
        let ms = ms.load(Ordering::SeqCst);
        if ms == 0 {
            return Box::pin(std::future::ready(result));
        }
        let sleep = self.runtime.sleep(Duration::from_millis(ms));
        Box::pin(async move {
            sleep.await;
            result
        })
    }

    fn read_from_disk<T: Send + 'static>(
        &self,
        result: Result<T, StoreError>,
    ) -> BoxFuture<'static, Result<T, StoreError>> {
        self.disk_reads.fetch_add(1, Ordering::SeqCst);
        let is_overloaded = self.reads_overloaded.load(Ordering::SeqCst);
        self.after(&self.read_ms, if is_overloaded { Err(StoreError::Overloaded) } else { result })
    }

    /// Returns `found` subject to the faults and delays of reads.
    fn finish_read(
        &self,
        at: KeyRef<'_>,
        found: Option<RecordBytes>,
    ) -> MaybeReady<Result<Option<RecordBytes>, StoreError>> {
        let found = match self.reads_overloaded.load(Ordering::SeqCst) {
            true => Err(StoreError::Overloaded),
            false => self.readable().map(|()| found),
        };
        let found = self.after(&self.read_ms, found);
        let (mut held, key) = (self.held.subscribe(), owned(at).key);
        MaybeReady::Pending(Box::pin(async move {
            let is_free = |held: &Option<&str>| {
                held.is_none_or(|prefix| !key.as_bytes().starts_with(prefix.as_bytes()))
            };
            // If the store was dropped, the read is no longer blocked.
            let _ = held.wait_for(is_free).await;
            found.await
        }))
    }

    fn durable(&self, durability: Durability) -> BoxFuture<'static, Result<(), StoreError>> {
        match durability {
            Durability::Synced => self.after(&self.sync_ms, Ok(())),
            Durability::Buffered => Box::pin(std::future::ready(Ok(()))),
        }
    }

    fn in_memory(&self, records: &MemoryRecords, at: KeyRef<'_>) -> Result<Option<Record>, StoreError> {
        let at = owned(at);
        let is_pinned = self.pins.lock().get(&at).is_some_and(|pin| pin.strong_count() > 0);
        match self.cold.load(Ordering::SeqCst) && !is_pinned {
            true => Err(StoreError::NotInMemory),
            false => Ok(records.get(&at).cloned()),
        }
    }

    fn join(&self, records: &mut MemoryRecords, at: KeyRef<'_>, record: Record) {
        if let Record::Bundle(bundle) = record {
            for (suffix, member) in bundle.into_members() {
                self.join(records, KeyRef { key: &[at.key, &suffix].concat(), ..at }, member);
            }
            return;
        }
        let oldest_deletion = record.oldest_deletion();
        let observer = self.observer.get();
        observer.inspect(|observer| observer.before_write(at.table, at.token, oldest_deletion));
        let encoded = record.to_bytes();
        let deletes_range = record.range_tombstones().is_some();
        let before = records.get(&owned(at)).cloned();
        let after = records.entry(owned(at)).and_modify(|old| old.merge(&record)).or_insert(record);
        if before.as_ref() != Some(after) {
            self.changes.send_modify(|changes| changes.add(owned(at)));
        }
        if let Some((prefix, _)) = key::split(at.key) {
            let prefix = KeyRef { key: prefix, ..at };
            remove_covered(records, prefix, if deletes_range { prefix } else { at });
        }
        self.table_observer.get().inspect(|observer| observer.written(at, &encoded));
        observer.inspect(|observer| observer.after_write(at.table, at.token, oldest_deletion));
    }

    fn page(
        &self,
        table: TableId,
        range: TokenRange,
        after: Option<MemoryStorePosition>,
        limit: usize,
        bytes: usize,
    ) -> RecordPage {
        let lowest = (range.first, Key::new(vec![0]).expect("a single byte is a valid key"));
        let from = match after {
            Some((token, key)) if (token, &key) >= (lowest.0, &lowest.1) => {
                Bound::Excluded(KeyAddress { table, token, key })
            }
            _ => Bound::Included(KeyAddress { table, token: lowest.0, key: lowest.1 }),
        };
        let mut page = RecordPage::default();
        let mut left = bytes;
        for (KeyAddress { table: id, token, key }, record) in
            self.records.lock().range((from, Bound::Unbounded))
        {
            if *id != table || *token > range.last {
                break;
            }
            let record = RecordBytes::from_record(record);
            if page.entries.len() == limit || (record.length() > left && !page.entries.is_empty()) {
                page.more = true;
                break;
            }
            left = left.saturating_sub(record.length());
            page.entries.push(ScannedRecord { token: *token, key: key.clone(), record });
        }
        page
    }
}

fn owned(KeyRef { table, token, key }: KeyRef<'_>) -> KeyAddress {
    KeyAddress { table, token, key: Key::new(key.to_vec()).expect("test keys are valid") }
}

/// Returns the records whose keys begin with `prefix`, with the rest of each key.
fn with_prefix<'a>(
    records: &'a MemoryRecords,
    prefix: KeyRef<'a>,
) -> impl Iterator<Item = (Bytes, &'a Record)> {
    records.range(owned(prefix)..).map_while(move |(at, record)| {
        let is_inside =
            (at.table, at.token) == (prefix.table, prefix.token) && at.key.as_bytes().starts_with(prefix.key);
        is_inside.then(|| (at.key.bytes().slice(prefix.key.len()..), record))
    })
}

fn range_tombstones(records: &MemoryRecords, prefix: KeyRef<'_>) -> RangeTombstones {
    let mut all = RangeTombstones::default();
    with_prefix(records, prefix)
        .map_while(|(_, record)| record.range_tombstones())
        .for_each(|t| all.merge(t));
    all
}

/// Applies the range tombstones of `partition` to the records whose keys begin with `among`.
fn remove_covered(records: &mut MemoryRecords, partition: KeyRef<'_>, among: KeyRef<'_>) {
    let deleted = range_tombstones(records, partition);
    let keys: Vec<_> = with_prefix(records, among).map(|(rest, _)| [among.key, &rest].concat()).collect();
    for key in keys {
        let Some(time) = deleted.deleted_at(&key[partition.key.len()..]) else { continue };
        let at = owned(KeyRef { key: &key, ..among });
        if records.get_mut(&at).is_some_and(|record| !record.retain_after(time)) {
            records.remove(&at);
        }
    }
}

struct MemoryTokenRecords<'a> {
    store: &'a MemoryStore,
    records: &'a mut MemoryRecords,
    token: Token,
}

impl TokenRecords for MemoryTokenRecords<'_> {
    fn get(&self, table: TableId, key: &[u8]) -> Result<Option<Record>, StoreError> {
        self.store.readable()?;
        self.store.check_readable(table, TokenRange::ALL)?;
        self.store.in_memory(self.records, KeyRef { table, token: self.token, key })
    }

    fn merge(&mut self, table: TableId, key: &[u8], record: &[u8]) -> Result<(), StoreError> {
        self.store.writable()?;
        let record = Record::decode_slice(record)?;
        self.store.join(self.records, KeyRef { table, token: self.token, key }, record);
        Ok(())
    }
}

impl ReplicaStore for MemoryStore {
    fn observe(&self, observer: Arc<dyn WriteObserver>) {
        let _ = self.observer.set(observer);
    }

    fn read(
        &self,
        at: KeyRef<'_>,
        slice: Option<&Slice>,
    ) -> MaybeReady<Result<Option<RecordBytes>, StoreError>> {
        let found = match slice {
            Some(slice) => self.sliced(at, slice),
            None => self.records.lock().get(&owned(at)).map(RecordBytes::from_record),
        };
        self.finish_read(at, found)
    }

    fn written_since(&self, at: KeyRef<'_>, since: Hlc) -> MaybeReady<Result<Option<Hlc>, StoreError>> {
        let records = self.records.lock();
        let written = records.get(&owned(at)).map(Record::written_max);
        let written = written.max(key::split(at.key).and_then(|(prefix, suffix)| match suffix {
            [] => with_prefix(&records, at).map(|(_, record)| record.written_max()).max(),
            _ => range_tombstones(&records, KeyRef { key: prefix, ..at }).deleted_at(suffix),
        }));
        let written = Ok(written.filter(|written| *written >= since));
        match self.cold.load(Ordering::SeqCst) {
            true => MaybeReady::Pending(self.read_from_disk(written)),
            false => MaybeReady::ready(written),
        }
    }

    fn pin(&self, at: KeyRef<'_>) -> MaybeReady<Result<PinGuard, StoreError>> {
        let (at, pins) = (owned(at), Arc::clone(&self.pins));
        let read = self.read_from_disk(Ok(()));
        MaybeReady::Pending(Box::pin(async move {
            read.await?;
            let pin = Arc::new(());
            pins.lock().insert(at, Arc::downgrade(&pin));
            Ok(Box::new(pin) as PinGuard)
        }))
    }

    fn merge(
        &self,
        at: KeyRef<'_>,
        record: &RecordBytes,
        durability: Durability,
    ) -> BoxFuture<'static, Result<(), StoreError>> {
        match self.writable().and_then(|()| Ok(record.decode()?)) {
            Ok(record) => self.join(&mut self.records.lock(), at, record),
            Err(error) => return Box::pin(std::future::ready(Err(error))),
        }
        let (event, durable) = (self.after_merge.lock().take(), self.durable(durability));
        Box::pin(async move {
            if let Some(event) = event {
                event();
            }
            durable.await
        })
    }

    fn update(
        &self,
        at: KeyRef<'_>,
        change: UpdateFn<'_>,
        durability: Durability,
    ) -> Result<Updated, StoreError> {
        let mut records = self.records.lock();
        let old = read_for_update(at.key, change, |key| self.in_memory(&records, KeyRef { key, ..at }))?;
        let changed = self.writable().and_then(|()| change.change(old));
        match (changed, self.fails_late.load(Ordering::SeqCst)) {
            (Ok(_), true) => Err(StoreError::Overloaded),
            (Ok(record), false) => {
                self.join(&mut records, at, record.clone());
                change.applied();
                Ok(Updated { record, durable: self.durable(durability) })
            }
            (Err(error), _) => Err(error),
        }
    }

    fn with_token(
        &self,
        token: Token,
        work: TokenFn<'_>,
        durability: Durability,
    ) -> Result<DurabilityFuture, StoreError> {
        work(&mut MemoryTokenRecords { store: self, records: &mut self.records.lock(), token })?;
        Ok(self.durable(durability))
    }

    fn check_client_write(&self, write: ClientWrite) -> Result<(), StoreError> {
        match self.full.load(Ordering::SeqCst) && write == ClientWrite::Value {
            true => Err(StoreError::DiskFull("test".into())),
            false => Ok(()),
        }
    }

    fn check_readable(&self, _: TableId, _: TokenRange) -> Result<(), StoreError> {
        match self.needs_resync.load(Ordering::SeqCst) {
            true => Err(StoreError::Corrupt("data was lost".into())),
            false => Ok(()),
        }
    }

    fn scan(
        &self,
        table: TableId,
        range: TokenRange,
        after: Option<MemoryStorePosition>,
        limit: usize,
        bytes: usize,
    ) -> BoxFuture<'static, Result<RecordPage, StoreError>> {
        let mut page = self.page(table, range, after.clone(), limit, bytes);
        if self.pages.fetch_add(1, Ordering::Relaxed) % 2 == 1 && self.stops_early.load(Ordering::SeqCst) {
            let resume =
                after.and_then(|(token, at)| Some((token, Key::new(key::successor(at.as_bytes())).ok()?)));
            if resume.is_some() && resume < page.entries.first().map(|first| (first.token, first.key.clone()))
            {
                page = RecordPage { entries: Vec::new(), more: true, resume };
            }
        }
        self.scanned.fetch_add(page.entries.len() as u64, Ordering::Relaxed);
        self.after(&self.scan_ms, self.readable().map(|()| page))
    }

    fn scan_step(
        &self,
        table: Arc<TableDef>,
        request: ScanStepRequest,
    ) -> BoxFuture<'static, Result<ScanStepReply, StoreError>> {
        let mut step = StepBuilder::new(&request, |_, _| RowVerdict::Return);
        let read = self.readable().and_then(|()| match &request.source {
            ScanSource::Tokens { range, after } => {
                let page = self.page(table.id, *range, after.clone(), usize::MAX, usize::MAX);
                let _ = page
                    .entries
                    .iter()
                    .try_for_each(|e| step.add(e.token, e.key.as_bytes(), Some(e.record.as_slice())));
                Ok(())
            }
            ScanSource::Partition { token, prefix, ranges, reversed } => {
                step.add_partition((*token, prefix), ranges, *reversed, |slice| {
                    let found = self.sliced(KeyRef::new(table.id, *token, prefix), slice);
                    Ok(found.map(|record| record.bytes().clone()))
                })
            }
        });
        self.after(&self.scan_ms, read.and_then(|()| step.finish()))
    }

    /// Lists every record of a token range as a candidate, and rejects a step within a partition.
    fn index_step(
        &self,
        table: Arc<TableDef>,
        request: IndexStepRequest,
    ) -> BoxFuture<'static, Result<IndexStepReply, StoreError>> {
        let ScanSource::Tokens { after, .. } = &request.source else {
            return self.after(&self.scan_ms, Err(StoreError::Corrupt("not a token range".to_owned())));
        };
        let mut list = CandidateList::new(&table, &request, false);
        let read =
            |range: &TokenRange| self.page(table.id, *range, after.clone(), usize::MAX, usize::MAX).entries;
        for ScannedRecord { token, key, record } in request.tokens.iter().flat_map(read) {
            if list.advance(token, key.as_bytes(), record.length()).is_break() {
                break;
            }
            list.add(key.as_bytes(), record.as_slice(), || RowVerdict::Return);
        }
        self.after(&self.scan_ms, self.readable().and_then(|()| list.finish(false)))
    }

    fn changes(&self, request: ChangesRequest) -> BoxFuture<'static, Result<ChangesPage, StoreError>> {
        let records = self.records.lock();
        let page = self.changes.borrow().page(&records, &request);
        self.after(&self.scan_ms, self.readable().map(|()| page))
    }

    fn positions_of(
        &self,
        table: TableId,
        keys: Vec<(Token, Key)>,
        bytes: usize,
    ) -> BoxFuture<'static, Result<RecordPositions, StoreError>> {
        let records = self.records.lock();
        let found = self.changes.borrow().positions_of(&records, table, keys, bytes);
        self.after(&self.read_ms, self.readable().map(|()| found))
    }

    fn wait_for_changes(&self, table: TableId, scope: &WatchScope, after: u64) -> BoxFuture<'static, ()> {
        let (mut changes, scope) = (self.changes.subscribe(), scope.clone());
        Box::pin(async move { drop(changes.wait_for(|changes| changes.has_any(table, &scope, after)).await) })
    }

    fn read_many(
        &self,
        table: TableId,
        wanted: Vec<(Token, Option<Key>)>,
        bytes: usize,
    ) -> BoxFuture<'static, Result<Vec<Vec<ScannedRecord>>, StoreError>> {
        let (mut found, mut size) = (Vec::new(), 0);
        for (token, key) in wanted {
            let range = TokenRange { first: token, last: token };
            let entries = match key {
                Some(key) => {
                    let at = KeyAddress { table, token, key };
                    let record = self.records.lock().get(&at).map(RecordBytes::from_record);
                    Vec::from_iter(record.map(|record| ScannedRecord { token, key: at.key, record }))
                }
                None => self.page(table, range, None, usize::MAX, usize::MAX).entries,
            };
            size += entries.iter().map(|entry| entry.record.length()).sum::<usize>();
            if size > bytes && !found.is_empty() {
                break;
            }
            self.scanned.fetch_add(entries.len() as u64, Ordering::Relaxed);
            found.push(entries);
        }
        self.after(&self.scan_ms, self.readable().map(|()| found))
    }
}
