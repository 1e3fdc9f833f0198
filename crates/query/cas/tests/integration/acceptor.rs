//! Tests of single steps of a Paxos acceptor.

use crate::statement::add_proposer;
use dunlin_peers::message::paxos::{PaxosAction, PaxosReads, PaxosRequest, PaxosResponse, PaxosVote};
use dunlin_peers::message::{Envelope, ReplicaRejection, ReplicaRequest, ReplicaResponse};
use dunlin_ranges::RangeEvent;
use dunlin_testcluster::{RequestTestCluster, host, key, member};
use dunlin_types::paxos::{Ballot, PaxosScope, Proposal, ReceiptId, register_key};
use dunlin_types::record::{LwwRecord, PartitionChanges, PaxosRecord, Receipt, ReceiptOutcome};
use dunlin_types::{KeyAddress, Micros, NotReadyReason, Record, RecordBytes, RecordValue, Token};
use futures::future::join;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

/// The second id is from a clock that is ahead of the proposer's.
const IDS: [ReceiptId; 2] = [ReceiptId::Client([1; 16]), ReceiptId::Server { issued: Micros(900), nonce: 1 }];

type StepResult = Result<PaxosResponse, ReplicaRejection>;

fn cluster() -> RequestTestCluster {
    let mut cluster = RequestTestCluster::new(2, 2);
    add_proposer(&cluster.nodes[0]);
    let mut table = (*cluster.latest).clone();
    table.has_paxos_table = true;
    Arc::make_mut(&mut cluster.schema).set_table("ks", "t2", (Micros(2), host(0)), Some(table));
    cluster.mark_down(0, &[]);
    cluster
}

fn ballot(round: u64) -> Ballot {
    Ballot { round, host: host(1) }
}

fn change() -> PartitionChanges {
    let value = RecordValue { written: Micros(7), expires: None, data: Some("v".into()) };
    let receipt = |id| Receipt {
        id,
        written: Micros(7),
        expires: Micros(8),
        fingerprint: [2; 16],
        outcome: ReceiptOutcome::Applied,
    };
    let rows = Some(RecordBytes::from_record(&Record::Latest(LwwRecord::new(host(1), value))));
    PartitionChanges { rows, receipts: IDS.map(receipt).into() }
}

/// Returns a proposal in which the change is pending at step 0, committed at step 1 and finished at step 2.
fn proposal(round: u64, step: u64) -> Proposal<PartitionChanges> {
    let [pending, committed] =
        [0, 1].map(|at| if step == at { change() } else { PartitionChanges::default() });
    Proposal { ballot: ballot(round), step, committed, pending, closed: step == 2, ..Proposal::default() }
}

fn accept_of(proposal: &Proposal<PartitionChanges>, is_recovery: bool) -> PaxosAction {
    let proposal = PaxosRecord::accepted(&key("k"), &PaxosScope::Global, proposal);
    PaxosAction::Accept { proposal, is_recovery }
}

fn accept(round: u64, step: u64) -> PaxosAction {
    accept_of(&proposal(round, step), false)
}

fn prepare(round: u64) -> PaxosAction {
    PaxosAction::Prepare(ballot(round))
}

/// Sends node 0 a request that reads the row and the receipts, with a timeout of 100 ms.
async fn send(cluster: &RequestTestCluster, action: PaxosAction) -> StepResult {
    let reads = PaxosReads { rows: [None].into(), receipts: IDS.into(), written: false };
    send_with(cluster, action, reads).await
}

async fn send_with(cluster: &RequestTestCluster, action: PaxosAction, reads: PaxosReads) -> StepResult {
    let node = &cluster.nodes[0];
    let request = ReplicaRequest::Paxos(Box::new(PaxosRequest {
        at: KeyAddress { table: cluster.latest.id, token: Token(1), key: key("k") },
        register: register_key(b"k", &PaxosScope::Global),
        receipts: register_key(b"k", &PaxosScope::Global),
        action,
        reads,
    }));
    let sent = Envelope { from: host(1), fence: node.views.load().fence, request }.encode();
    let response = node.handler.dispatch(Envelope::decode(&sent).unwrap(), Duration::from_millis(100)).await;
    match ReplicaResponse::decode(&response.encode()).unwrap() {
        ReplicaResponse::Paxos(response) => Ok(*response),
        ReplicaResponse::Rejected(rejection) => Err(rejection),
        other => panic!("{other:?}"),
    }
}

