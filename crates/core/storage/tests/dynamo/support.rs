//! Reference model of the engine, and a test driver that applies every operation to both.

#![allow(dead_code, reason = "each of two test binaries uses a part")]

use dunlin_storage::{
    CompactionOptions, Engine, EngineError, EngineOptions, LogPosition, MaintenanceLane, PurgeRule, ReadMode,
    TableOptions,
};
use dunlin_testkit::engine::EngineExt;
use dunlin_testkit::fs::MemFs;
use dunlin_types::record::raw::RecordView;
use dunlin_types::record::{LwwRecord, SiblingSet};
use dunlin_types::schema::{Compaction, Compression, TimeWindow};
use dunlin_types::{
    Actor, Context, Durability, Generation, HostId, Key, KeyRef, Micros, Record, RecordValue, ScannedRecord,
    TableId, Token, TokenRange,
};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Reads a record into memory, and merges the result of `change` into it under the token's lock.
pub fn update(
    engine: &Engine,
    at: KeyRef<'_>,
    change: impl FnOnce(Option<Record>) -> Record,
    durability: Durability,
) -> Result<LogPosition, EngineError> {
    let pin = engine.pin(at);
    engine.load(&pin, ReadMode::Blocking)?;
    let mut locked = engine.lock(at.token);
    let record = change(locked.get(at.table, at.key)?);
    record.with_checked(|record| locked.merge(at.table, at.key, record, durability)).expect("a valid record")
}

/// SplitMix64 random number generator.
#[derive(Clone)]
pub struct EngineTestRng(pub u64);

impl EngineTestRng {
    pub fn random(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    pub fn below(&mut self, bound: u64) -> u64 {
        self.random() % bound.max(1)
    }
}

/// Test tables: the first uses last-write-wins, the second siblings.
pub const TABLES: [TableId; 2] = [TableId(0x11), TableId(0x22)];

pub fn table_options(table: TableId) -> TableOptions {
    let compression = if table == TABLES[0] { Compression::None } else { Compression::Lz4 };
    TableOptions {
        dir: format!("tables/ks/t{:x}", table.0),
        compression,
        compaction: Compaction::Leveled,
        definition: format!("t{:x}", table.0),
        dropped_columns: Vec::new(),
    }
}

/// Returns time-window compaction with windows of `ticks` timestamps.
pub fn time_windows(ticks: u64) -> Compaction {
    Compaction::TimeWindow(TimeWindow { seconds: 1, ticks_per_second: ticks })
}

/// Returns options so small that a few dozen writes fill a block, a memtable and a log segment.
pub fn tiny() -> EngineOptions {
    EngineOptions {
        log_segment_bytes: 4 << 10,
        log_bytes_max: 24 << 10,
        memtable_bytes: 6 << 10,
        memtables_bytes_max: 1 << 20,
        block_bytes: 256,
        block_cache_bytes: 16 << 10,
        direct_reads: true,
        step_bytes: 2 << 10,
        compaction: CompactionOptions {
            level_base_bytes: 12 << 10,
            file_bytes: 4 << 10,
            small_bytes: 2 << 10,
            margin_bytes: 0,
            ..EngineOptions::small().compaction
        },
        ..EngineOptions::small()
    }
}

/// Returns the token and key numbered `n`. Every fifth key shares its token with other keys.
pub fn key(n: u64) -> (Token, Key) {
    let token = if n.is_multiple_of(5) { EngineTestRng(n % 3).random() } else { EngineTestRng(n).random() };
    (Token(token), Key::new(format!("key-{n}").into_bytes()).expect("a short key"))
}

pub fn value(rng: &mut EngineTestRng, counter: u64) -> RecordValue {
    let data = match rng.below(8) {
        0 => None,
        1 => Some(vec![b'x'; 300 + rng.below(300) as usize].into()),
        _ => Some(format!("value-{counter}-{}", "y".repeat(rng.below(40) as usize)).into_bytes().into()),
    };
    let expires = (rng.below(6) == 0).then(|| Micros(counter + rng.below(60)));
    RecordValue { written: Micros(counter), expires, data }
}

pub fn latest(value: RecordValue) -> Record {
    Record::Latest(LwwRecord::new(HostId([9; 16]), value))
}

pub type ModelRows = BTreeMap<(TableId, Token, Key), Record>;

pub fn merge_row(rows: &mut ModelRows, address: &(TableId, Token, Key), record: &Record) {
    match rows.get_mut(address) {
        Some(present) => present.merge(record),
        None => drop(rows.insert(address.clone(), record.clone())),
    }
}

/// Test driver: an engine on a simulated disk, and a model of everything written to it.
pub struct EngineDriver {
    pub fs: MemFs,
    pub options: EngineOptions,
    pub engine: Option<Engine>,
    pub rng: EngineTestRng,
    pub keys: u64,
    pub strategy: Compaction,
    pub counter: u64,
    /// Purge horizon: tombstones written before this time may be purged.
    pub purge_horizon: u64,
    /// Rows that are guaranteed to survive any crash.
    pub durable_rows: ModelRows,
    /// Writes that are not yet known to be durable, in log order.
    pub pending: Vec<(LogPosition, (TableId, Token, Key), Record)>,
}

impl EngineDriver {
    pub fn new(seed: u64, options: EngineOptions) -> EngineDriver {
        EngineDriver::on(MemFs::new(), seed, options)
    }

