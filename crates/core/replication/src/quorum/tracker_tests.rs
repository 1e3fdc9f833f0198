//! Exhaustive tests of the read tracker against a reference implementation, for up to five replicas.

use super::tracker::{QuorumTally, ReadReply, ReadStep, ReadTracker};
use dunlin_peers::levels::{QuorumRequirements, needs_in};
use dunlin_peers::mask::Mask;
use dunlin_peers::read_digest::ReadHasher;
use dunlin_types::record::LwwRecord;
use dunlin_types::schema::Replication;
use dunlin_types::{Consistency, HostId, Micros, PartitionerKey, Record, RecordBytes, RecordValue};

/// Replica indexes of one layout's owners.
type OwnerIndexes = Vec<usize>;

/// Reference implementation of the quorum requirements: groups of replicas, and the number required from
/// each.
fn reference_needs(
    level: Consistency,
    layouts: &[OwnerIndexes],
    factor: usize,
) -> Vec<(OwnerIndexes, usize)> {
    let required = match level {
        Consistency::One => 1,
        Consistency::Two => 2,
        Consistency::Quorum => (1..).find(|m| m * 2 > factor).unwrap(),
        _ => factor,
    };
    layouts.iter().map(|owners| (owners.clone(), required)).collect()
}

fn needs(level: Consistency, layouts: &[OwnerIndexes], factor: usize, replicas: usize) -> QuorumRequirements {
    let replication = Replication::Simple(factor as u32);
    let mask = |owners: &OwnerIndexes| owners.iter().copied().collect::<Mask>();
    let layouts: Vec<_> = layouts.iter().map(|owners| (mask(owners), &replication)).collect();
    let data_centers = vec!["a"; replicas];
    needs_in(&layouts, &data_centers, "a", level)
}

/// Returns every arrangement of layouts with `factor` replicas: a single layout, and two with each overlap.
fn layouts(factor: usize) -> Vec<Vec<OwnerIndexes>> {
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
    let value = RecordValue { written: Micros(written), expires: None, data: None };
    Record::Latest(LwwRecord::new(HostId([1; 16]), value))
}

/// Returns a replica's record in pattern state `state`: none for 2 and 5, the old record for 3 and 6, the new
/// one for 4 and 7.
fn held(state: usize) -> Option<Record> {
    match (state - 2) % 3 {
        0 => None,
        at => Some(record(at as u64)),
    }
}

#[test]
fn read_tracker_matches_the_reference_implementation() {
    for factor in 1..=5 {
        let shapes = if factor <= 2 { layouts(factor) } else { vec![vec![(0..factor).collect()]] };
        for layouts in shapes {
            let n = layouts.iter().flatten().max().unwrap() + 1;
            for level in [Consistency::One, Consistency::Two, Consistency::Quorum, Consistency::All] {
                let slow = reference_needs(level, &layouts, factor);
                let needs = needs(level, &layouts, factor, n);
                // 0: no response, 1: failed, 2..5: a digest, 5..8: a record.
                every_pattern(n, 8, |pattern| check_read(&needs, &slow, pattern));
            }
        }
    }
}

fn check_read(needs: &QuorumRequirements, slow: &[(OwnerIndexes, usize)], pattern: &[usize]) {
    let mut tracker = ReadTracker::default();
    let mut tally = QuorumTally::new(needs);
    for (i, state) in pattern.iter().enumerate() {
        if *state >= 2 {
            tally.record(i, true);
        }
        match state {
            0 => {}
            1 => tally.record(i, false),
            2..5 => tracker.add_reply(
                i,
                ReadReply::Digest(
                    held(*state)
                        .as_ref()
                        .map(|record| ReadHasher::default().digest(&RecordBytes::from_record(record))),
                ),
            ),
            _ => tracker.add_reply(i, ReadReply::Record(held(*state).as_ref().map(RecordBytes::from_record))),
        }
    }
    let responded: Vec<usize> = (0..pattern.len()).filter(|i| pattern[*i] >= 2).collect();
    let open = |i: &usize| pattern[*i] != 1;
    let digests: Vec<usize> = responded.iter().copied().filter(|i| pattern[*i] < 5).collect();
    let whole: Vec<usize> = responded.iter().copied().filter(|i| pattern[*i] >= 5).collect();
    let enough = slow
        .iter()
        .all(|(owners, required)| owners.iter().filter(|i| responded.contains(i)).count() >= *required);
    let hopeless =
        slow.iter().any(|(owners, required)| owners.iter().filter(|i| open(i)).count() < *required);
    let same = responded.windows(2).all(|pair| held(pattern[pair[0]]) == held(pattern[pair[1]]));
    let mask = |list: &[usize]| list.iter().copied().collect::<Mask>();
    let expected = match () {
        () if hopeless => ReadStep::Impossible,
        () if !enough => ReadStep::Wait,
        () if same && !whole.is_empty() => ReadStep::Agreed,
        () if same => ReadStep::Fetch(mask(&digests[..1])),
        () if digests.is_empty() => ReadStep::Differ,
        () => ReadStep::Fetch(mask(&digests)),
    };
    assert_eq!(tracker.step(&tally), expected, "{pattern:?} of {slow:?}");
    let newest = whole.iter().filter_map(|i| held(pattern[*i])).max_by_key(|r| r.written_max());
    assert_eq!(tracker.merged(), Ok(newest.as_ref().map(RecordBytes::from_record)));
    if expected == ReadStep::Differ {
        let stale: Vec<usize> = whole.iter().copied().filter(|i| held(pattern[*i]) != newest).collect();
        let merged = RecordBytes::from_record(&newest.expect("differing records are not all absent"));
        let missing: Vec<_> = stale.into_iter().map(|index| (index, merged.clone())).collect();
        assert_eq!(tracker.missing(&merged), missing, "replicas that need repair");
    }
}

#[test]
fn record_is_compared_with_a_digest_by_the_hasher_of_the_cluster() {
    let hasher = ReadHasher::new(PartitionerKey([1; 16]));
    let record = RecordBytes::from_record(&record(1));
    let mut tracker = ReadTracker::new(hasher);
    tracker.add_reply(0, ReadReply::Digest(Some(hasher.digest(&record))));
    tracker.add_reply(1, ReadReply::Record(Some(record)));
    assert!(tracker.all_same());
}

#[test]
fn refetch_discards_the_earlier_reply() {
    let mut tracker = ReadTracker::default();
    let quorum = needs(Consistency::Quorum, &[vec![0, 1, 2]], 3, 3);
    let mut tally = QuorumTally::new(&quorum);
    for (index, reply) in [ReadReply::Record(None), ReadReply::Digest(None)].into_iter().enumerate() {
        tracker.add_reply(index, reply);
        tally.record(index, true);
    }
    tally.record(2, false);
    assert_eq!((tracker.step(&tally), tally.failed()), (ReadStep::Agreed, Mask::single(2)));
    assert_eq!(tracker.digest_only(), Mask::single(1));
    for index in [1, 2] {
        tracker.discard(index);
        tally.reopen(index);
    }
    assert_eq!(
        (tracker.step(&tally), tally.done(), tally.failed()),
        (ReadStep::Wait, Mask::single(0), Mask::EMPTY)
    );
    assert_eq!(tracker.digest_only(), Mask::EMPTY);
}

#[test]
fn choose_skips_responded_and_non_member_replicas() {
    let quorum = needs(Consistency::Quorum, &[vec![1, 2, 3]], 3, 4);
    let mut tally = QuorumTally::new(&quorum);
    tally.record(1, true);
    assert_eq!(tally.choose(0..4), Mask::single(2));
}
