//! Polls that wait for a round of their group.

use crate::progress::WatchProgress;
use crate::request::WatchPage;
use dunlin_types::{ClusterError, MonoTime};
use std::sync::Arc;
use tokio::sync::{Notify, oneshot};

/// Number of the latest cohorts in an inbox among which a poll looks for its own progress.
const COHORTS_SEARCHED: usize = 8;

/// An encoding of everything in which the polls of a group must agree.
pub(super) type GroupKey = Vec<u8>;

/// A poll that has no page yet.
pub(super) struct WaitingPoll {
    pub wait_until: MonoTime,
    /// Whether its rounds have worked through a backlog of duplicates, which a failed round must not undo.
    pub has_backlog: bool,
    /// Closed if the poll was cancelled.
    pub reply: oneshot::Sender<Result<Arc<WatchPage>, Box<ClusterError>>>,
}

/// Polls with the same progress.
pub(super) struct Cohort {
    pub progress: WatchProgress,
    pub polls: Vec<WaitingPoll>,
}

impl Cohort {
    /// Removes the polls that were cancelled, and returns whether any remains.
    pub fn retain_waiting(&mut self) -> bool {
        self.polls.retain(|poll| !poll.reply.is_closed());
        !self.polls.is_empty()
    }
}

/// The polls that have joined a group since its last round began.
pub(super) struct GroupInbox {
    cohorts: Vec<Cohort>,
    arrived: Arc<Notify>,
}

impl GroupInbox {
    /// Creates an inbox that notifies `arrived` of polls.
    pub fn new(arrived: Arc<Notify>) -> GroupInbox {
        GroupInbox { cohorts: Vec::new(), arrived }
    }

    pub fn add(&mut self, cohort: Cohort) {
        let mut latest = self.cohorts.iter_mut().rev().take(COHORTS_SEARCHED);
        match latest.find(|other| other.progress == cohort.progress) {
            Some(same) => same.polls.extend(cohort.polls),
            None => self.cohorts.push(cohort),
        }
        self.arrived.notify_one();
    }

    /// Removes up to `count` of the earliest cohorts that still have polls.
    pub fn take(&mut self, count: usize) -> Vec<Cohort> {
        self.cohorts.retain_mut(Cohort::retain_waiting);
        if self.cohorts.len() > count {
            self.arrived.notify_one();
        }
        self.cohorts.drain(..count.min(self.cohorts.len())).collect()
    }
}
