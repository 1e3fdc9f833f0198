//! The replicas that vote on a partition's register under one cluster view.

use super::queue::RegisterId;
use dunlin_paxos::Quorum;
use dunlin_peers::levels::{QuorumRequirement, QuorumRequirements};
use dunlin_peers::mask::Mask;
use dunlin_peers::message::paxos::{PaxosAction, PaxosReads, PaxosRequest};
use dunlin_peers::view::{CountedLayouts, TableView, View};
use dunlin_replication::quorum::errors::{key_too_large, not_applied, ring_unknown};
use dunlin_replication::quorum::target::RequestTarget;
use dunlin_types::codec::DecodeError;
use dunlin_types::paxos::{PaxosScope, RegisterKey, register_key};
use dunlin_types::{ClusterError, Consistency, ErrorCode, Key, SerialConsistency, TableDef, TableId};
use std::cmp::Reverse;
use std::sync::{Arc, OnceLock};

/// A register with its acceptors. A quorum is a majority of those in its scope, in every active ring layout.
pub(super) struct PartitionVoters {
    /// All replicas, and the requirements of a quorum.
    pub target: RequestTarget,
    /// The replicas that vote.
    pub members: Mask,
    pub partition: Key,
    /// Storage key of the only row, or the partition's prefix.
    pub key: Key,
    pub scope: PaxosScope,
    /// Keys of the register and of the one with its receipts. A node that only forwards a statement needs neither.
    register_keys: OnceLock<[RegisterKey; 2]>,
}

impl PartitionVoters {
    /// Returns the voters of `scope`, or all replicas if it has none.
    pub fn new(
        view: Arc<View>,
        table: TableId,
        partition: Key,
        scope: PaxosScope,
    ) -> Result<PartitionVoters, Box<ClusterError>> {
        let mut voters = PartitionVoters::of_scope(view, table, partition, scope)?;
        if voters.members.is_empty() {
            let RequestTarget { view, table, token, .. } = voters.target;
            voters.target = RequestTarget::of_read(view, table, token, Consistency::Serial);
            voters.members = voters.target.replicas.all();
        }
        Ok(voters)
    }

    /// Returns the voters for a request that a client sent to this node.
    pub fn at_level(
        view: Arc<View>,
        table: TableId,
        partition: Key,
        serial: SerialConsistency,
    ) -> Result<PartitionVoters, Box<ClusterError>> {
        if serial == SerialConsistency::Serial {
            return PartitionVoters::of_scope(view, table, partition, PaxosScope::Global);
        }

        let has_own_shard =
            |table: &TableView| table.keyspace.local_shards().any(|name| name == view.data_center);
        // With one data centre, all levels share the global shard of a counter, unless there are too few nodes for
        // its majority. Other tables have one register for all scopes, so their voters must not change.
        if view.table(table).is_some_and(|table| table.def.has_counters() && !has_own_shard(table)) {
            let global =
                PartitionVoters::of_scope(Arc::clone(&view), table, partition.clone(), PaxosScope::Global)?;
            if global.target.tally().possible_with(global.members) {
                return Ok(global);
            }
        }
        let scope = PaxosScope::Local(view.data_center.as_str().into());
        PartitionVoters::of_scope(view, table, partition, scope)
    }

    /// Returns the voters of `scope`, which may be none.
    pub fn of_scope(
        view: Arc<View>,
        id: TableId,
        partition: Key,
        scope: PaxosScope,
    ) -> Result<PartitionVoters, Box<ClusterError>> {
        let level = if scope == PaxosScope::Global { Consistency::Serial } else { Consistency::LocalSerial };
        let layout = view.newest_layout().ok_or_else(|| ring_unknown(level))?;
        let Some(table) = view.table(id).cloned() else {
            let message = "the table was dropped while the request was running";
            return Err(not_applied(ErrorCode::Invalid, message, level));
        };
        let key = table.def.storage_key(&partition, &[]).map_err(|_| key_too_large(level))?;
        let token = layout.token(&table.def, &key);

        let mut target = RequestTarget::of_read(view, table, token, level);
        if level.is_local() {
            target.needs = needs_of(&target, &scope);
        }
        debug_assert!(
            level.is_local() || target.needs.iter().all(|need| 2 * need.required > need.members.count()),
            "invariant P3: any two quorums of a layout intersect"
        );
        let members = target.counted();
        Ok(PartitionVoters { members, target, partition, key, scope, register_keys: OnceLock::new() })
    }

