//! The state of a worker, which its coordinator, replica, hint delivery and repair share, and its calls to peers.

use crate::config::{RETRY_AFTER_MS, ReplicationConfig};
use crate::load::foreground::ForegroundLoad;
use crate::load::record_memory::{KeptRecords, RecordMemory};
use crate::message::{MergeRequest, ReplicaResponse};
use crate::node::NodeCore;
use crate::store::ReplicaStore;
use crate::store::local::LocalReplica;
use crate::store::observer::RangeObserver;
use crate::timers::{Timer, Timers};
use crate::trace::TracingTransport;
use crate::view::View;
use crate::view::current::Views;
use crate::view::hedge::{HedgedOperation, Responsiveness};
use crate::view::peer::PeerNode;
use bytes::Bytes;
use dunlin_ranges::Ranges;
use dunlin_transport::{Lane, Transport, TransportError};
use dunlin_types::cluster_time::ClusterTime;
use dunlin_types::record::raw::RecordView;
use dunlin_types::runtime::SharedRuntime;
use dunlin_types::{Actor, ClusterError, ErrorCode, HlcClock, HostId, Micros, MonoTime, ReplicaOutcome};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Bytes of the host id in which the actor of a lone node differs from the usual one.
pub const SALTED_BYTES: Range<usize> = 4..8;

/// Dependencies from which the server builds a [`ReplicationCore`].
pub struct CoreParts {
    /// Clock, timers, task spawning and randomness.
    pub runtime: SharedRuntime,
    /// The confirmed and the steady time, and the purge margin.
    pub time: ClusterTime,
    /// Source of the current cluster view.
    pub views: Arc<Views>,
    /// Transport to other nodes.
    pub transport: Arc<dyn Transport>,
    /// Storage of the local replica.
    pub store: Arc<dyn ReplicaStore>,
    /// State of the local replica's ranges, which the store also uses.
    pub ranges: Arc<Ranges>,
    /// The node's hybrid logical clock.
    pub clock: Arc<HlcClock>,
    /// This node's identity in version vectors: its host id and the generation of the current process run.
    pub actor: Actor,
    /// Counter of the last dot (write version) that this node has assigned since it started.
    pub dots: Arc<AtomicU64>,
    /// Replication settings.
    pub config: ReplicationConfig,
}

/// Request counters, exported as metrics.
#[derive(Debug, Default)]
#[repr(align(128))]
pub struct RequestStats {
    /// Reads coordinated by this node.
    pub reads: AtomicU64,
    /// Extra replica reads sent because another replica was slow.
    pub speculative_reads: AtomicU64,
    /// Reads that found differing replicas and ran read repair.
    pub read_repairs: AtomicU64,
    /// Records that the scans coordinated by this node have examined.
    pub scan_records_examined: AtomicU64,
    /// Those of them that no replica left out or counted.
    pub scan_records_returned: AtomicU64,
    /// Parts of scans on which the replicas differed.
    pub scan_digest_mismatches: AtomicU64,
    /// Steps of the index queries that this node has coordinated.
    pub index_steps: AtomicU64,
    /// Partitions that those steps read again by key, because the replicas differed.
    pub index_mismatches: AtomicU64,
    /// Writes coordinated by this node.
    pub writes: AtomicU64,
    /// Writes to `siblings` tables that were forwarded to a replica.
    pub forwarded_writes: AtomicU64,
    /// Writes and batches of hints that were sent to a relay in another data centre.
    pub relayed_writes: AtomicU64,
    /// Those of them that the relay rejected, or did not respond to in time.
    pub relay_failures: AtomicU64,
    /// Requests rejected or retried because of a ring layout mismatch.
    pub stale_layouts: AtomicU64,
    /// Requests that failed with UNAVAILABLE.
    pub unavailable: AtomicU64,
    /// Requests that timed out.
    pub timeouts: AtomicU64,
    /// Rows whose collections this node has folded.
    pub rows_folded: AtomicU64,
}

/// The state of one worker, which all replication components on it share.
#[repr(align(128))]
pub struct ReplicationCore {
    /// The state that this worker shares with the node's other workers.
    pub node: NodeCore,
    /// Clock, timers, task spawning and randomness.
    pub runtime: SharedRuntime,
    /// Source of the current cluster view.
    pub views: Arc<Views>,
    /// Transport to other nodes.
    pub transport: TracingTransport,
    /// Timers of this worker's requests.
    pub timers: Arc<Timers>,
    /// The local replica.
    pub local: LocalReplica,
    /// Request counters of this worker.
    pub stats: Arc<RequestStats>,
    /// This worker's handle on the node's client load, which is used to throttle background work.
    pub foreground: Arc<ForegroundLoad>,
}

