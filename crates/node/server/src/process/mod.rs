//! Process entry point: builds the real I/O implementations of a node, opens its ports and waits for a
//! shutdown signal.
//!
//! Each worker runs on a current-thread tokio runtime of its own (see [`dunlin_transport::quic`] for the
//! reason), worker 0 on the process's main thread. The store has its own threads.
// This module deliberately calls the operating system directly.
#![allow(clippy::disallowed_methods)]

mod check;
mod data_dir;
mod isolation;
mod memory;
mod otlp;
mod resolve;
mod risks;
mod signals;
mod tls;
mod workers;

pub use check::{ConfigReport, check};
pub use dunlin_frontend::descriptors::raise_descriptors;
pub use dunlin_node::maintenance::restore::OpenBackupStore;
pub use risks::readable_by_others;
pub use signals::InputMode;

use crate::admin::{self, AdminApi, AdminGuard, HttpListener};
use crate::config::{effective_values, relative_paths};
use crate::observability::audit::AuditWriter;
use crate::observability::{log, sibling_counts, udp_buffers};
use anyhow::Context;
use dunlin_cluster::{JoinMode, identity};
use dunlin_frontend::http::OriginPolicy;
use dunlin_frontend::native::NativeServices;
use dunlin_frontend::{ClientListener, Protocol, SharedAcceptor, descriptors};
use dunlin_node::config::Config;
use dunlin_node::maintenance::restore::BackupAccess;
use dunlin_node::runtime::run_worker;
use dunlin_node::settings::OptionalPort;
use dunlin_node::{Node, NodeParts, settings};
use dunlin_query::{ClientServices, FileSecret};
use dunlin_storage::fs::OsFs;
use futures::future::join_all;
use isolation::BlockedPeers;
use signals::{ShutdownSignal, SighupHandler};
use std::io;
use std::net::SocketAddr;
use std::num::NonZeroU16;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tls::{Credentials, PortAcceptors};
use tokio::sync::watch;
use workers::WorkerThreads;

/// Maximum wait at shutdown for clients' in-flight statements.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);
/// Time at shutdown for which statements that were already received may still start. After it they are rejected,
/// and the node reports that it is not ready.
const REJECT_AFTER: Duration = Duration::from_secs(2);

/// Runs a node until SIGTERM or SIGINT, then shuts it down cleanly.
///
/// `entry` says how the node enters a cluster if it is not yet a member. With `open_backup` it reads its share of a
/// restore.
///
/// # Errors
///
/// Fails, with a message for the operator, if the configuration is invalid or the log, runtime, ports or node
/// cannot be started.
pub fn serve(
    file: &Path,
    input: InputMode,
    entry: JoinMode,
    open_backup: Arc<OpenBackupStore>,
) -> anyhow::Result<()> {
    let config = crate::config::load(file)?;
    log::start(&config.log)?;
    abort_on_panic();
    allow_huge_pages(config.node.huge_pages);
    let tokio = workers::build_runtime().context("cannot start the tokio runtime")?;
    let mut done = Ok(());
    run_worker(
        &tokio,
        pin!(async { done = run(file, config, input, entry, BackupAccess::new(open_backup)).await }),
    );
    // Do not wait for tasks that have been aborted.
    tokio.shutdown_background();
    log::flush();
    done
}

/// Installs a panic hook that logs the panic and aborts. A panic is a bug, and the process must not continue
/// in an unforeseen state.
fn abort_on_panic() {
    std::panic::set_hook(Box::new(|panic| {
        // Empty unless RUST_BACKTRACE is set.
        let trace = std::backtrace::Backtrace::capture();
        tracing::error!(%panic, %trace, "panic: aborting the process");
        // Aborting runs no destructors, so buffered log lines would be lost.
        log::flush();
        log::print_exit_reason(format!("dunlin server: {panic}"));
        std::process::abort();
    }));
}

