//! Small histories that satisfy or violate each rule. An operation at time `n` lasts from `n` to `n + 0.5` seconds.

use CounterAction::{Delete, FinalRead, Increment};
use RegisterCondition::{Absent, Equals, Exists};
use RegisterResponse::{Applied, NotApplied, Read, Rejected, Unknown};
use dunlin_check::oracle::{CheckAssumptions, Rule, TableMode, WriteOutcome};
use dunlin_sim::oracle::linearizability::check_serial;
use dunlin_sim::oracle::linearizability::history::{
    CounterAction, CounterOperation, RegisterCondition, RegisterOperation, RegisterResponse, RegisterRow,
    SerialHistory,
};
use dunlin_types::Consistency;
use dunlin_types::time::{Nanos, SECOND};

const APPLIED: RegisterResponse = Applied(None);

fn violated(history: &SerialHistory, clocks_apart: Nanos) -> Option<Rule> {
    violated_with_copies(history, clocks_apart, [3, 3])
}

fn violated_with_copies(history: &SerialHistory, clocks_apart: Nanos, copies: [usize; 2]) -> Option<Rule> {
    let assumptions = CheckAssumptions {
        mode: TableMode::LastWriteWins,
        copies,
        disks_lost: 0,
        sloppy: false,
        clocks_apart,
        in_real_time: true,
        fixed_replicas: true,
    };
    check_serial(history, assumptions).first().map(|violation| violation.rule)
}

fn register(operations: &[RegisterOperation]) -> Option<Rule> {
    violated(&SerialHistory { registers: operations.to_vec(), counters: Vec::new() }, 0)
}

fn counter(operations: &[CounterOperation]) -> Option<Rule> {
    violated(&SerialHistory { registers: Vec::new(), counters: operations.to_vec() }, 0)
}

fn operation(at: u64, response: RegisterResponse) -> RegisterOperation {
    let invoked = at * SECOND;
    RegisterOperation { invoked, responses: vec![(invoked + SECOND / 2, response)], ..Default::default() }
}

fn set(at: u64, condition: RegisterCondition, value: u64, response: RegisterResponse) -> RegisterOperation {
    RegisterOperation {
        conditions: vec![(0, condition)],
        writes: vec![(0, Some(value))],
        ..operation(at, response)
    }
}

fn lease(
    at: u64,
    condition: RegisterCondition,
    holder: u64,
    response: RegisterResponse,
) -> RegisterOperation {
    RegisterOperation { ttl: Some(10 * SECOND), ..set(at, condition, holder, response) }
}

fn read(at: u64, value: Option<u64>) -> RegisterOperation {
    operation(at, Read(vec![(0, value)]))
}

fn count(at: u64, action: CounterAction) -> CounterOperation {
    let (invoked, level) = (at * SECOND, Consistency::Quorum);
    let outcome = WriteOutcome::Acknowledged(invoked + SECOND / 2);
    CounterOperation { counter: 0, action, level, center: 0, invoked, outcome }
}

fn total(at: u64, total: i64) -> CounterOperation {
    count(at, CounterAction::Read(total))
}

fn local(at: u64, action: CounterAction) -> CounterOperation {
    CounterOperation { level: Consistency::LocalQuorum, ..count(at, action) }
}

#[test]
fn one_of_two_concurrent_inserts_is_applied() {
    let with = |second| register(&[set(1, Absent, 2, second), set(1, Absent, 1, APPLIED)]);
    assert_eq!(with(NotApplied(vec![(0, Some(1))])), None);
    assert_eq!(with(NotApplied(vec![(0, None)])), Some(Rule::NOT_LINEARIZABLE));
    assert_eq!(with(APPLIED), Some(Rule::NOT_LINEARIZABLE));
}

#[test]
fn only_a_concurrent_read_may_miss_a_write() {
    let read_at =
        |at| register(&[set(1, Absent, 1, APPLIED), set(2, Equals(1), 2, APPLIED), read(at, Some(1))]);
    assert_eq!([read_at(2), read_at(3)], [None, Some(Rule::NOT_LINEARIZABLE)]);
}

