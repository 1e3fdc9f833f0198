//! Responder side of a repair exchange.

use crate::merkle::chunk_scan::ChunkScan;
use crate::merkle::read::{CONCURRENT_SLICES, ListBudget, RepairReader};
use crate::merkle::tree::{LEAVES_LOG2_MAX, RecordHasher};
use bytes::Bytes;
use dunlin_peers::message::ReplicaRejection;
use dunlin_peers::message::repair::{
    ChunkSummary, DifferingRange, ENDED_MAX, EndedRanges, KeySlice, LEVELS_MAX, MemberTimes, NODES_MAX,
    OldRow, PARENTS_MAX, RECORDS_MAX, ROOTS_MAX, ROOTS_RECORDS_MAX, RangeNodes, RangeRoot, RangeSums,
    RepairDigest, RepairPurpose, RepairRequest, RepairResponse, SLICES_MAX, TokenTail,
};
use dunlin_peers::store::{StoreError, all_decodable};
use dunlin_ranges::RangeEvent;
use dunlin_ranges::horizon::Purged;
use dunlin_ranges::purge::{ExchangeId, ExchangeRole};
use dunlin_ring::LayoutStamp;
use dunlin_types::partition::{KeyRange, KeyRanges, Slice, key};
use dunlin_types::record::{RangeTombstones, RawBundle};
use dunlin_types::{
    Durability, Hlc, HostId, Key, KeyRef, Micros, NotReadyReason, PartitionerKey, Position, Record,
    ScannedRecord, TableId, Token, TokenRange,
};
use futures::future::{join, join_all};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, SemaphorePermit};

/// Maximum number of concurrent tree requests; further ones are rejected as overloaded.
const READS_MAX: usize = 32;
/// Longest pause after a batch of records, while flushes or compactions are behind. The next batch ages meanwhile.
const BACKLOG_PAUSE_MAX: Duration = Duration::from_secs(1);
/// Retry delay suggested to an initiator that is rejected as overloaded.
const RETRY_AFTER_MS: u32 = 200;

/// Cluster state that the repair responder depends on.
pub trait RepairClusterInfo: Send + Sync {
    /// Returns the version and digest of the newest ring layout known to this node.
    fn newest_layout(&self) -> LayoutStamp;
    /// Returns all tables in this node's schema.
    fn tables(&self) -> Vec<TableId>;
    /// Returns whether this node owns the token in any active ring layout.
    fn owns(&self, table: TableId, token: Token) -> bool;
    /// Returns whether a repair passes purge horizons on to this node for the token. It does not in a Paxos table, which
    /// has no hints, or while the node is streaming, when it lacks data that was not deleted.
    fn adopts_horizons(&self, table: TableId, token: Token) -> bool;
    /// Returns whether `range` is exactly one vnode.
    fn is_vnode(&self, range: TokenRange) -> bool;
    /// Returns the cluster's partitioner key, or `None` if no ring layout is known yet.
    fn partitioner(&self) -> Option<PartitionerKey>;
}

/// Serves [`RepairRequest`]s from other replicas.
pub struct Responder {
    reader: RepairReader,
    cluster: Arc<dyn RepairClusterInfo>,
    reads: Semaphore,
    /// Random number that differs after a restart.
    run: u64,
}

impl Responder {
    /// Creates a responder over the local replica.
    pub fn new(reader: RepairReader, cluster: Arc<dyn RepairClusterInfo>) -> Responder {
        let run = reader.runtime.random();
        Responder { reader, cluster, reads: Semaphore::new(READS_MAX), run }
    }

    /// Handles one repair request from `from`. A request that exceeds a size limit is rejected.
    pub async fn handle(&self, from: HostId, request: RepairRequest) -> RepairResponse {
        self.dispatch(from, request).await.unwrap_or_else(RepairResponse::Rejected)
    }