async fn run(
    file: &Path,
    mut config: Config,
    input: InputMode,
    entry: JoinMode,
    backups: BackupAccess,
) -> anyhow::Result<()> {
    for note in config.warnings() {
        tracing::info!("{}: {note}", file.display());
    }
    let (blocked, nodes) = match input {
        InputMode::Launcher { nodes } => (Some(BlockedPeers::default()), nodes),
        InputMode::Ignored | InputMode::UntilClosed => (None, NonZeroU16::MIN),
    };
    // Installed before the slow steps of startup: without a handler, these signals kill the process.
    let mut stop = ShutdownSignal::new(input, blocked.clone())?;
    let hangup = SighupHandler::new(file, &config)?;

    descriptors::cap_client_connections(&mut config.limits.connections);
    if config.storage.open_files_max == 0 {
        config.storage.open_files_max =
            descriptors::sstable_descriptors_max().clamp(16, settings::OPEN_FILES_MAX);
    }
    memory::resolve(&mut config, nodes);
    // Collect the host names now, before the addresses are resolved to IP literals.
    config.admin.names = admin::host_names(&config);
    let Some(config) = stop.unless_stopped(resolve::addresses(config)).await else { return Ok(()) };

    let mut server = Server::start_with(config?, entry, blocked.as_ref()).map_err(explain_taken_port)?;
    server.backups = Some(backups);
    // Checked after the start, which creates the data directory.
    let config = &server.node.config;
    for warning in risks::of_settings(config) {
        tracing::warn!("{warning}");
    }
    for warning in risks::of_files(file, config) {
        tracing::warn!("{warning}");
    }

    let hangup = tokio::spawn(hangup.serve(server.node.clone(), server.guard.clone()));
    // The ports are open. The node may not be serving yet, since that can depend on other nodes.
    notify("READY=1");

    let stop_requested = async {
        stop.wait().await;
        notify("STOPPING=1");
    };
    server.serve_until(stop_requested).await;
    hangup.abort();
    Ok(())
}

/// A running node together with its internode, client, admin and metrics ports.
pub struct Server {
    /// The running node.
    pub node: Arc<Node>,
    /// Bound address of the text protocol port.
    pub client_addr: SocketAddr,
    /// Bound address of the CQL native protocol port, if it is open.
    pub cql_addr: Option<SocketAddr>,
    /// Bound address of the HTTP interface, if it is open.
    pub http_addr: Option<SocketAddr>,
    /// Bound address of the admin port.
    pub admin_addr: SocketAddr,
    /// Bound address of the metrics port, if it is open.
    pub metrics_addr: Option<SocketAddr>,
    /// The listeners of the open client ports.
    listeners: Vec<ClientListener>,
    admin: HttpListener,
    metrics: Option<HttpListener>,
    guard: Arc<AdminGuard>,
    audit: Arc<AuditWriter>,
    workers: WorkerThreads,
    backups: Option<BackupAccess>,
}

impl Server {
    /// Opens the ports and starts the node. The node's own addresses in `config` must be IP literals. Must be
    /// called on the runtime that will be worker 0. For `entry`, see [`serve`].
    ///
    /// # Errors
    ///
    /// Fails if the data directory, certificates or secret files cannot be used, a port cannot be bound, or
    /// the node fails to start.
    pub fn start(config: Config, entry: JoinMode) -> anyhow::Result<Server> {
        Server::start_with(config, entry, None).map_err(explain_taken_port)
    }

    /// Starts a node that sends no calls to the `blocked` peers.
    fn start_with(config: Config, entry: JoinMode, blocked: Option<&BlockedPeers>) -> anyhow::Result<Server> {
        let internode = settings::literal("internode.address", &config.internode.address)?;
        let advertise = match config.internode.advertise.as_str() {
            "" => None,
            address => Some(settings::literal("internode.advertise", address)?),
        };
        let credentials = read_credentials(&config)?;
        let PortAcceptors { clients: client_tls, admin: admin_tls } = credentials.ports.clone();
        let guard = Arc::new(AdminGuard::new(&config)?);
        let superuser = superuser(&config)?;
        let client = settings::literal("client.address", &config.client.address)?;
        let dir = &config.node.data_dir;
        let fs = OsFs::new(dir).map_err(|error| identity::data_dir_error(dir, error))?;
        data_dir::check_volumes(dir).context("node.data_dir")?;
        data_dir::make_private(dir);

        let workers = WorkerThreads::start(&config, internode, advertise, credentials.identity)?;
        let admin = HttpListener::bind("admin.address", &config.admin.address, admin_tls)?;
        let metrics = match config.metrics.address.as_str() {
            "" => None,
            address => Some(HttpListener::bind("metrics.address", address, None)?),
        };

        let certificates =
            tls::reloadable(&config, credentials.loaded, credentials.ports, &workers.transports[0]);
        let node = Node::start(NodeParts {
            config,
            certificates: Arc::new(certificates),
            workers: workers.parts(blocked),
            fs: Arc::new(fs),
            store_mode: settings::StoreMode::Threads,
            names: Arc::new(resolve::SystemResolver),
            entry,
            earlier_revision: None,
        })?;

        node.spawn_background("certificates", node.certificates.clone().watch(workers.runtimes[0].clone()));
        let weak = Arc::downgrade(&node);
        let values = move || weak.upgrade().as_deref().map(effective_values).unwrap_or_default();
        node.main().clients.configuration.get_or_init(|| Box::new(values));
        dunlin_node::logins::configure(&node, superuser);

        let listener =
            ClientListener::bind(client, client_services(&node), Protocol::Text, client_tls.clone())
                .with_context(|| format!("cannot listen on client.address {client}"))?;
        let cql = listen_cql(&node, client, client_tls.clone())?;
        let http = listen_http(&node, client, client_tls)?;

        let client_addr = listener.local_addr();
        let metrics_addr = metrics.as_ref().map(|metrics| metrics.address);
        let cql_addr = cql.as_ref().map(ClientListener::local_addr);
        let http_addr = http.as_ref().map(ClientListener::local_addr);
        let worker_ports = dunlin_node::worker_ports::ranges(&node.routes.ports());
        tracing::info!(
            client = %client_addr, cql = ?cql_addr, http = ?http_addr, admin = %admin.address, metrics = ?metrics_addr,
            internode = %internode, workers = node.workers.len(), worker_ports, "ports are open"
        );

        otlp::start(&node);
        udp_buffers::start_logging(&node, workers.transports.clone());
        let audit = start_audit(&node)?;
        let listeners = std::iter::once(listener).chain(cql).chain(http).collect();
        Ok(Server {
            node,
            client_addr,
            cql_addr,
            http_addr,
            admin_addr: admin.address,
            metrics_addr,
            listeners,
            admin,
            metrics,
            guard,
            audit,
            workers,
            backups: None,
        })
    }

