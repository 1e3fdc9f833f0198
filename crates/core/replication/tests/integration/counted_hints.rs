//! Tests of the hints that acknowledge a write in a sloppy keyspace: their limits, reports and delivery.

use crate::hints::{is_accounted_for, old_hint, start_delivery, wait_delivered};
use crate::incarnations::set_grace;
use dunlin_peers::message::hints::{Hint, HintOutcome, HintsPurpose, HintsRequest};
use dunlin_peers::message::{Envelope, ReplicaRejection, ReplicaRequest, ReplicaResponse};
use dunlin_peers::node::handed_off::HandoffReport;
use dunlin_peers::node::stored_hints::StoredHints;
use dunlin_peers::view::View;
use dunlin_replication::coordinator::{Coordinator, GetRequest};
use dunlin_replication::hints::segment::HEADER_BYTES;
use dunlin_replication::hints::{HintConfig, HintStore};
use dunlin_replication::replica::Replica;
use dunlin_replication::replica::dispatcher::Dispatcher;
use dunlin_storage::fs::{Fs, OpenMode};
use dunlin_testcluster::{RequestTestCluster, context, host, member, text_table};
use dunlin_testkit::fs::{FsFault, FsOperationKind, MemFs};
use dunlin_testkit::time::fixed_time;
use dunlin_types::cluster_time::{TimeBounds, TimeMarks};
use dunlin_types::{Consistency, ErrorCode, Micros};
use std::sync::Arc;
use std::time::Duration;

const WAIT: Duration = Duration::from_secs(40);

/// Tells a node that no member has a counted hint from before `handed_off`.
pub fn report(cluster: &RequestTestCluster, node: usize, handed_off: Micros) {
    let report = HandoffReport { handed_off, ..HandoffReport::default() };
    cluster.nodes[node]
        .core
        .node
        .handoff
        .set((0..cluster.nodes.len()).map(|index| (host(index), report)).collect());
}

fn marks_at(highest: Micros) -> TimeMarks {
    TimeMarks { highest, ..TimeMarks::default() }
}

fn hint(cluster: &RequestTestCluster, age_s: u64) -> Hint {
    let hint = old_hint(cluster, "v", age_s);
    Hint { marks: marks_at(hint.created), ..hint }
}

/// Asks node 0 to store a hint in `hints`, as a fallback replica for node `target`.
fn call_fallback(
    cluster: &RequestTestCluster,
    hints: &Arc<HintStore>,
    target: usize,
    hint: Hint,
) -> ReplicaResponse {
    let node = &cluster.nodes[0];
    let replica = Replica::new(Coordinator::new(node.core.clone(), hints.clone()), node.readiness.clone());
    let request = HintsRequest { purpose: HintsPurpose::Fallback(host(target)), hints: vec![hint] };
    let envelope = Envelope::decode(&node.views.load().encode(ReplicaRequest::Hints(request))).unwrap();

    cluster.sim.run(Dispatcher { replica, ..node.handler.dispatcher() }.handle(envelope, WAIT))
}

/// Like [`call_fallback`], and returns the outcome for the hint.
fn offer(cluster: &RequestTestCluster, hints: &Arc<HintStore>, target: usize, hint: Hint) -> HintOutcome {
    match call_fallback(cluster, hints, target, hint) {
        ReplicaResponse::Hints(response) => response.outcomes[0],
        other => panic!("{other:?}"),
    }
}

/// Returns three nodes, of which node 0 keeps its hints on `fs`.
fn cluster_on(fs: &Arc<MemFs>) -> RequestTestCluster {
    let mut cluster = RequestTestCluster::sloppy(3, 3);
    cluster.nodes[0] = cluster.make_node(0, fs.clone());
    cluster.mark_down(0, &[]);
    cluster
}

fn segment_paths(fs: &MemFs) -> Vec<String> {
    fs.files().into_iter().map(|(path, _)| path).filter(|path| path.ends_with(".hints")).collect()
}

#[test]
fn other_hints_take_neither_the_window_nor_the_room_of_counted_ones() {
    let cluster = RequestTestCluster::sloppy(3, 3);
    let hints = &cluster.nodes[0].hints;
    hints.config.target_bytes_max.set(1);
    assert!(hints.add(host(1), hint(&cluster, 86_400)));
    assert!(!hints.add(host(1), hint(&cluster, 0)));

    assert_eq!(offer(&cluster, hints, 1, hint(&cluster, 0)), HintOutcome::Accepted);
    assert_eq!(
        offer(&cluster, hints, 1, hint(&cluster, 0)),
        HintOutcome::Rejected,
        "their own limit is reached"
    );
    assert_eq!(hints.truncate(None), 1);
    assert_eq!(hints.counted(), 0);
}

