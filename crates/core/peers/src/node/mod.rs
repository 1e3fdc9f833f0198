//! The state that all workers of a node share.

pub mod detached_dots;
pub mod handed_off;
pub mod hint_expiry;
pub mod large_siblings;
pub mod stored_hints;
pub mod unfinished_registers;

use crate::config::ReplicationConfig;
use crate::load::record_memory::RecordMemory;
use crate::store::observer::RangeObserver;
use crate::trace::TraceSessions;
use crate::view::takeover::Takeovers;
use detached_dots::DetachedDots;
use dunlin_ranges::Ranges;
use dunlin_types::cluster_time::ClusterTime;
use dunlin_types::{Actor, HlcClock};
use handed_off::HandoffReports;
use hint_expiry::HintExpiry;
use large_siblings::LargeSiblingSets;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use unfinished_registers::UnfinishedRegisters;

/// The state of a node. Each worker has a clone, and all clones share whatever can change.
#[derive(Clone)]
pub struct NodeCore {
    /// The confirmed and the steady time, and the purge margin.
    pub time: ClusterTime,
    /// The node's hybrid logical clock.
    pub clock: Arc<HlcClock>,
    /// This node's identity in version vectors: its host id and the generation of the current process run.
    pub actor: Actor,
    /// Counter of the last dot (write version) that this node has assigned since it started.
    pub dots: Arc<AtomicU64>,
    /// Replication settings.
    pub config: ReplicationConfig,
    /// Memory for the records of coordinated reads that wait for other replicas.
    pub read_memory: RecordMemory,
    /// Memory for unsent responses to reads. It is separate, so that two nodes cannot wait for each other.
    pub response_memory: RecordMemory,
    /// Keys with many or large siblings.
    pub large_siblings: Arc<LargeSiblingSets>,
    /// Recent outcomes of writes that one replica has given up and another has taken over.
    pub takeovers: Arc<Takeovers>,
    /// Dots that this node has assigned without having its own earlier writes of their rows.
    pub detached_dots: Arc<DetachedDots>,
    /// Times since which the hints of ended incarnations are known to have expired.
    pub hint_expiry: Arc<HintExpiry>,
    /// The members' reports on their counted hints.
    pub handoff: Arc<HandoffReports>,
    /// State of the local replica's ranges: trust, repair times and purge horizons.
    pub ranges: Arc<Ranges>,
    /// Observer of all writes to the local replica.
    pub observer: Arc<RangeObserver>,
    /// Paxos registers of the local replica that hold changes.
    pub unfinished: Arc<UnfinishedRegisters>,
    /// Recent traces that native protocol clients requested from this node.
    pub traces: Arc<TraceSessions>,
}
