//! Reads by key.

use super::clauses::{
    ColumnSelection, DecodeCells, SiblingVersion, decode_row, decode_value, row_condition, selectors,
};
use super::expiry;
use crate::dispatch::{CONCURRENCY_MAX, CallDeadline, Dispatch};
use crate::error::ClientError;
use crate::reply::StatementReply;
use crate::retry::{Idempotence, server_timeout};
use crate::row::{CqlKey, CqlRow};
use crate::schema::{ColumnSchema, TableSchema};
use crate::tokens::Context;
use crate::value::CqlValue;
use dunlin_cql::syntax::name::TableName;
use dunlin_cql::syntax::statement::{Bindable, UsingOptions};
use dunlin_types::Consistency;
use futures::future::BoxFuture;
use futures::stream::{self, StreamExt};
use std::future::IntoFuture;
use std::sync::Arc;
use std::time::Duration;

/// The result of reading one key. `T` is [`CqlRow`] if the read selected columns.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct GetResult<T = CqlValue> {
    /// The key's values: usually one, several if there are siblings, and none if the key is absent.
    pub values: Vec<T>,
    /// Causal context to pass to the write that replaces these values. Present for an absent key too, but
    /// `None` in a `last_write_wins` table.
    pub context: Option<Context>,
    /// Whether the key has values, and was also deleted by a client that had not seen them. A write or deletion
    /// with [`Self::context`] resolves the conflict.
    pub has_concurrent_deletion: bool,
    /// The time until each value expires; `None` if it never does. A row or a collection expires with its last part.
    pub ttls: Vec<Option<Duration>>,
    /// Number of nodes that answered in place of replicas; see [`crate::StatementReply::fallbacks`].
    pub fallbacks: u32,
    /// Warnings of the node.
    pub warnings: Vec<String>,
}

impl<T> GetResult<T> {
    /// Returns the value if there is exactly one.
    pub fn value(&self) -> Option<&T> {
        match self.values.as_slice() {
            [value] => Some(value),
            _ => None,
        }
    }

    /// Returns whether the key has no value.
    pub fn is_absent(&self) -> bool {
        self.values.is_empty()
    }

    /// Returns whether the key has several concurrent values.
    pub fn has_siblings(&self) -> bool {
        self.values.len() > 1
    }
}

/// A call that reads one key, created by [`crate::Client::get`].
#[derive(Debug, Clone)]
#[must_use = "a read does nothing until it is awaited"]
pub struct GetCall<'a> {
    dispatch: &'a Arc<Dispatch>,
    table: &'a TableName,
    key: CqlKey,
    /// JSON pointer to the part of a document that is read.
    member: Option<String>,
    using: UsingOptions,
    timeout: Option<Duration>,
}

