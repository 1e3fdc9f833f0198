//! Write tests: choice of coordinator, required acknowledgements, no duplicate forwarding, and error details.

use crate::hints::is_accounted_for;
use crate::incarnations::{BEYOND_MARGIN_MS, mark_repaired};
use dunlin_peers::message::ReplicaRequest;
use dunlin_peers::store::ReplicaStore;
use dunlin_peers::view::hedge::Responsiveness;
use dunlin_ranges::RangeEvent;
use dunlin_ranges::purge::{ExchangeId, ExchangeRole};
use dunlin_replication::hints::{HintConfig, HintStore};
use dunlin_testcluster::{EditWrite, RequestTestCluster, context, insert, key, text_table};
use dunlin_testkit::fs::{FsFault, FsOperationKind, MemFs};
use dunlin_testkit::network::LinkState;
use dunlin_testkit::time::time_of;
use dunlin_types::error::WriteApplied;
use dunlin_types::limits::{MESSAGE_BYTES_MAX, VALUE_BYTES_MAX};
use dunlin_types::mutation::ChangeKind;
use dunlin_types::record::{LwwRecord, SiblingSet};
use dunlin_types::{
    Actor, Consistency, Context, Dot, Durability, ErrorCode, Generation, HostId, KeyRef, Micros,
    NotReadyReason, Record, RecordBytes, RecordValue, ReplicaOutcome,
};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

#[test]
fn write_at_every_level_succeeds_and_reaches_all_replicas() {
    for level in [
        Consistency::Any,
        Consistency::One,
        Consistency::Two,
        Consistency::Three,
        Consistency::Quorum,
        Consistency::All,
        Consistency::LocalOne,
        Consistency::LocalQuorum,
        Consistency::EachQuorum,
    ] {
        let cluster = RequestTestCluster::new(3, 3);
        cluster.sim.run(async {
            cluster.put(0, cluster.write(&key("k"), "v", level)).await.unwrap();
            cluster.pause(20).await;
            for node in 0..3 {
                assert_eq!(cluster.stored_values(node, &key("k")), ["v"], "{level} at node {node}");
            }
        });
    }
}

#[test]
fn non_replica_forwards_the_write_once() {
    let cluster = RequestTestCluster::new(4, 3);
    let key = cluster.key_at(&cluster.layout, 3, &[1, 2, 3]);
    cluster.sim.run(async {
        let outcome = cluster.put(0, cluster.write(&key, "v", Consistency::Quorum)).await.unwrap();
        assert!(!context(outcome).is_empty());
        cluster.pause(20).await;
        assert!(cluster.stored_values(0, &key).is_empty());
        assert_eq!(cluster.stored_values(3, &key), ["v"]);
    });
    let calls = cluster.net.calls.lock().unwrap();
    let count =
        |wanted: fn(&ReplicaRequest) -> bool| calls.iter().filter(|(_, e)| wanted(&e.request)).count();
    assert_eq!(count(|request| matches!(request, ReplicaRequest::Coordinate(..))), 1);
    // The replica had not responded to anything yet, so it is pinged first.
    assert_eq!(count(|request| matches!(request, ReplicaRequest::Ping)), 1);
    assert_eq!(count(|request| matches!(request, ReplicaRequest::Merge(_))), 2);
    assert_eq!(count(|request| matches!(request, ReplicaRequest::Read(_))), 2);
    assert_eq!(calls.len(), 6);
}

#[test]
fn unavailable_write_sends_nothing_and_stores_no_hint() {
    let cluster = RequestTestCluster::new(3, 3);
    cluster.mark_down(0, &[1, 2]);
    cluster.sim.run(async {
        let error = cluster.put(0, cluster.write(&key("k"), "v", Consistency::Quorum)).await.unwrap_err();
        assert_eq!((error.code, error.applied), (ErrorCode::Unavailable, Some(WriteApplied::No)));
        assert_eq!((error.required, error.received, error.alive), (2, 0, 1));
        assert!(error.replicas.contains(&("n1".into(), ReplicaOutcome::Down)));
        assert!(error.replicas.contains(&("n0".into(), ReplicaOutcome::NotAsked)));
    });
    assert!(cluster.net.calls.lock().unwrap().is_empty());
    assert_eq!(cluster.nodes[0].hints.count(), 0);
    assert!(cluster.stored_values(0, &key("k")).is_empty());
}

