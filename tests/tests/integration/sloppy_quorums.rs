//! Sloppy quorums as clients see them, with three of six nodes down.

use crate::native::{ERROR, RESULT, RawNativeConnection};
use dunlin_tests::binaries::binaries;
use dunlin_tests::cluster::{LocalCluster, statement, wait_until};
use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;

const CARTS: u16 = 40;

#[test]
fn carts_go_on_and_every_protocol_reports_fallbacks() {
    let dir = tempfile::tempdir().unwrap();
    // Nothing is retried, and the machine may be busy.
    let timeouts = ["DUNLIN_REPLICATION__READ_TIMEOUT_MS", "DUNLIN_REPLICATION__WRITE_TIMEOUT_MS"];
    let mut cluster = LocalCluster::start_with(dir.path(), 6, &timeouts.map(|name| (name, "20000")));
    let replication = "{'class': 'SimpleStrategy', 'replication_factor': 3}";
    succeed(
        &cluster,
        1,
        &format!("CREATE KEYSPACE shop WITH replication = {replication} AND sloppy_quorum = true"),
    );
    succeed(
        &cluster,
        1,
        "CREATE TABLE shop.carts (id int PRIMARY KEY, items text) WITH conflicts = 'siblings'",
    );
    succeed(
        &cluster,
        1,
        "CREATE TABLE shop.notes (id int PRIMARY KEY, note text) WITH conflicts = 'last_write_wins'",
    );
    add_to_carts(&cluster, 1, "milk");

    for node in 4..=6 {
        cluster.kill(node);
    }
    wait_until("three nodes are down", || (1..=3).all(|node| cluster.up(node) == 3));
    add_to_carts(&cluster, 2, "bread");
    add_to_carts(&cluster, 3, "eggs");

    let lacks_quorum = |id: &u16| {
        is_unavailable(&cluster, &format!("SELECT * FROM shop.notes WHERE id = {id} USING STRICT"))
    };
    let id = (0..CARTS).find(lacks_quorum).expect("a key has lost two replicas");
    check_statements(&cluster, id);
    check_http(&cluster, id);
    check_commands(&cluster, id);

    for node in 4..=6 {
        cluster.restart(node);
    }
    for id in 0..CARTS {
        let select = format!("SELECT items FROM shop.carts WHERE id = {id} USING CONSISTENCY ALL");
        wait_until("the replicas have every item", || {
            let reply = statement(cluster.client(1), &select).unwrap();
            assert!(!reply.contains("fallbacks="), "{reply}");
            items(&reply) == BTreeSet::from(["bread", "eggs", "milk"])
        });
    }
}

fn succeed(cluster: &LocalCluster, node: u16, text: &str) -> String {
    let reply = statement(cluster.client(node), text).unwrap();
    assert!(!reply.contains("ERROR\t"), "{text}: {reply}");
    reply
}

fn is_unavailable(cluster: &LocalCluster, text: &str) -> bool {
    statement(cluster.client(1), text).unwrap().contains("ERROR\tUNAVAILABLE")
}

/// Returns the items of all siblings in a reply.
fn items(reply: &str) -> BTreeSet<&str> {
    let carts = reply.lines().filter_map(|line| line.strip_prefix("ROW\t")?.split('\t').next());
    carts.flat_map(|cart| cart.split(',')).collect()
}

fn add_to_carts(cluster: &LocalCluster, node: u16, item: &str) {
    for id in 0..CARTS {
        let reply =
            succeed(cluster, node, &format!("SELECT items, CONTEXT(items) FROM shop.carts WHERE id = {id}"));
        let of_row = reply.lines().find_map(|line| line.strip_prefix("ROW\t")?.split('\t').nth(1));
        let context = of_row.unwrap_or_default();

        let cart = Vec::from_iter(items(&reply).into_iter().chain([item])).join(",");
        succeed(
            cluster,
            node,
            &format!("INSERT INTO shop.carts (id, items) VALUES ({id}, '{cart}') USING CONTEXT '{context}'"),
        );
    }
}

fn check_statements(cluster: &LocalCluster, id: u16) {
    let insert = |id| format!("INSERT INTO shop.notes (id, note) VALUES ({id}, 'n')");
    let batch = format!("BATCH $ {}; {}; APPLY BATCH", insert(id), insert(CARTS));
    let mut native = RawNativeConnection::open(cluster);

    for template in [
        insert(id) + " $",
        format!("BEGIN {batch}"),
        format!("BEGIN UNLOGGED {batch}"),
        format!("SELECT * FROM shop.notes WHERE id = {id} $"),
        format!("SELECT * FROM shop.notes WHERE id IN ({id}, {CARTS}) $"),
    ] {
        let sloppy = template.replace('$', "");
        assert!(succeed(cluster, 1, &sloppy).contains("\tfallbacks="), "{sloppy}");
        native.query(1, &sloppy);
        assert!(String::from_utf8_lossy(&native.receive(RESULT).1).contains("fallbacks="), "{sloppy}");

        let strict = template.replace('$', "USING STRICT");
        assert!(is_unavailable(cluster, &strict), "{strict}");
        native.query(1, &strict);
        native.receive(ERROR);
    }

    let reply = statement(cluster.client(1), &(insert(id) + " USING CONSISTENCY ANY AND STRICT")).unwrap();
    assert!(reply.contains("STRICT cannot be used with consistency level ANY"), "{reply}");
}

fn check_http(cluster: &LocalCluster, id: u16) {
    for (method, query, status) in
        [("PUT", "", 204), ("GET", "", 200), ("PUT", "?strict=true", 503), ("GET", "?strict=true", 503)]
    {
        let mut stream = TcpStream::connect(cluster.http(1)).unwrap();
        let headers = "Host: localhost\r\nConnection: close\r\nContent-Length: 0";
        write!(stream, "{method} /v1/shop/notes/{id}{query} HTTP/1.1\r\n{headers}\r\n\r\n").unwrap();

        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        assert!(response.starts_with(&format!("HTTP/1.1 {status} ")), "{response}");
        assert_eq!(response.to_lowercase().contains("\ndunlin-fallbacks: "), query.is_empty(), "{response}");
    }
}

fn check_commands(cluster: &LocalCluster, id: u16) {
    for line in [format!("put {id} n"), format!("get {id}"), format!("scan --partition {id}")] {
        for (option, expected) in [(None, "warning: fallbacks="), (Some("--strict"), "UNAVAILABLE")] {
            let mut command = Command::new(&binaries().dunlin);
            command.args(line.split(' ')).args(option).args([
                "--table",
                "shop.notes",
                "--host",
                &cluster.client(1).to_string(),
            ]);

            let output = command.output().unwrap();
            assert_eq!(output.status.success(), option.is_none(), "{output:?}");
            assert!(String::from_utf8_lossy(&output.stderr).contains(expected), "{output:?}");
        }
    }
}
