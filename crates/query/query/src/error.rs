//! The error of a statement, independent of the protocol that reports it.

use dunlin_cql::SyntaxError;
use dunlin_planner::PlanError;
use dunlin_types::error::{ReplicaOutcome, WriteApplied};
use dunlin_types::{ClusterError, Consistency, Context, ErrorCode};
use std::time::Duration;
use uuid::Uuid;

/// The reason why a statement was rejected or failed. Each front end encodes it in its own protocol.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct QueryError {
    /// Error category.
    pub code: ErrorCode,
    /// Human-readable description of the failure and its remedy.
    pub message: String,
    /// Whether the statement may have taken effect. `None` if the error does not say.
    pub applied: Option<WriteApplied>,
    /// Suggested delay before the statement is retried.
    pub retry_after: Option<Duration>,
    /// If a batch failed, how many of its statements were applied and which one failed.
    pub batch: Option<BatchProgress>,
    /// Details that depend on the cause. Boxed, because errors are rare and results should stay small.
    pub detail: Option<Box<ErrorDetail>>,
}

/// Details of a [`QueryError`] that depend on its cause.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ErrorDetail {
    /// Position of a syntax error.
    Position {
        /// Line number, starting at 1.
        line: u32,
        /// Column in characters, starting at 1.
        column: u32,
    },
    /// The object that a `CREATE` statement names.
    Object {
        /// Keyspace name.
        keyspace: String,
        /// Table name; empty if the object is a keyspace.
        table: String,
    },
    /// Outcome of a request that the coordinator could not complete.
    Replicas(ReplicaFailure),
}

/// Outcome at the replicas of a request that the coordinator could not complete.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReplicaFailure {
    /// Consistency level of the request.
    pub consistency: Option<Consistency>,
    /// Replica counts, if the request got as far as choosing replicas.
    pub counts: Option<QuorumCounts>,
    /// Node name and outcome of each replica, in preference order.
    pub outcomes: Vec<(String, ReplicaOutcome)>,
    /// Causal context token that covers all siblings of the key, sent with `TOO_MANY_SIBLINGS` so that the
    /// client can overwrite them.
    pub context: Option<String>,
    /// Request id under which a conditional statement or counter write with an unknown outcome can be retried.
    pub request: Option<Uuid>,
}

/// Replica counts of a failed request.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct QuorumCounts {
    /// Number of responses that the consistency level requires.
    pub required: u32,
    /// Number of responses received.
    pub received: u32,
    /// Number of replicas believed to be up.
    pub alive: u32,
}

/// Progress of a batch that failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BatchProgress {
    /// Number of statements that were applied.
    pub applied: u64,
    /// Position of the earliest failed statement, starting at 1.
    pub failed: usize,
    /// What the batch log guarantees.
    pub log: BatchLogState,
}

/// What the batch log guarantees for a batch that failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BatchLogState {
    /// The batch is not known to be logged, and a retry may apply it twice.
    Unlogged,
    /// The batch is not known to be logged, and can be sent again.
    SafeToRetry,
    /// The batch is logged, and will be applied in full.
    Logged,
}

impl QueryError {
    /// Creates an error without details.
    pub fn new(code: ErrorCode, message: impl Into<String>) -> QueryError {
        let message = message.into();
        QueryError { code, message, applied: None, retry_after: None, batch: None, detail: None }
    }

    /// Creates an error which states that the statement had no effect.
    pub fn not_applied(code: ErrorCode, message: impl Into<String>) -> QueryError {
        QueryError { applied: Some(WriteApplied::No), ..QueryError::new(code, message) }
    }

    /// Creates the error for a statement that was rejected under load and may be retried after `retry_after`.
    pub fn overloaded(message: impl Into<String>, retry_after: Duration) -> QueryError {
        QueryError {
            retry_after: Some(retry_after),
            ..QueryError::not_applied(ErrorCode::Overloaded, message)
        }
    }

    /// Creates the error for a statement that was cancelled before it started because the process is exiting.
    pub fn stopping() -> QueryError {
        QueryError::not_applied(ErrorCode::NotReady, "this node is stopping")
    }

    /// Creates the error for a statement that finds the node's memory budget exhausted.
    pub(crate) fn out_of_memory(message: impl Into<String>) -> QueryError {
        QueryError::overloaded(message, Duration::from_millis(200))
    }

