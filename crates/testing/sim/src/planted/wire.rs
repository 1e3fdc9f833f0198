//! Bugs planted in internode traffic: a response is faked without sending the request, or the request or
//! response is altered.

use super::node::purge_without_handoff;
use super::{claims, indexes, merging, moving, partitions, paxos, places, watch};
use crate::bug::Bug;
use bytes::Bytes;
use dunlin_cluster::message::{HistoryMessage, MembershipMessage};
use dunlin_node::Node;
use dunlin_peers::message::hints::{HintOutcome, HintsPurpose, HintsResponse};
use dunlin_peers::message::repair::{RepairPurpose, RepairRequest, RepairResponse};
use dunlin_peers::message::restore::RestoreReply;
use dunlin_peers::message::{
    Envelope, MergeReason, MergeRequest, ReplicaReadKind, ReplicaRequest, ReplicaResponse,
};
use dunlin_peers::store::ReplicaStore;
use dunlin_transport::{Handler, Lane, PendingResponse, Transport, TransportError};
use dunlin_types::record::fold::FoldRule;
use dunlin_types::{Consistency, Context, Durability, Record, RecordBytes, RecordPage};
use futures::FutureExt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

const MERGED: ReplicaResponse = ReplicaResponse::Merged { superseded_by: None };

type DecodedCallResult = Result<ReplicaResponse, TransportError>;

/// Function that returns the node to which a transport belongs, while it runs.
pub type OwnNode = Arc<dyn Fn() -> Option<Arc<Node>> + Send + Sync>;

/// Wraps a node's transport so that outgoing calls exhibit the planted bug.
pub fn wrap_transport(inner: Arc<dyn Transport>, bug: Option<Bug>, node: OwnNode) -> Arc<dyn Transport> {
    match bug {
        Some(bug) => {
            let (polled, listed, resumed) = Default::default();
            Arc::new(BuggyTransport { inner, bug, node, polled, listed, resumed })
        }
        None => inner,
    }
}

#[derive(Clone)]
struct BuggyTransport {
    inner: Arc<dyn Transport>,
    bug: Bug,
    node: OwnNode,
    polled: Arc<watch::PolledKeys>,
    listed: Arc<indexes::FirstCandidates>,
    resumed: Arc<moving::ResumedCopy>,
}

/// The functions that plant bugs in a request, in the order in which they apply.
const REQUEST_CHANGES: [fn(Bug, &mut ReplicaRequest); 6] = [
    alter_request,
    moving::alter_request,
    partitions::alter_request,
    indexes::alter_request,
    places::alter_request,
    paxos::alter_request,
];

fn decode(bytes: Bytes) -> ReplicaResponse {
    ReplicaResponse::decode(&bytes).expect("a response from a node of this build must decode")
}

impl Transport for BuggyTransport {
    fn call(&self, to: SocketAddr, lane: Lane, body: Bytes, timeout: Duration) -> PendingResponse {
        // Even an isolated node keeps trying to gossip.
        if (self.bug, lane) == (Bug::HandedOffIgnored, Lane::Gossip)
            && let Some(node) = (self.node)()
        {
            purge_without_handoff(&node);
        }
        // Peer reports would otherwise reveal to a node that it was restored.
        if lane == Lane::Gossip && matches!(self.bug, Bug::RollbackUndetected | Bug::RestoreUndetected) {
            let response = self.inner.call(to, lane, without_reports(body), timeout);
            return PendingResponse::new(async move { response.await.map(without_reports) });
        }
        if lane == Lane::Gossip {
            return self.inner.call(to, lane, body, timeout);
        }
        let BuggyTransport { inner, bug, node, polled, listed, resumed } = self.clone();
        PendingResponse::new(async move {
            let mut envelope =
                Envelope::decode(&body).expect("a request from a node of this build must decode");
            let fake = polled.fake_response(bug, &envelope.request);
            let fake = fake.or_else(|| claims::fake_response(bug, &envelope.request));
            if let Some(response) = fake.or_else(|| fake_response(bug, &envelope.request))
                && !node().is_some_and(|node| paxos::is_exempt(bug, &node, &envelope.request))
            {
                return Ok(response.encode());
            }
            let unaltered = envelope.request.clone();
            for alter in REQUEST_CHANGES {
                alter(bug, &mut envelope.request);
            }
            if let Some(node) = node() {
                paxos::replace_receipt_id(bug, &node, &mut envelope.request);
                merging::alter_request(bug, &node, &mut envelope.request);
            }
            if let Some(node) = node().filter(|node| paxos::is_replayed(bug, node, &envelope.request)) {
                let (delay, again) =
                    (node.runtime.sleep(paxos::REPLAY_DELAY), inner.call(to, lane, body, timeout));
                drop(node.runtime.spawn("replay", Box::pin(delay.then(|()| again).map(drop))));
            }
            if let (Bug::FoldedWithoutProof, ReplicaRequest::Merge(merge), Some(node)) =
                (bug, &mut envelope.request, node())
            {
                add_local_fold(&node, merge).await;
            }
            let send = || inner.call(to, lane, envelope.encode(), timeout);
            if let (Bug::ForwardedTwice, ReplicaRequest::Coordinate(..)) = (bug, &envelope.request) {
                send().await?;
            }
            let mut response = send().await.map(decode);
            if let Some(substitute) = claims::substitute(bug, &envelope.request, response.as_ref().ok()) {
                response = Ok(substitute);
            }
            if let Ok(response) = &mut response {
                let read = paxos::substitute_read(bug, &envelope, response);
                if let Some(read) = read.or_else(|| watch::substitute_read(bug, &envelope, response)) {
                    *response = decode(inner.call(to, lane, read.encode(), timeout).await?);
                }
                paxos::alter_response(bug, &envelope.request, response);
                places::alter_response(bug, response);
                watch::alter_response(bug, &envelope.request, response);
                listed.alter_response(bug, response);
                if let Some(node) = node() {
                    resumed.alter_response(bug, &node, &unaltered, response);
                }
                partitions::alter_response(bug, response);
                if let Some(node) = node().filter(|_| partitions::needs_own_response(bug, &envelope.request))
                {
                    let own = node.main().dispatcher.handle(envelope.clone(), timeout).await;
                    partitions::mix_responses(response, own);
                }
            }
            alter_response(bug, &envelope.request, response).map(|response| response.encode())
        })
    }

