//! Exhaustive tests of consistency levels and tallies against their specification: every level, RF 1..=5, one
//! layout or two with every overlap, one to three data centres, and every combination of replica states.

use super::tracker::{QuorumProgress, QuorumTally};
use dunlin_peers::levels::{QuorumRequirements, needs_in};
use dunlin_peers::mask::Mask;
use dunlin_types::Consistency;
use dunlin_types::schema::Replication;
use std::collections::BTreeMap;

const CENTERS: [&str; 3] = ["a", "b", "c"];

/// Test case: the replicas of one key, their data centres and the replication strategy.
struct Case {
    /// Replica indexes of the owners under each layout.
    layouts: Vec<Vec<usize>>,
    /// Data centre of each replica. The coordinator is in the first one.
    centers: Vec<usize>,
    replication: Replication,
}

impl Case {
    fn size(&self) -> usize {
        self.centers.len()
    }

    fn factor(&self) -> usize {
        match &self.replication {
            Replication::Simple(factor) => *factor as usize,
            Replication::NetworkTopology(factors) => factors.values().map(|f| *f as usize).sum(),
        }
    }

    /// Returns the replication factor in a data centre. A simple keyspace defines none, so its actual replica
    /// count is used.
    fn factor_in(&self, center: usize, owners: &[usize]) -> usize {
        match &self.replication {
            Replication::Simple(_) => owners.iter().filter(|i| self.centers[**i] == center).count(),
            Replication::NetworkTopology(factors) => factors.get(CENTERS[center]).map_or(0, |f| *f as usize),
        }
    }

    /// Reference specification: returns whether the level is met when exactly the replicas in `done`
    /// succeeded.
    fn holds(&self, level: Consistency, done: impl Fn(usize) -> bool) -> bool {
        self.layouts.iter().all(|owners| {
            let count = owners.iter().filter(|i| done(**i)).count();
            let count_in =
                |center: usize| owners.iter().filter(|i| self.centers[**i] == center && done(**i)).count();
            let quorum_in = |center: usize| 2 * count_in(center) > self.factor_in(center, owners);
            match level {
                Consistency::Any | Consistency::One => count >= 1,
                Consistency::Two => count >= 2,
                Consistency::Three => count >= 3,
                Consistency::Quorum | Consistency::Serial => 2 * count > self.factor(),
                Consistency::All => count >= self.factor(),
                Consistency::LocalOne => count_in(0) >= 1,
                Consistency::LocalQuorum | Consistency::LocalSerial => quorum_in(0),
                Consistency::EachQuorum => {
                    (0..CENTERS.len()).all(|c| self.factor_in(c, owners) == 0 || quorum_in(c))
                }
            }
        })
    }

    fn needs(&self, level: Consistency) -> QuorumRequirements {
        let mask = |owners: &Vec<usize>| owners.iter().copied().collect::<Mask>();
        let layouts: Vec<_> = self.layouts.iter().map(|owners| (mask(owners), &self.replication)).collect();
        let names: Vec<&str> = self.centers.iter().map(|center| CENTERS[*center]).collect();
        needs_in(&layouts, &names, CENTERS[0], level)
    }
}

/// Builds a case with one layout, or with two that share `shared[i]` replicas in data centre `i`. `factors`
/// are per data centre.
fn case(factors: &[usize], shared: Option<&[usize]>, simple: bool) -> Case {
    let mut case = Case {
        layouts: vec![Vec::new(); 1 + usize::from(shared.is_some())],
        centers: Vec::new(),
        replication: Replication::Simple(factors.iter().sum::<usize>() as u32),
    };
    for (center, &factor) in factors.iter().enumerate() {
        let both = shared.map_or(0, |shared| shared[center]);
        for place in 0..factor {
            case.layouts[0].push(case.centers.len());
            if place < both {
                case.layouts[1].push(case.centers.len());
            }
            case.centers.push(center);
        }
        for _ in both..if shared.is_some() { factor } else { both } {
            case.layouts[1].push(case.centers.len());
            case.centers.push(center);
        }
    }
    if !simple {
        let factors = factors.iter().enumerate().map(|(c, f)| (CENTERS[c].to_owned(), *f as u32));
        case.replication = Replication::NetworkTopology(factors.collect::<BTreeMap<_, _>>());
    }
    case
}

