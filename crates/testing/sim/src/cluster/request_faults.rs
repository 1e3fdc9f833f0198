//! Faults of single internode requests. Those of machines and links rarely begin between two rounds of a statement,
//! and rarely give consecutive rounds different quorums.

use super::SimCluster;
use crate::bug::Bug;
use bytes::Bytes;
use dunlin_peers::message::hints::HintsPurpose;
use dunlin_peers::message::stream::StreamResponse;
use dunlin_peers::message::{Envelope, MergeReason, ReplicaRejection, ReplicaRequest, ReplicaResponse};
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
        // Hints would otherwise repair most rows before an index query, or a read after a poll, finds that their
        // replicas differ.
        let needs_stale_replicas =
            self.options.indexes.is_some() || self.options.focus.is_some_and(|focus| focus.withholds_hints);
        // The reset of a cluster that was formed ahead waits for all hints.
        if needs_stale_replicas && percent > 0 && !self.options.is_born_ahead && delivers_hints(body) {
            return Some(rejection());
        }
        // This bug shows only if two replicas lack different writes to a row, and most reads would repair the first.
        if self.options.planted == Some(Bug::AllPredicatesAtReplica) && is_read_repair(body) {
            return Some(rejection());
        }
        if below(100) >= percent {
            return None;
        }
        let [delayed, rejected] = match Envelope::decode(body).ok()?.request {
            ReplicaRequest::Paxos(_) | ReplicaRequest::PaxosClose(_) | ReplicaRequest::Propose(_) => {
                ["Paxos request delayed", "Paxos request rejected"]
            }
            ReplicaRequest::Watch(_) => ["watch request delayed", "watch request rejected"],
            ReplicaRequest::IndexStep(_) => ["index request delayed", "index request rejected"],
            ReplicaRequest::Merge(_) | ReplicaRequest::Relay(_) if paxos.is_none() => {
                ["replica write delayed", "replica write rejected"]
            }
            ReplicaRequest::Claim(_) | ReplicaRequest::Offer(_) if paxos.is_none() => {
                ["claim or offer delayed", "claim or offer rejected"]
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

    /// Sometimes replaces a page of blocks by a rejection, or flips one of its bits. The receiver then ingests what it
    /// has and pauses, so that even a small table arrives in several files, between which a node can fail.
    pub(super) fn disturb_blocks(&self, machine: u32, response: Bytes) -> Bytes {
        let Ok(ReplicaResponse::Stream(mut reply)) = ReplicaResponse::decode(&response) else {
            return response;
        };
        let StreamResponse::Blocks(page) = &mut *reply else { return response };
        let below = |bound: usize| self.world.random(self.host(machine)) as usize % bound;
        match below(24) {
            0 | 1 => {
                self.world.trace_event("page of blocks rejected", &[]);
                rejection()
            }
            2 if !page.blocks.is_empty() => {
                self.world.trace_event("page of blocks corrupted", &[]);
                let mut blocks = page.blocks.to_vec();
                blocks[below(page.blocks.len())] ^= 1 << below(8);
                page.blocks = blocks.into();
                ReplicaResponse::Stream(reply).encode()
            }
            _ => response,
        }
    }
}

fn delivers_hints(body: &Bytes) -> bool {
    match Envelope::decode(body).map(|envelope| envelope.request) {
        Ok(ReplicaRequest::Hints(hints)) => hints.purpose == HintsPurpose::Deliver,
        Ok(ReplicaRequest::Relay(relay)) => delivers_hints(&relay.request),
        _ => false,
    }
}

fn is_read_repair(body: &Bytes) -> bool {
    let request = Envelope::decode(body).map(|envelope| envelope.request);
    matches!(request, Ok(ReplicaRequest::Merge(merge)) if merge.reason == MergeReason::Repair)
}

fn rejection() -> Bytes {
    ReplicaResponse::Rejected(ReplicaRejection::Failed("simulated fault".into())).encode()
}
