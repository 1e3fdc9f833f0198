//! Paged table scans.

use super::limits::server_timeout;
use super::selection::{ColumnSelection, DecodeCells, column_items, context_item, decode_row, decode_value};
use crate::dispatch::Dispatch;
use crate::error::ClientError;
use crate::retry::Idempotence;
use crate::row::CqlRow;
use crate::schema::TableSchema;
use crate::tokens::{Context, PageToken};
use crate::value::CqlValue;
use dunlin_cql::Statement;
use dunlin_cql::name::TableName;
use dunlin_cql::statement::{Comparison, Condition, SelectItem, SelectStatement, TokenBound, UsingOptions};
use dunlin_types::{Consistency, Token};
use futures::Stream;
use futures::future::BoxFuture;
use std::fmt;
use std::ops::RangeInclusive;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Poll, ready};
use std::time::Duration;

/// One row of a scan: a key and one of its values. `T` is [`CqlRow`] if the scan selected columns.
#[derive(Debug, Clone, PartialEq)]
pub struct ScanRow<T = CqlValue> {
    /// The row's key.
    pub key: CqlValue,
    /// The row's value. Each sibling of a key is a separate row.
    pub value: T,
    /// The key's causal context (see [`super::GetResult::context`]), if requested with
    /// [`ScanCall::contexts`].
    pub context: Option<Context>,
}

/// A table scan, created by [`crate::Client::scan`]. Nothing is read until the stream from [`ScanCall::rows`] is
/// polled.
#[derive(Debug, Clone)]
#[must_use = "a scan does nothing until its rows() are polled"]
pub struct ScanCall {
    dispatch: Arc<Dispatch>,
    table: TableName,
    tokens: Option<RangeInclusive<Token>>,
    selection: ColumnSelection,
    contexts: bool,
    limit: Option<u64>,
    using: UsingOptions,
    timeout: Option<Duration>,
}

impl ScanCall {
    pub(crate) fn new(dispatch: &Arc<Dispatch>, table: &TableName) -> ScanCall {
        ScanCall {
            dispatch: dispatch.clone(),
            table: table.clone(),
            tokens: None,
            selection: ColumnSelection::Only,
            contexts: false,
            limit: None,
            using: UsingOptions::default(),
            timeout: None,
        }
    }

    /// Restricts the scan to a token range. Disjoint ranges can be scanned concurrently.
    pub fn tokens(mut self, range: RangeInclusive<Token>) -> ScanCall {
        self.tokens = Some(range);
        self
    }

    /// Also returns each key's causal context. A `last_write_wins` table has none.
    pub fn contexts(mut self) -> ScanCall {
        self.contexts = true;
        self
    }

    /// Limits the scan to this number of keys.
    pub fn limit(mut self, keys: u64) -> ScanCall {
        self.limit = Some(keys);
        self
    }

    /// Resumes an earlier scan of the same table and token range from its [`RowStream::page`] token.
    pub fn page(mut self, token: impl Into<PageToken>) -> ScanCall {
        self.using.page = Some(token.into().as_str().to_owned());
        self
    }

    /// Overrides the client's consistency level for this scan.
    pub fn consistency(mut self, level: Consistency) -> ScanCall {
        self.using.consistency = Some(level);
        self
    }

    /// Overrides the client's timeout. It applies to each page.
    pub fn timeout(mut self, timeout: Duration) -> ScanCall {
        self.timeout = Some(timeout);
        self
    }

    /// Returns the rows of a table with one value column as a stream, in token order.
    pub fn rows(self) -> RowStream {
        self.stream(decode_value)
    }

    /// Returns the key and the named value columns of each row as a stream, in token order.
    pub fn columns<S: Into<String>>(mut self, names: impl IntoIterator<Item = S>) -> RowStream<CqlRow> {
        self.selection = ColumnSelection::named(names);
        self.stream(decode_row)
    }

    /// Returns the key and all value columns of each row as a stream, in token order.
    pub fn all_columns(mut self) -> RowStream<CqlRow> {
        self.selection = ColumnSelection::All;
        self.stream(decode_row)
    }

