//! Client errors for requests that did not meet their consistency level.

use super::target::RequestTarget;
use super::tracker::QuorumTally;
use crate::core::{ReplicationCore, count};
use crate::load::hot_keys::KeyAccess;
use crate::message::ReplicaRejection;
use crate::replica::store::StoreError;
use dunlin_types::error::WriteApplied;
use dunlin_types::limits::ROW_BYTES_MAX;
use dunlin_types::{ClusterError, Consistency, ErrorCode, HostId, NotReadyReason, ReplicaOutcome, TableDef};
use smallvec::SmallVec;

/// Outcome of a request at each replica, by replica index; `None` while no response has arrived.
pub type ReplicaOutcomes = SmallVec<[Option<ReplicaOutcome>; 6]>;

/// State of a request that missed its consistency level, from which the client's error is built.
pub struct ConsistencyFailure<'a> {
    pub(crate) target: &'a RequestTarget,
    pub(crate) tally: &'a QuorumTally,
    pub(crate) outcomes: &'a ReplicaOutcomes,
}

impl ConsistencyFailure<'_> {
    /// Returns UNAVAILABLE: too few replicas are up, so the request was not sent.
    pub fn unavailable(&self, applied: Option<WriteApplied>) -> Box<ClusterError> {
        let (required, alive) = self.tally.shortfall(self.target.replicas.alive);
        let (level, topology_note) = (self.target.level, self.topology_note());
        let message =
            format!("{level} needs {required} live replicas, but only {alive} are available{topology_note}");
        self.error(ErrorCode::Unavailable, message, applied, (required, 0))
    }

    /// Returns a timeout or failure error: the request was sent, but too few replicas succeeded.
    pub fn failed(&self, kind: KeyAccess) -> Box<ClusterError> {
        let write = kind == KeyAccess::Write;
        let (required, received) = self.tally.shortfall(self.tally.done());
        let corruption_note = self.corruption_note();
        // Corruption is reported as a failure even if other replicas also timed out.
        let timed_out = corruption_note.is_empty()
            && self.outcomes.iter().any(|o| matches!(o, None | Some(ReplicaOutcome::Timeout)));
        let code = match (write, timed_out) {
            (true, true) => ErrorCode::WriteTimeout,
            (true, false) => ErrorCode::WriteFailure,
            (false, true) => ErrorCode::ReadTimeout,
            (false, false) => ErrorCode::ReadFailure,
        };
        let action = if write { "acknowledged" } else { "responded" };
        let when = if timed_out { " in time" } else { "" };
        let message = format!(
            "{} needs {required} replicas, {received} {action}{when}{}{corruption_note}",
            self.target.level,
            self.topology_note()
        );
        // A failed write may still have reached some replicas.
        self.error(code, message, write.then_some(WriteApplied::Maybe), (required, received))
    }

    /// Returns OVERLOADED with `applied=no` if every live replica rejected a write for overload. The caller checks that
    /// no earlier attempt can have applied it.
    pub fn overloaded(&self, retry_after_ms: u32) -> Option<Box<ClusterError>> {
        let rejected =
            |outcome: &Option<_>| matches!(outcome, Some(ReplicaOutcome::Overloaded | ReplicaOutcome::Down));
        if !self.outcomes.contains(&Some(ReplicaOutcome::Overloaded)) || !self.outcomes.iter().all(rejected) {
            return None;
        }
        let message = "every live replica is overloaded: retry later, and check `nodetool status` for a compaction \
             backlog";
        let (required, _) = self.tally.shortfall(0);
        let mut error =
            self.error(ErrorCode::Overloaded, message.to_owned(), Some(WriteApplied::No), (required, 0));
        error.retry_after_ms = Some(retry_after_ms);
        Some(error)
    }

    /// Returns a message suffix if the level applies to several sets of owners, or an empty string. The counts
    /// in an error are those of one set.
    fn topology_note(&self) -> &'static str {
        let RequestTarget { replicas, needs, .. } = self.target;
        match needs.len() > 1 && replicas.layouts.iter().any(|owners| *owners != replicas.read_mask()) {
            true => "; during a topology change, both the old and the new owners must meet the level",
            false => "",
        }
    }

    /// Returns a message suffix naming the replicas that cannot read their data, or an empty string.
    fn corruption_note(&self) -> String {
        let hosts = self.target.replicas.hosts.iter().zip(self.outcomes);
        let corrupt = hosts.filter(|(_, outcome)| **outcome == Some(ReplicaOutcome::Corrupt));
        let names: Vec<String> = corrupt.map(|(host, _)| self.target.view.name_of(*host)).collect();
        match names.is_empty() {
            true => String::new(),
            false => format!(
                "; data is being resynchronised or is corrupt on {}: run `nodetool status` there",
                names.join(", ")
            ),
        }
    }

    /// Returns a write timeout with unknown outcome: the write was forwarded to `host`, which did not
    /// respond.
    pub fn outcome_unknown(&self, host: HostId) -> Box<ClusterError> {
        let message = format!(
            "no response from {}, to which the write was forwarded for coordination",
            self.target.view.name_of(host)
        );
        let (required, _) = self.tally.shortfall(0);
        self.error(ErrorCode::WriteTimeout, message, Some(WriteApplied::Maybe), (required, 0))
    }

    /// Returns the client's error for a write that every replica declined to coordinate.
    pub fn rejected(&self, rejection: &ReplicaRejection, retry_after_ms: u32) -> Box<ClusterError> {
        let base = rejection_error(rejection, self.target.level, retry_after_ms);
        let (required, _) = self.tally.shortfall(0);
        let mut error = self.error(base.code, base.message, base.applied, (required, 0));
        error.retry_after_ms = base.retry_after_ms;
        error
    }

    fn error(
        &self,
        code: ErrorCode,
        message: String,
        applied: Option<WriteApplied>,
        counts: (u32, u32),
    ) -> Box<ClusterError> {
        let mut error = ClusterError::new(code, message);
        error.consistency = Some(self.target.level);
        error.required = counts.0;
        error.received = counts.1;
        error.alive = self.target.replicas.alive.count_ones();
        error.applied = applied;
        error.replicas = self
            .target
            .replicas
            .hosts
            .iter()
            .enumerate()
            .map(|(i, host)| (self.target.view.name_of(*host), self.outcome(i, code)))
            .collect();
        Box::new(error)
    }

    fn outcome(&self, index: usize, code: ErrorCode) -> ReplicaOutcome {
        match self.outcomes.get(index).copied().flatten() {
            Some(outcome) => outcome,
            None if self.target.replicas.alive & 1 << index == 0 => ReplicaOutcome::Down,
            None if matches!(code, ErrorCode::WriteTimeout | ErrorCode::ReadTimeout) => {
                ReplicaOutcome::Timeout
            }
            None => ReplicaOutcome::NotAsked,
        }
    }
}

