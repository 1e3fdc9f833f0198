//! Rows: what their cells say, and bytes that are no row.
#![allow(clippy::unwrap_used)] // helpers outside test functions too

use bytes::Bytes;
use dunlin_types::record::Latest;
use dunlin_types::row::{MARKER, Row};
use dunlin_types::{HostId, Micros, Record, RecordBytes, Value};

const HOST: HostId = HostId([1; 16]);

fn value(written: u64, data: Bytes) -> Value {
    Value { written: Micros(written), expires: None, data: Some(data) }
}

fn write(written: u64, cells: &[(u16, Option<&'static str>)]) -> Value {
    value(written, Row::write(cells.iter().map(|(column, data)| (*column, data.map(Bytes::from)))))
}

fn row(written: u64, cells: &[(u16, Option<&'static str>)]) -> Row {
    Row::open(HOST, &write(written, cells)).unwrap()
}

#[test]
fn the_marker_is_no_column_and_a_deleted_cell_no_value() {
    let cells = [(MARKER, Some("")), (1, Some("a")), (2, None), (3, Some("c")), (4, Some("d"))];
    assert_eq!(row(1, &cells).length(), 3);
    assert!(!Row::lacks_cells(&write(1, &cells), 4) && Row::lacks_cells(&write(1, &cells), 5));
}

#[test]
fn a_row_is_filled_from_an_earlier_one_whatever_the_clocks_say() {
    let mut later = row(1, &[(1, Some("new"))]);
    later.fill_from(row(9, &[(1, Some("old")), (2, Some("kept"))]));
    assert!(later.shows_same(&row(5, &[(1, Some("new")), (2, Some("kept")), (3, None)]), Micros(0)));
    assert!(!later.shows_same(&row(1, &[(1, Some("new"))]), Micros(0)));
}

#[test]
fn a_deletion_takes_what_was_written_at_its_own_time() {
    for (deleted, is_left) in [(4, true), (5, false)] {
        let mut row = row(5, &[(1, Some("a"))]);
        row.merge(Row::open(HOST, &Value { written: Micros(deleted), expires: None, data: None }).unwrap());
        assert_eq!(row.is_visible(Micros(0)), is_left);
    }
}

#[test]
fn a_record_is_as_old_as_its_oldest_cell() {
    let mut record = Record::Latest(Latest::row(HOST, &write(3, &[(1, Some("a"))])));
    record.merge(&Record::Latest(Latest::row(HOST, &write(8, &[(2, Some("b"))]))));
    let view = RecordBytes::of(&record).view().unwrap();
    assert_eq!((view.written_min, view.written_max), (Micros(3), Micros(8)));
}

#[test]
fn cells_out_of_order_or_with_unknown_flags_are_no_row() {
    let opens = |bytes: &'static [u8]| Row::open(HOST, &value(1, bytes.into())).is_ok();
    assert!(opens(&[0, 2, 1, 0, 2, 0]));
    assert!(!opens(&[0, 2, 1, 0, 1, 0]) && !opens(&[0, 2, 2, 0, 1, 0]) && !opens(&[0, 1, 1, 16]));
}

#[test]
fn of_damaged_rows_the_later_one_stays_on_both_sides() {
    let damaged = |written| Record::Latest(Latest::row(HOST, &value(written, "no row".into())));
    for (mine, theirs) in [(1, 2), (2, 1)] {
        let mut record = damaged(mine);
        record.merge(&damaged(theirs));
        assert_eq!(record, damaged(2));
    }
}