    async fn dispatch(
        &self,
        from: HostId,
        request: RepairRequest,
    ) -> Result<RepairResponse, ReplicaRejection> {
        match request {
            RepairRequest::Tables { layout } => {
                self.require_layout(layout)?;
                Ok(RepairResponse::Tables(self.cluster.tables()))
            }
            RepairRequest::Roots { layout, table, purpose, exchange, ranges } => {
                self.require_layout(layout)?;
                ensure(ranges.len() <= ROOTS_MAX)?;
                let exchange = ExchangeId { peer: from, side: ExchangeRole::Responder, number: exchange };
                if purpose == RepairPurpose::Transfer {
                    self.adopt_horizons(table, &ranges).await?;
                }
                self.compare_roots(table, purpose, exchange, ranges).await
            }
            RepairRequest::Nodes { table, range, horizon, level, down, parents } => {
                self.nodes(table, range, horizon, level, down, &parents).await
            }
            RepairRequest::Sums { table, purpose, ranges } => self.sums(table, purpose, &ranges).await,
            RepairRequest::Changes { table, ranges } => {
                check_nodes(&ranges)?;
                let _admitted = self.begin_hashing()?;
                let changes = self.reader.node_changes(table, from, &ranges).await;
                changes.map(RepairResponse::Changes).map_err(store_rejection)
            }
            RepairRequest::Labels { table, ranges } => {
                check_nodes(&ranges)?;
                self.reader.follow_changes(table, ExchangeRole::Responder, &ranges);
                let confirmed = self.reader.confirm_labels(table, ExchangeRole::Responder, &ranges).await;
                confirmed.map(RepairResponse::Labels).map_err(store_rejection)
            }
            RepairRequest::List { table, purpose, slices } => self.lists(table, purpose, slices).await,
            RepairRequest::Fetch { table, purpose, wanted, bytes } => {
                let tokens = wanted.iter().map(|(token, _)| *token).collect();
                let read = async {
                    Ok(self.records(self.reader.find_keys(table, wanted.into_iter(), bytes).await?).await)
                };
                self.read_as_source(table, purpose, tokens, read).await
            }
            RepairRequest::Confirm { table, purpose, records } => {
                let tokens = records.iter().map(|((token, _), _)| *token).collect();
                let has_all =
                    self.read_as_source(table, purpose, tokens, self.has_all(table, &records)).await?;
                has_all.then_some(RepairResponse::Acknowledged).ok_or(ReplicaRejection::StaleCopy)
            }
            RepairRequest::Chunks { table, purpose, tail } => {
                let (hasher, _permit) = self.begin_hashing()?;
                self.read_as_source(table, purpose, vec![tail.token], self.chunks(&hasher, table, tail)).await
            }
            RepairRequest::Covering { table, purpose, rows } => {
                let tokens = rows.iter().map(|row| row.token).collect();
                let found =
                    self.read_as_source(table, purpose, tokens, covering(&self.reader, table, &rows)).await?;
                Ok(RepairResponse::Covering(found.into_iter().collect()))
            }
            RepairRequest::Times => {
                Ok(RepairResponse::Times(MemberTimes { backdated: self.reader.last_backdated(from) }))
            }
            RepairRequest::Store { table, read_at, entries } => self.store(table, read_at, entries).await,
            RepairRequest::Ended { tables } => {
                self.end(from, tables).await.map(|()| RepairResponse::Acknowledged)
            }
        }
    }

    /// Makes the data durable that the exchanges with `peer` have seen here, and records the repair times.
    async fn end(&self, peer: HostId, tables: Vec<EndedRanges>) -> Result<(), ReplicaRejection> {
        ensure(tables.len() <= ENDED_MAX && tables.iter().all(|ended| ended.ranges.len() <= ROOTS_MAX))?;
        // Invariant R8: a crash may have lost writes that the exchange saw here before they were fsynced.
        if tables.iter().any(|ended| ended.run != self.run) {
            let reason = "it restarted during the exchange, which must be repeated";
            return Err(ReplicaRejection::Failed(reason.to_owned()));
        }
        // Invariant S5: the repair time may advance only once everything received in the exchange is durable.
        self.reader.local.store.sync().await.map_err(store_rejection)?;
        for ended in &tables {
            self.reader.save_horizons(ended.table).await?;
        }
        record_ended(&self.reader, peer, ExchangeRole::Responder, tables).await;
        Ok(())
    }

    /// Invariant R2: rejects reads of a range in which this replica lost data, unless the exchange's purpose allows them.
    fn check_source(
        &self,
        table: TableId,
        purpose: RepairPurpose,
        range: TokenRange,
    ) -> Result<(), ReplicaRejection> {
        match self.reader.local.store.check_readable(table, range) {
            Err(error) if !purpose.allows_stale_responder() => {
                Err(ReplicaRejection::Failed(error.to_string()))
            }
            _ => Ok(()),
        }
    }

