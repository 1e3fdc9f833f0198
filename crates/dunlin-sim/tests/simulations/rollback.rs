//! Tests that a rollback is detected, and that no data on the other replicas is lost.

use dunlin_sim::cli::run_all;
use dunlin_sim::fault::{PlannedFault, SimFault};
use dunlin_sim::options::SimOptions;
use dunlin_sim::run::SimPlan;
use dunlin_types::time::SECOND;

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

/// Runs each fault in its own run and returns the number of rollbacks detected in each.
fn detected_rollbacks(faults: &[SimFault]) -> Vec<u64> {
    let mut found = vec![0; faults.len()];
    let plan = |seed: u64| plan(seed, faults[seed as usize - 1].clone());
    run_all(1..=faults.len() as u64, 2, plan, |seed, report| {
        assert!(report.violations.is_empty(), "seed {seed}: {:?}", report.violations);
        found[seed as usize - 1] = report.coverage.get("rollback detection confirmed").copied().unwrap_or(0);
        true
    });
    found
}

#[test]
fn rollback_is_detected_even_if_the_whole_cluster_was_down() {
    let rollback = |machines, stopped, everyone| SimFault::Rollback {
        machines,
        stopped,
        everyone,
        after: 8 * SECOND,
        lasts: SECOND,
    };
    let faults = [
        rollback(0b100, false, false),
        rollback(0b100, true, false),
        rollback(0b100, false, true),
        rollback(0b100, true, true),
        // The two rolled-back nodes start first and agree with each other.
        rollback(0b110, false, true),
    ];
    assert_eq!(detected_rollbacks(&faults), [1, 1, 1, 1, 2]);
}

/// A false rollback detection would fail the run, because no fault explains its log message.
#[test]
#[ignore = "slow: run by `cargo xtask check`"]
fn power_loss_or_full_restart_is_not_reported_as_a_rollback() {
    detected_rollbacks(&[
        SimFault::PowerAll { lasts: SECOND },
        SimFault::RestartAll { order: 0x372, lasts: SECOND },
    ]);
}
