//! Tests of cluster time, with clocks that are set by hand.

use super::*;

const HOUR: i64 = 3_600_000_000;
const NOON: u64 = 1_800_000_000_000_000;

/// A runtime whose clocks are set by the test, in microseconds.
#[derive(Default)]
struct ManualClockRuntime {
    mono: AtomicU64,
    ahead: AtomicI64,
    preemption_points: Mutex<Vec<&'static str>>,
}

impl Clock for ManualClockRuntime {
    fn mono(&self) -> MonoTime {
        MonoTime(self.mono.load(Ordering::Relaxed) * 1000)
    }

    fn wall(&self) -> Micros {
        let right = NOON + self.mono.load(Ordering::Relaxed);
        Micros(right.saturating_add_signed(self.ahead.load(Ordering::Relaxed)))
    }
}

impl Rng for ManualClockRuntime {
    fn random(&self) -> u64 {
        0
    }
}

impl Runtime for ManualClockRuntime {
    fn sleep(&self, _: Duration) -> BoxFuture<'static, ()> {
        Box::pin(std::future::pending())
    }

    fn spawn(&self, _: &'static str, _: BoxFuture<'static, ()>) -> TaskHandle {
        unreachable!("the test spawns no tasks")
    }

    fn yield_now(&self) -> BoxFuture<'static, ()> {
        Box::pin(dunlin_types::runtime::reschedule())
    }

    fn abort_process(&self, reason: &str) {
        panic!("{reason}");
    }

    fn preemption_point(&self, point: &'static str) {
        self.preemption_points.lock().push(point);
    }
}

fn sample(wall: Micros, lowest: Option<Micros>) -> ClockSample {
    ClockSample { wall, lowest, marks: TimeMarks::default() }
}

fn host(n: u64) -> HostId {
    HostId::from_words(n, n)
}

/// Builds a node whose clock is `own` microseconds ahead, with one sample from each peer, whose clocks
/// are `others` ahead.
fn node(own: i64, others: &[i64]) -> (Arc<ManualClockRuntime>, Arc<ClusterClock>) {
    let runtime = Arc::new(ManualClockRuntime::default());
    runtime.ahead.store(own, Ordering::Relaxed);
    let clocks = ClusterClock::new(runtime.clone(), history::tests::settings());
    for (n, ahead) in (1..).zip(others) {
        let asked = clocks.mono();
        runtime.mono.fetch_add(20_000, Ordering::Relaxed);
        let wall = Micros((NOON + runtime.mono.load(Ordering::Relaxed)).saturating_add_signed(*ahead));
        runtime.mono.fetch_add(20_000, Ordering::Relaxed);
        clocks.record_sample(host(n), sample(wall, None), asked, clocks.mono());
    }
    clocks.set_voters(voters(others.len() as u64, ClockVoter::Peer));
    (runtime, clocks)
}

fn voters(peers: u64, kind: fn(HostId) -> ClockVoter) -> Vec<ClockVoter> {
    (1..=peers).map(host).map(kind).chain([ClockVoter::Own]).collect()
}

#[test]
fn time_is_confirmed_by_a_majority_of_the_members() {
    for (own, heard, peers, expected) in [
        (HOUR, &[][..], 0, true),
        (HOUR, &[], 2, false),
        (HOUR, &[0], 2, false),
        (0, &[0], 2, true),
        (HOUR, &[0, 0], 2, true),
        (0, &[HOUR, -HOUR], 2, false),
        (HOUR, &[HOUR], 4, false),
        (0, &[0], 3, false),
    ] {
        let (_, clocks) = node(own, heard);
        clocks.set_voters(voters(peers, ClockVoter::Peer));
        assert_eq!(clocks.confirmed(LEASE_ERROR_MAX).is_some(), expected, "{own}, {heard:?} of {peers}");
    }
}

#[test]
fn absent_members_count_only_once_they_are_heard() {
    for (heard, expected) in [(0, true), (HOUR, false)] {
        let (_, clocks) = node(0, &[heard]);
        clocks.set_voters(voters(3, ClockVoter::Absent));
        assert_eq!(clocks.confirmed(LEASE_ERROR_MAX).is_some(), expected);
    }
}

#[test]
fn offset_has_lasted_if_most_other_members_report_it() {
    for (reports, peers, expected) in [
        (&[][..], 0, None),
        (&[5], 1, Some(5)),
        (&[5], 2, None),
        (&[5, 9], 2, Some(5)),
        (&[1, 5, 9], 3, Some(5)),
    ] {
        let (_, clocks) = node(0, &[]);
        clocks.set_voters(voters(peers, ClockVoter::Peer));
        for (n, lowest) in (1..).zip(reports) {
            let sample = sample(Micros(NOON), Some(Micros(*lowest)));
            clocks.record_sample(host(n), sample, MonoTime(0), MonoTime(0));
        }
        let lasting = |resets| clocks.shared.peers.lock().votes.lasting_offset(resets);
        assert_eq!(lasting(0), expected, "{reports:?} of {peers}");
        assert_eq!(lasting(1), None, "they know of no reset");
    }
}

