//! Cluster time: the node's wall clock, corrected by the clocks of its peers.
//!
//! Each gossip exchange yields a sample of the peer's wall clock, accurate to half the round-trip time. The
//! sample is stored as an offset from this node's *monotonic* clock, so a jump of the local wall clock is
//! detected immediately. Cluster time is the median of all clocks, including the local one; without a
//! majority (two nodes that differ), each node uses its own clock. A node runs on [`ClusterClock`] instead of
//! the bare runtime, so write timestamps, expiry and ages all use cluster time.
//!
//! Cluster time is a best guess. Whatever cannot be undone uses it only when a majority of the members confirms it
//! (`votes`), and whatever deletes by age also disregards its recent forward steps (`history`).

pub(crate) mod history;
pub(crate) mod votes;

pub use history::ClockSettings;

use crate::message::ClockSample;
use crossbeam_utils::atomic::AtomicCell;
use dunlin_types::cluster_time::{ClusterTime, Confirmed, LEASE_ERROR_MAX, TimeMarks, TimeSource};
use dunlin_types::runtime::{BoxFuture, Clock, Rng, Runtime, SharedRuntime, TaskHandle};
use dunlin_types::{HostId, Micros, MonoTime};
use history::{ClockHistory, offset_of, time_at};
use parking_lot::{Mutex, MutexGuard};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use votes::{ClockReading, ClockVoter, ClockVotes, distance};

/// Maximum distance from cluster time (the median of the nodes' clocks), in microseconds, before a clock
/// counts as skewed. Exceeds the measurement error.
const SKEW_MAX_US: u64 = 1_000_000;
/// Maximum round-trip time of a gossip exchange whose reading of the peer's clock is used. A reading may be
/// wrong by half of this time, so the errors of two readings together stay within the tolerated skew.
const ROUND_TRIP_MAX: Duration = Duration::from_secs(1);
/// Maximum round-trip time of an exchange whose reading may confirm the time. Its error counts against it.
const VOTE_ROUND_TRIP_MAX: Duration = Duration::from_secs(2);
/// Change of this node's clock, in microseconds, from which the votes are counted again.
const STEP_MIN_US: u64 = 250_000;
/// Reason for which a node with an older copy of its data stops.
const MISSED_RESET: &str = "this node's data directory is from before `nodetool resethorizons`, and could bring deleted \
    data back: move it away, and replace the node (docs/operating/topology.md)";
/// Span of clocks that confirms no time.
const UNCONFIRMED: (i64, i64) = (i64::MIN, i64::MAX);

/// Runtime wrapper whose wall clock returns cluster time, the median of the nodes' clocks.
#[repr(align(128))]
pub struct ClusterClock {
    inner: SharedRuntime,
    shared: Arc<Readings>,
}

/// What a node knows about the clocks of its peers.
struct Readings {
    peers: Mutex<PeerClocks>,
    /// Lock order: before `peers`.
    history: Mutex<ClockHistory>,
    settings: ClockSettings,
    /// Copies of the marks and the latest time. Call [`ClusterClock::publish`] after each change of `history`.
    marks: AtomicCell<TimeMarks>,
    latest_us: AtomicU64,
    /// The history as it is on disk.
    saved: watch::Sender<ClockHistory>,
    /// Lower bound (`latest` is the upper) to which the local wall clock is clamped to get the median of all
    /// nodes' clocks, as an offset from the monotonic clock in microseconds.
    earliest: AtomicI64,
    latest: AtomicI64,
    /// Span within which the clocks of a majority of the members lie, as offsets.
    majority: (AtomicI64, AtomicI64),
    /// Offset of this node's clock when `majority` was computed.
    own: AtomicI64,
    /// Copy of [`ClockVotes::has_heard_majority`].
    has_heard_majority: AtomicBool,
    /// Copy of [`ClockVotes::is_lone`].
    is_lone: AtomicBool,
    /// Copy of [`ClockVotes::is_checked_by_peers`].
    is_checked_by_peers: AtomicBool,
    started: MonoTime,
    late_start: OnceLock<Micros>,
    /// Signalled when a clock has stepped, so that the other readings may be outdated too.
    stepped: Notify,
}