    /// Creates the error for a long read whose client has disconnected.
    pub(crate) fn client_gone() -> QueryError {
        let message = "the read was cancelled, because the client closed its side of the connection: keep it open \
                       until the reply arrives";
        QueryError::not_applied(ErrorCode::ReadTimeout, message)
    }

    /// Creates the error for a statement received before this node joined a cluster.
    pub fn no_cluster() -> QueryError {
        QueryError::not_applied(ErrorCode::NotReady, "this node is not part of a cluster yet")
    }

    /// Converts a coordinator's error. If it carries a causal context, `seal` encodes that as a token for the
    /// client.
    pub(crate) fn from_cluster(
        error: ClusterError,
        seal: impl FnOnce(&Context) -> Option<String>,
    ) -> QueryError {
        let ClusterError { consistency, required, received, alive, replicas, .. } = error;
        let counts =
            (!replicas.is_empty() || required > 0).then_some(QuorumCounts { required, received, alive });
        let context = error.context.as_ref().and_then(seal);
        QueryError {
            applied: error.applied.or(consistency.map(|_| WriteApplied::No)),
            retry_after: error.retry_after_ms.map(|ms| Duration::from_millis(ms.into())),
            ..QueryError::new(error.code, error.message)
        }
        .with_detail(ErrorDetail::Replicas(ReplicaFailure {
            consistency,
            counts,
            outcomes: replicas,
            context,
            request: None,
        }))
    }

    /// Sets the details.
    pub fn with_detail(self, detail: ErrorDetail) -> QueryError {
        QueryError { detail: Some(Box::new(detail)), ..self }
    }

    /// Adds the request id for a retry to a coordinator's error, if the statement may have been applied.
    pub(crate) fn with_request(mut self, id: Option<Uuid>) -> QueryError {
        if self.may_have_applied()
            && let Some(ErrorDetail::Replicas(failure)) = self.detail.as_deref_mut()
        {
            failure.request = id;
        }
        self
    }

    /// Prefixes the message with the position of the failed statement in its batch, starting at 1.
    pub fn in_batch(self, position: usize) -> QueryError {
        QueryError { message: format!("statement {position} of the batch: {}", self.message), ..self }
    }

    /// Returns whether the statement may have taken effect, so that a retry may apply it twice.
    pub fn may_have_applied(&self) -> bool {
        self.applied == Some(WriteApplied::Maybe)
    }

    /// Returns the replica counts and each replica's response, if the error comes from the coordinator.
    pub fn replicas(&self) -> Option<&ReplicaFailure> {
        match self.detail.as_deref()? {
            ErrorDetail::Replicas(failure) => Some(failure),
            _ => None,
        }
    }
}

impl ReplicaFailure {
    /// Formats each replica's result as in `n1:ok,n2:timeout`. Returns `None` if there are none.
    pub fn outcomes_text(&self) -> Option<String> {
        let outcomes: Vec<String> =
            self.outcomes.iter().map(|(node, outcome)| format!("{node}:{}", outcome.name())).collect();
        (!outcomes.is_empty()).then(|| outcomes.join(","))
    }
}

/// Converts a coordinator's error, without any causal context that it carries.
impl From<Box<ClusterError>> for QueryError {
    fn from(error: Box<ClusterError>) -> QueryError {
        QueryError::from_cluster(*error, |_| None)
    }
}

impl From<SyntaxError> for QueryError {
    fn from(SyntaxError { code, message, line, column }: SyntaxError) -> QueryError {
        QueryError::new(code, message).with_detail(ErrorDetail::Position { line, column })
    }
}

impl From<PlanError> for QueryError {
    fn from(PlanError { code, message }: PlanError) -> QueryError {
        match code {
            // These errors state that nothing was applied, wherever they originate.
            ErrorCode::TooLarge | ErrorCode::NotReady => QueryError::not_applied(code, message),
            ErrorCode::Overloaded => QueryError::out_of_memory(message),
            _ => QueryError::new(code, message),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_plan_errors_of_limits_state_that_nothing_was_applied() {
        let applied = |code| QueryError::from(PlanError { code, message: String::new() }).applied;
        assert_eq!(applied(ErrorCode::TooLarge), Some(WriteApplied::No));
        assert_eq!(applied(ErrorCode::Invalid), None);
    }
}
