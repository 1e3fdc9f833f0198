//! Tests of the idempotency cache.

use super::idempotency_cache::{IdempotencyCache, STRIPE_IDS_MIN, WriteName};
use super::request_state::{CachedId, RequestEvent};
use dunlin_peers::message::claim::Claim;
use dunlin_peers::message::{FingerprintedId, RequestId, WriteMark};
use dunlin_types::codec::stable;
use dunlin_types::{Actor, Dot, Generation, HostId, Key, Micros, TableId};

fn name(id: RequestId) -> WriteName {
    WriteName::new(id, TableId(1), &Key::new("k").unwrap())
}

fn at(time: u64) -> WriteMark {
    WriteMark::Time(Micros(time))
}

fn dot(counter: u64) -> Dot {
    Dot { actor: Actor { host: HostId([7; 16]), generation: Generation(8) }, counter }
}

/// Applies an event as a restart does.
fn replay(cache: &IdempotencyCache, id: RequestId, event: RequestEvent) {
    cache.replay(&name(id).note(&event)).unwrap();
}

#[test]
fn cache_is_bounded_and_matches_table_and_key() {
    let cache = IdempotencyCache::new(2);
    for id in 0..3u8 {
        replay(&cache, [id; 16], RequestEvent::Applied(at(1)));
    }
    assert_eq!([cache.get(name([0; 16])), cache.get(name([2; 16]))], [None, Some(at(1))]);
    assert_eq!(cache.get(WriteName::new([2; 16], TableId(2), &Key::new("k").unwrap())), None);
    assert_eq!(cache.get(WriteName::new([2; 16], TableId(1), &Key::new("l").unwrap())), None);
}

#[test]
fn striped_cache_remembers_recent_ids_however_they_are_numbered() {
    let max = 4 * STRIPE_IDS_MIN as u128;
    for id_of in [u128::to_le_bytes, u128::to_be_bytes] {
        let cache = IdempotencyCache::new(max as usize);
        for n in 0..2 * max {
            replay(&cache, id_of(n), RequestEvent::Applied(at(1)));
        }
        let is_cached = |n: &u128| cache.get(name(id_of(*n))).is_some();
        assert_eq!((0..2 * max).filter(is_cached).count() as u128, max);
        assert!((max + max / 10..2 * max).all(|n| is_cached(&n)));
    }
}

#[test]
fn file_of_the_previous_release_is_loaded() {
    let key_hash: [u8; 16] = *blake3::hash(b"\x01\0\0\0\0\0\0\0k").as_bytes().first_chunk().unwrap();
    let saved = [
        ([0_u8; 16], (key_hash, WriteMark::Dot(dot(9)), None)),
        ([1; 16], (key_hash, at(5), Some(Micros(6)))),
    ];
    let cache = IdempotencyCache::new(9);
    cache.decode(&stable::encode(&saved.to_vec())).unwrap();
    assert_eq!(cache.get(name([0; 16])), Some(WriteMark::Dot(dot(9))));
    assert_eq!(cache.find(name([1; 16])), Some(CachedId::Superseded));
    assert!(cache.decode(&[1; 30]).is_err() && cache.replay(&[1; 3]).is_err());
}

#[test]
fn claim_and_revocation_survive_a_restart_until_the_write_is_stored() {
    let (cache, id) = (IdempotencyCache::new(9), [1; 16]);
    let claim = Claim { attempt: dot(3), acceptors: vec![HostId([1; 16])] };
    replay(&cache, id, RequestEvent::Revoked(dot(2)));
    replay(&cache, id, RequestEvent::Granted(claim.clone()));
    replay(&cache, id, RequestEvent::Offered(Some(at(5))));
    assert_eq!(cache.get(name(id)), Some(at(5)));
    assert_eq!(cache.change(name(id), |state| state.granted().cloned()), Some(claim));

    replay(&cache, id, RequestEvent::Stored { mark: at(5), later: None });
    cache.change(name(id), |state| {
        assert_eq!(state.granted(), None);
        assert_eq!([1, 2, 3].map(|counter| state.is_revoked(dot(counter))), [true, true, false]);
    });
}

#[test]
fn superseded_write_counts_once_it_passes_the_first_conflicting_timestamp() {
    let (cache, id) = (IdempotencyCache::new(9), [1; 16]);
    let attempt = |time: u64, held: u64| {
        replay(&cache, id, RequestEvent::Stored { mark: at(time), later: Some(Micros(held)) });
        cache.find(name(id)).unwrap() == CachedId::Superseded
    };
    assert_eq!(
        [attempt(10, 50), attempt(50, 60), attempt(51, 70), attempt(20, 80)],
        [true, true, false, false]
    );
}

#[test]
fn id_without_a_fingerprint_matches_any() {
    let id = [1; 16];
    let [first, second] = [4, 8].map(|contents| FingerprintedId::new(id, contents, None).encode());
    for (stored, asked, is_same) in
        [(id, first, true), (first, id, true), (first, first, true), (first, second, false)]
    {
        let cache = IdempotencyCache::new(9);
        replay(&cache, stored, RequestEvent::Applied(at(1)));
        let expected = if is_same { CachedId::Applied(at(1)) } else { CachedId::Reused(at(1)) };
        assert_eq!(cache.find(name(asked)), Some(expected));
    }
}

#[test]
fn drivers_share_a_derived_id() {
    let [ann, bob] = [16, 32].map(|driver| FingerprintedId::new([1; 16], 4, Some(driver)).encode());
    let cache = IdempotencyCache::new(9);
    replay(&cache, ann, RequestEvent::Applied(at(1)));
    assert_eq!(cache.find(name(bob)), None);
    replay(&cache, bob, RequestEvent::Applied(at(2)));
    assert_eq!([ann, bob].map(|id| cache.get(name(id))), [Some(at(1)), Some(at(2))]);
}
