//! Properties of the stored Paxos state: its encoding, its merge, and when it may be purged.

use bytes::Bytes;
use dunlin_types::paxos::{Ballot, PaxosScope, Proposal, ReceiptId, register_key};
use dunlin_types::record::raw::RecordView;
use dunlin_types::record::{
    LwwRecord, Origin, PartitionChanges, PaxosRecord, RawBundle, Receipt, ReceiptOutcome,
};
use dunlin_types::{HostId, Key, Micros, Record, RecordBytes, RecordValue};
use proptest::prelude::*;
use proptest::{collection, option, sample};

/// Few values give ties. These sort differently as little-endian bytes and as varints.
fn number() -> impl Strategy<Value = u64> {
    sample::select(vec![1, 255, 256, u64::MAX])
}

fn ballot() -> impl Strategy<Value = Ballot> {
    (number(), 1..3u8).prop_map(|(round, host)| Ballot { round, host: HostId([host; 16]) })
}

fn deletion(written: u64) -> RecordBytes {
    let value = RecordValue { written: Micros(written), expires: None, data: None };
    RecordBytes::from_record(&Record::Latest(LwwRecord::new(Origin::Client, value)))
}

fn changes() -> BoxedStrategy<PartitionChanges> {
    use ReceiptOutcome::{Applied, Failed, NotApplied};
    let server = (number(), number()).prop_map(|(at, nonce)| ReceiptId::Server { issued: Micros(at), nonce });
    let id = prop_oneof![any::<[u8; 16]>().prop_map(ReceiptId::Client), server];
    let outcome =
        sample::select(vec![Applied, NotApplied(None), NotApplied(Some("".into())), Failed("e".into())]);
    let receipt = |(id, (written, outcome))| Receipt {
        id,
        written: Micros(written),
        expires: Micros(300),
        fingerprint: [7; 16],
        outcome,
    };
    let some = (option::of(number()), collection::btree_map(id, (number(), outcome), 0..4));
    let some = some.prop_map(move |(rows, receipts)| PartitionChanges {
        rows: rows.map(deletion),
        receipts: receipts.into_iter().map(receipt).collect(),
    });
    prop_oneof![Just(PartitionChanges::default()), some].boxed()
}

prop_compose! {
    fn proposal()(ballot in ballot(), step in number(), committed in changes(), pending in changes(),
                  written in number(), counter in number(), closed in any::<bool>()) -> Proposal<PartitionChanges> {
        Proposal { ballot, step, committed, pending, written: Micros(written), counter, closed }
    }
}

fn register() -> (Key, PaxosScope) {
    (Key::new("k").unwrap(), PaxosScope::Local("dc".into()))
}

fn accepted(proposal: &Proposal<PartitionChanges>) -> PaxosRecord {
    PaxosRecord::accepted(&register().0, &register().1, proposal)
}

fn state() -> impl Strategy<Value = PaxosRecord> {
    (ballot(), option::weighted(0.8, proposal())).prop_map(|(promised, proposal)| {
        merged(&PaxosRecord::promise(promised), &proposal.as_ref().map(accepted).unwrap_or_default())
    })
}

fn encoded(state: &PaxosRecord) -> RecordBytes {
    RecordBytes::from_record(&Record::Paxos(state.clone()))
}

/// Merges two states, and checks that the storage engine's merge of their bytes agrees.
fn merged(a: &PaxosRecord, b: &PaxosRecord) -> PaxosRecord {
    let (mut record, mut raw) = (Record::Paxos(a.clone()), encoded(a));
    record.merge(&Record::Paxos(b.clone()));
    raw.join(&encoded(b)).unwrap();
    assert_eq!(raw.decode(), Ok(record));
    PaxosRecord::try_from(raw.bytes().clone()).unwrap()
}

