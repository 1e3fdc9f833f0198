//! Adding the rows that were fetched from a partition to a page.

use super::page::{ResultPage, selector_failed};
use super::partition::{PartitionProgress, PartitionReader, split};
use super::row::{DecodedRow, LiveCells, RowDecoder, corrupt_record};
use super::source::PartitionSource;
use crate::error::QueryError;
use bytes::Bytes;
use dunlin_planner::Meter;
use dunlin_planner::operation::SiblingRows;
use dunlin_planner::value::key::{ClusteringValues, KeyValues, partition_values};
use dunlin_types::partition::key::STATICS;
use dunlin_types::partition::{Cut, KeyRange};
use dunlin_types::record::RawBundle;
use dunlin_types::schema::ColumnKind;
use dunlin_types::{RecordBytes, ScannedRecord, TableDef};
use smallvec::SmallVec;
use std::cell::Cell;
use std::cmp::Reverse;

/// Work that the filters of a row may do for each of its bytes.
const FILTER_UNITS_PER_BYTE: u64 = 16;

/// The key suffix and the record of a row, and the buffer that the record is a part of.
#[derive(Clone, Copy)]
struct EncodedRow<'b> {
    suffix: &'b [u8],
    record: &'b [u8],
    buffer: &'b Bytes,
}

impl EncodedRow<'_> {
    /// Decodes the record into `row`, with all its siblings.
    fn decode(self, decoder: RowDecoder<'_>, row: &mut DecodedRow) -> Result<(), QueryError> {
        decoder.decode_into(row, self.buffer, self.record, |_| true)
    }
}

/// The row that is being added. Its memory is reused for the next.
#[derive(Default)]
struct CurrentRow {
    /// Whether the statement reads a clustering column. If not, `clustering` stays empty.
    needs_clustering: bool,
    clustering: ClusteringValues,
    row: DecodedRow,
}

