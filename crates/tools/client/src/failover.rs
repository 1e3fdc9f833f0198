//! A session that survives the failure of its node, for interactive tools and bulk transfers.

use crate::address::listed_peers;
use crate::builder::BuildError;
use crate::connection::Connection;
use crate::connector::Connector;
use crate::error::ClientError;
use crate::reply::{ErrorReply, StatementReply};
use crate::retry::DualStopwatch;
use crate::statement::{is_long_query, watch_wait};
use dunlin_types::ErrorCode;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// Connection timeout for one node while other nodes remain to be tried.
const CONNECT_MAX: Duration = Duration::from_secs(5);

/// A session on one node at a time. When that node fails, it connects to the next one and replays the
/// session statements (`USE`, `CONSISTENCY`, `LOGIN`, ...) recorded with [`Self::record_setting`].
///
/// [`Self::execute`] runs one statement and fails over by itself. A caller that pipelines statements uses
/// [`Self::connect`] and [`Self::fail_over`] instead, and resends what it had in flight. Applications that
/// need no session state should use [`crate::Client`], which balances load over all nodes.
///
/// # Examples
///
/// ```
/// # dunlin_tests::doctest::with_node(async |address| {
/// use dunlin_client::failover::OnLostReply;
/// use dunlin_client::{Connector, FailoverConnection};
/// use std::time::Duration;
///
/// // Nothing listens at the first address, so the session moves to the second.
/// let connector = Connector::new(Duration::from_secs(5));
/// let mut session = FailoverConnection::new(connector, ["127.0.0.1:1", address])?;
/// session.record_setting("USE", "USE dunlin");
/// let reply = session.execute("SELECT * FROM kv", OnLostReply::Resend, |_| ()).await?;
/// assert!(reply.rows.is_empty());
/// assert_eq!(session.node(), address);
/// # Ok(()) });
/// ```
pub struct FailoverConnection {
    connector: Connector,
    /// Node addresses in failover order; never empty.
    nodes: Vec<String>,
    /// Index of the node in use, or of the node to try first.
    current: usize,
    connection: Option<Connection>,
    /// Session statements to replay on a new connection, each with the name of the setting it changes.
    settings: Vec<(&'static str, String)>,
    /// Whether the last connection was lost, so that opening the next one is reported as a `FailoverEvent`.
    is_lost: bool,
    was_sent: bool,
}

impl std::fmt::Debug for FailoverConnection {
    /// Formats the session without its recorded statements, which may contain a password.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("FailoverConnection")
            .field("nodes", &self.nodes)
            .field("current", &self.current)
            .finish_non_exhaustive()
    }
}

impl FailoverConnection {
    /// Creates a session that tries `nodes` in order. No connection is opened until it is used.
    ///
    /// # Errors
    ///
    /// Fails if `nodes` is empty.
    pub fn new<S: Into<String>>(
        connector: Connector,
        nodes: impl IntoIterator<Item = S>,
    ) -> Result<FailoverConnection, BuildError> {
        let nodes: Vec<String> = nodes.into_iter().map(Into::into).collect();
        if nodes.is_empty() {
            return Err(BuildError::NoNodes);
        }
        Ok(FailoverConnection {
            connector,
            nodes,
            current: 0,
            connection: None,
            settings: Vec::new(),
            is_lost: false,
            was_sent: false,
        })
    }

    /// Creates another session with the same nodes and settings. It starts `offset` nodes after the one in
    /// use, so that sessions with different offsets spread over the cluster. Its second choice is the node in use,
    /// which may be the only one that can be reached from here.
    pub fn fork(&self, offset: usize) -> FailoverConnection {
        let mut nodes = self.nodes.clone();
        nodes.rotate_left(self.current);
        let first = nodes.remove(offset % self.nodes.len());
        nodes.insert(0, first);
        FailoverConnection {
            connector: self.connector.clone(),
            nodes,
            current: 0,
            connection: None,
            settings: self.settings.clone(),
            is_lost: false,
            was_sent: false,
        }
    }

    /// Returns the address of the node in use, or of the next node to try.
    pub fn node(&self) -> &str {
        &self.nodes[self.current]
    }

    /// Appends the nodes in the reply to [`crate::PEERS_QUERY`] to the failover order.
    pub fn add_peers(&mut self, peers: &StatementReply) {
        for peer in listed_peers(peers).unwrap_or_default() {
            if !self.nodes.iter().any(|node| node == peer.addr) {
                self.nodes.push(peer.addr.to_owned());
            }
        }
    }

    /// Records a session statement to replay on new connections, replacing any earlier one of the same name.
    /// It is not sent on the current connection.
    pub fn record_setting(&mut self, name: &'static str, statement: &str) {
        self.remove_setting(name);
        // The other settings need the login.
        let at = if name == "LOGIN" { 0 } else { self.settings.len() };
        self.settings.insert(at, (name, statement.to_owned()));
    }

