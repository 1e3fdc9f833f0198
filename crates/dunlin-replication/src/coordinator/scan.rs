//! Range scans: pages in (token, key) order, merged from as many replicas of each sub-range as the
//! consistency level requires. A scan does no read repair and reads under one ring layout only.

use super::calls::ReplicaCalls;
use super::errors::{ReplicaOutcomes, local_outcome, outcome_of};
use super::get::read_order;
use super::stale_layout::{LayoutRetry, RetryReasons};
use super::target::RequestTarget;
use super::tracker::QuorumProgress;
use super::{Coordinator, ScanRequest, read_at_any_error};
use crate::hot_keys::KeyAccess;
use crate::message::{Envelope, ReplicaRejection, ReplicaRequest, ReplicaResponse, ScanReplicaRequest};
use crate::store::{RecordPage, ScannedRecord, all_decodable};
use crate::view::{ReplicaSet, TableView, View};
use dunlin_transport::Lane;
use dunlin_types::runtime::BoxFuture;
use dunlin_types::{ClusterError, Consistency, HostId, Key, MonoTime, ReplicaOutcome, Token, TokenRange};
use smallvec::SmallVec;
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of sub-ranges scanned concurrently.
const SUB_RANGES_MAX: usize = 16;

/// Adjacent vnodes with the same replicas, scanned with one request per replica.
struct ScanSubRange {
    range: TokenRange,
    target: RequestTarget,
}

/// A replica's page, or the reason it returned none.
type ReplicaScanResult = Result<RecordPage, ReplicaScanError>;

struct ReplicaScanError(ReplicaOutcome, Option<ReplicaRejection>);

/// Failure to scan a sub-range: the client's error, and the replica rejections that a retry with a newer ring
/// layout or schema may resolve.
struct SubRangeFailure(Box<ClusterError>, RetryReasons);

/// State shared by all sub-ranges of one scan attempt.
struct ScanExecutor<'a> {
    coordinator: &'a Coordinator,
    view: Arc<View>,
    table: TableView,
    level: Consistency,
    deadline: MonoTime,
}

impl Coordinator {
    /// Reads one page of a token range, including tombstones. Records are merged key by key, so the caller must
    /// apply range tombstones. Cancel-safe.
    ///
    /// # Errors
    ///
    /// Fails if the level is ANY, the node has not joined a cluster, the table was dropped, or too few
    /// replicas of a sub-range are up or respond in time.
    pub async fn scan(&self, request: ScanRequest) -> Result<RecordPage, Box<ClusterError>> {
        if request.consistency == Consistency::Any {
            return Err(read_at_any_error());
        }
        let deadline = self.core.runtime.mono().after(request.timeout);
        let mut after = request.after;
        let mut page = RecordPage::default();
        let mut view = self.core.views.load();
        let mut start = after.as_ref().map_or(request.range.first, |a| a.0.max(request.range.first));
        let mut concurrency = 1;
        let limit = request.limit.max(1);
        let mut layout_retry = LayoutRetry::new(&self.core, deadline);
        loop {
            let table = self.table_view(&view, &request.table)?;
            let executor = ScanExecutor {
                coordinator: self,
                view: Arc::clone(&view),
                table,
                level: request.consistency,
                deadline,
            };
            let sub_ranges = executor.sub_ranges(start, request.range.last, concurrency);
            let pages =
                sub_ranges.iter().map(|s| executor.page(s, after.clone(), limit - page.entries.len()));
            let pages = futures::future::join_all(pages).await;
            // The local replica may have deleted ranges that it owned only in the layout that was read.
            if self.core.views.peek().fence.read != view.fence.read {
                view = self.core.views.load();
                continue;
            }
            let mut failed = None;
            // Results are consumed in ring order and discarded after the first failure, so that the page has
            // no holes.
            for (sub_range, result) in sub_ranges.iter().zip(pages) {
                let RecordPage { entries, more, resume } = match result {
                    Ok(reply) => reply,
                    Err(failure) => {
                        failed = Some(failure);
                        break;
                    }
                };
                page.entries.extend(entries);
                page.resume = resume;
                let last = sub_range.range.last;
                page.more = more || last < request.range.last;
                if more || page.entries.len() >= limit || !page.more {
                    if page.entries.len() > limit {
                        page.entries.truncate(limit);
                        (page.more, page.resume) = (true, None);
                    }
                    return Ok(page);
                }
                start = Token(last.0 + 1);
                after = None;
            }
            // The page is not full yet, so the range is sparse: scan more sub-ranges at once.
            concurrency = (concurrency * 2).min(SUB_RANGES_MAX);
            if let Some(SubRangeFailure(error, retry_reasons)) = failed {
                view = layout_retry.next(&view, &retry_reasons).await.ok_or(error)?;
            }
        }
    }
}

