//! The owners of a watched token range, and calls that need a quorum of them for every token.
//!
//! Unlike the quorum reads of clients, those of a round include records that it has already read, and return
//! durable data only.

use super::WatchCoordinator;
use bytes::Bytes;
use dunlin_peers::core::ReplicationCore;
use dunlin_peers::load::record_memory::KeptRecords;
use dunlin_peers::message::watch::{WatchAction, WatchMessage, WatchReply};
use dunlin_peers::message::{ReplicaRequest, ReplicaResponse};
use dunlin_peers::view::hedge::{HedgedOperation, Responsiveness};
use dunlin_peers::view::{TableView, View};
use dunlin_replication::quorum::calls::{Call, CallResult, ReplicaError};
use dunlin_replication::quorum::failure::Failure;
use dunlin_replication::quorum::fanout::{RangeFanout, RangeResponse};
use dunlin_replication::quorum::liveness::check_responsiveness;
use dunlin_replication::quorum::responses::Responses;
use dunlin_replication::quorum::target::RequestTarget;
use dunlin_replication::quorum::tracker::QuorumProgress;
use dunlin_replication::read::read_repair::ReadRepair;
use dunlin_ring::{LayoutStamp, Member, Placement, Vnode};
use dunlin_types::consistency::majority;
use dunlin_types::partition::Slice;
use dunlin_types::runtime::{self, BoxFuture, boxed};
use dunlin_types::{
    ClusterError, Consistency, ErrorCode, HostId, Key, KeyAddress, Micros, MonoTime, RecordBytes,
    ReplicaOutcome, Token, TokenRange,
};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Once a quorum has responded, the other replicas get as much time again, but at least this.
const STRAGGLER_WAIT_MIN: Duration = Duration::from_millis(3);
/// Number of hedge delays that a replica gets if the watcher needs its response to keep up with it, unless it is slow.
/// That is rare, and without the response its records may have to be read again.
const WANTED_HEDGE_DELAYS: u32 = 5;

/// The memory for the records that the owners have returned in a round (invariant E7).
#[derive(Default)]
pub(super) struct RoundMemory {
    pub kept: KeptRecords,
    /// Bytes that the round would have needed, if it has failed for lack of memory.
    pub needed: Option<usize>,
}

/// State that all steps of one round share.
pub(super) struct WatchRound<'a> {
    pub watch: &'a WatchCoordinator,
    pub view: Arc<View>,
    pub table: TableView,
    pub level: Consistency,
    pub started: MonoTime,
    /// Time after which the records that the round has read must not be written anywhere.
    pub deadline: MonoTime,
    pub memory: Mutex<RoundMemory>,
}

