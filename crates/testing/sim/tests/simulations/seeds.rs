//! Whole runs of a few fixed seeds. Use `dunlin-sim sweep` to try new ones.

use dunlin_sim::cli::run_all;
use dunlin_sim::options::{Protocols, SimOptions};
use dunlin_sim::run::{SimPlan, run};
use dunlin_sim::table_options::SimRingChange::{Factor, Join, Leave, Remove, Replace};
use dunlin_sim::table_options::{SimAbsence, TablePreset};
use dunlin_testkit::network::NetworkConditions;
use dunlin_types::time::{MILLISECOND, SECOND};

/// Number of worker threads; CI machines have two cores.
const WORKERS: usize = 2;

fn assert_clean(seeds: Vec<u64>) {
    let mut failures = Vec::new();
    run_all(seeds.into_iter(), WORKERS, SimPlan::from_seed, |seed, report| {
        if let Some(violation) = report.violations.first() {
            failures.push(format!("seed {seed}: {violation}"));
        }
        true
    });
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn two_fixed_seeds_have_no_violations() {
    assert_clean(vec![5000, 5001]);
}

#[test]
#[ignore = "slow: run by `cargo xtask check`"]
fn fixed_seed_range_has_no_violations() {
    assert_clean((5000..5012).collect());
}

/// Regression: a client deleted a row with the token of an upsert, and took the cells that remained for a fault.
#[test]
#[ignore = "slow: run by `cargo xtask check`"]
fn workload_leaves_no_row_without_a_value() {
    assert_clean(vec![1_799_518_213_011_077]);
}

/// Seed 1799537121000104: after healing, a fallback replica answered for a slow owner, and its reply was compared with a scan.
#[test]
#[ignore = "slow: run by `cargo xtask check`"]
fn filtered_queries_are_compared_only_if_the_owners_have_answered() {
    for seed in 0..3 {
        let options = SimOptions {
            seed,
            duration: 4 * SECOND,
            conditions: None,
            // A round trip takes more than a third of the shortest timeout.
            network_conditions: NetworkConditions::constant(40 * MILLISECOND),
            ..SimPlan::from_seed(1_799_537_121_000_104).options.with_indexes()
        };
        let report = run(&SimPlan { options, faults: Vec::new() });
        assert_eq!(report.violations, [], "seed {seed}");
        assert!(report.coverage.contains_key("indexed table: query compared with a scan"), "seed {seed}");
    }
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
#[ignore = "slow: run by `cargo xtask check`"]
fn topology_changes_complete_without_a_member_deterministically() {
    let report = |seed| run(&SimPlan::from_preset(seed, TablePreset::Topology));
    let reports: Vec<_> = (1..9).map(report).collect();
    for report in &reports {
        assert_eq!(report.violations, []);
    }
    for event in ["absence: join completed", "absence: vnodes doubled", "absence: removal completed"] {
        assert!(reports.iter().any(|report| report.coverage.contains_key(event)), "{event}");
    }
    assert_eq!(report(1).hash, reports[0].hash);
}

#[test]
fn only_topology_runs_with_a_removal_or_replacement_lose_disks() {
    let loses_disks = |changes, change_at_return| {
        let absence = Some(SimAbsence { machine: 0, changes, doubles_after: None, change_at_return });
        SimOptions { absence, ..SimOptions::draw(1, None).focused_on_topology() }.loses_disks()
    };
    assert!(!loses_disks([Join, Leave], Some(Factor(4))));
    assert!(loses_disks([Join, Remove], None) && loses_disks([Join, Leave], Some(Replace)));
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
    fn authenticated_native_drivers_are_checked_and_deterministic_in_a_long_run() {
        check_native_drivers(SimOptions { faults: 12, ..SimOptions::draw(5000, None) });
    }
}