#[test]
fn a_write_that_too_few_acknowledge_may_be_applied() {
    let cluster = RequestTestCluster::new(3, 3);
    cluster.link(1, LinkState::RequestLost);
    cluster.link(2, LinkState::ResponseLost);
    cluster.sim.run(async {
        let error =
            cluster.put(0, cluster.blind_write(&key("k"), "v", Consistency::Quorum)).await.unwrap_err();
        assert_eq!((error.code, error.applied), (ErrorCode::WriteTimeout, Some(WriteApplied::Maybe)));
        assert_eq!((error.required, error.received, error.alive), (2, 1, 3));
        assert_eq!(error.replicas.iter().filter(|r| r.1 == ReplicaOutcome::Timeout).count(), 2);
        cluster.pause(20).await;
    });
    assert_eq!(cluster.stored_values(2, &key("k")), ["v"]);
    assert_eq!(cluster.nodes[0].hints.count(), 2);
}

#[test]
fn a_forwarded_write_is_never_sent_twice() {
    let cluster = RequestTestCluster::new(4, 3);
    let key = cluster.key_at(&cluster.layout, 3, &[1, 2, 3]);
    for node in 1..4 {
        cluster.link(node, LinkState::ResponseLost);
    }
    cluster.sim.run(async {
        let error = cluster.put(0, cluster.write(&key, "v", Consistency::One)).await.unwrap_err();
        assert_eq!((error.code, error.applied), (ErrorCode::WriteTimeout, Some(WriteApplied::Maybe)));
    });
    let calls = cluster.net.calls.lock().unwrap();
    assert_eq!(calls.iter().filter(|(_, e)| matches!(e.request, ReplicaRequest::Coordinate(..))).count(), 1);
}

#[test]
fn unreachable_or_rejecting_replica_is_skipped_as_coordinator() {
    let cluster = RequestTestCluster::new(4, 3);
    let key = cluster.key_at(&cluster.layout, 3, &[1, 2, 3]);
    cluster.link(1, LinkState::Unreachable);
    cluster.nodes[2].store.read_only.store(true, Ordering::SeqCst);
    cluster.sim.run(async {
        cluster.put(0, cluster.write(&key, "v", Consistency::One)).await.unwrap();
        assert_eq!(cluster.stored_values(3, &key), ["v"]);
        let error = cluster.put(0, cluster.write(&key, "w", Consistency::Quorum)).await.unwrap_err();
        assert_eq!((error.code, error.applied), (ErrorCode::WriteFailure, Some(WriteApplied::Maybe)));
    });
}

#[test]
fn unresponsive_replica_delays_one_write_and_is_never_forwarded_to() {
    for (link, silent) in [LinkState::RequestLost, LinkState::Slow(2000)]
        .into_iter()
        .flat_map(|link| (1..4).map(move |n| (link, n)))
    {
        let cluster = RequestTestCluster::new(5, 3);
        let key = cluster.key_at(&cluster.layout, 3, &[1, 2, 3]);
        cluster.link(silent, link);
        cluster.sim.run(async {
            let mut took_ms = Vec::new();
            for _ in 0..4 {
                let began = cluster.sim.now_ms();
                cluster.put(0, cluster.write(&key, "v", Consistency::Quorum)).await.unwrap();
                took_ms.push(cluster.sim.now_ms() - began);
            }
            took_ms.sort_unstable();
            assert!(took_ms[2] < 20 && took_ms[3] < 100, "n{silent} is {link:?}: {took_ms:?}");
        });
        let calls = cluster.net.calls.lock().unwrap();
        let forwarded: Vec<_> =
            calls.iter().filter(|(_, e)| matches!(e.request, ReplicaRequest::Coordinate(..))).collect();
        assert!(forwarded.len() == 4 && forwarded.iter().all(|(to, _)| *to != cluster.nodes[silent].address));
    }
}

