//! The calls of one step of a scan or an index query, which must meet its consistency level in each of several sets
//! of tokens. A node gets one call for all the sets for which it is chosen at the same time, and another for those
//! of which it is only a witness.

use crate::quorum::calls::{Call, CallResult, Measures};
use crate::quorum::failure::Failure;
use crate::quorum::fanout::{Event, RangeFanout, RangeResponse, TargetPositions, or_timer};
use crate::quorum::responses::Responses;
use crate::quorum::target::RequestTarget;
use crate::quorum::tracker::QuorumProgress;
use bytes::Bytes;
use dunlin_peers::core::ReplicationCore;
use dunlin_peers::load::record_memory::{KeptRecords, READ_COPIES};
use dunlin_peers::message::scan::{
    IndexStepReply, IndexStepRequest, ScanBatch, ScanStepReply, ScanStepRequest,
};
use dunlin_peers::message::{ReplicaRequest, ReplicaResponse, ScanReplicaRequest};
use dunlin_peers::store::all_decodable;
use dunlin_peers::view::View;
use dunlin_peers::view::hedge::HedgedOperation;
use dunlin_types::runtime::{BoxFuture, boxed};
use dunlin_types::{HostId, MonoTime, RecordPage, TableDef};
use smallvec::SmallVec;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The targets for which a node is called.
#[derive(Default)]
pub(super) struct ScanAssignment {
    pub targets: TargetPositions,
    /// Those for which it is the preferred replica, or replaces a failed or slow one. For the others, digests suffice.
    pub with_data: TargetPositions,
}

/// Calls that are about to be sent, by node and by whether it is read from. Tokens that a node may not serve yet thus
/// do not fail its others.
#[derive(Default)]
struct UnsentCalls(BTreeMap<(HostId, bool), ScanAssignment>);

impl UnsentCalls {
    /// Chooses as many replicas of each target, in its order, as the level requires.
    fn first(targets: &[RequestTarget], orders: &[SmallVec<usize, 6>]) -> UnsentCalls {
        let mut all = UnsentCalls::default();
        for (at, (target, order)) in targets.iter().zip(orders).enumerate() {
            let chosen = target.tally().choose(order.iter().copied());
            for (rank, index) in order.iter().filter(|index| chosen.contains(**index)).enumerate() {
                all.add((at, target), *index, rank == 0);
            }
        }
        all
    }

