//! Readiness: decides when this node's cluster metadata is recent enough to serve requests, and gossips that and
//! whether the node is resynchronising (refetching lost data from other replicas).
//!
//! While it was down, a node may have missed anything, such as tables being dropped and recreated or layouts
//! being superseded. It therefore serves no requests until it has synced layouts and schema with enough
//! members to form a majority, itself included. It then has everything that a majority had when the sync
//! started. It then stays ready until the process exits.
//!
//! The members are the voters of this node's epoch. Any later change of the schema or the ring has the vote of at
//! least one synced member, which then reports the change or an undecided vote.
//!
//! A majority may be unreachable for hours, for example when one of two data centers is down. Nodes that kept
//! running continue to serve, and a restart must not prevent that. After a bounded wait a node therefore
//! falls back to the schema of a member that is serving, or of a majority of its own data center. It is then
//! as current as a node that ran through the partition, and likewise misses changes made on the other side.
//! If it reaches not even those, it may serve as a [lone node](super::lone).

use super::join_request::LEFT;
use super::{MembershipState, schema_digest};
use crate::clocks::votes::ClockVoter;
use dunlin_gossip::key;
use dunlin_peers::view::{LayoutPlacement, View};
use dunlin_ring::{ChangeSubject, Layout, Member};
use dunlin_types::consistency::majority;
use dunlin_types::runtime::Runtime;
use dunlin_types::{HostId, MonoTime, NotReadyReason, TableId, Token, TokenRange, TokenRanges};
use std::net::SocketAddr;
use std::time::Duration;

/// Extra time to wait at startup for members beyond a majority, except those that announced a shutdown. It
/// keeps QUORUM requests from failing because this node does not yet know which peers are up, and lets a
/// concurrent schema proposer see this node as up.
const STRAGGLER_WAIT: Duration = Duration::from_secs(1);
/// Delay after which a starting node that cannot reach a majority becomes ready with the schema and ring of
/// one member that is serving.
const SERVING_MEMBER_AFTER: Duration = Duration::from_secs(3);
/// Delay after which a starting node that cannot reach a majority of the cluster becomes ready with the
/// schema and ring of a majority of its data center, even if none of those nodes is serving.
const LOCAL_MAJORITY_AFTER: Duration = Duration::from_secs(10);
/// Maximum time for which the only member of a cluster stays not ready while it has lost ranges. It needs no peer to
/// clear them, but a full disk can prevent it.
const SOLE_MEMBER_RESYNC_WAIT: Duration = Duration::from_secs(10);
/// Maximum number of members listed in a not-ready message.
const NAMED_MAX: usize = 5;
/// Gossip value of [`key::RESYNCING`] for a node that lost data only in ranges that it is gaining in a
/// topology change, so that its existing replicas are intact.
const PENDING_ONLY: &str = "pending";

impl MembershipState {
    /// Recomputes whether this node is not ready because it is starting, joining or has left, and gossips all
    /// its current reasons for not being ready. Returns whether a gossiped value changed.
    ///
    /// A new reason applies at once. One that no longer holds stays set until
    /// [`MembershipState::clear_outdated_reasons`] is called.
    pub(crate) fn update_readiness(&mut self, runtime: &dyn Runtime) -> bool {
        let mut found = self.not_ready_reason(runtime);

        // With a majority, the remaining wait is short, and only a node that serves already continues to do so.
        let mut is_lone = false;
        if let Some((NotReadyReason::Starting, why)) = &mut found
            && (self.lone.is_lone || self.startup_sync.majority_since.is_none())
        {
            match self.check_lone_start(runtime.mono()) {
                Ok(()) => is_lone = true,
                Err(advice) => *why = format!("{why}. {advice}"),
            }
        }
        let has_changed = self.set_lone(is_lone, runtime);

        let found = found.filter(|_| !is_lone);
        self.not_ready = found.as_ref().map(|(reason, _)| *reason);
        if let Some((reason, why)) = found {
            self.readiness.set_not_ready(reason, why);
        }
        let current = self.readiness.reasons().into_keys().filter(|reason| !self.is_outdated(*reason));
        let names: Vec<&str> = current.map(NotReadyReason::name).collect();
        self.gossip.set(key::NOT_READY_REASONS, names.join(" ")) || has_changed
    }

    /// Clears the reasons for not being ready that no longer hold. Call it only after the view has been
    /// published: a worker that finds the node ready must also find the ring and schema that made it so.
    pub(crate) fn clear_outdated_reasons(&self) {
        let outdated = NotReadyReason::ALL.into_iter().filter(|reason| self.is_outdated(*reason));
        for reason in outdated {
            self.readiness.clear(reason);
        }
    }

