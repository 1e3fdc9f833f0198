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
mod files;
mod index;
mod intake;
mod limits;
mod pending;
mod queries;
mod queue;
mod rate;
mod read;
mod reader;
mod routing;
pub mod segment;
mod sender;
mod stats;
mod target;

use backlog::HintBacklogs;
pub use stats::{HintStats, HintsDropped};
pub use target::{CenterId, QueueTarget};

use crate::batch_log::BatchLog;
use dunlin_peers::config::Reloadable;
use dunlin_peers::core::ReplicationCore;
use dunlin_peers::message::hints::{Hint, HintOutcome, lowest_timestamp};
use dunlin_peers::view::View;
use dunlin_storage::fs::{Fs, Space};
use dunlin_types::cluster_time::{ClusterTime, TimeMarks};
use dunlin_types::runtime::{SharedRuntime, blocking, timeout};
use dunlin_types::{Durability, HostId, KeyAddress, Micros, MonoTime, RecordBytes};
use index::HintIndex;
use parking_lot::Mutex;
use queue::{DIR, HintQueue};
use rate::HintRateGrants;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::{Notify, Semaphore};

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
    /// Maximum size in bytes of the hints, for all targets, that wait in memory to be written.
    pub pending_bytes_max: u64,
    /// Size in bytes of the index of counted hints from which no further one is stored. A row takes about 200.
    pub index_bytes_max: usize,
    /// Total size in bytes of the logged batches from which no other is accepted. All are kept in memory.
    pub batch_log_bytes_max: usize,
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
            pending_bytes_max: 64 << 20,
            index_bytes_max: 256 << 20,
            batch_log_bytes_max: 128 << 20,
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
    backlogs: HintBacklogs,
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
    /// Permits to look up timestamps in the index. Writes need them, and must not wait for the `readers` of files.
    lookups: Arc<Semaphore>,
    intake: HintRateGrants,
    /// Result of the latest check of the disk space. Lock order: after `targets`.
    space: Mutex<Space>,
    /// Time at which a hint that counts as an acknowledgement last caused a check of the disk space.
    space_checked: Mutex<Option<MonoTime>>,
    paused: AtomicBool,
    wake: Notify,
    /// Signalled when a write buffer is large enough to be written before the next tick.
    buffer_full: Notify,
}

impl HintStore {
    /// Opens the hint store and loads the hints left by an earlier run. Unreadable ones are logged, and counted as
    /// dropped.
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

        let space = fs.space()?;
        let tenth = space.total_bytes / 10;
        let total_bytes_max =
            if tenth == 0 { config.total_bytes_max } else { config.total_bytes_max.min(tenth) };
        let hints = HintStore {
            batches: BatchLog::open(Arc::clone(&fs), runtime.clone(), config.batch_log_bytes_max)?,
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
            lookups: Arc::new(Semaphore::new(READERS_MAX)),
            backlogs: HintBacklogs::default(),
            intake: HintRateGrants::default(),
            space: Mutex::new(space),
            paused: AtomicBool::new(false),
            space_checked: Mutex::new(None),
            wake: Notify::new(),
            buffer_full: Notify::new(),
        };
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
            self.off_worker_holding(turn, HintStore::check_disk_space).await;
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
            (synced || self.off_worker_holding(turn, write).await == Some(true))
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

    /// Runs `work`, which may wait for the disk, on another thread (invariant E2). Returns `None` if the process is shutting
    /// down.
    async fn off_worker<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&HintStore) -> T + Send + 'static,
    ) -> Option<T> {
        let hints = Arc::clone(self);
        blocking(&*self.runtime, move || work(&hints)).await
    }

    /// Like [`Self::off_worker`], and keeps `guard` until the work ends, even if the caller stops waiting. A hung disk
    /// thus blocks one thread for each lock or permit, not one for each request.
    async fn off_worker_holding<T: Send + 'static>(
        self: &Arc<Self>,
        guard: impl Send + 'static,
        work: impl FnOnce(&HintStore) -> T + Send + 'static,
    ) -> Option<T> {
        let (result, _guard) = self.off_worker(move |hints| (work(hints), guard)).await?;
        Some(result)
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

    /// Returns whether the hint service's periodic timer can stop: there are no hints, no files to delete, and no full
    /// disk to re-check.
    fn is_idle(&self) -> bool {
        !self.is_disk_nearly_full()
            && self.targets.lock().values().all(|queue| queue.count == 0 && queue.obsolete.is_empty())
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
}
