//! The membership service: composes the components that keep this node's gossip state, chain and schema in sync
//! with the cluster, and starts and stops their tasks.

pub(crate) mod contacts;
pub(crate) mod gossip;
mod handler;
pub(crate) mod parts;
pub(crate) mod shared;
#[cfg(test)]
mod shared_tests;
pub(crate) mod state;
pub(crate) mod status;
pub(crate) mod time_keeper;

use crate::data_directory::ClusterFiles;
use crate::discovery::bootstrap::Bootstrap;
use crate::error::MembershipError;
use crate::layout::decider::RingDecider;
use crate::layout::streaming::RangeStreamer;
use crate::layout::topology::Topology;
use crate::layout::{catch_up, exchange, store};
use crate::message::MembershipMessage;
use crate::rollback::detector::RollbackDetector;
use crate::rollback::gate::TrafficGate;
use crate::schema::changes::SchemaChanges;
use crate::schema::distributor::SchemaDistributor;
use crate::schema::proposer::SchemaProposer;
use dunlin_gossip::key;
use dunlin_peers::node::handed_off::HandoffReport;
use dunlin_peers::view::View;
use dunlin_peers::view::current::{PeerSync, Views};
use dunlin_repair::Repairer;
use dunlin_repair::maintenance::ClusterState;
use dunlin_ring::{LayoutChain, LayoutStamp};
use dunlin_transport::Lane;
use dunlin_types::cluster_time::TimeMarks;
use dunlin_types::runtime::{BoxFuture, TaskHandle};
use dunlin_types::{ClusterError, HostId, TableId, TokenRanges};
use gossip::Gossiper;
use parking_lot::Mutex;
use parts::MembershipParts;
use shared::{MembershipCore, SyncControl};
use state::MembershipState;
use state::join_request::JoinMode;
use status::ClusterStatus;
use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;
use time_keeper::TimeKeeper;

/// Membership service of a node: maintains gossip, the token ring and the schema, and publishes snapshots of
/// them (views) for requests to use.
pub struct Membership {
    core: Arc<MembershipCore>,
    status: Arc<ClusterStatus>,
    topology: Topology,
    schema: Arc<SchemaChanges>,
    gossiper: Arc<Gossiper>,
    streamer: Arc<RangeStreamer>,
    rollback: Arc<RollbackDetector>,
    gate: Arc<TrafficGate>,
    distributor: Arc<SchemaDistributor>,
    proposer: Arc<SchemaProposer>,
    time_keeper: TimeKeeper,
    tasks: Mutex<Vec<TaskHandle>>,
}

impl Membership {
    /// Makes the saved chain and schema available to requests. Sends no messages until
    /// [`Membership::start`] is called.
    ///
    /// # Errors
    ///
    /// Fails if the files contradict `node.toml`, or if that or the schema's tables cannot be written.
    pub fn new(parts: MembershipParts, mut files: ClusterFiles) -> Result<Arc<Membership>, MembershipError> {
        files.open_tables(&parts)?;
        Ok(Arc::new_cyclic(|this| Membership::assemble(parts, files, this.clone())))
    }

    fn assemble(parts: MembershipParts, files: ClusterFiles, this: Weak<Self>) -> Self {
        let ClusterFiles { chain, acceptor } = files;
        let time_keeper = TimeKeeper::open(&parts);
        let callbacks = Arc::new(MembershipCallbacks(this));
        let core = MembershipCore::new(parts, chain, &acceptor, callbacks.clone(), callbacks);
        let status = Arc::new(ClusterStatus { core: core.clone() });
        let distributor = SchemaDistributor::new(&core, acceptor);
        let proposer = SchemaProposer::new(&core, &distributor);
        let rollback = RollbackDetector::new(&core);
        let gate = TrafficGate::new(&core, &rollback);

        Membership {
            topology: Topology { core: core.clone(), proposer: proposer.clone() },
            schema: SchemaChanges::new(&core, &proposer),
            gossiper: Arc::new(Gossiper {
                core: core.clone(),
                distributor: distributor.clone(),
                gate: gate.clone(),
                status: status.clone(),
            }),
            streamer: RangeStreamer::new(&core),
            core,
            status,
            rollback,
            gate,
            distributor,
            proposer,
            time_keeper,
            tasks: Mutex::default(),
        }
    }