    fn is_outdated(&self, reason: NotReadyReason) -> bool {
        matches!(reason, NotReadyReason::Left | NotReadyReason::Joining | NotReadyReason::Starting)
            && self.not_ready != Some(reason)
    }

    fn not_ready_reason(&mut self, runtime: &dyn Runtime) -> Option<(NotReadyReason, String)> {
        let me = self.me();
        let layout =
            self.chain.as_ref().map(|chain| chain.read_layout()).filter(|layout| layout.contains(me));
        let Some(layout) = layout.cloned() else {
            return Some(match self.status(me) {
                "left" => (NotReadyReason::Left, LEFT.to_owned()),
                "waiting" => (NotReadyReason::Joining, self.discovery_status.clone()),
                _ => (NotReadyReason::Joining, self.why_not_joined()),
            });
        };
        if self.startup_sync.is_complete {
            return None;
        }

        let voters = self.chain.as_ref()?.completed().clone();
        let undecided_vote = || {
            let why = "it is querying a majority of the members for the outcome of the last schema change";
            self.startup_sync.undecided_vote.then(|| why.to_owned())
        };
        let mut why = undecided_vote().or_else(|| self.pending_sync_reason(&voters, runtime));
        if (self.startup_sync.undecided_vote || self.startup_sync.majority_since.is_none())
            && let Some(synced_with) = self.fallback(&layout, runtime.mono())
        {
            tracing::warn!(
                synced_with,
                "serving without a majority of the members: schema changes made by unreachable members \
                 apply once they are reachable"
            );
            runtime.event("serving_without_majority", me.short(), 0);
            why = None;
            self.startup_sync.undecided_vote = false;
        }

        let sync = &self.startup_sync;
        debug_assert!(
            why.is_some()
                || sync.majority_since.or(sync.serving_member_since).or(sync.local_majority_since).is_some(),
            "invariant L8: the startup sync completes only with other members"
        );
        self.startup_sync.is_complete = why.is_none();
        why.map(|why| (NotReadyReason::Starting, why))
    }

    /// Decides whether a starting node that cannot reach a majority may serve anyway, with the schema of one
    /// serving member or of a majority of its data center. If so, returns a description of that source.
    ///
    /// Each delay starts when its condition first holds. When a partition heals, the first member to respond
    /// is therefore not preferred over a majority that responds a moment later.
    fn fallback(&mut self, layout: &Layout, now: MonoTime) -> Option<String> {
        let me = self.me();
        let is_synced = |member: &&Member| {
            let host = member.host;
            self.gossip.is_up(host)
                && self.startup_sync.layouts.contains(&host)
                && self.startup_sync.committed_schema.contains(&host)
                // The member may have received a newer schema since the exchange.
                && self.announces(host, key::SCHEMA_DIGEST, &schema_digest(self.schema.version()))
        };
        let synced = || layout.members.iter().filter(|member| member.host != me).filter(is_synced);

        // A lone node knows no more than this one.
        let is_serving = |member: &&Member| {
            !self.is_lone(member.host)
                && self.not_ready_reason_of(member.host).is_none_or(NotReadyReason::affects_only_writes)
        };
        let serving = synced().find(is_serving);

        let center = &layout.member(me)?.data_center;
        let is_local = |member: &&Member| member.data_center == *center;
        let local = layout.members.iter().filter(is_local).count();
        let is_local_majority =
            local < layout.members.len() && 1 + synced().filter(is_local).count() >= majority(local);

        let has_lasted = |since: &mut Option<MonoTime>, holds: bool, wait: Duration| {
            *since = holds.then(|| since.unwrap_or(now));
            since.is_some_and(|since| now.since(since) >= wait)
        };
        if has_lasted(&mut self.startup_sync.serving_member_since, serving.is_some(), SERVING_MEMBER_AFTER) {
            return serving.map(|member| member.name.clone());
        }
        has_lasted(&mut self.startup_sync.local_majority_since, is_local_majority, LOCAL_MAJORITY_AFTER)
            .then(|| format!("a majority of data center {center}"))
    }

    /// Returns whether this node has begun to serve without having reached a majority of the members.
    pub(crate) fn serves_without_majority(&self) -> bool {
        self.lone.is_lone || (self.startup_sync.is_complete && self.startup_sync.majority_since.is_none())
    }

