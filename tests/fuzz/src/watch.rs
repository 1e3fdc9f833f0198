//! Fuzz targets for `WATCH`: the requests to a replica, its replies, and schedules of writes and polls.

#[allow(dead_code, clippy::unwrap_used, reason = "the tests of dunlin-watch use the rest, and may unwrap")]
#[path = "../../../crates/query/watch/tests/integration/watcher.rs"]
mod watcher;

use super::support::{joined, parts};
use bytes::Bytes;
use dunlin_replication::coordinator::PutRequest;
use dunlin_replication::message::watch::{WatchAction, WatchMessage, WatchReply};
use dunlin_replication::message::{ReplicaRejection, ReplicaRequest, ReplicaResponse};
use dunlin_testcluster::wide_table::{MODES, delete, set, suffix};
use dunlin_testcluster::{RequestTestCluster, host};
use dunlin_testkit::network::LinkState;
use dunlin_transport::codec;
use dunlin_types::mutation::{Change, ChangeKind};
use dunlin_types::partition::key::{prefix, storage_key};
use dunlin_types::partition::{KeyRange, Slice};
use dunlin_types::watch::{ChangeCursor, ChangeScan, ChangesRequest, WatchScope};
use dunlin_types::{ConflictMode, Consistency, Generation, KeyAddress, TokenRange};
use dunlin_watch::{WatchEvent, WatchStart};
use std::time::Duration;
use watcher::{TestWatcher, WatchCluster};

/// Maximum number of steps that one schedule takes.
const STEPS_MAX: usize = 48;
const PARTITIONS: [&str; 3] = ["p", "q", "r"];

thread_local! {
    /// The node that serves all requests, none of which changes its data. It is never dropped.
    static SERVER: &'static WatchCluster = Box::leak(Box::new(filled(1)));
}

/// Returns replicas of a few rows and a range tombstone.
fn filled(nodes: u32) -> WatchCluster {
    let cluster = RequestTestCluster::new(nodes as usize, nodes).with_wide_table(ConflictMode::LastWriteWins);
    let cluster = WatchCluster::new(cluster);
    cluster.sim.run(async {
        cluster.fill(0..2).await;
        for changes in [Vec::from_iter((0..4).map(|row| set(row, 1, "v"))), vec![delete(1..3)]] {
            cluster.pause(1).await;
            cluster.put(0, cluster.mutate("p", changes)).await.expect("all replicas are up");
        }
    });
    cluster
}

fn serve(cluster: &WatchCluster, action: WatchAction) -> Result<WatchReply, ReplicaRejection> {
    let (sender, message) =
        ((host(0), cluster.nodes[0].views.load().fence), WatchMessage { to: host(0), action });
    cluster.sim.run(async {
        let reply = cluster.watches[0].replica.serve(sender, message, true, Duration::from_secs(1)).await;
        // Ends the subscription, if there is one.
        cluster.pause(61_000).await;
        reply
    })
}

/// Has a replica serve any request. Its reply must stay within the request's scope and limits, and have a cursor from
/// which the replica can continue.
pub fn request(data: &[u8]) {
    let Ok(action) = codec::decode::<WatchAction>(&Bytes::copy_from_slice(data)) else { return };
    let cluster = SERVER.with(|cluster| *cluster);
    // The store of a test would create any other table.
    if action.range().is_some_and(|(table, _)| table != cluster.rows.id) {
        return;
    }
    let Ok(reply) = serve(cluster, action.clone()) else { return };
    assert_eq!(codec::decode::<WatchReply>(&codec::encode(&reply)).ok().as_ref(), Some(&reply));
    match (action, reply) {
        (WatchAction::Changes { request, .. }, WatchReply::Changes { page, .. }) => {
            assert!(page.entries.len() <= request.rows.max(1) as usize);
            assert!(page.gap.is_none() || page.entries.is_empty());
            for entry in &page.entries {
                assert!(request.scope.contains(entry.token, entry.key.as_bytes()), "{entry:?}");
                assert!(entry.record.check().is_ok(), "{entry:?}");
            }
            let next = serve(cluster, changes_of(ChangesRequest { after: Some(page.next), ..request }));
            assert!(matches!(&next, Ok(WatchReply::Changes { page, .. }) if page.gap.is_none()), "{next:?}");
        }
        (WatchAction::Lookup { keys, .. }, WatchReply::Lookup(found)) => {
            assert!((keys.len().min(1)..=keys.len()).contains(&found.records.len()));
        }
        (WatchAction::Rows(..), WatchReply::Rows(rows)) => {
            assert!(rows.iter().all(|rows| rows.check().is_ok()))
        }
        (WatchAction::Notify(_), WatchReply::Notify) => {}
        other => panic!("the reply is of another kind: {other:?}"),
    }
}

