//! The copy of gained ranges as SSTable blocks.

use super::cluster::{RepairTestCluster, TABLE, address, host, member, schema_with};
use super::purged;
use dunlin_peers::message::ReplicaRequest;
use dunlin_peers::message::stream::{StreamAction, StreamRequest};
use dunlin_repair::Repairer;
use dunlin_repair::streaming::source;
use dunlin_repair::streaming::transfer::{TransferProgress, sync_layout};
use dunlin_ring::{LayoutStamp, Member};
use dunlin_testkit::network::LinkState;
use dunlin_types::record::{LwwRecord, SiblingSet};
use dunlin_types::runtime::timeout;
use dunlin_types::schema::Replication;
use dunlin_types::time::SECOND;
use dunlin_types::{
    Actor, ConflictMode, Context, Generation, KeyRef, Micros, Record, RecordValue, Token, TokenRange,
};
use futures::future::join_all;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

async fn sync(cluster: &RepairTestCluster, repairer: &Repairer) -> TransferProgress {
    let (layout, lost) = (LayoutStamp::of(&cluster.layouts[1]), BTreeSet::new());
    sync_layout(repairer, layout, &lost, &|_| {}).await.unwrap()
}

/// Returns the number of records that a node has received in exchanges, as opposed to blocks.
fn exchanged(cluster: &RepairTestCluster, node: usize) -> u64 {
    cluster.nodes[node].repairer.stats.records_received.load(Relaxed)
}

/// Returns the range of each request for blocks that a node has received.
fn exported(cluster: &RepairTestCluster, node: usize) -> Vec<TokenRange> {
    let mut ranges = Vec::new();
    for (to, envelope) in cluster.net.calls.lock().unwrap().iter() {
        if let ReplicaRequest::Stream(request) = &envelope.request
            && let StreamAction::Blocks { range, .. } = request.action
            && *to == address(node)
        {
            ranges.push(range);
        }
    }
    ranges
}

fn horizon(cluster: &RepairTestCluster, node: usize, token: u64) -> Micros {
    let layout = &cluster.layouts[0];
    cluster.nodes[node].core.node.ranges.horizon(TABLE, layout.range_of(layout.vnode_of(Token(token))))
}

/// Returns an owner with 128 values of 32 KiB that do not compress, and a node that gains all its ranges.
pub fn pair_with_large_values(token: fn(u64) -> Token) -> RepairTestCluster {
    let mut cluster = RepairTestCluster::new(2, 1);
    let mut random = 1u64;
    for number in 0..128u64 {
        let mut data = Vec::new();
        while data.len() < 32 << 10 {
            random ^= random << 13;
            random ^= random >> 7;
            random ^= random << 17;
            data.extend(random.to_le_bytes());
        }
        let value = RecordValue { written: Micros(1), expires: None, data: Some(data.into()) };
        let record = Record::Latest(LwwRecord::new(host(0), value));
        cluster.nodes[0].store.load(KeyRef::new(TABLE, token(number), &number.to_be_bytes()), &record);
    }
    cluster.grow(&[0, 1]);
    cluster
}

/// Returns the milliseconds in which 4 MiB are copied after `prepare`.
fn copy_ms(prepare: impl FnOnce(&RepairTestCluster)) -> u64 {
    let cluster = pair_with_large_values(|number| Token(number << 57));
    prepare(&cluster);
    cluster.sim.run(cluster.sim.sleep(0));
    let progress = cluster.sync(1).unwrap();
    assert!(progress.outcome.bytes >= 4 << 20 && progress.bytes_left == 0, "{progress:?}");
    assert!(cluster.contents(1) == cluster.contents(0));
    cluster.sim.now_ms()
}

#[test]
fn new_owner_gets_the_merge_of_all_owners_without_hashing() {
    let mut cluster = RepairTestCluster::new(4, 3);
    cluster.write_at_majorities(900);
    for key in 0..900 {
        cluster.put(key as usize % 3, key, 2);
    }
    let mut expected = cluster.contents(0);
    for (at, record) in cluster.contents(1).into_iter().chain(cluster.contents(2)) {
        expected.entry(at).and_modify(|all| all.merge(&record)).or_insert(record);
    }
    cluster.grow(&[0, 1, 2, 3]);
    expected.retain(|(token, _), _| cluster.owners(1, *token).contains(&host(3)));
    let outcome = cluster.sync(3).unwrap().outcome;
    assert!(cluster.contents(3) == expected);
    assert!(outcome.bytes > 0 && exchanged(&cluster, 3) == 0, "{outcome:?}");
    assert_eq!(cluster.nodes[3].repairer.stats.records_read.load(Relaxed), 0);
    assert!((0..3).all(|node| !exported(&cluster, node).is_empty()), "every owner sends a share");
    assert_eq!(cluster.sync(3).unwrap().outcome.bytes, 0, "a repeated transfer receives nothing");
}

