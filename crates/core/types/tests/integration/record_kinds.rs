//! Tests of telling the kinds of record apart, and of mixing them in merges and bundles.

use dunlin_types::partition::KeyRange;
use dunlin_types::partition::key::{ROW, STATICS, TOMBSTONES};
use dunlin_types::record::raw::{RecordView, only_sibling};
use dunlin_types::record::row::{Row, RowCell};
use dunlin_types::record::{
    BundleWriter, LwwRecord, Origin, PaxosRecord, RangeTombstones, RawBundle, RawValue, SiblingSet,
};
use dunlin_types::{Actor, Context, Generation, HostId, Micros, Record, RecordBytes, RecordValue};

fn value() -> RecordValue {
    RecordValue { written: Micros(5), expires: None, data: Some("a".into()) }
}

fn siblings(count: u64) -> Record {
    let (mut set, actor) =
        (SiblingSet::default(), Actor { host: HostId([1; 16]), generation: Generation(1) });
    for counter in 1..=count {
        set.write(&Context::new(), actor, counter, value());
    }
    Record::Siblings(set)
}

fn latest() -> Record {
    Record::Latest(LwwRecord::new(Origin::Client, value()))
}

fn ranges() -> Record {
    Record::RangeTombstones(RangeTombstones::new(KeyRange::single(&[ROW; 50]), Micros(1)))
}

fn writer(members: &[(&[u8], Record)]) -> BundleWriter {
    let mut writer = BundleWriter::new(false);
    for (suffix, record) in members {
        writer.push(suffix, &record.to_bytes());
    }
    writer
}

#[test]
fn lower_kind_wins_in_either_merge_order() {
    for pair in [siblings(1), latest(), ranges(), Record::Paxos(PaxosRecord::default())].windows(2) {
        for (mine, theirs) in [(&pair[0], &pair[1]), (&pair[1], &pair[0])] {
            let mut joined = RecordBytes::from_record(mine);
            joined.join(&RecordBytes::from_record(theirs)).unwrap();
            assert_eq!(joined.decode().unwrap(), pair[0]);
        }
    }
}

#[test]
fn only_sibling_is_returned_if_there_is_exactly_one() {
    assert_eq!(only_sibling(&siblings(1).to_bytes()), Ok(Some(RawValue::new(Origin::Client, &value()))));
    for other in [siblings(0), siblings(2), latest()] {
        assert_eq!(only_sibling(&other.to_bytes()), Ok(None));
    }
}

#[test]
fn range_tombstones_report_their_kind_and_approximate_size() {
    let bytes = ranges().to_bytes();
    assert!(Record::is_range_tombstones(&bytes) && !Record::is_range_tombstones(&latest().to_bytes()));
    assert!(ranges().approximate_size().abs_diff(bytes.len()) < 10);
}

#[test]
fn bundle_members_must_ascend_and_fit_their_suffixes() {
    let parses = |row, record| {
        RawBundle::parse(&writer(&[(&[ROW, 5], latest()), (&[ROW, row], record)]).finish(None)).is_ok()
    };
    assert!(parses(6, latest()));
    assert!(!parses(5, latest()) && !parses(4, latest()) && !parses(6, ranges()));
}

#[test]
fn rows_of_a_bundle_exclude_range_tombstones_and_the_static_row() {
    let bytes = writer(&[(&[TOMBSTONES], ranges()), (&[STATICS], latest()), (&[ROW], latest())]).finish(None);
    assert_eq!(RawBundle::parse(&bytes).unwrap().rows(), [(&[ROW][..], &latest().to_bytes()[..])]);
}

#[test]
fn bundle_writer_counts_only_the_bytes_of_members() {
    let one = writer(&[(&[ROW], latest())]);
    assert!(writer(&[]).is_empty() && !one.is_empty());
    assert_eq!(one.len(), 3 + latest().to_bytes().len());
}

#[test]
fn bundle_has_elements_floors_and_siblings_if_any_member_does() {
    let mut row =
        Row::from_iter([RowCell { column: 1, path: "a".into(), origin: Origin::Client, value: value() }]);
    row.raise_floor(1, Micros(2));
    for (member, expected) in [
        (Record::Latest(LwwRecord::from_row(&row)), [true, true, false]),
        (siblings(1), [false, false, true]),
    ] {
        let view =
            RecordView::parse(&writer(&[(&[STATICS], member), (&[ROW], latest())]).finish(None)).unwrap();
        assert_eq!([view.has_elements, view.has_floor, view.has_siblings], expected);
    }
}
