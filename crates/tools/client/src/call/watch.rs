//! A watch: its options, and its polls as a stream that fails over.

use super::changes::{ChangeBatch, TableChange, decode_batch};
use super::clauses::{ClusteringBounds, ColumnSelection, RowScope, selectors, where_clause};
use crate::address::PEERS_QUERY;
use crate::connection::Connection;
use crate::connector::TIMEOUT_MAX;
use crate::dispatch::{Dispatch, is_not_ready};
use crate::error::ClientError;
use crate::node::PooledNode;
use crate::retry::{BACKOFF, Idempotence, server_timeout};
use crate::row::CqlKey;
use crate::schema::TableSchema;
use crate::tokens::ResumeToken;
use crate::value::CqlValue;
use dunlin_cql::Literal;
use dunlin_cql::limits::{WATCH_WAIT_DEFAULT, WATCH_WAIT_MAX};
use dunlin_cql::syntax::name::TableName;
use dunlin_cql::syntax::statement::{Since, UsingOptions};
use dunlin_types::Consistency;
use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt as _};
use std::fmt;
use std::ops::{RangeBounds, RangeInclusive};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// A watch, created by [`crate::Client::watch`]. By default it follows all columns of the whole table, and begins
/// with a reset and the existing rows.
#[derive(Debug, Clone)]
#[must_use = "a watch does nothing until its stream() is polled"]
pub struct WatchCall {
    dispatch: Arc<Dispatch>,
    table: TableName,
    selection: ColumnSelection,
    since: Option<Since>,
    wait: Duration,
    scope: RowScope,
    page_size: Option<u32>,
    consistency: Option<Consistency>,
}

impl WatchCall {
    pub(crate) fn new(dispatch: &Arc<Dispatch>, table: &TableName) -> WatchCall {
        WatchCall {
            dispatch: dispatch.clone(),
            table: table.clone(),
            selection: ColumnSelection::All,
            since: None,
            wait: WATCH_WAIT_DEFAULT,
            scope: RowScope::default(),
            page_size: None,
            consistency: None,
        }
    }

    /// Follows only the rows whose primary key starts with `prefix`: a partition key, optionally followed by
    /// clustering values.
    pub fn key(mut self, prefix: impl Into<CqlKey>) -> WatchCall {
        self.scope.prefix = Some(prefix.into());
        self
    }

    /// Follows only a range of the first clustering column that [`Self::key`] leaves out.
    pub fn range<V: Into<CqlValue> + Clone>(mut self, range: impl RangeBounds<V>) -> WatchCall {
        // Only a slice can be watched in a range, so a table gets an empty key, which is rejected.
        self.scope.prefix.get_or_insert_default();
        self.scope.bounds = ClusteringBounds::new(range);
        self
    }

    /// Follows only the partitions in a range of the ring. Disjoint ranges split a table among several watchers.
    pub fn tokens(mut self, range: RangeInclusive<i64>) -> WatchCall {
        self.scope.tokens = Some(range);
        self
    }

    /// Returns only these value columns. A row is still delivered when another of its columns changes.
    pub fn columns<S: Into<String>>(mut self, names: impl IntoIterator<Item = S>) -> WatchCall {
        self.selection = ColumnSelection::named(names);
        self
    }

    /// Returns only the member of each document at a JSON pointer (RFC 6901), as the column `document`. It is null in a
    /// document that lacks it. A row is still delivered when another member changes.
    pub fn member(mut self, pointer: impl Into<String>) -> WatchCall {
        self.selection = ColumnSelection::Member(pointer.into());
        self
    }

    /// Resumes an earlier watch of the same rows after the batch that had this token.
    pub fn since(mut self, token: impl Into<ResumeToken>) -> WatchCall {
        self.since = Some(Since::Token(token.into().to_string()));
        self
    }

    /// Skips the existing rows. The first batch arrives without waiting for a change, and all writes that begin
    /// after it are followed.
    pub fn since_now(mut self) -> WatchCall {
        self.since = Some(Since::Now);
        self
    }

    /// Sets how long a poll waits for a change before it returns an empty batch. A node that stays silent for this
    /// time plus the client's timeout has failed. Default: 30 s. Capped at 60 s.
    pub fn wait(mut self, wait: Duration) -> WatchCall {
        self.wait = wait.min(WATCH_WAIT_MAX);
        self
    }