#[test]
fn old_owners_do_not_read_the_leaves_that_both_have_written() {
    let mut cluster = RepairTestCluster::new(4, 3);
    for node in 0..3 {
        for key in 0..4000 {
            cluster.put(node, key, 1);
        }
    }
    cluster.grow(&[0, 1, 2, 3]);
    let read =
        || -> u64 { cluster.nodes.iter().map(|node| node.repairer.stats.records_read.load(Relaxed)).sum() };
    cluster.sync(3).unwrap();
    let before = read();
    assert!(before > 0, "the copy builds the trees");
    for node in 0..3 {
        for key in (0..4000).step_by(4) {
            cluster.put(node, key, 2);
        }
    }
    for node in 0..3 {
        cluster.sync(node).unwrap();
    }
    assert_eq!(read(), before, "the handovers compare labels");
}

#[test]
fn interrupted_copy_resumes_after_a_restart_and_inherits_no_horizon_early() {
    const HALF: u64 = 1 << 63;
    let mut cluster = RepairTestCluster::new(2, 1);
    for key in 0..500 {
        cluster.put(0, key, 20);
    }
    purged(&cluster, 0, 10);
    cluster.grow(&[0, 1]);
    cluster.nodes[0].source_faults.fails_from.store(HALF, Relaxed);
    let node = &cluster.nodes[1];
    let (layout, lost) = (LayoutStamp::of(&cluster.layouts[1]), BTreeSet::new());
    let ignore = |_: &TransferProgress| {};
    let first = sync_layout(&node.repairer, layout, &lost, &ignore);
    assert!(cluster.sim.run(timeout(&*node.core.runtime, Duration::from_secs(1), first)).is_none());
    assert_eq!([0, HALF].map(|token| horizon(&cluster, 1, token)), [Micros(10), Micros(0)]);

    cluster.nodes[0].source_faults.fails_from.store(u64::MAX, Relaxed);
    cluster.net.calls.lock().unwrap().clear();
    let restarted = Repairer::new(Arc::clone(&node.core), Arc::default(), node.hints.clone());
    cluster.sim.run(sync(&cluster, &restarted));
    assert!(exported(&cluster, 0).iter().all(|range| range.first.0 >= HALF));
    assert_eq!(restarted.stats.records_read.load(Relaxed), 0);
    assert!(cluster.contents(1) == cluster.contents(0));

    // The note of that layout does not count for another one.
    cluster.layouts[1] = Arc::new(cluster.layouts[0].next(4, vec![member(0), member(1)], vec![]));
    for node in 0..2 {
        cluster.refresh_view(node);
    }
    cluster.sim.run(sync(&cluster, &restarted));
    assert!(exported(&cluster, 0).iter().any(|range| range.first.0 < HALF));
}

#[test]
fn progress_of_a_copy_advances_steadily() {
    let cluster = pair_with_large_values(|number| Token(number << 57));
    let seen = std::sync::Mutex::new(Vec::new());
    let note = |progress: &TransferProgress| seen.lock().unwrap().push(progress.clone());
    let (layout, lost) = (LayoutStamp::of(&cluster.layouts[1]), BTreeSet::new());
    cluster.sim.run(sync_layout(&cluster.nodes[1].repairer, layout, &lost, &note)).unwrap();
    let seen: Vec<TransferProgress> = seen.into_inner().unwrap();
    let advances = |of: fn(&TransferProgress) -> u64| {
        seen.iter().map(of).is_sorted() && seen.iter().map(of).collect::<BTreeSet<u64>>().len() >= 8
    };
    assert!(advances(|progress| progress.ranges_copied));
    assert!(advances(|progress| progress.outcome.bytes));
    assert!(advances(|progress| progress.outcome.records_received));
    assert_eq!(seen.last().unwrap().outcome.records_received, 128);
    assert_eq!(exchanged(&cluster, 1), 0);
}