fn changes_of(request: ChangesRequest) -> WatchAction {
    WatchAction::Changes { request, poll: 1, wait_ms: 100, ended: vec![2] }
}

/// Returns a request for all changes, then one of each other kind that has a reply with data, then further ones.
fn actions(cluster: &WatchCluster) -> Vec<WatchAction> {
    let (table, partition) = (cluster.rows.id, prefix(b"p").expect("a short key"));
    let (token, row) = (cluster.layout.token(&cluster.rows, &partition), storage_key(b"p", &suffix(0)));
    let (scope, row) = (WatchScope::Tokens(TokenRange::ALL), row.expect("a short key"));
    let all = ChangesRequest { table, scope, after: Some(ChangeCursor::default()), rows: 9, bytes: 1000 };
    let Ok(WatchReply::Changes { page, .. }) = serve(cluster, changes_of(all.clone())) else {
        panic!("the replica must serve a valid request")
    };
    let scan = Some(ChangeScan { until: page.next.position, after: (token, row.clone()) });
    let rows = [KeyRange::statics(), KeyRange::single(&suffix(0)), KeyRange::single(&suffix(2))]
        .into_iter()
        .collect();
    vec![
        changes_of(all.clone()),
        WatchAction::Lookup { table, range: TokenRange::ALL, keys: vec![(token, row)], bytes: 1000 },
        WatchAction::Rows(
            KeyAddress { table, token, key: partition.clone() },
            Slice::new([KeyRange::rows()].into()),
        ),
        changes_of(ChangesRequest {
            scope: WatchScope::Partition { token, key: partition, rows },
            ..all.clone()
        }),
        changes_of(ChangesRequest {
            after: Some(ChangeCursor { position: 0, scan, ..page.next.clone() }),
            ..all.clone()
        }),
        changes_of(ChangesRequest { after: Some(page.next), ..all }),
        WatchAction::Notify(1),
    ]
}

pub fn request_seeds() -> Vec<Vec<u8>> {
    SERVER.with(|cluster| actions(cluster)).iter().map(|action| codec::encode(action).to_vec()).collect()
}

/// Polls two replicas, of which one responds with the first part of the input that is a reply of the right kind. A poll
/// may fail, but a page must have only valid records within its limit, and a token that can be used.
pub fn reply(data: &[u8]) {
    let decode = |part| codec::decode::<WatchReply>(&Bytes::copy_from_slice(part)).ok();
    let replies: Vec<WatchReply> = parts(data).filter_map(decode).collect();
    if !replies.iter().any(|reply| matches!(reply, WatchReply::Changes { .. })) {
        return;
    }
    let mut cluster = filled(2);
    let faulty = cluster.make_incarnation(1, Generation(2));
    faulty.serve(move |_, envelope, _| {
        let ReplicaRequest::Watch(call) = envelope.request else { panic!("a poll makes no other call") };
        let reply = replies.iter().find(|reply| {
            matches!(
                (&call.action, reply),
                (WatchAction::Changes { .. }, WatchReply::Changes { .. })
                    | (WatchAction::Lookup { .. }, WatchReply::Lookup(_))
                    | (WatchAction::Rows(..), WatchReply::Rows(_))
            )
        });
        let response = reply.map(|reply| ReplicaResponse::Watch(Box::new(reply.clone())));
        std::future::ready(response.ok_or(ReplicaRejection::Malformed))
    });
    cluster.nodes[1] = faulty;
    let mut watcher = TestWatcher::new(&cluster, 4);
    for _ in 0..3 {
        let page = match cluster.sim.run(watcher.peek(&cluster)) {
            Ok(page) => page,
            Err(error) => return assert!(!error.message.contains("resume token"), "{error:?}"),
        };
        let rows = page.events.iter().filter_map(|event| match event {
            WatchEvent::Row { record, .. } => Some(record),
            WatchEvent::Reset | WatchEvent::Clear { .. } => None,
        });
        assert!(rows.clone().count() <= 4 && rows.clone().all(|record| record.check().is_ok()), "{page:?}");
        watcher.request.since = WatchStart::Token(page.token);
    }
}