    fn listen(&self, handler: Arc<dyn Handler>) {
        self.inner.listen(handler);
    }

    fn local_addr(&self) -> SocketAddr {
        self.inner.local_addr()
    }

    fn close(&self) {
        self.inner.close();
    }
}

/// Strips from a startup handshake message the records of earlier starts by which a node detects that its
/// disk was rolled back. Other messages are unchanged.
fn without_reports(body: Bytes) -> Bytes {
    match MembershipMessage::decode(&body) {
        Ok(MembershipMessage::History(message)) => {
            let (history, reports) = Default::default();
            MembershipMessage::History(HistoryMessage { history, reports, ..message }).encode()
        }
        _ => body,
    }
}

/// Adds to a write the result of folding the local copy of its row up to the present.
async fn add_local_fold(node: &Node, merge: &mut MergeRequest) -> Option<()> {
    let (view, record) = (node.view(), node.store.get(merge.at.borrowed()).await.ok()??);
    let table = &view.table(merge.at.table)?.def;
    let rule = FoldRule { table, before: node.runtime.wall(), elements_min: 1, retention_us: u64::MAX };
    merge.record.join(&RecordBytes::from_record(&rule.fold(&record)?)).ok()
}

/// Returns a fake response if the planted bug suppresses this request.
fn fake_response(bug: Bug, request: &ReplicaRequest) -> Option<ReplicaResponse> {
    match (bug, request) {
        (Bug::RepairNotAwaited | Bug::SliceRepairNotAwaited, ReplicaRequest::Merge(merge))
            if merge.reason == MergeReason::Repair =>
        {
            Some(MERGED)
        }
        (Bug::TombstonesNotReplicated, ReplicaRequest::Merge(merge)) if is_deleted(&merge.record) => {
            Some(MERGED)
        }
        (Bug::UpsertSkipsRead, ReplicaRequest::Read(read)) if read.wanted == ReplicaReadKind::Versions => {
            Some(ReplicaResponse::Record(None))
        }
        (_, ReplicaRequest::Hints(request)) => match (bug, request.purpose) {
            (Bug::HintsUnsent, HintsPurpose::Deliver)
            | (Bug::FallbackDropsWrite, HintsPurpose::Fallback(_)) => {
                let fates = vec![HintOutcome::Accepted; request.hints.len()];
                Some(ReplicaResponse::Hints(HintsResponse {
                    outcomes: fates,
                    rate_bytes: 1 << 20,
                    written_max: None,
                }))
            }
            _ => None,
        },
        (_, ReplicaRequest::Repair(RepairRequest::Roots { purpose, ranges, .. })) => match (bug, purpose) {
            (
                Bug::JoinEarly | Bug::PaxosStateNotTransferred,
                RepairPurpose::Transfer | RepairPurpose::Handover,
            )
            | (Bug::ResyncSkipped, RepairPurpose::Resync)
            | (Bug::RootsAlwaysEqual, RepairPurpose::Repair) => {
                Some(ReplicaResponse::Repair(RepairResponse::Differ {
                    compared: u32::try_from(ranges.len()).ok()?,
                    differing: Vec::new(),
                    needs_resync: Vec::new(),
                    snapshot: None,
                    restores: Box::default(),
                    run: 0,
                }))
            }
            _ => None,
        },
        // The peer would reject the run of the fake response above.
        (_, ReplicaRequest::Repair(RepairRequest::Ended { tables }))
            if tables.iter().any(|ended| ended.run == 0) =>
        {
            Some(ReplicaResponse::Repair(RepairResponse::Acknowledged))
        }
        _ => None,
    }
}