#[test]
fn report_precedes_every_hint_that_is_stored_or_accepted_later() {
    let cluster = RequestTestCluster::sloppy(3, 3);
    let (fs, now) = (Arc::new(MemFs::new()), cluster.wall());
    let open = || {
        let time = fixed_time(now, marks_at(now), TimeBounds::DEFAULT_MARGIN);
        HintStore::open(fs.clone(), cluster.nodes[0].core.runtime.clone(), time, HintConfig::default())
            .unwrap()
    };

    let hints = open();
    let (early, late) = (hint(&cluster, 121), hint(&cluster, 120));
    assert_eq!(hints.handoff_report(marks_at(now), Micros(0)).handed_off, late.created);
    assert_eq!(offer(&cluster, &hints, 1, early), HintOutcome::Rejected);
    assert_eq!(offer(&cluster, &hints, 1, late.clone()), HintOutcome::Accepted);

    let tomorrow = marks_at(now.after(Duration::from_secs(86_400)));
    let held = HandoffReport { handed_off: late.created, counted: 1, ..HandoffReport::default() };
    assert_eq!(hints.handoff_report(tomorrow, Micros(0)), held);
    fs.crash(1);
    let hints = open();
    assert_eq!(hints.handoff_report(tomorrow, Micros(0)), held);

    hints.truncate(None);
    assert!(hints.handoff_report(tomorrow, Micros(0)).handed_off > now);
    for seed in 0..8 {
        let crashed = fs.fork();
        crashed.crash(seed);
        assert!(crashed.files().iter().all(|(path, _)| !path.ends_with(".hints")), "the deletion is durable");
    }
}

#[test]
fn counted_hint_does_not_expire_with_another_hint_for_its_key() {
    let cluster = RequestTestCluster::sloppy(3, 3);
    let node = &cluster.nodes[0];
    let expired = hint(&cluster, u64::from(cluster.latest.gc_grace_s) + 1);
    assert!(node.hints.add(host(1), expired.clone()));
    assert!(node.hints.add(host(1), Hint { is_counted: true, ..expired }));

    start_delivery(&cluster, 0);
    assert!(cluster.sim.run(wait_delivered(node, None, WAIT)));
    let stats = &node.hints.stats()[0];
    assert_eq!((stats.delivered, stats.dropped.gc_grace), (1, 1));
}

#[test]
fn hint_for_a_removed_node_stays_until_a_majority_of_the_owners_has_it() {
    let cluster = RequestTestCluster::sloppy(3, 3);
    let node = &cluster.nodes[0];
    assert_eq!(offer(&cluster, &node.hints, 9, hint(&cluster, 0)), HintOutcome::Accepted);

    cluster.mark_down(0, &[1, 2]);
    start_delivery(&cluster, 0);
    assert!(!cluster.sim.run(wait_delivered(node, None, Duration::from_secs(5))));
    cluster.mark_down(0, &[2]);
    assert!(cluster.sim.run(wait_delivered(node, None, WAIT)));
}

#[test]
fn leaving_node_accepts_no_counted_hint_and_moves_none() {
    let cluster = RequestTestCluster::sloppy(4, 3);
    let node = &cluster.nodes[0];
    assert_eq!(offer(&cluster, &node.hints, 1, hint(&cluster, 0)), HintOutcome::Accepted);

    let next = Arc::new(cluster.layout.next(3, (1..4).map(member).collect(), Vec::new()));
    for (index, other) in cluster.nodes.iter().enumerate() {
        let mut parts = cluster.parts(index, &[1]);
        parts.layouts.push(next.clone());
        other.views.set(View::build(parts, None));
    }
    assert_eq!(offer(&cluster, &node.hints, 1, hint(&cluster, 0)), HintOutcome::Rejected);

    start_delivery(&cluster, 0);
    assert!(cluster.sim.run(wait_delivered(node, None, WAIT)));
    let stats = &node.hints.stats()[0];
    assert_eq!((stats.delivered, stats.moved), (1, 0));
}

#[test]
fn read_after_a_hinted_write_is_stale_until_every_member_has_handed_off() {
    let mut cluster = RequestTestCluster::sloppy(2, 1);
    set_grace(&mut cluster, 0);
    let key = cluster.key_at(&cluster.layout, 1, &[1]);
    cluster.sim.run(async {
        cluster.mark_down(0, &[1]);
        let after = Some(context(cluster.put(0, cluster.write(&key, "v", Consistency::One)).await.unwrap()));
        let read =
            || cluster.get(1, GetRequest { after: after.clone(), ..cluster.read(&key, Consistency::All) });
        cluster.pause(1000).await;
        assert_eq!(read().await.unwrap_err().code, ErrorCode::Stale);

        cluster.nodes[0].hints.truncate(None);
        report(&cluster, 1, cluster.wall());
        read().await.unwrap();
    });
}

