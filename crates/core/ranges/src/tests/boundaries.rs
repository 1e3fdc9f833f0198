//! Tests of each comparison with a horizon, a floor or the time of a restore, on both sides of its boundary.

use super::steps_back::{after_step, purged, time};
use super::*;
use crate::horizon::CopyRejection::{Outdated, Stale};
use crate::horizon::WriteAdmission::{Apply, Later, Obsolete, Undone};
use crate::horizon::{CopiedRecord, Purged, ReportedDecision};
use dunlin_types::record::LwwRecord;
use dunlin_types::{Record, RecordBytes, RecordValue};

fn at(seconds: u64) -> Micros {
    time(seconds).now
}

/// Returns a node that has purged up to 8000 s.
fn purging_node() -> TestNode {
    let node = TestNode::new();
    node.allow(&[], at(8000).0);
    node
}

/// Returns the decision about a write of epoch 0 with a date in seconds. Its deletion may be dated 5 s earlier.
fn admit(node: &TestNode, created: u64, now: PurgeTime) -> WriteAdmission {
    node.ranges.admit(TABLE, deferred(RANGE.first, at(created), 0), now)
}

#[test]
fn purge_limit_is_the_earliest_of_grace_period_repair_and_paxos() {
    let before = |repaired_at, paxos_limit| {
        VnodeRepairStatus { repaired_at, limit: Micros(0) }.purge_before(at(1000), 100, at(paxos_limit))
    };
    assert_eq!(before(Ok(at(950)), 950), at(900));
    assert_eq!([before(Ok(at(800)), 950), before(Ok(at(950)), 700)], [at(800), at(700)]);
    assert_eq!(before(Err(host(1)), 950), Micros(0));
}

#[test]
fn deferred_write_is_obsolete_if_its_deletion_may_precede_a_horizon() {
    let node = purging_node();
    assert_eq!([8004, 8005].map(|created| admit(&node, created, time(9000))), [Obsolete, Apply]);
    node.ranges.update(|states| states.correct_horizons(after_step(1000)));
    assert_eq!([8004, 8005].map(|created| admit(&node, created, after_step(9000))), [Obsolete, Apply]);

    // After a step that began no epoch, only a date in the future shows that the write preceded it.
    let node = purging_node();
    node.ranges.update(|states| states.correct_horizons(time(1000)));
    assert_eq!([1000, 8004, 8005].map(|created| admit(&node, created, time(1000))), [Apply, Obsolete, Apply]);
}

#[test]
fn replica_without_the_horizon_admits_only_writes_within_the_margin() {
    let admit = |created| {
        let write = DeferredWrite { knows_horizon: false, ..deferred(RANGE.first, at(created), 0) };
        TestNode::new().ranges.admit(TABLE, write, time(1000))
    };
    assert_eq!([994, 995].map(admit), [Later, Apply]);
}

#[test]
fn deletion_may_be_dated_at_each_later_step_back_and_at_zero_after_a_forgotten_one() {
    let write = DeferredWrite { timestamp: Micros(0), ..deferred(RANGE.first, at(9000), 0) };
    let after = |number| PurgeTime { epoch: ClockEpoch { number, starts: [at(3000); 4] }, ..time(9000) };
    assert_eq!([0, 4, 5].map(|steps| write.deleted_from(after(steps))), [8995, 2995, 0].map(at));
    assert_eq!([1, 2].map(|end| write.deleted_before_epoch(end, after(4))), [8995, 2995].map(at));
}

#[test]
fn horizon_within_half_a_margin_is_lowered_by_the_next_write_or_exchange() {
    assert_eq!(purged(&purging_node(), time(8005)), [8000; 3]);
    assert_eq!(purged(&purging_node(), time(8004)), [7994, 7994, 8000]);
    let node = purging_node();
    node.told.lock().clear();
    assert_eq!(admit(&node, 8005, time(8005)), Apply);
    assert!(node.told.lock().is_empty() && !node.ranges.request_save());
    assert_eq!(admit(&node, 8004, time(8004)), Apply);
    assert_eq!(*node.told.lock(), [PurgeLimits::new()]);
}

#[test]
fn only_repairs_in_the_future_are_discarded_after_a_step_back() {
    let node = TestNode::new();
    node.repair(1, at(1060).0);
    node.repair(2, at(1061).0);
    for (peer, started) in [(3, 1060), (4, 1061)] {
        node.apply(RangeEvent::ExchangeStarted(RANGE, exchange(peer, 1), at(started)));
    }
    node.apply(RangeEvent::TimeSeen(RANGE, time(1000)));
    for peer in [3, 4] {
        node.apply(RangeEvent::ExchangeEnded(RANGE, exchange(peer, 1), at(1000)));
    }
    assert_eq!([1, 2, 3, 4].map(|peer| node.repaired_at(&[peer]).is_ok()), [true, false, true, false]);
}

