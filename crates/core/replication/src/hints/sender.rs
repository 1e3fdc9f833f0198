//! Sends hints to one node, or to several at once.

use super::HintConfig;
use super::intake::apply_locally;
use crate::quorum::relay::choose_relay;
use bytes::Bytes;
use dunlin_peers::bulk::{self, OnStall};
use dunlin_peers::core::{CallError, ReplicationCore, count, decode_response};
use dunlin_peers::mask::Mask;
use dunlin_peers::message::hints::{HINTS_MAX, Hint, HintsPurpose, HintsRequest, HintsResponse};
use dunlin_peers::message::relay::RelayRequest;
use dunlin_peers::message::{ReplicaRejection, ReplicaRequest, ReplicaResponse};
use dunlin_peers::view::View;
use dunlin_peers::view::peer::PeerNode;
use dunlin_types::HostId;
use futures::future::join_all;
use smallvec::SmallVec;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Some owners of a token.
pub(super) type Owners = SmallVec<HostId, 6>;

/// Result of sending hints to several owners.
#[derive(Default)]
pub(super) struct Deliveries {
    /// The owners that need a hint no more, each with its index.
    done: BTreeSet<(HostId, usize)>,
    /// Lowest rate that an owner has granted, in bytes per second.
    pub rate_bytes: Option<u64>,
}

impl Deliveries {
    /// Returns whether `host` needs the hint with this index no more.
    pub fn is_done(&self, host: HostId, index: usize) -> bool {
        self.done.contains(&(host, index))
    }

    pub fn merged(mut self, other: Deliveries) -> Deliveries {
        self.done.extend(other.done);
        self.rate_bytes = self.rate_bytes.into_iter().chain(other.rate_bytes).min();
        self
    }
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
    /// Moves hints for a down target to another member, because this node is leaving. Returns the rate, in
    /// bytes per second, at which that member accepts hints.
    pub async fn move_elsewhere(self, target: HostId, hints: Vec<Hint>) -> Option<u64> {
        let HintSender { core, view, .. } = self;
        let members = view
            .newest_layout()?
            .members
            .iter()
            .map(|member| member.host)
            .filter(|host| !view.is_stalled(*host));
        for holder in members.filter(|host| *host != target && *host != core.me() && view.is_alive(*host)) {
            let response =
                self.call(holder, HintsPurpose::Move(target), hints.clone(), OnStall::GiveUp).await;
            if let Some(response) = response.filter(HintsResponse::has_accepted_all) {
                core.runtime.event("hints_moved", target.short(), hints.len() as u64);
                return Some(response.rate_bytes);
            }
        }
        None
    }

    /// Returns the owners of a hint in all active layouts; none if its table was dropped.
    pub fn owners(self, hint: &Hint) -> Owners {
        let table = self.view.table(hint.at.table);
        table.map(|table| self.view.replicas(table, hint.at.token).hosts).unwrap_or_default()
    }

    /// Sends each hint to its live owners, but to those that `can_wait` only if the others are not enough. Returns `None`
    /// unless the owners that have each hint in the end `are_enough`.
    pub async fn deliver_to_enough(
        self,
        hints: &[Hint],
        can_wait: impl Fn(&Hint, HostId) -> bool,
        are_enough: impl Fn(&Hint, &dyn Fn(HostId) -> bool) -> bool,
    ) -> Option<Deliveries> {
        let divide = |hint: &Hint| -> (Owners, Owners) {
            let live = self.owners(hint).into_iter().filter(|host| self.view.is_alive(*host));
            live.partition(|host| can_wait(hint, *host))
        };
        let (mut spare, preferred): (Vec<Owners>, Vec<Owners>) = hints.iter().map(divide).unzip();
        let is_finished =
            |sent: &Deliveries, index: usize| are_enough(&hints[index], &|host| sent.is_done(host, index));

        let sent = self.deliver_to_all(hints, &preferred).await;
        for index in (0..hints.len()).filter(|index| is_finished(&sent, *index)) {
            spare[index].clear();
        }
        let sent = sent.merged(self.deliver_to_all(hints, &spare).await);
        (0..hints.len()).all(|index| is_finished(&sent, index)).then_some(sent)
    }

