//! Writes and deletions within one partition.

use super::clauses::{ClusteringBounds, check_key, row_condition, slice_condition};
use crate::dispatch::{CallDeadline, Dispatch};
use crate::error::ClientError;
use crate::retry::{Idempotence, server_timeout};
use crate::row::{CqlKey, CqlRow};
use crate::schema::{ColumnSchema, TableSchema};
use crate::tokens::Context;
use crate::value::CqlValue;
use dunlin_cql::Literal;
use dunlin_cql::syntax::name::TableName;
use dunlin_cql::syntax::statement::{Bindable, Comparison, UsingOptions};
use dunlin_cql::syntax::term::Operator;
use dunlin_cql::system::DEFAULT_KEYSPACE;
use dunlin_types::display::listed;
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
    /// Number of nodes that answered in place of replicas; see [`crate::StatementReply::fallbacks`].
    pub fallbacks: u32,
    /// Warnings of the node.
    pub warnings: Vec<String>,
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
    /// Applies a JSON merge patch to a document.
    Patch(String),
    /// Adds to the named counter.
    Increment(String, i64),
    /// Gives the stored values the TTL of the call.
    Renew,
    Delete,
    /// Deletes the rows whose primary key starts with the key and continues within these bounds.
    DeleteRange(ClusteringBounds),
}

/// The condition of a write.
#[derive(Debug, Clone)]
pub(super) enum WriteCondition {
    Always,
    Exists,
    NotExists,
    /// The row is as it was at the read that returned this context.
    Unchanged(Context),
    /// Comparisons of value columns, which must all hold.
    Columns(Vec<(String, Comparison, CqlValue)>),
}

impl WriteCondition {
    /// Returns the `IF` clause with a leading space, if there is one.
    fn clause(&self, schema: &TableSchema) -> Result<String, ClientError> {
        let relation = |(name, comparison, value): &(String, Comparison, CqlValue)| {
            let column = schema.value_column(name)?;
            Ok(format!("{column} {} {}", comparison.name(), value.clone().into_term(&column.ty)?))
        };
        Ok(match self {
            WriteCondition::Always => String::new(),
            WriteCondition::Exists => " IF EXISTS".to_owned(),
            WriteCondition::NotExists => " IF NOT EXISTS".to_owned(),
            WriteCondition::Unchanged(context) => {
                // The short form would be ambiguous in a table that has a column named `context`.
                let column = listed(schema.primary_key().first());
                format!(" IF CONTEXT({column}) = {}", Literal::Text(context.to_string()))
            }
            WriteCondition::Columns(all) => {
                let relations: Result<Vec<_>, ClientError> = all.iter().map(relation).collect();
                format!(" IF {}", relations?.join(" AND "))
            }
        })
    }
}

/// A write or deletion, created by [`crate::Client::put`], [`crate::Client::delete`] and their variants.
/// Await it, or pass it to [`crate::Client::batch`].
#[derive(Debug, Clone)]
#[must_use = "a write does nothing until it is awaited or added to a batch"]
pub struct WriteKeyCall<'a> {
    pub(super) dispatch: &'a Arc<Dispatch>,
    pub(super) table: &'a TableName,
    key: CqlKey,
    /// JSON pointer to the part of a document that is changed.
    member: Option<String>,
    pub(super) change: KeyChange,
    pub(super) using: UsingOptions,
    pub(super) timeout: Option<Duration>,
}

