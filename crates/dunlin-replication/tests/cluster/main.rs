//! Integration tests of coordinator and replica: a few nodes with in-memory stores, running in virtual time.

#![allow(missing_docs, clippy::unwrap_used, reason = "test code needs no API docs and may unwrap")]

mod acceptor;
mod alter;
mod batch_log;
mod cas;
mod cas_faults;
mod cas_statement;
mod cold_records;
mod dedup;
mod fold;
mod get;
mod handoff;
mod hints;
mod index_scan;
mod layouts;
mod lists;
mod mutations;
mod net;
mod obsolete_tombstones;
mod overload;
mod preemption;
mod put;
mod scan;
mod serving;
mod sim;
mod sloppy;
mod watch;
mod watch_resets;
mod watcher;
mod wide_table;
mod without_context;

use bytes::Bytes;
use dunlin_cas::Proposer;
use dunlin_repair::{Repairer, Responder};
use dunlin_replication::config::ReplicationConfig;
use dunlin_replication::coordinator::{Coordinator, GetRequest, PutOutcome, PutRequest};
use dunlin_replication::core::{CoreParts, ReplicationCore};
use dunlin_replication::hints::{HintConfig, HintStore};
use dunlin_replication::message::{Envelope, ReplicaRequest, ReplicaResponse};
use dunlin_replication::readiness::Readiness;
use dunlin_replication::replica::{Replica, StartedRequest};
use dunlin_replication::view::current::{PeerSync, Views};
use dunlin_replication::view::{View, ViewParts};
use dunlin_ring::LayoutStamp;
use dunlin_ring::{Layout, Member, VnodeCount};
use dunlin_testkit::MemoryStore;
use dunlin_testkit::fs::MemFs;
use dunlin_transport::{Handler, Incoming, Transport};
use dunlin_types::mutation::{Change, ChangeKind, Mutation};
use dunlin_types::record::Origin;
use dunlin_types::record::row::Row;
use dunlin_types::runtime::{BoxFuture, Clock, SharedRuntime};
use dunlin_types::schema::ConflictMode;
use dunlin_types::schema::{ColumnKind, ColumnType, Columns, Replication, Schema};
use dunlin_types::{
    Actor, ClusterError, ClusterId, Consistency, Context, Durability, Generation, HlcClock, HostId, Key,
    KeyspaceDef, Micros, PartitionerKey, Record, TableDef, TableId,
};
use dunlin_watch::{WatchCoordinator, WatchReplica};
use net::{FaultyNetwork, FaultyTransport, LinkState};
use sim::{NodeRuntime, VirtualTimeExecutor};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};
use std::time::Duration;

pub struct TestClusterNode {
    pub host: HostId,
    pub address: SocketAddr,
    pub store: Arc<MemoryStore>,
    pub coordinator: Coordinator,
    pub proposer: Arc<Proposer>,
    pub watch: WatchCoordinator,
    pub handler: Arc<ReplicaHandler>,
    pub views: Arc<Views>,
    pub hints: Arc<HintStore>,
    pub core: Arc<ReplicationCore>,
    pub repairer: Arc<Repairer>,
    /// Record of this node's layout reports and schema exchanges.
    pub peer_sync: Arc<RecordingPeerSync>,
    pub readiness: Arc<Readiness>,
}

/// Test double that records reported layouts and simulates schema exchanges.
#[derive(Default)]
pub struct RecordingPeerSync {
    pub layouts: Mutex<Vec<(HostId, LayoutStamp)>>,
    /// Peers with which a schema exchange was attempted.
    pub schema_exchanges: Mutex<Vec<HostId>>,
    /// Callback that publishes the schema resulting from an exchange; `None` makes exchanges fail.
    pub publish_schema: Mutex<Option<Box<dyn Fn() + Send>>>,
}

impl PeerSync for RecordingPeerSync {
    fn on_newer_layout(&self, peer: HostId, stamp: LayoutStamp) {
        self.layouts.lock().unwrap().push((peer, stamp));
    }