#[test]
fn writes_do_not_wait_for_a_timed_out_replica_and_its_recovery_is_detected() {
    for silent in 1..4 {
        let cluster = RequestTestCluster::new(5, 3);
        let key = cluster.key_at(&cluster.layout, 3, &[1, 2, 3]);
        let core = &cluster.nodes[0].core;
        cluster.link(silent, LinkState::RequestLost);
        cluster.sim.run(async {
            let mut waits = 0;
            for round in 0..20 {
                if round == 15 {
                    cluster.link(silent, LinkState::Up);
                }
                // Make the other replicas look slow, so that the unresponsive one is preferred by latency.
                for other in (1..4).filter(|other| *other != silent) {
                    let view = cluster.nodes[0].core.views.load();
                    view.peers[&cluster.nodes[other].host].health.latency.observe(Duration::from_secs(10));
                }
                let began = cluster.sim.now_ms();
                cluster.put(0, cluster.write(&key, "v", Consistency::Quorum)).await.unwrap();
                waits += usize::from(cluster.sim.now_ms() - began >= 20);
                cluster.pause(700).await;
            }
            assert!(waits <= 1, "n{silent}: {waits} writes waited");
            let found =
                core.responsiveness(&core.views.load(), cluster.nodes[silent].host, core.runtime.mono());
            assert_eq!(found, Responsiveness::Slow, "n{silent} is no longer silent");
        });
    }
}

#[test]
fn an_upsert_supersedes_and_a_stale_context_does_not() {
    let cluster = RequestTestCluster::new(3, 3);
    cluster.sim.run(async {
        let first = context(cluster.put(0, cluster.write(&key("k"), "a", Consistency::All)).await.unwrap());
        cluster.put(0, cluster.write(&key("k"), "b", Consistency::All)).await.unwrap();
        assert_eq!(cluster.values(1, &key("k"), Consistency::Quorum).await, ["b"]);
        let mut stale = cluster.write(&key("k"), "c", Consistency::All);
        stale.change().context = Some(first);
        let returned = context(cluster.put(1, stale).await.unwrap());
        assert_eq!(cluster.values(2, &key("k"), Consistency::Quorum).await, ["b", "c"]);
        let mut again = cluster.write(&key("k"), "d", Consistency::All);
        again.change().context = Some(returned);
        cluster.put(2, again).await.unwrap();
        assert_eq!(cluster.values(0, &key("k"), Consistency::Quorum).await, ["b", "d"]);
        cluster.put(0, cluster.write(&key("k"), "e", Consistency::All)).await.unwrap();
        assert_eq!(cluster.values(0, &key("k"), Consistency::Quorum).await, ["e"]);
    });
}

#[test]
fn context_does_not_grow_in_a_chain_of_writes() {
    let cluster = RequestTestCluster::new(3, 3);
    cluster.sim.run(async {
        let mut returned = Context::new();
        for i in 0..30 {
            let mut write = cluster.write(&key("k"), &format!("v{i}"), Consistency::All);
            write.change().context = Some(returned);
            returned = context(cluster.put(i % 3, write).await.unwrap());
        }
        assert!(returned.vector().len() + returned.intervals().len() <= 3, "{returned:?}");
        assert_eq!(cluster.values(0, &key("k"), Consistency::Quorum).await, ["v29"]);
    });
}

#[test]
fn write_beyond_the_sibling_limit_is_rejected_with_the_merged_context() {
    let cluster = RequestTestCluster::new(3, 3);
    cluster.sim.run(async {
        for i in 0..100 {
            let mut write = cluster.write(&key("k"), &format!("v{i:03}"), Consistency::Quorum);
            write.change().context = Some(Default::default());
            cluster.put(0, write).await.unwrap();
        }
        let mut write = cluster.write(&key("k"), "more", Consistency::Quorum);
        write.change().context = Some(Default::default());
        let error = cluster.put(0, write.clone()).await.unwrap_err();
        assert_eq!((error.code, error.applied), (ErrorCode::TooManySiblings, Some(WriteApplied::No)));
        write.change().context = error.context;
        cluster.put(0, write).await.unwrap();
        assert_eq!(cluster.values(0, &key("k"), Consistency::Quorum).await, ["more"]);
    });
}

