//! Hand-written histories: one valid history, and one for each kind of violation.

use super::*;
use Consistency::{All, One, Quorum};
use dunlin_types::Consistency;

const TERMS: CheckAssumptions = CheckAssumptions {
    mode: TableMode::Siblings,
    copies: [3, 0],
    disks_lost: 0,
    sloppy: false,
    clocks_apart: 2_000_000,
    in_real_time: true,
    fixed_replicas: true,
};

/// Builds a history of one key under replication factor 3. Times are small numbers.
#[derive(Default)]
struct HistoryBuilder {
    history: RunHistory,
    now: u64,
}

impl HistoryBuilder {
    fn tick(&mut self) -> u64 {
        self.now += 10;
        self.now
    }

    fn put(&mut self, level: Consistency, basis: Basis, outcome: fn(u64) -> WriteOutcome) -> WriteId {
        self.write(level, basis, outcome, false)
    }

    fn write(
        &mut self,
        level: Consistency,
        basis: Basis,
        outcome: fn(u64) -> WriteOutcome,
        is_delete: bool,
    ) -> WriteId {
        let (invoked, completed) = (self.tick(), self.tick());
        let outcome = outcome(completed);
        self.history.invoke(HistoryWrite {
            key: 0,
            is_delete,
            basis,
            level,
            center: 0,
            is_buffered: false,
            may_be_double: false,
            ttl: None,
            invoked,
            outcome,
        })
    }

    fn read(&mut self, level: Consistency, shown: &[WriteId]) -> ObservedContext {
        let (invoked, completed) = (self.tick(), self.tick());
        let values = shown.iter().map(|id| value_of(*id)).collect();
        self.history.reads.push(HistoryRead {
            key: 0,
            level,
            center: 0,
            invoked,
            completed,
            values,
            after: None,
            is_scan: false,
            filter: None,
        });
        ObservedContext { shown: shown.to_vec(), at: completed }
    }

    fn check(&self, mode: TableMode, end: Option<&[WriteId]>) -> Vec<Rule> {
        let end: Option<FinalValues> =
            end.map(|ids| FinalValues::from([(0, ids.iter().map(|id| value_of(*id)).collect())]));
        self.check_terms(CheckAssumptions { mode, ..TERMS }, end.as_ref())
    }

    fn check_terms(&self, terms: CheckAssumptions, end: Option<&FinalValues>) -> Vec<Rule> {
        let (violations, _) = check(&self.history, terms, end);
        violations.into_iter().map(|violation| violation.rule).collect()
    }

    fn siblings(&self, end: Option<&[WriteId]>) -> Vec<Rule> {
        self.check(TableMode::Siblings, end)
    }
}

use WriteOutcome::Acknowledged as acked;

fn maybe(_: u64) -> WriteOutcome {
    WriteOutcome::Unknown
}

fn rejected(_: u64) -> WriteOutcome {
    WriteOutcome::NotApplied
}

fn empty_context() -> Basis {
    Basis::Context(ObservedContext::default())
}

#[test]
fn valid_history_has_no_violation() {
    let mut builder = HistoryBuilder::default();
    let a = builder.put(Quorum, empty_context(), acked);
    let b = builder.put(One, empty_context(), acked);
    let seen = builder.read(Quorum, &[a, b]);
    let c = builder.put(Quorum, Basis::Context(seen), acked);
    builder.put(Quorum, empty_context(), rejected);
    let seen = builder.read(Quorum, &[c]);
    let d = builder.write(Quorum, Basis::Context(seen), acked, true);
    builder.read(Quorum, &[]);
    let e = builder.put(Quorum, Basis::Upsert, acked);
    builder.read(Quorum, &[e]);
    assert_eq!(d, 4);
    assert_eq!(builder.siblings(Some(&[e])), []);
}

#[test]
fn rule_1_a_lost_write() {
    let mut builder = HistoryBuilder::default();
    let a = builder.put(One, empty_context(), acked);
    let b = builder.put(Quorum, empty_context(), acked);
    assert_eq!(builder.siblings(Some(&[a, b])), []);
    assert_eq!(builder.siblings(Some(&[b])), [Rule::FALSE_SUPERSESSION]);
    assert_eq!(builder.siblings(Some(&[])), [Rule::ACKNOWLEDGED_WRITE_LOST]);
    assert_eq!(builder.siblings(None), [], "without a final state no write counts as lost");
}

