//! Events for range deletions. Rows with later timestamps survive one, so each cleared range is read again.

use super::owners::WatchRound;
use crate::progress::DeletedRanges;
use crate::request::{PAGE_BYTES, WatchEvent};
use bytes::Bytes;
use dunlin_replication::quorum::failure::{Failure, corrupt};
use dunlin_types::partition::{Cut, KeyRange, Slice};
use dunlin_types::record::RawBundle;
use dunlin_types::{Key, RecordBytes};

/// The events of a page, and the room that is left in it.
pub(super) struct PageEvents {
    pub events: Vec<WatchEvent>,
    rows_left: u32,
    ranges_left: u32,
    bytes_left: usize,
}

impl PageEvents {
    pub fn new(limit: u32) -> PageEvents {
        PageEvents {
            events: Vec::new(),
            rows_left: limit,
            ranges_left: limit,
            bytes_left: PAGE_BYTES as usize,
        }
    }

    pub fn push_row(&mut self, key: Key, record: RecordBytes) {
        self.rows_left = self.rows_left.saturating_sub(1);
        self.bytes_left = self.bytes_left.saturating_sub(key.as_bytes().len() + record.length());
        self.events.push(WatchEvent::Row { key, record });
    }

    /// Clears as much of `deleted` as fits in the page together with its rows, which
    /// [`WatchRound::read_survivors`] has read with the page's limit. Returns the rest.
    pub fn clear(
        &mut self,
        deleted: &DeletedRanges,
        rows: Option<&RecordBytes>,
    ) -> Result<Option<DeletedRanges>, Box<Failure>> {
        let bundle = rows.map(|rows| RawBundle::parse(rows.as_slice())).transpose().map_err(corrupt)?;
        let RawBundle { members, cut } = bundle.unwrap_or_default();
        let mut end = if let Some(Cut::Before(end)) = cut { end } else { KeyRange::partition().end };
        for range in &deleted.ranges {
            if self.ranges_left == 0 || self.bytes_left == 0 {
                end = end.min(range.start.clone());
            }
            if range.start >= end {
                break;
            }
            let first = self.events.len();
            let later = &members[members.partition_point(|(suffix, _)| **suffix < range.start[..])..];
            for (suffix, record) in later.iter().take_while(|(suffix, _)| range.contains(suffix)) {
                if self.rows_left == 0 || self.bytes_left == 0 {
                    end = Bytes::copy_from_slice(suffix);
                    break;
                }
                let record = RecordBytes::new(Bytes::copy_from_slice(record));
                if !record.view().map_err(corrupt)?.tombstone {
                    let key = Key::new([deleted.partition.as_bytes(), suffix].concat()).map_err(corrupt)?;
                    self.push_row(key, record);
                }
            }
            if let Some(bounds) = range.intersection(&KeyRange { start: Bytes::new(), end: end.clone() }) {
                let bytes = deleted.partition.as_bytes().len() + bounds.start.len() + bounds.end.len();
                (self.ranges_left, self.bytes_left) =
                    (self.ranges_left - 1, self.bytes_left.saturating_sub(bytes));
                // Invariant W4: the surviving rows follow in the same page.
                self.events.insert(first, WatchEvent::Clear { partition: deleted.partition.clone(), bounds });
            }
        }
        let rest = KeyRange { start: end, ..KeyRange::partition() };
        let ranges: Vec<_> = deleted.ranges.iter().filter_map(|range| range.intersection(&rest)).collect();
        let token = deleted.token;
        let partition = deleted.partition.clone();
        Ok((!ranges.is_empty()).then(|| DeletedRanges { token, partition, ranges }.bounded()))
    }
}

impl WatchRound<'_> {
    /// Reads the static row, and up to `limit` rows of the first `limit` ranges.
    pub async fn read_survivors(
        &self,
        deleted: &DeletedRanges,
        limit: u32,
    ) -> Result<Option<RecordBytes>, Box<Failure>> {
        let ranges = deleted.ranges.iter().take(limit as usize);
        let ranges = ranges.filter_map(|range| range.intersection(&KeyRange::rows())).collect();
        let slice = Slice { rows: limit.min(Slice::ROWS_MAX), ..Slice::new(ranges) };
        self.read_slice(deleted.token, &deleted.partition, slice).await
    }
}
