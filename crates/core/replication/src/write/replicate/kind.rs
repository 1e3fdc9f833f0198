//! The kinds of write, and how each is replicated.

use crate::coordinator::PutRequest;
use crate::quorum::target::RequestTarget;
use crate::write::version::VersionedWrite;
use dunlin_peers::core::ReplicationCore;
use dunlin_peers::message::{IdempotentWrite, MergeReason, SiblingWrite, WriteMark};
use dunlin_peers::store::DurabilityFuture;
use dunlin_types::{ConflictMode, Consistency, Durability, Micros, RecordBytes};
use tokio::sync::oneshot;

/// Origin of a record that is sent to its replicas.
pub(crate) enum WriteKind<'a> {
    /// A client's write to a `last_write_wins` table.
    LastWriteWins {
        request: &'a PutRequest,
        write: &'a VersionedWrite,
        /// Whether the request was sent before: by the client's first attempt, or with an earlier timestamp.
        is_repeated: bool,
    },
    /// A client's write to a `siblings` table, which the local replica has applied.
    Siblings {
        request: &'a SiblingWrite,
        mark: WriteMark,
        /// The local replica's pending commit log write.
        durable: DurabilityFuture,
        /// The write without its siblings, if those are old or its hints may count. Hints then store only this.
        detached: Option<RecordBytes>,
    },
    /// A client's write to a `siblings` table that no replica can coordinate, for the fallbacks of a sloppy quorum.
    SloppySiblings { request: &'a SiblingWrite, mark: WriteMark },
    /// The write of a logged batch to one partition.
    BatchPart {
        request: &'a PutRequest,
        write: &'a VersionedWrite,
        /// Signalled once the record no longer needs the batch log, which may be after the level was met. Dropped
        /// if too few replicas store it.
        copied: oneshot::Sender<()>,
    },
    /// Rows that Paxos has decided.
    Decided,
    /// A record that keeps its versions, however old, such as one from a backup.
    Restore,
}

/// Use of hints for the replicas that miss a write.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum HintPolicy {
    /// Hints are stored. They count towards the consistency level at ANY and in a sloppy quorum.
    Counted,
    /// Hints are stored, but only replicas count.
    Uncounted,
    /// No hint is stored.
    Never,
}

/// The ways in which the replication of a write depends on its [`WriteKind`], which also explains the last three fields.
pub(super) struct WriteOptions {
    pub reason: MergeReason,
    pub durability: Durability,
    pub idempotent: Option<IdempotentWrite>,
    pub hints: HintPolicy,
    /// Whether the write may take effect even if no replica accepts it now, so that no error may say `applied=no`.
    pub maybe_applied: bool,
    pub durable: Option<DurabilityFuture>,
    pub detached: Option<RecordBytes>,
    pub copied: Option<oneshot::Sender<()>>,
}

impl WriteKind<'_> {
    /// Returns the options of a write that was `made` at that time. Reports a backdated one to the node's ranges.
    #[inline]
    pub(super) fn into_options(
        self,
        core: &ReplicationCore,
        target: &RequestTarget,
        made: Micros,
    ) -> WriteOptions {
        use {Durability::Synced, HintPolicy::Counted};

        match self {
            WriteKind::LastWriteWins { request, write, is_repeated } => WriteOptions {
                idempotent: request.request_id.map(|id| IdempotentWrite { id, mark: write.mark }),
                maybe_applied: is_repeated,
                ..WriteOptions::new(
                    write.reason,
                    request.durability,
                    client_hints(core, request, target, made),
                )
            },
            WriteKind::Siblings { request, mark, durable, detached } => WriteOptions {
                idempotent: request.request_id.map(|id| IdempotentWrite { id, mark }),
                maybe_applied: true,
                durable: Some(durable),
                detached,
                ..WriteOptions::new(MergeReason::Write, request.durability, Counted)
            },
            WriteKind::SloppySiblings { request, mark } => WriteOptions {
                idempotent: request.request_id.map(|id| IdempotentWrite { id, mark }),
                ..WriteOptions::new(MergeReason::Write, request.durability, Counted)
            },
            // The batch leaves the log when the replicas have responded, so a crash must not lose their part.
            WriteKind::BatchPart { request, write, copied } => WriteOptions {
                idempotent: request.request_id.map(|id| IdempotentWrite { id, mark: write.mark }),
                maybe_applied: true,
                copied: Some(copied),
                ..WriteOptions::new(write.reason, Synced, client_hints(core, request, target, made))
            },
            // A decision cannot be taken back, so the rows must be accepted on a full disk, like a repair.
            WriteKind::Decided => WriteOptions {
                maybe_applied: true,
                ..WriteOptions::new(MergeReason::Repair, Synced, HintPolicy::Uncounted)
            },
            // A hint would be dated now, and could outlive the tombstone of a record this old.
            WriteKind::Restore => {
                core.node.ranges.note_backdated(made);
                WriteOptions::new(MergeReason::Restore, Synced, HintPolicy::Never)
            }
        }
    }
}

impl WriteOptions {
    fn new(reason: MergeReason, durability: Durability, hints: HintPolicy) -> WriteOptions {
        WriteOptions {
            reason,
            durability,
            idempotent: None,
            hints,
            maybe_applied: false,
            durable: None,
            detached: None,
            copied: None,
        }
    }
}

/// Returns the use of hints for a client's request, and reports a backdated one to the node's ranges.
///
/// Invariant R12: a hint cannot acknowledge an element that may be below the floor of its collection, because only a
/// replica can check that.
fn client_hints(
    core: &ReplicationCore,
    request: &PutRequest,
    target: &RequestTarget,
    made: Micros,
) -> HintPolicy {
    let before = core.backdated_before(made);
    if request.mutation.changes.iter().any(|change| change.timestamp.is_some_and(|at| at < before)) {
        core.node.ranges.note_backdated(made);
        if request.adds_element_before(before) {
            return HintPolicy::Uncounted;
        }
    }

    // Before a reset of the horizons, a fold may have reached beyond the present, here or on any node.
    let relies_on_hints = target.level == Consistency::Any || target.is_sloppy;
    if relies_on_hints
        && request.table.conflicts == ConflictMode::LastWriteWins
        && request.adds_element()
        && core.node.time.marks().before_reset > made
    {
        return HintPolicy::Uncounted;
    }
    HintPolicy::Counted
}
