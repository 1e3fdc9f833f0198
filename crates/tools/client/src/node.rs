//! Per-node client state: shared connections, in-flight count and failure backoff.

use crate::address::PEERS_QUERY;
use crate::connection::Connection;
use crate::connector::Connector;
use crate::error::{ClientError, timed_out};
use crate::multiplexer::{SharedConnection, SubmittedStatement};
use crate::reply::StatementReply;
use bytes::Bytes;
use dunlin_types::{Backoff, Consistency, ErrorCode};
use parking_lot::Mutex;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::{Instant, timeout_at};

/// Number of in-flight statements on every open connection at which another connection is opened.
const BUSY_THRESHOLD: usize = 16;
/// Maximum number of concurrent long queries on one node, each of which has a connection to itself.
const LONG_QUERIES_MAX: usize = 16;
/// Time for which a failed node is avoided; doubles with each consecutive failure.
const BACKOFF: Backoff = Backoff { initial: Duration::from_secs(1), max: Duration::from_secs(30) };
/// Minimum wait for a timeout to count as a node failure. A shorter one says nothing about the node.
const SLOW: Duration = Duration::from_secs(1);

/// Settings for opening and sharing connections.
#[derive(Debug, Clone)]
pub(crate) struct PoolSettings {
    pub connector: Connector,
    pub consistency: Option<Consistency>,
    pub connections_per_node: usize,
    pub in_flight_max: usize,
    pub load_balancing: bool,
}

/// One attempt to execute a statement.
#[derive(Debug)]
pub(crate) struct StatementAttempt {
    /// The complete statement, including its terminator.
    pub text: Bytes,
    /// Whether the statement modifies data or schema, and so may have been applied if no reply arrives.
    pub changes: bool,
    /// Whether the statement needs a connection to itself.
    pub is_long_query: bool,
    /// Deadline for the reply.
    pub response: Instant,
    /// Deadline for obtaining a connection.
    pub connect: Instant,
    /// Maximum time for which the statement may delay the replies queued behind it.
    pub stall_timeout: Duration,
}

/// The client's connections to one node, and that node's health.
#[derive(Debug)]
pub(crate) struct PooledNode {
    pub addr: String,
    /// Whether this is a contact node given by the user. Those are never removed.
    pub is_contact: bool,
    /// The node's data centre, once a peer has listed it or a statement has needed it.
    pub data_center: OnceLock<String>,
    settings: Arc<PoolSettings>,
    /// Socket address of the most recent connection.
    resolved_addr: Mutex<Option<SocketAddr>>,
    slots: Vec<ConnectionSlot>,
    /// Connections of finished long queries, for reuse.
    idle: Mutex<Vec<Connection>>,
    long_queries: Semaphore,
    backoff: Mutex<NodeBackoff>,
}

#[derive(Debug, Default)]
struct NodeBackoff {
    failures: u32,
    until: Option<Instant>,
}

/// A slot for one lazily opened connection.
#[derive(Debug)]
struct ConnectionSlot {
    /// The open connection. The first caller to find none opens it while the others wait on the lock.
    pipe: tokio::sync::Mutex<Option<Arc<SharedConnection>>>,
    permits: Arc<Semaphore>,
    /// Number of callers that use this slot or wait for it.
    in_flight: AtomicUsize,
}

impl PooledNode {
    pub(crate) fn new(addr: String, is_contact: bool, settings: &Arc<PoolSettings>) -> PooledNode {
        let slot = || ConnectionSlot {
            pipe: tokio::sync::Mutex::new(None),
            permits: Arc::new(Semaphore::new(settings.in_flight_max)),
            in_flight: AtomicUsize::new(0),
        };
        PooledNode {
            addr,
            is_contact,
            data_center: OnceLock::new(),
            settings: settings.clone(),
            resolved_addr: Mutex::new(None),
            slots: (0..settings.connections_per_node).map(|_| slot()).collect(),
            idle: Mutex::default(),
            long_queries: Semaphore::new(LONG_QUERIES_MAX),
            backoff: Mutex::default(),
        }
    }