    /// Runs a read of at most [`RECORDS_MAX`] tokens, if this replica may be a source for them.
    async fn read_as_source<T>(
        &self,
        table: TableId,
        purpose: RepairPurpose,
        tokens: Vec<Token>,
        read: impl Future<Output = Result<T, StoreError>>,
    ) -> Result<T, ReplicaRejection> {
        ensure(tokens.len() <= RECORDS_MAX)?;
        let check = || {
            tokens.iter().try_for_each(|token| self.check_source(table, purpose, TokenRange::single(*token)))
        };
        check()?;
        let result = read.await.map_err(store_rejection)?;
        // A scrub may have dropped tombstones since the first check.
        check().map(|()| result)
    }

    fn require_layout(&self, layout: u64) -> Result<(), ReplicaRejection> {
        let newest = self.cluster.newest_layout();
        if newest.version < layout { Err(ReplicaRejection::Behind(newest)) } else { Ok(()) }
    }

    /// Invariant R14: durably adopts the horizons of a replica that pulls from this one. A new owner may copy that
    /// replica, which lacks what it has purged, and then reach only this one to ask for the horizons.
    async fn adopt_horizons(&self, table: TableId, roots: &[RangeRoot]) -> Result<(), ReplicaRejection> {
        let mut has_adopted = false;
        for &RangeRoot { range, horizon, .. } in roots {
            if horizon > Micros(0)
                && self.cluster.is_vnode(range)
                && self.cluster.adopts_horizons(table, range.first)
            {
                self.reader.adopt_horizon(table, range, horizon);
                has_adopted = true;
            }
        }
        if has_adopted { self.reader.save_horizons(table).await } else { Ok(()) }
    }

    async fn compare_roots(
        &self,
        table: TableId,
        purpose: RepairPurpose,
        exchange: ExchangeId,
        ranges: Vec<RangeRoot>,
    ) -> Result<RepairResponse, ReplicaRejection> {
        ensure(ranges.iter().all(|theirs| theirs.range.first <= theirs.range.last))?;
        let is_lost = |range: TokenRange| self.reader.local.store.check_readable(table, range).is_err();
        let was_lost: Vec<bool> = ranges.iter().map(|theirs| is_lost(theirs.range)).collect();
        let now = self.reader.repair_time(purpose);
        // Invariant R8: all ranges are started before any is read, because small ones are read together.
        let mut started = Vec::new();
        let mut wanted = Vec::new();
        for (index, theirs) in (0u32..).zip(&ranges) {
            if purpose.allows_stale_responder() || !was_lost[index as usize] {
                let (horizon, purged, is_later) = self.start(table, purpose, exchange, theirs, now);
                started.push((index, horizon, purged, is_later));
                wanted.extend(theirs.root.map(|_| (theirs.range, horizon)));
            }
        }

        let mut roots = self.read_roots(table, purpose, exchange, &wanted).await?.into_iter();

        let mut compared = u32::try_from(ranges.len()).unwrap_or(u32::MAX);
        let mut differing = Vec::new();
        for (index, horizon, purged, is_later) in started {
            let theirs = ranges[index as usize].root;
            let mine = if theirs.is_some() { roots.next() } else { Some((RepairDigest::default(), 0)) };
            let Some((root, leaves_log2)) = mine else {
                compared = index;
                break;
            };
            // Equal digests imply equal records, even at different horizons.
            if is_later || theirs != Some(root) {
                differing.push(DifferingRange { index, horizon, root, leaves_log2, purged });
            }
        }

        // A scrub may have dropped records since the first check.
        let needs_resync = (0..compared)
            .filter(|index| was_lost[*index as usize] || is_lost(ranges[*index as usize].range))
            .collect();
        let (snapshot, restores) = self
            .reader
            .ranges
            .read(|states| (states.restored_table(table), Box::new(states.restores(table))));
        Ok(RepairResponse::Differ { compared, differing, needs_resync, snapshot, restores, run: self.run })
    }

    /// Returns the root and the depth of the trees of the leading `wanted` ranges, for an exchange.
    async fn read_roots(
        &self,
        table: TableId,
        purpose: RepairPurpose,
        exchange: ExchangeId,
        wanted: &[(TokenRange, Micros)],
    ) -> Result<Vec<(RepairDigest, u8)>, ReplicaRejection> {
        if wanted.is_empty() {
            return Ok(Vec::new());
        }

        let (hasher, _permit) = self.begin_hashing()?;
        self.reader.roots(&hasher, table, wanted, purpose, exchange).await.map_err(store_rejection)
    }

