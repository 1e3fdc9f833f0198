//! A cluster with one keyspace and three tables, and short forms of its requests.

use crate::network::{RecordingNetwork, VirtualTime};
use crate::node::TestClusterNode;
use bytes::Bytes;
use dunlin_peers::view::{View, ViewParts};
use dunlin_replication::coordinator::{GetRequest, PutOutcome, PutRequest};
use dunlin_ring::{Layout, Member, MissedTransfers, VnodeCount};
use dunlin_testkit::executor::{DRIVER, WALL_START_MICROS};
use dunlin_testkit::fs::MemFs;
use dunlin_testkit::network::LinkState;
use dunlin_types::mutation::{Change, ChangeKind, Mutation};
use dunlin_types::record::Origin;
use dunlin_types::record::row::Row;
use dunlin_types::runtime::BoxFuture;
use dunlin_types::schema::{ColumnKind, ColumnType, Columns, ConflictMode, Replication, Schema};
use dunlin_types::time::MILLISECOND;
use dunlin_types::{
    ClusterError, ClusterId, Consistency, Context, Durability, Generation, HostId, Key, KeyspaceDef, Micros,
    PartitionerKey, Record, TableDef, TableId, TokenRange,
};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// A few nodes between which each message takes a millisecond.
pub struct RequestTestCluster {
    /// The time of all nodes.
    pub sim: VirtualTime,
    /// The network between them.
    pub net: Arc<RecordingNetwork>,
    /// The nodes, the members first.
    pub nodes: Vec<TestClusterNode>,
    /// The layout with which the nodes start.
    pub layout: Arc<Layout>,
    /// The schema of the views that the cluster builds.
    pub schema: Arc<Schema>,
    /// A siblings table with one value column.
    pub siblings: Arc<TableDef>,
    /// A last-write-wins table with one value column.
    pub latest: Arc<TableDef>,
    /// A siblings table with two value columns.
    pub rows: Arc<TableDef>,
}

/// Returns the host id of the node with this index.
pub fn host(index: usize) -> HostId {
    HostId([index as u8 + 1; 16])
}

/// Returns the key with this text.
pub fn key(name: &str) -> Key {
    Key::new(name.to_owned()).unwrap()
}

/// Returns the node with this index as a member of the only data centre.
pub fn member(index: usize) -> Member {
    member_in("dc", index)
}

/// Returns the node with this index as a member of a data centre.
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

