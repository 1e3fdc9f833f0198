//! The tour's steps on keeping every replica complete. Each returns the outcome that it checked.

use super::console::{TourConsole, say};
use anyhow::{Context, bail, ensure};
use dunlin_admin::{InfoResponse, SstablesResponse, StatusResponse};
use std::path::Path;

/// The keys that the tour writes before a node joins.
const KEYS: [&str; 6] = ["cart", "apples", "pears", "tea", "rice", "salt"];

/// Makes n3 miss the keys `tea` and `rice`, and repairs the first by reading it.
pub async fn read_repair(console: &TourConsole) -> anyhow::Result<String> {
    say(
        "Hints can be lost. We write two keys while n3 is stopped, and delete their hints, so n3 stays behind.",
    )?;
    // The hints of the partition must be gone, or they would be counted below.
    let delivered = console.wait_for_hints(0).await?;
    console.run(&["local stop n3", "put tea green", "put rice brown"]).await?;
    console.wait_for_hints(2).await?;

    let explain = "nodetool explain dunlin kv tea | grep ^n3";
    console.run(&["nodetool truncatehints", "local start n3", explain]).await?;
    ensure!(!console.stores("n3", "tea").await?, "n3 has the key before it is read");

    say("A read compares the replicas that it asks, and updates those that are behind.")?;
    let before: InfoResponse = console.query("nodetool info").await?;
    console.run(&["get tea --consistency ALL", explain]).await?;

    let after: InfoResponse = console.query("nodetool info").await?;
    ensure!(console.stores("n3", "tea").await?, "n3 lacks the key after the read");
    ensure!(after.read_repairs > before.read_repairs, "n1 counted no read repair");
    ensure!(console.wait_for_hints(0).await? == delivered, "a hint was delivered");
    ensure!(!console.stores("n3", "rice").await?, "n3 also has the key that was not read");
    Ok("n1 counted a read repair and delivered no hint. n3 has tea, but not rice, which nobody read."
        .to_owned())
}

/// Repairs the key `rice`, which n3 still lacks.
pub async fn merkle_repair(console: &TourConsole) -> anyhow::Result<String> {
    say(
        "Replicas also keep a tree of hashes for each vnode. A repair compares the roots, descends only where they \
         differ, and sends only those keys. It normally runs by itself every ten minutes.",
    )?;
    let before: InfoResponse = console.query("nodetool info").await?;
    let explain = "nodetool explain dunlin kv rice | grep ^n3";
    console.run(&[explain, "nodetool repair dunlin kv", explain]).await?;

    let after: InfoResponse = console.query("nodetool info").await?;
    let repaired = after.records_repaired - before.records_repaired;
    ensure!(repaired == 1, "the repair transferred {repaired} records instead of one");
    ensure!(console.stores("n3", "rice").await?, "n3 lacks the key after the repair");
    ensure!(after.read_repairs == before.read_repairs, "there was a read repair");
    Ok("the repair transferred exactly one record, and n3 now has rice.".to_owned())
}

/// Kills all nodes while the key `salt` is in no SSTable.
pub async fn commit_log(console: &TourConsole) -> anyhow::Result<String> {
    say(
        "A replica acknowledges a write once it is in the commit log on disk. The value stays in memory until it is \
         flushed to an SSTable. We write a key, see that no SSTable has it, and kill all nodes. Afterwards, the \
         versions from an earlier start of a node read n1@GENERATION.",
    )?;
    let list_sstables = "nodetool getsstables dunlin kv salt";
    console.run(&["put salt fine --consistency ALL", list_sstables]).await?;
    let flushed: SstablesResponse = console.query(list_sstables).await?;
    ensure!(flushed.sstables.is_empty(), "n1 has already flushed the key");

    let log_file = Path::new(&console.cluster.dir).join("n1/log");
    let earlier_lines = std::fs::read_to_string(&log_file)?.lines().count();
    console.run(&["local stop n1 n2 n3 --kill", "local start n1 n2 n3"]).await?;

    // Checked before the read, which would repair a replica that had lost the key.
    for node in &console.cluster.nodes {
        ensure!(console.stores(&node.name, "salt").await?, "{} has lost the key", node.name);
    }
    ensure!(console.run(&["get salt"]).await? == "fine", "the value has changed");

    let log = std::fs::read_to_string(&log_file)?;
    let replay =
        log.lines().skip(earlier_lines).find_map(|line| line.get(line.find("replaying the commit log")?..));
    Ok(format!(
        "all three replicas have the key, and n1 logged \"{}\".",
        replay.context("n1 replayed no commit log")?
    ))
}

/// Adds n4, which receives existing keys.
pub async fn join(console: &TourConsole) -> anyhow::Result<String> {
    say(
        "A new node finds the cluster through a seed, and takes vnodes from each member. It streams their keys before \
         it serves reads; until then, their former replicas do.",
    )?;
    console.run(&["local add", "nodetool status"]).await?;

    let status: StatusResponse = console.query("nodetool status").await?;
    let n4 = status.nodes.iter().find(|node| node.name == "n4" && node.state == "normal");
    let vnodes = n4.context("n4 is not a member")?.vnodes;

    let mut received = Vec::new();
    for key in KEYS {
        match console.explain(key).await?.replicas.iter().find(|replica| replica.name == "n4") {
            Some(replica) if replica.is_behind => bail!("n4 is a replica of {key}, but did not receive it"),
            Some(_) => received.push(key),
            None => {}
        }
    }

    let example = received.first().context("n4 is a replica of none of the keys")?;
    console.run(&[&format!("nodetool explain dunlin kv {example} | grep ^n4")]).await?;
    Ok(format!(
        "n4 owns {vnodes} vnodes, and has every key of which it is now a replica: {}.",
        received.join(", ")
    ))
}
