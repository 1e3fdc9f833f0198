//! Tests of purge horizons and deferred writes after the clocks have stepped back.

use super::*;
use crate::horizon::Purged;

fn purged(horizon: u64, floor: u64) -> Purged {
    Purged { horizon: at(horizon), floor: at(floor) }
}

/// Returns the marks after a step back from this steady time.
fn stepped_from(seconds: u64) -> TimeMarks {
    TimeMarks { highest: at(seconds), last_step_back: at(seconds), ..TimeMarks::default() }
}

#[test]
fn only_a_reset_lowers_a_horizon_and_the_floor_stays() {
    let node = TestNode::new();
    node.repair(1, at(9000).0);
    node.allow(&[1], at(8000).0);
    node.apply(RangeEvent::TimeSeen(&time(1000)));
    node.ranges.update(|states| states.reset_horizons(time(8005)));
    assert_eq!(node.ranges.purged(TABLE, RANGE), purged(8000, 8000));

    node.ranges.update(|states| states.reset_horizons(time(1000)));
    assert_eq!(node.told.lock().pop(), Some(Vec::new()));
    assert_eq!(node.ranges.read(RangeStates::highest_horizon), at(990));
    node.ranges.save(&node.fs).unwrap();

    let new_owner = TestNode::new();
    new_owner.ranges.inherit(TABLE, RANGE, node.ranges.purged(TABLE, RANGE));
    for node in [&node, &node.reopen(LastRun::Unclean), &new_owner] {
        assert_eq!(node.ranges.purged(TABLE, RANGE), purged(990, 8000));
    }
    assert_eq!(purged(990, 8000).union(purged(995, 995)), purged(995, 8000));
}

#[test]
fn purging_continues_only_with_a_repair_from_after_the_step_back() {
    let node = TestNode::new();
    let now = fixed_time(at(9000), stepped_from(5000), Duration::ZERO).steady().unwrap();
    for (repaired, limit) in [(4999, 0), (5000, 5000)] {
        node.repair(1, at(repaired).0);
        node.apply(RangeEvent::PurgeAllowed(&[(&vnode(RANGE, &[1]), now)]));
        assert_eq!(node.limit(), at(limit).0);
    }
}

#[test]
fn write_is_older_by_the_later_steps_back_but_no_older_than_its_steady_time() {
    let after_steps =
        |seconds| TimeMarks { highest: at(1000), stepped_back_us: at(seconds).0, ..TimeMarks::default() };
    let write = DeferredWrite { marks: after_steps(50), ..deferred(RANGE.first, at(8000)) };
    let deleted_from = |seconds| write.deleted_from(time_with(9000, after_steps(seconds)));
    assert_eq!([0, 50, 150, 20_000].map(deleted_from), [7995, 7995, 7895, 995].map(at));
}

#[test]
fn replica_without_the_horizon_allows_for_one_from_before_the_step_back() {
    let write = DeferredWrite { knows_horizon: false, ..deferred(RANGE.first, at(1000)) };
    let admit = |time| TestNode::new().ranges.admit(TABLE, write, time);
    assert_eq!(admit(time(1000)), WriteAdmission::Apply);
    assert_eq!(admit(time_with(1000, stepped_from(5000))), WriteAdmission::Later);
}