    /// Serves until `stop` completes or an operator requests a shutdown, then drains the clients and stops
    /// the node.
    pub async fn serve_until(self, stop: impl Future<Output = ()>) {
        let Server { node, cql_addr, listeners, admin, metrics, guard, audit, workers, backups, .. } = self;
        let mut admin_api = AdminApi::new(node.clone(), workers.runtimes.clone(), workers.transports.clone());
        admin_api.backups = backups;
        admin_api.sibling_counts = sibling_counts::start(&node);
        let native = listeners.iter().find(|listener| Some(listener.local_addr()) == cql_addr);
        admin_api.native_port = native.map(|native| Arc::downgrade(&native.port)).unwrap_or_default();
        let requests_max = node.config.limits.admin_requests;
        let observer = workers.runtimes[0].watch("admin");
        let routes = admin::admin_routes(admin_api.clone(), guard, requests_max);
        let mut http = vec![tokio::spawn(admin.serve(routes, node.config.memory(), observer.clone()))];
        if let Some(metrics) = metrics {
            let routes = admin::metrics_routes(admin_api.clone(), requests_max);
            http.push(tokio::spawn(metrics.serve(routes, node.config.memory(), observer)));
        }

        let (drain, draining) = watch::channel(false);
        let serve = |listener: ClientListener| tokio::spawn(listener.serve(draining.clone(), DRAIN_TIMEOUT));
        let clients: Vec<_> = listeners.into_iter().map(serve).collect();

        tokio::select! {
            biased;
            () = stop => {}
            () = admin_api.stop_requested() => tracing::info!("shutdown requested by an operator"),
        }

        tracing::info!("stopping");
        // Sending fails only if the listeners have already exited.
        let _ = drain.send(true);
        let mut closed = join_all(clients);
        if tokio::time::timeout(REJECT_AFTER, &mut closed).await.is_err() {
            node.drain();
            closed.await;
        }

        // The listeners have finished first, because their in-flight statements need the store and the peers.
        node.stop().await;
        workers.stop().await;
        audit.close().await;

        // The HTTP ports stay open until the end, so that health probes and nodetool work during the drain.
        for port in http {
            port.abort();
        }
    }
}

/// Reads the certificates and keys. The error names the working directory, if a path depends on it.
fn read_credentials(config: &Config) -> anyhow::Result<Credentials> {
    Credentials::read(config).map_err(|mut problems| {
        problems.extend(relative_paths(config));
        anyhow::anyhow!(problems.join("\n"))
    })
}

/// Adds the usual causes to an error that a port is in use.
fn explain_taken_port(error: anyhow::Error) -> anyhow::Error {
    match error.root_cause().downcast_ref::<io::Error>() {
        Some(cause) if cause.kind() == io::ErrorKind::AddrInUse => error.context(
            "a port is taken (does this node or `dunlin local` already run? Each node needs addresses of its own)",
        ),
        _ => error,
    }
}