impl ScanExecutor<'_> {
    /// Returns up to `max` consecutive sub-ranges, from `start` to at most `last`.
    fn sub_ranges(&self, start: Token, last: Token, max: usize) -> Vec<ScanSubRange> {
        let mut sub_ranges: Vec<ScanSubRange> = Vec::new();
        let Some(layout) = self.view.read_layout() else { return sub_ranges };
        let mut at = start;
        loop {
            let end = layout.range_of(layout.vnode_of(at)).last.min(last);
            let replicas = self.view.read_replicas(&self.table, at);
            let full = sub_ranges.len() == max;
            match sub_ranges.last_mut().filter(|s| same_hosts(&s.target.replicas, &replicas)) {
                Some(sub_range) => sub_range.range.last = end,
                None if full => return sub_ranges,
                None => {
                    let (view, table) = (Arc::clone(&self.view), self.table.clone());
                    let target = RequestTarget::of_scan(view, table, at, self.level, replicas);
                    sub_ranges.push(ScanSubRange { range: TokenRange { first: at, last: end }, target });
                }
            }
            if end >= last {
                return sub_ranges;
            }
            at = Token(end.0 + 1);
        }
    }

    /// Reads one page of a sub-range at the scan's consistency level.
    async fn page(
        &self,
        sub_range: &ScanSubRange,
        after: Option<(Token, Key)>,
        limit: usize,
    ) -> Result<RecordPage, SubRangeFailure> {
        let ScanSubRange { range, target } = sub_range;
        let (core, replicas) = (self.coordinator.core(), &target.replicas);
        let mut tally = target.tally();
        let mut outcomes: ReplicaOutcomes = SmallVec::from_elem(None, replicas.hosts.len());
        let none = RetryReasons::default();
        target.check_reachable(core, None).map_err(|error| SubRangeFailure(error, none))?;
        let order = read_order(core, &self.view, replicas, core.runtime.mono());
        let chosen = tally.choose(order.iter().copied());
        let (mut spare, first): (Vec<usize>, Vec<usize>) =
            order.iter().copied().partition(|i| chosen & 1 << i == 0);
        // Reversed so that `pop` yields the most preferred spare replica.
        spare.reverse();
        let mut calls: ReplicaCalls<BoxFuture<'_, (usize, ReplicaScanResult)>> = ReplicaCalls::new();
        let request = self.request(*range, after, limit);
        // Check the deadline first: the local replica would respond even after it has passed.
        if !core.remaining(self.deadline).is_zero() {
            let query = |index: &usize| self.query_replica(replicas.hosts[*index], *index, request.clone());
            calls.extend(first.iter().map(query));
        }
        let mut timer = core.runtime.sleep(self.speculation_delay());
        let mut replies: Vec<(usize, RecordPage)> = Vec::new();
        let mut retry_reasons = RetryReasons::default();
        while tally.progress() == QuorumProgress::Pending {
            let mut another = false;
            tokio::select! {
                biased;
                response = calls.next() => match response {
                    Some((index, Ok(reply))) => {
                        tally.add_success(index);
                        replies.push((index, reply));
                    }
                    Some((index, Err(ReplicaScanError(outcome, rejection)))) => {
                        tally.add_failure(index);
                        outcomes[index] = Some(outcome);
                        if let Some(rejection) = rejection {
                            retry_reasons.record(&self.view, replicas.hosts[index], &rejection);
                        }
                        another = true;
                    }
                    None => break,
                },
                () = &mut timer => {
                    let left = core.remaining(self.deadline);
                    if left.is_zero() {
                        break;
                    }
                    timer = core.runtime.sleep(left);
                    another = true;
                }
            }
            if let (true, Some(index)) = (another, spare.last().copied()) {
                spare.pop();
                calls.push(self.query_replica(replicas.hosts[index], index, request.clone()));
            }
        }
        if tally.progress() == QuorumProgress::Enough {
            match merge_pages(replies, limit) {
                Ok(page) => return Ok(page),
                Err(index) => outcomes[index] = Some(ReplicaOutcome::Corrupt),
            }
        }
        Err(SubRangeFailure(target.failure(&tally, &outcomes).failed(KeyAccess::Read), retry_reasons))
    }

    /// Returns how long to wait before querying a spare replica; at most the time until the deadline.
    fn speculation_delay(&self) -> Duration {
        let core = self.coordinator.core();
        let delay = self.table.speculative_retry.scan_delay(core.config.speculative_after);
        delay.min(core.remaining(self.deadline))
    }

    fn request(&self, range: TokenRange, after: Option<(Token, Key)>, limit: usize) -> ScanReplicaRequest {
        ScanReplicaRequest {
            table: self.table.def.id,
            range,
            after,
            limit: u32::try_from(limit).unwrap_or(u32::MAX),
            bytes: self.coordinator.core().config.scan_page_bytes,
        }
    }

    fn query_replica(
        &self,
        host: HostId,
        index: usize,
        request: ScanReplicaRequest,
    ) -> BoxFuture<'_, (usize, ReplicaScanResult)> {
        let core = self.coordinator.core();
        Box::pin(async move {
            if host == core.me() {
                let page = core.local.scan(request).await;
                return (index, page.map_err(|error| ReplicaScanError(local_outcome(error), None)));
            }
            let Some(peer) = self.view.peers.get(&host) else {
                return (index, Err(ReplicaScanError(ReplicaOutcome::Unreachable, None)));
            };
            let body =
                Envelope { from: core.me(), fence: self.view.fence, request: ReplicaRequest::Scan(request) }
                    .encode();
            let response = match core.call(peer, Lane::Request, body, core.remaining(self.deadline)).await {
                Ok(ReplicaResponse::Rejected(rejection)) => {
                    Err(ReplicaScanError(outcome_of(&rejection), Some(rejection)))
                }
                Ok(response) => response
                    .into_page()
                    .filter(|page| all_decodable(&page.entries))
                    .ok_or(ReplicaScanError(ReplicaOutcome::Failed, None)),
                Err(error) => Err(ReplicaScanError(error.outcome(), None)),
            };
            (index, response)
        })
    }
}