#[test]
fn stalled_copy_reports_the_reason_and_the_node_at_fault() {
    for (is_local, reason) in [(true, "the store is overloaded"), (false, "corrupt page of blocks")] {
        let mut cluster = RepairTestCluster::new(2, 1);
        for key in 0..50 {
            cluster.put(0, key, 20);
        }
        cluster.grow(&[0, 1]);
        let node = &cluster.nodes[1];
        let fault =
            if is_local { &node.store.overloaded } else { &cluster.nodes[0].source_faults.corrupts_pages };
        fault.store(true, Relaxed);
        let seen = std::sync::Mutex::new(None);
        let repair = |progress: &TransferProgress| {
            if progress.last_error.is_some() {
                seen.lock().unwrap().clone_from(&progress.last_error);
                fault.store(false, Relaxed);
            }
        };
        let (layout, lost) = (LayoutStamp::of(&cluster.layouts[1]), BTreeSet::new());
        let transfer = sync_layout(&node.repairer, layout, &lost, &repair);
        cluster.sim.run(timeout(&*node.core.runtime, Duration::from_secs(60), transfer)).unwrap().unwrap();
        let error: String = seen.into_inner().unwrap().unwrap();
        assert!(error.ends_with(reason) && error.starts_with("this node") == is_local, "{error}");
    }
}

#[test]
fn source_of_corrupt_pages_is_replaced() {
    let mut cluster = RepairTestCluster::new(4, 3);
    cluster.write_at_majorities(600);
    cluster.grow(&[0, 1, 2, 3]);
    cluster.nodes[0].source_faults.corrupts_pages.store(true, Relaxed);
    cluster.sync(3).unwrap();
    assert_eq!(exchanged(&cluster, 3), 0);
    assert!(!exported(&cluster, 0).is_empty());
    cluster.assert_complete(3, 600);
}

#[test]
fn owner_that_a_source_pulls_from_adopts_its_horizon() {
    let mut cluster = RepairTestCluster::new(3, 2);
    purged(&cluster, 0, 10);
    cluster.grow(&[0, 1, 2]);
    cluster.sync(2).unwrap();
    assert!((0..16).any(|vnode| horizon(&cluster, 1, vnode << 60) == Micros(10)));
}

#[test]
fn token_with_many_pages_is_copied_whole() {
    let cluster = pair_with_large_values(|_| Token(7));
    cluster.sync(1).unwrap();
    assert!(exported(&cluster, 0).len() >= 4);
    assert!(cluster.contents(1) == cluster.contents(0));
}

#[test]
fn many_pages_are_in_flight() {
    let ms = copy_ms(|cluster| cluster.net.set(address(0), LinkState::Slow(50)));
    assert!(ms < 1600, "{ms} ms");
}

#[test]
fn both_sides_of_a_copy_throttle_under_client_load() {
    for node in 0..2 {
        let ms = copy_ms(|cluster| {
            let core = cluster.nodes[node].core.clone();
            cluster.sim.spawn_on_driver("clients", async move {
                loop {
                    core.foreground.record_latency(core.runtime.mono(), Duration::from_millis(1), 1);
                    core.runtime.sleep(Duration::from_millis(100)).await;
                }
            });
        });
        assert!(ms >= 100, "node {node}: {ms} ms");
    }
}

#[test]
fn both_sides_of_a_copy_keep_to_the_configured_rate() {
    for node in 0..2 {
        let ms = copy_ms(|cluster| cluster.nodes[node].core.node.config.repair.stream_rate.set(1 << 20));
        assert!((3900..4500).contains(&ms), "node {node}: {ms} ms");
    }
}

#[test]
fn running_copy_follows_a_change_of_the_rate() {
    for node in 0..2 {
        let ms = copy_ms(|cluster| {
            let core = Arc::clone(&cluster.nodes[node].core);
            core.node.config.repair.stream_rate.set(1 << 20);
            cluster.sim.after(SECOND, Box::new(move || core.node.config.repair.stream_rate.set(0)));
        });
        assert!((1000..2000).contains(&ms), "node {node}: {ms} ms");
    }
}

/// Returns one owner, and three nodes in another data centre that gain all its ranges.
fn new_data_center() -> RepairTestCluster {
    let mut cluster = RepairTestCluster::new(4, 1);
    for key in 0..500 {
        cluster.put(0, key, 1);
    }
    let far = (1..4).map(|node| Member { data_center: "dc2".to_owned(), ..member(node) });
    let layout = cluster.layouts[0].next(3, far.chain([member(0)]).collect(), vec![]);
    cluster.layouts.push(Arc::new(layout));
    cluster.set_replication(Replication::Simple(4));
    cluster
}

#[test]
fn new_data_centre_fetches_each_range_once() {
    let cluster = new_data_center();
    cluster.sim.run(join_all(cluster.nodes[1..].iter().map(|node| sync(&cluster, &node.repairer))));
    let ranges = exported(&cluster, 0);
    assert_eq!(ranges.iter().map(|range| range.first).collect::<BTreeSet<_>>().len(), ranges.len());
    assert!(cluster.nodes.iter().all(|node| node.repairer.stats.records_read.load(Relaxed) == 0));
    assert!((1..4).all(|node| cluster.contents(node) == cluster.contents(0)));
}

