//! Test harness that runs nodes in one process, with real clocks and threads, in-memory disks and an
//! in-process network.
#![allow(clippy::disallowed_methods, dead_code)]

use bytes::Bytes;
use dunlin_cluster::message::MembershipMessage;
use dunlin_cluster::{JoinMode, NameResolver, NoNameResolver};
use dunlin_node::config::{Config, Size};
use dunlin_node::runtime::TokioRuntime;
use dunlin_node::{Node, NodeParts, WorkerParts};
use dunlin_storage::fs::Fs;
use dunlin_store::StoreMode;
use dunlin_testkit::fs::MemFs;
use dunlin_transport::{Handler, Incoming, Lane, Transport, TransportError};
use dunlin_types::runtime::BoxFuture;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// In-process network that connects the test nodes, with fault injection.
#[derive(Default)]
pub struct Hub {
    handlers: Mutex<BTreeMap<SocketAddr, (Arc<str>, Arc<dyn Handler>)>>,
    cut: Mutex<BTreeSet<SocketAddr>>,
    /// One-way blocked links, as (sender, receiver) pairs.
    blocked_links: Mutex<BTreeSet<(SocketAddr, SocketAddr)>>,
    /// Whether messages that propagate the committed schema are dropped.
    pub drop_schema_messages: AtomicBool,
    /// Whether calls on the `Bulk` lane are dropped, so that a topology change starts but cannot complete.
    pub drop_bulk_calls: AtomicBool,
    /// Total bytes of requests and responses on the `Bulk` lane.
    pub bulk_bytes: AtomicU64,
}

impl Hub {
    /// Disconnects a node from the network, or reconnects it.
    pub fn cut(&self, address: SocketAddr, cut: bool) {
        let mut cuts = self.cut.lock();
        if cut {
            cuts.insert(address)
        } else {
            cuts.remove(&address)
        };
    }

    /// Drops all traffic in one direction between two nodes, or restores it.
    pub fn block_one_way(&self, from: SocketAddr, to: SocketAddr, blocked: bool) {
        let mut pairs = self.blocked_links.lock();
        if blocked {
            pairs.insert((from, to))
        } else {
            pairs.remove(&(from, to))
        };
    }
}

/// One node's transport on the in-process network.
pub struct HubTransport {
    hub: Arc<Hub>,
    name: Arc<str>,
    address: SocketAddr,
}

impl Transport for HubTransport {
    fn call(
        &self,
        to: SocketAddr,
        lane: Lane,
        body: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Bytes, TransportError>> {
        let cut = self.hub.cut.lock().iter().any(|c| *c == to || *c == self.address);
        let lost = || match lane {
            Lane::Gossip if self.hub.drop_schema_messages.load(Ordering::Relaxed) => {
                matches!(MembershipMessage::decode(&body), Ok(MembershipMessage::Schema(_)))
            }
            Lane::Bulk => self.hub.drop_bulk_calls.load(Ordering::Relaxed),
            _ => false,
        };
        let (forward, back) = ((self.address, to), (to, self.address));
        let cut = cut || lost() || self.hub.blocked_links.lock().contains(&forward);
        let handler = self.hub.handlers.lock().get(&to).map(|h| h.1.clone()).filter(|_| !cut);
        let Some(handler) = handler else {
            return Box::pin(async {
                Err(TransportError::Unreachable("no node is listening at this address".into()))
            });
        };
        let incoming =
            Incoming { peer_name: self.name.clone(), peer_addr: self.address, lane, timeout, body };
        let (hub, sent) = (self.hub.clone(), incoming.body.len());
        Box::pin(async move {
            tokio::task::yield_now().await;
            let response = tokio::time::timeout(timeout, handler.handle(incoming)).await;
            let response = response.map_err(|_| TransportError::Timeout)?;
            if hub.blocked_links.lock().contains(&back) {
                return Err(TransportError::Timeout);
            }
            if lane == Lane::Bulk {
                hub.bulk_bytes.fetch_add((sent + response.len()) as u64, Ordering::Relaxed);
            }
            Ok(response)
        })
    }

    fn listen(&self, handler: Arc<dyn Handler>) {
        self.hub.handlers.lock().insert(self.address, (self.name.clone(), handler));
    }

    fn local_addr(&self) -> SocketAddr {
        self.address
    }

    fn close(&self) {
        self.hub.handlers.lock().remove(&self.address);
    }
}

/// Returns the internode address of node `i`.
pub fn address(i: u16) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], 7000 + i))
}

/// Returns the configuration of node `i`, with nodes 1 to `seeds` as its seeds.
pub fn config(i: u16, seeds: u16) -> Config {
    let mut config = Config::default();
    config.cluster.name = "test".into();
    config.cluster.seeds = (1..=seeds).map(|s| address(s).to_string()).collect();
    config.cluster.default_replication_factor = u32::from(seeds.clamp(1, 3));
    config.cluster.vnodes = 64;
    // Keep segments small: each node preallocates them, here in memory.
    config.storage.log_segment_size = Size::mib(1);
    config.node.name = format!("n{i}");
    config
}

/// Starts node `i`. Node 1 bootstraps the cluster if it discovers none.
pub fn start(hub: &Arc<Hub>, fs: &MemFs, config: Config, i: u16) -> Arc<Node> {
    try_start(hub, fs, config, i).expect("the node starts")
}

