//! The state of the ring, and the leaderless protocol that moves it from one layout to the next.
//!
//! Every node keeps a [`LayoutChain`], and merges those of its peers. It has two parts:
//!
//! - The *staged changes* are requests. Any node adds one ([`LayoutChain::stage`]), without a majority.
//! - The layouts in effect change only by a [`Decision`], on which a majority of the members has agreed by Paxos. Each
//!   decision starts the next *epoch*, so all nodes see the same sequence, and a merge keeps the later state.
//!
//! | decision | writes, and reads above ONE | reads at ONE |
//! |---|---|---|
//! | begin | both layouts | old |
//! | switch | both layouts | new |
//! | finish | new | new |
//! | abort, before a switch | old | old |
//!
//! [`LayoutChain::next_decision`] has the preconditions. They need [quorums](crate::transition) and not every member.
//! What an absent member has [missed](crate::missed) is part of the state.
//!
//! Invariant: a write that reached its quorums and a strong read that reached its quorums share a replica,
//! whichever epochs the two coordinators know, because replicas reject requests with outdated layouts
//! ([`crate::fence`]). The exception is a live node that was removed and has not learned of it: it can still
//! serve requests for which its local replica, or those of other such nodes, are sufficient.

mod bytes;
mod decision;
mod guard;
mod stage;

use crate::altered::ReplicationOverride;
use crate::layout::{Layout, LayoutDigest};
use crate::missed::MissedTransfers;
use crate::staging::{StagedChange, Staging};
use dunlin_types::consistency::majority;
use dunlin_types::schema::SchemaStamp;
use dunlin_types::{ClusterId, HostId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;
use std::sync::{Arc, OnceLock};

pub use decision::{ClusterFacts, Decision};
pub use guard::LayoutPreview;

/// Highest epoch. A Paxos ballot has the epoch in half of its round.
pub const EPOCH_MAX: u64 = u32::MAX as u64;

/// Replicated state of the topology: the ring layouts in effect (numbered versions of the token ring), what absent
/// members have missed, and the staged changes. See the [module documentation](self).
///
/// # Examples
///
/// A second node joins a one-node cluster. Real nodes agree on each decision before they merge it.
///
/// ```
/// use dunlin_ring::{ClusterFacts, Decision, LayoutChain, MemberProgress, StagedChange};
/// # use dunlin_ring::{Layout, Member, VnodeCount};
/// # use dunlin_types::{ClusterId, HostId, PartitionerKey};
/// # fn member(n: u8) -> Member {
/// #     let address = std::net::SocketAddr::from(([10, 0, 0, n], 7000));
/// #     let (name, rack, data_center) = (format!("node{n}"), "rack1".into(), "dc1".into());
/// #     let (internode, client, admin) = (address, address, address);
/// #     Member { host: HostId([n; 16]), name, rack, data_center, weight: 1, internode, client, admin }
/// # }
/// # let vnodes = VnodeCount::try_from(16)?;
/// # let one_node = Layout::bootstrap(ClusterId([1; 16]), "demo", PartitionerKey([2; 16]), vnodes, member(1));
///
/// let hosts = [member(1).host, member(2).host];
/// let mut chain = LayoutChain::bootstrap(one_node);
/// chain.stage(hosts[1], hosts[1], StagedChange::Join(member(2)))?;
///
/// let mut facts = ClusterFacts { live: hosts.into(), ..ClusterFacts::default() };
/// for expected in [Decision::Begin, Decision::Switch, Decision::Finish] {
///     let (decision, next) = chain.next_decision(&facts).expect("a decision is due");
///     assert_eq!(decision, expected);
///     chain.merge(&next);
///
///     // Each node learns of the decision, streams its ranges, and reports that.
///     let (epoch, streamed) = (chain.epoch(), chain.newest().version);
///     facts.progress = hosts.map(|host| (host, MemberProgress { epoch, streamed, ..Default::default() })).into();
/// }
///
/// assert!(!chain.in_transition());
/// assert!(chain.completed().contains(hosts[1]));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(try_from = "::bytes::Bytes", into = "::bytes::Bytes")]
pub struct LayoutChain {
    decided: DecidedRing,
    /// Shared among copies of the chain until one changes it, so that they are cheap to make and to compare.
    staging: Arc<Staging>,
    /// This struct's encoding, computed on demand and cleared on every change.
    encoded: OnceLock<EncodedChain>,
}

/// The part of a chain on which the members have agreed.
#[derive(Clone, PartialEq, Eq, Debug)]
struct DecidedRing {
    epoch: u64,
    /// Version of the schema when the epoch was decided.
    schema: SchemaStamp,
    /// The last completed layout, and then that of the change in progress, if there is one.
    layouts: Vec<Arc<Layout>>,
    /// Whether reads use the second layout.
    is_switched: bool,
    missed: Arc<MissedTransfers>,
}

/// The encoding of a chain, and its hash.
#[derive(Clone)]
struct EncodedChain(::bytes::Bytes, LayoutDigest);

/// Omits the encoding, which contains the cluster's secret hash key.
impl fmt::Debug for EncodedChain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:02x?}", self.1)
    }
}

