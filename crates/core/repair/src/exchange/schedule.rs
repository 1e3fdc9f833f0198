//! Repair scheduling: decides which ranges to repair with which peers, and when.

use super::initiator::{RangeRepairResult, RepairError};
use super::repairer::{Divergence, ExchangeParams, PairOutcome, Repairer};
use dunlin_peers::message::ReplicaRejection;
use dunlin_peers::message::repair::{ENDED_MAX, RepairPurpose};
use dunlin_peers::view::{TableView, View};
use dunlin_ranges::purge::OwnedVnode;
use dunlin_types::{HostId, TableId, TokenRange};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Maximum time that the scheduler sleeps when there is nothing to repair.
const IDLE: Duration = Duration::from_secs(5);

/// Number of attempts to reach a peer that is marked up but unreachable or has another ring layout, in an
/// operator-requested repair.
const REACH_TRIES: u32 = 8;

/// Time after which the exchanges of several tables are ended, and a waiting resynchronisation may start.
const GROUP_TIME: Duration = Duration::from_secs(1);

/// Number of a peer's tables up to which scheduled repair takes one at a time. More are repaired in groups.
const GROUPS: usize = 16;

/// Number of repair intervals for which a backlog of hints keeps scheduled repair off its link.
const BACKLOG_INTERVALS_MAX: u32 = 6;

/// Scope of an operator-requested repair. Unset filters match everything.
#[derive(Clone, Debug, Default)]
pub struct RepairScope {
    /// Repair only these tables and their Paxos tables.
    pub tables: Option<Vec<TableId>>,
    /// Repair only against these peers.
    pub peers: Option<Vec<HostId>>,
    /// Repair only vnodes for which this node is the first replica among itself and `peers`. Run on each of those
    /// nodes, this covers each vnode once.
    pub primary: bool,
    /// Count differences without transferring records.
    pub preview: bool,
}

/// Repair report for one table and peer.
#[derive(Clone, Debug)]
pub struct PairReport {
    /// Table name, as `keyspace.table`.
    pub table: String,
    /// Peer that the table was repaired against.
    pub peer: HostId,
    /// Result of the repair; `None` if the peer was down and was skipped.
    pub result: Option<Result<PairOutcome, RepairError>>,
}

/// Progress of a running repair.
#[derive(Clone, Debug)]
pub struct RepairProgress<'a> {
    /// Ranges completed, counted once per table and peer.
    pub done: u64,
    /// Total number of ranges, counted once per table and peer.
    pub total: u64,
    /// Report of the table and peer that have just finished, if any.
    pub pair: Option<&'a PairReport>,
}

/// Ranges of one table to repair against one peer in an operator-requested repair.
struct RequestedRepair {
    table: TableId,
    name: String,
    peer: HostId,
    ranges: Vec<TokenRange>,
}

/// Returns each node that shares ranges of a table with this node, with the shared ranges. Owners in any
/// active ring layout count, since writes go to all of them. Former owners that have yet to hand over do not.
pub fn co_replicas(view: &View, table: &TableView) -> BTreeMap<HostId, Vec<TokenRange>> {
    let mut shared: BTreeMap<HostId, Vec<TokenRange>> = BTreeMap::new();
    for OwnedVnode { range, peers } in view.owned(table) {
        for host in peers.iter().filter(|host| view.owns(table, range.first, **host)) {
            shared.entry(*host).or_default().push(*range);
        }
    }
    shared
}

/// Returns [`co_replicas`] without the ranges in which either node does not serve reads (invariant L12). Repair would
/// send a node that is still streaming the same data again, as records. Paxos state is streamed as records anyway.
fn repair_peers(view: &View, table: &TableView) -> BTreeMap<HostId, Vec<TokenRange>> {
    let mut shared = co_replicas(view, table);
    let takes_part = |range: &TokenRange, host| match table.base {
        None => view.is_read_from(table.def.id, range.first, host),
        Some(_) => view.owns(table, range.first, host),
    };
    shared.retain(|peer, ranges| {
        ranges.retain(|range| takes_part(range, view.me) && takes_part(range, *peer));
        !ranges.is_empty()
    });
    shared
}

