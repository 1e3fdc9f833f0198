//! How busy a node is with its clients, so that background work (repair, transfer, hints) can stand back; and what they ask for.

use crate::pace::Pace;
use crate::samples::{Asked, Samples, Taken};
use crate::store::Entry;
use dunlin_types::runtime::{Runtime, SharedRuntime};
use dunlin_types::{Key, Mono, TableId};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// A record is as much work as so many bytes, beside its own.
const RECORD_WEIGHT: usize = 256;

/// Requests of clients that this node works on, and how long they took lately.
#[derive(Default)]
pub struct Foreground {
    at_work: AtomicU64,
    pace: Mutex<Pace>,
    /// A sample of those that it coordinates.
    pub samples: Samples,
}

impl Foreground {
    /// Requests being coordinated.
    pub fn at_work(&self) -> u64 {
        self.at_work.load(Ordering::Relaxed)
    }

    /// A request that this node coordinated, or served for another one, has ended now.
    pub fn served(&self, now: Mono, took: Duration) {
        self.pace.lock().observe(now, took);
    }

    /// A page of background work of so many records and bytes, cut to what clients do not feel.
    pub(crate) fn page(&self, now: Mono, (records, bytes): (usize, usize)) -> (usize, usize) {
        let piece = self.pace.lock().piece(now);
        (records.min(piece / RECORD_WEIGHT), bytes.min(piece))
    }

    /// Rests after background work has read or written records: not at all without clients. Safe to drop.
    pub(crate) fn stand_back(
        &self,
        runtime: &dyn Runtime,
        entries: &[Entry],
    ) -> impl Future<Output = ()> + use<> {
        let weight = entries.iter().map(|entry| entry.record.length() + RECORD_WEIGHT).sum();
        let rest = self.pace.lock().pay(runtime.mono(), weight).map(|rest| runtime.sleep(rest));
        async move {
            if let Some(rest) = rest {
                rest.await;
            }
        }
    }

    /// Counts a request that starts now until the guard is dropped.
    pub(crate) fn enter(
        self: &Arc<Self>,
        runtime: &SharedRuntime,
        started: Mono,
        (asked, table, key): (Asked, TableId, &Key),
    ) -> AtWork {
        self.at_work.fetch_add(1, Ordering::Relaxed);
        let taken = self.samples.begin(asked, table, key, started);
        AtWork { foreground: Arc::clone(self), started, runtime: runtime.clone(), taken }
    }
}

/// A request at work.
pub(crate) struct AtWork {
    foreground: Arc<Foreground>,
    started: Mono,
    runtime: SharedRuntime,
    taken: Option<Taken>,
}

impl Drop for AtWork {
    fn drop(&mut self) {
        self.foreground.at_work.fetch_sub(1, Ordering::Relaxed);
        let now = self.runtime.mono();
        let took = now.since(self.started);
        self.foreground.served(now, took);
        if let Some(taken) = self.taken {
            self.foreground.samples.end(taken, took);
        }
    }
}