/// Starts to write the node's audit log.
fn start_audit(node: &Node) -> anyhow::Result<Arc<AuditWriter>> {
    let section = &node.config.audit;
    let dir = if section.dir.as_os_str().is_empty() { &node.config.node.data_dir } else { &section.dir };
    let fs = OsFs::new(dir).with_context(|| format!("audit.dir: cannot create {}", dir.display()))?;
    let log = node.main().clients.audit.clone();
    let writer = AuditWriter::open(log, node.runtime.clone(), Arc::new(fs), section);
    node.spawn_background("audit", writer.clone().run());
    Ok(writer)
}

/// Returns the client services of each worker.
fn client_services(node: &Node) -> Vec<Arc<ClientServices>> {
    node.workers.iter().map(|worker| worker.clients.clone()).collect()
}

/// Opens the CQL native protocol port, if one is configured.
fn listen_cql(
    node: &Arc<Node>,
    client: SocketAddr,
    tls: Option<SharedAcceptor>,
) -> anyhow::Result<Option<ClientListener>> {
    let shares = node.config.memory_shares();
    let native = Arc::new(NativeServices::new(shares.work.to_usize() / 2, shares.prepared.to_usize()));
    let protocol = Protocol::Native(native.clone());
    let Some(listener) = listen_optional(node, OptionalPort::cql(&node.config), client, protocol, tls)?
    else {
        return Ok(None);
    };

    node.membership.gossiper().announce_cql_port(listener.local_addr().port());
    node.spawn_background("cql-events", native.publish_events(node.main().clients.clone()));
    Ok(Some(listener))
}

/// Opens the HTTP port, if one is configured.
fn listen_http(
    node: &Node,
    client: SocketAddr,
    tls: Option<SharedAcceptor>,
) -> anyhow::Result<Option<ClientListener>> {
    let config = &node.config;
    let policy =
        OriginPolicy { names: admin::host_names(config), origins: config.client.http_origins.clone() };
    listen_optional(node, OptionalPort::http(config), client, Protocol::Http(Arc::new(policy)), tls)
}

/// Opens a port, unless it is disabled, or is a default one that is in use.
fn listen_optional(
    node: &Node,
    port: OptionalPort,
    client: SocketAddr,
    protocol: Protocol,
    tls: Option<SharedAcceptor>,
) -> anyhow::Result<Option<ClientListener>> {
    let OptionalPort { key, clients, .. } = port;
    let Some(address) = port.address(client) else { return Ok(None) };
    match ClientListener::bind(address, client_services(node), protocol, tls) {
        Ok(listener) => Ok(Some(listener)),
        Err(error) if port.may_skip(&error) => {
            let what = format!("the port is already in use, so this node does not serve {clients}");
            tracing::warn!(%address, "{what}; set {key} to another port");
            Ok(None)
        }
        Err(error) => Err(error)
            .context(format!("cannot listen on {key} {address} (choose another port, or 0 to disable it)")),
    }
}

/// Reads the superuser's password from `client.superuser_file`, if one is configured.
fn superuser(config: &Config) -> anyhow::Result<Option<FileSecret>> {
    FileSecret::read("client.superuser_file", &config.client.superuser_file)
}

/// Allows or disables transparent huge pages for all threads of the process. Logs a warning if the kernel
/// rejects the request.
///
/// mimalloc requests such pages, of which a partly used one is resident in full. Its `no_thp` feature only omits
/// that request, so it has no effect where the system's setting is `always`.
#[cfg(target_os = "linux")]
fn allow_huge_pages(allowed: bool) {
    if let Err(error) = rustix::thread::disable_transparent_huge_pages(!allowed) {
        tracing::warn!(%error, "cannot apply node.huge_pages; the system's setting applies");
    }
}

/// Does nothing: only Linux has transparent huge pages.
#[cfg(not(target_os = "linux"))]
fn allow_huge_pages(_allowed: bool) {}

/// Sends a notification to the service manager (systemd's `Type=notify`), if `NOTIFY_SOCKET` names one; see
/// sd_notify(3).
fn notify(state: &str) {
    let Some(socket) = std::env::var_os("NOTIFY_SOCKET") else { return };
    let sent = UnixDatagram::unbound().and_then(|from| from.send_to(state.as_bytes(), &socket));
    if let Err(error) = sent {
        tracing::warn!(%error, state, "failed to notify the service manager at {}", socket.display());
    }
}

#[cfg(test)]
mod tests;
