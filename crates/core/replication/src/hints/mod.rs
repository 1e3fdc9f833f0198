//! Hinted handoff: stores writes for replicas that missed them, and delivers them when those replicas are up
//! again.
//!
//! Most hints only shorten the time for which replicas differ, since anti-entropy repair guarantees convergence. Those
//! that acknowledge a write in a sloppy keyspace are `counted`, and are kept until they are delivered. Hints
//! are stored per target in checksummed segment files under `hints/<target>/`. [`delivery`] sends them
//! and [`intake`] receives them. A write that all replicas in another data centre have missed has one hint, whose
//! target is a [`QueueTarget::Center`].
//!
//! Workers never touch the files, because hints accumulate when the cluster is already degraded and a
//! slow disk must not stall other work. A hint is fsynced only if it counts as an acknowledgement (level
//! ANY, sloppy quorum), and concurrent hints share one fsync. The write buffers are bounded: while the disk
//! cannot keep up with them, new hints are dropped.

mod backlog;
mod batch_replay;
mod counted;
pub mod delivery;
mod index;
mod intake;
mod pending;
mod queue;
mod read;
mod routing;
pub mod segment;
mod sender;
mod stats;
mod target;

pub use backlog::HintBacklogs;
pub use stats::{HintStats, HintsDropped};
pub use target::{CenterId, QueueTarget};

use crate::batch::log::BatchLog;
use crate::config::Reloadable;
use crate::core::ReplicationCore;
use crate::load::foreground::ForegroundLoad;
use crate::message::hints::{Hint, HintOutcome, lowest_timestamp};
use crate::view::View;
use bytes::Bytes;
use dunlin_storage::fs::Fs;
use dunlin_types::cluster_time::{ClusterTime, TimeMarks};
use dunlin_types::runtime::{SharedRuntime, blocking, timeout};
use dunlin_types::{Durability, HostId, KeyAddress, Micros, MonoTime, RecordBytes};
use index::HintIndex;
use parking_lot::Mutex;
use pending::CountedHints;
use queue::{DIR, HintQueue};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::{Notify, OwnedMutexGuard, Semaphore};

/// Maximum size in bytes of the hints, for all targets, that wait in memory to be written.
const PENDING_BYTES_MAX: u64 = 64 << 20;
/// Maximum time that a write at ANY waits for the fsync of its hints. That may begin at the write's deadline.
const SYNC_WAIT_MAX: Duration = Duration::from_secs(10);
/// Maximum number of threads that read hints for clients at a time.
const READERS_MAX: usize = 8;

/// Hinted handoff settings.
#[derive(Clone, Debug)]
pub struct HintConfig {
    /// Hint window: only counted hints are stored for a host whose oldest hint is older than this.
    pub window: Reloadable<Duration>,
    /// Maximum size in bytes of the hints for one host. Its counted hints have the same limit to themselves.
    pub target_bytes_max: Reloadable<u64>,
    /// Maximum size in bytes of all hints. Capped at a tenth of the disk.
    pub total_bytes_max: u64,
    /// Size in bytes at which a segment file is closed.
    pub segment_bytes: u64,
    /// Rate in bytes per second at which this node accepts hints, shared among all senders.
    pub rate_bytes: Reloadable<u64>,
    /// Interval at which pending hints are written to disk and deliveries are started.
    pub tick: Duration,
}

impl Default for HintConfig {
    fn default() -> Self {
        HintConfig {
            window: Duration::from_secs(3 * 3600).into(),
            target_bytes_max: (1 << 30).into(),
            total_bytes_max: 16 << 30,
            segment_bytes: 4 << 20,
            rate_bytes: (16 << 20).into(),
            tick: Duration::from_millis(200),
        }
    }
}

/// Source of a hint.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum HintOrigin {
    /// A write that a replica has just missed. No hint is stored if the replica's oldest hint is older than
    /// the hint window.
    Write,
    /// Another queue: that of a data centre, or one of a decommissioning node. The hint window does not apply.
    OtherQueue,
}