    /// Chooses one more replica for each of `targets` that has not met the level yet.
    fn add_spares(
        &mut self,
        targets: TargetPositions,
        responses: &[Responses<'_>],
        orders: &[SmallVec<usize, 6>],
    ) {
        for at in targets {
            if responses[at].progress() == QuorumProgress::Pending
                && let Some(spare) = responses[at].next_spare(&orders[at])
            {
                self.add((at, responses[at].target), spare, true);
            }
        }
    }

    fn add(&mut self, (at, target): (usize, &RequestTarget), replica: usize, needs_data: bool) {
        let host = target.replicas.hosts[replica];
        let assignment = self.0.entry((host, target.is_read_from(host))).or_default();
        assignment.targets.push(at);
        assignment.with_data.extend(needs_data.then_some(at));
    }
}

/// Returns for each target the order in which its replicas are called, such that the nodes should finish at about the
/// same time: each gets a number of targets that is inversely proportional to its latency.
fn balanced_orders(core: &Arc<ReplicationCore>, targets: &[RequestTarget]) -> Vec<SmallVec<usize, 6>> {
    let me = core.me();
    let now = core.runtime.mono();
    let mut assigned = BTreeMap::<HostId, u64>::new();
    let order_of = |target: &RequestTarget| {
        // This node has no measured latency, and is taken to be as fast as the fastest peer.
        let fastest = target.peers(target.replicas.alive).map(|peer| peer.health.latency.nanos()).min();
        let order = target.read_order_by(core, now, |host, latency| {
            let latency = if host == me { fastest.unwrap_or(0) } else { latency };
            (latency.max(1).saturating_mul(1 + assigned.get(&host).unwrap_or(&0)), host != me)
        });
        for host in target.hosts(target.tally().choose(order.iter().copied())) {
            *assigned.entry(host).or_default() += 1;
        }
        order
    };
    targets.iter().map(order_of).collect()
}

/// Calls replicas until their replies meet the consistency level of every target, and returns each reply with its
/// node and the targets for which that was called. The targets must be of one table and view.
///
/// `size` is the work in multiples of the largest part. Other replicas are called after so many times the hedge delay,
/// or the table's fixed delay. Above 1, the work is spread over the replicas instead of going to the nearest.
pub(super) async fn gather<C: Call>(
    core: &Arc<ReplicationCore>,
    targets: &[RequestTarget],
    deadline: MonoTime,
    size: u32,
    request: impl Fn(&ScanAssignment) -> C,
) -> Result<Vec<(HostId, TargetPositions, C::Reply)>, Box<Failure>> {
    let mut kept = KeptRecords::default();
    let replies = loop {
        match gather_once(core, targets, deadline, size, &request, &mut kept).await {
            Err(_) if core.node.read_memory.is_lacking(&kept) => {}
            result => break result?,
        }
        core.wait_for_read_memory(&mut kept, READ_COPIES, deadline).await?;
    };

    let has_replied =
        |at, host| replies.iter().any(|(from, targets, _)| *from == host && targets.contains(&at));
    debug_assert!(
        targets.iter().enumerate().all(|(at, target)| target.is_met_by(|host| has_replied(at, host))),
        "invariant F1: the replies that are compared meet the level for every token"
    );
    Ok(replies)
}

/// One attempt of [`gather`]. It also fails if there is no memory for the replies that must wait (invariant E7).
async fn gather_once<C: Call>(
    core: &Arc<ReplicationCore>,
    targets: &[RequestTarget],
    deadline: MonoTime,
    size: u32,
    request: &impl Fn(&ScanAssignment) -> C,
    kept: &mut KeptRecords,
) -> Result<Vec<(HostId, TargetPositions, C::Reply)>, Box<Failure>> {
    let Some(RequestTarget { view, table, .. }) = targets.first() else { return Ok(Vec::new()) };
    targets.iter().try_for_each(|target| target.check_reachable(core))?;

    let orders = if size > 1 {
        balanced_orders(core, targets)
    } else {
        targets.iter().map(|target| target.read_order(core, core.runtime.mono())).collect()
    };
    let mut unsent = UnsentCalls::first(targets, &orders);
    let first: SmallVec<HostId, 6> = unsent.0.keys().map(|(host, _)| *host).collect();

    let mut fanout = RangeFanout::new(core, view, targets, deadline);
    let mut replies = Vec::new();
    let hedge_delay = first
        .iter()
        .map(|host| core.hedge_delay(view, *host, HedgedOperation::Read))
        .max()
        .unwrap_or_default();
    let delay = table.speculative_retry.scan_delay(hedge_delay).saturating_mul(size);
    let mut timer = core.timer(delay.min(core.remaining(deadline) / 2));
    let mut late = SmallVec::<HostId, 2>::new();

    loop {
        let all = fanout.responses();
        let find = |progress| all.iter().position(|responses| responses.progress() == progress);
        let failed = find(QuorumProgress::Impossible);
        let Some(unmet) = failed.or_else(|| find(QuorumProgress::Pending)) else { break };
        let is_exhausted = fanout.awaited().next().is_none()
            && unsent.0.is_empty()
            && all[unmet].next_spare(&orders[unmet]).is_none();
        // The deadline is checked first, because the local replica would respond even after it has passed.
        let is_late = core.remaining(deadline).is_zero();
        if failed.is_some() || is_exhausted || is_late || !core.node.read_memory.try_reserve(kept) {
            return Err(fanout.failure(&all[unmet]));
        }

        while let Some(((host, _), assignment)) = unsent.0.pop_first() {
            let call = request(&assignment);
            fanout.send(host, assignment.targets, &call);
        }

        let short_of_replicas = match or_timer(fanout.next_response(), &mut timer).await {
            Event::Response(RangeResponse { host, targets, reply: Some(reply) }) => {
                kept.bytes += C::record_bytes(&reply);
                replies.push((host, targets, reply));
                continue;
            }
            Event::Response(failed) => failed.targets,
            // A replacement owns the tokens in only one ring layout.
            Event::Idle => (0..targets.len()).collect(),
            Event::Timer => {
                if late.is_empty() && delay >= hedge_delay {
                    late.extend(fanout.awaited());
                }
                let wait = delay.max(hedge_delay);
                timer = core.timer(wait.min(core.remaining(deadline)));
                (0..targets.len()).collect()
            }
        };

        unsent.add_spares(short_of_replicas, fanout.responses(), &orders);
    }

    // A node that has replied is awaited only for a later call, in place of another node.
    late.retain(|host| replies.iter().all(|(from, ..)| from != host));
    for host in fanout.awaited().filter(|host| late.contains(host)) {
        core.record_slow(view, host);
    }
    Ok(replies)
}

/// A request for a step, with the definition of the table that the local replica needs.
pub(super) struct StepCall<R> {
    pub table: Arc<TableDef>,
    pub request: R,
}

impl Call for StepCall<IndexStepRequest> {
    type Reply = IndexStepReply;
    type Local = BoxFuture<'static, CallResult<IndexStepReply>>;

