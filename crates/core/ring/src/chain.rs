//! Leaderless protocol for moving the cluster from one ring layout to the next.
//!
//! Every member keeps a [`LayoutChain`], gossips it in full, and merges the chains of its peers. A chain
//! holds the last completed layout (the *base*), every *candidate* proposed to follow it, the staged changes,
//! and each member's [`Watermarks`]. A change proceeds as follows:
//!
//! 1. A node stages a change ([`LayoutChain::stage`]).
//! 2. The live member with the lowest host id builds a candidate from all staged changes
//!    ([`LayoutChain::propose`]).
//! 3. Each member that the candidate requires acknowledges it ([`LayoutChain::acknowledge`]) and from then on
//!    also writes to the candidate's replicas.
//! 4. Once all have acknowledged, each streams the data it will own ([`LayoutChain::candidate_to_sync`]) and
//!    reports that it has synced ([`LayoutChain::set_synced`]).
//! 5. A member that sees that all have synced announces this (sync-ack). A member that sees all sync-acks
//!    commits to the candidate and reads from it. A member that sees that all have committed, except those an
//!    operator is removing, makes the candidate the new base ([`LayoutChain::advance`]).
//!
//! A network partition or an abort can produce several candidates on one base. Members acknowledge the
//! highest (version, digest) they know and may switch to a higher one until they commit. A commitment is
//! final for the current base. A candidate that requires a member committed to another candidate is
//! *blocked*: no member acknowledges it any more, and writes may ignore it. Any two candidates require a
//! common member, because a removal that leaves no majority is not applied unless forced, so at most one
//! candidate can complete. The changes of a losing candidate stay staged and go into a later layout.
//! `tests/integration/chain_model/` checks every order of events in a small cluster.
//!
//! A member that knows a higher candidate permanently *abandons* the lower ones, except those it has
//! sync-acked. No member has committed or will ever commit to an abandoned candidate, so writes may ignore it
//! immediately. This lets an abort take effect while a member is down: it needs only one of the candidate's
//! required members.
//!
//! Invariant: a write that reached its quorums and a strong read that reached its quorums share a replica,
//! whichever layouts the two coordinators know, because replicas reject requests with incompatible layouts
//! ([`crate::fence`]). The exception is a live node that was removed and has not learned of it: it can still
//! serve requests for which its local replica, or those of other such nodes, are sufficient.

mod bytes;
mod guard;
mod stage;
mod withdrawal;

use crate::altered::ReplicationOverride;
use crate::data_loss::{ChangeTarget, DataLoss};
use crate::layout::{Layout, LayoutDigest};
use crate::staging::{StagedChange, Staging, leaves_majority};
use crate::watermarks::Watermarks;
use dunlin_types::schema::KeyspaceDef;
use dunlin_types::{ClusterId, HostId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, OnceLock};

pub use guard::LayoutPreview;

/// Maximum number of competing proposals for the next ring layout; a node that knows this many proposes no
/// more.
pub const CANDIDATES_MAX: usize = 8;
/// Maximum number of abandoned proposals for the next ring layout that are remembered. Beyond this limit,
/// aborting a topology change has to wait for all members.
pub const ABANDONED_MAX: usize = 1024;

