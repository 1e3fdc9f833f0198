//! Tests of repair times and purge limits.

use super::repaired_at::*;
use crate::view::OwnedVnode;
use dunlin_types::{HostId, Micros, TableId, Token, TokenRange};
use parking_lot::Mutex;
use std::collections::BTreeSet;

const TABLE: TableId = TableId(1);
const RANGE: TokenRange = TokenRange { first: Token(10), last: Token(19) };

fn host(i: u64) -> HostId {
    HostId::from_words(i, 0)
}

fn exchange(peer: u64, number: u64) -> ExchangeId {
    ExchangeId { peer: host(peer), side: ExchangeRole::Initiator, number }
}

fn peers(ids: &[u64]) -> BTreeSet<HostId> {
    ids.iter().map(|i| host(*i)).collect()
}

fn compare(times: &RepairTimes, peer: u64, now: u64) {
    times.begin(TABLE, RANGE, exchange(peer, now), Micros(now));
    times.ended(TABLE, RANGE, exchange(peer, now));
}

/// Returns the ranges in which tombstones may be purged, with their limits.
fn allowed(times: &RepairTimes) -> Vec<(TokenRange, Micros)> {
    let ranges = times.records().remove(&TABLE).unwrap_or_default().into_iter().map(|record| record.range);
    let limits = ranges.map(|range| (range, times.allowed_before(TABLE, range)));
    limits.filter(|(_, before)| *before > Micros(0)).collect()
}

#[test]
fn repair_time_is_the_minimum_over_all_peers() {
    let times = RepairTimes::default();
    let at = |ids: &[u64]| times.repaired_at(TABLE, RANGE, &peers(ids));
    assert_eq!(at(&[]), Ok(Micros(u64::MAX)), "the vnode has no other owners");
    compare(&times, 1, 100);
    compare(&times, 2, 50);
    assert_eq!(at(&[1]), Ok(Micros(100)));
    assert_eq!(at(&[1, 2]), Ok(Micros(50)));
    assert_eq!(at(&[1, 2, 3]), Err(host(3)));
    compare(&times, 2, 40);
    assert_eq!(at(&[1, 2]), Ok(Micros(50)), "an older exchange does not lower the repair time");
    let other = TokenRange { first: Token(10), last: Token(15) };
    assert_eq!(times.repaired_at(TABLE, other, &peers(&[1])), Err(host(1)));
}

#[test]
fn only_the_running_exchange_advances_the_repair_time() {
    let times = RepairTimes::default();
    let at = || times.repaired_at(TABLE, RANGE, &peers(&[1]));
    times.begin(TABLE, RANGE, exchange(1, 1), Micros(100));
    times.begin(TABLE, RANGE, exchange(1, 2), Micros(200));
    times.ended(TABLE, RANGE, exchange(1, 1));
    assert!(at().is_err(), "the first exchange was replaced by the second");
    times.ended(TABLE, RANGE, ExchangeId { side: ExchangeRole::Responder, ..exchange(1, 2) });
    assert!(at().is_err());
    times.ended(TABLE, RANGE, exchange(1, 2));
    assert_eq!(at(), Ok(Micros(200)));
    times.ended(TABLE, RANGE, exchange(1, 3));
    assert_eq!(at(), Ok(Micros(200)));
}

#[test]
fn late_tombstone_lowers_the_repair_time() {
    let times = RepairTimes::default();
    let at = |ids: &[u64]| times.repaired_at(TABLE, RANGE, &peers(ids));
    compare(&times, 1, 100);
    times.lower_to(TABLE, Token(20), Micros(5));
    times.lower_to(TABLE, Token(9), Micros(5));
    times.lower_to(TableId(2), Token(12), Micros(5));
    times.lower_to(TABLE, Token(12), Micros(150));
    assert_eq!(at(&[1]), Ok(Micros(100)));
    times.begin(TABLE, RANGE, exchange(2, 7), Micros(200));
    times.lower_to(TABLE, Token(19), Micros(80));
    times.ended(TABLE, RANGE, exchange(2, 7));
    assert_eq!((at(&[1]), at(&[2])), (Ok(Micros(80)), Ok(Micros(80))));
    compare(&times, 2, 300);
    assert_eq!(at(&[2]), Ok(Micros(300)));
}