    /// Returns the voters of the same register in another view or scope.
    pub fn renewed(&self, view: Arc<View>, scope: &PaxosScope) -> Result<PartitionVoters, Box<ClusterError>> {
        PartitionVoters::new(view, self.table().id, self.partition.clone(), scope.clone())
    }

    pub fn table(&self) -> &Arc<TableDef> {
        &self.target.table.def
    }

    pub fn register(&self) -> RegisterId {
        RegisterId { token: self.target.token, table: self.table().id, key: self.register_keys()[0] }
    }

    fn register_keys(&self) -> &[RegisterKey; 2] {
        // Each shard of a counter has its own register. Elsewhere the scopes share one, so that SERIAL and
        // LOCAL_SERIAL can be mixed within one data centre.
        self.register_keys.get_or_init(|| {
            let partition = self.partition.as_bytes();
            let receipts = register_key(partition, &PaxosScope::Global);
            let is_local_shard = self.table().has_counters() && self.scope != PaxosScope::Global;
            [if is_local_shard { register_key(partition, &self.scope) } else { receipts }, receipts]
        })
    }

    /// Returns the voters that may propose: the owners in the layout that serves reads. A replica that has
    /// lost data is resynchronised from those, and so recovers every vote that a proposer still counts.
    pub fn proposers(&self) -> Mask {
        self.members & self.target.replicas.read_mask()
    }

    /// Returns a smallest quorum of this node and the live voters that were most recently the first to respond.
    pub fn fastest_quorum(&self) -> Mask {
        let RequestTarget { view, replicas, .. } = &self.target;
        let last_early_vote = |host| view.peers.get(&host).map(|peer| peer.health.last_early_vote());
        self.target
            .tally()
            .choose(replicas.live_by(|_, host| (host != view.me, Reverse(last_early_vote(host)))))
    }

    /// Returns this node's index among the replicas, if it is one of `among`.
    pub fn own_index(&self, among: Mask) -> Option<usize> {
        self.target.replicas.index_of(self.target.view.me).filter(|index| among.contains(*index))
    }

    /// Returns whether `scope` has the same quorums, so that its operations can share a ballot.
    pub fn serves(&self, scope: &PaxosScope) -> bool {
        *scope == self.scope || needs_of(&self.target, scope) == self.target.needs
    }

    /// Returns whether every quorum of the voters also meets the consistency level of a write.
    pub fn majority_meets(&self, level: Consistency) -> bool {
        let RequestTarget { view, table, replicas, needs, .. } = &self.target;
        let is_met = |wanted: &QuorumRequirement| {
            needs
                .iter()
                .any(|vote| vote.required >= wanted.required + (vote.members & !wanted.members).count())
        };
        view.needs(table, replicas, CountedLayouts::All, level, None).iter().all(is_met)
    }

    pub fn request(&self, action: PaxosAction, reads: PaxosReads) -> PaxosRequest {
        let at = self.target.address(self.key.clone());
        let [register, receipts] = *self.register_keys();
        PaxosRequest { at, register, receipts, action, reads }
    }

    /// Returns the error for an operation whose deadline has passed.
    pub fn timed_out(&self, message: &str) -> Box<ClusterError> {
        self.describe(not_applied(ErrorCode::WriteTimeout, message, self.target.level))
    }

    /// Adds the level to an error of these voters and, to a timeout that lists no replicas, the numbers of required
    /// and live ones.
    pub fn describe(&self, mut error: Box<ClusterError>) -> Box<ClusterError> {
        error.consistency = Some(self.target.level);
        if error.code == ErrorCode::WriteTimeout && error.replicas.is_empty() {
            error.required = self.target.tally().shortfall(Mask::EMPTY).0;
            error.alive = self.target.replicas.alive.count();
        }
        error
    }
}

impl Quorum<usize> for PartitionVoters {
    fn has_quorum(&self, includes: impl Fn(&usize) -> bool) -> bool {
        self.target.is_met_by_indexes(includes)
    }
}

fn needs_of(
    RequestTarget { view, table, replicas, .. }: &RequestTarget,
    scope: &PaxosScope,
) -> QuorumRequirements {
    let level = if *scope == PaxosScope::Global { Consistency::Serial } else { Consistency::LocalSerial };
    view.needs(table, replicas, CountedLayouts::All, level, Some(scope.name()))
}

/// Returns the error for a malformed record in a response.
pub(super) fn corrupt(error: DecodeError) -> Box<ClusterError> {
    let message = format!("a replica returned a corrupt record: {error}; check `nodetool status`");
    Box::new(ClusterError::new(ErrorCode::WriteFailure, message))
}
