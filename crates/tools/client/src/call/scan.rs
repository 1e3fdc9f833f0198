//! Paged reads of a table or of a partition, and the stream of their rows.

use super::clauses::{
    ClusteringBounds, ColumnSelection, DecodeCells, RowScope, SiblingVersion, decode_cell, decode_row,
    decode_value, selectors, where_clause,
};
use super::expiry;
use crate::dispatch::Dispatch;
use crate::error::ClientError;
use crate::reply::StatementReply;
use crate::retry::{Idempotence, server_timeout};
use crate::row::{CqlKey, CqlRow};
use crate::schema::{ColumnSchema, TableSchema};
use crate::tokens::{Context, PageToken};
use crate::value::CqlValue;
use dunlin_cql::syntax::name::TableName;
use dunlin_cql::syntax::statement::{Bindable, UsingOptions};
use dunlin_types::Consistency;
use dunlin_types::schema::{ColumnKind, SortOrder};
use futures::Stream;
use futures::future::BoxFuture;
use std::fmt;
use std::ops::{RangeBounds, RangeInclusive};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Poll, ready};
use std::time::Duration;

/// A paged read, created by [`crate::Client::scan`] or [`crate::Client::slice`]. Partitions arrive in token
/// order, and their rows in clustering order. Nothing is read until the stream of rows is polled.
#[derive(Debug, Clone)]
#[must_use = "a scan does nothing until its rows() are polled"]
pub struct ScanCall {
    dispatch: Arc<Dispatch>,
    table: TableName,
    scope: RowScope,
    is_reversed: bool,
    selection: ColumnSelection,
    contexts: bool,
    limit: Option<u64>,
    using: UsingOptions,
    /// Token of the first page.
    page: Option<PageToken>,
    timeout: Option<Duration>,
}

impl ScanCall {
    pub(crate) fn new(dispatch: &Arc<Dispatch>, table: &TableName, prefix: Option<CqlKey>) -> ScanCall {
        ScanCall {
            dispatch: dispatch.clone(),
            table: table.clone(),
            scope: RowScope { prefix, ..RowScope::default() },
            is_reversed: false,
            selection: ColumnSelection::Only,
            contexts: false,
            limit: None,
            using: UsingOptions::default(),
            page: None,
            timeout: None,
        }
    }

    /// Restricts the scan to a token range. Disjoint ranges can be scanned concurrently.
    pub fn tokens(mut self, range: RangeInclusive<i64>) -> ScanCall {
        self.scope.tokens = Some(range);
        self
    }

    /// Restricts a slice to a range of the first clustering column that its prefix leaves out. The bounds
    /// compare values, whatever the column's clustering order.
    ///
    /// For a scan, it is a range of the first partition key column. The nodes then read the whole table, unless that column
    /// has an index.
    pub fn range<V: Into<CqlValue> + Clone>(mut self, range: impl RangeBounds<V>) -> ScanCall {
        self.scope.bounds = ClusteringBounds::new(range);
        self
    }

    /// Reads a slice in the reverse of the table's clustering order.
    pub fn reversed(mut self) -> ScanCall {
        // Only a slice can be reversed, so a scan gets an empty key, which is rejected.
        self.scope.prefix.get_or_insert_default();
        self.is_reversed = true;
        self
    }

    /// Also returns each key's causal context, and whether it has a concurrent deletion. A `last_write_wins` table
    /// has neither.
    pub fn contexts(mut self) -> ScanCall {
        self.contexts = true;
        self
    }

    /// Limits the scan to this number of rows. Siblings count as one.
    pub fn limit(mut self, rows: u64) -> ScanCall {
        self.limit = Some(rows);
        self
    }

    /// Resumes an earlier scan of the same table and token range from its [`RowStream::page`] token.
    pub fn page(mut self, token: impl Into<PageToken>) -> ScanCall {
        self.page = Some(token.into());
        self
    }

    /// Overrides the client's consistency level for this scan.
    pub fn consistency(mut self, level: Consistency) -> ScanCall {
        self.using.consistency = Some(level);
        self
    }

    /// Counts only replicas for the consistency level, even in a keyspace with sloppy quorums.
    pub fn strict(mut self) -> ScanCall {
        self.using.is_strict = true;
        self
    }

    /// Overrides the client's timeout. It applies to each page.
    pub fn timeout(mut self, timeout: Duration) -> ScanCall {
        self.timeout = Some(timeout);
        self
    }