impl ReplicationCore {
    /// Creates the core of a node's first worker, wrapping the transport so that traced requests record their calls.
    pub fn new(parts: CoreParts) -> Arc<ReplicationCore> {
        let observer = Arc::new(RangeObserver::new(parts.ranges.clone(), Some(parts.views.clone())));
        parts.store.observe(observer.clone());
        let local = LocalReplica::new(parts.store, parts.runtime.clone(), parts.clock.clone());
        let transport = TracingTransport { inner: parts.transport, views: parts.views.clone() };
        let record_memory_bytes = parts.config.record_memory_bytes;

        let node = NodeCore {
            time: parts.time,
            clock: parts.clock,
            actor: parts.actor,
            dots: parts.dots,
            config: parts.config,
            read_memory: RecordMemory::new(record_memory_bytes),
            response_memory: RecordMemory::new(record_memory_bytes),
            large_siblings: Arc::default(),
            takeovers: Arc::default(),
            detached_dots: Arc::default(),
            hint_expiry: Arc::default(),
            handoff: Arc::default(),
            ranges: parts.ranges,
            observer,
            unfinished: Arc::default(),
            traces: Arc::default(),
        };
        Arc::new(ReplicationCore {
            node,
            timers: Timers::new(parts.runtime.clone()),
            runtime: parts.runtime,
            views: parts.views,
            transport,
            local,
            stats: Arc::default(),
            foreground: Arc::default(),
        })
    }

    /// Creates the core of another worker of the same node, from that worker's runtime, transport and handle on
    /// the store.
    pub fn for_worker(
        &self,
        runtime: SharedRuntime,
        transport: Arc<dyn Transport>,
        store: Arc<dyn ReplicaStore>,
    ) -> Arc<ReplicationCore> {
        let views = Arc::new(self.views.for_worker());
        Arc::new(ReplicationCore {
            transport: TracingTransport { inner: transport, views: views.clone() },
            local: self.local.for_worker(store, runtime.clone()),
            timers: Timers::new(runtime.clone()),
            runtime,
            views,
            stats: Arc::default(),
            foreground: Arc::new(self.foreground.for_worker()),
            node: self.node.clone(),
        })
    }

    /// Returns this node's host id.
    #[inline]
    pub fn me(&self) -> HostId {
        self.node.actor.host
    }

    /// Returns the actor of the dots that this node issues for clients (invariant V1).
    #[inline]
    pub fn dot_actor(&self) -> Actor {
        let mut actor = self.node.actor;
        let salt = self.views.peek().actor_salt.to_be_bytes();
        for (byte, salt) in actor.host.0[SALTED_BYTES].iter_mut().zip(salt) {
            *byte ^= salt;
        }
        actor
    }

    /// Returns the time remaining until `deadline`, or zero if it has passed.
    #[inline]
    pub fn remaining(&self, deadline: MonoTime) -> Duration {
        deadline.since(self.runtime.mono())
    }

