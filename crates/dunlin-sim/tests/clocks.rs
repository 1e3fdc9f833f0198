//! Wall clocks that are hours wrong: what is promised all the same.

use dunlin_sim::bug::Bug;
use dunlin_sim::cli::run_all;
use dunlin_sim::executor::SECOND;
use dunlin_sim::fault::{Fault, KINDS, Planned};
use dunlin_sim::options::Options;
use dunlin_sim::oracle::TableMode;
use dunlin_sim::run::{Plan, run};

/// Violations under a few seeds, in runs whose only faults are clocks that jump: one in gentle runs, any in others.
fn violations(mode: TableMode, gentle: bool, planted: Option<Bug>) -> Vec<String> {
    let jumps = KINDS.iter().position(|kind| *kind == "clock-jump").expect("a kind of fault");
    let plan = |seed| {
        let drawn = Options::draw(seed, planted);
        Plan::of(Options {
            mode,
            gentle,
            hints_only: false,
            sloppy: false,
            gc_grace_s: 864_000,
            nodes: 3,
            copies: [3, 0],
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
fn last_write_wins_hides_no_write_behind_a_clock_that_is_ahead() {
    assert_eq!(violations(TableMode::LastWriteWins, false, None), [""; 0]);
    let found = violations(TableMode::LastWriteWins, false, Some(Bug::LaterIgnored));
    assert!(!found.is_empty(), "the oracle has teeth");
}

/// A node is away, and its clock is hours wrong when it returns.
#[test]
fn a_node_that_returns_with_a_wrong_clock_does_no_harm() {
    const HOURS: i64 = 5 * 3_600_000_000;
    for (seed, mode, micros) in [(1, TableMode::LastWriteWins, HOURS), (2, TableMode::Siblings, -HOURS)] {
        let drawn = Options::draw(seed, None);
        let options = Options { mode, nodes: 4, copies: [3, 0], gc_grace_s: 864_000, ..drawn };
        let faults = [
            Planned { at: 2 * SECOND, fault: Fault::Kill { machine: 1, lasts: 6 * SECOND } },
            Planned { at: 5 * SECOND, fault: Fault::ClockJump { machine: 1, micros } },
        ];
        let report = run(&Plan { options, faults: faults.to_vec() });
        assert_eq!(report.violations, [], "seed {seed}");
    }
}

#[test]
fn one_wrong_clock_expires_no_value_early_or_late() {
    assert_eq!(violations(TableMode::Siblings, true, None), [""; 0]);
}