#[test]
fn floor_counts_as_deleted_once_the_clocks_have_passed_it_by_the_margin() {
    let node = purging_node();
    node.ranges.update(|states| states.correct_horizons(time(1000)));
    assert_eq!([8009, 8010].map(|now| purged(&node, time(now))[1]), [990, 8000]);
}

#[test]
fn missing_value_was_deleted_if_it_is_old_or_from_the_future_below_the_floor() {
    let purged = Purged { horizon: at(900), deleted_before: at(950), floor: at(8000), ..Purged::default() };
    let dates = [899, 949, 950, 1061, 8000].map(at);
    assert_eq!(dates.map(|date| purged.was_deleted(date, time(1000))), [true, true, false, true, false]);
    assert_eq!(dates.map(|date| purged.is_ambiguous(date, time(1000))), [false, true, true, false, false]);
    let other = Purged { horizon: at(920), deleted_before: at(920), floor: at(920), ..Purged::default() };
    assert_eq!(purged.union(other), Purged { horizon: at(920), ..purged });
}

#[test]
fn record_is_outdated_if_it_was_made_before_a_horizon_that_is_not_in_the_future() {
    let node = purging_node();
    let is_outdated = |(token, made, now)| node.ranges.is_outdated(TABLE, Token(token), at(made), || at(now));
    let cases = [(10, 7999, 8000), (10, 8000, 8000), (10, 7999, 7999), (20, 7999, 8000)];
    assert_eq!(cases.map(is_outdated), [true, false, false, false]);
}

#[test]
fn copy_of_an_old_value_is_stale_if_it_was_read_before_the_proof_of_a_purge() {
    let check = |node: &TestNode, (written, read_at, now)| {
        let copy =
            CopiedRecord { token: RANGE.first, written: Some(Micros(written)), read_at: Micros(read_at) };
        node.ranges.read(|states| states.check_copy(TABLE, copy, Micros(now)))
    };
    let node = TestNode::new();
    let repair_and_allow = |ended, limit| {
        node.apply(RangeEvent::ExchangeStarted(RANGE, exchange(1, ended), Micros(200)));
        node.apply(RangeEvent::ExchangeEnded(RANGE, exchange(1, ended), Micros(ended)));
        node.allow(&[1], limit);
    };
    repair_and_allow(300, 100);
    let rejected = [(99, 99, 300), (99, 100, 300), (99, 299, 300)];
    assert_eq!(rejected.map(|copy| check(&node, copy)), [Outdated, Stale, Stale].map(Some));
    assert_eq!([(100, 299, 300), (99, 300, 300), (99, 298, 299)].map(|copy| check(&node, copy)), [None; 3]);

    for (data, expected) in [(Some("v".into()), Some(Stale)), (None, None)] {
        let value = RecordValue { written: Micros(99), expires: None, data };
        let record = RecordBytes::from_record(&Record::Latest(LwwRecord::new(host(1), value)));
        assert_eq!(
            node.ranges.check_copy(TABLE, RANGE.first, &record, Micros(299), || Micros(300)),
            expected
        );
    }

    repair_and_allow(400, 100);
    assert_eq!(check(&node, (99, 399, 400)), None, "the limit has not risen");
    node.allow(&[1], 101);
    assert_eq!(check(&node, (99, 399, 400)), Some(Stale));

    let next = node.reopen(LastRun::Unclean);
    next.ranges.update(|states| {
        states.set_start_time(Micros(600));
        RangeEffects::default()
    });
    assert_eq!([599, 600].map(|read_at| check(&next, (99, read_at, 600))), [Some(Stale), None]);
}

#[test]
fn write_is_undone_by_a_later_restore_that_is_not_in_the_future() {
    let node = TestNode::new();
    node.apply(RangeEvent::Replaced(at(500)));
    assert_eq!([499, 500].map(|created| admit(&node, created, time(1000))), [Undone, Apply]);
    assert_eq!(admit(&node, 400, time(439)), Apply);
}

#[test]
fn undone_writes_are_reported_only_if_all_owners_were_restored() {
    let node = TestNode::new();
    let count = || node.ranges.count_decision(TABLE, ReportedDecision::WriteUndone);
    assert_eq!([count(), count()], [true, false]);
    assert_eq!(node.ranges.decisions(), BTreeMap::new());
    node.apply(RangeEvent::AllRestored(&BTreeMap::from([(at(1), TokenRanges::from(RANGE))]), None));
    assert_eq!(node.ranges.decisions(), BTreeMap::from([((TABLE, ReportedDecision::WriteUndone), 2)]));
    assert!(ReportedDecision::WriteUndone.warning().contains("restore"));
}
