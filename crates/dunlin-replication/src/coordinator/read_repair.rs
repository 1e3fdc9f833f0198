//! Writing back what a read found missing.

use super::calls::Calls;
use super::get::Reading;
use super::spread::{Call, Heard};
use super::tracker::{Progress, Tally};
use crate::message::{Lent, MergeReason, MergeRequest};
use crate::quorum::{Mask, is_strong};
use bytes::Bytes;
use dunlin_transport::Lane;
use dunlin_types::{Durability, RecordBytes, ReplicaOutcome};

impl Reading<'_> {
    /// Sends the merged record to the replicas that answered with less. At strong levels, ends when as many
    /// replicas hold it as the level reads (`true`), or when that cannot be done in time (`false`);
    /// replicas that were not read stand in for ones that fail or are slow. The rest goes on by itself.
    pub(super) async fn repair(&mut self, merged: &RecordBytes) -> bool {
        let mut tally = self.target.tally();
        let holders = self.tracker.holders(merged);
        (0..self.target.replicas.hosts.len())
            .filter(|i| holders & 1 << i != 0)
            .for_each(|i| tally.add_success(i));
        let stale = self.tracker.stale(merged);
        let mut sent = stale | holders;
        let mut calls = Calls::new();
        let mut body = None;
        self.send_repairs(merged, stale, &mut body, &mut calls);
        let enough = !is_strong(self.target.level)
            || self.await_repairs(merged, &mut tally, &mut sent, &mut body, &mut calls).await;
        self.coordinator.let_end(calls);
        enough
    }

    async fn await_repairs(
        &mut self,
        record: &RecordBytes,
        tally: &mut Tally,
        sent: &mut Mask,
        body: &mut Option<Bytes>,
        calls: &mut Calls<Call>,
    ) -> bool {
        // Repairs are writes: what the table's reads usually take says nothing about them.
        let patience = self.core.config.speculative_after.min(self.core.left(self.deadline));
        let mut timer = self.core.runtime.sleep(patience);
        let mut patient = true;
        loop {
            match tally.progress() {
                Progress::Enough => return true,
                Progress::Impossible => return false,
                Progress::Pending => {}
            }
            let mut widen = false;
            tokio::select! {
                biased;
                answer = calls.next() => match answer {
                    Some((index, answer)) => {
                        let Heard { outcome, refusal, .. } = answer.read();
                        if let Some(refusal) = refusal {
                            self.note_refusal(index, &refusal);
                        }
                        if outcome == ReplicaOutcome::Ok {
                            tally.add_success(index);
                        } else {
                            self.outcomes[index] = Some(outcome);
                            tally.add_failure(index);
                            widen = true;
                        }
                    }
                    None => return false,
                },
                () = &mut timer => {
                    let left = self.core.left(self.deadline);
                    if left.is_zero() || !patient {
                        return false;
                    }
                    (patient, widen) = (false, true);
                    timer = self.core.runtime.sleep(left);
                }
            }
            if widen {
                let others = self.order().iter().fold(0, |mask: Mask, i| mask | 1 << i) & !*sent;
                *sent |= others;
                self.send_repairs(record, others, body, calls);
            }
        }
    }

    fn send_repairs(
        &self,
        record: &RecordBytes,
        targets: Mask,
        body: &mut Option<Bytes>,
        calls: &mut Calls<Call>,
    ) {
        for (index, &host) in
            self.target.replicas.hosts.iter().enumerate().filter(|(i, _)| targets & 1 << i != 0)
        {
            if host == self.core.me() {
                let at = self.target.address(self.key.as_bytes());
                let done = self.core.local.merge(at, record, Durability::Synced);
                calls.push(Call::own(index, done));
            } else if let Some(peer) = self.target.view.peers.get(&host) {
                let body = body.get_or_insert_with(|| self.repair_body(record)).clone();
                calls.push(Call::remote(
                    index,
                    self.core.transport.call(
                        peer.address,
                        Lane::Request,
                        body,
                        self.core.left(self.deadline),
                    ),
                ));
            }
        }
    }

    fn repair_body(&self, record: &RecordBytes) -> Bytes {
        let request = MergeRequest {
            at: self.target.address(self.key.clone()),
            record: record.clone(),
            durability: Durability::Synced,
            reason: MergeReason::Repair,
            identified: None,
        };
        Lent::Merge(&request).encode(self.core.me(), self.target.view.fence)
    }
}
