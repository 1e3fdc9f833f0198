//! Tests of purge horizons and deferred writes after the clocks have stepped back.

use super::*;
use crate::horizon::{Purged, ReportedDecision};

const SECOND: u64 = 1_000_000;

/// Returns a time in seconds, with a margin of 10 s.
pub(super) fn time(now: u64) -> PurgeTime {
    let now = Micros(now * SECOND);
    PurgeTime { now, epoch: ClockEpoch::default(), margin: Duration::from_secs(10) }
}

/// Returns the three times of [`Purged`] in seconds.
pub(super) fn purged(node: &TestNode, time: PurgeTime) -> [u64; 3] {
    let purged = node.ranges.purged(TABLE, RANGE, host(1), Some(time)).unwrap();
    [purged.horizon, purged.deleted_before, purged.floor].map(|at| at.0 / SECOND)
}

#[test]
fn horizon_in_the_future_is_lowered_and_the_floor_stays() {
    let node = TestNode::new();
    assert_eq!(node.ranges.purged(TABLE, RANGE, host(1), None), Some(Purged::default()));
    node.repair(1, 9000 * SECOND);
    node.allow(&[1], 8000 * SECOND);
    assert_eq!(node.ranges.purged(TABLE, RANGE, host(1), None), None);
    assert_eq!(purged(&node, time(9000)), [8000; 3]);
    assert_eq!(node.ranges.purged(TABLE, RANGE, host(1), Some(time(1000))), None);
    node.ranges.update(|states| states.correct_horizons(time(1000)));
    assert_eq!(purged(&node, time(1000)), [990, 990, 8000]);
    assert!(node.repaired_at(&[1]).is_err() && node.told.lock().pop() == Some(Vec::new()));
    let late = node.reopen(LastRun::Unclean);
    assert_eq!(late.ranges.purged(TABLE, RANGE, host(1), Some(time(1500))), None, "before the write");
    late.ranges.update(|states| states.correct_horizons(time(1000)));
    assert_eq!(purged(&late, time(1500)), [990, 990, 8000], "what was written since is not covered");
    node.repair(1, 2000 * SECOND);
    assert_eq!(purged(&node, time(2000)), [990, 1990, 8000]);
    let next = node.reopen(LastRun::Unclean);
    assert_eq!(purged(&next, time(9000)), [990, 8000, 8000], "the floor was passed in the course of time");
}

/// Returns a time in seconds after the clocks have stepped back to 1000 s.
pub(super) fn after_step(now: u64) -> PurgeTime {
    PurgeTime { epoch: ClockEpoch::default().followed_at(Micros(1000 * SECOND)), ..time(now) }
}

#[test]
fn node_that_missed_a_step_back_lowers_its_horizon_to_that_step() {
    // It returns before or after the clocks have passed its horizon.
    for now in [5000, 9000] {
        let node = TestNode::new();
        node.allow(&[], 8000 * SECOND);
        let late = node.reopen(LastRun::Unclean);
        late.ranges.update(|states| states.correct_horizons(after_step(now)));
        assert_eq!(purged(&late, after_step(now)), [990, 990, 8000], "what it missed is not deleted");
        late.repair(1, now * SECOND);
        assert_eq!(purged(&late, after_step(9000)), [990, 8000, 8000]);
        late.allow(&[1], 3000 * SECOND);
        assert_eq!(purged(&late.reopen(LastRun::Unclean), after_step(now))[0], 3000, "it is lowered once");
    }
}

#[test]
fn node_that_saw_a_step_back_reports_by_its_floor_once_the_clocks_have_passed_it() {
    let node = TestNode::new();
    node.allow(&[], 8000 * SECOND);
    node.ranges.update(|states| states.correct_horizons(after_step(1000)));
    assert_eq!(purged(&node, after_step(9000)), [990, 8000, 8000]);
    for (from, until, expected) in [(2000, 9000, 8000), (2000, 7000, 0), (8500, 9000, 0)] {
        let floor = node.ranges.read(|states| states.latest_floor_in(TABLE, time(from).now, time(until).now));
        assert_eq!(floor, time(expected).now);
    }
}

#[test]
fn horizon_that_a_new_node_inherits_is_not_lowered_to_an_earlier_step() {
    let node = TestNode::new();
    node.apply(RangeEvent::EpochSeen(1));
    node.apply(RangeEvent::HorizonInherited(RANGE, Micros(8000 * SECOND)));
    assert_eq!(purged(&node, after_step(9000)), [8000; 3]);
}

#[test]
fn deferred_write_below_the_floor_is_admitted_only_if_it_followed_the_step_back() {
    let node = TestNode::new();
    node.allow(&[], 8000 * SECOND);
    let admit = |node: &TestNode, created: u64, epoch: u64| {
        let created = Micros(created * SECOND);
        let write = deferred(RANGE.first, created, epoch);
        node.ranges.admit(TABLE, write, after_step(9000))
    };
    assert_eq!(admit(&node, 2000, 1), WriteAdmission::Apply);
    node.ranges.save(&node.fs).unwrap();
    let next = node.reopen(LastRun::Unclean);
    assert_eq!(admit(&next, 2000, 1), WriteAdmission::Apply);
    assert_eq!(admit(&next, 2000, 0), WriteAdmission::Obsolete);
    assert_eq!(admit(&next, 8500, 0), WriteAdmission::Apply);

    let created = time(2000).now;
    let write = deferred(RANGE.first, created, 0);
    assert_eq!(next.ranges.admit(TABLE, write, time(2000)), WriteAdmission::Apply, "the epoch was forgotten");
}

