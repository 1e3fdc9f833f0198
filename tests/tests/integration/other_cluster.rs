//! Tests that the tools stay with the cluster that they reach first, when an address leads to another.

use dunlin_tests::binaries::binaries;
use dunlin_tests::cluster::{LocalCluster, statement};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::process::{Command, Output};

/// Starts a tunnel whose first connection leads to the port `first`, and all others to `later`. Returns its address.
fn tunnel(first: u16, later: u16) -> String {
    tunnel_at("127.0.0.1:0", first, later)
}

fn tunnel_at(address: &str, first: u16, later: u16) -> String {
    let listener = TcpListener::bind(address).unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let copy = |from: &TcpStream, to: &TcpStream| {
        let (mut from, mut to) = (from.try_clone().unwrap(), to.try_clone().unwrap());
        std::thread::spawn(move || {
            let _ = std::io::copy(&mut from, &mut to);
            let _ = to.shutdown(Shutdown::Both);
        });
    };
    std::thread::spawn(move || {
        for (number, client) in listener.incoming().flatten().enumerate() {
            let node = TcpStream::connect(("127.0.0.1", if number == 0 { first } else { later })).unwrap();
            copy(&client, &node);
            copy(&node, &client);
        }
    });
    address
}

fn dunlin(arguments: &[&str]) -> Output {
    Command::new(&binaries().dunlin).args(arguments).output().unwrap()
}

fn assert_refused(output: Output) {
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(!output.status.success() && text.contains("another cluster"), "{text}");
}

#[test]
fn no_tool_follows_an_address_into_another_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let other = LocalCluster::start(&dir.path().join("other"), 1);
    let advertised = other.client(1).to_string();
    let named =
        LocalCluster::start_with(&dir.path().join("named"), 1, &[("DUNLIN_CLIENT__ADVERTISE", &advertised)]);
    let file = dir.path().join("rows.csv");
    std::fs::write(&file, "k,v\n").unwrap();
    let admin = || tunnel(named.admin_port(1), other.admin_port(1));

    assert_refused(named.nodetool(1, &["selftest"]));
    assert_refused(dunlin(&["nodetool", "--host", &admin(), "--all", "flush"]));
    assert_refused(dunlin(&["load", file.to_str().unwrap(), "--table", "dunlin.kv", "--host", &admin()]));
    let hosts = format!("{},{advertised}", named.client(1));
    assert_refused(dunlin(&["bench", "--keys", "1", "--table", "dunlin.kv", "--host", &hosts]));
    assert!(statement(other.client(1), "SELECT * FROM kv").unwrap().contains("rows=0"));
}

#[test]
fn migration_reads_through_a_tunnel_and_not_from_the_advertised_addresses() {
    let dir = tempfile::tempdir().unwrap();
    let source = LocalCluster::start_with(
        &dir.path().join("source"),
        2,
        &[("DUNLIN_CLIENT__ADVERTISE", "127.0.0.2:9041")],
    );
    let other = LocalCluster::start(&dir.path().join("other"), 1);
    for cluster in [&source, &other] {
        statement(cluster.client(1), "CREATE TABLE t (k int, c int, v int, PRIMARY KEY (k, c))").unwrap();
    }
    let keys: Vec<_> = (0..50).map(|key| key.to_string()).collect();
    statement(source.client(1), &format!("UPDATE t SET v = 1 WHERE c = 0 AND k IN ({})", keys.join(",")))
        .unwrap();

    // The driver combines each advertised IP address with the port that it was given.
    let [source_port, other_port] = [&source, &other].map(|cluster| cluster.base_port + 3);
    let given = tunnel(source_port, source_port);
    tunnel_at(&given.replace("127.0.0.1", "127.0.0.2"), other_port, other_port);
    let output = dunlin(&["migrate", "check", &given, "--only", "dunlin.t"]);
    assert!(String::from_utf8_lossy(&output.stdout).contains("dunlin.t: 50 rows"), "{output:?}");
}
