//! Deletion of ranges of rows.
//!
//! A `last_write_wins` table stores a range tombstone. In a `siblings` table that would delete writes which
//! nobody has seen, so the range is read, and exactly the versions that were read are superseded.

use super::read_before_write::as_write_error;
use super::sibling_write::PerRow;
use crate::coordinator::{Coordinator, GetRequest, PutRequest, WriteTime};
use crate::message::SiblingWrite;
use crate::message::rows::RowWrite;
use crate::quorum::errors::not_applied;
use dunlin_types::codec::DecodeError;
use dunlin_types::error::WriteApplied;
use dunlin_types::limits::{RANGE_TOMBSTONES_BYTES_MAX, RANGE_TOMBSTONES_MAX};
use dunlin_types::mutation::{Change, ChangeKind};
use dunlin_types::partition::{KeyRange, Slice};
use dunlin_types::record::row::Row;
use dunlin_types::record::{Bundle, BundleMember, RangeTombstones};
use dunlin_types::{ClusterError, Consistency, ErrorCode, Hlc, Key, MonoTime, Record};
use std::sync::Arc;

impl PutRequest {
    /// Returns a read at the level of this write, or at ONE if that is ANY.
    pub(crate) fn read_of(&self, key: &Key, slice: Option<Slice>) -> GetRequest {
        let consistency =
            if self.consistency == Consistency::Any { Consistency::One } else { self.consistency };
        GetRequest {
            table: Arc::clone(&self.table),
            key: key.clone(),
            slice,
            consistency,
            timeout: self.timeout,
            after: None,
        }
    }

    /// Returns the range tombstones of the request, with `written` where the client gave no timestamp.
    fn tombstones(&self, written: Hlc) -> RangeTombstones {
        let ranges = self.mutation.changes.iter().filter_map(|change: &Change| match &change.kind {
            ChangeKind::DeleteRange(range) => {
                Some(RangeTombstones::new(range.clone(), change.timestamp.unwrap_or(written)))
            }
            _ => None,
        });
        RangeTombstones::union(&ranges.collect::<Vec<_>>())
    }
}

/// Reads the ranges that a request deletes in a `siblings` table, one page at a time.
pub(crate) struct RangeReader<'a> {
    request: &'a PutRequest,
    /// The write to the rows that the request names, which already accounts for its ranges.
    named: &'a SiblingWrite,
    /// What has not been read yet.
    remaining: Vec<KeyRange>,
}

impl<'a> RangeReader<'a> {
    pub fn new(request: &'a PutRequest, named: &'a SiblingWrite) -> RangeReader<'a> {
        let ranges = request.tombstones(Hlc::default());
        RangeReader {
            request,
            named,
            remaining: ranges.intervals().iter().map(|(range, _)| range.clone()).collect(),
        }
    }

    pub fn is_done(&self) -> bool {
        self.remaining.is_empty()
    }

    /// Returns the deletions of the next page: of at most [`Slice::ROWS_MAX`] rows from each replica.
    pub async fn next_page(
        &mut self,
        coordinator: &Coordinator,
        deadline: MonoTime,
    ) -> Result<PerRow<RowWrite>, Box<ClusterError>> {
        let (request, ranges) = (self.request, &self.remaining);
        let timeout = coordinator.core.remaining(deadline);
        if timeout.is_zero() {
            let message = "the deletion of the range timed out: repeat it, or delete smaller ranges";
            return Err(not_applied(ErrorCode::WriteTimeout, message, request.consistency));
        }
        let slice =
            Slice::new(ranges.iter().filter_map(|range| range.intersection(&KeyRange::rows())).collect());
        let read = GetRequest { timeout, ..request.read_of(&self.named.key, Some(slice)) };
        let Some(Record::Bundle(page)) = coordinator.read_for(request, &read).await? else {
            self.remaining.clear();
            return Ok(PerRow::new());
        };
        let deletions = self.deletions_in(&page)?;
        coordinator.core.runtime.yield_now().await;
        Ok(deletions)
    }

    /// Like [`RangeReader::next_page`], for a page that has been read.
    pub fn deletions_in(&mut self, page: &Bundle<Record>) -> Result<PerRow<RowWrite>, Box<ClusterError>> {
        let (request, ranges) = (self.request, std::mem::take(&mut self.remaining));
        let mut deletions = PerRow::new();
        self.remaining.extend(page.cut().into_iter().flat_map(|cut| cut.remaining(&ranges)));
        for (suffix, record) in page.members().iter().filter(|(_, record)| !record.is_tombstone()) {
            let key = request.key_of(suffix)?;
            let is_named = self.named.rows.binary_search_by(|row| row.key.cmp(&key)).is_ok();
            // Every page has the static row, whether it was asked for or not.
            if !is_named && KeyRange::any_contains(&ranges, suffix) {
                let context = Some(record.context());
                deletions.push(RowWrite { key, value: None, is_partial: false, expires: None, context });
            }
        }
        Ok(deletions)
    }

    /// Returns the write of the named rows together with these deletions.
    pub fn finish(&self, deletions: PerRow<RowWrite>) -> SiblingWrite {
        let mut write = self.named.clone();
        write.rows.extend(deletions);
        write.rows.sort_by(|a, b| a.key.cmp(&b.key));
        write
    }
}

