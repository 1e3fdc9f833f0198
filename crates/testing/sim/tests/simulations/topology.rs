//! Tests that extreme topology changes lose no data, and that one data center keeps serving without the
//! other.

use crate::script;
use dunlin_check::oracle::TableMode;
use dunlin_peers::message::ReplicaRequest;
use dunlin_sim::cli::run_all;
use dunlin_sim::cluster::SimCluster;
use dunlin_sim::fault::SimFault;
use dunlin_sim::options::SimOptions;
use dunlin_sim::run::SimPlan;
use dunlin_testkit::executor::{SimStopReason, SimWorld};
use dunlin_types::time::{MILLISECOND, Nanos, SECOND};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

#[test]
#[ignore = "slow: run by `cargo xtask check`"]
fn extreme_changes_lose_no_data_unless_the_loss_was_accepted() {
    let plan = |seed| {
        SimPlan::from_options(SimOptions {
            extreme_changes: true,
            faults: 0,
            duration: SECOND,
            ..SimOptions::draw(seed, None)
        })
    };
    let (mut found, mut staged, mut rejected) = (Vec::new(), 0, 0);
    run_all(1..=12, 2, plan, |seed, report| {
        found.extend(report.violations.iter().map(|violation| format!("seed {seed}: {violation}")));
        staged += report.coverage.get("extreme topology change staged").copied().unwrap_or(0);
        rejected += report.coverage.get("change rejected for data loss").copied().unwrap_or(0);
        true
    });
    assert_eq!(found, [""; 0]);
    assert!(staged >= 3 && rejected >= 3, "{staged} staged, {rejected} rejected");
}

#[test]
#[ignore = "slow: run by `cargo xtask check`"]
fn quorum_requests_succeed_during_changes() {
    let plan = |seed| {
        let options =
            SimOptions { checks_availability: true, nodes: 4, vnodes: 16, ..SimOptions::idle(SECOND) };
        SimPlan::from_options(SimOptions { seed, fault_kinds: Vec::new(), ..options })
    };
    let mut found = Vec::new();
    run_all(1..=8, 2, plan, |seed, report| {
        assert!(report.coverage.contains_key("availability checked"));
        assert!(report.coverage.contains_key("truncation undone"));
        found.extend(report.violations.iter().map(|violation| format!("seed {seed}: {violation}")));
        true
    });
    assert_eq!(found, [""; 0]);
}

#[test]
#[ignore = "slow: run by `cargo xtask check`"]
fn requests_succeed_while_a_node_moves_between_two_data_centers() {
    let plan = |seed| {
        let options = SimOptions { nodes: 6, replicas: [3, 3], vnodes: 16, ..SimOptions::idle(SECOND) };
        SimPlan::from_options(SimOptions {
            seed,
            checks_availability: true,
            fault_kinds: Vec::new(),
            ..options
        })
    };
    let mut has_moved = false;
    run_all(1..=8, 2, plan, |seed, report| {
        assert_eq!(report.violations, [], "seed {seed}");
        has_moved |= report.coverage.contains_key("node moved to another data center");
        !has_moved
    });
    assert!(has_moved);
}

#[test]
#[ignore = "slow: run by `cargo xtask check`"]
fn new_replicas_equal_their_sources_after_every_kind_of_transfer() {
    let plan = |seed: u64| {
        let (nodes, replicas) = if seed.is_multiple_of(3) { (6, [3, 3]) } else { (4, [3, 0]) };
        SimPlan::from_options(SimOptions {
            seed,
            nodes,
            replicas,
            mode: if seed.is_multiple_of(2) { TableMode::Siblings } else { TableMode::LastWriteWins },
            moves_data: true,
            vnodes: 16,
            fault_kinds: Vec::new(),
            ..SimOptions::idle(SECOND)
        })
    };
    let mut missing = BTreeSet::from([
        "data moved by a join",
        "data moved by a replacement",
        "data moved by a decommission",
        "data moved by a removal",
        "data moved by a higher factor",
        "data moved to a new data center",
        "page of blocks corrupted",
        "records_ingested",
        "stream_relayed",
        "stream_resumed",
    ]);
    run_all(1..=80, 2, plan, |seed, report| {
        assert_eq!(report.violations, [], "seed {seed}");
        missing.retain(|event| !report.coverage.contains_key(event));
        !missing.is_empty()
    });
    assert!(missing.is_empty(), "these events never occurred: {missing:?}");
}

