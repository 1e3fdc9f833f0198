//! Scans: pages in (token, key) order, merged from as many replicas of each stretch of the ring as
//! the level needs. A scan merges what it sees but repairs nothing, and reads under one layout only.

use super::calls::Calls;
use super::errors::{Outcomes, outcome_here, outcome_of};
use super::get::read_order;
use super::overtaken::{Course, Overtaken};
use super::target::Target;
use super::tracker::Progress;
use super::{Coordinator, ScanPage, ScanRequest, any_is_for_writes};
use crate::message::{Envelope, Refusal, Request, Response, ScanReplicaRequest};
use crate::samples::Asked;
use crate::store::{Entry, Scanned, are_records};
use crate::view::{ReplicaSet, TableView, View};
use dunlin_transport::Lane;
use dunlin_types::runtime::BoxFuture;
use dunlin_types::{ClusterError, Consistency, HostId, Key, Mono, ReplicaOutcome, Token, TokenRange};
use smallvec::SmallVec;
use std::sync::Arc;

/// Stretches of the ring that are read at once.
const STRETCHES_MAX: usize = 16;

/// Neighbouring vnodes with the same replicas.
struct Stretch {
    range: TokenRange,
    target: Target,
}

/// What a replica said: its page, or why not.
type Answer = Result<Scanned, Refused>;

struct Refused(ReplicaOutcome, Option<Refusal>);

/// A stretch that could not be read, with what another view may mend.
struct Failure(Box<ClusterError>, Overtaken);

/// What all stretches of one scan share.
struct Scanning<'a> {
    coordinator: &'a Coordinator,
    view: Arc<View>,
    table: TableView,
    level: Consistency,
    deadline: Mono,
}

impl Coordinator {
    /// Reads a page of a range. Safe to drop.
    pub async fn scan(&self, request: ScanRequest) -> Result<ScanPage, Box<ClusterError>> {
        if request.consistency == Consistency::Any {
            return Err(any_is_for_writes());
        }
        let deadline = self.core.runtime.mono().after(request.timeout);
        let mut after = request.after;
        let mut page = ScanPage::default();
        let mut view = self.core.views.load();
        let mut start = after.as_ref().map_or(request.range.first, |a| a.0.max(request.range.first));
        let mut at_once = 1;
        let limit = request.limit.max(1);
        let mut course = Course::new(&self.core, deadline);
        loop {
            let table = self.table_view(&view, &request.table)?;
            let scanning = Scanning {
                coordinator: self,
                view: Arc::clone(&view),
                table,
                level: request.consistency,
                deadline,
            };
            let stretches = scanning.stretches(start, request.range.last, at_once);
            let pages = stretches.iter().map(|s| scanning.page(s, after.clone(), limit - page.entries.len()));
            let mut failed = None;
            for (stretch, result) in stretches.iter().zip(futures::future::join_all(pages).await) {
                let Scanned { entries, more } = match result {
                    Ok(reply) => reply,
                    Err(failure) => {
                        failed = Some(failure);
                        break;
                    }
                };
                page.entries.extend(entries);
                let last = stretch.range.last;
                page.more = more || last < request.range.last;
                if more || page.entries.len() >= limit || !page.more {
                    if page.entries.len() > limit {
                        page.entries.truncate(limit);
                        page.more = true;
                    }
                    return Ok(page);
                }
                start = Token(last.0 + 1);
                after = None;
            }
            at_once = (at_once * 2).min(STRETCHES_MAX);
            if let Some(Failure(error, overtaken)) = failed {
                view = course.next(&view, &overtaken).await.ok_or(error)?;
            }
        }
    }
}