    fn compare_schema(&self, peer: HostId) -> BoxFuture<'static, bool> {
        self.schema_exchanges.lock().unwrap().push(peer);
        let publish_schema = self.publish_schema.lock().unwrap();
        publish_schema.iter().for_each(|publish| publish());
        Box::pin(std::future::ready(publish_schema.is_some()))
    }
}

pub struct RequestTestCluster {
    pub sim: Arc<VirtualTimeExecutor>,
    pub net: Arc<FaultyNetwork>,
    pub nodes: Vec<TestClusterNode>,
    pub layout: Arc<Layout>,
    pub schema: Arc<Schema>,
    pub siblings: Arc<TableDef>,
    pub latest: Arc<TableDef>,
    /// A siblings table with two value columns.
    pub rows: Arc<TableDef>,
}

/// Passes each request to its receiver, as a node does.
pub struct ReplicaHandler {
    replica: Replica,
    proposer: Arc<Proposer>,
    watch: Arc<WatchReplica>,
    repair: Responder,
}

impl ReplicaHandler {
    pub async fn dispatch(&self, envelope: Envelope, timeout: Duration) -> ReplicaResponse {
        let ReplicaHandler { replica, proposer, watch, repair } = self;
        let core = replica.coordinator().core();
        let sender = (envelope.from, envelope.fence);
        replica.resolve_tables(&envelope, timeout).await;
        let started = StartedRequest::Other(match envelope.request {
            ReplicaRequest::Paxos(request) => Box::pin(async move {
                replica.check_serving()?;
                let vote =
                    dunlin_cas::acceptor::serve(core, sender, &request, core.runtime.mono().after(timeout));
                Ok(ReplicaResponse::Paxos(Box::new(vote.await?)))
            }),
            ReplicaRequest::Propose(request) => Box::pin(async move {
                replica.check_serving()?;
                proposer
                    .serve(request, sender, replica.forwarded_deadline(timeout))
                    .await
                    .map(ReplicaResponse::Proposed)
            }),
            ReplicaRequest::Watch(call) => Box::pin(async move {
                let reply = watch.serve(sender, *call, replica.check_serving().is_ok(), timeout).await?;
                Ok(ReplicaResponse::Watch(Box::new(reply)))
            }),
            ReplicaRequest::Repair(request) => Box::pin(repair.serve(core, sender, request)),
            _ => return replica.finish(replica.start(envelope, timeout)).await,
        });
        replica.finish(started).await
    }
}

impl Handler for ReplicaHandler {
    fn handle(self: Arc<Self>, incoming: Incoming) -> BoxFuture<'static, Bytes> {
        Box::pin(async move {
            self.dispatch(Envelope::decode(&incoming.body).unwrap(), incoming.timeout).await.encode()
        })
    }
}

pub fn host(index: usize) -> HostId {
    HostId([index as u8 + 1; 16])
}

pub fn key(name: &str) -> Key {
    Key::new(name.to_owned()).unwrap()
}

pub fn member(index: usize) -> Member {
    member_in("dc", index)
}

pub fn member_in(data_center: &str, index: usize) -> Member {
    let address = SocketAddr::from(([127, 0, 0, 1], 1000 + index as u16));
    Member {
        host: host(index),
        name: format!("n{index}"),
        rack: "r".into(),
        data_center: data_center.into(),
        weight: 1,
        internode: address,
        client: address,
        admin: address,
    }
}

pub fn table(id: u64, conflicts: ConflictMode) -> TableDef {
    TableDef::key_value(TableId(id), "ks", &format!("t{id}"), conflicts)
}

/// Returns a table with a text key, for computing tokens.
pub fn text_table() -> TableDef {
    table(1, ConflictMode::Siblings)
}

impl RequestTestCluster {
    /// Creates a cluster of `nodes` members of one layout, all up.
    pub fn new(nodes: usize, factor: u32) -> RequestTestCluster {
        RequestTestCluster::with_joiners(nodes, nodes, factor)
    }

    /// Like [`new`](Self::new), with additional nodes that are not members yet.
    pub fn with_joiners(members: usize, nodes: usize, factor: u32) -> RequestTestCluster {
        RequestTestCluster::build(
            (0..members).map(member).collect(),
            nodes,
            Replication::Simple(factor),
            false,
        )
    }

