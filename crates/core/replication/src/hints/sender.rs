//! Sends a batch of hints to its target, to the present owners of its keys, or to another holder.

use super::HintConfig;
use super::counted::is_handed_off;
use super::intake::apply_locally;
use super::pending::weight;
use super::target::QueueTarget;
use crate::core::{CallError, ReplicationCore, decode_response};
use crate::message::hints::{HINTS_MAX, Hint, HintOutcome, HintsPurpose, HintsRequest, HintsResponse};
use crate::message::{ReplicaRejection, ReplicaRequest, ReplicaResponse};
use crate::quorum::mask::Mask;
use crate::quorum::relay::{RelayKind, call_through_relay};
use crate::view::{LayoutPlacement, TableView, View};
use bytes::Bytes;
use dunlin_transport::Lane;
use dunlin_types::HostId;
use futures::future::join_all;
use smallvec::SmallVec;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// A batch of hints gets one extra multiple of the configured timeout per this many bytes. Otherwise a very
/// large hint could always time out and block the hints behind it.
const BYTES_PER_TIMEOUT: usize = 8 << 20;

/// Live owners of a token.
pub(super) type LiveOwners = SmallVec<[HostId; 6]>;

/// Returns the owners, by active ring layout, to which a hint for `target` goes instead of that node. Returns `None`
/// if `target` is up and owns the token in every active layout.
///
/// A hint may be the only record of a write (level ANY), so it counts as delivered only when every active layout has
/// it (invariant L1). Delivering it only to an owner that is about to lose the token would not be enough.
fn redirect(view: &View, table: &TableView, hint: &Hint, target: HostId) -> Option<Vec<LiveOwners>> {
    let placed = &table.keyspace.placements;
    let is_owner = |placed: &LayoutPlacement| placed.replicas(hint.at.token).contains(&target);
    if view.is_alive(target) && placed.iter().all(is_owner) {
        return None;
    }
    let owners = placed.iter().map(|placed| {
        let alive = placed.replicas(hint.at.token).iter().filter(|host| view.is_alive(**host));
        alive.copied().collect()
    });
    Some(owners.collect())
}

/// Result of a fully processed batch of hints.
#[derive(Default)]
pub(super) struct SentHintBatch {
    /// Indexes of the hints that were moved to another node instead of being delivered.
    pub moved: Vec<usize>,
    /// Indexes of the hints that their target discarded as obsolete.
    pub obsolete: Vec<usize>,
    pub bytes: u64,
    pub rate_bytes: Option<u64>,
}

/// Returns whether this node is leaving the cluster or has left it.
pub(super) fn is_leaving(view: &View) -> bool {
    view.newest_layout().is_some_and(|newest| !newest.contains(view.me))
}

/// Sends hints under one cluster view.
#[derive(Clone, Copy)]
pub(super) struct HintSender<'a> {
    pub core: &'a Arc<ReplicationCore>,
    pub view: &'a Arc<View>,
    pub config: &'a HintConfig,
}

