//! The initiator of repair exchanges: compares the Merkle roots of ranges with a peer, and exchanges those that
//! differ.

use super::diff::RecordNaming;
use super::initiator::{Exchange, ExchangePeer, LackingHandler, RangeDiff, RangeDiffBatch};
use super::initiator::{RangeRepairResult, RepairError, RepairOutcome};
use super::report::{Divergence, PairOutcome};
use super::respond::RepairClusterInfo;
use super::respond::Responder;
use crate::merkle::read::RepairReader;
use crate::merkle::summary::Trimming;
use crate::merkle::tree::{LEAF_RECORDS, LEAVES_LOG2_MAX, RecordHasher};
use crate::merkle::tree_cache::TreeCache;
use dunlin_replication::core::{ReplicationCore, decode_response};
use dunlin_replication::message::repair::{
    DifferingRange, LISTED_MAX, ROOTS_MAX, ROOTS_RECORDS_MAX, RangeRoot, RepairPurpose, RepairRequest,
    RepairResponse,
};
use dunlin_replication::message::{Envelope, ReplicaRejection, ReplicaRequest, ReplicaResponse};
use dunlin_replication::paxos_table::check_repair_layout;
use dunlin_replication::ranges::RangeEvent;
use dunlin_replication::ranges::RangeStates;
use dunlin_replication::ranges::purge::{ExchangeId, ExchangeRole};
use dunlin_replication::view::OwnedVnode;
use dunlin_replication::view::current::Views;
use dunlin_ring::{Fence, LayoutStamp};
use dunlin_transport::Lane;
use dunlin_types::runtime::BoxFuture;
use dunlin_types::{HostId, NotReadyReason, PartitionerKey, TableId, Token, TokenRange};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::Semaphore;

/// Maximum number of attempts at an exchange while the peer is overloaded.
const TRIES_MAX: u32 = 4;

/// Repair counters, exported as metrics.
#[derive(Debug, Default)]
pub struct RepairStats {
    /// Completed repairs of one table with one peer.
    pub comparisons: AtomicU64,
    /// Failed repairs of one table with one peer.
    pub failures: AtomicU64,
    /// Ranges found to differ.
    pub ranges_differing: AtomicU64,
    /// Records sent to peers.
    pub records_sent: AtomicU64,
    /// Records received from peers.
    pub records_received: AtomicU64,
    /// Bytes of records sent and received.
    pub bytes: AtomicU64,
    /// Records read to hash or list them, on either side of an exchange or for rolling verification.
    pub records_read: Arc<AtomicU64>,
    /// Bytes of all requests and responses in the exchanges that this node started.
    pub message_bytes: Arc<AtomicU64>,
    /// Merkle tree leaves that rolling verification has read.
    pub leaves_verified: AtomicU64,
    /// Cached leaves whose sum differed from that of their records.
    pub leaves_wrong: AtomicU64,
    /// Leaves that rolling verification could not read because of corruption or an I/O error.
    pub leaves_unreadable: AtomicU64,
}

/// Table, peer and purpose of a repair exchange.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ExchangeParams {
    /// Table to compare.
    pub(crate) table: TableId,
    /// Peer to compare with.
    pub(crate) host: HostId,
    /// Minimum ring layout version that the peer must know.
    pub(crate) layout: u64,
    /// Purpose of the exchange.
    pub(crate) purpose: RepairPurpose,
}

/// The peer's response to a comparison of Merkle roots.
pub(crate) struct RootsComparison {
    pub(crate) compared: usize,
    pub(crate) differing: Vec<DifferingRange>,
    pub(crate) needs_resync: Vec<u32>,
}

/// Initiating side of anti-entropy: repairs ranges against co-replicas, on a schedule or on request.
pub struct Repairer {
    pub(crate) core: Arc<ReplicationCore>,
    pub(crate) reader: RepairReader,
    /// Limits this node to one self-initiated exchange at a time, to protect client latency.
    pub(crate) exchanges: Semaphore,
    /// Notified when the repair interval changes.
    pub(super) rescheduled: tokio::sync::Notify,
    pub(super) divergence: Mutex<BTreeMap<(TableId, HostId), Divergence>>,
    /// Repair counters.
    pub stats: RepairStats,
}