#[derive(Default)]
struct PeerClocks {
    /// Offset of each peer's wall clock from this node's monotonic clock, in microseconds.
    offsets: BTreeMap<HostId, i64>,
    /// Nodes whose clocks were skewed at the last check.
    skewed: BTreeSet<HostId>,
    votes: ClockVotes,
}

/// Deviation of one node's clock from cluster time, the median of all nodes' clocks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Skew {
    /// Node that the clock belongs to.
    pub host: HostId,
    /// Microseconds by which the clock is ahead of the median of all nodes' clocks; negative if behind.
    pub ahead_us: i64,
}

impl Skew {
    /// Returns whether the skew exceeds the tolerance of one second.
    pub fn is_excessive(&self) -> bool {
        self.ahead_us.unsigned_abs() > SKEW_MAX_US
    }

    /// Formats the skew for a message, such as `3600 s ahead of` or `12 s behind`.
    pub fn describe(&self) -> String {
        let direction = if self.ahead_us > 0 { "ahead of" } else { "behind" };
        format!("{} s {direction}", self.ahead_us.unsigned_abs().div_ceil(1_000_000))
    }
}

impl ClusterClock {
    /// Wraps a runtime so that its wall clock is corrected by the peers' clocks.
    pub fn new(inner: SharedRuntime, settings: ClockSettings) -> Arc<ClusterClock> {
        let (earliest, latest) = median_bounds(&[]);
        let shared = Arc::new(Readings {
            peers: Mutex::default(),
            history: Mutex::default(),
            settings,
            marks: AtomicCell::default(),
            latest_us: AtomicU64::new(0),
            saved: watch::Sender::default(),
            earliest: earliest.into(),
            latest: latest.into(),
            majority: (UNCONFIRMED.0.into(), UNCONFIRMED.1.into()),
            own: AtomicI64::new(0),
            has_heard_majority: AtomicBool::new(false),
            is_lone: AtomicBool::new(false),
            is_checked_by_peers: AtomicBool::new(true),
            started: inner.mono(),
            late_start: OnceLock::new(),
            stepped: Notify::new(),
        });
        let clock = ClusterClock { inner, shared };
        clock.shared.own.store(clock.offsets().0, Ordering::Relaxed);
        Arc::new(clock)
    }

    /// Wraps the runtime of another worker of the same node, so that it has the same cluster time. Both
    /// runtimes must have the same monotonic origin.
    pub fn for_worker(&self, inner: SharedRuntime) -> Arc<ClusterClock> {
        Arc::new(ClusterClock { inner, shared: self.shared.clone() })
    }

    /// Returns the confirmed and the steady time of this clock.
    pub fn time(self: &Arc<Self>) -> ClusterTime {
        ClusterTime::new(self.clone(), self.settings().bounds)
    }

    pub(crate) fn settings(&self) -> &ClockSettings {
        &self.shared.settings
    }

    /// Returns the values that are sent to peers.
    pub(crate) fn sample(&self) -> ClockSample {
        let history = self.history();
        let mono = micros(self.mono());
        let lowest = history.steady_offset(self.settings(), mono).map(|offset| time_at(mono, offset));
        ClockSample { wall: self.inner.wall(), lowest, marks: history.marks }
    }

    /// Records a peer's clock, read between `sent` and `received`. Ignores the sample if the round trip
    /// took too long.
    pub(crate) fn record_sample(
        &self,
        host: HostId,
        sample: ClockSample,
        sent: MonoTime,
        received: MonoTime,
    ) {
        let is_member = self.shared.peers.lock().votes.is_member();
        if is_member && self.shared.history.lock().has_missed_reset(sample.marks) {
            return self.abort_process(MISSED_RESET);
        }

        // If this machine was paused with both its clocks, the old readings would confirm what looks like a step back.
        let known = self.marks();
        if self
            .settings()
            .bounds
            .is_far_ahead(known.merge(sample.marks).highest, known.highest.max(self.wall()))
        {
            let mut peers = self.shared.peers.lock();
            peers.votes.readings.clear();
            self.update_bounds(&peers);
        }
        self.change_history(|history| history.adopt(self.settings(), micros(received), sample));

        let took = received.since(sent);
        let Ok(wall) = i64::try_from(sample.wall.0) else { return };
        if took > VOTE_ROUND_TRIP_MAX {
            return;
        }

        // Assume that the peer read its clock halfway through the round trip.
        let offset = wall.saturating_sub(micros(sent.after(took / 2)));
        let lowest = sample.lowest.map(|time| offset_of(time, micros(received)));
        let error = (micros(received) - micros(sent)) / 2;
        let reading =
            ClockReading { offset, error, own: self.offsets().0, lowest, resets: sample.marks.resets };

        let mut peers = self.shared.peers.lock();
        peers.votes.readings.insert(host, reading);
        if took <= ROUND_TRIP_MAX
            && let Some(before) = peers.offsets.insert(host, offset)
            && before.abs_diff(offset) > SKEW_MAX_US
        {
            self.shared.stepped.notify_one();
        }
        self.update_bounds(&peers);
    }

