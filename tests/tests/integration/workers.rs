//! Real nodes with several workers: statement order in both protocols, shutdown, and blocked worker ports.

use crate::native::{AT_QUORUM, EVENT, READY, RESULT, RawNativeConnection};
use dunlin_native::request::opcode::{EXECUTE, PREPARE, REGISTER};
use dunlin_native::wire::{put_bytes, put_string_list};
use dunlin_tests::cluster::{LocalCluster, RawTextConnection, scrape, statement, wait_until};
use dunlin_tests::forwarding::{forward, restart_behind_firewall};
use std::net::TcpStream;

const WORKERS: usize = 8;
/// Number of writes, each followed by a read, that a connection sends before it reads a response.
const ROUNDS: i16 = 10;

/// Returns the statements that overwrite a key and read it.
fn write_and_read(table: &str, key: &str, round: i16) -> [String; 2] {
    [
        format!("INSERT INTO dunlin.{table} (key, value) VALUES ('{key}', 'round-{round}')"),
        format!("SELECT value FROM dunlin.{table} WHERE key = '{key}'"),
    ]
}

fn check_text_order(connection: &mut RawTextConnection, table: &str, key: &str) {
    let pipelined: Vec<String> = (0..ROUNDS).flat_map(|round| write_and_read(table, key, round)).collect();
    let mut written = connection.statement(&pipelined.join(";")).expect("a reply");
    for round in 0..ROUNDS {
        assert!(written.starts_with("OK"), "{table} {key}: {written}");
        let read = connection.reply().expect("a reply");
        let rows: Vec<&str> = read.lines().filter_map(|line| line.strip_prefix("ROW\t")).collect();
        assert_eq!(rows, [format!("round-{round}")], "{table} {key}: {read}");
        if round + 1 < ROUNDS {
            written = connection.reply().expect("a reply");
        }
    }
}

fn check_native_order(connection: &mut RawNativeConnection, table: &str, key: &str) {
    let statements = (0..ROUNDS).flat_map(|round| write_and_read(table, key, round));
    for (text, stream) in statements.zip(0..) {
        connection.query(stream, &text);
    }
    for _ in 0..2 * ROUNDS {
        let (stream, body) = connection.receive(RESULT);
        let value = format!("round-{}", stream / 2);
        assert!(stream % 2 == 0 || body.ends_with(value.as_bytes()), "{table} {key}: {value} in {body:?}");
    }
}

fn metric(cluster: &LocalCluster, node: u16, name: &str) -> f64 {
    let scraped = scrape(cluster, node);
    let value = scraped.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok());
    value.unwrap_or_else(|| panic!("no metric {name}"))
}

#[test]
fn eight_workers_serve_both_protocols_in_order_from_tmpfs() {
    // tmpfs supports no reads that fail rather than wait.
    let dir = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).expect("a directory");
    let small = [("DUNLIN_NODE__WORKERS", "8"), ("DUNLIN_STORAGE__LOG_SEGMENT_SIZE", "1MiB")];
    let cluster = LocalCluster::start_with(dir.path(), 2, &small);
    let threads = std::fs::read_dir(format!("/proc/{}/task", cluster.pid(1))).expect("a process").flatten();
    let names = threads.filter_map(|thread| std::fs::read_to_string(thread.path().join("comm")).ok());
    assert_eq!(names.filter(|name| name.starts_with("worker-")).count(), WORKERS - 1);
    wait_until("every worker has connected", || {
        metric(&cluster, 1, "dunlin_internode_connections_total") >= WORKERS as f64
    });

    // Each of these connections is on another worker.
    let mut native: Vec<_> = (0..WORKERS).map(|_| RawNativeConnection::open(&cluster)).collect();
    for connection in &mut native {
        connection.send(0, REGISTER, |body| put_string_list(body, &["SCHEMA_CHANGE".to_owned()]));
        connection.receive(READY);
    }
    let create = "CREATE TABLE lww (key text PRIMARY KEY, value text) WITH conflicts = 'last_write_wins'";
    assert!(statement(cluster.client(1), create).expect("a reply").starts_with("OK"));
    for connection in &mut native {
        connection.receive(EVENT);
    }

    let open = |_| RawTextConnection::open(cluster.client(1)).expect("node 1 accepts");
    let mut text: Vec<_> = (0..WORKERS).map(open).collect();
    std::thread::scope(|scope| {
        for (number, (text, native)) in text.iter_mut().zip(&mut native).enumerate() {
            scope.spawn(move || {
                for table in ["kv", "lww"] {
                    check_text_order(text, table, &format!("text-{number}"));
                    check_native_order(native, table, &format!("native-{number}"));
                }
            });
        }
    });

    // A statement that one worker has prepared runs on all of them, and now reads SSTables.
    for node in [1, 2] {
        cluster.nodetool_json(node, &["flush"]);
    }
    let [_, read] = write_and_read("kv", "text-0", 0);
    native[0].send(0, PREPARE, |body| put_bytes(body, Some(read.as_bytes())));
    let (_, prepared) = native[0].receive(RESULT);
    // The kind of result is followed by the id with its length.
    let id = &prepared[4..6 + usize::from(prepared[5])];
    for connection in &mut native {
        connection.send(0, EXECUTE, |body| body.extend([id, &AT_QUORUM[..]].concat()));
        assert!(connection.receive(RESULT).1.ends_with(format!("round-{}", ROUNDS - 1).as_bytes()));
    }
    assert!(metric(&cluster, 1, "dunlin_worker_routes_blocked") < 1.0);
}

