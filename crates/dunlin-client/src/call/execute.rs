//! Execution of a statement given as CQL text.

use crate::dispatch::{CallDeadline, Dispatch};
use crate::error::ClientError;
use crate::reply::StatementReply;
use crate::retry::Idempotence;
use crate::statement;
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
        match statement::is_long_query(self.statement) {
            true => self.dispatch.long_query_deadline(self.timeout),
            false => self.dispatch.deadline(self.timeout),
        }
    }

    /// Fetches the pages that follow an empty one, until one has rows or is the last.
    async fn skip_empty_pages(&self, mut reply: StatementReply) -> Result<StatementReply, ClientError> {
        if reply.field("page").is_some()
            && let Ok(Statement::Select(mut select)) = dunlin_cql::parse(self.statement)
        {
            while reply.skip_empty_page(&mut select) {
                let (text, deadline) = (format!("{select};\n"), self.deadline());
                reply.continue_with(self.dispatch.run(text.into(), Idempotence::ReadOnly, deadline).await?);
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
            let idempotence = match statement::is_read_only(self.statement) {
                true => Idempotence::ReadOnly,
                false => Idempotence::NotIdempotent,
            };
            let outcome = dispatch.run(text.into(), idempotence, deadline).await;
            if statement::starts_with_keyword(self.statement, &["ALTER", "DROP"]) {
                dispatch.schemas.clear();
            }
            self.skip_empty_pages(outcome?).await
        })
    }
}