#[test]
fn counted_hints_are_stored_until_the_disk_is_full_and_others_stop_earlier() {
    for (used_percent, stored) in [(92, (true, true)), (94, (true, false)), (96, (false, false))] {
        let fs = Arc::new(MemFs::new());
        fs.set_capacity(Some(100_000));
        fs.open("other", OpenMode::CreateNew).unwrap().write_at(0, &vec![0; used_percent * 1000]).unwrap();
        let cluster = cluster_on(&fs);
        let hints = &cluster.nodes[0].hints;

        let counted = offer(&cluster, hints, 1, hint(&cluster, 0)) == HintOutcome::Accepted;
        assert_eq!((counted, hints.add(host(1), hint(&cluster, 0))), stored, "{used_percent} %");
    }
}

#[test]
fn corrupt_hint_is_reported_at_startup_and_later_ones_are_delivered() {
    let fs = Arc::new(MemFs::new());
    let cluster = cluster_on(&fs);
    for age_s in 0..3 {
        assert_eq!(offer(&cluster, &cluster.nodes[0].hints, 1, hint(&cluster, age_s)), HintOutcome::Accepted);
    }
    assert!(fs.flip_bit(&segment_paths(&fs)[0], HEADER_BYTES as u64 + 20, 0));

    let cluster = cluster_on(&Arc::new(fs.fork()));
    let node = &cluster.nodes[0];
    assert_eq!((node.hints.counted(), node.hints.stats()[0].dropped.corrupt), (2, 1));

    start_delivery(&cluster, 0);
    assert!(cluster.sim.run(wait_delivered(node, None, WAIT)));
    let stats = &node.hints.stats()[0];
    assert_eq!((stats.delivered, stats.dropped.corrupt), (2, 1));
    assert!(is_accounted_for(stats));
}

#[test]
fn delivered_hint_holds_back_purging_until_its_file_is_durably_deleted() {
    for failing in [FsOperationKind::Remove, FsOperationKind::SyncDir] {
        let fs = Arc::new(MemFs::new());
        let cluster = cluster_on(&fs);
        let node = &cluster.nodes[0];
        let written = cluster.wall();
        let tomorrow = marks_at(written.after(Duration::from_secs(86_400)));
        assert_eq!(offer(&cluster, &node.hints, 1, hint(&cluster, 0)), HintOutcome::Accepted);

        let fault = FsFault::Error(std::io::ErrorKind::Other);
        fs.set_hook(Some(Box::new(move |operation| (operation.kind == failing).then_some(fault))));
        start_delivery(&cluster, 0);
        assert!(cluster.sim.run(wait_delivered(node, None, WAIT)));
        cluster.sim.run(cluster.pause(1000));
        assert_eq!(node.hints.handoff_report(tomorrow, Micros(0)).handed_off, written, "{failing:?}");

        fs.set_hook(None);
        cluster.sim.run(cluster.pause(1000));
        assert!(node.hints.handoff_report(tomorrow, Micros(0)).handed_off > written);
        fs.crash(1);
        assert!(segment_paths(&fs).is_empty());
    }
}

#[test]
fn fallback_rejects_a_hint_for_a_table_that_was_truncated_or_dropped() {
    let cluster = RequestTestCluster::sloppy(3, 3);
    let hints = &cluster.nodes[0].hints;
    // Both statements retire the table's id.
    cluster.drop_table(0, &cluster.latest);

    let response = call_fallback(&cluster, hints, 1, hint(&cluster, 0));
    assert!(matches!(response, ReplicaResponse::Rejected(ReplicaRejection::UnknownTable)), "{response:?}");
    assert_eq!(hints.count(), 0);
}

#[test]
fn leaving_node_hands_off_a_hint_whose_former_owners_are_all_being_removed() {
    let cluster = RequestTestCluster::sloppy(3, 1);
    let node = &cluster.nodes[0];
    let key = cluster.key_at(&cluster.layout, 1, &[1]);
    let mut hint = hint(&cluster, 0);
    hint.at.token = cluster.layout.token(&text_table(), &key);
    hint.at.key = key.clone();
    assert_eq!(offer(&cluster, &node.hints, 1, hint), HintOutcome::Accepted);

    let next = Arc::new(cluster.layout.next(3, vec![member(2)], vec![host(1)]));
    for index in [0, 2] {
        let mut parts = cluster.parts(index, &[1]);
        parts.layouts.push(next.clone());
        cluster.nodes[index].views.set(View::build(parts, None));
    }

    start_delivery(&cluster, 0);
    assert!(cluster.sim.run(wait_delivered(node, None, WAIT)));
    assert_eq!(cluster.stored_values(2, &key), ["v"]);
}