impl Repairer {
    /// Creates a repairer with the settings in `core.config.repair`. `trees` must already be the
    /// [`dunlin_storage::TableObserver`] of the replica's storage.
    pub fn new(core: Arc<ReplicationCore>, trees: Arc<TreeCache>) -> Arc<Repairer> {
        let reader = reader(&core, trees);
        let stats = RepairStats { records_read: reader.records_read.clone(), ..RepairStats::default() };
        Arc::new(Repairer {
            core,
            reader,
            exchanges: Semaphore::new(1),
            rescheduled: tokio::sync::Notify::new(),
            divergence: Mutex::default(),
            stats,
        })
    }

    /// Discards the cached Merkle trees and repair times of ranges whose records were lost or removed other
    /// than by writes.
    pub fn invalidate(&self, table: TableId, ranges: &[TokenRange]) {
        self.discard(table, ranges, RangeEvent::Invalidated(ranges));
    }

    /// Discards the cached Merkle trees of `ranges`, and then applies `event`, which discards their repair times. An
    /// exchange that starts after the event must not find the old trees.
    pub fn discard(&self, table: TableId, ranges: &[TokenRange], event: RangeEvent<'_>) {
        ranges.iter().for_each(|range| self.reader.trees.evict(table, *range));
        self.core.runtime.preemption_point("trees_discarded");
        self.core.ranges.apply(table, event);
    }

    /// Discards the cached trees and repair times of dropped tables and of vnodes that this node no longer
    /// owns, and the repair times with nodes that have left the cluster.
    pub async fn drop_unowned(&self) {
        let trees = self.trees();
        let repaired = self.core.ranges.read(RangeStates::repaired_tables);
        let tables: BTreeSet<TableId> = trees.tables().into_iter().chain(repaired).collect();
        for table in tables {
            // Reload the view for each table: a vnode gained since the previous yield has a purge horizon
            // that must be retained.
            let view = self.core.views.load();
            let owned: &[OwnedVnode] = view.table(table).map_or(&[], |table| view.owned(table));
            let is_owned = |range: TokenRange| {
                let at = owned.partition_point(|vnode| vnode.range.last < range.first);
                owned.get(at).is_some_and(|vnode| vnode.range.first <= range.first)
            };
            trees.retain(table, is_owned);
            self.core
                .ranges
                .apply(table, RangeEvent::Pruned(&is_owned, &|peer| view.peers.contains_key(peer)));
            self.core.runtime.yield_now().await;
        }
    }

    /// Returns the cache of the local replica's Merkle trees.
    pub fn trees(&self) -> &Arc<TreeCache> {
        &self.reader.trees
    }

    /// Returns the runtime, transport, store and settings that all replication components share.
    pub fn core(&self) -> &Arc<ReplicationCore> {
        &self.core
    }

    /// Returns a handle for sending repair requests to `host`.
    pub(crate) fn peer(&self, host: HostId) -> RemoteExchangePeer {
        RemoteExchangePeer {
            core: Arc::clone(&self.core),
            host,
            bytes: Arc::clone(&self.stats.message_bytes),
        }
    }

    /// Compares the Merkle roots of `ranges` with a peer and exchanges the ranges that differ. Calls
    /// `finished` for each completed range. For `lacking`, see [`Exchange::lacking`].
    pub(crate) async fn compare(
        &self,
        params: ExchangeParams,
        ranges: &[TokenRange],
        lacking: Option<&dyn LackingHandler>,
        finished: &mut (dyn FnMut(RangeRepairResult) + Send),
    ) -> Result<PairOutcome, RepairError> {
        let hasher = RecordHasher::new(self.partitioner()?);
        let exchange = ExchangeId {
            peer: params.host,
            side: ExchangeRole::Initiator,
            number: self.core.runtime.random(),
        };
        let mut total = PairOutcome::default();
        // A replica that lost data must not be a source: it may still have a value whose tombstone it lost.
        let is_source = matches!(
            params.purpose,
            RepairPurpose::Repair | RepairPurpose::Handover | RepairPurpose::Preview
        );
        let usable = |range: &&TokenRange| {
            !is_source || self.core.local.store.check_readable(params.table, **range).is_ok()
        };
        let usable: Vec<TokenRange> = ranges.iter().filter(usable).copied().collect();
        total.ranges_needing_resync = (ranges.len() - usable.len()) as u64;
        let mut rest = &usable[..];
        while !rest.is_empty() {
            let (roots, sizes) = self.read_roots(&hasher, params, exchange, rest).await?;
            let RootsComparison { compared, differing, needs_resync } =
                self.compare_roots(params, exchange.number, roots).await?;
            let (compared, later) = rest.split_at(compared);
            let (mut ended, mut differ) = (Vec::new(), Vec::new());
            for (index, &range) in (0u32..).zip(compared) {
                let done = RangeRepairResult::new(range, needs_resync.contains(&index));
                if done.needs_resync && !self.allows_stale_peer(params) {
                    total.ranges_needing_resync += 1;
                } else if let Some(theirs) = differing.iter().find(|d| d.index == index).copied() {
                    let records = sizes[index as usize].max(estimated_records(theirs.leaves_log2));
                    differ.push((records, RangeDiff { theirs, done }));
                } else {
                    total.ranges += 1;
                    ended.push(range);
                    finished(done);
                }
            }
            let mut result = Ok(());
            let mut differ = differ.into_iter();
            while result.is_ok()
                && let Some(mut batch) = next_batch(&mut differ)
            {
                result = self.exchange(&hasher, params, lacking, &mut batch).await;
                for RangeDiff { done, .. } in batch.0.into_values().filter(|_| result.is_ok()) {
                    total.ranges += 1;
                    total.ranges_differing += 1;
                    total.outcome.add(done.outcome);
                    self.count(done.outcome);
                    // If the peer rejected records, the replicas are not equal and the range does not count
                    // as repaired.
                    if done.outcome.records_rejected == 0 {
                        ended.push(done.range);
                    }
                    finished(done);
                }
            }
            // Record the ranges that did complete, even if a later batch failed.
            self.end(params, exchange, ended).await?;
            result?;
            rest = later;
        }
        Ok(total)
    }

