//! The repairer and its connections to peers, and the construction of the responder.

use super::initiator::{ExchangePeer, RepairError, RepairOutcome};
use super::respond::{RepairClusterInfo, Responder};
use crate::merkle::read::RepairReader;
use crate::merkle::tree_cache::TreeCache;
use crate::streaming::state::StreamState;
use dunlin_peers::bulk::{self, OnStall, Throughput};
use dunlin_peers::core::{ReplicationCore, decode_response};
use dunlin_peers::message::repair::{RepairPurpose, RepairRequest, RepairResponse};
use dunlin_peers::message::{Envelope, ReplicaRejection, ReplicaRequest, ReplicaResponse};
use dunlin_peers::node::stored_hints::StoredHints;
use dunlin_peers::view::current::Views;
use dunlin_ranges::purge::OwnedVnode;
use dunlin_ranges::{RangeEvent, RangeStates};
use dunlin_ring::{Fence, FenceMismatch, LayoutStamp};
use dunlin_types::runtime::BoxFuture;
use dunlin_types::{HostId, Micros, NotReadyReason, PartitionerKey, TableId, Token, TokenRange};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use tokio::sync::Semaphore;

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
    /// Bytes of records sent and received, and of blocks received.
    pub bytes: AtomicU64,
    /// Records read to hash them, list them or find changes, on either side of an exchange or for rolling verification.
    pub records_read: Arc<AtomicU64>,
    /// Bytes of all requests and responses in the exchanges that this node started.
    pub message_bytes: AtomicU64,
    /// Merkle tree leaves that rolling verification has read.
    pub leaves_verified: AtomicU64,
    /// Cached leaves whose sum differed from that of their records.
    pub leaves_wrong: AtomicU64,
    /// Leaves that rolling verification could not read because of corruption or an I/O error.
    pub leaves_unreadable: AtomicU64,
}

/// Result of repairing one table against one peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct PairOutcome {
    /// Number of ranges compared.
    pub ranges: u64,
    /// Number of ranges that differed. Unless this was a preview, they are now synchronised.
    pub ranges_differing: u64,
    /// Number of ranges skipped because one side lost data in them and must first refetch it from the other
    /// replicas.
    pub ranges_needing_resync: u64,
    /// Record and byte counts of the repair.
    pub outcome: RepairOutcome,
}

/// Differences found in the most recent repair of a table against a peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Divergence {
    /// Completion time of the repair, by this node's clock.
    pub at: Micros,
    /// Differences that the repair found.
    pub found: PairOutcome,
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

/// Initiating side of anti-entropy: repairs ranges against co-replicas, on a schedule or on request.
pub struct Repairer {
    pub(crate) core: Arc<ReplicationCore>,
    pub(crate) reader: RepairReader,
    /// Limits this node to one self-initiated exchange at a time, to protect client latency.
    pub(crate) exchanges: Semaphore,
    /// Notified when the repair interval changes.
    pub(super) rescheduled: tokio::sync::Notify,
    pub(super) divergence: Mutex<BTreeMap<(TableId, HostId), Divergence>>,
    /// For each table whose last resynchronisation found snapshots too far apart, the owner with the oldest one.
    pub outdated_snapshots: Mutex<BTreeMap<TableId, HostId>>,
    /// Tables whose resynchronisation has found rows that may be from before a reset of the horizons.
    pub ambiguous_tables: Mutex<BTreeSet<TableId>>,
    /// Whether lost ranges are being resynchronised, and the last pass over them has not failed.
    pub is_resyncing: AtomicBool,
    pub(crate) streams: StreamState,
    /// Throughput of the calls to each member.
    throughputs: Mutex<BTreeMap<HostId, Throughput>>,
    /// Repair counters.
    pub stats: RepairStats,
}

