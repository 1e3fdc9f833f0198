//! Paged and throttled reads of the local replica for repair.

use super::chunk_cache;
use super::leaf::trimmed_digest;
use super::tree_cache::TreeCache;
use dunlin_peers::config::RepairConfig;
use dunlin_peers::load::foreground::ForegroundLoad;
use dunlin_peers::message::ReplicaRejection;
use dunlin_peers::message::repair::{
    KEYS_BYTES_MAX, KeySlice, KeySummary, LISTED_MAX, RECORD_BYTES_MAX, RECORDS_MAX, RepairPurpose,
};
use dunlin_peers::node::stored_hints::StoredHints;
use dunlin_peers::node::unfinished_registers::UnfinishedRegisters;
use dunlin_peers::store::StoreError;
use dunlin_peers::store::local::LocalReplica;
use dunlin_ranges::horizon::PurgeTime;
use dunlin_ranges::{RangeEvent, Ranges};
use dunlin_types::cluster_time::ClusterTime;
use dunlin_types::codec::DecodeError;
use dunlin_types::runtime::{BoxFuture, SharedRuntime, timeout};
use dunlin_types::{
    Hlc, HostId, Key, Micros, Position, Record, RecordPage, ScannedRecord, TableId, TokenRange,
};
use futures::future::try_join_all;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Number of records in the first pages of a slice that ends within a token, where the store cannot stop.
const SHORT_PAGE_RECORDS: usize = 32;
/// Number of slices whose short lists are read at the same time.
pub(crate) const CONCURRENT_SLICES: usize = 16;

/// Space that is left in a list of summaries.
pub(crate) struct ListBudget {
    entries: usize,
    keys_bytes: usize,
}

impl ListBudget {
    /// The space in one message.
    pub(crate) const MESSAGE: ListBudget = ListBudget { entries: LISTED_MAX, keys_bytes: KEYS_BYTES_MAX };

    /// Accounts for one entry.
    pub(crate) fn spend(&mut self, key: Option<&Key>) {
        self.entries = self.entries.saturating_sub(1);
        self.keys_bytes = self.keys_bytes.saturating_sub(key.map_or(0, |key| key.as_bytes().len()));
    }

    /// Accounts for a whole list and returns it, if space is left afterwards.
    pub(crate) fn admit(&mut self, listed: Vec<KeySummary>) -> Option<Vec<KeySummary>> {
        let keys_bytes: usize = listed.iter().map(|summary| summary.key.as_bytes().len()).sum();
        if listed.len() >= self.entries || keys_bytes >= self.keys_bytes {
            return None;
        }
        self.entries -= listed.len();
        self.keys_bytes -= keys_bytes;
        Some(listed)
    }

    pub(crate) fn is_spent(&self) -> bool {
        self.entries == 0 || self.keys_bytes == 0
    }
}

/// Throttled reader of the local replica for repair.
#[derive(Clone)]
pub struct RepairReader {
    /// Clock and timers.
    pub runtime: SharedRuntime,
    /// The confirmed time and the purge margin.
    pub time: ClusterTime,
    /// The local replica, into which received records are also merged.
    pub local: LocalReplica,
    /// Merkle tree cache of the local replica.
    pub trees: Arc<TreeCache>,
    /// Client load, used for throttling.
    pub foreground: Arc<ForegroundLoad>,
    /// Settings at the start of the node. This copy does not follow the reloadable ones.
    pub config: RepairConfig,
    /// Counter of the records that were read in pages.
    pub records_read: Arc<AtomicU64>,
    /// Index to which the Paxos state received from peers is reported.
    pub unfinished: Arc<UnfinishedRegisters>,
    /// State of the local replica's ranges.
    pub ranges: Arc<Ranges>,
    /// Hints that this node has yet to deliver.
    pub hints: Arc<dyn StoredHints>,
}

/// Maximum time for which the end of an exchange waits for the purge horizons to be saved.
const SAVE_TIMEOUT: Duration = Duration::from_secs(10);

impl RepairReader {
    /// Returns the confirmed time, if there is one.
    pub(crate) fn now(&self) -> Option<PurgeTime> {
        PurgeTime::read(&self.time)
    }

    /// Returns the latest time at which a backdated write was on its way from this node to another than `asker`. Any
    /// hint may be such a write, also from before a restart.
    pub(crate) fn last_backdated(&self, asker: HostId) -> Micros {
        if self.hints.has_hints_except_for(asker) {
            self.runtime.wall()
        } else {
            self.ranges.last_backdated()
        }
    }

