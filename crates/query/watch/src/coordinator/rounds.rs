//! The rounds of a group of polls: reading the owners' changes, and waiting while there are none.

use super::WatchCoordinator;
use super::compare::ReplicaPages;
use super::group::{PollFailure, PollGroup};
use super::owners::{OwnerCalls, RoundMemory, ScopeOwners, WatchRound};
use super::page::{RoundResult, WatchPageBuilder};
use crate::progress::WatchProgress;
use crate::request::{PAGE_BYTES, WatchEvent, WatchRequest, WatchResetReason};
use crate::subscriptions::RegisteredPoll;
use dunlin_peers::core::count;
use dunlin_peers::load::record_memory::{KeptRecords, UNIT_BYTES};
use dunlin_peers::message::watch::{WatchAction, WatchReply};
use dunlin_peers::trace;
use dunlin_peers::view::View;
use dunlin_replication::quorum::failure::Failure;
use dunlin_replication::quorum::stale_layout::LayoutRetry;
use dunlin_ring::LayoutStamp;
use dunlin_types::runtime::{self, boxed};
use dunlin_types::watch::{ChangeCursor, ChangeGap, ChangesPage, ChangesRequest};
use dunlin_types::{HostId, Micros};
use futures::FutureExt;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::mem::take;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::SemaphorePermit;

/// Number of changes that are read from a replica however small the limit is, because they may all be duplicates.
const REPLICA_ROWS_MIN: u32 = 32;
/// Interval between rounds while a replica has no room for the poll's subscription.
const UNSUBSCRIBED_INTERVAL: Duration = Duration::from_secs(1);
/// Shortest time from the start of a round without changes to that of the next, if only further polls ask for it. After
/// a page, clients come back one by one.
const ARRIVAL_INTERVAL: Duration = Duration::from_millis(5);

/// The contents of a [`WatchReply::Changes`].
#[derive(Clone)]
struct ReplicaChanges {
    page: ChangesPage,
    is_subscribed: bool,
    withheld: Option<u64>,
}

/// Calls for each replica's page.
type ChangesCalls<'a> = OwnerCalls<'a, ReplicaChanges>;

/// Runs the rounds of a group until it has no polls. They have a task of their own, so that they depend on no single
/// poll, which may be cancelled or belong to a stalled connection. `is_first` tells whether the watch starts with them.
pub(super) fn start_group(group: PollGroup, is_first: bool) {
    let runtime = group.common.watch.core.runtime.clone();
    let traced = trace::current();
    let task = async move { trace::within(traced.as_ref(), pin!(run_group(group, is_first))).await };
    drop(runtime.spawn("watch_group", Box::pin(task)));
}

async fn run_group(group: PollGroup, is_first: bool) {
    let common = Arc::clone(&group.common);
    let (watch, request, group) = (&*common.watch, &common.request, &Mutex::new(group));
    let registered = &mut watch.replica.subscriptions.register(watch.core.runtime.random());
    loop {
        let Some(progress) = group.lock().next_round() else { return };
        let mut poll = WatchPoll { watch, request, group, is_first, progress, registered };
        let outcome = tokio::select! {
            biased;
            outcome = poll.run() => outcome,
            () = poll_fn(|context| group.lock().poll_abandoned(context)) => Ok(()),
        };
        if let Err(failure) = outcome {
            start_groups(group.lock().fail(failure));
        }
        // Watchers that have just got a page may come back in time for the next round.
        watch.core.runtime.yield_now().await;
    }
}

fn start_groups(groups: Vec<PollGroup>) {
    for group in groups {
        start_group(group, false);
    }
}

/// The polls of a group during one round.
struct WatchPoll<'a, 'w> {
    watch: &'a WatchCoordinator,
    request: &'a WatchRequest,
    group: &'a Mutex<PollGroup>,
    /// Whether the watch starts, or starts again, with this poll. It then has one round and does not wait.
    is_first: bool,
    /// Progress before the round.
    progress: WatchProgress,
    registered: &'a mut RegisteredPoll<'w>,
}

