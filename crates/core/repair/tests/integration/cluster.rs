//! Test cluster with real views, layouts and messages; a message takes no time.

use bytes::Bytes;
use dunlin_peers::core::ReplicationCore;
use dunlin_peers::message::repair::RepairRequest;
use dunlin_peers::message::stream::{StreamAction, StreamRequest, StreamResponse};
use dunlin_peers::message::{ReplicaRejection, ReplicaResponse};
use dunlin_peers::view::current::Views;
use dunlin_peers::view::{View, ViewParts};
use dunlin_repair::Repairer;
use dunlin_repair::Responder;
use dunlin_repair::merkle::tree_cache::TreeCache;
use dunlin_repair::streaming::source;
use dunlin_repair::streaming::transfer::{self, TransferError, TransferProgress};
use dunlin_replication::hints::HintStore;
use dunlin_replication::replica::receivers::{ReceivedCall, RequestReceiver, Serving};
use dunlin_ring::{Layout, LayoutStamp, Member, VnodeCount};
use dunlin_testcluster::{FaultyStore, RecordingNetwork, ReplicaHandler, TestClusterNode, VirtualTime};
use dunlin_testkit::fs::MemFs;
use dunlin_testkit::network::LinkState;
use dunlin_types::ids::{ClusterId, Generation};
use dunlin_types::record::LwwRecord;
use dunlin_types::schema::{Replication, Schema};
use dunlin_types::{
    ConflictMode, HostId, Key, KeyRef, KeyspaceDef, Micros, PartitionerKey, Record, RecordValue, TableDef,
    TableId, Token,
};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

pub const TABLE: TableId = TableId(7);

pub type RecordPosition = (Token, Key);

pub struct RepairClusterNode {
    pub store: Arc<FaultyStore>,
    pub views: Arc<Views>,
    pub repairer: Arc<Repairer>,
    pub core: Arc<ReplicationCore>,
    pub handler: Arc<ReplicaHandler>,
    pub hints: Arc<HintStore>,
    /// If set, the request that ends an exchange reaches another responder than the earlier ones, as after a restart.
    pub restarts: Arc<AtomicBool>,
    pub source_faults: Arc<SourceFaults>,
}

/// Faults of a node as the source of blocks or roots.
pub struct SourceFaults {
    /// First token of the requests that it rejects.
    pub fails_from: AtomicU64,
    pub corrupts_pages: AtomicBool,
    /// Runs before it reads its next page.
    pub before_page: Mutex<Option<Box<dyn FnOnce() + Send>>>,
    /// A node whose repair requests it rejects.
    pub cut_from: OnceLock<HostId>,
    /// If set, it compares only the first root of each request, as if the ranges were large, and counts the others here.
    pub skipped_roots: OnceLock<AtomicU64>,
}

impl SourceFaults {
    async fn serve(
        &self,
        repairer: &Repairer,
        request: StreamRequest,
    ) -> Result<ReplicaResponse, ReplicaRejection> {
        if let StreamAction::Blocks { range, .. } = request.action
            && range.first.0 >= self.fails_from.load(Ordering::Relaxed)
        {
            return Err(ReplicaRejection::Failed("test".to_owned()));
        }
        if matches!(request.action, StreamAction::Blocks { .. })
            && let Some(hook) = self.before_page.lock().take()
        {
            hook();
        }
        let mut response = source::serve(repairer, request).await?;
        if let ReplicaResponse::Stream(response) = &mut response
            && let StreamResponse::Blocks(page) = &mut **response
            && self.corrupts_pages.load(Ordering::Relaxed)
        {
            let mut blocks = page.blocks.to_vec();
            if let Some(last) = blocks.last_mut() {
                *last ^= 1;
            }
            page.blocks = blocks.into();
        }
        Ok(response)
    }
}

pub struct RepairTestCluster {
    pub sim: VirtualTime,
    pub net: Arc<RecordingNetwork>,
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
    schema_with(tables, ConflictMode::LastWriteWins)
}