    fn stream<T>(mut self, decode: DecodeCells<T>) -> RowStream<T> {
        self.using.timeout = server_timeout(self.timeout, Idempotence::ReadOnly);
        let page = self.using.page.clone().map(PageToken::new);
        let ended = self.limit == Some(0);
        RowStream {
            scan: Arc::new(self),
            decode,
            buffered: Vec::new().into_iter(),
            page,
            ended,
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
        let read = self.dispatch.with_schema(&self.table, Idempotence::ReadOnly, deadline, statement);
        let (reply, schema) = read.await?;
        let columns = self.selection.resolve(&schema)?;
        let next = reply.field("page").map(PageToken::new);
        let mut rows = Vec::with_capacity(reply.rows.len());
        for row in reply.rows {
            let mut cells = row.into_iter();
            let Some(key) = cells.next().flatten() else { continue };
            let Some(value) = decode(&columns, &mut cells)? else { continue };
            rows.push(ScanRow {
                key: CqlValue::from_cell(&schema.key_type, key)?,
                value,
                context: cells.next().flatten().map(|context| Context::new(&*context)),
            });
        }
        Ok(FetchedPage { rows, next })
    }

    fn statement(&self, schema: &TableSchema, page: Option<&PageToken>) -> Result<Statement, ClientError> {
        let mut items = vec![SelectItem::Column(schema.key.clone())];
        items.extend(column_items(&self.selection.resolve(schema)?));
        if self.contexts {
            items.extend(context_item(schema));
        }
        let condition = match &self.tokens {
            None => Condition::All,
            Some(range) => Condition::Tokens {
                column: schema.key.clone(),
                bounds: vec![
                    (Comparison::GreaterOrEqual, TokenBound::Token(range.start().0.into())),
                    match range.end().0 {
                        // To a node, `<= 0` means the end of the ring.
                        0 => (Comparison::Less, TokenBound::Token(1)),
                        last => (Comparison::LessOrEqual, TokenBound::Token(last.into())),
                    },
                ],
            },
        };
        Ok(Statement::Select(SelectStatement {
            items,
            table: self.table.clone(),
            condition,
            // The page token tracks how much of the limit remains.
            limit: self.limit,
            using: UsingOptions { page: page.map(|page| page.as_str().to_owned()), ..self.using.clone() },
        }))
    }
}

#[derive(Debug)]
struct FetchedPage<T> {
    rows: Vec<ScanRow<T>>,
    next: Option<PageToken>,
}

/// The rows of a [`ScanCall`] as a [`Stream`]. It buffers at most one page and fetches the next when that is
/// consumed. The stream ends after an error. Dropping it cancels any fetch in progress.
#[must_use = "a row stream does nothing until it is polled"]
pub struct RowStream<T = CqlValue> {
    scan: Arc<ScanCall>,
    decode: DecodeCells<T>,
    buffered: std::vec::IntoIter<ScanRow<T>>,
    /// Token of the page that follows the buffered rows.
    page: Option<PageToken>,
    /// No page follows the buffered rows.
    ended: bool,
    fetching: Option<BoxFuture<'static, Result<FetchedPage<T>, ClientError>>>,
}

impl<T: Unpin + 'static> RowStream<T> {
    /// Returns the next row, or `None` at the end of the scan. Cancel-safe.
    pub async fn next(&mut self) -> Option<Result<ScanRow<T>, ClientError>> {
        std::future::poll_fn(|context| Pin::new(&mut *self).poll_next(context)).await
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
            let fetching = rows
                .fetching
                .get_or_insert_with(|| Box::pin(rows.scan.clone().fetch(rows.page.clone(), rows.decode)));
            let fetched = ready!(fetching.as_mut().poll(context));
            rows.fetching = None;
            match fetched {
                Ok(page) => {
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
            .field("scan", &self.scan)
            .field("buffered", &self.buffered.len())
            .field("page", &self.page)
            .finish_non_exhaustive()
    }
}