#[test]
fn only_a_retried_upsert_may_supersede_later_writes() {
    let mut builder = HistoryBuilder::default();
    let upsert = builder.put(Quorum, Basis::Upsert, acked);
    builder.put(Quorum, empty_context(), acked);
    assert_eq!(builder.siblings(Some(&[upsert])), [Rule::FALSE_SUPERSESSION]);
    builder.history.writes[upsert].may_be_double = true;
    assert_eq!(builder.siblings(Some(&[upsert])), []);
}

#[test]
fn upsert_must_supersede_writes_whose_replicas_intersect() {
    for (first, second, must) in [(Quorum, Quorum, true), (One, All, true), (One, Quorum, false)] {
        let mut builder = HistoryBuilder::default();
        let a = builder.put(first, empty_context(), acked);
        let b = builder.put(second, Basis::Upsert, acked);
        assert_eq!(builder.siblings(Some(&[a, b])).contains(&Rule::FALSE_SIBLINGS), must, "{first} {second}");
        builder.history.writes[b].is_delete = true;
        assert_eq!(builder.siblings(Some(&[a])).contains(&Rule::RESURRECTION), must, "{first} {second}");
    }
}

#[test]
fn rule_1_write_with_unknown_outcome_may_be_present_or_absent() {
    let mut builder = HistoryBuilder::default();
    let a = builder.put(Quorum, empty_context(), maybe);
    assert_eq!(builder.siblings(Some(&[a])), []);
    assert_eq!(builder.siblings(Some(&[])), []);
}

#[test]
fn rule_1_superseded_write_is_not_lost() {
    // A write may be absent after a delete that covers it, even one with an unknown outcome, or after a later
    // or concurrent upsert, but not after an earlier upsert.
    for (outcome, lost) in [(acked as fn(u64) -> WriteOutcome, false), (maybe, false), (rejected, true)] {
        let mut builder = HistoryBuilder::default();
        let a = builder.put(Quorum, empty_context(), acked);
        let seen = builder.read(Quorum, &[a]);
        builder.write(Quorum, Basis::Context(seen), outcome, true);
        assert_eq!(builder.siblings(Some(&[])).is_empty(), !lost);
    }
    let mut builder = HistoryBuilder::default();
    let a = builder.put(Quorum, Basis::Upsert, acked);
    let b = builder.put(Quorum, Basis::Upsert, acked);
    assert_eq!(builder.siblings(Some(&[b])), []);
    assert_eq!(builder.siblings(Some(&[a])), [Rule::ACKNOWLEDGED_WRITE_LOST, Rule::RESURRECTION]);
}

#[test]
fn rule_1_older_context_does_not_supersede_newer_writes() {
    let mut builder = HistoryBuilder::default();
    let a = builder.put(Quorum, empty_context(), acked);
    let seen = builder.read(Quorum, &[a]);
    let b = builder.put(Quorum, Basis::Context(seen.clone()), acked);
    let c = builder.put(Quorum, Basis::Context(seen), acked);
    assert_eq!(builder.siblings(Some(&[b, c])), []);
    assert_eq!(builder.siblings(Some(&[c])), [Rule::FALSE_SUPERSESSION]);
}

#[test]
fn rule_1_buffered_write_may_be_lost() {
    let mut builder = HistoryBuilder::default();
    let a = builder.put(All, empty_context(), acked);
    builder.history.writes[a].is_buffered = true;
    builder.read(Quorum, &[a]);
    builder.read(Quorum, &[]);
    assert_eq!(builder.siblings(Some(&[])), []);
}

