//! Execution of a statement given as CQL text.

use crate::dispatch::Dispatch;
use crate::error::ClientError;
use crate::reply::StatementReply;
use crate::retry::Idempotence;
use crate::statement;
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

    /// Overrides the client's timeout for this call.
    pub fn timeout(mut self, timeout: Duration) -> ExecuteCall<'a> {
        self.timeout = Some(timeout);
        self
    }
}

impl<'a> IntoFuture for ExecuteCall<'a> {
    type Output = Result<StatementReply, ClientError>;
    type IntoFuture = BoxFuture<'a, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        let dispatch = self.dispatch;
        let deadline = dispatch.deadline(self.timeout);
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
            outcome
        })
    }
}
