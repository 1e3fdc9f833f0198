//! Regression seeds that failed in the past, and a fixed range of other seeds. Use `dunlin-sim sweep` to try
//! new ones.

use dunlin_sim::cli::run_all;
use dunlin_sim::options::{Protocols, SimOptions};
use dunlin_sim::run::{SimPlan, run};
use dunlin_sim::table_options::TablePreset;
use dunlin_types::time::SECOND;

/// Number of worker threads; CI machines have two cores.
const WORKERS: usize = 2;

fn assert_clean(seeds: Vec<u64>, plan: fn(u64) -> SimPlan) {
    let mut failures = Vec::new();
    run_all(seeds.into_iter(), WORKERS, plan, |seed, report| {
        if let Some(violation) = report.violations.first() {
            failures.push(format!("seed {seed}: {violation}"));
        }
        true
    });
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

/// Returns the seeds in a section of `seeds.txt`. Each line has a seed followed by the bug that it found.
fn regression_seeds(section: &str) -> Vec<u64> {
    let entries = section.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
    entries
        .map(|line| {
            let number = line.split_whitespace().next().unwrap_or_default();
            number.parse().unwrap_or_else(|_| panic!("seeds.txt: {line:?} does not begin with a seed"))
        })
        .collect()
}

#[test]
#[ignore = "slow: run by `cargo xtask check`"]
fn regression_seeds_have_no_violations() {
    let (_, rest) = include_str!("../../seeds.txt").split_once("# With --tables scalar:").unwrap();
    let (scalar, rest) = rest.split_once("# With --tables paxos:").unwrap();
    let (paxos, rest) = rest.split_once("# With --tables conditions:").unwrap();
    let (conditions, rest) = rest.split_once("# With --tables watch:").unwrap();
    let (watch, rest) = rest.split_once("# With --tables indexes:").unwrap();
    let (indexes, drawn) = rest.split_once("# With the tables that the seed draws:").unwrap();
    assert_clean(regression_seeds(scalar), |seed| SimPlan::from_preset(seed, TablePreset::Scalar));
    assert_clean(regression_seeds(paxos), |seed| SimPlan::from_preset(seed, TablePreset::Paxos));
    assert_clean(regression_seeds(conditions), |seed| SimPlan::from_preset(seed, TablePreset::Conditions));
    assert_clean(regression_seeds(watch), |seed| SimPlan::from_preset(seed, TablePreset::Watch));
    assert_clean(regression_seeds(indexes), |seed| SimPlan::from_preset(seed, TablePreset::Indexes));
    assert_clean(regression_seeds(drawn), SimPlan::from_seed);
}

#[test]
fn two_fixed_seeds_have_no_violations() {
    assert_clean(vec![5000, 5001], SimPlan::from_seed);
}

#[test]
#[ignore = "slow: run by `cargo xtask check`"]
fn fixed_seed_range_has_no_violations() {
    assert_clean((5000..5012).collect(), SimPlan::from_seed);
}

#[test]
#[ignore = "slow: run by `cargo xtask check`"]
fn watchers_receive_every_kind_of_change_and_are_deterministic() {
    let report = |seed| run(&SimPlan::from_preset(seed, TablePreset::Watch));
    let reports: Vec<_> = (24..40).map(report).collect();
    for report in &reports {
        assert_eq!(report.violations, []);
    }
    for event in [
        "watcher received siblings",
        "watcher received a deletion",
        "watcher received a range deletion",
        "watcher received a later reset",
        "watch page received by a native driver",
    ] {
        assert!(reports.iter().any(|report| report.coverage.contains_key(event)), "{event}");
    }
    assert_eq!(report(24).hash, reports[0].hash);
}

#[test]
#[ignore = "slow: run by `cargo xtask check`"]
fn indexes_are_changed_used_and_inspected_deterministically() {
    let report = |seed| run(&SimPlan::from_preset(seed, TablePreset::Indexes));
    let reports: Vec<_> = (1..9).map(report).collect();
    for report in &reports {
        assert_eq!(report.violations, []);
    }
    for event in [
        "index created",
        "index dropped",
        "index_mismatch",
        "index compared with its records",
        "indexed table: regular column matched",
        "indexed table: static column matched",
        "indexed table: clustering column matched",
        "filter matched rows",
    ] {
        assert!(reports.iter().any(|report| report.coverage.contains_key(event)), "{event}");
    }
    assert_eq!(report(1).hash, reports[0].hash);
}

#[test]
fn authenticated_native_drivers_are_checked_and_deterministic() {
    check_native_drivers(SimOptions { duration: 10 * SECOND, faults: 4, ..SimOptions::draw(5000, None) });
}

fn check_native_drivers(base: SimOptions) {
    // The first two clients use the native protocol.
    let options = SimOptions {
        clients_use: Protocols::BothWithLogins,
        clients: 2,
        // They share a connection only if they use the same worker.
        workers: 1..=1,
        keys: 24,
        scans: 0.1,
        batches: 0.1,
        ..base
    };
    let plan = SimPlan::from_options(options);
    let report = run(&plan);
    assert!(report.violations.is_empty(), "{:?}", report.violations);
    for what in [
        "native: authenticated",
        "native: statement re-prepared",
        "native: next page fetched",
        "native: connection shared",
        "batch acknowledged",
    ] {
        assert!(
            report.coverage.contains_key(what),
            "event {what} is missing from the coverage {:?}",
            report.coverage
        );
    }
    assert!(report.writes[0] > 10 && report.reads[0] > 10, "{report:?}");
    assert_eq!(run(&plan).hash, report.hash);
}

/// `cargo xtask check` skips this module.
mod nightly {
    use super::*;

    #[test]
    #[ignore = "slow: run by `cargo xtask nightly`"]
    fn oldest_regression_seeds_have_no_violations() {
        let (basic, _) = include_str!("../../seeds.txt").split_once("# With --tables scalar:").unwrap();
        assert_clean(regression_seeds(basic), |seed| SimPlan::from_preset(seed, TablePreset::Basic));
    }

    #[test]
    #[ignore = "slow: run by `cargo xtask nightly`"]
    fn authenticated_native_drivers_are_checked_and_deterministic_in_a_long_run() {
        check_native_drivers(SimOptions { faults: 12, ..SimOptions::draw(5000, None) });
    }
}
