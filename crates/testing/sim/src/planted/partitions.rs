//! Bugs planted in the internode messages of tables with clustering columns.

use crate::bug::Bug;
use bytes::Bytes;
use dunlin_peers::message::repair::{RepairPurpose, RepairRequest, RepairResponse};
use dunlin_peers::message::{MergeReason, ReplicaRequest, ReplicaResponse};
use dunlin_testkit::executor::WALL_START_MICROS;
use dunlin_types::partition::Cut;
use dunlin_types::record::Bundle;
use dunlin_types::{Micros, Record, RecordBytes};

/// Alters a request before it is sent.
pub fn alter_request(bug: Bug, request: &mut ReplicaRequest) {
    match (bug, request) {
        (Bug::BundleTruncated, ReplicaRequest::Merge(merge)) if merge.reason != MergeReason::Repair => {
            alter_bundle(&mut merge.record, |members, _| members.truncate(2));
        }
        // The caller has lost data, and would reject its own request with any other purpose.
        (
            Bug::OldCellsKept,
            ReplicaRequest::Repair(RepairRequest::Fetch {
                purpose: purpose @ RepairPurpose::Preview, ..
            }),
        ) => *purpose = RepairPurpose::Resync,
        (Bug::LateRangeTombstonesUnsent, ReplicaRequest::Repair(RepairRequest::Store { entries, .. })) => {
            entries.retain(|entry| !is_backdated_range(&entry.record));
        }
        _ => {}
    }
}

/// Alters a response before the caller sees it.
pub fn alter_response(bug: Bug, response: &mut ReplicaResponse) {
    match (bug, response) {
        (Bug::CutIgnored, ReplicaResponse::Record(Some(record))) => {
            alter_bundle(record, |_, cut| *cut = None)
        }
        (Bug::SliceOmitsRangeTombstones, ReplicaResponse::Record(Some(record))) => {
            alter_bundle(record, |members, _| {
                members.retain(|member| !matches!(member.1, Record::RangeTombstones(_)))
            });
        }
        (
            Bug::LateRangeTombstonesUnsent,
            ReplicaResponse::Repair(RepairResponse::Records { entries, .. }),
        ) => {
            entries.retain(|entry| !is_backdated_range(&entry.record));
        }
        (Bug::ChunkRepairSendsAll, ReplicaResponse::Repair(RepairResponse::Lists { lists, .. })) => {
            lists.iter_mut().for_each(Vec::clear);
        }
        _ => {}
    }
}

/// Returns whether the bug makes a peer seem to have the caller's data. The caller then executes the request
/// itself too, for [`mix_responses`].
pub fn needs_own_response(bug: Bug, request: &ReplicaRequest) -> bool {
    let ReplicaRequest::Repair(request) = request else {
        return matches!(
            (bug, request),
            (Bug::SilentReplicaUnasked, ReplicaRequest::ScanStep(_))
                | (Bug::SilentIndexReplicaUnasked, ReplicaRequest::IndexStep(_))
        );
    };
    matches!(
        (bug, request),
        (Bug::ChunkSumsEqual, RepairRequest::Chunks { .. })
            | (Bug::OldCellsKept, RepairRequest::Fetch { purpose: RepairPurpose::Resync, .. })
    )
}

/// Replaces the peer's chunks or scan digest with the caller's own, or adds the caller's candidates to the peer's,
/// or the caller's cells to the rows that the peer has.
pub fn mix_responses(theirs: &mut ReplicaResponse, own: ReplicaResponse) {
    if let (ReplicaResponse::ScanStep(theirs), ReplicaResponse::ScanStep(own)) = (&mut *theirs, &own) {
        let mut parts = own.parts.clone();
        for part in &mut parts {
            if let Some(their) = theirs.parts.iter_mut().find(|their| their.first == part.first) {
                part.batch = their.batch.take();
            }
        }
        theirs.parts = parts;
    }
    if let (ReplicaResponse::IndexStep(theirs), ReplicaResponse::IndexStep(own)) = (&mut *theirs, &own) {
        theirs.candidates.extend(own.candidates.iter().cloned());
        theirs.candidates.sort_by_key(|row| (row.token, row.key.clone()));
        theirs.candidates.dedup_by_key(|row| row.key.clone());
    }
    let (ReplicaResponse::Repair(theirs), ReplicaResponse::Repair(own)) = (theirs, own) else { return };
    match (theirs, own) {
        (RepairResponse::Chunks(theirs), RepairResponse::Chunks(own)) => *theirs = own,
        (RepairResponse::Records { entries, .. }, RepairResponse::Records { entries: own, .. }) => {
            for entry in entries {
                let own = own.iter().find(|own| own.key == entry.key).map(|own| own.record.decode());
                if let (Ok(mut record), Some(Ok(own))) = (entry.record.decode(), own) {
                    record.merge(&own);
                    entry.record = RecordBytes::from_record(&record);
                }
            }
        }
        _ => {}
    }
}

/// Changes the members and the cut of a record, if it is a bundle.
fn alter_bundle(record: &mut RecordBytes, alter: impl FnOnce(&mut Vec<(Bytes, Record)>, &mut Option<Cut>)) {
    let Ok(Record::Bundle(bundle)) = record.decode() else { return };
    let (mut cut, mut members) = (bundle.cut().cloned(), bundle.into_members());
    alter(&mut members, &mut cut);
    *record = RecordBytes::from_record(&Record::Bundle(Bundle::new(members, cut)));
}

fn is_backdated_range(record: &RecordBytes) -> bool {
    let start = Some(Micros(WALL_START_MICROS));
    matches!(record.decode(), Ok(Record::RangeTombstones(ranges)) if ranges.written_max() < start)
}