/// Returns a table of the keyspace `ks` with one value column.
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

    /// Creates `nodes` nodes, of which the first are the given members.
    pub fn build(
        members: Vec<Member>,
        nodes: usize,
        replication: Replication,
        sloppy_quorum: bool,
    ) -> RequestTestCluster {
        let sim = VirtualTime::default();
        let net = RecordingNetwork::new(&sim, MILLISECOND);
        let initial = Layout::bootstrap(
            ClusterId([7; 16]),
            "test",
            PartitionerKey([3; 16]),
            VnodeCount::try_from(16).unwrap(),
            members[0].clone(),
        );
        let layout = Arc::new(initial.next(2, members, Vec::new()));
        let mut schema = Schema::default();
        let keyspace = KeyspaceDef {
            name: "ks".into(),
            replication,
            sloppy_quorum,
            was_sloppy: false,
            durable_writes: true,
            id: 0,
        };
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
            let node = cluster.make_incarnation(index, Generation(1));
            cluster.nodes.push(node);
        }
        cluster
    }

    /// Creates a new incarnation of node `index` with an empty disk, as after a crash that lost its data.
    pub fn make_incarnation(&self, index: usize, generation: Generation) -> TestClusterNode {
        self.make(index, Arc::new(MemFs::new()), generation)
    }

    /// Creates node `index` again, with an empty store and with its hints and batch log on `fs`.
    pub fn make_node(&self, index: usize, fs: Arc<MemFs>) -> TestClusterNode {
        self.make(index, fs, Generation(1))
    }

    /// Like [`make_node`](Self::make_node), in the given generation.
    pub fn make(&self, index: usize, fs: Arc<MemFs>, generation: Generation) -> TestClusterNode {
        let view = View::build(self.parts(index, &[]), None);
        TestClusterNode::start(&self.net, member(index).internode, view, fs, generation)
    }

    /// Returns the parts of a view of node `index` in which the given nodes are down.
    pub fn parts(&self, index: usize, down: &[usize]) -> ViewParts {
        ViewParts {
            me: host(index),
            data_center: self
                .layout
                .member(host(index))
                .map_or_else(|| "dc".to_owned(), |m| m.data_center.clone()),
            layouts: vec![Arc::clone(&self.layout)],
            read_version: self.layout.version,
            missed: Default::default(),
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

    /// Makes node `index` await the handover of all tokens from `former`, which was absent when it lost them.
    pub fn await_handover(&self, index: usize, former: usize) {
        let views = &self.nodes[index].views;
        let mut missed = MissedTransfers::default();
        for keyspace in self.schema.keyspaces() {
            missed.handovers.entry(host(former)).or_default().add(1, keyspace, vec![TokenRange::ALL]);
        }
        let parts = ViewParts { missed: Arc::new(missed), ..self.parts(index, &[]) };
        views.set(View::build(parts, Some(&views.load())));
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

    /// Sets what happens to further calls to node `to`.
    pub fn link(&self, to: usize, link: LinkState) {
        self.net.set(self.nodes[to].address, link);
    }

    /// Returns the index of the node at `address`.
    pub fn node_at(&self, address: SocketAddr) -> Option<usize> {
        self.nodes.iter().position(|node| node.address == address)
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

    /// Returns a write of `value` to the siblings table, without a context.
    pub fn write(&self, key: &Key, value: &str, level: Consistency) -> PutRequest {
        PutRequest {
            table: Arc::clone(&self.siblings),
            mutation: Mutation {
                partition: key.clone(),
                changes: [Change::from(insert(value.to_owned().into()))].into(),
            },
            request_id: None,
            consistency: level,
            timeout: Duration::from_millis(500),
            durability: Durability::Synced,
            is_strict: false,
        }
    }

    /// Returns a write with an empty context, which is sent to the replicas without reading them first.
    pub fn blind_write(&self, key: &Key, value: &str, level: Consistency) -> PutRequest {
        self.write(key, value, level).with_context(Some(Context::new()))
    }

    /// Returns a read of the siblings table.
    pub fn read(&self, key: &Key, level: Consistency) -> GetRequest {
        GetRequest {
            slice: None,
            table: Arc::clone(&self.siblings),
            key: key.clone(),
            consistency: level,
            timeout: Duration::from_millis(500),
            after: None,
            is_strict: false,
        }
    }

    /// Reads through `node`.
    pub fn get(
        &self,
        node: usize,
        request: GetRequest,
    ) -> BoxFuture<'_, Result<Option<Record>, Box<ClusterError>>> {
        Box::pin(async move {
            Ok(self.nodes[node].coordinator.get(&request).await?.record.map(|found| found.decode().unwrap()))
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

    /// Waits for `ms` milliseconds.
    pub async fn pause(&self, ms: u64) {
        self.nodes[0].core.runtime.sleep(Duration::from_millis(ms)).await;
    }

    /// Returns the wall time of all nodes.
    pub fn wall(&self) -> Micros {
        Micros(self.sim.wall_micros(DRIVER))
    }
}

/// Returns the visible values of a record of a table with one value column, sorted.
pub fn visible_values(record: Option<Record>) -> Vec<String> {
    let Some(record) = record else { return Vec::new() };
    let visible = record.visible(Micros(WALL_START_MICROS));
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
    /// Returns the first change.
    fn change(&mut self) -> &mut Change;

    /// Sets the context of the first change.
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
