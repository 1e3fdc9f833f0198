//! Tests of sessions and connections on a single node, with a real coordinator and store.
#![allow(clippy::disallowed_methods)] // this file implements the tests' I/O traits: clock, timers, tasks

mod admission;
pub(crate) mod audit;
mod available_counters;
mod budget;
mod conditions;
mod counters;
mod deletions;
mod documents;
mod elements;
mod if_context;
mod limits;
pub(crate) mod pipe;
mod queries;
mod renewal;
mod request_ids;
mod role_management;
mod roles;
mod rows;
mod scan;
mod session;
mod system_tables;
mod tls;
mod truncate;
pub(crate) mod types;
mod unconfirmed_time;
mod unsent;
mod warnings;
mod watch;
mod wire;

use bytes::Bytes;
use dunlin_peers::config::ReplicationConfig;
use dunlin_peers::core::{CoreParts, ReplicationCore};
use dunlin_peers::readiness::Readiness;
use dunlin_peers::view::current::{PeerSync, Views};
use dunlin_peers::view::{View, ViewParts};
use dunlin_planner::operation::SchemaChange;
use dunlin_planner::schema::SchemaOutcome;
use dunlin_query::{ClientBackend, ClientServices, ClientSettings, FileSecret};
use dunlin_replication::coordinator::Coordinator;
use dunlin_replication::hints::{HintConfig, HintStore};
use dunlin_ring::{Layout, LayoutStamp, Member, VnodeCount};
use dunlin_testcluster::FaultyStore;
use dunlin_testkit::fs::MemFs;
use dunlin_testkit::time::time_from;
use dunlin_transport::{Handler, Lane, PendingResponse, Transport, TransportError};
use dunlin_types::runtime::{BoxFuture, Clock, Rng, Runtime, SharedRuntime, TaskControl, TaskHandle};
use dunlin_types::schema::IndexDef;
use dunlin_types::schema::Schema;
use dunlin_types::{
    Actor, ClusterError, ClusterId, Generation, HlcClock, HostId, Micros, MonoTime, PartitionerKey, TableDef,
    TableId,
};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

pub const ME: HostId = HostId([1; 16]);
/// The superuser's password.
pub const SUPERUSER_PASSWORD: &str = "the-word-of-tests";
/// Wall time at the start of a test: 2026-01-01.
const EPOCH_US: u64 = 1_767_225_600_000_000;

/// Runs a test's future.
pub fn run<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(future)
}

pub struct TestRuntime {
    start: Instant,
    random: AtomicU64,
    /// Added to the monotonic clock.
    skipped_ns: AtomicU64,
    /// Added to the wall clock.
    pub ahead_us: AtomicU64,
    /// Simulates process exit: blocking work is no longer started.
    pub ending: AtomicBool,
    /// Makes reads yield after every row.
    pub always_yields: AtomicBool,
    /// Whether a majority confirms the wall clock.
    pub is_confirmed: AtomicBool,
}

impl TestRuntime {
    pub fn new() -> TestRuntime {
        TestRuntime {
            start: Instant::now(),
            random: AtomicU64::new(1),
            skipped_ns: AtomicU64::new(0),
            ahead_us: AtomicU64::new(0),
            ending: AtomicBool::new(false),
            always_yields: AtomicBool::new(false),
            is_confirmed: AtomicBool::new(true),
        }
    }
}

impl Clock for TestRuntime {
    fn mono(&self) -> MonoTime {
        MonoTime(self.skipped_ns.load(Ordering::Relaxed) + self.start.elapsed().as_nanos() as u64)
    }
    fn wall(&self) -> Micros {
        Micros(EPOCH_US + self.ahead_us.load(Ordering::Relaxed) + self.start.elapsed().as_micros() as u64)
    }
}

impl Rng for TestRuntime {
    fn random(&self) -> u64 {
        self.random.fetch_add(0x9e37_79b9_7f4a_7c15, Ordering::Relaxed)
    }
}

struct TokioTestTask(tokio::task::JoinHandle<()>);

impl TaskControl for TokioTestTask {
    fn abort(&self) {
        self.0.abort();
    }
    fn is_finished(&self) -> bool {
        self.0.is_finished()
    }
}

