//! Sends statements to nodes and retries them, based on the error, the remaining time and node health.

use crate::address::{DATA_CENTER_QUERY, PEERS_QUERY};
use crate::cluster::NodePool;
use crate::connection::Connection;
use crate::connector::TIMEOUT_MAX;
use crate::error::ClientError;
use crate::node::{PooledNode, StatementAttempt};
use crate::reply::StatementReply;
use crate::retry::{DualStopwatch, Idempotence, RETRY_WINDOW, is_local, retry_delay};
use crate::schema::TableSchema;
use bytes::Bytes;
use dunlin_cql::syntax::name::TableName;
use dunlin_cql::syntax::statement::UsingOptions;
use dunlin_types::ErrorCode;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

/// Maximum number of concurrent requests of one [`crate::call::MultiGetCall`] or [`crate::call::BatchCall`].
pub(crate) const CONCURRENCY_MAX: usize = 128;

/// Lower bound on the attempt limit of a retryable statement, however few nodes there are.
const ATTEMPTS_MIN: usize = 3;
/// Maximum time to wait for a connection while other nodes can be tried.
const CONNECT_MAX: Duration = Duration::from_secs(2);
/// Interval between refreshes of the node list.
const REFRESH_INTERVAL: Duration = Duration::from_secs(10);

/// State shared by all clones of a client.
#[derive(Debug)]
pub(crate) struct Dispatch {
    pub cluster: NodePool,
    /// Default timeout of a call.
    pub timeout: Duration,
    pub idempotent_writes: bool,
    pub discovery: bool,
    /// Cached schemas of the tables used so far.
    pub schemas: SchemaCache,
    /// Background task that refreshes the node list; started by the first statement.
    pub refresh_task: OnceLock<JoinHandle<()>>,
}

impl Drop for Dispatch {
    fn drop(&mut self) {
        if let Some(task) = self.refresh_task.get() {
            task.abort();
        }
    }
}

/// The deadline of a call, across all its attempts.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CallDeadline {
    at: Instant,
    /// Maximum time that the call may hold up later replies on a shared connection before that connection is
    /// closed.
    stall_timeout: Duration,
    /// Whether the statement is a long query, whose first attempt may use all the time.
    is_long_query: bool,
}

impl Dispatch {
    /// Returns the deadline for a call that starts now.
    pub(crate) fn deadline(&self, timeout: Option<Duration>) -> CallDeadline {
        let timeout = timeout.unwrap_or(self.timeout).min(TIMEOUT_MAX);
        // A call with a short timeout must not cause a shared connection to be closed for the other calls.
        CallDeadline {
            at: Instant::now() + timeout,
            stall_timeout: timeout.max(self.timeout).min(TIMEOUT_MAX),
            is_long_query: false,
        }
    }

    /// Returns the deadline for a long query that starts now.
    pub(crate) fn long_query_deadline(&self, timeout: Option<Duration>) -> CallDeadline {
        let timeout = timeout.or(self.cluster.settings.connector.long_query_timeout);
        CallDeadline { is_long_query: true, ..self.deadline(timeout) }
    }

    /// Executes a statement, retrying on other nodes where that is safe. The attempt limit is the number of
    /// nodes plus one, or [`ATTEMPTS_MIN`] if that is higher. A statement that `is_local` stays in the home data centre.
    pub(crate) async fn run(
        self: &Arc<Self>,
        text: Bytes,
        idempotence: Idempotence,
        is_local: bool,
        mut deadline: CallDeadline,
    ) -> Result<StatementReply, ClientError> {
        self.start_discovery();
        let window = (idempotence == Idempotence::ExactlyOnce).then(|| {
            deadline.at = deadline.at.min(Instant::now() + RETRY_WINDOW);
            DualStopwatch::start()
        });

        let mut tried: Vec<Arc<PooledNode>> = Vec::new();
        let mut earlier: Option<ClientError> = None;
        loop {
            let node = self.cluster.pick(&tried, is_local);
            // Recomputed for each attempt, because connecting to a node may have discovered others.
            let attempts_max = (self.cluster.len() + 1).max(ATTEMPTS_MIN);
            let is_last = tried.len() + 1 >= attempts_max;
            let attempt = self.plan_attempt(text.clone(), idempotence, deadline, is_last);

            let outcome = async {
                if is_local {
                    self.check_data_center(&node, attempt.response).await?;
                }
                self.attempt(&node, &attempt).await
            };
            let error = match outcome.await {
                Ok(reply) => return Ok(reply),
                Err(error) => error,
            };

            tried.push(node);
            let failed = u32::try_from(tried.len()).unwrap_or(u32::MAX);
            let pause = retry_delay(idempotence, &error, failed, self.cluster.has_untried(&tried, is_local));
            let error = error_to_report(earlier, error);

            match pause {
                // A pause that reaches the deadline leaves no time for an attempt, so report the error now.
                Some(pause) if !is_last && Instant::now() + pause < deadline.at => sleep(pause).await,
                _ => return Err(error),
            }
            // The process may have been paused or suspended.
            if window.is_some_and(|window| window.elapsed() >= RETRY_WINDOW) {
                return Err(error);
            }
            earlier = Some(error);
        }
    }

