//! Tests of the merge laws and of the record encoding: round trips, canonical form and hostile input.

use bytes::Bytes;
use dunlin_types::codec::ByteReader;
use dunlin_types::record::raw::{self, JoinResult, RecordView, join};
use dunlin_types::record::row::Row;
use dunlin_types::record::{LwwRecord, SiblingSet};
use dunlin_types::{
    Actor, CheckedRecord, Context, Dot, DotInterval, Generation, HostId, Micros, Record, RecordBytes,
    RecordValue, TableId,
};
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
        for d in &vector {
            match d.counter {
                11 => context.close(d.actor),
                counter => context.advance(d.actor, counter),
            }
        }
        for d in &single {
            context.add_dot(*d);
        }
        context
    }
}

/// Derives a value from its dot, so that the same dot always has the same value.
fn value_of(dot: Dot) -> RecordValue {
    let seed = dot.counter + u64::from(dot.actor.host.0[0]) * 3 + dot.actor.generation.0;
    RecordValue {
        written: Micros(seed * 1000),
        expires: seed.is_multiple_of(3).then_some(Micros(seed * 2000)),
        data: (!seed.is_multiple_of(4)).then(|| Bytes::from(vec![seed as u8; (seed % 5) as usize])),
    }
}

prop_compose! {
    fn sibling_sets()(context in contexts(), values in prop::collection::vec(dots(), 0..6)) -> SiblingSet {
        // Any set of values is reachable under any version vector that covers them.
        let mut set = SiblingSet::default();
        for dot in values {
            set.merge(&SiblingSet::detached(&Context::new(), dot, value_of(dot)));
        }
        let kept: Vec<Dot> = set.values().iter().map(|v| v.0).collect();
        let mut rest = SiblingSet::default();
        let sentinel = Dot { actor: actor(9, 1), counter: 1 };
        rest.merge(&SiblingSet::detached(&context, sentinel, value_of(sentinel)));
        rest.supersede(|dot| dot == sentinel);
        // Merging `rest` supersedes the values it covers; do so in half of the cases.
        if kept.len().is_multiple_of(2) { set.merge(&rest); }
        set
    }
}

fn latest() -> impl Strategy<Value = LwwRecord> {
    (1..4u8, 0..3u64, prop::option::of(0..3u64), prop::option::of(0..3u8)).prop_map(
        |(host, written, expires, data)| {
            let value = RecordValue {
                written: Micros(written),
                expires: expires.map(Micros),
                data: data.map(|d| vec![d; d as usize].into()),
            };
            LwwRecord::new(HostId([host; 16]), value)
        },
    )
}

