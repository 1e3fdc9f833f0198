//! Tests of row semantics and of rejecting invalid row encodings.

use bytes::Bytes;
use dunlin_types::record::row::{RawRow, Row, encode_cells, single_cell};
use dunlin_types::record::trim::trim_dropped;
use dunlin_types::record::{BundleMember, LwwRecord, RawValue, SiblingSet};
use dunlin_types::schema::MARKER;
use dunlin_types::{Actor, Context, Dot, Generation, HostId, Micros, Record, RecordBytes, RecordValue};

const HOST: HostId = HostId([1; 16]);

fn value(written: u64, data: Bytes) -> RecordValue {
    RecordValue { written: Micros(written), expires: None, data: Some(data) }
}

fn write(written: u64, cells: &[(u16, Option<&'static str>)]) -> RecordValue {
    value(written, Row::encode_write(cells.iter().map(|(column, data)| (*column, data.map(Bytes::from)))))
}

fn row(written: u64, cells: &[(u16, Option<&'static str>)]) -> Row {
    Row::decode(HOST, &write(written, cells)).unwrap()
}

#[test]
fn marker_and_cell_tombstones_are_not_counted_as_values() {
    let cells = [(MARKER, Some("")), (1, Some("a")), (2, None), (3, Some("c")), (4, Some("d"))];
    assert_eq!(row(1, &cells).value_count(), 3);
}

#[test]
fn single_cell_takes_one_more_byte_than_its_data_and_none_when_deleted() {
    for (cells, payload) in [
        ([(MARKER, Some("")), (1, Some("value"))], &b"\x01value"[..]),
        ([(MARKER, Some("")), (1, Some(""))], b"\x01"),
        ([(MARKER, None), (1, None)], b""),
        ([(MARKER, Some("")), (1, None)], &[0, 2, 0, 1, 0, 1, 0]),
        ([(MARKER, Some("")), (2, Some("a"))], &[0, 2, 0, 1, 0, 2, 1, 1, b'a']),
    ] {
        let cells = cells.map(|(column, data)| (column, data.map(Bytes::from)));
        let row = Row::from_cells(HOST.into(), Micros(5), None, &cells);
        let record = LwwRecord::from_row(&row);
        assert_eq!(record.value.data.as_deref(), Some(payload));
        assert_eq!(record.to_row(), Ok(row));
        assert_eq!(RawRow::open(record.as_raw()).unwrap().remaining(), 2);
    }
}

#[test]
fn shortcuts_for_a_single_cell_agree_with_the_general_encoding() {
    for (length, expires) in [(0, None), (126, Some(9)), (127, None), (300, Some(u64::MAX))] {
        let written = Micros(5);
        let expires = expires.map(Micros);
        let cells = [(MARKER, Some(Bytes::new())), (1, Some(Bytes::from(vec![7; length])))];
        let general = LwwRecord::from_row(&Row::from_cells(HOST.into(), written, expires, &cells));
        assert_eq!(encode_cells(written, expires, &cells), general.value);
        let data = cells[1].1.as_deref().filter(|_| expires != Some(Micros(u64::MAX)));
        let cell = data.map(|_| RawValue { origin: HOST.into(), written, expires, data });
        assert_eq!(single_cell(general.as_raw()).map(|only| only.value), cell);
        assert_eq!(
            RecordBytes::from_record(&Record::Latest(general)).view().unwrap().is_single_cell,
            cell.is_some()
        );
    }
}

#[test]
fn row_tombstone_deletes_cells_with_the_same_timestamp() {
    for (deleted, survives) in [(4, true), (5, false)] {
        let mut row = row(5, &[(1, Some("a"))]);
        row.merge(
            Row::decode(HOST, &RecordValue { written: Micros(deleted), expires: None, data: None }).unwrap(),
        );
        assert_eq!(row.is_visible(Micros(0)), survives);
    }
}

#[test]
fn written_min_is_the_time_of_the_oldest_cell() {
    let mut record = Record::Latest(LwwRecord::row(HOST, &write(3, &[(1, Some("a"))])));
    record.merge(&Record::Latest(LwwRecord::row(HOST, &write(8, &[(2, Some("b"))]))));
    let view = RecordBytes::from_record(&record).view().unwrap();
    assert_eq!((view.written_min, view.written_max), (Micros(3), Micros(8)));
}

#[test]
fn unsorted_cells_and_unknown_flags_are_rejected() {
    let opens = |bytes: &'static [u8]| Row::decode(HOST, &value(1, bytes.into())).is_ok();
    assert!(opens(&[0, 2, 1, 0, 2, 0]));
    assert!(!opens(&[0, 2, 1, 0, 1, 0]) && !opens(&[0, 2, 2, 0, 1, 0]) && !opens(&[0, 1, 1, 16]));
}

#[test]
fn later_corrupt_row_wins_in_either_merge_order() {
    let corrupt = |written| Record::Latest(LwwRecord::row(HOST, &value(written, "no row".into())));
    for (mine, theirs) in [(1, 2), (2, 1)] {
        let mut record = corrupt(mine);
        record.merge(&corrupt(theirs));
        assert_eq!(record, corrupt(2));
    }
}

#[test]
fn unsorted_elements_and_unknown_element_flags_are_rejected() {
    // The first element has the path 5.
    let opens = |flags, path| {
        Row::decode(HOST, &value(1, vec![0, 1, 1, 16, 6, 0, 1, 5, flags, 1, path].into())).is_ok()
    };
    assert!(opens(0, 6));
    assert!(!opens(0, 5) && !opens(0, 4) && !opens(128, 6));
}

#[test]
fn range_tombstone_deletes_a_corrupt_row_that_is_not_later() {
    let mut corrupt = Record::Latest(LwwRecord::row(HOST, &value(5, "no row".into())));
    assert!(corrupt.retain_after(Micros(4)) && !corrupt.retain_after(Micros(5)));
}

/// Regression: a deleted row with an expiry changed when it was merged with itself.
#[test]
fn merging_a_row_with_itself_keeps_an_encoding_that_is_not_canonical() {
    let long_form = value(5, vec![0, 2, 0, 1, 0, 1, 1, 0].into());
    assert_ne!(LwwRecord::row(HOST, &long_form).value, long_form);
    let record = Record::Latest(LwwRecord { origin: HOST.into(), value: long_form });
    let mut merged = record.clone();
    merged.merge(&record);
    assert_eq!(merged, record);
}

#[test]
fn empty_value_of_a_dropped_column_is_trimmed_unless_a_sibling_wrote_it_itself() {
    let empty = |written| row(written, &[(2, Some(""))]);
    assert!(trim_dropped(&Record::Latest(LwwRecord::from_row(&empty(5))).to_bytes(), &[2]).is_some());
    let dot = Dot { actor: Actor { host: HOST, generation: Generation(1) }, counter: 1 };
    let [inherited, own] = [3, 5].map(|written| {
        let value = empty(written).to_value(Micros(5), HOST);
        Record::Siblings(SiblingSet::detached(&Context::new(), dot, value)).to_bytes()
    });
    assert_eq!(trim_dropped(&own, &[2]), None);
    assert_eq!(trim_dropped(&inherited, &[2]), Some(own));
}