    /// Returns the number of statements that are in flight to this node or waiting to be sent.
    pub(crate) fn in_flight(&self) -> usize {
        self.slots.iter().map(|slot| slot.load(&self.settings)).sum()
    }

    /// Returns whether `addr` is this node's configured or resolved address.
    pub(crate) fn is_at(&self, addr: &str) -> bool {
        self.addr == addr || self.resolved_addr.lock().is_some_and(|at| addr.parse() == Ok(at))
    }

    /// Returns the end of the node's backoff, or `None` if it is not in backoff.
    pub(crate) fn backoff_until(&self) -> Option<Instant> {
        self.backoff.lock().until.filter(|until| *until > Instant::now())
    }

    /// Starts, extends or clears the time for which this node is avoided, depending on whether an attempt on
    /// it failed.
    pub(crate) fn record_outcome<T>(&self, outcome: Result<&T, &ClientError>, took: Duration) {
        let failed = match outcome {
            Ok(_) => false,
            Err(ClientError::Connect { .. } | ClientError::Handshake { .. }) => true,
            Err(ClientError::NoResponse { source, .. } | ClientError::Broken { source, .. }) => {
                source.kind() != std::io::ErrorKind::TimedOut || took >= SLOW
            }
            Err(ClientError::Failed(failure)) => failure.kind() == Some(ErrorCode::NotReady),
            // Other errors say nothing about the node's health.
            Err(_) => return,
        };
        let mut backoff = self.backoff.lock();
        if failed {
            let pause = BACKOFF.delay(backoff.failures);
            *backoff = NodeBackoff { failures: backoff.failures + 1, until: Some(Instant::now() + pause) };
        } else {
            *backoff = NodeBackoff::default();
        }
    }

    /// Makes one attempt to execute a statement. Calls `on_peers` with the node's peer list whenever a
    /// connection is opened. If the future is dropped, the statement may still be sent and applied, and its
    /// reply is discarded.
    pub(crate) async fn attempt(
        &self,
        attempt: &StatementAttempt,
        on_peers: impl Fn(&StatementReply),
    ) -> Result<StatementReply, ClientError> {
        let slot = self.choose();
        slot.in_flight.fetch_add(1, Ordering::Relaxed);
        scopeguard::defer! { slot.in_flight.fetch_sub(1, Ordering::Relaxed); }

        let busy = || ClientError::Busy { addr: self.addr.clone() };
        // If the connection closes between the check and the send, replace it once.
        for _ in 0..2 {
            let permit = timeout_at(attempt.response, slot.permits.clone().acquire_owned());
            let permit = permit.await.map_err(|_| busy())?.map_err(|_| busy())?;
            let opened = timeout_at(attempt.connect.min(attempt.response), slot.pipe(self, &on_peers));
            let pipe = opened.await.map_err(|_| self.connect_error(timed_out()))??;

            let (response, receiver) = oneshot::channel();
            pipe.send(SubmittedStatement {
                text: attempt.text.clone(),
                stall_timeout: attempt.stall_timeout,
                response,
                _permit: permit,
            });
            match timeout_at(attempt.response, receiver).await {
                Ok(Ok(Ok(outcome))) => return Ok(outcome?),
                Ok(Ok(Err(lost))) => return Err(self.no_response_error(lost, attempt)),
                // The statement was never written, so resending is safe even if it is not idempotent.
                Ok(Err(_never_sent)) => {}
                Err(_) => return Err(self.no_response_error(timed_out(), attempt)),
            }
        }

        let source = std::io::Error::new(
            std::io::ErrorKind::ConnectionReset,
            "the node closed each new connection before the statement could be sent",
        );
        Err(self.connect_error(source))
    }