    pub fn on(fs: MemFs, seed: u64, options: EngineOptions) -> EngineDriver {
        let (durable_rows, pending) = (ModelRows::new(), Vec::new());
        let strategy = if seed.is_multiple_of(3) { Compaction::Tiered } else { Compaction::Leveled };
        let rng = EngineTestRng(seed);
        EngineDriver {
            fs,
            options,
            engine: None,
            rng,
            keys: 40,
            strategy,
            counter: 0,
            purge_horizon: 0,
            durable_rows,
            pending,
        }
    }

    /// Opens the engine and creates the tables.
    pub fn start(&mut self) -> Result<(), EngineError> {
        let engine = Engine::open(Arc::new(self.fs.clone()), self.options.clone())?;
        for table in TABLES {
            engine.create_table(table, TableOptions { compaction: self.strategy, ..table_options(table) })?;
        }
        self.engine = Some(engine);
        Ok(())
    }

    pub fn engine(&self) -> &Engine {
        self.engine.as_ref().expect("the engine is open")
    }

    /// Performs one random write.
    pub fn write(&mut self) -> Result<(), EngineError> {
        self.drop_purged_rows();
        self.counter += 1;
        let (token, key) = key(self.rng.below(self.keys));
        let durability = if self.rng.below(4) > 0 { Durability::Synced } else { Durability::Buffered };
        let table = TABLES[self.rng.below(2) as usize];
        let value = value(&mut self.rng, self.counter);
        let actor = Actor { host: HostId([self.rng.below(3) as u8; 16]), generation: Generation(1) };
        let blind_write = self.rng.below(3) == 0;
        let (counter, mut logged) = (self.counter, None);
        let engine = self.engine.as_ref().expect("the engine is open");
        let result = if table == TABLES[0] {
            let record = latest(value);
            logged = Some(record.clone());
            engine.merge(KeyRef::new(table, token, &key), &record, durability)
        } else if blind_write {
            let mut set = SiblingSet::default();
            set.write(&Context::new(), actor, counter, value);
            let record = Record::Siblings(set);
            logged = Some(record.clone());
            engine.merge(KeyRef::new(table, token, &key), &record, durability)
        } else {
            let change = |present: Option<Record>| {
                let mut set = match present {
                    Some(Record::Siblings(set)) => set,
                    _ => SiblingSet::default(),
                };
                let seen = set.seen().clone();
                set.write(&seen, actor, counter, value);
                logged = Some(Record::Siblings(set));
                logged.clone().expect("just set")
            };
            update(engine, KeyRef::new(table, token, &key), change, durability)
        };
        match result {
            Ok(position) => {
                self.pending.push((position, (table, token, key), logged.expect("written")));
                Ok(())
            }
            // A failed write is not applied, not even after a restart.
            Err(e) => Err(e),
        }
    }

    /// Runs maintenance until no work is pending.
    pub fn maintain(&self) {
        while self.engine().maintenance(MaintenanceLane::Any).expect("maintenance").worked {}
    }

    /// Moves the pending writes up to `position` into the durable rows.
    pub fn mark_durable_to(&mut self, position: LogPosition) {
        let durable = self.pending.iter().take_while(|(at, _, _)| *at <= position).count();
        for (_, address, record) in self.pending.drain(..durable) {
            merge_row(&mut self.durable_rows, &address, &record);
        }
    }

    pub fn sync_model(&mut self) {
        let durable = self.engine().durable();
        self.mark_durable_to(durable);
    }

    /// Returns the expected current rows, including unsynced writes.
    pub fn expected_rows(&self) -> ModelRows {
        let mut rows = self.durable_rows.clone();
        for (_, address, record) in &self.pending {
            merge_row(&mut rows, address, record);
        }
        rows
    }

    /// Simulates a process crash, or a power failure if `power` has a seed. Writes that were in flight when
    /// the log closed stay pending.
    pub fn stop(&mut self, power: Option<u64>) {
        if let Some(engine) = self.engine.take() {
            let safe = if power.is_some() { engine.durable() } else { engine.written() };
            // After a log failure, data that was only written is no longer guaranteed.
            let safe = if engine.failure().is_some() { engine.durable() } else { safe };
            self.mark_durable_to(safe);
        }
        match power {
            Some(seed) => self.fs.crash(seed),
            None => self.fs.kill(),
        }
    }

    /// Allows the engine to purge tombstones that are more than `writes` writes old.
    pub fn set_purge(&mut self, writes: u64) {
        self.purge_horizon = self.purge_horizon.max(self.counter.saturating_sub(writes));
        for table in TABLES {
            let ranges = [(TokenRange::ALL, Micros(self.purge_horizon))];
            let rule = PurgeRule::new(Micros(self.counter), ranges).expect("one range");
            self.engine().set_purge_rule(table, rule).expect("the table exists");
        }
    }