impl Scanning<'_> {
    /// The next stretches from a token on.
    fn stretches(&self, start: Token, last: Token, max: usize) -> Vec<Stretch> {
        let mut stretches: Vec<Stretch> = Vec::new();
        let Some(layout) = self.view.read_layout() else { return stretches };
        let mut at = start;
        loop {
            let end = layout.range_of(layout.vnode_of(at)).last.min(last);
            let replicas = self.view.read_replicas(&self.table, at);
            let full = stretches.len() == max;
            match stretches.last_mut().filter(|s| same_hosts(&s.target.replicas, &replicas)) {
                Some(stretch) => stretch.range.last = end,
                None if full => return stretches,
                None => {
                    let (view, table) = (Arc::clone(&self.view), self.table.clone());
                    let target = Target::of_scan(view, table, at, self.level, replicas);
                    stretches.push(Stretch { range: TokenRange { first: at, last: end }, target });
                }
            }
            if end >= last {
                return stretches;
            }
            at = Token(end.0 + 1);
        }
    }

    /// A page of one stretch.
    async fn page(
        &self,
        stretch: &Stretch,
        after: Option<(Token, Key)>,
        limit: usize,
    ) -> Result<Scanned, Failure> {
        let Stretch { range, target } = stretch;
        let (core, replicas) = (self.coordinator.core(), &target.replicas);
        let mut tally = target.tally();
        let mut outcomes: Outcomes = SmallVec::from_elem(None, replicas.hosts.len());
        let none = Overtaken::default();
        target.check_reachable(core, None).map_err(|error| Failure(error, none))?;
        let order = read_order(core, &self.view, replicas, core.runtime.mono());
        let chosen = tally.choose(order.iter().copied());
        let (mut spare, first): (Vec<usize>, Vec<usize>) =
            order.iter().copied().partition(|i| chosen & 1 << i == 0);
        spare.reverse();
        let mut calls: Calls<BoxFuture<'_, (usize, Answer)>> = Calls::new();
        let request = self.request(*range, after, limit);
        // The own copy would answer though the time is up.
        if !core.left(self.deadline).is_zero() {
            let ask = |index: &usize| self.ask(replicas.hosts[*index], *index, request.clone());
            calls.extend(first.iter().map(ask));
        }
        let mut timer = core.runtime.sleep(
            self.table.patience.wait_for_page(core.config.speculative_after).min(core.left(self.deadline)),
        );
        let mut replies: Vec<(usize, Scanned)> = Vec::new();
        let mut overtaken = Overtaken::default();
        while tally.progress() == Progress::Pending {
            let mut another = false;
            tokio::select! {
                biased;
                answer = calls.next() => match answer {
                    Some((index, Ok(reply))) => {
                        tally.add_success(index);
                        replies.push((index, reply));
                    }
                    Some((index, Err(Refused(outcome, refusal)))) => {
                        tally.add_failure(index);
                        outcomes[index] = Some(outcome);
                        if let Some(refusal) = refusal {
                            overtaken.note(&self.view, replicas.hosts[index], &refusal);
                        }
                        another = true;
                    }
                    None => break,
                },
                () = &mut timer => {
                    let left = core.left(self.deadline);
                    if left.is_zero() {
                        break;
                    }
                    timer = core.runtime.sleep(left);
                    another = true;
                }
            }
            if let (true, Some(index)) = (another, spare.last().copied()) {
                spare.pop();
                calls.push(self.ask(replicas.hosts[index], index, request.clone()));
            }
        }
        if tally.progress() == Progress::Enough {
            match merge_pages(replies, limit) {
                Ok(page) => return Ok(page),
                Err(index) => outcomes[index] = Some(ReplicaOutcome::Damaged),
            }
        }
        Err(Failure(target.fell_short(&tally, &outcomes).failed(Asked::Read), overtaken))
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

    fn ask(&self, host: HostId, index: usize, request: ScanReplicaRequest) -> BoxFuture<'_, (usize, Answer)> {
        let core = self.coordinator.core();
        Box::pin(async move {
            if host == core.me() {
                let page = core.local.scan(request).await;
                return (index, page.map_err(|error| Refused(outcome_here(error), None)));
            }
            let Some(peer) = self.view.peers.get(&host) else {
                return (index, Err(Refused(ReplicaOutcome::Unreachable, None)));
            };
            let body = Envelope { from: core.me(), fence: self.view.fence, request: Request::Scan(request) }
                .encode();
            let answer = match core.call(peer, Lane::Request, body, core.left(self.deadline)).await {
                Ok(Response::Entries { entries, truncated: more }) if are_records(&entries) => {
                    Ok(Scanned { entries, more })
                }
                Ok(Response::Refused(refusal)) => Err(Refused(outcome_of(&refusal), Some(refusal))),
                Ok(_) => Err(Refused(ReplicaOutcome::Failed, None)),
                Err(error) => Err(Refused(error.outcome(), None)),
            };
            (index, answer)
        })
    }
}

