//! Dependencies and settings of the membership service.

use crate::clocks::ClusterClock;
use crate::discovery::seeds::NameResolver;
use crate::error::MetadataError;
use crate::identity::Identity;
use crate::membership::state::join_request::JoinMode;
use crate::membership::state::lone_state::LoneStart;
use crate::rollback::runs::RunLog;
use dunlin_gossip::GossipConfig;
use dunlin_peers::readiness::Readiness;
use dunlin_peers::view::View;
use dunlin_ranges::Ranges;
use dunlin_ring::{Member, Partitioner};
use dunlin_storage::Engine;
use dunlin_storage::fs::Fs;
use dunlin_transport::Transport;
use dunlin_types::runtime::{BoxFuture, Runtime, SharedRuntime};
use dunlin_types::schema::Schema;
use dunlin_types::{HlcClock, TableDef, TableId};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// Dependencies and configuration needed to construct a [`crate::Membership`].
pub struct MembershipParts {
    /// Source of time, timers, tasks and randomness.
    pub runtime: SharedRuntime,
    /// Transport to other nodes.
    pub transport: Arc<dyn Transport>,
    /// The data directory.
    pub fs: Arc<dyn Fs>,
    /// Persistent identity of this node: host id, cluster id and generation.
    pub identity: Arc<Identity>,
    /// The node's hybrid logical clock.
    pub clock: Arc<HlcClock>,
    /// Measured wall clocks of all nodes, from which `runtime` derives its wall time.
    pub clocks: Arc<ClusterClock>,
    /// This node's configured name, location, weight and addresses, which it requests to have recorded in the
    /// ring. An empty data centre selects the one that the ring records, or else the default.
    pub member: Member,
    /// Seeds to contact for cluster discovery: host names or addresses, with ports.
    pub seeds: Vec<String>,
    /// Resolver for the seeds that are host names.
    pub resolver: Arc<dyn NameResolver>,
    /// Membership settings from the configuration.
    pub settings: MembershipSettings,
    /// Storage hook that creates and drops tables before a schema becomes visible to requests.
    pub tables: Arc<dyn SchemaSink>,
    /// Readiness state of this node. Membership updates it and gossips it to peers.
    pub readiness: Arc<Readiness>,
    /// Commit log positions that this node and its peers reached in each process run, used to detect a rollback.
    pub runs: RunLog,
    /// Storage engine, used to read the durable commit log position.
    pub engine: Arc<Engine>,
    /// Token ranges in which this node lost data that it must still refetch from other replicas.
    pub ranges: Arc<Ranges>,
}

/// Configuration of cluster membership and gossip.
#[derive(Clone, Debug)]
pub struct MembershipSettings {
    /// The cluster's name.
    pub cluster_name: String,
    /// Number of vnodes in the ring, fixed at cluster bootstrap.
    pub vnodes: u32,
    /// Partitioner of the cluster, fixed at cluster bootstrap.
    pub partitioner: Partitioner,
    /// Method by which this node enters a cluster if it is not yet in one.
    pub join_mode: JoinMode,
    /// Whether the cluster is being set up, in which case bootstrap waits only a limited time for unreachable
    /// seeds.
    pub is_new: bool,
    /// Replication factor of the default keyspace `dunlin`.
    pub default_replication_factor: u32,
    /// Whether a cluster that this node bootstraps requires logins.
    pub requires_logins: bool,
    /// Behaviour of this node if it reaches too few members after its start.
    pub lone_start: LoneStart,
    /// Interval between gossip rounds.
    pub gossip_interval: Duration,
    /// Phi value at which the failure detector marks a node as down.
    pub phi_threshold: f64,
    /// Software version, announced through gossip.
    pub version: &'static str,
    /// Newest protocol revision that this node supports. Only simulations lower it.
    pub revision: u32,
}

impl MembershipSettings {
    pub(crate) fn gossip(&self, address: SocketAddr, runtime: &dyn Runtime) -> GossipConfig {
        let mut config = GossipConfig::new(self.cluster_name.clone(), address, Vec::new());
        config.interval = self.gossip_interval;
        config.phi_threshold = self.phi_threshold;
        if runtime.buggify("small_digests") {
            // Simulates a cluster that does not fit into one gossip digest.
            config.digest_nodes_max = 4;
        }
        config
    }
}

/// Interface through which membership applies a schema to this node's storage.
pub trait SchemaSink: Send + Sync {
    /// Returns the tables in storage that `schema` has dropped, and forgets the held ranges of other unknown tables.
    fn find_dropped(&self, schema: &Schema) -> Vec<TableId>;

    /// Creates tables and their Paxos tables in storage according to their definitions. Blocks on disk I/O.
    ///
    /// # Errors
    ///
    /// Fails if the storage engine cannot create a table.
    fn create_tables(&self, tables: &[Arc<TableDef>]) -> Result<(), MetadataError>;

    /// Removes dropped tables from storage, off the node's main thread. No request may still refer to them.
    /// The snapshot taken before each drop records the cluster members in `view`.
    ///
    /// # Errors
    ///
    /// Fails if a table cannot be removed or the store is stopping.
    fn drop_tables(&self, tables: Vec<TableId>, view: &View)
    -> BoxFuture<'static, Result<(), MetadataError>>;

    /// Runs a blocking disk job off the node's main thread. Jobs run one at a time.
    ///
    /// # Errors
    ///
    /// Fails if the store cannot run the job, for example because it is stopping.
    fn run(&self, job: Box<dyn FnOnce() + Send>) -> BoxFuture<'static, Result<(), MetadataError>>;

    /// Returns the id of an orphaned table: one stored locally under a name that `schema` has never defined.
    /// Creating a table of that name again reuses the id and so recovers the data.
    fn orphaned_table(&self, schema: &Schema, keyspace: &str, name: &str) -> Option<TableId>;
}