/// No write supersedes another, so the siblings grow to 4 MB.
#[test]
fn surviving_siblings_are_not_resent() {
    let cluster = RequestTestCluster::new(3, 3);
    let (key, core) = (key("k"), &cluster.nodes[0].core);
    let token = cluster.layout.token(&text_table(), &key);
    cluster.sim.run(async {
        for n in 0..40 {
            // As if another key was written in between, so that the dots are not consecutive.
            core.node.dots.fetch_add(1, Ordering::SeqCst);
            let value = format!("{n:02}{}", "x".repeat(100_000));
            let mut write = cluster.write(&key, &value, Consistency::All);
            write.change().context = Some(Context::new());
            cluster.put(0, write).await.unwrap();
            let mut copies = Vec::new();
            for node in &cluster.nodes {
                copies.push(node.store.get(KeyRef::new(cluster.siblings.id, token, &key)).await.unwrap());
            }
            assert!(copies[0] == copies[1] && copies[1] == copies[2], "replicas differ after write {n}");
            let Some(Record::Siblings(set)) = &copies[0] else { panic!("the replica has no sibling set") };
            assert_eq!(set.values().len(), n + 1);
            assert_eq!(set.seen().intervals(), []);
        }
        let sent: Vec<usize> = std::mem::take(&mut *cluster.net.calls.lock().unwrap())
            .into_iter()
            .filter_map(|(_, envelope)| match envelope.request {
                ReplicaRequest::Merge(merge) => Some(merge.record.length()),
                _ => None,
            })
            .collect();
        assert_eq!(sent.len(), 80);
        assert!(sent.iter().all(|bytes| *bytes < 101_000), "{sent:?}");
        assert_eq!(core.node.large_siblings.all().len(), 1, "the key is tracked as a large sibling set");
        cluster.put(0, cluster.write(&key, "all in one", Consistency::Quorum)).await.unwrap();
        assert_eq!(cluster.values(1, &key, Consistency::All).await, ["all in one"]);
        assert_eq!(core.node.large_siblings.all(), []);
    });
}

#[test]
fn a_repeated_request_id_is_applied_once() {
    let cluster = RequestTestCluster::new(3, 3);
    cluster.sim.run(async {
        let mut write = cluster.write(&key("k"), "a", Consistency::Quorum);
        write.change().context = Some(Default::default());
        write.request_id = Some([9; 16]);
        let first = cluster.put(0, write.clone()).await.unwrap();
        assert_eq!(cluster.put(0, write).await.unwrap(), first);
        assert_eq!(cluster.nodes[0].core.node.dots.load(Ordering::SeqCst), 1);
    });
}

#[test]
fn last_write_wins_keeps_the_later_timestamp_and_rejects_future_ones() {
    let cluster = RequestTestCluster::new(3, 3);
    cluster.sim.run(async {
        let mut write = cluster.write(&key("k"), "a", Consistency::Quorum);
        write.table = Arc::clone(&cluster.latest);
        assert_eq!(cluster.put(0, write.clone()).await.unwrap().context, None);
        let mut old = write.clone();
        old.change().kind = insert("old".into());
        old.change().timestamp = Some(Micros(5));
        cluster.put(1, old).await.unwrap();
        let mut read = cluster.read(&key("k"), Consistency::Quorum);
        read.table = Arc::clone(&cluster.latest);
        assert_eq!(dunlin_testcluster::visible_values(cluster.get(2, read).await.unwrap()), ["a"]);
        write.change().timestamp = Some(Micros(cluster.wall().0 + 61_000_000));
        assert_eq!(cluster.put(0, write).await.unwrap_err().code, ErrorCode::Invalid);
    });
}

