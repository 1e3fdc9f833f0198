//! The statements that a connection has in progress: their list, their times and their cancellation.
//!
//! Each connection has its own list, so a statement takes only a lock that no other worker uses, and once the list has
//! grown, it allocates nothing.
//!
//! Any statement can be cancelled until it is admitted. After that only a read of many rows can, unless it is serial.
//! So a cancellation never leaves a write, a batch, a Paxos round or a schema change half done.

use crate::error::QueryError;
use dunlin_cql::syntax::redact::redact;
use dunlin_planner::Operation;
use dunlin_types::runtime::Runtime;
use dunlin_types::{ErrorCode, MonoTime};
use parking_lot::Mutex;
use serde::Serialize;
use slab::Slab;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::Duration;

/// Maximum recorded length of a statement's text in bytes.
const TEXT_BYTES_MAX: usize = 256;
/// Maximum number of statements for which an idle connection keeps memory.
const IDLE_SLOTS_MAX: usize = 128;

/// The time that a statement has spent in each stage, in microseconds.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct StatementTimes {
    /// Parsing and planning.
    pub planning_us: u64,
    /// Waiting for earlier statements of its connection, and for admission.
    pub queued_us: u64,
    /// Executing, which includes the wait for replicas.
    pub executing_us: u64,
    /// The part of `executing_us` in which it occupied the coordinator's worker. Measured for reads of many rows.
    pub computing_us: Option<u64>,
}

/// A statement in progress.
#[derive(Clone, Debug)]
pub struct RunningEntry {
    /// A number that no other statement of the connection has had.
    pub sequence: u64,
    /// The start of its text.
    text: String,
    received: MonoTime,
    planned: MonoTime,
    /// Time at which it began to execute; `None` while it is queued.
    admitted: Option<MonoTime>,
    /// Time spent in its polls; `Some` if it may be interrupted.
    computing: Option<Duration>,
    is_cancelled: bool,
    waker: Option<Waker>,
}

impl RunningEntry {
    /// Returns the start of the statement, redacted.
    pub fn statement(&self) -> String {
        let ellipsis = if self.text.len() + 4 > TEXT_BYTES_MAX { " ..." } else { "" };
        redact(&(self.text.clone() + ellipsis))
    }

    /// Returns whether the statement can be cancelled now.
    pub fn is_cancellable(&self) -> bool {
        self.admitted.is_none() || self.computing.is_some()
    }

    /// Returns its times up to `now`.
    pub fn times(&self, now: MonoTime) -> StatementTimes {
        let micros = |time: Duration| u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        let admitted = self.admitted.unwrap_or(now);
        StatementTimes {
            planning_us: micros(self.planned.since(self.received)),
            queued_us: micros(admitted.since(self.planned)),
            executing_us: micros(now.since(admitted)),
            computing_us: self.computing.map(micros),
        }
    }

    fn check(&self) -> Result<(), QueryError> {
        if self.is_cancelled {
            let message = "the statement was cancelled by an operator, and changed nothing";
            return Err(QueryError::not_applied(ErrorCode::Cancelled, message));
        }
        Ok(())
    }
}

/// The statements that one connection has in progress. Its pipeline limit bounds their number.
#[derive(Clone, Debug, Default)]
pub struct RunningStatements(Arc<Mutex<RunningList>>);

#[derive(Debug, Default)]
struct RunningList {
    entries: Slab<RunningEntry>,
    /// The buffers for the text that finished statements have left.
    spare_texts: Vec<String>,
}