    /// Returns the members whose clocks confirm this node's time: those of its read layout that are not being removed.
    pub(crate) fn clock_voters(&self) -> Vec<ClockVoter> {
        let Some(chain) = &self.chain else { return Vec::new() };
        let is_lone = self.lone.is_lone;
        let has_fallen_back = self.serves_without_majority();

        let voter = |host| {
            if host == self.me() {
                if is_lone { ClockVoter::Lone } else { ClockVoter::Own }
            } else if has_fallen_back && !self.is_reachable(host) {
                ClockVoter::Absent(host)
            } else {
                ClockVoter::Peer(host)
            }
        };
        let members = chain.read_layout().members.iter().map(|member| member.host);
        members.filter(|host| !chain.newest().removed.contains(host)).map(voter).collect()
    }

    fn why_not_joined(&mut self) -> String {
        let own = ChangeSubject::Host(self.own_change());
        if let Some(blocked) = self.loss_check.blocked.iter().find(|blocked| blocked.subject == own) {
            return format!("it cannot join, because {}", blocked.reason);
        }
        if let Some(error) = &self.join_request.error {
            return format!("it cannot join: {error}");
        }

        let awaited = self.awaited_nodes().into_iter();
        let awaited: Vec<&Member> =
            awaited.filter_map(|host| self.members().find(|m| m.host == host)).collect();
        if let Some(member) =
            awaited.iter().find(|member| self.gossip.is_up(member.host) && self.is_stalled(member.host))
        {
            return format!("it is waiting for {}, whose disk has stalled", member.name);
        }
        // This node's own failures are in its log and its status.
        if let Some(member) = awaited.iter().find(|m| m.host != self.me() && self.gossip.is_up(m.host)) {
            return format!(
                "it is waiting for {}, which cannot stream (run `nodetool status` there)",
                member.name
            );
        }
        if awaited.iter().all(|member| member.host == self.me()) {
            return "it is streaming its share of the data".to_owned();
        }

        let missing = awaited
            .iter()
            .filter(|member| member.host != self.me())
            .map(|member| self.describe_member(member))
            .chain(self.seeds.unresolved());
        format!(
            "a join needs a majority of the members, and of the replicas of each range that moves; no response from {}. \
             Start them, or remove permanently lost nodes (nodetool removenode)",
            Vec::from_iter(missing).join(", ")
        )
    }

    /// Returns the reason why this node is isolated, or `None` if it reaches another member or is the only
    /// member.
    pub(crate) fn isolation_reason(&self) -> Option<String> {
        let Some(chain) = &self.chain else { return Some(self.discovery_status.clone()) };
        let me = self.me();
        let members = &chain.completed().members;
        let others = || members.iter().filter(|member| member.host != me);
        let alone = others().next().is_some() && !others().any(|member| self.gossip.is_up(member.host));
        alone.then(|| match self.unreachable().join(", ") {
            missing if missing.is_empty() => "it is searching for the other members".to_owned(),
            missing => format!("it is searching for the other members; no response from {missing}"),
        })
    }

    /// Describes the other members that are down, each with its last failure, and any seeds whose names do
    /// not resolve.
    fn unreachable(&self) -> Vec<String> {
        let me = self.me();
        let replaced = self.chain.as_ref().and_then(|chain| chain.replacement_target(self.me()));
        let members = self.chain.iter().flat_map(|chain| &chain.completed().members);
        let others = members.filter(|member| member.host != me && Some(member.host) != replaced);
        let down = others.filter(|member| !self.gossip.is_up(member.host));
        let mut missing: Vec<String> = down.map(|member| self.describe_member(member)).collect();
        if !missing.is_empty() {
            missing.extend(self.seeds.unresolved());
        }
        missing
    }

    /// Formats a member's name and address, with the last connection failure if known.
    fn describe_member(&self, member: &Member) -> String {
        let address = self.address(member.host).unwrap_or(member.internode);
        match self.contacts.failure(address) {
            Some(failure) => format!("{} at {address} ({failure})", member.name),
            None => format!("{} at {address}", member.name),
        }
    }