    const MEASURES: Measures = Measures::Latency;

    fn encode(&self, view: &View) -> Bytes {
        view.encode(ReplicaRequest::IndexStep(Box::new(self.request.clone())))
    }

    fn decode(response: ReplicaResponse) -> Option<IndexStepReply> {
        let ReplicaResponse::IndexStep(reply) = response else { return None };
        reply.is_well_formed().then_some(*reply)
    }

    fn record_bytes(reply: &IndexStepReply) -> usize {
        reply.record_bytes()
    }

    fn empty_reply() -> Option<IndexStepReply> {
        Some(IndexStepReply { is_built: true, ..IndexStepReply::default() })
    }

    fn local(&self, core: &Arc<ReplicationCore>) -> Option<Self::Local> {
        let core = Arc::clone(core);
        let table = Arc::clone(&self.table);
        let request = self.request.clone();
        Some(boxed(async move { Ok(core.local.index_step(table, request).await?) }))
    }
}

impl Call for StepCall<ScanStepRequest> {
    type Reply = ScanStepReply;
    type Local = BoxFuture<'static, CallResult<ScanStepReply>>;

    const MEASURES: Measures = Measures::Latency;

    fn encode(&self, view: &View) -> Bytes {
        view.encode(ReplicaRequest::ScanStep(Box::new(self.request.clone())))
    }

    fn decode(response: ReplicaResponse) -> Option<ScanStepReply> {
        let ReplicaResponse::ScanStep(reply) = response else { return None };
        let is_valid = reply.batches().all(is_well_formed);
        is_valid.then_some(*reply)
    }

    fn record_bytes(reply: &ScanStepReply) -> usize {
        reply.batches().map(ScanBatch::bytes).sum()
    }

    fn empty_reply() -> Option<ScanStepReply> {
        Some(ScanStepReply::default())
    }

    fn local(&self, core: &Arc<ReplicationCore>) -> Option<Self::Local> {
        let core = Arc::clone(core);
        let table = Arc::clone(&self.table);
        let request = self.request.clone();
        Some(boxed(async move { Ok(core.local.scan_step(table, request).await?) }))
    }
}

impl Call for ScanReplicaRequest {
    type Reply = RecordPage;
    type Local = BoxFuture<'static, CallResult<RecordPage>>;

    const MEASURES: Measures = Measures::Latency;

    fn encode(&self, view: &View) -> Bytes {
        view.encode(ReplicaRequest::Scan(self.clone()))
    }

    fn decode(response: ReplicaResponse) -> Option<RecordPage> {
        let ReplicaResponse::Page(page) = response else { return None };
        all_decodable(&page.entries).then_some(page)
    }

    fn record_bytes(reply: &RecordPage) -> usize {
        reply.entries.iter().map(|entry| entry.record.length()).sum()
    }

    fn empty_reply() -> Option<RecordPage> {
        Some(RecordPage::default())
    }

    fn local(&self, core: &Arc<ReplicationCore>) -> Option<Self::Local> {
        let core = Arc::clone(core);
        let request = self.clone();
        Some(boxed(async move { Ok(core.local.scan(request).await?) }))
    }
}

fn is_well_formed(batch: &ScanBatch) -> bool {
    (batch.last.is_some() || !batch.more && batch.examined == 0) && all_decodable(&batch.entries)
}
