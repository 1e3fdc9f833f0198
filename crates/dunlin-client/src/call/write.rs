//! Single-key writes and deletes.

use super::limits::server_timeout;
use crate::dispatch::{CallDeadline, Dispatch};
use crate::error::ClientError;
use crate::retry::Idempotence;
use crate::row::CqlRow;
use crate::schema::{ColumnSchema, KEYSPACE, TableSchema};
use crate::tokens::Context;
use crate::value::CqlValue;
use dunlin_cql::name::TableName;
use dunlin_cql::statement::{UsingOptions, WriteStatement};
use dunlin_cql::{Literal, Statement};
use dunlin_types::{Consistency, Durability};
use futures::future::BoxFuture;
use std::future::IntoFuture;
use std::sync::Arc;
use std::time::Duration;
use uuid::Uuid;

/// The result of a successful write.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct WriteReceipt {
    /// Causal context that covers this write and those it superseded. Use it for the client's next write or
    /// for [`super::GetCall::after`]. `None` in a `last_write_wins` table.
    pub context: Option<Context>,
}

/// The change that a write makes to its key.
#[derive(Debug, Clone)]
pub(crate) enum KeyChange {
    /// Writes the table's only value column.
    Value(CqlValue),
    /// Writes some value columns by name.
    Row(CqlRow),
    Delete,
}

/// A call that writes or deletes one key, created by [`crate::Client::put`], [`crate::Client::put_row`] or
/// [`crate::Client::delete`]. Await it, or pass it to [`crate::Client::batch`].
#[derive(Debug, Clone)]
#[must_use = "a write does nothing until it is awaited or added to a batch"]
pub struct WriteKeyCall<'a> {
    dispatch: &'a Arc<Dispatch>,
    table: &'a TableName,
    key: CqlValue,
    change: KeyChange,
    using: UsingOptions,
    timeout: Option<Duration>,
}

impl<'a> WriteKeyCall<'a> {
    pub(crate) fn new(
        dispatch: &'a Arc<Dispatch>,
        table: &'a TableName,
        key: CqlValue,
        change: KeyChange,
    ) -> WriteKeyCall<'a> {
        WriteKeyCall { dispatch, table, key, change, using: UsingOptions::default(), timeout: None }
    }

    /// Makes the write supersede exactly the values that the causal context `context` covers. Values written
    /// concurrently remain as siblings.
    pub fn context(mut self, context: impl Into<Context>) -> WriteKeyCall<'a> {
        self.using.context = Some(context.into().as_str().to_owned());
        self
    }

    /// Sets the value's time to live, rounded up to whole seconds. Zero means no expiry, overriding the
    /// table's default. A delete with a TTL is rejected.
    pub fn ttl(mut self, ttl: Duration) -> WriteKeyCall<'a> {
        let seconds = ttl.as_secs() + u64::from(ttl.subsec_nanos() > 0);
        self.using.ttl_s = Some(seconds.into());
        self
    }

    /// Sets the write timestamp in microseconds since the Unix epoch, for `last_write_wins` tables.
    pub fn timestamp(mut self, micros: u64) -> WriteKeyCall<'a> {
        self.using.timestamp_us = Some(micros.into());
        self
    }

    /// Overrides the client's consistency level for this call.
    pub fn consistency(mut self, level: Consistency) -> WriteKeyCall<'a> {
        self.using.consistency = Some(level);
        self
    }

    /// Overrides the keyspace's durability setting, which determines when the write is acknowledged.
    pub fn durability(mut self, durability: Durability) -> WriteKeyCall<'a> {
        self.using.durability = Some(durability);
        self
    }

    /// Overrides the client's timeout for this call.
    pub fn timeout(mut self, timeout: Duration) -> WriteKeyCall<'a> {
        self.timeout = Some(timeout);
        self
    }

    /// Sets the request id by which nodes deduplicate retries of this write, even from another process. By
    /// default the client generates one.
    pub fn request(mut self, id: Uuid) -> WriteKeyCall<'a> {
        self.using.request = Some(id);
        self
    }

    /// Returns a grouping key that is equal for writes to the same key, however the table and key were
    /// specified.
    pub(super) fn grouping_key(&self) -> (String, String, Vec<u8>) {
        let keyspace = self.table.keyspace.as_deref().unwrap_or(KEYSPACE).to_owned();
        let key = self.key.as_bytes().map_or_else(|| self.key.to_string().into_bytes(), <[u8]>::to_vec);
        (keyspace, self.table.table.clone(), key)
    }

    pub(super) async fn run_until(mut self, deadline: CallDeadline) -> Result<WriteReceipt, ClientError> {
        let dispatch = self.dispatch;
        if dispatch.idempotent_writes {
            self.using.request.get_or_insert_with(Uuid::new_v4);
        }
        let idempotence = match self.using.request {
            Some(_) => Idempotence::Deduplicated,
            None => Idempotence::NotIdempotent,
        };
        self.using.timeout = server_timeout(self.timeout, idempotence);
        let statement = |schema: &TableSchema| self.statement(schema);
        let (reply, _) = dispatch.with_schema(self.table, idempotence, deadline, statement).await?;
        Ok(WriteReceipt { context: reply.field("context").map(Context::new) })
    }

    fn statement(&self, schema: &TableSchema) -> Result<Statement, ClientError> {
        let (table, using) = (self.table.clone(), self.using.clone());
        let key_column = schema.key.clone();
        let key = self.key.clone().into_literal(&schema.key_type)?;
        let (columns, values) = match &self.change {
            KeyChange::Delete => {
                let delete = WriteStatement::Delete { columns: Vec::new(), table, using, key_column, key };
                return Ok(Statement::Write(delete));
            }
            KeyChange::Value(value) => {
                let (column, value) = cell(schema.only_column()?, Some(value))?;
                (vec![key_column, column], vec![key, value])
            }
            KeyChange::Row(row) => {
                let cells = row.cells().map(|(name, value)| cell(schema.column(name)?, value));
                std::iter::once(Ok((key_column, key))).chain(cells).collect::<Result<_, _>>()?
            }
        };
        Ok(Statement::Write(WriteStatement::Insert { table, columns, values, using }))
    }
}

impl<'a> IntoFuture for WriteKeyCall<'a> {
    type Output = Result<WriteReceipt, ClientError>;
    type IntoFuture = BoxFuture<'a, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        let deadline = self.dispatch.deadline(self.timeout);
        Box::pin(self.run_until(deadline))
    }
}

/// Returns the column name and the literal that write a cell; `None` is null.
fn cell(column: &ColumnSchema, value: Option<&CqlValue>) -> Result<(String, Literal), ClientError> {
    let literal = value.map_or(Ok(Literal::Null), |value| value.clone().into_literal(&column.value_type))?;
    Ok((column.name.as_ref().to_owned(), literal))
}
