//! Tests of the state of ranges with its files. `tests/range_model` checks every order of events.

mod bookkeeping;
mod boundaries;
mod steps_back;

use super::horizon::{DeferredWrite, PurgeTime, WriteAdmission};
use super::purge::{ExchangeId, ExchangeRole, OwnedVnode, PurgeLimits, VnodeRepairStatus};
use super::trust::{LOST_RANGES_MAX, LostMark};
use super::*;
use dunlin_storage::fs::create_dirs;
use dunlin_testkit::fs::MemFs;
use dunlin_testkit::time::{fixed_time, steady};
use dunlin_types::cluster_time::TimeMarks;
use dunlin_types::{HostId, Micros, TableId, Token, TokenRange, TokenRanges};
use futures::FutureExt;
use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

const TABLE: TableId = TableId(1);
const RANGE: TokenRange = range(10, 19);

const fn range(first: u64, last: u64) -> TokenRange {
    TokenRange { first: Token(first), last: Token(last) }
}

fn host(i: u64) -> HostId {
    HostId::from_words(i, 0)
}

fn exchange(peer: u64, number: u64) -> ExchangeId {
    ExchangeId { peer: host(peer), side: ExchangeRole::Initiator, number }
}

fn vnode(range: TokenRange, peers: &[u64]) -> OwnedVnode {
    OwnedVnode { range, peers: peers.iter().map(|i| host(*i)).collect() }
}

/// Returns a write that was made while the clocks were right.
fn deferred(token: Token, created: Micros) -> DeferredWrite {
    DeferredWrite { token, created, since: created, marks: Default::default(), knows_horizon: true }
}

fn at(seconds: u64) -> Micros {
    Micros(seconds * 1_000_000)
}

/// Returns a time in seconds, with a margin of 10 s.
fn time(now: u64) -> PurgeTime {
    time_with(now, TimeMarks::default())
}

fn time_with(now: u64, marks: TimeMarks) -> PurgeTime {
    PurgeTime::read(&fixed_time(at(now), marks, Duration::from_secs(10))).unwrap()
}

/// The ranges of a node, with its disk and the purge limits that compaction was told.
struct TestNode {
    ranges: Ranges,
    fs: MemFs,
    told: Arc<Mutex<Vec<PurgeLimits>>>,
}

impl TestNode {
    fn new() -> TestNode {
        let fs = MemFs::new();
        create_dirs(&fs, "system").unwrap();
        TestNode::open(fs, LastRun::Unclean)
    }

    fn open(fs: MemFs, last_run: LastRun) -> TestNode {
        let ranges = Ranges::new(RangeStates::new(StoredRanges::load(&fs, last_run).unwrap()));
        let told = Arc::<Mutex<Vec<PurgeLimits>>>::default();
        let sink = Arc::clone(&told);
        ranges.on_purge_limits(Box::new(move |_, limits| sink.lock().push(limits)));
        TestNode { ranges, fs, told }
    }

    fn reopen(&self, last_run: LastRun) -> TestNode {
        TestNode::open(self.fs.clone(), last_run)
    }

    /// Applies an event, and saves its result.
    fn apply(&self, event: RangeEvent<'_>) {
        self.ranges.apply(TABLE, event);
        self.ranges.save(&self.fs).unwrap();
    }

    fn repair(&self, peer: u64, now: u64) {
        self.apply(RangeEvent::ExchangeStarted(RANGE, exchange(peer, now), Micros(now)));
        self.apply(RangeEvent::ExchangeEnded(RANGE, exchange(peer, now)));
    }

    fn allow(&self, peers: &[u64], before: u64) {
        self.apply(RangeEvent::PurgeAllowed(&[(&vnode(RANGE, peers), steady(Micros(before)))]));
    }

    fn status(&self, vnode: OwnedVnode) -> VnodeRepairStatus {
        self.ranges.read(|states| states.statuses(TABLE, &[vnode]))[0]
    }

    fn repaired_at(&self, peers: &[u64]) -> Result<u64, HostId> {
        self.status(vnode(RANGE, peers)).repaired_at.map(|at| at.0)
    }

