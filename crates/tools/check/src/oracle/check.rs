//! Applies the consistency rules to each key, in a single sweep over time.

use super::assumptions::{CheckAssumptions, ReplicaReach, ReplicationFactors};
use super::history::{
    Basis, HistoryRead, HistoryWrite, KeyId, RunHistory, TableMode, WriteOutcome, value_of, write_of,
};
use super::past::Pasts;
use super::rule::{Rule, Violation};
use bit_set::BitSet;
use dunlin_types::Consistency;
use dunlin_types::consistency::majority;
use dunlin_types::time::Nanos;
use std::collections::BTreeMap;

/// The values of each key after all injected faults have ended and the replicas have converged.
pub type FinalValues = BTreeMap<KeyId, Vec<String>>;

/// Checks a history and returns the violations, and the number of reads checked, including the final state of each
/// key. `end` holds the values once faults have ended and replicas have converged, if the run got that far; keys
/// without a value may be omitted.
pub fn check(
    history: &RunHistory,
    terms: CheckAssumptions,
    end: Option<&FinalValues>,
) -> (Vec<Violation>, u64) {
    check_keys(history, |_| terms, end)
}

/// Like [`check`], for a run in which clocks were wrong only during the period `wrong`. `exact` applies to the reads
/// that ended before it and to the keys that were first written after it, and `relaxed` to all others.
#[cfg(any(test, feature = "testing"))]
pub fn check_around(
    history: &RunHistory,
    wrong: std::ops::Range<Nanos>,
    [exact, relaxed]: [CheckAssumptions; 2],
    end: Option<&FinalValues>,
) -> (Vec<Violation>, u64) {
    let terms_from = |first_write: Nanos| if first_write > wrong.end { exact } else { relaxed };
    let (mut violations, checked) = check_keys(history, terms_from, end);
    if violations.is_empty() {
        let reads = history.reads.iter().filter(|read| read.completed < wrong.start).cloned().collect();
        let writes = history.writes.iter().take_while(|write| write.invoked < wrong.start).cloned().collect();
        violations = check(&RunHistory { writes, reads, reads_failed: 0 }, exact, None).0;
    }
    (violations, checked)
}

/// Checks each key under the assumptions that `terms_from` gives for the time of its first write.
fn check_keys(
    history: &RunHistory,
    terms_from: impl Fn(Nanos) -> CheckAssumptions,
    end: Option<&FinalValues>,
) -> (Vec<Violation>, u64) {
    let mut keys: BTreeMap<KeyId, (Vec<usize>, Vec<HistoryRead>)> = BTreeMap::new();
    for (id, write) in history.writes.iter().enumerate() {
        keys.entry(write.key).or_default().0.push(id);
    }
    for read in &history.reads {
        keys.entry(read.key).or_default().1.push(read.clone());
    }

    if let Some(end) = end {
        for key in end.keys() {
            keys.entry(*key).or_default();
        }
        for (key, (_, reads)) in &mut keys {
            reads.push(last_read(*key, end.get(key).cloned().unwrap_or_default()));
        }
    }

    let mut violations = Vec::new();
    let mut checked = 0;
    for (key, (ids, reads)) in keys {
        let terms = terms_from(ids.first().map_or(0, |id| history.writes[*id].invoked));
        let sweep = Sweep::new(history, key, ids, terms);
        sweep.run(reads, &mut violations, &mut checked);
    }
    (violations, checked)
}

/// Models a key's final values, after all faults have ended, as a read of all replicas at the end of time.
fn last_read(key: KeyId, values: Vec<String>) -> HistoryRead {
    let level = Consistency::All;
    let time = Nanos::MAX;
    HistoryRead { key, level, invoked: time, completed: time, values, ..HistoryRead::default() }
}

fn is_last(read: &HistoryRead) -> bool {
    read.invoked == Nanos::MAX
}

struct Sweep<'a> {
    key: KeyId,
    terms: CheckAssumptions,
    /// Index in the whole history of each write to the key being checked.
    ids: Vec<usize>,
    pasts: Pasts<'a>,
}

/// The writes that later reads of a key must include, tracked for each set of replicas that a read contacts.
struct Obligations {
    copies: ReplicationFactors,
    /// For each set of replicas that some read contacts, the writes that such a read must include: those
    /// acknowledged (index 0) and those returned by an earlier read (index 1).
    by_reach: Vec<(ReplicaReach, [BitSet; 2])>,
}

