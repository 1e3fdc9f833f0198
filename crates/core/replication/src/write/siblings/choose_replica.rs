//! The order in which replicas are asked to coordinate a write to a `siblings` table.
//!
//! Such a write cannot be hedged, because two replicas would give it two versions (invariant V13). Instead, a replica
//! that the level does not need gives up if its reads are slow, and only then is the next one asked.

use crate::quorum::fallback::silence_limit;
use crate::quorum::liveness::{Pings, Proximity, await_late_response, check_proximity, first_responsive};
use crate::quorum::target::RequestTarget;
use dunlin_peers::core::ReplicationCore;
use dunlin_peers::levels::is_strong;
use dunlin_peers::mask::Mask;
use dunlin_peers::message::WaitLimit;
use dunlin_peers::view::hedge::{HedgedOperation, Responsiveness};
use dunlin_types::runtime::boxed;
use dunlin_types::{HostId, MonoTime};
use smallvec::SmallVec;
use std::sync::Arc;

/// The live replicas that may still coordinate one write. Each is asked at most twice.
pub(super) struct ReplicaOrder<'a> {
    core: &'a ReplicationCore,
    target: &'a RequestTarget,
    /// Indexes of the replicas, best first.
    order: SmallVec<usize, 6>,
    /// Live replicas that are not silent, and have not been asked.
    spare: Mask,
    /// Replicas that have given up, and the time at which the last one did.
    gave_up: Mask,
    gave_up_at: MonoTime,
    /// Wait limit of a replica that another can replace.
    limit: WaitLimit,
}

impl<'a> ReplicaOrder<'a> {
    /// Prefers owners in the read layout (they have all the data), then serving nodes, then those whose links can meet
    /// the level, then those that are not lone, then near and responsive ones, then this node. At a `LOCAL_*` level only
    /// replicas in this node's data centre qualify, because a remote one would treat its own data centre as local.
    pub fn new(core: &'a Arc<ReplicationCore>, target: &'a RequestTarget) -> Self {
        let RequestTarget { view, replicas, level, .. } = target;
        let me = core.me();
        let now = core.runtime.mono();
        let prefer_remote = core.runtime.buggify("forward_although_replica");

        let read_mask = replicas.read_mask();
        let mut spare = replicas.alive;
        let mut order = replicas.live_by(|index, host| {
            let Proximity { is_far, mut latency, mut responsiveness } =
                check_proximity(core, view, host, now);
            if responsiveness == Responsiveness::Silent {
                spare.remove(index);
            }

            // At a weak level a write supersedes only what its coordinator stores, so successive writes should pick the
            // same one. Latency varies, and a slow disk of this node matters only if the row is not in memory.
            if !is_strong(*level) {
                latency = 0;
                if host == me {
                    responsiveness = Responsiveness::Normal;
                }
            }

            let drawbacks = (
                !read_mask.contains(index),
                view.not_serving.contains_key(&host),
                target.lacks_links(host),
                // Fallback replicas reject the hints of a lone node, whose steady time is old.
                view.lone_peers.contains(&host),
            );
            (drawbacks, responsiveness.rank(is_far), (host != me) != prefer_remote, latency)
        });

        if level.is_local() {
            // A replica that is moving here would count another data centre in the old layout.
            let center_of = |host: HostId| view.layouts.first()?.data_center_of(host);
            let is_moving = |host: HostId| {
                center_of(host).is_some_and(|old| old != view.data_center && Some(old) != center_of(me))
            };
            order.retain(|index| {
                view.far_center(replicas.hosts[*index]).is_none() && !is_moving(replicas.hosts[*index])
            });
        }
        if !view.not_serving.is_empty() && target.has_fallbacks() {
            order.retain(|index| !view.is_stalled(replicas.hosts[*index]));
        }

        let limit =
            core.node.takeovers.extended_wait_ms(now).map_or(WaitLimit::HedgeDelay, WaitLimit::Extended);
        ReplicaOrder { core, target, order, spare, gave_up: Mask::EMPTY, gave_up_at: now, limit }
    }

    /// Returns the index of the next replica to ask, and how long it should wait for its reads. Silent replicas are
    /// not asked if fallback replicas can take the write.
    pub async fn next(&mut self, deadline: MonoTime) -> Option<(usize, WaitLimit)> {
        let RequestTarget { view, replicas, .. } = self.target;
        // A stalled replica responds to pings, but is worse than one that is late or has given up.
        let mut working = self.order.len();
        if !view.not_serving.is_empty() {
            let is_stalled = |index: &usize| view.is_stalled(replicas.hosts[*index]);
            self.order.sort_by_key(is_stalled);
            working = self.order.partition_point(|index| !is_stalled(index));
        }

        let first = replicas.hosts[*self.order.first()?];
        // Without fallback replicas the last candidate is not pinged, because there is no alternative to it.
        if first != view.me && (working > 1 || self.target.has_fallbacks()) {
            let order = &self.order[..working];
            let skipped = match boxed(first_responsive(self.core, view, replicas, order, deadline)).await {
                Ok(position) => position,
                Err(pings) if self.target.has_fallbacks() => boxed(self.await_any(pings, deadline)).await?,
                Err(_) => 0,
            };
            self.spare &= !self.order[..skipped].iter().copied().collect::<Mask>();
            self.order.rotate_left(skipped);
        }

        let index = self.order.remove(0);
        self.spare.remove(index);
        let is_replaceable = !self.gave_up.contains(index)
            && self.order.iter().any(|other| self.spare.contains(*other))
            && self.target.tally().possible_with(self.spare);
        Some((index, if is_replaceable { self.limit } else { WaitLimit::Deadline }))
    }

    /// Returns the position of a remaining replica that responds before it counts as silent.
    async fn await_any(&self, pings: Pings<'_>, deadline: MonoTime) -> Option<usize> {
        let ReplicaOrder { core, target, .. } = *self;
        let started = core.runtime.mono();
        let wait = silence_limit(deadline.since(started));
        let found = await_late_response(core, pings, wait).await;

        // Owners that have refused, to coordinate or at once, may still be read.
        let pinged: Mask = self.order.iter().copied().collect();
        let has_waited = core.runtime.mono().since(started) >= wait;
        if found.is_none() && has_waited && (target.replicas.alive & target.counted()).is_subset(pinged) {
            target.record_silent();
        }
        found
    }

    /// Records that a replica has given up early. If all others fail, it is asked again, and then waits.
    pub fn record_gave_up(&mut self, index: usize) {
        self.gave_up.insert(index);
        self.gave_up_at = self.core.runtime.mono();
        self.order.push(index);
    }

    /// Records that a replica has coordinated the write. If it was quick, those that gave up are slow. Otherwise
    /// they gave up in vain.
    pub fn record_success(&self, index: usize) {
        let ReplicaOrder { core, target, .. } = *self;
        let replaced = self.gave_up.without(index);
        if replaced.is_empty() {
            return;
        }

        let now = core.runtime.mono();
        let took = now.since(self.gave_up_at);
        if took >= target.hedge_delay(core, target.counted(), HedgedOperation::Write) {
            return core.node.takeovers.record_slow(now, took);
        }

        core.node.takeovers.record_quick();
        for host in target.hosts(replaced) {
            core.record_slow(&target.view, host);
        }
    }
}
