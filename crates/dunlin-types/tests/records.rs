//! Laws of merging, and bytes: round trip, canonical form, hostile input.

use bytes::Bytes;
use dunlin_types::codec::Reader;
use dunlin_types::record::{Latest, SiblingSet};
use dunlin_types::row::Row;
use dunlin_types::view::{self, Joined, RecordView, join};
use dunlin_types::{Actor, Context, Dot, Generation, HostId, Micros, Record, RecordBytes, TableId, Value};
use proptest::prelude::*;

fn actor(host: u8, generation: u64) -> Actor {
    Actor { host: HostId([host; 16]), generation: Generation(generation) }
}

prop_compose! {
    fn dots()(host in 0..3u8, generation in 1..3u64, counter in 1..12u64) -> Dot {
        Dot { actor: actor(host, generation), counter }
    }
}

prop_compose! {
    fn contexts()(vector in prop::collection::vec(dots(), 0..4), single in prop::collection::vec(dots(), 0..4)) -> Context {
        let mut context = Context::new();
        vector.iter().for_each(|d| match d.counter {
            11 => context.close(d.actor),
            counter => context.advance(d.actor, counter),
        });
        single.iter().for_each(|d| context.add_dot(*d));
        context
    }
}

/// One dot is one write: what it wrote follows from it.
fn value_of(dot: Dot) -> Value {
    let seed = dot.counter + u64::from(dot.actor.host.0[0]) * 3 + dot.actor.generation.0;
    Value {
        written: Micros(seed * 1000),
        expires: seed.is_multiple_of(3).then_some(Micros(seed * 2000)),
        data: (!seed.is_multiple_of(4)).then(|| Bytes::from(vec![seed as u8; (seed % 5) as usize])),
    }
}

prop_compose! {
    fn sibling_sets()(context in contexts(), values in prop::collection::vec(dots(), 0..6)) -> SiblingSet {
        // Any set of values under any covering vector can come about.
        let mut set = SiblingSet::default();
        for dot in values {
            set.merge(&SiblingSet::detached(&Context::new(), dot, value_of(dot)));
        }
        let kept: Vec<Dot> = set.values().iter().map(|v| v.0).collect();
        let mut rest = SiblingSet::default();
        let sentinel = Dot { actor: actor(9, 1), counter: 1 };
        rest.merge(&SiblingSet::detached(&context, sentinel, value_of(sentinel)));
        rest.supersede(|dot| dot == sentinel);
        // What `rest` covers it supersedes, unless it is joined the other way round by a copy that holds it.
        if kept.len().is_multiple_of(2) { set.merge(&rest); }
        set
    }
}

fn latest() -> impl Strategy<Value = Latest> {
    (0..3u8, 0..3u64, prop::option::of(0..3u64), prop::option::of(0..3u8)).prop_map(
        |(host, written, expires, data)| {
            let value = Value {
                written: Micros(written),
                expires: expires.map(Micros),
                data: data.map(|d| vec![d; d as usize].into()),
            };
            Latest::new(HostId([host; 16]), value)
        },
    )
}

/// Writes to rows, and deletions of them.
fn rows() -> impl Strategy<Value = Latest> {
    let cells = prop::collection::btree_map(0..3u16, prop::option::of(0..3u8), 1..3);
    (0..3u8, 0..3u64, prop::option::of(0..3u64), prop::option::of(cells)).prop_map(
        |(host, written, expires, cells)| {
            let data = cells.map(|cells| {
                let cells: Vec<_> =
                    cells.into_iter().map(|(column, data)| (column, data.map(|d| vec![d].into()))).collect();
                Row::write(cells.into_iter())
            });
            Latest::row(
                HostId([host; 16]),
                &Value { written: Micros(written), expires: expires.map(Micros), data },
            )
        },
    )
}

fn records() -> impl Strategy<Value = Record> {
    prop_oneof![3 => sibling_sets().prop_map(Record::Siblings), 1 => latest().prop_map(Record::Latest), 2 => rows().prop_map(Record::Latest)]
}

