//! Tests of load balancing, node discovery and connection sharing.

// The client is outside the deterministic core: its tests need real sockets and tasks.

use crate::node;

use crate::node::{MockStatementLog, always, closed_address, echo, node, t};
use dunlin_client::{Client, ClientError};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;
use tokio::sync::Semaphore;

const ROWS: &str = "COLUMNS\tvalue\tcontext\nROW\tv\tAQEB\nEND\trows=1\n";

async fn three() -> (Vec<String>, Vec<MockStatementLog>) {
    let (mut addrs, mut all) = (Vec::new(), Vec::new());
    for _ in 0..3 {
        let (addr, seen) = always(Some(ROWS)).await;
        addrs.push(addr);
        all.push(seen);
    }
    (addrs, all)
}

#[tokio::test]
async fn sequential_calls_are_spread_evenly() {
    let (addrs, all) = three().await;
    let client = Client::builder().nodes(addrs).build().unwrap();
    for _ in 0..90 {
        client.get(&t(), "k").await.unwrap();
    }
    for seen in all {
        assert!((25..=35).contains(&seen.count()), "{}", seen.count());
    }
}

#[tokio::test]
async fn busy_node_gets_fewer_calls() {
    let (slow, seen_by_slow) = echo(Arc::new(Semaphore::new(0))).await;
    let (good, seen_by_good) = always(Some(ROWS)).await;
    let client = Client::builder().nodes([slow, good]).build().unwrap();
    client.get(&t(), "k").await.unwrap();
    let before = (seen_by_slow.count(), seen_by_good.count());
    let waiting: Vec<_> = (0..10)
        .map(|_| {
            let client = client.clone();
            tokio::spawn(async move { client.get(&t(), "slow").await })
        })
        .collect();
    while (seen_by_slow.count() - before.0) + (seen_by_good.count() - before.1) < 6 {
        tokio::task::yield_now().await;
    }
    let before = seen_by_slow.count();
    for _ in 0..50 {
        client.get(&t(), "k").await.unwrap();
    }
    assert!(seen_by_slow.count() <= before + 1, "{} more", seen_by_slow.count() - before);
    for call in waiting {
        call.abort();
    }
}

#[tokio::test]
async fn failed_node_is_avoided_for_a_while() {
    let tries = Arc::new(AtomicUsize::new(0));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let bad = listener.local_addr().unwrap().to_string();
    let count = tries.clone();
    tokio::spawn(async move {
        loop {
            drop(listener.accept().await.unwrap());
            count.fetch_add(1, Ordering::Relaxed);
        }
    });
    let (good, _) = always(Some(ROWS)).await;
    let client = Client::builder().nodes([bad, good]).build().unwrap();
    for _ in 0..100 {
        client.get(&t(), "k").await.unwrap();
    }
    // Each attempt connects twice: once in plaintext and once to probe for TLS.
    assert!(tries.load(Ordering::Relaxed) <= 4, "{tries:?}");
}

#[tokio::test]
async fn discovered_peers_are_used() {
    let (second, seen) = always(Some(ROWS)).await;
    let away = closed_address();
    let peers = format!(
        "COLUMNS\tname\tclient_address\tis_up\nROW\tn2\t{second}\ttrue\nROW\tn3\t{away}\tfalse\n\
         ROW\tn4\t0.0.0.0:9041\ttrue\nROW\tn5\tnonsense\ttrue\nROW\tn6\t\\N\ttrue\nEND\trows=5\n"
    );
    let (first, _) = node::with_peers(peers, |_| Box::pin(std::future::ready(Some(ROWS.to_owned())))).await;
    let client = Client::builder().nodes([first.clone()]).build().unwrap();
    for _ in 0..10 {
        client.get(&t(), "k").await.unwrap();
    }
    assert_eq!(client.nodes(), [first.clone(), second]);
    assert!(seen.count() >= 4, "{}", seen.count());
    let client = Client::builder().nodes([first.clone()]).discovery(false).build().unwrap();
    client.get(&t(), "k").await.unwrap();
    assert_eq!(client.nodes(), [first]);
}

