//! The rounds of one poll: reading the owners' changes, and waiting while there are none.

use super::WatchCoordinator;
use super::compare::ReplicaPages;
use super::owners::{OwnerCalls, ScopeOwners, WatchRound};
use super::page::{RoundResult, WatchPageBuilder};
use crate::progress::WatchProgress;
use crate::request::{
    PAGE_BYTES, PAGE_ROWS_MAX, WAIT_MAX, WatchEvent, WatchPage, WatchRequest, WatchResetReason, WatchStart,
};
use crate::subscriptions::RegisteredPoll;
use crate::token::WatchTokens;
use dunlin_peers::core::count;
use dunlin_peers::message::watch::{WatchAction, WatchReply};
use dunlin_peers::view::View;
use dunlin_replication::quorum::failure::Failure;
use dunlin_replication::quorum::stale_layout::LayoutRetry;
use dunlin_replication::write::confirmed_time::wait_for_time;
use dunlin_ring::LayoutStamp;
use dunlin_types::runtime::{self, boxed};
use dunlin_types::watch::{ChangeCursor, ChangeGap, ChangesPage, ChangesRequest};
use dunlin_types::{ClusterError, Consistency, HostId, Micros, MonoTime};
use futures::FutureExt;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::SemaphorePermit;

/// Number of changes that are read from a replica however small the limit is, because they may all be duplicates.
const REPLICA_ROWS_MIN: u32 = 32;
/// Interval between rounds while a replica has no room for the poll's subscription.
const UNSUBSCRIBED_INTERVAL: Duration = Duration::from_secs(1);
/// Shortest wait that is [coalesced](coalesce).
const COALESCED_WAIT_MIN: Duration = Duration::from_secs(10);

/// The contents of a [`WatchReply::Changes`].
#[derive(Clone)]
struct ReplicaChanges {
    page: ChangesPage,
    is_subscribed: bool,
    withheld: Option<u64>,
}

/// Calls for each replica's page.
type ChangesCalls<'a> = OwnerCalls<'a, ReplicaChanges>;

/// Reason why a poll has no page.
enum PollFailure {
    Reset(WatchResetReason),
    Read(Box<Failure>),
}

impl From<WatchResetReason> for PollFailure {
    fn from(reason: WatchResetReason) -> PollFailure {
        PollFailure::Reset(reason)
    }
}

impl From<Box<Failure>> for PollFailure {
    fn from(failure: Box<Failure>) -> PollFailure {
        PollFailure::Read(failure)
    }
}

impl From<Box<ClusterError>> for PollFailure {
    fn from(error: Box<ClusterError>) -> PollFailure {
        PollFailure::Read(error.into())
    }
}

