//! What a node tells of its work for a traced request.

use dunlin_types::HostId;
use serde::{Deserialize, Serialize};

/// A piece of work, in a list whose first one holds all others.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Span {
    /// Place in the list of the one that it is part of; the first one names itself.
    pub parent: u32,
    /// Who did it.
    pub host: HostId,
    /// On whose behalf.
    pub kind: SpanKind,
    /// What: one of a few fixed names, never a key or a value.
    pub name: String,
    /// Since the first one began.
    pub start_us: u64,
    /// Likewise; `None` if it has not ended, or nobody has waited for that.
    pub end_us: Option<u64>,
    /// Why it failed.
    pub error: Option<String>,
}

/// As OpenTelemetry has them.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum SpanKind {
    /// Within a node.
    Internal,
    /// From a request to its answer, at the node that was asked.
    Server,
    /// The same at the node that asked this one.
    Client(HostId),
}