impl<'a> WatchPoll<'a, '_> {
    /// Runs the round, again if the layouts have changed or its records had to wait for memory.
    async fn run(&mut self) -> Result<(), PollFailure> {
        let (watch, request) = (self.watch, self.request);
        let core = &*watch.core;
        let deadline = core.runtime.mono().after(request.timeout);
        let mut view = core.views.load();
        let mut retry = LayoutRetry::new(core, deadline);
        let (mut reserved, mut permit) = (KeptRecords::default(), None);
        loop {
            let table = watch.coordinator.table_view(&view, &request.table)?;
            let started = core.runtime.mono();
            let memory = Mutex::new(RoundMemory { kept: take(&mut reserved), needed: None });
            let round =
                WatchRound { watch, view, table, level: request.consistency, started, deadline, memory };
            let failure = match self.run_round(&round, &mut permit).await {
                Err(PollFailure::Read(failure)) => failure,
                outcome => return outcome,
            };
            let needed = round.memory.into_inner().needed;
            view = match needed {
                // The round keeps its permit. Another in its place would also read records only to drop them.
                Some(bytes) => {
                    reserved.bytes = bytes;
                    core.wait_for_read_memory(&mut reserved, 1, deadline).await?;
                    core.views.load()
                }
                None => {
                    permit = None;
                    retry.after(&round.view, failure).await?
                }
            };
        }
    }

    /// Gives the group its result. If the round finds no change, it ends only when there is a reason for the next.
    async fn run_round(
        &mut self,
        round: &WatchRound<'_>,
        permit: &mut Option<SemaphorePermit<'a>>,
    ) -> Result<(), PollFailure> {
        if permit.is_none() {
            *permit = Some(self.admit(round).await?);
        }
        count(&self.watch.stats.rounds);
        if let Some(deleted) = &self.progress.pending {
            let page = WatchPageBuilder::new(round, self.request, self.progress.clone());
            return self.settle(round, boxed(page.resume(deleted)).await?);
        }

        let owners = round.owners(self.request.scope.tokens())?;
        let started = self.watch.core.runtime.wall();
        let flight = self.watch.core.node.time.bounds.flight;
        let tokens = self.request.scope.tokens();

        let unread = self.progress.unread_owners();
        let kept = |since: LayoutStamp| {
            let kept = round.kept_owners(tokens, since)?;
            if !kept.is_disjoint(&unread) {
                round.watch.core.runtime.event("watch_kept_owner_unread", since.version, 0);
                return None;
            }
            Some(kept)
        };
        self.progress.adopt_layouts(&round.view, owners.quorum_min(), kept, flight, started)?;
        self.progress.follow_owners(&owners.hosts, owners.are_all());

        let mut calls = self.request_changes(round, &owners);
        let wanted: Vec<_> = owners
            .hosts
            .iter()
            .copied()
            .filter(|host| self.is_first || self.progress.needs_response(*host, started))
            .collect();
        calls.gather(&wanted).await?;
        if calls.awaits_any(&wanted) {
            self.progress.long_wait_failed_at = started;
        }

        // An idle poll gives up its permit and memory while it waits, so that it does not delay polls that have changes.
        while calls.replies.values().all(|reply| is_idle(&reply.page)) {
            self.settle(round, boxed(self.build(round, &owners, calls.replies.clone(), started)).await?)?;
            drop((permit.take(), take(&mut *round.memory.lock())));
            if !self.wait(round, &mut calls).await {
                return Ok(());
            }
            // Invariant E7: large records do not wait for a permit, because its holder may wait for their memory.
            if self.watch.rounds.available_permits() == 0 && round.memory.lock().kept.bytes > UNIT_BYTES {
                return Ok(());
            }
            *permit = Some(self.admit(round).await?);
            calls.keep_records()?;
        }
        self.settle(round, boxed(self.build(round, &owners, calls.replies, started)).await?)
    }

    /// Gives the group a result. Fails, so that the round is repeated, if this node has learned of other layouts than the
    /// round has used.
    fn settle(&self, round: &WatchRound<'_>, mut result: RoundResult) -> Result<(), PollFailure> {
        if self.watch.core.views.peek().supersedes(&round.view) {
            return Err(round.timed_out().into());
        }
        if self.is_first && !result.progress.is_since_now {
            result.events.insert(0, WatchEvent::Reset);
        }
        start_groups(self.group.lock().settle(round, result));
        Ok(())
    }

    /// Waits until this worker may read for another round.
    async fn admit(&self, round: &WatchRound<'_>) -> Result<SemaphorePermit<'a>, Box<Failure>> {
        let WatchCoordinator { core, rounds, .. } = self.watch;
        let permit = runtime::timeout(&*core.runtime, core.remaining(round.deadline), rounds.acquire());
        permit.await.and_then(Result::ok).ok_or_else(|| round.timed_out())
    }

    fn request_changes<'r>(
        &mut self,
        round: &'r WatchRound<'r>,
        owners: &'r ScopeOwners,
    ) -> ChangesCalls<'r> {
        let core = &self.watch.core;
        let mut calls = OwnerCalls::new(round, owners, |reply| match reply {
            WatchReply::Changes { page, is_subscribed, withheld } => {
                Some(ReplicaChanges { page, is_subscribed, withheld })
            }
            _ => None,
        });

        // This round finds the changes that have been reported so far.
        self.registered.changed.notified().now_or_never();
        self.registered.replicas = owners.hosts.iter().copied().collect();

        let wait = self.group.lock().waits().max().map_or(Duration::ZERO, |until| core.remaining(until));
        let wait_ms = u32::try_from(wait.as_millis()).unwrap_or(u32::MAX);
        let rows = if core.runtime.buggify("watch_short_page") {
            2
        } else {
            owners.share(self.request.limit).max(REPLICA_ROWS_MIN)
        };

        for host in &owners.hosts {
            // Invariant W3: an owner without a cursor is read from its first record.
            let cursor = self.progress.replicas.get(host).map(|replica| replica.cursor.clone());
            let request = ChangesRequest {
                table: self.request.table.id,
                scope: self.request.scope.clone(),
                after: (!(self.is_first && self.progress.is_since_now)).then(|| cursor.unwrap_or_default()),
                rows,
                bytes: owners.share(PAGE_BYTES),
            };
            let ended = self.watch.replica.subscriptions.take_ended(*host);
            calls.send(*host, WatchAction::Changes { request, poll: self.registered.id, wait_ms, ended });
        }
        calls
    }

    /// Checks that the replicas' pages continue the watcher's progress, and builds the result from them.
    async fn build(
        &self,
        round: &WatchRound<'_>,
        owners: &ScopeOwners,
        replies: BTreeMap<HostId, ReplicaChanges>,
        started: Micros,
    ) -> Result<RoundResult, PollFailure> {
        let mut progress = self.progress.clone();
        let purgeable = round.purgeable_before();

        for (host, ReplicaChanges { page, withheld, .. }) in &replies {
            match page.gap {
                Some(ChangeGap::Purged) => return Err(WatchResetReason::Purged.into()),
                Some(ChangeGap::Lost) => return Err(WatchResetReason::DataLoss.into()),
                None => {}
            }

            let replica = progress.follow(*host, purgeable, started);
            if !self.is_first && replica.cursor == ChangeCursor::default() {
                self.watch.core.runtime.event("watch_new_owner", round.view.fence.newest.version, 0);
            }
            if self.is_first {
                replica.start = Some(page.scan_until.unwrap_or(page.next.position));
                replica.ignored = replica.start.filter(|_| self.progress.is_since_now);
            }

            // Invariant W1: these changes are not delivered, so the replica is read again after the layout change.
            replica.ignored = replica.ignored.max(*withheld);
            replica.has_passed_withheld |= withheld.is_some();
        }

        if !self.is_first {
            progress.check_continuity(purgeable)?;
        }

        let pages: ReplicaPages = replies.into_iter().map(|(host, reply)| (host, reply.page)).collect();
        let page = WatchPageBuilder::new(round, self.request, progress);
        Ok(page.build(owners, &pages, started).await?)
    }

    /// Waits for a notification, a further poll, a change of the cluster or the end of all waits. Returns `true` if instead
    /// a slow replica has responded, early enough to be included in this round.
    async fn wait(&self, round: &WatchRound<'_>, calls: &mut ChangesCalls<'_>) -> bool {
        let core = &self.watch.core;
        let is_subscribed = calls.replies.values().all(|reply| reply.is_subscribed);
        let repeat_at = (!is_subscribed).then(|| core.runtime.mono().after(UNSUBSCRIBED_INTERVAL));
        let timers = async {
            loop {
                let Some(first) = self.group.lock().waits().min() else { return };
                core.runtime.sleep(core.remaining(repeat_at.map_or(first, |at| at.min(first)))).await;
                self.group.lock().end_waits(true);
                if repeat_at.is_some_and(|at| core.remaining(at).is_zero()) {
                    return;
                }
            }
        };

        // A replica that has restarted has lost its subscriptions.
        let old = &*round.view;
        let differs = |view: &View| {
            view.supersedes(old) || view.alive != old.alive || view.not_serving != old.not_serving
        };
        let straggler = async {
            while calls.receive().await.is_some() {
                if core.remaining(round.deadline) > self.request.timeout / 2 {
                    return true;
                }
                // Invariant E7: a page that is too late does not stay in memory for the rest of the wait.
                calls.replies.clear();
            }
            false
        };

        let arrived = Arc::clone(&self.group.lock().arrived);
        let arrivals = async {
            arrived.notified().await;
            // The polls are still in the inbox if a slow replica interrupts this wait.
            arrived.notify_one();
            core.runtime.sleep(core.remaining(round.started.after(ARRIVAL_INTERVAL))).await;
        };

        tokio::select! {
            biased;
            () = self.registered.changed.notified() => false,
            () = arrivals => false,
            _ = core.views.wait_until(differs) => false,
            () = timers => false,
            true = straggler => true,
        }
    }
}

fn is_idle(page: &ChangesPage) -> bool {
    page.entries.is_empty() && !page.more
}