impl WatchCoordinator {
    /// Returns the next page of changes as soon as there is one, or an empty page after `request.wait`. Every row
    /// has the guarantees of a quorum read. A token can be used any number of times. Cancel-safe.
    ///
    /// If changes may have been missed, the page is empty and the next one begins with [`WatchEvent::Reset`].
    ///
    /// # Errors
    ///
    /// Fails if the token is not one of this cluster, table and scope, the table was dropped, or too few
    /// replicas of any watched token are up or respond in time. Also fails if no majority confirms this node's time.
    pub async fn poll(&self, mut request: WatchRequest) -> Result<WatchPage, Box<ClusterError>> {
        let is_local = request.consistency.is_local();
        request.consistency = if is_local { Consistency::LocalQuorum } else { Consistency::Quorum };
        (request.limit, request.wait) = (request.limit.clamp(1, PAGE_ROWS_MAX), request.wait.min(WAIT_MAX));

        let core = &self.core;
        let table = &*request.table;
        let view = self.core.views.load();
        self.coordinator.table_view(&view, table)?;

        // Invariant T1: a wrong time would reset the watcher, or hide the age of its token.
        let now = match core.node.time.confirmed() {
            Some(now) => now.micros(),
            None => boxed(wait_for_time(core, "a watch", request.consistency, request.timeout)).await?,
        };

        let layout = view.newest_layout().expect("`table_view` fails without a layout");
        let tokens = WatchTokens::new(layout, table, &request.scope);
        let data_center = is_local.then_some(view.data_center.as_str());
        let new = WatchProgress::new(table, data_center, request.since == WatchStart::Now, now);
        let resumed = if let WatchStart::Token(text) = &request.since { tokens.open(text)? } else { None };

        let poll = async {
            resumed.iter().try_for_each(|progress| progress.check_resumable(&new, table))?;
            WatchPoll::new(self, &request, resumed.is_none(), resumed.unwrap_or(new)).run().await
        };
        match boxed(poll).await {
            Ok(mut result) => {
                let rows = result.events.iter().filter(|event| matches!(event, WatchEvent::Row { .. }));
                self.stats.rows_delivered.fetch_add(rows.count() as u64, Ordering::Relaxed);
                debug_assert!(
                    !result.events.iter().skip(1).any(|event| *event == WatchEvent::Reset),
                    "invariant W5: only the first event can be a reset"
                );

                result.progress.issued_at = core.runtime.wall();
                let token = tokens.seal(Some(&result.progress));
                debug_assert!(
                    tokens.open(&token) == Ok(Some(result.progress)),
                    "invariant W1: the token has exactly the cursors of this page"
                );
                Ok(WatchPage { events: result.events, token, is_caught_up: result.is_caught_up })
            }
            // Invariant W5: a client may apply a reset and then return to its previous token, which must reset it again.
            Err(PollFailure::Reset(reason)) => {
                count(&self.stats.resets[reason as usize]);
                core.runtime.event(reason.event(), table.id.0, 0);
                Ok(WatchPage { events: Vec::new(), token: tokens.seal(None), is_caught_up: false })
            }
            Err(PollFailure::Read(failure)) => Err(failure.into_read_error()),
        }
    }
}

/// A poll in progress.
struct WatchPoll<'a> {
    watch: &'a WatchCoordinator,
    request: &'a WatchRequest,
    /// Whether the watch starts, or starts again, with this poll. It then has one round and does not wait.
    is_first: bool,
    /// Progress after the last round that succeeded.
    progress: WatchProgress,
    registered: RegisteredPoll<'a>,
    wait_until: MonoTime,
}

impl<'a> WatchPoll<'a> {
    fn new(
        watch: &'a WatchCoordinator,
        request: &'a WatchRequest,
        is_first: bool,
        progress: WatchProgress,
    ) -> Self {
        let core = &watch.core;
        let wait = if is_first { Duration::ZERO } else { coalesce(request.wait, core.runtime.wall()) };
        let wait_until = core.runtime.mono().after(wait);
        let registered = watch.replica.subscriptions.register(core.runtime.random());
        WatchPoll { watch, request, is_first, progress, registered, wait_until }
    }

    /// Runs rounds until one has events, or the wait is over.
    async fn run(mut self) -> Result<RoundResult, PollFailure> {
        let watch = self.watch;
        let request = self.request;
        let core = &*self.watch.core;

        // A failed round must not undo earlier ones that have worked through a backlog of duplicates.
        let mut unfinished = None;
        loop {
            let deadline = core.runtime.mono().after(request.timeout);
            let mut view = core.views.load();
            let mut retry = LayoutRetry::new(core, deadline);

            let mut result = loop {
                let table = watch.coordinator.table_view(&view, &request.table)?;
                let started = watch.core.runtime.mono();
                let round = WatchRound { watch, view, table, level: request.consistency, started, deadline };
                match self.run_round(&round).await {
                    Err(PollFailure::Read(failure)) => match retry.after(&round.view, failure).await {
                        Ok(next) => view = next,
                        Err(failure) => return unfinished.ok_or(failure.into()),
                    },
                    result => break result?,
                }
            };

            if self.is_first && !result.progress.is_since_now {
                result.events.insert(0, WatchEvent::Reset);
            }
            if !result.events.is_empty() || core.remaining(self.wait_until).is_zero() {
                return Ok(result);
            }

            self.progress = result.progress.clone();
            unfinished = (unfinished.is_some() || !result.is_caught_up).then_some(result);
            core.runtime.yield_now().await;
        }
    }