    /// Sets the members whose clocks confirm the time. Until then no time is confirmed.
    pub(crate) fn set_voters(&self, voters: Vec<ClockVoter>) {
        let mut peers = self.shared.peers.lock();
        peers.votes.voters = voters;
        self.update_bounds(&peers);
    }

    /// Returns the history, brought up to the present.
    pub(crate) fn history(&self) -> MutexGuard<'_, ClockHistory> {
        // The time is read under the lock, so that no reading from before a step is recorded after it.
        let mut history = self.shared.history.lock();
        if let Some(time) = self.read_confirmed(self.settings().bounds.clock_error) {
            let mono = micros(self.mono());
            history.observe(self.settings(), mono, time);
            if self.shared.is_checked_by_peers.load(Ordering::Relaxed) {
                history.checked = Some(offset_of(time, mono));
            }
            if self.may_advance(history.marks) {
                history.advance(self.settings(), mono, time);
            }
        }
        self.publish(&history);
        history
    }

    /// Returns whether this node may raise the highest steady time. A wrong one would make all members refuse writes.
    fn may_advance(&self, marks: TimeMarks) -> bool {
        // A node that bootstraps is the only member until others join, and purges nothing in its first margin.
        let is_bootstrapping = marks.highest == Micros(0)
            && self.shared.peers.lock().votes.voters.len() == 1
            && self.mono().since(self.shared.started) < self.settings().bounds.flight;
        !is_bootstrapping && self.shared.has_heard_majority.load(Ordering::Relaxed)
    }

    /// Returns [`TimeSource::confirmed`] without using the history.
    fn read_confirmed(&self, tolerance: Duration) -> Option<Micros> {
        let (own, agreed, mono) = self.offsets();
        if self.shared.own.load(Ordering::Acquire).abs_diff(own) > STEP_MIN_US {
            self.update_bounds(&self.shared.peers.lock());
        }

        let offset = corrected(own, agreed);
        let (low, high) = &self.shared.majority;
        let span = (low.load(Ordering::Relaxed), high.load(Ordering::Relaxed));
        (u128::from(distance(span, offset)) <= tolerance.as_micros()).then(|| time_at(mono, offset))
    }

    /// Sets the history that an earlier process has saved.
    pub(crate) fn set_history(&self, history: ClockHistory) {
        {
            let votes = &mut self.shared.peers.lock().votes;
            votes.saved = history.latest.map(|time| offset_of(time, micros(self.mono())));
            votes.checked = history.checked;
        }
        self.change_history(|present| *present = history);
    }

    fn change_history(&self, change: impl FnOnce(&mut ClockHistory)) {
        let mut history = self.shared.history.lock();
        change(&mut history);
        self.publish(&history);
    }

    /// Copies from the locked history what is read without the lock.
    fn publish(&self, history: &ClockHistory) {
        self.shared.marks.store(history.marks);
        self.shared.latest_us.store(history.latest.unwrap_or_default().0, Ordering::Release);
    }

    /// Records that this node has lowered its horizons for the reset with this number, and waits until that is durable,
    /// for however long the disk fails. Cancel-safe.
    pub async fn prepare_reset(&self, number: u64) {
        self.change_history(|history| history.prepared_reset = history.prepared_reset.max(number));
        let _ = self.shared.saved.subscribe().wait_for(|saved| saved.prepared_reset >= number).await;
    }

    /// Durably starts the steady time again at `now`. All members must have prepared the reset. Gossip takes it to them.
    pub async fn finish_reset(&self, number: u64, now: Confirmed) {
        self.change_history(|history| history.reset(number, now.micros()));
        let _ = self.shared.saved.subscribe().wait_for(|saved| saved.marks.resets >= number).await;
    }

    /// Records that `history` is on disk.
    pub(crate) fn note_saved(&self, history: &ClockHistory) {
        self.shared.saved.send_replace(history.clone());
    }

    /// Returns the marks that this process has last written to disk; zero until it has.
    pub(crate) fn saved_marks(&self) -> TimeMarks {
        self.shared.saved.borrow().marks
    }

    pub(crate) fn set_late_start(&self, time: Micros) {
        self.shared.late_start.get_or_init(|| time);
    }

    /// Lets the steady time follow a forward step that has lasted on more than half of the other members.
    pub(crate) fn follow_peers(&self) {
        self.change_history(|history| {
            let lasting = self.shared.peers.lock().votes.lasting_offset(history.marks.resets);
            history.raise(lasting);
        });
    }

    /// Waits until this node's clock or a peer's has stepped.
    pub(crate) async fn stepped(&self) {
        self.shared.stepped.notified().await;
    }

    /// Discards the clock readings of all hosts for which `known` returns false. Readings of nodes that are
    /// temporarily down should be kept, because they still count towards the median.
    pub fn retain(&self, known: impl Fn(HostId) -> bool) {
        let mut peers = self.shared.peers.lock();
        peers.offsets.retain(|host, _| known(*host));
        peers.votes.readings.retain(|host, _| known(*host));
        self.update_bounds(&peers);
    }

    fn update_bounds(&self, peers: &PeerClocks) {
        let mut distances: Vec<i64> = peers.offsets.values().copied().collect();
        distances.sort_unstable();
        let (earliest, latest) = median_bounds(&distances);
        self.shared.earliest.store(earliest, Ordering::Relaxed);
        self.shared.latest.store(latest, Ordering::Relaxed);

        let (own, agreed, _) = self.offsets();
        let time = corrected(own, agreed);
        let span =
            peers.votes.majority_span(own, time).filter(|_| peers.votes.is_plausible(self.settings(), time));
        let (low, high) = span.unwrap_or(UNCONFIRMED);

        self.shared.is_checked_by_peers.store(peers.votes.is_checked_by_peers(), Ordering::Relaxed);
        self.shared.is_lone.store(peers.votes.is_lone(), Ordering::Relaxed);
        self.shared.has_heard_majority.store(peers.votes.has_heard_majority(), Ordering::Relaxed);
        self.shared.majority.0.store(low, Ordering::Relaxed);
        self.shared.majority.1.store(high, Ordering::Relaxed);
        if self.shared.own.swap(own, Ordering::Release).abs_diff(own) > STEP_MIN_US {
            self.shared.stepped.notify_one();
        }
    }

    /// Returns, in microseconds: the local wall clock minus the monotonic clock, cluster time (the median
    /// clock) minus the monotonic clock, and the monotonic clock.
    fn offsets(&self) -> (i64, i64, i64) {
        let mono = micros(self.inner.mono());
        let own = offset_of(self.inner.wall(), mono);
        // Not `clamp`, which panics if min > max: the two bounds may come from different updates.
        let agreed = own
            .max(self.shared.earliest.load(Ordering::Relaxed))
            .min(self.shared.latest.load(Ordering::Relaxed));
        (own, agreed, mono)
    }

    /// Returns the skew of every known clock, including this node's (`me`), and whether a majority of the
    /// members confirms the time. Without a majority, skews are relative to the local clock.
    pub fn skews(&self, me: HostId) -> (Vec<Skew>, bool) {
        let decided = self.confirmed(LEASE_ERROR_MAX).is_some();
        let (own, agreed, _) = self.offsets();
        let peers = self.shared.peers.lock();
        let all = peers.offsets.iter().map(|(host, distance)| (*host, *distance)).chain([(me, own)]);
        let skews: Vec<Skew> =
            all.map(|(host, distance)| Skew { host, ahead_us: distance.saturating_sub(agreed) }).collect();
        (skews, decided)
    }

    /// Returns the clocks that have become skewed, or stopped being skewed, since the last call.
    pub fn skew_changes(&self, me: HostId) -> Vec<Skew> {
        let (skews, _) = self.skews(me);
        let mut peers = self.shared.peers.lock();
        let before = std::mem::take(&mut peers.skewed);
        peers.skewed = skews.iter().filter(|skew| skew.is_excessive()).map(|skew| skew.host).collect();
        skews.into_iter().filter(|skew| skew.is_excessive() != before.contains(&skew.host)).collect()
    }
}

