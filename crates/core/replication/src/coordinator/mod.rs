//! Request coordinator: finds the replicas of a key, sends the request, counts responses and repairs stale
//! replicas.
//!
//! This directory has its state, and the requests that it takes. Its methods are in [`crate::write`], [`crate::read`] and
//! [`crate::batch`].

pub mod idempotency_cache;
#[cfg(test)]
mod idempotency_cache_tests;
pub(crate) mod offer_chains;
pub mod request_state;
pub mod stragglers;
pub mod update_queue;

// `idempotency_cache` imports these names from here, so that `tests/interleavings.rs` can substitute model-checked
// versions.
use parking_lot::{Mutex, MutexGuard};

use crate::coordinator::idempotency_cache::IdempotencyCache;
use crate::coordinator::offer_chains::OfferChains;
use crate::coordinator::stragglers::BackgroundCalls;
use crate::coordinator::update_queue::UpdateQueue;
use crate::hints::HintStore;
use dunlin_peers::config::RETRY_AFTER_MS;
use dunlin_peers::core::{ReplicationCore, decode_response};
use dunlin_peers::message::SnapshotRequest;
use dunlin_peers::message::scan::{ScanFilter, ScanSource};
use dunlin_peers::message::{ReplicaRequest, ReplicaResponse, RequestId};
use dunlin_peers::view::{TableView, View};
use dunlin_transport::Lane;
use dunlin_types::filter::IndexPredicate;
use dunlin_types::mutation::Mutation;
use dunlin_types::partition::Slice;
use dunlin_types::{
    ClusterError, Consistency, Context, Durability, ErrorCode, Hlc, HostId, Key, Micros, Position,
    RecordBytes, TableDef, TokenRange,
};
use futures::future::join_all;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

/// Coordinates the client reads, writes and scans of one worker. Cheap to clone.
#[derive(Clone)]
pub struct Coordinator {
    pub(crate) core: Arc<ReplicationCore>,
    pub(crate) hints: Arc<HintStore>,
    /// Request ids of the recent writes on this node.
    pub requests: Arc<IdempotencyCache>,
    /// Counter of this node's latest attempt to claim a request id.
    pub(crate) attempts: Arc<AtomicU64>,
    /// Versions that this node has offered and not yet stored.
    pub(crate) chains: Arc<OfferChains>,
    /// Updates of this worker that wait for the disk.
    pub updates: Arc<UpdateQueue>,
    /// Calls of this worker that outlive their requests.
    pub background_calls: Arc<BackgroundCalls>,
}

/// Client request to change one partition.
#[derive(Clone, Debug)]
pub struct PutRequest {
    /// Table to write to.
    pub table: Arc<TableDef>,
    /// Partition and changes, which a replica applies atomically.
    pub mutation: Mutation,
    /// Request id that makes a retry of this write idempotent.
    pub request_id: Option<RequestId>,
    /// Consistency level: the number of acknowledgements to wait for.
    pub consistency: Consistency,
    /// Timeout for the whole request.
    pub timeout: Duration,
    /// Durability that a replica must reach before it acknowledges.
    pub durability: Durability,
    /// Whether only owners count towards the level, also in a keyspace with sloppy quorums.
    pub is_strict: bool,
}

/// Time of a write, or of all writes of a batch.
#[derive(Clone, Copy, Debug)]
pub struct WriteTime {
    /// Time from which TTLs count.
    pub wall: Micros,
    /// Timestamp of the changes for which the client gave none.
    pub written: Hlc,
}

impl WriteTime {
    /// Returns the time of a write to a `siblings` table that this node makes now.
    pub(crate) fn of_sibling(core: &ReplicationCore) -> WriteTime {
        let wall = core.runtime.wall();
        WriteTime { wall, written: core.local.sibling_time(wall) }
    }
}