    /// Returns a timer that expires after `duration`.
    #[inline]
    pub fn timer(&self, duration: Duration) -> Timer<'_> {
        self.timers.at(self.runtime.mono().after(duration))
    }

    /// Returns the time after which a request that waits for `host`, which may be this node, also tries another way.
    #[inline]
    pub fn hedge_delay(&self, view: &View, host: HostId, operation: HedgedOperation) -> Duration {
        let least = self.node.config.speculative_after;
        view.peers.get(&host).map_or(least, |peer| peer.center.hedge_delay(operation, least))
    }

    /// Returns how `host`, which may be this node, has responded recently.
    #[inline]
    pub fn responsiveness(&self, view: &View, host: HostId, now: MonoTime) -> Responsiveness {
        view.peers.get(&host).map_or(Responsiveness::Silent, |peer| self.responsiveness_of(view, peer, now))
    }

    /// Like [`ReplicationCore::responsiveness`], for a member of `view`.
    #[inline]
    pub fn responsiveness_of(&self, view: &View, peer: &PeerNode, now: MonoTime) -> Responsiveness {
        let host = peer.host;
        if view.is_stalled(host) {
            return Responsiveness::Silent;
        }
        if host == view.me && self.is_disk_slow(view) {
            peer.slow.record(now);
        }
        match peer.slow.last_late(now) {
            None => Responsiveness::Normal,
            Some(late) if host == view.me || peer.health.has_responded_since(late) => Responsiveness::Slow,
            Some(_) => Responsiveness::Silent,
        }
    }

    /// Returns whether `host` is slow or silent.
    #[inline]
    pub fn is_slow(&self, view: &View, host: HostId, now: MonoTime) -> bool {
        self.responsiveness(view, host, now) != Responsiveness::Normal
    }

    /// Records that `host` has exceeded the hedge delay. Unless the call was trivial, another node must have done the
    /// same work first: a costly request is slow on healthy nodes too.
    pub fn record_slow(&self, view: &View, host: HostId) {
        if let Some(peer) = view.peers.get(&host) {
            peer.slow.record(self.runtime.mono());
            self.runtime.event("node_slow", host.short(), 0);
        }
    }

    /// Returns whether this node's disk has made no progress for the hedge delay.
    #[inline]
    fn is_disk_slow(&self, view: &View) -> bool {
        let wait = self.local.store.disk_wait();
        !wait.is_zero() && wait >= self.hedge_delay(view, view.me, HedgedOperation::Write)
    }

    /// Waits for `copies` times the memory that a coordinated read lacked. The read must have dropped its records.
    pub async fn wait_for_read_memory(
        &self,
        kept: &mut KeptRecords,
        copies: usize,
        deadline: MonoTime,
    ) -> Result<(), Box<ClusterError>> {
        if self.node.read_memory.wait(kept, copies, &*self.runtime, self.remaining(deadline)).await {
            return Ok(());
        }
        let message = "node overloaded: reads of large records use all of their memory; retry later";
        let error = ClusterError::new(ErrorCode::Overloaded, message);
        Err(Box::new(ClusterError { retry_after_ms: Some(RETRY_AFTER_MS), ..error }))
    }

    /// Calls a peer, updates its latency and liveness, and decodes the response.
    ///
    /// # Errors
    ///
    /// Fails if the call fails, times out or returns an undecodable response. The error says whether the
    /// request may have reached the peer.
    pub async fn call(
        &self,
        peer: &PeerNode,
        lane: Lane,
        body: Bytes,
        timeout: Duration,
    ) -> Result<ReplicaResponse, CallError> {
        let started = self.runtime.mono();
        let response = self.transport.call(peer.address, lane, body, timeout).await;
        let now = self.runtime.mono();
        peer.health.record_call(now, now.since(started), response.is_ok());
        decode_response(response)
    }

    /// Returns the time before which the timestamp of a write that was made at `made` counts as backdated.
    #[inline]
    pub fn backdated_before(&self, made: Micros) -> Micros {
        made.before(self.node.time.bounds.backdating)
    }

    /// Returns the time before which the elements of a write need a replica that has lost no floor. A new owner that
    /// is still a witness (invariant L9) needs none, because the old owners that acknowledge the write have checked it.
    #[inline]
    pub fn floor_needed_before(&self, request: &MergeRequest, record: &RecordView) -> Micros {
        let is_new_owner = || {
            let view = self.views.peek();
            view.read == 0 && !view.is_read_from(request.at.table, request.at.token, view.me)
        };
        if !record.has_elements || is_new_owner() { Micros(0) } else { self.backdated_before(request.made) }
    }
}

/// Increments a counter.
#[inline]
pub fn count(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}

/// Failure of a call to a peer, classified by whether the request may have arrived.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CallError {
    /// The request was certainly not sent.
    NotSent(ReplicaOutcome),
    /// The request may have arrived and been executed.
    Unknown(ReplicaOutcome),
}

impl CallError {
    /// Returns the per-replica outcome to report in a client error.
    pub fn outcome(self) -> ReplicaOutcome {
        match self {
            CallError::NotSent(outcome) | CallError::Unknown(outcome) => outcome,
        }
    }
}

/// Decodes the result of a transport call, classifying any failure as a [`CallError`].
#[inline]
pub fn decode_response(response: Result<Bytes, TransportError>) -> Result<ReplicaResponse, CallError> {
    match response {
        Ok(bytes) => ReplicaResponse::decode(&bytes).map_err(|_| CallError::Unknown(ReplicaOutcome::Failed)),
        Err(TransportError::Timeout) => Err(CallError::Unknown(ReplicaOutcome::Timeout)),
        Err(TransportError::Unreachable(_)) => Err(CallError::NotSent(ReplicaOutcome::Unreachable)),
        Err(TransportError::Overloaded) => Err(CallError::NotSent(ReplicaOutcome::Overloaded)),
        Err(TransportError::TooLarge { .. }) => Err(CallError::NotSent(ReplicaOutcome::Failed)),
        // Any other error may have occurred after sending, so assume that the request arrived.
        Err(_) => Err(CallError::Unknown(ReplicaOutcome::Unreachable)),
    }
}