    /// Like [`new`](Self::new), with a keyspace that uses sloppy quorums.
    pub fn sloppy(nodes: usize, factor: u32) -> RequestTestCluster {
        RequestTestCluster::build((0..nodes).map(member).collect(), nodes, Replication::Simple(factor), true)
    }

    /// Creates one member per entry of `centers`, with replication factor `factor` in each data centre.
    pub fn in_centers(centers: &[&str], factor: u32) -> RequestTestCluster {
        RequestTestCluster::over_centers(centers, factor, false)
    }

    /// Like [`in_centers`](Self::in_centers), optionally with sloppy quorums.
    pub fn over_centers(centers: &[&str], factor: u32, sloppy: bool) -> RequestTestCluster {
        let members: Vec<Member> =
            centers.iter().enumerate().map(|(index, center)| member_in(center, index)).collect();
        let factors = centers.iter().map(|center| ((*center).to_owned(), factor)).collect();
        RequestTestCluster::build(members, centers.len(), Replication::NetworkTopology(factors), sloppy)
    }

    fn build(
        members: Vec<Member>,
        nodes: usize,
        replication: Replication,
        sloppy_quorum: bool,
    ) -> RequestTestCluster {
        let sim = Arc::new(VirtualTimeExecutor::default());
        let net = Arc::new(FaultyNetwork::default());
        let initial = Layout::bootstrap(
            ClusterId([7; 16]),
            "test",
            PartitionerKey([3; 16]),
            VnodeCount::try_from(16).unwrap(),
            members[0].clone(),
        );
        let layout = Arc::new(initial.next(2, members, Vec::new()));
        let mut schema = Schema::default();
        let keyspace =
            KeyspaceDef { name: "ks".into(), replication, sloppy_quorum, durable_writes: true, id: 0 };
        let stamp = (Micros(1), host(0));
        schema.set_keyspace("ks", stamp, Some(keyspace));
        schema.set_table("ks", "t1", stamp, Some(table(1, ConflictMode::Siblings)));
        schema.set_table("ks", "t2", stamp, Some(table(2, ConflictMode::LastWriteWins)));
        let columns =
            [("k", ColumnKind::PartitionKey), ("a", ColumnKind::Regular), ("b", ColumnKind::Regular)];
        let columns = Columns::new(columns.map(|(name, kind)| (name, ColumnType::Text, kind))).unwrap();
        let rows = TableDef::new(TableId(3), "ks", "t3", columns, ConflictMode::Siblings);
        schema.set_table("ks", "t3", stamp, Some(rows));
        let schema = Arc::new(schema);
        let rows = Arc::clone(schema.shared_table("ks", "t3").unwrap());
        let siblings = Arc::clone(schema.shared_table("ks", "t1").unwrap());
        let latest = Arc::clone(schema.shared_table("ks", "t2").unwrap());
        let mut cluster =
            RequestTestCluster { sim, net, nodes: Vec::new(), layout, schema, siblings, latest, rows };
        for index in 0..nodes {
            let fs = Arc::new(MemFs::new());
            let node = cluster.make_node(index, fs);
            cluster.nodes.push(node);
        }
        cluster
    }

    /// Creates a new incarnation of node `index` with an empty disk, as after a crash that lost its data.
    pub fn make_incarnation(&self, index: usize, generation: Generation) -> TestClusterNode {
        self.make(index, Arc::new(MemFs::new()), generation)
    }

    fn make_node(&self, index: usize, fs: Arc<MemFs>) -> TestClusterNode {
        self.make(index, fs, Generation(1))
    }