impl Runtime for TestRuntime {
    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        Box::pin(tokio::time::sleep(duration))
    }
    fn spawn(&self, _name: &'static str, future: BoxFuture<'static, ()>) -> TaskHandle {
        Box::new(TokioTestTask(tokio::spawn(future)))
    }
    fn yield_now(&self) -> BoxFuture<'static, ()> {
        Box::pin(dunlin_types::runtime::reschedule())
    }
    fn run_blocking(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'static, ()> {
        if !self.ending.load(Ordering::Relaxed) {
            work();
        }
        Box::pin(std::future::ready(()))
    }

    fn buggify(&self, point: &'static str) -> bool {
        point == "select_pauses" && self.always_yields.load(Ordering::Relaxed)
    }

    fn abort_process(&self, reason: &str) {
        panic!("{reason}");
    }
}

struct NoPeers;

impl Transport for NoPeers {
    fn call(&self, _: SocketAddr, _: Lane, _: Bytes, _: Duration) -> PendingResponse {
        PendingResponse::failed(TransportError::Unreachable("the test node has no peers".into()))
    }

    fn listen(&self, _: Arc<dyn Handler>) {}

    fn local_addr(&self) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], 7000))
    }

    fn close(&self) {}
}

/// Test implementation of [`ClientBackend`].
struct Backend {
    views: Arc<Views>,
    layout: Arc<Layout>,
    readiness: Readiness,
}

impl Backend {
    fn set_schema(&self, schema: Schema) {
        let parts = ViewParts {
            me: ME,
            data_center: "dc1".into(),
            layouts: vec![Arc::clone(&self.layout)],
            read_version: 1,
            missed: Default::default(),
            schema: Arc::new(schema),
            alive: BTreeSet::new(),
            not_serving: BTreeMap::new(),
            addresses: BTreeMap::new(),
        };
        let previous = self.views.load();
        self.views.set(View::build(parts, Some(&previous)));
    }
}

impl ClientBackend for Backend {
    fn is_index_built(&self, _table: TableId, index: &IndexDef) -> bool {
        index.name != "building"
    }

    fn table_size(&self, _table: TableId) -> (u64, u64) {
        (100, 5000)
    }

    fn readiness(&self) -> &Readiness {
        &self.readiness
    }

    fn change_schema(
        &self,
        change: SchemaChange,
        if_needed: bool,
        _: Duration,
    ) -> BoxFuture<'static, Result<Vec<String>, Box<ClusterError>>> {
        let schema = Schema::clone(&self.views.load().schema);
        let clock = schema.stamp_max().0 + 1;
        let changed = dunlin_planner::schema::apply(&schema, change, if_needed, (Micros(clock), ME), clock);
        let warning = match changed {
            Ok(SchemaOutcome::Changed(next)) => {
                self.set_schema(next);
                None
            }
            Ok(SchemaOutcome::Unchanged(warning)) => warning,
            Err(dunlin_planner::PlanError { code, message }) => {
                return Box::pin(async move { Err(Box::new(ClusterError::new(code, message))) });
            }
        };
        Box::pin(async { Ok(warning.into_iter().collect()) })
    }

    fn generation(&self, _: HostId) -> u64 {
        7
    }
}

struct BackendSync(std::sync::Weak<Backend>);

impl PeerSync for BackendSync {
    fn on_newer_layout(&self, _: HostId, _: LayoutStamp) {}

    fn compare_schema(&self, _: HostId) -> BoxFuture<'static, bool> {
        Box::pin(async { true })
    }

    fn create_paxos_table(&self, base: TableId) -> BoxFuture<'static, Result<(), Box<ClusterError>>> {
        let backend = self.0.upgrade().unwrap();
        let from = Arc::clone(&backend.views.load().table(base).unwrap().def);
        let to = TableDef { has_paxos_table: true, ..TableDef::clone(&from) };
        let changed = backend.change_schema(SchemaChange::AlterTable { from, to }, true, Duration::ZERO);
        Box::pin(async { changed.await.map(drop) })
    }
}

/// A single test node, with access to its internals.
pub struct TestNode {
    pub services: Arc<ClientServices>,
    pub store: Arc<FaultyStore>,
    backend: Arc<Backend>,
    runtime: Arc<TestRuntime>,
}