    /// Returns the rows of a table with one value column as a stream.
    pub fn rows(self) -> RowStream {
        self.stream(decode_value)
    }

    /// Returns the key and the named value columns of each row as a stream.
    pub fn columns<S: Into<String>>(mut self, names: impl IntoIterator<Item = S>) -> RowStream<CqlRow> {
        self.selection = ColumnSelection::named(names);
        self.stream(decode_row)
    }

    /// Returns the key and all value columns of each row as a stream.
    pub fn all_columns(mut self) -> RowStream<CqlRow> {
        self.selection = ColumnSelection::All;
        self.stream(decode_row)
    }

    fn stream<T: Unpin + 'static>(mut self, decode: DecodeCells<T>) -> RowStream<T> {
        self.using.timeout = server_timeout(self.timeout, Idempotence::ReadOnly);
        let page = self.page.take();
        let ended = self.limit == Some(0);
        let scan = Arc::new(self);
        let fetch: FetchPage<T> = Box::new(move |page| Box::pin(scan.clone().fetch(page, decode)));
        RowStream {
            fetch,
            buffered: Vec::new().into_iter(),
            page,
            ended,
            fallbacks: 0,
            warnings: Vec::new(),
            fetching: None,
        }
    }

    async fn fetch<T>(
        self: Arc<Self>,
        page: Option<PageToken>,
        decode: DecodeCells<T>,
    ) -> Result<FetchedPage<T>, ClientError> {
        let deadline = self.dispatch.deadline(self.timeout);
        let statement = |schema: &TableSchema| self.statement(schema, page.as_ref());
        let decode = |reply, schema: &TableSchema| self.decode_page(reply, schema, decode);
        self.dispatch
            .with_schema(&self.table, &self.using, |_| Idempotence::ReadOnly, deadline, statement, decode)
            .await
    }

    fn decode_page<T>(
        &self,
        reply: StatementReply,
        schema: &TableSchema,
        decode: DecodeCells<T>,
    ) -> Result<FetchedPage<T>, ClientError> {
        let columns = self.selection.resolve(schema)?;
        let next = reply.field("page").map(PageToken::new);
        let fallbacks = reply.fallbacks();
        let mut rows = Vec::<ScanRow<T>>::with_capacity(reply.rows.len());
        for row in reply.rows {
            let mut cells = row.into_iter();
            let key =
                schema.primary_key().iter().filter_map(|column| decode_cell(column, &mut cells).transpose());
            let key: CqlKey = key.collect::<Result<_, _>>()?;
            let statics = schema.is_static_key(key.len()).then(|| cells.as_slice().to_vec());
            let value = decode(&columns, &mut cells)?;
            let version = self.contexts.then(|| SiblingVersion::decode(schema, &mut cells));
            let SiblingVersion { context, is_deletion } = version.unwrap_or_default();
            let ttl = match statics {
                Some(values) => expiry::of_statics(&columns, &values, cells.as_slice()),
                None => expiry::of_row(cells.as_slice()),
            };

            if is_deletion {
                for sibling in rows.iter_mut().rev().take_while(|row| row.key.is_same_row(&key)) {
                    sibling.has_concurrent_deletion = true;
                }
            } else if let Some(value) = value {
                rows.push(ScanRow { key, value, ttl, context, has_concurrent_deletion: false });
            }
        }
        Ok(FetchedPage { rows, next, fallbacks, warnings: reply.warnings })
    }

    fn statement(&self, schema: &TableSchema, page: Option<&PageToken>) -> Result<String, ClientError> {
        let selectors = selectors(schema, schema.primary_key(), &self.selection, self.contexts)?;
        let condition = where_clause(schema, &self.scope)?;
        let order = if self.is_reversed { reversed_order(schema) } else { String::new() };
        // The page token tracks how much of the limit remains.
        let limit = self.limit.map(|rows| format!(" LIMIT {rows}")).unwrap_or_default();
        let is_filtered = self.scope.prefix.is_none() && !self.scope.bounds.is_empty();
        let filtering = if is_filtered { " ALLOW FILTERING" } else { "" };
        let page = page.map(|page| Bindable::Given(page.to_string()));
        let using = UsingOptions { page, ..self.using.clone() };
        Ok(format!("SELECT {selectors} FROM {}{condition}{order}{limit}{filtering}{using}", self.table))
    }
}

