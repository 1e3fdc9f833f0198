//! Four clients add and remove the items of one cart with a `map`, through partitions and a killed node.

use dunlin_tests::binaries::binaries;
use dunlin_tests::cluster::{LocalCluster, statement, wait_until};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::process::Command;

/// The node of each client.
const NODES: [u16; 4] = [1, 2, 3, 3];
/// Number of changes that each client makes in each phase.
const CHANGES: usize = 30;

/// The outcomes that the clients have been told.
#[derive(Default)]
struct Outcomes {
    added: BTreeSet<String>,
    removed: BTreeSet<String>,
    /// Items whose removal has failed, and may have been applied.
    uncertain: BTreeSet<String>,
}

/// Returns the items of all siblings, and their context.
fn read(node: SocketAddr, level: &str) -> Option<(Vec<String>, String)> {
    let select = format!("SELECT items, CONTEXT(items) FROM carts WHERE id = 1 USING CONSISTENCY {level}");
    let reply = statement(node, &select).ok()?;
    let rows: Vec<_> =
        reply.lines().filter_map(|line| line.strip_prefix("ROW\t")?.split_once('\t')).collect();
    let items = rows.iter().flat_map(|(items, _)| items.split('\'').skip(1).step_by(2));
    Some((items.map(str::to_owned).collect(), rows.first()?.1.to_owned()))
}

/// Reads the cart and changes one item with that context, again and again.
fn shop(node: SocketAddr, name: &str) -> Outcomes {
    let mut outcomes = Outcomes::default();
    for number in 0..CHANGES {
        let Some((items, context)) = read(node, "ONE") else { continue };
        let update = |change: &str| {
            let using = format!("USING CONSISTENCY ONE AND CONTEXT '{context}'");
            let reply = statement(node, &format!("UPDATE carts {using} SET {change} WHERE id = 1"));
            reply.is_ok_and(|reply| reply.starts_with("OK"))
        };
        if number % 3 == 2 && !items.is_empty() {
            let item = items[number * 7 % items.len()].clone();
            let is_removed = update(&format!("items = items - {{'{item}'}}"));
            if is_removed {
                outcomes.removed.insert(item)
            } else {
                outcomes.uncertain.insert(item)
            };
        } else if update(&format!("items['{name}-{number}'] = 1")) {
            outcomes.added.insert(format!("{name}-{number}"));
        }
    }
    outcomes
}

/// Lets the clients of the running nodes shop at the same time.
fn race(cluster: &LocalCluster, phase: &str, dead: Option<u16>, all: &mut Outcomes) {
    std::thread::scope(|scope| {
        let clients = NODES.into_iter().enumerate().filter(|(_, node)| Some(*node) != dead);
        let start = |(client, node)| {
            let (address, name) = (cluster.client(node), format!("{phase}-{client}"));
            scope.spawn(move || shop(address, &name))
        };
        for client in Vec::from_iter(clients.map(start)) {
            let Outcomes { added, removed, uncertain } = client.join().unwrap();
            assert!(!added.is_empty() && !removed.is_empty(), "a client has changed nothing while {phase}");
            all.added.extend(added);
            all.removed.extend(removed);
            all.uncertain.extend(uncertain);
        }
    });
}

fn control(cluster: &LocalCluster, args: &[&str]) {
    let output =
        Command::new(&binaries().dunlin).args(["local", "--dir"]).arg(&cluster.dir).args(args).output();
    assert!(output.as_ref().is_ok_and(|output| output.status.success()), "{args:?}: {output:?}");
}

#[test]
fn no_addition_is_missing_and_no_removed_item_is_back() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = LocalCluster::start(dir.path(), 3);
    for text in [
        "CREATE TABLE carts (id int PRIMARY KEY, owner text, items map<text, int>) WITH conflicts = 'siblings'",
        "INSERT INTO carts (id, owner) VALUES (1, 'ann') USING CONSISTENCY ALL",
    ] {
        assert!(!statement(cluster.client(1), text).unwrap().contains("ERROR"), "{text}");
    }

    let mut all = Outcomes::default();
    race(&cluster, "healthy", None, &mut all);
    for isolated in ["n3", "n1"] {
        control(&cluster, &["isolate", isolated]);
        race(&cluster, &format!("isolating-{isolated}"), None, &mut all);
        control(&cluster, &["reconnect"]);
    }
    cluster.kill(2);
    race(&cluster, "killed", Some(2), &mut all);
    cluster.restart(2);
    race(&cluster, "restarted", None, &mut all);

    let mut cart = None;
    wait_until("all replicas are read", || {
        cart = read(cluster.client(1), "ALL");
        cart.is_some()
    });
    let cart = BTreeSet::from_iter(cart.unwrap().0);
    let kept = &(&all.added - &all.removed) - &all.uncertain;
    assert_eq!(&kept - &cart, BTreeSet::new(), "additions are missing");
    assert_eq!(&cart & &all.removed, BTreeSet::new(), "removed items are back");
}
