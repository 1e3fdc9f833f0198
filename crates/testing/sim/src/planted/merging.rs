//! Bugs planted in the records that a replica sends after it has coordinated a write of a counter. Those of documents
//! rewrite statements, in [`super::edge`].

use crate::bug::Bug;
use dunlin_node::Node;
use dunlin_peers::message::{MergeReason, ReplicaRequest};
use dunlin_types::{Actor, DotInterval, Micros, Record, RecordBytes};

/// The bugs that need documents, or counters that need no majority.
pub(super) const BUGS: [Bug; 6] = [
    Bug::RemovalLeavesMembers,
    Bug::RemovalTakesUnseen,
    Bug::PatchAppliedAsPut,
    Bug::RunContinuedAfterRestart,
    Bug::DeletionDotInVector,
    Bug::OffsetsOmitted,
];

/// A counter above that of any dot in a run.
const LAST_COUNTER: u64 = 1 << 32;

pub(super) fn alter_request(bug: Bug, node: &Node, request: &mut ReplicaRequest) {
    let ReplicaRequest::Merge(merge) = request else { return };
    if !BUGS.contains(&bug) || merge.reason != MergeReason::Write {
        return;
    }
    let Ok(Record::Siblings(mut set)) = merge.record.decode() else { return };
    let core = node.coordinator().core();
    let own = core.dot_actor().in_table(merge.at.table);
    let is_deletion = !set.rows(Micros(0)).iter().any(|row| row.is_visible(Micros(0)));
    let through = |actor: Actor, last| DotInterval { actor, first: 1, last };

    match bug {
        // Whoever continues a run takes its own copy for the latest share.
        Bug::RunContinuedAfterRestart if !is_deletion => {
            for (dot, _) in set.writes() {
                if dot.actor.host == own.host && dot.actor.generation < own.generation {
                    set.cover(through(dot.actor, LAST_COUNTER));
                }
            }
        }
        Bug::DeletionDotInVector if !is_deletion && core.node.detached_dots.last() > 0 => {
            set.cover(through(own.non_replica_actor(), core.node.detached_dots.last()));
        }
        Bug::OffsetsOmitted if is_deletion => set.strip_data(),
        _ => return,
    }
    merge.record = RecordBytes::from_record(&Record::Siblings(set));
}