#[tokio::test]
async fn node_that_has_left_is_asked_for_its_successor() {
    let (successor, _) = always(Some(ROWS)).await;
    let client = Client::builder().nodes([node::leaving_for(&successor).await]).build().unwrap();
    client.get(&t(), "k").await.unwrap();

    let client = Client::builder().nodes([node::leaving_for(&successor).await]).build().unwrap();
    let update = client.watch(&t()).stream().next().await;
    assert!(client.nodes().contains(&successor), "{update:?}");
}

/// The node is given as `localhost` and discovered by its IP address.
#[tokio::test]
async fn node_known_by_name_and_address_is_not_duplicated() {
    let (second, _) = always(Some(ROWS)).await;
    let peers = format!("COLUMNS\tclient_address\nROW\t{second}\nEND\trows=1\n");
    let (first, _) = node::with_peers(peers, |_| Box::pin(std::future::ready(Some(ROWS.to_owned())))).await;
    let by_name = second.replace("127.0.0.1", "localhost");
    let client = Client::builder().nodes([first.clone(), by_name.clone()]).build().unwrap();
    for _ in 0..10 {
        client.get(&t(), "k").await.unwrap();
    }
    assert_eq!(client.nodes(), [first, by_name]);
}

/// Starts a mock node that replies only once it has `at_once` statements pending on one connection.
async fn batching_node(at_once: usize) -> (String, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap().to_string();
    let connections = Arc::new(AtomicUsize::new(0));
    let count = connections.clone();
    tokio::spawn(async move {
        loop {
            let mut stream = BufReader::new(listener.accept().await.unwrap().0);
            count.fetch_add(1, Ordering::Relaxed);
            tokio::spawn(async move {
                let (mut line, mut held) = (String::new(), Vec::new());
                while stream.read_line(&mut line).await.unwrap_or(0) > 0 {
                    let statement = std::mem::take(&mut line);
                    if let Some(reply) = node::metadata_reply(statement.trim()) {
                        stream.write_all(reply.as_bytes()).await.unwrap();
                        continue;
                    }
                    held.push(statement.split('\'').nth(1).unwrap().to_owned());
                    if held.len() == at_once {
                        for key in held.drain(..) {
                            let reply = format!("COLUMNS\tvalue\tcontext\nROW\t{key}\tx\nEND\trows=1\n");
                            stream.write_all(reply.as_bytes()).await.unwrap();
                        }
                    }
                }
            });
        }
    });
    (addr, connections)
}

#[tokio::test]
async fn many_calls_share_few_connections() {
    let (addr, connections) = batching_node(100).await;
    let client = Client::builder().nodes([addr]).connections_per_node(1).build().unwrap();
    let table = t();
    client.schema(&table).await.unwrap();
    let found = client.multi_get(&table, (0..100).map(|i| format!("k{i}"))).await;
    for (i, found) in found.into_iter().enumerate() {
        assert_eq!(found.unwrap().values, [format!("k{i}").as_str()]);
    }
    assert_eq!(connections.load(Ordering::Relaxed), 1);
}

#[tokio::test]
async fn in_flight_limit_is_enforced_with_busy_error() {
    let (addr, _) = batching_node(3).await;
    let limit = Duration::from_millis(300);
    let builder = Client::builder().nodes([addr]).connections_per_node(1).in_flight_max(2);
    let client = builder.timeout(limit).build().unwrap();
    let table = t();
    client.schema(&table).await.unwrap();
    let (mut timed_out, mut busy) = (0, 0);
    for found in client.multi_get(&table, (0..6).map(|i| format!("k{i}"))).await {
        match found.unwrap_err() {
            ClientError::NoResponse { .. } => timed_out += 1,
            ClientError::Busy { .. } => busy += 1,
            other => panic!("{other}"),
        }
    }
    assert_eq!((timed_out, busy), (2, 4));
}

