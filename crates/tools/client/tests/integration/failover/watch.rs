//! Tests of watches: against a real node for the changes, and against scripted nodes for failures.

use crate::node::{MockStatementLog, always, closed_address, node, t, with_peers};
use dunlin_client::{
    ChangeBatch, Client, ClientError, CqlKey, CqlRow, ResumeToken, TableChange, WatchStream, WatchUpdate,
};
use dunlin_tests::doctest::with_client;
use std::collections::BTreeMap;
use std::future::{pending, ready};
use std::ops::Bound;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::Semaphore;

/// Returns a page of `dunlin.t` whose rows are these words, each followed by the remaining cells.
fn page(changes: &[&str], token: &str) -> Option<String> {
    let rows: String = changes.iter().map(|change| format!("ROW\t{change}\tk\tv\t{token}\n")).collect();
    Some(format!("COLUMNS\t[change]\tkey\tvalue\t[token]\n{rows}END\trows={}\n", changes.len()))
}

/// Starts a node with one peer. It sends these replies, and is silent after the last.
async fn scripted(peer: &str, replies: Vec<Option<String>>) -> (String, MockStatementLog) {
    let replies = Mutex::new(replies.into_iter());
    let peers = format!("COLUMNS\tclient_address\nROW\t{peer}\nEND\trows=1\n");
    with_peers(peers, move |_| match replies.lock().unwrap().next() {
        Some(reply) => Box::pin(ready(reply)),
        None => Box::pin(pending()),
    })
    .await
}

/// Returns the next batch, and the errors that were retried before it.
async fn next_batch(updates: &mut WatchStream) -> (ChangeBatch, Vec<ClientError>) {
    let mut errors = Vec::new();
    loop {
        match updates.next().await.unwrap().unwrap() {
            WatchUpdate::Batch(batch) => return (batch, errors),
            WatchUpdate::Retrying(error) => errors.push(error),
        }
    }
}

async fn catch_up(updates: &mut WatchStream) -> Vec<TableChange> {
    let mut changes = Vec::new();
    loop {
        let (batch, _) = next_batch(updates).await;
        changes.extend(batch.changes);
        if batch.is_caught_up {
            return changes;
        }
    }
}

#[tokio::test]
async fn watch_resumes_on_a_discovered_node_after_any_temporary_failure() {
    let (closed, silent) = (Some(None), None);
    for failure in [closed, silent, Some(Some("ERROR\tUNAVAILABLE\tno quorum\n".to_owned()))] {
        let (peer, seen_by_peer) = node(|_| Box::pin(ready(page(&["caught_up"], "t2")))).await;
        let timeout = Duration::from_secs(if failure.is_none() { 2 } else { 60 });
        let (first, seen) =
            scripted(&peer, [page(&["caught_up"], "t1")].into_iter().chain(failure).collect()).await;
        let client = Client::builder().nodes([first]).timeout(timeout).build().unwrap();
        let mut updates = client.watch(&t()).since_now().wait(Duration::from_millis(7)).stream();
        next_batch(&mut updates).await;
        let (batch, errors) = next_batch(&mut updates).await;
        assert_eq!((batch.token.as_str(), errors.len()), ("t2", 1), "{errors:?}");
        let polls = [seen.all(), seen_by_peer.all()].concat();
        let options: Vec<_> = polls.iter().map(|poll| poll.split_once("WAIT ").unwrap().1).collect();
        assert_eq!(options, ["0ms AND SINCE NOW;", "7ms AND SINCE 't1';", "0ms AND SINCE 't1';"]);
    }
}

#[tokio::test]
async fn watch_outlasts_an_outage_of_all_nodes() {
    let client = Client::builder().nodes([closed_address()]).build().unwrap();
    let mut updates = client.watch(&t()).stream();
    for _ in 0..4 {
        assert!(matches!(updates.next().await, Some(Ok(WatchUpdate::Retrying(_)))));
    }
}

