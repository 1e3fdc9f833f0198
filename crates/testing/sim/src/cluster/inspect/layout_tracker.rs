//! State that the periodic checks of ring layouts (versions of the token ring) keep between inspections.

use dunlin_peers::view::LayoutPlacement;
use dunlin_ring::{Layout, LayoutStamp};
use dunlin_types::{HostId as NodeId, Key, Micros, Record, TableId, Token, TokenRange};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Ring layouts (versions of the token ring) observed during a run, and the data that nodes gaining ranges in
/// them must receive.
#[derive(Default)]
pub(in crate::cluster) struct LayoutTracker {
    /// Ring layouts whose topology change some node considered finished, by version.
    pub(super) complete: BTreeMap<u64, Arc<Layout>>,
    /// Data that new owners must receive, for each ring layout that some node was transitioning to.
    pub(super) required: BTreeMap<LayoutStamp, Vec<RequiredTransfer>>,
    /// Latest sample of the records that the nodes store. It was taken before streaming began for any ring
    /// layout not yet in `required`.
    pub(super) holdings: StoredRecords,
    /// First ring layout that was seen after the workload's table was created.
    pub(super) first: Option<Arc<Layout>>,
    /// Whether a ring layout with other members, data centers, racks or weights was seen since.
    pub has_changed: bool,
    /// Replicas of the workload's keyspace in every ring layout that was seen since.
    pub(super) placements: BTreeMap<LayoutStamp, LayoutPlacement>,
    /// The purge floors that each node was last seen to have on disk.
    pub(super) floors: BTreeMap<(NodeId, TableId), SavedFloors>,
}

/// The purge floors of one table on one node.
pub(super) struct SavedFloors {
    /// The node's last completed layout.
    pub(super) layout: Arc<Layout>,
    /// The vnodes that it owns in that layout, in ring order, with their floors.
    pub(super) vnodes: Vec<(TokenRange, Micros)>,
}

/// For each key, the record that each node stored durably.
pub(super) type StoredRecords = BTreeMap<(TableId, Token, Key), BTreeMap<NodeId, Record>>;

/// Data that a new owner of a key must receive.
pub(super) struct RequiredTransfer {
    pub(super) new_owner: NodeId,
    pub(super) table: TableId,
    pub(super) token: Token,
    pub(super) key: Key,
    /// Record that each former owner stored durably before streaming began, if one was observed.
    pub(super) held: Vec<Option<Record>>,
}