impl PartitionReader<'_> {
    /// Adds the rows of the next slice, or the only row of a table without clustering columns, as far as the
    /// limits allow. The page must not be full.
    pub async fn add(
        &mut self,
        page: &mut ResultPage<'_>,
        record: Option<&RecordBytes>,
    ) -> Result<(), QueryError> {
        page.fallbacks = page.fallbacks.max(self.fallbacks);
        let empty = Bytes::new();
        let table = &*self.request.table;
        let buffer = record.map_or(&empty, RecordBytes::bytes);

        let (only_row, bundle);
        let (rows, static_record, cut): (&[(&[u8], &[u8])], _, Option<Cut>) = match record {
            None => (&[], None, None),
            Some(_) if table.is_clustered() => {
                bundle = RawBundle::parse(buffer).map_err(corrupt_record)?;
                (bundle.rows(), bundle.get(&[STATICS]), bundle.cut.clone())
            }
            Some(record) => {
                only_row = [(&[][..], record.as_slice())];
                (&only_row, None, None)
            }
        };

        page.metering.count_examined(rows.len() as u64);
        if page.metering.is_due() {
            page.metering.pace_keeping(buffer.len()).await?;
        }

        let mut left = usize::MAX;
        loop {
            let row = |(suffix, record)| EncodedRow { suffix, record, buffer };
            let statics = static_record.map(|record| row((&[STATICS][..], record)));
            self.add_encoded(page, statics, rows.iter().copied().map(row), cut.as_ref(), &mut left)?;
            if left == 0 || self.is_done() || !page.resume(buffer.len()).await? {
                page.rows.end_slice();
                return Ok(());
            }
        }
    }

    /// Adds what a scan has returned of the partition up to `cut`, as far as the limits allow. The page must not
    /// be full, and the caller ends the slice. `step_bytes` is the size of all that the scan's step has returned.
    pub async fn add_scanned(
        &mut self,
        page: &mut ResultPage<'_>,
        records: &[ScannedRecord],
        cut: Option<Cut>,
        step_bytes: usize,
    ) -> Result<(), QueryError> {
        if records.is_empty() {
            // The static row may have been left out too, so it must not be taken for absent.
            return self.skip_to(page, cut);
        }

        let request = page.request;
        let table = &*page.request.table;
        let statics = Some(encoded(table, &records[0])).filter(|row| row.suffix == [STATICS]);
        let rest = &records[usize::from(statics.is_some())..];
        let mut rows: SmallVec<_, 2> = rest.iter().map(|record| encoded(table, record)).collect();
        rows.retain(|row| !table.is_clustered() || KeyRange::any_contains(&request.rows, row.suffix));
        if request.reversed {
            rows.reverse();
        }

        if page.metering.is_due() {
            page.metering.pace_keeping(step_bytes).await?;
        }
        let mut left = usize::MAX;
        loop {
            self.add_encoded(page, statics, rows.iter().copied(), cut.as_ref(), &mut left)?;
            if left == 0 || self.is_done() || !page.resume(step_bytes).await? {
                return Ok(());
            }
        }
    }

    /// Like [`Self::add`], for ascending `rows` that are complete up to `cut`. The caller ends the slice.
    ///
    /// It stops after a row when the connection has to yield, and is then called again with the same `rows`. `left`
    /// counts those that remain to be added, and must be `usize::MAX` in the first call.
    fn add_encoded<'b>(
        &mut self,
        page: &mut ResultPage<'_>,
        static_record: Option<EncodedRow<'b>>,
        rows: impl DoubleEndedIterator<Item = EncodedRow<'b>> + ExactSizeIterator,
        cut: Option<&Cut>,
        left: &mut usize,
    ) -> Result<(), QueryError> {
        let request = self.request;
        let metering = page.metering;

        // After a yield, the static row is the one that was already counted and tested.
        let is_resumed = *left != usize::MAX;
        let mut statics = DecodedRow::default();
        if let Some(row) = static_record {
            if !is_resumed {
                metering.spend_on_record(row.record);
            }
            row.decode(RowDecoder { reduces: true, ..page.decoder }, &mut statics)?;
        }
        let has_statics = !statics.versions.is_empty() && !request.restricts_rows;

        let values = self.key_values(page)?;
        let mut source = PartitionSource {
            services: page.services,
            table: &request.table,
            now: page.decoder.now,
            key: &self.key,
            values: values.as_deref().unwrap_or_default(),
            statics: &statics,
            has_absent_contexts: true,
        };

        page.has_advanced = true;
        if !is_resumed && !request.filters.is_empty() && !partition_matches(page, &source)? {
            // A static cell may have changed since the partition's previous slice.
            return self.skip_to(page, None);
        }

        // The context of the static row covers all its siblings, so they are all shown with it.
        let mut all_statics;
        if let Some(row) = static_record.filter(|_| request.projection.shows_static_context()) {
            all_statics = DecodedRow::default();
            row.decode(page.decoder, &mut all_statics)?;
            source.statics = &all_statics;
        }

        let (mut added, cut) = if request.distinct && has_statics {
            (0, None)
        } else {
            let (added, stop) = self.add_rows(page, &source, rows, left)?;
            (added, stop.or_else(|| cut.cloned()).filter(|cut| !cut.remaining(&request.rows).is_empty()))
        };
        added += u64::from(cut.is_none() && page.end_group(None)?);

        if let Some(row) = static_record {
            if self.returned == 0 && added == 0 && cut.is_none() && has_statics {
                add_static_row(page, &source, row)?;
                added = 1;
            } else if added > 0
                && source.statics.reduced > 0
                && self.selects(|kind| kind == ColumnKind::Static)
            {
                page.count_conflict(source.statics);
            }
        }

        self.returned += added;
        self.progress = cut.map_or(PartitionProgress::Done, PartitionProgress::UpTo);
        Ok(())
    }

    /// Passes over the rows up to `cut`, or all remaining ones, because none of them matches.
    fn skip_to(&mut self, page: &mut ResultPage<'_>, cut: Option<Cut>) -> Result<(), QueryError> {
        let cut = cut.filter(|cut| !cut.remaining(&self.request.rows).is_empty());
        self.returned += u64::from(cut.is_none() && page.end_group(None)?);
        self.progress = cut.map_or(PartitionProgress::Done, PartitionProgress::UpTo);
        page.has_advanced = true;
        Ok(())
    }

    /// Adds the live and matching ones of `rows`. Returns their number, or that of the groups that ended, and the
    /// cut if a limit was reached or a yield became due before the last row.
    fn add_rows<'b>(
        &self,
        page: &mut ResultPage<'_>,
        source: &PartitionSource<'_>,
        mut rows: impl DoubleEndedIterator<Item = EncodedRow<'b>> + ExactSizeIterator,
        left: &mut usize,
    ) -> Result<(u64, Option<Cut>), QueryError> {
        let request = self.request;
        let metering = page.metering;
        let wanted = self.wanted();
        let mut added = 0;
        let is_clustering = |kind| matches!(kind, ColumnKind::Clustering(_));
        let needs_clustering = request.sorts_partitions
            || self.selects(is_clustering)
            || page.filters.reads(is_clustering)
            || request.grouping.as_ref().is_some_and(|by| by.columns > 0 || by.function.is_some());
        let mut current = CurrentRow { needs_clustering, ..CurrentRow::default() };

        *left = rows.len().min(*left);
        if rows.len() == 0 {
            self.report_context(page, source, &current.row);
        }

        while let Some(encoded) = if request.reversed { rows.next_back() } else { rows.next() } {
            // These rows were added before the last yield.
            if rows.len() >= *left {
                continue;
            }
            *left = rows.len();

            metering.spend_on_record(encoded.record);
            if !metering.step(|meter| self.add_row(page, source, encoded, &mut current, &mut added, meter))? {
                return Ok((added, Some(Cut::before_row(encoded.suffix, request.reversed))));
            }

            if page.always_yields {
                metering.force_yield();
            }
            if *left > 0 && (added == wanted || page.wanted() == 0 || metering.is_due()) {
                return Ok((added, Some(Cut::after_row(encoded.suffix, request.reversed))));
            }
        }
        Ok((added, None))
    }

    /// Adds a row with all its siblings if it is live and matches, and counts it in `added`. Returns `false` if it was
    /// left out because the group before it reached a limit.
    #[inline]
    fn add_row(
        &self,
        page: &mut ResultPage<'_>,
        source: &PartitionSource<'_>,
        encoded: EncodedRow<'_>,
        CurrentRow { needs_clustering, clustering, row }: &mut CurrentRow,
        added: &mut u64,
        meter: &Meter<'_>,
    ) -> Result<bool, QueryError> {
        let request = self.request;
        if *needs_clustering {
            clustering.decode(source.table, encoded.suffix).map_err(corrupt_record)?;
        }

        let is_live = if request.filters.is_empty() {
            encoded.decode(page.decoder, row)?;
            !row.versions.is_empty()
        } else {
            decode_matching(page, source, encoded, clustering, row, meter)?
        };

        self.report_context(page, source, row);
        row.state.has_deletion |= request.shows_dead_rows && row.versions.is_empty();
        // A deletion alone is shown only for a named row, whose next write needs the context to supersede it.
        if request.projection.shows_deletions() && (request.names_rows || !row.versions.is_empty()) {
            row.show_deletion();
        }
        row.unify_key(&request.table);
        if row.versions.is_empty() {
            page.dead += 1;
            if !is_live {
                page.metering.count_tombstone();
            }
            return Ok(true);
        }

        // `DISTINCT` can select the regular columns of a compact table, in which the siblings differ.
        if request.distinct && !self.selects(|kind| kind == ColumnKind::Regular) {
            row.versions.truncate(1);
            row.reduced = 0;
        } else if page.is_newest_first() {
            row.versions.sort_by_key(|cells| Reverse(cells.written_max()));
        }

        let first = source.version(encoded.suffix, clustering, row, &row.versions[0]);
        if page.end_group(Some(&first))? {
            *added += 1;
            if *added == self.wanted() || page.wanted() == 0 {
                return Ok(false);
            }
        }

        *added += page.add(&first, meter)?;
        *added += u64::from(request.distinct && page.end_group(None)?);
        Ok(true)
    }

    /// Returns the causal context of a single-row read beside the result, if no result row can carry it.
    #[inline]
    fn report_context(&self, page: &mut ResultPage<'_>, source: &PartitionSource<'_>, row: &DecodedRow) {
        if page.decoder.needs_context
            && self.request.is_single_row
            && (self.request.siblings == SiblingRows::AllWithContext || row.versions.is_empty())
        {
            page.context = source.context_token(self.single_row(), row);
        }
    }

    /// Returns the values of the partition key, if the statement reads any.
    #[inline]
    fn key_values(&self, page: &ResultPage<'_>) -> Result<Option<KeyValues>, QueryError> {
        let is_key = |kind| kind == ColumnKind::PartitionKey;
        if !self.selects(is_key) && !page.filters.reads(is_key) {
            return Ok(None);
        }
        let table = &self.request.table;
        let key = self.key.bytes();
        let values = if table.is_clustered() {
            partition_values(table, &key.slice_ref(table.partition_of(key)))
        } else {
            partition_values(table, key)
        };
        values.map(Some).map_err(corrupt_record)
    }

    fn selects(&self, is_kind: impl Fn(ColumnKind) -> bool) -> bool {
        self.request.projection.selected().iter().any(|column| is_kind(column.kind))
    }
}