    /// Stops replaying the named session statement on new connections.
    pub fn remove_setting(&mut self, name: &str) {
        self.settings.retain(|(other, _)| *other != name);
    }

    /// Returns the connection to [`Self::node`], opening it and replaying the settings if necessary.
    ///
    /// # Errors
    ///
    /// Fails if that node is unreachable or rejects a setting. No other node is tried.
    pub async fn connect(&mut self) -> Result<&mut Connection, ClientError> {
        let connection = match self.connection.take() {
            Some(connection) => connection,
            None => self.open(self.current, |_, error| Err(error)).await?,
        };
        Ok(self.connection.insert(connection))
    }

    /// Returns the connection if it is open.
    pub fn connection(&mut self) -> Option<&mut Connection> {
        self.connection.as_mut()
    }

    /// Closes the connection and makes the next node the first to be tried.
    pub fn fail_over(&mut self) {
        self.connection = None;
        self.current = self.index_after(1);
        self.is_lost = true;
    }

    /// Sends a statement and waits for its reply, within the connector's timeout including any reconnects.
    /// It moves on to the next node if a node is unreachable, or is not ready and did not apply the
    /// statement. `on_event` is told about each step of a failover.
    ///
    /// Cancel-safe: dropping the future closes a connection whose reply is pending; see [`Self::was_sent`].
    ///
    /// # Errors
    ///
    /// Fails if the node replies with an error, no node is reachable, the timeout expires, or the reply is
    /// lost and the statement is not resent.
    pub async fn execute(
        &mut self,
        statement: &str,
        on_lost_reply: OnLostReply,
        mut on_event: impl FnMut(FailoverEvent<'_>),
    ) -> Result<StatementReply, FailoverError> {
        let mut deadline = Instant::now() + self.connector.timeout();
        let started = DualStopwatch::start();
        // The extra attempt lets a session with a single node resend after losing its connection.
        let mut attempts_left = self.nodes.len() + 1;
        loop {
            attempts_left -= 1;
            self.was_sent = false;

            // The connection is put back only after a reply: a late reply would be mistaken for the next
            // statement's.
            let mut connection = self.take_connection(deadline, &mut on_event).await?;
            if matches!(on_lost_reply, OnLostReply::ResendWithin(limit) if started.elapsed() >= limit) {
                return Err(FailoverError::TimedOut);
            }

            // Set before sending, because the future may be dropped once the statement is already on its way.
            self.was_sent = true;
            let outcome = match self.long_timeout(statement) {
                Some(timeout) => {
                    let began = Instant::now();
                    let outcome = connection.execute_long_query(statement, timeout).await;
                    deadline += began.elapsed();
                    Ok(outcome)
                }
                None => timeout_at(deadline, connection.execute(statement)).await,
            };
            let Ok(outcome) = outcome else {
                return Err(FailoverError::TimedOut);
            };

            match outcome {
                Ok(reply) => {
                    self.connection = Some(connection);
                    return Ok(reply);
                }
                // This node is unlikely to be ready on a retry, while others may be.
                Err(ClientError::Failed(error))
                    if is_not_ready(&error) && self.nodes.len() > 1 && attempts_left > 0 =>
                {
                    on_event(FailoverEvent::NotReady { node: self.node(), error: &error });
                    self.fail_over();
                }
                Err(ClientError::Failed(error)) => {
                    self.connection = Some(connection);
                    return Err(FailoverError::Rejected(error));
                }
                Err(ClientError::Broken { source, .. }) if source.kind() == std::io::ErrorKind::TimedOut => {
                    return Err(FailoverError::TimedOut);
                }
                Err(error @ ClientError::Broken { .. }) => {
                    self.fail_over();
                    if on_lost_reply == OnLostReply::Fail || attempts_left == 0 {
                        return Err(FailoverError::Connection(error));
                    }
                    on_event(FailoverEvent::Resending { error: &error });
                }
                Err(error) => return Err(FailoverError::Connection(error)),
            }
        }
    }

    /// Returns whether the last attempt of [`Self::execute`] got as far as sending its statement. If so, and
    /// the call failed or was cancelled before a reply arrived, the statement may have been applied.
    pub fn was_sent(&self) -> bool {
        self.was_sent
    }

    /// Returns the timeout of a statement that may take longer than others: a WATCH or a long query.
    fn long_timeout(&self, statement: &str) -> Option<Duration> {
        match watch_wait(statement) {
            Some(wait) => Some(self.connector.timeout().saturating_add(wait)),
            None => self.connector.long_query_timeout.filter(|_| is_long_query(statement)),
        }
    }

    fn index_after(&self, offset: usize) -> usize {
        (self.current + offset) % self.nodes.len()
    }

    /// Takes the open connection if it is usable, or else connects to each node in turn.
    async fn take_connection(
        &mut self,
        deadline: Instant,
        on_event: &mut impl FnMut(FailoverEvent<'_>),
    ) -> Result<Connection, FailoverError> {
        if let Some(mut connection) = self.connection.take() {
            if connection.is_usable() {
                return Ok(connection);
            }
            self.is_lost = true;
            on_event(FailoverEvent::Closed { node: self.node() });
        }

        let mut failure = FailoverError::TimedOut;
        for offset in 0..self.nodes.len() {
            let index = self.index_after(offset);
            let is_last = offset + 1 == self.nodes.len();
            // An unresponsive node must not use up the time that is needed to try the others.
            let limit = if is_last { deadline } else { deadline.min(Instant::now() + CONNECT_MAX) };

            let mut rejected = Vec::new();
            let on_rejected = |name, error| {
                on_event(FailoverEvent::SettingRejected { name, error: &error });
                rejected.push((name, error));
                Ok(())
            };
            match timeout_at(limit, self.open(index, on_rejected)).await {
                Ok(Ok(connection)) => {
                    if self.is_lost || index != self.current {
                        on_event(FailoverEvent::Connected { node: &self.nodes[index] });
                    }
                    // Otherwise a rejected setting would be replayed and reported again on every reconnect.
                    self.settings.retain(|(name, _)| rejected.iter().all(|(other, _)| other != name));
                    (self.current, self.is_lost) = (index, false);

                    // The pending statement must not run in another keyspace, or at another consistency level.
                    let Some((_, error)) = rejected.pop() else { return Ok(connection) };
                    self.connection = Some(connection);
                    return Err(FailoverError::Unreachable(ClientError::Failed(error)));
                }
                Ok(Err(error)) => failure = FailoverError::Unreachable(error),
                Err(_) if Instant::now() >= deadline => return Err(FailoverError::TimedOut),
                Err(_) => {}
            }
        }
        Err(failure)
    }

    /// Connects to the node at `index` and replays the recorded session statements. `on_rejected` decides
    /// whether a statement that the node rejects fails the connection.
    async fn open(
        &self,
        index: usize,
        mut on_rejected: impl FnMut(&'static str, ErrorReply) -> Result<(), ErrorReply>,
    ) -> Result<Connection, ClientError> {
        let mut connection = self.connector.connect(&self.nodes[index]).await?;
        for (name, statement) in &self.settings {
            match connection.execute(statement).await {
                Ok(_) => {}
                Err(ClientError::Failed(error)) => on_rejected(name, error)?,
                Err(error) => return Err(error),
            }
        }
        Ok(connection)
    }
}

/// Returns whether the node is not ready and certainly did not apply the statement.
fn is_not_ready(error: &ErrorReply) -> bool {
    error.kind() == Some(ErrorCode::NotReady) && !error.maybe_applied()
}

/// Action to take if the connection breaks after a statement was sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OnLostReply {
    /// Send the statement to the next node. Use it only for statements that are safe to run twice.
    Resend,
    /// Send the statement to the next node, but not later than this after the call began.
    ResendWithin(Duration),
    /// Return the error, because the statement may have been applied.
    Fail,
}

/// A step of a failover, for display or logging.
#[derive(Debug, Clone, Copy)]
pub enum FailoverEvent<'e> {
    /// The node closed the idle connection.
    Closed {
        /// The node's address.
        node: &'e str,
    },
    /// A connection replaced a lost one, or was opened to another node than the first choice.
    Connected {
        /// The node's address.
        node: &'e str,
    },
    /// The node is not ready, so the statement goes to the next node.
    NotReady {
        /// The node's address.
        node: &'e str,
        /// The node's reply.
        error: &'e ErrorReply,
    },
    /// The connection broke before the reply, and the statement goes to the next node.
    Resending {
        /// The connection's error.
        error: &'e ClientError,
    },
    /// A node rejected a recorded session statement. The pending statement fails, and the session continues without
    /// that setting.
    SettingRejected {
        /// Name of the setting.
        name: &'static str,
        /// The node's reply.
        error: &'e ErrorReply,
    },
}

/// Reason why a statement has no successful reply.
#[derive(Debug, thiserror::Error)]
pub enum FailoverError {
    /// The node replied with an error.
    #[error(transparent)]
    Rejected(ErrorReply),
    /// No node could be connected to with the session's settings. Holds the error of the last one tried.
    #[error(transparent)]
    Unreachable(ClientError),
    /// The connection failed before the reply arrived. The statement may have been applied.
    #[error(transparent)]
    Connection(ClientError),
    /// The timeout expired. The statement may have been applied if [`super::FailoverConnection::was_sent`].
    #[error("timed out waiting for a response")]
    TimedOut,
}