    fn limit(&self) -> u64 {
        self.status(vnode(RANGE, &[])).limit.0
    }

    fn mark(&self) -> LostMark {
        self.ranges.read(RangeStates::marks)[&TABLE].clone()
    }
}

#[test]
fn repair_time_is_the_minimum_over_all_peers() {
    let node = TestNode::new();
    assert_eq!(node.repaired_at(&[]), Ok(u64::MAX), "the vnode has no other owners");
    node.repair(1, 100);
    node.repair(2, 50);
    assert_eq!(node.repaired_at(&[1]), Ok(100));
    assert_eq!(node.repaired_at(&[1, 2]), Ok(50));
    assert_eq!(node.repaired_at(&[1, 2, 3]), Err(host(3)));
    node.repair(2, 40);
    assert_eq!(node.repaired_at(&[1, 2]), Ok(50), "an older exchange does not lower the repair time");
    assert_eq!(node.status(vnode(range(10, 15), &[1])).repaired_at, Err(host(1)));
}

#[test]
fn only_the_running_exchange_advances_the_repair_time() {
    let node = TestNode::new();
    node.apply(RangeEvent::ExchangeStarted(RANGE, exchange(1, 1), Micros(100)));
    node.apply(RangeEvent::ExchangeStarted(RANGE, exchange(1, 2), Micros(200)));
    node.apply(RangeEvent::ExchangeEnded(RANGE, exchange(1, 1)));
    assert!(node.repaired_at(&[1]).is_err(), "the first exchange was replaced by the second");
    node.apply(RangeEvent::ExchangeEnded(
        RANGE,
        ExchangeId { side: ExchangeRole::Responder, ..exchange(1, 2) },
    ));
    assert!(node.repaired_at(&[1]).is_err());
    node.apply(RangeEvent::ExchangeEnded(RANGE, exchange(1, 2)));
    assert_eq!(node.repaired_at(&[1]), Ok(200));
    node.apply(RangeEvent::ExchangeEnded(RANGE, exchange(1, 3)));
    assert_eq!(node.repaired_at(&[1]), Ok(200));
}

#[test]
fn late_tombstone_lowers_the_repair_time() {
    let node = TestNode::new();
    node.repair(1, 100);
    node.ranges.note_tombstone(TABLE, Token(20), Micros(5));
    node.ranges.note_tombstone(TABLE, Token(9), Micros(5));
    node.ranges.note_tombstone(TableId(2), Token(12), Micros(5));
    node.ranges.note_tombstone(TABLE, Token(12), Micros(150));
    assert_eq!(node.repaired_at(&[1]), Ok(100));
    node.apply(RangeEvent::ExchangeStarted(RANGE, exchange(2, 7), Micros(200)));
    node.ranges.note_tombstone(TABLE, Token(19), Micros(80));
    node.apply(RangeEvent::ExchangeEnded(RANGE, exchange(2, 7)));
    assert_eq!([node.repaired_at(&[1]), node.repaired_at(&[2])], [Ok(80), Ok(80)]);
    node.repair(2, 300);
    assert_eq!(node.repaired_at(&[2]), Ok(300));
}

#[test]
fn purge_limit_rises_and_falls_with_the_repair_time() {
    let node = TestNode::new();
    let told = || std::mem::take(&mut *node.told.lock());
    node.repair(1, 100);
    node.allow(&[1, 2], 90);
    assert_eq!(node.limit(), 0, "not yet repaired against the second peer");
    node.repair(2, 70);
    node.allow(&[1, 2], 90);
    assert_eq!(told(), [[(RANGE, Micros(70))]]);
    node.allow(&[1, 2], 60);
    node.ranges.note_tombstone(TABLE, Token(11), Micros(70));
    assert!(node.limit() == 70 && told().is_empty());
    node.ranges.note_tombstone(TABLE, Token(11), Micros(30));
    assert_eq!(told(), [[(RANGE, Micros(30))]]);
    assert_eq!(node.ranges.horizon(TABLE, RANGE), Micros(70), "the purge horizon never decreases");
    node.apply(RangeEvent::Invalidated(&[range(19, 30)]));
    assert_eq!(node.limit(), 0);
    assert_eq!(node.ranges.horizon(TABLE, RANGE), Micros(70));
    assert!(node.repaired_at(&[1, 2]).is_err());
    assert_eq!(told(), [[]]);
    node.allow(&[], 500);
    node.ranges.note_tombstone(TABLE, Token(11), Micros(400));
    assert_eq!(told().pop(), Some(vec![(RANGE, Micros(400))]), "without other owners");
    node.apply(RangeEvent::Pruned(&|_| false, &|_| true));
    assert_eq!(told(), [[]], "the vnode is no longer tracked");
}