    /// Returns the repair time that an exchange establishes if it starts now, or `None` if it establishes none.
    pub(crate) fn repair_time(&self, purpose: RepairPurpose) -> Option<Hlc> {
        let now = self.time.confirmed().filter(|_| purpose == RepairPurpose::Repair)?;
        Some(self.local.timestamp(now))
    }

    /// Invariant R14: adopts the horizon of a repair. The peer does not send the older tombstones for which this replica
    /// has no data, so this replica must reject the hints that they delete. Its tree must be read afterwards.
    pub(crate) fn adopt_horizon(&self, table: TableId, range: TokenRange, horizon: Micros) {
        // A reset lowers one member after another, and must not be undone by those that it has not reached.
        let is_being_reset = self.ranges.floor(table, range) > self.ranges.horizon(table, range)
            && self.now().is_none_or(|time| time.is_behind(horizon));
        if !is_being_reset {
            self.ranges.apply(table, RangeEvent::HorizonInherited(range, horizon));
        }
    }

    /// Invariant R14: fails if records that a peer read at `read_at` may since have been deleted and purged.
    pub(crate) fn check_records(
        &self,
        table: TableId,
        entries: &[ScannedRecord],
        read_at: Micros,
    ) -> Result<(), ReplicaRejection> {
        let fresh_from = self.runtime.wall().before(self.time.bounds.copy_age);
        for entry in entries {
            if self.ranges.is_stale_copy(table, entry.token, &entry.record, read_at, fresh_from) {
                return Err(ReplicaRejection::StaleCopy);
            }
        }
        Ok(())
    }

    /// Waits until the adopted horizons are durable.
    pub(crate) async fn save_horizons(&self, table: TableId) -> Result<(), ReplicaRejection> {
        if self.ranges.read(|states| states.are_horizons_saved(table)) {
            return Ok(());
        }
        let failed =
            || ReplicaRejection::Failed("system/repaired cannot be written: check the disk".to_owned());
        timeout(&*self.runtime, SAVE_TIMEOUT, self.ranges.saved()).await.ok_or_else(failed)
    }

    /// Returns the pages of a slice.
    pub(crate) fn pages(&self, table: TableId, slice: KeySlice) -> SlicePages<'_> {
        SlicePages { reader: self, table, rest: Some(slice), first: None, records: 0 }
    }

    /// Lists those of at most [`CONCURRENT_SLICES`] slices that are one token with few records, and returns `None` for
    /// the others. Such a list takes a seek and little else, so all are read concurrently.
    pub(crate) async fn short_lists(
        &self,
        table: TableId,
        slices: &[KeySlice],
    ) -> Result<Vec<Option<Vec<KeySummary>>>, StoreError> {
        try_join_all(slices.iter().map(|slice| self.short_list(table, slice))).await
    }

    async fn short_list(
        &self,
        table: TableId,
        slice: &KeySlice,
    ) -> Result<Option<Vec<KeySummary>>, StoreError> {
        let KeySlice { tokens, after: None, upto: None, horizon } = *slice else { return Ok(None) };
        if tokens.first < tokens.last {
            return Ok(None);
        }
        let page = self.page(table, tokens, None, SHORT_PAGE_RECORDS).await?;
        let pause = self.throttle(&page.entries);
        // The records may be large, so they are not kept during the pause.
        let listed: Result<Vec<_>, _> =
            page.entries.into_iter().map(|entry| summary(entry, horizon)).collect();
        pause.await;
        Ok((!page.more).then_some(listed?))
    }

    /// Lists summaries of the records of a slice until `budget` is spent. Also returns the position after which
    /// the list was truncated, if it was.
    pub(crate) async fn list(
        &self,
        table: TableId,
        slice: KeySlice,
        budget: &mut ListBudget,
    ) -> Result<(Vec<KeySummary>, Option<Position>), StoreError> {
        let mut listed = Vec::new();
        let horizon = slice.horizon;
        let mut pages = self.pages(table, slice);
        while let Some(page) = pages.next().await? {
            // A page is empty if range tombstones cover all rows that the store examined.
            if let Some(rest) = pages.rest.as_ref().filter(|_| page.is_empty()) {
                budget.spend(None);
                if budget.is_spent() {
                    return Ok((listed, rest.after.clone()));
                }
            }

            for entry in page {
                let position = (entry.token, entry.key.clone());
                listed.push(summary(entry, horizon)?);
                budget.spend(Some(&position.1));
                if budget.is_spent() {
                    return Ok((listed, Some(position)));
                }
            }
        }
        Ok((listed, None))
    }

    /// Returns the record of each of the first keys, if it exists: of at least one, and of at most as many as one
    /// message may hold without delaying clients, or exceeding about `bytes_max`.
    pub(crate) fn find_keys(
        &self,
        table: TableId,
        keys: impl Iterator<Item = Position>,
        bytes_max: u64,
    ) -> BoxFuture<'static, Result<Vec<Option<ScannedRecord>>, StoreError>> {
        let (records, bytes) = self.batch_size();
        let bytes = bytes.min(usize::try_from(bytes_max.max(1)).unwrap_or(usize::MAX));
        self.local.store.read_many(table, keys.take(records).collect(), bytes)
    }

    /// Returns the number of records from which a partition is hashed and compared in chunks.
    pub(crate) fn wide_records(&self) -> u64 {
        chunk_cache::wide_records(self.trees.chunks().bits(self.config.chunk_bits))
    }

    /// Returns the current record and byte limits of a message with single records.
    pub(crate) fn batch_size(&self) -> (usize, usize) {
        self.foreground.limit_page(self.runtime.mono(), (RECORDS_MAX, RECORD_BYTES_MAX))
    }

    /// Reads a page of at most `limit` records, then pauses as required by client load.
    pub(crate) async fn throttled_page(
        &self,
        table: TableId,
        range: TokenRange,
        after: Option<Position>,
        limit: usize,
    ) -> Result<RecordPage, StoreError> {
        let page = self.page(table, range, after, limit).await?;
        self.throttle(&page.entries).await;
        Ok(page)
    }

    async fn page(
        &self,
        table: TableId,
        range: TokenRange,
        after: Option<Position>,
        limit: usize,
    ) -> Result<RecordPage, StoreError> {
        let RepairConfig { page_records, page_bytes, .. } = self.config;
        let (records, bytes) = self.foreground.limit_page(self.runtime.mono(), (page_records, page_bytes));
        let page = self.local.store.scan(table, range, after, records.min(limit), bytes).await?;
        self.records_read.fetch_add(page.entries.len() as u64, Ordering::Relaxed);
        Ok(page)
    }

    /// Calls [`ForegroundLoad::throttle`]. The pause starts at the call, not when the future is first polled.
    pub(crate) fn throttle(&self, entries: &[ScannedRecord]) -> impl Future<Output = ()> + use<> {
        self.foreground.throttle(&*self.runtime, entries)
    }
}