    /// Limits the number of changes that one poll asks for. Default and maximum: 1,000.
    pub fn page_size(mut self, changes: u32) -> WatchCall {
        self.page_size = Some(changes);
        self
    }

    /// Overrides the client's consistency level. A local level means LOCAL_QUORUM, and any other QUORUM.
    pub fn consistency(mut self, level: Consistency) -> WatchCall {
        self.consistency = Some(level);
        self
    }

    /// Returns the changes as a stream.
    pub fn stream(self) -> WatchStream {
        let poller = WatchPoller {
            call: self,
            schema: None,
            session: None,
            is_caught_up: false,
            failures: 0,
            tried: Vec::new(),
        };
        let updates = stream::unfold(Some(poller), |poller| async {
            let mut poller = poller?;
            let update = poller.next().await;
            let poller = update.is_ok().then_some(poller);
            Some((update, poller))
        });
        WatchStream(updates.fuse().boxed())
    }

    /// Returns whether a batch is incomplete if a column has been added. The statement has to name the columns, because
    /// `*` cannot be combined with the selectors of the expiry.
    fn may_lack_columns(&self, batch: &ChangeBatch) -> bool {
        matches!(self.selection, ColumnSelection::All)
            && batch.changes.iter().any(|change| matches!(change, TableChange::Row { .. }))
    }

    fn statement(&self, schema: &TableSchema, wait: Duration) -> Result<String, ClientError> {
        let selectors = selectors(schema, &[], &self.selection, false)?;
        let condition = where_clause(schema, &self.scope)?;
        let limit = self.page_size.map(|changes| format!(" LIMIT {changes}")).unwrap_or_default();
        let timeout = server_timeout(Some(self.dispatch.timeout), Idempotence::ReadOnly);
        let using = UsingOptions { consistency: self.consistency, timeout, ..UsingOptions::default() };
        let since = match &self.since {
            None => String::new(),
            Some(Since::Now) => " AND SINCE NOW".to_owned(),
            Some(Since::Token(token)) => format!(" AND SINCE {}", Literal::Text(token.clone())),
        };
        let table = &self.table;
        let wait_ms = wait.as_millis();
        Ok(format!("WATCH {selectors} FROM {table}{condition}{limit}{using} AND WAIT {wait_ms}ms{since}"))
    }
}

/// An item of a [`WatchStream`].
#[derive(Debug)]
pub enum WatchUpdate {
    /// A poll succeeded.
    Batch(ChangeBatch),
    /// A poll failed for a temporary reason, and will be repeated on another node if there is one. No change is
    /// lost, but the watcher may be out of date until a batch is caught up.
    Retrying(ClientError),
}

/// The changes of a [`WatchCall`] as a [`Stream`].
///
/// It has its own connection, so it does not delay the client's other calls. It polls only when the next item is
/// requested, and buffers nothing. Dropping it cancels the poll.
///
/// Temporary errors are reported as [`WatchUpdate::Retrying`], and retried with a backoff of up to 2 s for as long as
/// the stream is read. It ends only after yielding any other error, such as a dropped table, a revoked permission or
/// an invalid token.
#[must_use = "a watch stream does nothing until it is polled"]
pub struct WatchStream(BoxStream<'static, Result<WatchUpdate, ClientError>>);

impl WatchStream {
    /// Returns the next update, or `None` after an error. Cancel-safe.
    pub async fn next(&mut self) -> Option<Result<WatchUpdate, ClientError>> {
        self.0.next().await
    }
}

impl Stream for WatchStream {
    type Item = Result<WatchUpdate, ClientError>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_next_unpin(context)
    }
}

impl fmt::Debug for WatchStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WatchStream").finish_non_exhaustive()
    }
}

/// The state of a watch between two polls.
struct WatchPoller {
    /// The options, with the token of the last batch.
    call: WatchCall,
    /// The schema of the last batch.
    schema: Option<Arc<TableSchema>>,
    /// The node and connection of the last poll, if it succeeded.
    session: Option<(Arc<PooledNode>, Connection)>,
    /// Whether the last poll was caught up. Only then does the next one wait, so that the caller learns at once
    /// when it has caught up or recovered.
    is_caught_up: bool,
    /// Number of consecutive failed polls.
    failures: u32,
    /// The nodes that have failed in the current round of retries.
    tried: Vec<Arc<PooledNode>>,
}