#[test]
fn readings_from_before_a_suspension_confirm_nothing() {
    let (runtime, clocks) = node(0, &[0, 0]);
    runtime.ahead.store(5_000_000, Ordering::Relaxed);
    assert!(clocks.confirmed(LEASE_ERROR_MAX).is_none() && clocks.time().confirmed().is_some());
    runtime.ahead.store(HOUR, Ordering::Relaxed);
    assert_eq!(clocks.time().confirmed(), None);
}

/// Returns the microseconds by which the node's cluster time is ahead of true time.
fn error((runtime, clocks): &(Arc<ManualClockRuntime>, Arc<ClusterClock>)) -> i64 {
    clocks.wall().0 as i64 - (NOON + runtime.mono.load(Ordering::Relaxed)) as i64
}

#[test]
fn cluster_time_follows_the_majority() {
    for (own, others, expected) in [
        (HOUR, &[][..], HOUR),
        (HOUR, &[0], HOUR),
        (0, &[HOUR], 0),
        (HOUR, &[0, 0], 0),
        (-HOUR, &[0, 0], 0),
        (0, &[0, HOUR], 0),
        (0, &[HOUR, -HOUR], 0),
        (HOUR, &[0, 0, 0], 0),
        (0, &[0, HOUR, HOUR], 0),
        (HOUR, &[0, 0, HOUR], HOUR),
        (0, &[HOUR, HOUR, HOUR, 0], HOUR),
        (HOUR, &[0, 5, -5, HOUR], 5),
        (900_000, &[0, 0, 0, 0], 900_000),
    ] {
        assert_eq!(error(&node(own, others)), expected, "{own} among {others:?}");
    }
}

#[test]
fn preemption_points_reach_the_wrapped_runtime() {
    let (runtime, clocks) = node(0, &[]);
    clocks.preemption_point("local_read");
    assert_eq!(*runtime.preemption_points.lock(), ["local_read"]);
}

#[test]
fn local_clock_jump_is_corrected_without_new_samples() {
    let node = node(0, &[0, 0]);
    for ahead in [HOUR, -HOUR, 0] {
        node.0.ahead.store(ahead, Ordering::Relaxed);
        node.0.mono.fetch_add(1_000_000, Ordering::Relaxed);
        assert_eq!(error(&node), 0);
    }
}

/// Regression: all clocks were behind for 0.4 s, so a receipt expired and a condition was decided twice.
#[test]
fn step_back_is_marked_before_its_time_is_used() {
    let (runtime, clocks) = node(0, &[]);
    let time = clocks.time();
    runtime.mono.store(HOUR as u64, Ordering::Relaxed);
    drop(clocks.history());
    assert_eq!(time.behind_by(clocks.wall()), None);
    assert_eq!(time.steady().unwrap().cutoff(), clocks.wall());

    runtime.ahead.store(-HOUR, Ordering::Relaxed);
    assert_eq!(time.steady().unwrap().cutoff(), Micros(0));
    assert_eq!(time.behind_by(clocks.wall()), Some(Duration::from_secs(3600 - 120)));
}

#[test]
#[should_panic(expected = "from before `nodetool resethorizons`")]
fn node_that_missed_a_reset_stops() {
    let (_, clocks) = node(0, &[]);
    let marks = TimeMarks { resets: 1, ..TimeMarks::default() };
    clocks.record_sample(host(1), ClockSample { marks, ..clocks.sample() }, clocks.mono(), clocks.mono());
}

#[test]
fn slow_exchange_is_not_used_as_a_sample() {
    let (runtime, clocks) = node(HOUR, &[0]);
    let asked = clocks.mono();
    runtime.mono.fetch_add(10_000_000, Ordering::Relaxed);
    clocks.record_sample(host(2), sample(Micros(NOON), None), asked, clocks.mono());
    assert_eq!(error(&(runtime, clocks)), HOUR, "a single peer is not a majority");
}

#[test]
fn skew_changes_are_reported_once() {
    let me = host(9);
    let (runtime, clocks) = node(0, &[HOUR, 0]);
    let (skews, decided) = clocks.skews(me);
    assert!(decided && skews.len() == 3);
    let news = clocks.skew_changes(me);
    assert_eq!(news, [Skew { host: host(1), ahead_us: HOUR }]);
    assert_eq!(news[0].describe(), "3600 s ahead of");
    assert_eq!(clocks.skew_changes(me), []);
    runtime.ahead.store(-HOUR, Ordering::Relaxed);
    let news = clocks.skew_changes(me);
    assert_eq!(news, [Skew { host: me, ahead_us: -HOUR }]);
    assert_eq!(news[0].describe(), "3600 s behind");
    clocks.retain(|host| host == self::host(1));
    let (skews, decided) = clocks.skews(me);
    assert!(!decided && skews.iter().any(|skew| skew.is_excessive()), "{skews:?}");
}