/// An acknowledged write or a successful read, whose values later reads may be required to include.
enum CompletedOperation {
    Write(usize),
    Read(usize),
}

impl<'a> Sweep<'a> {
    fn new(history: &'a RunHistory, key: KeyId, ids: Vec<usize>, terms: CheckAssumptions) -> Sweep<'a> {
        let writes = ids.iter().map(|id| &history.writes[*id]).collect();
        let pasts = Pasts::new(writes, terms, |id| ids.binary_search(&id).ok());
        Sweep { key, terms, ids, pasts }
    }

    fn run(&self, mut reads: Vec<HistoryRead>, violations: &mut Vec<Violation>, checked: &mut u64) {
        reads.sort_by_key(|read| read.invoked);

        let mut completions: Vec<(Nanos, CompletedOperation)> = Vec::new();
        for (number, write) in self.pasts.writes.iter().enumerate() {
            if let WriteOutcome::Acknowledged(at) = write.outcome
                && !write.is_buffered
            {
                completions.push((at, CompletedOperation::Write(number)));
            }
        }
        let shown: Vec<Option<Vec<usize>>> =
            reads.iter().map(|read| self.resolve(read, violations)).collect();
        for (index, read) in reads.iter().enumerate() {
            if !is_last(read) && !read.is_scan {
                completions.push((read.completed, CompletedOperation::Read(index)));
            }
        }
        completions.sort_by_key(|(at, _)| *at);
        let mut completions = completions.into_iter().peekable();

        let asked = reads.iter().map(|read| self.reach_of(read));
        let mut obligations = Obligations::new(self.terms.copies, asked);

        // A read is bound only by the operations that had completed before it was invoked.
        for (index, read) in reads.iter().enumerate() {
            while let Some((_, operation)) = completions.next_if(|(at, _)| *at < read.invoked) {
                match operation {
                    CompletedOperation::Write(number) => {
                        let HistoryWrite { level, center, .. } = self.pasts.writes[number];
                        let holders = self.surviving(ReplicaReach::of(*level, *center, self.terms.copies));
                        obligations.add(0, [number].into_iter(), holders);
                    }
                    CompletedOperation::Read(earlier) => {
                        if let Some(shown) = &shown[earlier] {
                            let lasting = shown.iter().filter(|n| !self.pasts.writes[**n].is_buffered);
                            obligations.add(1, lasting.copied(), self.holders_after_read(&reads[earlier]));
                        }
                    }
                }
            }
            if let Some(shown) = &shown[index] {
                *checked += 1;
                self.check_read(read, shown, &obligations, violations);
            }
        }
    }

    /// Returns how many replicas a read is guaranteed to contact, given its consistency level.
    fn reach_of(&self, read: &HistoryRead) -> ReplicaReach {
        if is_last(read) {
            ReplicaReach::any(self.terms.copies.iter().sum::<usize>() + 1)
        } else {
            ReplicaReach::of(read.level, read.center, self.terms.copies)
        }
    }

    /// Returns the replicas that are guaranteed to hold what a read returned: a quorum, if the read contacted
    /// one.
    fn holders_after_read(&self, read: &HistoryRead) -> Option<ReplicaReach> {
        let asked = self.reach_of(read);
        let quorum = majority(self.terms.copies.iter().sum());
        match read.level {
            // Even with one replica these reach no quorum of the new owners during a topology change.
            Consistency::One | Consistency::LocalOne if !self.terms.fixed_replicas => None,
            Consistency::LocalQuorum | Consistency::EachQuorum => self.surviving(asked),
            _ if asked.all >= quorum => self.surviving(ReplicaReach::any(quorum)),
            _ => None,
        }
    }

    /// Returns the replicas that still count as holding a write after disk losses; `None` if possibly none
    /// does.
    fn surviving(&self, replicas: ReplicaReach) -> Option<ReplicaReach> {
        let lost = self.terms.disks_lost;
        (lost == 0 || replicas.all > lost).then_some(if self.terms.sloppy {
            ReplicaReach::any(0)
        } else {
            replicas
        })
    }

    /// Maps a read's values to the writes that produced them. Reports a violation and returns `None` if a
    /// value has no valid write.
    fn resolve(&self, read: &HistoryRead, violations: &mut Vec<Violation>) -> Option<Vec<usize>> {
        let mut numbers = Vec::with_capacity(read.values.len());
        for value in &read.values {
            let number = write_of(value).and_then(|id| self.ids.binary_search(&id).ok());
            let problem = match number.map(|number| self.pasts.writes[number]) {
                None => Some("was never written to that key"),
                Some(write) if write.is_delete => Some("identifies a delete, not a write"),
                Some(write) if write.invoked > read.completed => Some("was written after the read completed"),
                Some(write) if write.outcome == WriteOutcome::NotApplied => {
                    Some("was rejected with applied=no")
                }
                Some(_) => None,
            };
            match (problem, number) {
                (None, Some(number)) => numbers.push(number),
                (problem, _) => {
                    let reason = problem.unwrap_or_default();
                    self.report(violations, Rule::UNWRITTEN_VALUE, read, &format!("{value:?} {reason}"));
                    return None;
                }
            }
        }
        Some(numbers)
    }

    fn check_read(
        &self,
        read: &HistoryRead,
        shown: &[usize],
        obligations: &Obligations,
        violations: &mut Vec<Violation>,
    ) {
        if self.terms.mode == TableMode::LastWriteWins && shown.len() > 1 {
            self.report(violations, Rule::SEVERAL_WINNERS, read, "several values in a last-write-wins table");
        }
        if let Some(x) = shown.iter().find(|x| self.pasts.had_expired(**x, read.invoked)) {
            let detail = format!("{} had expired", self.describe_write(*x));
            self.report(violations, Rule::EXPIRED_VALUE_READ, read, &detail);
        }
        for x in shown.iter().filter(|x| !self.pasts.writes[**x].may_be_double) {
            if let Some(y) = shown.iter().find(|y| self.pasts.must[**y].contains(*x)) {
                let detail =
                    format!("{} had superseded {}", self.describe_write(*y), self.describe_write(*x));
                self.report(violations, Rule::FALSE_SIBLINGS, read, &detail);
            }
        }

        // A read includes the writes it returned or filtered out, those they may have superseded, and those that
        // deletes may have superseded.
        let mut included = self.pasts.deleted_by(read.completed, self.pasts.writes.len());
        for x in shown.iter().copied().chain(self.filtered_out(read)) {
            included.insert(x);
            included.union_with(&self.pasts.may[x]);
        }

        let [written, seen] = obligations.for_reach(self.reach_of(read));
        if let Some(missed) = written.difference(&included).next() {
            self.report(
                violations,
                self.rule_for_missing_write(read, shown, missed),
                read,
                &format!("{} is missing", self.describe_write(missed)),
            );
        }
        if let Some(missed) = seen.difference(&included).next() {
            let detail = format!(
                "{} is missing, although an earlier quorum read returned it",
                self.describe_write(missed)
            );
            self.report(violations, Rule::MONOTONIC_READS, read, &detail);
        }

        self.check_resurrection(read, shown, &[written, seen], violations);
        for id in read.after.iter().flat_map(|seen| &seen.shown) {
            let number = self.ids.binary_search(id).ok();
            if let Some(missed) =
                number.filter(|number| !included.contains(*number) && !self.may_be_lost(*number))
            {
                let detail = format!(
                    "{} is missing, although the read's AFTER context requires it",
                    self.describe_write(missed)
                );
                self.report(violations, Rule::SESSION_GUARANTEE, read, &detail);
            }
        }
    }

    /// Returns whether crashes or lost disks may have destroyed every copy of a write.
    fn may_be_lost(&self, number: usize) -> bool {
        let write = self.pasts.writes[number];
        let holders = match write.outcome {
            WriteOutcome::Acknowledged(_) => ReplicaReach::of(write.level, write.center, self.terms.copies),
            _ => ReplicaReach::any(1),
        };
        write.is_buffered || self.surviving(holders).is_none()
    }

    /// Returns the writes whose values a read may have found and omitted because of its filter.
    fn filtered_out(&self, read: &HistoryRead) -> Vec<usize> {
        let may_have_more = self.terms.mode == TableMode::Siblings || read.values.is_empty();
        let Some(filter) = read.filter.as_ref().filter(|_| may_have_more) else { return Vec::new() };
        let is_omitted = |number: &usize| {
            let write = self.pasts.writes[*number];
            !write.is_delete
                && write.invoked <= read.completed
                && write.outcome != WriteOutcome::NotApplied
                && !filter.contains(&value_of(self.ids[*number]))
        };
        (0..self.ids.len()).filter(is_omitted).collect()
    }

    /// Returns the rule that is violated when a read returns the writes `shown` but lacks the write `missed`.
    fn rule_for_missing_write(&self, read: &HistoryRead, shown: &[usize], missed: usize) -> Rule {
        let is_concurrent = |x: &usize| !self.pasts.may[missed].contains(*x);
        match (is_last(read), self.terms.mode) {
            _ if read.filter.is_some() && shown.is_empty() => Rule::FILTERED_ROW_MISSED,
            _ if read.filter.is_some() => Rule::FILTERED_ROW_STALE,
            (false, _) => Rule::QUORUM_VISIBILITY,
            (true, TableMode::LastWriteWins) if !shown.is_empty() => Rule::WRONG_WINNER,
            (true, TableMode::Siblings) if shown.iter().any(is_concurrent) => Rule::FALSE_SUPERSESSION,
            (true, _) => Rule::ACKNOWLEDGED_WRITE_LOST,
        }
    }

    fn check_resurrection(
        &self,
        read: &HistoryRead,
        shown: &[usize],
        obligations: &[&BitSet],
        out: &mut Vec<Violation>,
    ) {
        let mut dead = BitSet::new();
        for (number, past) in self.pasts.must.iter().enumerate() {
            if obligations.iter().any(|obligation| obligation.contains(number)) {
                dead.union_with(past);
            }
        }
        let single = shown.iter().filter(|number| !self.pasts.writes[**number].may_be_double);
        if let Some(number) = single.copied().filter(|number| dead.contains(*number)).min() {
            let detail = format!("{} reappeared after being superseded", self.describe_write(number));
            self.report(out, Rule::RESURRECTION, read, &detail);
        }
    }

    /// Describes a write for a violation message.
    fn describe_write(&self, number: usize) -> String {
        let write = self.pasts.writes[number];
        let kind = if write.is_delete { "delete" } else { "write" };
        let basis = match &write.basis {
            Basis::Upsert => "without context".to_owned(),
            Basis::Context(seen) => format!("over {:?}", seen.shown),
            Basis::Timestamp(at) => format!("at timestamp {at}"),
            Basis::Clock => "at the server's time".to_owned(),
        };
        format!(
            "{kind} w{} ({} {basis}, invoked at {}, {:?})",
            self.ids[number],
            write.level,
            seconds(write.invoked),
            write.outcome
        )
    }

    fn report(&self, violations: &mut Vec<Violation>, rule: Rule, read: &HistoryRead, detail: &str) {
        let description = if is_last(read) {
            "the state after healing".to_owned()
        } else {
            let filter = read.filter.as_ref().map(|values| format!(" of {values:?}")).unwrap_or_default();
            format!(
                "a read{filter} at {} from {} to {}",
                read.level,
                seconds(read.invoked),
                seconds(read.completed)
            )
        };
        let message = format!("key k{}, {description}, showing {:?}: {detail}", self.key, read.values);
        violations.push(Violation { rule, message });
    }
}

impl Obligations {
    fn new(copies: ReplicationFactors, reads: impl Iterator<Item = ReplicaReach>) -> Obligations {
        let mut by_reach: Vec<(ReplicaReach, [BitSet; 2])> = Vec::new();
        for reach in reads {
            if by_reach.iter().all(|(known, _)| *known != reach) {
                by_reach.push((reach, [BitSet::new(), BitSet::new()]));
            }
        }
        Obligations { copies, by_reach }
    }

    /// Records that the replicas `held` store `writes`, so that every read certain to contact one of them
    /// must include those writes. `kind` is 0 for acknowledged writes, 1 for writes that a read returned.
    fn add(&mut self, kind: usize, writes: impl Iterator<Item = usize> + Clone, held: Option<ReplicaReach>) {
        let Some(held) = held else { return };
        for (_, obligations) in
            self.by_reach.iter_mut().filter(|(asked, _)| asked.intersects(held, self.copies))
        {
            obligations[kind].extend(writes.clone());
        }
    }

    /// Returns the writes that a read contacting the replicas `asked` must include: those acknowledged (index
    /// 0) and those already read (index 1).
    fn for_reach(&self, asked: ReplicaReach) -> &[BitSet; 2] {
        let found = self.by_reach.iter().find(|(known, _)| *known == asked);
        &found.expect("the reach of every read was registered in advance").1
    }
}

fn seconds(at: Nanos) -> String {
    format!("{:.6}", at as f64 / 1e9)
}