#[test]
fn rule_1_write_acknowledged_only_by_a_lost_disk_may_be_lost() {
    for (level, kept) in [(One, false), (Quorum, true)] {
        let mut builder = HistoryBuilder::default();
        builder.put(level, empty_context(), acked);
        let terms = CheckAssumptions { disks_lost: 1, ..TERMS };
        let lost = builder.check_terms(terms, Some(&FinalValues::new()));
        assert_eq!(lost == [Rule::ACKNOWLEDGED_WRITE_LOST], kept, "{level}");
        builder.read(Quorum, &[]);
        let missed = builder.check_terms(terms, None);
        assert_eq!(
            missed == [Rule::QUORUM_VISIBILITY],
            kept,
            "{level}: the other replica still serves reads"
        );
    }
}

#[test]
fn rule_2_value_without_a_valid_write_is_reported() {
    let mut builder = HistoryBuilder::default();
    let a = builder.put(Quorum, empty_context(), rejected);
    builder.read(One, &[a]);
    assert_eq!(builder.siblings(None), [Rule::UNWRITTEN_VALUE]);

    let mut builder = HistoryBuilder::default();
    builder.read(One, &[0]);
    builder.put(Quorum, empty_context(), acked);
    assert_eq!(builder.siblings(None), [Rule::UNWRITTEN_VALUE], "read before it was written");

    let mut builder = HistoryBuilder::default();
    builder.put(Quorum, empty_context(), acked);
    builder.history.reads.push(HistoryRead {
        key: 1,
        level: One,
        center: 0,
        invoked: 50,
        completed: 60,
        values: vec![value_of(0)],
        after: None,
        is_scan: false,
        filter: None,
    });
    assert_eq!(builder.siblings(None), [Rule::UNWRITTEN_VALUE], "value of another key");

    let mut builder = HistoryBuilder::default();
    builder.history.reads.push(HistoryRead {
        key: 0,
        level: One,
        center: 0,
        invoked: 1,
        completed: 2,
        values: vec!["garbage".to_owned()],
        after: None,
        is_scan: false,
        filter: None,
    });
    assert_eq!(builder.siblings(None), [Rule::UNWRITTEN_VALUE]);
}

#[test]
fn rule_4_false_siblings() {
    let mut builder = HistoryBuilder::default();
    let a = builder.put(One, empty_context(), acked);
    let seen = builder.read(One, &[a]);
    let b = builder.put(One, Basis::Context(seen), acked);
    builder.read(One, &[a, b]);
    assert_eq!(builder.siblings(None), [Rule::FALSE_SIBLINGS]);
}

#[test]
fn rule_4_write_applied_twice_may_reappear() {
    let mut builder = HistoryBuilder::default();
    let a = builder.put(Quorum, empty_context(), acked);
    let seen = builder.read(Quorum, &[a]);
    let b = builder.put(Quorum, Basis::Context(seen), acked);
    builder.read(Quorum, &[a, b]);
    assert_eq!(builder.siblings(None), [Rule::FALSE_SIBLINGS, Rule::RESURRECTION]);
    builder.history.writes[a].may_be_double = true;
    assert_eq!(builder.siblings(None), []);
}

#[test]
fn rule_5_quorum_visibility() {
    for (write, read, visible) in [
        (Quorum, Quorum, true),
        (All, One, true),
        (One, All, true),
        (One, Quorum, false),
        (Quorum, One, false),
    ] {
        let mut builder = HistoryBuilder::default();
        builder.put(write, empty_context(), acked);
        builder.read(read, &[]);
        let expected: &[Rule] = if visible { &[Rule::QUORUM_VISIBILITY] } else { &[] };
        assert_eq!(builder.siblings(None), expected, "{write} then {read}");
    }
}

#[test]
fn rule_5_applies_only_to_writes_acknowledged_before_the_read() {
    let mut builder = HistoryBuilder::default();
    let a = builder.put(Quorum, empty_context(), acked);
    builder.history.reads.push(HistoryRead {
        key: 0,
        level: Quorum,
        center: 0,
        invoked: builder.history.writes[a].invoked + 1,
        completed: 1000,
        values: vec![],
        after: None,
        is_scan: false,
        filter: None,
    });
    assert_eq!(builder.siblings(None), []);
}

