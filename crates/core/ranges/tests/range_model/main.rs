//! Model checker for the state of ranges: verifies its guarantees for every order of events on one node.
//!
//! Runs a breadth-first search over the states of one vnode of a Paxos table, which has one other owner. In each state
//! any background task may take its next step, any file may be written, a write may fail, and the node may crash; see
//! [`world`]. Each scenario bounds how often each fault or outside event occurs.
#![allow(clippy::unwrap_used)] // Test helper functions may unwrap too.

mod clocks;
mod world;

use std::collections::{BTreeSet, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};
use world::{Budget, Rule, STEPS, Step, World};

/// A state that breaks a guarantee, with the shortest path to it.
#[derive(Debug)]
struct Violation {
    guarantee: &'static str,
    path: Vec<Step>,
}

/// Visits every state that `budget` allows, and returns the steps that were possible in any of them.
fn explore(budget: Budget, without: Option<Rule>) -> Result<BTreeSet<Step>, Violation> {
    let key = |world: &World| {
        let mut hasher = DefaultHasher::new();
        world.hash(&mut hasher);
        hasher.finish()
    };
    let start = World::new(budget, without);
    let mut seen = BTreeSet::from([key(&start)]);
    let mut front = VecDeque::from([(start, Vec::new())]);
    let mut taken = BTreeSet::new();
    while let Some((world, path)) = front.pop_front() {
        if let Err(guarantee) = world.check() {
            return Err(Violation { guarantee, path });
        }
        for step in STEPS.into_iter().filter(|step| world.is_enabled(*step)) {
            let mut next = world.clone();
            next.take(step);
            taken.insert(step);
            if seen.insert(key(&next)) {
                front.push_back((next, [&path[..], &[step]].concat()));
            }
        }
        if !world.recovers() {
            return Err(Violation { guarantee: "without further faults, the node saves and serves", path });
        }
    }
    eprintln!("{budget:?}: {} states", seen.len());
    Ok(taken)
}

/// One crash and one failed write, each at any moment.
const FAULTS: Budget = Budget { restarts: 1, failed_writes: 1, ..Budget::NONE };
const PURGE: Budget = Budget { repairs: 1, tombstones: 1, purges: 2, ..FAULTS };
const SCRUB: Budget = Budget { scrubs: 1, ..FAULTS };
const OWNERSHIP: Budget = Budget { layouts: 2, unowned_writes: 1, ..FAULTS };
const ROLLBACK: Budget = Budget { repairs: 1, purges: 1, replaced_files: 1, ..FAULTS };
const CLOCKS: Budget = Budget { clock_corrections: 1, repairs: 2, purges: 1, restarts: 1, ..Budget::NONE };
const HINTS: Budget = Budget { hints: 1, repairs: 1, ..CLOCKS };
const LOST_HINTS: Budget = Budget { hints: 1, replaced_files: 1, restarts: 1, ..Budget::NONE };

#[test]
fn guarantees_hold_in_every_order_of_events() {
    let scenarios = [PURGE, SCRUB, OWNERSHIP, ROLLBACK, CLOCKS, HINTS, LOST_HINTS];
    let taken: BTreeSet<Step> =
        scenarios.into_iter().flat_map(|budget| explore(budget, None).unwrap()).collect();
    assert_eq!(taken, STEPS.into(), "every step must occur in some scenario");
}

#[test]
#[ignore = "slow: run by `cargo xtask nightly`"]
fn guarantees_hold_when_the_scenarios_are_combined() {
    for budget in [
        Budget { scrubs: 2, repairs: 1, tombstones: 1, purges: 1, restarts: 2, ..FAULTS },
        Budget { layouts: 4, unowned_writes: 1, restarts: 2, ..FAULTS },
        Budget { layouts: 2, scrubs: 1, replaced_files: 1, ..FAULTS },
        Budget { layouts: 2, repairs: 1, tombstones: 1, purges: 1, ..FAULTS },
        Budget { hints: 1, purges: 2, failed_writes: 1, ..CLOCKS },
    ] {
        explore(budget, None).unwrap();
    }
}

#[test]
fn model_fails_without_any_one_rule() {
    for (rule, budget, invariant) in [
        (Rule::HorizonIsSavedBeforePurging, PURGE, "R13"),
        (Rule::LateTombstoneLowersTimes, PURGE, "R8"),
        (Rule::RepairTimesAreNotSaved, PURGE, "R8"),
        (Rule::ScrubVoidsResync, SCRUB, "R2"),
        (Rule::HorizonIsSavedBeforeLossIsCleared, SCRUB, "P7"),
        (Rule::LossIsSavedBeforeRangeIsHeld, OWNERSHIP, "R2"),
        (Rule::UnownedWriteRepeatsCleanup, OWNERSHIP, "R2"),
        (Rule::ResyncWaitsForCleanup, OWNERSHIP, "R2"),
        (Rule::LossIsSavedBeforeMarkerIsRemoved, ROLLBACK, "R2"),
        (Rule::HintIsAdmitted, HINTS, "R14"),
        (Rule::HintWaitsForResync, LOST_HINTS, "R14"),
    ] {
        let Err(Violation { guarantee, path }) = explore(budget, Some(rule)) else {
            panic!("the model does not notice the lack of {rule:?}")
        };
        assert!(guarantee.starts_with(invariant), "{rule:?}: {guarantee}, after {path:?}");
    }
}
