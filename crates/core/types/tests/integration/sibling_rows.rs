//! The rows that reads show of concurrent writes, the encoding of cell maps, and what purging knows of them.

use crate::cell_history::{A, B, MAP, Place, X, Y, actor, changes, place_of, table};
use dunlin_types::random::SeededRng;
use dunlin_types::record::row::Row;
use dunlin_types::record::{SiblingSet, own_row};
use dunlin_types::{Context, Dot, DotInterval, Micros, Record, RecordBytes, RecordValue};
use std::collections::BTreeSet;

const NOW: Micros = Micros(50);

/// Returns `set` after a partial write through `host` at the time `at`, which has seen `seen`.
pub fn update(
    set: &SiblingSet,
    seen: &Context,
    (host, at): (u8, u64),
    places: &[(Place, Option<u8>)],
) -> SiblingSet {
    expiring(set, seen, (host, at, None), places)
}

fn expiring(
    set: &SiblingSet,
    seen: &Context,
    (host, at, expires): (u8, u64, Option<u64>),
    places: &[(Place, Option<u8>)],
) -> SiblingSet {
    let mut set = set.clone();
    let dot = Dot { actor: actor(host), counter: at };
    set.change(&table(), seen, (dot, &changes(places, at, expires.map(Micros))), (NOW, Micros(10))).unwrap();
    set.cover(DotInterval { actor: dot.actor, first: 1, last: at });
    set
}

/// Returns the record of a whole write that has seen nothing.
pub fn whole(host: u8, at: u64, places: &[(Place, Option<u8>)]) -> SiblingSet {
    let dot = Dot { actor: actor(host), counter: at };
    SiblingSet::detached(&Context::new(), dot, own_row(&table(), dot, changes(places, at, None)).unwrap())
}

pub fn merged(sets: &[&SiblingSet]) -> SiblingSet {
    let mut all = SiblingSet::default();
    for set in sets {
        all.merge(set);
    }
    all
}

fn values(row: &Row) -> Vec<(Place, u8)> {
    row.cells().iter().filter_map(|cell| Some((place_of(cell), cell.value.visible(NOW)?[0]))).collect()
}

pub fn shown(set: &SiblingSet) -> Vec<Vec<(Place, u8)>> {
    set.rows(NOW).iter().map(values).filter(|row| !row.is_empty()).collect()
}

#[test]
fn conflict_stays_until_its_place_is_set() {
    let first = whole(0, 1, &[(A, Some(1)), (B, Some(1))]);
    let [one, other] = [2, 3].map(|value| update(&first, first.seen(), (value, 2), &[(A, Some(value))]));
    let both = merged(&[&one, &other]);
    let later = update(&both, both.seen(), (0, 3), &[(B, Some(5))]);
    assert_eq!(shown(&later), [[(A, 2), (B, 5)], [(A, 3), (B, 5)]]);
    assert!(later.has_conflict(NOW));
    assert_eq!(shown(&update(&later, later.seen(), (0, 4), &[(A, Some(4))])), [[(A, 4), (B, 5)]]);
}

#[test]
fn concurrent_assignments_keep_their_own_elements_and_share_later_ones() {
    let both =
        merged(&[&whole(0, 1, &[(MAP, None), (X, Some(1))]), &whole(1, 2, &[(MAP, None), (Y, Some(2))])]);
    let added = update(&both, both.seen(), (0, 3), &[((3, 9), Some(9))]);
    assert_eq!(shown(&added), [[(X, 1), ((3, 9), 9)], [(Y, 2), ((3, 9), 9)]]);
    assert_eq!(values(&Row::reduce(added.rows(NOW), NOW)), [(Y, 2), ((3, 9), 9)]);
}

#[test]
fn reduced_row_prefers_elements_to_a_later_empty_assignment() {
    let both = merged(&[&whole(0, 1, &[(MAP, None), (X, Some(1))]), &whole(1, 2, &[(MAP, None)])]);
    assert_eq!(values(&Row::reduce(both.rows(NOW), NOW)), [(X, 1)]);
}

#[test]
fn equal_or_expired_values_are_no_conflict() {
    let first = whole(0, 1, &[(A, Some(1))]);
    let again = update(&first, &Context::new(), (1, 2), &[(A, Some(1))]);
    let expired = expiring(&again, &Context::new(), (1, 3, Some(20)), &[(A, Some(7))]);
    assert_eq!(expired.rows(NOW).len(), 2);
    assert!(!expired.has_conflict(NOW));
}

#[test]
fn write_drops_only_the_cells_that_expired_before_its_horizon() {
    let mut set = whole(0, 1, &[(A, Some(1))]);
    for (at, expires, place) in [(2, 9, X), (3, 10, Y), (4, 99, B)] {
        set = expiring(&set, set.seen(), (0, at, Some(expires)), &[(place, Some(1))]);
    }
    assert_eq!(Vec::from_iter(set.cells(NOW).unwrap().iter().map(|(_, cell)| place_of(cell))), [A, B, Y]);
}