#[test]
fn rule_5_sloppy_quorum_is_checked_only_in_the_final_state() {
    let mut builder = HistoryBuilder::default();
    builder.put(Quorum, empty_context(), acked);
    builder.read(Quorum, &[]);
    let sloppy = CheckAssumptions { sloppy: true, ..TERMS };
    assert_eq!(builder.check_terms(sloppy, None), []);
    assert_eq!(builder.check_terms(sloppy, Some(&FinalValues::new())), [Rule::ACKNOWLEDGED_WRITE_LOST]);
}

#[test]
fn rule_6_monotonic_reads() {
    let mut builder = HistoryBuilder::default();
    let a = builder.put(One, empty_context(), maybe);
    builder.read(One, &[a]);
    builder.read(Quorum, &[]);
    assert_eq!(builder.siblings(None), [], "a read at ONE does not constrain later reads");
    builder.read(Quorum, &[a]);
    builder.read(Quorum, &[]);
    assert_eq!(builder.siblings(None), [Rule::MONOTONIC_READS]);
}

#[test]
fn rule_6_applies_to_reads_at_one_of_a_single_replica_unless_it_can_move() {
    for (level, fixed_replicas, applies) in [(One, false, false), (One, true, true), (Quorum, false, true)] {
        let single = CheckAssumptions { copies: [1, 0], fixed_replicas, ..TERMS };
        let mut builder = HistoryBuilder::default();
        let a = builder.put(Quorum, empty_context(), maybe);
        builder.read(level, &[a]);
        builder.read(Quorum, &[]);
        assert_eq!(
            builder.check_terms(single, None),
            Vec::from_iter(applies.then_some(Rule::MONOTONIC_READS))
        );
    }
}

#[test]
fn rule_7_session_guarantee() {
    let mut builder = HistoryBuilder::default();
    let a = builder.put(One, empty_context(), acked);
    builder.read(One, &[]);
    builder.history.reads[0].after = Some(ObservedContext { shown: vec![a], at: 20 });
    assert_eq!(builder.siblings(None), [Rule::SESSION_GUARANTEE]);
}

#[test]
fn rule_8_resurrection() {
    let mut builder = HistoryBuilder::default();
    let a = builder.put(Quorum, empty_context(), acked);
    let seen = builder.read(Quorum, &[a]);
    builder.write(Quorum, Basis::Context(seen), acked, true);
    builder.read(Quorum, &[]);
    builder.read(One, &[a]);
    assert_eq!(builder.siblings(Some(&[])), [], "a read at ONE may be stale");
    builder.read(Quorum, &[a]);
    assert_eq!(builder.siblings(Some(&[])), [Rule::RESURRECTION]);
    assert_eq!(builder.siblings(Some(&[a])), [Rule::RESURRECTION, Rule::RESURRECTION]);
}

#[test]
fn rule_8_an_expired_value() {
    let expiring = || {
        let mut builder = HistoryBuilder::default();
        let a = builder.put(Quorum, empty_context(), acked);
        let seen = builder.read(Quorum, &[a]);
        let b = builder.put(Quorum, Basis::Context(seen), acked);
        builder.history.writes[b].ttl = Some(100 * 1_000_000);
        (builder, a, b)
    };
    let (mut builder, a, b) = expiring();
    builder.now = 50 * 1_000_000;
    builder.read(Quorum, &[b]);
    assert_eq!(builder.siblings(Some(&[b])), []);
    builder.now = 200 * 1_000_000;
    builder.read(Quorum, &[]);
    assert_eq!(
        builder.siblings(Some(&[])),
        [],
        "an expired value is absent, and so is the value it superseded"
    );
    builder.read(Quorum, &[b]);
    assert_eq!(builder.siblings(None), [Rule::EXPIRED_VALUE_READ]);
    builder.history.reads.pop();
    builder.read(Quorum, &[a]);
    assert_eq!(builder.siblings(None), [Rule::RESURRECTION]);

    let (mut builder, _, _) = expiring();
    builder.now = 50 * 1_000_000;
    builder.read(Quorum, &[]);
    // The superseded value was read earlier, and nothing in the result explains its absence.
    let rules = [Rule::QUORUM_VISIBILITY, Rule::MONOTONIC_READS];
    assert_eq!(builder.siblings(None), rules, "absent before its TTL expired");
    assert_eq!(builder.check_terms(CheckAssumptions { clocks_apart: u64::MAX, ..TERMS }, None), []);
}