/// Replicated state of topology changes: the last completed ring layout (a numbered version of the token
/// ring), the candidates proposed to follow it, the staged changes and each member's progress. See the
/// [module documentation](self).
///
/// A node's own watermarks are promises to its peers. After [`Self::acknowledge`], [`Self::set_synced`] or
/// [`Self::advance`] changes the chain, the node must persist it before sending it to any peer.
///
/// # Examples
///
/// A second node joins a one-node cluster. For brevity both share one chain; real nodes each keep their own
/// and exchange them with [`Self::merge`].
///
/// ```
/// use dunlin_ring::{LayoutChain, StagedChange};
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
/// let (first, second) = (member(1).host, member(2).host);
/// let mut chain = LayoutChain::bootstrap(one_node);
/// chain.stage(second, second, StagedChange::Join(member(2)))?;
/// assert!(chain.propose(first, &[first, second].into(), &[]));
/// // During the transition, writes go to both layouts.
/// assert_eq!(chain.write_layouts().len(), 2);
///
/// let candidate = chain.newest().digest();
/// assert!(chain.acknowledge(first) && chain.acknowledge(second));
/// // Each node streams the ranges it gains, then reports that it has synced.
/// assert!(chain.set_synced(first, &candidate) && chain.set_synced(second, &candidate));
/// while chain.advance(first) | chain.advance(second) {}
///
/// assert!(!chain.in_transition());
/// assert!(chain.completed().contains(second));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(try_from = "::bytes::Bytes", into = "::bytes::Bytes")]
pub struct LayoutChain {
    base: Arc<Layout>,
    /// Ring layouts proposed to follow `base`, the last completed one, sorted by (version, digest).
    candidates: Vec<Arc<Layout>>,
    /// Digests of proposed ring layouts that can never complete, because a member that they need has moved on
    /// to a higher-ranked proposal.
    abandoned: BTreeSet<LayoutDigest>,
    /// Shared among copies of the chain until one changes it, so that they are cheap to make and to compare.
    staging: Arc<Staging>,
    /// Each member's progress through the current topology change. Members that have not begun it are absent.
    watermarks: BTreeMap<HostId, Watermarks>,
    /// Cache of the ring layouts that receive writes: the last completed one, then each proposed one that can
    /// still complete.
    active: Vec<Arc<Layout>>,
    /// This struct's encoding, computed on demand and cleared on every change.
    encoded: OnceLock<EncodedChain>,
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
        let base = Arc::new(layout);
        let active = vec![Arc::clone(&base)];
        LayoutChain {
            base,
            candidates: Vec::new(),
            abandoned: BTreeSet::new(),
            staging: Arc::default(),
            watermarks: BTreeMap::new(),
            active,
            encoded: OnceLock::new(),
        }
    }

    /// Returns the id of the cluster that these ring layouts belong to.
    pub fn cluster(&self) -> ClusterId {
        self.base.cluster
    }

    /// Returns the last completed ring layout: the ring as it was before any topology change in progress.
    pub fn completed(&self) -> &Arc<Layout> {
        &self.base
    }

    /// Returns the ring layouts whose replicas must all receive writes, oldest first: the last completed one,
    /// then those of a topology change in progress.
    pub fn write_layouts(&self) -> &[Arc<Layout>] {
        &self.active
    }

    /// Returns the ring layout that node `me` reads from: the proposed one if `me` has committed to it (every
    /// member has then streamed its data), or else the last completed one.
    pub fn read_layout(&self, me: HostId) -> &Arc<Layout> {
        let committed = self.watermarks.get(&me).and_then(Watermarks::commitment);
        self.candidates.iter().find(|c| Some(&c.digest()) == committed).unwrap_or(&self.base)
    }

    /// Returns the ring layouts that receive writes, oldest first. Among layouts of the same version, the one
    /// that node `me` reads from comes first.
    pub fn layouts_of(&self, me: HostId) -> Vec<Arc<Layout>> {
        let read = self.read_layout(me).digest();
        let mut layouts = self.active.clone();
        layouts.sort_by_key(|layout| (layout.version, layout.digest() != read, layout.digest()));
        layouts
    }

    /// Returns the newest ring layout that receives writes, which during a topology change is a proposed one.
    pub fn newest(&self) -> &Arc<Layout> {
        self.active.last().unwrap_or(&self.base)
    }

    /// Returns whether a topology change is in progress: a next ring layout is proposed but not complete.
    pub fn in_transition(&self) -> bool {
        !self.candidates.is_empty()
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
        self.staging.pending(&self.base)
    }

    /// Returns the dead member that `newcomer` is staged to replace, if any.
    pub fn replacement_target(&self, newcomer: HostId) -> Option<HostId> {
        self.staging.replacement_target(newcomer, &self.base)
    }

    /// Returns the requested keyspace replication changes that have not completed yet, sorted by keyspace
    /// name.
    pub fn pending_keyspaces(&self) -> impl Iterator<Item = (&str, &ReplicationOverride)> {
        self.staging.pending_keyspaces(&self.base)
    }

    /// Returns a host's progress through the current topology change.
    pub fn watermarks(&self, host: HostId) -> Watermarks {
        let base = &self.base;
        self.watermarks.get(&host).copied().unwrap_or_else(|| Watermarks::at(base.version, base.digest()))
    }

    /// Returns the hosts that must take part in the topology change to `layout` before it can complete: the
    /// members of `layout` and of the last completed ring layout, except those being removed as dead.
    pub fn required<'a>(&'a self, layout: &'a Layout) -> impl Iterator<Item = HostId> + 'a {
        let old = self
            .base
            .members
            .iter()
            .filter(|m| !layout.contains(m.host) && !layout.removed.contains(&m.host));
        layout.members.iter().chain(old).map(|m| m.host)
    }

    /// Returns whether the proposed ring layout can never complete, because a member that it needs has
    /// committed to a competing proposal.
    fn is_blocked(&self, layout: &Layout) -> bool {
        let digest = layout.digest();
        self.required(layout)
            .any(|h| self.watermarks.get(&h).and_then(Watermarks::commitment).is_some_and(|d| *d != digest))
    }

    fn all_required(&self, layout: &Layout, reached: impl Fn(&Watermarks) -> bool) -> bool {
        self.required(layout).all(|host| self.watermarks.get(&host).is_some_and(&reached))
    }

    /// Returns whether the topology change to `layout` is complete: all members involved have committed to
    /// reading from it. A member that an operator is removing may have died before committing and is excused:
    /// the other members' commitments prove that it had streamed its data, and they no longer serve reads
    /// under the old ring layout should it still be alive. As with any removal, a majority of the old members
    /// must remain, unless the removals are forced.
    fn is_complete(&self, layout: &Layout) -> bool {
        let digest = layout.digest();
        let committed = |host: &HostId| self.watermarks.get(host).is_some_and(|m| m.committed(&digest));
        let missing: Vec<HostId> = self.required(layout).filter(|host| !committed(host)).collect();
        if missing.is_empty() {
            return true;
        }
        let gone: Vec<HostId> = missing.iter().chain(&layout.removed).copied().collect();
        let is_forced = |host: &HostId| matches!(self.staging.change(*host), Some(StagedChange::ForceRemove));
        missing.iter().all(|host| self.staging.is_declared_dead(*host))
            && self.required(layout).any(|host| committed(&host))
            && (leaves_majority(&self.base, &gone) || missing.iter().all(is_forced))
    }

    /// Returns the members that an operator is removing, if the change in progress can no longer be replaced by one
    /// without them. It completes without their commitment, so nothing that it depends on may wait for them.
    ///
    /// This does not check that a majority remains: that rule keeps two layouts from completing, whereas
    /// [`Self::has_stale_source`] decides whether the other replicas suffice.
    pub fn excused_members(&self) -> BTreeSet<HostId> {
        let is_irrevocable = self.watermarks.values().any(|marks| marks.commitment().is_some());
        let required = self.candidates.iter().flat_map(|candidate| self.required(candidate));
        required.filter(|host| is_irrevocable && self.staging.is_declared_dead(*host)).collect()
    }

    /// Returns the hosts that the newest ring layout requires, and that are not known to have acknowledged it.
    pub fn unacknowledged(&self) -> BTreeSet<HostId> {
        let newest = self.newest();
        self.required(newest).filter(|host| !self.watermarks(*host).acked(&newest.digest())).collect()
    }

    /// Returns the proposed ring layout that `host` has acknowledged, and therefore sends its writes to.
    fn acknowledged(&self, host: HostId) -> Option<&Arc<Layout>> {
        let marks = self.watermarks.get(&host)?;
        self.candidates.iter().find(|c| marks.acked(&c.digest()))
    }

    /// Recomputes the cached list of ring layouts that receive writes, and clears the cached encoding.
    fn refresh(&mut self) {
        debug_assert!(
            self.candidates.iter().all(|c| c.parent == self.base.digest() && c.version > self.base.version),
            "invariant L1: every candidate follows the completed layout"
        );
        debug_assert!(
            self.candidates.is_sorted_by(|a, b| (a.version, a.digest()) < (b.version, b.digest())),
            "all nodes must rank the candidates alike"
        );
        let open = self.candidates.iter().filter(|c| !self.is_blocked(c));
        self.active = std::iter::once(&self.base).chain(open).cloned().collect();
        self.encoded = OnceLock::new();
    }

    /// Applies `change` to this node's own progress through the topology change, and increments its revision
    /// so that peers adopt it.
    fn update_watermarks(&mut self, me: HostId, change: impl FnOnce(&mut Watermarks)) {
        let mut marks = self.watermarks(me);
        let commitment = marks.commitment().copied();
        change(&mut marks);
        debug_assert!(
            commitment.is_none_or(|digest| marks.commitment() == Some(&digest)),
            "invariant L1: a commitment is final"
        );
        marks.revision += 1;
        self.watermarks.insert(me, marks);
        self.refresh();
    }

    /// Permanently drops the proposed ring layouts with these digests. Returns whether any of them was not
    /// already abandoned.
    fn abandon(&mut self, digests: impl IntoIterator<Item = LayoutDigest>) -> bool {
        let before = self.abandoned.len();
        self.abandoned.extend(digests);
        self.candidates.retain(|candidate| !self.abandoned.contains(&candidate.digest()));
        self.abandoned.len() != before
    }

    /// Merges a peer's chain into `self`, and returns whether anything changed. Commutative, associative and
    /// idempotent. State from another cluster is ignored.
    pub fn merge(&mut self, other: &LayoutChain) -> bool {
        if other.base.cluster != self.base.cluster {
            return false;
        }

        // Staged changes outlive a base, so they are merged even from a peer whose base is older.
        let mut changed =
            self.staging != other.staging && Arc::make_mut(&mut self.staging).merge(&other.staging);

        match rank(&other.base).cmp(&rank(&self.base)) {
            std::cmp::Ordering::Less => {}
            std::cmp::Ordering::Greater => {
                // Candidates and watermarks are relative to their base, so a newer base replaces them all.
                self.base = Arc::clone(&other.base);
                self.candidates.clone_from(&other.candidates);
                self.abandoned.clone_from(&other.abandoned);
                self.watermarks.clone_from(&other.watermarks);
                changed = true;
            }
            std::cmp::Ordering::Equal => changed |= self.merge_progress(other),
        }

        debug_assert!(
            self.base.version >= other.base.version,
            "invariant L1: a retired layout never returns"
        );
        if changed {
            self.refresh();
        }
        changed
    }

    /// Merges the candidates and watermarks of a chain with the same base, and returns whether anything changed.
    fn merge_progress(&mut self, other: &LayoutChain) -> bool {
        // Merge the abandoned set first, so that a peer's outdated copy cannot bring a candidate back.
        let mut changed = self.abandon(other.abandoned.iter().copied());
        for theirs in other.candidates.iter().filter(|c| !self.abandoned.contains(&c.digest())) {
            if let Err(at) = self.candidates.binary_search_by_key(&rank(theirs), |c| rank(c)) {
                self.candidates.insert(at, Arc::clone(theirs));
                changed = true;
            }
        }

        for (host, theirs) in &other.watermarks {
            if self.watermarks.get(host).is_none_or(|mine| mine < theirs) {
                self.watermarks.insert(*host, *theirs);
                changed = true;
            }
        }
        changed
    }

    /// Proposes a candidate layout from the staged changes and returns whether it did.
    ///
    /// Only the live member with the lowest host id proposes, and only if no change is in progress or the
    /// current candidate has been superseded by an abort or a removal. `live` lists every host known to be
    /// up: members, joining hosts and this node. Changes that would lose data in `keyspaces` are left out
    /// ([`crate::BlockedChange`]).
    pub fn propose(&mut self, me: HostId, live: &BTreeSet<HostId>, keyspaces: &[KeyspaceDef]) -> bool {
        if !self.may_propose(me, live) {
            return false;
        }
        let top = if self.in_transition() { Some(self.newest()) } else { None };
        if top.is_some_and(|top| !self.is_superseded(top, keyspaces)) {
            return false;
        }

        let (changed, _) = self.staging.apply_safe_changes(&self.base, self.next_version(), live, keyspaces);
        // A superseded candidate needs a successor, even one that changes nothing.
        let unchanged = || self.base.next(self.next_version(), self.base.members.clone(), Vec::new());
        let Some(next) = changed.or_else(|| top.is_some().then(unchanged)) else { return false };
        let is_proposed = top.is_some_and(|top| {
            top.members == next.members && top.removed == next.removed && top.altered == next.altered
        });
        if is_proposed || self.is_blocked(&next) {
            return false;
        }

        debug_assert!(
            self.unaccepted_loss(&next, keyspaces).is_empty(),
            "invariant L4: a proposed layout loses no data that an operator has not accepted"
        );
        self.candidates.push(Arc::new(next));
        self.refresh();
        true
    }

    fn may_propose(&self, me: HostId, live: &BTreeSet<HostId>) -> bool {
        let mut members = self.base.members.iter().map(|m| m.host);
        let proposer = members.find(|host| live.contains(host) && !self.staging.is_declared_dead(*host));
        proposer == Some(me) && self.candidates.len() < CANDIDATES_MAX
    }

    fn next_version(&self) -> u64 {
        1 + self.candidates.last().map_or(self.base.version, |c| c.version)
    }

    /// Returns whether a proposed ring layout is obsolete: it includes an aborted change, requires a host
    /// that an operator is removing, has a replication setting that is no longer wanted, or would lose data.
    fn is_superseded(&self, candidate: &Layout, keyspaces: &[KeyspaceDef]) -> bool {
        let is_to_join = |host| match self.staging.change(host) {
            Some(StagedChange::Join(_)) => true,
            Some(change) if change.ends_membership() => false,
            _ => self.replacement_target(host).is_some(),
        };
        let mut joined = candidate.members.iter().filter(|m| !self.base.contains(m.host));
        let aborted_join = joined.any(|m| !is_to_join(m.host));

        let mut departing = self.base.members.iter().filter(|m| !candidate.contains(m.host));
        let aborted_leave =
            departing.any(|m| !self.staging.change(m.host).is_some_and(StagedChange::ends_membership));

        let removed = self
            .required(candidate)
            .any(|host| self.staging.is_declared_dead(host) && self.base.contains(host));

        let mut altered =
            candidate.altered.iter().filter(|(name, now)| self.base.altered.get(*name) != Some(now));
        let replication_changed = altered.any(|(name, now)| self.staging.keyspace(name) != Some(now));

        aborted_join
            || aborted_leave
            || removed
            || replication_changed
            || !self.unaccepted_loss(candidate, keyspaces).is_empty()
    }

    /// Returns the data that moving from the last completed ring layout to the proposed `candidate` would
    /// lose, excluding losses that an operator has accepted.
    ///
    /// Returns nothing once a member has committed to `candidate`. Every member had passed this check by then,
    /// and the change must complete even if a late abort has withdrawn the acceptance.
    pub fn unaccepted_loss(&self, candidate: &Layout, keyspaces: &[KeyspaceDef]) -> Vec<DataLoss> {
        let digest = candidate.digest();
        if self.watermarks.values().any(|marks| marks.committed(&digest)) {
            return Vec::new();
        }
        self.staging.unaccepted_loss(&self.base, &ChangeTarget::of(candidate), keyspaces)
    }

    /// Acknowledges the highest-ranked proposed ring layout that needs node `me`, which promises that `me`
    /// also writes to its replicas from now on, and abandons lower-ranked proposals. Returns whether anything
    /// changed.
    ///
    /// Call this only when no write that started under the previous layouts is still in flight on this node.
    pub fn acknowledge(&mut self, me: HostId) -> bool {
        let marks = self.watermarks(me);
        // A commitment is final: peers may complete the change on the strength of it.
        if marks.commitment().is_some() {
            return false;
        }

        let needs_me = |layout: &&Arc<Layout>| self.required(layout).any(|host| host == me);
        let newest = self.newest().digest();
        let has_capacity = self.abandoned.len() < ABANDONED_MAX;
        // Never abandon a candidate that this node has sync-acked: a peer may already be reading from it.
        let can_abandon = |layout: &Arc<Layout>| {
            has_capacity && layout.digest() != newest && layout.version > marks.sync_ack_max
        };
        let (obsolete, open): (Vec<Arc<Layout>>, Vec<Arc<Layout>>) =
            self.active.iter().skip(1).filter(needs_me).cloned().partition(can_abandon);
        let changed = self.abandon(obsolete.iter().map(|layout| layout.digest()));

        let Some(best) = open.last().filter(|best| !marks.acked(&best.digest())) else {
            if changed {
                self.refresh();
            }
            return changed;
        };

        let base_version = self.base.version;
        self.update_watermarks(me, |marks| {
            marks.ack = best.version;
            marks.ack_digest = best.digest();
            // Progress made for a previously acknowledged candidate does not carry over.
            marks.sync = base_version;
            marks.sync_ack = base_version;
        });
        true
    }

    /// Returns the proposed ring layout whose data this node should stream now, if any: all members involved
    /// already send their writes to its replicas, and this node has not yet reported that it finished
    /// streaming.
    pub fn candidate_to_sync(&self, me: HostId) -> Option<&Arc<Layout>> {
        let candidate = self.acknowledged(me)?;
        let digest = candidate.digest();
        // Until all have acknowledged, a write may go only to the old replicas and be missed by the stream.
        let is_ready = || self.all_required(candidate, |marks| marks.acked(&digest));
        (!self.watermarks(me).synced(&digest) && is_ready()).then_some(candidate)
    }

    /// Records that this node has streamed all data that it owns, in every keyspace, under the proposed ring
    /// layout with this digest. Ignored unless [`Self::candidate_to_sync`] returns that layout. Returns
    /// whether anything changed.
    pub fn set_synced(&mut self, me: HostId, digest: &LayoutDigest) -> bool {
        // This node may have switched to another candidate while it was streaming for this one.
        if self.candidate_to_sync(me).is_none_or(|candidate| candidate.digest() != *digest) {
            return false;
        }
        self.update_watermarks(me, |marks| marks.sync = marks.ack);
        true
    }

    /// Performs the final steps of a topology change that are due on node `me`, and returns whether anything
    /// changed. Once all members have streamed their data, it announces that it has seen this (sync-ack).
    /// Once all have announced that, it commits to reading from the new ring layout. Once all have committed,
    /// it retires the old layout.
    pub fn advance(&mut self, me: HostId) -> bool {
        let mut changed = false;
        if let Some(candidate) =
            self.acknowledged(me).cloned().filter(|candidate| !self.is_blocked(candidate))
        {
            let digest = candidate.digest();
            let all_synced = self.all_required(&candidate, |marks| marks.synced(&digest));
            if all_synced && !self.watermarks(me).sync_acked(&digest) {
                self.update_watermarks(me, |marks| {
                    marks.sync_ack = marks.ack;
                    // Unlike `sync_ack`, this survives a switch of candidate, so `acknowledge` knows what it
                    // must not abandon.
                    marks.sync_ack_max = marks.sync_ack_max.max(marks.ack);
                });
                changed = true;
            }

            let all_sync_acked = self.all_required(&candidate, |marks| marks.sync_acked(&digest));
            if all_sync_acked && !self.watermarks(me).committed(&digest) {
                self.update_watermarks(me, |marks| marks.commit = marks.ack);
                changed = true;
            }
            debug_assert!(
                !self.watermarks(me).committed(&digest) || self.read_layout(me).digest() == digest,
                "invariant L1: a member reads from the layout that it has committed to"
            );
        }

        // Not limited to the acknowledged candidate: a node that the change does not require has acknowledged
        // none.
        let complete = self.candidates.iter().find(|candidate| self.is_complete(candidate));
        // Invariant L1: the old layout is retired only when every required member has committed to the next one.
        if let Some(complete) = complete.cloned() {
            self.retire_base(complete);
            changed = true;
        }
        changed
    }

    /// Makes the candidate `complete` the base, and discards the state of the change that led to it.
    fn retire_base(&mut self, complete: Arc<Layout>) {
        self.base = complete;
        self.candidates.clear();
        self.abandoned.clear();
        self.watermarks.clear();

        // Accepted data loss applies to one change only and expires when that change completes.
        let pending: BTreeSet<HostId> = self.pending_changes().map(|(host, _)| host).collect();
        self.staging_mut().drop_acceptances(|host| !pending.contains(&host));
        self.refresh();
    }
}

/// Returns the key that orders layouts. The digest breaks ties, so that all nodes agree whatever the order of merges.
fn rank(layout: &Layout) -> (u64, LayoutDigest) {
    (layout.version, layout.digest())
}