/// Hint storage of one node, with a queue for each target.
pub struct HintStore {
    fs: Arc<dyn Fs>,
    runtime: SharedRuntime,
    time: ClusterTime,
    /// Hinted handoff settings.
    pub config: HintConfig,
    /// Logged batches. They are stored beside the hints, and replayed as hints.
    pub batches: Arc<BatchLog>,
    /// Backlogs that are being delivered to or from other data centres.
    pub backlogs: HintBacklogs,
    total_bytes_max: u64,
    /// Never held during disk I/O, because workers take it.
    targets: Mutex<BTreeMap<QueueTarget, HintQueue>>,
    /// Whether the files may still be changed; see [`HintStore::close`]. Held while they are, so that pending
    /// hints reach their file in order. Workers never take it. Lock order: before `targets`.
    is_open: Mutex<bool>,
    /// Held by the task that fsyncs on behalf of all waiting tasks (group commit).
    syncing: Arc<tokio::sync::Mutex<()>>,
    index: HintIndex,
    readers: Arc<Semaphore>,
    intake: HintRateGrants,
    disk_full: AtomicBool,
    /// Time at which a hint that counts as an acknowledgement last caused a check of the disk space.
    space_checked: Mutex<Option<MonoTime>>,
    paused: AtomicBool,
    wake: Notify,
    /// Signalled when a write buffer is large enough to be written before the next tick.
    buffer_full: Notify,
}

impl HintStore {
    /// Opens the hint store and loads the hints left by an earlier run. A corrupt segment is read up to the
    /// corruption.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error in the hints directory, or if the disk's size cannot be determined.
    pub fn open(
        fs: Arc<dyn Fs>,
        runtime: SharedRuntime,
        time: ClusterTime,
        config: HintConfig,
    ) -> io::Result<Arc<HintStore>> {
        dunlin_storage::fs::create_dirs(&*fs, DIR)?;
        let mut targets = BTreeMap::new();
        let index = HintIndex::default();
        for entry in fs.list(DIR)? {
            if let (true, Some(target)) = (entry.is_dir, QueueTarget::parse(&entry.name)) {
                targets.insert(target, HintQueue::load(&*fs, target, &index)?);
            }
        }

        let tenth = fs.space()?.total_bytes / 10;
        let total_bytes_max =
            if tenth == 0 { config.total_bytes_max } else { config.total_bytes_max.min(tenth) };
        let hints = HintStore {
            batches: BatchLog::open(Arc::clone(&fs), runtime.clone())?,
            fs,
            runtime,
            time,
            config,
            total_bytes_max,
            targets: Mutex::new(targets),
            is_open: Mutex::new(true),
            syncing: Arc::default(),
            index,
            readers: Arc::new(Semaphore::new(READERS_MAX)),
            backlogs: HintBacklogs::default(),
            intake: HintRateGrants::default(),
            disk_full: AtomicBool::new(false),
            paused: AtomicBool::new(false),
            space_checked: Mutex::new(None),
            wake: Notify::new(),
            buffer_full: Notify::new(),
        };
        hints.check_disk_space();
        Ok(Arc::new(hints))
    }

    /// Returns the [`Hint::marks`] of a write that is in progress, and began at the wall-clock time `began`.
    pub(crate) fn marks_of(&self, began: Micros) -> TimeMarks {
        let marks = self.time.marks();
        let has_stepped_back = self.time.bounds.is_far_ahead(began, self.runtime.wall());
        if has_stepped_back {
            TimeMarks { highest: marks.last_step_back, stepped_back_us: 0, ..marks }
        } else {
            marks
        }
    }

    /// Builds the hint of such a write. Returns `None` if the record is invalid, or as [`Self::hint_of_any_age`] does.
    pub(crate) fn hint_of(&self, at: KeyAddress, record: &RecordBytes, began: Micros) -> Option<Hint> {
        // A write with a client's timestamp needs no confirmed time, so `began` may be far too late.
        if self.time.confirmed().is_none_or(|now| self.time.bounds.is_far_ahead(began, now.micros())) {
            return self.hint_of_any_age(at, record, began);
        }
        Some(Hint {
            created: began,
            marks: self.marks_of(began),
            at,
            record: record.decode().ok()?,
            is_counted: false,
        })
    }

