//! Tests of the order in which a change of the membership state becomes visible to other workers, of the
//! epoch in which a node votes, and of the detection and time of a rollback.

use crate::clocks::ClusterClock;
use crate::error::MetadataError;
use crate::identity::Identity;
use crate::membership::shared::{MembershipCore, rollback_time};
use crate::message::{HistoryMessage, MembershipMessage};
use crate::rollback::detector::RollbackDetector;
use crate::rollback::runs::{ProcessHistory, RunProgress};
use crate::schema::acceptor::{SchemaAcceptor, Vote, VoteRequest, first_round};
use crate::schema::distributor::SchemaDistributor;
use crate::schema::proposer::SchemaProposer;
use crate::{JoinMode, MembershipParts, MembershipSettings, NameResolver, RunLog, SchemaSink};
use bytes::Bytes;
use dunlin_paxos::Ballot;
use dunlin_peers::view::View;
use dunlin_ranges::{RangeStates, Ranges, StoredRanges};
use dunlin_ring::{ClusterFacts, Layout, LayoutChain, Member, Partitioner, StagedChange, VnodeCount};
use dunlin_storage::fs::{Fs, create_dirs};
use dunlin_storage::{Engine, EngineOptions};
use dunlin_testkit::fs::MemFs;
use dunlin_testkit::{InstantRuntime, run};
use dunlin_transport::{Handler, Lane, PendingResponse, Transport};
use dunlin_types::runtime::{BoxFuture, SharedRuntime};
use dunlin_types::schema::Schema;
use dunlin_types::{
    ClusterId, Generation, HostId, Micros, NotReadyReason, PartitionerKey, TableDef, TableId,
};
use parking_lot::Mutex;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// The resolver, transport and tables of a node that uses none of them, except to run disk jobs.
struct UnusedParts;

impl NameResolver for UnusedParts {
    fn addresses(&self, _: &str) -> BoxFuture<'static, std::io::Result<Vec<SocketAddr>>> {
        unreachable!()
    }
}

impl Transport for UnusedParts {
    fn call(&self, _: SocketAddr, _: Lane, _: Bytes, _: Duration) -> PendingResponse {
        unreachable!()
    }

    fn listen(&self, _: Arc<dyn Handler>) {}

    fn local_addr(&self) -> SocketAddr {
        address(1)
    }

    fn close(&self) {}
}

impl SchemaSink for UnusedParts {
    fn find_dropped(&self, _: &Schema) -> Vec<TableId> {
        unreachable!()
    }

    fn create_tables(&self, _: &[Arc<TableDef>]) -> Result<(), MetadataError> {
        unreachable!()
    }

    fn drop_tables(&self, _: Vec<TableId>, _: &View) -> BoxFuture<'static, Result<(), MetadataError>> {
        unreachable!()
    }

    fn run(&self, job: Box<dyn FnOnce() + Send>) -> BoxFuture<'static, Result<(), MetadataError>> {
        job();
        Box::pin(std::future::ready(Ok(())))
    }

    fn orphaned_table(&self, _: &Schema, _: &str, _: &str) -> Option<TableId> {
        unreachable!()
    }
}

fn address(n: u8) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, n], 7000))
}

fn member(host: HostId, n: u8) -> Member {
    let (name, rack, data_center) = (format!("n{n}"), "rack1".into(), "dc1".into());
    let [internode, client, admin] = [address(n); 3];
    Member { host, name, rack, data_center, weight: 1, internode, client, admin }
}

/// Returns the core of a node that has no cluster yet.
fn new_node() -> Arc<MembershipCore> {
    let (fs, runtime): (Arc<dyn Fs>, SharedRuntime) =
        (Arc::new(MemFs::new()), Arc::new(InstantRuntime::default()));
    let identity = Arc::new(Identity::open(fs.clone(), Path::new("data"), "test", &*runtime).unwrap());
    let engine = Arc::new(Engine::open(fs.clone(), EngineOptions::small()).unwrap());
    create_dirs(&*fs, dunlin_storage::state_file::DIR).unwrap();
    let settings = MembershipSettings {
        cluster_name: "test".into(),
        revision: dunlin_peers::message::REVISION,
        vnodes: 16,
        partitioner: Partitioner::SipHash,
        join_mode: JoinMode::Discover,
        is_new: true,
        default_replication_factor: 1,
        lone_start: Default::default(),
        requires_logins: false,
        gossip_interval: Duration::from_secs(1),
        phi_threshold: 8.0,
        version: "0",
    };
    let parts = MembershipParts {
        transport: Arc::new(UnusedParts),
        fs: fs.clone(),
        clock: Arc::default(),
        clocks: ClusterClock::new(runtime.clone(), crate::clocks::history::tests::settings()),
        member: member(identity.host(), 1),
        seeds: Vec::new(),
        resolver: Arc::new(UnusedParts),
        settings,
        tables: Arc::new(UnusedParts),
        readiness: Arc::default(),
        runs: RunLog::open(&*fs, (identity.generation(), 1), engine.recovered_end(), false).unwrap(),
        ranges: Arc::default(),
        runtime,
        identity,
        engine,
    };
    let callbacks = Arc::new(super::MembershipCallbacks(std::sync::Weak::new()));
    MembershipCore::new(parts, None, &SchemaAcceptor::open(fs).unwrap(), callbacks.clone(), callbacks)
}