/// Returns the (lowest, highest) value that, added to the sorted `others`, would be their median or one of
/// their two middle values.
fn median_bounds(others: &[i64]) -> (i64, i64) {
    let below = (others.len() / 2).checked_sub(1).map_or(i64::MIN, |at| others[at]);
    let above = others.get(others.len().div_ceil(2)).copied().unwrap_or(i64::MAX);
    (below, above)
}

/// Returns the offset of cluster time. Within the tolerance the local clock is used as is, so measurement noise does
/// not move the time.
fn corrected(own: i64, agreed: i64) -> i64 {
    if own.abs_diff(agreed) > SKEW_MAX_US { agreed } else { own }
}

/// Returns a monotonic time in microseconds.
pub(crate) fn micros(at: MonoTime) -> i64 {
    i64::try_from(at.0 / 1000).unwrap_or(i64::MAX)
}

impl Clock for ClusterClock {
    fn mono(&self) -> MonoTime {
        self.inner.mono()
    }

    /// Returns cluster time: the local wall clock, or the median of all nodes' clocks if the local one is
    /// skewed.
    fn wall(&self) -> Micros {
        let (own, agreed, mono) = self.offsets();
        time_at(mono, corrected(own, agreed))
    }
}

impl TimeSource for ClusterClock {
    /// Implements invariant T1: a majority includes a right clock, as long as the wrong ones are a minority.
    fn confirmed(&self, tolerance: Duration) -> Option<Micros> {
        let time = self.read_confirmed(tolerance)?;

        // Invariant T4: a step back is marked before its time is used, however soon it is corrected.
        let latest = Micros(self.shared.latest_us.load(Ordering::Acquire));
        if self.settings().bounds.is_far_ahead(latest, time) {
            drop(self.history());
        }
        Some(time)
    }

