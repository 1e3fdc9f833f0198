//! Tests of the guarantees that hold when wall clocks are off by hours.

use dunlin_check::oracle::TableMode;
use dunlin_sim::bug::Bug;
use dunlin_sim::cli::run_all;
use dunlin_sim::fault::{KINDS, PlannedFault, SimFault};
use dunlin_sim::options::SimOptions;
use dunlin_sim::run::{SimPlan, run};
use dunlin_types::time::SECOND;

/// Returns the violations from a few seeds whose only faults are clock jumps: on one machine if `gentle`,
/// otherwise on any.
fn violations(mode: TableMode, gentle: bool, planted: Option<Bug>) -> Vec<String> {
    let jumps =
        KINDS.iter().position(|kind| *kind == "clock-jump").expect("clock-jump must be a known fault kind");
    let plan = |seed| {
        let drawn = SimOptions::draw(seed, planted);
        SimPlan::from_options(SimOptions {
            mode,
            gentle,
            hints_only: false,
            sloppy: false,
            gc_grace_s: 864_000,
            nodes: 3,
            replicas: [3, 0],
            expiring: 0.5,
            buffered: 0.0,
            fault_kinds: vec![jumps],
            faults: 10,
            ..drawn
        })
    };
    let mut found = Vec::new();
    run_all(1..=4, 2, plan, |seed, report| {
        found.extend(report.violations.iter().map(|violation| format!("seed {seed}: {violation}")));
        true
    });
    found
}

#[test]
#[ignore = "slow: run by `cargo xtask check`"]
fn last_write_wins_loses_no_write_to_a_fast_clock() {
    assert_eq!(violations(TableMode::LastWriteWins, false, None), [""; 0]);
    let found = violations(TableMode::LastWriteWins, false, Some(Bug::NewerWriteIgnored));
    assert!(!found.is_empty(), "the oracle must detect the planted bug");
}

/// A node is killed, and its clock is off by hours when it restarts.
#[test]
fn restart_with_a_wrong_clock_causes_no_violation() {
    const HOURS: i64 = 5 * 3_600_000_000;
    for (seed, mode, micros) in [(1, TableMode::LastWriteWins, HOURS), (2, TableMode::Siblings, -HOURS)] {
        let drawn = SimOptions::draw(seed, None);
        let options = SimOptions { mode, nodes: 4, replicas: [3, 0], gc_grace_s: 864_000, ..drawn };
        let faults = [
            PlannedFault { at: 2 * SECOND, fault: SimFault::Kill { machine: 1, lasts: 6 * SECOND } },
            PlannedFault { at: 5 * SECOND, fault: SimFault::ClockJump { machine: 1, micros } },
        ];
        let report = run(&SimPlan { options, faults: faults.to_vec() });
        assert_eq!(report.violations, [], "seed {seed}");
    }
}

#[test]
#[ignore = "slow: run by `cargo xtask check`"]
fn one_wrong_clock_does_not_shift_expiry() {
    assert_eq!(violations(TableMode::Siblings, true, None), [""; 0]);
}