/// Visits every list whose elements are each below the corresponding bound.
fn every_list(bounds: &[usize], mut visit: impl FnMut(&[usize])) {
    let mut list = vec![0; bounds.len()];
    loop {
        visit(&list);
        let Some(place) = (0..list.len()).find(|i| list[*i] + 1 < bounds[*i]) else { return };
        list[place] += 1;
        list[..place].fill(0);
    }
}

/// Visits every distribution of replicas over one to three data centres, and every overlap of two layouts.
fn every_case(mut visit: impl FnMut(&Case)) {
    every_list(&[6, 6, 6], |factors| {
        if !(1..=5).contains(&factors.iter().sum::<usize>()) {
            return;
        }
        for simple in [true, false] {
            visit(&case(factors, None, simple));
            let bounds: Vec<usize> = factors.iter().map(|f| f + 1).collect();
            every_list(&bounds, |shared| visit(&case(factors, Some(shared), simple)));
        }
    });
}

#[test]
fn level_is_achievable_exactly_when_live_replicas_satisfy_it() {
    let mut checked = 0u64;
    every_case(|case| {
        for level in Consistency::ALL {
            let needs = case.needs(level);
            let tally = QuorumTally::new(&needs);
            for alive in 0..1u32 << case.size() {
                let expected = case.holds(level, |i| alive & 1 << i != 0);
                assert_eq!(
                    tally.possible_with(Mask::from_bits(alive.into())),
                    expected,
                    "{level} with {alive:b}"
                );
                checked += 1;
            }
        }
    });
    assert!(checked > 1_000_000, "{checked}");
}

/// State of a replica: 0 is no response, 1 success, 2 failure.
type ReplicaCallState = usize;

/// Visits every combination of replica states, up to permutations of replicas with the same data centre and
/// layouts.
fn every_state(case: &Case, mut visit: impl FnMut(&[ReplicaCallState])) {
    let kind = |i: usize| {
        let inside: Vec<bool> = case.layouts.iter().map(|owners| owners.contains(&i)).collect();
        (case.centers[i], inside)
    };
    every_list(&vec![3; case.size()], |states| {
        let sorted = (1..states.len()).all(|i| kind(i - 1) != kind(i) || states[i - 1] <= states[i]);
        if sorted {
            visit(states);
        }
    });
}

fn check_progress(case: &Case, level: Consistency, tally: &QuorumTally<'_>, states: &[ReplicaCallState]) {
    let expected = match () {
        () if case.holds(level, |i| states[i] == 1) => QuorumProgress::Enough,
        () if case.holds(level, |i| states[i] != 2) => QuorumProgress::Pending,
        () => QuorumProgress::Impossible,
    };
    assert_eq!(tally.progress(), expected, "{level}, {states:?}, {:?} in {:?}", case.layouts, case.centers);
}

fn tally_of<'a>(
    needs: &'a QuorumRequirements,
    states: &[ReplicaCallState],
    order: impl Iterator<Item = usize>,
) -> QuorumTally<'a> {
    let mut tally = QuorumTally::new(needs);
    for i in order {
        match states[i] {
            1 => tally.record(i, true),
            2 => tally.record(i, false),
            _ => {}
        }
    }
    tally
}

#[test]
fn progress_matches_the_specification_in_any_response_order() {
    let checked = check_every_state(5);
    assert!(checked > 10_000, "{checked}");
}

// With more than seven replicas the state count explodes without adding coverage.
#[test]
#[ignore = "slow: run by `cargo xtask nightly`"]
fn progress_matches_the_specification_with_seven_replicas() {
    let checked = check_every_state(7);
    assert!(checked > 100_000, "{checked}");
}