impl WatchPoller {
    fn is_local(&self) -> bool {
        self.call
            .consistency
            .or(self.call.dispatch.cluster.settings.consistency)
            .is_some_and(Consistency::is_local)
    }

    async fn next(&mut self) -> Result<WatchUpdate, ClientError> {
        if let Some(retries) = self.failures.checked_sub(1) {
            sleep(BACKOFF.delay(retries)).await;
        }
        let (node, connection) = self.session.take().unzip();
        let node = node.unwrap_or_else(|| self.call.dispatch.cluster.pick(&self.tried, self.is_local()));
        let began = Instant::now();
        let outcome = self.poll(&node, connection).await;
        node.record_outcome(outcome.as_ref(), began.elapsed());
        let (batch, connection) = match outcome {
            Ok(polled) => polled,
            Err(error) => return self.on_failure(node, error),
        };
        self.call.since = Some(Since::Token(batch.token.to_string()));
        self.schema = Some(batch.schema.clone());
        self.session = Some((node, connection));
        (self.is_caught_up, self.failures) = (batch.is_caught_up, 0);
        self.tried.clear();
        Ok(WatchUpdate::Batch(batch))
    }

    fn on_failure(&mut self, node: Arc<PooledNode>, error: ClientError) -> Result<WatchUpdate, ClientError> {
        let cluster = &self.call.dispatch.cluster;
        (self.is_caught_up, self.failures) = (false, self.failures.saturating_add(1));
        self.tried.push(node);
        let has_untried = cluster.has_untried(&self.tried, self.is_local());
        if !has_untried {
            self.tried.clear();
        }
        let is_retried = match &error {
            // A failing node also breaks TLS handshakes. The settings are wrong only if they work with no node.
            ClientError::Handshake { .. } => has_untried || self.schema.is_some(),
            other => other.is_temporary(),
        };
        if is_retried { Ok(WatchUpdate::Retrying(error)) } else { Err(error) }
    }

    /// Polls one node. Repeats the poll if the table was altered since the statement was built.
    async fn poll(
        &self,
        node: &PooledNode,
        connection: Option<Connection>,
    ) -> Result<(ChangeBatch, Connection), ClientError> {
        let call = &self.call;
        if self.is_local() {
            call.dispatch
                .check_data_center(node, Instant::now() + call.dispatch.timeout.min(TIMEOUT_MAX))
                .await?;
        }
        let mut connection = match connection {
            Some(connection) => connection,
            None => call.dispatch.open_dedicated(node).await?,
        };
        let mut schema = match &self.schema {
            Some(schema) => schema.clone(),
            None => self.fetch_schema(&mut connection).await?,
        };

        let wait = if self.is_caught_up { call.wait } else { Duration::ZERO };
        let timeout = call.dispatch.timeout.saturating_add(wait);
        loop {
            let reply = connection.execute_long_query(&call.statement(&schema, wait)?, timeout).await;
            // On this connection, because a node that has left accepts no further login.
            if reply.as_ref().is_err_and(is_not_ready)
                && let Ok(peers) = connection.execute(PEERS_QUERY).await
            {
                call.dispatch.discover(&peers, node);
            }

            let outcome = match reply {
                Ok(reply) => {
                    decode_batch(&reply, &schema, &call.selection.resolve(&schema)?).map_err(|error| {
                        ClientError::Protocol { addr: node.addr.clone(), what: error.to_string() }
                    })
                }
                // It may name a column that was dropped.
                Err(ClientError::Failed(failure)) if failure.is_invalid() => Err(failure.into()),
                Err(error) => return Err(error),
            };
            if outcome.as_ref().is_ok_and(|batch| !call.may_lack_columns(batch)) {
                return Ok((outcome?, connection));
            }

            match self.fetch_schema(&mut connection).await {
                Ok(fresh) if fresh != schema => schema = fresh,
                Err(error) if outcome.is_ok() || error.is_temporary() => return Err(error),
                _ => return Ok((outcome?, connection)),
            }
        }
    }

    /// Fetches the schema from the polled node, since another one may not have the same version yet.
    async fn fetch_schema(&self, connection: &mut Connection) -> Result<Arc<TableSchema>, ClientError> {
        let found = connection.schema(&self.call.table).await?;
        found.map(Arc::new).ok_or_else(|| ClientError::NoTable { table: self.call.table.to_string() })
    }
}