impl<'a> GetCall<'a> {
    pub(crate) fn new(dispatch: &'a Arc<Dispatch>, table: &'a TableName, key: CqlKey) -> GetCall<'a> {
        GetCall { dispatch, table, key, member: None, using: UsingOptions::default(), timeout: None }
    }

    /// Overrides the client's consistency level for this call. [`Consistency::Serial`] makes the read
    /// linearizable with the conditional writes to its partition.
    pub fn consistency(mut self, level: Consistency) -> GetCall<'a> {
        self.using.consistency = Some(level);
        self
    }

    /// Counts only replicas for the consistency level, even in a keyspace with sloppy quorums.
    pub fn strict(mut self) -> GetCall<'a> {
        self.using.is_strict = true;
        self
    }

    /// Requires the read to reflect at least the writes that the causal context `context` covers. Otherwise
    /// it fails with `STALE`.
    pub fn after(mut self, context: impl Into<Context>) -> GetCall<'a> {
        self.using.after = Some(Bindable::Given(context.into().to_string()));
        self
    }

    /// Reads only the member of a document at a JSON pointer (RFC 6901), such as `/cart/milk`. It has several values
    /// only if the siblings of the document disagree on it. The context is that of the whole document.
    pub fn member(mut self, pointer: impl Into<String>) -> GetCall<'a> {
        self.member = Some(pointer.into());
        self
    }

    /// Overrides the client's timeout for this call.
    pub fn timeout(mut self, timeout: Duration) -> GetCall<'a> {
        self.timeout = Some(timeout);
        self
    }

    /// Reads the named value columns, and returns one [`CqlRow`] per sibling.
    ///
    /// # Errors
    ///
    /// The future fails if a name is not a value column of the table, or the read fails.
    pub fn columns<S: Into<String>>(
        self,
        names: impl IntoIterator<Item = S>,
    ) -> BoxFuture<'a, Result<GetResult<CqlRow>, ClientError>> {
        self.start(ColumnSelection::named(names), decode_row)
    }

    /// Reads all value columns, and returns one [`CqlRow`] per sibling.
    ///
    /// # Errors
    ///
    /// The future fails if the read fails.
    pub fn all_columns(self) -> BoxFuture<'a, Result<GetResult<CqlRow>, ClientError>> {
        self.start(ColumnSelection::All, decode_row)
    }

    fn start<T: PartialEq + 'a>(
        self,
        selection: ColumnSelection,
        decode: DecodeCells<T>,
    ) -> BoxFuture<'a, Result<GetResult<T>, ClientError>> {
        let deadline = self.dispatch.deadline(self.timeout);
        Box::pin(self.run_until(deadline, selection, decode))
    }

    async fn run_until<T: PartialEq>(
        mut self,
        deadline: CallDeadline,
        selection: ColumnSelection,
        decode: DecodeCells<T>,
    ) -> Result<GetResult<T>, ClientError> {
        let selection = self.member.take().map_or(selection, ColumnSelection::Member);
        self.using.timeout = server_timeout(self.timeout, Idempotence::ReadOnly);
        let statement = |schema: &TableSchema| self.statement(schema, &selection);
        let decode = |reply, schema: &TableSchema| {
            Self::decode_reply(reply, schema, &selection.resolve(schema)?, decode)
        };
        self.dispatch
            .with_schema(self.table, &self.using, |_| Idempotence::ReadOnly, deadline, statement, decode)
            .await
    }

    fn statement(&self, schema: &TableSchema, selection: &ColumnSelection) -> Result<String, ClientError> {
        let selectors = selectors(schema, &[], selection, true)?;
        let condition = row_condition(schema, &self.key)?;
        Ok(format!("SELECT {selectors} FROM {} WHERE {condition}{}", self.table, self.using))
    }

    fn decode_reply<T: PartialEq>(
        reply: StatementReply,
        schema: &TableSchema,
        columns: &[ColumnSchema],
        decode: DecodeCells<T>,
    ) -> Result<GetResult<T>, ClientError> {
        // Without a row, the context is a field of the reply.
        let context = schema.context_column().and(reply.field("context")).map(Context::new);
        let mut found = GetResult {
            values: Vec::new(),
            context,
            has_concurrent_deletion: false,
            ttls: Vec::new(),
            fallbacks: reply.fallbacks(),
            warnings: reply.warnings,
        };

        for row in reply.rows {
            let mut cells = row.into_iter();
            let lacks_document = schema.has_documents && matches!(cells.as_slice(), [None, ..]);
            let value = decode(columns, &mut cells)?.filter(|_| !lacks_document);
            let version = SiblingVersion::decode(schema, &mut cells);
            found.context = version.context.or(found.context);

            if version.is_deletion {
                found.has_concurrent_deletion = !found.is_absent();
            } else if let Some(value) = value {
                let ttl = expiry::of_row(cells.as_slice());
                // The siblings of a document may differ only outside the member that was read.
                match found.values.iter().position(|other| schema.has_documents && *other == value) {
                    Some(at) => found.ttls[at] = found.ttls[at].zip(ttl).map(|(one, other)| one.max(other)),
                    None => {
                        found.values.push(value);
                        found.ttls.push(ttl);
                    }
                }
            }
        }
        Ok(found)
    }
}

impl<'a> IntoFuture for GetCall<'a> {
    type Output = Result<GetResult, ClientError>;
    type IntoFuture = BoxFuture<'a, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        self.start(ColumnSelection::Only, decode_value)
    }
}

/// A call that reads several keys, created by [`crate::Client::multi_get`].
#[derive(Debug, Clone)]
#[must_use = "a read does nothing until it is awaited"]
pub struct MultiGetCall<'a> {
    /// The table and the options of every read. Its key is not used.
    get: GetCall<'a>,
    keys: Vec<CqlKey>,
}

impl<'a> MultiGetCall<'a> {
    pub(crate) fn new(get: GetCall<'a>, keys: Vec<CqlKey>) -> MultiGetCall<'a> {
        MultiGetCall { get, keys }
    }

    /// Overrides the client's consistency level for these reads.
    pub fn consistency(self, level: Consistency) -> MultiGetCall<'a> {
        MultiGetCall { get: self.get.consistency(level), ..self }
    }

    /// Counts only replicas for the consistency level, even in a keyspace with sloppy quorums.
    pub fn strict(self) -> MultiGetCall<'a> {
        MultiGetCall { get: self.get.strict(), ..self }
    }

    /// Overrides the client's timeout. It applies to all reads together.
    pub fn timeout(self, timeout: Duration) -> MultiGetCall<'a> {
        MultiGetCall { get: self.get.timeout(timeout), ..self }
    }
}

impl<'a> IntoFuture for MultiGetCall<'a> {
    type Output = Vec<Result<GetResult, ClientError>>;
    type IntoFuture = BoxFuture<'a, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        let MultiGetCall { get, keys } = self;
        let deadline = get.dispatch.deadline(get.timeout);
        let gets = keys.into_iter().map(move |key| {
            GetCall { key, ..get.clone() }.run_until(deadline, ColumnSelection::Only, decode_value)
        });
        Box::pin(stream::iter(gets).buffered(CONCURRENCY_MAX).collect())
    }
}
