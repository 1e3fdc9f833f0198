//! Deletion of ranges of rows in a `siblings` table.
//!
//! Invariant V3: a range tombstone would delete writes which nobody has seen, so the range is read, and exactly the
//! versions that were read are superseded.

use crate::coordinator::{Coordinator, GetRequest, PutOutcome, PutRequest};
use crate::quorum::errors::{not_applied, with_applied};
use dunlin_peers::message::SiblingWrite;
use dunlin_peers::message::rows::{PerRow, RowWrite};
use dunlin_types::error::WriteApplied;
use dunlin_types::partition::{KeyRange, Slice};
use dunlin_types::record::{Bundle, RangeTombstones};
use dunlin_types::{ClusterError, ErrorCode, Hlc, MonoTime, Record};

/// Reads the ranges that a request deletes in a `siblings` table, one page at a time.
pub(crate) struct RangeReader<'a> {
    request: &'a PutRequest,
    /// The write to the rows that the request names, which already accounts for its ranges.
    named: &'a SiblingWrite,
    /// Ranges that have not been read yet.
    remaining: Vec<KeyRange>,
    /// Highest number of fallback replicas that have responded for one page.
    pub fallbacks: u32,
}

impl<'a> RangeReader<'a> {
    pub fn new(request: &'a PutRequest, named: &'a SiblingWrite) -> RangeReader<'a> {
        // As tombstones of one time, overlapping ranges are joined and sorted.
        let ranges: Vec<_> =
            request.ranges().map(|range| RangeTombstones::new(range.clone(), Hlc::default())).collect();
        let ranges = RangeTombstones::union(&ranges);
        RangeReader {
            request,
            named,
            remaining: ranges.intervals().iter().map(|(range, _)| range.clone()).collect(),
            fallbacks: 0,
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
        let request = self.request;
        let ranges = &self.remaining;
        let timeout = coordinator.core.remaining(deadline);
        if timeout.is_zero() {
            let message = "the deletion of the range timed out: repeat it, or delete smaller ranges";
            return Err(not_applied(ErrorCode::WriteTimeout, message, request.consistency));
        }

        let slice =
            Slice::new(ranges.iter().filter_map(|range| range.intersection(&KeyRange::rows())).collect());
        let read = GetRequest { timeout, ..request.read_of(self.named.key(), Some(slice)) };
        let (found, fallbacks) = coordinator.read_for(request, &read).await?;
        self.fallbacks = self.fallbacks.max(fallbacks);
        let Some(Record::Bundle(page)) = found else {
            self.remaining.clear();
            return Ok(PerRow::new());
        };

        let deletions = self.deletions_in(&page)?;
        coordinator.core.runtime.yield_now().await;
        Ok(deletions)
    }

    /// Like [`RangeReader::next_page`], for a page that has been read.
    pub fn deletions_in(&mut self, page: &Bundle<Record>) -> Result<PerRow<RowWrite>, Box<ClusterError>> {
        let request = self.request;
        let ranges = std::mem::take(&mut self.remaining);
        let mut deletions = PerRow::new();
        self.remaining.extend(page.cut().into_iter().flat_map(|cut| cut.remaining(&ranges)));

        let is_deleted = |record: &Record| match record {
            Record::Siblings(set) if request.table.has_counters() => !set.has_shares(),
            _ => record.is_tombstone(),
        };
        for (suffix, record) in page.members().iter().filter(|(_, record)| !is_deleted(record)) {
            let key = request.key_of(suffix)?;
            let is_named = self.named.rows.binary_search_by(|row| row.key.cmp(&key)).is_ok();
            // Every page has the static row, whether it was asked for or not.
            if !is_named && KeyRange::any_contains(&ranges, suffix) {
                let context = Some(record.context());
                deletions.push(RowWrite {
                    key,
                    value: None,
                    is_partial: false,
                    is_rewrite: false,
                    deleted_versions: None,
                    expires: None,
                    context,
                });
            }
        }
        Ok(deletions)
    }

    /// Returns the write of the named rows together with these deletions.
    pub fn finish(&self, deletions: PerRow<RowWrite>) -> SiblingWrite {
        debug_assert!(
            deletions.iter().all(|row| row.value.is_none() && row.context.is_some()),
            "invariant V3: a range deletes only the versions that were read"
        );
        let mut write = self.named.clone();
        write.rows.extend(deletions);
        write.rows.sort_by(|a, b| a.key.cmp(&b.key));
        write
    }
}

impl Coordinator {
    /// Applies a request that deletes ranges of a `siblings` table. Each page is one atomic write; the last one
    /// includes the `named` rows and has the request id.
    pub(crate) async fn put_with_ranges(
        &self,
        request: &PutRequest,
        named: &SiblingWrite,
        deadline: MonoTime,
    ) -> Result<PutOutcome, Box<ClusterError>> {
        let mut reader = RangeReader::new(request, named);
        let mut has_applied = false;

        let pages = async {
            loop {
                let rows = reader.next_page(self, deadline).await?;
                let write = if reader.is_done() {
                    reader.finish(rows)
                } else {
                    SiblingWrite { rows, prefix: named.prefix.clone(), request_id: None, ..*named }
                };
                if !write.rows.is_empty() {
                    let outcome = self.put_siblings(&write, &request.table, deadline).await?;
                    reader.fallbacks = reader.fallbacks.max(outcome.fallbacks);
                    has_applied = true;
                }
                if reader.is_done() {
                    return Ok::<_, Box<ClusterError>>(PutOutcome {
                        context: None,
                        fallbacks: reader.fallbacks,
                    });
                }
            }
        };

        // The pages that were written stay deleted, whatever a later one reports.
        pages
            .await
            .map_err(|error| if has_applied { with_applied(error, WriteApplied::Maybe) } else { error })
    }
}