/// Gives the node a ring of itself and `others`. Returns the result of `look` at the moment at which the view
/// observer was given the view with that ring.
fn observe_join<T: Send + 'static>(
    core: &Arc<MembershipCore>,
    others: &[Member],
    look: fn(&MembershipCore) -> T,
) -> T {
    let found = Arc::new(Mutex::new(None));
    let (observed, result) = (Arc::downgrade(core), found.clone());
    core.set_view_observer(Box::new(move |view| {
        if view.newest_layout().is_some() {
            *result.lock() = Some(look(&observed.upgrade().unwrap()));
        }
    }));
    let (me, vnodes) = (member(core.me(), 1), VnodeCount::try_from(16).unwrap());
    let first = Layout::bootstrap(ClusterId([1; 16]), "test", PartitionerKey([2; 16]), vnodes, me.clone());
    let layout = first.next(2, [&[me], others].concat(), Vec::new());
    core.update_state(|state| state.chain = Some(LayoutChain::bootstrap(layout)));
    found.lock().take().expect("the observer is given the view")
}

fn reasons(core: &MembershipCore) -> Vec<NotReadyReason> {
    core.readiness.reasons().into_keys().collect()
}

/// Cleanup relies on this to mark gained ranges as lost before any worker serves them.
#[test]
fn view_is_observed_before_it_is_published() {
    let (core, has_ring) = (new_node(), |core: &MembershipCore| core.views.load().newest_layout().is_some());
    assert!(!observe_join(&core, &[], has_ring));
    assert!(has_ring(&core));
}

#[test]
fn node_is_not_ready_before_its_view_is_published() {
    let core = new_node();
    assert_eq!(observe_join(&core, &[], reasons), [NotReadyReason::Joining]);
    assert_eq!(reasons(&core), []);
}

#[test]
fn node_is_not_ready_between_joining_and_starting() {
    let (core, other) = (new_node(), member(HostId([0xff; 16]), 2));
    assert_eq!(observe_join(&core, &[other], reasons), [NotReadyReason::Joining, NotReadyReason::Starting]);
    assert_eq!(reasons(&core), [NotReadyReason::Starting]);
}

#[test]
fn sole_member_is_not_ready_while_it_would_reject_reads() {
    let core = new_node();
    let rolled_back = StoredRanges { is_rolled_back: true, ..StoredRanges::default() };
    core.update_state(|state| state.ranges = Arc::new(Ranges::new(RangeStates::new(rolled_back))));
    observe_join(&core, &[], |_| ());
    assert_eq!(reasons(&core), [NotReadyReason::Starting]);
    core.update_state(|state| state.ranges = Arc::default());
    assert_eq!(reasons(&core), []);
}

/// The voters of an earlier epoch may have left the cluster, and those of a later one are unknown.
#[test]
fn node_votes_only_in_its_own_epoch() {
    let (core, from, cluster) = (new_node(), HostId([0xff; 16]), ClusterId([1; 16]));
    observe_join(&core, &[], |_| ());
    core.update_state(|state| {
        state.gossip.set_cluster(cluster);
        let chain = state.chain.as_mut().unwrap();
        chain.stage(from, from, StagedChange::Join(member(from, 2))).unwrap();
        let facts = ClusterFacts { live: [core.me(), from].into(), ..ClusterFacts::default() };
        *chain = chain.next_decision(&facts).unwrap().1;
    });
    let distributor = SchemaDistributor::new(&core, SchemaAcceptor::open(core.fs.clone()).unwrap());
    let proposer = SchemaProposer::new(&core, &distributor);
    let vote = |epoch| {
        let (ballot, base) = (Ballot { round: first_round(epoch), host: from }, Schema::default().version());
        run(proposer.rounds.vote(VoteRequest { from, cluster: Some(cluster), ballot, base, proposal: None }))
    };
    assert!(matches!(vote(0), Ok((Vote::LaterEpoch, false))));
    assert!(vote(2).unwrap_err().to_string().contains("has not saved the latest ring"));
    assert!(matches!(vote(1), Ok((Vote::Promised { .. }, false))));
}

#[test]
fn log_positions_of_a_departed_node_are_forgotten() {
    let (core, cluster) = (new_node(), ClusterId([1; 16]));
    let [peer, departed] = [HostId([0xfe; 16]), HostId([0xff; 16])];
    observe_join(&core, &[member(peer, 2)], |_| ());
    let detector = RollbackDetector::new(&core);
    let report = RunProgress { generation: 1, nonce: 1, position: 1 };
    detector.handle_progress("n2", peer, report).unwrap();
    detector.handle_progress("n3", departed, report).unwrap();
    core.update_state(|state| {
        state.gossip.set_cluster(cluster);
        state.chain.as_mut().unwrap().stage(peer, departed, StagedChange::Remove).unwrap();
    });
    run(detector.save_runs()).unwrap();

    let history = ProcessHistory::default();
    let request = HistoryMessage { from: peer, cluster: Some(cluster), history, reports: Vec::new() };
    let Ok(MembershipMessage::History(response)) = detector.handle_history("n2", &request) else {
        panic!("the handshake has failed");
    };
    assert_eq!(response.reports, [(peer, vec![report])]);
}

#[test]
fn rollback_is_dated_by_the_start_unless_the_process_may_be_older() {
    let time =
        |known| rollback_time(Generation(known), Generation(5), Micros(900), Duration::from_micros(200));
    assert_eq!([4, 5, 6].map(time), [Micros(700), Micros(900), Micros(900)]);
}