#[tokio::test]
async fn watch_ends_at_a_permanent_error_or_a_malformed_page() {
    for (reply, message) in [
        (Some("ERROR\tUNAUTHORIZED\trevoked\n".to_owned()), "revoked"),
        (Some("OK\n".to_owned()), "other columns"),
        (page(&["row"], "t"), "no token"),
        (page(&["rename", "more"], "t"), "unknown kind"),
        (page(&["clear_from", "row", "more"], "t"), "misplaced clear_from"),
    ] {
        let (addr, _) = node(move |_| Box::pin(ready(reply.clone()))).await;
        let client = Client::builder().nodes([addr]).build().unwrap();
        let mut updates = client.watch(&t()).since(ResumeToken::new("t0")).stream();
        let error = updates.next().await.unwrap().unwrap_err();
        assert!(error.to_string().contains(message), "{error}");
        assert!(updates.next().await.is_none() && updates.next().await.is_none());
    }
}

#[tokio::test]
async fn waiting_watches_do_not_delay_other_calls_and_next_is_cancel_safe() {
    let (arrived, released) = (Arc::new(Semaphore::new(0)), Arc::new(Semaphore::new(0)));
    let gates = (arrived.clone(), released.clone());
    let (addr, seen) = node(move |statement| {
        let (arrived, released) = gates.clone();
        Box::pin(async move {
            if statement.starts_with("WATCH") {
                arrived.add_permits(1);
                drop(released.acquire().await);
            }
            page(&["row", "row", "caught_up"], "t1")
        })
    })
    .await;
    let client = Client::builder().nodes([addr]).connections_per_node(1).build().unwrap();
    let mut updates = client.watch(&t()).stream();
    tokio::select! {
        biased;
        update = updates.next() => panic!("{update:?}"),
        reply = client.execute("WATCH * FROM t") => panic!("{reply:?}"),
        _ = arrived.acquire_many(2) => {}
    }
    client.execute("SELECT * FROM t").await.unwrap();
    released.add_permits(1);
    let values = vec![CqlRow::new().set("value", "v"); 2];
    let siblings = TableChange::Row { key: "k".into(), values, ttls: vec![None; 2] };
    assert_eq!(catch_up(&mut updates).await, [siblings]);
    assert_eq!(seen.count(), 3);
}

#[tokio::test]
async fn bounds_of_a_cleared_range_may_be_exclusive_or_open() {
    let reply = "COLUMNS\t[change]\troom\tday\tseq\t[token]\nROW\tclear_after\ta\t1\t3\t\\N\n\
                 ROW\tclear_to\ta\t1\t\\N\t\\N\nROW\tcaught_up\t\\N\t\\N\t\\N\tt1\nEND\trows=3\n";
    let client = Client::builder().nodes([always(Some(reply)).await.0]).build().unwrap();
    let mut updates = client.watch(&"chat".parse().unwrap()).columns([""; 0]).stream();
    let (partition, from, to) = (("a", 1).into(), Bound::Excluded(3.into()), Bound::Unbounded);
    assert_eq!(catch_up(&mut updates).await, [TableChange::Clear { partition, from, to }]);
}

