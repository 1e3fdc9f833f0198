//! Repair of tombstones and expired cells, which replicas purge and trim at different times.

use super::{RANGE, RepairTestNode, TABLE, exchange};
use crate::exchange::initiator::RepairOutcome;
use dunlin_peers::message::repair::{RECORDS_MAX, RepairPurpose};
use dunlin_peers::store::ReplicaStore;
use dunlin_testkit::run;
use dunlin_types::record::LwwRecord;
use dunlin_types::record::row::Row;
use dunlin_types::record::trim::trim_expired;
use dunlin_types::{Durability, HostId, Key, KeyRef, Micros, Record, RecordBytes, RecordValue};
use std::sync::Arc;

#[test]
fn purged_tombstone_is_not_sent_back() {
    for (before, is_sent) in [(5, true), (10, true), (11, false)] {
        let (a, b) = (RepairTestNode::new(100), RepairTestNode::new(100));
        b.purged(before);
        a.delete(1, 1, 10);
        a.put(2, 2, 3);
        b.put(3, 3, 3);
        let outcome = exchange(&a, &b, RANGE, RepairPurpose::Repair).0.unwrap();
        assert_eq!(outcome.records_received, 1);
        assert_eq!(outcome.records_sent, 1 + u64::from(is_sent), "horizon {before}");
        assert_eq!(exchange(&a, &b, RANGE, RepairPurpose::Repair).0.unwrap(), RepairOutcome::default());
    }
}

#[test]
fn purgeable_tombstones_on_both_sides_are_not_exchanged() {
    let (a, b) = (RepairTestNode::new(100), RepairTestNode::new(100));
    b.purged(20);
    a.delete(1, 1, 10);
    b.delete(1, 1, 11);
    a.put(1, 2, 3);
    let outcome = exchange(&a, &b, RANGE, RepairPurpose::Repair).0.unwrap();
    assert_eq!((outcome.records_sent, outcome.records_received), (1, 0));
}

#[test]
fn tombstone_older_than_the_horizon_still_deletes_an_older_value() {
    for from_a in [true, false] {
        let (a, b) = (RepairTestNode::new(100), RepairTestNode::new(100));
        let (one, other) = if from_a { (&a, &b) } else { (&b, &a) };
        b.purged(20);
        one.delete(1, 1, 10);
        other.put(1, 1, 8);
        exchange(&a, &b, RANGE, RepairPurpose::Repair).0.unwrap();
        assert_eq!(a.contents(), b.contents());
        assert!(a.contents().values().all(Record::is_tombstone));
    }
}

#[test]
fn no_record_is_held_back_while_an_earlier_batch_is_sent() {
    let (a, b) = (Arc::new(RepairTestNode::new(1000)), RepairTestNode::new(1000));
    let keys = 0..u32::try_from(RECORDS_MAX).unwrap() + 10;
    for key in keys.clone() {
        a.put(1, key, 1);
    }
    let sender = a.clone();
    *b.on_store.lock() = Some(Box::new(move || keys.for_each(|key| sender.delete(1, key, 2))));
    exchange(&a, &b, RANGE, RepairPurpose::Repair).0.unwrap();
    let live = b.contents().values().filter(|record| !record.is_tombstone()).count();
    assert_eq!(live, RECORDS_MAX, "only the first batch was read before the deletions");
}

#[test]
fn replicas_compare_equal_whether_or_not_expired_cells_are_trimmed() {
    let cell = |column, expires: Option<u64>| {
        let data = Some(Row::encode_write([(column, Some("data".into()))].into_iter()));
        let value = RecordValue { written: Micros(10), expires: expires.map(Micros), data };
        Record::Latest(LwwRecord::row(HostId([1; 16]), &value))
    };
    let mut row = cell(1, None);
    row.merge(&cell(2, Some(20)));
    let trimmed = trim_expired(&row.to_bytes(), Micros(30)).unwrap().unwrap();
    let (a, b, key) = (RepairTestNode::new(8), RepairTestNode::new(8), Key::new("k").unwrap());
    for (node, record) in [(&a, RecordBytes::from_record(&row)), (&b, RecordBytes::new(trimmed))] {
        run(node.store.merge(
            KeyRef::new(TABLE, RANGE.first, &key),
            &record.checked().unwrap(),
            Durability::Synced,
        ))
        .unwrap();
    }
    assert_eq!(exchange(&a, &b, RANGE, RepairPurpose::Repair).0, Ok(RepairOutcome::default()));
    // A real difference in the same leaf moves only its own record.
    b.put(RANGE.first.0, 1, 40);
    let outcome = exchange(&a, &b, RANGE, RepairPurpose::Repair).0.unwrap();
    assert_eq!((outcome.records_received, outcome.records_sent), (1, 0));
}