impl LayoutChain {
    /// Creates the topology state of a new cluster: `layout` is its only ring layout, and no change is
    /// staged.
    pub fn bootstrap(layout: Layout) -> LayoutChain {
        let decided = DecidedRing {
            epoch: 0,
            schema: SchemaStamp::default(),
            layouts: vec![Arc::new(layout)],
            is_switched: false,
            missed: Arc::default(),
        };
        LayoutChain { decided, staging: Arc::default(), encoded: OnceLock::new() }
    }

    /// Returns the id of the cluster that these ring layouts belong to.
    pub fn cluster(&self) -> ClusterId {
        self.completed().cluster
    }

    /// Returns the number of decisions so far.
    pub fn epoch(&self) -> u64 {
        self.decided.epoch
    }

    /// Returns the version that the schema had at the last decision. A node needs that schema before it proposes
    /// anything or streams.
    pub fn schema_version(&self) -> SchemaStamp {
        self.decided.schema
    }

    /// Returns the last completed ring layout: the ring as it was before any topology change in progress.
    pub fn completed(&self) -> &Arc<Layout> {
        &self.decided.layouts[0]
    }

    /// Returns the ring layouts whose replicas must all receive writes: the last completed one, then that of a
    /// topology change in progress.
    pub fn write_layouts(&self) -> &[Arc<Layout>] {
        &self.decided.layouts
    }

    /// Returns the ring layout that serves reads: the newest after the switch, or else the last completed one.
    pub fn read_layout(&self) -> &Arc<Layout> {
        &self.decided.layouts[usize::from(self.decided.is_switched)]
    }

    /// Returns the newest ring layout that receives writes. Its version never falls.
    pub fn newest(&self) -> &Arc<Layout> {
        &self.decided.layouts[self.decided.layouts.len() - 1]
    }

    /// Returns whether a topology change is in progress: it has begun, and is neither finished nor aborted.
    pub fn in_transition(&self) -> bool {
        self.decided.layouts.len() > 1
    }

    /// Returns whether reads have switched to the layout of the change in progress, which can no longer be aborted.
    pub fn is_switched(&self) -> bool {
        self.decided.is_switched
    }

    /// Returns the layout for which the nodes stream their data, between the begin of a change and its switch.
    pub fn layout_to_stream(&self) -> Option<&Arc<Layout>> {
        self.decided.layouts.get(1).filter(|_| !self.decided.is_switched)
    }

    /// Returns what the members that were absent from changes have yet to do.
    pub fn missed(&self) -> &Arc<MissedTransfers> {
        &self.decided.missed
    }

    /// Returns whether no decision can be due: no change is pending or in progress, and no member has missed one.
    pub fn is_settled(&self) -> bool {
        !self.in_transition()
            && self.missed().is_empty()
            && self.pending_changes().next().is_none()
            && self.pending_keyspaces().next().is_none()
    }

    /// Returns the membership and replication changes that have been requested, including those already
    /// applied.
    pub fn staging(&self) -> &Arc<Staging> {
        &self.staging
    }

    fn staging_mut(&mut self) -> &mut Staging {
        self.encoded = OnceLock::new();
        Arc::make_mut(&mut self.staging)
    }