#[test]
fn blocked_worker_port_fails_no_request_and_is_reported_until_it_is_opened() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut cluster = LocalCluster::start_with(dir.path(), 2, &[("DUNLIN_NODE__WORKERS", "2")]);
    let blocked = restart_behind_firewall(&mut cluster, 2);
    let port = blocked.port();
    wait_until("a request reaches both nodes", || {
        let read = statement(cluster.client(1), "SELECT * FROM kv WHERE key = 'k' USING CONSISTENCY ALL");
        read.is_ok_and(|reply| !reply.contains("ERROR"))
    });
    let open = |_| RawTextConnection::open(cluster.client(1)).expect("node 1 accepts");
    let (mut connections, mut keys): (Vec<_>, _) = ((0..4).map(open).collect(), 0..);
    // With two nodes, every request needs both.
    let mut warning_after_requests = || {
        for (connection, key) in connections.iter_mut().zip(&mut keys) {
            check_text_order(connection, "kv", &format!("key-{key}"));
        }
        let status = cluster.nodetool_json(1, &["status"]);
        let mut lines = status["attention"].as_array().expect("warnings").iter().map(ToString::to_string);
        lines.find(|line| line.contains("worker ports are blocked"))
    };
    wait_until("the warning names the port", || {
        warning_after_requests().is_some_and(|line| line.contains(&format!("(at UDP {port})")))
    });
    assert!(metric(&cluster, 1, "dunlin_worker_routes_blocked") > 0.0);
    wait_until("the warning is logged", || {
        let log = std::fs::read_to_string(dir.path().join("n1/log")).expect("a log");
        log.contains("worker ports are blocked")
    });
    forward(blocked);
    wait_until("the warning ends", || warning_after_requests().is_none());
    assert_eq!(warning_after_requests(), None);
}

#[test]
fn statements_received_before_sigterm_are_executed() {
    let dir = tempfile::tempdir().expect("a directory");
    let cluster = LocalCluster::start_with(dir.path(), 2, &[("DUNLIN_NODE__WORKERS", "2")]);
    let mut connection = RawTextConnection::open(cluster.client(1)).expect("node 1 accepts");
    // The write waits for the paused node, and the read waits for the write.
    cluster.signal(2, "STOP");
    let pipelined = format!("CONSISTENCY ALL;{}", write_and_read("kv", "k", 1).join(";"));
    let first = connection.statement(&pipelined);
    cluster.signal(1, "TERM");
    wait_until("node 1 has closed its client port", || TcpStream::connect(cluster.client(1)).is_err());
    cluster.signal(2, "CONT");
    for reply in [first, connection.reply()] {
        let reply = reply.expect("a reply");
        assert!(reply.starts_with("OK"), "{reply}");
    }
    let read = connection.reply().expect("a reply");
    assert!(read.contains("ROW\tround-1"), "{read}");
}