fn step(cluster: &RequestTestCluster, action: PaxosAction) -> StepResult {
    cluster.sim.run(send(cluster, action))
}

/// Runs a step, and `event` 5 ms after its start.
fn interrupted(cluster: &RequestTestCluster, action: PaxosAction, event: impl Future) -> StepResult {
    let later = async {
        cluster.pause(5).await;
        event.await;
    };
    cluster.sim.run(join(send(cluster, action), later)).0
}

fn granted(cluster: &RequestTestCluster, action: PaxosAction) -> PaxosVote {
    match step(cluster, action) {
        Ok(PaxosResponse::Granted(vote)) => vote,
        other => panic!("{other:?}"),
    }
}

fn applied(mut vote: PaxosVote) -> PartitionChanges {
    PartitionChanges { rows: vote.rows.remove(0), receipts: vote.receipts }
}

fn has_voted(cluster: &RequestTestCluster) -> bool {
    !cluster.nodes[0].store.contents(cluster.latest.id.paxos()).is_empty()
}

#[test]
fn pending_change_is_returned_to_the_next_proposer_but_not_applied() {
    let cluster = cluster();
    granted(&cluster, accept(5, 0));
    let vote = granted(&cluster, prepare(6));
    assert_eq!(vote.state.proposal(), Ok(proposal(5, 0)));
    assert_eq!(applied(vote), PartitionChanges::default());
    assert_eq!(step(&cluster, prepare(6)), Ok(PaxosResponse::Preempted(ballot(6))));
    assert_eq!(applied(granted(&cluster, accept(6, 1))), change());
}

#[test]
fn committed_change_is_applied_although_its_proposal_is_preempted() {
    let cluster = cluster();
    granted(&cluster, prepare(6));
    assert_eq!(step(&cluster, accept(5, 1)), Ok(PaxosResponse::Preempted(ballot(6))));
    let vote = granted(&cluster, PaxosAction::Read);
    assert_eq!(vote.state, PaxosRecord::promise(ballot(6)));
    assert_eq!(applied(vote), change());
}

#[test]
fn step_that_only_commits_writes_rows_and_receipts_but_no_state() {
    let cluster = cluster();
    granted(&cluster, accept(5, 1));
    let vote = granted(&cluster, PaxosAction::Read);
    assert_eq!((&vote.state, cluster.nodes[0].core.node.unfinished.count()), (&PaxosRecord::default(), 0));
    assert_eq!(applied(vote), change());
}

#[test]
fn delayed_step_does_not_reopen_a_closed_register() {
    let cluster = cluster();
    for (step, unfinished) in [(0, 1), (1, 1), (2, 0), (0, 0)] {
        granted(&cluster, accept(5, step));
        assert_eq!(cluster.nodes[0].core.node.unfinished.count(), unfinished);
    }
    assert_eq!(granted(&cluster, PaxosAction::Read).state.proposal(), Ok(proposal(5, 2)));
}

#[test]
fn every_vote_but_the_closing_one_waits_for_one_fsync() {
    let cluster = cluster();
    cluster.nodes[0].store.sync_ms.store(10, SeqCst);
    let first_and_last = accept_of(&Proposal { step: 0, ..proposal(6, 2) }, false);
    for (action, ms) in
        [(prepare(5), 10), (accept(5, 0), 10), (accept(5, 1), 10), (accept(5, 2), 0), (first_and_last, 10)]
    {
        let started = cluster.wall();
        granted(&cluster, action);
        assert_eq!((cluster.wall().0 - started.0) / 1000, ms);
    }
}

#[test]
fn backpressure_delays_only_the_proposal_of_a_new_change() {
    let cluster = cluster();
    cluster.nodes[0].store.turn_ms.store(10, SeqCst);
    let recovery = accept_of(&proposal(6, 0), true);
    for (action, ms) in
        [(prepare(5), 0), (accept(5, 0), 10), (accept(5, 1), 0), (accept(5, 2), 0), (recovery, 0)]
    {
        let started = cluster.sim.now_ms();
        granted(&cluster, action);
        assert_eq!(cluster.sim.now_ms() - started, ms);
    }
}

