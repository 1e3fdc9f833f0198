//! The options of a watch, and the statement of each poll.

use super::clauses::{CallOptions, ClusteringBounds, RowScope, where_clause};
use super::selection::{ColumnSelection, selectors};
use crate::dispatch::Dispatch;
use crate::error::ClientError;
use crate::retry::{Idempotence, server_timeout};
use crate::row::CqlKey;
use crate::schema::TableSchema;
use crate::tokens::ResumeToken;
use crate::value::CqlValue;
use dunlin_cql::Literal;
use dunlin_cql::limits::{WATCH_WAIT_DEFAULT, WATCH_WAIT_MAX};
use dunlin_cql::syntax::name::TableName;
use dunlin_cql::syntax::statement::Since;
use dunlin_types::{Consistency, Token};
use std::ops::{RangeBounds, RangeInclusive};
use std::sync::Arc;
use std::time::Duration;

/// A watch, created by [`crate::Client::watch`]. By default it follows all columns of the whole table, and begins
/// with a reset and the existing rows.
#[derive(Debug, Clone)]
#[must_use = "a watch does nothing until its stream() is polled"]
pub struct WatchCall {
    pub(super) dispatch: Arc<Dispatch>,
    pub(super) table: TableName,
    pub(super) selection: ColumnSelection,
    pub(super) since: Option<Since>,
    pub(super) wait: Duration,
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
        self.scope.bounds = ClusteringBounds::new(range);
        self
    }

    /// Follows only the partitions in a range of the ring. Disjoint ranges split a table among several watchers.
    pub fn tokens(mut self, range: RangeInclusive<Token>) -> WatchCall {
        self.scope.tokens = Some(range);
        self
    }

    /// Returns only these value columns. A row is still delivered when another of its columns changes.
    pub fn columns<S: Into<String>>(mut self, names: impl IntoIterator<Item = S>) -> WatchCall {
        self.selection = ColumnSelection::named(names);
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

    /// Overrides the client's consistency level. A local level means LOCAL_QUORUM, and any other QUORUM. At a local
    /// level, a failover to another data centre causes a reset.
    pub fn consistency(mut self, level: Consistency) -> WatchCall {
        self.consistency = Some(level);
        self
    }

    pub(super) fn statement(&self, schema: &TableSchema, wait: Duration) -> Result<String, ClientError> {
        let selectors = match &self.selection {
            // A list of names would silently leave out a column that is added later.
            ColumnSelection::All => "*".to_owned(),
            named => selectors(schema, named.resolve(schema)?.iter(), false),
        };
        let condition = where_clause(schema, &self.scope)?;
        let limit = self.page_size.map(|changes| format!(" LIMIT {changes}")).unwrap_or_default();
        let timeout = server_timeout(Some(self.dispatch.timeout), Idempotence::ReadOnly);
        let using = CallOptions { consistency: self.consistency, timeout, ..CallOptions::default() };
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
