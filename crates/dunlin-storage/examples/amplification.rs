//! How much is written for what, and how much room it takes: `cargo run --release --example amplification -- [keys] [value bytes] [folder]`.
//! The row "overwrite" of `scripts/bench-engines.sh` without the peers, on the same data: keys are written in random
//! order, then three times over. It counts bytes, not time, so that a busy machine does no harm.
#![allow(clippy::disallowed_methods)] // Works on a real disk.

use dunlin_storage::fs::OsFs;
use dunlin_storage::{Engine, EngineError, EngineOptions, EngineStats, Lane, Strategy, TableOptions};
use dunlin_types::record::Latest;
use dunlin_types::schema::Compression;
use dunlin_types::{Durability, HostId, KeyRef, Micros, Record, TableId, Token, Value};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::Duration;

const TABLE: TableId = TableId(1);
const OVERWRITES: u64 = 3;
/// This often in a row there must be nothing to do.
const QUIET_LOOKS: u32 = 30;

fn mix(n: u64) -> u64 {
    let mut z = n.wrapping_add(0x9e37_79b9_7f4a_7c15);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

/// Entry and generation, then random bytes, then as many that are all alike.
fn value(n: u64, generation: u64, bytes: usize) -> Vec<u8> {
    let mut data = [n.to_le_bytes(), generation.to_le_bytes()].concat();
    let random = (0..).flat_map(|i| mix(mix(n ^ generation << 40) ^ i).to_le_bytes());
    data.extend(random.take((bytes / 2).saturating_sub(16)));
    data.resize(bytes, b'.');
    data
}

/// Writes every key once.
fn write_all(engine: &Engine, keys: u64, bytes: usize, generation: u64) -> Result<(), EngineError> {
    let mut record = Vec::new();
    for i in 0..keys {
        let n = (i + generation * 7_919) % keys;
        let written = Micros(1_766_000_000_000_000 + generation * keys + i);
        let value = Value { written, expires: None, data: Some(value(n, generation, bytes).into()) };
        record.clear();
        Record::Latest(Latest::new(HostId([7; 16]), value)).encode(&mut record);
        let number = mix(n);
        let key = format!("{number:016x}");
        loop {
            match engine.merge_bytes(
                KeyRef::new(TABLE, Token(number), key.as_bytes()),
                &record,
                Durability::Buffered,
            ) {
                Err(EngineError::Overloaded { .. }) => sleep(Duration::from_millis(1)),
                result => break result.map(drop)?,
            }
        }
    }
    Ok(())
}

/// Waits until everything is flushed and merged.
fn settle(engine: &Engine) -> Result<EngineStats, EngineError> {
    engine.flush(None)?;
    let mut looks = 0;
    while looks < QUIET_LOOKS {
        let stats = engine.stats();
        looks = if stats.tables[0].bytes_pending == 0 && stats.running.is_empty() { looks + 1 } else { 0 };
        sleep(Duration::from_millis(5));
    }
    Ok(engine.stats())
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut args = std::env::args().skip(1);
    let keys: u64 = args.next().map_or(Ok(2_000_000), |n| n.parse())?;
    let bytes: usize = args.next().map_or(Ok(100), |n| n.parse())?;
    let dir = args.next().unwrap_or_else(|| "amplification-data".to_owned());
    let engine = Engine::open(Arc::new(OsFs::new(&dir)?), EngineOptions::default())?;
    let options = TableOptions {
        dir: "tables/bench/kv".to_owned(),
        compression: Compression::Lz4,
        compaction: Strategy::Leveled,
        definition: String::new(),
    };
    engine.create_table(TABLE, options)?;
    let ended = AtomicBool::new(false);
    let (before, after) = std::thread::scope(|scope| {
        for lane in [Lane::Flush, Lane::Compaction] {
            let (engine, ended) = (&engine, &ended);
            scope.spawn(move || {
                while !ended.load(Ordering::Relaxed) {
                    if !engine.maintenance(lane).is_ok_and(|step| step.worked) {
                        sleep(Duration::from_millis(2));
                    }
                }
            });
        }
        let work = || {
            write_all(&engine, keys, bytes, 0)?;
            let before = settle(&engine)?;
            (1..=OVERWRITES).try_for_each(|generation| write_all(&engine, keys, bytes, generation))?;
            Ok::<_, EngineError>((before, settle(&engine)?))
        };
        let result = work();
        ended.store(true, Ordering::Relaxed);
        result
    })?;
    let data = (keys * (16 + bytes as u64)) as f64;
    let share = |of: fn(&EngineStats) -> u64| (of(&after) - of(&before)) as f64 / data / OVERWRITES as f64;
    let parts = [share(|s| s.log.bytes_written), share(|s| s.bytes_flushed), share(|s| s.bytes_compacted)];
    let [log, flushed, merged] = parts;
    println!(
        "written for each byte: log {log:.2} + flush {flushed:.2} + merge {merged:.2} = {:.2}",
        log + flushed + merged
    );
    let tables = &after.tables[0];
    println!("settled: {} SSTables, {} of level 0", tables.sstables, tables.sstables_level0);
    engine.compact(None)?;
    println!(
        "room for each byte after full compaction: {:.3}",
        engine.stats().tables[0].sstable_bytes as f64 / data
    );
    drop(engine);
    std::fs::remove_dir_all(dir)?;
    Ok(())
}