impl RunningStatements {
    /// Lists a statement that has parsed, until the returned guard is dropped.
    pub(crate) fn enlist(
        &self,
        sequence: u64,
        text: &str,
        operation: Option<&Operation>,
        (received, planned): (MonoTime, MonoTime),
    ) -> RunningGuard {
        let is_interruptible = match operation {
            Some(Operation::Select(select)) => !select.is_single_row && select.serial().is_none(),
            other => matches!(other, Some(Operation::Watch(_))),
        };
        let skips_admission = matches!(
            operation,
            Some(Operation::Session(_) | Operation::Use(_) | Operation::Help(_) | Operation::ShowVersion)
        );

        let mut list = self.0.lock();
        let mut start = list.spare_texts.pop().unwrap_or_else(|| String::with_capacity(TEXT_BYTES_MAX));
        start.clear();
        start.push_str(&text[..text.floor_char_boundary(TEXT_BYTES_MAX)]);
        let slot = list.entries.insert(RunningEntry {
            sequence,
            text: start,
            received,
            planned,
            admitted: skips_admission.then_some(planned),
            computing: is_interruptible.then_some(Duration::ZERO),
            is_cancelled: false,
            waker: None,
        });
        RunningGuard { list: self.clone(), slot, is_interruptible }
    }

    pub(crate) fn snapshot(&self) -> Vec<RunningEntry> {
        self.0.lock().entries.iter().map(|(_, entry)| entry.clone()).collect()
    }

    /// Cancels a statement if that is safe, and returns whether it was. Returns `None` if it is not in progress.
    pub(crate) fn cancel(&self, sequence: u64) -> Option<bool> {
        let mut list = self.0.lock();
        let (_, entry) = list.entries.iter_mut().find(|(_, entry)| entry.sequence == sequence)?;
        entry.is_cancelled |= entry.is_cancellable();
        if let Some(waker) = &entry.waker {
            waker.wake_by_ref();
        }
        Some(entry.is_cancelled)
    }
}

/// Guard that removes a statement from its connection's list on drop.
pub struct RunningGuard {
    list: RunningStatements,
    slot: usize,
    is_interruptible: bool,
}

impl RunningGuard {
    /// Records the time at which the statement left the queue.
    ///
    /// # Errors
    ///
    /// Fails with `CANCELLED` if it must not execute. That error takes precedence over `OVERLOADED`, which drivers
    /// retry.
    pub fn admit(&self, at: MonoTime) -> Result<(), QueryError> {
        let entry = &mut self.list.0.lock().entries[self.slot];
        entry.admitted = Some(at);
        entry.check()
    }

    pub(crate) fn entry(&self) -> RunningEntry {
        self.list.0.lock().entries[self.slot].clone()
    }

    /// Returns the statement's list and slot for [`interruptible`], if it may be interrupted.
    pub(crate) fn interruption(&self) -> Option<(RunningStatements, usize)> {
        self.is_interruptible.then(|| (self.list.clone(), self.slot))
    }
}

impl Drop for RunningGuard {
    fn drop(&mut self) {
        let mut list = self.list.0.lock();
        let entry = list.entries.remove(self.slot);
        list.spare_texts.push(entry.text);
        if list.entries.is_empty() && list.entries.capacity() > IDLE_SLOTS_MAX {
            *list = RunningList::default();
        }
    }
}

/// Runs a statement, whose guard must outlive the future. With an `interruption`, measures its polls and ends when it
/// is cancelled.
pub(crate) fn interruptible<T>(
    interruption: Option<(RunningStatements, usize)>,
    runtime: &dyn Runtime,
    mut work: Pin<&mut impl Future<Output = Result<T, QueryError>>>,
) -> impl Future<Output = Result<T, QueryError>> {
    std::future::poll_fn(move |context| {
        let Some((list, slot)) = &interruption else { return work.as_mut().poll(context) };
        let began = runtime.mono();
        let polled = work.as_mut().poll(context);
        let entry = &mut list.0.lock().entries[*slot];
        entry.computing = entry.computing.map(|time| time + runtime.mono().since(began));
        if let Err(cancelled) = entry.check() {
            return Poll::Ready(Err(cancelled));
        }
        entry.waker = polled.is_pending().then(|| context.waker().clone());
        polled
    })
}
