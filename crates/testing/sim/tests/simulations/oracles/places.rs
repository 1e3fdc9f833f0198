//! Histories of one place: the rule, and what contexts and renewals change about it.

use dunlin_check::oracle::{Rule, TableMode, WriteOutcome};
use dunlin_sim::oracle::ElementAssumptions;
use dunlin_sim::oracle::places::*;

const TERMS: ElementAssumptions = ElementAssumptions {
    mode: TableMode::Siblings,
    is_durable: true,
    sloppy: false,
    in_real_time: true,
    clocks_apart: 0,
    write_duration_max: u64::MAX,
};
const A: Place = Place::Column('a');

/// Verdicts on a read without and with the cell of the first write.
type Verdicts = [Option<Rule>; 2];
const PRESENT: Verdicts = [Some(Rule::ELEMENT_LOST), None];
const ABSENT: Verdicts = [None, Some(Rule::ELEMENT_RESURRECTED)];
const EITHER: Verdicts = [None, None];

/// Returns an upsert that changes these places without setting any, and is acknowledged 5 ns after it began.
fn removal(invoked: u64, changes: &[Place]) -> PlacedWrite {
    let outcome = WriteOutcome::Acknowledged(invoked + 5);
    PlacedWrite { row: 0, sets: Vec::new(), changes: changes.into(), seen: None, ttl: None, invoked, outcome }
}

fn verdicts(ttl: Option<u64>, later: &[PlacedWrite]) -> Verdicts {
    let writes = [&[PlacedWrite { sets: vec![A], ttl, ..removal(10, &[A]) }], later].concat();
    [[].into(), [(0, A)].into()].map(|cells| {
        let read = PlacedRead { row: 0, cells, invoked: 100, completed: 110, is_converged: false };
        let history = PlaceHistory { writes: writes.clone(), reads: vec![read] };
        check_places(&history, TERMS).first().map(|violation| violation.rule)
    })
}

#[test]
fn upsert_removes_what_was_acknowledged_before_it_in_its_places() {
    assert_eq!(verdicts(None, &[removal(30, &[A])]), ABSENT);
    assert_eq!(verdicts(None, &[removal(12, &[A])]), EITHER);
    assert_eq!(verdicts(None, &[removal(1, &[A])]), PRESENT);
    assert_eq!(verdicts(None, &[removal(30, &[Place::Column('b')])]), PRESENT);
}

#[test]
fn write_with_a_context_removes_exactly_what_that_has_shown() {
    let with =
        |cells| PlacedWrite { seen: Some(SeenCells { cells, may_cover_until: 0 }), ..removal(30, &[A]) };
    assert_eq!(verdicts(None, &[with([(0, A)].into())]), ABSENT);
    assert_eq!(verdicts(None, &[with([].into())]), PRESENT);
    assert_eq!(
        verdicts(None, &[with([(0, A)].into()), removal(32, &[])]),
        ABSENT,
        "a renewal restores nothing"
    );
}

#[test]
fn latest_renewal_before_the_expiry_decides() {
    assert_eq!(verdicts(Some(40), &[]), EITHER);
    assert_eq!(verdicts(Some(40), &[removal(30, &[])]), PRESENT);
    assert_eq!(verdicts(Some(40), &[removal(60, &[])]), EITHER);
    assert_eq!(verdicts(None, &[PlacedWrite { ttl: Some(5), ..removal(30, &[]) }]), EITHER);
}
