//! Tests that a rollback is detected, and that no data on the other replicas is lost.

use crate::script::{self, Script};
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

/// Forks the schema: the last machine alone keeps the table `early`, and is down while the first `majority` machines are
/// rolled back, and `late` is created. The machines in between miss `early`. Each fork also runs its statements.
async fn fork_schema(script: &Script, majority: u32, early: &[&str], late: &[&str]) {
    let (cluster, last) = (&script.cluster, script.cluster.options.nodes - 1);
    let copies = Vec::from_iter((0..majority).map(|machine| cluster.disk(machine).fs().fork()));
    // The peers hear of a later position in each commit log than the copy has.
    script.restart_all().await;
    script.sleep(3).await;
    for machine in majority..last {
        cluster.crash(machine, true);
    }
    script.execute(0, "CREATE TABLE ks.early (k text PRIMARY KEY, v text)").await;
    script.execute(0, "INSERT INTO ks.early (k, v) VALUES ('a', 'kept') USING CONSISTENCY QUORUM").await;
    for statement in early {
        script.execute(0, statement).await;
    }
    script.sleep(1).await;

    cluster.crash(last, true);
    for (machine, copy) in (0..).zip(&copies) {
        cluster.crash(machine, true);
        cluster.disk(machine).fs().restore(copy);
    }
    for machine in 0..last {
        script.start(machine).await;
    }
    script.sleep(20).await;
    script.execute(0, "CREATE TABLE ks.late (k text PRIMARY KEY, v text)").await;
    for statement in late {
        script.execute(last - 1, statement).await;
    }
    script.sleep(1).await;
    script.start(last).await;
    script.wait_until_healthy().await;

    for machine in script.machines() {
        let schema = &script.node(machine).view().schema;
        assert!(schema.table("ks", "early").is_some() && schema.table("ks", "late").is_some(), "{machine}");
    }
}

/// Seed 1799537121000118: all nodes had one schema version, but only one had the changes from before the rollback.
#[test]
fn rolled_back_majority_regains_its_tables_although_it_has_changed_the_schema() {
    let options = SimOptions { repair_interval_s: 3600, ..script::options(3) };
    script::run(options, "'dc1': 3", |script| async move {
        fork_schema(&script, 2, &[], &[]).await;
        for machine in script.machines() {
            let rows = script.execute(machine, "SELECT v FROM ks.early USING CONSISTENCY ONE").await;
            assert!(rows.contains("kept"), "{machine}: {rows}");
        }
    });
}

#[test]
fn values_of_a_column_that_one_fork_added_are_not_shown_in_that_of_the_other() {
    script::run(script::options(3), "'dc1': 3", |script| async move {
        script.execute(0, "CREATE TABLE ks.both (k text PRIMARY KEY)").await;
        let early = [
            "ALTER TABLE ks.both ADD (secret text, kept text)",
            "INSERT INTO ks.both (k, secret, kept) VALUES ('a', 'hidden', 'early') USING CONSISTENCY QUORUM",
        ];
        let late = [
            "ALTER TABLE ks.both ADD public text",
            "INSERT INTO ks.both (k, public) VALUES ('b', 'late') USING CONSISTENCY QUORUM",
        ];
        fork_schema(&script, 2, &early, &late).await;
        for machine in script.machines() {
            assert!(
                script.node(machine).view().schema.table("ks", "both").unwrap().column("public").is_none()
            );
            let rows =
                script.execute(machine, "SELECT forked_2, kept FROM ks.both USING CONSISTENCY ALL").await;
            assert!(
                ["hidden", "early", "late"].iter().all(|value| rows.contains(value)),
                "{machine}: {rows}"
            );
        }
    });
}

/// The proposer of the last change has a promise for its next one, and the merge has not changed the schema's version.
#[test]
fn first_change_after_forks_have_merged_builds_on_both() {
    script::run(script::options(5), "'dc1': 3", |script| async move {
        let late = [
            "ALTER TABLE ks.late ADD a int",
            "ALTER TABLE ks.late ADD b int",
            "ALTER TABLE ks.late ADD c int",
        ];
        fork_schema(&script, 3, &[], &late).await;
        script.execute(3, "ALTER TABLE ks.early ADD w int").await;
    });
}

#[test]
fn forked_schemas_merge_after_the_rolled_back_nodes_have_caught_up() {
    script::run(
        script::options(5),
        "'dc1': 3",
        |script| async move { fork_schema(&script, 3, &[], &[]).await },
    );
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