fn corrupt(write: &PutRequest, error: &DecodeError) -> Box<ClusterError> {
    not_applied(
        ErrorCode::WriteFailure,
        format!("the read before the write failed: {error}"),
        write.consistency,
    )
}

impl Coordinator {
    /// Reads the row with this key suffix at the level of a write that depends on it. Siblings are combined.
    ///
    /// # Errors
    ///
    /// Fails like [`Coordinator::get`], but with a write error that says `applied=no`.
    pub async fn read_row_for(&self, write: &PutRequest, suffix: &[u8]) -> Result<Row, Box<ClusterError>> {
        // A slice includes the range tombstones that only some replicas have.
        let slice = write.table.is_clustered().then(|| {
            Slice::new(KeyRange::single(suffix).intersection(&KeyRange::rows()).into_iter().collect())
        });
        let found = self.read_for(write, &write.read_of(&write.key_of(&[])?, slice)).await?;
        let record =
            if let Some(Record::Bundle(bundle)) = &found { bundle.get(suffix) } else { found.as_ref() };
        record
            .map_or(Ok(Row::default()), |record| record.combined_row(self.core.runtime.wall()))
            .map_err(|error| corrupt(write, &error))
    }

    /// Performs a client read on behalf of a write, and reports its failure as that of the write.
    pub(crate) async fn read_for(
        &self,
        write: &PutRequest,
        read: &GetRequest,
    ) -> Result<Option<Record>, Box<ClusterError>> {
        let found = self.get(read).await.map_err(|error| as_write_error(error, write.consistency))?;
        found.map(|found| found.decode()).transpose().map_err(|error| corrupt(write, &error))
    }

    /// Applies a request that deletes ranges of a `siblings` table. Each page is one atomic write; the last one
    /// includes the `named` rows and has the request id.
    pub(crate) async fn put_with_ranges(
        &self,
        request: &PutRequest,
        named: &SiblingWrite,
        deadline: MonoTime,
    ) -> Result<(), Box<ClusterError>> {
        let (mut reader, mut has_applied) = (RangeReader::new(request, named), false);
        let pages = async {
            loop {
                let rows = reader.next_page(self, deadline).await?;
                let write = match reader.is_done() {
                    true => reader.finish(rows),
                    false => SiblingWrite { rows, key: named.key.clone(), request_id: None, ..*named },
                };
                if !write.rows.is_empty() {
                    self.put_siblings(&write, &request.table, deadline).await?;
                    has_applied = true;
                }
                if reader.is_done() {
                    return Ok(());
                }
            }
        };
        pages.await.map_err(|mut error: Box<ClusterError>| {
            if has_applied {
                error.applied = Some(WriteApplied::Maybe);
            }
            error
        })
    }

    /// Fails with TOO_LARGE if a request would raise the number or size of a partition's range tombstones beyond
    /// the limit. Only the nearest replica is asked, and if it does not respond soon, the request is accepted.
    pub(crate) async fn check_range_tombstones(
        &self,
        request: &PutRequest,
        prefix: &Key,
        written: Hlc,
    ) -> Result<(), Box<ClusterError>> {
        if request.ranges().all(|range| *range == KeyRange::partition()) {
            return Ok(());
        }
        let slice = Slice { rows: 1, ..Slice::new([KeyRange::rows()].into()) };
        let consistency =
            if request.consistency.is_local() { Consistency::LocalOne } else { Consistency::One };
        let read =
            GetRequest { consistency, timeout: request.timeout / 4, ..request.read_of(prefix, Some(slice)) };
        let Ok(stored) = self.read_for(request, &read).await else { return Ok(()) };
        let mut merged = self.stamp(request, None, WriteTime { written, wall: written }).record;
        stored.iter().for_each(|stored| merged.merge(stored));
        let (before, after) = (stored.as_ref().map(periods).unwrap_or_default(), periods(&merged));
        let fits = |size: fn(&RangeTombstones) -> usize, max: usize| {
            let total =
                |periods: &[&RangeTombstones]| periods.iter().map(|period| size(period)).sum::<usize>();
            let visible = |periods: &[&RangeTombstones]| size(&RangeTombstones::union(periods));
            // A range that covers those of an earlier period is stored in addition to them.
            total(&after) <= total(&before).max(max) || visible(&after) < visible(&before)
        };
        if fits(|period| period.intervals().len(), RANGE_TOMBSTONES_MAX)
            && fits(RangeTombstones::approximate_size, RANGE_TOMBSTONES_BYTES_MAX)
        {
            return Ok(());
        }
        let message = format!(
            "the partition would have more than {RANGE_TOMBSTONES_MAX} deleted ranges, or more than \
             {RANGE_TOMBSTONES_BYTES_MAX} bytes of them: delete single rows, or one range that covers several \
             earlier ones"
        );
        Err(not_applied(ErrorCode::TooLarge, message, request.consistency))
    }
}

/// Returns the records of range tombstones in a bundle.
fn periods(record: &Record) -> Vec<&RangeTombstones> {
    let Record::Bundle(bundle) = record else { return Vec::new() };
    bundle.records().map_while(Record::range_tombstones).collect()
}