#[test]
fn repair_time_settles_after_a_whole_margin_and_falls_at_once() {
    let node = TestNode::new();
    let settled = || node.ranges.read(|states| states.settled_repair(TABLE, RANGE)).0;
    let after_margin = |peers: &[u64]| {
        node.apply(RangeEvent::MarginPassed(&[vnode(RANGE, peers)]));
        settled()
    };
    node.repair(1, 100);
    assert_eq!([after_margin(&[1]), after_margin(&[1])], [0, 100]);
    node.ranges.note_tombstone(TABLE, Token(11), Micros(30));
    node.repair(1, 200);
    assert_eq!([settled(), after_margin(&[1]), after_margin(&[1])], [30, 30, 200]);
    // A restore holds purging off in this way, also where there is no other owner.
    node.apply(RangeEvent::Invalidated(&[RANGE]));
    assert_eq!([settled(), after_margin(&[]), after_margin(&[])], [0, 0, u64::MAX]);
}

#[test]
fn purge_limit_and_waiters_wait_for_the_disk() {
    let node = TestNode::new();
    node.ranges.apply(TABLE, RangeEvent::PurgeAllowed(&[(&vnode(RANGE, &[]), steady(Micros(50)))]));
    let mut saved = pin!(node.ranges.saved());
    assert!(saved.as_mut().now_or_never().is_none());
    assert!(node.ranges.save_requested().now_or_never().is_some());
    node.ranges.save(&MemFs::new()).expect_err("that disk has no directory for the file");
    assert!(node.limit() == 0 && saved.as_mut().now_or_never().is_none());
    node.ranges.save(&node.fs).unwrap();
    assert!(node.limit() == 50 && saved.now_or_never().is_some());
    assert!(node.ranges.saved().now_or_never().is_some());
}

#[test]
fn former_members_are_discarded_and_the_purge_limit_stays() {
    let node = TestNode::new();
    node.repair(1, 100);
    node.repair(2, 50);
    node.allow(&[1, 2], 40);
    node.apply(RangeEvent::ExchangeStarted(RANGE, exchange(2, 7), Micros(200)));
    node.apply(RangeEvent::Pruned(&|_| true, &|peer| *peer == host(1)));
    node.apply(RangeEvent::ExchangeEnded(RANGE, exchange(2, 7)));
    let record = VnodeRepairRecord {
        range: RANGE,
        more: 0,
        with: vec![(host(1), Micros(100))],
        horizon: Micros(40),
        before_reset: Micros(0),
    };
    assert_eq!(node.ranges.read(RangeStates::records)[&TABLE], [record]);
    assert_eq!(node.limit(), 40);
}

#[test]
fn repair_records_are_saved_and_restored() {
    let node = TestNode::new();
    node.repair(1, 100);
    node.allow(&[1], 90);
    node.ranges.save_at_shutdown(&node.fs).unwrap();
    let next = node.reopen(LastRun::Clean);
    assert_eq!(next.ranges.read(RangeStates::records), node.ranges.read(RangeStates::records));
    assert_eq!(next.limit(), 0, "purge limits are recomputed rather than restored");
    next.apply(RangeEvent::Pruned(&|range| range != RANGE, &|_| true));
    assert_eq!(next.ranges.read(RangeStates::records), RepairRecords::new());
}