proptest! {
    #[test]
    fn merge_is_commutative_associative_and_idempotent(a in state(), b in state(), c in state()) {
        prop_assert_eq!(merged(&a, &b), merged(&b, &a));
        prop_assert_eq!(merged(&merged(&a, &b), &c), merged(&a, &merged(&b, &c)));
        prop_assert_eq!(merged(&a, &a), a);
    }

    #[test]
    fn merge_keeps_the_higher_promise_and_proposal(a in state(), b in state()) {
        let both = merged(&a, &b);
        let [a, b, both] = [&a, &b, &both].map(PaxosRecord::summary);
        prop_assert_eq!(both.promised, a.promised.max(b.promised));
        prop_assert_eq!(both.accepted.rank(), a.accepted.rank().max(b.accepted.rank()));
        prop_assert!([a.accepted, b.accepted].contains(&both.accepted));
    }

    #[test]
    fn proposal_round_trips_whatever_the_order_of_its_receipts(proposal in proposal()) {
        let mut reordered = proposal.clone();
        reordered.pending.receipts.splice(..0, proposal.pending.receipts.iter().rev().cloned());
        let record = accepted(&reordered);
        prop_assert_eq!(record.register(), proposal.has_changes().then(register));
        prop_assert_eq!(record.proposal(), Ok(proposal));
    }

    #[test]
    fn only_a_state_without_changes_is_a_tombstone(state in state()) {
        let deleted = (!state.summary().has_changes()).then(|| state.summary().latest_time());
        prop_assert_eq!(state.oldest_change().is_none(), deleted.is_some());
        prop_assert_eq!(*state.checked().view(), encoded(&state).view().unwrap());
        let (view, record) = (encoded(&state).view().unwrap(), Record::Paxos(state));
        prop_assert_eq!([view.purgeable_at(), view.oldest_deletion, record.with_checked(|record| record.view().oldest_deletion).unwrap()], [deleted; 3]);
        prop_assert_eq!([view.tombstone, record.is_tombstone()], [deleted.is_some(); 2]);
        prop_assert_eq!(view.written_max, record.written_max());
    }

    #[test]
    fn receipt_is_stored_under_its_key_and_not_before_its_id(proposal in proposal()) {
        let (record, key) = (accepted(&proposal), register_key(b"k", &PaxosScope::Global));
        let bundle = RawBundle::parse(record.summary().accepted.pending.receipts).unwrap_or_default();
        for Receipt { id, .. } in &proposal.pending.receipts {
            let stored = bundle.get(key.receipt(id).strip_prefix(&key.prefix()).unwrap()).unwrap();
            prop_assert!(Some(RecordView::parse(stored).unwrap().written_max) >= id.issued());
        }
    }

    #[test]
    fn corrupt_state_is_rejected_or_usable(state in state(), at: sample::Index, byte: u8, truncates: bool) {
        let mut bytes = state.bytes().to_vec();
        let at = at.index(bytes.len());
        if truncates { bytes.truncate(at) } else { bytes[at] = byte }
        let corrupt = RecordBytes::new(bytes.into());
        prop_assert_eq!(corrupt.check().is_ok(), corrupt.decode().is_ok());
        let _ = encoded(&state).join(&corrupt);
        if let Ok(Record::Paxos(other)) = corrupt.decode() {
            let _ = (other.proposal(), other.oldest_change(), merged(&state, &other));
        }
    }
}

#[test]
fn encoding_is_as_documented() {
    let id = ReceiptId::Server { issued: Micros(9), nonce: 2 };
    let (written, outcome) = (Micros(4), ReceiptOutcome::Applied);
    let receipts = vec![Receipt { id, written, expires: Micros(99), fingerprint: [7; 16], outcome }];
    let pending = PartitionChanges { rows: Some(RecordBytes::new(Bytes::from_static(b"row"))), receipts };
    let ballot = Ballot { round: 258, host: HostId([1; 16]) };
    let proposal = Proposal { ballot, step: 3, pending, written, counter: 5, ..Proposal::default() };

    let ballot = [&258u64.to_be_bytes()[..], &[1; 16]].concat();
    let suffix = [&[2, 1][..], &9u64.to_be_bytes(), &2u64.to_be_bytes()].concat();
    let receipt = [&[2][..], &[0; 16], &[3, 9, 99, 19, 1, 5], &[7; 16], &[0]].concat();
    let bundle = [&[5, 18][..], &suffix, &[40], &receipt, &[0, 0]].concat();
    let header = [&[6][..], &ballot, &ballot, &3u64.to_be_bytes(), &[4, 5, 0]].concat();
    let expected = [&header[..], b"\0\0\x03row", &[63], &bundle, b"\x01k\x02dc"].concat();
    assert_eq!(accepted(&proposal).bytes(), &expected);

    let hash = blake3::hash(b"\0\0\0\0\0\0\0\x02dck");
    assert_eq!(
        register_key(b"k", &register().1).state()[..],
        [&[0, 16], &hash.as_bytes()[..16], &[1]].concat()
    );
}
