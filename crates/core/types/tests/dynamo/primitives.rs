//! Tests of the small types: ids, tokens, levels, clocks, ballots, changes, predicates and stripes.

use dunlin_types::cluster_time::LEASE_ERROR_MAX;
use dunlin_types::filter::{IndexPredicate, ValueTest};
use dunlin_types::mutation::{Cells, ChangeKind, ElementChange, ElementOperation};
use dunlin_types::paxos::{Ballot, PaxosScope};
use dunlin_types::schema::{IndexId, Similarity};
use dunlin_types::striped::{STRIPES, Striped};
use dunlin_types::{Consistency, HlcClock, Micros, SerialConsistency, TableId, Token};

#[test]
fn table_and_index_ids_are_shown_as_sixteen_hex_digits() {
    assert_eq!([TableId(0xab).to_string(), IndexId(0xab).to_string()], ["00000000000000ab"; 2]);
}

#[test]
fn signed_tokens_keep_their_order() {
    assert_eq!([0, 1 << 63, u64::MAX].map(|token| Token(token).signed()), [i64::MIN, 0, i64::MAX]);
}

#[test]
fn serial_level_is_parsed_in_any_case_and_needs_the_quorum_of_its_scope() {
    let quorum = |name: &str| name.parse().ok().map(SerialConsistency::quorum);
    assert_eq!(
        ["SERIAL", "local_serial", "ONE"].map(quorum),
        [Some(Consistency::Quorum), Some(Consistency::LocalQuorum), None]
    );
}

#[test]
fn clock_is_behind_only_timestamps_after_its_latest() {
    let clock = HlcClock::default();
    clock.tick(Micros(5));
    assert_eq!([4, 5, 6].map(|other| clock.is_behind(Micros(other))), [false, false, true]);
}

#[test]
fn tick_after_exceeds_a_timestamp_that_equals_the_wall_clock() {
    assert_eq!(HlcClock::default().tick_after(Micros(5), Micros(5)), Micros(6));
}

#[test]
fn ballot_is_ahead_only_beyond_the_error_of_clocks() {
    let ballot = Ballot { round: Micros(5).after(LEASE_ERROR_MAX).0, ..Ballot::NONE };
    assert!(ballot.is_ahead_of(Micros(4)) && !ballot.is_ahead_of(Micros(5)));
}

#[test]
fn part_id_depends_on_the_request_and_the_scope() {
    let id = PaxosScope::Global.part_id([1; 16]);
    assert_ne!(id, PaxosScope::Global.part_id([2; 16]));
    assert_ne!(id, PaxosScope::Local("east".into()).part_id([1; 16]));
}

#[test]
fn deletion_of_an_element_is_a_change_that_adds_nothing() {
    let [set, delete] = [Some("abc".into()), None].map(|data| ElementChange {
        column: 1,
        operation: ElementOperation::Set { path: "pq".into(), data },
    });
    assert_eq!((set.size(), delete.size()), (5, 2));
    let writes = [vec![set], vec![delete], vec![]].map(|elements| ChangeKind::Write {
        row: "".into(),
        cells: Cells::new(),
        elements,
    });
    assert_eq!(writes.each_ref().map(ChangeKind::adds_element), [true, false, false]);
    assert_eq!(writes.each_ref().map(ChangeKind::is_empty), [false, false, true]);
}

#[test]
fn only_a_similarity_search_is_ranked() {
    let is_ranked = |test| IndexPredicate { index: IndexId(1), column: 1, tests: vec![test] }.is_ranked();
    assert!(is_ranked(ValueTest::Similar {
        similarity: Similarity::Cosine,
        vector: "".into(),
        threshold: None
    }));
    assert!(!is_ranked(ValueTest::Contains("".into())));
}

#[test]
fn index_of_a_stripe_wraps_around() {
    let striped = Striped::<u8>::default();
    let position = |index| striped.iter().position(|stripe| std::ptr::eq(stripe, striped.get(index)));
    assert_eq!([1, STRIPES + 2].map(position), [Some(1), Some(2)]);
}
