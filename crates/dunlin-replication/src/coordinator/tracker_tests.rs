//! The tracker of reads, exhaustively for up to five replicas, against a slow definition.

use super::tracker::{ReadStep, ReadTracker, Reply};
use crate::quorum::{Candidates, Mask, Needs};
use dunlin_types::record::Latest;
use dunlin_types::schema::Replication;
use dunlin_types::{Consistency, HostId, Micros, Record, RecordBytes, Value};

/// Replicas of a layout, as a plain list.
type Owners = Vec<usize>;

/// What the levels used here need: groups of replicas, and how many of each.
fn slow_needs(level: Consistency, layouts: &[Owners], factor: usize) -> Vec<(Owners, usize)> {
    let required = match level {
        Consistency::One => 1,
        Consistency::Two => 2,
        Consistency::Quorum => (1..).find(|m| m * 2 > factor).unwrap(),
        _ => factor,
    };
    layouts.iter().map(|owners| (owners.clone(), required)).collect()
}

fn needs(level: Consistency, layouts: &[Owners], factor: usize, replicas: usize) -> Needs {
    let replication = Replication::Simple(factor as u32);
    let mask = |owners: &Owners| owners.iter().fold(0, |mask: Mask, i| mask | 1 << i);
    let layouts: Vec<_> = layouts.iter().map(|owners| (mask(owners), &replication)).collect();
    let data_centers = vec!["a"; replicas];
    Candidates { layouts: &layouts, data_centers: &data_centers, local: "a" }.needs(level)
}

/// Every way layouts of `factor` replicas may lie: one alone, and two with any overlap.
fn layouts(factor: usize) -> Vec<Vec<Owners>> {
    let mut all = vec![vec![(0..factor).collect()]];
    for shift in 0..=factor.min(6 - factor.min(6)).max(1) {
        all.push(vec![(0..factor).collect(), (shift..shift + factor).collect()]);
    }
    all
}

/// Calls `visit` with every assignment of `kinds` states to `n` replicas.
fn every_pattern(n: usize, kinds: usize, mut visit: impl FnMut(&[usize])) {
    for code in 0..kinds.pow(n as u32) {
        let mut rest = code;
        let pattern: Vec<usize> = (0..n)
            .map(|_| {
                let state = rest % kinds;
                rest /= kinds;
                state
            })
            .collect();
        visit(&pattern);
    }
}

fn record(written: u64) -> Record {
    let value = Value { written: Micros(written), expires: None, data: None };
    Record::Latest(Latest::new(HostId([1; 16]), value))
}

/// What a replica holds in pattern state `state`: 2 and 5 nothing, 3 and 6 the old record, 4 and 7 the new.
fn held(state: usize) -> Option<Record> {
    match (state - 2) % 3 {
        0 => None,
        at => Some(record(at as u64)),
    }
}

#[test]
fn reads_agree_with_the_slow_definition() {
    for factor in 1..=5 {
        let shapes = if factor <= 2 { layouts(factor) } else { vec![vec![(0..factor).collect()]] };
        for layouts in shapes {
            let n = layouts.iter().flatten().max().unwrap() + 1;
            for level in [Consistency::One, Consistency::Two, Consistency::Quorum, Consistency::All] {
                let slow = slow_needs(level, &layouts, factor);
                let needs = needs(level, &layouts, factor, n);
                // 0: silent, 1: failed, 2..5: a digest, 5..8: a record.
                every_pattern(n, 8, |pattern| check_read(&needs, &slow, pattern));
            }
        }
    }
}

fn check_read(needs: &Needs, slow: &[(Owners, usize)], pattern: &[usize]) {
    let mut tracker = ReadTracker::new(needs.clone());
    for (i, state) in pattern.iter().enumerate() {
        match state {
            0 => {}
            1 => tracker.add_failure(i),
            2..5 => tracker.add_reply(i, Reply::Digest(held(*state).as_ref().map(Record::digest))),
            _ => tracker.add_reply(i, Reply::Record(held(*state).as_ref().map(RecordBytes::of))),
        }
    }
    let answered: Vec<usize> = (0..pattern.len()).filter(|i| pattern[*i] >= 2).collect();
    let open = |i: &usize| pattern[*i] != 1;
    let digests: Vec<usize> = answered.iter().copied().filter(|i| pattern[*i] < 5).collect();
    let whole: Vec<usize> = answered.iter().copied().filter(|i| pattern[*i] >= 5).collect();
    let enough = slow
        .iter()
        .all(|(owners, required)| owners.iter().filter(|i| answered.contains(i)).count() >= *required);
    let hopeless =
        slow.iter().any(|(owners, required)| owners.iter().filter(|i| open(i)).count() < *required);
    let same = answered.windows(2).all(|pair| held(pattern[pair[0]]) == held(pattern[pair[1]]));
    let mask = |list: &[usize]| list.iter().fold(0, |mask: Mask, i| mask | 1 << i);
    let expected = match () {
        () if hopeless => ReadStep::Impossible,
        () if !enough => ReadStep::Wait,
        () if same && !whole.is_empty() => ReadStep::Agreed,
        () if same => ReadStep::Fetch(mask(&digests[..1])),
        () if digests.is_empty() => ReadStep::Differ,
        () => ReadStep::Fetch(mask(&digests)),
    };
    assert_eq!(tracker.step(), expected, "{pattern:?} of {slow:?}");
    let newest = whole.iter().filter_map(|i| held(pattern[*i])).max_by_key(|r| r.written_max());
    assert_eq!(tracker.merged(), Ok(newest.as_ref().map(RecordBytes::of)));
    if expected == ReadStep::Differ {
        let stale: Vec<usize> = whole.iter().copied().filter(|i| held(pattern[*i]) != newest).collect();
        let merged = RecordBytes::of(&newest.expect("copies that differ are not all absent"));
        assert_eq!(tracker.stale(&merged), mask(&stale), "who needs repair");
        assert_eq!(tracker.holders(&merged) | mask(&stale), mask(&whole));
    }
}

#[test]
fn what_a_replica_said_counts_no_more_once_it_is_asked_again() {
    let mut tracker = ReadTracker::new(needs(Consistency::Quorum, &[vec![0, 1, 2]], 3, 3));
    tracker.add_reply(0, Reply::Record(None));
    tracker.add_reply(1, Reply::Digest(None));
    tracker.add_failure(2);
    assert_eq!((tracker.step(), tracker.tally().failed()), (ReadStep::Agreed, 0b100));
    tracker.refetch(1);
    tracker.refetch(2);
    assert_eq!(
        (tracker.step(), tracker.tally().done(), tracker.tally().failed()),
        (ReadStep::Wait, 0b001, 0)
    );
}

#[test]
fn nobody_is_chosen_twice_or_for_a_need_that_it_cannot_meet() {
    let mut tracker = ReadTracker::new(needs(Consistency::Quorum, &[vec![1, 2, 3]], 3, 4));
    tracker.add_reply(1, Reply::Record(None));
    assert_eq!(tracker.tally().choose(0..4), 0b0100);
}
