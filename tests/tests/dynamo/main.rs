//! End-to-end tests on real node processes: SIGKILL and catch-up through hints at QUORUM, snapshots and
//! restore, corruption, descriptor limits and malformed input.

#![allow(clippy::disallowed_methods, clippy::unwrap_used, reason = "tests use real time, files and threads")]

mod cart;
mod estimates;
#[cfg(feature = "sqlite")]
mod sqlite_mirror;

use dunlin_tests::cluster::{LocalCluster, RawTextConnection, statement, wait_until};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

const KEYS: usize = 200;

fn insert(connection: &mut RawTextConnection, key: usize, value: &str) {
    let reply = connection
        .statement(&format!("INSERT INTO kv (key, value) VALUES ('key-{key}', '{value}-{key}')"))
        .expect("a reply");
    assert!(reply.starts_with("OK\tcontext="), "key {key}: {reply}");
}

fn value(connection: &mut RawTextConnection, key: usize) -> Vec<String> {
    let reply =
        connection.statement(&format!("SELECT value FROM kv WHERE key = 'key-{key}'")).expect("a reply");
    assert!(reply.contains("\nEND\t") || reply.starts_with("COLUMNS"), "key {key}: {reply}");
    reply.lines().filter_map(|line| line.strip_prefix("ROW\t")).map(str::to_owned).collect()
}

#[test]
fn show_replicas_agrees_with_explain() {
    let dir = tempfile::tempdir().expect("a directory");
    let cluster = LocalCluster::start(dir.path(), 3);
    let rows = |text: &str| -> Vec<Vec<String>> {
        let reply = statement(cluster.client(1), text).expect("a reply");
        assert!(!reply.contains("ERROR\t"), "{text}: {reply}");
        let rows = reply.lines().filter_map(|line| line.strip_prefix("ROW\t"));
        rows.map(|row| row.split('\t').map(str::to_owned).collect()).collect()
    };
    rows("CREATE KEYSPACE two WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 2}");
    rows("CREATE TABLE two.t (k int PRIMARY KEY)");
    for key in 0..8 {
        let explained = rows(&format!("EXPLAIN SELECT * FROM two.t WHERE k = {key}"));
        let expected: Vec<&String> =
            explained.iter().filter(|row| row[0] == "replica").map(|row| &row[1]).collect();
        let token = &explained[0][1];
        let shown = rows(&format!("SHOW REPLICAS {token} two"));
        assert_eq!(shown.iter().map(|row| &row[0]).collect::<Vec<_>>(), expected, "{token}");
    }
}

#[test]
fn cluster_serves_while_a_node_is_killed_and_the_node_catches_up() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut cluster = LocalCluster::start(dir.path(), 3);
    assert_eq!(cluster.up(1), 3);

    let mut first = RawTextConnection::open(cluster.client(1)).expect("node 1 accepts");
    for key in 0..KEYS {
        insert(&mut first, key, "before");
    }

    cluster.kill(3);
    // QUORUM requests continue immediately, through either surviving node.
    let mut second = RawTextConnection::open(cluster.client(2)).expect("node 2 accepts");
    for key in 0..KEYS {
        insert(if key % 2 == 0 { &mut first } else { &mut second }, key, "after");
    }
    for key in 0..KEYS {
        assert_eq!(value(&mut second, key), [format!("after-{key}")]);
    }
    wait_until("both survivors see node 3 down", || cluster.up(1) == 2 && cluster.up(2) == 2);
    first.statement("CONSISTENCY ALL").expect("a reply");
    let rejected = first.statement("INSERT INTO kv (key, value) VALUES ('all', 'x')").expect("a reply");
    assert!(rejected.starts_with("ERROR\tUNAVAILABLE\t") && rejected.contains("applied=no"), "{rejected}");
    assert!(rejected.contains("required=3") && rejected.contains("alive=2"), "{rejected}");
    first.statement("CONSISTENCY QUORUM").expect("a reply");

    cluster.restart(3);
    wait_until("all nodes see all nodes", || (1..=3).all(|i| cluster.up(i) == 3));
    wait_until("hints are delivered", || {
        (1..=3).all(|i| {
            let hints = cluster.nodetool_json(i, &["hints", "list"]);
            hints["targets"].as_array().expect("targets").iter().all(|t| t["count"] == 0)
        })
    });
    // Only hints have brought node 3 up to date; reading at ALL includes its replica.
    let mut third = RawTextConnection::open(cluster.client(3)).expect("node 3 accepts");
    third.statement("CONSISTENCY ALL").expect("a reply");
    for key in 0..KEYS {
        assert_eq!(value(&mut third, key), [format!("after-{key}")]);
    }
    // Repair must find no differences. Retry, because the connection to the restarted node may still be
    // backing off.
    let mut repair = serde_json::Value::Null;
    wait_until("a repair reaches every replica", || {
        let output = cluster.nodetool(1, &["--format", "json", "repair"]);
        if output.status.success() {
            repair = serde_json::from_slice(&output.stdout).expect("nodetool prints JSON");
        }
        output.status.success()
    });
    assert_eq!(repair["records_sent"].as_u64(), Some(0), "{repair}");
    assert_eq!(repair["records_received"].as_u64(), Some(0), "{repair}");
}

