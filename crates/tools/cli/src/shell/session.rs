//! The shell's session: the client's [`FailoverConnection`], with retries and messages for the user.

use super::classify::ShellStatementClass;
use crate::settings::Settings;
use anyhow::{anyhow, ensure};
use dunlin_client::failover::{FailoverError, FailoverEvent, OnLostReply};
use dunlin_client::{
    ClientError, DATA_CENTER_QUERY, ErrorReply, ExactlyOnceStatement, FailoverConnection, PEERS_QUERY,
    RETRY_WINDOW, StatementReply, TableName, TableSchema,
};
use dunlin_cql::Statement;
use dunlin_cql::syntax::statement::SessionStatement;
use dunlin_terminal::{errln, printable};
use dunlin_types::{ErrorCode, SerialConsistency};
use std::time::Duration;

/// Maximum total delay before the retries of a statement that is rejected as OVERLOADED.
const OVERLOAD_WAIT_MAX: Duration = Duration::from_secs(2);

/// The shell's connection to the cluster.
pub struct ShellSession {
    connection: FailoverConnection,
    /// Timeout for each statement.
    timeout: Duration,
    /// Names of the settings whose value is a local consistency level.
    local_levels: Vec<&'static str>,
    /// Whether an attempt of the last statement has begun and not ended.
    is_waiting: bool,
    /// Whether the last statement was sent again after a lost connection.
    was_resent: bool,
}

/// The result of sending a statement to the cluster.
pub type StatementOutcome = Result<StatementReply, StatementFailure>;

/// The reason why a statement has no successful response.
pub enum StatementFailure {
    /// The node returned an error.
    Rejected(ErrorReply),
    /// The statement reached no node, for the given reason.
    Unsent(String),
    /// The statement was sent but no response arrived, for the given reason; it may still be executing.
    Lost(String),
    /// The statement was cancelled by Ctrl-C; holds whether it had been sent.
    Cancelled(bool),
}

impl StatementFailure {
    /// Returns whether it is unknown if a write was applied.
    pub fn is_unknown(&self) -> bool {
        match self {
            StatementFailure::Rejected(error) => error.maybe_applied(),
            other => matches!(other, StatementFailure::Lost(_) | StatementFailure::Cancelled(true)),
        }
    }
}

impl ShellSession {
    /// Connects to the first reachable host and discovers the other nodes of its data centre for failover. The
    /// configured timeout applies to connecting, and later to each statement.
    ///
    /// # Errors
    ///
    /// Fails if no host responds, or the node rejects the query of `system.nodes` as invalid.
    pub async fn connect(settings: &Settings) -> anyhow::Result<ShellSession> {
        let mut session = ShellSession {
            connection: FailoverConnection::new(settings.connector.clone(), &settings.hosts)?,
            timeout: settings.timeout,
            local_levels: Vec::new(),
            is_waiting: false,
            was_resent: false,
        };
        match session.query(PEERS_QUERY).await {
            Ok(peers) => session.add_near_peers(peers).await?,
            Err(error) => {
                // Every node has `system.nodes`; a server that rejects the query as invalid is not one that this
                // shell can use. Any other error reply still shows that this is a usable node.
                let ErrorReply { code, message, .. } = error.downcast::<ErrorReply>()?;
                ensure!(code != ErrorCode::Invalid.name(), "{}: {message}", session.host());
            }
        }
        Ok(session)
    }

    /// Returns the address of the node in use.
    pub fn host(&self) -> &str {
        self.connection.node()
    }

    /// Closes the connection, so that the next statement goes to the next node.
    pub fn fail_over(&mut self) {
        self.connection.fail_over();
    }

    /// Returns an unconnected session for COPY, with this session's keyspace, consistency level and login.
    pub fn fork_for_copy(&self) -> FailoverConnection {
        let mut fork = self.connection.fork(0);
        fork.remove_setting("PAGING");
        fork.remove_setting("TRACING");
        fork
    }