#[test]
fn wrong_clock_during_bootstrap_or_without_a_majority_raises_no_mark() {
    for (absent, uptime) in [(0, 0), (2, HOUR as u64)] {
        let (runtime, clocks) = node(HOUR, &[]);
        runtime.mono.store(uptime, Ordering::Relaxed);
        clocks.set_voters(voters(absent, ClockVoter::Absent));
        assert!(clocks.time().confirmed().is_some());
        assert_eq!(clocks.sample().marks, TimeMarks::default());
    }
}

/// Builds a lone member of five like [`node`]. Its last process has saved the time `saved`.
fn lone_node(
    own: i64,
    others: &[i64],
    saved: Option<Micros>,
) -> (Arc<ManualClockRuntime>, Arc<ClusterClock>) {
    let (runtime, clocks) = node(own, others);
    let mut history = ClockHistory::default();
    history.latest = saved;
    clocks.set_history(history);
    clocks.set_voters((1..5).map(host).map(ClockVoter::Absent).chain([ClockVoter::Lone]).collect());
    (runtime, clocks)
}

#[test]
fn lone_node_uses_only_a_time_within_a_day_after_its_saved_time() {
    for (own, heard, expected) in [
        (0, &[][..], true),
        (23 * HOUR, &[], true),
        (25 * HOUR, &[], false),
        (-HOUR, &[], false),
        (HOUR, &[0], false),
        (25 * HOUR, &[25 * HOUR], false),
        (25 * HOUR, &[25 * HOUR, 25 * HOUR], true),
    ] {
        let (_, clocks) = lone_node(own, heard, Some(Micros(NOON)));
        assert_eq!(clocks.time().confirmed().is_some(), expected, "{own} among {heard:?}");
    }
    assert_eq!(lone_node(0, &[], None).1.time().confirmed(), None);
}

#[test]
fn lone_node_keeps_its_time_for_any_uptime_but_has_no_steady_time() {
    let (runtime, clocks) = lone_node(0, &[], Some(Micros(NOON)));
    runtime.mono.store(100 * HOUR as u64, Ordering::Relaxed);

    for (step, expected) in [(-HOUR, false), (25 * HOUR, false), (0, true)] {
        runtime.ahead.store(step, Ordering::Relaxed);
        assert_eq!(clocks.time().confirmed().is_some(), expected, "{step}");
        assert_eq!(clocks.sample().marks, TimeMarks::default());
        assert_eq!(clocks.time().steady(), None);
    }
}

/// Restarts a node as a lone one whose clock shows `own` after noon.
fn restart_alone(clocks: &ClusterClock, own: i64) -> (Arc<ManualClockRuntime>, Arc<ClusterClock>) {
    let (runtime, restarted) = node(own, &[]);
    restarted.set_history(clocks.history().clone().rebased(micros(clocks.mono())));
    restarted.set_voters((1..5).map(host).map(ClockVoter::Absent).chain([ClockVoter::Lone]).collect());
    (runtime, restarted)
}

#[test]
fn lone_node_accepts_the_correction_of_its_fast_clock_across_restarts() {
    let (_, member) = node(0, &[0, 0]);
    let (runtime, fast) = restart_alone(&member, 5 * HOUR);
    runtime.mono.store(100 * HOUR as u64, Ordering::Relaxed);
    let (_, fast) = restart_alone(&fast, 105 * HOUR);

    for (hours, expected) in [(99, false), (100, true), (128, true), (130, false)] {
        let (_, clocks) = restart_alone(&fast, hours * HOUR);
        assert_eq!(clocks.time().confirmed().is_some(), expected, "{hours}");
        assert_eq!(clocks.marks().stepped_back_us > 0, hours == 100, "{hours}");
    }
}

#[test]
fn pause_of_one_machine_is_not_a_step_back() {
    let (_, clocks) = node(0, &[0, 0]);
    let mut later = clocks.sample();
    later.wall = Micros(NOON + HOUR as u64);
    later.marks.highest = later.wall;
    for peer in [1, 2] {
        clocks.record_sample(host(peer), later, clocks.mono(), clocks.mono());
        assert_eq!(clocks.sample().marks, later.marks);
    }
}

/// Regression: a peer that had not finished a reset made a node discard its clock readings, so the command failed.
#[test]
fn peer_that_has_not_finished_a_reset_leaves_the_time_confirmed() {
    let (_, clocks) = node(0, &[0, 0, 0, 0]);
    let mut before = clocks.sample();
    before.marks.highest = Micros(NOON + HOUR as u64);
    clocks.change_history(|history| history.reset(1, before.wall));

    clocks.record_sample(host(1), before, clocks.mono(), clocks.mono());
    assert!(clocks.time().confirmed().is_some());
}