/// Two of three replicas store a value timestamped by a clock that is an hour ahead.
#[test]
fn last_write_wins_supersedes_earlier_acknowledged_writes_despite_clock_skew() {
    let cluster = RequestTestCluster::new(4, 3);
    let key = cluster.key_at(&cluster.layout, 3, &[0, 1, 2]);
    let token = cluster.layout.token(&text_table(), &key);
    let assert_reads = async |value: &str| {
        let mut read = cluster.read(&key, Consistency::All);
        read.table = Arc::clone(&cluster.latest);
        assert_eq!(dunlin_testcluster::visible_values(cluster.get(3, read).await.unwrap()), [value]);
    };
    cluster.sim.run(async {
        for entry in [0, 1, 3] {
            let written = Micros(cluster.wall().0 + 3_600_000_000 * (entry as u64 + 1));
            let value = RecordValue { written, expires: None, data: Some("ahead".into()) };
            let record = Record::Latest(LwwRecord::new(cluster.nodes[3].host, value));
            for holder in [1, 2] {
                let store = &cluster.nodes[holder].store;
                let (table, record) = (cluster.latest.id, RecordBytes::from_record(&record));
                store
                    .merge(KeyRef::new(table, token, &key), &record.checked().unwrap(), Durability::Synced)
                    .await
                    .unwrap();
            }
            assert_reads("ahead").await;
            let mut write = cluster.write(&key, "next", Consistency::Quorum);
            write.table = Arc::clone(&cluster.latest);
            cluster.put(entry, write).await.unwrap();
            assert_reads("next").await;
            let core = &cluster.nodes[entry].core;
            let ahead = core.node.clock.tick(core.runtime.wall()).0 - core.runtime.wall().0;
            assert!(ahead < 60_000_000, "the clock of node {entry} was advanced too far: {ahead} us");
        }
    });
}

#[test]
fn acknowledgement_waits_for_the_replicas_fsync() {
    let cluster = RequestTestCluster::new(3, 3);
    cluster.nodes[0].store.sync_ms.store(200, Ordering::SeqCst);
    cluster.sim.run(async {
        let start = cluster.sim.now_ms();
        cluster.put(0, cluster.write(&key("k"), "v", Consistency::Quorum)).await.unwrap();
        assert!(cluster.sim.now_ms() - start < 100, "the two other replicas form a quorum");
        cluster.put(0, cluster.write(&key("k"), "v", Consistency::All)).await.unwrap();
        assert!(cluster.sim.now_ms() - start >= 200);
        let mut buffered = cluster.write(&key("k"), "v", Consistency::All);
        buffered.durability = Durability::Buffered;
        let start = cluster.sim.now_ms();
        cluster.put(0, buffered).await.unwrap();
        assert!(cluster.sim.now_ms() - start < 100);
    });
}

#[test]
fn level_any_succeeds_with_only_hints() {
    let cluster = RequestTestCluster::new(4, 3);
    let key = cluster.key_at(&cluster.layout, 3, &[1, 2, 3]);
    cluster.mark_down(0, &[1, 2, 3]);
    cluster.sim.run(async {
        let outcome = cluster.put(0, cluster.write(&key, "v", Consistency::Any)).await.unwrap();
        assert!(!context(outcome).is_empty());
        let mut latest = cluster.write(&key, "v", Consistency::Any);
        latest.table = Arc::clone(&cluster.latest);
        cluster.put(0, latest).await.unwrap();
    });
    assert_eq!(cluster.nodes[0].hints.count(), 6);
}

#[test]
fn request_id_of_a_failed_store_is_not_cached() {
    let cluster = RequestTestCluster::new(1, 1);
    let mut write = cluster.write(&key("k"), "v", Consistency::Quorum);
    write.request_id = Some([9; 16]);
    cluster.sim.run(async {
        cluster.nodes[0].store.fails_late.store(true, Ordering::SeqCst);
        let error = cluster.put(0, write.clone()).await.unwrap_err();
        assert_eq!((error.code, error.applied), (ErrorCode::Overloaded, Some(WriteApplied::No)));
        cluster.nodes[0].store.fails_late.store(false, Ordering::SeqCst);
        cluster.put(0, write).await.unwrap();
        assert_eq!(cluster.stored_values(0, &key("k")), ["v"]);
    });
}