/// Fault duration longer than the test.
const FOREVER: Nanos = 10_000 * SECOND;

/// Kills the nodes in `killed`, starts those in `back`, and returns which of the latter are serving after
/// `wait`, other than as lone nodes.
async fn serving_after(cluster: &Arc<SimCluster>, killed: &[u32], back: &[u32], wait: Nanos) -> Vec<u32> {
    for &machine in killed {
        cluster.inject(SimFault::Kill { machine, lasts: FOREVER });
    }
    for machine in back {
        cluster.start_later(*machine, 100 * MILLISECOND);
    }
    cluster.world.sleep(wait).await;
    back.iter().copied().filter(|machine| cluster.is_ready(*machine)).collect()
}

#[test]
fn restarted_nodes_serve_while_the_other_data_center_is_down() {
    let world = SimWorld::new(1);
    // Machines 0, 2 and 4 are dc1.
    let cluster =
        SimCluster::new(world.clone(), SimOptions { nodes: 6, replicas: [3, 3], ..SimOptions::idle(0) });
    let done = Arc::new(AtomicBool::new(false));
    let (nodes, finished) = (cluster.clone(), done.clone());
    world.spawn_on_driver("scenario", async move {
        for machine in 0..6 {
            nodes.start(machine);
        }
        assert_eq!(nodes.wait_until_healthy(60 * SECOND).await.map(drop), Ok(()));
        // The node briefly waits for a majority; after that, one serving member is enough.
        assert_eq!(serving_after(&nodes, &[1, 3, 5, 0], &[0], 2 * SECOND).await, [0; 0]);
        assert_eq!(serving_after(&nodes, &[], &[0], 4 * SECOND).await, [0]);
        // If no member is serving, a majority of the data center is required.
        assert_eq!(serving_after(&nodes, &[0, 2, 4], &[0], 30 * SECOND).await, [0; 0]);
        assert_eq!(serving_after(&nodes, &[], &[0, 2], 5 * SECOND).await, [0; 0]);
        assert_eq!(serving_after(&nodes, &[], &[0, 2], 10 * SECOND).await, [0, 2]);
        finished.store(true, Ordering::Relaxed);
    });
    assert_eq!(world.run(200 * SECOND, || done.load(Ordering::Relaxed)), SimStopReason::Done);
    cluster.close();
}

#[test]
fn counter_deletion_at_all_is_decided_in_every_data_center() {
    let options = SimOptions { replicas: [2, 2], ..script::options(4) };
    script::run(options, "'dc1': 2, 'dc2': 2", |script| async move {
        script.execute(0, "CREATE TABLE ks.c (k int PRIMARY KEY, n counter)").await;
        let add = "UPDATE ks.c USING CONSISTENCY LOCAL_QUORUM SET n += 1 WHERE k = 1";
        script.execute(1, add).await;
        let scopes = Arc::new(parking_lot::Mutex::new(BTreeSet::new()));
        let seen = scopes.clone();
        script.set_filter(move |envelope| {
            if let ReplicaRequest::Paxos(step) = &envelope.request {
                seen.lock().insert(step.register);
            }
            true
        });
        let delete = "DELETE FROM ks.c USING CONSISTENCY ALL AND REQUEST '00000000-0000-4000-8000-000000000001' WHERE k = 1";
        script.execute(0, delete).await;
        assert_eq!(scopes.lock().len(), 3);
        script.execute(1, add).await;
        script.execute(0, delete).await;
        let reply = script.execute(0, "SELECT n FROM ks.c WHERE k = 1 USING CONSISTENCY ALL").await;
        assert!(reply.contains("ROW\t1\n"), "{reply}");
    });
}