    /// Like [`Self::attempt`], but on a connection that no other call uses. Replies arrive in order, so a long
    /// query would delay every call behind it. Dropping the future cancels the statement.
    pub(crate) async fn attempt_long_query(
        &self,
        attempt: &StatementAttempt,
    ) -> Result<StatementReply, ClientError> {
        let permit = timeout_at(attempt.response, self.long_queries.acquire()).await;
        let _permit = permit.map_err(|_| ClientError::Busy { addr: self.addr.clone() })?;
        let reused =
            self.idle.lock().pop().and_then(|mut connection| connection.is_usable().then_some(connection));
        let mut connection = match reused {
            Some(connection) => connection,
            None => {
                let opened = timeout_at(attempt.connect, self.connect(|_| ())).await;
                opened.map_err(|_| self.connect_error(timed_out()))??
            }
        };
        let timeout = attempt.response.saturating_duration_since(Instant::now());
        match connection.execute_long_query(&String::from_utf8_lossy(&attempt.text), timeout).await {
            Err(ClientError::Broken { source, .. }) => Err(self.no_response_error(source, attempt)),
            outcome => {
                self.idle.lock().push(connection);
                outcome
            }
        }
    }

    /// Connects, sets the session's consistency level and passes the node's peers to `on_peers`. No caller's
    /// statement has been sent yet, so a broken connection is reported as a connect error.
    pub(crate) async fn connect(
        &self,
        on_peers: impl Fn(&StatementReply),
    ) -> Result<Connection, ClientError> {
        let not_broken = |error| match error {
            ClientError::Broken { addr, source } => ClientError::Connect { addr, source },
            other => other,
        };
        let mut connection = self.settings.connector.connect(&self.addr).await.map_err(not_broken)?;

        let level = self.settings.consistency;
        if let Some(level) = level {
            connection.queue(&format!("CONSISTENCY {level}"));
        }
        connection.queue(PEERS_QUERY);
        connection.flush().await.map_err(not_broken)?;

        if level.is_some() {
            connection.receive().await.map_err(not_broken)??;
        }
        // A node that does not list its peers can still be used.
        let peers = connection.receive().await.map_err(not_broken)?;
        *self.resolved_addr.lock() = connection.peer_addr();
        if let Ok(peers) = peers {
            on_peers(&peers);
        }
        Ok(connection)
    }

    fn connect_error(&self, source: std::io::Error) -> ClientError {
        ClientError::Connect { addr: self.addr.clone(), source }
    }

    fn no_response_error(&self, source: std::io::Error, attempt: &StatementAttempt) -> ClientError {
        ClientError::NoResponse { addr: self.addr.clone(), source, changes: attempt.changes }
    }

    /// Returns the first connection slot that is not busy, or else the least busy one.
    fn choose(&self) -> &ConnectionSlot {
        let loads = || self.slots.iter().map(|slot| (slot.load(&self.settings), slot));
        // Filling the earlier slots first lets a lightly loaded client keep a single connection per node.
        let free = loads().find(|(load, _)| *load < BUSY_THRESHOLD);
        let least = || loads().min_by_key(|(load, _)| *load);
        free.or_else(least).map(|(_, slot)| slot).expect("a node has at least one connection slot")
    }
}

impl ConnectionSlot {
    fn load(&self, settings: &PoolSettings) -> usize {
        // Permits also count statements whose callers were cancelled but whose replies are still due.
        let taken = settings.in_flight_max - self.permits.available_permits().min(settings.in_flight_max);
        self.in_flight.load(Ordering::Relaxed).max(taken)
    }

    async fn pipe(
        &self,
        node: &PooledNode,
        on_peers: impl Fn(&StatementReply),
    ) -> Result<Arc<SharedConnection>, ClientError> {
        // Held while connecting, so that concurrent callers share one new connection.
        let mut held = self.pipe.lock().await;
        if let Some(pipe) = held.as_ref().filter(|pipe| !pipe.is_closed()) {
            return Ok(pipe.clone());
        }
        let connection = node.connect(on_peers).await?;
        let pipe = Arc::new(SharedConnection::share(connection, node.settings.in_flight_max));
        *held = Some(pipe.clone());
        Ok(pipe)
    }
}