#[test]
fn retry_of_a_failed_write_is_applied_although_a_later_write_covers_its_dot() {
    let cluster = RequestTestCluster::new(1, 1);
    let mut write = cluster.write(&key("k"), "v", Consistency::Quorum);
    write.request_id = Some([9; 16]);
    cluster.sim.run(async {
        cluster.nodes[0].store.fails_late.store(true, Ordering::SeqCst);
        cluster.put(0, write.clone()).await.unwrap_err();
        cluster.nodes[0].store.fails_late.store(false, Ordering::SeqCst);
        cluster.put(0, cluster.write(&key("k"), "later", Consistency::Quorum)).await.unwrap();
        cluster.put(0, write).await.unwrap();
        assert_eq!(cluster.stored_values(0, &key("k")), ["v"]);
    });
}

/// Regression: at ANY, a hint whose fsync failed was reported as `applied=no` but delivered later.
#[test]
fn level_any_reports_maybe_applied_if_the_hint_fsync_fails() {
    let mut cluster = RequestTestCluster::new(3, 2);
    let fs = Arc::new(MemFs::new());
    cluster.nodes[0] = cluster.make_node(0, fs.clone());
    cluster.mark_down(0, &[1, 2]);
    let key = cluster.key_at(&cluster.layout, 2, &[1, 2]);
    fs.set_hook(Some(Box::new(|operation| {
        let sync = operation.kind == FsOperationKind::Sync && operation.path.starts_with("hints");
        sync.then_some(FsFault::Error(std::io::ErrorKind::Other))
    })));
    cluster.sim.run(async {
        let error = cluster.put(0, cluster.write(&key, "v", Consistency::Any)).await.unwrap_err();
        let stats = cluster.nodes[0].hints.stats();
        assert!(stats.iter().all(|s| is_accounted_for(s) && s.dropped.failed == 1), "{stats:?}");
        let runtime = Arc::clone(&cluster.nodes[0].core.runtime);
        let found = HintStore::open(fs, runtime.clone(), time_of(runtime.clone()), HintConfig::default())
            .unwrap()
            .count();
        assert!(
            found == 0 || error.applied == Some(WriteApplied::Maybe),
            "{found} hints would be delivered after a restart: {error:?}"
        );
    });
}

#[test]
fn oversized_sibling_set_is_rejected_with_the_merged_context() {
    let cluster = RequestTestCluster::new(1, 1);
    let large = |n: u8| {
        let mut write = cluster.write(&key("k"), "", Consistency::Quorum);
        write.change().kind = insert(vec![n; VALUE_BYTES_MAX].into());
        write.change().context = Some(Default::default());
        write
    };
    cluster.sim.run(async {
        let mut error = None;
        for n in 0..5 {
            if let Err(rejected) = cluster.put(0, large(n)).await {
                error = Some(rejected);
                break;
            }
        }
        let record = cluster.nodes[0].store.peek(&key("k")).unwrap();
        assert!(record.to_bytes().len() < MESSAGE_BYTES_MAX, "the record must fit in an internode message");
        let error = error.unwrap();
        assert_eq!((error.code, error.applied), (ErrorCode::TooManySiblings, Some(WriteApplied::No)));
        let mut resolve = large(9);
        resolve.change().context = error.context;
        cluster.put(0, resolve).await.unwrap();
    });
}

#[test]
fn local_level_is_coordinated_in_the_receiving_nodes_data_center() {
    let cluster = RequestTestCluster::in_centers(&["a", "a", "b", "b", "b"], 1);
    let key = cluster.key_owned_by(1);
    cluster.sim.run(async {
        // The only replica in the local data centre fails writes; the other data centre would accept them.
        cluster.nodes[1].store.fails_late.store(true, Ordering::SeqCst);
        let error = cluster.put(0, cluster.write(&key, "v", Consistency::LocalOne)).await.unwrap_err();
        assert_eq!(error.applied, Some(WriteApplied::No));
        cluster.pause(50).await;
        assert!((0..5).all(|node| cluster.stored_values(node, &key).is_empty()));
        cluster.put(0, cluster.write(&key, "v", Consistency::One)).await.unwrap();
    });
}

