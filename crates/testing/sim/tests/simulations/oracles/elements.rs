//! Hand-written histories of one row: each rule, and each exception to it.

use ElementEffect::{Assign, DeleteColumn, DeleteRow, Put, Remove, RemoveIfRead};
use dunlin_check::oracle::{Rule, TableMode, WriteId, WriteOutcome};
use dunlin_sim::oracle::*;

const LATEST: ElementAssumptions = ElementAssumptions {
    mode: TableMode::LastWriteWins,
    is_durable: true,
    sloppy: false,
    in_real_time: true,
    clocks_apart: 0,
    write_duration_max: 50,
};
const SIBLINGS: ElementAssumptions = ElementAssumptions { mode: TableMode::Siblings, ..LATEST };
const X: ElementAddress = ElementAddress { column: 'm', path: 0 };
const Y: ElementAddress = ElementAddress { column: 'm', path: 1 };

/// Verdicts on a result without and with an element.
type Verdicts = [Option<Rule>; 2];
const PRESENT: Verdicts = [Some(Rule::ELEMENT_LOST), None];
const ABSENT: Verdicts = [None, Some(Rule::ELEMENT_RESURRECTED)];
const EITHER: Verdicts = [None, None];

/// Returns a write that is acknowledged 5 ns after it began.
fn write(invoked: u64, change: ElementEffect) -> ElementWrite {
    let outcome = WriteOutcome::Acknowledged(invoked + 5);
    ElementWrite { row: 0, change, timestamp: None, ttl: None, is_retried: false, invoked, outcome }
}

fn rows(siblings: &[&[WriteId]]) -> ElementResult {
    let row = |ids: &&[WriteId]| ElementRow { row: 0, elements: ids.iter().map(|id| ('m', *id)).collect() };
    ElementResult::Rows(siblings.iter().map(row).collect())
}

/// Returns a query from time 100 to 110, for the rows that contain all of `wanted`.
fn query(wanted: &[WriteId], result: ElementResult) -> ElementRead {
    let filter = wanted.iter().map(|id| ElementCondition { column: 'm', values: *id..=*id }).collect();
    ElementRead { rows: 0..2, filter, invoked: 100, completed: 110, is_converged: false, result }
}

fn verdict(terms: ElementAssumptions, writes: &[ElementWrite], read: ElementRead) -> Option<Rule> {
    let history = ElementHistory { writes: writes.to_vec(), reads: vec![read] };
    check_elements(&history, terms).first().map(|violation| violation.rule)
}

/// Returns the verdicts about the element of the first write, if those of all others are present.
fn first_element(terms: ElementAssumptions, writes: &[ElementWrite]) -> Verdicts {
    let all: Vec<_> = (0..writes.len()).filter(|id| writes[*id].change.added().is_some()).collect();
    [&all[1..], &all[..]].map(|ids| verdict(terms, writes, query(&[], rows(&[ids]))))
}

#[test]
fn a_deletion_removes_the_earlier_elements_that_it_covers() {
    for terms in [LATEST, SIBLINGS] {
        let with = |other| first_element(terms, &[write(20, Put(X)), other]);
        for change in [Remove(X), RemoveIfRead(X), Assign(Y), DeleteColumn('m'), DeleteRow] {
            let found = [10, 15, 25, 30, 95].map(|at| with(write(at, change)));
            assert_eq!(found, [PRESENT, EITHER, EITHER, ABSENT, EITHER], "{change:?}");
        }
        for change in [Put(Y), Remove(Y), DeleteColumn('s')] {
            assert_eq!(with(write(30, change)), PRESENT, "{change:?}");
        }
        assert_eq!(with(write(111, DeleteRow)), PRESENT);
        assert_eq!(with(ElementWrite { row: 1, ..write(30, DeleteRow) }), PRESENT);
    }
}

#[test]
fn unknown_and_slow_writes_may_take_effect_at_any_time_or_never() {
    let put = write(20, Put(X));
    for outcome in [WriteOutcome::Unknown, WriteOutcome::Acknowledged(90)] {
        assert_eq!(first_element(LATEST, &[ElementWrite { outcome, ..put }]), EITHER);
        assert_eq!(first_element(LATEST, &[ElementWrite { outcome, ..put }, write(92, DeleteRow)]), EITHER);
        for at in [0, 30] {
            assert_eq!(
                first_element(LATEST, &[put, ElementWrite { outcome, ..write(at, DeleteRow) }]),
                EITHER
            );
        }
    }
    let outcome = WriteOutcome::NotApplied;
    assert_eq!(first_element(LATEST, &[put, ElementWrite { outcome, ..write(30, DeleteRow) }]), PRESENT);
    assert_eq!(
        first_element(LATEST, &[ElementWrite { outcome, ..put }]),
        [None, Some(Rule::UNWRITTEN_VALUE)]
    );
}

#[test]
fn only_timestamps_order_writes_after_a_disk_was_lost() {
    let terms = ElementAssumptions { in_real_time: false, ..LATEST };
    let stamped = |at, change| ElementWrite { timestamp: Some(at), ..write(at, change) };
    assert_eq!(first_element(terms, &[write(20, Put(X)), write(30, DeleteRow)]), EITHER);
    assert_eq!(first_element(terms, &[stamped(20, Put(X)), stamped(21, DeleteRow)]), ABSENT);
    assert_eq!(first_element(terms, &[stamped(20, Put(X)), stamped(19, DeleteRow)]), PRESENT);
    assert_eq!(first_element(terms, &[stamped(20, Put(X)), stamped(30, RemoveIfRead(X))]), EITHER);
    assert_eq!(
        first_element(ElementAssumptions { is_durable: false, ..terms }, &[write(20, Put(X))]),
        EITHER
    );
}

