//! Groups of polls, which share their rounds; see `design/decisions/watch.md`.
//!
//! Invariant W7: a poll gets its page only from a round that began after it arrived, and from a progress that claims no
//! more than its own.

use super::WatchCoordinator;
use super::inbox::{Cohort, GroupInbox, GroupKey, WaitingPoll};
use super::owners::WatchRound;
use super::page::RoundResult;
use crate::progress::WatchProgress;
use crate::request::{WatchEvent, WatchPage, WatchRequest, WatchResetReason};
use crate::token::WatchTokens;
use dunlin_replication::quorum::failure::Failure;
use dunlin_types::codec::stable;
use dunlin_types::{ClusterError, MonoTime};
use futures::FutureExt;
use std::mem::take;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use tokio::sync::Notify;

/// Maximum number of cohorts that enter a group with one round. Each is compared with every change of that round.
const ENTERING_MAX: usize = 32;

/// Reason why a round has no page.
pub(super) enum PollFailure {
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

/// The parts of a request that the polls of a group have in common.
pub(super) struct GroupRequest {
    pub watch: Arc<WatchCoordinator>,
    /// The request of one of them. Its `since` and `wait` do not apply to the others.
    pub request: WatchRequest,
    pub tokens: WatchTokens,
}

impl GroupRequest {
    /// Returns the key of the group for a progress. Watchers that have just caught up get the same key, and any other
    /// shares only with those that have its token, so that its backlog delays nobody else.
    fn key(&self, progress: &WatchProgress) -> GroupKey {
        let WatchRequest { scope, limit, timeout, .. } = &self.request;
        let shape = progress.is_current(self.watch.core.runtime.wall()).then(|| progress.shape());
        stable::encode(&(scope, limit, timeout, shape.is_some(), shape.as_ref().unwrap_or(progress)))
    }

    /// Adds polls to the group for their progress. Returns that group if it is new, and must be started.
    pub fn join(self: &Arc<Self>, cohort: Cohort) -> Option<PollGroup> {
        let key = self.key(&cohort.progress);
        let mut inboxes = self.watch.inboxes.lock();
        if let Some(inbox) = inboxes.get_mut(&key) {
            inbox.add(cohort);
            return None;
        }
        let mut group = self.alone(cohort);
        inboxes.insert(key.clone(), GroupInbox::new(Arc::clone(&group.arrived)));
        group.key = Some(key);
        Some(group)
    }

    /// Returns a group that no other poll can join.
    pub fn alone(self: &Arc<Self>, cohort: Cohort) -> PollGroup {
        PollGroup { common: Arc::clone(self), key: None, arrived: Arc::default(), cohorts: vec![cohort] }
    }

    /// Returns the page that tells `polls` watchers to start again.
    pub fn reset(&self, reason: WatchResetReason, polls: usize) -> Arc<WatchPage> {
        self.watch.stats.resets[reason as usize].fetch_add(polls as u64, Ordering::Relaxed);
        self.watch.core.runtime.event(reason.event(), self.request.table.id.0, 0);
        // Invariant W5: a client may apply a reset and then return to its previous token, which must reset it again.
        WatchPage::new(Vec::new(), self.tokens.seal(None), false)
    }

    /// Ends polls with one page.
    fn deliver(
        &self,
        polls: Vec<WaitingPoll>,
        events: Vec<WatchEvent>,
        next: &WatchProgress,
        is_caught_up: bool,
    ) {
        if polls.is_empty() {
            return;
        }
        let rows = events.iter().filter(|event| matches!(event, WatchEvent::Row { .. })).count();
        self.watch.stats.rows_delivered.fetch_add((rows * polls.len()) as u64, Ordering::Relaxed);
        debug_assert!(
            !events.iter().skip(1).any(|event| *event == WatchEvent::Reset),
            "invariant W5: only the first event can be a reset"
        );

        let token = self.tokens.seal(Some(next));
        debug_assert!(
            self.tokens.open(&token) == Ok(Some(next.clone())),
            "invariant W1: the token has exactly the cursors of this page"
        );
        let page = WatchPage::new(events, token, is_caught_up);
        for poll in polls {
            drop(poll.reply.send(Ok(Arc::clone(&page))));
        }
    }
}

/// The polls for which one task runs rounds.
pub(super) struct PollGroup {
    pub common: Arc<GroupRequest>,
    /// Key of the group's inbox; `None` if no other poll can join.
    key: Option<GroupKey>,
    /// Notified when the inbox has polls.
    pub arrived: Arc<Notify>,
    /// The polls that the current round is for. After a round, those that remain are one cohort.
    cohorts: Vec<Cohort>,
}

impl PollGroup {
    /// Admits the polls that have arrived, and returns the progress from which the next round reads. Returns `None` if
    /// the group has ended.
    pub fn next_round(&mut self) -> Option<WatchProgress> {
        self.arrived.notified().now_or_never();
        let mut inboxes = self.common.watch.inboxes.lock();
        self.cohorts.retain_mut(Cohort::retain_waiting);
        if let Some(inbox) = self.key.as_ref().and_then(|key| inboxes.get_mut(key)) {
            self.cohorts.extend(inbox.take(ENTERING_MAX));
        }
        if self.cohorts.is_empty() {
            self.key.take().map(|key| inboxes.remove(&key));
        }
        self.cohorts.iter().map(|cohort| cohort.progress.clone()).reduce(WatchProgress::meet)
    }