/// Starts node `i` on any file system implementation.
pub fn start_on(hub: &Arc<Hub>, fs: Arc<dyn Fs>, config: Config, i: u16) -> Arc<Node> {
    start_node(hub, fs, config, i, default_join_mode(i), Arc::new(NoNameResolver)).expect("the node starts")
}

/// Starts node `i` with a forced bootstrap, as `--bootstrap` does.
pub fn start_to_bootstrap(hub: &Arc<Hub>, config: Config, i: u16, names: Arc<dyn NameResolver>) -> Arc<Node> {
    start_node(hub, Arc::new(MemFs::new()), config, i, JoinMode::Bootstrap, names).expect("the node starts")
}

/// Starts node `i` without panicking on failure.
///
/// # Errors
///
/// Returns the node's startup error.
pub fn try_start(
    hub: &Arc<Hub>,
    fs: &MemFs,
    config: Config,
    i: u16,
) -> Result<Arc<Node>, dunlin_node::StartError> {
    start_node(hub, Arc::new(fs.clone()), config, i, default_join_mode(i), Arc::new(NoNameResolver))
}

/// Starts node `i` as the replacement of the dead member `dead`.
pub fn start_to_replace(hub: &Arc<Hub>, fs: &MemFs, config: Config, i: u16, dead: &str) -> Arc<Node> {
    let join_mode = JoinMode::Replace(dead.to_owned());
    start_node(hub, Arc::new(fs.clone()), config, i, join_mode, Arc::new(NoNameResolver))
        .expect("the node starts")
}

/// Starts node 1 with `count` workers, which all run on the test's thread.
pub fn start_with_workers(hub: &Arc<Hub>, config: Config, count: u16) -> Arc<Node> {
    let (runtime, name) = (Arc::new(TokioRuntime::new()), Arc::<str>::from(config.node.name.as_str()));
    let worker = |number: u16| {
        let address = SocketAddr::new(address(1).ip(), address(1).port() + number);
        let transport = Arc::new(HubTransport { hub: hub.clone(), name: name.clone(), address });
        WorkerParts { runtime: runtime.clone(), transport }
    };
    let parts = NodeParts {
        config,
        workers: (0..count).map(worker).collect(),
        fs: Arc::new(MemFs::new()),
        store_mode: StoreMode::Threads,
        certificates: Arc::default(),
        names: Arc::new(NoNameResolver),
        entry: JoinMode::Bootstrap,
    };
    Node::start(parts).expect("the node starts")
}

fn default_join_mode(i: u16) -> JoinMode {
    if i == 1 { JoinMode::Bootstrap } else { JoinMode::Discover }
}

/// Stops a node gracefully and waits until its disk is released. The wait is needed because aborted tasks
/// release the store only when they are next scheduled.
pub async fn stop(node: Arc<Node>) {
    node.stop().await;
    let engine = Arc::downgrade(node.store.engine());
    drop(node);
    until("the store is released", || engine.strong_count() == 0).await;
}

fn start_node(
    hub: &Arc<Hub>,
    fs: Arc<dyn Fs>,
    config: Config,
    i: u16,
    join_mode: JoinMode,
    names: Arc<dyn NameResolver>,
) -> Result<Arc<Node>, dunlin_node::StartError> {
    let transport =
        HubTransport { hub: hub.clone(), name: Arc::from(config.node.name.as_str()), address: address(i) };
    Node::start(NodeParts {
        config,
        workers: vec![WorkerParts { runtime: Arc::new(TokioRuntime::new()), transport: Arc::new(transport) }],
        fs,
        store_mode: StoreMode::Threads,
        certificates: Arc::default(),
        names,
        entry: join_mode,
    })
}

/// Runs a test on a single-threaded runtime like a node's, with a 60 s timeout.
pub fn run<F: Future<Output = ()>>(test: F) {
    use tracing_subscriber::{filter::Targets, fmt, prelude::*};
    let filter: Targets =
        std::env::var("RUST_LOG").as_deref().unwrap_or("error").parse().expect("RUST_LOG is valid");
    let _ = tracing_subscriber::registry().with(filter).with(fmt::layer().with_test_writer()).try_init();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        tokio::time::timeout(Duration::from_secs(60), test).await.expect("the test finishes within 60 s")
    });
}

/// Polls until the condition holds, and returns the elapsed time. Panics after 30 s.
pub async fn until(what: &str, mut holds: impl FnMut() -> bool) -> Duration {
    let started = Instant::now();
    while !holds() {
        assert!(started.elapsed() < Duration::from_secs(30), "timed out after 30 s waiting for: {what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    started.elapsed()
}

/// Waits until stopped and dropped nodes have released the locks on these disks.
pub async fn wait_until_unlocked(disks: &[MemFs]) {
    let is_unlocked = |disk: &MemFs| disk.lock("engine.lock").is_ok();
    until("the stores are released", || disks.iter().all(is_unlocked)).await;
}

/// Returns whether every node is ready and sees a single layout with `count` members, all up.
pub fn is_converged(nodes: &[Arc<Node>], count: usize) -> bool {
    nodes.iter().all(|node| {
        let view = node.view();
        node.readiness.not_ready_reason().is_none()
            && view.layouts.len() == 1
            && view.layouts[0].members.len() == count
            && view.alive.len() == count
    })
}

/// Executes a statement that must succeed, and returns the reply as text.
pub async fn ok(node: &Node, statement: &str) -> String {
    let reply = node.session().execute(statement).await;
    let text = String::from_utf8_lossy(&reply.to_bytes()).into_owned();
    assert!(reply.code().is_none(), "{statement}: {text}");
    text
}