    /// Returns whether an exchange includes the ranges in which the peer has lost data. Paxos state there may hold
    /// proposals that were superseded and purged.
    fn allows_stale_peer(&self, params: ExchangeParams) -> bool {
        params.purpose.allows_stale_responder() && !self.core.views.peek().is_paxos_table(params.table)
    }

    /// Computes the Merkle roots of as many leading `ranges` as fit in one request. Also returns the
    /// estimated number of records in each.
    async fn read_roots(
        &self,
        hasher: &RecordHasher,
        params: ExchangeParams,
        exchange: ExchangeId,
        ranges: &[TokenRange],
    ) -> Result<(Vec<RangeRoot>, Vec<u64>), RepairError> {
        let (mut roots, mut sizes): (Vec<RangeRoot>, Vec<u64>) = Default::default();
        let mut records = 0;
        while roots.len() < ROOTS_MAX && roots.len() < ranges.len() && records < ROOTS_RECORDS_MAX {
            let range = ranges[roots.len()];
            // Record the start time before reading the tree, so that the tree includes every tombstone
            // that the repair time will cover.
            if params.purpose == RepairPurpose::Repair {
                self.core
                    .ranges
                    .apply(params.table, RangeEvent::ExchangeStarted(range, exchange, self.core.local.now()));
            }
            let horizon = self.core.ranges.horizon(params.table, range);
            let (tree, read) = self.reader.tree(hasher, params.table, range, horizon).await?;
            records += read;
            roots.push(RangeRoot { range, horizon, root: tree.root() });
            sizes.push(estimated_records(tree.leaves_log2()));
        }
        Ok((roots, sizes))
    }

    /// Records on both sides that the exchange of `ranges` is complete. Both sides fsync before the repair
    /// time advances.
    async fn end(
        &self,
        params: ExchangeParams,
        exchange: ExchangeId,
        ranges: Vec<TokenRange>,
    ) -> Result<(), RepairError> {
        if params.purpose != RepairPurpose::Repair || ranges.is_empty() {
            return Ok(());
        }
        let table = params.table;
        self.core.local.store.sync().await?;
        // Tombstones are purged on the basis of this repair, so a later rollback of either side to before it
        // must be detectable.
        if !self.core.views.exchange_progress(params.host).await {
            return Err(RepairError::Unreachable(
                "the peer did not report its commit log position".to_owned(),
            ));
        }
        let request = RepairRequest::Ended { table, exchange: exchange.number, ranges: ranges.clone() };
        match self.peer(params.host).request(request).await? {
            RepairResponse::Acknowledged => {
                ranges.iter().for_each(|range| {
                    self.core.ranges.apply(table, RangeEvent::ExchangeEnded(*range, exchange))
                });
                Ok(())
            }
            _ => Err(RepairError::Protocol("wrong response type for Ended")),
        }
    }

