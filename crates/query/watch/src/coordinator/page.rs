//! Turns the changes of a round into events, and advances the cursors over exactly those that it has handled.

use super::compare::{JoinedPages, ReplicaPages, ReportedChange};
use super::owners::{ScopeOwners, WatchRound};
use crate::progress::{DeletedRanges, WatchProgress};
use crate::request::{PAGE_BYTES, WatchEvent, WatchRequest};
use bytes::Bytes;
use dunlin_peers::core::count;
use dunlin_replication::quorum::failure::{Failure, corrupt};
use dunlin_types::partition::{Cut, KeyRange, Slice, key};
use dunlin_types::record::{BundleWriter, RangeTombstones, RawBundle};
use dunlin_types::runtime::boxed;
use dunlin_types::watch::WatchScope;
use dunlin_types::{Key, Micros, RecordBytes};
use futures::stream::{self, StreamExt};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of changes that a round repairs concurrently.
const REPAIRS_MAX: usize = 32;
/// Maximum number of partitions whose deleted ranges a round reads concurrently.
const SLICES_MAX: usize = 8;

/// Result of a round.
pub(super) struct RoundResult {
    pub events: Vec<WatchEvent>,
    pub progress: WatchProgress,
    pub is_caught_up: bool,
    /// The changes that the round has compared.
    changes: Vec<ReportedChange>,
    /// For each of the first events, the index of its change. The other events are those of range deletions.
    origins: Vec<usize>,
}

impl RoundResult {
    /// Returns the events that a watcher lacks whose `progress` was ahead of the round's.
    pub fn events_after(&self, round: &WatchRound<'_>, progress: &WatchProgress) -> Vec<WatchEvent> {
        let purgeable = round.purgeable_before();
        let is_new =
            |change: &ReportedChange| !change.is_redundant(&round.target(change.token), progress, purgeable);
        let (rows, ranges) = self.events.split_at(self.origins.len());
        let rows = rows.iter().zip(&self.origins).filter(|(_, origin)| is_new(&self.changes[**origin]));
        let needs_ranges = self.changes.iter().any(|change| change.is_range_deletion() && is_new(change));
        rows.map(|(row, _)| row).chain(ranges.iter().filter(|_| needs_ranges)).cloned().collect()
    }
}

/// The page that a round is building.
pub(super) struct WatchPageBuilder<'a> {
    round: &'a WatchRound<'a>,
    request: &'a WatchRequest,
    progress: WatchProgress,
    page: PageEvents,
    /// For each change, whether the cursors may pass it.
    handled: Vec<bool>,
    /// See [`RoundResult::origins`].
    origins: Vec<usize>,
    /// Whether a row was left out because of a range tombstone, which may not have been delivered yet.
    has_covered_row: bool,
}

impl<'a> WatchPageBuilder<'a> {
    pub fn new(round: &'a WatchRound<'a>, request: &'a WatchRequest, progress: WatchProgress) -> Self {
        let page = PageEvents::new(request.limit);
        let (handled, origins) = Default::default();
        WatchPageBuilder { round, request, progress, page, handled, origins, has_covered_row: false }
    }

    fn finish(self, changes: Vec<ReportedChange>, is_caught_up: bool) -> RoundResult {
        let WatchPageBuilder { page, progress, origins, .. } = self;
        RoundResult { events: page.events, progress, is_caught_up, changes, origins }
    }

    /// Builds a page from the rest of a range deletion.
    pub async fn resume(mut self, deleted: &DeletedRanges) -> Result<RoundResult, Box<Failure>> {
        let rows = self.round.read_survivors(deleted, self.request).await?;
        self.progress.pending = self.page.clear(deleted, rows)?;
        Ok(self.finish(Vec::new(), false))
    }

