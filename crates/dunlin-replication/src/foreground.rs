//! How busy a node is with its clients, so that background work (repair, transfer, hints) can stand back; and what they ask for.

use crate::peer::Latency;
use crate::samples::{Asked, Samples, Taken};
use dunlin_types::runtime::{Runtime, SharedRuntime};
use dunlin_types::{Key, Mono, TableId};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Clients count as present for so long after their last answer.
const PRESENT_FOR: Duration = Duration::from_secs(1);
/// Background work rests for so many times what their requests take,
const REST_FACTOR: u32 = 3;
/// but no longer than this for what they take without it: a far replica is no reason to rest,
const USUAL_REST_MAX: Duration = Duration::from_millis(32);
/// and no longer than this in all: it has to end under any load.
const REST_MAX: Duration = Duration::from_millis(500);
/// After so long without a rest, what requests take is none of the background work's doing.
const SPELL_ENDS_AFTER: Duration = Duration::from_secs(5);

/// Requests of clients that this node coordinates, and how long they took lately.
#[derive(Default)]
pub struct Foreground {
    at_work: AtomicU64,
    latency: Latency,
    /// Until when clients count as present, as [`Mono`].
    present_until: AtomicU64,
    /// Held by the background work that rests.
    resting: tokio::sync::Mutex<Option<Spell>>,
    /// A sample of them.
    pub samples: Samples,
}

/// Background work that has gone on without a longer break.
struct Spell {
    /// The least that requests took meanwhile, its begin included.
    usual: Duration,
    rested: Mono,
}

impl Foreground {
    /// Requests being worked on.
    pub fn at_work(&self) -> u64 {
        self.at_work.load(Ordering::Relaxed)
    }

    /// Smoothed time of those that ended.
    pub fn latency(&self) -> Duration {
        Duration::from_nanos(self.latency.nanos())
    }

    /// Rests between two pages of background work: not at all without clients, and the longer the longer their requests take. One
    /// after the other, so that ten transfers take no more of the node than one. Safe to drop.
    pub async fn stand_back(&self, runtime: &dyn Runtime) {
        if runtime.mono().0 < self.present_until.load(Ordering::Relaxed) {
            let mut spell = self.resting.lock().await;
            let (latency, rested) = (self.latency(), runtime.mono());
            let lasts = spell.take().filter(|spell| rested.since(spell.rested) < SPELL_ENDS_AFTER);
            let usual = lasts.map_or(latency, |spell| spell.usual.min(latency));
            *spell = Some(Spell { usual, rested });
            let rest = (usual * REST_FACTOR).min(USUAL_REST_MAX) + (latency - usual) * REST_FACTOR;
            runtime.sleep(rest.min(REST_MAX)).await;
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
        self.foreground.present_until.store(now.after(PRESENT_FOR).0, Ordering::Relaxed);
        self.foreground.latency.observe(took);
        if let Some(taken) = self.taken {
            self.foreground.samples.end(taken, took);
        }
    }
}