#[test]
fn batch_is_atomic() {
    let both = [(0, Some(1)), (1, Some(1))];
    let batch = RegisterOperation { writes: both.to_vec(), ..set(1, Absent, 1, Unknown) };
    let showing = |rows: [RegisterRow; 2]| register(&[batch.clone(), operation(2, Read(rows.to_vec()))]);
    assert_eq!([showing(both), showing([(0, None), (1, None)])], [None, None]);
    assert_eq!(showing([(0, Some(1)), (1, None)]), Some(Rule::NOT_LINEARIZABLE));
}

#[test]
fn unknown_outcome_takes_effect_only_until_it_is_abandoned() {
    let until = |abandoned| {
        register(&[
            RegisterOperation { abandoned, ..set(1, Absent, 1, Unknown) },
            read(3, None),
            read(5, Some(1)),
        ])
    };
    assert_eq!([until(None), until(Some(4 * SECOND))], [None, None]);
    assert_eq!(until(Some(2 * SECOND)), Some(Rule::APPLIED_LATE));
}

#[test]
fn unknown_outcome_may_be_observed_without_its_value() {
    assert_eq!(register(&[set(1, Absent, 1, Unknown), set(2, Exists, 2, APPLIED)]), None);
    assert_eq!(register(&[set(1, Absent, 1, Unknown), set(2, Absent, 2, NotApplied(Vec::new()))]), None);
    assert_eq!(
        register(&[set(1, Absent, 1, APPLIED), lease(2, Equals(1), 2, Unknown), read(20, None)]),
        None
    );
}

#[test]
fn rejected_statement_has_no_effect() {
    for response in [Rejected, NotApplied(Vec::new())] {
        assert_eq!(
            register(&[set(1, Absent, 1, response), read(2, Some(1))]),
            Some(Rule::REJECTED_VALUE_SEEN)
        );
    }
}

#[test]
fn retry_gets_the_first_result() {
    let retried = |first, second| {
        let mut insert = set(1, Absent, 1, first);
        insert.responses.push((2 * SECOND, second));
        register(&[insert, read(3, Some(1))])
    };
    assert_eq!([retried(Unknown, Rejected), retried(Applied(Some(7)), Applied(Some(7)))], [None, None]);
    assert_eq!(retried(Applied(Some(7)), Applied(Some(8))), Some(Rule::DECIDED_TWICE));
    assert_eq!(retried(APPLIED, NotApplied(vec![(0, Some(1))])), Some(Rule::DECIDED_TWICE));
}

#[test]
fn fencing_tokens_increase() {
    let next = |token| {
        register(&[lease(1, Absent, 1, Applied(Some(7))), lease(20, Absent, 2, Applied(Some(token)))])
    };
    assert_eq!([next(8), next(7)], [None, Some(Rule::FENCING_TOKEN_ORDER)]);
}

#[test]
fn lease_lasts_for_its_ttl_and_stays_expired() {
    let then = |later: &[RegisterOperation]| register(&[&[lease(1, Absent, 1, APPLIED)], later].concat());
    assert_eq!(then(&[read(10, Some(1)), read(11, None)]), None);
    assert_eq!(then(&[lease(8, Equals(1), 1, APPLIED), read(15, Some(1))]), None);
    assert_eq!(then(&[lease(11, Equals(1), 1, NotApplied(Vec::new()))]), None);
    assert_eq!(then(&[lease(5, Absent, 2, APPLIED)]), Some(Rule::LEASE_DURATION));
    assert_eq!(then(&[lease(4, Absent, 2, Unknown), read(5, Some(2))]), Some(Rule::LEASE_DURATION));
    assert_eq!(then(&[read(15, Some(1))]), Some(Rule::LEASE_DURATION));
    assert_eq!(then(&[read(10, None), read(11, Some(1))]), Some(Rule::LEASE_REVIVED));
}

