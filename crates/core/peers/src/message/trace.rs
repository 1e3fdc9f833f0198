//! Trace spans that a node reports for a traced request.

use dunlin_types::{HostId, Micros};
use serde::{Deserialize, Serialize};

/// One timed operation in a trace. The first span of a list is the root and encloses all others.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Span {
    /// Index of the parent span in the list; the root refers to itself.
    pub parent: u32,
    /// Node that performed the operation.
    pub host: HostId,
    /// Role of the span: internal, server or client.
    pub kind: SpanKind,
    /// Operation name: one of a few fixed strings, never a key or value.
    pub name: String,
    /// Start time in microseconds since the root span started.
    pub start_us: u64,
    /// End time in microseconds since the root span started; `None` if the operation has not finished or was
    /// not awaited.
    pub end_us: Option<u64>,
    /// Error message, if the operation failed.
    pub error: Option<String>,
}

/// Span kind, as defined by OpenTelemetry.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum SpanKind {
    /// Work within one node.
    Internal,
    /// Handling of a request on the receiving node, from arrival to response.
    Server,
    /// A call to the given host, measured on the calling node.
    Client(HostId),
}

/// Id of a [`TraceSession`]: a time-based UUID whose node field is the start of the coordinator's host id.
pub type TraceId = [u8; 16];

/// The finished trace of a statement, which a native protocol client reads from `system_traces`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TraceSession {
    /// Id that the client received with its response.
    pub id: TraceId,
    /// Node that executed the statement.
    pub coordinator: HostId,
    /// Name of the user who requested the trace, if authentication is enabled.
    pub user: Option<String>,
    /// Time at which the statement was received.
    pub started: Micros,
    /// Execution time in microseconds.
    pub duration_us: u64,
    /// Statement text, possibly truncated.
    pub text: String,
    /// The steps of the statement, in order of time.
    pub events: Vec<TraceSessionEvent>,
}

/// One step of a [`TraceSession`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TraceSessionEvent {
    /// Microseconds since the statement was received.
    pub micros: u64,
    /// Name of the node on which the step ran.
    pub node: String,
    /// Description of the step.
    pub text: String,
}