    /// Sends each hint to all of its `owners` in parallel, and to those in another data centre through a relay.
    pub async fn deliver_to_all(self, hints: &[Hint], owners: &[Owners]) -> Deliveries {
        let mut by_group: BTreeMap<Owners, Vec<usize>> = BTreeMap::new();
        for (index, hosts) in owners.iter().enumerate() {
            let far = self.view.far_groups(hosts, Mask::ALL);
            let relayed = far.iter().fold(Mask::EMPTY, |all, group| all | *group);
            let single = (0..hosts.len()).filter(|at| !relayed.contains(*at)).map(Mask::single);
            for group in far.into_iter().chain(single) {
                let mut group: Owners = group.indexes().map(|at| hosts[at]).collect();
                group.sort_unstable();
                by_group.entry(group).or_default().push(index);
            }
        }

        let calls = by_group.iter().map(|(group, positions)| self.deliver_to_group(group, hints, positions));
        join_all(calls).await.into_iter().fold(Deliveries::default(), Deliveries::merged)
    }

    /// Delivers the hints at `positions` to a single node, or to several in another data centre.
    async fn deliver_to_group(self, group: &[HostId], hints: &[Hint], positions: &[usize]) -> Deliveries {
        let mut all = Deliveries::default();
        for positions in positions.chunks(HINTS_MAX) {
            let batch = positions.iter().map(|index| hints[*index].clone()).collect();
            let responses = self.call_group(group.into(), batch).await;
            if responses.is_empty() {
                break;
            }

            for (host, HintsResponse { outcomes, rate_bytes, .. }) in responses {
                let done = positions.iter().zip(outcomes).filter(|(_, outcome)| outcome.is_done());
                let done = done.map(|(index, _)| (host, *index)).collect();
                all = all.merged(Deliveries { done, rate_bytes: Some(rate_bytes) });
            }
        }
        all
    }

    /// Returns the valid responses of a group to one batch. Only one copy is on the link at a time: the nodes that a relay
    /// has not reached get the next through another.
    async fn call_group(self, mut hosts: Owners, hints: Vec<Hint>) -> Vec<(HostId, HintsResponse)> {
        let mut valid = Vec::new();
        while hosts.len() > 1 {
            let relay = &self.view.peers[&choose_relay(self.core, self.view, &hosts)];
            hosts.retain(|host| *host != relay.host);
            for (host, response) in self.call_relay(relay, &hosts, hints.clone()).await {
                hosts.retain(|other| *other != host);
                valid.extend(
                    self.check_response(host, hints.len(), response).map(|response| (host, response)),
                );
            }
        }

        if let [host] = *hosts {
            let response = self.call(host, HintsPurpose::Deliver, hints, OnStall::GiveUp).await;
            valid.extend(response.map(|response| (host, response)));
        }
        valid
    }

    /// Returns the result for the relay, and the responses of those `others` that it has reached.
    async fn call_relay(
        self,
        relay: &PeerNode,
        others: &[HostId],
        hints: Vec<Hint>,
    ) -> Vec<(HostId, Result<ReplicaResponse, CallError>)> {
        let HintSender { core, view, .. } = self;
        let request = RelayRequest {
            others: others.to_vec(),
            wait_ms: if core.runtime.buggify("relay_no_wait") { 0 } else { u32::MAX },
            sent: core.runtime.wall(),
            request: self.encode(HintsPurpose::Deliver, hints),
        };
        let body = view.encode(ReplicaRequest::Relay(Box::new(request)));
        count(&core.stats.relayed_writes);
        core.runtime.event("write_relayed", relay.host.short(), 1 + others.len() as u64);

        match decode_response(bulk::call(core, relay, body, OnStall::GiveUp).await) {
            Ok(ReplicaResponse::Relayed(responses)) => {
                let by_host = std::iter::once(&relay.host).chain(others).zip(responses);
                by_host.filter_map(|(host, response)| Some((*host, decode_response(Ok(response?))))).collect()
            }
            failure => {
                core.record_slow(view, relay.host);
                count(&core.stats.relay_failures);
                vec![(relay.host, failure)]
            }
        }
    }

    /// Sends one batch of hints to `host`. Hints for this node are applied directly.
    pub async fn call(
        self,
        host: HostId,
        purpose: HintsPurpose,
        hints: Vec<Hint>,
        on_stall: OnStall,
    ) -> Option<HintsResponse> {
        let HintSender { core, view, config } = self;
        let count = hints.len();
        if host == core.me() {
            let outcomes = apply_locally(core, (host, view.fence), hints).await.ok()?;
            return Some(HintsResponse { outcomes, rate_bytes: config.rate_bytes.get(), written_max: None });
        }
        let peer = view.peers.get(&host)?;

        let response = bulk::call(core, peer, self.encode(purpose, hints), on_stall).await;
        self.check_response(host, count, decode_response(response))
    }

    fn encode(self, purpose: HintsPurpose, hints: Vec<Hint>) -> Bytes {
        debug_assert!(hints.len() <= HINTS_MAX, "the receiver would reject this batch every time");
        self.view.encode(ReplicaRequest::Hints(HintsRequest { purpose, hints }))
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
