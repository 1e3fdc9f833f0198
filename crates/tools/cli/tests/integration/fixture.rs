//! Tests an application's merge function under a network partition.

use dunlin_client::{Client, Consistency, TableName};
use std::collections::BTreeSet;
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};

/// Three nodes, which stop when this is dropped or the test's process dies.
struct Cluster {
    launcher: Child,
    listing: serde_json::Value,
}

fn dunlin_local(arguments: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_dunlin"));
    command.arg("local").args(arguments.split(' '));
    command
}

impl Cluster {
    fn start() -> Cluster {
        let mut command = dunlin_local("--temporary --until-stdin-closes --format json");
        let mut launcher = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let line = BufReader::new(launcher.stdout.take().unwrap()).lines().next().unwrap().unwrap();
        Cluster { launcher, listing: serde_json::from_str(&line).unwrap() }
    }

    fn control(&self, command: &str) {
        let dir = self.listing["dir"].as_str().unwrap();
        assert!(dunlin_local(command).args(["--dir", dir]).status().unwrap().success());
    }

    /// Returns a client that uses only this node, and so stays on its side of a partition.
    fn client(&self, number: usize, level: Consistency) -> Client {
        let address = self.listing["nodes"][number - 1]["client"].as_str().unwrap();
        Client::builder().nodes([address]).discovery(false).consistency(level).build().unwrap()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // `wait` first closes the launcher's standard input.
        let _ = self.launcher.wait();
    }
}

fn merge(carts: &[String]) -> BTreeSet<&str> {
    carts.iter().flat_map(|cart| cart.split(',')).collect()
}

#[tokio::test]
async fn merge_keeps_the_items_of_both_sides() -> Result<(), Box<dyn std::error::Error>> {
    let cluster = Cluster::start();
    let table: TableName = "dunlin.kv".parse()?;

    cluster.control("isolate n3");
    cluster.client(1, Consistency::Quorum).put(&table, "cart", "milk,bread").await?;
    cluster.client(3, Consistency::One).put(&table, "cart", "milk,eggs").await?;
    cluster.control("reconnect");

    let found = cluster.client(2, Consistency::All).get(&table, "cart").await?;
    let siblings: Vec<String> = found.values.iter().map(ToString::to_string).collect();
    assert_eq!(merge(&siblings), BTreeSet::from(["bread", "eggs", "milk"]));
    Ok(())
}