    /// Adds the peers in this node's data centre. Any statement may have a local level, which means other replicas elsewhere.
    async fn add_near_peers(&mut self, mut peers: StatementReply) -> anyhow::Result<()> {
        if let Some(column) = peers.column("data_center").filter(|_| !peers.rows.is_empty()) {
            let own = self.query(DATA_CENTER_QUERY).await?;
            peers.rows.retain(|peer| peer.get(column) == own.rows.first().and_then(|row| row.first()));
        }
        self.connection.add_peers(&peers);
        Ok(())
    }

    /// Records a session statement to replay on new connections, replacing any earlier one for the same
    /// setting.
    pub fn record_setting(&mut self, name: &'static str, statement: &str) {
        self.connection.record_setting(name, statement);
        let is_local = match dunlin_cql::parse(statement) {
            Ok(Statement::Session(SessionStatement::Consistency(Some(level)))) => level.is_local(),
            Ok(Statement::Session(SessionStatement::SerialConsistency(Some(level)))) => {
                level == SerialConsistency::LocalSerial
            }
            _ => false,
        };
        self.local_levels.retain(|other| *other != name);
        self.local_levels.extend(is_local.then_some(name));
    }

    /// Runs a read-only statement for the shell's own use. Cancel-safe.
    ///
    /// # Errors
    ///
    /// Fails if no node responds or the node rejects the statement.
    pub async fn query(&mut self, statement: &str) -> anyhow::Result<StatementReply> {
        self.send(statement, OnLostReply::Resend).await.map_err(|failure| match failure {
            StatementFailure::Rejected(failure) => failure.into(),
            StatementFailure::Unsent(message) | StatementFailure::Lost(message) => anyhow!(message),
            StatementFailure::Cancelled(_) => unreachable!("only the shell cancels a statement"),
        })
    }

    /// Sends a statement and waits for its response, within the session's timeout including any reconnects.
    /// If the connection is lost, the statement is resent to the next node unless it changes something. Cancel-safe.
    ///
    /// It is sent with a request id if `class` has one. If that form is invalid, it is removed from `class`, and the
    /// statement is sent as it was typed.
    pub async fn exchange(&mut self, statement: &str, class: &mut ShellStatementClass) -> StatementOutcome {
        if let Some(once) = &class.exactly_once {
            class.may_count_twice = self.has_available_counters(&once.counter_tables).await?;
            match self.send_exactly_once(once, class.may_count_twice).await {
                Err(StatementFailure::Rejected(error)) if error.is_invalid() => class.exactly_once = None,
                outcome => return outcome,
            }
        }
        self.send(statement, if class.changes { OnLostReply::Fail } else { OnLostReply::Resend }).await
    }

    /// Returns whether the statement of an exchange that was just cancelled may have reached a node.
    pub fn was_sent(&self) -> bool {
        self.was_resent || self.is_waiting && self.connection.was_sent()
    }