#[test]
fn proposal_whose_turn_does_not_come_in_time_is_not_accepted() {
    let cluster = cluster();
    cluster.nodes[0].store.turn_ms.store(200, SeqCst);
    let result = cluster.sim.run(send_with(&cluster, accept(5, 0), PaxosReads::default()));
    assert!(matches!(result, Err(ReplicaRejection::Overloaded { .. })), "{result:?}");
    assert!(!has_voted(&cluster));
}

#[test]
fn proposal_whose_rows_cannot_be_applied_is_not_accepted() {
    let cluster = cluster();
    let malformed = PartitionChanges { rows: Some(RecordBytes::new("?".into())), ..change() };
    let pending = Proposal { pending: malformed.clone(), ..proposal(5, 0) };
    for proposal in [pending, Proposal { committed: malformed, ..proposal(5, 1) }] {
        assert!(step(&cluster, accept_of(&proposal, false)).is_err() && !has_voted(&cluster));
    }
}

#[test]
fn full_disk_rejects_new_values_but_not_recovery_or_read_repair() {
    let cluster = cluster();
    cluster.nodes[0].store.full.store(true, SeqCst);
    granted(&cluster, prepare(5));
    assert_eq!(step(&cluster, accept(5, 0)), Err(ReplicaRejection::DiskFull));
    let committed = PartitionChanges { receipts: Vec::new(), ..change() };
    granted(&cluster, accept_of(&Proposal { committed, ..proposal(5, 1) }, false));
    assert_eq!(applied(granted(&cluster, accept_of(&proposal(6, 1), true))), change());
}

#[test]
fn replica_that_is_starting_or_loses_data_does_not_vote() {
    let cluster = cluster();
    let node = &cluster.nodes[0];
    node.readiness.set_not_ready(NotReadyReason::Starting, "");
    assert_eq!(step(&cluster, prepare(5)), Err(ReplicaRejection::NotServing(NotReadyReason::Starting)));
    node.readiness.clear(NotReadyReason::Starting);
    node.store.sync_ms.store(10, SeqCst);
    let result = interrupted(&cluster, prepare(5), async { node.store.needs_resync.store(true, SeqCst) });
    assert!(matches!(result, Err(ReplicaRejection::Corrupt(_))), "{result:?}");
}

#[test]
fn layout_that_arrives_during_a_disk_read_or_an_fsync_rejects_the_step() {
    for is_cold in [false, true] {
        let cluster = cluster();
        let store = &cluster.nodes[0].store;
        store.cold.store(is_cold, SeqCst);
        for ms in [&store.read_ms, &store.sync_ms] {
            ms.store(10, SeqCst);
        }
        let next = Arc::new(cluster.layout.next(3, (0..3).map(member).collect(), Vec::new()));
        let change_layout = async { cluster.set_layouts(0, &[&cluster.layout, &next], 2) };
        let result = interrupted(&cluster, accept(5, 0), change_layout);
        assert!(matches!(result, Err(ReplicaRejection::StaleLayout(_))), "{result:?}");
        assert_eq!(has_voted(&cluster), !is_cold);
    }
}

#[test]
fn proposal_without_reads_waits_for_its_fsync_and_is_checked_again() {
    type Event = fn(&RequestTestCluster);
    type Check = fn(&StepResult) -> bool;
    let change_layout: Event = |cluster| {
        let next = Arc::new(cluster.layout.next(3, (0..3).map(member).collect(), Vec::new()));
        cluster.set_layouts(0, &[&cluster.layout, &next], 2);
    };
    let lose_data: Event = |cluster| cluster.nodes[0].store.needs_resync.store(true, SeqCst);
    let cases: [(u64, Event, Check); 4] = [
        (4, |_| {}, |result| *result == Ok(PaxosResponse::Granted(PaxosVote::default()))),
        (6, |_| {}, |result| *result == Ok(PaxosResponse::Preempted(ballot(6)))),
        (4, change_layout, |result| matches!(result, Err(ReplicaRejection::StaleLayout(_)))),
        (4, lose_data, |result| matches!(result, Err(ReplicaRejection::Corrupt(_)))),
    ];
    for (promised, event, is_expected) in cases {
        let cluster = cluster();
        granted(&cluster, prepare(promised));
        cluster.nodes[0].store.sync_ms.store(10, SeqCst);
        let later = async {
            cluster.pause(5).await;
            event(&cluster);
        };
        let started = cluster.wall();
        let (result, ()) =
            cluster.sim.run(join(send_with(&cluster, accept(5, 1), PaxosReads::default()), later));
        assert!(is_expected(&result), "{result:?}");
        assert_eq!((cluster.wall().0 - started.0) / 1000, 10);
    }
}