pub fn reply_seeds() -> Vec<Vec<u8>> {
    let cluster = SERVER.with(|cluster| *cluster);
    let encoded = |action| codec::encode(&serve(cluster, action).expect("a valid request"));
    let replies: Vec<Bytes> = actions(cluster).into_iter().map(encoded).collect();
    // The replica reports all changes, some, or none.
    [0, 3, 5].map(|changes| joined([&replies[changes], &replies[1], &replies[2]])).into()
}

/// Lets every three bytes write to some of three replicas, poll any of them, lose a page, or slow down a replica or
/// invalidate its cursors. The token merges the cursors of all, and the watcher must end with exactly the rows of the table
/// (invariants W1 to W5).
pub fn schedule(data: &[u8]) {
    let Some((mode, steps)) = data.split_first() else { return };
    let cluster = WatchCluster::new(RequestTestCluster::wide(MODES[usize::from(mode % 2)]));
    let (mut watcher, mut losses) = (TestWatcher::new(&cluster, 1), 0);
    cluster.sim.run(async {
        for (step, &[action, nodes, choice]) in steps.as_chunks::<3>().0.iter().take(STEPS_MAX).enumerate() {
            let node = usize::from(nodes % 3);
            let down =
                Vec::from_iter((0..3).filter(|other| *other != node && (nodes >> (2 + other)) & 3 == 0));
            (watcher.node, watcher.request.limit) = (node, 1 + u32::from(choice % 4));
            let action = action % 16;
            // A poll needs a quorum.
            cluster.mark_down(node, if action < 8 { &down[..] } else { &down[..down.len().min(1)] });
            match action {
                0..8 => write(&cluster, node, action, choice, step).await,
                8..12 => {
                    watcher.poll(&cluster).await;
                }
                12 => drop(watcher.peek(&cluster).await.expect("a quorum is up")),
                13 => cluster.link(
                    node,
                    if choice < 128 { LinkState::Up } else { LinkState::Slow(u64::from(choice % 32)) },
                ),
                14 if choice < 64 => {
                    cluster.nodes[node].store.lose_history();
                    losses += 1;
                }
                _ => cluster.pause(choice.into()).await,
            }
            cluster.mark_down(node, &[]);
        }
        for node in 0..3 {
            cluster.link(node, LinkState::Up);
        }
        cluster.pause(1000).await;
        // These reads bring every write to a quorum.
        let mut expected = Vec::new();
        for partition in PARTITIONS {
            expected.extend(cluster.partition_texts(partition).await);
        }
        expected.sort();
        assert_eq!(watcher.catch_up(&cluster).await, expected);
        assert!(watcher.resets <= 1 + losses, "only a loss of cursors may reset the watcher");
    });
}

/// Deletes a range or a row, or sets a column to the number of the step, at ONE.
async fn write(cluster: &WatchCluster, node: usize, kind: u8, choice: u8, step: usize) {
    let row = u16::from((choice >> 2) % 8);
    let change: Change = match kind {
        0 => delete(row..row + 1 + u16::from(choice >> 5)),
        1 => ChangeKind::DeleteRow { row: suffix(row) }.into(),
        _ => set(row, 1 + u16::from(kind % 2), &format!("{step},")),
    };
    let request = cluster.mutate(PARTITIONS[usize::from(choice % 4 % 3)], [change]);
    cluster
        .put(node, PutRequest { consistency: Consistency::One, ..request })
        .await
        .expect("a replica is up");
}