    /// Builds the hint of a write that may be older than `began`, and dates it by its timestamps. Siblings tell their
    /// own age. Returns `None` if the record is invalid, or older than half of the hint window: such a hint would keep
    /// all later ones from being stored.
    pub fn hint_of_any_age(&self, at: KeyAddress, record: &RecordBytes, began: Micros) -> Option<Hint> {
        let created = lowest_timestamp(record).map_or(began, |timestamp| timestamp.min(began));
        let record =
            record.decode().ok().filter(|_| created >= began.before(self.config.window.get() / 2))?;
        Some(Hint { created, marks: self.marks_of(began), at, record, is_counted: false })
    }

    /// Stores a hint for `target`. It is written to a file at the next tick, and from then on survives a restart.
    /// Returns `false` if it was dropped; the counters record the reason.
    pub fn add(&self, target: impl Into<QueueTarget>, hint: Hint) -> bool {
        self.push(target.into(), hint, HintOrigin::Write)
    }

    fn push(&self, target: QueueTarget, hint: Hint, origin: HintOrigin) -> bool {
        let token = hint.at.token;
        let buffer_full = {
            let mut targets = self.targets.lock();
            let total: u64 = targets.values().map(|t| t.bytes).sum();
            let pending: u64 = targets.values().map(|t| t.pending.bytes).sum();
            let queue = targets.entry(target).or_default();
            if !self.admits(queue, total, pending, &hint, origin) {
                return false;
            }
            queue.push(hint);
            queue.pending.bytes >= self.config.segment_bytes / 4
        };

        if buffer_full {
            self.buffer_full.notify_one();
        }
        self.runtime.event("hint_stored", target.host().short(), token.0);
        self.wake.notify_one();
        true
    }

    /// Stores and fsyncs hints that count as acknowledgements, and returns the result for each. An accepted hint
    /// survives a crash, a rejected one is never delivered, and one that failed may still be found after a restart.
    /// Concurrent callers share one fsync. If the future is dropped, the hints may or may not be stored.
    pub(crate) async fn store_synced(
        self: &Arc<Self>,
        target: QueueTarget,
        hints: Vec<Hint>,
        origin: HintOrigin,
    ) -> Vec<HintOutcome> {
        if self.is_space_check_due() {
            let turn = Arc::clone(&self.syncing).lock_owned().await;
            self.off_worker_in_turn(turn, HintStore::check_disk_space).await;
        }

        let failed_count = || self.with_queue(target, |queue| queue.failed_writes).unwrap_or(0);
        let failed_before = failed_count();
        let accepted: Vec<bool> = hints.into_iter().map(|hint| self.push(target, hint, origin)).collect();
        let written = if accepted.contains(&true) {
            let added = self.targets.lock().get(&target).map_or(0, |t| t.added);
            // Yield so that concurrent callers can add their hints and share the fsync.
            self.runtime.yield_now().await;
            let turn = Arc::clone(&self.syncing).lock_owned().await;
            // Another task may already have written these hints. If its write failed, the failure count has
            // changed.
            let synced = self.targets.lock().get(&target).is_none_or(|t| t.synced >= added);
            let write = move |hints: &HintStore| hints.write_target(target, Durability::Synced);
            (synced || self.off_worker_in_turn(turn, write).await == Some(true))
                && failed_count() == failed_before
        } else {
            false
        };

        let outcome_of = |accepted| match (accepted, written) {
            (false, _) => HintOutcome::Rejected,
            (true, false) => HintOutcome::Failed,
            (true, true) => HintOutcome::Accepted,
        };
        accepted.into_iter().map(outcome_of).collect()
    }

    /// Stores and fsyncs a hint for each of `targets`, which is counted in a sloppy keyspace. Returns the best result,
    /// since one durable hint suffices.
    pub(crate) async fn add_synced(
        self: &Arc<Self>,
        core: &ReplicationCore,
        targets: &[HostId],
        hint: &Hint,
    ) -> HintOutcome {
        let is_counted =
            core.views.peek().table(hint.at.table).is_some_and(|table| table.keyspace.def.sloppy_quorum);
        let mut outcomes = Vec::new();
        let store_all = async {
            for &target in targets {
                let hints = vec![hint.clone()];
                outcomes.extend(if is_counted {
                    self.store_counted(core, target, hints).await
                } else {
                    self.store_synced(target.into(), hints, HintOrigin::Write).await
                });
            }
        };
        if timeout(&*core.runtime, SYNC_WAIT_MAX, store_all).await.is_none() {
            outcomes.push(HintOutcome::Failed);
        }

        let best =
            [HintOutcome::Accepted, HintOutcome::Failed].into_iter().find(|one| outcomes.contains(one));
        best.unwrap_or(HintOutcome::Rejected)
    }