    fn make(&self, index: usize, fs: Arc<MemFs>, generation: Generation) -> TestClusterNode {
        let runtime: SharedRuntime = Arc::new(NodeRuntime(Arc::clone(&self.sim)));
        let address = member(index).internode;
        let port =
            Arc::new(FaultyTransport { net: Arc::clone(&self.net), runtime: Arc::clone(&runtime), address });
        let store = Arc::new(MemoryStore::new(Arc::clone(&runtime)));
        let hints = HintStore::open(fs, Arc::clone(&runtime), HintConfig::default()).unwrap();
        let views = Arc::new(Views::new(View::build(self.parts(index, &[]), None)));
        let peer_sync = Arc::new(RecordingPeerSync::default());
        views.set_peer_sync(peer_sync.clone());
        let core = ReplicationCore::new(CoreParts {
            ranges: Arc::default(),
            runtime,
            views: Arc::clone(&views),
            transport: port.clone(),
            store: store.clone(),
            clock: Arc::new(HlcClock::default()),
            actor: Actor { host: host(index), generation },
            dots: Arc::new(AtomicU64::new(0)),
            config: ReplicationConfig::default(),
        });
        let repairer = Repairer::new(Arc::clone(&core), Arc::default());
        store.observe_tables(repairer.trees().clone());
        let coordinator = Coordinator::new(Arc::clone(&core), Arc::clone(&hints));
        let readiness = Arc::new(Readiness::default());
        let proposer = Proposer::new(coordinator.clone(), Arc::new(cas_statement::NumberEvaluator));
        let watch = WatchCoordinator::new(coordinator.clone());
        let handler = Arc::new(ReplicaHandler {
            replica: Replica::new(coordinator.clone(), readiness.clone()),
            proposer: proposer.clone(),
            watch: watch.replica.clone(),
            repair: Responder::of(&repairer),
        });
        port.listen(handler.clone());
        TestClusterNode {
            host: host(index),
            address,
            store,
            coordinator,
            proposer,
            watch,
            handler,
            views,
            hints,
            core,
            repairer,
            peer_sync,
            readiness,
        }
    }

    fn parts(&self, index: usize, down: &[usize]) -> ViewParts {
        ViewParts {
            me: host(index),
            data_center: self
                .layout
                .member(host(index))
                .map_or_else(|| "dc".to_owned(), |m| m.data_center.clone()),
            layouts: vec![Arc::clone(&self.layout)],
            read_version: self.layout.version,
            schema: Arc::clone(&self.schema),
            alive: (0..16).filter(|i| !down.contains(i)).map(host).collect::<BTreeSet<_>>(),
            not_serving: BTreeMap::new(),
            addresses: BTreeMap::new(),
        }
    }

    /// Marks the given nodes as down, and all others as up, in the view of node `index`.
    pub fn mark_down(&self, index: usize, down: &[usize]) {
        let views = &self.nodes[index].views;
        let view = View::build(self.parts(index, down), Some(&views.load()));
        views.set(view);
    }

    /// Removes a table from the schema of node `index`, as if it had been dropped or had not arrived yet.
    pub fn drop_table(&self, index: usize, table: &TableDef) {
        let views = &self.nodes[index].views;
        let mut schema = Schema::clone(&self.schema);
        schema.set_table(&table.keyspace, &table.name, (Micros(2), host(0)), None);
        let parts = ViewParts { schema: Arc::new(schema), ..self.parts(index, &[]) };
        views.set(View::build(parts, Some(&views.load())));
    }

    /// Sets the active layouts and the read layout of node `index`.
    pub fn set_layouts(&self, index: usize, layouts: &[&Arc<Layout>], read_version: u64) {
        let views = &self.nodes[index].views;
        let mut parts = self.parts(index, &[]);
        parts.layouts = layouts.iter().map(|l| Arc::clone(l)).collect();
        parts.read_version = read_version;
        views.set(View::build(parts, Some(&views.load())));
    }

    pub fn link(&self, to: usize, link: LinkState) {
        self.net.set(self.nodes[to].address, link);
    }

    /// Finds a key whose replicas include all of the given nodes.
    pub fn key_at(&self, layout: &Layout, factor: u32, wanted: &[usize]) -> Key {
        let wanted: Vec<HostId> = wanted.iter().map(|i| host(*i)).collect();
        let found = (0..100_000).map(|i| key(&format!("k{i}"))).find(|key| {
            let replicas = layout.replicas(layout.token(&text_table(), key), &Replication::Simple(factor));
            replicas.len() >= wanted.len() && wanted.iter().all(|h| replicas.contains(h))
        });
        found.expect("some key has these replicas")
    }