    /// Builds a page from those of a quorum, which were requested at time `started`.
    pub async fn build(
        mut self,
        owners: &ScopeOwners,
        pages: &ReplicaPages,
        started: Micros,
    ) -> Result<RoundResult, Box<Failure>> {
        debug_assert!(
            owners.is_quorum(|host| pages.contains_key(&host)),
            "invariant W2: a page is built from a quorum"
        );
        debug_assert!(
            pages.keys().all(|host| self.progress.replicas.contains_key(host)),
            "invariant W3: every owner that responds is followed"
        );
        debug_assert!(
            pages.values().all(|page| page.gap.is_none()),
            "invariant W5: a gap resets the watcher"
        );

        let JoinedPages { mut changes, indexes } = self.round.join(pages, self.progress.round.into())?;
        self.progress.round = self.progress.round.wrapping_add(1);
        self.handled = vec![false; changes.len()];
        if !changes.is_empty() {
            self.round.look_up((owners, self.request.scope.tokens()), pages, &mut changes).await?;
            let deletions = self.add_rows(&changes).await?;
            // Last, because these reads may find later states of the same rows.
            self.add_range_deletions(&changes, deletions).await?;
        }
        debug_assert!(
            !self.handled[changes.len()..].contains(&true),
            "invariant W1: no cursor passes a change that was not compared"
        );

        let mut complete = BTreeSet::new();
        for ((host, page), indexes) in pages.iter().zip(indexes) {
            debug_assert!(
                indexes.len() == page.entries.len(),
                "invariant W1: every entry is handled or stops the cursor"
            );
            let replica = self.progress.replicas.entry(*host).or_default();

            // A cursor passes only a prefix of its page, so that whatever was not handled is reported again.
            let passed =
                indexes.iter().take_while(|index| index.is_none_or(|index| self.handled[index])).count();
            let unowned = page.entries.iter().zip(&indexes[..passed]).filter(|(_, index)| index.is_none());
            let ignored = unowned.map(|(entry, _)| entry.changed).max();
            replica.ignored = replica.ignored.max(ignored);
            replica.has_passed_unowned |= ignored.is_some();

            if let Some(cursor) = page.cursor_after(passed) {
                replica.cursor = cursor;
            }
            if passed == indexes.len() && !page.more {
                replica.complete_at = started;
                replica.is_needed = false;
                complete.insert(*host);
            }
        }

        if owners.is_quorum(|host| complete.contains(&host)) {
            self.progress.complete_at = started;
            for replica in self.progress.replicas.values_mut() {
                replica.has_passed_unowned = false;
            }
        }

        let is_caught_up =
            complete.len() == pages.len() && self.progress.pending.is_none() && !self.has_covered_row;
        Ok(self.finish(changes, is_caught_up))
    }

    /// Returns the indexes of the first changes that the watcher lacks, and whether a quorum stores each.
    fn select(&mut self, changes: &[ReportedChange]) -> Vec<(usize, bool)> {
        let core = &self.round.watch.core;
        let purgeable = self.round.purgeable_before();
        let mut selected = Vec::new();
        let mut bytes = 0;
        for (index, change) in changes.iter().enumerate() {
            let target = self.round.target(change.token);
            debug_assert!(
                target.is_met_by(|host| change.knows(host))
                    || !self.request.scope.tokens().contains(change.token),
                "invariant W2: a change is compared among a quorum"
            );
            if change.is_redundant(&target, &self.progress, purgeable) {
                count(&self.round.watch.stats.duplicates_skipped);
                core.runtime.event("watch_duplicate_skipped", change.token.0, 0);
                self.handled[index] = true;
            } else if selected.len() < self.request.limit as usize && bytes < PAGE_BYTES as usize {
                bytes += change.key.as_bytes().len() + change.record.length();
                selected.push((index, target.is_met_by(|host| change.position_at(host).is_some())));
            }
        }
        selected
    }

    /// Has a quorum store the selected changes, and adds those of rows. Returns the indexes of the others.
    async fn add_rows(&mut self, changes: &[ReportedChange]) -> Result<Vec<usize>, Box<Failure>> {
        let round = self.round;
        let selected = self.select(changes);
        let mut deletions = Vec::new();

        let differing = selected.iter().filter(|(_, is_agreed)| !is_agreed);
        let repairs: Vec<_> = differing.map(|(index, _)| boxed(repair(round, &changes[*index]))).collect();
        let mut repairs = stream::iter(repairs).buffered(REPAIRS_MAX);

        for (index, is_agreed) in selected {
            let change = &changes[index];
            // Invariant W2: a row is delivered only once a quorum stores it.
            let record = if is_agreed {
                Some(change.record.clone())
            } else {
                repairs.next().await.expect("there is a repair for each change that differs")?
            };

            self.handled[index] = !change.is_range_deletion();
            match record {
                _ if change.is_range_deletion() => deletions.push(index),
                Some(record) => {
                    self.page.push_row(change.key.clone(), record);
                    self.origins.push(index);
                }
                None => self.has_covered_row = true,
            }
            if !is_agreed && self.is_late() {
                break;
            }
        }
        Ok(deletions)
    }