#[test]
fn earlier_incarnations_are_closed_after_repair_with_all_owners() {
    let mut cluster = RequestTestCluster::new(3, 3);
    let key = key("k");
    cluster.sim.run(async {
        cluster.put(0, cluster.write(&key, "v", Consistency::All)).await.unwrap();
    });
    // Node 0 crashes and restarts as a new incarnation, with its data intact.
    let old = cluster.nodes[0].core.node.actor.in_table(cluster.siblings.id);
    let record = RecordBytes::from_record(&cluster.nodes[0].store.peek(&key).unwrap());
    cluster.nodes[0] = cluster.make_incarnation(0, Generation(old.generation.0 + 1));
    let node = &cluster.nodes[0];
    cluster.sim.run(async {
        let token = cluster.layout.token(&text_table(), &key);
        let table = cluster.siblings.id;
        node.store
            .merge(KeyRef::new(table, token, &key), &record.checked().unwrap(), Durability::Synced)
            .await
            .unwrap();
        let vector = |node: usize| match cluster.nodes[node].store.peek(&key) {
            Some(Record::Siblings(set)) => set.seen().vector().to_vec(),
            other => panic!("{other:?}"),
        };
        cluster.put(0, cluster.write(&key, "a", Consistency::All)).await.unwrap();
        cluster.pause(BEYOND_MARGIN_MS).await;
        mark_repaired(&cluster, &key, &[1]);
        cluster.put(0, cluster.write(&key, "b", Consistency::All)).await.unwrap();
        assert!(vector(0).iter().any(|(actor, counter)| *actor == old && *counter == 1), "{:?}", vector(0));
        mark_repaired(&cluster, &key, &[2]);
        cluster.put(0, cluster.write(&key, "c", Consistency::All)).await.unwrap();
        for node in 0..3 {
            assert!(vector(node).contains(&(old, u64::MAX)), "{:?}", vector(node));
            assert_eq!(cluster.stored_values(node, &key), ["c"]);
        }
        // Further writes leave one entry for the closed incarnations and one for the current one.
        cluster.put(0, cluster.write(&key, "d", Consistency::All)).await.unwrap();
        assert_eq!(vector(1).len(), 2);
    });
}

#[test]
fn replica_with_a_full_disk_rejects_writes_but_accepts_repairs_and_deletes() {
    let cluster = RequestTestCluster::new(3, 3);
    cluster.sim.run(async {
        cluster.nodes[2].store.full.store(true, Ordering::SeqCst);
        for (table, name) in [(&cluster.siblings, "a"), (&cluster.latest, "b")] {
            let mut write = cluster.write(&key(name), "v", Consistency::All);
            write.table = Arc::clone(table);
            let error = cluster.put(0, write.clone()).await.unwrap_err();
            assert_eq!((error.received, error.applied), (2, Some(WriteApplied::Maybe)));
            let full = ("n2".to_owned(), ReplicaOutcome::NotServing(NotReadyReason::DiskFull));
            assert!(error.replicas.contains(&full), "{error:?}");
            write.consistency = Consistency::Quorum;
            cluster.put(0, write).await.unwrap();
            assert!(cluster.stored_values(2, &key(name)).is_empty());
        }
        // Read repair is still accepted.
        assert_eq!(cluster.values(0, &key("a"), Consistency::All).await, ["v"]);
        assert_eq!(cluster.stored_values(2, &key("a")), ["v"]);
        // So are deletions, whichever node coordinates them.
        for (node, table) in
            [(0, &cluster.latest), (2, &cluster.latest), (0, &cluster.siblings), (2, &cluster.siblings)]
        {
            let mut delete = cluster.write(&key("a"), "", Consistency::All);
            (delete.table, delete.change().kind) =
                (Arc::clone(table), ChangeKind::DeleteRow { row: "".into() });
            cluster.put(node, delete).await.unwrap();
        }
        assert!(cluster.stored_values(2, &key("a")).is_empty());
    });
}