    /// Runs one round. If it finds no change, it ends only when there is a reason for the next.
    async fn run_round(&mut self, round: &WatchRound<'_>) -> Result<RoundResult, PollFailure> {
        let mut permit = self.admit(round).await?;
        if let Some(deleted) = &self.progress.pending {
            let page = WatchPageBuilder::new(round, self.request, self.progress.clone());
            return in_current_layouts(round, boxed(page.resume(deleted)).await?);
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

        // An idle poll gives up its permit while it waits, so that it does not delay polls that have changes.
        while calls.replies.values().all(|reply| is_idle(&reply.page)) {
            let result = boxed(self.build(round, &owners, calls.replies.clone(), started)).await?;
            drop(permit);
            if !self.wait(round, &mut calls).await {
                return Ok(result);
            }
            permit = self.admit(round).await?;
        }
        boxed(self.build(round, &owners, calls.replies, started)).await
    }

    /// Waits until this worker may hold the records of another round.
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

        let wait_ms = u32::try_from(core.remaining(self.wait_until).as_millis()).unwrap_or(u32::MAX);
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
        in_current_layouts(round, page.build(owners, &pages, started).await?)
    }

    /// Waits for a notification, a change of the cluster or the end of the wait. Returns `true` if instead a slow
    /// replica has responded, early enough to be included in this round.
    async fn wait(&self, round: &WatchRound<'_>, calls: &mut ChangesCalls<'_>) -> bool {
        let core = &self.watch.core;
        let mut wait = core.remaining(self.wait_until);
        if wait.is_zero() {
            return false;
        }
        if !calls.replies.values().all(|reply| reply.is_subscribed) {
            wait = wait.min(UNSUBSCRIBED_INTERVAL);
        }

        let waiting = &self.watch.stats.polls_waiting;
        waiting.fetch_add(1, Ordering::Relaxed);
        scopeguard::defer! { waiting.fetch_sub(1, Ordering::Relaxed); }

        // A replica that has restarted has lost its subscriptions.
        let old = &*round.view;
        let differs = |view: &View| {
            view.supersedes(old) || view.alive != old.alive || view.not_serving != old.not_serving
        };
        let straggler = async {
            calls.receive().await.is_some() && core.remaining(round.deadline) > self.request.timeout / 2
        };

        tokio::select! {
            biased;
            () = self.registered.changed.notified() => false,
            _ = core.views.wait_until(differs) => false,
            true = straggler => true,
            () = core.runtime.sleep(wait) => false,
        }
    }
}

/// Timer coalescing: shortens a long wait so that it ends on a whole second. The next polls of idle watchers then
/// share packets and thread wake-ups, which are most of their cost.
fn coalesce(wait: Duration, now: Micros) -> Duration {
    if wait < COALESCED_WAIT_MIN {
        return wait;
    }
    let end = Duration::from_micros(now.0).saturating_add(wait);
    wait.saturating_sub(Duration::new(0, end.subsec_nanos()))
}

fn is_idle(page: &ChangesPage) -> bool {
    page.entries.is_empty() && !page.more
}

/// Fails, so that the round is repeated, if this node has learned of other layouts than the round has used.
fn in_current_layouts(round: &WatchRound<'_>, result: RoundResult) -> Result<RoundResult, PollFailure> {
    if round.watch.core.views.peek().supersedes(&round.view) {
        Err(round.timed_out().into())
    } else {
        Ok(result)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_long_waits_end_on_a_whole_second() {
        let millis = |wait, now| coalesce(Duration::from_millis(wait), Micros(now)).as_millis();
        assert_eq!(millis(30_000, 7_000_000), 30_000);
        assert_eq!(millis(30_000, 7_250_000), 29_750);
        assert_eq!(millis(10_900, 7_250_000), 10_750);
        assert_eq!(millis(9_999, 7_250_000), 9_999);
    }
}