    /// Starts the exchange of a range, whose tree must be read afterwards. Returns the horizon of the comparison, what
    /// this replica has purged, and whether the initiator must learn these even if the roots are equal.
    fn start(
        &self,
        table: TableId,
        purpose: RepairPurpose,
        exchange: ExchangeId,
        theirs: &RangeRoot,
        now: Option<Hlc>,
    ) -> (Micros, Purged, bool) {
        let range = theirs.range;
        let purged = self.reader.ranges.purged(table, range);

        let repairs_vnode = purpose == RepairPurpose::Repair && self.cluster.is_vnode(range);
        if repairs_vnode
            && self.cluster.owns(table, range.first)
            && let Some(now) = now
        {
            self.reader.ranges.apply(table, RangeEvent::ExchangeStarted(range, exchange, now));
        }

        let horizon = theirs.horizon.max(purged.horizon);
        let shares_horizon = repairs_vnode && self.cluster.adopts_horizons(table, range.first);
        if shares_horizon {
            self.reader.adopt_horizon(table, range, horizon);
        }

        let inherits = matches!(purpose, RepairPurpose::Transfer | RepairPurpose::Resync);
        let is_later =
            (inherits && purged.floor > theirs.horizon) || (shares_horizon && horizon > theirs.horizon);
        (horizon, purged, is_later)
    }

    /// Admits a request that may have to hash a whole range.
    fn begin_hashing(&self) -> Result<(RecordHasher, SemaphorePermit<'_>), ReplicaRejection> {
        let hasher = RecordHasher::new(
            self.cluster.partitioner().ok_or(ReplicaRejection::NotServing(NotReadyReason::Joining))?,
        );
        let permit = self
            .reads
            .try_acquire()
            .map_err(|_| ReplicaRejection::Overloaded { retry_after_ms: RETRY_AFTER_MS })?;
        Ok((hasher, permit))
    }

    async fn nodes(
        &self,
        table: TableId,
        range: TokenRange,
        horizon: Micros,
        level: u8,
        down: u8,
        parents: &[u32],
    ) -> Result<RepairResponse, ReplicaRejection> {
        ensure((1..=LEVELS_MAX).contains(&down) && level <= LEAVES_LOG2_MAX && parents.len() <= PARENTS_MAX)?;
        // Each parent index must exist at its level.
        ensure(parents.iter().all(|parent| parent >> level == 0))?;
        ensure(range.first <= range.last)?;
        let (hasher, _permit) = self.begin_hashing()?;
        let (tree, _) = self.reader.tree(&hasher, table, range, horizon).await.map_err(store_rejection)?;
        let mut nodes: Vec<RepairDigest> = Vec::with_capacity(parents.len() << down);
        for &parent in parents {
            for index in parent << down..(parent + 1) << down {
                nodes.push(tree.node(level + down, index).ok_or(ReplicaRejection::Malformed)?);
            }
        }
        Ok(RepairResponse::Nodes(nodes))
    }

    async fn sums(
        &self,
        table: TableId,
        purpose: RepairPurpose,
        ranges: &[RangeSums],
    ) -> Result<RepairResponse, ReplicaRejection> {
        check_nodes(ranges)?;
        let (hasher, _permit) = self.begin_hashing()?;
        let sums = self.reader.node_sums(&hasher, table, purpose, ExchangeRole::Responder, ranges).await;
        self.reader.follow_labels(table, ranges);
        sums.map(RepairResponse::Sums).map_err(store_rejection)
    }

    async fn chunks(
        &self,
        hasher: &RecordHasher,
        table: TableId,
        tail: TokenTail,
    ) -> Result<RepairResponse, StoreError> {
        let mut scan = ChunkScan::new(&self.reader, hasher, table, tail);
        let mut chunks = Vec::new();
        let mut budget = ListBudget::MESSAGE;
        loop {
            let chunk = scan.next().await?;
            budget.spend(chunk.last.as_ref());
            let is_last = chunk.last.is_none() || budget.is_spent() || scan.records >= ROOTS_RECORDS_MAX;
            chunks.push(ChunkSummary { last: chunk.last, sum: chunk.read.sum.digest() });
            if is_last {
                return Ok(RepairResponse::Chunks(chunks));
            }
        }
    }