    /// Returns whether one of the tables has counters that need no majority. A name without a keyspace stands for the
    /// tables of that name in all keyspaces.
    async fn has_available_counters(&mut self, tables: &[TableName]) -> Result<bool, StatementFailure> {
        for table in tables {
            let listed = match self.send(&TableSchema::query(table), OnLostReply::Resend).await {
                Err(StatementFailure::Lost(message)) => return Err(StatementFailure::Unsent(message)),
                outcome => outcome?,
            };
            let is_named = |found: &TableSchema| table.keyspace.is_none() || found.name == *table;
            if TableSchema::all(&listed).any(|found| is_named(&found) && found.has_available_counters()) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Sends a write, and resends it if the next node is certain to recognise its request id.
    async fn send_exactly_once(
        &mut self,
        once: &ExactlyOnceStatement,
        may_count_twice: bool,
    ) -> StatementOutcome {
        // The next node may be in another data centre.
        let is_local = once.is_local || !self.local_levels.is_empty();
        let on_lost_reply = if is_local || may_count_twice {
            OnLostReply::Fail
        } else {
            OnLostReply::ResendWithin(RETRY_WINDOW)
        };
        let outcome = self.send(&once.text, on_lost_reply).await;
        // The failure of a retry says nothing about the first attempt.
        outcome.map_err(|failure| match failure {
            StatementFailure::Rejected(error) if self.was_resent => {
                StatementFailure::Lost(format!("the retry failed: {}", error.message))
            }
            StatementFailure::Unsent(message) if self.was_resent => StatementFailure::Lost(message),
            failure => failure,
        })
    }

    /// Sends a statement, and again after the delay that the node asks for while it is overloaded.
    async fn send(&mut self, statement: &str, on_lost_reply: OnLostReply) -> StatementOutcome {
        self.was_resent = false;
        let mut waited = Duration::ZERO;
        loop {
            let outcome = self.attempt(statement, on_lost_reply).await;
            let Err(StatementFailure::Rejected(error)) = &outcome else { return outcome };
            let Some(delay) = overload_delay(error) else { return outcome };
            waited = waited.saturating_add(delay);
            if waited > OVERLOAD_WAIT_MAX.min(self.timeout) {
                return outcome;
            }
            tokio::time::sleep(delay).await;
        }
    }

    async fn attempt(&mut self, statement: &str, on_lost_reply: OnLostReply) -> StatementOutcome {
        let is_read = on_lost_reply == OnLostReply::Resend;
        self.is_waiting = true;
        let on_event = |event: FailoverEvent<'_>| {
            self.was_resent |= matches!(event, FailoverEvent::Resending { .. });
            print_event(event, if is_read { "the read-only statement" } else { "with the same request id" });
        };
        let result = self.connection.execute(statement, on_lost_reply, on_event).await;
        self.is_waiting = false;
        let message = match result {
            Ok(reply) => return Ok(reply),
            Err(FailoverError::Rejected(failure)) => return Err(StatementFailure::Rejected(failure)),
            Err(FailoverError::Unreachable(error)) => error.to_string(),
            Err(FailoverError::Connection(error)) => describe_loss(&error),
            Err(FailoverError::TimedOut) => {
                let seconds = self.timeout.as_secs_f64();
                format!("no response from {} within {seconds} s (--timeout)", self.host())
            }
        };
        let was_sent = self.connection.was_sent();
        Err(if was_sent { StatementFailure::Lost(message) } else { StatementFailure::Unsent(message) })
    }
}

/// Returns the delay after which a statement may be sent again, if an overloaded node did not apply it.
fn overload_delay(error: &ErrorReply) -> Option<Duration> {
    let is_safe = error.kind() == Some(ErrorCode::Overloaded) && !error.maybe_applied();
    error.retry_after().filter(|_| is_safe).map(|delay| delay.max(Duration::from_millis(1)))
}

fn print_event(event: FailoverEvent<'_>, retried: &str) {
    match event {
        FailoverEvent::Closed { node } => errln!("{node} has closed the connection"),
        FailoverEvent::Connected { node } => errln!("connected to {node}"),
        FailoverEvent::NotReady { node, error } => {
            errln!("{node} is not ready: {}", printable(&error.message))
        }
        FailoverEvent::Resending { error } => {
            errln!("{}; retrying {retried}", describe_loss(error));
        }
        FailoverEvent::SettingRejected { name, error } => errln!(
            "cannot restore the session's {name} setting on the new connection: {}",
            printable(&error.to_string())
        ),
    }
}

/// Describes the error of a connection that failed while a response was pending.
fn describe_loss(error: &ClientError) -> String {
    match error {
        ClientError::Broken { addr, source } if source.kind() == std::io::ErrorKind::UnexpectedEof => {
            format!("lost the connection to {addr} (closed by the node)")
        }
        ClientError::Broken { addr, source } => format!("lost the connection to {addr} ({source})"),
        other => other.to_string(),
    }
}
