//! The parties that assign dots in a `siblings` table, and what they know of a row.

use dunlin_types::paxos::PaxosScope;
use dunlin_types::record::SiblingSet;
use dunlin_types::{Dot, Generation, Hlc, Micros};
use std::borrow::Cow;

/// The party that assigns the dot of a write to a `siblings` table.
///
/// A version vector entry covers all earlier writes of its actor, so only an author that has seen those writes may
/// add one. Each kind of author has its own actor, and the others add [intervals](dunlin_peers::node::detached_dots).
#[derive(Clone, Copy)]
pub(crate) enum Author<'a> {
    /// A replica of the key, under the token's mutex. This is the usual case, and the only one in Dynamo.
    Replica {
        /// State of the local replica for the key's token.
        range: &'a dyn LocalRangeState,
        /// If the siblings that the write does not supersede total at least this many bytes, the write is stored
        /// and sent without them ("detached"), so that they are not rewritten or resent.
        detach_threshold_bytes: usize,
    },
    /// The node that received a write which no replica can coordinate. It has read the fallback replicas, if any.
    NonReplica,
    /// The coordinator of a logged batch, which logs the record before any replica sees it.
    Batch,
    /// The proposer of a conditional write, which has read all earlier ones of this scope.
    Paxos { scope: &'a PaxosScope, counter: u64 },
    /// A bulk load, whose counter is the line of its file. A line replaces the earlier ones of its key.
    Load { dot: Dot },
}

/// Local replica state for a token. Queried under the token's mutex, because the ring layouts may have changed
/// since the request was admitted.
pub(crate) trait LocalRangeState {
    /// Returns whether the local replica still has every write to this token that this node coordinated since
    /// it started. (The store itself rejects writes to a range that has lost data.)
    fn is_complete(&self) -> bool;

    /// Returns whether the local replica has every write that this host coordinated before `incarnation`, as far as any
    /// replica has it or can still receive it.
    fn earlier_incarnations_ended(&self, incarnation: Generation) -> bool;
}

/// State of a row that an [`Author`] has read before it writes.
#[derive(Default)]
pub(crate) struct PriorRow<'a> {
    /// The siblings, with their values.
    pub set: Cow<'a, SiblingSet>,
    /// Siblings that were read without their values. The write of a whole row supersedes them too.
    pub versions: Option<&'a SiblingSet>,
    /// Purge horizon of a replica whose copy is part of `set`, or zero. Repair has brought that replica every renewal of a
    /// cell that expired earlier, so a partial write drops those cells.
    pub horizon: Micros,
}

impl PriorRow<'_> {
    /// Returns the latest write time of any sibling.
    pub fn written_max(&self) -> Hlc {
        self.set.written_max().max(self.versions.map(SiblingSet::written_max).unwrap_or_default())
    }
}

impl From<SiblingSet> for PriorRow<'_> {
    fn from(set: SiblingSet) -> Self {
        PriorRow { set: Cow::Owned(set), ..PriorRow::default() }
    }
}