/// Checks every state of every case with at most this number of replicas, and returns the number of states.
fn check_every_state(replicas_max: usize) -> u64 {
    let mut checked = 0u64;
    every_case(|case| {
        if case.size() > replicas_max {
            return;
        }
        let one_center = case.centers.iter().all(|center| *center == 0);
        for level in Consistency::ALL {
            let local = level.is_local() || level == Consistency::EachQuorum;
            // The test above already shows that non-local levels ignore data centres.
            if !local && !one_center {
                continue;
            }
            let needs = case.needs(level);
            every_state(case, |states| {
                let tally = tally_of(&needs, states, 0..states.len());
                check_progress(case, level, &tally, states);
                let backwards = tally_of(&needs, states, (0..states.len()).rev());
                assert_eq!((tally.done(), tally.failed()), (backwards.done(), backwards.failed()));
                check_choice(case, level, &tally, states);
                checked += 1;
            });
        }
    });
    checked
}

/// Checks that the chosen replicas suffice whenever all replicas that have not responded would.
fn check_choice(case: &Case, level: Consistency, tally: &QuorumTally<'_>, states: &[ReplicaCallState]) {
    let chosen = tally.choose((0..states.len()).filter(|i| states[*i] == 0));
    assert!((0..states.len()).all(|i| !chosen.contains(i) || states[i] == 0));
    let with_chosen = case.holds(level, |i| states[i] == 1 || chosen.contains(i));
    assert_eq!(with_chosen, case.holds(level, |i| states[i] != 2), "{level} {states:?} chose {chosen:?}");
}

#[test]
fn progress_is_correct_after_each_response_in_every_order() {
    let orders = |n: usize| {
        let mut orders: Vec<Vec<usize>> = vec![vec![]];
        for next in 0..n {
            let longer =
                |order: Vec<usize>| (0..=next).map(move |at| [&order[..at], &[next], &order[at..]].concat());
            orders = orders.into_iter().flat_map(longer).collect();
        }
        orders
    };
    for (factors, shared) in [(vec![3, 0, 0], vec![2, 0, 0]), (vec![1, 1, 0], vec![0, 1, 0])] {
        let case = case(&factors, Some(&shared), false);
        for level in Consistency::ALL {
            let needs = case.needs(level);
            every_list(&vec![2; case.size()], |outcomes| {
                for order in orders(case.size()) {
                    let mut states = vec![0; case.size()];
                    let mut tally = QuorumTally::new(&needs);
                    for &i in &order {
                        states[i] = 1 + outcomes[i];
                        tally.record(i, outcomes[i] == 0);
                        check_progress(&case, level, &tally, &states);
                    }
                }
            });
        }
    }
}

#[test]
fn shortfall_reports_the_requirement_furthest_from_met() {
    every_list(&[4, 4], |done| {
        let case = case(&[3, 3], Some(&[3, 1]), false);
        let needs = case.needs(Consistency::EachQuorum);
        let tally = QuorumTally::new(&needs);
        let mask = (0..3).filter(|i| *i < done[0]).chain((3..6).filter(|i| i - 3 < done[1]));
        let mask: Mask = mask.collect();
        let (required, received) = tally.shortfall(mask);
        assert_eq!(required, 2);
        // In the second data centre, only the first of the three old owners is an owner in the second layout.
        assert_eq!(received as usize, done[0].min(done[1].min(1)), "{done:?}");
    });
}

#[test]
fn last_result_counts_and_reopen_clears_it() {
    let needs = case(&[2], None, true).needs(Consistency::All);
    let mut tally = QuorumTally::new(&needs);
    tally.record(0, false);
    tally.record(0, true);
    assert_eq!(tally.progress(), QuorumProgress::Pending);
    tally.record(1, false);
    assert_eq!(tally.progress(), QuorumProgress::Impossible);
    tally.reopen(1);
    assert_eq!(tally.progress(), QuorumProgress::Pending);
    tally.record(1, true);
    assert_eq!(tally.progress(), QuorumProgress::Enough);
    tally.record(0, false);
    assert_eq!((tally.done(), tally.failed()), (Mask::single(1), Mask::single(0)));
}
