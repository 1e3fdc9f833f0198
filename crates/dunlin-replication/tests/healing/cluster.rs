//! Test cluster with real views, layouts and messages over in-memory stores; calls are delivered immediately.

use bytes::Bytes;
use dunlin_repair::Repairer;
use dunlin_repair::Responder;
use dunlin_repair::streaming::transfer::{self, TransferError, TransferProgress};
use dunlin_replication::config::ReplicationConfig;
use dunlin_replication::coordinator::Coordinator;
use dunlin_replication::core::{CoreParts, ReplicationCore};
use dunlin_replication::hints::{HintConfig, HintStore};
use dunlin_replication::message::{Envelope, ReplicaRequest, ReplicaResponse};
use dunlin_replication::replica::Replica;
use dunlin_replication::replica::store::ReplicaStore;
use dunlin_replication::view::current::Views;
use dunlin_replication::view::{View, ViewParts};
use dunlin_ring::{Layout, LayoutStamp, Member, VnodeCount};
use dunlin_testkit::fs::MemFs;
pub use dunlin_testkit::{InstantRuntime, MemoryStore, run};
use dunlin_transport::{Handler, Lane, Transport, TransportError};
use dunlin_types::ids::{Actor, ClusterId, Generation};
use dunlin_types::record::LwwRecord;
use dunlin_types::runtime::{BoxFuture, SharedRuntime};
use dunlin_types::schema::{Replication, Schema};
use dunlin_types::{
    ConflictMode, Durability, HlcClock, HostId, Key, KeyRef, KeyspaceDef, Micros, PartitionerKey, Record,
    RecordBytes, RecordValue, TableDef, TableId, Token,
};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

pub const TABLE: TableId = TableId(7);

pub type RecordPosition = (Token, Key);

/// Network that delivers calls immediately, unless the target is down.
#[derive(Default)]
pub struct InstantNetwork {
    pub replicas: Mutex<BTreeMap<SocketAddr, Replica>>,
    responders: Mutex<BTreeMap<SocketAddr, Arc<Responder>>>,
    pub down: Mutex<BTreeSet<SocketAddr>>,
    pub calls: AtomicU64,
    pub bytes: AtomicU64,
}

impl Transport for InstantTransport {
    fn call(
        &self,
        to: SocketAddr,
        lane: Lane,
        body: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Bytes, TransportError>> {
        assert_eq!(lane, Lane::Bulk);
        let net = Arc::clone(&self.net);
        Box::pin(async move {
            if net.down.lock().contains(&to) {
                return Err(TransportError::Unreachable("down".to_owned()));
            }
            net.calls.fetch_add(1, Ordering::Relaxed);
            net.bytes.fetch_add(body.len() as u64, Ordering::Relaxed);
            let replica = net.replicas.lock()[&to].clone();
            let responder = net.responders.lock()[&to].clone();
            let Envelope { from, fence, request } = Envelope::decode(&body).unwrap();
            let response = match request {
                ReplicaRequest::Scan(request) => replica.transfer_page(from, fence, request, timeout).await,
                ReplicaRequest::Repair(request) => {
                    let response =
                        responder.serve(replica.coordinator().core(), (from, fence), request).await;
                    response.unwrap_or_else(ReplicaResponse::Rejected)
                }
                request => replica.handle(Envelope { from, fence, request }, timeout).await,
            };
            Ok(response.encode())
        })
    }
    fn listen(&self, _: Arc<dyn Handler>) {}
    fn local_addr(&self) -> SocketAddr {
        self.from
    }
    fn close(&self) {}
}

pub struct InstantTransport {
    net: Arc<InstantNetwork>,
    from: SocketAddr,
}

pub struct RepairClusterNode {
    pub store: Arc<MemoryStore>,
    pub views: Arc<Views>,
    pub repairer: Arc<Repairer>,
    pub core: Arc<ReplicationCore>,
}

pub struct RepairTestCluster {
    pub net: Arc<InstantNetwork>,
    pub runtime: Arc<InstantRuntime>,
    pub nodes: Vec<RepairClusterNode>,
    pub layouts: Vec<Arc<Layout>>,
    pub schema: Arc<Schema>,
}

pub fn host(i: usize) -> HostId {
    HostId::from_words(i as u64 + 1, 0)
}

pub fn address(i: usize) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], 7000 + i as u16))
}