    /// Returns the times at which the waits of the polls end.
    pub fn waits(&self) -> impl Iterator<Item = MonoTime> {
        self.cohorts.iter().flat_map(|cohort| &cohort.polls).map(|poll| poll.wait_until)
    }

    /// Is ready once no poll wants the result of the current round.
    pub fn poll_abandoned(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let mut replies =
            self.cohorts.iter_mut().flat_map(|cohort| &mut cohort.polls).map(|poll| &mut poll.reply);
        // `poll_closed` alone would use up the task's budget before it reached the last of many.
        let is_abandoned = replies.all(|reply| reply.is_closed() || reply.poll_closed(context).is_ready());
        if is_abandoned { Poll::Ready(()) } else { Poll::Pending }
    }

    /// Ends the polls for which a round has events, or whose wait is over. Returns the groups that must be started.
    pub fn settle(&mut self, round: &WatchRound<'_>, mut result: RoundResult) -> Vec<PollGroup> {
        let is_merged = self.cohorts.len() > 1;
        // The page could take a watcher back, or its cursors may no longer be comparable with theirs.
        if is_merged && !(result.is_caught_up && result.progress.shape() == self.cohorts[0].progress.shape())
        {
            return self.split();
        }

        let runtime = &self.common.watch.core.runtime;
        if is_merged {
            runtime.event("watch_polls_merged", self.cohorts.len() as u64, result.events.len() as u64);
        }
        result.progress.issued_at = runtime.wall();
        let mut waiting = Vec::new();
        for Cohort { progress, polls } in take(&mut self.cohorts) {
            let events =
                if is_merged { result.events_after(round, &progress) } else { take(&mut result.events) };
            if events.is_empty() {
                waiting.extend(polls);
            } else {
                self.common.deliver(polls, events, &result.progress, result.is_caught_up);
            }
        }

        for poll in &mut waiting {
            poll.has_backlog |= !result.is_caught_up;
        }
        self.cohorts.push(Cohort { progress: result.progress, polls: waiting });
        self.end_waits(result.is_caught_up);
        self.follow_progress()
    }

    /// Gives the polls whose wait is over an empty page. Must follow [`PollGroup::settle`].
    pub fn end_waits(&mut self, is_caught_up: bool) {
        let runtime = &self.common.watch.core.runtime;
        let now = runtime.mono();
        self.cohorts.retain_mut(|Cohort { progress, polls }| {
            progress.issued_at = runtime.wall();
            let ended = polls.extract_if(.., |poll| poll.wait_until <= now).collect();
            self.common.deliver(ended, Vec::new(), progress, is_caught_up);
            !polls.is_empty()
        });
    }

    /// Ends the polls of a round that has failed. Returns the groups that must be started.
    pub fn fail(&mut self, failure: PollFailure) -> Vec<PollGroup> {
        // The cause may be the progress of only one cohort.
        if self.cohorts.len() > 1 {
            return self.split();
        }
        let Some(Cohort { mut progress, mut polls }) = self.cohorts.pop() else { return Vec::new() };
        let outcome = match failure {
            PollFailure::Reset(reason) => Ok(self.common.reset(reason, polls.len())),
            PollFailure::Read(failure) => {
                progress.issued_at = self.common.watch.core.runtime.wall();
                let advanced = polls.extract_if(.., |poll| poll.has_backlog).collect();
                self.common.deliver(advanced, Vec::new(), &progress, false);
                Err(failure.into_read_error())
            }
        };
        for poll in polls {
            drop(poll.reply.send(outcome.clone()));
        }
        Vec::new()
    }

    /// Discards a round, and lets each cohort go on alone. Their next polls can join a group again.
    fn split(&mut self) -> Vec<PollGroup> {
        self.common.watch.core.runtime.event("watch_group_split", self.cohorts.len() as u64, 0);
        self.cohorts.drain(..).map(|cohort| self.common.alone(cohort)).collect()
    }

    /// Gives the group the key of its new progress, or its polls to the group that has that key. Polls that were waiting
    /// to enter under the old key form new groups, which are returned.
    fn follow_progress(&mut self) -> Vec<PollGroup> {
        let (Some(old), [cohort]) = (&self.key, &self.cohorts[..]) else { return Vec::new() };
        let new = self.common.key(&cohort.progress);
        if new == *old {
            return Vec::new();
        }

        let mut inboxes = self.common.watch.inboxes.lock();
        let left = self.key.take().and_then(|old| inboxes.remove(&old));
        if let Some(inbox) = inboxes.get_mut(&new) {
            self.cohorts.drain(..).for_each(|cohort| inbox.add(cohort));
        } else {
            inboxes.insert(new.clone(), GroupInbox::new(Arc::clone(&self.arrived)));
            self.key = Some(new);
        }
        drop(inboxes);
        let left = left.into_iter().flat_map(|mut inbox| inbox.take(usize::MAX));
        left.filter_map(|cohort| self.common.join(cohort)).collect()
    }
}

impl Drop for PollGroup {
    fn drop(&mut self) {
        if let Some(key) = &self.key {
            self.common.watch.inboxes.lock().remove(key);
        }
    }
}
