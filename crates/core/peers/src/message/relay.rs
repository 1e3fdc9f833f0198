//! The request by which a write reaches several replicas of another data centre, and crosses the link once.

use bytes::Bytes;
use dunlin_types::{HostId, Micros};
use serde::{Deserialize, Serialize};

/// Request that a replica executes, and passes on to other replicas in its data centre. Safe to repeat.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct RelayRequest {
    /// The other replicas.
    pub others: Vec<HostId>,
    /// Time in milliseconds for which the relay waits for the remaining responses after the first acknowledgement.
    pub wait_ms: u32,
    /// Time at which the request was sent, by the sender's clock.
    pub sent: Micros,
    /// Encoded envelope of a merge, a Paxos step or a delivery of hints.
    pub request: Bytes,
}