#[test]
fn data_survives_the_loss_of_every_process_at_once() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut cluster = LocalCluster::start(dir.path(), 3);
    let mut connection = RawTextConnection::open(cluster.client(2)).expect("node 2 accepts");
    for key in 0..KEYS {
        insert(&mut connection, key, "kept");
    }
    for node in 1..=3 {
        cluster.kill(node);
    }
    // Restart all before waiting: a node first waits for a peer.
    for node in 1..=3 {
        cluster.restart_under(node, "");
    }
    for node in 1..=3 {
        cluster.await_node(node);
    }
    wait_until("all nodes see all nodes", || (1..=3).all(|i| cluster.up(i) == 3));
    let mut connection = RawTextConnection::open(cluster.client(1)).expect("node 1 accepts");
    for key in 0..KEYS {
        assert_eq!(value(&mut connection, key), [format!("kept-{key}")]);
    }
}

#[test]
fn descriptor_shortage_rejects_clients_but_not_the_store() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut cluster = LocalCluster::start(dir.path(), 1);
    cluster.kill(1);
    cluster.restart_under(1, "ulimit -n 128");
    cluster.await_node(1);
    let (mut accepted, mut rejected) = (Vec::new(), 0);
    for _ in 0..150 {
        let mut connection = RawTextConnection::open(cluster.client(1)).expect("the port is open");
        match connection.statement("SELECT * FROM system.local") {
            Ok(reply) if reply.starts_with("ERROR\tOVERLOADED") => rejected += 1,
            Ok(reply) => {
                assert!(reply.contains("\nEND\t"), "{reply}");
                accepted.push(connection);
            }
            // The connection was closed before the statement arrived.
            Err(_) => rejected += 1,
        }
    }
    assert!(accepted.len() >= 30 && rejected >= 50, "{} accepted, {rejected} rejected", accepted.len());
    for key in 0..KEYS {
        insert(&mut accepted[0], key, "few");
        if key % 50 == 0 {
            let flushed = cluster.nodetool(1, &["flush"]);
            assert!(flushed.status.success(), "{}", text(&flushed));
        }
    }
    assert_eq!(value(&mut accepted[1], 7), ["few-7"]);
    drop(accepted);
    wait_until("new connections are accepted again", || {
        statement(cluster.client(1), "SELECT * FROM system.local")
            .is_ok_and(|reply| reply.contains("\nEND\t"))
    });
    let log = cluster.log_of_restarted(1);
    assert!(log.contains("the process is limited to 128 file descriptors"), "{log}");
    assert_eq!(log.matches("rejecting client connections").count(), 1, "{log}");
}

/// Returns the warnings about lost or corrupt data in a node's `nodetool status`.
fn corruption_warnings(cluster: &LocalCluster, node: u16) -> Vec<String> {
    let status = cluster.nodetool_json(node, &["status"]);
    let lines = status["attention"].as_array().expect("attention").iter();
    let lines = lines.map(|line| line.as_str().expect("text").to_owned());
    lines.filter(|line| line.contains("lost on this node") || line.contains("corrupt")).collect()
}