#[test]
fn rule_13_the_largest_timestamp_wins() {
    let mut builder = HistoryBuilder::default();
    let a = builder.put(Quorum, Basis::Timestamp(5), acked);
    let b = builder.put(Quorum, Basis::Timestamp(9), acked);
    let c = builder.put(Quorum, Basis::Timestamp(7), acked);
    let lww = |end: &[WriteId]| builder.check(TableMode::LastWriteWins, Some(end));
    assert_eq!(lww(&[b]), []);
    assert_eq!(lww(&[c]), [Rule::WRONG_WINNER, Rule::RESURRECTION]);
    assert!(lww(&[a, b]).contains(&Rule::SEVERAL_WINNERS));
}

#[test]
fn rule_13_server_timestamp_supersedes_earlier_acknowledged_writes() {
    let builder = |first: Consistency, second: Consistency| {
        let mut builder = HistoryBuilder::default();
        let a = builder.put(first, Basis::Clock, acked);
        let b = builder.put(second, Basis::Clock, acked);
        (builder, a, b)
    };
    let check = |builder: &HistoryBuilder, terms: CheckAssumptions, end: &[WriteId]| {
        let end = FinalValues::from([(0, end.iter().map(|id| value_of(*id)).collect())]);
        builder.check_terms(CheckAssumptions { mode: TableMode::LastWriteWins, ..terms }, Some(&end))
    };
    let (strong, a, b) = builder(Quorum, Quorum);
    assert_eq!(check(&strong, TERMS, &[b]), []);
    assert_eq!(check(&strong, TERMS, &[a]), [Rule::WRONG_WINNER, Rule::RESURRECTION]);
    assert_eq!(check(&strong, CheckAssumptions { in_real_time: false, ..TERMS }, &[a]), []);
    let (weak, a, _) = builder(One, Quorum);
    assert_eq!(check(&weak, TERMS, &[a]), [], "no replica need have seen both");
    let (mut one, a, b) = builder(One, All);
    one.read(Quorum, &[a]);
    assert!(check(&one, TERMS, &[b]).contains(&Rule::RESURRECTION));
}

#[test]
fn filtered_read_omits_only_values_that_do_not_match() {
    let check = |selected: WriteId, shown: &[WriteId], second: fn(u64) -> WriteOutcome| {
        let mut builder = HistoryBuilder::default();
        builder.put(Quorum, Basis::Timestamp(1), WriteOutcome::Acknowledged);
        builder.put(Quorum, Basis::Timestamp(2), second);
        builder.read(Quorum, shown);
        builder.history.reads[0].filter = Some(value_of(selected)..=value_of(selected));
        builder.check(TableMode::LastWriteWins, None)
    };
    assert_eq!(check(0, &[], WriteOutcome::Acknowledged), []);
    assert_eq!(check(0, &[], |_| WriteOutcome::Unknown), []);
    assert_eq!(check(0, &[], |_| WriteOutcome::NotApplied), [Rule::FILTERED_ROW_MISSED]);
    assert_eq!(check(1, &[], WriteOutcome::Acknowledged), [Rule::FILTERED_ROW_MISSED]);
    assert!(check(0, &[0], WriteOutcome::Acknowledged).contains(&Rule::FILTERED_ROW_STALE));
}

#[test]
fn wrong_clocks_excuse_an_early_expiry_only_around_their_time() {
    let mut builder = HistoryBuilder { now: 100, ..HistoryBuilder::default() };
    let write = builder.put(Quorum, Basis::Upsert, WriteOutcome::Acknowledged);
    builder.history.writes[write].ttl = Some(1_000_000_000);
    builder.read(Quorum, &[]);
    let terms = [TERMS, CheckAssumptions { clocks_apart: u64::MAX, ..TERMS }];
    let is_excused = |wrong| check_around(&builder.history, wrong, terms, None).0.is_empty();
    assert_eq!([0..100, 0..115, 135..200, 150..200].map(is_excused), [false, true, true, false]);
}