/// Returns the error for a write whose deadline passed before it was started.
pub(crate) fn not_started_error(level: Consistency) -> Box<ClusterError> {
    not_applied(ErrorCode::WriteTimeout, "the write timed out before it was started", level)
}

/// Returns the error for a write that adds elements to a row of [`ROW_BYTES_MAX`] or more.
pub(crate) fn row_too_large(table: &TableDef, level: Consistency) -> Box<ClusterError> {
    let message = format!(
        "a row of {}.{} has reached {ROW_BYTES_MAX} bytes, including the tombstones of removed elements, so no \
         element can be added, and from twice that size none can be removed or overwritten: delete a \
         collection, or store its elements as rows",
        table.keyspace, table.name
    );
    not_applied(ErrorCode::TooLarge, message, level)
}

/// Returns a write error with `applied=no`.
pub fn not_applied(code: ErrorCode, message: impl Into<String>, level: Consistency) -> Box<ClusterError> {
    let mut error = ClusterError::new(code, message);
    error.consistency = Some(level);
    error.applied = Some(WriteApplied::No);
    Box::new(error)
}

/// Converts the last replica's rejection of a forwarded write into the client's error.
pub fn rejection_error(
    rejection: &ReplicaRejection,
    level: Consistency,
    retry_after_ms: u32,
) -> Box<ClusterError> {
    let code = match rejection {
        ReplicaRejection::Overloaded { .. } => ErrorCode::Overloaded,
        ReplicaRejection::DiskFull | ReplicaRejection::NotServing(NotReadyReason::DiskFull) => {
            ErrorCode::DiskFull
        }
        ReplicaRejection::NotServing(_)
        | ReplicaRejection::StaleLayout(_)
        | ReplicaRejection::Behind(_)
        | ReplicaRejection::NotOwner(_) => ErrorCode::NotReady,
        ReplicaRejection::UnknownTable => ErrorCode::Invalid,
        ReplicaRejection::RowTooLarge => ErrorCode::TooLarge,
        ReplicaRejection::Failed(_)
        | ReplicaRejection::Malformed
        | ReplicaRejection::ReadOnly(_)
        | ReplicaRejection::Corrupt(_) => ErrorCode::WriteFailure,
    };
    let mut error = not_applied(code, format!("no replica accepted the write: {rejection}"), level);
    if let ReplicaRejection::Overloaded { retry_after_ms } = rejection {
        error.retry_after_ms = Some(*retry_after_ms);
    } else if code == ErrorCode::NotReady {
        error.retry_after_ms = Some(retry_after_ms);
    }
    error
}

