//! Conditional writes and batches.

use super::write::{WriteCondition, WriteKeyCall};
use crate::dispatch::CallDeadline;
use crate::error::ClientError;
use crate::reply::StatementReply;
use crate::retry::{Idempotence, server_timeout};
use crate::row::CqlRow;
use crate::schema::TableSchema;
use crate::tokens::Context;
use crate::value::CqlValue;
use dunlin_cql::syntax::statement::{Bindable, Comparison, UsingOptions};
use dunlin_types::SerialConsistency;
use futures::future::BoxFuture;
use std::future::IntoFuture;
use std::time::Duration;
use uuid::Uuid;

/// The result of a conditional write or batch.
#[derive(Debug, Clone, PartialEq)]
#[must_use = "the write was not applied if its condition did not hold"]
pub enum ConditionalOutcome {
    /// All conditions held, and all writes were applied.
    Applied {
        /// Write time in microseconds. It is higher for each conditional change of the partition.
        write_time_us: u64,
    },
    /// A condition did not hold, and nothing was written.
    NotApplied {
        /// The stored values of the compared columns, or all columns for a test of existence: one entry for each row
        /// and sibling that was found. In a batch they include the primary key.
        current: Vec<CqlRow>,
    },
}

impl ConditionalOutcome {
    /// Returns whether the writes were applied.
    #[must_use]
    pub fn was_applied(&self) -> bool {
        matches!(self, ConditionalOutcome::Applied { .. })
    }

    fn decode(reply: StatementReply, schema: &TableSchema) -> Result<ConditionalOutcome, ClientError> {
        match (reply.was_applied(), reply.field("writetime").and_then(|time| time.parse().ok())) {
            (Some(true), Some(write_time_us)) => return Ok(ConditionalOutcome::Applied { write_time_us }),
            (Some(false), _) => {}
            _ => {
                let what = "the result of a conditional write lacks [applied] or writetime".to_owned();
                return Err(ClientError::Protocol { addr: "the coordinator".to_owned(), what });
            }
        }
        let names = reply.columns.unwrap_or_default();
        let mut current = Vec::new();
        for row in reply.rows.into_iter().filter(|row| row.len() > 1) {
            let mut cells = Vec::new();
            for (name, cell) in names.iter().zip(row).skip(1) {
                // As in a read, a column that is newer than the cached schema is omitted.
                if let Some(column) = schema.columns.iter().find(|column| *column.name == **name) {
                    let value = cell.map(|cell| CqlValue::from_cell(&column.ty, cell)).transpose()?;
                    cells.push((column.name.clone(), value));
                }
            }
            current.push(CqlRow::from_cells(cells));
        }
        Ok(ConditionalOutcome::NotApplied { current })
    }
}

impl<'a> WriteKeyCall<'a> {
    /// Applies a `put` or `put_row` only if the row does not exist.
    pub fn if_not_exists(self) -> ConditionalCall<'a> {
        ConditionalCall::new(self, WriteCondition::NotExists)
    }

    /// Applies the write only if the row exists.
    pub fn if_exists(self) -> ConditionalCall<'a> {
        ConditionalCall::new(self, WriteCondition::Exists)
    }

    /// Applies the write only if the row has not changed since the read that returned `context`. The write then
    /// supersedes all siblings. The context of a [`super::WriteReceipt`] is rejected.
    pub fn if_context(self, context: impl Into<Context>) -> ConditionalCall<'a> {
        ConditionalCall::new(self, WriteCondition::Unchanged(context.into()))
    }

    /// Applies the write only if a value column equals `value`. A missing value equals [`CqlValue::Null`].
    pub fn if_equal(self, column: &str, value: impl Into<CqlValue>) -> ConditionalCall<'a> {
        self.if_all([(column, Comparison::Equal, value.into())])
    }

    /// Applies the write only if all comparisons of value columns hold. There must be at least one. For other
    /// operators, elements and fields, use [`crate::Client::execute`].
    pub fn if_all<'c>(
        self,
        comparisons: impl IntoIterator<Item = (&'c str, Comparison, CqlValue)>,
    ) -> ConditionalCall<'a> {
        let owned =
            comparisons.into_iter().map(|(name, comparison, value)| (name.to_owned(), comparison, value));
        ConditionalCall::new(self, WriteCondition::Columns(owned.collect()))
    }
}

