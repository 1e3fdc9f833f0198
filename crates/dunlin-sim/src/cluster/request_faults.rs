//! Faults of single internode requests. Those of machines and links rarely begin between two rounds of a statement,
//! and rarely give consecutive rounds different quorums.

use super::SimCluster;
use bytes::Bytes;
use dunlin_replication::message::hints::HintsPurpose;
use dunlin_replication::message::{Envelope, ReplicaRejection, ReplicaRequest, ReplicaResponse};
use dunlin_types::time::{MILLISECOND, Nanos};

/// Maximum delay of a request.
const DELAY_MAX: Nanos = 400 * MILLISECOND;

impl SimCluster {
    /// Sometimes delays a request to a machine, or returns a rejection to send instead. This affects Paxos in a run with
    /// conditional statements, and otherwise polls, index reads and writes in a short run.
    pub(super) async fn disturb_request(&self, machine: u32, body: &Bytes) -> Option<Bytes> {
        let paxos = self.options.conditions.map(|table| table.request_fault_percent);
        let percent = paxos.or(self.options.focus.map(|focus| focus.request_fault_percent))?;
        let below = |bound| self.world.random(self.host(machine)) % bound;
        if self.options.faults == 0 || self.is_healed() {
            return None;
        }
        // Hints would otherwise repair most rows before an index query finds that their replicas differ.
        if self.options.indexes.is_some() && percent > 0 && delivers_hints(body) {
            return Some(rejection());
        }
        if below(100) >= percent {
            return None;
        }
        let [delayed, rejected] = match Envelope::decode(body).ok()?.request {
            ReplicaRequest::Paxos(_) | ReplicaRequest::Propose(_) => {
                ["Paxos request delayed", "Paxos request rejected"]
            }
            ReplicaRequest::Watch(_) => ["watch request delayed", "watch request rejected"],
            ReplicaRequest::IndexStep(_) => ["index request delayed", "index request rejected"],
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
        Some(rejection())
    }
}

fn delivers_hints(body: &Bytes) -> bool {
    let request = Envelope::decode(body).map(|envelope| envelope.request);
    matches!(request, Ok(ReplicaRequest::Hints(hints)) if hints.purpose == HintsPurpose::Deliver)
}

fn rejection() -> Bytes {
    ReplicaResponse::Rejected(ReplicaRejection::Failed("simulated fault".into())).encode()
}