/// Converts a store error into a replica rejection. Callers handle `StoreError::Rejected` first, because it
/// carries its own client error.
pub(crate) fn rejection_of(error: StoreError, retry_after_ms: u32) -> ReplicaRejection {
    match error {
        StoreError::UnknownTable(_) => ReplicaRejection::UnknownTable,
        StoreError::DiskFull(_) => ReplicaRejection::DiskFull,
        StoreError::RowTooLarge => ReplicaRejection::RowTooLarge,
        StoreError::Overloaded => ReplicaRejection::Overloaded { retry_after_ms },
        StoreError::Stopping => ReplicaRejection::NotServing(NotReadyReason::Draining),
        StoreError::ReadOnly(why) => ReplicaRejection::ReadOnly(why),
        StoreError::Corrupt(what) => ReplicaRejection::Corrupt(what),
        other => ReplicaRejection::Failed(other.to_string()),
    }
}

/// Converts a replica's rejection into the per-replica outcome reported in errors.
pub fn outcome_of(rejection: &ReplicaRejection) -> ReplicaOutcome {
    match rejection {
        ReplicaRejection::StaleLayout(_) | ReplicaRejection::Behind(_) | ReplicaRejection::NotOwner(_) => {
            ReplicaOutcome::StaleLayout
        }
        ReplicaRejection::Overloaded { .. } => ReplicaOutcome::Overloaded,
        ReplicaRejection::UnknownTable => ReplicaOutcome::UnknownTable,
        ReplicaRejection::NotServing(obstacle) => ReplicaOutcome::NotServing(*obstacle),
        ReplicaRejection::DiskFull => ReplicaOutcome::NotServing(NotReadyReason::DiskFull),
        ReplicaRejection::ReadOnly(_) => ReplicaOutcome::NotServing(NotReadyReason::LogClosed),
        ReplicaRejection::Corrupt(_) => ReplicaOutcome::Corrupt,
        _ => ReplicaOutcome::Failed,
    }
}

/// Converts an error of the local store into the per-replica outcome reported in errors.
pub(crate) fn local_outcome(error: StoreError) -> ReplicaOutcome {
    outcome_of(&rejection_of(error, 0))
}

impl RequestTarget {
    /// Checks, before anything is sent, that enough replicas are up for the consistency level.
    ///
    /// # Errors
    ///
    /// Returns UNAVAILABLE otherwise, with `applied` copied into the error.
    pub fn check_reachable(
        &self,
        core: &ReplicationCore,
        applied: Option<WriteApplied>,
    ) -> Result<(), Box<ClusterError>> {
        let tally = self.tally();
        let available = self.replicas.alive | self.fallbacks.mask();
        // Level ANY needs no live replica: a hint on this node is enough.
        if self.level == Consistency::Any || tally.possible_with(available) {
            return Ok(());
        }
        count(&core.stats.unavailable);
        Err(self.failure(&tally, &ReplicaOutcomes::new()).unavailable(applied))
    }

    /// Returns a [`ConsistencyFailure`], from which the client's error is built when a request misses its
    /// consistency level.
    pub fn failure<'a>(
        &'a self,
        tally: &'a QuorumTally,
        outcomes: &'a ReplicaOutcomes,
    ) -> ConsistencyFailure<'a> {
        ConsistencyFailure { target: self, tally, outcomes }
    }
}
