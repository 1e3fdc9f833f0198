//! Reports the backdated writes to ranges that are not trusted, so that their resynchronisation does not delete them.

use crate::core::ReplicationCore;
use crate::message::hints::Hint;
use crate::message::{MergeReason, MergeRequest};
use dunlin_ranges::{BackdatedWrite, RangeEvent};
use dunlin_types::{Micros, Record, RecordBytes, TokenRange};

/// Takes note of a client's write or a restored record, before it is merged. Costs one atomic load while the node trusts
/// all its data.
#[inline]
pub fn note_write(core: &ReplicationCore, write: &MergeRequest) {
    let at = &write.at;
    if !core.node.ranges.may_serve(at.table, TokenRange::single(at.token)) {
        note_untrusted(core, write);
    }
}

/// Like [`note_write`], for a hint whose encoded record is `record`.
pub fn note_hint(core: &ReplicationCore, hint: &Hint, record: &RecordBytes) {
    if !core.node.ranges.may_serve(hint.at.table, TokenRange::single(hint.at.token)) {
        note_untrusted(core, &MergeRequest::repair(hint.at.clone(), record.clone(), hint.created));
    }
}

#[cold]
fn note_untrusted(core: &ReplicationCore, write: &MergeRequest) {
    let at = write.at.borrowed();
    let record = &write.record;
    let before = core.backdated_before(write.made);
    let note = |key: &[u8], row: &Record| {
        let mut times = write_times(row);
        times.dedup();
        for written in times.into_iter().filter(|written| *written < before) {
            core.node
                .ranges
                .apply(at.table, RangeEvent::Backdated(BackdatedWrite::new(at.token, key, written)));
        }
    };

    // Siblings have no client timestamps. Their old values are copies of what other replicas have, unless restored.
    if !record.is_last_write_wins() && write.reason != MergeReason::Restore {
        return;
    }
    match record.decode() {
        Ok(Record::Bundle(bundle)) => {
            for (suffix, row) in bundle.members() {
                note(&[at.key, &suffix[..]].concat(), row);
            }
        }
        Ok(row) => note(at.key, &row),
        // The store rejects it.
        Err(_) => {}
    }
}

/// Returns the write time of each sibling or cell of one row.
pub fn write_times(record: &Record) -> Vec<Micros> {
    match record {
        Record::Siblings(set) => set.writes().into_iter().map(|(_, written)| written).collect(),
        Record::Latest(latest) => {
            latest.to_row().unwrap_or_default().cells().iter().map(|cell| cell.value.written).collect()
        }
        Record::RangeTombstones(_) | Record::Bundle(_) | Record::Paxos(_) => Vec::new(),
    }
}
