//! Repair of keys that have the same token.

use super::{RANGE, RepairTestNode, exchange, scattered_token};
use dunlin_peers::message::repair::RepairPurpose;
use std::sync::atomic::Ordering;

const KEYS: u32 = 4000;

/// Returns the number of records that two replicas read to repair four differences, after an earlier repair.
fn records_read(token_of: fn(u32) -> u64) -> u64 {
    let (a, b) = (RepairTestNode::new(16), RepairTestNode::new(16));
    for key in 0..KEYS {
        a.put(token_of(key), key, 1);
        b.put(token_of(key), key, 1);
    }
    exchange(&a, &b, RANGE, RepairPurpose::Repair).0.unwrap();
    let scanned = || a.store.scanned.load(Ordering::Relaxed) + b.store.scanned.load(Ordering::Relaxed);
    let before = scanned();
    for (node, key) in [(&a, 500), (&b, 1500), (&a, 2500), (&b, 3500)] {
        node.put(token_of(key), key, 2);
    }
    let outcome = exchange(&a, &b, RANGE, RepairPurpose::Repair).0.unwrap();
    let read = scanned() - before;
    assert_eq!((outcome.records_differing, outcome.records_sent), (4, 2));
    assert_eq!(a.contents(), b.contents());
    read
}

#[test]
fn differences_among_keys_of_one_token_are_found_without_reading_all() {
    // A difference costs its leaf or its chunk, which is read once for its sum and once to list its keys.
    // Without chunks, both replicas would read every key of the token.
    for read in [records_read(scattered_token), records_read(|_| 42)] {
        assert!(read < u64::from(KEYS) / 4, "{read} records read");
    }
}
