//! Tests of the retry policy against scripted mock nodes.

// The client is outside the deterministic core: its tests need real sockets and tasks.

use crate::node::{always, closed_address, node, t};
use dunlin_client::{Client, ClientBuilder, ClientError, Consistency, ErrorCode};
use std::time::{Duration, Instant};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;

const OK: Option<&str> = Some("OK\tcontext=AQEB\n");
const ROWS: Option<&str> = Some("COLUMNS\tvalue\tcontext\nROW\tv\tAQEB\nEND\trows=1\n");

/// Creates a client whose column lookup goes to the first node, so that the first call goes to the second.
fn client(nodes: [String; 2]) -> Client {
    builder(nodes).build().unwrap()
}

fn builder(nodes: [String; 2]) -> ClientBuilder {
    Client::builder().nodes(nodes)
}

#[tokio::test]
async fn unreachable_node_is_skipped() {
    let (good, statements) = always(OK).await;
    let client = client([closed_address(), good]);
    for _ in 0..5 {
        client.put(&t(), "k", "v").await.unwrap();
    }
    assert_eq!(statements.count(), 5);
}

#[tokio::test]
async fn write_without_request_id_is_retried_only_if_not_applied() {
    for (reply, repeated) in [
        (Some("ERROR\tNOT_READY\tstarting\n"), true),
        (Some("ERROR\tOVERLOADED\tbusy\tapplied=no\tretry_after_ms=5\n"), true),
        (Some("ERROR\tWRITE_TIMEOUT\tlate\tapplied=maybe\n"), false),
        (Some("ERROR\tUNAVAILABLE\tfew\tapplied=no\n"), false),
        (Some("ERROR\tSYNTAX\tno\tline=1\tcolumn=1\n"), false),
        (None, false),
    ] {
        let (bad, seen_by_bad) = always(reply).await;
        let (good, seen_by_good) = always(OK).await;
        let client = builder([good, bad]).idempotent_writes(false).build().unwrap();
        let outcome = client.put(&t(), "k", "v").await;
        assert_eq!(outcome.is_ok(), repeated, "{reply:?}: {outcome:?}");
        assert_eq!((seen_by_bad.count(), seen_by_good.count()), (1, usize::from(repeated)), "{reply:?}");
    }
}

#[tokio::test]
async fn write_with_request_id_is_retried_with_same_id() {
    for (reply, repeated) in [
        (Some("ERROR\tOVERLOADED\tbusy\tapplied=no\tretry_after_ms=5\n"), true),
        (Some("ERROR\tWRITE_TIMEOUT\tlate\tapplied=maybe\n"), true),
        (Some("ERROR\tUNAVAILABLE\tfew\tapplied=no\n"), false),
        (Some("ERROR\tTOO_MANY_SIBLINGS\tfull\tapplied=no\n"), false),
        (None, true),
    ] {
        let (bad, seen_by_bad) = always(reply).await;
        let (good, seen_by_good) = always(OK).await;
        let outcome = client([good, bad]).put(&t(), "k", "v").await;
        assert_eq!(outcome.is_ok(), repeated, "{reply:?}: {outcome:?}");
        let (bad, good) = (seen_by_bad.all(), seen_by_good.all());
        assert!(bad[0].contains("USING REQUEST"), "{bad:?}");
        assert_eq!((bad.len(), good.len()), (1, usize::from(repeated)), "{reply:?}");
        assert!(good.iter().all(|again| *again == bad[0]), "{good:?} is not {bad:?}");
    }
}

#[tokio::test]
async fn attempts_are_limited() {
    let (bad, seen) = always(Some("ERROR\tWRITE_TIMEOUT\tlate\tapplied=maybe\n")).await;
    let client = Client::builder().nodes([bad]).build().unwrap();
    let failed = client.put(&t(), "k", "v").await.unwrap_err();
    assert!(failed.maybe_applied());
    assert_eq!(seen.count(), 3);
}

#[tokio::test]
async fn read_is_retried_on_another_node_when_connection_breaks() {
    let (bad, _) = always(None).await;
    let (good, _) = always(ROWS).await;
    let found = client([good, bad.clone()]).get(&t(), "k").await.unwrap();
    assert_eq!(found.values, ["v"]);
    assert_eq!(found.context.unwrap().as_str(), "AQEB");
    let lost = Client::builder().nodes([bad]).build().unwrap().get(&t(), "k").await.unwrap_err();
    assert!(matches!(lost, ClientError::NoResponse { changes: false, .. }), "{lost}");
    assert!(!lost.maybe_applied() && !lost.to_string().contains("applied"), "{lost}");
}

