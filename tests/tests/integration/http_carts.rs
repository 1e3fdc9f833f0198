//! The carts in `examples/cart`, with racing clients on both sides of a partition.

use dunlin_tests::binaries::binaries;
use dunlin_tests::cluster::LocalCluster;
use dunlin_tests::tools::tool_available;
use serde_json::{Map, Value, json};
use std::collections::BTreeSet;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The interpreter and the file of each program. The file's name is also the key of its cart and its counter.
const CARTS: [(&str, &str); 3] = [("bash", "cart.sh"), ("python3", "cart.py"), ("node", "cart.mjs")];
/// The program that merges siblings by hand.
const MERGE: &str = "merge.sh";
/// The node and the consistency level of each client. Node 3 will be cut off.
const CLIENTS: [(u16, &str); 4] = [(1, "QUORUM"), (2, "QUORUM"), (3, "ONE"), (3, "ONE")];
/// The number of items that each client adds in each of three races.
const ITEMS: usize = 6;

#[test]
fn each_has_at_most_six_lines_of_code() {
    for (_, file) in CARTS {
        let text = std::fs::read_to_string(source(file)).unwrap();
        let code = text.lines().filter(|line| !line.is_empty() && !line.starts_with(['#', '/']));
        assert!(code.count() <= 6, "{file}");
    }
}

#[test]
fn four_racing_clients_add_remove_and_count_exactly_across_a_partition() {
    if !tool_available("curl --version && jq --version && python3 --version && node -e fetch") {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let cluster = start(dir.path());
    let mut expected = Map::new();

    // Each race changes what a client on the other side added in the race before, so every replica must have that.
    let mut changes = race(&cluster, 0, &mut expected);
    for (_, file) in CARTS {
        read(&cluster, 1, "docs", file, "ALL");
    }
    control(&cluster, &["isolate", "n3"]);
    changes += race(&cluster, 1, &mut expected);
    for (_, file) in CARTS {
        let [majority, minority] =
            [CLIENTS[0], CLIENTS[2]].map(|(node, level)| read(&cluster, node, "docs", file, level));
        let has = |cart: &Value| [0, 2].map(|client| cart[0].get(item(client, ITEMS)).is_some());
        assert_eq!(
            [has(&majority), has(&minority)],
            [[true, false], [false, true]],
            "no partition for {file}"
        );
    }

    control(&cluster, &["reconnect"]);
    for (_, file) in CARTS {
        assert_eq!(read(&cluster, 1, "docs", file, "ALL"), json!([expected]), "{file}");
    }
    changes += race(&cluster, 2, &mut expected);
    for (_, file) in CARTS {
        assert_eq!(read(&cluster, 3, "docs", file, "ALL"), json!([expected]), "{file}");
        assert_eq!(read(&cluster, 3, "counts", file, "ALL"), json!([changes]), "{file}");
    }

    // Adding an item again merges the siblings of the last race.
    run(&mut merge(&cluster, (1, "ALL"), 0, 0..1));
    let siblings = read(&cluster, 1, "kv", MERGE, "ALL");
    let all = (0..CLIENTS.len()).flat_map(|client| (0..3 * ITEMS).map(move |number| item(client, number)));
    assert_eq!(siblings, json!([json!(BTreeSet::from_iter(all)).to_string()]));
}

/// Starts three nodes for clients that do not retry, on a machine that may be busy.
pub fn start(dir: &Path) -> LocalCluster {
    let timeouts = ["DUNLIN_REPLICATION__READ_TIMEOUT_MS", "DUNLIN_REPLICATION__WRITE_TIMEOUT_MS"];
    LocalCluster::start_with(dir, 3, &timeouts.map(|name| (name, "30000")))
}

fn source(file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../examples/cart").join(file)
}

/// Returns the name of an item, which needs quotes in a shell, and escapes in JSON and in a path.
fn item(client: usize, number: usize) -> String {
    format!("{number}\" crêpe/{client}")
}

/// Runs a command that must succeed, and returns its output.
pub fn run(command: &mut Command) -> Vec<u8> {
    let output = command.env("no_proxy", "*").output().unwrap();
    assert!(output.status.success(), "{command:?}: {output:?}");
    output.stdout
}

/// Runs a subcommand of `dunlin local`.
pub fn control(cluster: &LocalCluster, args: &[&str]) {
    run(Command::new(&binaries().dunlin).args(["local", "--dir"]).arg(&cluster.dir).args(args));
}

fn url(cluster: &LocalCluster, node: u16, table: &str, key: &str, level: &str) -> String {
    format!("http://{}/v1/dunlin/{table}/{key}?consistency={level}", cluster.http(node))
}

/// Returns the siblings of a key.
fn read(cluster: &LocalCluster, node: u16, table: &str, key: &str, level: &str) -> Value {
    let url = url(cluster, node, table, key, level);
    let body = run(Command::new("curl").args(["-H", "Accept: application/json", &url]));
    let row: Value = serde_json::from_slice(&body).unwrap();
    row.get("values").unwrap_or_else(|| panic!("{row}")).clone()
}

/// Returns the changes of a client in a race, in which null is a removal. It adds items, and removes the last again.
/// Of the items that a client on the other side added in the race before, it removes two and changes two.
fn changes_of(client: usize, round: usize) -> Vec<(String, Value)> {
    let own = round * ITEMS..(round + 1) * ITEMS;
    let mut changes = Vec::from_iter(own.clone().map(|number| (item(client, number), json!(1))));
    changes.push((item(client, own.end - 1), Value::Null));
    if let Some(first) = own.start.checked_sub(ITEMS) {
        let quantities = (first..).zip([Value::Null, Value::Null, json!(2), json!(3)]);
        changes.extend(
            quantities.map(|(number, quantity)| (item((client + 2) % CLIENTS.len(), number), quantity)),
        );
    }
    changes
}

fn merge(
    cluster: &LocalCluster,
    (node, level): (u16, &str),
    client: usize,
    numbers: Range<usize>,
) -> Command {
    let mut command = Command::new("bash");
    command.arg(source(MERGE)).arg(url(cluster, node, "kv", MERGE, level));
    command.args(numbers.map(|number| item(client, number)));
    command
}

/// For one cart after the other, lets all clients make their changes at once. Applies those to `expected` too, and
/// returns their number.
fn race(cluster: &LocalCluster, round: usize, expected: &mut Map<String, Value>) -> usize {
    let at_once = |command_of: &dyn Fn(usize) -> Command| {
        std::thread::scope(|scope| {
            for mut command in (0..CLIENTS.len()).map(command_of) {
                scope.spawn(move || run(&mut command));
            }
        });
    };
    for (interpreter, file) in CARTS {
        at_once(&|client| {
            let ((node, level), mut command) = (CLIENTS[client], Command::new(interpreter));
            command.arg(source(file)).args([&cluster.http(node).to_string(), level, file]);
            let patches =
                changes_of(client, round).into_iter().map(|(item, quantity)| json!({item: quantity}));
            command.args(patches.map(|patch| patch.to_string()));
            command
        });
    }
    at_once(&|client| merge(cluster, CLIENTS[client], client, round * ITEMS..(round + 1) * ITEMS));

    let changes = Vec::from_iter((0..CLIENTS.len()).flat_map(|client| changes_of(client, round)));
    expected.extend(changes.iter().cloned());
    expected.retain(|_, quantity| !quantity.is_null());
    changes.len()
}