/// Alters a request before it is sent, as the planted bug requires.
fn alter_request(bug: Bug, request: &mut ReplicaRequest) {
    match (bug, request) {
        (Bug::ContextIgnored, ReplicaRequest::Coordinate(write, _)) => {
            for row in &mut write.rows {
                row.context = Some(Context::new());
            }
        }
        (Bug::ForwardedAsUpsert, ReplicaRequest::Coordinate(write, _)) => {
            for row in &mut write.rows {
                row.context = None;
            }
        }
        (Bug::HintAgeFromSchema, ReplicaRequest::Hints(request)) => {
            for hint in &mut request.hints {
                hint.created = dunlin_types::Micros(u64::MAX / 2);
            }
        }
        (Bug::ForwardedAtOne, ReplicaRequest::Coordinate(write, _)) => write.consistency = Consistency::One,
        (_, ReplicaRequest::Merge(merge)) => match (bug, merge.reason) {
            (Bug::FloorIgnored, MergeReason::TimestampedWrite) => merge.reason = MergeReason::Repair,
            (Bug::ReplicaBuffers, _) => merge.durability = Durability::Buffered,
            (Bug::ReplicaOverwrites, MergeReason::Write) | (Bug::RepairDropsValue, MergeReason::Repair) => {
                keep_newest(&mut merge.record);
            }
            _ => {}
        },
        _ => {}
    }
}

/// Alters a response before the caller sees it, as the planted bug requires.
fn alter_response(bug: Bug, request: &ReplicaRequest, mut response: DecodedCallResult) -> DecodedCallResult {
    match (bug, request, &mut response) {
        (Bug::TimeoutAcknowledges, ReplicaRequest::Merge(_), Err(_))
        | (Bug::RejectionAcknowledges, ReplicaRequest::Merge(_), Ok(ReplicaResponse::Rejected(_)))
        | (Bug::SupersededUnreported, _, Ok(ReplicaResponse::Merged { .. })) => return Ok(MERGED),
        (Bug::ReadErrorAsNotFound, ReplicaRequest::Read(read), Err(_) | Ok(ReplicaResponse::Rejected(_)))
            if read.slice.is_none() =>
        {
            return Ok(ReplicaResponse::Record(None));
        }
        (Bug::ReadOmitsTombstones, _, Ok(ReplicaResponse::Record(record))) => {
            drop(record.take_if(|r| is_deleted(r)))
        }
        (Bug::ScanOmitsTombstones, _, Ok(ReplicaResponse::Page(page))) if !page.more => {
            page.entries.retain(|entry| !is_deleted(&entry.record));
        }
        (Bug::UndoFromOnePart, _, Ok(ReplicaResponse::Restore(Ok(reply)))) => {
            if let RestoreReply::Page(page) = &mut **reply {
                *page = RecordPage::default();
            }
        }
        (Bug::ScanEndsEarly, _, Ok(ReplicaResponse::ScanStep(reply))) => {
            drop(reply.parts.iter_mut().rev().find_map(|part| part.batch.as_mut()?.entries.pop()))
        }
        (Bug::ScanEndsEarly, _, Ok(ReplicaResponse::Page(page))) if !page.more => drop(page.entries.pop()),
        (
            Bug::StreamingTruncated,
            ReplicaRequest::Repair(RepairRequest::List { purpose: RepairPurpose::Transfer, .. }),
            Ok(ReplicaResponse::Repair(RepairResponse::Lists { lists, .. })),
        ) => {
            for list in lists.iter_mut() {
                list.truncate(list.len().saturating_sub(1));
            }
        }
        (Bug::RepairSendsAll, _, Ok(ReplicaResponse::Repair(RepairResponse::Lists { lists, .. }))) => {
            lists.iter_mut().for_each(Vec::clear);
        }
        _ => {}
    }
    response
}

fn is_deleted(record: &RecordBytes) -> bool {
    record.view().is_ok_and(|view| view.tombstone)
}

/// Marks all siblings except the newest as superseded.
fn keep_newest(record: &mut RecordBytes) {
    let Ok(Record::Siblings(mut set)) = record.decode() else { return };
    let newest = set.values().iter().max_by_key(|(_, value)| value.written).map(|(dot, _)| *dot);
    set.supersede(|dot| Some(dot) != newest);
    *record = RecordBytes::from_record(&Record::Siblings(set));
}
