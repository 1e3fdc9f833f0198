//! The shopping carts and the liveness oracle under chosen faults.

use super::script;
use dunlin_check::oracle::TableMode;
use dunlin_sim::fault::{PlannedFault, SimFault};
use dunlin_sim::options::{Protocols, SimOptions};
use dunlin_sim::run::{SimPlan, SimReport, run};
use dunlin_types::time::{Nanos, SECOND};

const DURATION: Nanos = 12 * SECOND;

/// Runs a sloppy keyspace with three replicas under faults that begin at once, and requires that fallbacks serve it.
fn assert_carts_go_on(nodes: u32, faults: &[SimFault]) -> SimReport {
    let options = SimOptions {
        nodes,
        replicas: [3, 0],
        sloppy: true,
        mode: TableMode::Siblings,
        duration: DURATION,
        ..SimOptions::draw(1, None).focused_on_availability()
    };
    let faults = faults.iter().cloned().map(|fault| PlannedFault { at: 0, fault }).collect();

    let report = run(&SimPlan { options, faults });
    assert_eq!(report.violations, []);
    for event in ["request had to succeed", "cart served by fallbacks"] {
        assert!(report.coverage.contains_key(event), "{event}");
    }
    report
}

#[test]
#[ignore = "slow: run by `cargo xtask check`"]
fn carts_go_on_and_lose_nothing_with_three_of_six_nodes_down() {
    assert_carts_go_on(6, &[0, 1, 2].map(|machine| SimFault::Power { machine, lasts: DURATION }));
}

#[test]
#[ignore = "slow: run by `cargo xtask check`"]
fn carts_go_on_deterministically_beside_three_half_broken_nodes() {
    let faults = [
        SimFault::HungDisk { machine: 0, lasts: DURATION },
        SimFault::Stutter { machine: 1, paused: 2 * SECOND, running: SECOND / 20, lasts: DURATION },
        SimFault::ThinLink { group: 1 << 2, bytes_per_second: 4000, lasts: DURATION },
    ];
    assert_eq!(assert_carts_go_on(5, &faults).hash, assert_carts_go_on(5, &faults).hash);
}

/// The checker takes a response without `fallbacks` for one of the owners, so a driver must be told as a text client is.
#[test]
fn native_clients_learn_which_requests_fallbacks_answered() {
    let options = SimOptions {
        nodes: 4,
        replicas: [2, 0],
        sloppy: true,
        clients: 6,
        clients_use: Protocols::Both,
        duration: DURATION,
        ..SimOptions::draw(1, None).focused_on_availability()
    };
    let fault = SimFault::Split { group: 0b0011, lasts: DURATION };

    let report = run(&SimPlan { options, faults: vec![PlannedFault { at: 0, fault }] });
    assert_eq!(report.violations, []);
    assert!(report.coverage.contains_key("native: fallbacks answered"));
}

/// Regression: a logged batch timed out beside healthy nodes, because both that were to log it were silent.
#[test]
fn batch_is_logged_on_a_further_node_if_the_chosen_ones_are_silent() {
    script::run(script::options(4), "'dc1': 4", async |script| {
        script.execute(0, "INSERT INTO ks.t (k, v) VALUES ('a', 'x') USING CONSISTENCY ALL").await;
        // These are chosen, because machine 3 is on the coordinator's rack.
        for machine in [1, 2] {
            script.cluster.inject(SimFault::Pause { machine, lasts: DURATION });
        }

        let [a, b] = ["a", "b"]
            .map(|key| format!("INSERT INTO ks.t (k, v) VALUES ('{key}', 'y') USING CONSISTENCY ONE;"));
        let started = script.cluster.world.now();
        script.execute(0, &format!("BEGIN BATCH {a} {b} APPLY BATCH")).await;
        assert!(script.cluster.world.now() - started < SECOND / 2);
    });
}

#[test]
fn fallbacks_that_cannot_reach_each_other_both_replace_the_only_owner() {
    script::run(script::options(3), "'dc1': 1", async |script| {
        script.recreate_table("siblings").await;
        script.execute(0, "ALTER KEYSPACE ks WITH sloppy_quorum = true").await;
        let owner = script.owners(0)[0];
        let [a, b] = [1, 2].map(|step| (owner + step) % 3);
        script.cluster.crash(owner, true);
        script.cluster.inject(SimFault::Cut { a, b, lasts: 100 * SECOND });

        // Gossip has noticed neither fault, so one of the two first calls the other in vain.
        let write = async |machine: u32| {
            let using = "USING CONSISTENCY QUORUM AND TIMEOUT 3000ms";
            script
                .execute(machine, &format!("INSERT INTO ks.t (k, v) VALUES ('a', 'from {machine}') {using}"))
                .await
        };
        futures::future::join(write(a), write(b)).await;

        script.sleep(6).await;
        script.start(owner).await;
        let is_delivered = || [a, b].into_iter().all(|machine| script.node(machine).hints.count() == 0);
        script
            .until("the owner serves with the hints", || is_delivered() && script.cluster.is_ready(owner))
            .await;
        let rows = script.execute(owner, "SELECT v FROM ks.t WHERE k = 'a' USING CONSISTENCY ALL").await;
        for machine in [a, b] {
            assert!(rows.contains(&format!("from {machine}")), "{rows}");
        }
    });
}
