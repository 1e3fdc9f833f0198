//! Tests that conditional statements and counters succeed under contention and through topology changes. A workload
//! whose statements were all rejected would violate no rule of the history.

use dunlin_check::oracle::TableMode;
use dunlin_sim::options::{Protocols, SimOptions};
use dunlin_sim::run::{SimPlan, run};
use dunlin_sim::table_options::{SimConditions, TablePreset};
use dunlin_types::time::{MILLISECOND, SECOND};

/// Runs eight busy clients without faults, so that any failed statement is a violation.
fn assert_no_failure(mode: TableMode, is_clustered: bool, waits_for_purge: bool) {
    let conditions = SimConditions {
        has_registers: true,
        has_counters: true,
        has_main_table: false,
        is_clustered,
        clients: 8,
        think_time: 20 * MILLISECOND,
        read_percent: 20,
        retry_percent: 60,
        request_fault_percent: 0,
        topology_change: None,
        waits_for_purge,
    };
    let report = run(&SimPlan::from_options(SimOptions {
        conditions: Some(conditions),
        mode,
        clients_use: Protocols::Both,
        network_conditions: Default::default(),
        nodes: 3,
        replicas: [3, 0],
        workers: 2..=2,
        duration: 3 * SECOND,
        repair_interval_s: 20,
        purge_margin_s: 5,
        faults: 0,
        buggify: false,
        statements: 8192,
        internode_requests: 8192,
        ..SimPlan::from_preset(1, TablePreset::Paxos).options
    }));
    assert_eq!(report.violations, []);
    for (event, is_expected) in [
        ("serial: statement applied", true),
        ("serial: batch applied", is_clustered),
        ("serial: plain write applied", true),
        ("serial: fencing token received", true),
        ("serial: condition failed", true),
        ("serial: retried", true),
        ("serial: read", true),
        ("counter: write acknowledged", true),
        ("all Paxos state purged", waits_for_purge),
    ] {
        assert_eq!(report.coverage.contains_key(event), is_expected, "{event}: {report:?}");
    }
}

#[test]
fn contended_statements_succeed_in_both_conflict_modes_and_protocols() {
    assert_no_failure(TableMode::Siblings, false, false);
    assert_no_failure(TableMode::Siblings, true, false);
    assert_no_failure(TableMode::LastWriteWins, true, false);
}

#[test]
#[ignore = "slow: run by `cargo xtask check`"]
fn paxos_state_is_purged() {
    assert_no_failure(TableMode::LastWriteWins, false, true);
}

#[test]
#[ignore = "slow: run by `cargo xtask check`"]
fn statements_succeed_during_topology_changes_and_runs_are_deterministic() {
    let report = |seed| run(&SimPlan::from_preset(seed, TablePreset::Paxos));
    let reports: Vec<_> = (1..=10).map(report).collect();
    for report in &reports {
        assert_eq!(report.violations, []);
    }
    assert!(
        reports
            .iter()
            .any(|report| report.coverage.contains_key("serial: succeeded during a topology change"))
    );
    assert_eq!(report(1).hash, reports[0].hash);
}