    /// Sends a statement to one node, and records the outcome in the node's health.
    async fn attempt(
        &self,
        node: &PooledNode,
        attempt: &StatementAttempt,
    ) -> Result<StatementReply, ClientError> {
        let began = Instant::now();
        let on_peers = |peers: &StatementReply| self.discover(peers, node);
        let outcome = if attempt.is_long_query {
            // Boxed to keep the future of every other call small.
            Box::pin(node.attempt_long_query(attempt)).await
        } else {
            node.attempt(attempt, on_peers).await
        };
        if self.discovery && node.backoff_until().is_none() && outcome.as_ref().is_err_and(is_not_ready) {
            let at = attempt.response.min(Instant::now() + CONNECT_MAX);
            // The statement's own error is the one to report.
            let _ = Box::pin(self.refresh_from(node, at)).await;
        }
        node.record_outcome(outcome.as_ref(), began.elapsed());
        outcome
    }

    /// Updates the list of nodes from one of them. Keeps the current list, and fails, if there is no reply by `at`.
    async fn refresh_from(&self, node: &PooledNode, at: Instant) -> Result<(), ClientError> {
        let deadline = CallDeadline { at, ..self.deadline(None) };
        let query = self.plan_attempt(text(PEERS_QUERY.to_owned()), Idempotence::ReadOnly, deadline, true);
        let peers = node.attempt(&query, |_| ()).await?;
        self.discover(&peers, node);
        Ok(())
    }

    /// Fails unless a node is in the home data centre. If its data centre is unknown, it must name that by `at`.
    pub(crate) async fn check_data_center(&self, node: &PooledNode, at: Instant) -> Result<(), ClientError> {
        let own = if let Some(known) = node.data_center.get() {
            known
        } else {
            let deadline = CallDeadline { at, ..self.deadline(None) };
            let query =
                self.plan_attempt(text(DATA_CENTER_QUERY.to_owned()), Idempotence::ReadOnly, deadline, false);
            let reply = Box::pin(self.attempt(node, &query)).await?;
            let name = reply.rows.first().and_then(|row| row.first()?.as_deref());
            node.data_center.get_or_init(|| name.unwrap_or(&node.addr).to_owned())
        };

        let home = self.cluster.home.get_or_init(|| own.clone());
        if own == home {
            return Ok(());
        }
        Err(ClientError::Handshake {
            addr: node.addr.clone(),
            what: format!("it is not in data centre {home}"),
        })
    }

    /// Computes the deadlines of one attempt. While other nodes can be tried, connecting gets at most half of
    /// the remaining time, and so does the response if the statement is safe to retry.
    fn plan_attempt(
        &self,
        text: Bytes,
        idempotence: Idempotence,
        deadline: CallDeadline,
        is_last: bool,
    ) -> StatementAttempt {
        let now = Instant::now();
        let changes = idempotence != Idempotence::ReadOnly;
        let CallDeadline { at, stall_timeout, is_long_query } = deadline;
        let can_retry = !is_last && self.cluster.len() > 1;
        let half = now + at.saturating_duration_since(now) / 2;
        // A statement that cannot be resent gains nothing from giving up early, so it gets all the time.
        let response =
            if can_retry && !is_long_query && idempotence != Idempotence::NotIdempotent { half } else { at };
        let connect = if can_retry { half.min(now + CONNECT_MAX) } else { at };
        StatementAttempt { text, changes, is_long_query, response, connect, stall_timeout }
    }

    /// Builds a statement from the table's schema, executes it and decodes the reply. If the columns or values do
    /// not match or a node reports the statement as invalid, and the cached schema turns out to be stale, retries
    /// once with the new one. `decode` must not fail for an applied write.
    pub(crate) async fn with_schema<T>(
        self: &Arc<Self>,
        table: &TableName,
        using: &UsingOptions,
        idempotence: impl Fn(&TableSchema) -> Idempotence,
        deadline: CallDeadline,
        statement: impl Fn(&TableSchema) -> Result<String, ClientError>,
        decode: impl Fn(StatementReply, &TableSchema) -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        let is_local = is_local(using, self.cluster.settings.consistency);
        let cached = self.schemas.get(table);
        let schema = match &cached {
            Some(cached) => cached.clone(),
            None => self.fetch_schema(table, deadline).await?,
        };

        let outcome = match statement(&schema).map(text) {
            Ok(text) => self.run(text, idempotence(&schema), is_local, deadline).await,
            Err(error) => Err(error),
        };
        let error = match outcome.and_then(|reply| decode(reply, &schema)) {
            Ok(decoded) => return Ok(decoded),
            Err(error) => error,
        };

        let may_be_stale = match &error {
            ClientError::Failed(failure) => failure.is_invalid(),
            ClientError::NoColumn { .. }
            | ClientError::NotSingleValue { .. }
            | ClientError::NoDocuments { .. }
            | ClientError::KeyLength { .. }
            | ClientError::Type(_) => true,
            _ => false,
        };
        // A schema fetched for this call is already fresh, so fetching it again would not help.
        if cached.is_none() || !may_be_stale {
            return Err(error);
        }

        let fresh = self.fetch_schema(table, deadline).await?;
        if fresh == schema {
            return Err(error);
        }
        // Safe even if not idempotent: a write was either never sent or rejected as invalid.
        let reply = self.run(text(statement(&fresh)?), idempotence(&fresh), is_local, deadline).await?;
        decode(reply, &fresh)
    }