    /// Returns the requested joins, leaves, removals and replacements that have not completed yet, sorted by
    /// host id.
    pub fn pending_changes(&self) -> impl Iterator<Item = (HostId, &StagedChange)> {
        self.staging.pending(self.completed())
    }

    /// Returns the dead member that `newcomer` is staged to replace, if any.
    pub fn replacement_target(&self, newcomer: HostId) -> Option<HostId> {
        self.staging.replacement_target(newcomer, self.completed())
    }

    /// Returns the requested keyspace replication changes that have not completed yet, sorted by keyspace
    /// name.
    pub fn pending_keyspaces(&self) -> impl Iterator<Item = (&str, &ReplicationOverride)> {
        self.staging.pending_keyspaces(self.completed())
    }

    /// Returns the hosts that vote in this epoch, in ascending order: the members of the last completed layout.
    pub fn voters(&self) -> impl Iterator<Item = HostId> {
        self.completed().members.iter().map(|member| member.host)
    }

    /// Returns the `live` voters in the order in which they should propose a decision. Those that are being removed are
    /// left out, unless concurrent removals have left no other.
    pub fn proposers(&self, live: &BTreeSet<HostId>) -> impl Iterator<Item = HostId> {
        let live = self.voters().filter(|host| live.contains(host));
        let (dead, remaining): (Vec<HostId>, Vec<HostId>) =
            live.partition(|host| self.staging.is_declared_dead(*host));
        if remaining.is_empty() { dead } else { remaining }.into_iter()
    }

    /// Invariant L6: returns whether the hosts that have `voted` are a quorum of the voters. That is a majority, not
    /// counting those that were rolled back and may have forgotten their votes.
    ///
    /// All voters that are not being removed are a quorum too, since they have every vote that still exists. If they
    /// are no majority, an operator must have forced the removals, and so guaranteed that the others never return.
    pub fn is_quorum(&self, voted: impl Fn(HostId) -> bool, is_rolled_back: impl Fn(HostId) -> bool) -> bool {
        let needed = majority(self.completed().members.len());
        if self.voters().filter(|host| voted(*host) && !is_rolled_back(*host)).count() >= needed {
            return true;
        }

        let (dead, remaining): (Vec<HostId>, Vec<HostId>) =
            self.voters().partition(|host| self.staging.is_declared_dead(*host));
        let is_forced = |host: &HostId| self.staging.change(*host) == Some(&StagedChange::ForceRemove);
        !remaining.is_empty()
            && remaining.iter().all(|host| voted(*host))
            && (remaining.len() >= needed || dead.iter().all(is_forced))
    }

    /// Returns whether a node with this version of the schema must wait for that of the epoch. It need not if an operator
    /// has forced the removal of most voters, because only they may have had it.
    pub fn awaits_schema(&self, version: SchemaStamp) -> bool {
        let is_remaining = |host: &HostId| self.staging.change(*host) != Some(&StagedChange::ForceRemove);
        version < self.schema_version()
            && self.voters().filter(is_remaining).count() >= majority(self.voters().count())
    }

    /// Merges a peer's chain into `self`, and returns whether anything changed. Commutative, associative and
    /// idempotent. State from another cluster is ignored.
    ///
    /// `other` must not be a proposal on which the members have yet to agree.
    pub fn merge(&mut self, other: &LayoutChain) -> bool {
        if other.cluster() != self.cluster() {
            return false;
        }

        // Staged changes are merged even from a peer whose epoch is older.
        let has_staged =
            self.staging != other.staging && Arc::make_mut(&mut self.staging).merge(&other.staging);
        let is_later = other.decided.is_after(&self.decided);
        if is_later {
            self.decided = other.decided.clone();
        }
        if has_staged || is_later {
            self.encoded = OnceLock::new();
        }
        has_staged || is_later
    }
}

impl DecidedRing {
    /// Returns whether this state replaces `other`. Two states of one epoch differ only if nodes return whose removal
    /// was forced. Their encodings then break the tie, so that all nodes keep the same one.
    fn is_after(&self, other: &DecidedRing) -> bool {
        self.epoch > other.epoch
            || (self.epoch == other.epoch && self != other && self.encode() > other.encode())
    }
}
