//! Benchmark adapter for Dunlin's engine, in two modes: raw bytes, and versioned records as a replica stores
//! them.

use super::{Asynchronous, BACKGROUND, BLOCK_BYTES, Settings, Store, record};
use crate::data::Key;
use anyhow::{Context as _, Result, anyhow, bail, ensure};
use bytes::Bytes;
use dunlin_storage::engine::MaintenanceLane;
use dunlin_storage::fs::OsFs;
use dunlin_storage::parallel::Threads;
use dunlin_storage::{Engine, EngineError, EngineOptions, LogPosition, ReadMode, TableOptions};
use dunlin_types::record::SiblingSet;
use dunlin_types::record::raw::{latest_value, only_sibling};
use dunlin_types::schema::{Compaction, Compression};
use dunlin_types::{
    Actor, CheckedRecord, Durability, Generation, HostId, Key as KeyBytes, KeyRef, Micros, Record,
    ScannedRecord,
};
use dunlin_types::{RecordValue, TableId, Token, TokenRange};
use siphasher::sip::SipHasher24;
use std::cell::RefCell;
use std::hash::Hasher;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::thread::{Builder, JoinHandle};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The engine API through which the benchmark reads and writes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum AccessMode {
    /// Pre-encoded `last_write_wins` records; the token is the key's number.
    Bare,
    /// Sibling sets with version vectors, read and written as a coordinator does; the token is the key's
    /// SipHash-2-4.
    Replica,
}

const TABLE: TableId = TableId(1);
/// SipHash key of the partitioner.
const PARTITIONER: [u8; 16] = [7; 16];
const ACTOR: Actor = Actor { host: HostId([9; 16]), generation: Generation(1) };
/// Delay before a writer retries after a write stall.
const PAUSE: Duration = Duration::from_micros(500);
/// Polling interval of an idle worker; each poll of the flush lane may write the log's low-water mark.
const IDLE: Duration = Duration::from_millis(5);

