//! Merges, reads and votes that a replica has started.

use super::vote::AppliedVote;
use dunlin_peers::message::{IdempotentWrite, ReplicaResponse};
use dunlin_peers::store::durability::LogWait;
use dunlin_ring::{Fence, LayoutStamp};
use dunlin_transport::batch::CallId;
use dunlin_types::runtime::BoxFuture;
use dunlin_types::{Hlc, HostId, Key, TableId, Token};

/// A merge, a read or a step of Paxos, after the part of it that needs no waiting.
pub enum StartedRequest {
    /// The request has ended.
    Ended(ReplicaResponse),
    /// A merge or a vote that waits only for the commit log. It may share that wait with others, in a [`MergeBatch`].
    Logged(LogWait, AppliedWrite),
    /// The request waits for something else, such as a read from the disk or its turn to write.
    Waiting(BoxFuture<'static, ReplicaResponse>),
}

/// A write that is applied, but may not be durable.
pub enum AppliedWrite {
    /// A merge of a record.
    Merge(AppliedMerge),
    /// A vote, which is a merge of an acceptor's state and of the changes that it commits.
    Vote(AppliedVote),
}

/// The conditions for acknowledging a merge, apart from its durability.
pub struct AppliedMerge {
    pub(super) sender: (HostId, Fence),
    pub(super) table: TableId,
    pub(super) token: Token,
    /// This node's newest ring layout when the write was admitted. If that changes during the merge, the
    /// write is checked again.
    pub(super) checked: LayoutStamp,
    /// Timestamp at or after that of the write which the key had before the merge, if the sender needs it.
    pub(super) superseded_by: Option<Hlc>,
    pub(super) idempotent: Option<Box<(IdempotentWrite, Key)>>,
}

/// Merges with the same durability that wait for one position of the commit log.
pub struct MergeBatch {
    pub(super) wait: LogWait,
    pub(super) merges: Vec<(CallId, AppliedWrite)>,
}

impl MergeBatch {
    /// Adds the merge of a call to `batch`, which it begins if there is none.
    ///
    /// # Panics
    ///
    /// Panics if the batch has another durability.
    #[inline]
    pub fn add(batch: &mut Option<MergeBatch>, id: CallId, wait: LogWait, merge: AppliedWrite) {
        match batch {
            Some(batch) => {
                batch.wait.join(wait);
                batch.merges.push((id, merge));
            }
            None => *batch = Some(MergeBatch { wait, merges: vec![(id, merge)] }),
        }
    }

    /// Returns the number of merges.
    pub fn count(&self) -> usize {
        self.merges.len()
    }
}
