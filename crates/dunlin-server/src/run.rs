//! The edge: a whole process. Builds the doors of a real node, opens its ports, waits for a signal.
//!
//! Everything of the node runs on one current-thread tokio runtime (see [`dunlin_transport::quic`] for why);
//! the store has threads of its own.
// This file stands on the operating system, as its name says.
#![allow(clippy::disallowed_methods)]

mod check;
mod hangup;
mod notify;
mod otlp;
mod reach;
mod resolve;
mod stop;
mod tls;

pub use crate::process::descriptors::raise_descriptors;
pub use check::{Findings, check};

use crate::admin::{self, Guard};
use crate::config::{Config, Word};
use crate::identity;
use crate::listener::{ClientListener, Protocol};
use crate::membership::Entry;
use crate::native::Native;
use crate::node::{Node, NodeParts};
use crate::process::{descriptors, log};
use crate::runtime::TokioRuntime;
use crate::settings;
use crate::show::AdminDoor;
use crate::store::StoreMode;
use anyhow::Context;
use dunlin_storage::fs::OsFs;
use dunlin_transport::quic::{QuicOptions, QuicTransport, Watches};
use dunlin_types::runtime::{Runtime as _, TaskHandle, TaskWatch};
use hangup::Hangup;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use stop::Stop;
use tls::{Credentials, Doors};
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;

/// Longest wait for clients' last answers at a stop.
const DRAIN_WITHIN: Duration = Duration::from_secs(10);

/// Runs a node until SIGTERM or SIGINT (with `until_input_ends` also until standard input ends, which it does when the
/// process that holds its other end is gone, however that came about), then stops it in order. `entry`: how it gets into a
/// cluster, if it is in none. Errors are for a person.
pub fn serve(file: &Path, until_input_ends: bool, entry: Entry) -> anyhow::Result<()> {
    let config = Config::load(file)?;
    log::start(&config.log)?;
    abort_on_panic();
    let tokio = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("cannot start the runtime")?;
    let done = tokio.block_on(run(file, config, until_input_ends, entry));
    // Tasks that were told to end are not waited for.
    tokio.shutdown_background();
    log::flush();
    done
}

/// A panic is a defect: the process must not go on in a state that nobody thought of.
fn abort_on_panic() {
    std::panic::set_hook(Box::new(|panic| {
        // Empty unless RUST_BACKTRACE asks for it.
        let trace = std::backtrace::Backtrace::capture();
        tracing::error!(%panic, %trace, "panic: the process ends at once");
        log::flush();
        log::last_word(format!("dunlin server: {panic}"));
        std::process::abort();
    }));
}

async fn run(file: &Path, mut config: Config, until_input_ends: bool, entry: Entry) -> anyhow::Result<()> {
    for note in config.notes() {
        tracing::info!("{}: {note}", file.display());
    }
    let mut stop = Stop::new(until_input_ends)?;
    let hangup = Hangup::new(file, &config)?;
    descriptors::share_out(&mut config.limits.connections);
    // As long as its addresses have them.
    config.admin.names = admin::names(&config);
    let Some(config) = stop.unless_told(resolve::addresses(config)).await else { return Ok(()) };
    let server = Server::start(config?, entry)?;
    let hangup = tokio::spawn(hangup.serve(server.node.clone(), server.guard.clone()));
    notify::tell(notify::READY);
    let told = async {
        stop.told().await;
        notify::tell(notify::STOPPING);
    };
    let done = server.until(told).await;
    hangup.abort();
    done
}

/// A node with its ports.
pub struct Server {
    /// The node.
    pub node: Arc<Node>,
    /// Where clients are heard.
    pub client_addr: SocketAddr,
    /// Where Cassandra's drivers are, if they are.
    pub cql_addr: Option<SocketAddr>,
    /// Where operators are heard.
    pub admin_addr: SocketAddr,
    transport: Arc<QuicTransport>,
    listener: ClientListener,
    cql: Option<ClientListener>,
    admin: tokio::net::TcpListener,
    door: Arc<AdminDoor>,
    /// Looks at the certificates' dates.
    watch: TaskHandle,
    guard: Arc<Guard>,
    /// Of requests at the admin port.
    operators: Arc<dyn TaskWatch>,
}

