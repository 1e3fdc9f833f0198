//! Tests that a client never uses a node of another cluster.

use crate::node::{t, with_peers};
use dunlin_client::failover::OnLostReply;
use dunlin_client::{Client, Connector, FailoverConnection, WatchUpdate};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;

/// Starts a mock node that accepts everything, and belongs to a new cluster on each connection. Returns its address and
/// the statements that it receives after `SHOW SESSION`.
async fn foreign_node() -> (String, Arc<Mutex<Vec<String>>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap().to_string();
    let received = Arc::new(Mutex::new(Vec::new()));
    let log = received.clone();
    tokio::spawn(async move {
        for cluster in 0..u32::MAX {
            let (mut lines, log) = (BufReader::new(listener.accept().await.unwrap().0).lines(), log.clone());
            tokio::spawn(async move {
                while let Ok(Some(line)) = lines.next_line().await {
                    log.lock().unwrap().extend((line != "SHOW SESSION;").then_some(line));
                    let _ = lines.get_mut().write_all(format!("OK\tcluster_id={cluster}\n").as_bytes()).await;
                }
            });
        }
    });
    (addr, received)
}

#[tokio::test]
async fn advertised_address_of_another_cluster_gets_no_statement_and_no_password() {
    let (foreign, received) = foreign_node().await;
    let peers = format!("COLUMNS\tclient_address\nROW\t{foreign}\nEND\trows=1\n");
    let respond = |statement: String| (!statement.starts_with("WATCH")).then(|| "OK\n".to_owned());
    let (named, _) =
        with_peers(peers, move |statement| Box::pin(std::future::ready(respond(statement)))).await;
    let builder = Client::builder().user("ann", "secret");

    let client = builder.clone().nodes([&named]).build().unwrap();
    for _ in 0..4 {
        client.put(&t(), "k", "v").await.unwrap();
    }

    // The named node breaks the watch, which then tries the other.
    let mut watch = builder.clone().nodes([&named]).build().unwrap().watch(&t()).stream();
    watch.next().await;
    let (Ok(WatchUpdate::Retrying(error)) | Err(error)) = watch.next().await.unwrap() else {
        panic!("no node answers a watch")
    };
    assert!(error.to_string().contains("another cluster"), "{error}");
    assert_eq!(*received.lock().unwrap(), [""; 0]);

    // The builder itself is bound to no cluster.
    builder.nodes([foreign]).build().unwrap().execute("TRUNCATE t").await.unwrap();
}

#[tokio::test]
async fn session_does_not_reconnect_to_a_replaced_cluster() {
    let (addr, received) = foreign_node().await;
    let mut session = FailoverConnection::new(Connector::new(Duration::from_secs(10)), [addr]).unwrap();
    session.execute("TRUNCATE first", OnLostReply::Fail, |_| ()).await.unwrap();

    session.fail_over();
    for mut session in [session.fork(1), session] {
        let error = session.execute("TRUNCATE second", OnLostReply::Fail, |_| ()).await.unwrap_err();
        assert!(error.to_string().contains("another cluster"), "{error}");
    }
    assert_eq!(*received.lock().unwrap(), ["TRUNCATE first;"]);
}