    /// Describes, for operators, what this starting node waits for: usually members with which it must
    /// still exchange ring and schema. Returns `None` if it need wait for no more.
    fn pending_sync_reason(&mut self, layout: &Layout, runtime: &dyn Runtime) -> Option<String> {
        let is_synced = |host| self.gossip.is_up(host) && self.has_synced_with(host);
        let (synced, missing): (Vec<&Member>, Vec<&Member>) =
            layout.members.iter().partition(|member| member.host == self.me() || is_synced(member.host));
        let synced = synced.len();
        let members = layout.members.len();
        let names: Vec<String> =
            missing.iter().take(NAMED_MAX).map(|member| self.describe_member(member)).collect();
        let names = names.join(", ");

        let needed = majority(members);
        if synced < needed {
            self.startup_sync.majority_since = None;
            return Some(format!(
                "since startup it has synced with {synced} of {members} members, including itself, and \
                 needs {needed} to have the current schema and ring. Missing: {names}. Start them, or \
                 remove permanently lost nodes (nodetool removenode)"
            ));
        }

        let since = *self.startup_sync.majority_since.get_or_insert(runtime.mono());
        // No other replica could serve the lost ranges meanwhile.
        if members == 1
            && !self.ranges.is_all_trusted()
            && runtime.mono().since(since) < SOLE_MEMBER_RESYNC_WAIT
        {
            return Some("it is recovering from a scrub or a restore".to_owned());
        }

        let may_respond = |host| self.gossip.state(host).is_none_or(|node| !node.is_shut_down);
        let waits = runtime.mono().since(since) < STRAGGLER_WAIT
            && missing.iter().any(|member| may_respond(member.host));
        waits.then(|| format!("it is waiting briefly for {names}"))
    }

    pub(crate) fn has_synced_with(&self, host: HostId) -> bool {
        self.startup_sync.layouts.contains(&host)
            && self.startup_sync.schema.contains(&host)
            && self.rollback.is_verified(host)
    }

    /// Returns whether this node is starting or was rolled back, and must still exchange chain and schema with `host`,
    /// even if its gossiped digests match, since those may be stale.
    pub(crate) fn needs_startup_sync(&self, host: HostId) -> bool {
        (!self.startup_sync.is_complete || self.ranges.is_everything_lost()) && !self.has_synced_with(host)
    }

    /// Returns the addresses of the members with which this starting node has not yet exchanged ring and
    /// schema, to be contacted in addition to the normal gossip targets.
    pub(crate) fn startup_sync_targets(&self) -> Vec<SocketAddr> {
        let members = self.chain.iter().flat_map(|chain| chain.newest().members.iter());
        let unsynced =
            members.filter(|member| member.host != self.me() && self.needs_startup_sync(member.host));
        unsynced.map(|member| self.address(member.host).unwrap_or(member.internode)).collect()
    }

    /// Returns the members that gossip that they are refetching lost data, and whose existing replicas may
    /// therefore be incomplete.
    pub(crate) fn resyncing(&self) -> Vec<HostId> {
        let is_resyncing = |host: &HostId| {
            let value = self.gossip.text(*host, key::RESYNCING);
            value.is_some_and(|value| !value.is_empty() && value != PENDING_ONLY)
        };
        self.members().map(|member| member.host).filter(is_resyncing).collect()
    }

    /// Gossips whether this node is refetching lost data ([`key::RESYNCING`]), and returns whether that value
    /// changed.
    pub(super) fn announce_resync(&mut self, view: &View) -> bool {
        let value = if self.ranges.is_all_trusted() {
            ""
        } else if self.only_pending_ranges_are_lost(view) {
            PENDING_ONLY
        } else {
            "true"
        };
        self.gossip.set(key::RESYNCING, value)
    }

    /// Returns whether this node lost data only in ranges that it does not replicate under the last completed
    /// ring layout. Such a loss does not make it a stale replica: the node does not count for the quorums of a
    /// topology change before it has refetched the data. Returns `false` once reads have switched.
    fn only_pending_ranges_are_lost(&self, view: &View) -> bool {
        let Some(chain) = &self.chain else { return false };
        if self.ranges.is_everything_lost() || chain.is_switched() {
            return false;
        }
        let completed = chain.completed().digest();
        let is_pending = |(table, lost): (&TableId, &TokenRanges)| {
            let Some(table) = view.table(*table) else { return false };
            let placed = table.keyspace.placements.iter().find(|placed| placed.layout.digest() == completed);
            placed.is_some_and(|placed| !lost.iter().any(|range| owns_part_of(placed, view.me, *range)))
        };
        self.ranges.untrusted().iter().all(is_pending)
    }
}

/// Returns whether `host` is a replica of any token in `range`.
fn owns_part_of(placed: &LayoutPlacement, host: HostId, range: TokenRange) -> bool {
    let mut token = range.first;
    while !placed.replicas(token).contains(&host) {
        let last = placed.layout.range_of(placed.layout.vnode_of(token)).last;
        if last >= range.last {
            return false;
        }
        token = Token(last.0 + 1);
    }
    true
}
