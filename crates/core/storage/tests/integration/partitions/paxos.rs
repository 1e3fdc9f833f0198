//! The state of a Paxos register across memtables, SSTables and compactions.

use super::{PARTITION, allow_purge, cell, open};
use dunlin_storage::{Engine, ReadMode};
use dunlin_testkit::engine::EngineExt;
use dunlin_testkit::fs::MemFs;
use dunlin_types::paxos::{Ballot, PaxosScope, Proposal};
use dunlin_types::record::{PartitionChanges, PaxosRecord};
use dunlin_types::{Durability, Key, KeyRef, Record, RecordBytes};

const STATE: KeyRef<'static> = KeyRef { key: b"\0\x01p\x01", ..PARTITION };

fn ballot(round: u64) -> Ballot {
    Ballot { round, ..Ballot::NONE }
}

/// Returns a proposal that has a change at step 0 only.
fn accepted(round: u64, step: u64) -> PaxosRecord {
    let rows = (step == 0).then(|| RecordBytes::from_record(&cell(None, round)));
    let pending = PartitionChanges { rows, receipts: Vec::new() };
    let proposal = Proposal { ballot: ballot(round), step, pending, ..Proposal::default() };
    PaxosRecord::accepted(&Key::new("p").expect("a short key"), &PaxosScope::Global, &proposal)
}

fn write(engine: &Engine, state: &PaxosRecord) {
    engine.merge(STATE, &Record::Paxos(state.clone()), Durability::Synced).expect("write");
}

/// Returns the promised round, and the round and step of the proposal.
fn read(engine: &Engine, mode: ReadMode) -> Option<[u64; 3]> {
    let record = PaxosRecord::try_from(engine.read(STATE, mode).expect("read").record?).expect("a state");
    let state = record.summary();
    Some([state.promised.round, state.accepted.ballot.round, state.accepted.step])
}

#[test]
fn only_a_proposal_of_a_later_ballot_lets_a_read_skip_an_sstable() {
    let with_memtable = |state: PaxosRecord, mode| {
        let engine = open(&MemFs::new());
        write(&engine, &accepted(5, 1));
        engine.flush(None).expect("flush");
        write(&engine, &state);
        read(&engine, mode)
    };
    assert_eq!(with_memtable(PaxosRecord::promise(ballot(6)), ReadMode::Blocking), Some([6, 5, 1]));
    assert_eq!(with_memtable(accepted(5, 0), ReadMode::Blocking), Some([5, 5, 1]));
    assert_eq!(with_memtable(accepted(6, 0), ReadMode::Memory), Some([6, 6, 0]));
}

#[test]
fn state_is_purged_only_without_changes_and_after_its_promise() {
    let engine = open(&MemFs::new());
    for (state, horizon, remaining) in [
        (accepted(5, 0), 7, Some([5, 5, 0])),
        (PaxosRecord::promise(ballot(6)), 7, Some([6, 5, 0])),
        (PaxosRecord::promise(ballot(9)), 9, Some([9, 5, 0])),
        (accepted(5, 1), 9, Some([9, 5, 1])),
        (accepted(5, 1), 10, None),
    ] {
        allow_purge(&engine, horizon);
        write(&engine, &state);
        engine.flush(None).expect("flush");
        engine.compact(None).expect("compact");
        assert_eq!(read(&engine, ReadMode::Blocking), remaining);
    }
}