#[test]
fn row_outlives_its_renewed_value_only_if_the_time_may_go_back() {
    let accepted = |clocks_apart, later: &[RegisterOperation]| {
        let registers = [&[lease(1, Absent, 1, APPLIED)], later].concat();
        violated(&SerialHistory { registers, counters: Vec::new() }, clocks_apart).is_none()
    };
    let fails = |at, condition| lease(at, condition, 9, NotApplied(vec![(0, None)]));
    let renewed = |clocks_apart, later: &[RegisterOperation]| {
        accepted(clocks_apart, &[&[lease(2, Equals(1), 2, APPLIED)], later].concat())
    };
    assert!(renewed(Nanos::MAX, &[fails(12, Equals(2)), fails(13, Absent), lease(14, Absent, 3, APPLIED)]));
    assert!(renewed(Nanos::MAX, &[read(12, None), lease(13, Exists, 3, APPLIED), fails(30, Absent)]));
    assert!(!renewed(Nanos::MAX, &[fails(12, Exists), fails(13, Absent)]));
    assert!(!renewed(Nanos::MAX, &[lease(13, Absent, 3, APPLIED), fails(30, Absent)]));
    assert!(!renewed(0, &[fails(12, Absent)]));
    assert!(!accepted(Nanos::MAX, &[fails(12, Absent)]));
}

#[test]
fn exceeding_the_budget_is_a_violation() {
    // The search tries every subset of the concurrent reads.
    let mut operations = vec![total(1, 0); 30];
    operations.extend([total(1, 1), total(1, 2)].repeat(200));
    operations.extend([count(1, Increment(0)), count(1, Increment(1))]);
    assert_eq!(counter(&operations), Some(Rule::SEARCH_BUDGET_EXCEEDED));
}

#[test]
fn many_increments_with_unknown_outcomes_stay_within_the_budget() {
    let unknown =
        |exponent| CounterOperation { outcome: WriteOutcome::Unknown, ..count(1, Increment(exponent)) };
    let mut operations: Vec<_> = (0..30).map(unknown).collect();
    operations.extend([total(2, 0), total(3, (1 << 30) - 1)]);
    assert_eq!(counter(&operations), None);

    // None of them can take effect a second time. Deletions are linearizable only in a single data centre.
    operations.extend([count(4, Delete), total(5, 1)]);
    let history = SerialHistory { registers: Vec::new(), counters: operations };
    assert_eq!(violated_with_copies(&history, 0, [3, 0]), Some(Rule::WRONG_TOTAL));
}

#[test]
fn increment_counts_as_its_outcome_says() {
    let accepted = |outcome| {
        [0, 1, 2].map(|n| {
            counter(&[CounterOperation { outcome, ..count(1, Increment(0)) }, total(3, n)]).is_none()
        })
    };
    assert_eq!(accepted(WriteOutcome::Acknowledged(2 * SECOND)), [false, true, false]);
    assert_eq!(accepted(WriteOutcome::Unknown), [true, true, false]);
    assert_eq!(accepted(WriteOutcome::NotApplied), [true, false, false]);
}

#[test]
fn local_increment_is_required_by_overlapping_repeated_and_final_reads() {
    let then = |later: &[CounterOperation]| counter(&[&[local(1, Increment(0))], later].concat());
    assert_eq!(then(&[total(2, 0), total(3, 1)]), None);
    assert_eq!(then(&[total(2, 1), total(3, 0)]), Some(Rule::WRONG_TOTAL));
    assert_eq!(then(&[local(2, CounterAction::Read(0))]), Some(Rule::WRONG_TOTAL));
    assert_eq!(then(&[count(2, FinalRead(0))]), Some(Rule::WRONG_TOTAL));
}

#[test]
fn deletion_is_ordered_with_the_increments_of_every_shard() {
    let accepted = |deletion| {
        let history = |n| [local(1, Increment(0)), deletion, local(3, Increment(1)), count(4, FinalRead(n))];
        [0, 2, 3].map(|n| counter(&history(n)).is_none())
    };
    assert_eq!(accepted(local(2, Delete)), [false, true, false]);
    assert_eq!(accepted(CounterOperation { center: 1, ..local(2, Delete) }), [false, true, false]);
}

#[test]
fn concurrent_quorum_reads_agree_on_the_order_of_increments() {
    let with = |n| counter(&[count(1, Increment(0)), count(1, Increment(1)), total(1, 1), total(1, n)]);
    assert_eq!([with(3), with(2)], [None, Some(Rule::WRONG_TOTAL)]);
}
