//! Fuzz targets for Paxos: the stored state of an acceptor, and schedules of a register.

#[allow(dead_code, reason = "the tests of dunlin-paxos use the rest")]
#[path = "../../../crates/core/paxos/tests/integration/model.rs"]
mod model;

use super::support::{joined, parts};
use bytes::Bytes;
use dunlin_paxos::acceptor::{accept, is_stored, prepare};
use dunlin_replication::message::ReplicaRequest;
use dunlin_replication::message::paxos::{PaxosAction, PaxosReads, PaxosRequest};
use dunlin_types::paxos::{Ballot, PaxosScope, Proposal, ReceiptId, register_key};
use dunlin_types::record::{PartitionChanges, PaxosRecord, Receipt, ReceiptOutcome};
use dunlin_types::{HostId, Key, KeyAddress, Micros, Record, RecordBytes, TableId, Token};

/// Lets each byte make one choice of the model: which node proposes, crashes, repairs or purges, what its clock shows,
/// and which message is delivered, duplicated or lost. All results must agree on one sequence of changes.
pub fn schedule(data: &[u8]) {
    assert_eq!(model::follow(data).err(), None);
}

/// Decodes up to three stored states. Merging their bytes must have the effect of the acceptor's rules, in any order.
pub fn state(data: &[u8]) {
    let states: Vec<PaxosRecord> = parts(data).take(3).filter_map(decode).collect();
    for first in &states {
        for second in &states {
            check_merge(first, second);
            check_votes(first, second);
        }
    }
    if let [a, b, c] = &states[..] {
        assert_eq!(merged(&merged(a, b), c), merged(a, &merged(b, c)), "merging must be associative");
    }
}

/// Decodes a state, and checks that a proposer which recovers its proposal stores the same again.
fn decode(bytes: &[u8]) -> Option<PaxosRecord> {
    let state = PaxosRecord::try_from(Bytes::copy_from_slice(bytes)).ok();
    let record = Record::decode_slice(bytes).ok().filter(|record| matches!(record, Record::Paxos(_)));
    assert_eq!(record, state.clone().map(Record::Paxos), "both decoders must accept the same states");
    let state = state?;
    let summary = state.summary();
    assert!(summary.accepted.ballot <= summary.promised);
    assert_eq!(state.register().is_some(), summary.has_changes());
    let view = RecordBytes::new(state.bytes().clone()).view().expect("a valid record has a view");
    assert!(
        !summary.has_changes() || view.purgeable_at().is_none(),
        "invariant P7: changes are never purged"
    );
    if let (Ok(proposal), Some((partition, scope))) = (state.proposal(), state.register()) {
        assert_eq!(PaxosRecord::accepted(&partition, &scope, &proposal).proposal(), Ok(proposal));
    }
    Some(state)
}

fn merged(first: &PaxosRecord, second: &PaxosRecord) -> PaxosRecord {
    let mut both = first.clone();
    both.merge(second);
    both
}

fn check_merge(first: &PaxosRecord, second: &PaxosRecord) {
    let both = merged(first, second);
    assert_eq!(both, merged(second, first), "merging must be commutative");
    assert_eq!(both, merged(&both, second), "merging must be idempotent");
    let mut encoded = RecordBytes::new(first.bytes().clone());
    encoded.join(&RecordBytes::new(second.bytes().clone())).expect("valid records merge");
    assert_eq!(encoded.bytes(), both.bytes(), "the engine must merge states in the same way");
    let [a, b, both] = [first, second, &both].map(PaxosRecord::summary);
    assert_eq!(both.promised, a.promised.max(b.promised));
    assert_eq!(both.accepted.rank(), a.accepted.rank().max(b.accepted.rank()));
}

/// Votes on the promise and the proposal of `request`. An acceptor stores a vote by merging the request into its state.
fn check_votes(stored: &PaxosRecord, request: &PaxosRecord) {
    let (before, wanted) = (stored.summary(), request.summary());
    let mut state = before.clone();
    if prepare(&mut state, wanted.promised, Micros(0)).is_ok() {
        assert_eq!(merged(stored, &PaxosRecord::promise(wanted.promised)).summary(), state);
    }
    let (mut state, proposal) = (before.clone(), wanted.accepted);
    // A proposer promises nothing beyond its proposal, and makes only one proposal of each rank.
    let is_request = wanted.promised == proposal.ballot && proposal.rank() != before.accepted.rank();
    if is_request && is_stored(&proposal) && accept(&mut state, proposal, Micros(0)).is_ok() {
        assert_eq!(merged(stored, request).summary(), state);
    }
}

fn ballot(round: u64) -> Ballot {
    Ballot { round, host: HostId([1; 16]) }
}

/// Returns the states in which a change is pending, committed and finished.
fn steps() -> [PaxosRecord; 3] {
    let receipt =
        |id, outcome| Receipt { id, written: Micros(7), expires: Micros(99), fingerprint: [2; 16], outcome };
    let change = PartitionChanges {
        rows: super::records().first().map(RecordBytes::from_record),
        receipts: vec![
            receipt(ReceiptId::Client([1; 16]), ReceiptOutcome::Applied),
            receipt(
                ReceiptId::Server { issued: Micros(9), nonce: 1 },
                ReceiptOutcome::Failed("error".into()),
            ),
        ],
    };
    [0, 1, 2].map(|step| {
        let [pending, committed] =
            [0, 1].map(|at| if step == at { change.clone() } else { PartitionChanges::default() });
        let proposal = Proposal {
            ballot: ballot(5),
            step,
            committed,
            pending,
            written: Micros(7),
            counter: 7,
            closed: step == 2,
        };
        PaxosRecord::accepted(
            &Key::new("key").expect("a short key"),
            &PaxosScope::Local("dc".into()),
            &proposal,
        )
    })
}

pub fn state_seeds() -> Vec<Vec<u8>> {
    let [pending, committed, closed] = steps();
    let promise = PaxosRecord::promise(ballot(6));
    let seeds = [[&pending, &committed, &closed], [&promise, &pending, &closed]];
    seeds.map(|states| joined(states.map(PaxosRecord::bytes))).into()
}

/// Returns requests to an acceptor, as seeds of `replica_message`.
pub fn requests() -> Vec<ReplicaRequest> {
    let [proposal, ..] = steps();
    let register = register_key(b"key", &PaxosScope::Global);
    let request = |action| PaxosRequest {
        at: KeyAddress { table: TableId(3), token: Token(9), key: Key::new("key").expect("a short key") },
        register,
        receipts: register,
        action,
        reads: PaxosReads { rows: [None].into(), receipts: vec![ReceiptId::Client([1; 16])], written: true },
    };
    vec![
        ReplicaRequest::Paxos(Box::new(request(PaxosAction::Prepare(ballot(5))))),
        ReplicaRequest::PaxosClose(vec![request(PaxosAction::Accept { proposal, is_recovery: false })]),
    ]
}