    /// Sends Merkle roots to the peer and returns its comparison, retrying while the peer is overloaded.
    pub(super) async fn compare_roots(
        &self,
        params: ExchangeParams,
        exchange: u64,
        roots: Vec<RangeRoot>,
    ) -> Result<RootsComparison, RepairError> {
        let ExchangeParams { table, layout, purpose, .. } = params;
        let peer = self.peer(params.host);
        for attempt in 1.. {
            let request = RepairRequest::Roots { layout, table, purpose, exchange, ranges: roots.clone() };
            match peer.request(request).await {
                Ok(RepairResponse::Differ { compared, differing, needs_resync })
                    if (1..=roots.len()).contains(&(compared as usize)) =>
                {
                    return Ok(RootsComparison { compared: compared as usize, differing, needs_resync });
                }
                Ok(_) => return Err(RepairError::Protocol("invalid response to Roots")),
                Err(error) if attempt < TRIES_MAX && error.is_transient() => self.back_off(attempt).await,
                Err(error) => return Err(error),
            }
        }
        unreachable!("the last attempt always returns")
    }

    async fn exchange(
        &self,
        hasher: &RecordHasher,
        params: ExchangeParams,
        lacking: Option<&dyn LackingHandler>,
        batch: &mut RangeDiffBatch,
    ) -> Result<(), RepairError> {
        let peer = self.peer(params.host);
        let ExchangeParams { table, purpose, .. } = params;
        let exchange = Exchange {
            reader: &self.reader,
            hasher,
            local: &self.core.local,
            peer: &peer,
            table,
            purpose,
            naming: self.naming(table),
            lacking,
        };
        let mut streamed = BTreeMap::new();
        for (first, mut differs) in std::mem::take(&mut batch.0) {
            differs.done.purged = differs.theirs.purged;
            let is_done = self.stream(hasher, params, &mut differs).await?;
            if is_done { &mut streamed } else { &mut batch.0 }.insert(first, differs);
        }
        for attempt in 1.. {
            // Reset the counters, so that a retry does not count records twice.
            for RangeDiff { theirs, done } in batch.0.values_mut() {
                *done = RangeRepairResult {
                    purged: theirs.purged,
                    ..RangeRepairResult::new(done.range, done.needs_resync)
                };
            }
            match exchange.run(batch).await {
                Ok(()) => break,
                Err(error) if attempt < TRIES_MAX && error.is_transient() => self.back_off(attempt).await,
                Err(error) => return Err(error),
            }
        }
        batch.0.append(&mut streamed);
        for RangeDiff { done, .. } in batch.0.values() {
            let RepairOutcome { records_sent, records_received, .. } = done.outcome;
            self.core.runtime.event("repair_exchange", table.0, records_sent.max(records_received));
        }
        Ok(())
    }

    /// Returns how messages name a table's records. Naming by key suits every table, so it is used for one that
    /// this node does not know yet.
    pub(crate) fn naming(&self, table: TableId) -> RecordNaming {
        let view = self.core.views.peek();
        match view.table(table).is_none_or(|table| table.def.is_clustered()) {
            true => RecordNaming::ByKey,
            false => RecordNaming::ByKeyHash,
        }
    }

    /// Returns the cluster's partitioner key, which keys the record hashes.
    pub(super) fn partitioner(&self) -> Result<PartitionerKey, RepairError> {
        let view = self.core.views.peek();
        let layout = view
            .newest_layout()
            .ok_or(RepairError::Rejected(ReplicaRejection::NotServing(NotReadyReason::Joining)))?;
        Ok(layout.partitioner_key)
    }

    async fn back_off(&self, attempt: u32) {
        self.core.runtime.sleep(self.core.config.repair.retry_pause * attempt).await;
    }

    fn count(&self, outcome: RepairOutcome) {
        self.stats.ranges_differing.fetch_add(1, Ordering::Relaxed);
        self.stats.records_sent.fetch_add(outcome.records_sent, Ordering::Relaxed);
        self.stats.records_received.fetch_add(outcome.records_received, Ordering::Relaxed);
        self.stats.bytes.fetch_add(outcome.bytes, Ordering::Relaxed);
    }
}

impl RepairError {
    /// Returns whether an immediate retry is likely to succeed.
    fn is_transient(&self) -> bool {
        matches!(self, RepairError::Rejected(ReplicaRejection::Overloaded { .. }))
    }
}

/// Takes the next batch of ranges to exchange together: at least one, and in total about as many records as
/// fit in one message.
fn next_batch(differ: &mut impl Iterator<Item = (u64, RangeDiff)>) -> Option<RangeDiffBatch> {
    let (mut batch, mut size) = (RangeDiffBatch::default(), 0);
    while size < LISTED_MAX as u64
        && let Some((records, differs)) = differ.next()
    {
        size += records;
        batch.0.insert(differs.done.range.first, differs);
    }
    Some(batch).filter(|batch| !batch.0.is_empty())
}

