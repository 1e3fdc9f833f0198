//! The carts in `examples/cart/http`, with racing clients on both sides of a partition.

use dunlin_tests::binaries::binaries;
use dunlin_tests::cluster::LocalCluster;
use dunlin_tests::tools::tool_available;
use serde_json::Value;
use std::collections::BTreeSet;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The interpreter and the file of each program. The file's name is also the key of its cart.
const CARTS: [(&str, &str); 3] = [("bash", "cart.sh"), ("python3", "cart.py"), ("node", "cart.mjs")];
/// The node and the consistency level of each client. Node 3 will be cut off.
const CLIENTS: [(u16, &str); 4] = [(1, "QUORUM"), (2, "QUORUM"), (3, "ONE"), (3, "ONE")];

#[test]
fn each_has_at_most_ten_lines_of_code() {
    for (_, file) in CARTS {
        let text = std::fs::read_to_string(source(file)).unwrap();
        let code = text.lines().filter(|line| !line.is_empty() && !line.starts_with(['#', '/']));
        assert!(code.count() <= 10, "{file}");
    }
}

#[test]
fn four_racing_clients_keep_every_item_across_a_partition() {
    if !tool_available("curl --version && jq --version && python3 --version && node -e fetch") {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    // The carts do not retry, and the machine may be busy.
    let timeouts = ["DUNLIN_REPLICATION__READ_TIMEOUT_MS", "DUNLIN_REPLICATION__WRITE_TIMEOUT_MS"];
    let cluster = LocalCluster::start_with(dir.path(), 3, &timeouts.map(|name| (name, "30000")));

    race(&cluster, 0..10);
    control(&cluster, &["isolate", "n3"]);
    race(&cluster, 10..40);
    control(&cluster, &["reconnect"]);

    for (_, file) in CARTS {
        let siblings = siblings(&cluster, file);
        let holders =
            |client| Vec::from_iter(siblings.iter().filter(|items| items.contains(&item(client, 10))));
        let (majority, minority) = (holders(0), holders(2));
        assert!(!majority.is_empty() && !minority.is_empty(), "{file} lost one side: {siblings:?}");
        assert!(majority.iter().all(|items| !minority.contains(items)), "the sides were not partitioned");
    }

    race(&cluster, 40..50);
    let all: BTreeSet<_> =
        (0..CLIENTS.len()).flat_map(|client| (0..50).map(move |n| item(client, n))).collect();
    for (interpreter, file) in CARTS {
        // Adding an item again merges the siblings of the last race.
        run(Command::new(interpreter).arg(source(file)).arg(url(&cluster, 1, file, "ALL")).arg(item(0, 10)));
        assert_eq!(siblings(&cluster, file), std::slice::from_ref(&all), "{file}");
    }
}

fn source(file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../examples/cart/http").join(file)
}

/// Returns the name of an item, which needs quotes in a shell and escapes in JSON.
fn item(client: usize, number: usize) -> String {
    format!("{number}\" crêpe {client}")
}

/// Runs a command that must succeed, and returns its output.
fn run(command: &mut Command) -> Vec<u8> {
    let output = command.env("no_proxy", "*").output().unwrap();
    assert!(output.status.success(), "{command:?}: {output:?}");
    output.stdout
}

fn control(cluster: &LocalCluster, args: &[&str]) {
    run(Command::new(&binaries().dunlin).args(["local", "--dir"]).arg(&cluster.dir).args(args));
}

fn url(cluster: &LocalCluster, node: u16, key: &str, level: &str) -> String {
    format!("http://{}/v1/dunlin/kv/{key}?consistency={level}", cluster.http(node))
}

/// For one cart after the other, lets all clients add their items with these numbers at once.
fn race(cluster: &LocalCluster, numbers: Range<usize>) {
    for (interpreter, file) in CARTS {
        std::thread::scope(|scope| {
            for (client, (node, level)) in CLIENTS.into_iter().enumerate() {
                let mut command = Command::new(interpreter);
                command.arg(source(file)).arg(url(cluster, node, file, level));
                command.args(numbers.clone().map(|number| item(client, number)));
                scope.spawn(move || run(&mut command));
            }
        });
    }
}

/// Returns the items of each sibling that any replica has.
fn siblings(cluster: &LocalCluster, key: &str) -> Vec<BTreeSet<String>> {
    let body =
        run(Command::new("curl").args(["-H", "Accept: application/json", &url(cluster, 1, key, "ALL")]));
    let row: Value = serde_json::from_slice(&body).unwrap();
    let values = row["values"].as_array().unwrap_or_else(|| panic!("{row}"));
    values.iter().map(|value| serde_json::from_str(value.as_str().unwrap()).unwrap()).collect()
}
