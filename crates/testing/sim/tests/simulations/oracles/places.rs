//! Histories of one place: the rule, and what contexts, renewals, levels and earlier reads change about it.

use dunlin_check::oracle::{CheckAssumptions, Rule, TableMode, WriteOutcome};
use dunlin_sim::oracle::places::*;
use dunlin_types::Consistency::{All, One, Quorum};

pub const TERMS: CheckAssumptions = CheckAssumptions {
    mode: TableMode::Siblings,
    copies: [3, 0],
    disks_lost: 0,
    sloppy: false,
    in_real_time: true,
    clocks_apart: 0,
    fixed_replicas: true,
};
const A: Place = Place::Column('a');

/// Verdicts on a read without and with the cell of the first write.
type Verdicts = [Option<Rule>; 2];
const PRESENT: Verdicts = [Some(Rule::ELEMENT_LOST), None];
const ABSENT: Verdicts = [None, Some(Rule::ELEMENT_RESURRECTED)];
const EITHER: Verdicts = [None, None];

/// Returns an upsert that changes these places without setting any, and is acknowledged 5 ns after it began.
pub fn upsert(invoked: u64, changes: &[Place]) -> PlacedWrite {
    let outcome = WriteOutcome::Acknowledged(invoked + 5);
    PlacedWrite { outcome, ..PlacedWrite::new(0, Vec::new(), changes.into(), invoked) }
}

/// Returns a read at QUORUM that takes 10 ns.
pub fn read(invoked: u64, cells: &[PlacedCell]) -> PlacedRead {
    let (cells, documents) = (cells.iter().copied().collect(), Vec::new());
    PlacedRead {
        row: 0,
        cells,
        documents,
        level: (Quorum, 0),
        invoked,
        completed: invoked + 10,
        is_converged: false,
    }
}

fn verdict(writes: &[PlacedWrite], reads: &[PlacedRead]) -> Option<Rule> {
    let history = PlaceHistory { writes: writes.into(), reads: reads.into() };
    check_places(&history, TERMS).first().map(|violation| violation.rule)
}

fn verdicts(ttl: Option<u64>, later: &[PlacedWrite]) -> Verdicts {
    let writes = [&[PlacedWrite { sets: vec![A], ttl, ..upsert(10, &[A]) }], later].concat();
    [&[][..], &[(0, A)]].map(|cells| verdict(&writes, &[read(100, cells)]))
}

#[test]
fn upsert_removes_what_was_acknowledged_before_it_in_its_places() {
    assert_eq!(verdicts(None, &[upsert(30, &[A])]), ABSENT);
    assert_eq!(verdicts(None, &[upsert(12, &[A])]), EITHER);
    assert_eq!(verdicts(None, &[upsert(1, &[A])]), PRESENT);
    assert_eq!(verdicts(None, &[upsert(30, &[Place::Column('b')])]), PRESENT);
}

#[test]
fn write_with_a_context_removes_exactly_what_that_has_shown() {
    let with =
        |cells| PlacedWrite { seen: Some(SeenCells { cells, may_cover_until: 0 }), ..upsert(30, &[A]) };
    assert_eq!(verdicts(None, &[with([(0, A)].into())]), ABSENT);
    assert_eq!(verdicts(None, &[with([].into())]), PRESENT);
    assert_eq!(
        verdicts(None, &[with([(0, A)].into()), upsert(32, &[])]),
        ABSENT,
        "a renewal restores nothing"
    );
}

#[test]
fn latest_renewal_before_the_expiry_decides() {
    assert_eq!(verdicts(Some(40), &[]), EITHER);
    assert_eq!(verdicts(Some(40), &[upsert(30, &[])]), PRESENT);
    assert_eq!(verdicts(Some(40), &[upsert(60, &[])]), EITHER);
    assert_eq!(verdicts(None, &[PlacedWrite { ttl: Some(5), ..upsert(30, &[]) }]), EITHER);
}

#[test]
fn only_overlapping_levels_must_see_each_other() {
    assert_eq!(verdicts(None, &[PlacedWrite { level: (One, 0), ..upsert(30, &[A]) }]), EITHER);
    assert_eq!(verdicts(None, &[PlacedWrite { level: (All, 0), ..upsert(30, &[A]) }]), ABSENT);

    let weak = [PlacedWrite { sets: vec![A], level: (One, 0), ..upsert(10, &[A]) }];
    assert_eq!(verdict(&weak, &[read(100, &[])]), None);
    assert_eq!(
        verdict(&weak, &[PlacedRead { is_converged: true, ..read(100, &[]) }]),
        Some(Rule::ELEMENT_LOST)
    );
}

#[test]
fn write_with_an_unknown_outcome_is_atomic_and_a_rejected_one_is_absent() {
    let b = Place::Column('b');
    let unknown = PlacedWrite::new(0, vec![A, b], vec![A, b], 10);
    let rejected = PlacedWrite { outcome: WriteOutcome::NotApplied, ..unknown.clone() };
    let (unknown, both) = ([unknown], [read(100, &[(0, A), (0, b)])]);
    assert_eq!(verdict(&unknown, &[read(100, &[])]), None);
    assert_eq!(verdict(&unknown, &both), None);
    assert_eq!(verdict(&unknown, &[read(100, &[(0, A)])]), Some(Rule::ELEMENT_LOST));
    assert_eq!(verdict(&[rejected], &both), Some(Rule::UNWRITTEN_VALUE));
}

#[test]
fn quorum_reads_never_go_back() {
    let writes = [PlacedWrite::new(0, vec![A], vec![A], 10), PlacedWrite::new(0, Vec::new(), vec![A], 12)];
    let reads = [read(100, &[(0, A)]), read(200, &[]), read(300, &[(0, A)])];
    assert_eq!(verdict(&writes[..1], &reads[..2]), Some(Rule::ELEMENT_LOST));
    assert_eq!(verdict(&writes, &reads[..2]), None);
    assert_eq!(verdict(&writes, &reads[1..]), None);
    assert_eq!(verdict(&writes, &reads), Some(Rule::ELEMENT_RESURRECTED));
}
