//! I/O for checks of real nodes: the only file in which they use the clock, timers, sockets (through
//! [`dunlin_client`]), files and signals. Simulated runs never use it.

#![allow(
    clippy::disallowed_methods,
    reason = "I/O boundary: talks to running nodes in real time, never part of a simulated run"
)]

use anyhow::Context;
use dunlin_client::{Client, ClientTls, Connector};
use dunlin_types::time::Nanos;
use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::Path;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use tokio::signal::unix::{SignalKind, signal};

/// Default timeout for requests that set none of their own.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Database clients for the cluster under test, and the clock that timestamps the history.
pub struct ClusterUnderTest {
    /// Time zero of the history.
    pub started: Instant,
    /// Client that retries a write only if it was certainly not applied.
    pub at_most_once: Client,
    /// Client that also retries writes with an unknown outcome, using a request id.
    pub retrying: Client,
}

impl ClusterUnderTest {
    /// Creates the clients and starts the clock, without connecting yet.
    ///
    /// # Errors
    ///
    /// Fails if a client cannot be built for `hosts`.
    pub fn new(hosts: &[String], connector: Connector) -> anyhow::Result<ClusterUnderTest> {
        let client = |idempotent| {
            let builder = Client::builder().nodes(hosts).connector(connector.clone());
            builder.idempotent_writes(idempotent).build()
        };
        Ok(ClusterUnderTest {
            started: Instant::now(),
            at_most_once: client(false)?,
            retrying: client(true)?,
        })
    }

    /// Returns the monotonic time since this value was created.
    pub fn now(&self) -> Nanos {
        self.started.elapsed().as_nanos() as Nanos
    }

    /// Sleeps for `time` nanoseconds.
    pub async fn sleep(&self, time: Nanos) {
        tokio::time::sleep(Duration::from_nanos(time)).await;
    }
}

/// Builds a connector that uses TLS if `tls_ca` is given, and logs in as `user`, if given, with the password
/// in `DUNLIN_PASSWORD`.
///
/// # Errors
///
/// Fails if the CA file cannot be loaded, or a user is given and `DUNLIN_PASSWORD` is not set.
pub fn connector(tls_ca: Option<&Path>, user: Option<&str>) -> anyhow::Result<Connector> {
    let mut connector = Connector::new(TIMEOUT);
    if let Some(file) = tls_ca {
        connector = connector.tls(ClientTls::from_ca_file(file)?);
    }
    if let Some(user) = user {
        let password =
            std::env::var("DUNLIN_PASSWORD").context("set DUNLIN_PASSWORD to the user's password")?;
        connector = connector.login(user, password);
    }
    Ok(connector)
}

/// Waits for Ctrl-C or SIGTERM.
pub(super) async fn interrupted() -> io::Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        biased;
        result = tokio::signal::ctrl_c() => result,
        _ = terminate.recv() => Ok(()),
    }
}

/// Creates or truncates a file, and fills it with `write`.
///
/// # Errors
///
/// Fails with the name of the file if it cannot be written.
pub fn write_file(file: &Path, write: impl FnOnce(&mut dyn Write) -> io::Result<()>) -> anyhow::Result<()> {
    let written = File::create(file).map(BufWriter::new).and_then(|mut out| {
        write(&mut out)?;
        out.flush()
    });
    written.with_context(|| format!("cannot write {}", file.display()))
}

/// Returns milliseconds since the Unix epoch, used to give each check a unique keyspace name.
pub(super) fn wall_ms() -> u128 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis()
}