    /// Calls `work` with the queue of `target`, if there is one, while all queues are locked.
    fn with_queue<T>(&self, target: QueueTarget, work: impl FnOnce(&mut HintQueue) -> T) -> Option<T> {
        self.targets.lock().get_mut(&target).map(work)
    }

    fn admits(
        &self,
        queue: &mut HintQueue,
        total: u64,
        pending: u64,
        hint: &Hint,
        origin: HintOrigin,
    ) -> bool {
        let now = self.runtime.wall();
        let age = queue.oldest().map_or(0, |oldest| now.0.saturating_sub(oldest.0));
        let has_window = origin == HintOrigin::Write && !hint.is_counted;
        // Hints that repair can replace must not take the room of those that keep a keyspace writable.
        let bytes = if hint.is_counted { queue.counted().bytes } else { queue.bytes };

        if self.disk_full.load(Ordering::Relaxed) || pending >= PENDING_BYTES_MAX {
            queue.dropped.disk += 1;
        } else if has_window && u128::from(age) > self.config.window.get().as_micros() {
            queue.dropped.window += 1;
        } else if bytes >= self.config.target_bytes_max.get()
            || total >= self.total_bytes_max
            || (hint.is_counted && self.index.is_full())
        {
            queue.dropped.bytes += 1;
        } else {
            return true;
        }
        self.runtime.event("hint_dropped", queue.dropped.window, queue.dropped.bytes);
        false
    }

    /// Returns whether the disk and the size limits allow another hint for one of `hosts`.
    fn has_room_for_any(&self, hosts: &[HostId]) -> bool {
        let targets = self.targets.lock();
        let total: u64 = targets.values().map(|queue| queue.bytes).sum();
        let bytes_for = |host: HostId| targets.get(&QueueTarget::Node(host)).map_or(0, |queue| queue.bytes);
        !self.disk_full.load(Ordering::Relaxed)
            && total < self.total_bytes_max
            && hosts.iter().any(|host| bytes_for(*host) < self.config.target_bytes_max.get())
    }

    /// Refreshes the disk-full flag: no new hints are stored once the disk is 90 % full.
    fn check_disk_space(&self) {
        if let Ok(space) = self.fs.space() {
            self.disk_full.store(space.free_bytes < space.total_bytes / 10, Ordering::Relaxed);
        }
    }

    /// Returns `true` at most once per tick.
    fn is_space_check_due(&self) -> bool {
        let now = self.runtime.mono();
        let mut checked = self.space_checked.lock();
        let is_due = checked.is_none_or(|at| now.since(at) >= self.config.tick);
        if is_due {
            *checked = Some(now);
        }
        is_due
    }

