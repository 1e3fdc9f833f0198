//! The coordinator's side of a logged batch.
//!
//! The coordinator builds the final record of every partition, stores them in the [batch log](crate::batch_log),
//! and only then sends them to their replicas.

use super::part::{BatchPart, BatchPreparation};
use crate::batch_log::OpenBatch;
use crate::batch_log::copies::BatchPeers;
use crate::coordinator::{Coordinator, PutOutcome, PutRequest, WriteTime};
use crate::quorum::errors::{
    not_applied, not_started_error, overloaded, rejection_error, with_applied, write_error,
};
use crate::quorum::failure::FailureCause;
use crate::write::confirmed_time::{check_horizons, confirmed_time};
use crate::write::replicate::WriteFanout;
use crate::write::replicate::kind::WriteKind;
use crate::write::version::VersionedWrite;
use dunlin_peers::config::RETRY_AFTER_MS;
use dunlin_peers::core::count;
use dunlin_peers::load::hot_keys::KeyAccess;
use dunlin_peers::message::hints::{Hint, LoggedBatch};
use dunlin_types::error::WriteApplied;
use dunlin_types::runtime::{boxed, timeout};
use dunlin_types::{
    ClusterError, ConflictMode, Consistency, ErrorCode, Hlc, MonoTime, RecordBytes, ReplicaOutcome,
};
use futures::{FutureExt, TryFutureExt};

use futures::future::{join_all, try_join_all};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// Number of partitions of a batch that are read or written at a time.
const PARTS_IN_PARALLEL: usize = 128;

/// Failure of a logged batch.
#[derive(Debug)]
pub struct BatchError {
    /// Index of the request that failed; `None` if the batch could not be logged.
    pub index: Option<usize>,
    /// Whether the batch is logged, so that it will be applied in spite of the error.
    pub is_logged: bool,
    /// Whether the batch was applied in full, except to tables that were dropped or truncated meanwhile.
    pub is_rest_applied: bool,
    /// Cause of the failure. Its `applied` field refers to the whole batch.
    pub error: Box<ClusterError>,
}

impl BatchError {
    fn at(index: Option<usize>) -> impl Fn(Box<ClusterError>) -> BatchError {
        move |error| BatchError { index, is_logged: false, is_rest_applied: false, error }
    }

    fn logged(self) -> BatchError {
        BatchError { is_logged: true, error: with_applied(self.error, WriteApplied::Maybe), ..self }
    }
}

impl Coordinator {
    /// Applies writes to distinct partitions with one timestamp. If any is applied, all eventually are, even if the
    /// future is dropped or this node fails. A request's timeout applies to each step, and every write is fsynced.
    ///
    /// # Errors
    ///
    /// Fails like [`Coordinator::put`] for any of the requests, or if the batch is too large or cannot be logged.
    pub async fn put_logged(&self, requests: &[PutRequest]) -> Result<PutOutcome, BatchError> {
        let core = &*self.core;
        let Some(first) = requests.first() else { return Ok(PutOutcome::default()) };
        let partition = &first.mutation.partition;
        let in_flight = core.foreground.enter(&*core.runtime, KeyAccess::Write, first.table.id, partition);
        // Purging relies on a record not being sent long after it was built.
        let timeouts = requests.iter().map(|request| request.timeout);
        let end = in_flight.started.after(timeouts.fold(core.node.time.bounds.send_delay, Duration::max));
        let begin = |time| BatchPreparation { open: self.hints.batches.begin(core), time, bytes: 0.into() };
        let wall =
            confirmed_time(core, first.consistency, first.timeout).await.map_err(BatchError::at(None))?;
        check_horizons(core, wall, None, first.consistency).map_err(BatchError::at(None))?;
        let has_only_siblings =
            requests.iter().all(|request| request.table.conflicts == ConflictMode::Siblings);
        let written =
            if has_only_siblings { core.local.sibling_time(wall) } else { core.node.clock.tick(wall) };

        // All parts are read first, because their common timestamp must be later than all that they supersede.
        let mut batch = begin(WriteTime { wall, written });
        let mut parts = self.prepare_parts(&batch, requests, end).await?;
        if let Some(latest) = parts.iter().filter_map(|part| part.latest).max() {
            batch.time.written = core.node.clock.tick_after(latest, batch.time.wall);
        }

        let mut time = batch.time;
        let mut dropped = None;
        let attempts: Vec<_> = parts.iter_mut().filter_map(|part| part.attempt.take()).collect();
        let sent = if attempts.iter().all(|attempt| attempt.begin_offer()) {
            self.log_and_send(batch, &parts, end, &mut dropped).await
        } else {
            let message =
                "another attempt of this batch has taken over: retry later with the same request id";
            Err(BatchError::at(None)(overloaded(message, first.consistency, RETRY_AFTER_MS)))
        };
        if sent.as_ref().is_err_and(|failed| failed.error.applied == Some(WriteApplied::No)) {
            for attempt in &attempts {
                attempt.record_refused();
            }
        }
        let later = sent?;
        let mut fallbacks = fallbacks_of(&parts);
        if let Some(later) = later.filter(|later| *later >= time.written) {
            // As for a single write, one repetition with a later timestamp supersedes every acknowledged write.
            time.written = core.node.clock.tick_after(later, core.runtime.wall());
            parts.retain(BatchPart::adjusts_timestamp);
            self.log_and_send(begin(time), &parts, end, &mut dropped).await.map_err(BatchError::logged)?;
            fallbacks = fallbacks.max(fallbacks_of(&parts));
        }

        let outcome = PutOutcome { context: None, fallbacks };
        dropped.map_or(Ok(outcome), |error| Err(BatchError { is_rest_applied: true, ..error.logged() }))
    }