fn text(output: &std::process::Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr)
}

#[test]
fn node_restored_from_a_snapshot_catches_up() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut cluster = LocalCluster::start(dir.path(), 3);
    let mut connection = RawTextConnection::open(cluster.client(1)).expect("node 1 accepts");
    for key in 0..KEYS {
        insert(&mut connection, key, "before");
    }
    let taken = cluster.nodetool(3, &["snapshot", "--tag", "s1"]);
    assert!(taken.status.success(), "{}", text(&taken));
    let again = cluster.nodetool(3, &["snapshot", "--tag", "s1"]);
    assert!(!again.status.success() && text(&again).contains("s1"), "{}", text(&again));
    let verified = cluster.nodetool(3, &["verify"]);
    assert!(
        verified.status.success() && text(&verified).contains("all SSTables are intact"),
        "{}",
        text(&verified)
    );
    for key in 0..KEYS {
        insert(&mut connection, key, "after");
    }
    let data = dir.path().join("n3/data");
    let restore = ["restore", "s1", "--data-dir", data.to_str().expect("a path of UTF-8")];
    let rejected = cluster.nodetool(3, &restore);
    assert!(
        !rejected.status.success() && text(&rejected).contains("a node is running on"),
        "{}",
        text(&rejected)
    );
    cluster.kill(3);
    let restored = cluster.nodetool(3, &restore);
    assert!(restored.status.success(), "{}", text(&restored));
    cluster.restart(3);
    wait_until("all nodes see all nodes", || (1..=3).all(|i| cluster.up(i) == 3));
    wait_until("node 3 has recovered its data", || corruption_warnings(&cluster, 3).is_empty());
    let mut third = RawTextConnection::open(cluster.client(3)).expect("node 3 accepts");
    third.statement("CONSISTENCY ALL").expect("a reply");
    for key in 0..KEYS {
        assert_eq!(value(&mut third, key), [format!("after-{key}")]);
    }
    let listed = cluster.nodetool(3, &["listsnapshots"]);
    assert!(text(&listed).contains("s1") && text(&listed).contains("dunlin.kv"), "{}", text(&listed));
    let cleared = cluster.nodetool(3, &["clearsnapshot", "s1"]);
    assert!(cleared.status.success(), "{}", text(&cleared));
    assert!(text(&cluster.nodetool(3, &["listsnapshots"])).contains("There are no snapshots"));
}

/// Waits for a snapshot whose name starts with `prefix` and returns its name.
fn snapshot_of(cluster: &LocalCluster, node: u16, prefix: &str) -> String {
    let mut found = String::new();
    wait_until("the snapshot is listed", || {
        let listed = text(&cluster.nodetool(node, &["listsnapshots"]));
        let mut names = listed.split_whitespace().filter(|name| name.starts_with(prefix));
        found = names.next().unwrap_or_default().to_owned();
        !found.is_empty()
    });
    found
}