#[test]
fn repair_times_survive_one_clean_restart_only() {
    let before = TestNode::new();
    before.repair(2, 100);
    before.allow(&[2], 50);
    before.ranges.save_at_shutdown(&before.fs).unwrap();
    for (last_run, is_repaired) in
        [(LastRun::Clean, true), (LastRun::Clean, false), (LastRun::Unclean, false)]
    {
        let node = before.reopen(last_run);
        assert_eq!(node.repaired_at(&[2]).is_ok(), is_repaired);
        assert_eq!(node.ranges.horizon(TABLE, RANGE), Micros(50));
    }
    before.ranges.save_at_shutdown(&before.fs).unwrap();
    assert!(before.reopen(LastRun::Unclean).repaired_at(&[2]).is_err(), "after a crash");
}

#[test]
fn a_record_that_cannot_be_restored_does_not_hide_later_ones() {
    let record = |first, last| VnodeRepairRecord {
        range: range(first, last),
        more: 0,
        with: Vec::new(),
        horizon: Micros(7),
        before_reset: Micros(0),
    };
    let horizons = [(TABLE, vec![record(0, 4), record(0, 9), record(10, 19)])].into();
    let states = RangeStates::new(StoredRanges { horizons, ..StoredRanges::default() });
    assert_eq!(states.records()[&TABLE], [record(0, 4), record(10, 19)]);
}

#[test]
fn equal_neighbours_are_saved_as_one_record() {
    let node = TestNode::new();
    // A run ends at another horizon, at a gap, and at another width.
    for (first, last, horizon) in [(0, 4, 7), (5, 9, 7), (10, 14, 7), (15, 19, 8), (25, 29, 8), (30, 39, 8)] {
        node.apply(RangeEvent::HorizonInherited(range(first, last), Micros(horizon)));
    }
    node.ranges.save(&node.fs).unwrap();
    let stored = StoredRanges::load(&node.fs, LastRun::Unclean).unwrap();
    assert_eq!(Vec::from_iter(stored.horizons[&TABLE].iter().map(|record| record.more)), [2, 0, 0, 0]);
    assert_eq!(RangeStates::new(stored).records(), node.ranges.read(RangeStates::records));
}

#[test]
fn statuses_are_those_of_exactly_the_owned_vnodes() {
    let node = TestNode::new();
    for tracked in [range(0, 4), range(5, 9), RANGE, range(20, 24), range(40, 49)] {
        node.apply(RangeEvent::ExchangeStarted(tracked, exchange(1, 1), Micros(100 + tracked.first.0)));
        node.apply(RangeEvent::ExchangeEnded(tracked, exchange(1, 1)));
        node.apply(RangeEvent::PurgeAllowed(&[(
            &vnode(tracked, &[1]),
            steady(Micros(50 + tracked.first.0)),
        )]));
    }
    // Tracked, tracked with a different end, untracked, and tracked for one of two peers.
    let owned = [
        vnode(RANGE, &[1]),
        vnode(range(20, 29), &[1]),
        vnode(range(30, 39), &[]),
        vnode(range(40, 49), &[1, 2]),
    ];
    let expected = [(Ok(Micros(110)), 60), (Err(host(1)), 0), (Ok(Micros(u64::MAX)), 0), (Err(host(2)), 90)];
    let expected =
        expected.map(|(repaired_at, limit)| VnodeRepairStatus { repaired_at, limit: Micros(limit) });
    assert_eq!(node.ranges.read(|states| states.statuses(TABLE, &owned)), expected);
}

#[test]
fn lost_ranges_are_rejected_until_resynced_and_survive_a_restart() {
    let node = TestNode::new();
    assert!(node.ranges.may_serve(TABLE, TokenRange::ALL));
    node.apply(RangeEvent::Corrupted(&[RANGE, range(30, 39)]));
    node.fs.crash(1);
    let node = node.reopen(LastRun::Unclean);
    for (first, last, rejected) in
        [(0, 9, false), (0, 10, true), (15, 15, true), (20, 29, false), (39, 50, true), (40, u64::MAX, false)]
    {
        assert_eq!(node.ranges.may_serve(TABLE, range(first, last)), !rejected, "{first}-{last}");
        assert!(node.ranges.may_serve(TableId(8), range(first, last)));
    }
    let mark = node.mark();
    // A range that is lost again during resynchronisation stays lost.
    node.apply(RangeEvent::Corrupted(&[RANGE]));
    node.apply(RangeEvent::Resynced(&mark));
    assert_eq!(node.ranges.untrusted(), [(TABLE, vec![RANGE, range(30, 39)].into())].into());
    node.apply(RangeEvent::Resynced(&node.mark()));
    assert_eq!(node.reopen(LastRun::Unclean).ranges.untrusted(), BTreeMap::new());
}

