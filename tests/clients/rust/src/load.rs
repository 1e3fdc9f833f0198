//! Load generator whose writers check that every read returns an allowed value. A Rust port of
//! `../../load.py`, with the same rules.

use crate::runner::{TIMEOUT, until};
use anyhow::{Context, Result, bail};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

const WRITERS: usize = 8;
/// Pause between a writer's writes. The test checks ordering, not throughput.
const PAUSE: Duration = Duration::from_millis(5);
/// Minimum number of acknowledged writes before the load ends.
const ACKNOWLEDGED_MIN: usize = 500;

/// A driver's access to a table with text keys and integer values.
pub trait LoadTable: Send + Sync + 'static {
    /// Reads the values of all siblings and their context, at QUORUM or, with `of_all`, at ALL.
    ///
    /// # Errors
    ///
    /// Fails if the driver returns an error.
    fn read(
        &self,
        key: &str,
        of_all: bool,
    ) -> impl Future<Output = Result<(Vec<i64>, Option<String>)>> + Send;
    /// Writes a value with the context that was read, if any.
    ///
    /// # Errors
    ///
    /// Fails if the driver returns an error.
    fn write(
        &self,
        key: &str,
        value: i64,
        context: Option<String>,
    ) -> impl Future<Output = Result<()>> + Send;
    /// Writes a value without a context.
    ///
    /// # Errors
    ///
    /// Fails if the driver returns an error.
    fn upsert(&self, key: &str, value: i64) -> impl Future<Output = Result<()>> + Send;
}

/// A writer's record of the outcomes of its writes to one key.
struct KeyHistory {
    name: String,
    by_context: bool,
    next: i64,
    value: Option<i64>,
    /// Writes whose outcome is unknown.
    open: BTreeSet<i64>,
    /// Earlier acknowledged values that may remain as siblings, because the replica that coordinated the last
    /// write may not have had them.
    beside: BTreeSet<i64>,
}

impl KeyHistory {
    /// Checks that `values`, those of all siblings, are consistent with the recorded outcomes.
    fn check(&mut self, values: &[i64]) -> Result<()> {
        let found: BTreeSet<i64> = values.iter().copied().collect();
        let KeyHistory { name, value, open, beside, .. } = self;
        let is_known = |found: &i64| *value == Some(*found) || open.contains(found) || beside.contains(found);
        if found.len() != values.len() || !found.iter().all(is_known) {
            bail!(
                "{name} has unexpected values {values:?}: the last acknowledged write was {value:?}, and \
                 {open:?} have unknown outcomes"
            );
        }
        if value.is_some_and(|value| !found.contains(&value)) && found.is_disjoint(open) {
            bail!("{name} has values {values:?}: the acknowledged write {value:?} was lost");
        }
        beside.retain(|value| found.contains(value));
        Ok(())
    }
}

struct LoadState<T> {
    table: T,
    is_over: AtomicBool,
    acknowledged: AtomicUsize,
}

impl<T: LoadTable> LoadState<T> {
    async fn run(self: Arc<Self>, mut key: KeyHistory) -> Result<KeyHistory> {
        while !self.is_over.load(Relaxed) {
            tokio::time::sleep(PAUSE).await;
            let Ok((seen, context)) = self.table.read(&key.name, false).await else { continue };
            key.check(&seen)?;
            let value = key.next;
            key.next += 1;
            let written = if key.by_context {
                self.table.write(&key.name, value, context).await
            } else {
                self.table.upsert(&key.name, value).await
            };
            if written.is_err() {
                key.open.insert(value);
                continue;
            }
            let before = key.value.replace(value);
            self.acknowledged.fetch_add(1, Relaxed);
            if key.by_context {
                key.open.retain(|value| !seen.contains(value));
            } else {
                key.beside.extend(before);
            }
        }
        Ok(key)
    }

    /// Reads a key at ALL, with retries, because a restarted node may not respond to its peers immediately.
    async fn of_all_replicas(&self, key: &str) -> Result<Vec<i64>> {
        let end = Instant::now() + TIMEOUT;
        loop {
            match self.table.read(key, true).await {
                Ok((values, _)) => return Ok(values),
                Err(error) if Instant::now() > end => return Err(error),
                Err(_) => tokio::time::sleep(Duration::from_millis(200)).await,
            }
        }
    }
}

pub struct DriverLoad<T> {
    shared: Arc<LoadState<T>>,
    tasks: JoinSet<Result<KeyHistory>>,
}

impl<T: LoadTable> DriverLoad<T> {
    pub fn start(table: T) -> DriverLoad<T> {
        let shared = Arc::new(LoadState {
            table,
            is_over: AtomicBool::default(),
            acknowledged: AtomicUsize::default(),
        });
        let mut tasks = JoinSet::new();
        for n in 0..WRITERS {
            let key = KeyHistory {
                name: format!("load {n}"),
                by_context: n % 2 == 0,
                next: 1,
                value: None,
                open: BTreeSet::new(),
                beside: BTreeSet::new(),
            };
            tasks.spawn(Arc::clone(&shared).run(key));
        }
        DriverLoad { shared, tasks }
    }

    /// Stops the load, verifies every key at ALL and returns a summary.
    ///
    /// # Errors
    ///
    /// Fails if a key has an unexpected value or cannot be read, a writer panicked, or too few writes were
    /// acknowledged in time.
    pub async fn end(mut self) -> Result<String> {
        let LoadState { acknowledged, is_over, .. } = &*self.shared;
        let enough = || acknowledged.load(Relaxed) >= ACKNOWLEDGED_MIN;
        let ended = until("enough writes are acknowledged", 2 * TIMEOUT, enough).await;
        is_over.store(true, Relaxed);
        let mut open = 0;
        while let Some(key) = self.tasks.join_next().await {
            let mut key = key.context("a writer panicked")??;
            let found = self.shared.of_all_replicas(&key.name).await?;
            key.check(&found)?;
            open += key.open.len();
        }
        ended?;
        Ok(format!("{} writes acknowledged, {open} with unknown outcome", acknowledged.load(Relaxed)))
    }
}
