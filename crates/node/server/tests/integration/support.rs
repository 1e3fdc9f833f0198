//! Test harness that runs whole nodes in one process, with in-memory disks.

use crate::hub::{Hub, environment};
use bytes::Bytes;
use dunlin_admin::params::Params;
use dunlin_cluster::{JoinMode, NameResolver};
use dunlin_node::certificates::{Certificate, CertificateRole, Certificates, LoadedCertificates};
use dunlin_node::config::{Config, Size};
use dunlin_node::{Node, NodeParts};
use dunlin_server::admin::{AdminApi, AdminError};
use dunlin_storage::fs::Fs;
use dunlin_testkit::fs::MemFs;
use dunlin_transport::certs::CA_VALIDITY;
use dunlin_transport::tls::Validity;
use dunlin_types::MonoTime;
use dunlin_types::runtime::BoxFuture;
use serde_json::Value;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// Resolver that fails for every host name, so that only literal addresses work.
pub struct NoNameResolver;

impl NameResolver for NoNameResolver {
    fn addresses(&self, _: &str) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>> {
        Box::pin(std::future::ready(Err(io::Error::other("host name resolution is disabled"))))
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

/// Returns a configuration that repairs about twice per second and keeps tombstones for one second.
pub fn fast_purge_config(i: u16) -> Config {
    let mut config = config(i, 3);
    config.cluster.vnodes = 16;
    config.repair.interval_s = 1;
    config.repair.purge_margin_s = 1;
    config
}

/// Starts node `i`. Node 1 bootstraps the cluster if it discovers none.
pub fn start(hub: &Arc<Hub>, fs: &MemFs, config: Config, i: u16) -> Arc<Node> {
    try_start(hub, fs, config, i).expect("the node starts")
}

/// Returns three empty disks.
pub fn three_disks() -> Vec<MemFs> {
    (0..3).map(|_| MemFs::new()).collect()
}

/// Starts one node on each disk, numbered from 1, and waits until they form one cluster.
pub async fn start_cluster(
    hub: &Arc<Hub>,
    disks: &[MemFs],
    config: impl Fn(u16) -> Config,
) -> Vec<Arc<Node>> {
    let nodes: Vec<_> = disks.iter().zip(1..).map(|(disk, i)| start(hub, disk, config(i), i)).collect();
    until("all nodes in one layout", || is_converged(&nodes, disks.len())).await;
    nodes
}

/// Stops the nodes gracefully, one after another.
pub async fn stop_all(nodes: &[Arc<Node>]) {
    for node in nodes {
        node.stop().await;
    }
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
pub fn try_start(hub: &Arc<Hub>, fs: &MemFs, config: Config, i: u16) -> anyhow::Result<Arc<Node>> {
    start_node(hub, Arc::new(fs.clone()), config, i, default_join_mode(i), Arc::new(NoNameResolver))
}

/// Starts node `i` as the replacement of the dead member `dead`.
pub fn start_to_replace(hub: &Arc<Hub>, fs: &MemFs, config: Config, i: u16, dead: &str) -> Arc<Node> {
    let join_mode = JoinMode::Replace(dead.to_owned());
    start_node(hub, Arc::new(fs.clone()), config, i, join_mode, Arc::new(NoNameResolver))
        .expect("the node starts")
}

/// Starts node 1 with `count` workers, which all run on the test's thread.
pub fn start_with_workers(hub: &Arc<Hub>, config: Config, count: usize) -> Arc<Node> {
    let parts = NodeParts {
        workers: hub.add_machine(&config.node.name, address(1), count),
        config,
        fs: Arc::new(MemFs::new()),
        store_mode: environment().store_mode,
        certificates: Arc::default(),
        names: Arc::new(NoNameResolver),
        entry: JoinMode::Bootstrap,
        earlier_revision: None,
    };
    Node::start(parts).expect("the node starts")
}

/// Starts node 1 with the dates of a CA that `dunlin certs init` created a minute ago.
pub fn start_with_new_ca(hub: &Arc<Hub>, config: Config) -> Arc<Node> {
    let created_s = (environment().runtime.wall().0 / 1_000_000).cast_signed() - 60;
    // Its validity starts a day earlier.
    let (from_s, until_s) = (created_s - 86_400, created_s + CA_VALIDITY.as_secs().cast_signed());
    let validity = Validity { file: "ca.crt".into(), from_s, until_s };
    let certificates = vec![Certificate { holder: CertificateRole::Authority, validity }];
    let loaded = LoadedCertificates { certificates, ..LoadedCertificates::default() };
    let parts = NodeParts {
        workers: hub.add_machine(&config.node.name, address(1), 1),
        config,
        fs: Arc::new(MemFs::new()),
        store_mode: environment().store_mode,
        certificates: Arc::new(Certificates::new(loaded, Box::new(|loaded| Ok(loaded.clone())))),
        names: Arc::new(NoNameResolver),
        entry: JoinMode::Discover,
        earlier_revision: None,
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
) -> anyhow::Result<Arc<Node>> {
    let node = Node::start(NodeParts {
        workers: hub.add_machine(&config.node.name, address(i), 1),
        config,
        fs,
        store_mode: environment().store_mode,
        certificates: Arc::default(),
        names,
        entry: join_mode,
        earlier_revision: None,
    })?;
    hub.count_bulk_bytes(address(i));
    Ok(node)
}

/// Waits for `duration` of the test's time.
pub fn sleep(duration: Duration) -> BoxFuture<'static, ()> {
    environment().runtime.sleep(duration)
}

/// Returns the test's time.
pub fn now() -> MonoTime {
    environment().runtime.mono()
}

/// Polls until the condition holds, and returns the elapsed time. Panics after 30 s.
pub async fn until(what: &str, mut holds: impl FnMut() -> bool) -> Duration {
    let started = now();
    while !holds() {
        assert!(now().since(started) < Duration::from_secs(30), "timed out after 30 s waiting for: {what}");
        sleep(Duration::from_millis(5)).await;
    }
    now().since(started)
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

/// Returns the clause that gives a keyspace `count` replicas.
pub fn replicas(count: u32) -> String {
    format!("WITH replication = {{'class': 'SimpleStrategy', 'replication_factor': {count}}}")
}

/// Returns the parameters of an admin request.
pub fn params(named: &[(&str, &str)]) -> Params {
    named.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
}

/// Runs the operation of a POST endpoint, without a body.
pub fn post(api: &AdminApi, name: &str, params: &Params) -> BoxFuture<'static, Result<Value, AdminError>> {
    api.execute(name, params, Bytes::new())
}

/// Returns whether the node's status has a warning that contains `text`.
pub fn warns(node: &Arc<Node>, text: &str) -> bool {
    let status = AdminApi::new(node.clone(), None, None).show("status", &Params::new());
    status.is_ok_and(|status| status["attention"].to_string().contains(text))
}

/// Executes a statement that must succeed, and returns the reply as text.
pub async fn ok(node: &Node, statement: &str) -> String {
    let reply = node.session().execute(statement).await;
    let text = String::from_utf8_lossy(&reply.to_bytes()).into_owned();
    assert!(reply.code().is_none(), "{statement}: {text}");
    text
}
