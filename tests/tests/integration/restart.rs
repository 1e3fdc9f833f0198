//! Rolling restart: every node is stopped and started in turn while clients write and read, and no request
//! may fail.

use dunlin_client::{Client, TableName};
use dunlin_tests::cluster::{LocalCluster, wait_until};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

const CLIENTS: u32 = 4;
/// Request timeout: generous for slow, shared machines, but a request stuck on a stopped node still fails.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Repeatedly writes a key and reads it back, using the client's own retry policy. Returns the first error.
async fn work(nodes: Vec<String>, key: String, done: &AtomicU64, is_over: &AtomicBool) -> anyhow::Result<()> {
    let (client, table) = (Client::builder().nodes(nodes).build()?, "dunlin.kv".parse::<TableName>()?);
    for round in (0..).take_while(|_| !is_over.load(Ordering::Relaxed)) {
        let value = round.to_string();
        client.put(&table, key.as_str(), value.as_str()).timeout(TIMEOUT).await?;
        let found = client.get(&table, key.as_str()).timeout(TIMEOUT).await?;
        anyhow::ensure!(
            found.values.iter().any(|shown| shown.as_str() == Some(&value)),
            "{value}: {found:?}"
        );
        done.fetch_add(1, Ordering::Relaxed);
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    Ok(())
}

/// Stops the clients when dropped, including when the test fails.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
fn no_request_fails_during_a_rolling_restart_of_three_nodes() {
    restart_in_turn(3);
}

#[test]
#[ignore = "slow: run by `cargo xtask nightly`"]
fn no_request_fails_during_a_rolling_restart_of_five_nodes() {
    restart_in_turn(5);
}

fn restart_in_turn(count: u16) {
    let dir = tempfile::tempdir().expect("a directory");
    let mut cluster = LocalCluster::start(dir.path(), count);
    let nodes: Vec<String> = (1..=count).map(|node| cluster.client(node).to_string()).collect();
    let (done, is_over) = (AtomicU64::new(0), AtomicBool::new(false));
    std::thread::scope(|scope| {
        let _stop = StopOnDrop(&is_over);
        for number in 0..CLIENTS {
            let work = work(nodes.clone(), format!("k{number}"), &done, &is_over);
            let runtime =
                tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
            scope.spawn(move || runtime.block_on(work).expect("no request fails"));
        }
        for node in 1..=count {
            cluster.kill_with(node, "TERM");
            let before = done.load(Ordering::Relaxed);
            wait_until("clients make progress without the node", || {
                done.load(Ordering::Relaxed) > before + 50
            });
            cluster.restart(node);
            wait_until("all nodes see all nodes", || {
                (1..=count).all(|node| cluster.up(node) == usize::from(count))
            });
        }
    });
}