#[test]
fn relay_that_is_down_or_not_streaming_is_replaced_by_an_old_owner() {
    let cluster = new_data_center();
    cluster.set_down(1);
    cluster.sync(3).unwrap();
    assert!(cluster.contents(3) == cluster.contents(0));
}

/// Returns a cluster in which node 1 has copied 4 MiB for a layout that was then replaced.
fn pair_with_replaced_layout() -> RepairTestCluster {
    let mut cluster = pair_with_large_values(Token);
    cluster.sync(1).unwrap();
    cluster.layouts[1] = Arc::new(cluster.layouts[0].next(4, vec![member(0), member(1)], vec![]));
    for node in 0..2 {
        cluster.refresh_view(node);
    }
    cluster.net.calls.lock().unwrap().clear();
    cluster
}

#[test]
fn copy_for_a_replaced_layout_is_compared_and_can_be_relayed() {
    let cluster = pair_with_replaced_layout();
    assert_eq!(cluster.sync(1).unwrap().outcome.bytes, 0);
    assert!(exported(&cluster, 0).is_empty());
    assert!(serves_blocks(&cluster, 1));
}

/// Returns whether a node responds to a request for the blocks of the first token.
fn serves_blocks(cluster: &RepairTestCluster, node: usize) -> bool {
    let action = StreamAction::Blocks { range: TokenRange::single(Token(0)), after: None, bytes: 1 };
    let request = StreamRequest { layout: LayoutStamp::of(&cluster.layouts[1]), table: TABLE, action };
    cluster.sim.run(source::serve(&cluster.nodes[node].repairer, request)).is_ok()
}

#[test]
fn source_rejects_a_range_that_it_lacks_and_too_many_owners() {
    let cluster = pair_with_large_values(Token);
    assert_eq!([0, 1].map(|node| serves_blocks(&cluster, node)), [true, false]);
    let action = StreamAction::Gather { ranges: Vec::new(), with: vec![host(1); 3] };
    let request = StreamRequest { layout: LayoutStamp::of(&cluster.layouts[1]), table: TABLE, action };
    assert!(cluster.sim.run(source::serve(&cluster.nodes[0].repairer, request)).is_err());
}

#[test]
fn exchange_of_a_transfer_keeps_to_the_configured_rate() {
    let cluster = pair_with_replaced_layout();
    for ((token, key), record) in cluster.contents(0).into_iter().take(48) {
        cluster.nodes[0].store.load(KeyRef::new(TABLE, Token(token.0 + 1000), &key), &record);
    }
    cluster.nodes[1].core.node.config.repair.stream_rate.set(1 << 20);
    let started = cluster.sim.now_ms();
    cluster.sync(1).unwrap();
    assert_eq!(exchanged(&cluster, 1), 48);
    assert!(cluster.sim.now_ms() - started >= 1400);
}

#[test]
fn new_owner_gets_the_siblings_of_all_owners() {
    let mut cluster = RepairTestCluster::new(4, 3);
    cluster.schema = schema_with(&[TABLE], ConflictMode::Siblings);
    cluster.grow(&[0, 1, 2, 3]);
    for (index, node) in cluster.nodes.iter().enumerate().take(3) {
        let value = RecordValue { written: Micros(1), expires: None, data: Some("value".into()) };
        let mut set = SiblingSet::default();
        set.write(&Context::new(), Actor { host: host(index), generation: Generation(1) }, 1, value);
        let record = Record::Siblings(set);
        for vnode in 0..16u64 {
            node.store.load(KeyRef::new(TABLE, Token(vnode << 60), &vnode.to_be_bytes()), &record);
        }
    }
    let progress = cluster.sync(3).unwrap();
    let copied = cluster.contents(3);
    assert!(exchanged(&cluster, 3) == 0 && !copied.is_empty(), "{progress:?}");
    assert!(copied.values().all(|record| matches!(record, Record::Siblings(set) if set.values().len() == 3)));
}

#[test]
fn owner_that_the_source_cannot_reach_is_pulled_from_directly() {
    let mut cluster = RepairTestCluster::new(4, 3);
    for key in 0..600 {
        cluster.put(key as usize % 3, key, 1);
    }
    cluster.grow(&[0, 1, 2, 3]);
    cluster.nodes[0].source_faults.cut_from.set(host(1)).unwrap();
    cluster.nodes[1].source_faults.cut_from.set(host(0)).unwrap();
    cluster.sync(3).unwrap();
    assert!(exchanged(&cluster, 3) > 0);
    cluster.assert_complete(3, 600);
}