/// Returns the `ORDER BY` clause that reverses the table's clustering order, if it has one.
fn reversed_order(schema: &TableSchema) -> String {
    let clause = |column: &ColumnSchema| match column.kind {
        ColumnKind::Clustering(SortOrder::Ascending) => Some(format!(" ORDER BY {column} DESC")),
        ColumnKind::Clustering(SortOrder::Descending) => Some(format!(" ORDER BY {column} ASC")),
        _ => None,
    };
    schema.columns.iter().find_map(clause).unwrap_or_default()
}

/// One row of a scan: a key and one of its values. `T` is [`CqlRow`] if the scan selected
/// columns.
#[derive(Debug, Clone, PartialEq)]
pub struct ScanRow<T = CqlValue> {
    /// The row's primary key. For a partition that has only static values, it is the partition key alone.
    pub key: CqlKey,
    /// The row's value. Each sibling of a key is a separate row.
    pub value: T,
    /// The time until the row expires, with its last part; `None` if it never does.
    pub ttl: Option<Duration>,
    /// The key's causal context (see [`super::GetResult::context`]), if requested with
    /// [`ScanCall::contexts`].
    pub context: Option<Context>,
    /// Whether the key was also deleted concurrently. Always false without [`ScanCall::contexts`].
    pub has_concurrent_deletion: bool,
}

#[derive(Debug)]
struct FetchedPage<T> {
    rows: Vec<ScanRow<T>>,
    next: Option<PageToken>,
    fallbacks: u32,
    warnings: Vec<String>,
}

type PageFuture<T> = BoxFuture<'static, Result<FetchedPage<T>, ClientError>>;

/// Fetches the page of a token, or the first page.
type FetchPage<T> = Box<dyn Fn(Option<PageToken>) -> PageFuture<T> + Send>;

/// The rows of a [`ScanCall`] as a [`Stream`]. It buffers at most one page and fetches the next when that is
/// consumed. The stream ends after an error. Dropping it cancels any fetch in progress.
#[must_use = "a row stream does nothing until it is polled"]
pub struct RowStream<T = CqlValue> {
    fetch: FetchPage<T>,
    buffered: std::vec::IntoIter<ScanRow<T>>,
    /// Token of the page that follows the buffered rows.
    page: Option<PageToken>,
    /// No page follows the buffered rows.
    ended: bool,
    fallbacks: u32,
    warnings: Vec<String>,
    fetching: Option<PageFuture<T>>,
}

impl<T: Unpin + 'static> RowStream<T> {
    /// Returns the next row, or `None` at the end of the scan. Cancel-safe.
    pub async fn next(&mut self) -> Option<Result<ScanRow<T>, ClientError>> {
        std::future::poll_fn(|context| Pin::new(&mut *self).poll_next(context)).await
    }

    /// Returns the greatest [`StatementReply::fallbacks`] of the pages so far.
    pub fn fallbacks(&self) -> u32 {
        self.fallbacks
    }

    /// Returns the node's warnings about the last page that had any.
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// Returns the token for resuming after the current page, or `None` at the end of the table. Consume the
    /// current page first, or its remaining rows are skipped. After an error, the token retries the failed
    /// page.
    pub fn page(&self) -> Option<&PageToken> {
        self.page.as_ref()
    }
}

impl<T: Unpin + 'static> Stream for RowStream<T> {
    type Item = Result<ScanRow<T>, ClientError>;

    fn poll_next(
        self: Pin<&mut Self>,
        context: &mut std::task::Context<'_>,
    ) -> Poll<Option<Result<ScanRow<T>, ClientError>>> {
        let rows = self.get_mut();
        loop {
            if let Some(row) = rows.buffered.next() {
                return Poll::Ready(Some(Ok(row)));
            }
            if rows.ended {
                return Poll::Ready(None);
            }

            let fetching = rows.fetching.get_or_insert_with(|| (rows.fetch)(rows.page.clone()));
            let fetched = ready!(fetching.as_mut().poll(context));
            rows.fetching = None;
            match fetched {
                Ok(page) => {
                    rows.fallbacks = rows.fallbacks.max(page.fallbacks);
                    if !page.warnings.is_empty() {
                        rows.warnings = page.warnings;
                    }
                    rows.ended = page.next.is_none();
                    (rows.buffered, rows.page) = (page.rows.into_iter(), page.next);
                }
                Err(error) => {
                    rows.ended = true;
                    return Poll::Ready(Some(Err(error)));
                }
            }
        }
    }
}

impl<T> fmt::Debug for RowStream<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RowStream")
            .field("buffered", &self.buffered.len())
            .field("page", &self.page)
            .finish_non_exhaustive()
    }
}
