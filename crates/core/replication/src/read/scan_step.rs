//! One step of a scan: a call to each node that is needed for its parts, and the comparison of their digests.

use super::scan_calls::{ScanAssignment, StepCall, gather};
use super::scan_merge::PartMerge;
use crate::coordinator::Coordinator;
use crate::quorum::failure::Failure;
use crate::quorum::target::RequestTarget;
use dunlin_peers::core::count;
use dunlin_peers::message::ScanReplicaRequest;
use dunlin_peers::message::scan::{
    ScanBatch, ScanFilter, ScanPart, ScanPartReply, ScanSource, ScanStepRequest,
};
use dunlin_types::{MonoTime, Token};
use futures::future::join_all;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Maximum number of parts that a step merges. It does so concurrently, and ends before the next part that differs.
const MERGES_MAX: usize = 16;

/// One attempt of a step.
#[derive(Clone, Copy)]
pub(super) struct StepExecutor<'a> {
    pub coordinator: &'a Coordinator,
    /// Replicas of the parts, all of one table and view; not empty.
    pub targets: &'a [RequestTarget],
    /// Consecutive parts, each with its position in `targets`.
    pub parts: &'a [(ScanPart, usize)],
    pub source: &'a ScanSource,
    pub filter: Option<&'a Arc<ScanFilter>>,
    /// Number of records after which the step ends.
    pub records: u32,
    pub deadline: MonoTime,
}

/// Result of comparing the replicas of a step.
pub(super) struct ComparedParts {
    /// The position of each part that has records, in ring order, with its result unless its replicas differ.
    pub found: Vec<(usize, Option<ScanBatch>)>,
    /// First token that not all replicas have read; `None` if that is beyond the ring.
    next: Option<Token>,
}

impl StepExecutor<'_> {
    /// Returns the records from the start of the first part, without holes. Unless their `more` is set, they are complete
    /// up to the token that is also returned, or to the end of the ring.
    pub async fn read(self) -> Result<(ScanBatch, Option<Token>), Box<Failure>> {
        let ComparedParts { found, next } = self.compare().await?;
        let differing: Vec<usize> =
            found.iter().filter(|(_, agreed)| agreed.is_none()).map(|(at, _)| *at).take(MERGES_MAX).collect();
        let merges: Vec<_> = differing.iter().map(|at| self.merge(*at, differing.len())).collect();
        let mut merged = join_all(merges).await.into_iter();

        let mut batch = ScanBatch::default();
        let mut bytes = 0;
        for (at, agreed) in found {
            let range = self.parts[at].0.range;
            let Some(result) = agreed.map(Ok).or_else(|| merged.next()).transpose()? else {
                return Ok((batch, Some(range.first)));
            };
            bytes += result.bytes();
            batch.append(result);
            if batch.more || batch.examined >= self.records || bytes > self.part_bytes() as usize {
                return Ok((batch, successor(range.last)));
            }
        }
        Ok((batch, next))
    }

    /// Has one replica of each part return its result, and as many others as the level requires their digests.
    pub async fn compare(self) -> Result<ComparedParts, Box<Failure>> {
        let core = self.coordinator.core();
        let end = self.parts.last().and_then(|(part, _)| successor(part.range.last));
        if core.runtime.buggify("scan_unfiltered") {
            return Ok(ComparedParts {
                found: (0..self.parts.len()).map(|at| (at, None)).collect(),
                next: end,
            });
        }

        let records_max = if core.runtime.buggify("scan_short_step") { 3 } else { u32::MAX };
        let is_compared = !self.targets.iter().all(needs_any_one_replica);
        let call = |assignment: &ScanAssignment| self.call(assignment, records_max, is_compared);
        let size = self.records.div_ceil(ScanStepRequest::RECORDS_MAX);
        let replies = gather(core, self.targets, self.deadline, size, call).await?;
        let next = replies.iter().filter_map(|(_, _, reply)| reply.unread).chain(end).min();

        // A replica does not list a part without records, so its silence shows only in the number that were asked.
        let mut asked = vec![0; self.targets.len()];
        let mut listed = BTreeMap::<Token, Vec<ScanPartReply>>::new();
        for (_, targets, reply) in replies {
            for target in targets {
                asked[target] += 1;
            }
            for part in reply.parts {
                listed.entry(part.first).or_default().push(part);
            }
        }

        let mut found = Vec::with_capacity(listed.len());
        for (at, (ScanPart { range, .. }, target)) in self.parts.iter().enumerate() {
            let is_read = next.is_none_or(|next| range.first < next);
            let Some(copies) = listed.remove(&range.first).filter(|_| is_read) else { continue };
            // Invariant F1: one replica's filter result is used only if all that were read have the same records.
            if copies.len() == asked[*target] && copies.iter().all(|copy| copy.digest == copies[0].digest) {
                found.push((at, copies.into_iter().find_map(|copy| copy.batch)));
            } else {
                count(&core.stats.scan_digest_mismatches);
                core.runtime.event("scan_digest_mismatch", range.first.0, 0);
                found.push((at, None));
            }
        }
        Ok(ComparedParts { found, next })
    }

    fn call(
        self,
        assignment: &ScanAssignment,
        records_max: u32,
        is_compared: bool,
    ) -> StepCall<ScanStepRequest> {
        let mut with_data = vec![None; self.targets.len()];
        for target in &assignment.targets {
            with_data[*target] = Some(false);
        }
        for target in &assignment.with_data {
            with_data[*target] = Some(true);
        }
        let parts = self.parts.iter().filter_map(|&(ScanPart { range, records, .. }, target)| {
            Some(ScanPart { range, records: records.min(records_max), with_data: with_data[target]? })
        });

        let table = Arc::clone(&self.targets[0].table.def);
        let request = ScanStepRequest {
            table: table.id,
            source: self.source.clone(),
            parts: parts.collect(),
            records: self.records,
            bytes: self.part_bytes(),
            filter: self.filter.cloned(),
            is_compared,
        };
        StepCall { table, request }
    }

    /// Merges the start of the part at position `at`, which is one of `merges` that share the bytes of one part.
    async fn merge(self, at: usize, merges: usize) -> Result<ScanBatch, Box<Failure>> {
        let (ScanPart { range, records, .. }, target) = self.parts[at];
        let target = &self.targets[target];
        let after = match self.source {
            ScanSource::Tokens { after, .. } => after.clone(),
            ScanSource::Partition { .. } => None,
        };
        let bytes = self.part_bytes() / u32::try_from(merges).unwrap_or(u32::MAX);
        let page = ScanReplicaRequest { table: target.table_id(), range, after, limit: records, bytes };
        PartMerge::new(self.coordinator, target, self.deadline).merge(page).await
    }

    fn part_bytes(self) -> u32 {
        self.coordinator.core().node.config.scan_page_bytes.min(ScanStepRequest::BYTES_MAX)
    }
}

/// Returns whether the reply of whichever replica may be called meets the level alone.
fn needs_any_one_replica(target: &RequestTarget) -> bool {
    matches!(&target.needs[..], [need] if need.required == 1 && need.members == target.readable())
}

fn successor(token: Token) -> Option<Token> {
    token.0.checked_add(1).map(Token)
}
