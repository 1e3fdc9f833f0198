//! Bugs in the claims and offers of writes with request ids.

use crate::bug::Bug;
use dunlin_peers::message::claim::{ClaimReply, ClaimStep, OfferReply};
use dunlin_peers::message::{Lookup, ReplicaRejection, ReplicaRequest, ReplicaResponse};

/// The bugs that need retried increments.
pub(super) const BUGS: [Bug; 5] = [
    Bug::SilenceGrantsClaim,
    Bug::HeldClaimIgnored,
    Bug::StoredBeforeAccepted,
    Bug::TakenOverUnrevoked,
    Bug::RequestIdsNotLogged,
];

const GRANTED: ReplicaResponse = ReplicaResponse::Claim(ClaimReply::Found(Lookup::Unknown));

/// Returns the response to use in place of the real one, which is `None` if the call has failed.
pub(super) fn substitute(
    bug: Bug,
    request: &ReplicaRequest,
    response: Option<&ReplicaResponse>,
) -> Option<ReplicaResponse> {
    match (bug, request, response) {
        (Bug::SilenceGrantsClaim, ReplicaRequest::Claim(_), None | Some(ReplicaResponse::Rejected(_)))
        | (Bug::HeldClaimIgnored, _, Some(ReplicaResponse::Claim(ClaimReply::Held(_)))) => Some(GRANTED),
        (Bug::StoredBeforeAccepted, ReplicaRequest::Offer(_), None | Some(ReplicaResponse::Rejected(_))) => {
            Some(ReplicaResponse::Offer(OfferReply::Outdated(ReplicaRejection::Failed("planted".into()))))
        }
        _ => None,
    }
}

/// Returns a response if the bug keeps the request from being sent.
pub(super) fn fake_response(bug: Bug, request: &ReplicaRequest) -> Option<ReplicaResponse> {
    let ReplicaRequest::Claim(claim) = request else { return None };
    (bug == Bug::TakenOverUnrevoked && matches!(claim.step, ClaimStep::Revoke(_))).then_some(GRANTED)
}
