//! The expected content of a table: rows whose values follow from their keys, and the writes since they were loaded.

use crate::data::{POOL_BYTES, random_text};
use anyhow::{Result, ensure};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::Path;
use std::sync::{Mutex, MutexGuard};
use std::time::{Instant, UNIX_EPOCH};

/// Distance between the keys that may be overwritten. The check of any other row needs no lookup.
pub(super) const WRITTEN_EVERY: u64 = 100;
/// The timestamp that stands for the load, in the computation of a value.
const LOADED: u64 = 0;
/// 2^64 divided by the golden ratio, for multiplicative hashing (Knuth, TAOCP volume 3, section 6.4).
const GOLDEN_RATIO: u64 = 0x9e37_79b9_7f4a_7c15;
/// Shift that turns a hash into an offset in the pool.
const POOL_SHIFT: u32 = u64::BITS - POOL_BYTES.ilog2();

/// The rows of the last-write-wins table `KEYSPACE.t (k bigint PRIMARY KEY, v text)`.
pub(super) struct ExpectedRows {
    pub keyspace: &'static str,
    /// Number of rows. Their keys count from 0.
    pub count: u64,
    pub value_bytes: usize,
    /// Random text, from which the values are cut.
    pool: Vec<u8>,
    /// The writes of each key, by ascending timestamp.
    writes: Mutex<BTreeMap<u64, Vec<RowWrite>>>,
}

struct RowWrite {
    /// Microseconds since the Unix epoch.
    timestamp: u64,
    acknowledged: Option<Instant>,
}

impl ExpectedRows {
    pub(super) fn new(keyspace: &'static str, count: u64, value_bytes: usize) -> Result<ExpectedRows> {
        let pool = random_text(POOL_BYTES + value_bytes)?;
        Ok(ExpectedRows { keyspace, count, value_bytes, pool, writes: Mutex::default() })
    }

    fn value(&self, key: u64, timestamp: u64) -> &[u8] {
        let hash = (key ^ timestamp.wrapping_mul(GOLDEN_RATIO)).wrapping_mul(GOLDEN_RATIO);
        let offset = (hash >> POOL_SHIFT) as usize;
        &self.pool[offset..offset + self.value_bytes]
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Vec<RowWrite>>> {
        self.writes.lock().expect("no client panics")
    }

    /// Writes the rows, as they are before any write, to a CSV file.
    pub(super) fn write_csv(&self, path: &Path) -> Result<()> {
        let mut file = BufWriter::with_capacity(1 << 20, File::create(path)?);
        for key in 0..self.count {
            write!(file, "{key},")?;
            file.write_all(self.value(key, LOADED))?;
            file.write_all(b"\n")?;
        }
        Ok(file.flush()?)
    }

    /// Calls `send` with the timestamp and value of a new write. If that fails, the write may or may not be applied.
    /// `key` must be a multiple of [`WRITTEN_EVERY`].
    pub(super) fn overwrite(&self, key: u64, send: impl FnOnce(u64, &str) -> Result<()>) -> Result<()> {
        let now = u64::try_from(UNIX_EPOCH.elapsed()?.as_micros())?;
        let (timestamp, index) = {
            let mut all = self.lock();
            let writes = all.entry(key).or_default();
            let timestamp = writes.last().map_or(now, |last| now.max(last.timestamp + 1));
            writes.push(RowWrite { timestamp, acknowledged: None });
            (timestamp, writes.len() - 1)
        };
        send(timestamp, std::str::from_utf8(self.value(key, timestamp))?)?;
        self.lock().entry(key).or_default()[index].acknowledged = Some(Instant::now());
        Ok(())
    }

    /// Returns the first key from `key` on that has been overwritten.
    pub(super) fn next_written(&self, key: u64) -> Option<u64> {
        self.lock().range(key..).next().map(|(key, _)| *key)
    }

    /// Fails unless a row has the value of the latest write that was acknowledged before `since`, or of a later one.
    pub(super) fn check(&self, key: u64, value: &[u8], since: Instant) -> Result<()> {
        ensure!(key < self.count, "{}.t has the key {key}, which was never written", self.keyspace);
        let is_from = |timestamp: u64| value == self.value(key, timestamp);
        let is_expected = if key.is_multiple_of(WRITTEN_EVERY) {
            let all = self.lock();
            let writes = all.get(&key).map(Vec::as_slice).unwrap_or_default();
            let required = writes.iter().rposition(|write| write.acknowledged.is_some_and(|at| at < since));
            writes[required.unwrap_or(0)..].iter().any(|write| is_from(write.timestamp))
                || (required.is_none() && is_from(LOADED))
        } else {
            is_from(LOADED)
        };
        ensure!(
            is_expected,
            "the key {key} of {}.t has the wrong or outdated value {:?}",
            self.keyspace,
            String::from_utf8_lossy(value)
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn row_must_have_the_latest_acknowledged_value_or_a_later_one() {
        let rows = ExpectedRows {
            keyspace: "ks",
            count: 200,
            value_bytes: 16,
            pool: random_text(4096).unwrap().repeat(POOL_BYTES / 4096 + 1),
            writes: Mutex::default(),
        };
        let (before, after) = (Instant::now(), Instant::now() + Duration::from_secs(3600));
        // Write times are fixed, so that no two values are equal by chance.
        let write = |timestamp, acknowledged| RowWrite { timestamp, acknowledged };
        rows.lock().insert(100, vec![write(1, None), write(2, Some(before)), write(3, None)]);
        let accepted = |key: u64, since: Instant| -> Vec<u64> {
            (0..5).filter(|timestamp| rows.check(key, rows.value(key, *timestamp), since).is_ok()).collect()
        };
        assert_eq!(accepted(100, before), [LOADED, 1, 2, 3]);
        assert_eq!(accepted(100, after), [2, 3]);
        assert_eq!(accepted(101, after), [LOADED]);
        assert!(accepted(200, after).is_empty());
        assert!(rows.check(1, rows.value(2, LOADED), after).is_err());
    }
}
