//! Watermarks: each member's progress through the steps of a topology change.

use crate::layout::LayoutDigest;
use serde::{Deserialize, Serialize};

/// A member's progress through a topology change, from the last completed ring layout to the next one. Only
/// that member writes it, and the copy with the higher revision is newer.
///
/// `ack`, `sync`, `sync_ack` and `commit` each hold the version of one candidate, or that of the completed
/// layout if the step has not been reached, so `commit <= sync_ack <= sync <= ack`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Watermarks {
    /// Number of updates that the member has made during this topology change; the higher one wins a merge.
    pub revision: u64,
    /// Digest of the ring layout that the topology change starts from.
    pub base: LayoutDigest,
    /// Version of the ring layout that the member has acknowledged: all its new writes also go to that
    /// layout's replicas.
    pub ack: u64,
    /// Digest of the ring layout whose version is `ack`; competing proposals can share a version.
    pub ack_digest: LayoutDigest,
    /// Version of the ring layout for which the member has streamed all the data that it owns.
    pub sync: u64,
    /// Version of the ring layout for which the member has seen that all members finished streaming.
    pub sync_ack: u64,
    /// Version of the ring layout that the member reads from, set once all members know that streaming has
    /// finished (`sync_ack`). The member then follows no competing proposal.
    pub commit: u64,
    /// Highest `sync_ack` that the member has reported during this topology change. Peers may be reading from
    /// proposed ring layouts up to this version without its knowledge.
    pub sync_ack_max: u64,
}

impl Watermarks {
    /// Returns the progress of a member that has not begun any topology change after the ring layout with
    /// this version and digest.
    pub fn at(version: u64, digest: LayoutDigest) -> Watermarks {
        Watermarks {
            revision: 0,
            base: digest,
            ack: version,
            ack_digest: digest,
            sync: version,
            sync_ack: version,
            commit: version,
            sync_ack_max: version,
        }
    }

    /// Returns whether the steps are in order, and the member's next update cannot overflow the revision.
    pub(crate) fn is_valid(&self) -> bool {
        [self.commit, self.sync_ack, self.sync, self.ack].is_sorted() && self.revision < u64::MAX
    }

    /// Returns whether the member has acknowledged the ring layout with this digest.
    pub fn acked(&self, digest: &LayoutDigest) -> bool {
        self.ack_digest == *digest
    }

    /// Returns whether the member has acknowledged the ring layout with this digest and has streamed its data
    /// for it.
    pub fn synced(&self, digest: &LayoutDigest) -> bool {
        self.acked(digest) && self.sync == self.ack
    }

    /// Returns whether the member has reported that all members finished streaming for the ring layout with
    /// this digest.
    pub fn sync_acked(&self, digest: &LayoutDigest) -> bool {
        self.synced(digest) && self.sync_ack == self.ack
    }

    /// Returns whether the member reads from the ring layout with this digest and will follow no competing
    /// proposal.
    pub fn committed(&self, digest: &LayoutDigest) -> bool {
        self.sync_acked(digest) && self.commit == self.ack
    }

    /// Returns the digest of the proposed ring layout that the member has irrevocably switched its reads to,
    /// if any.
    pub fn commitment(&self) -> Option<&LayoutDigest> {
        (self.ack_digest != self.base && self.committed(&self.ack_digest)).then_some(&self.ack_digest)
    }
}