    /// Implements invariant T2: a forward step of the confirmed time deletes nothing until it has lasted.
    fn steady(&self, lifetime: Duration) -> Option<Micros> {
        let settings = self.settings();
        let confirmed = self.confirmed(settings.bounds.clock_error)?;

        // Even an old time is unsafe with grace periods and repair times that may be outdated.
        if self.shared.is_lone.load(Ordering::Relaxed) {
            return None;
        }

        let history = self.shared.history.lock();
        let mono = micros(self.mono());
        let offset = history.steady_offset(settings, mono).min(history.lowest_within(mono, lifetime))?;
        let steady = confirmed.min(settings.steady_limit(mono, offset));

        // A node that serves without a majority does not advance the mark, which must stay after every horizon.
        let has_majority = self.shared.has_heard_majority.load(Ordering::Relaxed);
        Some(if has_majority { steady } else { steady.min(history.marks.highest) })
    }

    fn marks(&self) -> TimeMarks {
        self.shared.marks.load()
    }

    fn late_start(&self) -> Option<Micros> {
        self.shared.late_start.get().copied()
    }
}

impl Rng for ClusterClock {
    fn random(&self) -> u64 {
        self.inner.random()
    }
}

impl Runtime for ClusterClock {
    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        self.inner.sleep(duration)
    }

    fn spawn(&self, name: &'static str, future: BoxFuture<'static, ()>) -> TaskHandle {
        self.inner.spawn(name, future)
    }

    fn yield_now(&self) -> BoxFuture<'static, ()> {
        self.inner.yield_now()
    }

    fn run_blocking(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'static, ()> {
        self.inner.run_blocking(work)
    }

    fn abort_process(&self, reason: &str) {
        self.inner.abort_process(reason);
    }

    fn abort_process_after(&self, reason: &str, last_work: &dyn Fn()) {
        self.inner.abort_process_after(reason, last_work);
    }

    fn event(&self, kind: &'static str, a: u64, b: u64) {
        self.inner.event(kind, a, b);
    }

    fn update_applied(&self, partition: &[u8], number: u64) {
        self.inner.update_applied(partition, number);
    }

    fn buggify(&self, point: &'static str) -> bool {
        self.inner.buggify(point)
    }

    fn preemption_point(&self, point: &'static str) {
        self.inner.preemption_point(point);
    }
}

#[cfg(test)]
mod tests;
