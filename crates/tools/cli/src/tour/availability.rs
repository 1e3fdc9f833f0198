//! The tour's steps on replication, and on serving while a node is down. Each returns the outcome that it checked.

use super::console::{STEP_TIMEOUT, TourConsole, print_indented, say};
use anyhow::{Context, ensure};
use dunlin_admin::{ExplainResponse, FailureDetectorResponse};
use std::time::{Duration, Instant};

/// The default of `gossip.phi_threshold`.
const PHI_THRESHOLD: f64 = 8.0;
/// Pause between two readings of phi.
const PHI_INTERVAL: Duration = Duration::from_millis(500);

/// Writes the key `cart`, and shows its place on the ring.
pub async fn ring(console: &TourConsole) -> anyhow::Result<String> {
    say(
        "A key is hashed to a token, a position on a ring. The ring is divided into virtual nodes (vnodes). The owner \
         of the key's vnode and the next two nodes on the ring store the key: they are its preference list.",
    )?;
    console.run(&["put cart milk --consistency ALL", "nodetool explain dunlin kv cart"]).await?;

    let ExplainResponse { vnode, replicas, .. } = console.explain("cart").await?;
    let holders: Vec<_> = replicas.into_iter().filter(|one| one.values == 1).map(|one| one.name).collect();
    ensure!(holders.len() == 3, "only {holders:?} store the key");
    Ok(format!("the key is in vnode {vnode}, and is stored on {}.", holders.join(", ")))
}

/// Kills n3, and follows its phi until n1 marks it as down.
pub async fn failure_detector(console: &TourConsole) -> anyhow::Result<String> {
    say(&format!(
        "Nodes gossip heartbeats over QUIC. From their usual intervals, each node computes phi, its suspicion of a \
         silent peer. At {PHI_THRESHOLD}, it marks that peer as down. We kill n3, and ask n1."
    ))?;
    let (before, was_up) = phi_of_n3(console).await?;
    ensure!(was_up, "n3 is down before it is killed");
    console.run(&["local stop n3 --kill --no-wait"]).await?;

    print_indented("$ dunlin nodetool failuredetector    # repeated; only n3 is shown")?;
    let killed = Instant::now();
    loop {
        let (phi, is_up) = phi_of_n3(console).await?;
        let state = if is_up { "up" } else { "down" };
        print_indented(&format!("after {:4.1} s   phi {phi:6.2}   {state}", killed.elapsed().as_secs_f64()))?;
        if !is_up && phi >= PHI_THRESHOLD {
            print_indented("")?;
            return Ok(format!("phi rose from {before:.2} to {phi:.2}, and n1 marked n3 as down."));
        }

        ensure!(killed.elapsed() < STEP_TIMEOUT, "the failure detector did not mark n3 as down");
        tokio::time::sleep(PHI_INTERVAL).await;
    }
}

/// Returns n1's suspicion of n3, and whether n1 considers it up.
async fn phi_of_n3(console: &TourConsole) -> anyhow::Result<(f64, bool)> {
    let detector: FailureDetectorResponse = console.query("nodetool failuredetector").await?;
    let n3 = detector.nodes.iter().find(|node| node.name == "n3");
    n3.and_then(|node| Some((node.phi?, node.up))).context("n1 reports no phi for n3")
}

/// Writes the keys `apples` and `pears` while n3 is down.
pub async fn consistency_levels(console: &TourConsole) -> anyhow::Result<String> {
    say(
        "Each request chooses how many of the three replicas must respond. QUORUM, the default, is two, so any two \
         such requests have a replica in common. ONE and QUORUM work without n3:",
    )?;
    let value = console
        .run(&["put apples 3 --consistency ONE", "put pears 5 --consistency QUORUM", "get pears"])
        .await?;
    ensure!(value == "5", "the read at QUORUM missed the write");

    say("ALL does not, and its error says that nothing was written:")?;
    console.run_failing("put plums 7 --consistency ALL", "UNAVAILABLE").await?;
    Ok("with one replica down, ONE and QUORUM succeeded, and ALL failed.".to_owned())
}

/// Starts n3, which receives the writes of the previous step as hints.
pub async fn hinted_handoff(console: &TourConsole) -> anyhow::Result<String> {
    say(
        "n1 coordinated the two writes that n3 missed, and keeps a hint for each. It delivers them when n3 returns.",
    )?;
    let before = console.wait_for_hints(2).await?;
    console.run(&["nodetool hints", "local start n3"]).await?;

    let delivered = console.wait_for_hints(0).await? - before;
    console.run(&["nodetool hints"]).await?;
    ensure!(delivered == 2, "n1 delivered {delivered} of the 2 hints");
    for key in ["apples", "pears"] {
        ensure!(console.stores("n3", key).await?, "n3 lacks the key {key}");
    }
    Ok("n1 delivered 2 hints, and n3 stores both keys without a read or a repair.".to_owned())
}