impl WatchRound<'_> {
    /// Returns the replicas and quorums of a token.
    pub fn target(&self, token: Token) -> RequestTarget {
        RequestTarget::of_read(Arc::clone(&self.view), self.table.clone(), token, self.level)
    }

    /// Returns the owners of a range. Fails with UNAVAILABLE if a token has too few that are up.
    pub fn owners(&self, range: TokenRange) -> Result<ScopeOwners, Box<Failure>> {
        let targets: Vec<_> = if range.first >= range.last {
            vec![self.target(range.first)]
        } else {
            let groups = self.table.keyspace.replica_groups().iter().filter(|group| group.overlaps(range));
            groups.map(|group| self.target(group[0].first)).collect()
        };
        targets.iter().try_for_each(|target| target.check_reachable(&self.watch.core))?;
        Ok(ScopeOwners { hosts: targets.iter().flat_map(RequestTarget::counted_hosts).collect(), targets })
    }

    /// Returns the followed replicas that have owned a token of `range` in every layout from the retired one `since` to
    /// the oldest active one. Returns `None` if this node does not know them, or some quorum of `since` has none.
    pub fn kept_owners(&self, range: TokenRange, since: LayoutStamp) -> Option<BTreeSet<HostId>> {
        let keyspace = &*self.table.keyspace;
        let base = &keyspace.placements.first()?.layout;
        let oldest = keyspace.retired.iter().position(|layout| LayoutStamp::of(layout) == since)?;
        let layouts = keyspace.retired[..=oldest].iter().rev().chain([base]);
        let placed: Vec<_> = layouts
            .map(|layout| (layout, Placement::new(layout, layout.replication_of(&keyspace.def))))
            .collect();

        let is_followed =
            |member: &Member| !self.level.is_local() || member.data_center == self.view.data_center;
        let mut hosts = BTreeSet::new();

        for vnode in (base.vnode_of(range.first).0..=base.vnode_of(range.last).0).map(Vnode) {
            // Earlier layouts may have fewer vnodes.
            let replicas =
                |at: usize| placed[at].1.replicas(placed[at].0.vnode_of(base.range_of(vnode).first));
            let owns = |at: usize, host: HostId| {
                replicas(at).contains(&host) && placed[at].0.member(host).is_some_and(is_followed)
            };

            let mut owners = replicas(0).to_vec();
            owners.retain(|host| owns(0, *host));
            let count = owners.len();
            owners.retain(|host| (1..placed.len()).all(|at| owns(at, *host)));

            // The owners that have left could have been a quorum by themselves.
            if count - owners.len() >= majority(count) {
                return None;
            }
            hosts.extend(owners);
        }
        Some(hosts)
    }

    /// Returns the purge horizon.
    pub fn purgeable_before(&self) -> Micros {
        self.watch.coordinator.purgeable_before(&self.table.def)
    }

    /// Reads a slice from a quorum, with read repair.
    pub async fn read_slice(
        &self,
        token: Token,
        partition: &Key,
        slice: Slice,
    ) -> Result<Option<RecordBytes>, Box<Failure>> {
        let owners = self.owners(TokenRange::single(token))?;
        let mut calls = OwnerCalls::new(self, &owners, |reply| match reply {
            WatchReply::Rows(rows) if rows.iter().all(|rows| rows.check().is_ok()) => Some(rows),
            _ => None,
        });
        let at = KeyAddress { table: self.table.def.id, token, key: partition.clone() };
        for host in &owners.hosts {
            calls.send(*host, WatchAction::Rows(at.clone(), slice.clone()));
        }
        calls.gather(&[]).await?;
        self.reconcile(token, partition, calls.replies.into_iter().collect()).await
    }

    /// Merges the records that a quorum has returned for a key, and returns the result once a quorum stores it.
    pub async fn reconcile(
        &self,
        token: Token,
        key: &Key,
        records: Vec<(HostId, Option<RecordBytes>)>,
    ) -> Result<Option<RecordBytes>, Box<Failure>> {
        let target = self.target(token);
        let is_stored = records.windows(2).all(|pair| pair[0].1 == pair[1].1)
            && target.is_met_by(|host| records.iter().any(|(other, _)| *other == host));
        if !is_stored && self.watch.core.remaining(self.deadline).is_zero() {
            return Err(self.timed_out());
        }
        let mut repair = ReadRepair::new(&self.watch.coordinator, &target, key, self.started..self.deadline);
        // An owner that has not responded may still have the deleted data, and report it to the watcher later.
        repair.includes_obsolete_tombstones = records.len() != target.counted_hosts().count();
        repair.reconcile(records).await
    }

    /// Returns the error of a round that cannot be finished.
    pub fn timed_out(&self) -> Box<Failure> {
        timed_out(self.level).into()
    }
}

/// Returns the error of a poll that cannot be finished.
pub(super) fn timed_out(level: Consistency) -> Box<ClusterError> {
    let message = "the changes could not be read in time: poll again with the same token";
    Box::new(ClusterError { consistency: Some(level), ..ClusterError::new(ErrorCode::ReadTimeout, message) })
}

/// The replicas of a token range in all active layouts; at a local level, those of this data centre.
pub(super) struct ScopeOwners {
    pub hosts: BTreeSet<HostId>,
    /// One target for each distinct set of replicas.
    targets: Vec<RequestTarget>,
}

impl ScopeOwners {
    /// Returns whether the selected replicas include a quorum for every token.
    pub fn is_quorum(&self, is_selected: impl Fn(HostId) -> bool) -> bool {
        self.targets.iter().all(|target| target.is_met_by(&is_selected))
    }

    /// Returns whether no token has an owner in a data centre that is not followed.
    pub fn are_all(&self) -> bool {
        self.targets.iter().all(|target| target.counted_hosts().count() == target.replicas.hosts.len())
    }

    /// Returns the size of the smallest quorum.
    pub fn quorum_min(&self) -> usize {
        self.targets.iter().flat_map(|target| &target.needs).map(|need| need.required).min().unwrap_or(1)
            as usize
    }

    /// Returns one replica's part of an amount, such that the parts cover it about once for each replica of a token.
    pub fn share(&self, amount: u32) -> u32 {
        let factor = self.targets.first().map_or(1, |target| target.counted_hosts().count());
        u32::try_from(amount as usize * factor / self.hosts.len().max(1)).unwrap_or(amount)
    }
}

/// A request to one owner.
struct OwnerCall<'a> {
    round: &'a WatchRound<'a>,
    message: WatchMessage,
}

impl Call for OwnerCall<'_> {
    type Reply = WatchReply;
    type Local = BoxFuture<'static, CallResult<WatchReply>>;

    fn encode(&self, view: &View) -> Bytes {
        view.encode(ReplicaRequest::Watch(Box::new(self.message.clone())))
    }

    fn decode(response: ReplicaResponse) -> Option<WatchReply> {
        if let ReplicaResponse::Watch(reply) = response { Some(*reply) } else { None }
    }

    fn local(&self, core: &Arc<ReplicationCore>) -> Option<Self::Local> {
        let replica = Arc::clone(&self.round.watch.replica);
        let sender = (core.me(), self.round.view.fence);
        let message = self.message.clone();
        let timeout = core.remaining(self.round.deadline);
        Some(boxed(async move {
            replica.serve(sender, message, true, timeout).await.map_err(ReplicaError::Rejected)
        }))
    }
}

