//! Conditional writes, counters and leases through the Rust client, against real processes.

#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    clippy::unwrap_used,
    reason = "tests of real processes use real time and sockets"
)]

use dunlin_client::{Client, Comparison, ConditionalOutcome, Consistency, CqlRow, LeaseError, TableName};
use dunlin_tests::cluster::{LocalCluster, RawTextConnection, TIMEOUT};
use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

const HOUR: Duration = Duration::from_secs(3600);
const MODES: [&str; 2] = ["last_write_wins", "siblings"];
const LEASE_COLUMNS: &str = "name text PRIMARY KEY, holder text, id uuid";

fn start(nodes: u16) -> (tempfile::TempDir, LocalCluster, Client) {
    let dir = tempfile::tempdir().unwrap();
    let cluster = LocalCluster::start(dir.path(), nodes);
    let client = Client::builder().nodes([cluster.client(1).to_string()]).timeout(TIMEOUT).build().unwrap();
    (dir, cluster, client)
}

async fn create(client: &Client, name: &str, columns: &str, mode: &str) -> TableName {
    client.execute(&format!("CREATE TABLE {name} ({columns}) WITH conflicts = '{mode}'")).await.unwrap();
    name.parse().unwrap()
}

/// Starts a proxy that executes each statement on `node`, but closes the connection instead of replying to the first
/// attempt of a write.
fn lose_first_replies(node: SocketAddr) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (address, seen) = (listener.local_addr().unwrap().to_string(), Arc::new(Mutex::new(Vec::new())));
    let serve = move |stream: std::net::TcpStream| {
        let mut upstream = RawTextConnection::open(node).unwrap();
        for line in BufReader::new(&stream).lines().map_while(Result::ok) {
            let reply = upstream.statement(line.trim_end_matches(';')).unwrap();
            let mut seen = seen.lock().unwrap();
            if !line.starts_with("SELECT") && !line.starts_with("SHOW") && !seen.contains(&line) {
                return seen.push(line);
            }
            (&stream).write_all(reply.as_bytes()).unwrap();
        }
    };
    std::thread::spawn(move || {
        for (stream, serve) in listener.incoming().flatten().zip(std::iter::repeat(serve)) {
            std::thread::spawn(move || serve(stream));
        }
    });
    address
}

#[tokio::test]
async fn conditional_batch_is_applied_only_if_all_conditions_hold() {
    let (_dir, _cluster, client) = start(1);
    for mode in MODES {
        let log =
            create(&client, mode, "k text, seq int, head int STATIC, body text, PRIMARY KEY (k, seq)", mode)
                .await;
        let head = |seq| client.put_row(&log, "a", CqlRow::new().set("head", seq));
        let entry = |seq| client.put_row(&log, ("a", seq), CqlRow::new().set("body", "it's"));
        assert_eq!(
            entry(1).if_exists().await.unwrap(),
            ConditionalOutcome::NotApplied { current: Vec::new() }
        );
        assert!(head(1).if_not_exists().and_write(entry(1)).await.unwrap().was_applied());
        assert!(!head(2).if_equal("head", 1).and(entry(1).if_not_exists()).await.unwrap().was_applied());
        assert!(head(2).if_equal("head", 1).and(entry(2).if_not_exists()).await.unwrap().was_applied());

        let advance =
            || client.increment(&log, "a", "head", 5).if_all([("head", Comparison::Less, 3.into())]);
        assert!(advance().await.unwrap().was_applied());
        let current = vec![CqlRow::new().set("head", 7)];
        assert_eq!(advance().await.unwrap(), ConditionalOutcome::NotApplied { current });
        let elsewhere = entry(3).if_not_exists().and_write(client.delete(&log, ("b", 1)));
        assert!(!elsewhere.await.unwrap_err().maybe_applied());
    }
    create(&client, "random", "k uuid PRIMARY KEY", MODES[0]).await;
    let reply = client.execute("INSERT INTO random (k) VALUES (uuid()) IF NOT EXISTS").await.unwrap();
    assert_eq!(reply.was_applied(), Some(true));
}

