//! Reference implementation of a slice, for the in-memory store and for comparison with the engine.

use bytes::Bytes;
use dunlin_types::partition::{Cut, Slice, key};
use dunlin_types::record::Bundle;
use dunlin_types::{Record, RecordBytes};

/// Returns the result of `slice` on a partition with the given records; `None` if it is empty and complete.
pub fn read_slice(records: Vec<(Bytes, Record)>, slice: &Slice) -> Option<RecordBytes> {
    let visible = Bundle::new(records, None).into_members();
    let (mut rows, mut members): (Vec<_>, Vec<_>) =
        visible.into_iter().partition(|(suffix, _)| key::is_row(suffix));
    members.retain_mut(|(_, record)| {
        let Record::RangeTombstones(deleted) = record else { return true };
        *deleted = deleted.clipped(&slice.ranges);
        !deleted.is_empty()
    });
    rows.retain(|(suffix, _)| slice.ranges.iter().any(|range| range.contains(suffix)));
    if slice.reversed {
        rows.reverse();
    }
    let (mut cut, mut bytes, total) = (None, 0, rows.len() as u32);
    for (count, (suffix, record)) in (1..).zip(rows) {
        bytes += record.approximate_size();
        members.push((suffix.clone(), record));
        if count < total && (count == slice.rows || bytes >= slice.bytes as usize) {
            cut = Some(Cut::after_row(&suffix, slice.reversed));
            break;
        }
    }
    (!members.is_empty()).then(|| RecordBytes::from_record(&Record::Bundle(Bundle::new(members, cut))))
}