impl Server {
    /// Opens the ports and starts the node, whose own addresses are literal. Must be called on the runtime that is to run it.
    /// `entry`: see [`serve`].
    pub fn start(config: Config, entry: Entry) -> anyhow::Result<Server> {
        let dir = &config.node.data_dir;
        let fs = OsFs::new(dir).map_err(|error| identity::unusable(dir, error))?;
        let runtime = Arc::new(TokioRuntime::new());
        let internode: SocketAddr = parse("internode.address", &config.internode.address)?;
        let advertise = match config.internode.advertise.as_str() {
            "" => None,
            address => Some(parse("internode.advertise", address)?),
        };
        let credentials = Credentials::read(&config).map_err(|wrong| anyhow::anyhow!(wrong.join("\n")))?;
        let mut doors = Doors::new(&credentials)?;
        let client_tls = doors.acceptor.take();
        let Credentials { identity: tls, known, .. } = credentials;
        let guard = Arc::new(Guard::new(&config)?);
        let superuser = superuser(&config)?;
        let client: SocketAddr = parse("client.address", &config.client.address)?;
        let admin_address: SocketAddr = parse("admin.address", &config.admin.address)?;
        let watches = Watches { packets: runtime.watch("quic"), calls: runtime.watch("internode") };
        let transport = Arc::new(
            QuicTransport::bind(QuicOptions { listen: internode, advertise, tls, watches })
                .context("internode.address")?,
        );
        let admin = std::net::TcpListener::bind(admin_address)
            .with_context(|| format!("cannot listen on admin.address {admin_address}"))?;
        admin.set_nonblocking(true)?;
        let admin = tokio::net::TcpListener::from_std(admin)?;
        let certificates = Arc::new(doors.certificates(&config, known, &transport));
        let watch = runtime.spawn("certificates", Box::pin(certificates.clone().watch(runtime.clone())));
        let node = Node::start(NodeParts {
            config,
            certificates,
            runtime: runtime.clone(),
            fs: Arc::new(fs),
            transport: transport.clone(),
            store_mode: StoreMode::Threads,
            names: Arc::new(resolve::SystemNames),
            entry,
        })?;
        if let Some(word) = superuser {
            node.clients.superuser.get_or_init(|| word);
        }
        let listener = ClientListener::bind(client, node.clients.clone(), Protocol::Text, client_tls.clone())
            .with_context(|| format!("cannot listen on client.address {client}"))?;
        let cql = listen_cql(&node, client, client_tls)?;
        let (client_addr, admin_addr) = (listener.local_addr()?, admin.local_addr()?);
        let cql_addr = cql.as_ref().map(ClientListener::local_addr).transpose()?;
        tracing::info!(client = %client_addr, cql = ?cql_addr, admin = %admin_addr, internode = %internode, "ports are open");
        otlp::start(&node);
        let operators = runtime.watch("admin");
        let door = Arc::new(AdminDoor::new(node.clone(), Some(runtime), Some(transport.clone())));
        Ok(Server {
            node,
            client_addr,
            cql_addr,
            admin_addr,
            transport,
            listener,
            cql,
            admin,
            door,
            watch,
            guard,
            operators,
        })
    }

    /// Serves until `stop` ends, or an operator says so, then drains clients and stops the node.
    pub async fn until(self, stop: impl Future<Output = ()>) -> anyhow::Result<()> {
        let Server { node, transport, listener, cql, admin, door, watch, guard, operators, .. } = self;
        let (drain, draining) = watch::channel(false);
        let requests_max = node.config.limits.admin_requests;
        let bounds = admin::Bounds { requests_max, connections_max: descriptors::for_operators() };
        let admin = tokio::spawn(admin::serve(admin, door.clone(), guard, bounds, operators));
        let clients = [Some(listener), cql].into_iter().flatten();
        let clients: Vec<_> =
            clients.map(|listener| tokio::spawn(listener.serve(draining.clone(), DRAIN_WITHIN))).collect();
        tokio::select! {
            biased;
            () = stop => {}
            () = door.told_to_stop() => tracing::info!("an operator ends this node"),
        }
        tracing::info!("stopping");
        watch.abort();
        node.drain();
        // Nobody listens any more only if the listener has ended already.
        let _ = drain.send(true);
        for clients in clients {
            let _ = clients.await;
        }
        node.stop().await;
        transport.closed().await;
        admin.abort();
        Ok(())
    }
}

/// The port for Cassandra's drivers, if the configuration has one.
fn listen_cql(
    node: &Arc<Node>,
    client: SocketAddr,
    tls: Option<TlsAcceptor>,
) -> anyhow::Result<Option<ClientListener>> {
    let Some(address) = settings::cql(&node.config, client) else { return Ok(None) };
    let native = Arc::new(Native::default());
    let protocol = Protocol::Native(native.clone());
    let listener = match ClientListener::bind(address, node.clients.clone(), protocol, tls) {
        Ok(listener) => listener,
        Err(error) if settings::may_lack_cql(&node.config, &error) => {
            let what = "the port for Cassandra's drivers is taken: they are not served here";
            tracing::warn!(%address, "{what}; client.cql_port names another one");
            return Ok(None);
        }
        Err(error) => {
            let what = format!("cannot listen on client.cql_port {address} (another port, or 0 for none)");
            return Err(error).context(what);
        }
    };
    node.membership.speaks_cql(listener.local_addr()?.port());
    node.also("cql-events", native.tell(node.clients.clone()));
    Ok(Some(listener))
}

/// The word that makes who knows it the clients' superuser.
fn superuser(config: &Config) -> anyhow::Result<Option<Word>> {
    Word::read("client.superuser_file", &config.client.superuser_file)
}

fn parse(key: &str, address: &str) -> anyhow::Result<SocketAddr> {
    address.parse().with_context(|| format!("{key} = {address:?}"))
}

#[cfg(test)]
mod tests;