pub fn member(i: usize) -> Member {
    Member {
        host: host(i),
        name: format!("n{i}"),
        rack: format!("r{i}"),
        data_center: "dc1".to_owned(),
        weight: 1,
        internode: address(i),
        client: address(i),
        admin: address(i),
    }
}

pub fn schema(tables: &[TableId]) -> Arc<Schema> {
    let stamp = (Micros(1), host(0));
    let mut schema = Schema::default();
    let keyspace = KeyspaceDef {
        name: "ks".to_owned(),
        replication: Replication::Simple(3),
        sloppy_quorum: false,
        durable_writes: true,
        id: 0,
    };
    schema.set_keyspace("ks", stamp, Some(keyspace));
    for id in tables {
        let name = format!("t{id}");
        let table =
            TableDef { gc_grace_s: 0, ..TableDef::key_value(*id, "ks", &name, ConflictMode::LastWriteWins) };
        schema.set_table("ks", &name, stamp, Some(table));
    }
    Arc::new(schema)
}

/// Returns a table with a text key, for computing tokens.
pub fn text_table() -> TableDef {
    TableDef::key_value(TABLE, "ks", "t", ConflictMode::LastWriteWins)
}

impl RepairTestCluster {
    /// Creates `count` in-memory nodes, of which the first `members` are in the first layout.
    pub fn new(count: usize, members: usize) -> RepairTestCluster {
        let runtime = Arc::new(InstantRuntime::default());
        let vnodes = VnodeCount::try_from(16).unwrap();
        let initial =
            Layout::bootstrap(ClusterId([9; 16]), "test", PartitionerKey([3; 16]), vnodes, member(0));
        let layouts = vec![Arc::new(initial.next(2, (0..members).map(member).collect(), vec![]))];
        let net = Arc::new(InstantNetwork::default());
        let schema = schema(&[TABLE]);
        let nodes = (0..count).map(|i| node(i, &net, &runtime, view(i, &layouts, &schema, count))).collect();
        RepairTestCluster { net, runtime, nodes, layouts, schema }
    }

    /// Adds a second layout with all nodes, and publishes it only to the nodes in `informed`.
    pub fn grow(&mut self, informed: &[usize]) {
        let all = (0..self.nodes.len()).map(member).collect();
        self.layouts.push(Arc::new(self.layouts[0].next(3, all, vec![])));
        for &i in informed {
            self.refresh_view(i);
        }
    }

    /// Adds a competing layout with the same version as the second one, but without the last node.
    pub fn propose_again(&mut self) {
        let others = (0..self.nodes.len() - 1).map(member).collect();
        let other = Arc::new(self.layouts[0].next(self.layouts[1].version, others, vec![]));
        self.layouts.push(other);
        let mut seen = self.layouts.clone();
        seen[1..].sort_by_key(|layout| layout.digest());
        for i in 0..self.nodes.len() {
            self.nodes[i].views.set(view(i, &seen, &self.schema, self.nodes.len()));
        }
    }

    pub fn refresh_view(&self, i: usize) {
        self.nodes[i].views.set(view(i, &self.layouts, &self.schema, self.nodes.len()));
    }

    pub fn put(&self, i: usize, key: u32, written: u64) {
        let value =
            RecordValue { written: Micros(written), expires: None, data: Some(Bytes::from_static(b"value")) };
        let record = Record::Latest(LwwRecord::new(host(0), value));
        let key = Key::new(key.to_be_bytes().to_vec()).unwrap();
        let token = self.layouts[0].token(&text_table(), &key);
        run(self.nodes[i].store.merge(
            KeyRef::new(TABLE, token, &key),
            &RecordBytes::from_record(&record),
            Durability::Synced,
        ))
        .unwrap();
    }