fn merged(left: &Record, right: &Record) -> Record {
    let mut out = left.clone();
    out.merge(right);
    out
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(512))]

    #[test]
    fn merge_is_commutative_associative_idempotent(a in records(), b in records(), c in records()) {
        prop_assert_eq!(merged(&a, &b).to_bytes(), merged(&b, &a).to_bytes());
        prop_assert_eq!(merged(&merged(&a, &b), &c).to_bytes(), merged(&a, &merged(&b, &c)).to_bytes());
        prop_assert_eq!(&merged(&a, &a), &a);
        prop_assert_eq!(merged(&merged(&a, &b), &b), merged(&a, &b));
        prop_assert!(merged(&a, &b).written_max() <= a.written_max().max(b.written_max()));
    }

    #[test]
    fn contexts_are_sets(a in contexts(), b in contexts(), probe in dots()) {
        let mut union = a.clone();
        union.join(&b);
        prop_assert_eq!(union.covers(probe), a.covers(probe) || b.covers(probe));
        prop_assert!(union.covers_all(&a) && union.covers_all(&b));
        let mut other = b.clone();
        other.join(&a);
        prop_assert_eq!(&union, &other);
        if a.covers_all(&b) {
            prop_assert_eq!(&union, &a);
        }
        let mut grown = a.clone();
        grown.add_dot(probe);
        prop_assert!(grown.covers(probe));
        let before = Dot { actor: probe.actor, counter: probe.counter - 1 };
        prop_assert!(before.counter == 0 || grown.covers(before) == a.covers(before));
    }

    #[test]
    fn records_read_back(record in records()) {
        let bytes = record.to_bytes();
        let decoded = Record::decode(&bytes).unwrap();
        prop_assert_eq!(&decoded, &record);
        prop_assert_eq!(decoded.digest(), record.digest());
        prop_assert!(Record::decode(&bytes.slice(..bytes.len() - 1)).is_err());
        let longer: Bytes = [&bytes[..], &[0]].concat().into();
        prop_assert!(Record::decode(&longer).is_err());
    }

    #[test]
    fn damaged_records_are_refused_or_canonical(record in records(), at: prop::sample::Index, byte: u8) {
        let mut bytes = record.to_bytes().to_vec();
        let at = at.index(bytes.len());
        bytes[at] = byte;
        let bytes = Bytes::from(bytes);
        if let Ok(decoded) = Record::decode(&bytes) {
            prop_assert_eq!(decoded.to_bytes(), bytes);
        }
    }

    #[test]
    fn any_bytes_are_harmless(bytes: Vec<u8>, kind in 0..3u8) {
        let mut with_kind = vec![kind];
        with_kind.extend(&bytes);
        for bytes in [Bytes::from(bytes), Bytes::from(with_kind)] {
            if let Ok(decoded) = Record::decode(&bytes) {
                prop_assert_eq!(decoded.to_bytes(), bytes.clone());
            }
            let mut reader = Reader::new(&bytes);
            if let Ok(context) = Context::decode(&mut reader) {
                let mut again = Vec::new();
                context.encode(&mut again);
                prop_assert_eq!(&again[..], &bytes[..bytes.len() - reader.remaining()]);
            }
        }
    }

    #[test]
    fn expiry_and_tombstones_hide_values(record in records(), now in 0..40_000u64) {
        let now = Micros(now);
        let shown = record.visible(now);
        prop_assert!(shown.iter().all(|v| v.data.is_some() && v.expires.is_none_or(|at| at > now)));
        let data: Vec<_> = shown.iter().map(|v| v.data.clone()).collect();
        prop_assert!((1..data.len()).all(|i| !data[..i].contains(&data[i])), "equal values are shown once");
        prop_assert!(!record.is_tombstone() || shown.is_empty());
    }
}

#[test]
fn the_larger_of_two_latest_wins_by_time_then_deletion_then_host_then_value() {
    let make = |host: u8, written: u64, data: Option<&'static str>| {
        let value = Value { written: Micros(written), expires: None, data: data.map(Bytes::from) };
        Record::Latest(Latest::new(HostId([host; 16]), value))
    };
    let check = |smaller: Record, larger: Record| {
        assert_eq!(merged(&smaller, &larger), larger);
        assert_eq!(merged(&larger, &smaller), larger);
    };
    check(make(9, 1, Some("z")), make(0, 2, Some("a")));
    check(make(1, 2, Some("z")), make(2, 2, Some("a")));
    check(make(2, 2, Some("a")), make(2, 2, Some("b")));
    check(make(2, 2, Some("")), make(2, 2, None));
    check(make(2, 2, Some("a")), make(1, 2, None));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1024))]

    #[test]
    fn views_tell_what_records_tell(record in records()) {
        let bytes = record.to_bytes();
        let view = RecordView::parse(&bytes).unwrap();
        prop_assert_eq!(view.written_max, record.written_max());
        prop_assert_eq!(view.tombstone, record.is_tombstone());
        prop_assert_eq!(view.oldest_deletion, record.oldest_deletion());
        for now in (0..60_000).step_by(500).map(Micros) {
            prop_assert_eq!(view.gone_at.is_some_and(|at| at <= now), record.visible(now).is_empty());
            let shown = RecordBytes::of(&record).into_visible(now).unwrap();
            prop_assert_eq!(shown.iter().collect::<Vec<_>>(), record.visible(now).to_vec());
        }
        prop_assert_eq!(Record::decode_slice(&bytes).unwrap(), record);
        for cut in 0..bytes.len() {
            prop_assert!(RecordView::parse(&bytes[..cut]).is_err());
            prop_assert!(RecordBytes::new(bytes.slice(..cut)).into_visible(Micros(0)).is_err());
        }
    }

    #[test]
    fn joined_bytes_are_those_of_the_merged_record(left in records(), right in records()) {
        let (a, b) = (left.to_bytes(), right.to_bytes());
        let mut out = vec![1, 2, 3];
        let got = match join(&a, &b, &mut out).unwrap() {
            Joined::First => a.to_vec(),
            Joined::Second => b.to_vec(),
            Joined::New => out,
        };
        prop_assert_eq!(got, merged(&left, &right).to_bytes().to_vec());
    }
}

