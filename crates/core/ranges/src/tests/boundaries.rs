//! Tests of each comparison with a horizon, a floor or the time of a restore, on both sides of its boundary.

use super::*;
use crate::horizon::WriteAdmission::{Apply, Later, Obsolete, Undone};
use dunlin_types::record::LwwRecord;
use dunlin_types::{Record, RecordBytes, RecordValue};

/// Returns a node that has purged up to 8000 s.
fn purging_node() -> TestNode {
    let node = TestNode::new();
    node.allow(&[], at(8000).0);
    node
}

/// Returns the decision about a write with a date in seconds. Its deletion may be dated 5 s earlier.
fn admit(node: &TestNode, created: u64, now: PurgeTime) -> WriteAdmission {
    node.ranges.admit(TABLE, deferred(RANGE.first, at(created)), now)
}

#[test]
fn purge_limit_is_the_earliest_of_grace_period_repair_and_paxos() {
    let before = |repaired_at, paxos_limit| {
        VnodeRepairStatus { repaired_at, limit: Micros(0) }
            .purge_before(steady(at(1000)), 100, at(paxos_limit))
            .cutoff()
    };
    assert_eq!(before(Ok(at(950)), 950), at(900));
    assert_eq!([before(Ok(at(800)), 950), before(Ok(at(950)), 700)], [at(800), at(700)]);
    assert_eq!(before(Err(host(1)), 950), Micros(0));
}

#[test]
fn deferred_write_is_obsolete_if_its_deletion_may_precede_a_horizon() {
    let node = purging_node();
    assert_eq!([8004, 8005].map(|created| admit(&node, created, time(9000))), [Obsolete, Apply]);
}

#[test]
fn replica_without_the_horizon_admits_only_writes_within_the_margin() {
    let admit = |created| {
        let write = DeferredWrite { knows_horizon: false, ..deferred(RANGE.first, at(created)) };
        TestNode::new().ranges.admit(TABLE, write, time(1000))
    };
    assert_eq!([994, 995].map(admit), [Later, Apply]);
}

#[test]
fn only_repairs_in_the_future_are_discarded_after_a_step_back() {
    let node = TestNode::new();
    node.repair(1, at(1002).0);
    node.repair(2, at(1003).0);
    for (peer, started) in [(3, 1002), (4, 1003)] {
        node.apply(RangeEvent::ExchangeStarted(RANGE, exchange(peer, 1), at(started)));
    }
    node.apply(RangeEvent::TimeSeen(&time(1000)));
    for peer in [3, 4] {
        node.apply(RangeEvent::ExchangeEnded(RANGE, exchange(peer, 1)));
    }
    assert_eq!([1, 2, 3, 4].map(|peer| node.repaired_at(&[peer]).is_ok()), [true, false, true, false]);
}

#[test]
fn date_is_compared_with_the_horizon_of_its_own_vnode() {
    let node = purging_node();
    let is_before = |(token, date)| node.ranges.is_before_horizon(TABLE, Token(token), at(date));
    assert_eq!([(10, 7999), (10, 8000), (20, 7999)].map(is_before), [true, false, false]);
    assert!(is_before((19, 7999)), "the last token belongs to the vnode");
}

#[test]
fn delayed_copy_is_stale_if_a_purged_tombstone_can_delete_it() {
    let node = purging_node();
    let is_stale = |(data, written, read_at): (Option<&'static str>, u64, u64)| {
        let value = RecordValue { written: at(written), expires: None, data: data.map(Into::into) };
        let record = RecordBytes::from_record(&Record::Latest(LwwRecord::new(host(1), value)));
        node.ranges.is_stale_copy(TABLE, RANGE.first, &record, at(read_at), at(9000))
    };
    assert_eq!([(Some("v"), 7999, 8999), (Some("v"), 8000, 7999), (None, 1, 7999)].map(is_stale), [true; 3]);
    assert_eq!([(Some("v"), 7999, 9000), (Some("v"), 8000, 8999), (None, 1, 8000)].map(is_stale), [false; 3]);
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
    let count = || node.ranges.count_undone_write(TABLE);
    assert_eq!([count(), count()], [true, false]);
    assert_eq!(node.ranges.undone_writes(), BTreeMap::new());
    node.apply(RangeEvent::AllRestored(&BTreeMap::from([(at(1), TokenRanges::from(RANGE))]), None));
    assert_eq!(node.ranges.undone_writes(), BTreeMap::from([(TABLE, 2)]));
}