#[test]
fn removals_and_renewals_count_as_deletions_but_the_cells_that_a_write_carries_do_not() {
    let times = |set: &SiblingSet| {
        let view = RecordBytes::from_record(&Record::Siblings(set.clone())).view().unwrap();
        (view.oldest_deletion.map(|at| at.0), view.purgeable_at().map(|at| at.0))
    };
    let first = expiring(&SiblingSet::default(), &Context::new(), (0, 1, Some(60)), &[(X, Some(1))]);
    let added = update(&first, first.seen(), (0, 2), &[(Y, Some(1))]);
    assert_eq!(times(&added), (None, None));
    assert_eq!(times(&update(&added, added.seen(), (0, 3), &[(Y, None)])), (Some(3), Some(60)));

    let mut renewed = added;
    renewed.renew(&table(), (Dot { actor: actor(9), counter: 4 }, Micros(4)), Some(Micros(70)), NOW).unwrap();
    assert_eq!(times(&renewed), (Some(4), Some(70)));
}

#[test]
fn unknown_old_writes_are_forgotten_without_being_removed_elsewhere() {
    let old = update(&SiblingSet::default(), &Context::new(), (0, 1), &[(A, Some(1))]);
    let mut hint = update(&old, old.seen(), (0, 20), &[(B, Some(2))]);
    let mut known = hint.clone();
    known.forget_unknown(old.seen(), Micros(10));
    assert_eq!(known, hint);

    hint.forget_unknown(&Context::new(), Micros(10));
    assert_eq!(shown(&hint), [[(B, 2)]]);
    assert_eq!(shown(&merged(&[&hint, &old])), [[(A, 1), (B, 2)]]);
}

#[test]
fn cell_map_has_its_documented_encoding() {
    let first = whole(0, 1, &[(A, Some(7))]);
    let mut set = update(&first, &Context::new(), (1, 3), &[(A, Some(8)), (X, Some(9))]);
    set.renew(&table(), (Dot { actor: actor(2), counter: 5 }, Micros(5)), None, NOW).unwrap();
    assert_eq!(
        set.values(),
        [(Dot { actor: actor(2), counter: 5 }, RecordValue::stamp(Micros(5), Some(Micros(0))))]
    );

    let map: [&[u8]; 10] = [
        // Two actors.
        &[34],
        &[1; 16],
        &[1],
        &[2; 16],
        &[1],
        // The first row has `a` of the earlier write and the element, and their dots.
        &[1, 3, 31, 0, 2, 1, 3, 1],
        &[0; 16],
        &[1, 7, 3, 16, 5, 1, 1, 1, 1, 9],
        &[5, 1, 2, 5, 2, 4],
        // The second has `a` of the later write.
        &[1, 3, 6, 0, 1, 1, 1, 1, 8, 3, 3, 6, 5],
    ];
    let bytes = Record::Siblings(set).to_bytes();
    assert_eq!(bytes[bytes.len().saturating_sub(map.concat().len())..], map.concat());
}

#[test]
fn one_different_element_of_a_large_map_is_merged_wherever_it_is() {
    let mut first = SiblingSet::default();
    for key in 1..=120 {
        first = update(&first, first.seen(), (key % 2, u64::from(key)), &[((3, 2 * key), Some(1))]);
    }
    let all = shown(&first).remove(0);
    for key in 1..=241 {
        let place = (3, key);
        for value in [None, Some(1), Some(2)] {
            let changed = update(&first, first.seen(), (0, 200), &[(place, value)]);
            assert_eq!(
                [merged(&[&first, &changed]), merged(&[&changed, &first])],
                [changed.clone(), changed.clone()]
            );

            // Neither record has both changes.
            let other = update(&first, first.seen(), (1, 200), &[((3, 242 - key), None)]);
            let mut expected = all.clone();
            expected.retain(|(at, _)| ![place, (3, 242 - key)].contains(at));
            expected.extend(value.map(|value| (place, value)));
            expected.sort_unstable();
            assert_eq!(shown(&merged(&[&changed, &other])), [expected], "{key}, {value:?}");
        }
    }
}

#[test]
fn large_maps_with_a_common_past_merge_like_their_cells() {
    let mut rng = SeededRng::new(7, 0u64);
    let cells = |set: &SiblingSet| {
        let all = set.cells(NOW).unwrap();
        BTreeSet::from_iter(all.iter().map(|(dot, cell)| (place_of(cell), dot)))
    };
    let mut replicas = [SiblingSet::default(), SiblingSet::default()];
    for at in 1..1500 {
        let host = u8::from(rng.chance(0.5));
        let own = &mut replicas[usize::from(host)];
        let place = (3, u8::try_from(rng.between(1, 200)).unwrap());
        let expires = rng.chance(0.1).then_some(1000 + at);
        let value = rng.chance(0.8).then_some(host);
        *own = expiring(own, own.seen(), (host, at, expires), &[(place, value)]);
        if rng.chance(0.02) {
            let dot = Dot { actor: actor(2), counter: at };
            own.renew(&table(), (dot, Micros(at)), Some(Micros(3000 + at)), NOW).unwrap();
        } else if rng.chance(0.5) {
            continue;
        }

        let (before, both) = (replicas.each_ref().map(cells), merged(&replicas.each_ref()));
        let stays = |cell: &(Place, Dot)| {
            (0..2).all(|at| before[at].contains(cell) || !replicas[at].seen().covers(cell.1))
        };
        let expected = BTreeSet::from_iter(before.iter().flatten().copied().filter(stays));
        assert_eq!(cells(&both), expected, "at {at}");
        assert_eq!(merged(&[&replicas[1], &replicas[0]]), both, "at {at}");
        replicas = [both.clone(), both];
    }
}
