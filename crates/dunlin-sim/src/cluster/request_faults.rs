//! Faults of single internode requests. Those of machines and links rarely begin between two rounds of a statement,
//! and rarely give consecutive rounds different quorums.

use super::SimCluster;
use crate::executor::{MILLISECOND, Nanos};
use bytes::Bytes;
use dunlin_replication::message::{Envelope, ReplicaRejection, ReplicaRequest, ReplicaResponse};

/// Maximum delay of a request.
const DELAY_MAX: Nanos = 400 * MILLISECOND;

impl SimCluster {
    /// Sometimes delays a request to a machine, or returns a rejection to send instead. This affects Paxos in a run with
    /// conditional statements, and otherwise polls and writes in a run with watchers.
    pub(super) async fn disturb_request(&self, machine: u32, body: &Bytes) -> Option<Bytes> {
        let paxos = self.options.conditions.map(|table| table.request_fault_percent);
        let percent = paxos.or(self.options.watchers.map(|watchers| watchers.request_fault_percent))?;
        let below = |bound| self.world.random(self.host(machine)) % bound;
        if self.options.faults == 0 || self.is_healed() || below(100) >= percent {
            return None;
        }
        let [delayed, rejected] = match Envelope::decode(body).ok()?.request {
            ReplicaRequest::Paxos(_) | ReplicaRequest::Propose(_) => {
                ["Paxos request delayed", "Paxos request rejected"]
            }
            ReplicaRequest::Watch(_) => ["watch request delayed", "watch request rejected"],
            ReplicaRequest::Merge(_) if paxos.is_none() => {
                ["replica write delayed", "replica write rejected"]
            }
            _ => return None,
        };
        if below(4) == 0 {
            self.world.trace_event(delayed, &[]);
            self.world.sleep(below(DELAY_MAX) >> below(6)).await;
            return None;
        }
        self.world.trace_event(rejected, &[]);
        Some(ReplicaResponse::Rejected(ReplicaRejection::Failed("simulated fault".into())).encode())
    }
}