#[test]
fn writes_to_an_incomplete_range_get_standalone_dots() {
    let cluster = RequestTestCluster::new(3, 3);
    let key = key("k");
    cluster.sim.run(async {
        let node = &cluster.nodes[0];
        let (token, table) = (cluster.layout.token(&text_table(), &key), cluster.siblings.id);
        let range = cluster.layout.range_of(cluster.layout.vnode_of(token));
        let dot_of = |outcome| {
            let returned = context(outcome);
            returned.intervals().first().map_or_else(|| returned.vector()[0].0, |interval| interval.actor)
        };
        let put = || {
            let mut write = cluster.write(&key, "v", Consistency::All);
            write.change().context = Some(Default::default());
            cluster.put(0, write)
        };
        // Only a write beside a sibling returns its dot on its own.
        put().await.unwrap();
        assert_eq!(dot_of(put().await.unwrap()), node.core.node.actor.in_table(table));
        node.core.node.ranges.apply(table, RangeEvent::Deleting(&[range]));
        assert_eq!(dot_of(put().await.unwrap()), node.core.node.actor.in_table(table).non_replica_actor());
        for peer in [1, 2] {
            let exchange =
                ExchangeId { peer: dunlin_testcluster::host(peer), side: ExchangeRole::Initiator, number: 1 };
            node.core.node.ranges.apply(table, RangeEvent::ExchangeStarted(range, exchange, Micros(5)));
            node.core.node.ranges.apply(table, RangeEvent::ExchangeEnded(range, exchange));
        }
        assert_eq!(dot_of(put().await.unwrap()), node.core.node.actor.in_table(table));
    });
}

#[test]
fn restored_record_is_merged_unchanged_by_every_owner() {
    // Fallback replicas are not used, even with sloppy quorums.
    for cluster in [RequestTestCluster::new(4, 3), RequestTestCluster::sloppy(4, 3)] {
        let key = cluster.key_at(&cluster.layout, 3, &[1, 2, 3]);
        let actor = Actor { host: HostId([9; 16]), generation: Generation(1) };
        let value = RecordValue { written: Micros(5), expires: None, data: Some("old".into()) };
        let set = SiblingSet::detached(&Context::new(), Dot { actor, counter: 7 }, value);
        let record = Record::Siblings(set);
        let restore = |level| {
            let (table, record) = (&cluster.siblings, record.clone());
            cluster.nodes[0].coordinator.restore_record(
                table,
                key.clone(),
                record,
                level,
                Duration::from_secs(1),
            )
        };
        let (table, token) = (cluster.siblings.id, cluster.layout.token(&text_table(), &key));
        let ranges = &cluster.nodes[1].core.node.ranges;
        ranges.apply(table, RangeEvent::Corrupted(&[dunlin_types::TokenRange::ALL]));
        cluster.sim.run(async {
            // A resumed restore may send the same record again.
            restore(Consistency::All).await.unwrap();
            restore(Consistency::All).await.unwrap();
            // The replica that is resynchronising must not take the old value for a deleted one.
            let write = dunlin_ranges::BackdatedWrite::new(token, key.as_bytes(), Micros(5));
            assert!(ranges.read(|states| states.was_backdated(table, write)));
            for node in &cluster.nodes[2..] {
                assert_eq!(
                    node.store.get(KeyRef::new(table, token, &key)).await.unwrap().as_ref(),
                    Some(&record)
                );
            }
            cluster.mark_down(0, &[3]);
            let error = restore(Consistency::All).await.unwrap_err();
            assert_eq!((error.code, error.applied), (ErrorCode::Unavailable, Some(WriteApplied::No)));
            restore(Consistency::Quorum).await.unwrap();
        });
    }
}