#[test]
fn part_of_a_loss_is_resynchronised_and_the_rest_stays_lost() {
    let node = TestNode::new();
    node.apply(RangeEvent::Corrupted(&[RANGE, range(30, 39)]));
    let mark = node.mark();
    node.apply(RangeEvent::Resynced(&mark.part(&RANGE.into())));
    assert!(node.ranges.may_serve(TABLE, RANGE) && node.mark().is_part_of(&mark));
    assert_eq!(node.reopen(LastRun::Unclean).ranges.untrusted()[&TABLE], range(30, 39).into());

    node.apply(RangeEvent::Corrupted(&[range(30, 39)]));
    node.apply(RangeEvent::Resynced(&mark.part(&range(30, 39).into())));
    assert!(!node.ranges.may_serve(TABLE, range(30, 39)), "it was lost again since that mark");
}

#[test]
fn missed_gain_counts_as_missing_data_if_it_is_corrupt_and_after_a_restart() {
    let node = TestNode::new();
    node.apply(RangeEvent::Corrupted(&[range(30, 39)]));
    node.apply(RangeEvent::NotStreamed(&[range(30, 59)]));
    node.apply(RangeEvent::Corrupted(&[range(50, 69)]));
    assert_eq!(node.ranges.read(|states| states.lost_gains(TABLE)), range(40, 49).into());
    assert!(node.reopen(LastRun::Unclean).ranges.read(|states| states.lost_gains(TABLE)).is_empty());
}

#[test]
fn unverified_ranges_are_rejected_but_neither_stored_nor_resynced() {
    let node = TestNode::new();
    let gained = Arc::new(TokenRanges::from(RANGE));
    node.apply(RangeEvent::Owned(&Arc::default(), &|_| true));
    node.apply(RangeEvent::Owned(&gained, &|_| true));
    node.apply(RangeEvent::Corrupted(&[range(30, 39)]));
    assert_eq!(node.ranges.untrusted()[&TABLE], vec![RANGE, range(30, 39)].into());
    assert_eq!(node.reopen(LastRun::Unclean).ranges.untrusted()[&TABLE], range(30, 39).into());
    node.apply(RangeEvent::Resynced(&node.mark()));
    assert!(node.ranges.read(RangeStates::marks).is_empty() && !node.ranges.may_serve(TABLE, range(15, 15)));
    node.apply(RangeEvent::Verified(&gained, &[]));
    assert!(node.ranges.is_all_trusted());
}

#[test]
fn release_and_layouts_are_saved_while_other_ranges_are_unverified() {
    let node = TestNode::new();
    let own =
        |ranges: &[TokenRange]| node.apply(RangeEvent::Owned(&Arc::new(ranges.to_vec().into()), &|_| true));
    own(&[RANGE]);
    own(&[range(30, 39)]);
    node.ranges.update(|states| {
        states.set_held_layouts(vec![[7; 32]]);
        RangeEffects::default()
    });
    own(&[RANGE, range(30, 39)]);
    let saved = StoredRanges::load(&node.fs, LastRun::Unclean).unwrap().held;
    assert!(saved.ranges[&TABLE].is_empty() && saved.layouts == [[7; 32]], "{saved:?}");
}

#[test]
fn resync_that_overlaps_a_scrub_clears_nothing() {
    let node = TestNode::new();
    node.apply(RangeEvent::ScrubStarted);
    node.apply(RangeEvent::Corrupted(&[RANGE]));
    let mark = node.mark();
    node.apply(RangeEvent::Resynced(&mark));
    node.apply(RangeEvent::ScrubEnded);
    node.apply(RangeEvent::Resynced(&mark));
    assert!(!node.ranges.may_serve(TABLE, range(15, 15)));
    node.apply(RangeEvent::Resynced(&node.mark()));
    assert!(node.ranges.is_all_trusted());
}

