//! Bugs planted in the messages that carry partial writes and renewals.

use crate::bug::Bug;
use dunlin_peers::message::{ReplicaRequest, ReplicaResponse};
use dunlin_replication::write::is_paxos;
use dunlin_types::record::SiblingSet;
use dunlin_types::record::row::Row;
use dunlin_types::{Dot, Micros, Record, RecordBytes};

/// The bugs that need the table of places.
pub(super) const BUGS: [Bug; 6] = [
    Bug::PartialSentAlone,
    Bug::PartialJoinsContext,
    Bug::CellsInherited,
    Bug::RemovalByTime,
    Bug::RenewalTakesDot,
    Bug::WholeContextReturned,
];

pub(super) fn alter_request(bug: Bug, request: &mut ReplicaRequest) {
    match (bug, request) {
        (Bug::PartialJoinsContext, ReplicaRequest::Coordinate(write, _)) => {
            for row in &mut write.rows {
                row.is_rewrite = row.context.is_some();
            }
        }
        (Bug::RemovalByTime, ReplicaRequest::Coordinate(write, _)) => {
            for row in write.rows.iter_mut().filter(|row| row.is_partial) {
                row.context = None;
            }
        }
        (_, ReplicaRequest::Merge(merge)) if BUGS.contains(&bug) => _ = alter_record(bug, &mut merge.record),
        _ => {}
    }
}

pub(super) fn alter_response(bug: Bug, response: &mut ReplicaResponse) {
    if let (Bug::WholeContextReturned, ReplicaResponse::Coordinated(Ok(outcome))) = (bug, response) {
        for interval in outcome.context.intervals().to_vec() {
            outcome.context.advance(interval.actor, interval.last);
        }
    }
}

/// Alters a record with a cell map, according to its latest write.
fn alter_record(bug: Bug, record: &mut RecordBytes) -> Option<()> {
    let Ok(Record::Siblings(mut set)) = record.decode() else { return None };
    let (dot, written) =
        set.writes().into_iter().max_by_key(|write| write.1).filter(|_| set.has_cell_map())?;
    match (bug, is_paxos(dot.actor)) {
        (Bug::PartialSentAlone, _) => set.supersede(|other| other != dot),
        (Bug::CellsInherited, false) | (Bug::RenewalTakesDot, true) => {
            // Copies of one write must be equal, so the copy is that of another actor.
            let copy = Dot { actor: dot.actor.batch_actor().non_replica_actor(), ..dot };
            let row = Row::reduce(set.rows(Micros(0)), Micros(0)).to_value(written, copy.actor.host);
            set = SiblingSet::detached(set.seen(), copy, row);
        }
        _ => return None,
    }
    *record = RecordBytes::from_record(&Record::Siblings(set));
    Some(())
}