impl HintSender<'_> {
    /// Sends each hint of a batch to its destination. Returns `None` if any part must be retried.
    pub async fn send(self, host: HostId, batch: &[Option<&Hint>]) -> Option<SentHintBatch> {
        let view = self.view;
        let mut sent = SentHintBatch::default();
        let is_up = QueueTarget::Node(host).is_up(view);
        let mut direct = Vec::new();
        let mut to_move = Vec::new();
        for (index, hint) in batch.iter().enumerate() {
            let Some(hint) = *hint else { continue };
            let Some(table) = view.table(hint.at.table) else { continue };
            match redirect(view, table, hint, host) {
                None => direct.push((index, hint.clone())),
                // Invariant R16: a counted hint never moves to another holder.
                Some(_) if !is_up && !hint.is_counted => to_move.push((index, hint.clone())),
                Some(owners) => {
                    sent.bytes += weight(hint);
                    self.deliver_to_owners(hint, &owners).await?;
                }
            }
        }

        if !direct.is_empty() {
            let (positions, hints): (Vec<usize>, Vec<Hint>) = direct.into_iter().unzip();
            sent.bytes += hints.iter().map(weight).sum::<u64>();
            let response = self.call(host, HintsPurpose::Deliver, hints).await?;
            // Progress is a single position, so the whole batch is retried. Merging a hint twice is harmless.
            if response.outcomes.iter().any(|outcome| !outcome.is_done()) {
                return None;
            }
            let outcomes = positions.into_iter().zip(response.outcomes);
            sent.obsolete.extend(
                outcomes.filter_map(|(at, outcome)| (outcome == HintOutcome::Obsolete).then_some(at)),
            );
            sent.rate_bytes = Some(response.rate_bytes);
        }

        if !to_move.is_empty() {
            // The target is down. Its hints stay here unless this node is leaving.
            if !is_leaving(view) {
                return None;
            }
            let (positions, hints): (Vec<usize>, Vec<Hint>) = to_move.into_iter().unzip();
            sent.bytes += hints.iter().map(weight).sum::<u64>();
            sent.rate_bytes = Some(self.move_elsewhere(host, hints).await?);
            sent.moved = positions;
        }
        Some(sent)
    }

    /// Delivers a hint to the given owners. Succeeds if at least one owner in each active ring layout accepts
    /// it, or a majority if it is counted.
    async fn deliver_to_owners(self, hint: &Hint, owners: &[LiveOwners]) -> Option<()> {
        let hosts: BTreeSet<HostId> = owners.iter().flatten().copied().collect();
        let mut accepted: BTreeSet<HostId> = BTreeSet::new();
        for host in hosts {
            let result = self.call(host, HintsPurpose::Deliver, vec![hint.clone()]).await;
            if result.is_some_and(|response| response.outcomes.iter().all(|outcome| outcome.is_done())) {
                accepted.insert(host);
            }
        }
        if hint.is_counted {
            let table = self.view.table(hint.at.table)?;
            return is_handed_off(self.view, table, hint.at.token, |host| accepted.contains(&host))
                .then_some(());
        }
        let enough = |owners: &LiveOwners| owners.iter().any(|host| accepted.contains(host));
        owners.iter().all(enough).then_some(())
    }

    /// Moves hints for a down target to another member, because this node is leaving. Returns the rate, in
    /// bytes per second, at which that member accepts hints.
    pub async fn move_elsewhere(self, target: HostId, hints: Vec<Hint>) -> Option<u64> {
        let HintSender { core, view, .. } = self;
        let members = view.newest_layout()?.members.iter().map(|member| member.host);
        for holder in members.filter(|host| *host != target && *host != core.me() && view.is_alive(*host)) {
            let response = self.call(holder, HintsPurpose::Move(target), hints.clone()).await;
            if let Some(response) = response.filter(HintsResponse::has_accepted_all) {
                core.runtime.event("hints_moved", target.short(), hints.len() as u64);
                return Some(response.rate_bytes);
            }
        }
        None
    }

    /// Sends each hint to all of its `owners`, and to those in another data centre through a relay. Returns the owners
    /// that need a hint no more, each with its index, and the lowest rate that one of them has granted.
    pub async fn deliver_to_all(
        self,
        hints: &[Hint],
        owners: &[LiveOwners],
    ) -> (BTreeSet<(HostId, usize)>, Option<u64>) {
        let mut by_group: BTreeMap<LiveOwners, Vec<usize>> = BTreeMap::new();
        for (index, hosts) in owners.iter().enumerate() {
            let far = self.view.far_groups(hosts, Mask::ALL);
            let relayed = far.iter().fold(Mask::EMPTY, |all, group| all | *group);
            let single = (0..hosts.len()).filter(|at| !relayed.contains(*at)).map(Mask::single);
            for group in far.into_iter().chain(single) {
                let mut group: LiveOwners = group.indexes().map(|at| hosts[at]).collect();
                group.sort_unstable();
                by_group.entry(group).or_default().push(index);
            }
        }

        let send = |(group, positions): (LiveOwners, Vec<usize>)| async move {
            let mut delivered = Vec::new();
            let mut rates = Vec::new();
            for positions in positions.chunks(HINTS_MAX) {
                let batch = positions.iter().map(|index| hints[*index].clone()).collect();
                let responses = self.call_group(&group, batch).await;
                if responses.iter().all(Option::is_none) {
                    break;
                }
                for (host, response) in group.iter().zip(responses) {
                    let Some(HintsResponse { outcomes, rate_bytes }) = response else { continue };
                    let done = positions.iter().zip(outcomes).filter(|(_, outcome)| outcome.is_done());
                    delivered.extend(done.map(|(index, _)| (*host, *index)));
                    rates.push(rate_bytes);
                }
            }
            (delivered, rates)
        };

        let results = join_all(by_group.into_iter().map(send)).await;
        let rate_bytes = results.iter().flat_map(|(_, rates)| rates).min().copied();
        (results.into_iter().flat_map(|(delivered, _)| delivered).collect(), rate_bytes)
    }

    /// Delivers one batch of hints to a single node, or to several in another data centre. Returns their responses.
    async fn call_group(self, hosts: &[HostId], hints: Vec<Hint>) -> Vec<Option<HintsResponse>> {
        if let [host] = *hosts {
            return vec![self.call(host, HintsPurpose::Deliver, hints).await];
        }
        let count = hints.len();
        let (body, timeout) = self.encode(HintsPurpose::Deliver, hints);
        let deadline = self.core.runtime.mono().after(timeout);
        let calls = call_through_relay(self.core, self.view, hosts, (body, RelayKind::Hints), deadline);
        let responses = join_all(calls).await.into_iter().map(decode_response);
        hosts
            .iter()
            .zip(responses)
            .map(|(host, response)| self.check_response(*host, count, response))
            .collect()
    }

    /// Sends one batch of hints to `host`. Hints for this node are applied directly.
    async fn call(self, host: HostId, purpose: HintsPurpose, hints: Vec<Hint>) -> Option<HintsResponse> {
        let HintSender { core, view, config } = self;
        let count = hints.len();
        if host == core.me() {
            let outcomes = apply_locally(core, (host, view.fence), hints).await.ok()?;
            return Some(HintsResponse { outcomes, rate_bytes: config.rate_bytes.get() });
        }
        let peer = view.peers.get(&host)?;
        let (body, timeout) = self.encode(purpose, hints);
        let response = core.call(peer, Lane::Bulk, body, timeout).await;
        self.check_response(host, count, response)
    }

    /// Returns the request for a batch of hints, and its timeout.
    fn encode(self, purpose: HintsPurpose, hints: Vec<Hint>) -> (Bytes, Duration) {
        debug_assert!(hints.len() <= HINTS_MAX, "the receiver would reject this batch every time");
        let body = self.view.encode(ReplicaRequest::Hints(HintsRequest { purpose, hints }));
        let periods = u32::try_from(body.len() / BYTES_PER_TIMEOUT + 1).unwrap_or(u32::MAX);
        (body, self.config.timeout.saturating_mul(periods))
    }

    /// Returns the response of `host` to a batch of `count` hints, if it has an outcome for each.
    fn check_response(
        self,
        host: HostId,
        count: usize,
        response: Result<ReplicaResponse, CallError>,
    ) -> Option<HintsResponse> {
        let HintSender { core, view, .. } = self;
        match response {
            Ok(ReplicaResponse::Hints(response)) if response.outcomes.len() == count => Some(response),
            Ok(ReplicaResponse::Rejected(ReplicaRejection::StaleLayout(stamp))) => {
                if stamp != view.fence.newest {
                    core.views.report(host, stamp);
                }
                None
            }
            Ok(other) => {
                tracing::debug!(
                    node = view.name_of(host),
                    ?other,
                    "hint delivery failed: the receiver did not accept the batch"
                );
                None
            }
            Err(error) => {
                tracing::debug!(
                    node = view.name_of(host),
                    outcome = error.outcome().name(),
                    "hint delivery failed: no valid response from the receiver"
                );
                None
            }
        }
    }
}
