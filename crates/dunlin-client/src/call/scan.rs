//! Paged reads of a table or of a partition.

use super::clauses::{CallOptions, ClusteringBounds, RowScope, where_clause};
use super::row_stream::{FetchedPage, RowStream, ScanRow};
use super::selection::{ColumnSelection, DecodeCells, decode_cell, decode_row, decode_value, selectors};
use crate::dispatch::Dispatch;
use crate::error::ClientError;
use crate::reply::StatementReply;
use crate::retry::{Idempotence, server_timeout};
use crate::row::{CqlKey, CqlRow};
use crate::schema::{ColumnSchema, TableSchema};
use crate::tokens::{Context, PageToken};
use crate::value::CqlValue;
use dunlin_cql::syntax::name::TableName;
use dunlin_types::schema::{ColumnKind, SortOrder};
use dunlin_types::{Consistency, Token};
use std::ops::{RangeBounds, RangeInclusive};
use std::sync::Arc;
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
    using: CallOptions,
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
            using: CallOptions::default(),
            timeout: None,
        }
    }

    /// Restricts the scan to a token range. Disjoint ranges can be scanned concurrently.
    pub fn tokens(mut self, range: RangeInclusive<Token>) -> ScanCall {
        self.scope.tokens = Some(range);
        self
    }

    /// Restricts a slice to a range of the first clustering column that its prefix leaves out. The bounds
    /// compare values, whatever the column's clustering order.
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

    /// Also returns each key's causal context. A `last_write_wins` table has none.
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
        let page = self.using.page.clone().map(PageToken::new);
        let ended = self.limit == Some(0);
        let scan = Arc::new(self);
        RowStream::new(Box::new(move |page| Box::pin(scan.clone().fetch(page, decode))), page, ended)
    }

    async fn fetch<T>(
        self: Arc<Self>,
        page: Option<PageToken>,
        decode: DecodeCells<T>,
    ) -> Result<FetchedPage<T>, ClientError> {
        let deadline = self.dispatch.deadline(self.timeout);
        let statement = |schema: &TableSchema| self.statement(schema, page.as_ref());
        let decode = |reply, schema: &TableSchema| self.decode_page(reply, schema, decode);
        self.dispatch.with_schema(&self.table, |_| Idempotence::ReadOnly, deadline, statement, decode).await
    }

    fn decode_page<T>(
        &self,
        reply: StatementReply,
        schema: &TableSchema,
        decode: DecodeCells<T>,
    ) -> Result<FetchedPage<T>, ClientError> {
        let columns = self.selection.resolve(schema)?;
        let next = reply.field("page").map(PageToken::new);
        let mut rows = Vec::with_capacity(reply.rows.len());
        for row in reply.rows {
            let mut cells = row.into_iter();
            let key =
                schema.primary_key().iter().filter_map(|column| decode_cell(column, &mut cells).transpose());
            let key = key.collect::<Result<_, _>>()?;
            let Some(value) = decode(&columns, &mut cells)? else { continue };
            rows.push(ScanRow {
                key,
                value,
                context: cells.next().flatten().map(|context| Context::new(&*context)),
            });
        }
        Ok(FetchedPage { rows, next })
    }

    fn statement(&self, schema: &TableSchema, page: Option<&PageToken>) -> Result<String, ClientError> {
        let values = self.selection.resolve(schema)?;
        let selectors = selectors(schema, schema.primary_key().iter().chain(values.iter()), self.contexts);
        let condition = where_clause(schema, &self.scope)?;
        let order = if self.is_reversed { reversed_order(schema) } else { String::new() };
        // The page token tracks how much of the limit remains.
        let limit = self.limit.map(|rows| format!(" LIMIT {rows}")).unwrap_or_default();
        let using = CallOptions { page: page.map(|page| page.as_str().to_owned()), ..self.using.clone() };
        Ok(format!("SELECT {selectors} FROM {}{condition}{order}{limit}{using}", self.table))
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