#[tokio::test]
async fn retry_after_a_lost_reply_gets_the_first_result() {
    let (_dir, cluster, direct) = start(3);
    let counts = create(&direct, "tallies", "k int PRIMARY KEY, n counter", MODES[0]).await;
    let leases = create(&direct, "leases", LEASE_COLUMNS, MODES[0]).await;
    // Each write is executed by every node before a reply arrives.
    let proxies = [1, 2, 3].map(|node| lose_first_replies(cluster.client(node)));
    let client = Client::builder().nodes(proxies).discovery(false).timeout(TIMEOUT).build().unwrap();

    client.increment(&counts, 1, "n", -1).consistency(Consistency::LocalQuorum).await.unwrap();
    let add = |key| format!("UPDATE tallies SET n = n + 10 WHERE k = {key};");
    client.execute(&add(1)).await.unwrap();
    client.execute(&format!("BEGIN COUNTER BATCH {} {} APPLY BATCH", add(1), add(2))).await.unwrap();
    client.execute(&format!("BEGIN UNLOGGED BATCH {} {} APPLY BATCH", add(1), add(1))).await.unwrap();
    assert_eq!(direct.get(&counts, 1).await.unwrap().values[0].as_i64(), Some(39));

    let insert = "INSERT INTO leases (name, id) VALUES ('raw', now()) IF NOT EXISTS";
    assert_eq!(client.execute(insert).await.unwrap().was_applied(), Some(true));
    assert_eq!(client.execute(insert).await.unwrap().was_applied(), Some(false));
    client.lease(&leases, "a", HOUR).try_acquire().await.unwrap().release().await.unwrap();
}

#[tokio::test]
async fn increments_count_once_while_a_node_is_killed() {
    let (_dir, mut cluster, client) = start(3);
    let counts = create(&client, "tallies", "k int PRIMARY KEY, n counter", MODES[0]).await;
    let mut running = JoinSet::new();
    for n in 0..400 {
        let (client, counts) = (client.clone(), counts.clone());
        running.spawn(async move { client.increment(&counts, n % 10, "n", 1).await.unwrap() });
        if running.len() == 40 {
            running.join_next().await.unwrap().unwrap();
        }
        if n == 200 {
            cluster.kill(3);
        }
    }
    running.join_all().await;
    for key in 0..10 {
        assert_eq!(client.get(&counts, key).await.unwrap().values[0].as_i64(), Some(40));
    }
}

#[tokio::test]
async fn lease_has_one_holder_and_renewal_never_acquires() {
    let (_dir, cluster, client) = start(1);
    for mode in MODES {
        let table = create(&client, mode, LEASE_COLUMNS, mode).await;
        for ttl in [Duration::ZERO, Duration::from_secs(3), Duration::MAX] {
            assert!(matches!(client.lease(&table, "a", ttl).acquire().await, Err(LeaseError::InvalidTtl(_))));
        }
        let lock = client.lease(&table, "a", HOUR).holder("ann");
        let first = lock.try_acquire().await.unwrap();
        first.renew().await.unwrap();
        assert!(first.remaining().unwrap() <= HOUR - Duration::from_secs(38));
        assert!(matches!(lock.try_acquire().await, Err(LeaseError::Held { holder }) if holder == "ann"));

        assert!(client.delete(&table, "a").if_exists().await.unwrap().was_applied());
        assert!(matches!(first.renew().await, Err(LeaseError::Lost)));
        assert!(first.hold(async { panic!("the work runs without the lease") }).await.is_err());
        let second = lock.try_acquire().await.unwrap();
        assert!(second.fencing_token() > first.fencing_token());
        assert!(matches!(first.release().await, Err(LeaseError::Lost)));
        second.release().await.unwrap();
        assert!(
            client.get(&table, "a").consistency(Consistency::Serial).all_columns().await.unwrap().is_absent()
        );
    }
    let statements = &cluster.nodetool_json(1, &["paxosstats"])["counts"];
    assert_eq!([&statements["applied"], &statements["not_applied"]], [10, 6]);
}

#[tokio::test]
async fn holder_learns_of_expiry_first_and_without_the_cluster() {
    let (_dir, cluster, client) = start(1);
    let table = create(&client, "leases", LEASE_COLUMNS, MODES[0]).await;
    // A stall of the machine rightly ends a short lease. The test then starts again with a longer one.
    for ttl in [2, 8, 32, 128].map(Duration::from_secs) {
        let lock = client.lease(&table, format!("{ttl:?}").as_str(), ttl).clock_margin(Duration::ZERO);
        let Ok(abandoned) = lock.try_acquire().await else { continue };
        let Ok(lease) = timeout(ttl * 4, lock.acquire()).await.map(Result::unwrap) else { continue };
        assert!(abandoned.remaining().is_err() && abandoned.fencing_token() < lease.fencing_token());

        let held = lease.hold(sleep(ttl)).await;
        let second = lock.try_acquire().await;
        assert!(second.is_err() || lease.remaining().is_err(), "the lease has two holders");
        if held.is_err() || !matches!(second, Err(LeaseError::Held { .. })) {
            continue;
        }
        cluster.signal(1, "STOP");
        let ended = timeout(ttl + TIMEOUT, lease.hold(std::future::pending::<()>())).await;
        cluster.signal(1, "CONT");
        assert!(matches!(ended, Ok(Err(LeaseError::Lost))), "{ended:?}");
        return;
    }
    panic!("no lease was taken over and then held beyond its TTL");
}