    /// Clears the deleted ranges of one partition after another, up to the first that does not fit.
    async fn add_range_deletions(
        &mut self,
        changes: &[ReportedChange],
        indexes: Vec<usize>,
    ) -> Result<(), Box<Failure>> {
        let mut by_partition = BTreeMap::<_, Vec<usize>>::new();
        for index in indexes {
            by_partition
                .entry((changes[index].token, split(&changes[index].key)?.0))
                .or_default()
                .push(index);
        }

        let mut partitions = Vec::new();
        for ((token, partition), indexes) in by_partition {
            let parts =
                indexes.iter().map(|index| RangeTombstones::decode(changes[*index].record.as_slice()));
            let all = RangeTombstones::union(&parts.collect::<Result<Vec<_>, _>>().map_err(corrupt)?);
            let ranges = widened(&all, self.request);
            partitions.push((indexes, DeletedRanges { token, partition, ranges }));
        }
        partitions.sort_by_key(|(indexes, _)| indexes[0]);

        let round = self.round;
        let request = self.request;
        let reads: Vec<_> =
            partitions.iter().map(|(_, ranges)| boxed(round.read_survivors(ranges, request))).collect();
        let mut reads = stream::iter(reads).buffered(SLICES_MAX);

        for (indexes, deleted) in &partitions {
            debug_assert!(
                self.progress.pending.is_none(),
                "invariant W4: the rest of a range deletion is never dropped"
            );

            let rows = reads.next().await.expect("there is a read for each partition")?;
            self.progress.pending = self.page.clear(deleted, rows)?;
            for index in indexes {
                self.handled[*index] = true;
            }
            if self.progress.pending.is_some() || self.is_late() {
                break;
            }
        }
        Ok(())
    }

    /// Returns whether to end the page early. One that timed out would be tried again without progress.
    fn is_late(&self) -> bool {
        self.round.watch.core.remaining(self.round.deadline) < self.request.timeout / 2
    }
}

/// Returns watched ranges that contain those of `deleted`, and whose ends a client can be given.
fn widened(deleted: &RangeTombstones, request: &WatchRequest) -> Vec<KeyRange> {
    let round =
        |position: &Bytes, is_upward: bool| (request.round_position)(&request.table, position, is_upward);
    let mut parts = Vec::new();
    for (KeyRange { start, end }, written) in deleted.intervals() {
        parts.push(RangeTombstones::new(
            KeyRange { start: round(start, false), end: round(end, true) },
            *written,
        ));
    }
    let mut all = RangeTombstones::union(&parts);
    if let WatchScope::Partition { rows, .. } = &request.scope {
        all = all.within(rows);
    }
    all.intervals().iter().map(|(range, _)| range.clone()).collect()
}

/// Writes a change to a quorum. Returns the state of its row; `None` if a range tombstone covers that.
async fn repair(
    round: &WatchRound<'_>,
    change: &ReportedChange,
) -> Result<Option<RecordBytes>, Box<Failure>> {
    let core = &round.watch.core;
    count(&round.watch.stats.quorum_reads);
    core.runtime.event("watch_quorum_read", change.token.0, 0);

    let mut records: Vec<_> =
        change.stored.iter().map(|(host, found)| (*host, found.clone().unzip().0)).collect();
    if !round.table.def.is_clustered() {
        return round.reconcile(change.token, &change.key, records).await;
    }

    // The records of a clustered table are reconciled as bundles, under the key of their partition.
    let (partition, suffix) = split(&change.key)?;
    for record in records.iter_mut().flat_map(|(_, record)| record) {
        let mut bundle = BundleWriter::new(false);
        bundle.push(suffix, record.as_slice());
        *record = RecordBytes::new(bundle.finish(None));
    }
    round.reconcile(change.token, &partition, records).await?;

    if change.is_range_deletion() || !change.record.is_last_write_wins() {
        return Ok(Some(change.record.clone()));
    }
    // The replicas may differ because only some have a range tombstone, which a slice includes.
    let slice = Slice::new(key::is_row(suffix).then(|| KeyRange::single(suffix)).into_iter().collect());
    let Some(rows) = round.read_slice(change.token, &partition, slice).await? else { return Ok(None) };
    let row = RawBundle::parse(rows.as_slice()).map_err(corrupt)?.get(suffix);
    Ok(row.map(|row| RecordBytes::new(rows.bytes().slice_ref(row))))
}