    pub fn contents(&self, i: usize) -> BTreeMap<RecordPosition, Record> {
        self.nodes[i].store.contents(TABLE)
    }

    pub fn set_down(&self, i: usize) {
        self.net.down.lock().insert(address(i));
    }

    pub fn owners(&self, layout: usize, token: Token) -> Vec<HostId> {
        self.layouts[layout].replicas(token, &Replication::Simple(3))
    }

    /// Writes each key to two of its three owners, varying which two.
    pub fn write_at_majorities(&self, keys: u32) {
        for k in 0..keys {
            let key = Key::new(k.to_be_bytes().to_vec()).unwrap();
            let owners = self.owners(0, self.layouts[0].token(&text_table(), &key));
            for (n, owner) in owners.iter().enumerate() {
                if n != k as usize % 3 {
                    let i = (0..self.nodes.len()).find(|&i| host(i) == *owner).unwrap();
                    self.put(i, k, 1);
                }
            }
        }
    }

    /// Streams the ranges that node `i` gained in the second layout.
    pub fn sync(&self, i: usize) -> Result<TransferProgress, TransferError> {
        let wanted = LayoutStamp::of(&self.layouts[1]);
        run(transfer::sync_layout(&self.nodes[i].repairer, wanted, &BTreeSet::new(), &|_| {}))
    }

    /// Asserts that node `i` has every key of the ranges it gained, and no others.
    pub fn assert_complete(&self, i: usize, keys: u32) {
        let held = self.contents(i);
        let mut gained = 0;
        for k in 0..keys {
            let key = Key::new(k.to_be_bytes().to_vec()).unwrap();
            let token = self.layouts[0].token(&text_table(), &key);
            if self.owners(1, token).contains(&host(i)) {
                assert!(held.contains_key(&(token, key)), "key {k} is missing");
                gained += 1;
            }
        }
        assert!(gained > 0);
        assert_eq!(held.len(), gained, "only keys of gained ranges are fetched");
    }
}

pub fn view(i: usize, layouts: &[Arc<Layout>], schema: &Arc<Schema>, count: usize) -> View {
    let parts = ViewParts {
        me: host(i),
        data_center: "dc1".to_owned(),
        layouts: layouts.to_vec(),
        read_version: 2,
        schema: Arc::clone(schema),
        alive: (0..count).map(host).collect(),
        not_serving: BTreeMap::new(),
        addresses: BTreeMap::new(),
    };
    View::build(parts, None)
}

pub fn node(
    i: usize,
    net: &Arc<InstantNetwork>,
    runtime: &Arc<InstantRuntime>,
    view: View,
) -> RepairClusterNode {
    let runtime: SharedRuntime = runtime.clone();
    let store = Arc::new(MemoryStore::new(runtime.clone()));
    let views = Arc::new(Views::new(view));
    let transport = Arc::new(InstantTransport { net: Arc::clone(net), from: address(i) });
    let hints = HintStore::open(Arc::new(MemFs::new()), runtime.clone(), HintConfig::default()).unwrap();
    let core = ReplicationCore::new(CoreParts {
        ranges: Arc::default(),
        runtime,
        views: Arc::clone(&views),
        transport,
        store: store.clone(),
        clock: Arc::new(HlcClock::default()),
        actor: Actor { host: host(i), generation: Generation(1) },
        dots: Arc::new(AtomicU64::new(0)),
        config: ReplicationConfig::default(),
    });
    let repairer = Repairer::new(Arc::clone(&core), Arc::default());
    store.observe_tables(repairer.trees().clone());
    let coordinator = Coordinator::new(Arc::clone(&core), hints);
    net.responders.lock().insert(address(i), Arc::new(Responder::of(&repairer)));
    net.replicas.lock().insert(address(i), Replica::new(coordinator, Arc::default()));
    RepairClusterNode { store, views, repairer, core }
}