#[test]
fn truncated_and_dropped_tables_are_restored_from_automatic_snapshots() {
    let dir = tempfile::tempdir().expect("a directory");
    let cluster = LocalCluster::start(dir.path(), 3);
    let mut connection = RawTextConnection::open(cluster.client(1)).expect("node 1 accepts");
    let mut done = |statement: &str| {
        let reply = connection.statement(statement).expect("a reply");
        assert!(!reply.starts_with("ERROR"), "{statement}: {reply}");
        reply
    };
    for table in ["emptied", "gone"] {
        done(&format!("CREATE TABLE {table} (k text PRIMARY KEY, v text) WITH comment = 'orders'"));
        for key in 0..KEYS {
            done(&format!("INSERT INTO {table} (k, v) VALUES ('k{key}', 'before')"));
        }
    }
    done("TRUNCATE emptied");
    done("INSERT INTO emptied (k, v) VALUES ('since', 'after')");
    done("INSERT INTO emptied (k, v) VALUES ('k7', 'after')");
    done("DROP TABLE gone");
    for table in ["emptied", "gone"] {
        let name = format!("dunlin.{table}");
        let [kept, ..] = [1, 2, 3].map(|node| snapshot_of(&cluster, node, &format!("dropped-{name}-")));
        let restored = cluster.nodetool(1, &["restore", &kept, "--table", &name]);
        assert!(restored.status.success(), "{}", text(&restored));
        let count = done(&format!("SELECT COUNT(*) FROM {table} USING CONSISTENCY ALL"));
        // The truncated table has one extra key. The key with a sibling counts once.
        let wanted = if table == "emptied" { KEYS + 1 } else { KEYS };
        assert!(count.contains(&wanted.to_string()), "{count}");
    }
    assert!(done("SELECT v FROM emptied WHERE k = 'since'").contains("after"));
    // The restored and the new value are concurrent, so both are siblings.
    let both = done("SELECT v FROM emptied WHERE k = 'k7'");
    assert!(both.contains("before") && both.contains("after"), "{both}");
    assert!(done("DESCRIBE TABLE gone").contains("comment = 'orders'"));
    let none = cluster.nodetool(1, &["restore", "nothing", "--table", "dunlin.gone"]);
    assert!(!none.status.success() && text(&none).contains("listsnapshots"), "{}", text(&none));
}

#[test]
fn flipped_bit_is_detected_and_scrubbed_while_other_replicas_serve() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut cluster = LocalCluster::start(dir.path(), 3);
    let mut connection = RawTextConnection::open(cluster.client(1)).expect("node 1 accepts");
    for key in 0..KEYS {
        insert(&mut connection, key, "kept");
    }
    let flushed = cluster.nodetool(3, &["flush"]);
    assert!(flushed.status.success(), "{}", text(&flushed));
    cluster.kill(3);
    let directory = dir.path().join("n3/data/tables/dunlin/kv");
    let files =
        std::fs::read_dir(directory).expect("the table's directory").map(|e| e.expect("an entry").path());
    let sstables: Vec<_> = files.filter(|path| path.extension().is_some_and(|e| e == "sst")).collect();
    assert!(!sstables.is_empty());
    for path in &sstables {
        let mut bytes = std::fs::read(path).expect("an SSTable");
        bytes[200] ^= 1;
        std::fs::write(path, bytes).expect("the corrupted SSTable is written");
    }
    cluster.restart(3);
    wait_until("all nodes see all nodes", || (1..=3).all(|i| cluster.up(i) == 3));
    let mut third = RawTextConnection::open(cluster.client(3)).expect("node 3 accepts");
    for key in 0..KEYS {
        assert_eq!(value(&mut third, key), [format!("kept-{key}")]);
    }
    let verified = cluster.nodetool(3, &["verify", "dunlin", "kv"]);
    assert_eq!(verified.status.code(), Some(1), "{}", text(&verified));
    assert!(
        text(&verified).contains(".sst at byte") && text(&verified).contains("nodetool scrub"),
        "{}",
        text(&verified)
    );
    assert!(!corruption_warnings(&cluster, 3).is_empty());
    let scrubbed = cluster.nodetool(3, &["scrub", "dunlin", "kv"]);
    assert!(scrubbed.status.success(), "{}", text(&scrubbed));
    wait_until("node 3 has recovered its data", || corruption_warnings(&cluster, 3).is_empty());
    let verified = cluster.nodetool(3, &["verify"]);
    assert!(verified.status.success(), "{}", text(&verified));
    third.statement("CONSISTENCY ALL").expect("a reply");
    for key in 0..KEYS {
        assert_eq!(value(&mut third, key), [format!("kept-{key}")]);
    }
}