/// Result of a write that met its consistency level.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PutOutcome {
    /// Causal context covering the write and the versions it superseded; `None` unless the request has a
    /// [context key](PutRequest::context_key).
    pub context: Option<Context>,
    /// Number of fallback replicas that responded in place of owners: the highest in any step of the write.
    pub fallbacks: u32,
}

/// Client request to read one key, or a slice of one partition.
#[derive(Clone, Debug)]
pub struct GetRequest {
    /// Table to read from.
    pub table: Arc<TableDef>,
    /// Key to read; with a slice, the partition's prefix.
    pub key: Key,
    /// Rows to read from a table with clustering columns. The result is then a bundle.
    pub slice: Option<Slice>,
    /// Consistency level: the number of replicas that must respond.
    pub consistency: Consistency,
    /// Timeout for the whole request.
    pub timeout: Duration,
    /// Causal context that the result must cover; otherwise the read fails with STALE.
    pub after: Option<Context>,
    /// Whether only owners count towards the level, also in a keyspace with sloppy quorums.
    pub is_strict: bool,
}

/// Result of a read that met its consistency level.
#[derive(Clone, PartialEq, Debug)]
pub struct GetOutcome {
    /// The validated record, including tombstones and expired values; `None` if no queried node has one.
    pub record: Option<RecordBytes>,
    /// Number of fallback replicas that responded in place of owners.
    pub fallbacks: u32,
    /// Whether an owner that serves reads responded. If not, the record has only what fallback replicas were sent.
    pub has_owner: bool,
}

impl GetOutcome {
    /// Returns the result of a read whose level the owners have met.
    #[inline]
    pub(crate) fn of_owners(record: Option<RecordBytes>) -> GetOutcome {
        GetOutcome { record, fallbacks: 0, has_owner: true }
    }
}

impl GetRequest {
    /// Returns a read of one key from its owners, without a slice or a causal context.
    pub fn new(table: &Arc<TableDef>, key: Key, consistency: Consistency, timeout: Duration) -> GetRequest {
        GetRequest {
            table: Arc::clone(table),
            key,
            slice: None,
            consistency,
            timeout,
            after: None,
            is_strict: true,
        }
    }
}

/// Client request to scan a token range in (token, key) order.
#[derive(Clone, Debug)]
pub struct ScanRequest {
    /// Table to scan.
    pub table: Arc<TableDef>,
    /// Token range to scan.
    pub range: TokenRange,
    /// Exclusive start position, for paging. Unless it is between two partitions, the first partition lacks
    /// its static row, and range tombstones apply only to the rows of their own replica.
    pub after: Option<Position>,
    /// Approximate number of records to examine, including tombstones. Fewer may be examined although more follow.
    pub limit: u32,
    /// Conditions by which replicas may leave out rows.
    pub filter: Option<Arc<ScanFilter>>,
    /// Consistency level: the number of replicas of each vnode that must respond.
    pub consistency: Consistency,
    /// Timeout for the whole request.
    pub timeout: Duration,
}

/// Client request for the next rows that an index finds, in (token, key) order.
#[derive(Clone, Debug)]
pub struct IndexScanRequest {
    /// Table to read.
    pub table: Arc<TableDef>,
    /// Records among which to search; not reversed.
    pub source: ScanSource,
    /// The leading predicate, which `filter` must imply. Within a partition, its column must not be static.
    pub predicate: IndexPredicate,
    /// Conditions by which replicas may leave out rows.
    pub filter: Arc<ScanFilter>,
    /// Approximate number of candidates to examine. With a vector index, the number of best rows to list on each node.
    pub limit: u32,
    /// Consistency level: the number of replicas of each vnode that must respond.
    pub consistency: Consistency,
    /// Timeout for the whole request.
    pub timeout: Duration,
}

/// The state of an index on the replicas that responded to an [`IndexScanRequest`].
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct IndexCoverage {
    /// Whether all have built the index.
    pub is_built: bool,
    /// Score below which a vector index has left out rows, if it has. It is infinite if one could not be used.
    pub floor: Option<f64>,
}