#[test]
fn deferred_write_from_between_two_missed_steps_back_is_admitted() {
    for second_step in [500, 3000, 8500] {
        let node = TestNode::new();
        node.allow(&[], 8000 * SECOND);
        let epoch = after_step(0).epoch.followed_at(time(second_step).now);
        let now = PurgeTime { epoch, ..time(9000) };
        for (epoch, expected) in [(1, WriteAdmission::Apply), (0, WriteAdmission::Obsolete)] {
            let created = time(2000).now;
            let write = deferred(RANGE.first, created, epoch);
            assert_eq!(node.ranges.admit(TABLE, write, now), expected, "second step to {second_step}");
        }
    }
}

#[test]
fn deferred_write_is_compared_only_with_the_horizons_since_its_epoch() {
    let node = TestNode::new();
    node.allow(&[], 8000 * SECOND);
    node.ranges.update(|states| states.correct_horizons(after_step(1000)));
    node.allow(&[], 2000 * SECOND);
    let epoch = after_step(0).epoch.followed_at(time(500).now);
    let second_step = PurgeTime { epoch, ..time(500) };
    node.ranges.update(|states| states.correct_horizons(second_step));
    node.ranges.save(&node.fs).unwrap();
    let new_owner = TestNode::new();
    new_owner.apply(RangeEvent::EpochSeen(2));
    new_owner.ranges.inherit(
        TABLE,
        RANGE,
        node.ranges.purged(TABLE, RANGE, host(1), Some(second_step)).unwrap(),
    );
    for node in [&node, &node.reopen(LastRun::Unclean), &new_owner] {
        // The dates are in the future, and then in the past.
        for now in [500, 4000] {
            let admit = |(created, written_in): (u64, u64)| {
                let (token, created) = (RANGE.first, time(created).now);
                let write = deferred(token, created, written_in);
                node.ranges.admit(TABLE, write, PurgeTime { epoch, ..time(now) }) == WriteAdmission::Apply
            };
            assert_eq!([(3000, 1), (1500, 1), (3000, 0)].map(admit), [true, false, false], "at {now}");
        }
    }
}

#[test]
fn deferred_write_from_before_a_step_back_may_be_deleted_from_that_step_on() {
    // The write was made when the clocks showed 8500 s, and they have since gone back to 1000 s.
    let admit = |node: &TestNode, timestamp: u64| {
        let write =
            DeferredWrite { timestamp: time(timestamp).now, ..deferred(RANGE.first, time(8500).now, 0) };
        node.ranges.admit(TABLE, write, after_step(3000))
    };
    let node = TestNode::new();
    node.allow(&[], 8000 * SECOND);
    node.ranges.update(|states| states.correct_horizons(after_step(1000)));
    assert_eq!(admit(&node, 0), WriteAdmission::Apply, "only deletions from before the write were purged");
    assert_eq!(node.ranges.decisions(), BTreeMap::new());

    node.allow(&[], 2000 * SECOND);
    assert_eq!(admit(&node, 8500), WriteAdmission::Apply, "its deletion would have a later timestamp");
    assert_eq!([admit(&node, 0), admit(&node, 1500)], [WriteAdmission::Obsolete; 2]);
    assert_eq!(node.ranges.decisions(), BTreeMap::from([((TABLE, ReportedDecision::WriteDiscarded), 2)]));
}

#[test]
fn earliest_lowered_horizons_are_merged_into_the_higher_one() {
    let lowered = (1..=5).fold(LoweredHorizons::default(), |all, epoch| all.with(epoch, Micros(100 - epoch)));
    let highest_since = |epoch| lowered.since(epoch).map(|(_, horizon)| horizon.0).max().unwrap_or(0);
    assert_eq!([0, 1, 2, 3, 4, 5].map(highest_since), [99, 99, 97, 96, 95, 0]);
    assert_eq!(lowered.union(lowered), lowered);
    assert_eq!(lowered.with(6, Micros(99)), LoweredHorizons::default().with(6, Micros(99)));
}

#[test]
fn discarded_write_is_reported_if_it_followed_a_step_back() {
    let node = TestNode::new();
    node.allow(&[], 8000 * SECOND);
    // The node has missed five steps, and the second write followed the first, which is no longer recorded.
    let now = PurgeTime { epoch: ClockEpoch { number: 5, starts: [time(3000).now; 4] }, ..time(9000) };
    for (epoch, reported) in [(0, None), (1, Some(((TABLE, ReportedDecision::WriteDiscarded), 1)))] {
        let created = time(2000).now;
        let write = deferred(RANGE.first, created, epoch);
        assert_eq!(node.ranges.admit(TABLE, write, now), WriteAdmission::Obsolete);
        assert_eq!(node.ranges.decisions(), BTreeMap::from_iter(reported));
    }
}
