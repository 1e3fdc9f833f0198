//! Registry of open client connections, as shown to operators.

use crate::pacer::Pacer;
use crate::tracking::running::{RunningEntry, RunningStatements};
use dunlin_types::MonoTime;
use dunlin_types::runtime::{Runtime, timeout};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use tokio::sync::Notify;

/// Maximum length in characters of a stored driver name or driver version.
const LABEL_CHARS_MAX: usize = 64;

/// Identity and statement count of a session's client.
#[derive(Debug, Default)]
pub struct ConnectedClient {
    /// Work of the connection since it last yielded.
    pub pacer: Pacer,
    /// The statements in progress.
    pub running: RunningStatements,
    /// The address of the client; not set for a session without a socket.
    pub peer: OnceLock<SocketAddr>,
    statements: AtomicU64,
    /// The user, the driver and the settings of the session.
    pub details: Mutex<ClientDetails>,
    gone_at: Mutex<Option<MonoTime>>,
    /// Time in nanoseconds before which the connection takes no further request; 0 if there is none.
    paused_until: AtomicU64,
    is_draining: AtomicBool,
    /// Notified when `gone_at` or `is_draining` is set.
    closing: Notify,
}

/// The details of a client that operators see. Texts that are unknown are empty.
#[derive(Clone, Debug, Default)]
pub struct ClientDetails {
    /// Name of the logged-in user.
    pub user: String,
    /// Driver name.
    pub driver: String,
    /// Driver version.
    pub version: String,
    /// Keyspace of the session's unqualified names.
    pub keyspace: String,
    /// Version of the native protocol in which the client has sent `STARTUP`.
    pub protocol_version: Option<u8>,
}

impl ConnectedClient {
    /// Counts a statement.
    pub(crate) fn count_statement(&self) {
        self.statements.fetch_add(1, Ordering::Relaxed);
    }

    /// Makes the connection take no further request before `until`.
    pub fn pause_until(&self, until: MonoTime) {
        self.paused_until.fetch_max(until.0, Ordering::Relaxed);
    }

    /// Returns the time before which the connection must take no further request, once for each pause. Only the
    /// connection's task may call it.
    #[inline]
    pub fn take_pause(&self) -> Option<MonoTime> {
        let is_paused = self.paused_until.load(Ordering::Relaxed) != 0;
        is_paused.then(|| MonoTime(self.paused_until.swap(0, Ordering::Relaxed)))
    }

    /// Records that the client no longer waits for responses from time `at` on, which ends its long reads and polls.
    pub fn set_gone(&self, at: MonoTime) {
        *self.gone_at.lock() = Some(at);
        self.closing.notify_waiters();
    }

    /// Records that the node is closing the connection in order to stop, which ends its polls.
    pub fn set_draining(&self) {
        self.is_draining.store(true, Ordering::Release);
        self.closing.notify_waiters();
    }

    /// Returns whether [`ConnectedClient::set_draining`] was called.
    pub fn is_draining(&self) -> bool {
        self.is_draining.load(Ordering::Acquire)
    }

    /// Waits until the client is gone or the connection is draining. Cancel-safe.
    pub(crate) async fn closed(&self, runtime: &dyn Runtime) {
        loop {
            let closing = self.closing.notified();
            let now = runtime.mono();
            let gone_at = *self.gone_at.lock();
            match gone_at {
                _ if self.is_draining() || self.is_gone(now) => return,
                Some(at) => _ = timeout(runtime, at.since(now), closing).await,
                None => closing.await,
            }
        }
    }

    pub(crate) fn is_gone(&self, now: MonoTime) -> bool {
        self.gone_at.lock().is_some_and(|at| at <= now)
    }

    /// Returns the name under which the client is logged in.
    pub fn role(&self) -> Option<String> {
        Some(self.details.lock().user.clone()).filter(|user| !user.is_empty())
    }

    /// Returns the number of statements that the client has sent.
    pub fn statements(&self) -> u64 {
        self.statements.load(Ordering::Relaxed)
    }

    /// Records the client's driver name and version.
    pub fn set_driver(&self, name: &str, version: &str) {
        let mut details = self.details.lock();
        (details.driver, details.version) = (truncate(name), truncate(version));
    }
}

fn truncate(label: &str) -> String {
    label.chars().take(LABEL_CHARS_MAX).collect()
}

/// An open client connection.
#[derive(Clone)]
pub struct OpenConnection {
    /// Address of the client.
    pub peer: SocketAddr,
    /// Protocol name.
    pub protocol: &'static str,
    /// Whether the connection uses TLS.
    pub is_tls: bool,
    /// State of its session.
    pub client: Arc<ConnectedClient>,
}

/// Registry of a node's open client connections.
#[derive(Default)]
pub struct ConnectionRegistry {
    next_id: AtomicU64,
    open: Mutex<BTreeMap<u64, OpenConnection>>,
}

impl ConnectionRegistry {
    /// Registers a connection until the returned guard is dropped.
    pub fn register(
        &self,
        peer: SocketAddr,
        protocol: &'static str,
        is_tls: bool,
        client: Arc<ConnectedClient>,
    ) -> impl Drop {
        let number = self.next_id.fetch_add(1, Ordering::Relaxed);
        // Show IPv4 clients as IPv4 even if they connected to an IPv6 socket.
        let peer = SocketAddr::new(peer.ip().to_canonical(), peer.port());
        client.peer.get_or_init(|| peer);
        self.open.lock().insert(number, OpenConnection { peer, protocol, is_tls, client });
        scopeguard::guard(number, move |number| _ = self.open.lock().remove(&number))
    }

    /// Returns the open connections, oldest first.
    pub fn connections(&self) -> Vec<OpenConnection> {
        self.open.lock().values().cloned().collect()
    }

    /// Returns the statements in progress, each with an id that this process never uses again, and with its sender.
    pub fn running(&self) -> Vec<(String, Arc<ConnectedClient>, RunningEntry)> {
        let open = self.open.lock().clone();
        let of_connection = |(number, OpenConnection { client, .. }): (u64, OpenConnection)| {
            let entries = client.running.snapshot().into_iter();
            entries.map(move |entry| (format!("{number}-{}", entry.sequence), Arc::clone(&client), entry))
        };
        open.into_iter().flat_map(of_connection).collect()
    }

    /// Cancels the statement with this id if that is [safe](crate::tracking::running), and returns whether it was. Returns `None`
    /// if no such statement is in progress.
    pub fn cancel(&self, id: &str) -> Option<bool> {
        let (number, sequence) = id.split_once('-')?;
        let client = Arc::clone(&self.open.lock().get(&number.parse::<u64>().ok()?)?.client);
        client.running.cancel(sequence.parse().ok()?)
    }
}