pub fn schema_with(tables: &[TableId], conflicts: ConflictMode) -> Arc<Schema> {
    let stamp = (Micros(1), host(0));
    let mut schema = Schema::default();
    let keyspace = KeyspaceDef {
        name: "ks".to_owned(),
        replication: Replication::Simple(3),
        sloppy_quorum: false,
        was_sloppy: false,
        durable_writes: true,
        id: 0,
    };
    schema.set_keyspace("ks", stamp, Some(keyspace));
    for id in tables {
        let name = format!("t{id}");
        let table = TableDef { gc_grace_s: 0, ..TableDef::key_value(*id, "ks", &name, conflicts) };
        schema.set_table("ks", &name, stamp, Some(table));
    }
    Arc::new(schema)
}

/// Returns a table with a text key, for computing tokens.
pub fn text_table() -> TableDef {
    TableDef::key_value(TABLE, "ks", "t", ConflictMode::LastWriteWins)
}

pub fn put(store: &FaultyStore, layout: &Layout, key: u32, written: u64) {
    let value =
        RecordValue { written: Micros(written), expires: None, data: Some(Bytes::from_static(b"value")) };
    let record = Record::Latest(LwwRecord::new(host(0), value));
    let key = Key::new(key.to_be_bytes().to_vec()).unwrap();
    store.load(KeyRef::new(TABLE, layout.token(&text_table(), &key), &key), &record);
}

impl RepairTestCluster {
    /// Creates `count` in-memory nodes, of which the first `members` are in the first layout.
    pub fn new(count: usize, members: usize) -> RepairTestCluster {
        RepairTestCluster::with_leaves(count, members, 1 << 20)
    }

    /// Like [`RepairTestCluster::new`], for nodes that cache at most `leaves_max` Merkle leaves.
    pub fn with_leaves(count: usize, members: usize, leaves_max: usize) -> RepairTestCluster {
        let sim = VirtualTime::default();
        let vnodes = VnodeCount::try_from(16).unwrap();
        let initial =
            Layout::bootstrap(ClusterId([9; 16]), "test", PartitionerKey([3; 16]), vnodes, member(0));
        let layouts = vec![Arc::new(initial.next(2, (0..members).map(member).collect(), vec![]))];
        let net = RecordingNetwork::new(&sim, 0);
        let schema = schema(&[TABLE]);
        let nodes =
            (0..count).map(|i| node(i, &net, view(i, &layouts, &schema, count), leaves_max)).collect();
        RepairTestCluster { sim, net, nodes, layouts, schema }
    }

    /// Adds a second layout with all nodes, and publishes it only to the nodes in `informed`.
    pub fn grow(&mut self, informed: &[usize]) {
        let all = (0..self.nodes.len()).map(member).collect();
        self.layouts.push(Arc::new(self.layouts[0].next(3, all, vec![])));
        for &i in informed {
            self.refresh_view(i);
        }
    }

    /// Retires the first layout on all nodes.
    pub fn finish_growth(&mut self) {
        self.layouts.remove(0);
        for node in 0..self.nodes.len() {
            self.refresh_view(node);
        }
    }

    /// Changes the keyspace's replication in all layouts.
    pub fn set_replication(&mut self, replication: Replication) {
        let keyspace = KeyspaceDef { replication, ..self.schema.keyspaces().next().unwrap().clone() };
        Arc::make_mut(&mut self.schema).set_keyspace("ks", (Micros(2), host(0)), Some(keyspace));
        for node in 0..self.nodes.len() {
            self.refresh_view(node);
        }
    }

    pub fn refresh_view(&self, i: usize) {
        self.nodes[i].views.set(view(i, &self.layouts, &self.schema, self.nodes.len()));
    }

    pub fn put(&self, i: usize, key: u32, written: u64) {
        put(&self.nodes[i].store, &self.layouts[0], key, written);
    }

    pub fn contents(&self, i: usize) -> BTreeMap<RecordPosition, Record> {
        self.nodes[i].store.contents(TABLE)
    }