    /// Runs `work`, which may wait for the disk, on another thread (invariant E2). Returns `None` if the process is shutting
    /// down.
    async fn off_worker<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&HintStore) -> T + Send + 'static,
    ) -> Option<T> {
        let hints = Arc::clone(self);
        blocking(&*self.runtime, move || work(&hints)).await
    }

    /// Like [`Self::off_worker`], and keeps `turn` until the work ends, even if the caller stops waiting. A hung disk thus
    /// blocks one thread, not one for each request.
    async fn off_worker_in_turn<T: Send + 'static>(
        self: &Arc<Self>,
        turn: OwnedMutexGuard<()>,
        work: impl FnOnce(&HintStore) -> T + Send + 'static,
    ) -> Option<T> {
        let (result, _turn) = self.off_worker(move |hints| (work(hints), turn)).await?;
        Some(result)
    }

    /// Writes pending hints to their files with the given durability, blocking on disk I/O.
    pub fn flush(&self, durability: Durability) {
        let pending: Vec<QueueTarget> = self
            .targets
            .lock()
            .iter()
            .filter(|(_, t)| durability == Durability::Synced || t.pending.count() > 0)
            .map(|(target, _)| *target)
            .collect();
        for target in pending {
            self.write_target(target, durability);
        }
        self.check_disk_space();
    }

    /// Makes the pending hints durable and stops all changes to the files, so that work which is still queued
    /// cannot affect the next process. Blocks on disk I/O.
    pub fn close(&self) {
        self.flush(Durability::Synced);
        *self.is_open.lock() = false;
        self.batches.close();
    }

    /// Writes a target's pending hints to its segment, fsyncing if requested. On an I/O error, drops them and
    /// returns `false`.
    fn write_target(&self, target: QueueTarget, durability: Durability) -> bool {
        let is_open = self.is_open.lock();
        let sync = durability == Durability::Synced;
        if !*is_open {
            return false;
        }

        let taken = self.with_queue(target, |queue| {
            let closed = if sync { queue.take_unsynced() } else { Vec::new() };
            (queue.take_pending(), closed, queue.added)
        });
        let Some(((mut open, pending), closed, added)) = taken else { return true };
        // Encoding and I/O run without the `targets` lock, so that new hints can be added meanwhile.
        let encoded = Bytes::from(pending.encode());
        // Invariant D1: reads show counted hints, so they are durable before they are indexed.
        let has_counted = pending.counted.count > 0;
        let durability = if has_counted { Durability::Synced } else { durability };
        let synced = closed.into_iter().try_for_each(|mut segment| segment.sync());
        let written = synced.and_then(|()| queue::append(&*self.fs, target, &mut open, &encoded, durability));
        if has_counted && written.is_ok() {
            self.index.add((target, open.number), open.length - encoded.len() as u64, encoded.clone());
        }

        let mut targets = self.targets.lock();
        let Some(queue) = targets.get_mut(&target) else { return written.is_ok() };
        match written {
            Ok(()) => {
                queue.put_open(open, &pending, encoded.len() as u64, self.config.segment_bytes);
                if sync {
                    queue.synced = added;
                }
                true
            }
            Err(error) => {
                tracing::warn!(queue = %target, %error, "failed to write hints to disk; they are dropped");
                queue.record_failed_write(&pending);
                false
            }
        }
    }

    /// Returns statistics for each target that has or had hints.
    pub fn stats(&self) -> Vec<HintStats> {
        let targets = self.targets.lock();
        let stats = targets.iter().map(|(target, queue)| HintStats {
            target: *target,
            count: queue.count,
            counted: queue.counted().count,
            bytes: queue.bytes,
            oldest: queue.oldest(),
            added: queue.added,
            delivered: queue.delivered,
            moved: queue.moved,
            dropped: queue.dropped,
            paused: queue.paused || self.is_paused(),
            rate_bytes: queue.running.map(|running| running.rate_bytes),
            eta: queue.time_left(self.runtime.mono()),
        });
        stats.collect()
    }

    /// Returns the creation time of the oldest hint for the data centre `name`, or `None` if it is this node's own. A
    /// node that is down while others are up does not make its data centre lag, so its hints do not count.
    pub fn oldest_for_center(&self, view: &View, name: &str) -> Option<Micros> {
        let is_member = |host: HostId| view.far_center(host) == Some(name);
        let is_down = !view.alive.iter().any(|host| is_member(*host));
        let counts = |target: QueueTarget| match target {
            QueueTarget::Node(host) => is_member(host) && (is_down || view.is_alive(host)),
            QueueTarget::Center { center, .. } => center == CenterId::of(name) && name != view.data_center,
        };
        let targets = self.targets.lock();
        targets.iter().filter(|(target, _)| counts(**target)).filter_map(|(_, queue)| queue.oldest()).min()
    }

    /// Returns the number of stored hints for all targets.
    pub fn count(&self) -> u64 {
        self.targets.lock().values().map(|t| t.count).sum()
    }

    /// Returns whether the hint service's periodic timer can stop: there are no hints, and no full disk to
    /// re-check.
    fn is_idle(&self) -> bool {
        !self.disk_full.load(Ordering::Relaxed) && self.count() == 0
    }

    /// Pauses or resumes delivery to one target, or to all if `only` is `None`. Hints are still stored while
    /// paused. The setting does not survive a restart.
    pub fn set_paused(&self, only: Option<QueueTarget>, paused: bool) {
        match only {
            Some(target) => self.targets.lock().entry(target).or_default().paused = paused,
            None => {
                self.paused.store(paused, Ordering::Relaxed);
                for queue in self.targets.lock().values_mut() {
                    queue.paused = false;
                }
            }
        }
        self.wake.notify_one();
    }

    /// Returns whether delivery is paused for all targets.
    pub fn is_paused(&self) -> bool {
        self.paused.load(Ordering::Relaxed)
    }

    fn is_paused_for(&self, target: QueueTarget) -> bool {
        self.is_paused() || self.targets.lock().get(&target).is_some_and(|queue| queue.paused)
    }

    /// Deletes the hints for one target, or for all if `only` is `None`. Returns how many of them were counted. Blocks
    /// on disk I/O.
    pub fn truncate(&self, only: Option<QueueTarget>) -> u64 {
        let selected: Vec<QueueTarget> =
            only.map_or_else(|| self.targets.lock().keys().copied().collect(), |target| vec![target]);
        selected.into_iter().map(|target| self.remove_segments(target, HintQueue::truncate)).sum()
    }

    /// Deletes the files of the segments that `remove` takes out of a queue, and whose numbers it returns. Returns the
    /// number of their counted hints. Blocks on disk I/O.
    fn remove_segments(&self, target: QueueTarget, remove: impl FnOnce(&mut HintQueue) -> Vec<u64>) -> u64 {
        let is_open = self.is_open.lock();
        if !*is_open {
            return 0;
        }
        let numbers = self.with_queue(target, remove).unwrap_or_default();
        self.index.remove_segments(target, &numbers);
        for number in numbers {
            queue::remove_file(&*self.fs, target, number);
        }

        // Invariant R16: purging waits for counted hints until no crash can bring them back.
        let counted = self.with_queue(target, |queue| queue.counted_in_progress.count).unwrap_or(0);
        if counted > 0 {
            queue::sync_removals(&*self.fs, target);
            self.with_queue(target, |queue| queue.counted_in_progress = CountedHints::default());
        }
        counted
    }
}