impl Repairer {
    /// Creates a repairer with the settings in `core.node.config.repair`. `trees` must already be the
    /// [`dunlin_storage::TableObserver`] of the replica's storage.
    pub fn new(
        core: Arc<ReplicationCore>,
        trees: Arc<TreeCache>,
        hints: Arc<dyn StoredHints>,
    ) -> Arc<Repairer> {
        // Invariant R9: only the horizon invalidates a leaf whose tombstones were purged. A checkpoint may have
        // outlived that horizon, which is discarded when its range is given away.
        for table in trees.tables() {
            for range in trees.ranges(table) {
                if core.node.ranges.floor(table, range) == Micros(0) {
                    trees.invalidate_purgeable(table, range);
                }
            }
        }

        let reader = RepairReader {
            runtime: core.runtime.clone(),
            time: core.node.time.clone(),
            local: core.local.clone(),
            trees,
            foreground: core.foreground.clone(),
            config: core.node.config.repair.clone(),
            unfinished: core.node.unfinished.clone(),
            ranges: core.node.ranges.clone(),
            hints,
            records_read: Arc::default(),
        };
        let stats = RepairStats { records_read: reader.records_read.clone(), ..RepairStats::default() };
        Arc::new(Repairer {
            core,
            reader,
            exchanges: Semaphore::new(1),
            rescheduled: tokio::sync::Notify::new(),
            divergence: Mutex::default(),
            outdated_snapshots: Mutex::default(),
            ambiguous_tables: Mutex::default(),
            is_resyncing: AtomicBool::new(false),
            streams: StreamState::default(),
            throughputs: Mutex::default(),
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
    ///
    /// Invariant S1: this has a preemption point, so the caller must hold no lock.
    pub fn discard(&self, table: TableId, ranges: &[TokenRange], event: RangeEvent<'_>) {
        self.evict_trees(table, ranges);
        self.core.runtime.preemption_point("trees_discarded");
        self.core.node.ranges.apply(table, event);
    }

    /// Evicts the cached Merkle trees of `ranges`. Unlike [`Repairer::discard`], it may be called under a lock.
    pub(crate) fn evict_trees(&self, table: TableId, ranges: &[TokenRange]) {
        for range in ranges {
            self.reader.trees.evict(table, *range);
        }
    }

    /// Discards the cached trees and repair times of dropped tables and of vnodes that this node no longer
    /// owns, and the baselines and repair times with nodes that have left the cluster.
    pub async fn drop_unowned(&self) {
        let trees = self.trees();
        let repaired = self.core.node.ranges.read(RangeStates::repaired_tables);
        let tables: BTreeSet<TableId> = trees.tables().into_iter().chain(repaired).collect();
        for table in tables {
            // Reload the view for each table: a vnode gained since the previous yield has a purge horizon
            // that must be retained.
            let view = self.core.views.load();
            let owned: &[OwnedVnode] = view.table(table).map_or(&[], |table| view.owned(table));
            // A range from before a doubling of the vnodes may be owned in part.
            let is_owned = |range: TokenRange| {
                let at = owned.partition_point(|vnode| vnode.range.last < range.first);
                owned.get(at).is_some_and(|vnode| vnode.range.first <= range.last)
            };
            let is_member = |peer: &HostId| view.peers.contains_key(peer);

            trees.retain(table, is_owned);
            trees.retain_baselines(table, is_member);
            self.core.node.ranges.apply(table, RangeEvent::Pruned(&is_owned, &is_member));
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

    /// Returns the hints that this node has yet to deliver.
    pub fn hints(&self) -> &dyn StoredHints {
        &*self.reader.hints
    }

    /// Returns a handle for sending repair requests to `host`.
    pub(crate) fn peer(&self, host: HostId) -> RemoteExchangePeer<'_> {
        RemoteExchangePeer {
            core: &self.core,
            host,
            bytes: &self.stats.message_bytes,
            throughputs: &self.throughputs,
            streams: None,
        }
    }

    /// Returns a handle for the requests of an exchange. Those of a topology change keep to the rate of streaming.
    pub(super) fn exchange_peer(&self, params: ExchangeParams) -> RemoteExchangePeer<'_> {
        let is_streaming = matches!(params.purpose, RepairPurpose::Transfer | RepairPurpose::Handover);
        RemoteExchangePeer { streams: is_streaming.then_some(&self.streams), ..self.peer(params.host) }
    }

    /// Returns whether a table has clustering columns. That is assumed of one that this node does not know yet.
    pub(super) fn is_clustered(&self, table: TableId) -> bool {
        self.core.views.peek().table(table).is_none_or(|table| table.def.is_clustered())
    }

    /// Returns the cluster's partitioner key, which keys the record hashes.
    pub(super) fn partitioner(&self) -> Result<PartitionerKey, RepairError> {
        self.core
            .views
            .partitioner()
            .ok_or(RepairError::Rejected(ReplicaRejection::NotServing(NotReadyReason::Joining)))
    }
}

impl Responder {
    /// Creates the responder of the node that has `repairer`.
    pub fn of(Repairer { core, reader, .. }: &Repairer) -> Responder {
        Responder::new(reader.clone(), core.views.clone())
    }

    /// Serves the request of another node, on the worker that has `core`.
    ///
    /// # Errors
    ///
    /// Fails if the request ends an exchange, and the nodes have different newest layouts.
    pub async fn serve(
        &self,
        core: &ReplicationCore,
        sender: (HostId, Fence),
        request: RepairRequest,
    ) -> Result<ReplicaResponse, ReplicaRejection> {
        // Invariant R8: otherwise one node could purge a tombstone or a Paxos register while a new owner, unknown to
        // it, gets the deleted value or a superseded proposal from the other.
        if matches!(request, RepairRequest::Ended { .. }) {
            let view = core.views.peek();
            core.views.check(&view, sender, |mine, theirs| match theirs.newest {
                newest if newest == mine.newest => Ok(()),
                newest if newest.version > mine.newest.version => Err(FenceMismatch::ReplicaBehind),
                _ => Err(FenceMismatch::SenderStale),
            })?;
        }
        Ok(ReplicaResponse::Repair(self.handle(sender.0, request).await))
    }
}

impl RepairClusterInfo for Views {
    fn newest_layout(&self) -> LayoutStamp {
        self.peek().fence.newest
    }

    fn tables(&self) -> Vec<TableId> {
        self.peek().tables().map(|t| t.def.id).collect()
    }

    fn owns(&self, table: TableId, token: Token) -> bool {
        let view = self.peek();
        view.table(table).is_some_and(|t| view.owns(t, token, view.me))
    }

    fn adopts_horizons(&self, table: TableId, token: Token) -> bool {
        let view = self.peek();
        !view.is_paxos_table(table) && view.is_read_from(table, token, view.me)
    }

    fn is_vnode(&self, range: TokenRange) -> bool {
        let view = self.peek();
        view.newest_layout().is_some_and(|l| l.range_of(l.vnode_of(range.first)) == range)
    }

    fn partitioner(&self) -> Option<PartitionerKey> {
        self.peek().newest_layout().map(|layout| layout.partitioner_key)
    }
}

/// A cluster member that is sent repair requests on the `Bulk` lane.
pub(crate) struct RemoteExchangePeer<'a> {
    core: &'a ReplicationCore,
    host: HostId,
    bytes: &'a AtomicU64,
    throughputs: &'a Mutex<BTreeMap<HostId, Throughput>>,
    /// Set if the messages count towards the rate of streaming.
    streams: Option<&'a StreamState>,
}

impl RemoteExchangePeer<'_> {
    /// Sends a request and returns the response; a rejection is returned as an error.
    pub(crate) async fn call(&self, request: ReplicaRequest) -> Result<ReplicaResponse, RepairError> {
        let view = self.core.views.load();
        let peer = view.peers.get(&self.host).filter(|_| view.is_alive(self.host));
        let Some(peer) = peer else {
            return Err(RepairError::Unreachable("the peer is down or is not a cluster member".to_owned()));
        };

        let body = Envelope { from: view.me, fence: view.fence, request }.encode();
        let started = self.core.runtime.mono();
        let sent = body.len();
        let response = bulk::call(self.core, peer, body, OnStall::GiveUp).await;

        let total = sent + response.as_ref().map_or(0, bytes::Bytes::len);
        self.bytes.fetch_add(total as u64, Ordering::Relaxed);
        self.update_throughput(|throughput| match response {
            Ok(_) => throughput.record(total as u64, self.core.runtime.mono().since(started)),
            Err(_) => throughput.record_failure(),
        });
        if let Some(streams) = self.streams {
            streams.pace_exchange(self.core, total).await;
        }

        match decode_response(response) {
            Ok(
                ReplicaResponse::Repair(RepairResponse::Rejected(rejection))
                | ReplicaResponse::Rejected(rejection),
            ) => Err(RepairError::Rejected(rejection)),
            response => response.map_err(|error| RepairError::Unreachable(error.outcome().name().to_owned())),
        }
    }

    fn update_throughput(&self, update: impl FnOnce(&mut Throughput)) {
        let view = self.core.views.load();
        let mut throughputs = self.throughputs.lock();
        if throughputs.len() > view.peers.len() {
            throughputs.retain(|host, _| view.peers.contains_key(host));
        }
        update(throughputs.entry(self.host).or_default());
    }
}

impl ExchangePeer for RemoteExchangePeer<'_> {
    fn batch_bytes(&self) -> u64 {
        self.throughputs.lock().get(&self.host).copied().unwrap_or_default().batch_bytes()
    }

    fn request(&self, request: RepairRequest) -> BoxFuture<'_, Result<RepairResponse, RepairError>> {
        Box::pin(async move {
            match self.call(ReplicaRequest::Repair(request)).await? {
                ReplicaResponse::Repair(response) => Ok(response),
                _ => Err(RepairError::Protocol("wrong response type for a repair request")),
            }
        })
    }
}