    /// Starts gossip and the other background tasks. `repairer` streams data during topology changes.
    pub fn start(&self, repairer: Arc<Repairer>) {
        let _ = self.streamer.repairer.set(repairer.clone());
        let mut tasks = self.tasks.lock();
        let mut spawn = |name, task: BoxFuture<'static, ()>| tasks.push(self.core.runtime.spawn(name, task));

        spawn("gossip", Box::pin(self.gossiper.clone().gossip_loop()));
        spawn("layouts", Box::pin(exchange::broadcast_loop(self.core.clone())));
        spawn("layouts-disk", Box::pin(store::save_loop(self.core.clone())));
        spawn("revision-disk", Box::pin(self.core.clone().save_revision_loop()));
        spawn("decisions", Box::pin(RingDecider::new(&self.core, &self.proposer).run()));
        spawn("catch-up", Box::pin(catch_up::catch_up_loop(self.core.clone(), repairer)));
        spawn("runs-disk", Box::pin(self.rollback.clone().save_runs_loop()));
        spawn("seeds", Box::pin(self.gossiper.clone().resolve_seeds_loop()));
        spawn("votes", Box::pin(self.proposer.clone().resolve_undecided_votes()));
        spawn("drops", Box::pin(self.distributor.clone().resume_drops()));
        spawn("replicas", Box::pin(self.schema.clone().update_definitions_loop()));
        spawn("time", Box::pin(self.time_keeper.run(self.core.clone())));
        spawn("isolation", Box::pin(self.status.clone().log_isolation_loop()));

        if !self.core.has_cluster() {
            let bootstrap = Bootstrap { core: self.core.clone(), distributor: self.distributor.clone() };
            spawn("bootstrap", Box::pin(bootstrap.find_cluster()));
        } else if self.core.settings.join_mode == JoinMode::Bootstrap {
            tracing::warn!("--bootstrap is ignored: this node is already part of a cluster");
        }
        drop(tasks);

        // The empty update takes the steps that were already due in the saved state.
        self.core.update_state(|_| ());
    }

    /// Stops gracefully and announces the shutdown to all live peers. Later messages are rejected.
    pub async fn stop(&self) {
        self.abort();
        let (shutdown_ack, peers) = {
            let mut state = self.core.state.lock();
            (state.gossip.announce_shutdown(), state.live_members())
        };

        let body = MembershipMessage::Ack(shutdown_ack).encode();
        let lane = Lane::Gossip;
        let timeout = Duration::from_millis(500);
        let calls =
            peers.iter().map(|(_, address)| self.core.transport.call(*address, lane, body.clone(), timeout));
        futures::future::join(
            futures::future::join_all(calls),
            self.rollback.report_last_progress(&peers, timeout),
        )
        .await;
    }

    /// Stops immediately without notifying peers, as a crash would.
    pub fn abort(&self) {
        let mut state = self.core.state.lock();
        state.stopping = true;
        state.discard_draft();
        let streaming = state.syncing.take().map(|(_, task)| task);
        drop(state);
        for task in self.tasks.lock().drain(..).chain(streaming) {
            task.abort();
        }
        self.core.draft_ended.notify_waiters();
    }

    /// Returns the handle from which requests load the current snapshot of the ring, schema and peer
    /// liveness.
    pub fn views(&self) -> &Arc<Views> {
        &self.core.views
    }

    /// Calls `observer` with the current view, and with each later one before any request can see it. It runs
    /// under the membership state lock, so it must neither wait for the disk nor call membership. A node has
    /// one observer; later ones are ignored.
    pub fn observe_views(&self, observer: impl Fn(&Arc<View>) + Send + Sync + 'static) {
        self.core.set_view_observer(Box::new(observer));
    }