impl Coordinator {
    /// Creates a coordinator from the node's shared core and hint store.
    pub fn new(core: Arc<ReplicationCore>, hints: Arc<HintStore>) -> Coordinator {
        let requests = Arc::new(IdempotencyCache::new(core.node.config.request_ids));
        let background_calls = Arc::new(BackgroundCalls::new(core.clone(), hints.clone()));
        let (attempts, chains) = Default::default();
        Coordinator { core, hints, requests, attempts, chains, updates: Arc::default(), background_calls }
    }

    /// Creates the coordinator of another worker of the same node. It shares the hints
    /// and the request ids, because a retry may come to any worker.
    pub fn for_worker(&self, core: Arc<ReplicationCore>) -> Coordinator {
        let background_calls = Arc::new(BackgroundCalls::new(core.clone(), self.hints.clone()));
        Coordinator { core, updates: Arc::default(), background_calls, ..self.clone() }
    }

    /// Returns the runtime, transport, store and settings that all replication components share.
    pub fn core(&self) -> &Arc<ReplicationCore> {
        &self.core
    }

    /// Looks up a table in `view`. Fails if this node has not joined a cluster yet or the table was dropped.
    pub fn table_view(&self, view: &View, def: &TableDef) -> Result<TableView, Box<ClusterError>> {
        if view.layouts.is_empty() {
            let error = ClusterError::new(ErrorCode::NotReady, "this node has not joined a cluster yet");
            return Err(Box::new(ClusterError { retry_after_ms: Some(RETRY_AFTER_MS), ..error }));
        }
        view.table(def.id).cloned().ok_or_else(|| {
            Box::new(ClusterError::new(
                ErrorCode::Invalid,
                format!("table {}.{} was dropped while the request was running", def.keyspace, def.name),
            ))
        })
    }
}

/// Fails if `level` is ANY, at which nothing can be read.
#[inline]
pub(crate) fn check_read_level(level: Consistency) -> Result<(), Box<ClusterError>> {
    if level != Consistency::Any {
        return Ok(());
    }
    Err(ClusterError::new(ErrorCode::Invalid, "consistency level ANY is only supported for writes").into())
}

/// Timeout for one member's snapshot. It is long because memtables are flushed first.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(120);

/// Takes a cluster-wide snapshot: every member snapshots its tables under the same name.
///
/// Requests it from the given members concurrently, and returns each member's result in input order.
/// An error is a message for the operator, and its member may still have taken the snapshot.
pub async fn snapshot_cluster(
    core: &ReplicationCore,
    requests: impl IntoIterator<Item = (HostId, SnapshotRequest)>,
) -> Vec<(HostId, Result<(), String>)> {
    let snapshot = |(host, request)| async move { (host, snapshot_member(core, host, request).await) };
    join_all(requests.into_iter().map(snapshot)).await
}

async fn snapshot_member(
    core: &ReplicationCore,
    host: HostId,
    request: SnapshotRequest,
) -> Result<(), String> {
    if host == core.me() {
        return core.local.snapshot(request).await;
    }

    let view = core.views.load();
    let peer = view.peers.get(&host).filter(|_| view.is_alive(host)).ok_or("the node is down")?;
    let body = view.encode(ReplicaRequest::Snapshot(request));
    match decode_response(core.transport.call(peer.address, Lane::Bulk, body, SNAPSHOT_TIMEOUT).await) {
        Ok(ReplicaResponse::Snapshot(done)) => done,
        Ok(ReplicaResponse::Rejected(rejection)) => Err(rejection.to_string()),
        Ok(_) => Err(
            "unexpected response to the snapshot request: check whether the node runs a different version"
                .to_owned(),
        ),
        Err(error) => Err(format!("no response: {}", error.outcome().name())),
    }
}
