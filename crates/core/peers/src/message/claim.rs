//! Internode messages with which the attempts of one write agree which of them takes effect
//! (`design/decisions/dedup.md`). All need [`super::CLAIM_REVISION`].

use super::rejection::ReplicaRejection;
use super::write::{IdempotentWrite, Lookup, MergeRequest, RequestIdLookup};
use dunlin_types::{Dot, Durability, Hlc, HostId};
use serde::{Deserialize, Serialize};

/// Id of one attempt to apply a write: the incarnation of its coordinator, and a counter.
pub type AttemptId = Dot;

/// The exclusive right of one attempt to give a version to the write with a request id.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Claim {
    /// The attempt that has the right.
    pub attempt: AttemptId,
    /// Replicas of which one must accept the version before any other node stores it. Empty for a logged batch, which
    /// only its coordinator can withdraw.
    pub acceptors: Vec<HostId>,
}

/// Lookup of a request id that also changes which attempt may apply the write, unless the replica has that write.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct ClaimRequest {
    /// The write.
    pub lookup: RequestIdLookup,
    /// The change.
    pub step: ClaimStep,
    /// Durability that the change must reach before the response.
    pub durability: Durability,
}

/// Change of a [`ClaimRequest`].
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum ClaimStep {
    /// Grants a claim, unless the replica has granted another.
    Grant {
        /// The claim to grant.
        claim: Claim,
        /// Attempts that are known never to take effect, and whose claims therefore do not count.
        replaces: Vec<AttemptId>,
    },
    /// Makes the node refuse every later offer of this attempt.
    Revoke(AttemptId),
}

/// Response to a [`ClaimRequest`].
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum ClaimReply {
    /// The result of the lookup. If that is `Unknown` or `Superseded`, the claim is granted or the attempt is revoked.
    Found(Lookup),
    /// The replica lacks the write, and has granted this other claim.
    Held(Claim),
    /// The node coordinates the revoked attempt, of which no replica has accepted an offer.
    Withdrawn,
}

/// Request to be the first replica that stores a version of a write. Idempotent.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Offer {
    /// The record, with the request id of the write.
    pub merge: MergeRequest,
    /// The write, after those in the record that no replica is known to have accepted. None may be revoked.
    pub writes: Vec<(AttemptId, IdempotentWrite)>,
}

/// Response to an [`Offer`] that was not rejected.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum OfferReply {
    /// The record has its durability.
    Accepted {
        /// As in [`super::ReplicaResponse::Merged`].
        superseded_by: Option<Hlc>,
    },
    /// The record has its durability, but does not count for the consistency level, because the ring has changed.
    Outdated(ReplicaRejection),
    /// One of the attempts is revoked. Nothing was applied.
    Revoked,
    /// The store has failed, and may have the record.
    Unconfirmed(ReplicaRejection),
}