impl TestNode {
    pub async fn start() -> TestNode {
        TestNode::with(ClientSettings::default()).await
    }

    /// Advances the monotonic clock at once. No timer fires earlier.
    pub fn skip_time(&self, time: Duration) {
        self.runtime.skipped_ns.fetch_add(time.as_nanos() as u64, Ordering::Relaxed);
    }

    pub async fn with(settings: ClientSettings) -> TestNode {
        let runtime = Arc::new(TestRuntime::new());
        let shared: SharedRuntime = runtime.clone();
        let member = Member {
            host: ME,
            name: "n1".into(),
            rack: "r1".into(),
            data_center: "dc1".into(),
            weight: 1,
            internode: "127.0.0.1:7000".parse().unwrap(),
            client: "127.0.0.1:9041".parse().unwrap(),
            admin: "127.0.0.1:7199".parse().unwrap(),
        };
        let vnodes = VnodeCount::try_from(16).unwrap();
        let layout =
            Arc::new(Layout::bootstrap(ClusterId([9; 16]), "test", PartitionerKey([3; 16]), vnodes, member));
        let empty = ViewParts {
            me: ME,
            data_center: "dc1".into(),
            layouts: Vec::new(),
            read_version: 1,
            missed: Default::default(),
            schema: Arc::default(),
            alive: BTreeSet::new(),
            not_serving: BTreeMap::new(),
            addresses: BTreeMap::new(),
        };
        let backend = Arc::new_cyclic(|backend| {
            let views =
                Views::with_peer_sync(View::build(empty, None), Arc::new(BackendSync(backend.clone())));
            Backend { views: Arc::new(views), layout, readiness: Readiness::default() }
        });
        let store = Arc::new(FaultyStore::new(Arc::clone(&shared)));
        store.hold("slow");
        let clock = runtime.clone();
        let time = time_from(move || clock.is_confirmed.load(Ordering::Relaxed).then(|| clock.wall()));
        let hints =
            HintStore::open(Arc::new(MemFs::new()), Arc::clone(&shared), time.clone(), HintConfig::default())
                .unwrap();
        let core = ReplicationCore::new(CoreParts {
            ranges: Arc::default(),
            runtime: shared,
            time,
            views: Arc::clone(&backend.views),
            transport: Arc::new(NoPeers),
            store: store.clone(),
            clock: Arc::new(HlcClock::default()),
            actor: Actor { host: ME, generation: Generation(7) },
            dots: Arc::new(AtomicU64::new(0)),
            config: ReplicationConfig::default(),
        });
        backend.set_schema(Schema::default());
        let services = ClientServices::new(Coordinator::new(core, hints), backend.clone(), settings);
        let node = TestNode { services, store, backend, runtime };
        let mut session = super::TextSession::new(Arc::clone(&node.services));
        for statement in [
            "CREATE KEYSPACE dunlin WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 1};",
            "CREATE TABLE kv (key text PRIMARY KEY, value text);",
            "CREATE TABLE lww (k bigint PRIMARY KEY, v double) WITH conflicts = 'last_write_wins';",
        ] {
            assert_eq!(session.execute(statement).await.to_bytes(), b"OK\n", "{statement}");
        }
        node
    }

    /// Enables authentication: clients must log in as `admin` with [`SUPERUSER_PASSWORD`], or as a role.
    pub fn enable_authentication(&self) {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), SUPERUSER_PASSWORD).unwrap();
        let secret = FileSecret::read("client.superuser_file", file.path()).unwrap();
        self.services.superuser.get_or_init(|| secret.expect("a secret file is configured"));
    }

    pub fn readiness(&self) -> &Readiness {
        &self.backend.readiness
    }

    /// Returns once exactly `count` polls of `WATCH` are waiting for a change.
    pub async fn until_polls_waiting(&self, count: u64) {
        let waiting = || self.services.watch.stats.polls_waiting.load(Ordering::Relaxed);
        for _ in (0..10_000).take_while(|_| waiting() != count) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        assert_eq!(waiting(), count);
    }

    pub fn advance_wall_clock(&self, by: Duration) {
        self.runtime.ahead_us.fetch_add(by.as_micros() as u64, Ordering::Relaxed);
    }
}