impl<'a> WriteKeyCall<'a> {
    pub(crate) fn new(
        dispatch: &'a Arc<Dispatch>,
        table: &'a TableName,
        key: CqlKey,
        change: KeyChange,
    ) -> WriteKeyCall<'a> {
        WriteKeyCall {
            dispatch,
            table,
            key,
            member: None,
            change,
            using: UsingOptions::default(),
            timeout: None,
        }
    }

    /// Makes a put, a patch or a deletion apply only to the member of a document at a JSON pointer (RFC 6901), such as
    /// `/cart/milk`. A put or a patch creates the objects around it.
    pub fn member(mut self, pointer: impl Into<String>) -> WriteKeyCall<'a> {
        self.member = Some(pointer.into());
        self
    }

    /// Makes the write supersede exactly the values that the causal context `context` covers. Values written
    /// concurrently remain as siblings.
    pub fn context(mut self, context: impl Into<Context>) -> WriteKeyCall<'a> {
        self.using.context = Some(Bindable::Given(context.into().to_string()));
        self
    }

    /// Sets the value's time to live, rounded up to whole seconds. Zero means no expiry, overriding the
    /// table's default. A delete with a TTL is rejected.
    pub fn ttl(mut self, ttl: Duration) -> WriteKeyCall<'a> {
        let seconds = ttl.as_secs() + u64::from(ttl.subsec_nanos() > 0);
        self.using.ttl_s = Some(Bindable::Given(seconds.into()));
        self
    }

    /// Sets the write timestamp in microseconds since the Unix epoch, for `last_write_wins` tables.
    pub fn timestamp(mut self, micros: u64) -> WriteKeyCall<'a> {
        self.using.timestamp_us = Some(Bindable::Given(micros.into()));
        self
    }

    /// Overrides the client's consistency level for this call.
    pub fn consistency(mut self, level: Consistency) -> WriteKeyCall<'a> {
        self.using.consistency = Some(level);
        self
    }

    /// Counts only replicas for the consistency level, even in a keyspace with sloppy quorums.
    pub fn strict(mut self) -> WriteKeyCall<'a> {
        self.using.is_strict = true;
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
        self.using.request = Some(Bindable::Given(id));
        self
    }

    /// Returns the keyspace, table and key values of the write, however they were specified. Two writes can
    /// affect the same row only if the path of one starts with that of the other.
    pub(super) fn path(&self) -> Vec<Vec<u8>> {
        let names = [self.table.keyspace.as_deref().unwrap_or(DEFAULT_KEYSPACE), &self.table.table];
        names.into_iter().map(Vec::from).chain(self.key.iter().map(fingerprint)).collect()
    }

    pub(super) async fn run_until(mut self, deadline: CallDeadline) -> Result<WriteReceipt, ClientError> {
        let dispatch = self.dispatch;
        if matches!(self.change, KeyChange::Increment(..)) {
            self.using.request.get_or_insert_with(|| Bindable::Given(Uuid::now_v7()));
        }
        // A repeated range deletion could remove rows that were written since the first attempt.
        if dispatch.idempotent_writes && !matches!(self.change, KeyChange::DeleteRange(_)) {
            self.using.request.get_or_insert_with(|| Bindable::Given(Uuid::new_v4()));
        }

        let idempotence = match self.using.request {
            Some(_) => Idempotence::Deduplicated,
            None => Idempotence::NotIdempotent,
        };
        self.using.timeout = server_timeout(self.timeout, idempotence);

        let idempotence = |schema: &TableSchema| match (&self.using.request, &self.change) {
            // The replicas that remember the id may be the very ones that did not respond.
            (_, KeyChange::Increment(..)) if schema.has_available_counters() => Idempotence::NotIdempotent,
            // Paxos decides every write to the other counter tables, including deletions.
            (Some(_), _) if schema.has_counters() && !schema.has_available_counters() => {
                Idempotence::ExactlyOnce
            }
            _ => idempotence,
        };

        let statement = |schema: &TableSchema| self.statement(schema, &WriteCondition::Always);
        dispatch
            .with_schema(self.table, &self.using, idempotence, deadline, statement, |reply, _| {
                Ok(WriteReceipt {
                    context: reply.field("context").map(Context::new),
                    fallbacks: reply.fallbacks(),
                    warnings: reply.warnings,
                })
            })
            .await
    }

    pub(super) fn statement(
        &self,
        schema: &TableSchema,
        condition: &WriteCondition,
    ) -> Result<String, ClientError> {
        let clause = condition.clause(schema)?;
        let delete = |rows: String| format!("DELETE FROM {}{} WHERE {rows}{clause}", self.table, self.using);
        let write = |cells: &[(&ColumnSchema, Option<&CqlValue>)]| {
            if matches!(
                condition,
                WriteCondition::Always | WriteCondition::NotExists | WriteCondition::Unchanged(_)
            ) {
                return self.insert(schema, cells, &clause);
            }
            let values = cells.iter().map(|&(column, value)| {
                Ok((column, value.map_or(CqlValue::Null, Clone::clone).into_term(&column.ty)?.to_string()))
            });
            self.update(schema, &values.collect::<Result<Vec<_>, ClientError>>()?, &clause)
        };

        match &self.change {
            KeyChange::Patch(_) => self.change_document(schema, &clause),
            _ if self.member.is_some() => self.change_document(schema, &clause),
            KeyChange::Value(value) => write(&[(schema.only_value_column()?, Some(value))]),
            KeyChange::Row(row) => {
                let cells = row.cells().map(|(name, value)| Ok((schema.value_column(name)?, value)));
                write(&cells.collect::<Result<Vec<_>, ClientError>>()?)
            }
            KeyChange::Elements(name, operator, elements) => {
                let column = schema.value_column(name)?;
                let term = elements.clone().into_term(&match (&column.ty, operator) {
                    (ColumnType::Map(entry), Operator::Subtract) => ColumnType::set(entry.0.clone()),
                    (ty, _) => ty.clone(),
                })?;
                self.update(schema, &[(column, format!("{column} {operator} {term}"))], &clause)
            }
            KeyChange::Increment(name, amount) => {
                let column = schema.value_column(name)?;
                self.update(schema, &[(column, format!("{column} + {amount}"))], &clause)
            }
            KeyChange::Renew => {
                // A row can outlive its only value, and `get` then finds no key.
                let clause = match schema.value_columns() {
                    [only] if only.kind == ColumnKind::Regular && !schema.has_documents => {
                        format!(" IF {only} != null")
                    }
                    _ => clause,
                };
                Ok(format!(
                    "UPDATE {}{} WHERE {}{clause}",
                    self.table,
                    self.using,
                    row_condition(schema, &self.key)?
                ))
            }
            KeyChange::Delete => row_condition(schema, &self.key).map(delete),
            KeyChange::DeleteRange(bounds) => slice_condition(schema, &self.key, bounds).map(delete),
        }
    }

    /// Builds the statement that patches a document, or changes one of its members.
    fn change_document(&self, schema: &TableSchema, if_clause: &str) -> Result<String, ClientError> {
        let WriteKeyCall { table, using, .. } = self;
        let target = schema.document_term(self.member.as_deref())?;
        let row = row_condition(schema, &self.key)?;
        let value = match &self.change {
            KeyChange::Patch(json) => format!("{target} + {}", Literal::Text(json.clone())),
            KeyChange::Value(json) => json.clone().into_term(&ColumnType::Text)?.to_string(),
            KeyChange::Delete => {
                return Ok(format!("DELETE {target} FROM {table}{using} WHERE {row}{if_clause}"));
            }
            _ => return Err(ClientError::MisplacedMember),
        };
        Ok(format!("UPDATE {table}{using} SET {target} = {value} WHERE {row}{if_clause}"))
    }

    /// Builds the statement that sets each column to an expression.
    fn update(
        &self,
        schema: &TableSchema,
        values: &[(&ColumnSchema, String)],
        if_clause: &str,
    ) -> Result<String, ClientError> {
        let row = if values.iter().all(|(column, _)| column.kind == ColumnKind::Static) {
            // A condition may refer to the row, so it keeps the key as given.
            let length = if if_clause.is_empty() { schema.partition_key().len() } else { self.key.len() };
            slice_condition(
                schema,
                &self.key.iter().take(length).cloned().collect(),
                &ClusteringBounds::default(),
            )?
        } else {
            row_condition(schema, &self.key)?
        };
        let assignments = listed(values.iter().map(|(column, value)| format!("{column} = {value}")));
        Ok(format!("UPDATE {}{} SET {assignments} WHERE {row}{if_clause}", self.table, self.using))
    }

    /// Builds the statement that writes `cells`, in which `None` is null.
    fn insert(
        &self,
        schema: &TableSchema,
        cells: &[(&ColumnSchema, Option<&CqlValue>)],
        if_clause: &str,
    ) -> Result<String, ClientError> {
        let is_static = cells.iter().all(|(column, _)| column.kind == ColumnKind::Static);
        let required = if is_static { schema.partition_key() } else { schema.primary_key() };
        check_key(schema, &self.key, required.len()..=schema.primary_key().len())?;
        let cells = schema.primary_key().iter().zip(self.key.iter().map(Some)).chain(cells.iter().copied());
        let names = listed(cells.clone().map(|(column, _)| column));
        let literals =
            cells.map(|(column, value)| value.map_or(CqlValue::Null, Clone::clone).into_term(&column.ty));
        let literals = listed(literals.collect::<Result<Vec<_>, _>>()?);
        Ok(format!("INSERT INTO {} ({names}) VALUES ({literals}){if_clause}{}", self.table, self.using))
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
