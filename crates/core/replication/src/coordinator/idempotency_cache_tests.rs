//! Tests of the idempotency cache.

use super::idempotency_cache::{CachedId, IdempotencyCache, STRIPE_IDS_MIN};
use dunlin_peers::message::{FingerprintedId, IdempotentWrite, WriteMark};
use dunlin_types::codec::ByteReader;
use dunlin_types::{Actor, Dot, Generation, HostId, Key, Micros, TableId};

#[test]
fn cache_is_bounded_and_matches_table_and_key() {
    let cache = IdempotencyCache::new(2);
    let key = Key::new("k").unwrap();
    for id in 0..3u8 {
        cache.record(IdempotentWrite { id: [id; 16], mark: WriteMark::Time(Micros(1)) }, TableId(1), &key);
    }
    assert_eq!(cache.get([0; 16], TableId(1), &key), None);
    assert!(cache.get([2; 16], TableId(1), &key).is_some());
    assert_eq!(cache.get([2; 16], TableId(2), &key), None);
    assert_eq!(cache.get([2; 16], TableId(1), &Key::new("l").unwrap()), None);
}

#[test]
fn striped_cache_remembers_recent_ids_however_they_are_numbered() {
    let (max, key) = (4 * STRIPE_IDS_MIN as u128, Key::new("k").unwrap());
    for id_of in [u128::to_le_bytes, u128::to_be_bytes] {
        let cache = IdempotencyCache::new(max as usize);
        for n in 0..2 * max {
            cache.record(
                IdempotentWrite { id: id_of(n), mark: WriteMark::Time(Micros(1)) },
                TableId(1),
                &key,
            );
        }
        assert_eq!(ByteReader::from_slice(&cache.encode()).varint("entries"), Ok(max as u64));
        assert!((max + max / 10..2 * max).all(|n| cache.get(id_of(n), TableId(1), &key).is_some()));
    }
}

#[test]
fn encoded_cache_is_restored() {
    let (before, key) = (IdempotencyCache::new(9), Key::new("k").unwrap());
    let actor = Actor { host: HostId([7; 16]), generation: Generation(8) };
    let marks =
        [WriteMark::Time(Micros(5)), WriteMark::Dot(Dot { actor, counter: 9 }), WriteMark::Time(Micros(6))];
    for (id, mark) in (0..).zip(marks) {
        before.record(IdempotentWrite { id: [id; 16], mark }, TableId(1), &key);
    }
    let after = IdempotencyCache::new(9);
    after.decode(&before.encode()).unwrap();
    let cached = |id: u8| after.get([id; 16], TableId(1), &key).map(|write| write.mark);
    assert_eq!([cached(0), cached(1), cached(2)], [Some(marks[0]), Some(marks[1]), Some(marks[2])]);
    assert!(after.decode(&[1; 30]).is_err());
    assert_eq!(after.encode(), before.encode());
}

#[test]
fn superseded_write_counts_once_it_passes_the_first_conflicting_timestamp() {
    let (cache, key, id) = (IdempotencyCache::new(9), Key::new("k").unwrap(), [1; 16]);
    let attempt = |at: u64, held: u64| {
        cache.record_with_conflict(
            IdempotentWrite { id, mark: WriteMark::Time(Micros(at)) },
            TableId(1),
            &key,
            Some(Micros(held)),
        );
        let restarted = IdempotencyCache::new(9);
        restarted.decode(&cache.encode()).unwrap();
        matches!(restarted.find(id, TableId(1), &key).unwrap(), CachedId::Superseded)
    };
    assert_eq!(
        [attempt(10, 50), attempt(50, 60), attempt(51, 70), attempt(20, 80)],
        [true, true, false, false]
    );
}

#[test]
fn id_without_a_fingerprint_matches_any_also_after_a_restart() {
    let (key, id, mark) = (Key::new("k").unwrap(), [1; 16], WriteMark::Time(Micros(1)));
    let [first, second] = [4, 8].map(|contents| FingerprintedId::new(id, contents, None).encode());
    for (stored, asked, is_same) in
        [(id, first, true), (first, id, true), (first, first, true), (first, second, false)]
    {
        let (cache, restarted) = (IdempotencyCache::new(9), IdempotencyCache::new(9));
        cache.record(IdempotentWrite { id: stored, mark }, TableId(1), &key);
        restarted.decode(&cache.encode()).unwrap();
        let found = restarted.find(asked, TableId(1), &key).unwrap();
        assert_eq!(matches!(found, CachedId::Applied(_)), is_same);
    }
}

#[test]
fn drivers_share_a_derived_id_and_retry_across_an_upgrade() {
    let (key, id) = (Key::new("k").unwrap(), [1; 16]);
    let [ann, bob] = [16, 32].map(|driver| FingerprintedId::new(id, 4, Some(driver)).encode());
    let write = |id, at| IdempotentWrite { id, mark: WriteMark::Time(Micros(at)) };

    let cache = IdempotencyCache::new(9);
    cache.record(write(ann, 1), TableId(1), &key);
    assert!(cache.find(bob, TableId(1), &key).is_none());
    cache.record(write(bob, 2), TableId(1), &key);
    assert_eq!(
        [ann, bob].map(|id| cache.get(id, TableId(1), &key)),
        [write(ann, 1), write(bob, 2)].map(Some)
    );

    for (stored, asked) in [(id, ann), (ann, id)] {
        let cache = IdempotencyCache::new(9);
        cache.record(write(stored, 1), TableId(1), &key);
        assert_eq!(cache.get(asked, TableId(1), &key), Some(write(asked, 1)));
    }
}
