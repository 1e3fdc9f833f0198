//! Staged changes: membership and replication changes that have been requested and take effect in a later
//! ring layout.

mod changes;

use crate::altered::ReplicationOverride;
use crate::data_loss::{ChangeTarget, DataLoss, LossCause, data_loss, describe_losses};
use crate::layout::{Layout, LayoutSpec};
use crate::member::{Member, MemberConflict};
use changes::{Changes, Ranked};
use dunlin_types::HostId;
use dunlin_types::consistency::majority;
use dunlin_types::schema::KeyspaceDef;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

/// Membership change requested for a host, to take effect in a later ring layout.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum StagedChange {
    /// The host joins the cluster or, if already a member, updates its addresses, rack or weight.
    Join(Member),
    /// The host is decommissioned: it hands over its data, and the topology change waits for it.
    Leave,
    /// An operator removes the host as dead, and gives up its data.
    Remove,
    /// Like `Remove`, but allowed even if no majority remains, in which case the other side of a network
    /// partition could do the same. The operator guarantees that the removed nodes are permanently gone.
    ForceRemove,
    /// The host is dead, and the given new node replaces it and inherits its vnodes.
    Replace(Member),
}

impl StagedChange {
    /// Returns the kind of change as shown to operators: `join`, `leave`, `remove` or `replace`.
    pub fn name(&self) -> &'static str {
        match self {
            StagedChange::Join(_) => "join",
            StagedChange::Leave => "leave",
            StagedChange::Remove | StagedChange::ForceRemove => "remove",
            StagedChange::Replace(_) => "replace",
        }
    }

    /// Returns whether the change permanently ends the host's membership.
    pub fn ends_membership(&self) -> bool {
        matches!(self, StagedChange::Leave) || self.declares_dead()
    }

    /// Returns whether an operator has declared the host dead, by removing or replacing it.
    pub fn declares_dead(&self) -> bool {
        matches!(self, StagedChange::Remove | StagedChange::ForceRemove | StagedChange::Replace(_))
    }
}

/// Host or keyspace that a requested topology or replication change applies to.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum ChangeSubject {
    /// The host that joins, leaves or is removed; for a replacement, the dead one.
    Host(HostId),
    /// The replication setting of the named keyspace.
    Keyspace(String),
}

/// A requested topology or replication change that is held back because it would lose data.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BlockedChange {
    /// Host or keyspace that the change applies to.
    pub subject: ChangeSubject,
    /// Data that this change would lose if applied together with the changes that are not held back; never
    /// empty.
    pub losses: Vec<DataLoss>,
}

/// Reason why a requested membership or replication change is rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum StageError {
    /// The host is not a member.
    #[error("{0} is not a member of the cluster")]
    NotMember(HostId),
    /// Another member already uses the node name.
    #[error("the node name {name:?} belongs to {host}; remove that node first, or choose another name")]
    NameTaken {
        /// The conflicting node name.
        name: String,
        /// Host id of the member that uses the name.
        host: HostId,
    },
    /// Another member already uses the internode address.
    #[error(
        "the internode address {address} belongs to {name} ({host}); advertise another one, or remove that node first"
    )]
    AddressTaken {
        /// The conflicting address.
        address: SocketAddr,
        /// Name of the member that uses the address.
        name: String,
        /// Host id of the member that uses the address.
        host: HostId,
    },
    /// The change would leave the cluster without members.
    #[error("{0} is the last member; a cluster cannot be empty")]
    LastMember(HostId),
    /// The removal would leave no majority, so the other side of a network partition could make a conflicting
    /// removal.
    #[error(
        "removing {removed} of {members} members would leave no majority; if they are permanently gone, \
         force the removal"
    )]
    NoMajority {
        /// Number of members that would be removed.
        removed: usize,
        /// Current number of members.
        members: usize,
    },
    /// The host has no pending membership change to abort.
    #[error("no change is staged or in progress for {0}")]
    NothingStaged(HostId),
    /// The replacement node is already a member.
    #[error("{0} is already a member; only a new node can replace a dead one")]
    IsMember(HostId),
    /// No member has the given node name or host id.
    #[error("the cluster has no member {0:?}")]
    NoSuchMember(String),
    /// This node's request to join or to change its member settings was aborted by an operator.
    #[error(
        "this node's membership change was aborted (nodetool abort); restart the node to request it again"
    )]
    Aborted,
    /// Another new node is already replacing the dead member.
    #[error(
        "{dead} is being replaced by {name} ({by}) already; run nodetool abort {dead} to cancel that \
         replacement"
    )]
    BeingReplaced {
        /// Host id of the dead member that is being replaced.
        dead: HostId,
        /// Name of the node that is already replacing the dead member.
        name: String,
        /// Host id of the node that is already replacing the dead member.
        by: HostId,
    },
    /// The change would drop the last copy of some ranges.
    #[error("{}", describe_losses(.0))]
    DataLoss(Vec<DataLoss>),
}