/// Calls to the owners of a range, at most one to each, whose replies are of type `T`.
pub(super) struct OwnerCalls<'a, T> {
    round: &'a WatchRound<'a>,
    /// Validates a reply and returns its contents.
    extract: fn(WatchReply) -> Option<T>,
    fanout: RangeFanout<'a, OwnerCall<'a>>,
    pub replies: BTreeMap<HostId, T>,
    /// Size of the records in the largest reply.
    largest_bytes: usize,
}

impl<'a, T: Send> OwnerCalls<'a, T> {
    pub fn new(
        round: &'a WatchRound<'a>,
        owners: &'a ScopeOwners,
        extract: fn(WatchReply) -> Option<T>,
    ) -> Self {
        let fanout = RangeFanout::new(&round.watch.core, &round.view, &owners.targets, round.deadline);
        OwnerCalls { round, extract, fanout, replies: BTreeMap::new(), largest_bytes: 0 }
    }

    /// Calls a replica, unless it is down.
    pub fn send(&mut self, to: HostId, action: WatchAction) {
        let call = OwnerCall { round: self.round, message: WatchMessage { to, action } };
        self.fanout.send(to, self.fanout.targets_of(to), &call);
    }

    /// Counts a reply that is known without a call.
    pub fn add_reply(&mut self, from: HostId, reply: T) {
        self.fanout.record(from, &self.fanout.targets_of(from), ReplicaOutcome::Ok);
        self.replies.insert(from, reply);
    }

    /// Waits for the next call to end, and returns its replica; `None` if there is no call. Cancel-safe.
    pub async fn receive(&mut self) -> Option<HostId> {
        let RangeResponse { host, targets, reply } = self.fanout.next_response().await?;
        let bytes = reply.as_ref().map_or(0, WatchReply::record_bytes);
        self.round.memory.lock().kept.bytes += bytes;
        self.largest_bytes = self.largest_bytes.max(bytes);
        match reply.map(self.extract) {
            Some(Some(reply)) => self.replies.extend([(host, reply)]),
            Some(None) => self.fanout.record(host, &targets, ReplicaOutcome::Failed),
            None => {}
        }
        Some(host)
    }

    /// Reserves memory for the round's records so far. If that fails, the round must end, and wait for what it needs.
    pub fn keep_records(&self) -> Result<(), Box<Failure>> {
        let RoundMemory { kept, needed } = &mut *self.round.memory.lock();
        if self.round.watch.core.node.read_memory.try_reserve(kept) {
            return Ok(());
        }
        *needed = Some(kept.bytes + self.largest_bytes * self.fanout.awaited().count()).max(*needed);
        Err(self.round.timed_out())
    }

    /// Returns whether a call to any of these replicas has not ended.
    pub fn awaits_any(&self, hosts: &[HostId]) -> bool {
        self.fanout.awaited().any(|host| hosts.contains(&host))
    }

    /// Waits for a quorum, and briefly for the other replicas; longer for those that are `wanted`. Silent
    /// replicas are awaited only for the quorum. Fails if there is no memory to [keep](Self::keep_records) a reply.
    pub async fn gather(&mut self, wanted: &[HostId]) -> Result<(), Box<Failure>> {
        let core = &self.round.watch.core;
        let started = core.runtime.mono();
        let is_unmet = |responses: &&Responses<'_>| responses.progress() != QuorumProgress::Enough;
        while let Some(unmet) = self.fanout.responses().iter().find(is_unmet) {
            if !unmet.tally().possible_with(unmet.tally().done() | unmet.awaited()) {
                return Err(self.fanout.failure(unmet));
            }
            self.receive().await;
            self.keep_records()?;
        }

        let view = &self.round.view;
        let met = core.runtime.mono();
        let limit = self.round.deadline.since(met) / 4;
        let brief = met.since(started).max(STRAGGLER_WAIT_MIN);
        let wait_for = |host: HostId| {
            let hedge_delay = core.hedge_delay(view, host, HedgedOperation::Write);
            let wait = match check_responsiveness(core, view, host, met) {
                Responsiveness::Silent => return None,
                _ if !wanted.contains(&host) => brief.min(hedge_delay),
                Responsiveness::Slow => hedge_delay,
                Responsiveness::Normal => hedge_delay.saturating_mul(WANTED_HEDGE_DELAYS),
            };
            Some(wait.min(limit))
        };
        while let Some(wait) = self.fanout.awaited().filter_map(wait_for).max() {
            if runtime::timeout(&*core.runtime, core.remaining(met.after(wait)), self.receive())
                .await
                .is_none()
            {
                break;
            }
            self.keep_records()?;
        }
        Ok(())
    }
}
