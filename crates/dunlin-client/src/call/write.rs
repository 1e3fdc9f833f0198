//! Writes and deletions within one partition.

use super::clauses::{CallOptions, ClusteringBounds, check_key, joined, row_condition, slice_condition};
use super::limits::server_timeout;
use crate::dispatch::{CallDeadline, Dispatch};
use crate::error::ClientError;
use crate::key::CqlKey;
use crate::retry::Idempotence;
use crate::row::CqlRow;
use crate::schema::{ColumnSchema, KEYSPACE, TableSchema};
use crate::tokens::Context;
use crate::value::CqlValue;
use dunlin_cql::name::TableName;
use dunlin_cql::term::Operator;
use dunlin_types::schema::{ColumnKind, ColumnType};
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
    /// Adds elements to the named collection, or subtracts them.
    Elements(String, Operator, CqlValue),
    Delete,
    /// Deletes the rows whose primary key starts with the key and continues within these bounds.
    DeleteRange(ClusteringBounds),
}

/// A write or deletion, created by [`crate::Client::put`], [`crate::Client::delete`] and their variants.
/// Await it, or pass it to [`crate::Client::batch`].
#[derive(Debug, Clone)]
#[must_use = "a write does nothing until it is awaited or added to a batch"]
pub struct WriteKeyCall<'a> {
    dispatch: &'a Arc<Dispatch>,
    table: &'a TableName,
    key: CqlKey,
    change: KeyChange,
    using: CallOptions,
    timeout: Option<Duration>,
}

impl<'a> WriteKeyCall<'a> {
    pub(crate) fn new(
        dispatch: &'a Arc<Dispatch>,
        table: &'a TableName,
        key: CqlKey,
        change: KeyChange,
    ) -> WriteKeyCall<'a> {
        WriteKeyCall { dispatch, table, key, change, using: CallOptions::default(), timeout: None }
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
        self.using.ttl_s = Some(seconds);
        self
    }

    /// Sets the write timestamp in microseconds since the Unix epoch, for `last_write_wins` tables.
    pub fn timestamp(mut self, micros: u64) -> WriteKeyCall<'a> {
        self.using.timestamp_us = Some(micros);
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

    /// Returns the keyspace, table and key values of the write, however they were specified. Two writes can
    /// affect the same row only if the path of one starts with that of the other.
    pub(super) fn path(&self) -> Vec<Vec<u8>> {
        let names = [self.table.keyspace.as_deref().unwrap_or(KEYSPACE), &self.table.table];
        names.into_iter().map(Vec::from).chain(self.key.iter().map(fingerprint)).collect()
    }

    pub(super) async fn run_until(mut self, deadline: CallDeadline) -> Result<WriteReceipt, ClientError> {
        let dispatch = self.dispatch;
        // A repeated range deletion could remove rows that were written since the first attempt.
        if dispatch.idempotent_writes && !matches!(self.change, KeyChange::DeleteRange(_)) {
            self.using.request.get_or_insert_with(Uuid::new_v4);
        }
        let idempotence = match self.using.request {
            Some(_) => Idempotence::Deduplicated,
            None => Idempotence::NotIdempotent,
        };
        self.using.timeout = server_timeout(self.timeout, idempotence);
        let statement = |schema: &TableSchema| self.statement(schema);
        dispatch
            .with_schema(self.table, idempotence, deadline, statement, |reply, _| {
                Ok(WriteReceipt { context: reply.field("context").map(Context::new) })
            })
            .await
    }

    fn statement(&self, schema: &TableSchema) -> Result<String, ClientError> {
        let delete =
            |condition: String| format!("DELETE FROM {}{} WHERE {condition}", self.table, self.using);
        match &self.change {
            KeyChange::Value(value) => self.insert(schema, &[(schema.only_value_column()?, Some(value))]),
            KeyChange::Row(row) => {
                let cells = row.cells().map(|(name, value)| Ok((schema.value_column(name)?, value)));
                self.insert(schema, &cells.collect::<Result<Vec<_>, ClientError>>()?)
            }
            KeyChange::Elements(name, operator, elements) => self.update(schema, name, *operator, elements),
            KeyChange::Delete => row_condition(schema, &self.key).map(delete),
            KeyChange::DeleteRange(bounds) => slice_condition(schema, &self.key, bounds).map(delete),
        }
    }

    /// Builds the statement that adds or subtracts elements of the collection `name`.
    fn update(
        &self,
        schema: &TableSchema,
        name: &str,
        operator: Operator,
        elements: &CqlValue,
    ) -> Result<String, ClientError> {
        let column = schema.value_column(name)?;
        let term = elements.clone().into_term(&match (&column.ty, operator) {
            (ColumnType::Map(entry), Operator::Subtract) => ColumnType::set(entry.0.clone()),
            (ty, _) => ty.clone(),
        })?;
        let condition = match column.kind {
            ColumnKind::Static => {
                let partition = self.key.iter().take(schema.partition_key().len()).cloned().collect();
                slice_condition(schema, &partition, &ClusteringBounds::default())?
            }
            _ => row_condition(schema, &self.key)?,
        };
        let (table, using, sign) = (self.table, &self.using, operator.symbol());
        Ok(format!("UPDATE {table}{using} SET {column} = {column} {sign} {term} WHERE {condition}"))
    }

    /// Builds the statement that writes `cells`, in which `None` is null.
    fn insert(
        &self,
        schema: &TableSchema,
        cells: &[(&ColumnSchema, Option<&CqlValue>)],
    ) -> Result<String, ClientError> {
        let is_static = cells.iter().all(|(column, _)| column.kind == ColumnKind::Static);
        let required = if is_static { schema.partition_key() } else { schema.primary_key() };
        check_key(schema, &self.key, required.len()..=schema.primary_key().len())?;
        let cells = schema.primary_key().iter().zip(self.key.iter().map(Some)).chain(cells.iter().copied());
        let names = joined(cells.clone().map(|(column, _)| column), ", ");
        let literals =
            cells.map(|(column, value)| value.map_or(CqlValue::Null, Clone::clone).into_term(&column.ty));
        let literals = joined(literals.collect::<Result<Vec<_>, _>>()?, ", ");
        Ok(format!("INSERT INTO {} ({names}) VALUES ({literals}){}", self.table, self.using))
    }
}

/// Returns bytes that are the same for equal key values, even if they list their elements in different orders.
fn fingerprint(value: &CqlValue) -> Vec<u8> {
    let mut parts: Vec<_> = match value {
        CqlValue::List(values) | CqlValue::Set(values) | CqlValue::Tuple(values) => {
            values.iter().map(fingerprint).collect()
        }
        CqlValue::Map(entries) => {
            entries.iter().flat_map(|(key, value)| [key, value].map(fingerprint)).collect()
        }
        CqlValue::User(fields) => fields.iter().map(|(_, value)| fingerprint(value)).collect(),
        CqlValue::Null => Vec::new(),
        scalar => return scalar.as_bytes().map_or_else(|| scalar.to_string().into(), Vec::from),
    };
    parts.sort();
    parts.dedup();
    parts.concat()
}

impl<'a> IntoFuture for WriteKeyCall<'a> {
    type Output = Result<WriteReceipt, ClientError>;
    type IntoFuture = BoxFuture<'a, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        let deadline = self.dispatch.deadline(self.timeout);
        Box::pin(self.run_until(deadline))
    }
}