    /// Returns a table's schema from the cache, or else from the cluster.
    pub(crate) async fn schema(
        self: &Arc<Self>,
        table: &TableName,
        deadline: CallDeadline,
    ) -> Result<Arc<TableSchema>, ClientError> {
        match self.schemas.get(table) {
            Some(schema) => Ok(schema),
            None => self.fetch_schema(table, deadline).await,
        }
    }

    /// Fetches a table's current schema from the cluster and caches it.
    pub(crate) async fn fetch_schema(
        self: &Arc<Self>,
        table: &TableName,
        deadline: CallDeadline,
    ) -> Result<Arc<TableSchema>, ClientError> {
        let listed =
            self.run(text(TableSchema::query(table)), Idempotence::ReadOnly, false, deadline).await?;
        let found = TableSchema::find(&listed, table).map(Arc::new);
        self.schemas.set(table, found.clone());
        found.ok_or_else(|| ClientError::NoTable { table: table.to_string() })
    }

    /// Opens a connection that no other call uses.
    pub(crate) async fn open_dedicated(
        self: &Arc<Self>,
        node: &PooledNode,
    ) -> Result<Connection, ClientError> {
        self.start_discovery();
        node.connect(|peers| self.discover(peers, node)).await
    }

    pub(crate) fn discover(&self, peers: &StatementReply, reporter: &PooledNode) {
        if self.discovery {
            self.cluster.update_from_peers(peers, reporter);
        }
    }

    fn start_discovery(self: &Arc<Self>) {
        if self.discovery {
            // A strong reference would keep the client alive forever, since only its `Drop` stops the task.
            self.refresh_task.get_or_init(|| tokio::spawn(refresh(Arc::downgrade(self))));
        }
    }
}

/// Refreshes the node list periodically, until the client is dropped.
async fn refresh(dispatch: Weak<Dispatch>) {
    loop {
        sleep(REFRESH_INTERVAL).await;
        let Some(dispatch) = dispatch.upgrade() else { return };
        let node = dispatch.cluster.pick(&[], false);
        let began = Instant::now();
        // A success says nothing about the node's health: one that has left answers too.
        if let Err(error) = dispatch.refresh_from(&node, dispatch.deadline(None).at).await {
            node.record_outcome::<()>(Err(&error), began.elapsed());
        }
    }
}

/// Returns whether a node has refused a statement because it does not serve. It may have left the cluster, and be about
/// to stop, so this is the last chance to ask it for the other nodes.
pub(crate) fn is_not_ready(error: &ClientError) -> bool {
    matches!(error, ClientError::Failed(failure) if failure.kind() == Some(ErrorCode::NotReady))
}

/// Encodes a statement for sending.
fn text(statement: String) -> Bytes {
    Bytes::from(statement + ";\n")
}

/// Returns the more informative error of two attempts, or the later one if neither is.
///
/// The caller must learn that a write may have been applied, which a later rejection does not rule out. Otherwise a
/// node's error says more about the cluster than the failure to reach another node.
fn error_to_report(earlier: Option<ClientError>, later: ClientError) -> ClientError {
    let rank = |error: &ClientError| match error {
        _ if error.maybe_applied() => 2,
        ClientError::Failed(_) => 1,
        _ => 0,
    };
    earlier.filter(|earlier| rank(earlier) > rank(&later)).unwrap_or(later)
}

/// Age at which a schema is fetched again. Nothing else reveals that another client has added a column.
const SCHEMA_AGE_MAX: Duration = Duration::from_secs(10);

/// Schemas by table name, each with the time of its last refresh.
type CachedSchemas = BTreeMap<String, (Arc<TableSchema>, Instant)>;

/// The schemas of the tables that a client has used.
#[derive(Debug, Default)]
pub(crate) struct SchemaCache(Mutex<CachedSchemas>);

impl SchemaCache {
    /// Returns a table's schema, or `None` if the caller must fetch it. While one caller refreshes an expired
    /// schema, the others keep using it.
    pub(crate) fn get(&self, table: &TableName) -> Option<Arc<TableSchema>> {
        let mut schemas = self.0.lock();
        let (schema, refreshed) = schemas.get_mut(&table.to_string())?;
        if refreshed.elapsed() < SCHEMA_AGE_MAX {
            return Some(schema.clone());
        }
        *refreshed = Instant::now();
        None
    }

    /// Stores a table's schema; `None` means that the table does not exist.
    pub(crate) fn set(&self, table: &TableName, schema: Option<Arc<TableSchema>>) {
        match schema {
            Some(schema) => self.0.lock().insert(table.to_string(), (schema, Instant::now())),
            None => self.0.lock().remove(&table.to_string()),
        };
    }

    pub(crate) fn clear(&self) {
        self.0.lock().clear();
    }
}
