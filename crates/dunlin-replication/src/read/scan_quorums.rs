//! Choosing and replacing the replicas of a step, which must meet its consistency level in each of several sets of
//! tokens. A node gets one call for all the sets for which it is chosen at the same time.

use crate::core::ReplicationCore;
use crate::quorum::calls::Call;
use crate::quorum::failure::Failure;
use crate::quorum::fanout::{Event, RangeFanout, RangeResponse, TargetPositions};
use crate::quorum::responses::Responses;
use crate::quorum::target::RequestTarget;
use crate::quorum::tracker::QuorumProgress;
use dunlin_types::{HostId, MonoTime};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The targets for which a node is called.
#[derive(Default)]
pub(super) struct Assignment {
    pub targets: TargetPositions,
    /// Those for which it is the preferred replica, or replaces a failed or slow one. For the others, digests suffice.
    pub with_data: TargetPositions,
}

/// Calls that are about to be sent.
#[derive(Default)]
struct Assignments(BTreeMap<HostId, Assignment>);

impl Assignments {
    fn add(&mut self, host: HostId, target: usize, needs_data: bool) {
        let assignment = self.0.entry(host).or_default();
        assignment.targets.push(target);
        assignment.with_data.extend(needs_data.then_some(target));
    }
}

/// Calls replicas until their replies meet the consistency level of every target, and returns each reply with its
/// node and the targets for which that was called. The targets must be of one table and view.
pub(super) async fn gather<C: Call>(
    core: &Arc<ReplicationCore>,
    targets: &[RequestTarget],
    deadline: MonoTime,
    request: impl Fn(&Assignment) -> C,
) -> Result<Vec<(HostId, TargetPositions, C::Reply)>, Box<Failure>> {
    let Some(RequestTarget { view, table, .. }) = targets.first() else { return Ok(Vec::new()) };
    let mut unsent = Assignments::default();
    let mut orders = Vec::with_capacity(targets.len());
    for (at, target) in targets.iter().enumerate() {
        target.check_reachable(core)?;
        let order = target.read_order(core, core.runtime.mono());
        let chosen = target.tally().choose(order.iter().copied());
        for (rank, index) in order.iter().filter(|index| chosen & 1 << **index != 0).enumerate() {
            unsent.add(target.replicas.hosts[*index], at, rank == 0);
        }
        orders.push(order);
    }
    let mut fanout = RangeFanout::new(core, view, targets, deadline);
    let mut replies = Vec::new();
    let delay = table.speculative_retry.scan_delay(core.config.speculative_after);
    let mut timer = core.runtime.sleep(delay.min(core.remaining(deadline)));
    loop {
        let all = fanout.responses();
        let find =
            |progress| all.iter().position(|responses: &Responses<'_>| responses.progress() == progress);
        let failed = find(QuorumProgress::Impossible);
        let Some(unmet) = failed.or_else(|| find(QuorumProgress::Pending)) else { return Ok(replies) };
        let is_exhausted = fanout.awaited().next().is_none()
            && unsent.0.is_empty()
            && all[unmet].next_spare(&orders[unmet]).is_none();
        // The deadline is checked first, because the local replica would respond even after it has passed.
        if failed.is_some() || is_exhausted || core.remaining(deadline).is_zero() {
            return Err(fanout.failure(&all[unmet]));
        }
        while let Some((host, assignment)) = unsent.0.pop_first() {
            let call = request(&assignment);
            fanout.send(host, assignment.targets, &call);
        }
        let short_of_replicas = match fanout.next_or(&mut timer).await {
            Event::Response(RangeResponse { host, targets, reply: Some(reply) }) => {
                replies.push((host, targets, reply));
                continue;
            }
            Event::Response(failed) => failed.targets,
            // A replacement owns the tokens in only one ring layout.
            Event::Idle => (0..targets.len()).collect(),
            Event::Timer => {
                // Without a latency sample, every further step would wait for the same replica.
                fanout.record_slow(delay.min(core.config.speculative_after));
                let wait = delay.max(core.config.speculative_after).saturating_mul(4);
                timer = core.runtime.sleep(wait.min(core.remaining(deadline)));
                (0..targets.len()).collect()
            }
        };
        for at in short_of_replicas {
            let responses = &fanout.responses()[at];
            if responses.progress() == QuorumProgress::Pending
                && let Some(spare) = responses.next_spare(&orders[at])
            {
                unsent.add(targets[at].replicas.hosts[spare], at, true);
            }
        }
    }
}