#[test]
fn watch_follows_a_slice_through_deletions_and_schema_changes() {
    with_client(async |client, _| {
        let columns = "room text, seq int, topic text STATIC, body text, PRIMARY KEY (room, seq)";
        let options = "CLUSTERING ORDER BY (seq DESC) AND conflicts = 'last_write_wins'";
        client.execute(&format!("CREATE TABLE chat ({columns}) WITH {options}")).await?;
        let chat = "chat".parse()?;
        let watch = client.watch(&chat).key("a").range(..10).wait(Duration::ZERO);
        let mut updates = watch.clone().stream();
        assert_eq!(catch_up(&mut updates).await, [TableChange::Reset]);

        let row = |key: CqlKey, cells| TableChange::Row { key, values: vec![cells], ttls: vec![None] };
        let body = CqlRow::new().set("body", "hi");
        let (from, to) = (Bound::Included(3.into()), Bound::Included(5.into()));
        for (statement, expected) in [
            (
                "UPDATE chat SET body = 'hi' WHERE room = 'a' AND seq IN (1, 10)",
                Some(row(("a", 1).into(), body.clone())),
            ),
            (
                "UPDATE chat SET topic = 'tea' WHERE room IN ('a', 'b')",
                Some(row("a".into(), CqlRow::new().set("topic", "tea"))),
            ),
            ("ALTER TABLE chat ADD age int", None),
            (
                "UPDATE chat SET age = 7 WHERE room = 'a' AND seq = 1",
                Some(row(("a", 1).into(), CqlRow::new().set("age", 7).set("body", "hi"))),
            ),
            (
                "DELETE FROM chat WHERE room = 'a' AND seq = 2",
                Some(TableChange::Delete { key: ("a", 2).into() }),
            ),
            (
                "DELETE FROM chat WHERE room = 'a' AND seq >= 3 AND seq <= 5",
                Some(TableChange::Clear { partition: "a".into(), from, to }),
            ),
        ] {
            client.execute(statement).await?;
            assert_eq!(catch_up(&mut updates).await, expected.as_slice(), "{statement}");
        }
        let changes = catch_up(&mut watch.columns(["body"]).page_size(1).stream()).await;
        assert!(changes.contains(&row(("a", 1).into(), body)), "{changes:?}");

        client.execute("ALTER TABLE chat DROP age").await?;
        let changes = catch_up(&mut updates).await;
        assert!(changes.contains(&row(("a", 1).into(), CqlRow::new().set("body", "hi"))), "{changes:?}");

        client.execute("DROP TABLE chat").await?;
        assert!(matches!(updates.next().await, Some(Err(ClientError::Failed(_)))));
        Ok(())
    });
}

#[test]
fn every_read_says_when_a_row_expires() {
    with_client(async |client, _| {
        let columns = "k int, c int, s set<int> STATIC, u int STATIC, a int, b set<int>, PRIMARY KEY (k, c)";
        client.execute(&format!("CREATE TABLE t ({columns}) WITH conflicts = 'last_write_wins'")).await?;
        for statement in [
            "UPDATE t USING TTL 1000 SET a = 1 WHERE k = 1 AND c IN (1, 2)",
            "UPDATE t USING TTL 2000 SET b = {1} WHERE k = 1 AND c = 1",
            "UPDATE t SET b = {1} WHERE k = 1 AND c = 2",
            "INSERT INTO t (k, c) VALUES (1, 3) USING TTL 3000",
            "UPDATE t USING TTL 4000 SET s = {1, 2} WHERE k = 2",
        ] {
            client.execute(statement).await?;
        }

        let rounded = |ttl: Option<Duration>| ttl.map(|ttl| ttl.as_secs().next_multiple_of(1000));
        let expected = [("1:1", Some(2000)), ("1:2", None), ("1:3", Some(3000)), ("2", Some(4000))];
        let expected = BTreeMap::from(expected.map(|(key, ttl)| (key.to_owned(), ttl)));

        let changes = catch_up(&mut client.watch(&t()).stream()).await.into_iter();
        let watched = changes.filter_map(|change| match change {
            TableChange::Row { key, ttls, .. } => Some((key.to_string(), rounded(ttls[0]))),
            _ => None,
        });
        assert_eq!(watched.collect::<BTreeMap<_, _>>(), expected);

        let (mut rows, mut scanned) = (client.scan(&t()).all_columns(), BTreeMap::new());
        while let Some(row) = rows.next().await.transpose()? {
            scanned.insert(row.key.to_string(), rounded(row.ttl));
        }
        assert_eq!(scanned, expected);

        for c in 1..=3 {
            let found = client.get(&t(), (1, c)).columns(["a"]).await?;
            assert_eq!(rounded(found.ttls[0]), expected[&format!("1:{c}")]);
        }
        Ok(())
    });
}
