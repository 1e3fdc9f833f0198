//! Request ids and hinted handoff with a second data centre behind a slow link.

use super::client::connect;
use super::results::{HintResults, RequestIdResults, milliseconds};
use crate::cluster::BenchCluster;
use crate::data::random_text;
use crate::data_centers::{add_far, start_near};
use crate::link::SlowLink;
use crate::stats::Measurements;
use anyhow::{Result, ensure};
use rustix::process::Signal;
use std::path::Path;
use std::time::{Duration, Instant};
use xtask::process::{RunCommand, sleep};

/// Number of nodes in the near data centre.
const NEAR: usize = 3;
const REQUEST_IDS_DURATION: Duration = Duration::from_secs(10);

/// Number of rows for which each near node keeps hints.
const HINTED_ROWS: usize = 1000;
const VALUE_BYTES: usize = 3000;
/// Size of a value under ideal compression: each character of [`random_text`] has six bits.
const COMPRESSED_VALUE_BYTES: usize = VALUE_BYTES * 6 / 8;
/// Maximum wait for the handoff, in seconds. The link needs 14 s for the values.
const HANDOFF_SECONDS_MAX: u64 = 60;

/// Alternates writes with and without a request id, while a fourth replica has a round trip of 200 ms.
pub(super) fn request_ids(bin: &Path, work: &Path, origin: String) -> Result<RequestIdResults> {
    let cluster = start(bin, work, 1, "siblings")?;
    let link = SlowLink::start(&cluster, NEAR, NEAR + 1, Duration::from_millis(100), None)?;
    let mut client = connect(&cluster.ip(1))?;

    let (started, mut latencies) = (Instant::now(), <[Measurements; 2]>::default());
    for key in (0..).take_while(|_| started.elapsed() < REQUEST_IDS_DURATION) {
        let has_id = key % 2 == 1;
        let mut statement = insert(key, "v");
        if has_id {
            statement += &format!(" AND REQUEST '00000000-0000-4000-8000-{key:012}'");
        }

        let sent = Instant::now();
        client.execute(&statement)?;
        latencies[usize::from(has_id)].push(milliseconds(sent.elapsed()));
        sleep(0.02);
    }
    ensure!(link.sent_bytes() > 0.0, "no packet took the link");

    cluster.remove()?;
    let [without_ms, with_ms] = latencies.map(|latencies| latencies.median());
    Ok(RequestIdResults { origin, without_ms, with_ms })
}

/// Lets three nodes hand their hints to three others at once, over 4 Mbit/s with a round trip of 50 ms.
pub(super) fn hints(bin: &Path, work: &Path, origin: String) -> Result<HintResults> {
    let (last, rows) = (2 * NEAR, NEAR * HINTED_ROWS);
    let mut cluster = start(bin, work, last - NEAR, "last_write_wins")?;
    (NEAR + 1..=last).try_for_each(|node| cluster.stop_node(node, Signal::TERM))?;
    (1..=NEAR).try_for_each(|node| store_hints(&cluster, node))?;

    let link = SlowLink::start(&cluster, NEAR, last, Duration::from_millis(25), Some(4.0))?;
    (NEAR + 1..=last).try_for_each(|node| cluster.start_node(node, ""))?;
    (1..=last).try_for_each(|node| cluster.wait_for_members(node, last))?;

    let (started, sent_before, dropped_before) = (Instant::now(), link.sent_bytes(), link.dropped_bytes());
    cluster.nodetool_on_all("resumehandoff")?;
    let is_complete = (1..=NEAR).all(|node| {
        let left = HANDOFF_SECONDS_MAX.saturating_sub(started.elapsed().as_secs()).max(1);
        cluster.nodetool(node, &format!("hints wait --timeout {left}")).succeeds()
    });
    let seconds = started.elapsed().as_secs();
    let (sent_bytes, dropped_bytes) =
        (link.sent_bytes() - sent_before, link.dropped_bytes() - dropped_before);

    // Dropping hints would also empty the queues, and with few bytes.
    if is_complete {
        let count = "SELECT count(*) FROM bench.t USING CONSISTENCY LOCAL_QUORUM";
        let result = connect(&cluster.ip(last))?.execute(count)?;
        ensure!(
            result.ends_with(&(rows as u64).to_be_bytes()),
            "the far data centre lacks rows after the handoff"
        );
    }

    cluster.remove()?;
    let compressed_bytes = (rows * COMPRESSED_VALUE_BYTES) as f64;
    Ok(HintResults { origin, compressed_bytes, sent_bytes, dropped_bytes, seconds, is_complete })
}

/// Writes through a near node while the far nodes are down, and makes it keep the hints.
fn store_hints(cluster: &BenchCluster, node: usize) -> Result<()> {
    cluster.wait_for_members(node, NEAR)?;
    cluster.nodetool(node, "pausehandoff").read()?;

    let mut client = connect(&cluster.ip(node))?;
    for row in 0..HINTED_ROWS {
        client.execute(&insert(node * HINTED_ROWS + row, &String::from_utf8(random_text(VALUE_BYTES)?)?))?;
    }
    Ok(())
}

/// Starts both data centres, and creates a table with a replica on every node.
fn start(bin: &Path, work: &Path, far: usize, conflicts: &str) -> Result<BenchCluster> {
    // Further workers have ports that bypass the link, and repair would send the hinted rows too.
    let env = [("DUNLIN_NODE__WORKERS", "1"), ("DUNLIN_REPAIR__INTERVAL_S", "0")];
    let mut cluster = start_near(bin, work, NEAR, &env)?;
    add_far(&mut cluster, far)?;

    let replication = format!("'class': 'NetworkTopologyStrategy', 'near': {NEAR}, 'far': {far}");
    cluster.execute(&format!("CREATE KEYSPACE bench WITH replication = {{{replication}}}"))?;
    cluster.create_kv_table("bench.t", conflicts)?;
    Ok(cluster)
}

fn insert(key: usize, value: &str) -> String {
    format!("INSERT INTO bench.t (key, value) VALUES ('{key}', '{value}') USING CONSISTENCY LOCAL_QUORUM")
}