    async fn lists(
        &self,
        table: TableId,
        purpose: RepairPurpose,
        slices: Vec<KeySlice>,
    ) -> Result<RepairResponse, ReplicaRejection> {
        ensure(slices.len() <= SLICES_MAX && slices.iter().all(|s| s.tokens.first <= s.tokens.last))?;
        slices.iter().try_for_each(|slice| self.check_source(table, purpose, slice.tokens))?;
        let mut lists = Vec::new();
        let mut budget = ListBudget::MESSAGE;
        for slices in slices.chunks(CONCURRENT_SLICES) {
            let short = self.reader.short_lists(table, slices).await.map_err(store_rejection)?;
            for (slice, short) in slices.iter().cloned().zip(short) {
                let (listed, cut) = match short.and_then(|short| budget.admit(short)) {
                    Some(listed) => (listed, None),
                    None => self.reader.list(table, slice, &mut budget).await.map_err(store_rejection)?,
                };
                lists.push(listed);
                if cut.is_some() {
                    return Ok(RepairResponse::Lists { lists, cut });
                }
            }
        }
        Ok(RepairResponse::Lists { lists, cut: None })
    }

    /// Returns whether this replica has a record with the given digest at each position.
    async fn has_all(
        &self,
        table: TableId,
        mut records: &[(Position, RepairDigest)],
    ) -> Result<bool, StoreError> {
        while !records.is_empty() {
            let positions = records.iter().map(|(position, _)| position.clone());
            let found = self.reader.find_keys(table, positions, u64::MAX).await?;
            let (read, rest) = records.split_at(found.len());
            let digests = found.iter().map(|entry| entry.as_ref().map(|entry| entry.record.digest()));
            if !digests.eq(read.iter().map(|(_, digest)| Some(*digest))) {
                return Ok(false);
            }
            records = rest;
        }
        Ok(true)
    }

    /// Returns the response with the results of some lookups, after the throttling pause.
    async fn records(&self, found: Vec<Option<ScannedRecord>>) -> RepairResponse {
        let processed = u32::try_from(found.len()).unwrap_or(u32::MAX);
        let entries: Vec<ScannedRecord> = found.into_iter().flatten().collect();
        self.reader.throttle(&entries).await;
        RepairResponse::Records { processed, entries }
    }

    #[expect(clippy::cast_possible_truncation, reason = "the records are from one message")]
    async fn store(
        &self,
        table: TableId,
        read_at: Micros,
        entries: Vec<ScannedRecord>,
    ) -> Result<RepairResponse, ReplicaRejection> {
        ensure(entries.len() <= RECORDS_MAX && all_decodable(&entries))?;
        self.reader.check_records(table, &entries, read_at)?;
        let (owned, others): (Vec<_>, Vec<_>) =
            (0u32..).zip(entries).partition(|(_, entry)| self.cluster.owns(table, entry.token));
        let stored = owned.len() as u32;
        let owned = owned.into_iter().map(|(_, entry)| entry).collect();
        merge_all(&self.reader, table, owned).await.map_err(store_rejection)?;
        Ok(RepairResponse::Stored { stored, rejected: others.into_iter().map(|(index, _)| index).collect() })
    }
}

/// Records the repair times and the baselines of the exchanges with `peer` that have ended.
pub(super) async fn record_ended(
    reader: &RepairReader,
    peer: HostId,
    side: ExchangeRole,
    tables: Vec<EndedRanges>,
) {
    for (index, EndedRanges { table, exchange: number, ranges, .. }) in tables.into_iter().enumerate() {
        if index > 0 {
            reader.runtime.yield_now().await;
        }
        let exchange = ExchangeId { peer, side, number };
        for range in ranges {
            reader.ranges.apply(table, RangeEvent::ExchangeEnded(range, exchange));
            reader.trees.complete_exchange(table, range, exchange);
        }
    }
}