fn same_hosts(left: &ReplicaSet, right: &ReplicaSet) -> bool {
    left.hosts.len() == right.hosts.len() && left.hosts.iter().all(|host| right.hosts.contains(host))
}

/// Merges the replicas' pages of one range. A truncated page says nothing about later keys, so the result
/// ends where the first truncated page ends. On an undecodable record, returns the index of its replica as
/// the error.
fn merge_pages(replies: Vec<(usize, RecordPage)>, limit: usize) -> Result<RecordPage, usize> {
    let boundary =
        replies.iter().filter(|(_, page)| page.more).filter_map(|(_, page)| page.last_position()).min();
    let is_past_boundary =
        |e: &ScannedRecord| boundary.as_ref().is_some_and(|end| (e.token, &e.key) > (end.0, &end.1));
    let of_page =
        |(index, page): (usize, RecordPage)| page.entries.into_iter().map(move |entry| (index, entry));
    let mut all: Vec<(usize, ScannedRecord)> = replies.into_iter().flat_map(of_page).collect();
    // Each page is already sorted, so this sort only merges them and leaves a single page unchanged.
    all.sort_by(|(_, a), (_, b)| (a.token, &a.key).cmp(&(b.token, &b.key)));
    let mut merged = RecordPage {
        entries: Vec::with_capacity(limit.min(all.len())),
        more: boundary.is_some(),
        resume: None,
    };
    for (index, entry) in all {
        if is_past_boundary(&entry) {
            break;
        }
        let same = |last: &&mut ScannedRecord| last.token == entry.token && last.key == entry.key;
        if let Some(last) = merged.entries.last_mut().filter(same) {
            last.record.join(&entry.record).map_err(|_| index)?;
        } else if merged.entries.len() == limit {
            return Ok(RecordPage { more: true, ..merged });
        } else {
            merged.entries.push(entry);
        }
    }
    if merged.last_position() < boundary {
        merged.resume = boundary;
    }
    Ok(merged)
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_types::record::LwwRecord;
    use dunlin_types::{Micros, Record, RecordBytes, RecordValue};

    fn entry(token: u64, written: u64) -> ScannedRecord {
        let value = RecordValue { written: Micros(written), expires: None, data: None };
        let record = Record::Latest(LwwRecord::new(HostId([0; 16]), value));
        ScannedRecord {
            token: Token(token),
            key: Key::new("k").unwrap(),
            record: RecordBytes::from_record(&record),
        }
    }

    fn check(replies: &[(&[u64], bool)], limit: usize, expected: &[u64], more: bool) {
        // Later replies carry newer records.
        let reply = |(index, (tokens, more)): (usize, &(&[u64], bool))| {
            let entries = tokens.iter().map(|token| entry(*token, index as u64)).collect();
            (index, RecordPage { entries, more: *more, resume: None })
        };
        for back in [false, true] {
            let mut replies: Vec<_> = replies.iter().enumerate().map(reply).collect();
            let newest = |token: u64| {
                let holds =
                    |(_, page): &&(usize, RecordPage)| page.entries.iter().any(|e| e.token.0 == token);
                replies.iter().rfind(holds).map_or(0, |(index, _)| *index as u64)
            };
            let expected: Vec<ScannedRecord> =
                expected.iter().map(|token| entry(*token, newest(*token))).collect();
            if back {
                replies.reverse();
            }
            assert_eq!(merge_pages(replies, limit), Ok(RecordPage { entries: expected, more, resume: None }));
        }
    }

    #[test]
    fn merged_page_ends_at_the_first_truncated_reply() {
        check(&[(&[1, 2, 3], false), (&[1, 3], false)], 10, &[1, 2, 3], false);
        check(&[(&[1, 2], true), (&[3, 4], true)], 2, &[1, 2], true);
        check(&[(&[1, 5], true), (&[2, 3, 4, 9], false)], 9, &[1, 2, 3, 4, 5], true);
        check(&[(&[], false), (&[7], false)], 1, &[7], false);
        check(&[(&[1, 2], false), (&[3, 4], false)], 3, &[1, 2, 3], true);
        check(&[(&[1, 2], false), (&[1, 2], false)], 2, &[1, 2], false);
    }

    #[test]
    fn merged_page_ends_where_a_replica_stopped_among_covered_rows() {
        let stopped = RecordPage { entries: vec![], more: true, resume: Some((Token(2), entry(2, 0).key)) };
        let stale = RecordPage { entries: vec![entry(1, 0), entry(3, 0)], more: false, resume: None };
        let expected = RecordPage { entries: vec![entry(1, 0)], ..stopped.clone() };
        assert_eq!(merge_pages(vec![(0, stopped), (1, stale)], 9), Ok(expected));
    }

    #[test]
    fn undecodable_record_fails_its_replica() {
        let mut bad = entry(1, 1);
        bad.record = RecordBytes::new(vec![3, 4].into());
        let page =
            |entry: &ScannedRecord| RecordPage { entries: vec![entry.clone()], more: false, resume: None };
        assert_eq!(merge_pages(vec![(0, page(&entry(1, 2))), (2, page(&bad))], 9), Err(2));
    }
}