/// Returns the summary of a record, as an exchange at the purge horizon `horizon` sees it.
fn summary(
    ScannedRecord { token, key, record }: ScannedRecord,
    horizon: Micros,
) -> Result<KeySummary, DecodeError> {
    let view = record.view()?;
    let is_latest = record.as_slice().starts_with(&[Record::LATEST]);
    Ok(KeySummary {
        token,
        key: key.detached(),
        digest: trimmed_digest(&record)?,
        purgeable: view.purgeable_at().is_some_and(|at| at < horizon),
        old_write: Some(view.written_min).filter(|written| is_latest && *written < horizon),
    })
}

/// The records of a [`KeySlice`], page by page.
pub(crate) struct SlicePages<'a> {
    reader: &'a RepairReader,
    table: TableId,
    /// Part that has not been read; `None` at the end.
    rest: Option<KeySlice>,
    first: Option<RecordPage>,
    records: usize,
}

impl SlicePages<'_> {
    /// Supplies the `first` page, if it has already been read.
    pub(crate) fn starting_with(self, first: Option<RecordPage>) -> Self {
        SlicePages { first, ..self }
    }

    /// Returns the next page, which may be empty; `None` after the last.
    pub(crate) async fn next(&mut self) -> Result<Option<Vec<ScannedRecord>>, StoreError> {
        let Some(KeySlice { tokens, after, upto, horizon }) = self.rest.take() else { return Ok(None) };
        // Pages grow with what has been read, so that little is read beyond the end.
        let limit = if upto.is_some() { SHORT_PAGE_RECORDS.max(self.records / 2) } else { usize::MAX };
        let mut page = match self.first.take() {
            Some(page) => page,
            None => self.reader.throttled_page(self.table, tokens, after, limit).await?,
        };
        self.records += page.entries.len();
        let after = page.last_position();
        if let Some((token, key)) = &upto {
            page.entries.retain(|entry| (entry.token, &entry.key) <= (*token, key));
        }
        if page.more && (upto.is_none() || after < upto) {
            self.rest = Some(KeySlice { tokens, after, upto, horizon });
        }
        Ok(Some(page.entries))
    }
}