#[test]
fn too_many_ranges_mark_the_whole_table_lost() {
    let node = TestNode::new();
    let many: Vec<TokenRange> = (0..=LOST_RANGES_MAX as u64).map(|i| range(i * 10, i * 10 + 1)).collect();
    node.apply(RangeEvent::Corrupted(&many[..4096]));
    assert!(node.ranges.may_serve(TABLE, range(5, 5)));
    node.apply(RangeEvent::Corrupted(&many));
    assert_eq!(node.ranges.untrusted()[&TABLE], TokenRange::ALL.into());
}

#[test]
fn a_node_that_lost_or_deleted_data_does_not_count_as_cleanly_stopped() {
    for event in [RangeEvent::Corrupted(&[RANGE]), RangeEvent::Deleting(&[RANGE])] {
        let node = TestNode::new();
        assert!(node.ranges.read(RangeStates::is_intact) && !node.ranges.is_incomplete(TABLE, RANGE.last));
        node.apply(event);
        assert!(!node.ranges.read(RangeStates::is_intact) && node.ranges.is_incomplete(TABLE, RANGE.last));
    }
}

#[test]
fn incomplete_ranges_of_a_dropped_table_are_forgotten_unless_it_has_lost_data() {
    for (event, is_kept) in [(RangeEvent::Deleting(&[RANGE]), false), (RangeEvent::Corrupted(&[RANGE]), true)]
    {
        let node = TestNode::new();
        node.apply(event);
        node.apply(RangeEvent::Dropped);
        assert_eq!(node.ranges.is_incomplete(TABLE, RANGE.last), is_kept);
        assert!(!node.ranges.read(RangeStates::is_intact));
    }
}

#[test]
fn restore_that_a_wrong_clock_has_dated_discards_no_later_writes() {
    let day = |n: u64| Micros(n * 86_400_000_000);
    let admission = |replaced: u64, own: u64, created: u64| {
        let mut states = RangeStates::default();
        let _ = states.apply(TableId(1), RangeEvent::Replaced(day(replaced)));
        let _ = states.correct_restore_times(day(own), day(50), time(50 * 86_400));
        let created = day(created);
        let write = deferred(Token(1), created);
        states.admit(TableId(1), write, time(100 * 86_400)).0
    };
    for own in [20, 50, 80] {
        assert_eq!(admission(own, own, 49), WriteAdmission::Undone, "{own}");
        assert_eq!(admission(own, own, 51), WriteAdmission::Apply, "{own}");
        // Restores that earlier starts have found.
        assert_eq!(admission(40, own, 39), WriteAdmission::Undone, "{own}");
        assert_eq!(admission(40, own, 41), WriteAdmission::Apply, "{own}");
        assert_eq!(admission(70, own, 49), WriteAdmission::Apply, "{own}");
    }
}

#[test]
fn inherited_restore_discards_earlier_writes_in_its_ranges() {
    let day = |n: u64| Micros(n * 86_400_000_000);
    let time = |n: u64| time(n * 86_400);
    let ranges = TokenRanges::from_bounds(&[(0, 9)]);
    let restores = BTreeMap::from([(day(40), ranges.clone()), (day(70), ranges)]);
    let mut states = RangeStates::default();
    let _ = states.apply(TableId(1), RangeEvent::AllRestored(&restores, Some(&time(50))));
    assert!(states.needs_save(RangeFile::Lost));
    let mut admission = |token, created| {
        let (token, created) = (Token(token), day(created));
        let write = deferred(token, created);
        states.admit(TableId(1), write, time(100)).0
    };
    assert_eq!(admission(9, 39), WriteAdmission::Undone);
    assert_eq!(admission(10, 39), WriteAdmission::Apply, "another range");
    assert_eq!(admission(9, 41), WriteAdmission::Apply, "a time in the future is not inherited");
}