    pub fn set_down(&self, i: usize) {
        self.net.set(address(i), LinkState::Unreachable);
    }

    pub fn set_all_up(&self) {
        for i in 0..self.nodes.len() {
            self.net.set(address(i), LinkState::Up);
        }
    }

    /// Returns the number of calls so far.
    pub fn calls(&self) -> usize {
        self.net.calls.lock().unwrap().len()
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
        self.sim.run(transfer::sync_layout(&self.nodes[i].repairer, wanted, &BTreeSet::new(), &|_| {}))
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
        read_version: layouts[0].version,
        missed: Default::default(),
        schema: Arc::clone(schema),
        alive: (0..count).map(host).collect(),
        not_serving: BTreeMap::new(),
        addresses: BTreeMap::new(),
    };
    View::build(parts, None)
}

fn node(i: usize, net: &RecordingNetwork, view: View, leaves_max: usize) -> RepairClusterNode {
    let node = TestClusterNode::start(net, address(i), view, Arc::default(), Generation(1));
    let trees = Arc::new(TreeCache::new(leaves_max));
    let repairer = Repairer::new(Arc::clone(&node.core), trees, node.hints.clone());
    node.store.observe_tables(repairer.trees().clone());
    let (ranges, fs) = (Arc::clone(&node.core.node.ranges), MemFs::new());
    dunlin_storage::fs::create_dirs(&fs, "system").unwrap();
    let save = async move {
        loop {
            ranges.save_requested().await;
            ranges.save(&fs).unwrap();
        }
    };
    drop(node.core.runtime.spawn("save-ranges", Box::pin(save)));
    let restarts = Arc::new(AtomicBool::new(false));
    let source_faults = Arc::new(SourceFaults {
        fails_from: u64::MAX.into(),
        corrupts_pages: false.into(),
        before_page: Mutex::default(),
        cut_from: OnceLock::new(),
        skipped_roots: OnceLock::new(),
    });
    let receiver = Arc::new(FaultyReceiver {
        responders: [(); 2].map(|()| Responder::of(&repairer)),
        repairer: Arc::clone(&repairer),
        restarts: Arc::clone(&restarts),
        faults: Arc::clone(&source_faults),
    });
    node.handler.add_receivers(|receivers| {
        receivers.repair = receiver.clone();
        receivers.stream = receiver;
    });
    let TestClusterNode { store, views, core, handler, hints, .. } = node;
    RepairClusterNode { store, views, repairer, core, handler, hints, restarts, source_faults }
}

/// Serves repair and streaming, with the faults that a test has set.
struct FaultyReceiver {
    /// The responder, and the one that has replaced it at the end of an exchange if the node `restarts`.
    responders: [Responder; 2],
    repairer: Arc<Repairer>,
    restarts: Arc<AtomicBool>,
    faults: Arc<SourceFaults>,
}

impl RequestReceiver<RepairRequest> for FaultyReceiver {
    fn receive(self: Arc<Self>, call: ReceivedCall<'_>, mut request: RepairRequest) -> Serving<'_> {
        Box::pin(async move {
            if self.faults.cut_from.get() == Some(&call.sender.0) {
                return Err(ReplicaRejection::Failed("test".to_owned()));
            }
            if let (RepairRequest::Roots { ranges, .. }, Some(skipped)) =
                (&mut request, self.faults.skipped_roots.get())
            {
                skipped.fetch_add(ranges.split_off(1).len() as u64, Ordering::Relaxed);
            }
            let has_restarted =
                self.restarts.load(Ordering::Relaxed) && matches!(request, RepairRequest::Ended { .. });
            let responder = &self.responders[usize::from(has_restarted)];
            responder.serve(call.replica.coordinator().core(), call.sender, request).await
        })
    }
}

impl RequestReceiver<StreamRequest> for FaultyReceiver {
    fn receive(self: Arc<Self>, _: ReceivedCall<'_>, request: StreamRequest) -> Serving<'_> {
        Box::pin(async move { self.faults.serve(&self.repairer, request).await })
    }
}
