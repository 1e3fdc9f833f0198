//! Faults of single Paxos requests. Those of machines and links rarely begin between two rounds of a statement, and
//! rarely give consecutive rounds different quorums.

use super::SimCluster;
use crate::executor::{MILLISECOND, Nanos};
use bytes::Bytes;
use dunlin_replication::message::{Envelope, ReplicaRejection, ReplicaRequest, ReplicaResponse};

/// Maximum delay of a request.
const DELAY_MAX: Nanos = 400 * MILLISECOND;

impl SimCluster {
    /// Sometimes delays a request to a machine's acceptor or proposer, or returns a rejection to send instead.
    pub(super) async fn disturb_paxos_request(&self, machine: u32, body: &Bytes) -> Option<Bytes> {
        let percent = self.options.conditions?.request_fault_percent;
        let below = |bound| self.world.random(self.host(machine)) % bound;
        if self.options.faults == 0 || self.is_healed() || below(100) >= percent {
            return None;
        }
        match Envelope::decode(body).ok()?.request {
            ReplicaRequest::Paxos(_) | ReplicaRequest::Propose(_) if below(4) == 0 => {
                self.world.trace_event("Paxos request delayed", &[]);
                self.world.sleep(below(DELAY_MAX) >> below(6)).await;
                None
            }
            ReplicaRequest::Paxos(_) | ReplicaRequest::Propose(_) => {
                self.world.trace_event("Paxos request rejected", &[]);
                Some(ReplicaResponse::Rejected(ReplicaRejection::Failed("simulated fault".into())).encode())
            }
            _ => None,
        }
    }
}