thread_local! {
    static SCRATCH: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

pub struct Dunlin {
    engine: Arc<Engine>,
    mode: AccessMode,
    /// Source of write timestamps and version counters.
    clock: AtomicU64,
    workers: Workers,
    committer: Committer,
}

impl Dunlin {
    pub fn open(dir: &Path, settings: Settings, mode: AccessMode) -> Result<Dunlin> {
        let memtables = settings.memtable_bytes * 4;
        let options = EngineOptions {
            memtable_bytes: settings.memtable_bytes,
            memtables_bytes_max: memtables,
            log_bytes_max: memtables * 2,
            block_bytes: BLOCK_BYTES,
            block_cache_bytes: settings.cache_bytes,
            // Only matters when the data is larger than the cache.
            direct_reads: true,
            parallel: Threads::available(),
            ..EngineOptions::default()
        };
        let engine = Arc::new(Engine::open(Arc::new(OsFs::new(dir)?), options)?);
        let table = TableOptions {
            dir: "tables/bench/kv".to_owned(),
            compression: Compression::Lz4,
            compaction: Compaction::Leveled,
            definition: String::new(),
            dropped_columns: Vec::new(),
        };
        engine.create_tables([(TABLE, table)])?;
        // Start from the wall clock, so that version counters of an earlier process are never reused.
        let clock = SystemTime::now().duration_since(UNIX_EPOCH)?.as_micros() as u64;
        let workers = Workers::start(&engine)?;
        let committer = Committer::start(&engine)?;
        Ok(Dunlin { engine, mode, clock: AtomicU64::new(clock), workers, committer })
    }

    fn token(&self, key: &Key) -> Token {
        match self.mode {
            AccessMode::Bare => Token(key.number),
            AccessMode::Replica => {
                let mut hasher = SipHasher24::new_with_key(&PARTITIONER);
                hasher.write(&key.text);
                Token(hasher.finish())
            }
        }
    }

    fn now(&self) -> u64 {
        self.clock.fetch_add(1, Ordering::Relaxed)
    }

    fn write(&self, key: &Key, value: &[u8], durability: Durability) -> Result<u64> {
        loop {
            let result = match self.mode {
                AccessMode::Bare => self.merge(key, value, durability),
                AccessMode::Replica => self.update(key, value, durability),
            };
            match result {
                Err(EngineError::Overloaded { .. }) => std::thread::sleep(PAUSE),
                result => return Ok(result?.0),
            }
        }
    }

    fn merge(&self, key: &Key, value: &[u8], durability: Durability) -> Result<LogPosition, EngineError> {
        SCRATCH.with_borrow_mut(|bytes| {
            record::encode(self.now(), value, bytes);
            let at = KeyRef::new(TABLE, self.token(key), &key.text);
            let record = CheckedRecord::parse(bytes).expect("the benchmark encodes valid records");
            self.engine.lock(at.token).merge(at.table, at.key, &record, durability)
        })
    }

    /// Overwrites a key as a client would after reading it, superseding all current versions.
    fn update(&self, key: &Key, value: &[u8], durability: Durability) -> Result<LogPosition, EngineError> {
        let (bytes, mut pin) = (key_bytes(key)?, None);
        let at = KeyRef::new(TABLE, self.token(key), &bytes);
        loop {
            let mut locked = self.engine.lock(at.token);
            match locked.get(at.table, at.key) {
                Err(EngineError::WouldBlock) => drop(locked),
                present => {
                    let record = self.supersede(present?, value);
                    let merged =
                        record.with_checked(|record| locked.merge(at.table, at.key, record, durability));
                    return merged.expect("a set of siblings is valid");
                }
            }
            self.engine.load(pin.get_or_insert_with(|| self.engine.pin(at)), ReadMode::Blocking)?;
        }
    }

    /// Returns the record in which `value` supersedes `present`. The key must be locked, because its counters
    /// must increase.
    fn supersede(&self, present: Option<Record>, value: &[u8]) -> Record {
        let now = self.now();
        let data = Some([&[record::SINGLE_CELL], value].concat().into());
        let value = RecordValue { written: Micros(now), expires: None, data };
        let mut set = match present {
            Some(Record::Siblings(set)) => set,
            _ => SiblingSet::default(),
        };
        let seen = set.seen().clone();
        set.write(&seen, ACTOR, now, value);
        Record::Siblings(set)
    }

    /// Passes a record's value to `show`; returns false if the record has no value, or several.
    fn show(&self, record: &Bytes, show: &mut dyn FnMut(&[u8])) -> Result<bool> {
        match self.mode {
            AccessMode::Bare => Ok(record::value(record).inspect(|value| show(value)).is_some()),
            AccessMode::Replica => match Record::decode(record)?.visible(Micros(0)).as_slice() {
                [value] => Ok(value.data.as_ref().inspect(|data| show(&data[1..])).is_some()),
                _ => Ok(false),
            },
        }
    }
}

fn key_bytes(key: &Key) -> Result<KeyBytes, EngineError> {
    KeyBytes::new(Bytes::copy_from_slice(&key.text)).map_err(|error| EngineError::Rejected(error.to_string()))
}

impl Store for Dunlin {
    fn put(&self, key: &Key, value: &[u8]) -> Result<()> {
        self.write(key, value, Durability::Buffered).map(drop)
    }

    fn put_durable(&self, key: &Key, value: &[u8]) -> Result<()> {
        let position = self.write(key, value, Durability::Synced)?;
        while self.engine.durable().0 < position {
            self.engine.commit()?;
        }
        Ok(())
    }

    fn get(&self, key: &Key, show: &mut dyn FnMut(&[u8])) -> Result<bool> {
        match self.engine.read(KeyRef::new(TABLE, self.token(key), &key.text), ReadMode::Blocking)?.record {
            Some(record) => self.show(&record, show),
            None => Ok(false),
        }
    }

    fn scan(&self, from: &Key, limit: usize, show: &mut dyn FnMut(&[u8], &[u8])) -> Result<usize> {
        let range = TokenRange { first: self.token(from), last: Token(u64::MAX) };
        if self.mode == AccessMode::Replica {
            let (found, _) = self.engine.scan(TABLE, range, None, limit, usize::MAX, ReadMode::Blocking)?;
            let count = found.entries.len();
            for ScannedRecord { key, record, .. } in found.entries {
                let row = only_sibling(record.as_slice())?.or(latest_value(record.as_slice())?);
                let value = row
                    .and_then(|row| row.data?.get(1..))
                    .context("a scan returned a key without exactly one value")?;
                show(key.as_bytes(), value);
            }
            return Ok(count);
        }
        let (mut count, mut has_value) = (0, true);
        self.engine.examine(TABLE, range, None, limit, ReadMode::Blocking, |_, key, record| {
            let Some(record) = record else { return ControlFlow::Continue(()) };
            has_value = record::value(record).inspect(|value| show(key, value)).is_some();
            count += 1;
            if count == limit || !has_value {
                return ControlFlow::Break(());
            }
            ControlFlow::Continue(())
        })?;
        ensure!(has_value, "a scan returned a key without a value");
        Ok(count)
    }

    fn count(&self) -> Result<u64> {
        let mut count = 0;
        self.engine.examine(
            TABLE,
            TokenRange::ALL,
            None,
            usize::MAX,
            ReadMode::Blocking,
            |_, _, record| {
                count += u64::from(record.is_some());
                ControlFlow::Continue(())
            },
        )?;
        Ok(count)
    }

    fn write_out(&self) -> Result<()> {
        Ok(self.engine.write_out().map(drop)?)
    }

    fn flush(&self) -> Result<()> {
        Ok(self.engine.flush(Some(TABLE))?)
    }

    fn settle(&self) -> Result<()> {
        self.workers.settle()
    }

    fn compact(&self) -> Result<()> {
        self.engine.compact_with_progress(Some(TABLE), &mut |_| ControlFlow::Continue(()))?;
        self.settle()
    }

    fn is_log(&self, file: &str) -> bool {
        file.ends_with(".log") || file.contains("commitlog")
    }

    fn asynchronous(&self) -> Option<&dyn Asynchronous> {
        Some(self)
    }

    fn close(self: Box<Self>) -> Result<()> {
        self.write_out()?;
        self.committer.stop()?;
        self.workers.stop()
    }
}

impl Asynchronous for Dunlin {
    fn submit(&self, key: &Key, value: &[u8]) -> Result<u64> {
        let position = self.write(key, value, Durability::Synced)?;
        self.committer.request(position);
        Ok(position)
    }

    fn durable(&self) -> Result<u64> {
        if let Some(reason) = self.engine.failure() {
            bail!("the log is closed: {reason}");
        }
        Ok(self.engine.durable().0)
    }

    fn wait(&self, seen: u64) -> Result<()> {
        self.committer.wait(&self.engine, seen)
    }
}

const SETTLED_ROUNDS: u64 = 60;

/// The maintenance lane of each worker thread.
const LANES: [MaintenanceLane; BACKGROUND] = [MaintenanceLane::Flush, MaintenanceLane::Compaction];

/// Background threads that run flushes and compactions, as in a node.
struct Workers {
    shared: Arc<WorkerState>,
    threads: Vec<JoinHandle<()>>,
}

#[derive(Default)]
struct WorkerState {
    stop: AtomicBool,
    /// Number of polls in which each worker found no work.
    idle: [AtomicU64; BACKGROUND],
    failure: Mutex<Option<String>>,
}

impl Workers {
    fn start(engine: &Arc<Engine>) -> Result<Workers> {
        let shared = Arc::new(WorkerState::default());
        let mut threads = Vec::new();
        for (worker, lane) in LANES.into_iter().enumerate() {
            let (engine, shared) = (Arc::clone(engine), Arc::clone(&shared));
            threads.push(Builder::new().name("maintenance".to_owned()).spawn(move || {
                while !shared.stop.load(Ordering::Relaxed) {
                    match engine.maintenance(lane) {
                        Ok(step) if step.worked => continue,
                        Ok(_) => {
                            shared.idle[worker].fetch_add(1, Ordering::Relaxed);
                            std::thread::sleep(IDLE);
                        }
                        Err(error) => {
                            *shared.failure.lock().unwrap_or_else(PoisonError::into_inner) =
                                Some(error.to_string());
                            return;
                        }
                    }
                }
            })?);
        }
        Ok(Workers { shared, threads })
    }

    /// Waits until every worker is idle for long enough; level 0 of a store without writes is compacted only
    /// after fifty idle polls.
    fn settle(&self) -> Result<()> {
        let rounds = |i: usize| self.shared.idle[i].load(Ordering::Relaxed);
        for _ in 0..2 {
            for worker in 0..self.threads.len() {
                let before = rounds(worker);
                while rounds(worker) < before + SETTLED_ROUNDS {
                    self.check()?;
                    std::thread::sleep(PAUSE);
                }
            }
        }
        Ok(())
    }

    fn check(&self) -> Result<()> {
        match &*self.shared.failure.lock().unwrap_or_else(PoisonError::into_inner) {
            Some(error) => bail!("maintenance: {error}"),
            None => Ok(()),
        }
    }

    fn stop(self) -> Result<()> {
        self.shared.stop.store(true, Ordering::Relaxed);
        self.check()?;
        self.threads.into_iter().try_for_each(|t| t.join().map_err(|_| anyhow!("a worker panicked")))
    }
}

/// Group commit thread for asynchronous clients, as in a node: writes that arrive during one commit are
/// batched into the next.
struct Committer {
    shared: Arc<CommitState>,
    thread: JoinHandle<()>,
}

#[derive(Default)]
struct CommitState {
    requested: AtomicU64,
    stop: AtomicBool,
    done: Mutex<u64>,
    changed: Condvar,
}

impl Committer {
    fn start(engine: &Arc<Engine>) -> Result<Committer> {
        let shared = Arc::new(CommitState::default());
        let (engine, state) = (Arc::clone(engine), Arc::clone(&shared));
        let thread = Builder::new().name("commit".to_owned()).spawn(move || {
            while !state.stop.load(Ordering::Relaxed) {
                if state.requested.load(Ordering::Acquire) <= engine.durable().0 {
                    std::thread::park();
                    continue;
                }
                let failed = engine.commit().is_err();
                *state.done.lock().unwrap_or_else(PoisonError::into_inner) += 1;
                state.changed.notify_all();
                if failed {
                    return;
                }
            }
        })?;
        Ok(Committer { shared, thread })
    }

    fn request(&self, position: u64) {
        self.shared.requested.fetch_max(position, Ordering::Release);
        self.thread.thread().unpark();
    }

    fn wait(&self, engine: &Engine, seen: u64) -> Result<()> {
        let mut done = self.shared.done.lock().unwrap_or_else(PoisonError::into_inner);
        while engine.durable().0 <= seen && engine.failure().is_none() {
            done = self.shared.changed.wait(done).unwrap_or_else(PoisonError::into_inner);
        }
        Ok(())
    }

    fn stop(self) -> Result<()> {
        self.shared.stop.store(true, Ordering::Relaxed);
        self.thread.thread().unpark();
        self.thread.join().map_err(|_| anyhow!("the committer panicked")).context("stopping")
    }
}