fn encoded<'a>(table: &TableDef, ScannedRecord { key, record, .. }: &'a ScannedRecord) -> EncodedRow<'a> {
    EncodedRow { suffix: split(table, key).1, record: record.as_slice(), buffer: record.bytes() }
}

fn is_of_partition(kind: ColumnKind) -> bool {
    matches!(kind, ColumnKind::PartitionKey | ColumnKind::Static)
}

/// Decodes the siblings of a row that pass the filters on rows into `row`. Returns whether the row is live, even if none
/// passes.
fn decode_matching(
    page: &ResultPage<'_>,
    source: &PartitionSource<'_>,
    EncodedRow { suffix, record, buffer }: EncodedRow<'_>,
    clustering: &ClusteringValues,
    row: &mut DecodedRow,
    meter: &Meter<'_>,
) -> Result<bool, QueryError> {
    // The decoder's callback can only accept or reject a version, so anything else is passed out through cells.
    let failure = Cell::new(None);
    let is_live = Cell::new(false);
    page.decoder.decode_into(row, buffer, record, |cells| {
        is_live.set(true);
        meter.allow(cells.bytes(), FILTER_UNITS_PER_BYTE);
        let version = source.version(suffix, clustering, source.statics, cells);
        page.filters.accepts(|kind| !is_of_partition(kind), &version, meter).unwrap_or_else(|error| {
            failure.set(Some(error));
            false
        })
    })?;

    // An exhausted meter must not look like a row that does not match.
    failure.into_inner().map_or(Ok(is_live.get()), |error| Err(selector_failed(error)))
}