fn same_hosts(left: &ReplicaSet, right: &ReplicaSet) -> bool {
    left.hosts.len() == right.hosts.len() && left.hosts.iter().all(|host| right.hosts.contains(host))
}

/// Joins replicas' pages of one range. A page that may go on says nothing of what lies past its end,
/// so the joint page ends at the first such end. Error: the replica whose copy of something is no record.
fn merge_pages(replies: Vec<(usize, Scanned)>, limit: usize) -> Result<Scanned, usize> {
    let place = |entry: &Entry| (entry.token, entry.key.clone());
    let ends = replies.iter().filter(|(_, page)| page.more).filter_map(|(_, page)| page.entries.last());
    let boundary = ends.map(place).min();
    let is_behind = |e: &Entry| boundary.as_ref().is_some_and(|end| (e.token, &e.key) > (end.0, &end.1));
    let of_page = |(index, page): (usize, Scanned)| page.entries.into_iter().map(move |entry| (index, entry));
    let mut all: Vec<(usize, Entry)> = replies.into_iter().flat_map(of_page).collect();
    // Each page is in order: this only joins them, and leaves a single one as it is.
    all.sort_by(|(_, a), (_, b)| (a.token, &a.key).cmp(&(b.token, &b.key)));
    let mut merged = Scanned { entries: Vec::with_capacity(limit.min(all.len())), more: boundary.is_some() };
    for (index, entry) in all {
        if is_behind(&entry) {
            break;
        }
        let same = |last: &&mut Entry| last.token == entry.token && last.key == entry.key;
        if let Some(last) = merged.entries.last_mut().filter(same) {
            last.record.join(&entry.record).map_err(|_| index)?;
        } else if merged.entries.len() == limit {
            merged.more = true;
            break;
        } else {
            merged.entries.push(entry);
        }
    }
    Ok(merged)
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_types::record::Latest;
    use dunlin_types::{Micros, Record, RecordBytes, Value};

    fn entry(token: u64, written: u64) -> Entry {
        let value = Value { written: Micros(written), expires: None, data: None };
        let record = Record::Latest(Latest::new(HostId([0; 16]), value));
        Entry { token: Token(token), key: Key::new("k").unwrap(), record: RecordBytes::of(&record) }
    }

    fn check(replies: &[(&[u64], bool)], limit: usize, expected: &[u64], more: bool) {
        // The later a reply, the newer its copies.
        let reply = |(index, (tokens, more)): (usize, &(&[u64], bool))| {
            let entries = tokens.iter().map(|token| entry(*token, index as u64)).collect();
            (index, Scanned { entries, more: *more })
        };
        for back in [false, true] {
            let mut replies: Vec<_> = replies.iter().enumerate().map(reply).collect();
            let newest = |token: u64| {
                let holds = |(_, page): &&(usize, Scanned)| page.entries.iter().any(|e| e.token.0 == token);
                replies.iter().rfind(holds).map_or(0, |(index, _)| *index as u64)
            };
            let expected: Vec<Entry> = expected.iter().map(|token| entry(*token, newest(*token))).collect();
            if back {
                replies.reverse();
            }
            assert_eq!(merge_pages(replies, limit), Ok(Scanned { entries: expected, more }));
        }
    }

    #[test]
    fn a_page_ends_where_the_first_truncated_reply_ends() {
        check(&[(&[1, 2, 3], false), (&[1, 3], false)], 10, &[1, 2, 3], false);
        check(&[(&[1, 2], true), (&[3, 4], true)], 2, &[1, 2], true);
        check(&[(&[1, 5], true), (&[2, 3, 4, 9], false)], 9, &[1, 2, 3, 4, 5], true);
        check(&[(&[], false), (&[7], false)], 1, &[7], false);
        check(&[(&[1, 2], false), (&[3, 4], false)], 3, &[1, 2, 3], true);
        check(&[(&[1, 2], false), (&[1, 2], false)], 2, &[1, 2], false);
    }

    #[test]
    fn a_copy_that_is_no_record_is_its_replicas_failure() {
        let mut bad = entry(1, 1);
        bad.record = RecordBytes::new(vec![3, 4].into());
        let page = |entry: &Entry| Scanned { entries: vec![entry.clone()], more: false };
        assert_eq!(merge_pages(vec![(0, page(&entry(1, 2))), (2, page(&bad))], 9), Err(2));
    }
}