/// Merges records into the local replica with shared fsyncs. Completes when all are durable and the
/// throttling pause has elapsed.
pub(super) async fn merge_all(
    reader: &RepairReader,
    table: TableId,
    entries: Vec<ScannedRecord>,
) -> Result<(), StoreError> {
    let bytes = entries.iter().map(entry_bytes).sum();
    let pause =
        join(reader.throttle(&entries), reader.local.pause_after_write(table, bytes, BACKLOG_PAUSE_MAX));
    let merges = entries.into_iter().map(|entry| {
        let at = KeyRef::new(table, entry.token, &entry.key);
        let durable = reader.local.merge(at, &entry.record, Durability::Synced);
        reader.unfinished.note_record(at, &entry.record);
        durable
    });
    join(join_all(merges), pause).await.0.into_iter().collect()
}

/// Returns the approximate size of an entry in a message, in bytes.
pub(crate) fn entry_bytes(entry: &ScannedRecord) -> usize {
    entry.record.length() + entry.key.as_bytes().len() + 16
}

/// Rejects a request with too many tree nodes, or with nodes that are out of order or do not exist.
fn check_nodes<T>(ranges: &[RangeNodes<T>]) -> Result<(), ReplicaRejection> {
    ensure(ranges.iter().map(|asked| asked.nodes.len()).sum::<usize>() <= NODES_MAX)?;
    for RangeNodes { range, level, nodes, .. } in ranges {
        ensure(range.first <= range.last && *level <= LEAVES_LOG2_MAX)?;
        ensure(
            nodes.is_sorted_by(|a, b| a.0 < b.0) && nodes.last().is_some_and(|last| last.0 >> *level == 0),
        )?;
    }
    Ok(())
}

fn ensure(holds: bool) -> Result<(), ReplicaRejection> {
    if holds { Ok(()) } else { Err(ReplicaRejection::Malformed) }
}

fn store_rejection(error: StoreError) -> ReplicaRejection {
    match error {
        StoreError::UnknownTable(_) => ReplicaRejection::UnknownTable,
        StoreError::DiskFull(_) => ReplicaRejection::DiskFull,
        StoreError::Overloaded => ReplicaRejection::Overloaded { retry_after_ms: RETRY_AFTER_MS },
        other => ReplicaRejection::Failed(other.to_string()),
    }
}

/// Returns the local records of range tombstones that delete part of any of `rows`: the latest for each row.
/// Rows of one partition should be adjacent.
///
/// Tombstones from before the purge horizon are left out of the comparison, and are sent only to a replica that
/// still has what they delete. For a range tombstone, that is a row under another key. No replica shows what its
/// own range tombstones cover, so such a row always differs, and each side checks the other's differing rows.
pub(super) async fn covering(
    reader: &RepairReader,
    table: TableId,
    rows: &[OldRow],
) -> Result<BTreeSet<Position>, StoreError> {
    let mut found = BTreeSet::new();
    for rows in rows.chunk_by(|a, b| partition_of(a) == partition_of(b)) {
        let Some((token, prefix)) = partition_of(&rows[0]) else { continue };
        // For each row, the time and key of the latest tombstone so far.
        let mut latest = BTreeMap::<Bytes, (Hlc, Option<Key>)>::new();
        latest
            .extend(rows.iter().map(|row| (row.key.bytes().slice(prefix.len()..), (row.written_min, None))));
        let mut wanted: KeyRanges =
            latest.keys().filter(|row| key::is_row(row)).map(|row| KeyRange::single(row)).collect();

        loop {
            let slice = Slice::new(wanted);
            let read = reader.local.store.read(KeyRef { table, token, key: prefix }, Some(&slice)).await?;
            reader.runtime.yield_now().await;
            let Some(read) = read else { break };

            let RawBundle { members, cut } = RawBundle::parse(read.as_slice())?;
            for (suffix, record) in
                members.into_iter().filter(|(_, record)| Record::is_range_tombstones(record))
            {
                for (range, written) in RangeTombstones::decode(record)?.intervals() {
                    for (_, best) in latest.range_mut(range.start.clone()..range.end.clone()) {
                        if *written >= best.0 {
                            *best = (*written, Key::new([prefix, suffix].concat()).ok());
                        }
                    }
                }
            }

            let Some(cut) = cut else { break };
            wanted = cut.remaining(&slice.ranges);
        }

        found.extend(latest.into_values().filter_map(|(_, at)| Some((token, at?))));
    }
    Ok(found)
}

fn partition_of(row: &OldRow) -> Option<(Token, &[u8])> {
    key::split(row.key.as_bytes()).map(|(prefix, _)| (row.token, prefix))
}