/// Linearizable writes to one partition that are applied together if all their conditions hold. Created by
/// [`WriteKeyCall::if_not_exists`], [`WriteKeyCall::if_equal`] and their variants.
///
/// The call has the consistency level, timeout and request id of its first write. It is retried on other nodes under
/// that id, for at most [`crate::RETRY_WINDOW`], and is evaluated once.
///
/// # Examples
///
/// ```
/// # use dunlin_client::ConditionalOutcome;
/// # dunlin_tests::doctest::with_client(async |client, table| {
/// assert!(client.put(&table, "seat-7", "alice").if_not_exists().await?.was_applied());
///
/// match client.put(&table, "seat-7", "carol").if_equal("value", "bob").await? {
///     ConditionalOutcome::Applied { .. } => unreachable!(),
///     ConditionalOutcome::NotApplied { current } => assert_eq!(current[0].get_as::<String>("value")?, "alice"),
/// }
/// # Ok(()) });
/// ```
#[derive(Debug, Clone)]
#[must_use = "a conditional write does nothing until it is awaited"]
pub struct ConditionalCall<'a> {
    /// Never empty.
    writes: Vec<(WriteKeyCall<'a>, WriteCondition)>,
}

impl<'a> ConditionalCall<'a> {
    fn new(write: WriteKeyCall<'a>, condition: WriteCondition) -> ConditionalCall<'a> {
        ConditionalCall { writes: vec![(write, condition)] }
    }

    /// Adds conditional writes to the same partition of the same table.
    pub fn and(mut self, other: ConditionalCall<'a>) -> ConditionalCall<'a> {
        self.writes.extend(other.writes);
        self
    }

    /// Adds a write to the same partition of the same table, without a condition of its own.
    pub fn and_write(self, write: WriteKeyCall<'a>) -> ConditionalCall<'a> {
        self.and(ConditionalCall::new(write, WriteCondition::Always))
    }

    /// Sets the replicas of which a majority must agree. Default: SERIAL. LOCAL_SERIAL is linearizable only if all
    /// clients of the partition have their contact nodes in the same data centre.
    pub fn serial_consistency(mut self, level: SerialConsistency) -> ConditionalCall<'a> {
        self.writes[0].0.using.serial = Some(level);
        self
    }

    /// Overrides the client's timeout for this call.
    pub fn timeout(mut self, timeout: Duration) -> ConditionalCall<'a> {
        self.writes[0].0.timeout = Some(timeout);
        self
    }

    async fn run_until(mut self, deadline: CallDeadline) -> Result<ConditionalOutcome, ClientError> {
        let first = &mut self.writes[0].0;
        let idempotence = Idempotence::ExactlyOnce;
        first.using.request.get_or_insert_with(|| Bindable::Given(Uuid::now_v7()));
        first.using.timeout = server_timeout(first.timeout, idempotence);
        let dispatch = first.dispatch;
        let table = first.table;
        let batch = (self.writes.len() > 1).then(|| self.take_batch_options());
        let statement = |schema: &TableSchema| {
            let writes = self.writes.iter().map(|(write, condition)| write.statement(schema, condition));
            let writes = writes.collect::<Result<Vec<_>, _>>()?.join("; ");
            Ok(match &batch {
                Some(using) => format!("BEGIN BATCH{using} {writes}; APPLY BATCH"),
                None => writes,
            })
        };
        let using = batch.as_ref().unwrap_or(&self.writes[0].0.using);
        dispatch
            .with_schema(table, using, |_| idempotence, deadline, statement, ConditionalOutcome::decode)
            .await
    }

    /// Removes the options that apply to a whole batch from all writes, and returns those of the first.
    fn take_batch_options(&mut self) -> UsingOptions {
        let UsingOptions { consistency, serial, timeout, request, .. } = self.writes[0].0.using.clone();
        for (WriteKeyCall { using, .. }, _) in &mut self.writes {
            (using.consistency, using.serial, using.timeout, using.request) = (None, None, None, None);
        }
        UsingOptions { consistency, serial, timeout, request, ..UsingOptions::default() }
    }
}

impl<'a> IntoFuture for ConditionalCall<'a> {
    type Output = Result<ConditionalOutcome, ClientError>;
    type IntoFuture = BoxFuture<'a, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        let first = &self.writes[0].0;
        let deadline = first.dispatch.deadline(first.timeout);
        Box::pin(self.run_until(deadline))
    }
}