/// Returns whether `me` initiates the scheduled exchanges with `other`. One initiator per pair suffices,
/// since an exchange needs both nodes up. Each node initiates for about half of its pairs, regardless of its
/// id.
fn initiates(me: HostId, other: HostId) -> bool {
    let odd = (me.0[15] ^ other.0[15]) & 1 == 1;
    (me < other) != odd
}

/// Returns whether an operator-requested repair is tried again after this error.
fn is_transient(error: &RepairError) -> bool {
    use ReplicaRejection::{Behind, StaleLayout};
    matches!(error, RepairError::Unreachable(_) | RepairError::Rejected(Behind(_) | StaleLayout(_)))
}

impl Repairer {
    /// Repairs everything in `scope` and waits for completion. Peers that are down are skipped and reported
    /// as such. A peer that is marked up but unreachable, such as one that has just restarted, is retried for
    /// a few seconds. `progress` is called after each range, and after each table and peer. Returns one
    /// report per table and peer, in execution order.
    pub async fn run_once(
        &self,
        scope: &RepairScope,
        progress: &(dyn Fn(RepairProgress<'_>) + Send + Sync),
    ) -> Vec<PairReport> {
        let mut requested = self.resolve_scope(scope);
        requested.sort_by_key(|pair| pair.peer);
        let total = requested.iter().map(|pair| pair.ranges.len() as u64).sum();
        let purpose = if scope.preview { RepairPurpose::Preview } else { RepairPurpose::Repair };

        let mut reports = Vec::new();
        let mut done = 0;
        while reports.len() < requested.len() {
            let rest = &requested[reports.len()..];
            let advanced =
                move |ranges: u64| progress(RepairProgress { done: done + ranges, total, pair: None });
            let results = self.repair_requested(rest, purpose, &advanced).await;
            done += rest[..results.len()].iter().map(|pair| pair.ranges.len() as u64).sum::<u64>();
            for (pair, result) in rest.iter().zip(results) {
                reports.push(PairReport { table: pair.name.clone(), peer: pair.peer, result });
                progress(RepairProgress { done, total, pair: reports.last() });
            }
        }
        reports
    }

    /// Runs at least the first of the `requested` repairs, and returns their results as in a [`PairReport`].
    /// `advanced` receives the number of ranges completed.
    async fn repair_requested(
        &self,
        requested: &[RequestedRepair],
        purpose: RepairPurpose,
        advanced: &(dyn Fn(u64) + Sync),
    ) -> Vec<Option<Result<PairOutcome, RepairError>>> {
        let peer = requested[0].peer;
        let tables: Vec<_> = requested
            .iter()
            .take(ENDED_MAX)
            .take_while(|pair| pair.peer == peer)
            .map(|pair| (pair.table, pair.ranges.clone()))
            .collect();

        let mut failure = None;
        for attempt in 1..=REACH_TRIES {
            if !self.core.views.peek().is_alive(peer) {
                break;
            }
            let mut done = 0;
            let mut finished = |_: RangeRepairResult| {
                done += 1;
                advanced(done);
            };
            let results = self.repair_tables(peer, purpose, &tables, &mut finished).await;

            let reached =
                results.iter().take_while(|result| !result.as_ref().is_err_and(is_transient)).count();
            if reached > 0 {
                return results.into_iter().take(reached).map(Some).collect();
            }

            failure = results.into_iter().next();
            if attempt < REACH_TRIES {
                self.core.runtime.sleep(self.core.node.config.repair.retry_pause * attempt).await;
            }
        }
        vec![failure]
    }

    /// Returns the tables, peers and ranges that `scope` selects.
    fn resolve_scope(&self, scope: &RepairScope) -> Vec<RequestedRepair> {
        let view = self.core.views.load();
        let takes_part =
            |host: &HostId| *host == view.me || scope.peers.as_ref().is_none_or(|only| only.contains(host));

        let mut requested = Vec::new();
        for table in view.tables() {
            if scope.tables.as_ref().is_some_and(|only| !only.contains(&table.base.unwrap_or(table.def.id))) {
                continue;
            }
            let first = |range: &TokenRange| {
                let newest = table.keyspace.placements.last();
                newest.is_some_and(|placed| {
                    placed.replicas(range.first).iter().find(|host| takes_part(host)) == Some(&view.me)
                })
            };

            for (peer, mut ranges) in repair_peers(&view, table) {
                ranges.retain(|range| !scope.primary || first(range));
                if !ranges.is_empty() && takes_part(&peer) {
                    let name = view.name_of_table(table.def.id);
                    requested.push(RequestedRepair { table: table.def.id, name, peer, ranges });
                }
            }
        }
        requested
    }

    /// Runs scheduled repair until the future is dropped. Exchanges are spread evenly over the repair
    /// interval.
    pub async fn run(self: Arc<Self>) {
        loop {
            let interval = self.interval();
            tokio::select! {
                biased;
                () = self.rescheduled.notified() => {}
                () = self.rounds(interval), if !interval.is_zero() => {}
            }
        }
    }

    /// Returns the interval of scheduled repair; zero if it is disabled.
    pub fn interval(&self) -> Duration {
        self.core.node.config.repair.interval.get()
    }

    /// Sets the repair interval and restarts the schedule, cancelling any scheduled exchange in progress.
    pub fn set_interval(&self, interval: Duration) {
        self.core.node.config.repair.interval.set(interval);
        self.rescheduled.notify_one();
    }

    #[expect(clippy::cast_possible_truncation, reason = "the duration fits in 64 bits")]
    async fn rounds(&self, interval: Duration) {
        loop {
            let groups = self.scheduled();
            if groups.is_empty() {
                self.core.runtime.sleep(interval.min(IDLE)).await;
                continue;
            }
            let pause = interval / u32::try_from(groups.len()).unwrap_or(u32::MAX);
            for (tables, peer) in groups {
                // Add jitter, so that nodes started together do not repair in lockstep.
                let early = self.core.runtime.below(pause.as_nanos() as u64 / 4);
                self.core.runtime.sleep(pause - Duration::from_nanos(early)).await;
                self.repair_scheduled(peer, &tables).await;
            }
        }
    }

    /// Repairs all ranges of `tables` that this node shares with a peer, unless it is down, stalled or busy with hints.
    async fn repair_scheduled(&self, peer: HostId, mut tables: &[TableId]) {
        while !tables.is_empty() {
            let view = self.core.views.load();
            if !view.is_alive(peer) || view.is_stalled(peer) {
                return;
            }
            // Each pair of replicas would send the writes that the hints are about to bring.
            let backlog = self.reader.hints.backlog_duration(&view, peer, self.core.runtime.mono());
            if backlog.is_some_and(|lasted| lasted / BACKLOG_INTERVALS_MAX < self.interval()) {
                return;
            }

            let mut shared = Vec::new();
            for &table in tables {
                let ranges = view.table(table).and_then(|t| repair_peers(&view, t).remove(&peer));
                shared.push((table, ranges.unwrap_or_default()));
            }

            let results = self.repair_tables(peer, RepairPurpose::Repair, &shared, &mut |_| {}).await;
            for (table, result) in tables.iter().zip(&results) {
                if let Err(error) = result {
                    tracing::debug!(%peer, %table, %error, "scheduled repair failed");
                }
            }
            tables = &tables[results.len()..];
        }
    }

    /// Repairs the ranges of at most [`ENDED_MAX`] tables with one peer, after waiting for any running exchange. The
    /// tables share the fsyncs and the message that end their exchanges. Stops after a failure or [`GROUP_TIME`], and
    /// returns the results of the leading tables: at least one.
    async fn repair_tables(
        &self,
        peer: HostId,
        purpose: RepairPurpose,
        tables: &[(TableId, Vec<TokenRange>)],
        finished: &mut (dyn FnMut(RangeRepairResult) + Send),
    ) -> Vec<Result<PairOutcome, RepairError>> {
        let _permit = self.exchanges.acquire().await.expect("the semaphore is never closed");
        let started = self.core.runtime.mono();

        let mut results = Vec::new();
        let mut unended = Vec::new();
        for (table, ranges) in tables {
            let params = ExchangeParams { table: *table, host: peer, layout: 0, purpose };
            let result = self.compare_unended(params, ranges, None, finished).await;
            let is_last = result.is_err() || self.core.runtime.mono().since(started) >= GROUP_TIME;
            results.push(result.map(|(found, last)| {
                unended.extend(last);
                found
            }));
            if is_last {
                break;
            }
        }

        // No exchange counts before it has ended, so a failure here is one of every table.
        if let Err(error) = self.end(peer, purpose, unended).await {
            for result in results.iter_mut().filter(|result| result.is_ok()) {
                *result = Err(error.clone());
            }
        }

        let at = self.core.runtime.wall();
        let view = self.core.views.load();
        let mut divergence = self.divergence.lock();
        // Drop entries of dropped tables and removed nodes, so that the map stays bounded.
        divergence.retain(|(table, peer), _| view.table(*table).is_some() && view.peers.contains_key(peer));
        for ((table, _), result) in tables.iter().zip(&results) {
            let counter = if result.is_ok() { &self.stats.comparisons } else { &self.stats.failures };
            counter.fetch_add(1, Ordering::Relaxed);
            if let Ok(found) = result {
                self.core.runtime.event("repair_compared", found.ranges, found.ranges_differing);
                divergence.insert((*table, peer), Divergence { at, found: *found });
            }
        }
        results
    }

    /// Returns the differences found in this node's most recent repair of each table and peer.
    pub fn divergence(&self) -> BTreeMap<(TableId, HostId), Divergence> {
        self.divergence.lock().clone()
    }

    /// Returns the groups of tables whose scheduled repair this node initiates, each with its peer.
    fn scheduled(&self) -> Vec<(Vec<TableId>, HostId)> {
        let view = self.core.views.load();
        let mut by_peer: BTreeMap<HostId, Vec<TableId>> = BTreeMap::new();
        // All tables of a keyspace have the same peers.
        let mut peers: BTreeMap<&str, BTreeSet<HostId>> = BTreeMap::new();
        for table in view.tables() {
            let peers = peers.entry(&table.def.keyspace).or_insert_with(|| {
                let all = view.owned(table).iter().flat_map(|vnode| &vnode.peers).copied();
                all.filter(|peer| initiates(view.me, *peer)).collect()
            });
            for peer in peers.iter() {
                by_peer.entry(*peer).or_default().push(table.def.id);
            }
        }

        let mut groups = Vec::new();
        for (peer, tables) in by_peer {
            let size = tables.len().div_ceil(GROUPS).min(ENDED_MAX);
            groups.extend(tables.chunks(size).map(|group| (group.to_vec(), peer)));
        }
        // A table is repaired with all peers in succession, because purging waits for the last of them.
        groups.sort();
        groups
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_pair_has_one_initiator_and_the_work_is_balanced() {
        let hosts: Vec<HostId> = (0..20).map(|i| HostId::from_words(i * 77, i * 13)).collect();
        for (i, &a) in hosts.iter().enumerate() {
            for &b in &hosts[..i] {
                assert_ne!(initiates(a, b), initiates(b, a));
            }
            let begun = hosts.iter().filter(|b| **b != a && initiates(a, **b)).count();
            assert!((4..=15).contains(&begun), "{begun}");
        }
    }
}