    fn step_deadline(&self, request: &PutRequest, end: MonoTime) -> MonoTime {
        self.core.runtime.mono().after(request.timeout).min(end)
    }

    async fn prepare_parts<'a>(
        &self,
        batch: &BatchPreparation,
        requests: &'a [PutRequest],
        end: MonoTime,
    ) -> Result<Vec<BatchPart<'a>>, BatchError> {
        let mut parts = Vec::with_capacity(requests.len());
        let prepare = |index: usize| async move {
            let request = &requests[index];
            batch.reserve(request, request.validate(batch.time.wall)?)?;
            boxed(self.prepare_part(batch, (index, request), self.step_deadline(request, end))).await
        };

        for first in (0..requests.len()).step_by(PARTS_IN_PARALLEL) {
            let indexes = (first..requests.len()).take(PARTS_IN_PARALLEL);
            parts.extend(
                try_join_all(indexes.map(|index| prepare(index).map_err(BatchError::at(Some(index)))))
                    .await?
                    .into_iter()
                    .flatten(),
            );
            self.core.runtime.yield_now().await;
        }
        Ok(parts)
    }

    /// Logs the records of `parts` and replicates them. Returns the latest timestamp that a replica reported as
    /// superseding one. A part whose table no longer exists counts as done, and leaves its error in `dropped`.
    async fn log_and_send(
        &self,
        batch: BatchPreparation,
        parts: &[BatchPart<'_>],
        end: MonoTime,
        dropped: &mut Option<BatchError>,
    ) -> Result<Option<Hlc>, BatchError> {
        let Some(first) = parts.first() else { return Ok(None) };
        let mut writes = Vec::new();
        let mut logged = LoggedBatch { id: batch.open.id, writes: Vec::new() };
        let marks = self.hints.marks_of(batch.time.wall);
        for part in parts {
            let mut write = self.version_part(&batch, part).map_err(BatchError::at(Some(part.index)))?;
            if part.request.ranges().next().is_some() {
                let PutRequest { table, mutation, consistency, .. } = part.request;
                let at = (table, &mutation.partition);
                write.record = self.split_nested_ranges(at, write.record, *consistency, end).await;
            }

            logged.writes.push(Hint {
                created: batch.time.wall,
                marks,
                at: part.target.address(part.key.clone()),
                record: write.record.clone(),
                is_counted: false,
            });
            writes.push((part, write));
            if writes.len() % PARTS_IN_PARALLEL == 0 {
                self.core.runtime.yield_now().await;
            }
        }

        // Invariant V5: the batch has its final versions, and is logged, before any replica sees a part of it.
        let (open, peers) =
            self.log(batch.open, Arc::new(logged), first.request, end).await.map_err(BatchError::at(None))?;

        let mut superseded_by = None;
        let mut copied = Vec::with_capacity(parts.len());
        for writes in writes.chunks(PARTS_IN_PARALLEL) {
            let sent = join_all(writes.iter().map(|(part, write)| self.send_part(part, write, end))).await;
            for ((part, _), sent) in writes.iter().zip(sent) {
                match sent {
                    Ok((later, signal)) => {
                        superseded_by = superseded_by.max(later);
                        copied.push(signal);
                    }
                    Err(error) if self.core.views.peek().table(part.request.table.id).is_none() => {
                        *dropped = Some(error);
                    }
                    Err(error) => return Err(error.logged()),
                }
            }
        }

        self.remove_when_copied(open, peers, copied);
        Ok(superseded_by)
    }

    /// Stores a batch durably in any two logs, or in that of this node if no other is up.
    async fn log(
        &self,
        open: OpenBatch,
        batch: Arc<LoggedBatch>,
        request: &PutRequest,
        end: MonoTime,
    ) -> Result<(OpenBatch, BatchPeers), Box<ClusterError>> {
        let core = &*self.core;
        let log = &self.hints.batches;
        let level = request.consistency;
        let deadline = self.step_deadline(request, end);
        let left = core.remaining(deadline);
        if left.is_zero() {
            return Err(not_started_error(level));
        }

        log.add(core, Arc::clone(&batch), None).map_err(|rejection| {
            let message =
                "this node has no space for another logged batch: check `nodetool status`".to_owned();
            Box::new(ClusterError { message, ..*rejection_error(&rejection, level) })
        })?;
        count(&log.stats.coordinated);

        let mut peers = BatchPeers::choose(core, &core.views.load(), batch.id);
        let mut local = None;
        let own = timeout(&*core.runtime, left, log.sync(core, batch.id)).map(|result| {
            local = result;
            result == Some(true)
        });
        let Err(failures) = peers.store(core, &batch, own, deadline).await else { return Ok((open, peers)) };

        let cause = peers.refusals(&failures).and_then(|refusals| FailureCause::of_refusals(&refusals));
        if let Some(cause) = cause.filter(|_| local == Some(true))
            && timeout(&*core.runtime, core.remaining(deadline), open.withdraw(batch)).await == Some(true)
        {
            return Err(refused_by_logs(&cause, level));
        }

        let is_late = failures.iter().any(|failure| failure.outcome() == ReplicaOutcome::Timeout);
        let (code, message) = match local {
            Some(true) if is_late => {
                (ErrorCode::WriteTimeout, "no other node stored the batch in its batch log in time")
            }
            Some(true) => (ErrorCode::WriteFailure, "no other node could store the batch in its batch log"),
            Some(false) => (ErrorCode::WriteFailure, "this node cannot write its batch log: see its log"),
            None => (ErrorCode::WriteTimeout, "this node did not write its batch log in time"),
        };
        // The batch may be in a log, and be replayed from there.
        Err(write_error(code, message, level, WriteApplied::Maybe))
    }

    async fn send_part(
        &self,
        part: &BatchPart<'_>,
        write: &VersionedWrite,
        end: MonoTime,
    ) -> Result<(Option<Hlc>, oneshot::Receiver<()>), BatchError> {
        let deadline = self.step_deadline(part.request, end);
        let failed = BatchError::at(Some(part.index));
        if self.core.remaining(deadline).is_zero() {
            return Err(failed(not_started_error(part.request.consistency)));
        }
        count(&self.core.stats.writes);

        let (signal, copied) = oneshot::channel();
        let kind = WriteKind::BatchPart { request: part.request, write, copied: signal };
        let mut fanout = WriteFanout::new(
            self,
            Arc::clone(&part.target),
            (&part.key, RecordBytes::from_record(&write.record)),
            kind,
            deadline,
        );
        fanout.compares_locally = part.compares_locally;
        let result = fanout.run().await;
        fanout.cache_request_id(&part.target, result.is_ok());
        part.target.record_fallbacks(fanout.fallbacks());
        Ok((result.map_err(failed)?.filter(|_| part.adjusts_timestamp()), copied))
    }

    /// Removes a batch from the logs in the background, if each of its records gets enough copies.
    fn remove_when_copied(&self, open: OpenBatch, peers: BatchPeers, copied: Vec<oneshot::Receiver<()>>) {
        let worker = Arc::clone(&self.background_calls);
        self.background_calls.add(Box::pin(async move {
            if try_join_all(copied).await.is_ok() {
                worker.hints.batches.remove(open.id);
                peers.remove(&worker.core, open.id).await;
            }
            drop(open);
        }));
    }
}

/// Returns the error for a batch that is in no log, because the other nodes have refused it.
fn refused_by_logs(cause: &FailureCause, level: Consistency) -> Box<ClusterError> {
    match cause {
        FailureCause::DiskFull => {
            not_applied(ErrorCode::DiskFull, "no other node can log the batch, because disks are full", level)
        }
        FailureCause::Overloaded => {
            overloaded("no other node has room in its batch log: retry later", level, RETRY_AFTER_MS)
        }
        _ => not_applied(ErrorCode::Unavailable, "no other node can be reached to log the batch", level),
    }
}

/// Returns the highest number of fallback replicas that have responded for one of `parts`.
fn fallbacks_of(parts: &[BatchPart<'_>]) -> u32 {
    parts.iter().map(|part| part.target.fallbacks()).max().unwrap_or(0)
}