    /// Finds a key that `node` is a replica of.
    pub fn key_owned_by(&self, node: usize) -> Key {
        let view = self.nodes[0].views.load();
        let table = view.table(self.siblings.id).unwrap();
        let mut keys = (0..100_000).map(|i| key(&format!("k{i}")));
        keys.find(|key| view.owns(table, self.layout.token(&text_table(), key), host(node)))
            .expect("the node owns at least one key")
    }

    /// Writes through `node`. The boxed return type also checks that the future is `Send`.
    pub fn put(
        &self,
        node: usize,
        request: PutRequest,
    ) -> BoxFuture<'_, Result<PutOutcome, Box<ClusterError>>> {
        Box::pin(async move { self.nodes[node].coordinator.put(&request).await })
    }

    pub fn write(&self, key: &Key, value: &str, level: Consistency) -> PutRequest {
        PutRequest {
            table: Arc::clone(&self.siblings),
            mutation: Mutation::single(key.clone(), insert(value.to_owned().into()).into()),
            request_id: None,
            consistency: level,
            timeout: Duration::from_millis(500),
            durability: Durability::Synced,
        }
    }

    /// Returns a write with an empty context, which is sent to the replicas without reading them first.
    pub fn blind_write(&self, key: &Key, value: &str, level: Consistency) -> PutRequest {
        self.write(key, value, level).with_context(Some(Context::new()))
    }

    pub fn read(&self, key: &Key, level: Consistency) -> GetRequest {
        GetRequest {
            slice: None,
            table: Arc::clone(&self.siblings),
            key: key.clone(),
            consistency: level,
            timeout: Duration::from_millis(500),
            after: None,
        }
    }

    pub fn get(
        &self,
        node: usize,
        request: GetRequest,
    ) -> BoxFuture<'_, Result<Option<Record>, Box<ClusterError>>> {
        Box::pin(async move {
            Ok(self.nodes[node].coordinator.get(&request).await?.map(|found| found.decode().unwrap()))
        })
    }

    /// Reads a key through `node`, and returns the visible values, sorted.
    pub async fn values(&self, node: usize, key: &Key, level: Consistency) -> Vec<String> {
        visible_values(self.get(node, self.read(key, level)).await.unwrap())
    }

    /// Returns the visible values in one node's local store, sorted.
    pub fn stored_values(&self, node: usize, key: &Key) -> Vec<String> {
        visible_values(self.nodes[node].store.peek(key))
    }

    pub async fn pause(&self, ms: u64) {
        self.nodes[0].core.runtime.sleep(Duration::from_millis(ms)).await;
    }

    pub fn wall(&self) -> Micros {
        NodeRuntime(Arc::clone(&self.sim)).wall()
    }
}

pub fn visible_values(record: Option<Record>) -> Vec<String> {
    let Some(record) = record else { return Vec::new() };
    let visible = record.visible(Micros(1_700_000_000_000_000));
    let rows = visible.iter().map(|value| Row::decode(Origin::Client, value).unwrap());
    let cells = rows.map(|row| row.find(1, &[]).unwrap().data.clone().unwrap());
    let mut values: Vec<String> = cells.map(|data| String::from_utf8(data.to_vec()).unwrap()).collect();
    values.sort();
    values.dedup();
    values
}

/// Returns the causal context of a write's outcome.
pub fn context(outcome: PutOutcome) -> Context {
    outcome.context.expect("a write of a siblings table returns a context")
}

/// Returns the insertion of a value into a table with one value column.
pub fn insert(value: Bytes) -> ChangeKind {
    ChangeKind::Write {
        row: Bytes::new(),
        cells: [(0, Some(Bytes::new())), (1, Some(value))].into(),
        elements: Vec::new(),
    }
}

/// Access to the first change of a write.
pub trait EditWrite: Sized {
    fn change(&mut self) -> &mut Change;

    fn with_context(mut self, context: Option<Context>) -> Self {
        self.change().context = context;
        self
    }
}

impl EditWrite for PutRequest {
    fn change(&mut self) -> &mut Change {
        &mut self.mutation.changes[0]
    }
}
