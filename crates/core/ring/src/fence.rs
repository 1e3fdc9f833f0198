//! Fencing against outdated rings: rules by which a replica accepts or rejects a request, based on the ring
//! layouts (numbered versions of the token ring) that it and the sender know.
//!
//! Nodes learn of layouts at different times. A write and a read that both reach their quorums still share a
//! replica, because replicas reject requests made without knowledge of a relevant layout.
//! `tests/integration/chain_model/` checks these rules in every reachable state of a small cluster.

use crate::layout::Layout;
use serde::{Deserialize, Serialize};
use std::cmp::Ordering;

/// Compact identifier of a ring layout: its version and a prefix of its digest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct LayoutStamp {
    /// Ring layout version.
    pub version: u64,
    /// First eight bytes of the ring layout digest, big-endian. Distinguishes layouts with the same version.
    pub digest: u64,
}

impl LayoutStamp {
    /// Returns the stamp of a ring layout.
    pub fn of(layout: &Layout) -> LayoutStamp {
        let digest = layout.digest();
        let first: [u8; 8] = digest[..8].try_into().expect("a digest has 32 bytes");
        LayoutStamp { version: layout.version, digest: u64::from_be_bytes(first) }
    }
}

/// The ring layout versions that a node writes to and reads from. They are sent with each request, so that
/// the replica can detect that one of the two nodes has an outdated ring.
///
/// # Examples
///
/// ```
/// use dunlin_ring::{Fence, FenceMismatch, LayoutStamp};
///
/// let behind = Fence { newest: LayoutStamp { version: 4, digest: 0xaa }, read: 4 };
/// let ahead = Fence { newest: LayoutStamp { version: 5, digest: 0xbb }, read: 4 };
///
/// // A replica that knows layout 5 rejects a write that was sent only to the owners in layout 4.
/// assert_eq!(ahead.check_write(behind), Err(FenceMismatch::SenderStale));
/// assert_eq!(behind.check_write(ahead), Ok(()));
/// // It rejects such a read too, which could miss the writes that only the owners in layout 5 have.
/// assert_eq!(ahead.check_read(behind), Err(FenceMismatch::SenderStale));
/// assert_eq!(behind.check_read(ahead), Ok(()));
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Fence {
    /// Newest ring layout that the node knows. During a topology change it writes to the replicas of this
    /// layout and of the older ones still in effect.
    pub newest: LayoutStamp,
    /// Version of the ring layout that the node reads from.
    pub read: u64,
}

/// Reason why a replica rejects a request: it and the sender know different versions of the ring.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FenceMismatch {
    /// The sender's ring is outdated: it does not know a ring layout that the replica knows.
    SenderStale,
    /// The replica's ring is outdated: it has not yet learned of the sender's ring layout.
    ReplicaBehind,
}

impl Fence {
    /// Checks whether a replica that knows the ring versions `self` may apply a write from a node that knows
    /// `sender`. A write sent under a newer ring layout is accepted, because it was routed correctly.
    ///
    /// # Errors
    ///
    /// Returns [`FenceMismatch::SenderStale`] if the sender did not know the replica's newest layout, whose
    /// owners would then miss the write.
    pub fn check_write(self, sender: Fence) -> Result<(), FenceMismatch> {
        // Invariant L2: the sender must have written to the replicas that this node may read from.
        // Equal versions have different digests only if nodes return whose removal was forced.
        if sender.newest.version > self.newest.version || sender.newest == self.newest {
            Ok(())
        } else {
            Err(FenceMismatch::SenderStale)
        }
    }

    /// Checks whether a replica that knows the ring versions `self` may coordinate a write forwarded by a
    /// node that knows `sender`. Both must have the same newest ring layout.
    ///
    /// # Errors
    ///
    /// Returns [`FenceMismatch::ReplicaBehind`] if the sender's newest layout is newer, and
    /// [`FenceMismatch::SenderStale`] if it differs otherwise.
    pub fn check_forwarded_write(self, sender: Fence) -> Result<(), FenceMismatch> {
        if sender.newest.version > self.newest.version {
            Err(FenceMismatch::ReplicaBehind)
        } else {
            self.check_write(sender)
        }
    }

    /// Checks whether a replica that knows the ring versions `self` may serve a read from a node that knows
    /// `sender`.
    ///
    /// # Errors
    ///
    /// Returns [`FenceMismatch::SenderStale`] if the sender has missed a decision, and so could miss writes, and
    /// [`FenceMismatch::ReplicaBehind`] if it reads from a later layout. The replica then does not know yet whether
    /// it has the data of that layout.
    pub fn check_read(self, sender: Fence) -> Result<(), FenceMismatch> {
        self.check_write(sender)?;
        match sender.read.cmp(&self.read) {
            Ordering::Less => Err(FenceMismatch::SenderStale),
            Ordering::Equal => Ok(()),
            Ordering::Greater => Err(FenceMismatch::ReplicaBehind),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fence_checks_cover_every_combination() {
        let fence = |version, digest, read| Fence { newest: LayoutStamp { version, digest }, read };
        let mine = fence(5, 1, 4);
        let (ok, stale, behind) =
            (Ok(()), Err(FenceMismatch::SenderStale), Err(FenceMismatch::ReplicaBehind));
        for (sender, takes, makes, serves) in [
            (mine, ok, ok, ok),
            (fence(5, 1, 5), ok, ok, behind),
            (fence(5, 1, 3), ok, ok, stale),
            (fence(5, 2, 4), stale, stale, stale),
            (fence(4, 1, 4), stale, stale, stale),
            (fence(6, 1, 4), ok, behind, ok),
            (fence(6, 1, 6), ok, behind, behind),
        ] {
            let found =
                (mine.check_write(sender), mine.check_forwarded_write(sender), mine.check_read(sender));
            assert_eq!(found, (takes, makes, serves), "{sender:?}");
        }
    }
}