#[test]
fn sloppy_writes_are_required_only_after_convergence() {
    let (terms, writes) = (ElementAssumptions { sloppy: true, ..LATEST }, [write(20, Put(X))]);
    assert_eq!(first_element(terms, &writes), EITHER);
    let last = ElementRead { is_converged: true, ..query(&[], rows(&[])) };
    assert_eq!(verdict(terms, &writes, last), Some(Rule::ELEMENT_LOST));
}

#[test]
fn no_sibling_keeps_an_element_after_a_write_that_has_seen_it() {
    let put = write(20, Put(X));
    for writes in [&[put, write(30, Put(X))][..], &[put, write(22, DeleteRow), write(30, DeleteRow)]] {
        assert_eq!([LATEST, SIBLINGS].map(|terms| first_element(terms, writes)), [ABSENT; 2]);
    }
}

#[test]
fn a_removal_that_reads_first_may_miss_an_element_that_seems_expired() {
    let with = |ttl, clocks_apart, change| {
        let writes = [ElementWrite { ttl, ..write(20, Put(X)) }, write(30, change)];
        first_element(ElementAssumptions { clocks_apart, ..LATEST }, &writes)
    };
    assert_eq!(with(Some(200), u64::MAX, RemoveIfRead(X)), EITHER);
    assert_eq!(with(Some(200), 10, RemoveIfRead(X)), ABSENT);
    assert_eq!(with(None, u64::MAX, RemoveIfRead(X)), ABSENT);
    assert_eq!(with(Some(200), u64::MAX, Remove(X)), ABSENT);
}

#[test]
fn elements_expire_within_the_clock_skew() {
    let with = |ttl, clocks_apart| {
        let put = ElementWrite { ttl: Some(ttl), ..write(20, Put(X)) };
        first_element(ElementAssumptions { clocks_apart, ..LATEST }, &[put])
    };
    assert_eq!(
        [70, 80, 95].map(|ttl| with(ttl, 0)),
        [[None, Some(Rule::EXPIRED_VALUE_READ)], EITHER, PRESENT]
    );
    assert_eq!([70, 95].map(|ttl| with(ttl, u64::MAX)), [EITHER; 2]);
}

#[test]
fn a_retried_element_is_in_each_sibling_at_most_once() {
    let writes = [ElementWrite { is_retried: true, ..write(20, Put(X)) }];
    assert_eq!(first_element(LATEST, &writes), PRESENT);
    assert_eq!(verdict(SIBLINGS, &writes, query(&[], rows(&[&[0, 0]]))), Some(Rule::ELEMENT_REPEATED));
    assert_eq!(verdict(SIBLINGS, &writes, query(&[], rows(&[&[0], &[0]]))), None);
    assert_eq!(verdict(LATEST, &writes, query(&[], rows(&[&[0], &[0]]))), Some(Rule::SLICE_ORDER));
}

#[test]
fn a_filter_reads_the_rows_that_it_omits() {
    let [concurrent, ordered] = [22, 30].map(|at| [write(20, Put(X)), write(at, Put(Y))]);
    let missed = || query(&[0, 1], rows(&[]));
    assert_eq!(verdict(LATEST, &concurrent, missed()), Some(Rule::FILTERED_ROW_MISSED));
    assert_eq!(verdict(SIBLINGS, &ordered, missed()), Some(Rule::FILTERED_ROW_MISSED));
    assert_eq!(verdict(SIBLINGS, &concurrent, missed()), Some(Rule::FILTERED_ROW_MISSED));
    assert_eq!(verdict(LATEST, &ordered[..1], missed()), None);
}

#[test]
fn filtered_rows_are_current_and_match() {
    let [added, removed] = [Put(Y), Remove(X)].map(|change| [write(20, Put(X)), write(30, change)]);
    let old = |wanted| query(&[wanted], rows(&[&[0]]));
    assert_eq!(verdict(LATEST, &removed, old(0)), Some(Rule::FILTERED_ROW_STALE));
    assert_eq!(verdict(LATEST, &added, old(0)), Some(Rule::FILTERED_ROW_STALE));
    assert_eq!(verdict(SIBLINGS, &added, old(0)), Some(Rule::FILTERED_ROW_STALE));
    assert_eq!(verdict(LATEST, &added, old(1)), Some(Rule::FILTER_MISMATCH));
}

#[test]
fn a_count_is_between_the_certain_and_the_possible_rows() {
    let counts = |terms, deleted, wanted: &[WriteId]| {
        let writes = [write(20, Put(X)), write(deleted, DeleteRow)];
        let is_valid = |n: &usize| {
            verdict(terms, &writes, query(wanted, ElementResult::Count(*n))) != Some(Rule::WRONG_COUNT)
        };
        (0..3).filter(is_valid).collect::<Vec<_>>()
    };
    assert_eq!(counts(LATEST, 10, &[]), [1]);
    assert_eq!(counts(LATEST, 10, &[7]), [0]);
    assert_eq!(counts(LATEST, 22, &[0]), [0, 1]);
    assert_eq!(counts(LATEST, 30, &[]), [0]);
    assert_eq!(counts(SIBLINGS, 10, &[]), [1]);
}
