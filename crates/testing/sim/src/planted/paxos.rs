//! Bugs planted in the messages of Paxos. A proposer's own vote is not a message, and stays correct.

use crate::bug::Bug;
use dunlin_node::Node;
use dunlin_peers::message::paxos::{PaxosAction, PaxosRequest, PaxosResponse, PaxosVote, ProposedOperation};
use dunlin_peers::message::repair::RepairRequest;
use dunlin_peers::message::{Envelope, ReplicaRejection, ReplicaRequest, ReplicaResponse};
use dunlin_types::paxos::{PaxosScope, ReceiptId, register_key};
use dunlin_types::record::{PartitionChanges, PaxosRecord};
use std::sync::Arc;
use std::time::Duration;

/// Delay after which [`Bug::ChangeAppliedAfterPurge`] sends a proposal again.
pub(super) const REPLAY_DELAY: Duration = Duration::from_secs(12);

/// Returns whether the planted bug leaves a request alone because it concerns rows, not Paxos state.
pub(super) fn is_exempt(bug: Bug, node: &Node, request: &ReplicaRequest) -> bool {
    let ReplicaRequest::Repair(RepairRequest::Roots { table, .. }) = request else { return false };
    bug == Bug::PaxosStateNotTransferred && !node.view().is_paxos_table(*table)
}

/// Decides whether to send a request again much later. Replaying all would also repeat the deletions.
pub(super) fn is_replayed(bug: Bug, node: &Node, request: &ReplicaRequest) -> bool {
    bug == Bug::ChangeAppliedAfterPurge && is_accept(request) && node.runtime.below(3) == 0
}

fn is_accept(request: &ReplicaRequest) -> bool {
    matches!(request, ReplicaRequest::Paxos(step) if matches!(step.action, PaxosAction::Accept { .. }))
}

/// Plants [`Bug::HedgeGetsNewId`]. Clients do not retry in its runs, so only a second proposer can reveal it.
pub(super) fn replace_receipt_id(bug: Bug, node: &Node, request: &mut ReplicaRequest) {
    if let (Bug::HedgeGetsNewId, ReplicaRequest::Propose(request)) = (bug, request)
        && let ProposedOperation::Write(write) = &mut Arc::make_mut(request).operation
    {
        write.id = ReceiptId::Server { issued: node.runtime.wall(), nonce: node.runtime.random() };
    }
}

pub(super) fn alter_request(bug: Bug, request: &mut ReplicaRequest) {
    let share_register = |step: &mut PaxosRequest| {
        step.register = register_key(step.at.key.as_bytes(), &PaxosScope::Global);
    };
    match (bug, &mut *request) {
        (Bug::ShardsShareRegister, ReplicaRequest::Paxos(step)) => share_register(step),
        (Bug::ShardsShareRegister, ReplicaRequest::PaxosClose(steps)) => {
            steps.iter_mut().for_each(share_register);
        }
        _ => {}
    }
    if let (Bug::PendingNotStored, ReplicaRequest::Paxos(step)) = (bug, request)
        && let PaxosAction::Accept { proposal: record, .. } = &mut step.action
        && let (Some((partition, scope)), Ok(mut proposal)) = (record.register(), record.proposal())
        && proposal.step > 0
    {
        proposal.pending = PartitionChanges::default();
        *record = PaxosRecord::accepted(&partition, &scope, &proposal);
    }
}

/// Returns a read whose response passes for a vote, if [`Bug::PromiseBroken`] conceals this preemption.
pub(super) fn substitute_read(bug: Bug, sent: &Envelope, response: &ReplicaResponse) -> Option<Envelope> {
    let (Bug::PromiseBroken, ReplicaRequest::Paxos(step), ReplicaResponse::Paxos(response)) =
        (bug, &sent.request, response)
    else {
        return None;
    };
    (is_accept(&sent.request) && matches!(**response, PaxosResponse::Preempted(_))).then(|| {
        let read = PaxosRequest { action: PaxosAction::Read, ..(**step).clone() };
        Envelope { request: ReplicaRequest::Paxos(Box::new(read)), ..sent.clone() }
    })
}

/// Alters the state that an acceptor reports.
pub(super) fn alter_response(bug: Bug, request: &ReplicaRequest, response: &mut ReplicaResponse) {
    if let (Bug::LostReplicaVotes, ReplicaRequest::Paxos(step), ReplicaResponse::Rejected(rejection)) =
        (bug, request, &*response)
        && matches!(rejection, ReplicaRejection::Corrupt(_))
    {
        let vote = PaxosVote { rows: step.reads.rows.iter().map(|_| None).collect(), ..PaxosVote::default() };
        *response = ReplicaResponse::Paxos(Box::new(PaxosResponse::Granted(vote)));
    }
    let (ReplicaRequest::Paxos(step), ReplicaResponse::Paxos(response)) = (request, response) else { return };
    let PaxosResponse::Granted(vote) = &mut **response else { return };
    let Ok(mut proposal) = vote.state.proposal() else { return };
    match (bug, &step.action) {
        (Bug::QuickReadIgnoresPromise, PaxosAction::Read) => {}
        (Bug::PendingDropped | Bug::CommittedDropped, PaxosAction::Prepare(_)) if proposal.has_changes() => {
            let dropped =
                if bug == Bug::PendingDropped { &mut proposal.pending } else { &mut proposal.committed };
            *dropped = PartitionChanges::default();
            // Takes precedence over the proposer's own copy of the proposal.
            proposal.step += 1;
        }
        _ => return,
    }
    let (partition, scope) = vote.state.register().unwrap_or((step.at.key.clone(), PaxosScope::Global));
    vote.state = PaxosRecord::accepted(&partition, &scope, &proposal);
}