#[tokio::test]
async fn later_rejection_does_not_hide_possibly_applied_write() {
    let rejections = [
        Some("ERROR\tUNAVAILABLE\tfew\tapplied=no\n"),
        Some("ERROR\tOVERLOADED\tbusy\tapplied=no\tretry_after_ms=1\n"),
        Some("ERROR\tUNAUTHORIZED\tno\n"),
    ];
    for rejection in rejections {
        let (bad, _) = always(None).await;
        let (rejecting, _) = always(rejection).await;
        let failed = client([rejecting, bad]).put(&t(), "k", "v").await.unwrap_err();
        assert!(failed.maybe_applied(), "{rejection:?}: {failed}");
        assert!(failed.to_string().contains("may have been applied"), "{failed}");
    }
}

/// The live node replies only after the dead one's backoff of a second has ended, so the last attempt goes to the
/// dead one.
#[tokio::test]
async fn unreachable_node_does_not_hide_the_error_of_a_live_one() {
    let (live, seen) = node(|_| {
        Box::pin(async {
            tokio::time::sleep(Duration::from_millis(1200)).await;
            Some("ERROR\tUNAVAILABLE\tfew\n".to_owned())
        })
    })
    .await;
    let client = client([live, closed_address()]);
    let failed = client.get(&t(), "k").consistency(Consistency::All).await.unwrap_err();
    let ClientError::Failed(failure) = &failed else { panic!("{failed}") };
    assert_eq!(failure.kind(), Some(ErrorCode::Unavailable));
    assert_eq!(seen.count(), 1, "the two other attempts went to the dead node");
}

/// The timeout applies regardless of the number of attempts and of unresponsive nodes.
#[tokio::test]
async fn timeout_covers_all_attempts() {
    let silent = || node(|_| Box::pin(std::future::pending()));
    let ((one, _), (two, _)) = (silent().await, silent().await);
    let limit = Duration::from_millis(400);
    for nodes in [vec![one.clone()], vec![one, two]] {
        let client = Client::builder().nodes(nodes).timeout(limit).build().unwrap();
        for call in 0..3 {
            let began = Instant::now();
            let error = match call {
                0 => client.get(&t(), "k").await.unwrap_err(),
                1 => client.put(&t(), "k", "v").await.unwrap_err(),
                _ => client.scan(&t()).rows().next().await.unwrap().unwrap_err(),
            };
            assert!(began.elapsed() < limit * 2, "{:?}: {error}", began.elapsed());
            assert_eq!(error.maybe_applied(), call == 1, "{error}");
            assert!(error.to_string().contains("timed out"), "{error}");
        }
    }
}

#[tokio::test]
async fn unresponsive_node_does_not_consume_whole_timeout() {
    let (silent, _) = node(|_| Box::pin(std::future::pending())).await;
    let (good, _) = always(ROWS).await;
    let client = builder([good, silent]).timeout(Duration::from_secs(2)).build().unwrap();
    client.get(&t(), "k").await.unwrap();
    // The unresponsive node is now in backoff.
    let began = Instant::now();
    for _ in 0..20 {
        client.get(&t(), "k").await.unwrap();
    }
    assert!(began.elapsed() < Duration::from_millis(900), "{:?}", began.elapsed());
}

/// The node closed an idle connection. Nothing was sent on it, so even a write succeeds on a new one.
#[tokio::test]
async fn connection_closed_while_idle_is_replaced() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap().to_string();
    let client = Client::builder().nodes([addr]).idempotent_writes(false).build().unwrap();
    let (closed, was_closed) = tokio::sync::oneshot::channel();
    let server = tokio::spawn(async move {
        let session: &[u8] = b"OK\tcluster_id=mock\n";
        let peers: &[u8] = b"COLUMNS\tclient_address\nEND\trows=0\n";
        let tables: &[u8] = b"COLUMNS\tkeyspace_name\ttable_name\tcolumns\n\
            ROW\tdunlin\tt\tkey text partition_key, value text regular\nEND\trows=1\n";
        let mut closed = Some(closed);
        for replies in [vec![session, peers, tables, b"OK\n"], vec![session, peers, b"OK\n"]] {
            let mut stream = BufReader::new(listener.accept().await.unwrap().0);
            for reply in replies {
                stream.read_line(&mut String::new()).await.unwrap();
                stream.write_all(reply).await.unwrap();
            }
            drop(stream);
            if let Some(closed) = closed.take() {
                closed.send(()).unwrap();
            }
        }
    });
    client.put(&t(), "k", "1").await.unwrap();
    was_closed.await.unwrap();
    // Lets the runtime see the end of the stream.
    for _ in 0..100 {
        tokio::task::yield_now().await;
    }
    client.put(&t(), "k", "2").await.unwrap();
    server.await.unwrap();
}