/// Estimates the number of records in a tree with `2^leaves_log2` leaves.
fn estimated_records(leaves_log2: u8) -> u64 {
    LEAF_RECORDS << leaves_log2.min(LEAVES_LOG2_MAX)
}

fn reader(core: &ReplicationCore, trees: Arc<TreeCache>) -> RepairReader {
    let config = &core.config.repair;
    RepairReader {
        runtime: core.runtime.clone(),
        store: core.local.store.clone(),
        trees,
        foreground: core.foreground.clone(),
        page_records: config.page_records,
        page_bytes: config.page_bytes,
        page_pause: config.page_pause,
        chunk_bits: config.chunk_bits,
        unfinished: core.unfinished.clone(),
        records_read: Arc::default(),
    }
}

impl Responder {
    /// Creates the responder of the node that has `repairer`.
    pub fn of(Repairer { core, reader, .. }: &Repairer) -> Responder {
        let cluster = Arc::new(ViewClusterInfo(Arc::clone(&core.views)));
        Responder::new(reader.clone(), core.local.clone(), core.ranges.clone(), cluster)
    }

    /// Serves the request of another node, on the worker that has `core`.
    ///
    /// # Errors
    ///
    /// Fails if the request completes the repair of a Paxos table, and the nodes have different layouts.
    pub async fn serve(
        &self,
        core: &ReplicationCore,
        sender: (HostId, Fence),
        request: RepairRequest,
    ) -> Result<ReplicaResponse, ReplicaRejection> {
        check_repair_layout(core, sender, &request)?;
        Ok(ReplicaResponse::Repair(self.handle(sender.0, request).await))
    }
}

struct ViewClusterInfo(Arc<Views>);

impl RepairClusterInfo for ViewClusterInfo {
    fn newest_layout(&self) -> LayoutStamp {
        self.0.peek().fence.newest
    }

    fn tables(&self) -> Vec<TableId> {
        self.0.peek().tables().map(|t| t.def.id).collect()
    }

    fn owns(&self, table: TableId, token: Token) -> bool {
        let view = self.0.peek();
        view.table(table).is_some_and(|t| view.owns(t, token, view.me))
    }

    fn is_vnode(&self, range: TokenRange) -> bool {
        let view = self.0.peek();
        view.newest_layout().is_some_and(|l| l.range_of(l.vnode_of(range.first)) == range)
    }

    fn partitioner(&self) -> Option<PartitionerKey> {
        self.0.peek().newest_layout().map(|layout| layout.partitioner_key)
    }
}

/// A cluster member that is sent repair requests on the `Bulk` lane.
pub(crate) struct RemoteExchangePeer {
    core: Arc<ReplicationCore>,
    host: HostId,
    bytes: Arc<AtomicU64>,
}

impl RemoteExchangePeer {
    /// Sends a request and returns the response; a rejection is returned as an error.
    pub(super) async fn call(&self, request: ReplicaRequest) -> Result<ReplicaResponse, RepairError> {
        let view = self.core.views.load();
        let peer = view.peers.get(&self.host).filter(|_| view.is_alive(self.host));
        let Some(peer) = peer else {
            return Err(RepairError::Unreachable("the peer is down or is not a cluster member".to_owned()));
        };
        let body = Envelope { from: view.me, fence: view.fence, request }.encode();
        let timeout = self.core.config.repair.timeout;
        let sent = body.len();
        let response = self.core.transport.call(peer.address, Lane::Bulk, body, timeout).await;
        self.bytes
            .fetch_add((sent + response.as_ref().map_or(0, bytes::Bytes::len)) as u64, Ordering::Relaxed);
        match decode_response(response) {
            Ok(
                ReplicaResponse::Repair(RepairResponse::Rejected(rejection))
                | ReplicaResponse::Rejected(rejection),
            ) => Err(RepairError::Rejected(rejection)),
            response => response.map_err(|error| RepairError::Unreachable(error.outcome().name().to_owned())),
        }
    }
}

impl ExchangePeer for RemoteExchangePeer {
    fn request(&self, request: RepairRequest) -> BoxFuture<'_, Result<RepairResponse, RepairError>> {
        Box::pin(async move {
            match self.call(ReplicaRequest::Repair(request)).await? {
                ReplicaResponse::Repair(response) => Ok(response),
                _ => Err(RepairError::Protocol("wrong response type for a repair request")),
            }
        })
    }
}
