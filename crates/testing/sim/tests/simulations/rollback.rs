//! Tests that a rollback is detected, and that no data on the other replicas is lost.

use dunlin_sim::cli::run_all;
use dunlin_sim::fault::{PlannedFault, SimFault};
use dunlin_sim::options::SimOptions;
use dunlin_sim::run::SimPlan;
use dunlin_types::time::SECOND;
use std::collections::BTreeMap;

/// Returns a plan with three nodes that purge tombstones within seconds, and the given fault.
fn plan(seed: u64, fault: SimFault) -> SimPlan {
    let options = SimOptions {
        nodes: 3,
        replicas: [3, 0],
        gc_grace_s: 0,
        purge_margin_s: 1,
        repair_interval_s: 2,
        sloppy: false,
        gentle: false,
        hints_only: false,
        moves_data: false,
        duration: 20 * SECOND,
        write_levels: vec![(dunlin_types::Consistency::Quorum, 1)],
        ..SimOptions::draw(seed, None)
    };
    let compact = PlannedFault { at: 9 * SECOND, fault: SimFault::Compact { machines: 0b111 } };
    SimPlan { options, faults: vec![PlannedFault { at: 2 * SECOND, fault }, compact] }
}

/// Runs each fault in a run with its seed, and returns the number of rollbacks detected in each.
fn detected_rollbacks(faults: &[(u64, SimFault)]) -> Vec<u64> {
    let (faults, mut found) = (BTreeMap::from_iter(faults.iter().cloned()), BTreeMap::new());
    let seeds: Vec<u64> = faults.keys().copied().collect();
    run_all(
        seeds.into_iter(),
        2,
        |seed| plan(seed, faults[&seed].clone()),
        |seed, report| {
            assert!(report.violations.is_empty(), "seed {seed}: {:?}", report.violations);
            found.insert(seed, report.coverage.get("rollback detection confirmed").copied().unwrap_or(0));
            true
        },
    );
    found.into_values().collect()
}

fn rollback(machines: u32, stopped: bool, everyone: bool) -> SimFault {
    SimFault::Rollback { machines, stopped, everyone, after: 8 * SECOND, lasts: SECOND }
}

#[test]
fn rollback_is_detected_even_if_the_whole_cluster_was_down() {
    let faults = [(2, rollback(0b100, true, false)), (5, rollback(0b110, false, true))];
    assert_eq!(detected_rollbacks(&faults), [1, 2]);
}

/// A false rollback detection would fail the run, because no fault explains its log message.
#[test]
#[ignore = "slow: run by `cargo xtask check`"]
fn power_loss_or_full_restart_is_not_reported_as_a_rollback() {
    detected_rollbacks(&[
        (1, SimFault::PowerAll { lasts: SECOND }),
        (2, SimFault::RestartAll { order: 0x372, lasts: SECOND }),
    ]);
}

/// `cargo xtask check` skips this module.
mod nightly {
    use super::{detected_rollbacks, rollback};

    #[test]
    #[ignore = "slow: run by `cargo xtask nightly`"]
    fn every_kind_of_rollback_is_detected() {
        let faults = [
            (1, rollback(0b100, false, false)),
            (2, rollback(0b100, true, false)),
            (3, rollback(0b100, false, true)),
            (4, rollback(0b100, true, true)),
            // The two rolled-back nodes start first and agree with each other.
            (5, rollback(0b110, false, true)),
        ];
        assert_eq!(detected_rollbacks(&faults), [1, 1, 1, 1, 2]);
    }
}