const INCREMENT: &str = "UPDATE t SET n = n + 1 WHERE k = 1";

#[tokio::test]
async fn increment_at_a_local_level_is_retried_only_in_its_data_center() {
    let in_data_center = |name: &'static str| {
        let local = format!("COLUMNS\tdata_center\nROW\t{name}\nEND\trows=1\n");
        node(move |text| Box::pin(std::future::ready((!text.contains("UPDATE")).then(|| local.clone()))))
    };
    for (level, expected) in
        [(Consistency::LocalQuorum, [true, false, true]), (Consistency::Quorum, [true; 3])]
    {
        let nodes =
            [in_data_center("east").await, in_data_center("west").await, in_data_center("east").await];
        let client =
            Client::builder().nodes(nodes.iter().map(|(addr, _)| addr)).consistency(level).build().unwrap();
        assert!(client.execute(INCREMENT).await.unwrap_err().maybe_applied());
        assert_eq!(nodes.map(|(_, seen)| seen.all().concat().contains("UPDATE")), expected, "{level}");
    }
}

#[tokio::test]
async fn counter_deletion_at_a_local_level_is_retried_only_in_its_data_center() {
    let in_data_center = |name: &'static str| {
        let local = format!("COLUMNS\tdata_center\nROW\t{name}\nEND\trows=1\n");
        node(move |text| Box::pin(std::future::ready((!text.contains("DELETE")).then(|| local.clone()))))
    };
    let counts = "counts".parse().unwrap();
    for (level, expected) in [(Consistency::LocalQuorum, 1), (Consistency::Quorum, 2)] {
        let nodes = [in_data_center("east").await, in_data_center("west").await];
        let client = client(nodes.each_ref().map(|(addr, _)| addr.clone()));
        assert!(client.delete(&counts, 1).consistency(level).await.unwrap_err().maybe_applied());
        let reached = nodes.iter().filter(|(_, seen)| seen.all().concat().contains("DELETE"));
        assert_eq!(reached.count(), expected, "{level}");
    }
}

#[tokio::test]
async fn increment_that_may_have_been_applied_is_never_resent_without_its_id() {
    let (broken, first) = always(None).await;
    let (rejecting, second) = always(Some("ERROR\tINVALID\tno\tapplied=no\n")).await;
    assert!(client([rejecting, broken]).execute(INCREMENT).await.unwrap_err().maybe_applied());
    assert_eq!(first.all(), second.all());
}

/// The second node may be on the other side of a partition, where no replica remembers the request id.
#[tokio::test]
async fn increment_without_a_majority_is_retried_only_if_it_was_not_applied() {
    let views = "views".parse().unwrap();
    for (reply, is_retried) in [
        (None, false),
        (Some("ERROR\tWRITE_TIMEOUT\tslow\tapplied=maybe\n"), false),
        (Some("ERROR\tNOT_READY\tstopping\tapplied=no\n"), true),
    ] {
        for is_typed in [true, false] {
            let ((failing, first), (good, second)) = (always(reply).await, always(OK).await);
            let client = client([good, failing]);
            let error = if is_typed {
                client.increment(&views, 1, "n", 1).await.err()
            } else {
                client.execute("UPDATE views SET n = n + 1 WHERE k = 1").await.err()
            };
            assert_eq!(error.map(|error| error.maybe_applied()), (!is_retried).then_some(true), "{reply:?}");
            assert_eq!((first.count(), second.count()), (1, usize::from(is_retried)), "{reply:?}");
            assert!(first.all()[0].contains("REQUEST"));
        }
    }
}