/// Among concurrent changes, an operator's removal takes precedence over the node's own request.
impl Ranked for StagedChange {
    fn rank(&self) -> u8 {
        match self {
            StagedChange::Join(_) => 0,
            StagedChange::Leave => 1,
            StagedChange::Replace(_) => 2,
            StagedChange::Remove => 3,
            StagedChange::ForceRemove => 4,
        }
    }
}

impl Ranked for ReplicationOverride {}

/// The latest requested (*staged*) membership change of each host and replication change of each keyspace.
/// Entries remain after the change has completed.
///
/// An abort cancels only the changes for a host or keyspace that the aborting node has seen. A concurrent or
/// repeated request from another node survives it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Staging {
    hosts: Changes<HostId, StagedChange>,
    keyspaces: Changes<String, ReplicationOverride>,
    /// Losses that an operator has accepted, each with the id of its keyspace.
    accepted: Changes<AcceptedLoss, u64>,
}

impl Staging {
    /// Returns the latest change staged for a host, whether or not it has been applied.
    pub fn change(&self, host: HostId) -> Option<&StagedChange> {
        self.hosts.get(&host)
    }

    /// Returns the membership changes that `layout` does not reflect yet, sorted by host id.
    pub fn pending<'a>(&'a self, layout: &'a Layout) -> impl Iterator<Item = (HostId, &'a StagedChange)> {
        self.hosts.iter().map(|(host, change)| (*host, change)).filter(|(host, change)| match change {
            StagedChange::Join(member) => layout.member(*host) != Some(member),
            change => layout.contains(*host) && !self.is_void(change),
        })
    }

    /// Returns whether `change` is a replacement whose new node has itself been staged to leave or be
    /// removed.
    fn is_void(&self, change: &StagedChange) -> bool {
        let is_out = |by: &Member| self.change(by.host).is_some_and(StagedChange::ends_membership);
        matches!(change, StagedChange::Replace(by) if is_out(by))
    }

    /// Returns whether the removal or replacement of `host` is staged or has been applied.
    pub(crate) fn is_declared_dead(&self, host: HostId) -> bool {
        self.change(host).is_some_and(|change| change.declares_dead() && !self.is_void(change))
    }

    /// Returns whether the decommissioning, removal or replacement of `host` is staged or has been applied.
    pub fn is_departing(&self, host: HostId) -> bool {
        self.change(host) == Some(&StagedChange::Leave) || self.is_declared_dead(host)
    }

    /// Returns the member of `layout` that `newcomer` is staged to replace.
    pub(crate) fn replacement_target(&self, newcomer: HostId, layout: &Layout) -> Option<HostId> {
        let is_by =
            |change: &StagedChange| matches!(change, StagedChange::Replace(by) if by.host == newcomer);
        self.pending(layout).find(|(_, change)| is_by(change)).map(|(host, _)| host)
    }

    /// Returns the latest replication change staged for a keyspace, whether or not it has been applied.
    pub fn keyspace(&self, name: &str) -> Option<&ReplicationOverride> {
        self.keyspaces.get(name)
    }

    /// Returns the staged replication changes that `layout` does not reflect yet.
    pub fn pending_keyspaces<'a>(
        &'a self,
        layout: &'a Layout,
    ) -> impl Iterator<Item = (&'a str, &'a ReplicationOverride)> {
        let staged = self.keyspaces.iter().map(|(name, wanted)| (name.as_str(), wanted));
        staged.filter(|(name, wanted)| layout.altered.get(*name) != Some(wanted))
    }

    /// Returns the hosts and keyspaces with a staged change that `layout` does not reflect yet.
    fn subjects(&self, layout: &Layout) -> BTreeSet<ChangeSubject> {
        let hosts = self.pending(layout).map(|(host, _)| ChangeSubject::Host(host));
        hosts
            .chain(self.pending_keyspaces(layout).map(|(name, _)| ChangeSubject::Keyspace(name.to_owned())))
            .collect()
    }

    /// Returns the name or address conflict that prevents `newcomer` from joining alongside `member`.
    ///
    /// Uses the address that the member announced last, which no layout may have adopted yet.
    pub(crate) fn conflict(&self, newcomer: &Member, member: &Member) -> Option<MemberConflict> {
        match self.change(member.host) {
            Some(StagedChange::Join(moved)) => newcomer.conflict_with(moved),
            _ => newcomer.conflict_with(member),
        }
    }

    /// Stages a change for a host, replacing any earlier one.
    pub(crate) fn set(&mut self, by: HostId, host: HostId, change: StagedChange) {
        self.hosts.set(by, host, change);
        self.drop_acceptances(|other| other == host);
    }

    /// Stages a replication change for a keyspace, replacing any earlier one.
    pub(crate) fn set_keyspace(&mut self, by: HostId, name: &str, change: ReplicationOverride) {
        self.keyspaces.set(by, name.to_owned(), change);
    }

    /// Cancels the changes staged for a host.
    pub(crate) fn cancel(&mut self, host: HostId) {
        self.hosts.cancel(|other| *other == host);
        self.drop_acceptances(|other| other == host);
    }

    /// Cancels the replication change staged for a keyspace.
    pub(crate) fn cancel_keyspace(&mut self, name: &str) {
        self.keyspaces.cancel(|other| other == name);
    }

    /// Records that the change staged for `host` is allowed to lose data in the keyspace for the given cause.
    pub(crate) fn accept(&mut self, by: HostId, host: HostId, def: &KeyspaceDef, cause: LossCause) {
        self.accepted.set(by, AcceptedLoss::new(host, def, cause), def.id);
    }

    /// Returns whether an operator has accepted losing, for `cause`, a range of keyspace `def` whose replicas
    /// under `layout` are `holders`.
    ///
    /// A missing source is accepted only with the removal of one of those holders: accepting the loss of one
    /// node's data says nothing about another node's.
    pub(crate) fn accepts(
        &self,
        layout: &Layout,
        def: &KeyspaceDef,
        cause: LossCause,
        holders: &[HostId],
    ) -> bool {
        let mut hosts = self.pending(layout).map(|(host, _)| host);
        hosts.any(|host| {
            (cause == LossCause::NoOwner || holders.contains(&host))
                && self.accepted.get(&AcceptedLoss::new(host, def, cause)) == Some(&def.id)
        })
    }

    /// Withdraws the operator's permission to lose data (`--accept-data-loss`) for every host that matches
    /// `is_over`.
    pub(crate) fn drop_acceptances(&mut self, is_over: impl Fn(HostId) -> bool) {
        self.accepted.cancel(|loss| is_over(loss.host));
    }

    /// Merges a peer's staged changes and returns whether anything changed. Commutative, associative and
    /// idempotent.
    pub fn merge(&mut self, other: &Staging) -> bool {
        let hosts = self.hosts.merge(&other.hosts);
        let keyspaces = self.keyspaces.merge(&other.keyspaces);
        let accepted = self.accepted.merge(&other.accepted);
        hosts || keyspaces || accepted
    }

    /// Returns the data that a change from `before` to `after` would lose, except what an operator has accepted.
    pub(crate) fn unaccepted_loss(
        &self,
        before: &Layout,
        after: &ChangeTarget<'_>,
        keyspaces: &[KeyspaceDef],
    ) -> Vec<DataLoss> {
        data_loss(before, after, keyspaces, |def, cause, holders| self.accepts(before, def, cause, holders))
    }

    /// Applies the staged topology changes to the ring layout `before`. Returns the resulting layout with the given
    /// `version`, unless nothing changes, and the changes left out because they would lose data.
    pub(crate) fn apply_safe_changes(
        &self,
        before: &Layout,
        version: u64,
        live: &BTreeSet<HostId>,
        keyspaces: &[KeyspaceDef],
    ) -> (Option<Layout>, Vec<BlockedChange>) {
        let blocked = self.blocked(before, live, keyspaces);
        let excluded: BTreeSet<ChangeSubject> = blocked.iter().map(|one| one.subject.clone()).collect();
        let spec = self.apply_pending(before, live, &excluded);
        (spec.map(|spec| before.next_from_spec(version, spec)), blocked)
    }

    /// Returns the staged topology changes that would lose data if they were applied to `before`.
    ///
    /// If applying all of them would lose data, they are admitted one at a time until no more can be. One
    /// unsafe change therefore does not delay the others, and a change that another one makes safe proceeds
    /// with it.
    pub(crate) fn blocked(
        &self,
        before: &Layout,
        live: &BTreeSet<HostId>,
        keyspaces: &[KeyspaceDef],
    ) -> Vec<BlockedChange> {
        let losses_without = |excluded: &BTreeSet<ChangeSubject>| {
            let Some(spec) = self.apply_pending(before, live, excluded) else { return Vec::new() };
            self.unaccepted_loss(before, &ChangeTarget::planned(before, &spec), keyspaces)
        };
        if keyspaces.is_empty() || losses_without(&BTreeSet::new()).is_empty() {
            return Vec::new();
        }

        let mut excluded = self.subjects(before);
        loop {
            let mut blocked = Vec::new();
            let waiting = excluded.clone();
            for subject in waiting.iter().cloned() {
                excluded.remove(&subject);
                let losses = losses_without(&excluded);
                if !losses.is_empty() {
                    excluded.insert(subject.clone());
                    blocked.push(BlockedChange { subject, losses });
                }
            }
            if excluded == waiting {
                return blocked;
            }
        }
    }

    /// Applies to `layout` all staged changes that can take effect now, except those in `excluded`. Returns `None` if
    /// that changes nothing.
    ///
    /// - Joins and leaves apply if the host is live. Of two new nodes with the same name or address, the
    ///   lower host id joins.
    /// - Removals apply if a majority remains or they are forced.
    /// - Replacements apply if a majority remains, the old host is down and the new one is up.
    /// - Replication changes wait for the removals, which go on even if a node that is down takes a quorum away.
    fn apply_pending(
        &self,
        layout: &Layout,
        live: &BTreeSet<HostId>,
        excluded: &BTreeSet<ChangeSubject>,
    ) -> Option<LayoutSpec> {
        let pending =
            || self.pending(layout).filter(|(host, _)| !excluded.contains(&ChangeSubject::Host(*host)));
        let is_due = |host: HostId, change: &StagedChange| match change {
            StagedChange::Replace(by) => live.contains(&by.host) && !live.contains(&host),
            change => change.declares_dead(),
        };
        let removals: Vec<HostId> =
            pending().filter(|(host, change)| is_due(*host, change)).map(|(host, _)| host).collect();
        let majority = leaves_majority(layout, &removals);

        let mut members: BTreeMap<HostId, Member> =
            layout.members.iter().map(|m| (m.host, m.clone())).collect();
        let mut removed = Vec::new();
        let mut replaced = BTreeMap::new();
        for (host, change) in pending() {
            let has_no_conflict = |newcomer: &Member| {
                let mut others =
                    layout.members.iter().chain(members.values()).filter(|other| other.host != host);
                others.all(|other| match self.conflict(newcomer, other) {
                    // A replacement may have been given the address of any node that is down.
                    Some(MemberConflict::Address) => change.declares_dead() && !live.contains(&other.host),
                    shared => shared.is_none(),
                })
            };

            match change {
                StagedChange::Join(member)
                    if live.contains(&host) && (layout.contains(host) || has_no_conflict(member)) =>
                {
                    members.insert(host, member.clone());
                }
                StagedChange::Leave if live.contains(&host) => {
                    members.remove(&host);
                }
                StagedChange::Replace(by) if majority && is_due(host, change) && has_no_conflict(by) => {
                    members.remove(&host);
                    members.insert(by.host, by.clone());
                    removed.push(host);
                    replaced.insert(host, by.host);
                }
                StagedChange::Remove | StagedChange::ForceRemove
                    if majority || *change == StagedChange::ForceRemove =>
                {
                    members.remove(&host);
                    removed.push(host);
                }
                _ => {}
            }
        }

        let members: Vec<Member> = members.into_values().collect();
        let mut altered = layout.altered.clone();
        for (name, wanted) in self.pending_keyspaces(layout) {
            if removed.is_empty() && !excluded.contains(&ChangeSubject::Keyspace(name.to_owned())) {
                altered.insert(name.to_owned(), wanted.clone());
            }
        }

        let differs = members != layout.members || altered != layout.altered;
        (differs && !members.is_empty()).then_some(LayoutSpec { members, removed, altered, replaced })
    }

    /// Returns whether decoded changes are ones that nodes could have staged.
    pub(crate) fn is_valid(&self) -> bool {
        let names_its_host = |host: &HostId, change: &StagedChange| match change {
            StagedChange::Join(member) => member.host == *host,
            StagedChange::Replace(by) => by.host != *host,
            _ => true,
        };
        self.hosts.all(names_its_host)
            && self.hosts.is_valid()
            && self.keyspaces.is_valid()
            && self.accepted.is_valid()
    }
}

/// Returns whether a majority of the members remains after the removals, so that they can be agreed on.
pub(crate) fn leaves_majority(layout: &Layout, removed: &[HostId]) -> bool {
    let remaining = layout.members.iter().filter(|m| !removed.contains(&m.host)).count();
    remaining >= majority(layout.members.len())
}

/// Permission (`--accept-data-loss`) for the change staged for a host to lose data of one keyspace, for one cause.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
struct AcceptedLoss {
    host: HostId,
    cause: LossCause,
    keyspace: String,
}

/// The id of the keyspace whose loss was accepted. The permission does not extend to a recreated keyspace.
impl Ranked for u64 {}

impl AcceptedLoss {
    fn new(host: HostId, def: &KeyspaceDef, cause: LossCause) -> AcceptedLoss {
        AcceptedLoss { host, cause, keyspace: def.name.clone() }
    }
}