#[tokio::test]
async fn connection_is_closed_when_oldest_statement_times_out() {
    let gate = Arc::new(Semaphore::new(0));
    let (addr, _) = echo(gate).await;
    let limit = Duration::from_millis(300);
    let client = Client::builder().nodes([addr]).connections_per_node(1).timeout(limit).build().unwrap();
    client.get(&t(), "fast").await.unwrap();
    let began = Instant::now();
    // Both statements are sent, but the first caller times out before its reply.
    let table = t();
    let slow = client.get(&table, "slow").timeout(Duration::from_millis(10));
    slow.await.unwrap_err();
    let behind = client.get(&table, "fast").timeout(Duration::from_secs(20)).await.unwrap();
    assert_eq!(behind.values, ["fast"]);
    assert!(began.elapsed() >= limit && began.elapsed() < limit * 10, "{:?}", began.elapsed());
}

/// A statement that was sent without a reply must not be reported as never sent, even if its runtime has shut
/// down.
#[test]
fn write_in_flight_at_runtime_shutdown_may_have_been_applied() {
    let other = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let (addr, seen) = other.block_on(node(|_| Box::pin(std::future::pending())));
    let mine = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let nodes = std::thread::Builder::new().spawn(move || {
        other.block_on(async { tokio::time::sleep(Duration::from_millis(1500)).await });
    });
    let client = Client::builder().nodes([addr]).idempotent_writes(false).build().unwrap();
    mine.block_on(client.schema(&t())).unwrap();
    let third = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let outcome = third.block_on(async {
        let table = t();
        let put = client.put(&table, "k", "v").into_future();
        let ended = async {
            while seen.count() == 0 {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            mine.shutdown_background();
        };
        tokio::join!(put, ended).0
    });
    let error = outcome.unwrap_err();
    assert!(error.maybe_applied(), "{error}");
    assert_eq!(seen.count(), 1);
    nodes.unwrap().join().unwrap();
}

/// Starts a mock node in a data centre that lists `peers`, each with its address and data centre.
async fn in_data_center(name: &'static str, peers: &[(&str, &str)]) -> (String, MockStatementLog) {
    let rows = Vec::from_iter(peers.iter().map(|(addr, center)| format!("ROW\t{addr}\t{center}\n")));
    let peers = format!("COLUMNS\tclient_address\tdata_center\n{}END\trows={}\n", rows.concat(), rows.len());
    let local = format!("COLUMNS\tdata_center\nROW\t{name}\nEND\trows=1\n");
    node::with_peers(peers, move |text| {
        let reply = if text.contains("system.local") { local.clone() } else { ROWS.to_owned() };
        Box::pin(std::future::ready(Some(reply)))
    })
    .await
}

#[tokio::test]
async fn local_level_stays_in_the_data_center_of_the_contact_node() {
    use dunlin_client::Consistency::{LocalOne, LocalQuorum, Quorum};

    for (default, of_call, is_local) in [
        (LocalQuorum, None, true),
        (Quorum, Some(LocalOne), true),
        (Quorum, None, false),
        (LocalOne, Some(Quorum), false),
    ] {
        let (far, seen_far) = in_data_center("west", &[]).await;
        let (near, seen_near) = in_data_center("east", &[(&far, "west")]).await;
        let (contact, _) = in_data_center("east", &[(&far, "west"), (&near, "east")]).await;
        let client = Client::builder().nodes([contact]).consistency(default).build().unwrap();
        let (table, using) = (t(), of_call.map(|level| format!(" USING CONSISTENCY {level}")));
        for _ in 0..10 {
            client.execute(&format!("SELECT * FROM t{}", using.clone().unwrap_or_default())).await.unwrap();
            let get = client.get(&table, "k");
            if let Some(level) = of_call { get.consistency(level).await } else { get.await }.unwrap();
        }
        assert_eq!(seen_far.count() == 0, is_local, "{default} {of_call:?}");
        assert!(!is_local || seen_near.count() > 0, "{default} {of_call:?}");
    }
}