/// Adds the live static cells of a partition without rows. On their own, they are a row like any other, with all its
/// siblings, unless they were filtered.
fn add_static_row(
    page: &mut ResultPage<'_>,
    source: &PartitionSource<'_>,
    encoded: EncodedRow<'_>,
) -> Result<(), QueryError> {
    let is_filtered = page.filters.reads(|kind| kind == ColumnKind::Static) && !page.decoder.needs_context;
    let mut row = DecodedRow::default();
    encoded.decode(RowDecoder { reduces: page.decoder.reduces || is_filtered, ..page.decoder }, &mut row)?;
    if let Some(cells) = row.versions.first() {
        let clustering = &ClusteringValues::default();
        let metering = page.metering;
        metering.step(|meter| page.add(&source.version(&[STATICS], clustering, &row, cells), meter))?;
    }
    page.end_group(None).map(drop)
}

/// Tests the filters on the partition key and on the latest values of the static columns.
fn partition_matches(page: &ResultPage<'_>, partition: &PartitionSource<'_>) -> Result<bool, QueryError> {
    let row = partition.statics;
    let no_cells = LiveCells::default();
    let cells = row.versions.first().unwrap_or(&no_cells);
    let clustering = &ClusteringValues::default();
    let version = partition.version(&[STATICS], clustering, row, cells);
    page.metering.step(|meter| {
        meter.allow(cells.bytes(), FILTER_UNITS_PER_BYTE);
        page.filters.accepts(is_of_partition, &version, meter).map_err(selector_failed)
    })
}
