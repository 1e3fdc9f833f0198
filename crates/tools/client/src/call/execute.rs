//! Execution of a statement given as CQL text.

use crate::dispatch::{CallDeadline, Dispatch};
use crate::error::ClientError;
use crate::reply::StatementReply;
use crate::retry::{ExactlyOnceStatement, Idempotence, is_local_text};
use crate::statement;
use bytes::Bytes;
use dunlin_cql::Statement;
use futures::future::BoxFuture;
use std::future::IntoFuture;
use std::sync::Arc;
use std::time::Duration;

/// A call that executes one statement given as CQL text, created by [`crate::Client::execute`].
#[derive(Debug, Clone)]
#[must_use = "a statement is not sent until it is awaited"]
pub struct ExecuteCall<'a> {
    dispatch: &'a Arc<Dispatch>,
    statement: &'a str,
    timeout: Option<Duration>,
}

impl<'a> ExecuteCall<'a> {
    pub(crate) fn new(dispatch: &'a Arc<Dispatch>, statement: &'a str) -> ExecuteCall<'a> {
        ExecuteCall { dispatch, statement, timeout: None }
    }

    /// Overrides the client's timeout for this call. It applies to each page of a SELECT.
    pub fn timeout(mut self, timeout: Duration) -> ExecuteCall<'a> {
        self.timeout = Some(timeout);
        self
    }

    fn deadline(&self) -> CallDeadline {
        if let Some(wait) = statement::watch_wait(self.statement) {
            let timeout = self.timeout.unwrap_or(self.dispatch.timeout);
            return self.dispatch.long_query_deadline(Some(timeout.saturating_add(wait)));
        }
        if statement::is_long_query(self.statement) {
            self.dispatch.long_query_deadline(self.timeout)
        } else {
            self.dispatch.deadline(self.timeout)
        }
    }

    async fn run(
        &self,
        text: impl Into<Bytes>,
        idempotence: Idempotence,
        deadline: CallDeadline,
    ) -> Result<StatementReply, ClientError> {
        let is_local = is_local_text(self.statement, self.dispatch.cluster.settings.consistency);
        self.dispatch.run(text.into(), idempotence, is_local, deadline).await
    }

    /// Executes a statement that is not read-only. `text` is its encoded form.
    async fn modify(&self, text: Vec<u8>, deadline: CallDeadline) -> Result<StatementReply, ClientError> {
        if let Some(once) = dunlin_cql::parse(self.statement).ok().and_then(ExactlyOnceStatement::of) {
            let mut idempotence = Idempotence::ExactlyOnce;
            for table in &once.counter_tables {
                match self.dispatch.schema(table, deadline).await {
                    Ok(schema) if !schema.has_available_counters() => {}
                    // A missing table is left for the node to report.
                    Ok(_) | Err(ClientError::NoTable { .. }) => idempotence = Idempotence::NotIdempotent,
                    Err(error) => return Err(error),
                }
            }
            match self.run(once.text, idempotence, deadline).await {
                // Nothing was applied, and the statement may be valid without a request id.
                Err(ClientError::Failed(error)) if error.is_invalid() => {}
                outcome => return outcome,
            }
        }
        self.run(text, Idempotence::NotIdempotent, deadline).await
    }

    /// Fetches the pages that follow an empty one, until one has rows or is the last.
    async fn skip_empty_pages(&self, mut reply: StatementReply) -> Result<StatementReply, ClientError> {
        if reply.field("page").is_some()
            && let Ok(Statement::Select(mut select)) = dunlin_cql::parse(self.statement)
        {
            while reply.skip_empty_page(&mut select) {
                let text = format!("{select};\n");
                let deadline = self.deadline();
                reply.continue_with(self.run(text, Idempotence::ReadOnly, deadline).await?);
            }
        }
        Ok(reply)
    }
}

impl<'a> IntoFuture for ExecuteCall<'a> {
    type Output = Result<StatementReply, ClientError>;
    type IntoFuture = BoxFuture<'a, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        let dispatch = self.dispatch;
        let deadline = self.deadline();
        Box::pin(async move {
            let mut text = Vec::new();
            statement::append_shared(&mut text, self.statement)?;
            let outcome = if statement::is_read_only(self.statement) {
                self.run(text, Idempotence::ReadOnly, deadline).await
            } else {
                self.modify(text, deadline).await
            };
            if statement::starts_with_keyword(self.statement, &["ALTER", "DROP"]) {
                dispatch.schemas.clear();
            }
            self.skip_empty_pages(outcome?).await
        })
    }
}