    /// Returns this node's host id.
    pub fn me(&self) -> HostId {
        self.core.me()
    }

    /// Returns a copy of the saved chain, or `None` if this node has no cluster yet.
    pub fn chain(&self) -> Option<LayoutChain> {
        self.core.chain()
    }

    /// Returns the interface for read-only queries about the cluster's nodes, such as liveness and clock
    /// skew.
    pub fn status(&self) -> &ClusterStatus {
        &self.status
    }

    /// Returns the interface for topology changes: join, replace, decommission, remove and abort.
    pub fn topology(&self) -> &Topology {
        &self.topology
    }

    /// Returns the entry point for schema changes.
    pub fn schema(&self) -> &SchemaChanges {
        &self.schema
    }

    /// Returns the gossip component, through which this node announces its load and CQL port.
    pub fn gossiper(&self) -> &Gossiper {
        &self.gossiper
    }

    /// Returns the component that streams the token ranges that this node gains in a topology change.
    pub fn streamer(&self) -> &RangeStreamer {
        &self.streamer
    }

    /// Returns the gate that holds back replica requests to and from a peer until both nodes have checked that
    /// neither was rolled back.
    pub fn gate(&self) -> &Arc<TrafficGate> {
        &self.gate
    }
}

impl ClusterState for Membership {
    fn has_caught_up(&self) -> bool {
        self.status().has_caught_up()
    }

    fn confirm_epoch(&self) -> BoxFuture<'_, bool> {
        Box::pin(self.proposer.rounds.confirm_epoch())
    }

    fn lacks_resync_source(&self, table: TableId, lost: &TokenRanges) -> bool {
        self.status().lacks_resync_source(table, lost)
    }

    fn save_runs(&self) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async { self.rollback.save_runs().await.map_err(io::Error::other) })
    }

    fn saved_marks(&self) -> TimeMarks {
        self.core.clocks.saved_marks()
    }

    fn announce_handoff(&self, report: HandoffReport) {
        self.core.update_state(|state| state.gossip.set(key::HANDED_OFF, report.to_string()));
    }

    fn handoff_report(&self, host: HostId) -> Option<HandoffReport> {
        self.gossiper.handoff_report(host)
    }
}

/// Callbacks from the replication layer and from [`MembershipCore`] into the components above them. The reference
/// is weak, because those components own both.
struct MembershipCallbacks(Weak<Membership>);

impl SyncControl for MembershipCallbacks {
    fn follow_chain(&self, state: &mut MembershipState) {
        if let Some(membership) = self.0.upgrade() {
            membership.streamer.follow_chain(state);
        }
    }
}

impl PeerSync for MembershipCallbacks {
    fn on_newer_layout(&self, peer: HostId, _stamp: LayoutStamp) {
        if let Some(membership) = self.0.upgrade() {
            membership.gossiper.fetch_from(peer);
        }
    }

    fn compare_schema(&self, peer: HostId) -> BoxFuture<'static, bool> {
        let distributor = self.0.upgrade().map(|membership| membership.distributor.clone());
        Box::pin(async move {
            let Some(distributor) = distributor else { return false };
            distributor.exchange_schema_with(peer).await
        })
    }

    fn create_paxos_table(&self, base: TableId) -> BoxFuture<'static, Result<(), Box<ClusterError>>> {
        let schema = self.0.upgrade().map(|membership| membership.schema.clone());
        Box::pin(async move {
            let Some(schema) = schema else { return Ok(()) };
            schema.create_paxos_table(base).await
        })
    }

    fn exchange_progress(&self, peer: HostId) -> BoxFuture<'static, bool> {
        let membership = self.0.upgrade();
        Box::pin(async move {
            let Some(Membership { core, distributor, rollback, .. }) = membership.as_deref() else {
                return false;
            };
            // Invariant D10: the schema limits what a repair allows to be purged.
            let agrees = core.state.lock().agrees_on(peer, key::SCHEMA_CHECKSUM);
            (agrees || distributor.exchange_schema_with(peer).await) && rollback.exchange_progress(peer).await
        })
    }
}
