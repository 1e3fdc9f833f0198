//! Read repair: writes the merged record back to stale replicas.

use super::get::ReadExecutor;
use crate::message::{MergeReason, MergeRequest, RequestRef};
use crate::quorum::calls::ReplicaCalls;
use crate::quorum::levels::{Mask, is_strong};
use crate::quorum::tracker::{QuorumProgress, QuorumTally};
use crate::write::write_call::{WriteCall, WriteResponseSummary};
use bytes::Bytes;
use dunlin_transport::Lane;
use dunlin_types::{Durability, RecordBytes, ReplicaOutcome};

impl ReadExecutor<'_> {
    /// Sends the replicas that returned stale data what they are `missing` of the merged record.
    ///
    /// At monotonic levels such as QUORUM, returns `true` once as many replicas store it as the level reads,
    /// or `false` if that is not achieved in time. Replicas that were not read replace those that fail or are
    /// slow. Remaining repairs finish in the background.
    pub(crate) async fn repair(&mut self, merged: &RecordBytes, missing: &[(usize, RecordBytes)]) -> bool {
        let mut tally = self.target.tally();
        let mut sent = self.tracker.tally().done();
        let holders = missing.iter().fold(sent, |mask, (index, _)| mask & !(1 << index));
        (0..self.target.replicas.hosts.len())
            .filter(|i| holders & 1 << i != 0)
            .for_each(|i| tally.add_success(i));
        let mut calls = ReplicaCalls::new();
        self.send_repairs(missing.iter().map(|(index, part)| (*index, part)), &mut calls);
        let enough = !is_strong(self.target.level)
            || self.await_repairs(merged, &mut tally, &mut sent, &mut calls).await;
        self.coordinator.finish_in_background(calls);
        enough
    }

    async fn await_repairs(
        &mut self,
        record: &RecordBytes,
        tally: &mut QuorumTally,
        sent: &mut Mask,
        calls: &mut ReplicaCalls<WriteCall>,
    ) -> bool {
        // Repairs are writes, so the table's read latency percentile does not apply.
        let delay = self.core.config.speculative_after.min(self.core.remaining(self.deadline));
        let mut timer = self.core.runtime.sleep(delay);
        let mut first_wait = true;
        loop {
            match tally.progress() {
                QuorumProgress::Enough => return true,
                QuorumProgress::Impossible => return false,
                QuorumProgress::Pending => {}
            }
            let mut widen = false;
            tokio::select! {
                biased;
                response = calls.next() => match response {
                    Some((index, response)) => {
                        let WriteResponseSummary { outcome, rejection, .. } = response.summarize();
                        if let Some(rejection) = rejection {
                            self.record_rejection(index, &rejection);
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
                    let left = self.core.remaining(self.deadline);
                    if left.is_zero() || !first_wait {
                        return false;
                    }
                    (first_wait, widen) = (false, true);
                    timer = self.core.runtime.sleep(left);
                }
            }
            // After a failure or a delay, send the record to all remaining live replicas: any of them can
            // complete the quorum.
            if widen {
                let others = self.order().iter().fold(0, |mask: Mask, i| mask | 1 << i) & !*sent;
                *sent |= others;
                if others != 0
                    && let Some(whole) = record.missing_from(None)
                {
                    let indexes = (0..self.target.replicas.hosts.len()).filter(|i| others & 1 << i != 0);
                    self.send_repairs(indexes.map(|index| (index, &whole)), calls);
                }
            }
        }
    }

    fn send_repairs<'a>(
        &self,
        repairs: impl Iterator<Item = (usize, &'a RecordBytes)>,
        calls: &mut ReplicaCalls<WriteCall>,
    ) {
        // Stale replicas mostly lack the same, which is then encoded once.
        let mut encoded: Option<(&RecordBytes, Bytes)> = None;
        for (index, record) in repairs {
            let host = self.target.replicas.hosts[index];
            if host == self.core.me() {
                let at = self.target.address(self.key.as_bytes());
                let done = self.core.local.merge(at, record, Durability::Synced);
                calls.push(WriteCall::local(index, done));
            } else if let Some(peer) = self.target.view.peers.get(&host) {
                encoded.take_if(|(previous, _)| *previous != record);
                let body = encoded.get_or_insert_with(|| (record, self.repair_body(record))).1.clone();
                calls.push(WriteCall::remote(
                    index,
                    self.core.transport.call(
                        peer.address,
                        Lane::Request,
                        body,
                        self.core.remaining(self.deadline),
                    ),
                ));
            }
        }
    }

    fn repair_body(&self, record: &RecordBytes) -> Bytes {
        let request = MergeRequest {
            at: self.target.address(self.key.clone()),
            record: record.clone(),
            // Always fsynced: a crash must not undo a value that a read has already returned.
            durability: Durability::Synced,
            reason: MergeReason::Repair,
            idempotent: None,
        };
        RequestRef::Merge(&request).encode(self.core.me(), self.target.view.fence)
    }
}