/// Splits a storage key into the prefix of its partition and its suffix.
fn split(key: &Key) -> Result<(Key, &[u8]), Box<Failure>> {
    let (prefix, suffix) = key::split(key.as_bytes()).ok_or_else(|| corrupt("malformed key"))?;
    Ok((Key::new(key.bytes().slice_ref(prefix)).map_err(corrupt)?, suffix))
}

/// The events of a page, and the room that is left in it.
struct PageEvents {
    events: Vec<WatchEvent>,
    rows_left: u32,
    ranges_left: u32,
    bytes_left: usize,
}

impl PageEvents {
    fn new(limit: u32) -> PageEvents {
        PageEvents {
            events: Vec::new(),
            rows_left: limit,
            ranges_left: limit,
            bytes_left: PAGE_BYTES as usize,
        }
    }

    fn push_row(&mut self, key: Key, record: RecordBytes) {
        self.rows_left = self.rows_left.saturating_sub(1);
        self.bytes_left = self.bytes_left.saturating_sub(key.as_bytes().len() + record.length());
        self.events.push(WatchEvent::Row { key, record });
    }

    /// Clears as much of `deleted` as fits in the page together with its rows, which
    /// [`WatchRound::read_survivors`] has read with the page's limit. Returns the rest.
    fn clear(
        &mut self,
        deleted: &DeletedRanges,
        Survivors { rows, mut end }: Survivors,
    ) -> Result<Option<DeletedRanges>, Box<Failure>> {
        let bundle =
            rows.as_ref().map(|rows| RawBundle::parse(rows.as_slice())).transpose().map_err(corrupt)?;
        let members = bundle.unwrap_or_default().members;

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

/// The rows that remain in deleted ranges.
struct Survivors {
    /// An encoded bundle.
    rows: Option<RecordBytes>,
    /// Position before which they are complete, and which a client can be given.
    end: Bytes,
}

impl WatchRound<'_> {
    /// Reads the static row, and up to the request's limit of rows and of ranges. Rows with later timestamps survive a
    /// range deletion, so each cleared range is read again.
    async fn read_survivors(
        &self,
        deleted: &DeletedRanges,
        request: &WatchRequest,
    ) -> Result<Survivors, Box<Failure>> {
        let ranges = deleted.ranges.iter().take(request.limit as usize);
        let ranges = ranges.filter_map(|range| range.intersection(&KeyRange::rows())).collect();
        let mut slice = Slice { rows: request.limit.min(Slice::ROWS_MAX), ..Slice::new(ranges) };
        let start = slice.ranges.first().map(|range| range.start.clone()).unwrap_or_default();

        loop {
            let rows = self.read_slice(deleted.token, &deleted.partition, slice.clone()).await?;
            let bundle = rows.as_ref().map(|rows| RawBundle::parse(rows.as_slice())).transpose();
            let bundle = bundle.map_err(corrupt)?.unwrap_or_default();

            let mut end = KeyRange::partition().end;
            if let Some(cut @ Cut::Before(at)) = &bundle.cut {
                // Many range tombstones cut a slice anywhere. If that leaves no progress, there was no row either.
                let after_rows = bundle.rows().last().map(|(row, _)| key::successor(row)).unwrap_or_default();
                end = (request.round_position)(&request.table, at, false).max(after_rows);
                slice.ranges = cut.remaining(&slice.ranges);
            }
            drop(bundle);

            if end > start {
                return Ok(Survivors { rows, end });
            }
        }
    }
}