fn three_siblings() -> SiblingSet {
    let mut set = SiblingSet::default();
    for host in 1..=3 {
        let value = Value { written: Micros(5), expires: None, data: Some(vec![host; 100].into()) };
        set.write(&Context::new(), actor(host, 1), 7, value);
    }
    set
}

#[test]
fn a_copy_that_has_all_of_the_other_is_the_join_and_nothing_is_built() {
    let (old, mut new) = (three_siblings(), three_siblings());
    new.supersede(|dot| dot.actor == actor(2, 1));
    let hosts: Vec<u8> = new.values().iter().map(|(dot, _)| dot.actor.host.0[0]).collect();
    assert_eq!(hosts, [1, 3]);
    new.write(&Context::new(), actor(4, 1), 1, Value { written: Micros(6), expires: None, data: None });
    let [old, new] = [old, new].map(|set| Record::Siblings(set).to_bytes());
    assert_eq!(join(&old, &new, &mut Vec::new()), Ok(Joined::Second));
    assert_eq!(join(&new, &old, &mut Vec::new()), Ok(Joined::First));
}

#[test]
fn an_incarnation_is_not_closed_while_a_value_of_it_is_left() {
    let mut set = three_siblings();
    set.close(actor(2, 1));
    assert_eq!(set, three_siblings());
}

#[test]
fn entries_that_come_twice_and_values_that_were_not_seen_are_refused() {
    // Of one host and generation, by their counters; the values are deletions.
    let decodes = |vector: &[u8], dots: &[u8], values: &[u8]| {
        let mut bytes = vec![Record::SIBLINGS];
        for (counters, value) in [(vector, &[][..]), (dots, &[]), (values, &[0, 1])] {
            bytes.push(counters.len() as u8);
            bytes.extend(counters.iter().flat_map(|counter| [&[9; 16][..], &[1, *counter], value].concat()));
        }
        assert_eq!(view::check(&bytes).is_ok(), Record::decode_slice(&bytes).is_ok());
        view::check(&bytes).is_ok()
    };
    assert!(decodes(&[2], &[4, 6], &[2, 4]));
    assert!(!decodes(&[2, 3], &[], &[]) && !decodes(&[2], &[4, 4], &[]));
    assert!(!decodes(&[2], &[4], &[4, 4]) && !decodes(&[2], &[4], &[3]));
}

#[test]
fn a_record_weighs_about_what_its_bytes_do() {
    let mut set = three_siblings();
    let value = set.values()[0].1.clone();
    set.merge(&SiblingSet::detached(&Context::new(), Dot { actor: actor(4, 1), counter: 9 }, value.clone()));
    for (record, is_latest) in
        [(Record::Siblings(set), false), (Record::Latest(Latest::new(HostId([1; 16]), value)), true)]
    {
        let bytes = RecordBytes::of(&record);
        assert_eq!((bytes.as_slice(), bytes.is_latest()), (&record.to_bytes()[..], is_latest));
        assert!(record.weight().abs_diff(bytes.length()) <= bytes.length() / 30, "{record:?}");
    }
}

#[test]
fn a_record_without_any_value_is_never_forgotten() {
    let mut set = three_siblings();
    set.supersede(|_| true);
    assert!(!set.seen().is_empty() && Context::new().is_empty());
    assert_eq!(RecordBytes::of(&Record::Siblings(set)).view().unwrap().forgettable_at(), None);
}

#[test]
fn writers_stay_apart_in_a_table_that_their_rows_come_back_to() {
    for table in [0, u64::MAX] {
        let hosts: std::collections::BTreeSet<HostId> = (0..128u8)
            .map(|bit| HostId((1u128 << bit).to_be_bytes()))
            .flat_map(|host| {
                let dot = Dot { actor: Actor { host, generation: Generation(1) }, counter: 1 };
                let set = SiblingSet::detached(&Context::new(), dot, value_of(dot));
                [host, set.of_table(TableId(table)).values()[0].0.actor.host]
            })
            .collect();
        assert_eq!(hosts.len(), 256);
    }
}

#[test]
fn what_is_no_record_says_what_was_expected() {
    let errors = [serde_json::from_str::<Record>("1").err(), serde_json::from_str::<RecordBytes>("1").err()];
    assert!(errors.into_iter().all(|error| error.unwrap().to_string().contains("bytes of a record")));
}