    fn is_purgeable(&self, record: &Record) -> bool {
        let view = RecordView::parse(&record.to_bytes()).expect("canonical");
        view.purgeable_at().is_some_and(|at| at < Micros(self.purge_horizon))
    }

    /// Returns a record without what the engine may or may not have purged: all of it, or a row tombstone that it
    /// could have purged before the row was written again.
    fn lasting(&self, record: Record) -> Option<Record> {
        if self.is_purgeable(&record) {
            return None;
        }
        let Record::Latest(stored) = &record else { return Some(record) };
        let mut row = stored.to_row().expect("a valid row");
        let Some(cell) = row.cells().last() else { return Some(record) };
        let without_tombstone = latest(cell.value.clone());
        if without_tombstone == record {
            return Some(record);
        }
        row.retain(|_| false);
        let tombstone = Record::Latest(LwwRecord::from_row(&row));
        Some(if self.is_purgeable(&tombstone) { without_tombstone } else { record })
    }

    fn without_purgeable(&self, rows: ModelRows) -> ModelRows {
        rows.into_iter().filter_map(|(address, record)| Some((address, self.lasting(record)?))).collect()
    }

    /// Removes from the model the purgeable rows that the engine has actually purged.
    pub fn drop_purged_rows(&mut self) {
        if self.purge_horizon > 0 {
            self.sync_model();
            let engine = self.engine.as_ref().expect("the engine is open");
            let gone = |(table, token, key): &(TableId, Token, Key)| {
                !self.pending.iter().any(|(_, address, _)| address == &(*table, *token, key.clone()))
                    && engine.get(KeyRef::new(*table, *token, key)).is_ok_and(|found| found.is_none())
            };
            let places: Vec<_> = self.durable_rows.iter().filter(|(_, r)| self.is_purgeable(r)).collect();
            let gone: Vec<_> = places.into_iter().map(|(p, _)| p.clone()).filter(gone).collect();
            for address in &gone {
                drop(self.durable_rows.remove(address));
            }
        }
    }

    /// Checks after a restart that the rows equal the durable rows plus a prefix of the pending writes, then
    /// makes them the model's state.
    pub fn check_recovered(&mut self, what: &str) {
        assert!(self.engine().replaced_tables().is_empty(), "{what}: a false report of replaced files");
        let rows = all(self.engine());
        let lasting = self.without_purgeable(rows.clone());
        let mut expected = self.durable_rows.clone();
        let mut matched = lasting == self.without_purgeable(expected.clone());
        for (_, address, record) in &self.pending {
            if matched {
                break;
            }
            merge_row(&mut expected, address, record);
            matched = lasting == self.without_purgeable(expected.clone());
        }
        if !matched {
            let missing: Vec<_> =
                self.durable_rows.iter().filter(|(address, r)| rows.get(*address) != Some(*r)).collect();
            panic!(
                "{what}: recovered rows are not a prefix of the log: {} rows, {} durable, {} pending; first \
                 difference: {:?}",
                rows.len(),
                self.durable_rows.len(),
                self.pending.len(),
                missing.first()
            );
        }
        self.durable_rows = rows;
        self.pending.clear();
    }

    /// Checks that gets and scans return the expected rows.
    pub fn check_reads(&mut self) {
        self.drop_purged_rows();
        let rows = self.without_purgeable(self.expected_rows());
        assert_eq!(self.without_purgeable(all(self.engine())), rows);
        let durable = self.engine().durable();
        for n in 0..self.keys + 3 {
            let (token, key) = key(n);
            for table in TABLES {
                let found = self.engine().get(KeyRef::new(table, token, &key)).expect("get");
                let lasting = found.as_ref().and_then(|found| self.lasting(found.record.clone()));
                assert_eq!(lasting.as_ref(), rows.get(&(table, token, key.clone())));
                if let Some(found) = found {
                    assert!(found.visible_at == LogPosition(0) || found.visible_at > durable);
                }
            }
        }
    }
}

/// Returns every row of both tables, scanning with varying page sizes.
pub fn all(engine: &Engine) -> ModelRows {
    try_all(engine).expect("scan")
}

pub fn try_all(engine: &Engine) -> Result<ModelRows, EngineError> {
    let mut rows = ModelRows::new();
    for table in TABLES {
        let mut after: Option<(Token, Key)> = None;
        let mut limit = 1;
        loop {
            let from = after.as_ref().map(|(token, key)| (*token, key));
            let (page, _) = engine.scan(table, TokenRange::ALL, from, limit, 4096, ReadMode::Blocking)?;
            assert!(page.entries.len() <= limit);
            for ScannedRecord { token, key, record } in page.entries {
                assert!(
                    after.as_ref().is_none_or(|a| *a < (token, key.clone())),
                    "scan results must be in order"
                );
                after = Some((token, key.clone()));
                let record = record.decode();
                let record = record.map_err(|e| EngineError::Malformed { what: e.what, offset: e.offset })?;
                rows.insert((table, token, key), record);
            }
            if !page.more {
                break;
            }
            limit += 7;
        }
    }
    Ok(rows)
}