#[test]
fn malformed_input_gets_an_error_or_a_closed_connection() {
    let dir = tempfile::tempdir().expect("a directory");
    let cluster = LocalCluster::start(dir.path(), 1);
    let client = cluster.client(1);
    let admin = std::net::SocketAddr::from(([127, 0, 0, 1], cluster.admin_port(1)));
    let internode = std::net::SocketAddr::from(([127, 0, 0, 1], cluster.base_port + 1));

    // Send xorshift junk of varying sizes, leaving some connections half-open.
    let mut state = 0x2545_f491_4f6c_dd1d_u64;
    let mut junk = |length: usize| -> Vec<u8> {
        (0..length)
            .map(|_| {
                state ^= state << 13;
                state ^= state >> 7;
                state ^= state << 17;
                state as u8
            })
            .collect()
    };
    let mut half_open = Vec::new();
    for round in 0..60 {
        for addr in [client, admin] {
            let mut stream = TcpStream::connect(addr).expect("the node accepts");
            stream.set_read_timeout(Some(Duration::from_secs(2))).expect("a timeout");
            let _ = stream.write_all(&junk(1 << (round % 16)));
            if round % 3 == 0 {
                half_open.push(stream);
            } else {
                let _ = stream.shutdown(std::net::Shutdown::Write);
                let _ = stream.read(&mut [0; 4096]);
            }
        }
        let socket = std::net::UdpSocket::bind("127.0.0.1:0").expect("a socket");
        socket.send_to(&junk(1 + (round * 37) % 1400), internode).expect("the datagram is sent");
    }
    // A native protocol client on the text port gets one error, then the connection is closed.
    let mut binary = TcpStream::connect(client).expect("the node accepts");
    binary.set_read_timeout(Some(Duration::from_secs(5))).expect("a timeout");
    binary.write_all(&[4, 0, 0, 0, 5, 0, 0, 0, 0]).expect("the bytes are sent");
    let mut response = Vec::new();
    binary.read_to_end(&mut response).expect("closed by the node");
    assert!(!response.is_empty());
    // A misspelt statement gets a syntax error.
    let mut bad = RawTextConnection::open(client).expect("the node accepts");
    assert!(
        bad.statement("SELEC 1")
            .expect("a reply")
            .starts_with("ERROR\tSYNTAX\texpected a statement, found SELEC\tline=1\tcolumn=1")
    );

    // The node still serves afterwards.
    let reply = statement(client, "SELECT * FROM system.local").expect("a reply");
    assert!(reply.contains("END\trows=1"), "{reply}");
}

#[test]
fn second_node_on_the_same_data_directory_is_rejected() {
    let dir = tempfile::tempdir().expect("a directory");
    let cluster = LocalCluster::start(dir.path(), 1);
    // Use the same configuration with other ports, so that only the data directory conflicts.
    let mut text =
        std::fs::read_to_string(dir.path().join("n1/dunlin.toml")).expect("the node's configuration");
    for port in cluster.base_port..cluster.base_port + 3 {
        text = text.replace(&format!("127.0.0.1:{port}"), &format!("127.0.0.1:{}", port + 5));
    }
    let config = dir.path().join("second.toml");
    std::fs::write(&config, text).expect("a second configuration");
    let second = std::process::Command::new(&dunlin_tests::binaries::binaries().dunlin)
        .args(["server", "--config"])
        .arg(&config)
        .output()
        .expect("dunlin runs");
    let message = String::from_utf8_lossy(&second.stderr).into_owned();
    assert_eq!(second.status.code(), Some(1), "{message}");
    assert!(message.contains("another process") && message.contains("n1"), "{message}");
}

#[cfg(target_os = "linux")]
#[test]
fn huge_pages_are_disabled_unless_the_configuration_allows_them() {
    let may_use_huge_pages = |environment: &[(&str, &str)]| {
        let dir = tempfile::tempdir().expect("a directory");
        let cluster = LocalCluster::start_with(dir.path(), 1, environment);
        let status = std::fs::read_to_string(format!("/proc/{}/status", cluster.pid(1))).expect("a status");
        status.contains("THP_enabled:\t1")
    };
    if !std::path::Path::new("/sys/kernel/mm/transparent_hugepage").exists() {
        eprintln!("SKIPPED: this kernel has no transparent huge pages");
        return;
    }
    assert!(!may_use_huge_pages(&[]));
    assert!(may_use_huge_pages(&[("DUNLIN_NODE__HUGE_PAGES", "true")]));
}
