//! The owners of a watched token range, and calls that need a quorum of them for every token.

use super::WatchCoordinator;
use dunlin_replication::core::decode_response;
use dunlin_replication::load::hot_keys::KeyAccess;
use dunlin_replication::message::watch::{WatchAction, WatchMessage, WatchReply};
use dunlin_replication::message::{Envelope, ReplicaRejection, ReplicaRequest, ReplicaResponse};
use dunlin_replication::quorum::errors::{ReplicaOutcomes, outcome_of};
use dunlin_replication::quorum::stale_layout::RetryReasons;
use dunlin_replication::quorum::target::RequestTarget;
use dunlin_replication::read::scan_quorums::ScanFailure;
use dunlin_replication::view::{TableView, View};
use dunlin_transport::Lane;
use dunlin_types::runtime::{self, BoxFuture, boxed};
use dunlin_types::{ClusterError, Consistency, HostId, MonoTime, ReplicaOutcome, Token, TokenRange};
use futures::stream::{FuturesUnordered, StreamExt};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Once a quorum has responded, the other replicas get as much time again, but at least this.
const STRAGGLER_WAIT_MIN: Duration = Duration::from_millis(3);
/// Maximum of that time, which a replica also gets if its response is needed to keep up with it.
const STRAGGLER_WAIT_MAX: Duration = Duration::from_millis(250);

/// What all steps of one round share.
pub(super) struct WatchRound<'a> {
    pub watch: &'a WatchCoordinator,
    pub view: Arc<View>,
    pub table: TableView,
    pub level: Consistency,
    /// Time after which the records that the round has read must not be written anywhere.
    pub deadline: MonoTime,
}

impl WatchRound<'_> {
    /// Returns the replicas and quorums of a token.
    pub fn target(&self, token: Token) -> RequestTarget {
        RequestTarget::of_read(Arc::clone(&self.view), self.table.clone(), token, self.level)
    }

    /// Returns the owners of a range. Fails with UNAVAILABLE if a token has too few that are up.
    pub fn owners(&self, range: TokenRange) -> Result<ScopeOwners, Box<ClusterError>> {
        let targets: Vec<_> = if range.first >= range.last {
            vec![self.target(range.first)]
        } else {
            let groups = self.table.keyspace.replica_groups().iter().filter(|group| group.overlaps(range));
            groups.map(|group| self.target(group[0].first)).collect()
        };
        targets.iter().try_for_each(|target| target.check_reachable(&self.watch.core, None))?;
        Ok(ScopeOwners { hosts: targets.iter().flat_map(RequestTarget::counted_hosts).collect(), targets })
    }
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

/// A reply or a rejection, or the reason why there is neither.
type WatchCallResult = Result<Result<WatchReply, ReplicaRejection>, ReplicaOutcome>;

/// Calls to the owners of a range, whose replies are of type `T`.
pub(super) struct OwnerCalls<'a, T> {
    round: &'a WatchRound<'a>,
    /// Validates a reply and returns its contents.
    extract: fn(WatchReply) -> Option<T>,
    calls: FuturesUnordered<BoxFuture<'static, (HostId, WatchCallResult)>>,
    outstanding: BTreeSet<HostId>,
    failures: BTreeMap<HostId, ReplicaOutcome>,
    retry_reasons: RetryReasons,
    pub replies: BTreeMap<HostId, T>,
}

impl<'a, T: Send> OwnerCalls<'a, T> {
    pub fn new(round: &'a WatchRound<'a>, extract: fn(WatchReply) -> Option<T>) -> Self {
        let (calls, outstanding, failures, retry_reasons, replies) = Default::default();
        OwnerCalls { round, extract, calls, outstanding, failures, retry_reasons, replies }
    }

    /// Calls a replica, unless it is down.
    pub fn send(&mut self, to: HostId, action: WatchAction) {
        let (core, view) = (&self.round.watch.core, &self.round.view);
        let Some(peer) = view.peers.get(&to).filter(|_| view.is_alive(to)) else { return };
        let (call, fence, timeout) =
            (WatchMessage { to, action }, view.fence, core.remaining(self.round.deadline));
        let result = if to == core.me() {
            let replica = Arc::clone(&self.round.watch.replica);
            boxed(async move { Ok(replica.serve((to, fence), call, true, timeout).await) })
        } else {
            let body = Envelope { from: core.me(), fence, request: ReplicaRequest::Watch(Box::new(call)) };
            let response = core.transport.call(peer.address, Lane::Request, body.encode(), timeout);
            boxed(async move {
                match decode_response(response.await) {
                    Ok(ReplicaResponse::Watch(reply)) => Ok(Ok(*reply)),
                    Ok(ReplicaResponse::Rejected(rejection)) => Ok(Err(rejection)),
                    Ok(_) => Err(ReplicaOutcome::Failed),
                    Err(error) => Err(error.outcome()),
                }
            })
        };
        self.outstanding.insert(to);
        self.calls.push(boxed(async move { (to, result.await) }));
    }

    /// Waits for the next call to end, and returns its replica; `None` if there is no call. Cancel-safe.
    pub async fn receive(&mut self) -> Option<HostId> {
        let (host, result) = self.calls.next().await?;
        self.outstanding.remove(&host);
        let reply = result.and_then(|response| match response {
            Ok(reply) => (self.extract)(reply).ok_or(ReplicaOutcome::Failed),
            Err(rejection) => {
                self.retry_reasons.record(&self.round.view, host, &rejection);
                Err(outcome_of(&rejection))
            }
        });
        match reply {
            Ok(reply) => self.replies.extend([(host, reply)]),
            Err(outcome) => self.failures.extend([(host, outcome)]),
        }
        Some(host)
    }

    /// Returns whether a call to any of these replicas has not ended.
    pub fn awaits_any(&self, hosts: &[HostId]) -> bool {
        hosts.iter().any(|host| self.outstanding.contains(host))
    }

    /// Waits for a quorum, and briefly for the other replicas; longer for those that are `wanted`.
    pub async fn gather(&mut self, owners: &ScopeOwners, wanted: &[HostId]) -> Result<(), ScanFailure> {
        let core = &*self.round.watch.core;
        let started = core.runtime.mono();
        for target in &owners.targets {
            while !target.is_met_by(|host| self.replies.contains_key(&host)) {
                if !target
                    .is_met_by(|host| self.replies.contains_key(&host) || self.outstanding.contains(&host))
                {
                    return Err(self.failure(target));
                }
                self.receive().await;
            }
        }
        let (met, limit) =
            (core.runtime.mono(), STRAGGLER_WAIT_MAX.min(core.remaining(self.round.deadline) / 4));
        while !self.outstanding.is_empty() {
            let is_wanted = self.awaits_any(wanted);
            let wait = if is_wanted { limit } else { met.since(started).max(STRAGGLER_WAIT_MIN).min(limit) };
            if runtime::timeout(&*core.runtime, core.remaining(met.after(wait)), self.receive())
                .await
                .is_none()
            {
                break;
            }
        }
        Ok(())
    }

    fn failure(&self, target: &RequestTarget) -> ScanFailure {
        let (mut tally, mut outcomes) = (target.tally(), ReplicaOutcomes::new());
        for (index, host) in target.replicas.hosts.iter().enumerate() {
            if self.replies.contains_key(host) {
                tally.add_success(index);
                outcomes.push(Some(ReplicaOutcome::Ok));
            } else {
                outcomes.push(self.failures.get(host).copied());
            }
        }
        ScanFailure(target.failure(&tally, &outcomes).failed(KeyAccess::Read), self.retry_reasons)
    }
}