/// Idle time after which a sender no longer gets a share of the rate.
const SENDER_IDLE_TIMEOUT: Duration = Duration::from_secs(2);

/// The rate at which this node accepts hints is halved for every this many client requests in flight, at most
/// [`HALVINGS_MAX`] times.
const REQUESTS_PER_HALVING: u64 = 32;

const HALVINGS_MAX: u64 = 5;

/// Minimum granted rate in bytes per second, so that delivery never stops completely.
const RATE_MIN: u64 = 64 << 10;

/// Divides this node's hint intake rate among the nodes that deliver to it.
#[derive(Debug, Default)]
struct HintRateGrants {
    senders: Mutex<BTreeMap<HostId, MonoTime>>,
}

impl HintRateGrants {
    /// Returns a sender's rate in bytes per second: an equal share of the total, reduced under client load.
    fn grant(&self, from: HostId, now: MonoTime, total_rate: u64, foreground: &ForegroundLoad) -> u64 {
        let mut senders = self.senders.lock();
        senders.retain(|_, last| now.since(*last) < SENDER_IDLE_TIMEOUT);
        senders.insert(from, now);
        let halvings = (foreground.in_flight() / REQUESTS_PER_HALVING).min(HALVINGS_MAX);
        ((total_rate / senders.len() as u64) >> halvings).max(RATE_MIN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_is_shared_among_active_senders() {
        let intake = HintRateGrants::default();
        let idle = ForegroundLoad::default();
        let (a, b) = (HostId([1; 16]), HostId([2; 16]));
        let at = |ms: u64| MonoTime(ms * 1_000_000);
        assert_eq!(intake.grant(a, at(0), 8 << 20, &idle), 8 << 20);
        assert_eq!(intake.grant(b, at(10), 8 << 20, &idle), 4 << 20);
        assert_eq!(intake.grant(a, at(20), 8 << 20, &idle), 4 << 20);
        assert_eq!(
            intake.grant(b, at(2500), 8 << 20, &idle),
            8 << 20,
            "the idle sender no longer has a share"
        );
        assert_eq!(intake.grant(b, at(2600), 0, &idle), RATE_MIN);
    }
}