#[test]
fn cold_step_respects_its_deadline_and_promises_made_while_it_waits() {
    let cluster = cluster();
    let store = &cluster.nodes[0].store;
    store.cold.store(true, SeqCst);
    store.read_ms.store(200, SeqCst);
    assert!(step(&cluster, accept(5, 0)).is_err() && !has_voted(&cluster));
    store.read_ms.store(10, SeqCst);
    let preempt = async {
        store.read_ms.store(0, SeqCst);
        send(&cluster, prepare(6)).await
    };
    assert_eq!(interrupted(&cluster, accept(5, 0), preempt), Ok(PaxosResponse::Preempted(ballot(6))));
}

#[test]
fn read_writes_nothing_and_detects_a_concurrent_step() {
    let cluster = cluster();
    granted(&cluster, PaxosAction::Read);
    assert!(!has_voted(&cluster));
    cluster.nodes[0].store.read_ms.store(4, SeqCst);
    let result = interrupted(&cluster, PaxosAction::Read, send(&cluster, accept(5, 0)));
    assert_eq!(result, Ok(PaxosResponse::Preempted(ballot(5))));
}

#[test]
fn ballots_up_to_the_purge_horizon_are_preempted() {
    let cluster = cluster();
    let vnode = cluster.layout.range_of(cluster.layout.vnode_of(Token(1)));
    cluster.nodes[0]
        .core
        .node
        .ranges
        .apply(cluster.latest.id.paxos(), RangeEvent::HorizonInherited(vnode, Micros(5)));
    for action in [prepare(5), accept(5, 0)] {
        assert!(matches!(step(&cluster, action), Ok(PaxosResponse::Preempted(Ballot { round: 5, .. }))));
    }
    granted(&cluster, prepare(6));
}

#[test]
fn repeated_step_is_granted_and_a_preempted_one_is_not_stored() {
    let cluster = cluster();
    for action in [accept(4, 0), accept(4, 0), prepare(6)] {
        granted(&cluster, action);
    }
    assert_eq!(step(&cluster, accept(5, 0)), Ok(PaxosResponse::Preempted(ballot(6))));
    assert_eq!(granted(&cluster, PaxosAction::Read).state.proposal(), Ok(proposal(4, 0)));
}

#[test]
fn present_or_former_owner_that_has_lost_data_does_not_vote_as_a_witness() {
    for (members, read_version) in [(0..3, 2), (1..2, 3)] {
        let cluster = cluster();
        let next = Arc::new(cluster.layout.next(3, members.map(member).collect(), Vec::new()));
        cluster.set_layouts(0, &[&cluster.layout, &next], read_version);
        cluster.nodes[0].store.needs_resync.store(true, SeqCst);
        assert!(step(&cluster, prepare(5)).is_err() && !has_voted(&cluster), "reads use {read_version}");
    }
}

#[test]
fn witness_that_loses_data_during_a_step_returns_none_of_its_own() {
    let cluster = cluster();
    let without = Arc::new(cluster.layout.next(3, vec![member(1)], Vec::new()));
    let with = Arc::new(without.next(4, (0..2).map(member).collect(), Vec::new()));
    cluster.set_layouts(0, &[&without, &with], 3);
    granted(&cluster, accept(5, 0));
    // The loss comes after the read of the row, and during that of the receipts.
    let store = &cluster.nodes[0].store;
    store.read_ms.store(4, SeqCst);
    let result = interrupted(&cluster, prepare(6), async { store.needs_resync.store(true, SeqCst) });
    assert_eq!(result, Ok(PaxosResponse::Granted(PaxosVote { rows: [None].into(), ..PaxosVote::default() })));
}