/// Generates row writes and row tombstones.
fn rows() -> impl Strategy<Value = LwwRecord> {
    let cells = prop::collection::btree_map(0..3u16, prop::option::of(0..3u8), 1..3);
    (1..4u8, 0..3u64, prop::option::of(0..3u64), prop::option::of(cells)).prop_map(
        |(host, written, expires, cells)| {
            let data = cells.map(|cells| {
                let cells: Vec<_> =
                    cells.into_iter().map(|(column, data)| (column, data.map(|d| vec![d].into()))).collect();
                Row::encode_write(cells.into_iter())
            });
            LwwRecord::row(
                HostId([host; 16]),
                &RecordValue { written: Micros(written), expires: expires.map(Micros), data },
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

/// Returns what [`RecordView::oldest_deletion`] must be, from the decoded record. The cells of a row have their own tests.
pub fn oldest_deletion(record: &Record) -> Option<Micros> {
    let of = |value: &RecordValue| match value.data {
        None => Some(value.written),
        Some(_) => value.expires.map(|at| at.max(value.written)),
    };
    let view = record.with_bytes(RecordView::parse).unwrap();
    match record {
        Record::Siblings(set) => set.values().iter().filter_map(|(_, value)| of(value)).min(),
        Record::Latest(_) => view.oldest_deletion,
        Record::RangeTombstones(ranges) => {
            let local_deletion_time = view.dead_at.unwrap();
            ranges.intervals().iter().map(|(_, written)| local_deletion_time.max(*written)).min()
        }
        Record::Paxos(_) => record.is_tombstone().then(|| record.written_max()),
        Record::Bundle(bundle) => bundle.records().filter_map(oldest_deletion).min(),
    }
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
    fn contexts_behave_like_sets(a in contexts(), b in contexts(), probe in dots()) {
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
    fn intervals_cover_exactly_their_dots_in_one_form(added in prop::collection::vec((dots(), 0..4u64), 0..8)) {
        let mut by_interval = Context::new();
        let mut expected = std::collections::BTreeSet::new();
        for (Dot { actor, counter: first }, more) in added {
            by_interval.add_interval(DotInterval { actor, first, last: first + more });
            expected.extend((first..=first + more).map(|counter| Dot { actor, counter }));
        }

        let mut by_dot = Context::new();
        for dot in expected.iter().rev() {
            by_dot.add_dot(*dot);
            for probe in (1..16).map(|counter| Dot { counter, ..*dot }) {
                prop_assert_eq!(by_interval.covers(probe), expected.contains(&probe));
            }
            prop_assert!(by_interval.covers_all(&by_dot));
            prop_assert_eq!(by_dot.covers_all(&by_interval), Some(dot) == expected.first());
        }
        prop_assert_eq!(by_interval, by_dot);
    }

    #[test]
    fn records_round_trip(record in records()) {
        let bytes = record.to_bytes();
        let decoded = Record::decode(&bytes).unwrap();
        prop_assert_eq!(&decoded, &record);
        prop_assert_eq!(RecordBytes::from_record(&decoded).digest(), RecordBytes::from_record(&record).digest());
        prop_assert!(Record::decode(&bytes.slice(..bytes.len() - 1)).is_err());
        let longer: Bytes = [&bytes[..], &[0]].concat().into();
        prop_assert!(Record::decode(&longer).is_err());
    }

    #[test]
    fn corrupt_records_are_rejected_or_canonical(record in records(), at: prop::sample::Index, byte: u8) {
        let mut bytes = record.to_bytes().to_vec();
        let at = at.index(bytes.len());
        bytes[at] = byte;
        let bytes = Bytes::from(bytes);
        if let Ok(decoded) = Record::decode(&bytes) {
            prop_assert_eq!(decoded.to_bytes(), bytes);
        }
    }

    #[test]
    fn arbitrary_bytes_are_rejected_or_canonical(bytes: Vec<u8>, kind in 0..3u8) {
        let mut with_kind = vec![kind];
        with_kind.extend(&bytes);
        for bytes in [Bytes::from(bytes), Bytes::from(with_kind)] {
            if let Ok(decoded) = Record::decode(&bytes) {
                prop_assert_eq!(decoded.to_bytes(), bytes.clone());
            }
            let mut reader = ByteReader::new(&bytes);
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
        prop_assert!(!record.is_tombstone() || shown.is_empty());
    }
}

#[test]
fn last_write_wins_orders_by_time_then_tombstone_then_host_then_value() {
    let make = |host: u8, written: u64, data: Option<&'static str>| {
        let value = RecordValue { written: Micros(written), expires: None, data: data.map(Bytes::from) };
        Record::Latest(LwwRecord::new(HostId([host; 16]), value))
    };
    let check = |smaller: Record, larger: Record| {
        assert_eq!(merged(&smaller, &larger), larger);
        assert_eq!(merged(&larger, &smaller), larger);
    };
    check(make(9, 1, Some("z")), make(1, 2, Some("a")));
    check(make(1, 2, Some("z")), make(2, 2, Some("a")));
    check(make(2, 2, Some("a")), make(2, 2, Some("b")));
    check(make(2, 2, Some("")), make(2, 2, None));
    check(make(2, 2, Some("a")), make(1, 2, None));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1024))]

    #[test]
    fn record_view_agrees_with_the_decoded_record(record in records()) {
        let bytes = record.to_bytes();
        let view = RecordView::parse(&bytes).unwrap();
        prop_assert_eq!(view.written_max, record.written_max());
        prop_assert_eq!(view.tombstone, record.is_tombstone());
        prop_assert_eq!(view.oldest_deletion, oldest_deletion(&record));
        prop_assert_eq!(CheckedRecord::parse(&bytes).map(|checked| *checked.view()), Ok(view));
        prop_assert_eq!(record.with_checked(|checked| (*checked.view(), checked.bytes() == bytes)), Ok((view, true)));
        prop_assert_eq!(raw::written_max(&bytes), Ok(view.written_max));
        for now in (0..60_000).step_by(500).map(Micros) {
            prop_assert_eq!(view.dead_at.is_some_and(|at| at <= now), record.visible(now).is_empty());
            let mut live = Vec::new();
            raw::for_each_value(&bytes, |value| live.extend(value.data.filter(|_| value.is_live(now)))).unwrap();
            prop_assert_eq!(live, record.visible(now).iter().filter_map(|value| value.data.as_deref()).collect::<Vec<_>>());
        }
        prop_assert_eq!(Record::decode_slice(&bytes).unwrap(), record);
        for cut in 0..bytes.len() {
            prop_assert!(RecordView::parse(&bytes[..cut]).is_err());
            prop_assert!(CheckedRecord::parse(&bytes[..cut]).is_err() && raw::written_max(&bytes[..cut]).is_err());
            prop_assert!(raw::for_each_value(&bytes[..cut], drop).is_err());
        }
    }

    #[test]
    fn joining_bytes_matches_merging_records(left in records(), right in records()) {
        let (a, b) = (left.to_bytes(), right.to_bytes());
        let mut out = vec![1, 2, 3];
        let got = match join(&a, &b, &mut out).unwrap() {
            JoinResult::First => a.to_vec(),
            JoinResult::Second => b.to_vec(),
            JoinResult::New => out,
        };
        prop_assert_eq!(got, merged(&left, &right).to_bytes().to_vec());
    }

    #[test]
    fn checked_record_joins_like_its_bytes(stored in records(), other in records(), dot in dots(), context in contexts()) {
        // A write that has read the stored record, and one that has read something else.
        let writes = [stored.context(), context].map(|seen| Record::Siblings(SiblingSet::detached(&seen, dot, value_of(dot))));
        for write in writes.into_iter().chain([other, stored.clone()]) {
            let (stored, write) = (stored.to_bytes(), write.to_bytes());
            let (mut out, mut expected) = (vec![1, 2, 3], Vec::new());
            let joined = CheckedRecord::parse(&write).unwrap().entries()[0].join_into(&stored, &mut out);
            prop_assert_eq!(joined, join(&stored, &write, &mut expected));
            prop_assert_eq!(out, expected);
        }
    }
}

fn three_siblings() -> SiblingSet {
    let mut set = SiblingSet::default();
    for host in 1..=3 {
        let value = RecordValue { written: Micros(5), expires: None, data: Some(vec![host; 100].into()) };
        set.write(&Context::new(), actor(host, 1), 7, value);
    }
    set
}

#[test]
fn join_returns_the_dominating_input_without_encoding() {
    let (old, mut new) = (three_siblings(), three_siblings());
    new.supersede(|dot| dot.actor == actor(2, 1));
    let hosts: Vec<u8> = new.values().iter().map(|(dot, _)| dot.actor.host.0[0]).collect();
    assert_eq!(hosts, [1, 3]);
    new.write(&Context::new(), actor(4, 1), 1, RecordValue { written: Micros(6), expires: None, data: None });
    let [old, new] = [old, new].map(|set| Record::Siblings(set).to_bytes());
    assert_eq!(join(&old, &new, &mut Vec::new()), Ok(JoinResult::Second));
    assert_eq!(join(&new, &old, &mut Vec::new()), Ok(JoinResult::First));
}

#[test]
fn write_replaces_siblings_without_reading_them_only_if_it_has_seen_them_all() {
    let stored = Record::Siblings(three_siblings()).to_bytes();
    // Reading the last sibling would fail.
    let truncated = &stored[..stored.len() - 1];
    let join_after = |counter| {
        let mut seen = Context::new();
        for host in 1..=3 {
            seen.advance(actor(host, 1), counter);
        }
        let dot = Dot { actor: actor(4, 1), counter: 1 };
        let write = Record::Siblings(SiblingSet::detached(&seen, dot, value_of(dot))).to_bytes();
        CheckedRecord::parse(&write).unwrap().entries()[0].join_into(truncated, &mut Vec::new()).ok()
    };
    assert_eq!([6, 7, 8].map(join_after), [None, Some(JoinResult::Second), Some(JoinResult::Second)]);
}

#[test]
fn records_that_differ_have_different_digests() {
    let digest = |set| RecordBytes::from_record(&Record::Siblings(set)).digest();
    assert_ne!(digest(three_siblings()), digest(SiblingSet::default()));
}

#[test]
fn incarnation_is_not_closed_while_one_of_its_siblings_remains() {
    let mut set = three_siblings();
    set.close(actor(2, 1));
    assert_eq!(set, three_siblings());
}

#[test]
fn duplicate_entries_and_uncovered_siblings_are_rejected() {
    // The arguments are counters of one actor; all values are tombstones.
    let decodes = |vector: &[u8], dots: &[u8], values: &[u8]| {
        let mut bytes = vec![Record::SIBLINGS];
        for (counters, value) in [(vector, &[][..]), (dots, &[0]), (values, &[0, 1])] {
            bytes.push(counters.len() as u8);
            bytes.extend(counters.iter().flat_map(|counter| [&[9; 16][..], &[1, *counter], value].concat()));
        }
        assert_eq!(raw::check(&bytes).is_ok(), Record::decode_slice(&bytes).is_ok());
        assert_eq!(raw::check(&bytes).is_ok(), CheckedRecord::parse(&bytes).is_ok());
        raw::check(&bytes).is_ok()
    };
    assert!(decodes(&[2], &[4, 6], &[2, 4]));
    assert!(!decodes(&[2, 3], &[], &[]) && !decodes(&[2], &[4, 4], &[]));
    assert!(!decodes(&[2], &[3], &[]) && !decodes(&[2], &[4, 5], &[]), "adjoining dots have one form");
    assert!(!decodes(&[2], &[4], &[4, 4]) && !decodes(&[2], &[4], &[3]));
}

#[test]
fn approximate_size_is_close_to_the_encoded_size() {
    let mut set = three_siblings();
    let value = set.values()[0].1.clone();
    set.merge(&SiblingSet::detached(&Context::new(), Dot { actor: actor(4, 1), counter: 9 }, value.clone()));
    for (record, is_latest) in
        [(Record::Siblings(set), false), (Record::Latest(LwwRecord::new(HostId([1; 16]), value)), true)]
    {
        let bytes = RecordBytes::from_record(&record);
        assert_eq!((bytes.as_slice(), bytes.is_last_write_wins()), (&record.to_bytes()[..], is_latest));
        assert!(record.approximate_size().abs_diff(bytes.length()) <= bytes.length() / 30, "{record:?}");
    }
}

#[test]
fn record_without_values_is_never_purgeable() {
    let mut set = three_siblings();
    set.supersede(|_| true);
    assert!(!set.seen().is_empty() && Context::new().is_empty());
    assert_eq!(RecordBytes::from_record(&Record::Siblings(set)).view().unwrap().purgeable_at(), None);
}

#[test]
fn actors_of_other_hosts_and_tables_are_distinct() {
    let mut actors = std::collections::BTreeSet::new();
    for bit in 0..128 {
        let actor = Actor { host: HostId((1u128 << bit).to_be_bytes()), generation: Generation(1) };
        actors.extend([0, u64::MAX].map(|table| actor.in_table(TableId(table))));
    }
    assert_eq!(actors.len(), 256);
}

#[test]
fn deserialize_error_names_the_expected_type() {
    let errors = [serde_json::from_str::<Record>("1").err(), serde_json::from_str::<RecordBytes>("1").err()];
    assert!(errors.into_iter().all(|error| error.unwrap().to_string().contains("bytes of a record")));
}