#[test]
fn purge_limit_rises_and_falls_with_the_repair_time() {
    let times = RepairTimes::default();
    let lowered = std::sync::Arc::new(Mutex::new(Vec::new()));
    let sink = lowered.clone();
    times.on_purge_limits(Box::new(move |table, limits| sink.lock().push((table, limits))));
    compare(&times, 1, 100);
    let both = peers(&[1, 2]);
    times.allow(TABLE, RANGE, &both, Micros(90));
    assert_eq!(allowed(&times), [], "not yet repaired against the second peer");
    compare(&times, 2, 70);
    times.allow(TABLE, RANGE, &both, Micros(90));
    assert_eq!(allowed(&times), [(RANGE, Micros(70))]);
    times.allow(TABLE, RANGE, &both, Micros(60));
    assert_eq!(allowed(&times), [(RANGE, Micros(70))]);
    times.lower_to(TABLE, Token(11), Micros(70));
    assert_eq!(*lowered.lock(), []);
    times.lower_to(TABLE, Token(11), Micros(30));
    assert_eq!(*lowered.lock(), [(TABLE, vec![(RANGE, Micros(30))])]);
    times.publish(TABLE);
    assert_eq!(lowered.lock().pop(), Some((TABLE, vec![(RANGE, Micros(30))])));
    assert_eq!(times.horizon(TABLE, RANGE), Micros(70), "the purge horizon never decreases");
    times.invalidate(TABLE, &[TokenRange { first: Token(19), last: Token(30) }]);
    assert_eq!(allowed(&times), []);
    assert_eq!(times.horizon(TABLE, RANGE), Micros(70));
    assert!(times.repaired_at(TABLE, RANGE, &both).is_err());
    assert_eq!(lowered.lock().pop(), Some((TABLE, Vec::new())));
    times.allow(TABLE, RANGE, &peers(&[]), Micros(500));
    times.lower_to(TABLE, Token(11), Micros(400));
    assert_eq!(lowered.lock().pop(), Some((TABLE, vec![(RANGE, Micros(400))])), "without other owners");
    times.retain(TABLE, |_| false);
    assert_eq!(lowered.lock().pop(), Some((TABLE, Vec::new())), "the vnode is no longer tracked");
}

#[test]
fn former_members_are_discarded_and_the_purge_limit_stays() {
    let times = RepairTimes::default();
    compare(&times, 1, 100);
    compare(&times, 2, 50);
    times.allow(TABLE, RANGE, &peers(&[1, 2]), Micros(40));
    times.begin(TABLE, RANGE, exchange(2, 7), Micros(200));
    times.retain_peers(TABLE, |peer| *peer == host(1));
    times.ended(TABLE, RANGE, exchange(2, 7));
    let record = VnodeRepairRecord { range: RANGE, with: vec![(host(1), Micros(100))], horizon: Micros(40) };
    assert_eq!(times.records()[&TABLE], [record]);
    assert_eq!(allowed(&times), [(RANGE, Micros(40))]);
}

#[test]
fn repair_records_are_saved_and_restored() {
    let times = RepairTimes::default();
    compare(&times, 1, 100);
    times.allow(TABLE, RANGE, &peers(&[1]), Micros(90));
    let next = RepairTimes::default();
    next.restore(times.records());
    assert_eq!(next.records(), times.records());
    assert_eq!(allowed(&next), [], "purge limits are recomputed rather than restored");
    next.retain(TABLE, |range| range != RANGE);
    assert_eq!(next.records(), RepairRecords::new());
}

#[test]
fn a_record_that_cannot_be_restored_does_not_hide_later_ones() {
    let record = |first, last| VnodeRepairRecord {
        range: TokenRange { first: Token(first), last: Token(last) },
        with: Default::default(),
        horizon: Micros(7),
    };
    let times = RepairTimes::default();
    times.restore([(TABLE, vec![record(0, 4), record(0, 9), record(10, 19)])].into());
    assert_eq!(times.records()[&TABLE], [record(0, 4), record(10, 19)]);
}

#[test]
fn statuses_match_per_vnode_lookups() {
    let times = RepairTimes::default();
    let range = |first, last| TokenRange { first: Token(first), last: Token(last) };
    let exchange = ExchangeId { peer: host(1), side: ExchangeRole::Initiator, number: 1 };
    for tracked in [range(0, 4), range(5, 9), RANGE, range(20, 24), range(40, 49)] {
        times.begin(TABLE, tracked, exchange, Micros(100 + tracked.first.0));
        times.ended(TABLE, tracked, exchange);
        times.allow(TABLE, tracked, &peers(&[1]), Micros(50 + tracked.first.0));
    }
    // Tracked, tracked with a different end, untracked, and tracked for one of two peers.
    let owned = [(RANGE, &[1][..]), (range(20, 29), &[1]), (range(30, 39), &[]), (range(40, 49), &[1, 2])];
    let owned = owned.map(|(range, ids)| OwnedVnode { range, peers: peers(ids) });
    let alone = |vnode: &OwnedVnode| VnodeRepairStatus {
        repaired_at: times.repaired_at(TABLE, vnode.range, &vnode.peers),
        allowed_before: times.allowed_before(TABLE, vnode.range),
    };
    let statuses = times.statuses(TABLE, &owned);
    assert_eq!(statuses, owned.iter().map(alone).collect::<Vec<_>>());
    assert_eq!(statuses[0], VnodeRepairStatus { repaired_at: Ok(Micros(110)), allowed_before: Micros(60) });
}
